//! One core's links (connections) to cores of other nodes: dialling, authentication, sending and
//! receiving. Deterministic, with no I/O of its own.
//!
//! Two nodes with `a` and `b` cores have max(a, b) links. Link `k` joins core `k % a` to core `k %
//! b`, so every core reaches every node. The node with the lower ID dials: each core first the link
//! with its own number, then the rest once it knows the peer's core count. A core that accepts a
//! connection meant for another core hands it over.
//!
//! Invariant: there is one established link per peer and number. A newer connection replaces and
//! closes the older one.
//!
//! - `connection`: one connection. `peer`: a peer and its links. `identity`: this core's identity.
//! - `dials`, `addresses`: outgoing connections. `traffic`: sending.
//! - `proofs`: token authentication. `hellos`: the handshake. `protection`: TLS and key pinning.
//! - [`versions`]: version checks. `starts`: detects copied or outdated data directories.
//! - [`stats`]: counters and logging.

mod addresses;
mod connection;
mod dials;
mod hellos;
pub(crate) mod identity;
mod peer;
mod proofs;
mod protection;
mod starts;
pub mod stats;
#[cfg(test)]
mod tests;
mod traffic;
pub mod versions;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use base::limits::{LINK_HELLOS_MAX, LINK_LONG_BYTES_MIN, LINK_SILENCE_NS_MAX};
use base::machine::founding::Founding;
use base::machine::io::{ConnId, Output};
use base::machine::known_peers::KnownPeers;
use connection::{AuthState, Connection, ConnectionTable, Flush, Stage};
use dials::Dial;
use engine::rng::Rng;
use faults::Fault;
pub(crate) use identity::LocalIdentity;
use peer::{Peer, Route};
use replication::buggify::{Point, takes_rare_path};
use replication::group::NodeId;
use replication::ids::Incarnation;
use replication::link::LinkError;
use replication::link::busy::decode_notice;
use replication::link::channel::Fingerprint;
use replication::link::frame::{FrameReader, Received};
use replication::link::hello::{DirectoryId, FIRST_BYTES, HELLO_BYTES, Hello, Purpose};
use replication::link::join_protocol::{Capacity, JoinRequest, JoinResponse};
use replication::link::proof::{Key, ONLY_ASKS};
use replication::version::Version;
use stats::LinkStats;

use crate::mesh::members::ExclusionReason;

pub struct Links {
    identity: LocalIdentity,
    /// Cached proof key for a cluster whose ID is a hash of its token.
    key_of_hashed_id: Option<Key>,
    known_peers: Arc<dyn KnownPeers>,
    /// The cluster version that peers must support.
    required_version: Version,
    peers: BTreeMap<NodeId, Peer>,
    /// The nodes' TLS key fingerprints, from the replicated member list.
    pinned_keys: BTreeMap<NodeId, Fingerprint>,
    /// From the last join request.
    pub(crate) joiner_capacity: Capacity,
    /// The highest node ID ever assigned. An ID up to this that is not a peer was removed.
    last_node: u64,
    /// Another node has said that this one was removed.
    pub told_removed: bool,
    /// A peer has reported why this node is excluded from the cluster.
    pub told_out: Option<ExclusionReason>,
    /// A node of this cluster has more shards than this one.
    pub heard_shards: Option<u16>,
    join_request: Option<(ConnId, JoinRequest)>,
    /// The peer whose notice of a long turn has just arrived.
    pub(crate) busy_peer: Option<NodeId>,
    connections: ConnectionTable,
    /// Candidate peer addresses from the configuration and from DNS, and the confirmed ones.
    seed_addresses: Vec<SocketAddr>,
    resolved_addresses: Vec<SocketAddr>,
    confirmed_addresses: Vec<(NodeId, SocketAddr)>,
    pending_dials: BTreeMap<u64, Dial>,
    last_attempt: u64,
    /// The last connection number. Its upper half counts this node's starts, so none is ever
    /// reused.
    last_connection_number: u64,
    /// The port that hellos report, or 0.
    pub(crate) peer_port: u16,
    rng: Rng,
    now_ns: u64,
    /// The next timer deadline, recomputed when `timers_changed` is set.
    wake_ns: Option<u64>,
    timers_changed: bool,
    /// Connections with something to send, or to hand over; and those to close in this turn.
    dirty: Vec<ConnId>,
    to_close: Vec<ConnId>,
    /// A proxied client that has just completed its handshake.
    proxied_client: Option<ProxiedClient>,
    pub stats: LinkStats,
}

/// Input from one link. Read it frame by frame, then return it with [`Links::on_read`].
pub struct Incoming {
    conn: ConnId,
    from: NodeId,
    reader: FrameReader,
    frames: u64,
    /// The tag in the shard number of frames whose sender has the same shards as this core.
    pub(crate) split_tag: u16,
}

/// A connection on the peer port by which a follower proxies one client.
pub struct ProxiedClient {
    pub conn: ConnId,
    pub node: NodeId,
    pub address: SocketAddr,
    /// The handshake response, to be sent first.
    pub answer: Vec<u8>,
    /// Bytes received after the hello.
    pub rest: Vec<u8>,
}

impl Incoming {
    /// The next message, and its node.
    pub(crate) fn next_frame(&mut self) -> Option<(NodeId, Received<'_>)> {
        let message = self.reader.read().ok().flatten()?;
        self.frames += 1;
        Some((self.from, message))
    }

    /// A lower bound on the length of the message that has arrived in part.
    pub(crate) fn awaited_bytes(&self) -> usize {
        self.reader.awaited_bytes()
    }
}

/// The error for a Redis client that connects to the peer port.
pub const FOR_NODES: &[u8] =
    b"-ERR This port is for the other nodes of a cluster. Clients must connect to --port\r\n";

/// Whether these first bytes are those of a command in Redis's protocol.
pub fn is_of_client(prefix: &[u8]) -> bool {
    matches!(prefix, [b'*', count, ..] if count.is_ascii_digit())
}

impl Links {
    pub fn new(
        identity: LocalIdentity,
        known_peers: Arc<dyn KnownPeers>,
        incarnation: Incarnation,
        seed: u64,
    ) -> Links {
        assert!(identity.core < identity.cores, "core {} of {}", identity.core, identity.cores);
        Links {
            identity,
            key_of_hashed_id: None,
            known_peers,
            required_version: Version::OLDEST_SERVED,
            peers: BTreeMap::new(),
            pinned_keys: BTreeMap::new(),
            joiner_capacity: Capacity::default(),
            last_node: 0,
            told_removed: false,
            told_out: None,
            heard_shards: None,
            join_request: None,
            busy_peer: None,
            connections: ConnectionTable::default(),
            seed_addresses: Vec::new(),
            resolved_addresses: Vec::new(),
            confirmed_addresses: Vec::new(),
            pending_dials: BTreeMap::new(),
            last_attempt: 0,
            last_connection_number: incarnation.0 << 32,
            peer_port: 0,
            rng: Rng::new(seed),
            now_ns: 0,
            wake_ns: None,
            timers_changed: false,
            dirty: Vec::new(),
            to_close: Vec::new(),
            proxied_client: None,
            stats: LinkStats::default(),
        }
    }

    /// Bootstraps the cluster identity when a standalone server becomes a node.
    pub(crate) fn found_cluster(&mut self, bootstrap: &Founding, encrypts: bool) {
        self.identity.encrypts = encrypts;
        self.identity.keys = Some(bootstrap.key.into());
        self.identity.founded = bootstrap.version;
    }

    /// Follows an online split. Established links go on.
    pub(crate) fn set_shard_count(&mut self, shard_count: usize) {
        self.identity.shard_count = shard_count;
    }

    /// Sets the highest node ID ever assigned, by which removed nodes are recognized.
    pub(crate) fn set_last_node(&mut self, last_node: u64) {
        self.last_node = last_node;
    }

    /// Binds a node to the data directory that the membership records for it.
    pub(crate) fn note_directory(
        &self,
        node: NodeId,
        directory: DirectoryId,
    ) -> std::io::Result<()> {
        let is_local = node == self.identity.node;
        if is_local { Ok(()) } else { self.record_directory(node, directory) }
    }

    /// The directory of a node, if it is known.
    pub fn directory_of(&self, node: NodeId) -> Option<DirectoryId> {
        let is_local = node == self.identity.node;
        if is_local { Some(self.known_peers.own()) } else { self.known_peers.known(node.0) }
    }

    pub fn begin_turn(&mut self, now_ns: u64) {
        self.now_ns = now_ns;
    }

    #[inline]
    pub fn has(&self, conn: ConnId) -> bool {
        self.connections.has(conn)
    }

    /// Registers a connection accepted on the peer port or handed over by another core.
    pub(crate) fn on_accepted(&mut self, conn: ConnId, address: SocketAddr) {
        self.timers_changed = true;
        if self.connections.pending_handshakes() >= LINK_HELLOS_MAX {
            self.stats.refused += 1;
            // Real peers identify themselves at once, so idle connections must not lock them out.
            let Some(evicted) = self.connections.eviction_candidate() else {
                return self.to_close.push(conn);
            };
            self.close_connection(evicted);
        }
        self.connections.insert(Connection::accepted(conn, address, self.now_ns));
    }

    /// Keeps idle connections from taking the log's descriptors. `spare` are those that clients
    /// have left unused, and the reserve for links covers a few more.
    pub(crate) fn limit_unidentified(&mut self, spare: usize) {
        const RESERVED: usize = 16;
        if self.connections.pending_handshakes() > spare.saturating_add(RESERVED)
            && let Some(evicted) = self.connections.eviction_candidate()
        {
            self.stats.refused += 1;
            self.close_connection(evicted);
        }
    }

    /// Handles received bytes. The caller must read the returned frames at once.
    pub fn on_received(&mut self, conn: ConnId, bytes: &[u8]) -> Option<Incoming> {
        if !bytes.is_empty()
            && let Err(error) = self.on_first_message(conn)
        {
            self.close_with_error(conn, error);
            return None;
        }
        let connection = self.connections.get_mut(conn)?;
        if let Stage::Standing(established) = &mut connection.stage {
            let mut reader = established.reader.take()?;
            established.last_received_ns = self.now_ns;
            reader.receive(bytes);
            return Some(Incoming {
                conn,
                from: established.node,
                reader,
                frames: 0,
                split_tag: self.identity.split_tag(established.shard_count),
            });
        }
        connection.received.extend_from_slice(bytes);
        // Look for a Redis client only before authentication: a proof could resemble a command.
        let is_first = matches!(
            (&connection.stage, &connection.trust),
            (Stage::Accepted, AuthState::NotStarted)
        );
        if is_first && is_of_client(&connection.received) {
            self.answer(conn, FOR_NODES.to_vec());
            return None;
        }
        let is_ending = matches!(connection.stage, Stage::Leaving { .. } | Stage::Refused);
        if is_ending || connection.defers() || !self.authenticate(conn) {
            return None;
        }
        let prefix = *self.connections.get_mut(conn)?.received.first_chunk::<FIRST_BYTES>()?;
        if let Some(node) = decode_notice(&prefix) {
            self.on_busy_notice(conn, NodeId(node));
            return None;
        }
        let request = JoinRequest::decode(&prefix);
        if (prefix == ONLY_ASKS || request.is_some())
            && let Some(reason) = self.plaintext_refusal(conn, request.as_ref())
        {
            self.answer(conn, JoinResponse::Wait(reason).encode());
            return None;
        }
        if prefix == ONLY_ASKS {
            self.answer(conn, JoinResponse::Cluster(self.identity.cluster).encode());
            return None;
        }
        if let Some(request) = request {
            self.joiner_capacity = Capacity::decode(&prefix);
            self.on_join_request(conn, request);
            return None;
        }
        let decoded = Hello::read(&self.connections.get_mut(conn)?.received).transpose()?;
        if let Err(error) = decoded.and_then(|peer_hello| self.on_hello(conn, peer_hello)) {
            self.reject_peer(conn, &prefix, error);
            return None;
        }
        let connection = self.connections.get_mut(conn)?;
        if !matches!(connection.stage, Stage::Standing(_)) {
            return None;
        }
        let received = std::mem::take(&mut connection.received);
        self.on_received(conn, &received[HELLO_BYTES..])
    }

    /// Takes the pending request of a machine that is not a member yet.
    pub(crate) fn take_question(&mut self) -> Option<(ConnId, JoinRequest)> {
        self.join_request.take()
    }

    /// Sends a final response, then closes the connection.
    pub fn answer(&mut self, conn: ConnId, response: Vec<u8>) {
        self.connections.refuse(conn, response);
        self.mark_dirty(conn);
    }

    /// Takes back the reader after all received frames were processed.
    pub fn on_read(&mut self, mut incoming: Incoming) {
        self.stats.frames_received += incoming.frames;
        let Some(connection) = self.connections.get_mut(incoming.conn) else { return };
        let Stage::Standing(established) = &mut connection.stage else { return };
        match incoming.reader.read() {
            Ok(_) => {
                if incoming.reader.awaited_bytes() >= LINK_LONG_BYTES_MIN {
                    established.long_in_ns = Some(self.now_ns);
                }
                established.reader = Some(incoming.reader);
            }
            Err(error) => self.close_with_error(incoming.conn, error),
        }
    }

    fn close_with_error(&mut self, conn: ConnId, error: LinkError) {
        if let Some(connection) = self.connections.get_mut(conn) {
            self.stats.on_refused(connection.address, error, self.now_ns);
        }
        self.close_connection(conn);
    }

    pub(crate) fn on_sent(&mut self, conn: ConnId, buffer: Vec<u8>) {
        self.on_sent_part(conn);
        let Some(connection) = self.connections.get_mut(conn) else { return };
        let has_more = connection.on_sent(buffer);
        if matches!(connection.stage, Stage::Refused) && !has_more {
            self.close_connection(conn);
        } else if has_more {
            self.mark_dirty(conn);
        }
    }

    /// Whether input that was deferred during a send can now be processed.
    pub(crate) fn has_deferred(&mut self, conn: ConnId) -> bool {
        let connection = self.connections.get_mut(conn);
        connection.is_some_and(|c| c.awaits_hello() && !c.received.is_empty() && !c.defers())
    }

    /// The other side closed, or a socket failed.
    pub(crate) fn on_ended(&mut self, conn: ConnId) {
        self.close_connection(conn);
    }

    /// Whether a message to that node would find a link.
    pub fn is_linked(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(Peer::is_linked)
    }

    /// The connection that the first shard's messages to that node would take.
    pub(crate) fn first_link_to(&self, node: NodeId) -> Option<ConnId> {
        self.peers.get(&node)?.choose(replication::ids::ShardId(0), &self.identity)
    }

    /// Whether a peer is connected and has sent something recently, as every live node does.
    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        let is_stale = |heard_ns: u64| self.now_ns > heard_ns + LINK_SILENCE_NS_MAX;
        self.is_linked(node) && !self.heard_ns(node).is_some_and(is_stale)
    }

    /// When data last arrived from a peer on any established link.
    pub(crate) fn heard_ns(&self, node: NodeId) -> Option<u64> {
        let routes = self.peers.get(&node)?.routes.iter().filter(|route| route.stands());
        routes.filter_map(|route| self.connections.last_received_ns(route.conn()?)).max()
    }

    /// Runs due timers, and flushes each link's messages as one send.
    pub fn end_turn<M, L>(&mut self, outputs: &mut Vec<Output<M, L>>) {
        if self.wake_ns.is_some_and(|at| at <= self.now_ns) || self.timers_changed {
            self.run_due_timers(outputs);
        }
        if self.dirty.is_empty() && self.to_close.is_empty() {
            return;
        }
        let mut dirty = std::mem::take(&mut self.dirty);
        for conn in dirty.drain(..) {
            if takes_rare_path(Point::LinkBreaks) {
                self.close_connection(conn);
            }
            let Some(connection) = self.connections.get_mut(conn) else { continue };
            match connection.flush() {
                Flush::Nothing => {}
                Flush::Send { bytes, await_sent } => {
                    outputs.push(Output::Send { conn, bytes, await_sent });
                }
                Flush::HandOver { to, bytes } => {
                    self.connections.remove(conn);
                    self.stats.handed_over += 1;
                    outputs.push(Output::HandOver { conn, to, bytes });
                }
            }
        }
        self.dirty = dirty;
        outputs.extend(self.to_close.drain(..).map(|conn| Output::Close { conn }));
    }

    pub(crate) fn next_wake_ns(&self) -> Option<u64> {
        self.wake_ns
    }

    /// Hands a connection over to another core.
    fn move_to_core(&mut self, conn: ConnId, to: u16) {
        self.seal(conn);
        self.connections.mark_for_handover(conn, to);
        self.mark_dirty(conn);
    }

    /// Handles the peer's hello: establishes the link, or hands the connection to the right core.
    fn on_hello(&mut self, conn: ConnId, peer_hello: Hello) -> Result<(), LinkError> {
        let Some(connection) = self.connections.get_mut(conn) else { return Ok(()) };
        let dialled = match &connection.stage {
            Stage::Dialled { own: local } => Some(*local),
            _ => None,
        };
        let local = match dialled {
            Some(local) => local,
            None => {
                let local = self.build_hello((peer_hello.node, peer_hello.core), peer_hello.link);
                Hello { purpose: peer_hello.purpose, ..local }
            }
        };
        self.check_channel(conn, &peer_hello)?;
        let node = NodeId(peer_hello.node);
        let agreed = local.agree(&peer_hello).map_err(|error| match error {
            // The peer has fewer shards because it was removed before a shard split.
            LinkError::OtherShards { shards, own: local, .. }
                if shards < local && self.was_removed(node) =>
            {
                LinkError::RemovedNode { node: node.0 }
            }
            error => error,
        })?;
        // The required version may have risen since this side sent its hello.
        Hello { version: self.required_version, ..local }.check_versions(&peer_hello)?;
        if local.purpose == Purpose::Client {
            return self.on_client_hello(conn, local, &peer_hello);
        }
        if dialled.is_none() {
            let to = peer::core_of(peer_hello.link, Some(self.identity.cores));
            if to != self.identity.core {
                self.move_to_core(conn, to);
                return Ok(());
            }
            if self.was_removed(node) {
                return Err(LinkError::RemovedNode { node: peer_hello.node });
            }
            let Some(peer) = self.peers.get_mut(&node) else {
                return Err(LinkError::UnknownNode { node: peer_hello.node });
            };
            peer.addresses.see_port(peer_hello.peer_port());
            if node > self.identity.node {
                self.on_reverse_dial(conn, node);
                return Err(LinkError::WrongWay { node: peer_hello.node });
            }
        }
        if dialled.is_some() && node < self.identity.node {
            self.on_probe_response(conn, node);
            return Ok(());
        }
        self.check_directory(&peer_hello, dialled.is_none())?;
        self.timers_changed = true;
        self.connections.establish(conn, &peer_hello, &local, agreed, dialled.is_none());
        self.mark_dirty(conn);
        self.set_peer_core_count(node, peer_hello.cores);
        self.record_link_address(conn, node, peer_hello.link, dialled.is_none());
        self.register_link(conn, &peer_hello);
        Ok(())
    }

    fn was_removed(&self, node: NodeId) -> bool {
        !self.peers.contains_key(&node) && (1..=self.last_node).contains(&node.0)
    }

    /// Registers a connection as the link named in its hello.
    fn register_link(&mut self, conn: ConnId, peer_hello: &Hello) {
        let (node, newest) = (NodeId(peer_hello.node), self.identity.keys.map(|keys| keys.newest));
        let has_newest_token = self.proven_key(conn) == newest;
        let credential = self.channel_of(conn).map(|channel| channel.peer);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.credential = credential;
        (peer.applied, peer.start) = (peer_hello.applied, peer_hello.start);
        peer.has_newest_token = has_newest_token;
        let replaced = peer.on_linked(peer_hello.link, conn, self.now_ns);
        self.stats.on_linked(node, peer.addresses.best(), peer_hello.link, credential);
        if let Some((replaced, was_established)) = replaced {
            self.stats.standing -= usize::from(was_established);
            self.stats.replaced += 1;
            self.connections.remove(replaced);
            self.to_close.push(replaced);
        }
        self.try_retire_old_token();
    }

    /// Handles a peer's hello for a proxied client. The connection does not become a link.
    fn on_client_hello(
        &mut self,
        conn: ConnId,
        local_hello: Hello,
        peer_hello: &Hello,
    ) -> Result<(), LinkError> {
        let node = peer_hello.node;
        if !self.peers.contains_key(&NodeId(node)) {
            return Err(LinkError::UnknownNode { node });
        }
        let is_unknown = self.known_peers.known(node) != Some(peer_hello.directory);
        if is_unknown && !Fault::DirectoriesUnchecked.is_injected() {
            return Err(LinkError::OtherDirectory { node });
        }
        self.check_client_start(peer_hello)?;
        self.timers_changed = true;
        if let Some(connection) = self.connections.remove(conn) {
            let rest = connection.received[HELLO_BYTES..].to_vec();
            let proof = connection.proof.iter().flatten().copied();
            let address = connection.address;
            let response = proof.chain(local_hello.encode()).collect();
            self.proxied_client =
                Some(ProxiedClient { conn, node: NodeId(node), address, answer: response, rest });
        }
        Ok(())
    }

    pub(crate) fn take_arrival(&mut self) -> Option<ProxiedClient> {
        self.proxied_client.take()
    }

    /// Closes a connection, and schedules a redial if this side is the dialler.
    fn close_connection(&mut self, conn: ConnId) {
        self.timers_changed = true;
        let Some(connection) = self.connections.remove(conn) else { return };
        self.to_close.push(conn);
        let Some((node, link)) = connection.link() else { return };
        let address_count = self.address_count(node);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let jitter = self.rng.next_u64();
        let Some(was_established) =
            peer.on_broken((link, conn), address_count, self.now_ns, jitter)
        else {
            return;
        };
        if was_established {
            self.stats.on_broken(node, connection.address, link);
        }
    }

    /// Closes the connection of a removed route.
    fn drop_route(&mut self, route: &Route) {
        let Some(conn) = route.conn() else { return };
        self.connections.remove(conn);
        self.to_close.push(conn);
        self.stats.standing -= usize::from(route.stands());
    }

    fn mark_dirty(&mut self, conn: ConnId) {
        if self.connections.get_mut(conn).is_some_and(|c| !std::mem::replace(&mut c.dirty, true)) {
            self.dirty.push(conn);
        }
    }
}
