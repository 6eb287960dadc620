//! Re-executes the process for a cluster's shard split (`docs/adr/0059`), and probes whether a
//! start would succeed.

pub mod watch;

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Set for a process that only checks whether a start would succeed.
const PROBE_ENV: &str = "QUORING_PROBE";
/// Set for the new program: `name=value` of each changed setting, with values in Base64.
const SETTINGS_ENV: &str = "QUORING_CHANGED_SETTINGS";

pub type Settings = Vec<(String, Vec<u8>)>;
type ProbeResult = Arc<OnceLock<Result<(), String>>>;

pub struct Restart {
    /// Settings changed at runtime, in order.
    settings: Mutex<Settings>,
    /// The last probe, with its number.
    probe: Mutex<Option<(u64, ProbeResult)>>,
}

impl Default for Restart {
    fn default() -> Restart {
        Restart { settings: Mutex::new(carried_settings()), probe: Mutex::default() }
    }
}

impl Restart {
    pub(crate) fn note_setting(&self, name: &str, value: &[u8]) {
        let mut settings = lock(&self.settings);
        settings.retain(|(existing, _)| existing != name);
        settings.push((name.into(), value.into()));
    }

    /// `None` while the probe runs. A new `number` starts a new probe.
    pub fn probe(&self, number: u64) -> Option<Result<(), String>> {
        let mut probe = lock(&self.probe);
        if let Some((_, result)) = probe.as_ref().filter(|(existing, _)| *existing == number) {
            return result.get().cloned();
        }
        let (result, command) = (probe.insert((number, Arc::default())).1.clone(), self.command());
        let run = move || result.set(run_probe(command, "1"));
        let spawned = std::thread::Builder::new().name("probe".into()).spawn(run);
        let error = spawned.err()?;
        *probe = None;
        Some(Err(error.to_string()))
    }

    /// Returns only if it fails.
    pub fn run(&self) -> io::Error {
        self.command().exec()
    }

    /// This program, with the settings that were changed at runtime.
    fn command(&self) -> Command {
        let mut command = own_program();
        let encode =
            |(name, value): &(String, Vec<u8>)| format!("{name}={}", STANDARD.encode(value));
        command.env(
            SETTINGS_ENV,
            lock(&self.settings).iter().map(encode).collect::<Vec<_>>().join(" "),
        );
        command
    }
}

/// Whether this process only checks that a start would succeed.
pub fn is_probe() -> bool {
    std::env::var_os(PROBE_ENV).is_some()
}

/// The settings passed on by the process before the restart.
pub fn carried_settings() -> Settings {
    let text = std::env::var(SETTINGS_ENV).unwrap_or_default();
    let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.filter_map(|(name, value)| Some((name.into(), STANDARD.decode(value).ok()?))).collect()
}

/// Restores the process name after a restart; the kernel would call it `exe`.
pub fn keep_name() {
    let first = std::env::args_os().next().filter(|_| std::env::var_os(SETTINGS_ENV).is_some());
    let name = first.and_then(|path| CString::new(Path::new(&path).file_name()?.as_bytes()).ok());
    name.iter().for_each(|name| _ = rustix::thread::set_name(name));
}

/// The current binary with its arguments, even if its file was replaced.
fn own_program() -> Command {
    let mut command = Command::new("/proc/self/exe");
    let mut arguments = crate::arguments::original().iter().cloned();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments).env_remove(SETTINGS_ENV);
    command
}

fn run_probe(mut command: Command, kind: &str) -> Result<(), String> {
    let _ = super::processors::unpin_thread();
    let output = command.env(PROBE_ENV, kind).stdin(Stdio::null()).output();
    let output = output.map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let why = stderr.rsplit_once("quoring: ").map(|(_, why)| why.split_whitespace());
    Err(why.map_or(output.status.to_string(), |words| words.collect::<Vec<_>>().join(" ")))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
