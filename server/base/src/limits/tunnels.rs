//! The bounds of tunnels, through which a follower forwards commands, and of their logged outcomes.

use super::GOSSIP_NS;

/// A client's unanswered commands proxied to the leader, in bytes and by count. At either limit the
/// client pauses until half are answered.
pub const TUNNEL_BYTES_MAX: usize = 4 << 20;
pub const TUNNEL_COMMANDS_MAX: usize = 8192;

/// Bytes of proxied commands per send to the leader; one send is in flight at a time.
pub const TUNNEL_SEND_BYTES_MAX: usize = 1 << 20;

/// How long a client's commands wait while the leader is unknown, unreachable or silent. Those that
/// were not sent then get an error. The time allows for several elections with the default timeout.
pub const TUNNEL_PRIMARY_NS_MAX: u64 = 3_000_000_000;

/// How long proxied commands wait for the old leader's replies once a new leader is known.
pub const TUNNEL_FAREWELL_NS_MAX: u64 = 1_000_000_000;

/// How long the leader keeps a silent follower's proxied clients: the peer TCP timeout.
pub const TUNNEL_SILENCE_NS_MAX: u64 = 5 * GOSSIP_NS;

/// Proxy connections that a core opens at once. Eight cores fit `LINK_HELLOS_MAX` of one core of
/// the leader. At four round trips of 1 ms each, a core connects 8,000 clients a second.
pub const TUNNEL_GREETINGS_MAX: usize = 32;

/// Backoff for connecting to the leader: the first delay, and the maximum number of doublings.
pub const TUNNEL_RETRY_NS_MIN: u64 = 10_000_000;
pub const TUNNEL_RETRIES_DOUBLED_MAX: u32 = 5;

/// Shutdown timeout for replies to proxied commands. They arrive promptly unless quorum is lost.
pub const TUNNEL_DRAIN_NS_MAX: u64 = 5_000_000_000;

/// The logged reply of a write: a large job of a queue. With a larger one, the client is
/// disconnected if the leader fails before the reply has arrived.
pub const OUTCOME_REPLY_BYTES_MAX: usize = 256 << 10;

/// The logged reply of a command that changes nothing, in a pipeline with writes. It adds no more
/// to the log than a SET of an ordinary value.
pub const OUTCOME_READ_BYTES_MAX: usize = 1 << 10;

/// The logged replies that a follower keeps for one client that has not received them.
pub const TUNNEL_OUTCOME_BYTES_MAX: usize = 8 << 20;

/// A follower's core passes the outcomes that it has applied to another core in batches of this
/// size: hundreds of commands for one wake-up.
pub const OUTCOME_BATCH_BYTES: usize = 8 << 10;

/// The input that a leader keeps of one of its own clients, in case it is deposed: a pipeline of
/// several thousand ordinary commands.
pub const KEPT_INPUT_BYTES_MAX: usize = 256 << 10;

/// A leader's core remembers the authors of at least this many writes. It remembers more while
/// their entries are unreleased, up to twice the second number.
pub const AUTHOR_RECORDS_MIN: usize = 1 << 10;
pub const AUTHOR_RECORDS_MAX: usize = 1 << 16;
