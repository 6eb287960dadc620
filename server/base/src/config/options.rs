//! The settings that have no field of their own in `Config`.
//! A new setting gets its field and its default here, and is read through `Config::options`.

use super::unix_socket::UnixSocket;

#[derive(Clone, Debug)]
pub struct Options {
    /// Whether a new database begins incomplete, so that it serves no application.
    pub awaits_restore: bool,
    /// The setting `polling`: whether a core polls for an event that it expects soon.
    pub polls: bool,
    pub(super) unix_socket: UnixSocket,
}

impl Default for Options {
    fn default() -> Options {
        Options { awaits_restore: false, polls: true, unix_socket: UnixSocket::default() }
    }
}
