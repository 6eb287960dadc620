//! Commands on their way to the owner of their shard, and their answers.

use base::machine::accounts::AccountId;
use base::machine::io::ConnId;
use engine::args::ArgsBatch;
use engine::command::spec::CommandSpec;
use engine::keyspace::KeyPlace;
use engine::reply::Protocol;
use engine::shared::SharedBytes;

use crate::mesh::lead::LeaderEpoch;

/// The commands of one turn for shards of one other core, in the order in which they came.
#[derive(Default)]
pub struct ForwardedCommands {
    pub from: u16,
    /// The beginning of the turn that forwarded them.
    pub sent_ns: u64,
    pub heads: Vec<ForwardedHead>,
    /// The arguments of all commands.
    pub words: ArgsBatch,
}

/// One forwarded command, without its arguments.
#[derive(Clone, Copy)]
pub struct ForwardedHead {
    pub spec: &'static CommandSpec,
    pub conn: ConnId,
    /// The user whose load the command's time adds to.
    pub account: AccountId,
    pub ticket: u64,
    pub shard: u16,
    /// Location of `args[1]`, which is the key in nearly all commands.
    pub key_place: Option<KeyPlace>,
    pub db: u16,
    pub protocol: Protocol,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT TRACKING holds for its keys.
    pub is_tracked: bool,
    /// READONLY.
    pub reads_replica: bool,
    /// The sender's leader epoch.
    pub epoch: LeaderEpoch,
    /// Locates its arguments in the batch: the command's number, and the argument count.
    pub words: (u32, u32),
}

/// Asks a shard's owner to confirm that it has run a connection's forwarded commands. Their answers
/// would show that too, but only after the disk has answered.
#[derive(Clone, Copy, Debug)]
pub struct OrderCheck {
    pub from: u16,
    pub shard: u16,
    pub conn: ConnId,
    pub ticket: u64,
}

/// Answers to forwarded commands, for connections of one core.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Answers {
    heads: Vec<AnswerHead>,
    bytes: Vec<u8>,
    /// Large strings to splice into the replies, by connection and ticket.
    pub shared: Vec<(ConnId, u64, SharedBytes)>,
}

/// A reply, and the large string to splice into it.
pub(crate) type AnswerRef<'a> = (&'a [u8], Option<&'a SharedBytes>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AnswerHead {
    conn: ConnId,
    ticket: u64,
    len: usize,
}

impl Answers {
    pub fn push(&mut self, conn: ConnId, ticket: u64, (answer, shared): AnswerRef<'_>) {
        if let Some(bytes) = shared {
            self.shared.push((conn, ticket, bytes.clone()));
        }
        self.heads.push(AnswerHead { conn, ticket, len: answer.len() });
        self.bytes.extend_from_slice(answer);
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn clear(&mut self) {
        self.heads.clear();
        self.bytes.clear();
        self.shared.clear();
    }

    /// Each answer with its connection and ticket, in the order in which they were pushed.
    pub fn iter(&self) -> impl Iterator<Item = (ConnId, u64, &[u8])> {
        let mut start = 0;
        self.heads.iter().map(move |head| {
            let from = start;
            start += head.len;
            (head.conn, head.ticket, &self.bytes[from..start])
        })
    }
}

impl ForwardedHead {
    /// Whether it is a read from a replica port, with per-shard leaders.
    #[inline]
    pub(crate) fn is_replica_read(&self) -> bool {
        self.reads_replica && self.epoch == LeaderEpoch::SPREAD && self.spec.is_read()
    }
}
