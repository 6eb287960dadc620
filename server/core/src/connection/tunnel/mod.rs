//! A follower's state for proxying one client to the leader: the command [`queue`], the reply
//! [`scanner`], the internal protocol ([`words`]), and tracking and MONITOR state ([`listens`]).

pub mod listens;
pub mod queue;
pub mod scanner;
pub mod words;

use base::limits::{TUNNEL_RETRIES_DOUBLED_MAX, TUNNEL_RETRY_NS_MIN};
use base::machine::io::ConnId;
use engine::args::OwnedArgs;
use listens::Listens;
use queue::Queue;
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::hello::Hello;
use replication::link::proof::{Caller, Step};
use scanner::Scanner;

#[derive(Debug, Default)]
pub struct Tunnel {
    pub queue: Queue,
    pub(crate) upstream: Upstream,
    pub(crate) scanner: Scanner,
    pub(crate) listens: Listens,
    /// An incomplete push, buffered so that no local reply lands in the middle of it.
    pub(crate) message: Vec<u8>,
    /// `message` is a blocked command as rewritten by the leader, not output for the client.
    pub(crate) is_resolving: bool,
    /// The session state last queued for the leader, and whether it may have changed since.
    pub(crate) session: Vec<u8>,
    pub(crate) session_stale: bool,
    /// Commands of an answered EXEC that change the session here too.
    pub(crate) session_changes: Vec<OwnedArgs>,
    /// Bytes to send before any command.
    pub(crate) preface: Vec<u8>,
    /// The part of the leader's handshake received so far.
    pub(crate) welcome: Vec<u8>,
    pub(crate) sending: bool,
    /// The connection to the leader is half-closed.
    pub(crate) ended: bool,
    /// Receiving is paused until the client reads its replies.
    pub(crate) paused: bool,
    pub(crate) failures: u32,
    pub(crate) retry_ns: u64,
    /// Since when commands wait for a leader.
    pub(crate) waits_since_ns: Option<u64>,
    /// Since when the connected node has no longer been the leader.
    pub(crate) strays_since_ns: Option<u64>,
    pub(crate) marked: bool,
    /// The tunnel is queued for a connection attempt.
    pub(crate) is_in_line: bool,
}

impl Tunnel {
    /// Takes the last piece of a resolved command.
    pub(crate) fn finish_resolving(&mut self, piece: &[u8]) {
        self.is_resolving = false;
        self.message.extend_from_slice(piece);
        self.queue.replace_first(std::mem::take(&mut self.message));
    }

    pub fn memory_bytes(&self) -> usize {
        self.queue.memory_bytes() + self.message.capacity()
    }
}

#[derive(Debug, Default)]
pub(crate) enum Upstream {
    #[default]
    None,
    Connecting {
        attempt: u64,
    },
    /// Connected, awaiting the leader's hello.
    Greeting {
        conn: ConnId,
        node: NodeId,
        own: Box<Hello>,
        /// Present until the leader has proven that it has the cluster token.
        caller: Option<Box<Caller>>,
    },
    Open {
        conn: ConnId,
        node: NodeId,
    },
}

impl Upstream {
    pub(crate) fn is_connecting(&self, attempt: u64) -> bool {
        matches!(self, Upstream::Connecting { attempt: own } if *own == attempt)
    }

    pub(crate) fn conn(&self) -> Option<ConnId> {
        match self {
            Upstream::Greeting { conn, .. } | Upstream::Open { conn, .. } => Some(*conn),
            Upstream::None | Upstream::Connecting { .. } => None,
        }
    }
}

/// The condition that a proxied client's next command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// All proxied commands are answered.
    Empty,
    /// The queue has room again.
    Room,
    /// Locally generated replies have been sent.
    Local,
}

impl Tunnel {
    /// Reads the leader's handshake. Returns whether it is complete.
    pub(crate) fn read_welcome(&mut self, bytes: &[u8]) -> Result<bool, LinkError> {
        let Upstream::Greeting { own, caller, .. } = &mut self.upstream else { return Ok(true) };
        self.welcome.extend_from_slice(bytes);
        if let Some(calling) = caller {
            match calling.read(&mut self.welcome)? {
                Step::Wait => return Ok(false),
                Step::Say(said) => {
                    self.preface.extend_from_slice(&said);
                    return Ok(false);
                }
                Step::Trusted(_) => *caller = None,
            }
        }
        let Some(hello) = self.welcome.first_chunk() else { return Ok(false) };
        own.agree(&Hello::decode(hello)?).map(|_| true)
    }

    pub(crate) fn forget_upstream(&mut self) {
        self.upstream = Upstream::None;
        self.scanner = Default::default();
        self.message = Vec::new();
        self.is_resolving = false;
        self.preface = Vec::new();
        self.welcome = Vec::new();
        self.sending = false;
        self.ended = false;
        self.paused = false;
        self.strays_since_ns = None;
    }

    /// Whether the connection is half-closed and every command is answered.
    pub(crate) fn has_done_all(&self) -> bool {
        self.ended && self.queue.is_empty()
    }

    pub(crate) fn note_answered(&mut self) {
        self.failures = 0;
    }

    /// Schedules the next attempt, with exponential backoff.
    pub(crate) fn put_off(&mut self, now_ns: u64) {
        self.retry_ns = match self.failures {
            0 => now_ns,
            failures => {
                now_ns + (TUNNEL_RETRY_NS_MIN << (failures - 1).min(TUNNEL_RETRIES_DOUBLED_MAX))
            }
        };
        self.failures += 1;
    }

    /// The connected leader.
    pub fn node(&self) -> Option<NodeId> {
        match self.upstream {
            Upstream::Open { node, .. } => Some(node),
            _ => None,
        }
    }
}
