//! Resolves host names with the system resolver. May block for seconds.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

/// Returns the resolved addresses, except this process's own, and the unresolved names.
pub fn look_up(names: &[String], local: &[SocketAddr]) -> (Vec<SocketAddr>, Vec<String>) {
    let (mut resolved, mut unresolved) = (Vec::new(), Vec::new());
    let is_local_ip = |addr: &SocketAddr| UdpSocket::bind((addr.ip(), 0)).is_ok();
    let is_self = |addr: &SocketAddr| {
        let same_port = local.iter().filter(|local| local.port() == addr.port());
        same_port
            .map(SocketAddr::ip)
            .any(|ip| ip == addr.ip() || ip.is_unspecified() && is_local_ip(addr))
    };
    for name in names {
        match name.to_socket_addrs() {
            Ok(addresses) => resolved.extend(addresses.filter(|addr| !is_self(addr))),
            Err(_) => unresolved.push(name.clone()),
        }
    }
    resolved.sort_unstable();
    resolved.dedup();
    (resolved, unresolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_excludes_local_addresses() {
        let names = ["127.0.0.1:7", "127.0.0.1:8", "192.0.2.1:7", "db.invalid:7", "127.0.0.1:8"];
        let there = [([127, 0, 0, 1], 8), ([192, 0, 2, 1], 7)];
        for (listens, others) in [("0.0.0.0:7", &there[..]), ("127.0.0.1:7", &there)] {
            let local = [listens.parse().unwrap()];
            let (resolved, unresolved) = look_up(&names.map(str::to_owned), &local);
            let others: Vec<SocketAddr> = others.iter().copied().map(Into::into).collect();
            assert_eq!((resolved, unresolved), (others, vec!["db.invalid:7".into()]));
        }
        // Another node of this machine, at another address of it.
        let local = ["127.0.0.2:7".parse().unwrap()];
        assert_eq!(look_up(&["127.0.0.1:7".into()], &local).0, ["127.0.0.1:7".parse().unwrap()]);
    }
}
