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
use replication::link::hello::{Agreed, DirectoryId, Hello};
use replication::link::outbox::Outbox;
use replication::link::proof::{Caller, Exchange, Key, PROOF_BYTES};
use replication::link::start::Start;

pub struct Connection {
    id: ConnId,
    /// For the log.
    pub address: SocketAddr,
    pub stage: Stage,
    pub trust: Trust,
    /// `None` for plaintext, or during the TLS handshake.
    pub channel: Option<Channel>,
    /// This side's token proof, to be sent before anything else.
    pub proof: Option<[u8; PROOF_BYTES]>,
    /// Bytes received during the handshake.
    pub received: Vec<u8>,
    /// Listed in `Links::dirty`.
    pub dirty: bool,
    since_ns: u64,
    to_say: Option<Vec<u8>>,
    sending: Sending,
}

pub enum Stage {
    /// Outgoing, with the hello that this side sends.
    Dialled {
        own: Hello,
    },
    /// Incoming, awaiting the peer's hello.
    Accepted,
    /// To be handed to another core.
    Leaving {
        to: u16,
    },
    /// Closed after one response: the peer was rejected, or is not a member yet.
    Refused,
    Standing(Standing),
}

/// Progress of mutual authentication by the cluster token.
pub enum Trust {
    /// Not started.
    Open,
    /// This side dialled.
    Calls(Box<Caller>),
    /// The peer dialled and got this side's greeting. Its proof comes next.
    Greeted(Box<Exchange>),
    /// Both sides have the token from which this key is derived.
    Proven(Key),
}

/// An established link.
pub struct Standing {
    pub node: NodeId,
    pub link: u16,
    /// `None` while lent out to read the received frames.
    pub reader: Option<FrameReader>,
    pub outbox: Outbox,
    /// The directory and start ID of a peer that dialled in, until its first message.
    pub announced: Option<(DirectoryId, Start)>,
    /// When bytes came last.
    pub heard_ns: u64,
    /// When a part of a long message came last, and when one left.
    pub long_in_ns: Option<u64>,
    pub long_out_ns: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Nothing,
    Hello,
    Frames,
}

/// A connection's pending output at the end of a turn.
pub enum Flush {
    Nothing,
    Send { bytes: Vec<u8>, await_sent: bool },
    HandOver { to: u16, bytes: Vec<u8> },
}

impl Connection {
    /// `caller`: the other side has to prove that it has the token.
    pub fn dialled(
        id: ConnId,
        address: SocketAddr,
        own: Hello,
        caller: Option<Caller>,
        now_ns: u64,
    ) -> Connection {
        let fresh = Connection::accepted(id, address, now_ns);
        let (trust, first) = match caller {
            Some(caller) => {
                let call = caller.call();
                (Trust::Calls(Box::new(caller)), call)
            }
            None => (Trust::Open, own.encode().to_vec()),
        };
        Connection { stage: Stage::Dialled { own }, trust, to_say: Some(first), ..fresh }
    }

    pub fn accepted(id: ConnId, address: SocketAddr, now_ns: u64) -> Connection {
        Connection {
            id,
            address,
            stage: Stage::Accepted,
            trust: Trust::Open,
            channel: None,
            proof: None,
            received: Vec::new(),
            dirty: false,
            since_ns: now_ns,
            to_say: None,
            sending: Sending::Nothing,
        }
    }

    /// The peer and link number; unknown for an incoming connection until its hello.
    pub fn link(&self) -> Option<(NodeId, u16)> {
        match &self.stage {
            Stage::Dialled { own } => Some((NodeId(own.to_node), own.link)),
            Stage::Standing(standing) => Some((standing.node, standing.link)),
            Stage::Accepted | Stage::Leaving { .. } | Stage::Refused => None,
        }
    }

    /// Queues a handshake message.
    pub fn say(&mut self, bytes: &[u8]) {
        let mut all = self.proof.take().map_or(Vec::new(), |proof| proof.to_vec());
        all.extend_from_slice(bytes);
        self.to_say = Some(all);
    }

    /// Whether input must wait for a send in flight, since the connection may move to another core.
    pub fn defers(&self) -> bool {
        matches!(self.trust, Trust::Greeted(_)) && self.sending != Sending::Nothing
    }

    /// Handles a completed send. Returns whether more is queued.
    pub fn on_sent(&mut self, buffer: Vec<u8>) -> bool {
        let sent = std::mem::replace(&mut self.sending, Sending::Nothing);
        let Stage::Standing(standing) = &mut self.stage else { return self.to_say.is_some() };
        if sent == Sending::Frames {
            standing.outbox.on_sent(buffer);
        }
        self.to_say.is_some() || standing.outbox.bytes() > 0
    }

    /// The next output. Only one send is in flight at a time.
    pub fn flush(&mut self) -> Flush {
        self.dirty = false;
        if let Stage::Leaving { to } = self.stage {
            return Flush::HandOver { to, bytes: std::mem::take(&mut self.received) };
        }
        if self.sending != Sending::Nothing {
            return Flush::Nothing;
        }
        if let Some(bytes) = self.to_say.take() {
            self.sending = Sending::Hello;
            // Frames may wait behind it.
            return Flush::Send { bytes, await_sent: true };
        }
        let Stage::Standing(standing) = &mut self.stage else { return Flush::Nothing };
        let Some(bytes) = standing.outbox.take() else { return Flush::Nothing };
        self.sending = Sending::Frames;
        // Further messages come in a later turn, when this send's completion is or will be
        // reported.
        Flush::Send { bytes, await_sent: standing.outbox.has_unframed() }
    }

    pub fn awaits_hello(&self) -> bool {
        !matches!(self.stage, Stage::Standing(_))
    }
}

/// The connections of one core with other nodes, found by index and generation.
#[derive(Default)]
pub struct Table {
    places: Vec<Option<Box<Connection>>>,
    hellos_awaited: usize,
}

impl Table {
    #[inline]
    pub fn has(&self, conn: ConnId) -> bool {
        let place = self.places.get(conn.index as usize);
        place.and_then(Option::as_ref).is_some_and(|connection| connection.id == conn)
    }

    pub fn get_mut(&mut self, conn: ConnId) -> Option<&mut Connection> {
        let connection = self.places.get_mut(conn.index as usize)?.as_deref_mut()?;
        (connection.id == conn).then_some(connection)
    }

    /// When bytes came last by a link.
    pub fn heard_ns(&self, conn: ConnId) -> Option<u64> {
        let connection = self.places.get(conn.index as usize)?.as_deref()?;
        match &connection.stage {
            Stage::Standing(standing) if connection.id == conn => Some(standing.heard_ns),
            _ => None,
        }
    }

    pub fn insert(&mut self, connection: Connection) {
        let index = connection.id.index as usize;
        if self.places.len() <= index {
            self.places.resize_with(index + 1, || None);
        }
        assert!(self.places[index].is_none(), "a connection's index is free when it is given");
        self.hellos_awaited += 1;
        self.places[index] = Some(Box::new(connection));
    }

    pub fn remove(&mut self, conn: ConnId) -> Option<Box<Connection>> {
        if !self.has(conn) {
            return None;
        }
        let connection = self.places[conn.index as usize].take()?;
        self.hellos_awaited -= usize::from(connection.awaits_hello());
        Some(connection)
    }

    /// Whether this is an incoming connection that is still in its handshake.
    pub fn is_accepted(&mut self, conn: ConnId) -> bool {
        self.get_mut(conn).is_some_and(|c| matches!(c.stage, Stage::Accepted))
    }

    /// Sends a final response, after which the connection is closed.
    pub fn refuse(&mut self, conn: ConnId, answer: Vec<u8>) {
        if let Some(connection) = self.get_mut(conn) {
            connection.stage = Stage::Refused;
            connection.say(&answer);
        }
    }

    /// Marks a connection for hand-over to another core.
    pub fn leave(&mut self, conn: ConnId, to: u16) {
        if let Some(connection) = self.get_mut(conn) {
            connection.stage = Stage::Leaving { to };
        }
    }

    /// Establishes a link. `answer`: this side's hello has yet to be sent.
    pub fn stand(
        &mut self,
        conn: ConnId,
        other: &Hello,
        own: &Hello,
        agreed: Agreed,
        answer: bool,
    ) {
        let Some(connection) = self.get_mut(conn) else { return };
        assert!(connection.awaits_hello(), "a link begins once");
        let reader = Some(FrameReader::new(agreed.receive_seed));
        let outbox = Outbox::new(agreed.send_seed, agreed.version);
        let (link, heard_ns) = (own.link, connection.since_ns);
        let announced = answer.then_some((other.directory, other.start));
        let node = NodeId(other.node);
        let standing = Standing {
            node,
            link,
            reader,
            outbox,
            announced,
            heard_ns,
            long_in_ns: None,
            long_out_ns: None,
        };
        connection.stage = Stage::Standing(standing);
        if answer {
            connection.say(&own.encode());
        }
        self.hellos_awaited -= 1;
    }

    /// The number of connections still in their handshake.
    pub fn hellos_awaited(&self) -> usize {
        self.hellos_awaited
    }

    /// The unidentified incoming connection to evict: the oldest from the address that has the
    /// most. A flood from one machine therefore displaces only its own connections.
    pub fn most_silent(&self) -> Option<ConnId> {
        let silent =
            || self.awaited().filter(|connection| matches!(connection.stage, Stage::Accepted));
        let mut of_address: HashMap<IpAddr, usize> = HashMap::new();
        silent().for_each(|one| *of_address.entry(one.address.ip()).or_default() += 1);
        let rank = |one: &&Connection| {
            let since = (one.since_ns, one.id.index);
            (Reverse(of_address[&one.address.ip()]), since)
        };
        silent().min_by_key(rank).map(|connection| connection.id)
    }

    /// Start time of the oldest pending handshake.
    pub fn hello_since_ns(&self) -> Option<u64> {
        self.awaited().map(|connection| connection.since_ns).min()
    }

    /// Pending handshakes that began at or before `since_ns`.
    pub fn silent_since(&self, since_ns: u64) -> Vec<ConnId> {
        let silent = self.awaited().filter(|connection| connection.since_ns <= since_ns);
        silent.map(|connection| connection.id).collect()
    }

    fn awaited(&self) -> impl Iterator<Item = &Connection> {
        let all = self.places.iter().flatten().map(|connection| &**connection);
        all.filter(|connection| connection.awaits_hello())
    }
}
