//! The settings of the Unix socket.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Stands for both ends of a connection to the socket. No TCP connection has port 0.
pub const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

#[derive(Clone, Debug, Default)]
pub struct UnixSocket {
    /// Empty: there is no socket.
    pub path: String,
    /// 0: the umask decides.
    pub mode: u32,
}

pub(super) fn parse_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| "argument must be an octal mode, such as 770".into())
}
