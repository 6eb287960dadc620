//! The sockets of one thread, on `uring` or `epoll`, independent of the protocol.
//!
//! [`tls`] lies between them and the protocol. [`process`]: clocks, limits and signals.

mod epoll;
pub(crate) mod process;
pub(crate) mod tls;
mod uring;

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use anyhow::{Context, Result};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

use crate::options::Io;

/// Receives an owner's bytes or socket error. After an error the owner closes the socket.
pub(crate) type OnEvent<'a> = dyn FnMut(usize, Result<&[u8], &str>) + 'a;

const CLOSED: &str = "the server has closed the connection";

pub(crate) trait Net {
    /// Registers a socket that may still be connecting. Returns its index.
    fn open(&mut self, socket: OwnedFd, owner: usize) -> io::Result<usize>;

    /// Takes the bytes, and leaves the vector empty.
    fn send(&mut self, socket: usize, bytes: &mut Vec<u8>) -> io::Result<()>;

    /// No further events are reported for the socket.
    fn close(&mut self, socket: usize);

    /// Waits for events until this time of [`process::now_ns`] at most.
    fn wait(&mut self, until_ns: u64, on_event: &mut OnEvent<'_>) -> io::Result<()>;
}

/// The requested backend, or the best available.
pub(crate) fn choose(requested: Option<Io>) -> Io {
    requested.unwrap_or_else(|| if uring::Uring::new().is_ok() { Io::Uring } else { Io::Epoll })
}

pub(crate) fn start(io: Io) -> Result<Box<dyn Net>> {
    Ok(match io {
        Io::Uring => {
            Box::new(uring::Uring::new().context("io_uring is unavailable; use --io epoll")?)
        }
        Io::Epoll => Box::new(epoll::Epoll::new().context("epoll")?),
    })
}

/// Begins to connect.
pub(crate) fn dial(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_tcp_nodelay(&socket, true)?;
    match net::connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(socket),
        Err(error) => Err(error.into()),
    }
}

/// Moves `bytes` to the end of `queue`, without copying if that is empty.
fn append(queue: &mut Vec<u8>, bytes: &mut Vec<u8>) {
    if queue.is_empty() { std::mem::swap(queue, bytes) } else { queue.append(bytes) }
}

/// Puts a socket into the first free slot.
fn insert<T>(sockets: &mut Vec<Option<T>>, free: &mut Vec<usize>, socket: T) -> usize {
    let index = free.pop().unwrap_or_else(|| {
        sockets.push(None);
        sockets.len() - 1
    });
    sockets[index] = Some(socket);
    index
}
