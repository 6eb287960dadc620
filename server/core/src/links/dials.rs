//! Outgoing peer connections. The node with the lower ID dials. The other dials only once, to learn
//! why it has no link (established connection), which also reveals its current address. A route is
//! the dial state of one link; a probe is a dial that only verifies an address.

use std::net::SocketAddr;

use base::limits::LINK_HELLO_NS_MAX;
use base::machine::io::{ConnId, OsError, Output};
use faults::Fault;
use replication::group::NodeId;

use super::Links;
use super::connection::Connection;
use super::peer::{self, Peer, Route};

/// A connect in progress.
pub(super) struct Dial {
    node: NodeId,
    link: u16,
    address: SocketAddr,
    /// Only tests the peer's address, and does not become a link.
    is_probe: bool,
}

impl Links {
    /// Replaces the peer set, closing links to removed peers. Established links survive an address
    /// change.
    pub(crate) fn set_peers(&mut self, peers: &[(NodeId, SocketAddr)]) {
        self.timers_changed = true;
        let removed: Vec<NodeId> = self
            .peers
            .keys()
            .filter(|id| !peers.iter().any(|(listed, _)| listed == *id))
            .copied()
            .collect();
        for node in removed {
            let Some(peer) = self.peers.remove(&node) else { continue };
            peer.routes.iter().for_each(|route| self.drop_route(route));
        }
        for (node, address) in peers.iter().filter(|(node, _)| *node != self.identity.node) {
            let now_ns = self.now_ns;
            match self.peers.get_mut(node) {
                Some(peer) => peer.move_to(*address, now_ns),
                None => {
                    let mut peer = Peer::new(*address);
                    if self.identity.node < *node {
                        peer.dial(self.identity.core, now_ns);
                    }
                    self.peers.insert(*node, peer);
                }
            }
        }
        // The last peer without the newest token may have been removed.
        self.try_retire_old_token();
    }

    /// For a duplicate process: forgets all peers, without reporting any of them as removed.
    pub(crate) fn forget_all(&mut self) {
        self.set_peers(&[]);
        self.set_last_node(0);
    }

    /// Sets the peer addresses configured at startup, which are not tied to node IDs.
    pub(crate) fn set_named(&mut self, seeds: Vec<SocketAddr>) {
        self.seed_addresses = seeds;
    }

    /// Sets the addresses to which peer names currently resolve.
    pub(crate) fn set_looked_up(&mut self, resolved: Vec<SocketAddr>) {
        if self.resolved_addresses == resolved {
            return;
        }
        let has_moved =
            |peer: &&mut Peer| !peer.is_linked() && !resolved.contains(&peer.addresses.best());
        self.peers.values_mut().filter(has_moved).for_each(|peer| peer.dial_anew(self.now_ns));
        self.resolved_addresses = resolved;
        self.timers_changed = true;
    }

    /// Records a peer address learned by gossip.
    pub(crate) fn hear_of(&mut self, node: NodeId, address: SocketAddr) {
        if let Some(peer) = self.peers.get_mut(&node)
            && !peer.is_linked()
        {
            peer.addresses.hear(address);
        }
    }

    /// Dials all disconnected peers once, including those that should dial this node. They may have
    /// removed it, or not know its address.
    pub(crate) fn ask_around(&mut self) {
        self.timers_changed = true;
        let (link, now_ns) = (self.identity.core, self.now_ns);
        let disconnected = self.peers.values_mut().filter(|peer| !peer.is_linked());
        disconnected.for_each(|peer| peer.ask(link, now_ns));
    }

    /// Like [`Self::ask_around`], for one peer.
    pub(crate) fn dial_once(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node).filter(|peer| !peer.is_linked()) {
            peer.ask(self.identity.core, self.now_ns);
            self.timers_changed = true;
        }
    }

    /// Skips the backoff for a peer that is known to be up.
    pub(crate) fn hurry(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.hurry(self.now_ns);
            self.timers_changed = true;
        }
    }

    /// The coordinator has reached a peer. This core must not go on trying the peer's other
    /// addresses, since a connect to an abandoned one takes seconds to fail.
    pub(crate) fn on_reached_by_coordinator(&mut self, node: NodeId) {
        let resolved = self.unclaimed_addresses(&self.resolved_addresses);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let best = peer.addresses.best();
        let position = match peer.is_linked() {
            true => None,
            false => peer.addresses.in_order(&resolved, &[]).iter().position(|it| *it == best),
        };
        peer.return_to_address(position.unwrap_or(0), self.now_ns);
        self.timers_changed = true;
    }

    /// Where a node listens to others.
    pub fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        self.peers.get(&node).map(|peer| peer.addresses.best())
    }

    /// Whether a peer has connected from a new address that is not confirmed yet.
    pub(crate) fn has_unconfirmed_address(&self) -> bool {
        self.peers.values().any(|peer| peer.is_linked() && peer.probe.is_some())
    }

    /// Takes the peer addresses confirmed since the last call.
    pub(crate) fn take_reached(&mut self) -> Vec<(NodeId, SocketAddr)> {
        while let Some((node, conn)) = self.take_address_recheck() {
            self.record_link_address(conn, node, 0, node < self.identity.node);
        }
        std::mem::take(&mut self.confirmed_addresses)
    }

    /// Takes a peer whose link 0 still receives data after its configured address changed. That
    /// change may be stale: after a restart, log replay can bring back an older address.
    fn take_address_recheck(&mut self) -> Option<(NodeId, ConnId)> {
        self.peers.iter_mut().find_map(|(node, peer)| {
            let (after_ns, conn) = (peer.doubted_ns?, peer.route_mut(0)?.conn()?);
            self.connections
                .last_received_ns(conn)
                .filter(|last_received_ns| *last_received_ns > after_ns)?;
            peer.doubted_ns = None;
            peer.is_rechecked = true;
            Some((*node, conn))
        })
    }

    /// Those of these addresses at which no linked node is.
    fn unclaimed_addresses(&self, addresses: &[SocketAddr]) -> Vec<SocketAddr> {
        let linked = || self.peers.values().filter(|peer| peer.is_linked());
        let is_free =
            |address: &&SocketAddr| linked().all(|peer| peer.addresses.best() != **address);
        addresses.iter().filter(is_free).copied().collect()
    }

    /// How many addresses a node may have.
    pub(super) fn address_count(&self, node: NodeId) -> usize {
        let resolved = self.unclaimed_addresses(&self.resolved_addresses);
        let seeds = self.unclaimed_addresses(&self.seed_addresses);
        self.peers.get(&node).map_or(1, |peer| peer.addresses.in_order(&resolved, &seeds).len())
    }

    /// Closes handshakes that have timed out, and starts the dials that are due.
    pub(super) fn run_due_timers<M, L>(&mut self, outputs: &mut Vec<Output<M, L>>) {
        let since_ns = self.now_ns.saturating_sub(LINK_HELLO_NS_MAX);
        for conn in self.connections.handshakes_begun_by(since_ns) {
            self.stats.silent += 1;
            self.close_connection(conn);
        }
        let resolved = self.unclaimed_addresses(&self.resolved_addresses);
        let seeds = self.unclaimed_addresses(&self.seed_addresses);
        for (node, peer) in &mut self.peers {
            // A connected peer's address is known from its link.
            let is_linked = peer.is_linked();
            let Peer { addresses, routes, probe, .. } = peer;
            let routes = routes.iter_mut().map(|route| (route, false));
            for (route, is_probe) in routes.chain(probe.iter_mut().map(|route| (route, true))) {
                if !route.is_due(self.now_ns) {
                    continue;
                }
                let candidates = match is_linked {
                    true => addresses.all(resolved.iter().chain(&seeds).copied()),
                    false => addresses.in_order(&resolved, &seeds),
                };
                let address = candidates[route.tried % candidates.len()];
                self.last_attempt += 1;
                route.on_dialled(self.last_attempt);
                let dial = Dial { node: *node, link: route.link, address, is_probe };
                self.pending_dials.insert(self.last_attempt, dial);
                outputs.push(Output::Connect { attempt: self.last_attempt, address });
            }
        }
        let routes = self.peers.values().flat_map(|peer| peer.routes.iter().chain(&peer.probe));
        let handshake_deadline =
            self.connections.oldest_handshake_ns().map(|start_ns| start_ns + LINK_HELLO_NS_MAX);
        self.wake_ns = routes.filter_map(Route::due_ns).chain(handshake_deadline).min();
        self.timers_changed = false;
    }

    /// Handles the result of an [`Output::Connect`]. Returns the peer if an address that is
    /// likely its own has accepted the connection.
    pub(crate) fn on_connected(
        &mut self,
        attempt: u64,
        result: Result<ConnId, OsError>,
    ) -> Option<NodeId> {
        self.timers_changed = true;
        let pending = self.pending_dials.remove(&attempt).and_then(|dial| {
            let peer = self.peers.get_mut(&dial.node)?;
            let cores = peer.cores;
            let route = if dial.is_probe { peer.probe.as_mut() } else { peer.route_mut(dial.link) };
            let route = route.filter(|route| route.is_connecting(attempt))?;
            Some((dial, cores, route))
        });
        let Some((Dial { node, link, address, is_probe }, cores, route)) = pending else {
            self.to_close.extend(result.ok());
            return None;
        };
        match result {
            Ok(conn) => {
                route.on_connected(conn);
                let local_hello = self.build_hello((node.0, peer::core_of(link, cores)), link);
                let caller = self.begin_dial(&local_hello);
                self.connections.insert(Connection::dialled(
                    conn,
                    address,
                    local_hello,
                    caller,
                    self.now_ns,
                ));
                self.mark_dirty(conn);
                let peer = self.peers.get(&node)?;
                (peer.addresses.contains(address) || self.resolved_addresses.contains(&address))
                    .then_some(node)
            }
            Err(error) => {
                let (address_count, jitter) = (self.address_count(node), self.rng.next_u64());
                let peer = self.peers.get_mut(&node)?;
                if peer.addresses.contains(address) {
                    self.stats.on_unreachable(node, address, link, &mut peer.told, error);
                } else {
                    // A guess from the seed list may be another node's address: do not log it.
                    self.stats.unreachable += 1;
                }
                peer.on_failed((link, is_probe), address_count, self.now_ns, jitter);
                None
            }
        }
    }

    /// Records a peer's core count, closing surplus links and dialling missing ones.
    pub(super) fn set_peer_core_count(&mut self, node: NodeId, cores: u16) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if peer.cores == Some(cores) {
            return;
        }
        peer.cores = Some(cores);
        let links = cores.max(self.identity.cores);
        for route in peer.cut_routes(links) {
            self.drop_route(&route);
        }
        if self.identity.node < node
            && let Some(peer) = self.peers.get_mut(&node)
        {
            let local_links = (self.identity.core..links).step_by(usize::from(self.identity.cores));
            local_links.for_each(|link| peer.dial(link, self.now_ns));
        }
    }

    /// Handles a call from a peer that this node should dial: it lacks a link, or has just started.
    pub(super) fn on_reverse_dial(&mut self, conn: ConnId, node: NodeId) {
        if Fault::AskersUnseen.is_injected() {
            return;
        }
        let from = self.connections.get_mut(conn).map(|connection| connection.address.ip());
        let resolved = self.unclaimed_addresses(&self.resolved_addresses);
        let seeds = self.unclaimed_addresses(&self.seed_addresses);
        let Some((peer, ip)) = self.peers.get_mut(&node).zip(from) else { return };
        let previous = peer.addresses.last_source();
        if !peer.addresses.see(ip.to_canonical()) {
            peer.restart_rounds(self.now_ns);
        } else if let Some(new) =
            peer.addresses.last_source().filter(|seen| Some(*seen) != previous)
            && let Some(position) =
                peer.addresses.in_order(&resolved, &seeds).iter().position(|it| *it == new)
        {
            peer.skip_to_address(position, self.now_ns);
        }
        self.hurry(node);
    }

    /// Records the address of a new link. An outgoing link confirms it. An incoming link from
    /// another address triggers a probe of the old address, then of the new one.
    pub(super) fn record_link_address(
        &mut self,
        conn: ConnId,
        node: NodeId,
        link: u16,
        is_incoming: bool,
    ) {
        let Some(connection) = self.connections.get_mut(conn) else { return };
        let address = connection.address;
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if !is_incoming {
            peer.addresses.on_reached(address);
        }
        // Only link 0, on the coordinator, reports addresses.
        if link > 0 {
            return;
        }
        if is_incoming
            && (peer.addresses.see(address.ip().to_canonical()) || peer.addresses.has_other_port())
        {
            peer.probe(self.now_ns);
        } else {
            self.confirmed_addresses.push((node, peer.addresses.best()));
        }
    }

    /// Handles the response to a probe of a peer that normally dials this node.
    pub(super) fn on_probe_response(&mut self, conn: ConnId, node: NodeId) {
        let address = self.connections.get_mut(conn).map(|connection| connection.address);
        if let Some((peer, address)) = self.peers.get_mut(&node).zip(address) {
            peer.on_answered(conn);
            peer.addresses.on_reached(address);
            self.confirmed_addresses.push((node, address));
        }
        self.close_connection(conn);
    }
}
