//! The parts of `auto-init` and `auto-rejoin` that act outside the server (`docs/adr/0076`).

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::config::Config;
use base::config::cluster::Token;
use base::directory::identity::Identity;
use replication::link::channel::Fingerprint;
use runtime::secrets::run_shell;
use runtime::tls::NodeTls;

use super::join_requests::{AskError, ask_cluster};

/// The node answers neither clients nor peers while the command runs.
const AUTO_INIT_TIMEOUT: Duration = Duration::from_secs(60);
const ERROR_BYTES_MAX: usize = 1 << 20;

/// Runs the command of `auto-init`, which must succeed for at most one `QUORING_FOUNDING_ID`. The
/// same founders get the same ID, so an interrupted attempt can be repeated.
pub(crate) fn run_auto_init_command(command: &str, cluster: u128) -> Result<(), String> {
    // The cluster ID seeds the key hashes, so it stays secret.
    let Fingerprint(hash) = Fingerprint::of(&cluster.to_le_bytes());
    let id: String = hash[..16].iter().map(|byte| format!("{byte:02x}")).collect();
    let script = format!("export QUORING_FOUNDING_ID={id}; exec 2>&1 >/dev/null; {command}");
    let (status, errors) = run_shell(&script, ERROR_BYTES_MAX, AUTO_INIT_TIMEOUT)
        .map_err(|why| format!("the auto-init command failed: {why}"))?;
    if status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&errors);
    let errors = errors.split_whitespace().collect::<Vec<_>>().join(" ");
    Err(format!("the auto-init command failed ({status}): {errors}"))
}

/// Whether the cluster has replaced its token without this directory, which it does only after
/// removing the node. Such a node can no longer connect to be told of its removal.
///
/// Removed peers may still run with the old token, so most of `--join` must agree.
pub(crate) fn has_missed_rotation(
    config: &Config,
    identity: &Identity,
    tls: Option<&NodeTls>,
) -> bool {
    let (Some(join), Some(configured), Some(keys)) =
        (&config.join, config.given_token, identity.keys)
    else {
        return false;
    };
    if !config.healing().auto_rejoin
        || keys.is_being_replaced()
        || configured.is_of(identity.cluster, identity.keys)
    {
        return false;
    }
    let stored = Token { key: keys.newest, trimmed_key: None, ..configured };
    let mut agreeing = 0;
    for peer in &join.named {
        match ask_cluster(peer, &stored, tls, 0) {
            Err(AskError::OtherToken(_)) => {
                let found = ask_cluster(peer, &configured, tls, 0).ok().flatten();
                agreeing += usize::from(found.is_some_and(|it| it.cluster == identity.cluster));
            }
            Ok(Some(_)) => return false,
            Ok(None) | Err(_) => {}
        }
    }
    agreeing > join.named.len() / 2
}

/// Renames the directory of a removed node. Returns the message with which the server exits.
pub(crate) fn retire_directory(directory: &Path) -> String {
    match rename(directory) {
        Ok(new_path) => format!(
            "this node was removed from the cluster. Its data directory is now {}, which you may \
             delete. The next start joins as a new node",
            new_path.display()
        ),
        Err(error) => format!(
            "this node was removed from the cluster, and auto-rejoin cannot rename {}: {error}. \
             Empty that directory, or make --dir a subdirectory of the volume",
            directory.display()
        ),
    }
}

fn rename(directory: &Path) -> std::io::Result<PathBuf> {
    let node = Identity::load(directory).map_err(std::io::Error::other)?.node;
    let directory = directory.canonicalize()?;
    let mut new_path = directory.clone().into_os_string();
    new_path.push(format!(".removed-{node}"));
    std::fs::rename(&directory, &new_path)?;
    std::fs::create_dir(&directory)?;
    std::fs::set_permissions(&directory, std::fs::metadata(&new_path)?.permissions())?;
    File::open(directory.join(".."))?.sync_all()?;
    Ok(new_path.into())
}
