//! Reserves loopback ports for servers that must know their port in advance, or keep it across a
//! restart.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context, Result, bail};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};

/// Below Linux's ephemeral port range.
const PORT_RANGE: Range<u16> = 25_000..32_768;

/// A port reserved until this value is dropped, whether or not a server listens on it.
pub struct Port {
    pub number: u16,
    /// A lock against other tests, also in other processes. It is released on process exit.
    _name: UnixListener,
}

impl Port {
    pub fn reserve() -> Result<Port> {
        static TRIED: AtomicU16 = AtomicU16::new(0);
        let count = PORT_RANGE.end - PORT_RANGE.start;
        // Processes begin at different places.
        let begin = (std::process::id() % u32::from(count)) as u16;
        (0..count)
            .find_map(|_| {
                let tried = TRIED.fetch_add(1, Ordering::Relaxed);
                let offset = (u32::from(begin) + u32::from(tried)) % u32::from(count);
                Port::try_reserve(PORT_RANGE.start + offset as u16)
            })
            .context("every port is taken")
    }

    /// Reserves `count` consecutive ports.
    pub fn reserve_row(count: u16) -> Result<Vec<Port>> {
        for _ in PORT_RANGE {
            let first = Port::reserve()?;
            let following = (1..count).map(|offset| first.number + offset);
            let following = following
                .map(|number| Port::try_reserve(number).filter(|_| number < PORT_RANGE.end));
            if let Some(following) = following.collect::<Option<Vec<Port>>>() {
                return Ok([first].into_iter().chain(following).collect());
            }
        }
        bail!("no {count} ports in a row are free")
    }

    fn try_reserve(number: u16) -> Option<Port> {
        let name = SocketAddr::from_abstract_name(format!("quoring test port {number}")).ok()?;
        let name = UnixListener::bind_addr(&name).ok()?;
        // Another program may use the port. The probe must not listen: a process that another test
        // is forking inherits the socket, and would block the server's bind.
        let probe =
            socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)
                .ok()?;
        sockopt::set_socket_reuseaddr(&probe, true).ok()?;
        bind(&probe, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, number)).ok()?;
        Some(Port { number, _name: name })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::Port;

    #[test]
    fn a_port_is_given_once_and_again_when_it_is_free() {
        let ports: Vec<Port> = (0..50).map(|_| Port::reserve().unwrap()).collect();
        let numbers: BTreeSet<u16> = ports.iter().map(|port| port.number).collect();
        assert_eq!(numbers.len(), ports.len());
        assert!(numbers.iter().all(|number| Port::try_reserve(*number).is_none()));
        drop(ports);
        // Another process may have taken some of the ports meanwhile.
        assert!(numbers.iter().any(|number| Port::try_reserve(*number).is_some()));
    }
}
