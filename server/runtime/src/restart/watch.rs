//! Checks on a thread whether the server could start again, by running the probe of a start.
//!
//! A running server no longer needs its key or its configuration, so nothing else would notice
//! that they were overwritten while the data can still be saved.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use base::machine::host::RestartObstacle;

use super::{lock, own_program, run_probe};

/// The probe's `QUORING_PROBE` for an ordinary restart.
const RESTART_PROBE: &str = "restart";
/// Begins the probe's error if the key is the cause.
pub const KEY_FAILS: &str = "the encryption key does not open the data";

/// A changed file starts a probe within this time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Certificates expire, and keys in Vault or KMS change, without any change of a file.
const PROBE_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

static OBSTACLE: Mutex<Option<RestartObstacle>> = Mutex::new(None);

pub(crate) fn obstacle() -> Option<RestartObstacle> {
    *lock(&OBSTACLE)
}

/// Whether this process only checks that an ordinary restart would succeed.
pub fn is_probe() -> bool {
    std::env::var_os(super::PROBE_ENV).is_some_and(|it| it == RESTART_PROBE)
}

/// Starts the thread. `files` are those that a start reads.
pub fn start(files: Vec<PathBuf>) -> std::io::Result<()> {
    let versions = move || {
        let version = |it: std::fs::Metadata| (it.ino(), it.ctime(), it.ctime_nsec(), it.len());
        Vec::from_iter(files.iter().map(|path| path.metadata().ok().map(version)))
    };
    let (mut probed, mut probed_at) = (versions(), Instant::now());
    let watch = move || {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let interval = if obstacle().is_some() { RETRY_INTERVAL } else { PROBE_INTERVAL };
            let current = versions();
            if current != probed || probed_at.elapsed() >= interval {
                record(run_probe(own_program(), RESTART_PROBE));
                probed = current;
                probed_at = Instant::now();
            }
        }
    };
    std::thread::Builder::new().name("restart-watch".into()).spawn(watch).map(drop)
}

fn record(result: Result<(), String>) {
    // An installed upgrade may understand settings that this binary rejects.
    let is_replaced = std::env::current_exe().is_ok_and(|path| !path.exists());
    let found = match &result {
        Err(why) if why.starts_with(KEY_FAILS) => Some(RestartObstacle::EncryptionKey),
        Err(_) if !is_replaced => Some(RestartObstacle::Configuration),
        _ => None,
    };
    if std::mem::replace(&mut *lock(&OBSTACLE), found) == found {
        return;
    }
    match found.zip(result.err()) {
        Some((obstacle, cause)) => tracing::error!(cause, "{}", obstacle.advice()),
        None => tracing::info!("a restart would succeed again"),
    }
}
