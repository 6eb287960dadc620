//! A Pub/Sub message on its way from the publisher to the subscribers.

use std::collections::VecDeque;
use std::ops::Range;

use base::machine::messages::Position;
use engine::args::Args;
use engine::command::spec::CommandSpec;
use smallvec::SmallVec;

use super::subscriptions::Kind;

/// A message and its channel.
#[derive(Debug)]
pub struct Publication {
    pub kind: Kind,
    channel_len: usize,
    /// The channel's name, then the message.
    bytes: Vec<u8>,
    /// For a keyspace notification: the database, and the place of the key in `bytes`.
    key: Option<(u16, Range<usize>)>,
    pub(crate) standing: Standing,
}

/// What a publication tells a subscriber about its place among the cluster's messages (ADR 126).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Unlogged,
    Logged(Position),
    /// No message, but a notice for all subscribers: they have all messages before this position.
    /// `None` means that messages are not logged from here on.
    Progress(Option<Position>),
}

impl Publication {
    pub(crate) fn from_command(spec: &CommandSpec, args: Args<'_>) -> Publication {
        Publication { kind: Kind::of(spec), ..Publication::from_parts(&[args.at(1), args.at(2)]) }
    }

    pub(crate) fn progress(position: Option<Position>) -> Publication {
        Publication { standing: Standing::Progress(position), ..Publication::from_parts(&[]) }
    }

    /// The last part is the message. Those before it make the channel's name.
    pub(crate) fn from_parts(parts: &[&[u8]]) -> Publication {
        let channel_len = parts.iter().rev().skip(1).map(|part| part.len()).sum();
        let (bytes, standing) = (parts.concat(), Standing::Unlogged);
        Publication { kind: Kind::Channel, channel_len, bytes, key: None, standing }
    }

    /// A keyspace notification. Of the parts of its channel's name and then of its message, the one
    /// at `key_at` is the key.
    pub(crate) fn of_event<'p>(
        channel: impl Iterator<Item = &'p [u8]>,
        message: &[&'p [u8]],
        db: u16,
        key_at: usize,
    ) -> Publication {
        let parts: SmallVec<&[u8], 12> = channel.chain(message.iter().copied()).collect();
        let end_of = |count: usize| parts[..count].iter().map(|part| part.len()).sum();
        Publication {
            channel_len: end_of(parts.len() - message.len()),
            key: Some((db, end_of(key_at)..end_of(key_at + 1))),
            ..Publication::from_parts(&parts)
        }
    }

    /// The database and the key of a keyspace notification.
    pub(crate) fn key(&self) -> Option<(u16, &[u8])> {
        self.key.clone().map(|(db, place)| (db, &self.bytes[place]))
    }

    pub fn channel(&self) -> &[u8] {
        &self.bytes[..self.channel_len]
    }

    pub fn payload(&self) -> &[u8] {
        &self.bytes[self.channel_len..]
    }

    /// The size charged against queue limits.
    pub fn bytes(&self) -> usize {
        self.bytes.len() + OVERHEAD_BYTES
    }
}

/// Per-message overhead while queued.
const OVERHEAD_BYTES: usize = 256;

/// The reply that waits until a message has reached its subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    None,
    /// The number of receivers, in the segment with this number.
    Receivers(u64),
    /// The replies of a scattered batch, in which this is the last message: ticket and segment.
    Batch(u64, u64),
}

/// The command that has published a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// PUBLISH, with its number on the connection.
    Command(u64),
    /// A script or a transaction, with the number of its last command.
    Transaction(u64),
}

/// A message that waits until its client's earlier writes are released.
#[derive(Debug)]
pub(crate) struct HeldMessage {
    pub(crate) publication: Publication,
    pub(crate) slot: Slot,
    pub(crate) source: Source,
    /// The message is due once this many segments of replies wait for no write.
    pub(super) segment_count: u64,
    /// Whether it also waits for commands that have no reply.
    pub(super) follows_silent_commands: bool,
}

/// Messages that are on their way through the log. The coordinator confirms their delivery.
#[derive(Debug)]
pub(crate) struct Submitted {
    pub(crate) slot: Slot,
    pub(crate) receivers: u64,
    pub(crate) bytes: usize,
    /// They are those of a transaction, which has logged them itself.
    pub(crate) is_logged: bool,
}

/// A client without messages keeps room for this many.
const IDLE_MESSAGES_MAX: usize = 16;

/// A client's held messages, in the order of their commands.
#[derive(Debug, Default)]
pub(crate) struct HeldMessages {
    pub(super) queue: VecDeque<HeldMessage>,
    pub(super) bytes: usize,
    /// The segments of replies before this one are known to wait for no write.
    pub(super) checked_segments: u64,
    /// The last command that has waited for the client's earlier messages and writes.
    pub(crate) deferred_number: u64,
    /// They precede all of `queue`.
    pub(crate) submitted: VecDeque<Submitted>,
    /// Whether the client is on the core's list of clients that hold messages.
    pub is_listed: bool,
}

impl HeldMessages {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.submitted.is_empty()
    }

    /// Whether a message is pending that a transaction's messages could overtake in the log.
    pub(crate) fn has_unlogged(&self) -> bool {
        // No transaction logs messages while this is true, so the last one decides.
        !self.queue.is_empty() || self.submitted.back().is_some_and(|it| !it.is_logged)
    }

    /// Whether the replies of the batch with this ticket wait for a message.
    pub(crate) fn holds_batch(&self, ticket: u64) -> bool {
        self.queue.iter().any(|it| matches!(it.slot, Slot::Batch(own, _) if own == ticket))
    }

    /// Call this before the connection's segments may be numbered anew.
    pub(crate) fn forget_checks(&mut self) {
        self.checked_segments = 0;
    }

    pub(crate) fn pop_submitted(&mut self) -> Option<Submitted> {
        let submitted = self.submitted.pop_front();
        if self.submitted.is_empty() {
            self.submitted.shrink_to(IDLE_MESSAGES_MAX);
        }
        submitted
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn pop(&mut self) -> Option<HeldMessage> {
        let message = self.queue.pop_front()?;
        self.bytes -= message.publication.bytes();
        if self.queue.is_empty() {
            self.queue.shrink_to(IDLE_MESSAGES_MAX);
        }
        Some(message)
    }
}
