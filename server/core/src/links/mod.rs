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
//! - `connection`: one connection. `peer`: a peer and its links. `place`: this core's identity.
//! - `dials`, `addresses`: outgoing connections. `traffic`: sending.
//! - `proofs`: token authentication. `hellos`: the handshake. `protection`: TLS and key pinning.
//! - [`versions`]: version checks. `starts`: detects copied or outdated data directories.
//! - [`stats`]: counters and logging.

mod addresses;
mod connection;
mod dials;
mod hellos;
mod peer;
pub(crate) mod place;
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
use connection::{Connection, Flush, Stage, Table, Trust};
use dials::Dial;
use engine::rng::Rng;
use peer::{Peer, Route};
pub use place::Place;
use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::ids::Incarnation;
use replication::link::LinkError;
use replication::link::channel::Fingerprint;
use replication::link::frame::{FrameReader, Received};
use replication::link::hello::{DirectoryId, FIRST_BYTES, HELLO_BYTES, Hello, Purpose};
use replication::link::meeting::{Answer, Question};
use replication::link::proof::{Key, ONLY_ASKS};
use replication::version::Version;
use stats::LinkStats;

use crate::mesh::members::Out;

pub struct Links {
    place: Place,
    /// Cached proof key for a cluster whose ID is a hash of its token.
    key_of_hashed_id: Option<Key>,
    known_peers: Arc<dyn KnownPeers>,
    /// The cluster version that peers must support.
    required: Version,
    peers: BTreeMap<NodeId, Peer>,
    /// The keys of nodes, as the roster has them.
    pins: BTreeMap<NodeId, Fingerprint>,
    /// The most recently dialled connection, if it must not use TLS.
    plain_dial: Option<ConnId>,
    /// The highest node ID ever assigned. An ID up to this that is not a peer was removed.
    last_node: u64,
    /// Another node has said that this one was removed.
    pub told_removed: bool,
    /// Another node has said why this one must take no part.
    pub told_out: Option<Out>,
    /// A node of this cluster has more shards than this one.
    pub heard_shards: Option<u16>,
    meeting: Option<(ConnId, Question)>,
    table: Table,
    /// Candidate peer addresses from the configuration and from DNS, and the confirmed ones.
    named: Vec<SocketAddr>,
    looked_up: Vec<SocketAddr>,
    reached: Vec<(NodeId, SocketAddr)>,
    attempts: BTreeMap<u64, Dial>,
    last_attempt: u64,
    /// The last connection number. The upper half is the incarnation, so none is ever reused.
    last_number: u64,
    rng: Rng,
    now_ns: u64,
    /// The next timer deadline, recomputed when `changed` is set.
    wake_ns: Option<u64>,
    changed: bool,
    /// Connections with something to send, or to hand over; and those given up in this turn.
    dirty: Vec<ConnId>,
    closes: Vec<ConnId>,
    /// A proxied client that has just completed its handshake.
    arrival: Option<Arrival>,
    pub stats: LinkStats,
}

/// Input from one link. Read it frame by frame, then return it with [`Links::on_read`].
pub struct Incoming {
    conn: ConnId,
    from: NodeId,
    reader: FrameReader,
    frames: u64,
}

/// A connection on the peer port by which a follower proxies one client.
pub struct Arrival {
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
    pub fn next_frame(&mut self) -> Option<(NodeId, Received<'_>)> {
        let message = self.reader.read().ok().flatten()?;
        self.frames += 1;
        Some((self.from, message))
    }
}

/// The error for a Redis client that connects to the peer port.
pub const FOR_NODES: &[u8] =
    b"-ERR This port is for the other nodes of a cluster. Clients must connect to --port\r\n";

/// Whether these first bytes are those of a command in Redis's protocol.
pub fn is_of_client(first: &[u8]) -> bool {
    matches!(first, [b'*', count, ..] if count.is_ascii_digit())
}

impl Links {
    pub fn new(
        place: Place,
        known_peers: Arc<dyn KnownPeers>,
        incarnation: Incarnation,
        seed: u64,
    ) -> Links {
        assert!(place.core < place.cores, "core {} of {}", place.core, place.cores);
        Links {
            place,
            key_of_hashed_id: None,
            known_peers,
            required: Version(1),
            peers: BTreeMap::new(),
            pins: BTreeMap::new(),
            plain_dial: None,
            last_node: 0,
            told_removed: false,
            told_out: None,
            heard_shards: None,
            meeting: None,
            table: Table::default(),
            named: Vec::new(),
            looked_up: Vec::new(),
            reached: Vec::new(),
            attempts: BTreeMap::new(),
            last_attempt: 0,
            last_number: incarnation.0 << 32,
            rng: Rng::new(seed),
            now_ns: 0,
            wake_ns: None,
            changed: false,
            dirty: Vec::new(),
            closes: Vec::new(),
            arrival: None,
            stats: LinkStats::default(),
        }
    }

    /// A standalone server has become a node. It has had no links.
    pub fn found_cluster(&mut self, founding: &Founding, encrypts: bool) {
        self.place.encrypts = encrypts;
        (self.place.keys, self.place.founded) = (Some(founding.key.into()), founding.version);
    }

    /// Sets the highest node ID ever assigned, by which removed nodes are recognized.
    pub fn set_last_node(&mut self, last_node: u64) {
        self.last_node = last_node;
    }

    /// Binds a node to the data directory that the membership records for it.
    pub fn note_directory(&self, node: NodeId, directory: DirectoryId) -> std::io::Result<()> {
        let own = node == self.place.node;
        if own { Ok(()) } else { self.meet(node, directory) }
    }

    /// The directory of a node, if it is known.
    pub fn directory_of(&self, node: NodeId) -> Option<DirectoryId> {
        let own = node == self.place.node;
        if own { Some(self.known_peers.own()) } else { self.known_peers.known(node.0) }
    }

    pub fn begin_turn(&mut self, now_ns: u64) {
        self.now_ns = now_ns;
    }

    #[inline]
    pub fn has(&self, conn: ConnId) -> bool {
        self.table.has(conn)
    }

    /// Registers a connection accepted on the peer port or handed over by another core.
    pub fn on_accepted(&mut self, conn: ConnId, address: SocketAddr) {
        self.changed = true;
        if self.table.hellos_awaited() >= LINK_HELLOS_MAX {
            self.stats.refused += 1;
            // Real peers identify themselves at once, so idle connections must not lock them out.
            let Some(silent) = self.table.most_silent() else { return self.closes.push(conn) };
            self.give_up(silent);
        }
        self.table.insert(Connection::accepted(conn, address, self.now_ns));
    }

    /// Handles received bytes. The caller must read the returned frames at once.
    pub fn on_received(&mut self, conn: ConnId, bytes: &[u8]) -> Option<Incoming> {
        if !bytes.is_empty()
            && let Err(error) = self.on_first_message(conn)
        {
            self.give_up_for(conn, error);
            return None;
        }
        let connection = self.table.get_mut(conn)?;
        if let Stage::Standing(standing) = &mut connection.stage {
            let mut reader = standing.reader.take()?;
            standing.heard_ns = self.now_ns;
            reader.receive(bytes);
            return Some(Incoming { conn, from: standing.node, reader, frames: 0 });
        }
        connection.received.extend_from_slice(bytes);
        // A proof may begin with any bytes.
        let is_first =
            matches!((&connection.stage, &connection.trust), (Stage::Accepted, Trust::Open));
        if is_first && is_of_client(&connection.received) {
            self.answer(conn, FOR_NODES.to_vec());
            return None;
        }
        let ends = matches!(connection.stage, Stage::Leaving { .. } | Stage::Refused);
        if ends || connection.defers() || !self.is_trusted(conn) {
            return None;
        }
        let first = *self.table.get_mut(conn)?.received.first_chunk::<FIRST_BYTES>()?;
        let question = Question::decode(&first);
        if (first == ONLY_ASKS || question.is_some())
            && let Some(why) = self.why_unanswered(conn, question.as_ref())
        {
            self.answer(conn, Answer::Wait(why).encode());
            return None;
        }
        if first == ONLY_ASKS {
            self.answer(conn, Answer::Cluster(self.place.cluster).encode());
            return None;
        }
        if let Some(question) = question {
            self.on_question(conn, question);
            return None;
        }
        let read = Hello::read(&self.table.get_mut(conn)?.received).transpose()?;
        if let Err(error) = read.and_then(|other| self.on_hello(conn, other)) {
            self.refuse(conn, &first, error);
            return None;
        }
        let connection = self.table.get_mut(conn)?;
        if !matches!(connection.stage, Stage::Standing(_)) {
            return None;
        }
        let received = std::mem::take(&mut connection.received);
        self.on_received(conn, &received[HELLO_BYTES..])
    }

    /// Takes the pending request of a machine that is not a member yet.
    pub fn take_question(&mut self) -> Option<(ConnId, Question)> {
        self.meeting.take()
    }

    pub fn answer(&mut self, conn: ConnId, answer: Vec<u8>) {
        self.table.refuse(conn, answer);
        self.mark_dirty(conn);
    }

    /// Takes back the reader after all received frames were processed.
    pub fn on_read(&mut self, mut incoming: Incoming) {
        self.stats.frames_received += incoming.frames;
        let Some(connection) = self.table.get_mut(incoming.conn) else { return };
        let Stage::Standing(standing) = &mut connection.stage else { return };
        match incoming.reader.read() {
            Ok(_) => {
                if incoming.reader.awaited_bytes() >= LINK_LONG_BYTES_MIN {
                    standing.long_in_ns = Some(self.now_ns);
                }
                standing.reader = Some(incoming.reader);
            }
            Err(error) => self.give_up_for(incoming.conn, error),
        }
    }

    fn give_up_for(&mut self, conn: ConnId, error: LinkError) {
        if let Some(connection) = self.table.get_mut(conn) {
            self.stats.on_refused(connection.address, error, self.now_ns);
        }
        self.give_up(conn);
    }

    pub fn on_sent(&mut self, conn: ConnId, buffer: Vec<u8>) {
        self.on_sent_part(conn);
        let Some(connection) = self.table.get_mut(conn) else { return };
        let more = connection.on_sent(buffer);
        if matches!(connection.stage, Stage::Refused) && !more {
            self.give_up(conn);
        } else if more {
            self.mark_dirty(conn);
        }
    }

    /// Whether input that was deferred during a send can now be processed.
    pub fn has_deferred(&mut self, conn: ConnId) -> bool {
        let connection = self.table.get_mut(conn);
        connection.is_some_and(|c| c.awaits_hello() && !c.received.is_empty() && !c.defers())
    }

    /// The other side closed, or a socket failed.
    pub fn on_ended(&mut self, conn: ConnId) {
        self.fall_back(conn);
        self.give_up(conn);
    }

    /// Whether a message to that node would find a link.
    pub fn is_linked(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(Peer::is_linked)
    }

    /// Whether a peer is connected and has sent something recently, as every live node does.
    pub fn is_heard(&self, node: NodeId) -> bool {
        let is_late = |heard_ns: u64| self.now_ns > heard_ns + LINK_SILENCE_NS_MAX;
        self.is_linked(node) && !self.heard_ns(node).is_some_and(is_late)
    }

    /// When data last arrived from a peer on any established link.
    pub fn heard_ns(&self, node: NodeId) -> Option<u64> {
        let routes = self.peers.get(&node)?.routes.iter().filter(|route| route.stands());
        routes.filter_map(|route| self.table.heard_ns(route.conn()?)).max()
    }

    /// Runs due timers, and flushes each link's messages as one send.
    pub fn end_turn<M, L>(&mut self, outputs: &mut Vec<Output<M, L>>) {
        if self.wake_ns.is_some_and(|at| at <= self.now_ns) || self.changed {
            self.do_what_is_due(outputs);
        }
        let mut dirty = std::mem::take(&mut self.dirty);
        for conn in dirty.drain(..) {
            if is_taken(Point::LinkBreaks) {
                self.give_up(conn);
            }
            let Some(connection) = self.table.get_mut(conn) else { continue };
            match connection.flush() {
                Flush::Nothing => {}
                Flush::Send { bytes, await_sent } => {
                    outputs.push(Output::Send { conn, bytes, await_sent });
                }
                Flush::HandOver { to, bytes } => {
                    self.table.remove(conn);
                    self.stats.handed_over += 1;
                    outputs.push(Output::HandOver { conn, to, bytes });
                }
            }
        }
        self.dirty = dirty;
        outputs.extend(self.closes.drain(..).map(|conn| Output::Close { conn }));
    }

    pub fn next_wake_ns(&self) -> Option<u64> {
        self.wake_ns
    }

    /// Hands a connection over to another core.
    fn leave(&mut self, conn: ConnId, to: u16) {
        self.seal(conn);
        self.table.leave(conn, to);
        self.mark_dirty(conn);
    }

    /// Handles the peer's hello: establishes the link, or hands the connection to the right core.
    fn on_hello(&mut self, conn: ConnId, other: Hello) -> Result<(), LinkError> {
        let Some(connection) = self.table.get_mut(conn) else { return Ok(()) };
        let dialled = match &connection.stage {
            Stage::Dialled { own } => Some(*own),
            _ => None,
        };
        let own = match dialled {
            Some(own) => own,
            None => {
                let own = self.hello((other.node, other.core), other.link);
                Hello { purpose: other.purpose, ..own }
            }
        };
        self.check_channel(conn, &other)?;
        let node = NodeId(other.node);
        let agreed = own.agree(&other).map_err(|error| match error {
            // It was removed before a split.
            LinkError::OtherShards { shards, own, .. }
                if shards < own && self.has_removed(node) =>
            {
                LinkError::RemovedNode { node: node.0 }
            }
            error => error,
        })?;
        // The required version may have risen since this side sent its hello.
        Hello { version: self.required, ..own }.check_versions(&other)?;
        if own.purpose == Purpose::Client {
            return self.on_client_hello(conn, own, &other);
        }
        if dialled.is_none() {
            let to = peer::core_of(other.link, Some(self.place.cores));
            if to != self.place.core {
                self.leave(conn, to);
                return Ok(());
            }
            if self.has_removed(node) {
                return Err(LinkError::RemovedNode { node: other.node });
            }
            if !self.peers.contains_key(&node) {
                return Err(LinkError::UnknownNode { node: other.node });
            }
            if node > self.place.node {
                self.on_asked(conn, node);
                return Err(LinkError::WrongWay { node: other.node });
            }
        }
        if dialled.is_some() && node < self.place.node {
            self.on_answered(conn, node);
            return Ok(());
        }
        self.check_directory(&other, dialled.is_none())?;
        self.changed = true;
        self.table.stand(conn, &other, &own, agreed, dialled.is_none());
        self.mark_dirty(conn);
        self.learn_cores(node, other.cores);
        self.note_address(conn, node, other.link, dialled.is_none());
        self.on_linked(conn, &other);
        Ok(())
    }

    fn has_removed(&self, node: NodeId) -> bool {
        !self.peers.contains_key(&node) && (1..=self.last_node).contains(&node.0)
    }

    /// Registers a connection as the link named in its hello.
    fn on_linked(&mut self, conn: ConnId, other: &Hello) {
        let (node, newest) = (NodeId(other.node), self.place.keys.map(|keys| keys.newest));
        let has_newest_token = self.proven_key(conn) == newest;
        let credential = self.channel_of(conn).map(|channel| channel.peer);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.credential = credential;
        (peer.applied, peer.start) = (other.applied, other.start);
        peer.has_newest_token = has_newest_token;
        let before = peer.on_linked(other.link, conn, self.now_ns);
        self.stats.on_linked(node, peer.addresses.best(), other.link, credential);
        if let Some((before, stood)) = before {
            self.stats.standing -= usize::from(stood);
            self.stats.replaced += 1;
            self.table.remove(before);
            self.closes.push(before);
        }
        self.end_token_before();
    }

    /// Handles a peer's hello for a proxied client. The connection does not become a link.
    fn on_client_hello(
        &mut self,
        conn: ConnId,
        own: Hello,
        other: &Hello,
    ) -> Result<(), LinkError> {
        let node = other.node;
        if !self.peers.contains_key(&NodeId(node)) {
            return Err(LinkError::UnknownNode { node });
        }
        let unknown = self.known_peers.known(node) != Some(other.directory);
        if unknown && !is_planted(Fault::DirectoriesUnchecked) {
            return Err(LinkError::OtherDirectory { node });
        }
        self.check_client_start(other)?;
        self.changed = true;
        if let Some(connection) = self.table.remove(conn) {
            let rest = connection.received[HELLO_BYTES..].to_vec();
            let proof = connection.proof.iter().flatten().copied();
            let (address, answer) = (connection.address, proof.chain(own.encode()).collect());
            self.arrival = Some(Arrival { conn, node: NodeId(node), address, answer, rest });
        }
        Ok(())
    }

    pub fn take_arrival(&mut self) -> Option<Arrival> {
        self.arrival.take()
    }

    /// Closes a connection, and schedules a redial if this side is the dialler.
    fn give_up(&mut self, conn: ConnId) {
        self.changed = true;
        let Some(connection) = self.table.remove(conn) else { return };
        self.closes.push(conn);
        let Some((node, link)) = connection.link() else { return };
        let count = self.address_count(node);
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let chance = self.rng.next_u64();
        let Some(stood) = peer.on_broken((link, conn), count, self.now_ns, chance) else { return };
        if stood {
            self.stats.on_broken(node, connection.address, link);
        }
    }

    /// Closes the connection of a removed route.
    fn drop_route(&mut self, route: &Route) {
        let Some(conn) = route.conn() else { return };
        self.table.remove(conn);
        self.closes.push(conn);
        self.stats.standing -= usize::from(route.stands());
    }

    fn mark_dirty(&mut self, conn: ConnId) {
        if self.table.get_mut(conn).is_some_and(|c| !std::mem::replace(&mut c.dirty, true)) {
            self.dirty.push(conn);
        }
    }
}
