//! Splits commands into parts by key, and merges the owners' replies.
//!
//! A scatter is the message that carries such parts to the cores that own the keys.

use std::ops::Range;

use base::machine::io::ConnId;
use engine::args::Args;
use engine::command::call::reply_too_long;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::limits::REPLY_BYTES_MAX;
use engine::number::parse_i64;
use engine::reply::{Protocol, Reply};

/// The way in which the replies of a command's parts merge into one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merge {
    /// The command has one key, and is not split.
    Unsplit,
    Array,
    Sum,
    Ok,
    /// The replies to MULTI and to this many queued commands. This step has no parts.
    Multi(usize),
    /// The header of EXEC's reply. This many following steps are the transaction's commands.
    Exec(usize),
    /// PUBLISH, which has no parts. The client's own core counts the receivers.
    Publish,
}

impl Merge {
    /// For a command whose keys are independent: how to merge replies, and the arguments per key.
    #[inline]
    pub(crate) fn for_splittable(spec: &CommandSpec, args: Args<'_>) -> Option<(Merge, usize)> {
        match spec.properties {
            properties if properties.has(Property::SplitsIntoArray) => Some((Merge::Array, 1)),
            properties if properties.has(Property::SplitsIntoSum) => Some((Merge::Sum, 1)),
            properties if properties.has(Property::SplitsIntoPairs) && args.len() % 2 == 1 => {
                Some((Merge::Ok, 2))
            }
            _ => None,
        }
    }
}

/// One command of a client.
pub(crate) struct Step {
    pub spec: &'static CommandSpec,
    /// The start and count of its arguments in the scatter's buffer.
    pub arg_range: (u32, u32),
    pub merge: Merge,
    /// The command's parts, as a range of `ReplyLayout::owners`.
    pub parts: Range<usize>,
    /// `None` if the command is not timed. Otherwise, whether it is timed only as a sample.
    pub timed: Option<bool>,
}

/// Consecutive commands of one client, which share one slot in its reply queue.
pub(crate) struct Batch {
    pub conn: ConnId,
    pub ticket: u64,
    pub steps: Range<usize>,
    /// The commands after the first operation stay in the input until the batch takes effect.
    pub input_bytes: usize,
    pub input_commands: usize,
    /// Parts whose reply may be large.
    pub unsized_replies: usize,
}

/// The unread replies of each core.
pub(crate) struct ReplyCursors<'a>(pub Vec<&'a [u8]>);

impl<'a> ReplyCursors<'a> {
    fn next_reply(&mut self, core: u16) -> &'a [u8] {
        let unread = &mut self.0[usize::from(core)];
        let (len, rest) = unread.split_first_chunk().expect("each part has a reply");
        let (reply, rest) = rest.split_at(u32::from_le_bytes(*len) as usize);
        *unread = rest;
        reply
    }

    /// Appends a command's reply. `owners` has the core of each of its parts.
    pub(crate) fn merge(&mut self, merge: Merge, owners: &[u16], out: &mut Vec<u8>) {
        let start = out.len();
        // These replies are the same in RESP3.
        let mut reply = Reply::new(out, Protocol::Resp2);
        match merge {
            Merge::Unsplit => return reply.raw(self.next_reply(owners[0])),
            Merge::Exec(commands) => return reply.array(commands),
            Merge::Multi(commands) => {
                reply.ok();
                return (0..commands).for_each(|_| reply.simple("QUEUED"));
            }
            Merge::Publish => unreachable!("no owner answers PUBLISH"),
            Merge::Array => reply.array(owners.len()),
            Merge::Ok => reply.ok(),
            Merge::Sum => {}
        }
        let mut sum = 0;
        let mut bytes = 0;
        let mut error = None;
        for owner in owners {
            match self.next_reply(*owner) {
                [b'*', b'1', _, _, element @ ..] => {
                    bytes += element.len();
                    reply.raw(if bytes <= REPLY_BYTES_MAX { element } else { b"" });
                }
                [b':', digits @ .., _, _] => sum += parse_i64(digits).unwrap_or(0),
                [b'-', text @ .., _, _] => error = Some(text.to_vec().into()),
                _ => {}
            }
        }
        if let Some(text) =
            error.or_else(|| (bytes > REPLY_BYTES_MAX).then(|| reply_too_long(bytes).0))
        {
            reply.truncate(start);
            reply.error(text);
        } else if merge == Merge::Sum {
            reply.integer(sum);
        }
    }
}
