//! Outgoing peer connections. The node with the lower ID dials. The other dials only to ask why it
//! has no link, which also reveals its current address.

use std::net::SocketAddr;

use base::limits::LINK_HELLO_NS_MAX;
use base::machine::io::{ConnId, OsError, Output};
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;

use super::Links;
use super::connection::Connection;
use super::peer::{self, Peer, Route};

/// A connect in progress.
pub struct Dial {
    node: NodeId,
    link: u16,
    address: SocketAddr,
    /// Only tests the peer's address, and does not become a link.
    probes: bool,
}

impl Links {
    /// Replaces the peer set, closing links to removed peers. Established links survive an address
    /// change.
    pub fn set_peers(&mut self, peers: &[(NodeId, SocketAddr)]) {
        self.changed = true;
        let gone: Vec<NodeId> = self
            .peers
            .keys()
            .filter(|id| !peers.iter().any(|(at, _)| at == *id))
            .copied()
            .collect();
        for node in gone {
            let Some(peer) = self.peers.remove(&node) else { continue };
            peer.routes.iter().for_each(|route| self.drop_route(route));
        }
        for (node, address) in peers.iter().filter(|(node, _)| *node != self.place.node) {
            let now_ns = self.now_ns;
            match self.peers.get_mut(node) {
                Some(peer) => peer.move_to(*address, now_ns),
                None => {
                    let mut peer = Peer::new(*address);
                    if self.place.node < *node {
                        peer.dial(self.place.core, now_ns);
                    }
                    self.peers.insert(*node, peer);
                }
            }
        }
        // The last peer without the newest token may have been removed.
        self.end_token_before();
    }

    /// For a duplicate process: forgets all peers, without reporting any of them as removed.
    pub fn forget_all(&mut self) {
        self.set_peers(&[]);
        self.set_last_node(0);
    }

    /// Sets the peer addresses configured at startup, which are not tied to node IDs.
    pub fn set_named(&mut self, named: Vec<SocketAddr>) {
        self.named = named;
    }

    /// Sets the addresses to which peer names currently resolve.
    pub fn set_looked_up(&mut self, found: Vec<SocketAddr>) {
        if self.looked_up == found {
            return;
        }
        let moved = |peer: &&mut Peer| !peer.is_linked() && !found.contains(&peer.addresses.best());
        self.peers.values_mut().filter(moved).for_each(|peer| peer.dial_anew(self.now_ns));
        self.looked_up = found;
        self.changed = true;
    }

    /// Records a peer address learned by gossip.
    pub fn hear_of(&mut self, node: NodeId, address: SocketAddr) {
        if let Some(peer) = self.peers.get_mut(&node)
            && !peer.is_linked()
        {
            peer.addresses.hear(address);
        }
    }

    /// Dials all disconnected peers once, including those that should dial this node. They may have
    /// removed it, or not know its address.
    pub fn ask_around(&mut self) {
        self.changed = true;
        let (link, now_ns) = (self.place.core, self.now_ns);
        let unheard = self.peers.values_mut().filter(|peer| !peer.is_linked());
        unheard.for_each(|peer| peer.ask(link, now_ns));
    }

    /// Like [`Self::ask_around`], for one peer.
    pub fn ask(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node).filter(|peer| !peer.is_linked()) {
            peer.ask(self.place.core, self.now_ns);
            self.changed = true;
        }
    }

    /// Skips the backoff for a peer that is known to be up.
    pub fn hurry(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.hurry(self.now_ns);
            self.changed = true;
        }
    }

    /// Where a node listens to others.
    pub fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.peers.get(&node).map(|peer| peer.addresses.best())
    }

    /// Whether a peer has connected from a new address that is not confirmed yet.
    pub fn is_locating(&self) -> bool {
        self.peers.values().any(|peer| peer.is_linked() && peer.probe.is_some())
    }

    /// Takes the peer addresses confirmed since the last call.
    pub fn take_reached(&mut self) -> Vec<(NodeId, SocketAddr)> {
        while let Some((node, conn)) = self.take_doubted() {
            self.note_address(conn, node, 0, node < self.place.node);
        }
        std::mem::take(&mut self.reached)
    }

    /// A node whose first link has outlived a change of its address. After a start, the roster
    /// may bring a move that is older than the link.
    fn take_doubted(&mut self) -> Option<(NodeId, ConnId)> {
        self.peers.iter_mut().find_map(|(node, peer)| {
            let (after_ns, conn) = (peer.doubted_ns?, peer.route_mut(0)?.conn()?);
            self.table.heard_ns(conn).filter(|heard_ns| *heard_ns > after_ns)?;
            (peer.doubted_ns, peer.is_rechecked) = (None, true);
            Some((*node, conn))
        })
    }

    /// Those of these addresses at which no linked node is.
    fn free_among(&self, addresses: &[SocketAddr]) -> Vec<SocketAddr> {
        let linked = || self.peers.values().filter(|peer| peer.is_linked());
        let is_free = |at: &&SocketAddr| linked().all(|peer| peer.addresses.best() != **at);
        addresses.iter().filter(is_free).copied().collect()
    }

    /// How many addresses a node may have.
    pub(super) fn address_count(&self, node: NodeId) -> usize {
        let (looked_up, named) = (self.free_among(&self.looked_up), self.free_among(&self.named));
        self.peers.get(&node).map_or(1, |peer| peer.addresses.in_order(&looked_up, &named).len())
    }

    /// Closes handshakes that have timed out, and starts the dials that are due.
    pub(super) fn do_what_is_due<M, L>(&mut self, outputs: &mut Vec<Output<M, L>>) {
        let since_ns = self.now_ns.saturating_sub(LINK_HELLO_NS_MAX);
        for conn in self.table.silent_since(since_ns) {
            self.stats.silent += 1;
            self.give_up(conn);
        }
        let (looked_up, named) = (self.free_among(&self.looked_up), self.free_among(&self.named));
        for (node, peer) in &mut self.peers {
            // A connected peer's address is known from its link.
            let is_linked = peer.is_linked();
            let Peer { addresses, routes, probe, .. } = peer;
            let routes = routes.iter_mut().map(|route| (route, false));
            for (route, probes) in routes.chain(probe.iter_mut().map(|route| (route, true))) {
                if !route.is_due(self.now_ns) {
                    continue;
                }
                let all = match is_linked {
                    true => addresses.all(looked_up.iter().chain(&named).copied()),
                    false => addresses.in_order(&looked_up, &named),
                };
                let address = all[route.tried % all.len()];
                self.last_attempt += 1;
                route.on_dialled(self.last_attempt);
                let dial = Dial { node: *node, link: route.link, address, probes };
                self.attempts.insert(self.last_attempt, dial);
                outputs.push(Output::Connect { attempt: self.last_attempt, address });
            }
        }
        let routes = self.peers.values().flat_map(|peer| peer.routes.iter().chain(&peer.probe));
        let silences = self.table.hello_since_ns().map(|at| at + LINK_HELLO_NS_MAX);
        self.wake_ns = routes.filter_map(Route::due_ns).chain(silences).min();
        self.changed = false;
    }

    /// Handles the result of an [`Output::Connect`].
    pub fn on_connected(&mut self, attempt: u64, result: Result<ConnId, OsError>) {
        self.changed = true;
        let wanted = self.attempts.remove(&attempt).and_then(|dial| {
            let peer = self.peers.get_mut(&dial.node)?;
            let cores = peer.cores;
            let route = if dial.probes { peer.probe.as_mut() } else { peer.route_mut(dial.link) };
            let route = route.filter(|route| route.is_connecting(attempt))?;
            Some((dial, cores, route))
        });
        let Some((Dial { node, link, address, probes }, cores, route)) = wanted else {
            self.closes.extend(result.ok());
            return;
        };
        match result {
            Ok(conn) => {
                route.on_connected(conn);
                let is_older = route.is_plain;
                let own = self.hello((node.0, peer::core_of(link, cores)), link);
                let caller = self.begin_dial(conn, &own, is_older);
                self.table.insert(Connection::dialled(conn, address, own, caller, self.now_ns));
                self.mark_dirty(conn);
            }
            Err(error) => {
                let (count, chance) = (self.address_count(node), self.rng.next_u64());
                let Some(peer) = self.peers.get_mut(&node) else { return };
                if peer.addresses.contains(address) {
                    self.stats.on_unreachable(node, address, (link, &mut peer.told), error);
                } else {
                    // A guess from the seed list may be another node's address: do not log it.
                    self.stats.unreachable += 1;
                }
                peer.on_failed((link, probes), count, self.now_ns, chance);
            }
        }
    }

    /// Records a peer's core count, closing surplus links and dialling missing ones.
    pub(super) fn learn_cores(&mut self, node: NodeId, cores: u16) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if peer.cores == Some(cores) {
            return;
        }
        peer.cores = Some(cores);
        let links = cores.max(self.place.cores);
        for route in peer.cut_routes(links) {
            self.drop_route(&route);
        }
        if self.place.node < node
            && let Some(peer) = self.peers.get_mut(&node)
        {
            let own = (self.place.core..links).step_by(usize::from(self.place.cores));
            own.for_each(|link| peer.dial(link, self.now_ns));
        }
    }

    /// Handles a call from a peer that this node should dial: it lacks a link, or has just started.
    pub(super) fn on_asked(&mut self, conn: ConnId, node: NodeId) {
        if is_planted(Fault::AskersUnseen) {
            return;
        }
        let from = self.table.get_mut(conn).map(|connection| connection.address.ip());
        let (looked_up, named) = (self.free_among(&self.looked_up), self.free_among(&self.named));
        let Some((peer, ip)) = self.peers.get_mut(&node).zip(from) else { return };
        let before = peer.addresses.seen();
        if !peer.addresses.see(ip.to_canonical()) {
            peer.restart_rounds(self.now_ns);
        } else if let Some(new) = peer.addresses.seen().filter(|seen| Some(*seen) != before)
            && let Some(position) =
                peer.addresses.in_order(&looked_up, &named).iter().position(|it| *it == new)
        {
            peer.skip_to(position, self.now_ns);
        }
        self.hurry(node);
    }

    /// Records the address of a new link. An outgoing link confirms it. An incoming link from
    /// another address triggers a probe of the old address, then of the new one.
    pub(super) fn note_address(&mut self, conn: ConnId, node: NodeId, link: u16, accepted: bool) {
        let Some(connection) = self.table.get_mut(conn) else { return };
        let address = connection.address;
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if !accepted {
            peer.addresses.on_reached(address);
        }
        // Only link 0, on the coordinator, reports addresses.
        if link > 0 {
        } else if accepted && peer.addresses.see(address.ip().to_canonical()) {
            peer.probe(self.now_ns);
        } else {
            self.reached.push((node, peer.addresses.best()));
        }
    }

    /// Handles the response to a probe of a peer that normally dials this node.
    pub(super) fn on_answered(&mut self, conn: ConnId, node: NodeId) {
        let address = self.table.get_mut(conn).map(|connection| connection.address);
        if let Some((peer, address)) = self.peers.get_mut(&node).zip(address) {
            peer.on_answered(conn);
            peer.addresses.on_reached(address);
            self.reached.push((node, address));
        }
        self.give_up(conn);
    }
}
