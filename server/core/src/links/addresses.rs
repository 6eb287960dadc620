//! Candidate addresses of a peer. The membership or the configuration gives one, but the peer may
//! have moved. The fallbacks are its last source address, the address gossiped by other nodes, and
//! the addresses given to `--join`.

use std::net::{IpAddr, SocketAddr};

#[derive(Debug, PartialEq, Eq)]
pub struct Addresses {
    known: SocketAddr,
    /// The address last reached, if different.
    found: Option<SocketAddr>,
    /// The source of the last incoming connection, if different.
    seen: Option<IpAddr>,
    /// The address gossiped by another node, if different.
    heard: Option<SocketAddr>,
}

impl Addresses {
    pub fn new(known: SocketAddr) -> Addresses {
        Addresses { known, found: None, seen: None, heard: None }
    }

    pub fn best(&self) -> SocketAddr {
        self.found.unwrap_or(self.known)
    }

    /// The address from which it has connected. A change of its port cannot be seen.
    pub fn seen(&self) -> Option<SocketAddr> {
        self.seen.map(|ip| SocketAddr::new(ip, self.known.port()))
    }

    /// Whether the address is attributed to this node, and not merely worth a try.
    pub fn contains(&self, address: SocketAddr) -> bool {
        self.all(std::iter::empty()).contains(&address)
    }

    /// All that it may have, the likeliest first.
    pub fn all(&self, named: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let mut all = vec![self.best()];
        let others = [Some(self.known), self.seen(), self.heard];
        for other in others.into_iter().flatten().chain(named) {
            if !all.contains(&other) {
                all.push(other);
            }
        }
        all
    }

    /// As [`Addresses::all`], with the addresses that names lead to now. If the node was at none of
    /// these it has probably moved, and a connect to an abandoned address takes seconds to fail.
    pub fn in_order(&self, looked_up: &[SocketAddr], named: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut all = self.all(looked_up.iter().chain(named).copied());
        if !looked_up.contains(&self.best()) {
            all.sort_by_key(|address| !looked_up.contains(address));
        }
        all
    }

    /// Sets the known address. Returns whether the best candidate changed.
    pub fn know(&mut self, address: SocketAddr) -> bool {
        if self.known == address {
            return false;
        }
        let is_news = self.best() != address;
        *self = Addresses::new(address);
        is_news
    }

    pub fn on_reached(&mut self, address: SocketAddr) {
        self.found = (address != self.known).then_some(address);
    }

    /// Records an incoming connection's source. Returns whether the peer may have moved.
    pub fn see(&mut self, ip: IpAddr) -> bool {
        self.seen = (ip != self.best().ip().to_canonical()).then_some(ip);
        self.seen.is_some()
    }

    /// Records an address gossiped by another node.
    pub fn hear(&mut self, address: SocketAddr) {
        self.heard = (address != self.known).then_some(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ip: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, ip], port))
    }

    #[test]
    fn a_node_that_moved_is_looked_for_where_it_may_be() {
        let mut addresses = Addresses::new(at(1, 7));
        let all =
            |addresses: &Addresses, named: &[SocketAddr]| addresses.all(named.iter().copied());
        assert!(!addresses.see(at(1, 0).ip()) && !addresses.know(at(1, 7)));
        assert_eq!(all(&addresses, &[at(1, 7)]), [at(1, 7)]);
        assert!(addresses.see(at(2, 0).ip()));
        addresses.hear(at(3, 8));
        assert_eq!(all(&addresses, &[at(4, 9)]), [at(1, 7), at(2, 7), at(3, 8), at(4, 9)]);
        addresses.on_reached(at(3, 8));
        assert_eq!(addresses.best(), at(3, 8));
        assert_eq!(all(&addresses, &[]), [at(3, 8), at(1, 7), at(2, 7)]);
        // The cluster has it there too by now: nothing changes.
        assert!(!addresses.know(at(3, 8)));
        assert_eq!(all(&addresses, &[]), [at(3, 8)]);
        assert!(addresses.know(at(5, 7)));
        assert_eq!(addresses, Addresses::new(at(5, 7)));
    }

    #[test]
    fn addresses_of_names_come_first_once_none_leads_to_the_old_one() {
        let [old, new, other, named] = [1, 2, 3, 4].map(|last| ([10, 0, 0, last], 7).into());
        let addresses = Addresses::new(old);
        assert_eq!(addresses.in_order(&[new, other], &[named]), [new, other, old, named]);
        assert_eq!(addresses.in_order(&[other, old], &[named]), [old, other, named]);
        assert!(addresses.contains(old) && !addresses.contains(named));
    }
}
