//! A Pub/Sub message on its way from the publisher to the subscribers.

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
}

impl Publication {
    pub(crate) fn from_command(spec: &CommandSpec, args: Args<'_>) -> Publication {
        let kind = if spec.is(Property::ShardChannels) { Kind::Shard } else { Kind::Channel };
        let (channel, payload) = (args.at(1), args.at(2));
        Publication { kind, channel_len: channel.len(), bytes: [channel, payload].concat() }
    }

    /// The last part is the message. Those before it make the channel's name.
    pub(crate) fn from_parts(parts: &[&[u8]]) -> Publication {
        let channel_len = parts.iter().rev().skip(1).map(|part| part.len()).sum();
        Publication { kind: Kind::Channel, channel_len, bytes: parts.concat() }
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
