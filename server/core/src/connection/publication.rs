//! A Pub/Sub message on its way from the publisher to the subscribers.

use std::collections::VecDeque;
use std::ops::Range;

use engine::args::Args;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;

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
}

impl Publication {
    pub(crate) fn from_command(spec: &CommandSpec, args: Args<'_>) -> Publication {
        let kind = if spec.is(Property::ShardChannels) { Kind::Shard } else { Kind::Channel };
        let (channel, payload) = (args.at(1), args.at(2));
        Publication { kind, ..Publication::from_parts(&[channel, payload]) }
    }

    /// The last part is the message. Those before it make the channel's name.
    pub(crate) fn from_parts(parts: &[&[u8]]) -> Publication {
        let channel_len = parts.iter().rev().skip(1).map(|part| part.len()).sum();
        Publication { kind: Kind::Channel, channel_len, bytes: parts.concat(), key: None }
    }

    /// A keyspace notification. The key is either the end of the channel's name, or the message.
    pub(crate) fn of_key(mut self, db: u16, key_len: usize, is_in_channel: bool) -> Publication {
        let end = if is_in_channel { self.channel_len } else { self.bytes.len() };
        self.key = Some((db, end - key_len..end));
        self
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

/// A message that waits until its client's earlier writes are released.
#[derive(Debug)]
pub(crate) struct HeldMessage {
    pub(crate) publication: Publication,
    /// Whether its command still awaits the number of receivers.
    pub(super) has_slot: bool,
    /// The message is due once this many segments of replies have become ready.
    pub(super) segment_count: u64,
    /// Whether it also waits for commands that have no reply.
    pub(super) follows_silent_commands: bool,
    /// The number of its command on the connection.
    pub(super) number: u64,
}

/// A client without messages keeps room for this many.
const IDLE_MESSAGES_MAX: usize = 16;

/// A client's held messages, in the order of their commands.
#[derive(Debug, Default)]
pub(crate) struct HeldMessages {
    pub(super) queue: VecDeque<HeldMessage>,
    pub(super) bytes: usize,
    /// Whether the client is on the core's list of clients that hold messages.
    pub is_listed: bool,
}

impl HeldMessages {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn pop(&mut self) -> Option<HeldMessage> {
        let message = self.queue.pop_front()?;
        self.bytes -= message.publication.bytes();
        if self.is_empty() {
            self.queue.shrink_to(IDLE_MESSAGES_MAX);
        }
        Some(message)
    }
}
