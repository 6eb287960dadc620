//! One connection with another node, from its first byte on, and the table of a core's.
//!
//! It begins with a hello each way, the dialler's first; before these both prove that they have the
//! cluster's token. Then it is a link in use, or leaves for another core, or is closed.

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
    /// `None`: it is plain, or in its handshake.
    pub channel: Option<Channel>,
    /// This side's own proof, said before anything else that it says.
    pub proof: Option<[u8; PROOF_BYTES]>,
    /// What came before the other side was known.
    pub received: Vec<u8>,
    /// It is on the list of those that have something to send.
    pub dirty: bool,
    since_ns: u64,
    to_say: Option<Vec<u8>>,
    sending: Sending,
}

pub enum Stage {
    /// We connected and said this.
    Dialled {
        own: Hello,
    },
    /// It connected here; its hello has not come.
    Accepted,
    /// It is for another core.
    Leaving {
        to: u16,
    },
    /// It gets one answer, and is closed: it has not the directory that it should have, or is no
    /// node yet.
    Refused,
    Standing(Standing),
}

/// How far the two sides have shown each other that they have the token.
pub enum Trust {
    /// Nothing was said of it.
    Open,
    /// We called.
    Calls(Box<Caller>),
    /// It called, and was greeted: its proof comes next.
    Greeted(Box<Exchange>),
    /// Both have the token that this key is of.
    Proven(Key),
}

/// A link in use.
pub struct Standing {
    pub node: NodeId,
    pub link: u16,
    /// `None` while what has come is read.
    pub reader: Option<FrameReader>,
    pub outbox: Outbox,
    /// It connected here, with this start of this directory, and has sent no message yet.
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

/// What a connection wants done at the end of a turn.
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

    /// Whose link it is, or is to be; not known of one that was accepted and has not said so.
    pub fn link(&self) -> Option<(NodeId, u16)> {
        match &self.stage {
            Stage::Dialled { own } => Some((NodeId(own.to_node), own.link)),
            Stage::Standing(standing) => Some((standing.node, standing.link)),
            Stage::Accepted | Stage::Leaving { .. } | Stage::Refused => None,
        }
    }

    /// The next thing to say, before the connection is a link.
    pub fn say(&mut self, bytes: &[u8]) {
        let mut all = self.proof.take().map_or(Vec::new(), |proof| proof.to_vec());
        all.extend_from_slice(bytes);
        self.to_say = Some(all);
    }

    /// Whether what has come has to wait: a send is under way, and the answer may be another core's
    /// to give.
    pub fn defers(&self) -> bool {
        matches!(self.trust, Trust::Greeted(_)) && self.sending != Sending::Nothing
    }

    /// All of what was sent is with the kernel. Returns whether there is more.
    pub fn on_sent(&mut self, buffer: Vec<u8>) -> bool {
        let sent = std::mem::replace(&mut self.sending, Sending::Nothing);
        let Stage::Standing(standing) = &mut self.stage else { return self.to_say.is_some() };
        if sent == Sending::Frames {
            standing.outbox.on_sent(buffer);
        }
        self.to_say.is_some() || standing.outbox.bytes() > 0
    }

    /// What is to be done now; one send at a time.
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
        // What comes next is of a later turn, by which this is known to be out, or will be said.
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

    /// Whether it connected here, and has only said who it is.
    pub fn is_accepted(&mut self, conn: ConnId) -> bool {
        self.get_mut(conn).is_some_and(|c| matches!(c.stage, Stage::Accepted))
    }

    /// The other side gets no more than this answer.
    pub fn refuse(&mut self, conn: ConnId, answer: Vec<u8>) {
        if let Some(connection) = self.get_mut(conn) {
            connection.stage = Stage::Refused;
            connection.say(&answer);
        }
    }

    /// A connection is for another core of this node.
    pub fn leave(&mut self, conn: ConnId, to: u16) {
        if let Some(connection) = self.get_mut(conn) {
            connection.stage = Stage::Leaving { to };
        }
    }

    /// A connection is a link from now on. `answer`: it has not heard yet who we are.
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

    /// Connections whose other side has not said yet who it is.
    pub fn hellos_awaited(&self) -> usize {
        self.hellos_awaited
    }

    /// Of those that connected here and have not said who they are, the one that is to make room:
    /// of the address that has the most of them, the one that has had the most time for it. So a
    /// crowd from one machine costs that machine's connections alone.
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

    /// Since when the one has been awaited that is awaited longest.
    pub fn hello_since_ns(&self) -> Option<u64> {
        self.awaited().map(|connection| connection.since_ns).min()
    }

    /// Those that are awaited since then or longer.
    pub fn silent_since(&self, since_ns: u64) -> Vec<ConnId> {
        let silent = self.awaited().filter(|connection| connection.since_ns <= since_ns);
        silent.map(|connection| connection.id).collect()
    }

    fn awaited(&self) -> impl Iterator<Item = &Connection> {
        let all = self.places.iter().flatten().map(|connection| &**connection);
        all.filter(|connection| connection.awaits_hello())
    }
}
