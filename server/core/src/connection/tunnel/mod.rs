//! A follower's state for proxying one client to the leader: the command [`queue`], the reply
//! [`scanner`], the internal protocol ([`words`]), and tracking and MONITOR state ([`listens`]).
//! The `ledger` has each `outcome` that the log shows for a command in flight, and `reply_rate`
//! bounds those of reads. `subscriber` has what a later leader must know of the subscriptions.

pub(crate) mod ledger;
pub mod listens;
pub(crate) mod muting;
pub(crate) mod outcome;
pub(crate) mod own_part;
pub mod queue;
mod reply_rate;
mod results;
pub mod scanner;
mod subscriber;
pub mod words;

use base::limits::{TUNNEL_RETRIES_DOUBLED_MAX, TUNNEL_RETRY_NS_MIN};
use base::machine::io::ConnId;
use engine::args::OwnedArgs;
use faults::Fault;
use listens::UpstreamObserver;
use queue::Queue;
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::hello::Hello;
use replication::link::proof::{Caller, Step};
use scanner::Scanner;
use words::{AGAIN, RESOLVED_LETTER, find_number, write_command};

#[derive(Debug, Default)]
pub struct Tunnel {
    pub queue: Queue,
    pub(crate) upstream: Upstream,
    /// Present once the commands on the connection to the leader are numbered.
    pub(crate) ledger: Option<ledger::Ledger>,
    /// The term of the last ledger that the log has settled.
    pub(crate) lost_term: u64,
    /// The first term in which a queued command may have published, or 0 if it logged no messages.
    pub(crate) first_publishing_term: u64,
    pub(crate) scanner: Scanner,
    pub(crate) observer: UpstreamObserver,
    pub(crate) subscriber: subscriber::UpstreamSubscriber,
    pub(crate) reply_rate: reply_rate::ReplyRate,
    /// The incomplete value that is being received. No local reply may land in the middle of a
    /// push, and a read whose reply the client has not seen can be repeated.
    pub(crate) partial_value: Vec<u8>,
    /// That value is no client output, but belongs to the leader's message with this letter.
    pub(crate) inner_letter: Option<u8>,
    /// The commands that restore the client's subscriptions, as they arrive from the old leader.
    pub(crate) incoming_subscriptions: Vec<u8>,
    /// All of those, until the next leader has confirmed them.
    pub(crate) resubscription: Vec<u8>,
    /// This node leads, and the client waits for the old leader's last message.
    pub(crate) is_retiring: bool,
    /// The session state last queued for the leader, and whether it may have changed since.
    pub(crate) session: Vec<u8>,
    pub(crate) session_stale: bool,
    /// Answered commands that change the session here too.
    pub(crate) session_changes: Vec<OwnedArgs>,
    /// Bytes to send before any command.
    pub(crate) preface: Vec<u8>,
    /// The part of the leader's handshake received so far.
    pub(crate) handshake_input: Vec<u8>,
    pub(crate) is_sending: bool,
    /// The connection to the leader is half-closed.
    pub(crate) is_half_closed: bool,
    /// Receiving is paused until the client reads its replies.
    pub(crate) is_receive_paused: bool,
    pub(crate) failures: u32,
    pub(crate) retry_ns: u64,
    /// Since when commands wait for a leader.
    pub(crate) waits_since_ns: Option<u64>,
    /// The bytes that the client had sent when such a wait last expired.
    pub(crate) expired_bytes_in: Option<u64>,
    /// Since when the connected node has no longer been the leader.
    pub(crate) stale_leader_since_ns: Option<u64>,
    pub(crate) is_scheduled: bool,
    /// The tunnel is queued for a connection attempt.
    pub(crate) is_connect_queued: bool,
}

impl Tunnel {
    /// Takes the value of a message of the leader, whose last piece this is.
    pub(crate) fn finish_inner_value(&mut self, piece: &[u8]) {
        let mut command = std::mem::take(&mut self.partial_value);
        command.extend_from_slice(piece);
        match self.inner_letter.take() {
            Some(RESOLVED_LETTER) => self.queue.replace_first(command),
            _ => self.incoming_subscriptions.append(&mut command),
        }
    }

    /// Takes the subscriptions that the leader has returned for its successor, if any.
    pub(crate) fn follow_hand_over(&mut self) {
        let commands = std::mem::take(&mut self.incoming_subscriptions);
        let Some(term) = find_number(&commands, 1) else { return };
        // With its cursor, the client can go on even if it arrives too late for the hand-over.
        self.resubscription = self.subscriber.encode_resumption(term).unwrap_or(commands);
    }

    /// Whether a command must wait for the replies to the queued ones, because a failover could
    /// otherwise keep a write and lose the reply to an earlier command. `is_logged`: it may write.
    #[inline]
    pub(crate) fn must_wait(&self, is_logged: bool, now_ns: u64) -> bool {
        let takes_turns = self.reply_rate.is_exceeded(now_ns) && !self.queue.is_empty();
        (is_logged && self.queue.has_unloggable()
            || takes_turns && is_logged != self.queue.has_logged())
            && !Fault::UnloggedReadOvertaken.is_injected()
    }

    /// Whether a connection to the leader is needed. A client with BCAST may fill its cache through
    /// other connections, so it needs invalidations even while it sends nothing.
    pub(crate) fn has_work(&self) -> bool {
        !self.queue.is_empty() || !self.resubscription.is_empty() || self.observer.is_broadcast()
    }

    /// Encodes what the next leader must know before the queued commands, apart from the session.
    pub(crate) fn write_resumption(&self, out: &mut Vec<u8>) {
        let is_caching_given = self.queue.follows_caching();
        self.observer
            .write_tracking(out, is_caching_given.unwrap_or(self.observer.is_caching_given));
        out.extend_from_slice(&self.resubscription);
        if self.queue.repeats_publication() {
            let [last, first] =
                [self.lost_term, self.first_publishing_term].map(|it| it.to_string());
            write_command(out, [AGAIN, last.as_bytes(), first.as_bytes()].into_iter());
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.queue.memory_bytes()
            + self.partial_value.capacity()
            + self.resubscription.capacity()
            + self.subscriber.memory_bytes()
            + self.ledger.as_ref().map_or(0, ledger::Ledger::memory_bytes)
    }

    /// When the connection to the leader was lost, if the log has yet to settle its commands.
    #[inline]
    pub(crate) fn in_doubt_since_ns(&self) -> Option<u64> {
        self.ledger.as_ref()?.lost_ns
    }
}

/// The state of the connection to the leader.
#[derive(Debug, Default)]
pub(crate) enum Upstream {
    #[default]
    None,
    Connecting {
        attempt: u64,
    },
    /// Connected, awaiting the leader's hello.
    Handshaking {
        conn: ConnId,
        node: NodeId,
        local_hello: Box<Hello>,
        /// Present until the leader has proven that it has the cluster token.
        authenticator: Option<Box<Caller>>,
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
            Upstream::Handshaking { conn, .. } | Upstream::Open { conn, .. } => Some(*conn),
            Upstream::None | Upstream::Connecting { .. } => None,
        }
    }
}

/// The condition that a proxied client's next command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TunnelWait {
    /// All proxied commands are answered.
    Empty,
    /// The queue has room again.
    Room,
    /// Locally generated replies have been sent.
    Local,
}

impl Tunnel {
    /// Returns the leader's hello once the handshake is complete.
    pub(crate) fn read_handshake(&mut self, bytes: &[u8]) -> Result<Option<Hello>, LinkError> {
        let Upstream::Handshaking { local_hello, authenticator, .. } = &mut self.upstream else {
            return Ok(None);
        };
        self.handshake_input.extend_from_slice(bytes);
        if let Some(auth) = authenticator {
            match auth.read(&mut self.handshake_input)? {
                Step::Wait => return Ok(None),
                Step::Say(output) => {
                    self.preface.extend_from_slice(&output);
                    return Ok(None);
                }
                Step::Trusted(_) => *authenticator = None,
            }
        }
        let Some(hello) = self.handshake_input.first_chunk() else { return Ok(None) };
        let hello = Hello::decode(hello)?;
        local_hello.agree(&hello).map(|_| Some(hello))
    }

    pub(crate) fn reset_upstream(&mut self) {
        self.upstream = Upstream::None;
        self.scanner = Default::default();
        self.partial_value = Vec::new();
        self.inner_letter = None;
        self.subscriber.reset_upstream();
        self.reply_rate.reply_bytes = 0;
        self.incoming_subscriptions = Vec::new();
        self.is_retiring = false;
        self.preface = Vec::new();
        self.handshake_input = Vec::new();
        self.is_sending = false;
        self.is_half_closed = false;
        self.is_receive_paused = false;
        self.stale_leader_since_ns = None;
    }

    /// Whether the connection is half-closed and every command is answered.
    pub(crate) fn is_drained(&self) -> bool {
        self.is_half_closed && self.queue.is_empty()
    }

    pub(crate) fn reset_backoff(&mut self) {
        self.failures = 0;
    }

    /// Schedules the next attempt, with exponential backoff.
    pub(crate) fn schedule_retry(&mut self, now_ns: u64) {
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
