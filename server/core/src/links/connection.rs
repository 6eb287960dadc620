//! A peer connection, and a core's table of them.
//!
//! Both sides first prove that they have the cluster token, then exchange hellos, the dialler
//! first. The connection then becomes an established link, moves to another core, or is closed.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use base::machine::io::ConnId;
use replication::group::NodeId;
use replication::link::channel::Channel;
use replication::link::frame::FrameReader;
use replication::link::hello::{DirectoryId, Hello, LinkParameters};
use replication::link::outbox::Outbox;
use replication::link::proof::{Caller, Exchange, Key, PROOF_BYTES};
use replication::link::start::StartId;

pub(super) struct Connection {
    id: ConnId,
    /// For the log.
    pub address: SocketAddr,
    pub stage: Stage,
    pub trust: AuthState,
    /// `None` for plaintext, or during the TLS handshake.
    pub channel: Option<Channel>,
    /// This side's token proof, to be sent before anything else.
    pub proof: Option<[u8; PROOF_BYTES]>,
    /// Bytes received during the handshake.
    pub received: Vec<u8>,
    /// Listed in `Links::dirty`.
    pub dirty: bool,
    opened_ns: u64,
    pending_handshake: Option<Vec<u8>>,
    in_flight: SendInFlight,
}

pub(super) enum Stage {
    /// Outgoing, with the hello that this side sends.
    Dialled { own: Hello },
    /// Incoming, awaiting the peer's hello.
    Accepted,
    /// To be handed to another core.
    Leaving { to: u16 },
    /// Closed after one response: the peer was rejected, or is not a member yet.
    Refused,
    /// The handshake is complete, and the link carries messages.
    Standing(EstablishedLink),
}

/// Progress of mutual authentication by the cluster token.
pub(super) enum AuthState {
    /// Not started.
    NotStarted,
    /// This side dialled.
    Dialling(Box<Caller>),
    /// The peer dialled and got this side's greeting. Its proof comes next.
    Greeted(Box<Exchange>),
    /// Both sides have the token from which this key is derived.
    Proven(Key),
}

/// An established link.
pub(super) struct EstablishedLink {
    pub node: NodeId,
    pub link: u16,
    /// `None` while lent out to read the received frames.
    pub reader: Option<FrameReader>,
    pub outbox: Outbox,
    /// The number of shards in both hellos.
    pub shard_count: u16,
    /// The directory and start ID of a peer that dialled in, until its first message.
    pub announced: Option<(DirectoryId, StartId)>,
    /// When data was last received.
    pub last_received_ns: u64,
    /// When a part of a long message came last, and when one left.
    pub long_in_ns: Option<u64>,
    pub long_out_ns: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SendInFlight {
    Nothing,
    Hello,
    Frames,
}

/// A connection's pending output at the end of a turn.
pub(super) enum Flush {
    Nothing,
    Send { bytes: Vec<u8>, await_sent: bool },
    HandOver { to: u16, bytes: Vec<u8> },
}

impl Connection {
    /// `caller`: the other side has to prove that it has the token.
    pub(super) fn dialled(
        id: ConnId,
        address: SocketAddr,
        local_hello: Hello,
        caller: Option<Caller>,
        now_ns: u64,
    ) -> Connection {
        let fresh = Connection::accepted(id, address, now_ns);
        let (trust, first_message) = match caller {
            Some(caller) => {
                let call = caller.call();
                (AuthState::Dialling(Box::new(caller)), call)
            }
            None => (AuthState::NotStarted, local_hello.encode().to_vec()),
        };
        Connection {
            stage: Stage::Dialled { own: local_hello },
            trust,
            pending_handshake: Some(first_message),
            ..fresh
        }
    }

    pub(super) fn accepted(id: ConnId, address: SocketAddr, now_ns: u64) -> Connection {
        Connection {
            id,
            address,
            stage: Stage::Accepted,
            trust: AuthState::NotStarted,
            channel: None,
            proof: None,
            received: Vec::new(),
            dirty: false,
            opened_ns: now_ns,
            pending_handshake: None,
            in_flight: SendInFlight::Nothing,
        }
    }

    /// The peer and link number; unknown for an incoming connection until its hello.
    pub(super) fn link(&self) -> Option<(NodeId, u16)> {
        match &self.stage {
            Stage::Dialled { own: local_hello } => {
                Some((NodeId(local_hello.to_node), local_hello.link))
            }
            Stage::Standing(established) => Some((established.node, established.link)),
            Stage::Accepted | Stage::Leaving { .. } | Stage::Refused => None,
        }
    }

    /// Queues a handshake message.
    pub(super) fn say(&mut self, bytes: &[u8]) {
        let mut message = self.proof.take().map_or(Vec::new(), |proof| proof.to_vec());
        message.extend_from_slice(bytes);
        self.pending_handshake = Some(message);
    }

    /// Whether input must wait for a send in flight, since the connection may move to another core.
    pub(crate) fn defers(&self) -> bool {
        matches!(self.trust, AuthState::Greeted(_)) && self.in_flight != SendInFlight::Nothing
    }

    /// Handles a completed send. Returns whether more is queued.
    pub(crate) fn on_sent(&mut self, buffer: Vec<u8>) -> bool {
        let sent = std::mem::replace(&mut self.in_flight, SendInFlight::Nothing);
        let Stage::Standing(established) = &mut self.stage else {
            return self.pending_handshake.is_some();
        };
        if sent == SendInFlight::Frames {
            established.outbox.on_sent(buffer);
        }
        self.pending_handshake.is_some() || established.outbox.bytes() > 0
    }

    /// The next output. Only one send is in flight at a time.
    pub(super) fn flush(&mut self) -> Flush {
        self.dirty = false;
        if let Stage::Leaving { to } = self.stage {
            return Flush::HandOver { to, bytes: std::mem::take(&mut self.received) };
        }
        if self.in_flight != SendInFlight::Nothing {
            return Flush::Nothing;
        }
        if let Some(bytes) = self.pending_handshake.take() {
            self.in_flight = SendInFlight::Hello;
            // Ask for the completion event, since frames may be queued after the handshake.
            return Flush::Send { bytes, await_sent: true };
        }
        let Stage::Standing(established) = &mut self.stage else { return Flush::Nothing };
        let Some(bytes) = established.outbox.take() else { return Flush::Nothing };
        self.in_flight = SendInFlight::Frames;
        // Further messages come in a later turn, when this send's completion is or will be
        // reported.
        Flush::Send { bytes, await_sent: established.outbox.has_unframed() }
    }

    pub(crate) fn awaits_hello(&self) -> bool {
        !matches!(self.stage, Stage::Standing(_))
    }
}

/// The connections of one core with other nodes, found by index and generation.
#[derive(Default)]
pub(super) struct ConnectionTable {
    slots: Vec<Option<Box<Connection>>>,
    handshake_count: usize,
}

impl ConnectionTable {
    #[inline]
    pub(super) fn has(&self, conn: ConnId) -> bool {
        let slot = self.slots.get(conn.index as usize);
        slot.and_then(Option::as_ref).is_some_and(|connection| connection.id == conn)
    }

    pub(super) fn get_mut(&mut self, conn: ConnId) -> Option<&mut Connection> {
        let connection = self.slots.get_mut(conn.index as usize)?.as_deref_mut()?;
        (connection.id == conn).then_some(connection)
    }

    /// When an established link last received data.
    pub(crate) fn last_received_ns(&self, conn: ConnId) -> Option<u64> {
        let connection = self.slots.get(conn.index as usize)?.as_deref()?;
        match &connection.stage {
            Stage::Standing(established) if connection.id == conn => {
                Some(established.last_received_ns)
            }
            _ => None,
        }
    }

    /// The bytes that established links have yet to send.
    pub(super) fn unsent_bytes(&self) -> usize {
        let unsent = |stage: &Stage| match stage {
            Stage::Standing(established) => established.outbox.bytes(),
            _ => 0,
        };
        self.slots.iter().flatten().map(|connection| unsent(&connection.stage)).sum()
    }

    pub(super) fn insert(&mut self, connection: Connection) {
        let index = connection.id.index as usize;
        if self.slots.len() <= index {
            self.slots.resize_with(index + 1, || None);
        }
        assert!(self.slots[index].is_none(), "connection index is already in use");
        self.handshake_count += 1;
        self.slots[index] = Some(Box::new(connection));
    }

    pub(super) fn remove(&mut self, conn: ConnId) -> Option<Box<Connection>> {
        if !self.has(conn) {
            return None;
        }
        let connection = self.slots[conn.index as usize].take()?;
        self.handshake_count -= usize::from(connection.awaits_hello());
        Some(connection)
    }

    /// Whether this is an incoming connection that is still in its handshake.
    pub(super) fn is_accepted(&mut self, conn: ConnId) -> bool {
        self.get_mut(conn).is_some_and(|c| matches!(c.stage, Stage::Accepted))
    }

    /// Sends a final response, after which the connection is closed.
    pub(crate) fn refuse(&mut self, conn: ConnId, response: Vec<u8>) {
        if let Some(connection) = self.get_mut(conn) {
            connection.stage = Stage::Refused;
            connection.say(&response);
        }
    }

    /// Marks a connection for hand-over to another core.
    pub(crate) fn mark_for_handover(&mut self, conn: ConnId, to: u16) {
        if let Some(connection) = self.get_mut(conn) {
            connection.stage = Stage::Leaving { to };
        }
    }

    /// Establishes a link. `must_respond`: this side's hello has yet to be sent.
    pub(crate) fn establish(
        &mut self,
        conn: ConnId,
        peer_hello: &Hello,
        local_hello: &Hello,
        agreed: LinkParameters,
        must_respond: bool,
    ) {
        let Some(connection) = self.get_mut(conn) else { return };
        assert!(connection.awaits_hello(), "the link is already established");
        let reader = Some(FrameReader::new(agreed.receive_seed));
        let outbox = Outbox::new(agreed.send_seed);
        let (link, last_received_ns) = (local_hello.link, connection.opened_ns);
        let announced = must_respond.then_some((peer_hello.directory, peer_hello.start));
        let node = NodeId(peer_hello.node);
        let established = EstablishedLink {
            node,
            link,
            reader,
            outbox,
            shard_count: local_hello.shards,
            announced,
            last_received_ns,
            long_in_ns: None,
            long_out_ns: None,
        };
        connection.stage = Stage::Standing(established);
        if must_respond {
            connection.say(&local_hello.encode());
        }
        self.handshake_count -= 1;
    }

    /// The number of connections still in their handshake.
    pub(crate) fn pending_handshakes(&self) -> usize {
        self.handshake_count
    }

    /// The unidentified incoming connection to evict: the oldest from the address that has the
    /// most. A flood from one machine therefore displaces only its own connections.
    pub(crate) fn eviction_candidate(&self) -> Option<ConnId> {
        let pending =
            || self.in_handshake().filter(|connection| matches!(connection.stage, Stage::Accepted));
        let mut count_by_ip: HashMap<IpAddr, usize> = HashMap::new();
        pending()
            .for_each(|candidate| *count_by_ip.entry(candidate.address.ip()).or_default() += 1);
        let rank = |candidate: &&Connection| {
            let since = (candidate.opened_ns, candidate.id.index);
            (Reverse(count_by_ip[&candidate.address.ip()]), since)
        };
        pending().min_by_key(rank).map(|connection| connection.id)
    }

    /// Start time of the oldest pending handshake.
    pub(crate) fn oldest_handshake_ns(&self) -> Option<u64> {
        self.in_handshake().map(|connection| connection.opened_ns).min()
    }

    /// Pending handshakes that began at or before `since_ns`.
    pub(crate) fn handshakes_begun_by(&self, since_ns: u64) -> Vec<ConnId> {
        let pending = self.in_handshake().filter(|connection| connection.opened_ns <= since_ns);
        pending.map(|connection| connection.id).collect()
    }

    fn in_handshake(&self) -> impl Iterator<Item = &Connection> {
        let all = self.slots.iter().flatten().map(|connection| &**connection);
        all.filter(|connection| connection.awaits_hello())
    }
}
