//! Entries to append to a log, in the form that the caller gives them. An entry is decided once the
//! outcome of its multi-shard transaction, if any, is known.

use super::record::RecordKind;
use crate::ids::{Index, ShardId, Term};
use crate::release::Transaction;

/// One entry to append.
#[derive(Clone, Copy, Debug)]
pub struct EntryRef<'a> {
    pub shard: ShardId,
    pub term: Term,
    pub index: Index,
    /// Up to here the shard's entries are decided.
    pub decided: Index,
    /// The transaction over several shards of which the entry is a part.
    pub transaction: Option<&'a Transaction>,
    pub payload: &'a [u8],
}

/// A Raft entry, as parsed by `group::payload`.
#[derive(Clone, Copy, Debug)]
pub struct GroupEntryRef<'a> {
    pub shard: ShardId,
    pub term: Term,
    pub index: Index,
    /// Up to here the shard's entries are committed and decided.
    pub decided: Index,
    /// Entry, void, marker or change.
    pub kind: RecordKind,
    pub participants: u16,
    /// Includes the encoded transaction, if any.
    pub payload: &'a [u8],
}

/// The header fields of a record that do not depend on its position in the log.
#[derive(Clone, Copy)]
pub(super) struct RecordMeta {
    pub kind: RecordKind,
    pub shard: ShardId,
    pub term: Term,
    pub index: Index,
    pub decided: Index,
    pub participants: u16,
}

impl RecordMeta {
    /// For a record that concerns no shard.
    pub(super) fn without_shard(kind: RecordKind) -> RecordMeta {
        let (shard, term) = (ShardId(0), Term(0));
        let (index, decided) = (Index(0), Index(0));
        RecordMeta { kind, shard, term, index, decided, participants: 0 }
    }
}

impl EntryRef<'_> {
    pub(super) fn meta(&self) -> RecordMeta {
        let EntryRef { shard, term, index, decided, transaction, .. } = *self;
        let participants = transaction.map_or(0, |transaction| transaction.participants.len());
        let participants = u16::try_from(participants).expect("there are fewer shards");
        RecordMeta { kind: RecordKind::Entry, shard, term, index, decided, participants }
    }
}

impl GroupEntryRef<'_> {
    pub(super) fn meta(&self) -> RecordMeta {
        let GroupEntryRef { shard, term, index, decided, kind, participants, .. } = *self;
        RecordMeta { kind, shard, term, index, decided, participants }
    }
}
