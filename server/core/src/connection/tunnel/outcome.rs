//! The outcome of a forwarded command, which the leader logs beside its effects (ADR 112).
//!
//! ```text
//! outcome := id:u64  flags:u8  [part:u32]  reply
//! id      := node:10  start:8  tag:24  number:20      bits, from the highest; two more are 0
//! part    := key position:14  key count:16  merge:2
//! ```
//!
//! The flags are 1 if the command has changed data, 2 if `part` is present, and 4 if the reply is
//! left out. A follower gives each connection to the leader a new tag, and both sides number the
//! commands on that connection. `part` is present if a command like DEL was split by key.

use engine::keyspace::Shard;
use replication::ids::Term;

const NUMBER_BITS: u32 = 20;
const TAG_BITS: u32 = 24;
const START_BITS: u32 = 8;
const ID_BITS: u32 = 62;

/// The number of commands that can be numbered under one tag.
pub(crate) const NUMBER_COUNT: u64 = 1 << NUMBER_BITS;
pub(crate) const TAG_COUNT: u32 = 1 << TAG_BITS;
/// Nodes whose ids differ by a multiple of this number cannot be told apart.
pub(crate) const NODE_COUNT: u64 = 1 << (ID_BITS - START_BITS - TAG_BITS - NUMBER_BITS);

const HAS_CHANGED: u8 = 1;
const HAS_PART: u8 = 2;
const LACKS_REPLY: u8 = 4;

/// The bits of an id that identify the sending node and its start.
pub(crate) fn sender_of(id: u64) -> u64 {
    id >> (TAG_BITS + NUMBER_BITS)
}

pub(crate) fn tag_of(id: u64) -> u32 {
    (id >> NUMBER_BITS) as u32 % TAG_COUNT
}

/// The id of the first command with this tag.
pub(crate) fn first_id(node: u64, start: u64, tag: u32) -> u64 {
    let sender = ((node % NODE_COUNT) << START_BITS) + start % (1 << START_BITS);
    (sender << TAG_BITS | u64::from(tag)) << NUMBER_BITS
}

/// When a command's outcome is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Logged {
    IfChanged = 1,
    /// Also log a small reply that changes nothing, since a later write of the client may survive.
    IfSmall = 2,
    /// Log any reply, because the command belongs to an operation that writes.
    Always = 3,
}

/// A command's id, with its [`Logged`] level in the top two bits. No other ticket sets those bits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Label(pub u64);

impl Label {
    /// Returns the label if this ticket is one. A labelled command uses its label as its ticket.
    #[inline]
    pub(crate) fn of_ticket(ticket: u64) -> Option<Label> {
        (ticket >> ID_BITS != 0).then_some(Label(ticket))
    }

    pub(crate) fn id(self) -> u64 {
        self.0 % (1 << ID_BITS)
    }

    pub(crate) fn is_logged(self, level: Logged) -> bool {
        self.0 >> ID_BITS >= level as u64
    }

    pub(crate) fn always(self) -> Label {
        Label(self.id() | (Logged::Always as u64) << ID_BITS)
    }
}

/// At the leader: the numbering of a connection's commands. Only a tunnel has a binding.
#[derive(Debug, Default)]
pub(crate) struct Origin {
    /// The id of the first command, and the only term of shard 0 in which commands may run.
    pub binding: Option<(u64, Term)>,
    /// The number of commands so far, counting both the first command and the current one.
    pub count: u64,
    pub keeps_replies: bool,
}

/// Marks a ticket that holds a command's number on its connection. No counter gets this high.
const NUMBERED_TICKET: u64 = 1 << (ID_BITS - 1);

/// Extracts the command's number from a ticket that is not a [`Label`].
#[inline]
pub(crate) fn number_of_ticket(ticket: u64) -> u64 {
    ticket & !NUMBERED_TICKET
}

impl Origin {
    /// The ticket under which the current command is forwarded to another core.
    #[inline]
    pub(crate) fn ticket(&self) -> u64 {
        self.label(0).map_or(self.count | NUMBERED_TICKET, |label| label.0)
    }

    /// The label of the command with this number.
    pub(crate) fn label_of(&self, number: u64) -> Option<Label> {
        self.label(number as i64 - self.count as i64)
    }

    /// The label of the command that is `distance` positions after the current one.
    #[inline]
    pub(crate) fn label(&self, distance: i64) -> Option<Label> {
        let (first_id, _) = self.binding?;
        let number = self.count.checked_add_signed(distance - 1).filter(|it| *it < NUMBER_COUNT)?;
        let level = if self.keeps_replies { Logged::IfSmall } else { Logged::IfChanged };
        Some(Label((first_id + number) | (level as u64) << ID_BITS))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome<R> {
    pub id: u64,
    pub has_changed: bool,
    /// Identifies one key's part of a split command. 0 for a whole command.
    pub part: u32,
    /// `None` if the reply was too large to keep.
    pub reply: Option<R>,
}

impl Outcome<[&[u8]; 3]> {
    #[inline]
    pub(crate) fn log(&self, shard: &mut Shard, counts_as_write: bool) {
        let flags = u8::from(self.has_changed) * HAS_CHANGED
            + u8::from(self.part != 0) * HAS_PART
            + u8::from(self.reply.is_none()) * LACKS_REPLY;
        let (mut head, part) = ([flags; 9], self.part.to_le_bytes());
        head[..8].copy_from_slice(&self.id.to_le_bytes());
        let part = if self.part == 0 { &[][..] } else { &part };
        match (part, self.reply.unwrap_or_default()) {
            ([], [whole, [], []]) => shard.log_outcome(&[&head, whole], counts_as_write),
            (_, [start, body, end]) => {
                shard.log_outcome(&[&head, part, start, body, end], counts_as_write)
            }
        }
    }
}

impl<'a> Outcome<&'a [u8]> {
    #[inline]
    pub(crate) fn decode(contents: &'a [u8]) -> Option<Self> {
        let (id, rest) = contents.split_first_chunk()?;
        let (flags, rest) = rest.split_first()?;
        let (part, reply) = match flags & HAS_PART {
            0 => (&[0; 4], rest),
            _ => rest.split_first_chunk()?,
        };
        Some(Outcome {
            id: u64::from_le_bytes(*id),
            has_changed: flags & HAS_CHANGED != 0,
            part: u32::from_le_bytes(*part),
            reply: (flags & LACKS_REPLY == 0).then_some(reply),
        })
    }
}

/// The way in which the replies of a command's parts combine into one reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Combination {
    Array = 1,
    Sum = 2,
    Ok = 3,
}

impl Combination {
    /// Encodes the `part` field of an outcome. Encoded parts sort by the position of their key.
    pub(crate) fn part(self, key_position: u16, key_count: usize) -> u32 {
        assert!(key_position < 1 << 14 && key_count < 1 << 16, "a scatter has fewer parts");
        u32::from(key_position) << 18 | (key_count as u32) << 2 | self as u32
    }

    /// Decodes a `part` field into the combination and the command's number of parts.
    pub(crate) fn of_part(part: u32) -> Option<(Combination, usize)> {
        let all = [Combination::Array, Combination::Sum, Combination::Ok];
        Some((all.into_iter().find(|it| *it as u32 == part % 4)?, usize::from((part >> 2) as u16)))
    }
}
