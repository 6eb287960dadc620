//! A core's inputs and outputs. A core is a deterministic state [`Machine`] that runs in turns
//! (event loop iterations) and messages other cores over the mesh.
//!
//! The runtime supplies [`Input`]s and executes [`Output`]s; the simulator does so virtually.

use std::net::SocketAddr;

use engine::shared::Spliced;
use replication::link::channel::Channel;

/// A connection of one core, with a client or another node. An index is used again only with
/// another generation, so that a late completion or a late reply is never taken for a newer
/// connection's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId {
    pub index: u32,
    pub generation: u32,
}

/// The clocks, read once a turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Wall clock, milliseconds since 1970: expiry times.
    pub unix_ms: i64,
    /// Wall clock, microseconds since 1970: TIME, SLOWLOG.
    pub unix_us: i64,
    /// Monotonic, nanoseconds: timeouts and deadlines.
    pub mono_ns: u64,
}

/// Which of the node's ports a connection came by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Port {
    #[default]
    Client,
    /// The port for other nodes.
    Peer,
}

/// A failure of the operating system: the raw `errno`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OsError(pub i32);

/// An event for a core. `M` is the inter-core message type, `W` a storage operation's result.
pub enum Input<'a, M, W> {
    /// A new connection for this core: accepted, or moved from another core ([`Output::HandOver`]).
    /// Bytes forwarded with it follow as `Received`.
    Accepted { conn: ConnId, port: Port, peer: SocketAddr, local: SocketAddr },
    /// The result of an [`Output::Connect`]; exactly one per attempt.
    Connected { attempt: u64, result: Result<ConnId, OsError> },
    /// Bytes of the other side, valid during the call only.
    Received { conn: ConnId, bytes: &'a [u8] },
    /// The other side closed (`None`) or the socket failed. No more `Received` follows.
    ReceiveEnded { conn: ConnId, error: Option<OsError> },
    /// All bytes of an [`Output::Send`] were taken by the socket; the buffer comes back for use
    /// again.
    Sent { conn: ConnId, buffer: Vec<u8> },
    /// The socket has taken a part of an [`Output::Send`]; more of it is under way.
    SentPart { conn: ConnId },
    /// The socket takes no more bytes; the unsent ones are lost. The core still has to close it.
    SendFailed { conn: ConnId, error: OsError },
    /// Returns the buffer of [`Machine::lend_buffer`] with `count` more received bytes, before any
    /// other receive event of the connection.
    Filled { conn: ConnId, buffer: Vec<u8>, count: usize },
    /// A message of another core.
    Mesh { from: u16, message: M },
    /// A log operation ended.
    Log(W),
    /// SIGTERM or SIGINT: drain and stop.
    Shutdown,
}

/// What a core wants done. `M` and `L` are the mesh's message and the log's operation.
pub enum Output<M, L> {
    /// Send all of `bytes`, which are not empty; at most one send a connection is under way at a
    /// time (the core sees to it). `await_sent`: the core waits for [`Input::Sent`] to go on, with
    /// more bytes or by closing. Otherwise `Sent` comes with whatever turn is next, which spares a
    /// completion and a turn for each reply. So decide in `end_turn`, when the whole turn is known.
    Send {
        conn: ConnId,
        bytes: Vec<u8>,
        await_sent: bool,
    },
    /// As [`Output::Send`] for replies with large strings. Their buffer comes back without those.
    SendSpliced {
        conn: ConnId,
        bytes: Box<Spliced>,
        await_sent: bool,
    },
    /// Close now: receives and sends under way are cancelled, nothing more is reported for it.
    Close {
        conn: ConnId,
    },
    /// Shut down the write side after any send in flight. The remote side may still reply. No
    /// [`Output::Send`] follows.
    EndSend {
        conn: ConnId,
    },
    /// Back-pressure: stop receiving (bytes already received may still arrive).
    PauseReceive {
        conn: ConnId,
    },
    ResumeReceive {
        conn: ConnId,
    },
    /// Clients accepted by this core from now on are probed after so many seconds of silence, never
    /// if it is 0.
    Keepalive {
        seconds: u32,
    },
    /// Accept other nodes at these addresses from now on, unless this core does already.
    ListenToNodes {
        addresses: Vec<SocketAddr>,
    },
    /// Connect to another node; [`Input::Connected`] names the attempt.
    Connect {
        attempt: u64,
        address: SocketAddr,
    },
    /// Move a connection to another core, with the bytes received so far. This core gets no more
    /// events for it. Only a receive may be in flight; its bytes are forwarded too.
    HandOver {
        conn: ConnId,
        to: u16,
        bytes: Vec<u8>,
    },
    /// Put a message into the ring to another core; order is kept per pair of cores.
    Mesh {
        to: u16,
        message: M,
    },
    Log(L),
    /// This core has drained; its thread ends once every core has said so.
    Stop,
    /// Fatal error: stop all cores and exit with this message.
    Fail(String),
}

impl<M, L> Output<M, L> {
    /// The bytes of either kind of send, and whether their end is awaited.
    #[inline]
    pub fn into_send(self) -> Result<(Spliced, bool), Self> {
        match self {
            Output::Send { bytes, await_sent, .. } => Ok((bytes.into(), await_sent)),
            Output::SendSpliced { bytes, await_sent, .. } => Ok((*bytes, await_sent)),
            other => Err(other),
        }
    }
}

/// A core's logic, driven by a runtime. One turn: `begin_turn`, any number of `on_input`,
/// `end_turn`.
pub trait Machine {
    type Message: Send + 'static;
    type LogDone;
    type LogOperation;

    /// `mesh_waiting` has, for each core, how many messages to it found its ring full and wait on
    /// this side: back-pressure is the machine's to apply.
    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]);

    /// Early notice of a disconnect; [`Input::ReceiveEnded`] follows the last bytes. Called before
    /// the turn's mesh messages, which may result from actions after the disconnect.
    fn on_end_ahead(&mut self, _conn: ConnId) {}

    /// A client's verified certificate has these names for its user. Called between
    /// [`Input::Accepted`] and its first bytes.
    fn on_certified(&mut self, _conn: ConnId, _names: &[Vec<u8>]) {}

    /// Whether a connection to another node is to do without TLS. Asked right after its
    /// [`Input::Connected`].
    fn stays_plain(&self, _conn: ConnId) -> bool {
        false
    }

    /// A connection with another node is encrypted. Called before its first bytes, and again on the
    /// core that it is handed over to.
    fn on_secured(&mut self, _conn: ConnId, _channel: Channel) {}

    /// Whether a long word is arriving, for which [`Machine::lend_buffer`] would have a buffer.
    fn awaits_long_word(&mut self, _conn: ConnId) -> bool {
        false
    }

    /// A buffer with room for the rest of that word, so that it needs no copy; and the number of
    /// bytes that may collect in it before the machine hears of them.
    fn lend_buffer(&mut self, _conn: ConnId) -> Option<(Vec<u8>, usize)> {
        None
    }

    /// The runtime delivers mesh messages before anything a client sent, so that a command never
    /// overtakes one that was forwarded before its cause was answered.
    fn on_input(&mut self, input: Input<'_, Self::Message, Self::LogDone>);

    /// Closes the turn and appends what is to be done to `outputs`. Returns when the machine wants
    /// its next turn even if nothing happens (monotonic nanoseconds), `None` for never.
    fn end_turn(
        &mut self,
        outputs: &mut Vec<Output<Self::Message, Self::LogOperation>>,
    ) -> Option<u64>;
}
