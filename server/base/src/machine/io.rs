//! A core's inputs and outputs. A core is a deterministic state [`Machine`] that runs in turns
//! (event loop iterations) and messages other cores over the mesh.
//!
//! The runtime supplies [`Input`]s and executes [`Output`]s; the simulator does so virtually.

use std::net::SocketAddr;

use engine::shared::Spliced;
use replication::link::channel::Channel;

use crate::placement::ActiveCores;

/// Identifies a core's client or peer connection. A reused index gets a new generation, so late
/// completions and replies never reach a newer connection.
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

/// The port on which a connection arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Port {
    #[default]
    Client,
    Peer,
}

/// The bytes of the [`Output::HandOver`] of an established client, whose state travels in a mesh
/// message. They name that state. A client's own input can only follow them.
pub struct MovedClient;

impl MovedClient {
    const MAGIC: &[u8] = b"\0moved client\0";

    pub fn encode(client_id: u64) -> Vec<u8> {
        [Self::MAGIC, &client_id.to_le_bytes()].concat()
    }

    /// The client's id, and its input. Only for the hand-over of a connection of [`Port::Client`].
    pub fn decode(bytes: &[u8]) -> Option<(u64, &[u8])> {
        let (client_id, input) = bytes.strip_prefix(Self::MAGIC)?.split_first_chunk()?;
        Some((u64::from_le_bytes(*client_id), input))
    }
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
    /// Received bytes, valid during the call only.
    Received { conn: ConnId, bytes: &'a [u8] },
    /// The other side closed (`None`) or the socket failed. No more `Received` follows.
    ReceiveEnded { conn: ConnId, error: Option<OsError> },
    /// The socket accepted all of an [`Output::Send`]; returns the buffer for reuse.
    Sent { conn: ConnId, buffer: Vec<u8> },
    /// The socket accepted part of an [`Output::Send`]; the rest is in flight.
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
    /// The load since the previous sample. A sleeping core takes none.
    Load(Load),
    /// SIGTERM or SIGINT: drain and stop.
    Shutdown,
}

/// The shares of some time that a core's thread has worked, and has waited for a processor.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Polling is not work.
    pub working_percent: u8,
    pub waiting_percent: u8,
}

/// A core's request to the runtime. `M` is the inter-core message type, `L` a storage operation.
pub enum Output<M, L> {
    /// Send non-empty `bytes`. The core must keep at most one send in flight per connection. Set
    /// `await_sent` if the core needs [`Input::Sent`] to send more or to close. Otherwise `Sent`
    /// arrives with the next turn, saving a completion and a turn per reply. So decide in
    /// `end_turn`, when the whole turn is known.
    Send {
        conn: ConnId,
        bytes: Vec<u8>,
        await_sent: bool,
    },
    /// As [`Output::Send`], for replies with large strings. Only the main buffer is returned.
    SendSpliced {
        conn: ConnId,
        bytes: Box<Spliced>,
        await_sent: bool,
    },
    /// Close now. I/O in flight is cancelled, and no further events follow.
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
    /// This connection between nodes carries a client, so either side may stop reading for long.
    AllowBackpressure {
        conn: ConnId,
    },
    /// Set the TCP keepalive idle time for this core's future clients; 0 disables it.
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
    /// Send a message to any core, including this one. All messages of a turn arrive at one moment,
    /// so every core receives turns in the same order.
    Mesh {
        to: u16,
        message: M,
    },
    Log(L),
    /// This core has drained; its thread ends once every core has drained.
    Stop,
    /// Fatal error: stop all cores and exit with this message.
    Fail(String),
}

impl<M, L> Output<M, L> {
    /// The bytes of either kind of send, and its `await_sent`.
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

    /// `mesh_waiting` counts, per target core, the messages waiting for queue space. The machine
    /// must apply back-pressure.
    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]);

    /// Early notice of a disconnect; [`Input::ReceiveEnded`] follows the last bytes. Called before
    /// the turn's mesh messages, which may result from actions after the disconnect.
    fn on_end_ahead(&mut self, conn: ConnId);

    /// Whether a mesh message could serve a blocked client, so that [`Machine::on_end_ahead`] is
    /// worth a system call.
    fn has_blocked_clients(&self) -> bool;

    /// A client's verified certificate has these names for its user. Called between
    /// [`Input::Accepted`] and its first bytes.
    fn on_certified(&mut self, conn: ConnId, names: &[Vec<u8>]);

    /// The cores that take new clients, unless all of them do.
    fn cores_for_clients(&self) -> Option<ActiveCores>;

    /// The socket of a [`MovedClient`] has arrived. Takes the place of [`Input::Accepted`].
    fn on_client_moved(&mut self, conn: ConnId, client_id: u64);

    /// A connection with another node is encrypted. Called before its first bytes, and again on the
    /// core that it is handed over to.
    fn on_secured(&mut self, conn: ConnId, channel: Channel);

    /// Whether a long argument is arriving, for which [`Machine::lend_buffer`] would have a buffer.
    fn awaits_long_word(&mut self, conn: ConnId) -> bool;

    /// A buffer to receive the rest of that argument without a copy, and the number of bytes that
    /// may accumulate before the machine is notified.
    fn lend_buffer(&mut self, conn: ConnId) -> Option<(Vec<u8>, usize)>;

    /// Handles one event. Mesh messages come before client bytes: a client may react to another
    /// core's reply, and its command must not overtake what that core sent before replying.
    fn on_input(&mut self, input: Input<'_, Self::Message, Self::LogDone>);

    /// Closes the turn and appends what is to be done to `outputs`. Returns when the machine wants
    /// its next turn even if nothing happens (monotonic nanoseconds), `None` for never.
    fn end_turn(
        &mut self,
        outputs: &mut Vec<Output<Self::Message, Self::LogOperation>>,
    ) -> Option<u64>;

    /// How long the runtime may poll, because requests wait for something so near that sleeping
    /// would add much to it. 0 if they do not.
    fn awaited_poll_ns(&self) -> u64;

    /// The monotonic time by which a client's next request will probably have arrived, if recent
    /// ones have followed their replies closely. The runtime may poll until then.
    fn next_request_due_ns(&self) -> Option<u64>;

    /// Whether a message between cores is so little work that its sender may run the turn of a
    /// sleeping receiver. The runtime asks both of them. Such a turn has no
    /// [`Machine::on_end_ahead`], so a light message must not serve a blocked client.
    fn is_light(&self, message: &Self::Message) -> bool;

    /// The next turns run on the thread of this core, which differs from that of the last turn. Any
    /// I/O in another core's thread costs a wake-up of the machine's own.
    fn on_thread_changed(&mut self, core: u16);
}
