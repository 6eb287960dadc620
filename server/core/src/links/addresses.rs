//! Candidate addresses of a peer. The membership or the configuration gives one, but the peer may
//! have moved. The fallbacks are its last source address and reported port, the address gossiped
//! by other nodes, and the addresses given to `--join`.

use std::net::{IpAddr, SocketAddr};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Addresses {
    /// From the membership or the configuration.
    configured: SocketAddr,
    /// The address last reached, if different.
    reached: Option<SocketAddr>,
    /// The source of the last incoming connection, if different.
    last_source: Option<IpAddr>,
    /// The port on which it reported to listen, if different. Behind a proxy that is unreachable.
    reported_port: Option<u16>,
    /// The address gossiped by another node, if different.
    gossiped: Option<SocketAddr>,
}

impl Addresses {
    pub(super) fn new(configured: SocketAddr) -> Addresses {
        Addresses {
            configured,
            reached: None,
            last_source: None,
            reported_port: None,
            gossiped: None,
        }
    }

    /// The address last reached, or else the configured one.
    pub(super) fn best(&self) -> SocketAddr {
        self.reached.unwrap_or(self.configured)
    }

    /// The address from which it has connected.
    pub(crate) fn last_source(&self) -> Option<SocketAddr> {
        self.last_source.map(|ip| SocketAddr::new(ip, self.configured.port()))
    }

    /// Whether the address is attributed to this node, and not merely worth a try.
    pub(super) fn contains(&self, address: SocketAddr) -> bool {
        self.all(std::iter::empty()).contains(&address)
    }

    /// All candidate addresses, the likeliest first.
    pub(super) fn all(&self, seeds: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let mut candidates = vec![self.best()];
        let on_reported_port = |at: SocketAddr| Some(SocketAddr::new(at.ip(), self.reported_port?));
        let others = [
            Some(self.configured),
            self.last_source(),
            on_reported_port(self.best()),
            self.last_source().and_then(on_reported_port),
            self.gossiped,
        ];
        for other in others.into_iter().flatten().chain(seeds) {
            if !candidates.contains(&other) {
                candidates.push(other);
            }
        }
        candidates
    }

    /// As [`Addresses::all`], with the addresses resolved by DNS. If the node was at none of
    /// these it has probably moved, and a connect to an abandoned address takes seconds to fail.
    pub(crate) fn in_order(
        &self,
        resolved: &[SocketAddr],
        seeds: &[SocketAddr],
    ) -> Vec<SocketAddr> {
        let mut candidates = self.all(resolved.iter().chain(seeds).copied());
        if !resolved.contains(&self.best()) {
            candidates.sort_by_key(|address| !resolved.contains(address));
        }
        candidates
    }

    /// Sets the configured address. Returns whether the best candidate changed.
    pub(super) fn know(&mut self, address: SocketAddr) -> bool {
        if self.configured == address {
            return false;
        }
        let has_changed = self.best() != address;
        *self = Addresses::new(address);
        has_changed
    }

    pub(crate) fn on_reached(&mut self, address: SocketAddr) {
        self.reached = (address != self.configured).then_some(address);
    }

    /// Records an incoming connection's source. Returns whether the peer may have moved.
    pub(super) fn see(&mut self, ip: IpAddr) -> bool {
        self.last_source = (ip != self.best().ip().to_canonical()).then_some(ip);
        self.last_source.is_some()
    }

    pub(super) fn see_port(&mut self, port: Option<u16>) {
        self.reported_port = port.filter(|port| *port != self.best().port());
    }

    pub(super) fn has_other_port(&self) -> bool {
        self.reported_port.is_some_and(|port| port != self.best().port())
    }

    /// Records an address gossiped by another node.
    pub(super) fn hear(&mut self, address: SocketAddr) {
        self.gossiped = (address != self.configured).then_some(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ip: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, ip], port))
    }

    #[test]
    fn a_moved_peer_is_tried_at_all_candidate_addresses() {
        let mut addresses = Addresses::new(at(1, 7));
        let candidates =
            |addresses: &Addresses, seeds: &[SocketAddr]| addresses.all(seeds.iter().copied());
        assert!(!addresses.see(at(1, 0).ip()) && !addresses.know(at(1, 7)));
        assert_eq!(candidates(&addresses, &[at(1, 7)]), [at(1, 7)]);
        assert!(addresses.see(at(2, 0).ip()));
        addresses.hear(at(3, 8));
        assert_eq!(candidates(&addresses, &[at(4, 9)]), [at(1, 7), at(2, 7), at(3, 8), at(4, 9)]);
        addresses.on_reached(at(3, 8));
        assert_eq!(addresses.best(), at(3, 8));
        assert_eq!(candidates(&addresses, &[]), [at(3, 8), at(1, 7), at(2, 7)]);
        // The cluster has it there too by now: nothing changes.
        assert!(!addresses.know(at(3, 8)));
        assert_eq!(candidates(&addresses, &[]), [at(3, 8)]);
        assert!(addresses.know(at(5, 7)));
        assert_eq!(addresses, Addresses::new(at(5, 7)));
    }

    #[test]
    fn dns_results_come_first_if_they_omit_the_old_address() {
        let [old, new, other, seeds] = [1, 2, 3, 4].map(|last| ([10, 0, 0, last], 7).into());
        let addresses = Addresses::new(old);
        assert_eq!(addresses.in_order(&[new, other], &[seeds]), [new, other, old, seeds]);
        assert_eq!(addresses.in_order(&[other, old], &[seeds]), [old, other, seeds]);
        assert!(addresses.contains(old) && !addresses.contains(seeds));
    }
}
