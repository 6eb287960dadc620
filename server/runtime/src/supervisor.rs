//! Notifications for systemd's `Type=notify`: the server is ready, and it stops.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Sends a notification, if `NOTIFY_SOCKET` is set.
fn notify(state: &str) -> std::io::Result<()> {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match path.as_bytes() {
        // An abstract socket address.
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&path)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address).map(drop)
}

pub fn tell_ready() {
    warn_on_error(notify("READY=1\nSTATUS=serves"));
}

/// Reports readiness while waiting for an operator or peer, so that systemd does not block.
pub fn tell_waiting(why: &str) {
    warn_on_error(notify(&format!("READY=1\nSTATUS={why}")));
}

pub(crate) fn tell_stopping() {
    warn_on_error(notify("STOPPING=1"));
}

fn warn_on_error(result: std::io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!("cannot notify the supervisor at NOTIFY_SOCKET: {error}");
    }
}

/// Ends the process at once. Other cores are not awaited: they may hang on the same disk.
pub(super) fn exit_failed(message: &str) -> ! {
    use std::io::Write;
    // stderr may be closed.
    let _ = writeln!(std::io::stderr(), "quoring: {message}");
    std::process::exit(1)
}
