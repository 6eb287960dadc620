//! Resolves host names with the system resolver. May block for seconds.

use std::net::{SocketAddr, ToSocketAddrs, UdpSocket};

/// Returns the resolved addresses, except this process's own, and the unresolved names.
pub fn look_up(names: &[String], own: &[SocketAddr]) -> (Vec<SocketAddr>, Vec<String>) {
    let (mut found, mut unknown) = (Vec::new(), Vec::new());
    let is_here = |at: &SocketAddr| UdpSocket::bind((at.ip(), 0)).is_ok();
    let is_own = |at: &SocketAddr| {
        let of_port = own.iter().filter(|own| own.port() == at.port());
        of_port.map(SocketAddr::ip).any(|ip| ip == at.ip() || ip.is_unspecified() && is_here(at))
    };
    for name in names {
        match name.to_socket_addrs() {
            Ok(addresses) => found.extend(addresses.filter(|at| !is_own(at))),
            Err(_) => unknown.push(name.clone()),
        }
    }
    found.sort_unstable();
    found.dedup();
    (found, unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lead_to_other_nodes() {
        let names = ["127.0.0.1:7", "127.0.0.1:8", "192.0.2.1:7", "db.invalid:7", "127.0.0.1:8"];
        let there = [([127, 0, 0, 1], 8), ([192, 0, 2, 1], 7)];
        for (listens, others) in [("0.0.0.0:7", &there[..]), ("127.0.0.1:7", &there)] {
            let own = [listens.parse().unwrap()];
            let (found, unknown) = look_up(&names.map(str::to_owned), &own);
            let others: Vec<SocketAddr> = others.iter().copied().map(Into::into).collect();
            assert_eq!((found, unknown), (others, vec!["db.invalid:7".into()]));
        }
        // Another node of this machine, at another address of it.
        let own = ["127.0.0.2:7".parse().unwrap()];
        assert_eq!(look_up(&["127.0.0.1:7".into()], &own).0, ["127.0.0.1:7".parse().unwrap()]);
    }
}
