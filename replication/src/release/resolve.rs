//! Recovers cross-shard transactions after a crash, from all logs of the node. A transaction has
//! one entry (part) in each participating shard. Each shard's entries are aborted from the first
//! transaction whose part another participant lacks or has aborted, repeatedly until nothing
//! changes. Aborted entries were never acknowledged; a void record cancels them in the log.
//!
//! An entry is decided once the outcome of its transaction, and of all earlier ones in its shard,
//! is known. Entries are applied as soon as a later record marks them decided, so little of a log
//! is in memory.

use faults::Fault;

use std::collections::{HashMap, VecDeque};

use super::Transaction;
use crate::group::Members;
use crate::ids::{Incarnation, Index, ShardId, Term, TransactionId};
use crate::log::record::RecordKind;

/// A recovered record with its position in its shard's log.
pub struct PositionedRecord<P> {
    pub incarnation: Incarnation,
    pub shard: ShardId,
    pub index: Index,
    pub term: Term,
    /// Up to here the shard's entries were decided when this one was written.
    pub decided: Index,
    pub content: Content<P>,
}

/// The decoded payload of a shard's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content<P> {
    Entry {
        transaction: Option<Transaction>,
        payload: P,
    },
    /// Cancels the entries from `from` up to this record.
    Void {
        from: Index,
    },
    /// An entry that changes the members of the shard's group.
    Change {
        payload: P,
    },
    /// The leader is serving: earlier leaders' transactions are resolved in all shards.
    Marker,
    /// Not an entry: the membership as of the index. If `installed`, a checkpoint at that index
    /// supersedes all earlier records of the shard.
    Members {
        members: Members,
        installed: bool,
    },
}

impl<P> Content<P> {
    /// Converts the payload.
    pub fn map<Q>(self, convert: impl FnOnce(P) -> Q) -> Content<Q> {
        match self {
            Content::Entry { transaction, payload } => {
                Content::Entry { transaction, payload: convert(payload) }
            }
            Content::Void { from } => Content::Void { from },
            Content::Change { payload } => Content::Change { payload: convert(payload) },
            Content::Marker => Content::Marker,
            Content::Members { members, installed } => Content::Members { members, installed },
        }
    }

    /// The effects, or the encoded membership change.
    pub fn payload(&self) -> Option<&P> {
        match self {
            Content::Entry { payload, .. } | Content::Change { payload } => Some(payload),
            Content::Void { .. } | Content::Members { .. } | Content::Marker => None,
        }
    }

    /// Whether only a serving leader logs this, so that all earlier transactions are resolved.
    pub fn shows_serving_leader(&self) -> bool {
        match self {
            Content::Entry { transaction: Some(_), .. } => !Fault::EmptyEntryEnds.is_injected(),
            other => matches!(other, Content::Marker),
        }
    }

    /// Whether it may be the first entry of a leader's term. A serving leader also gives an idle
    /// shard such an empty entry.
    pub fn begins_term(&self) -> bool
    where
        P: std::ops::Deref<Target = [u8]>,
    {
        matches!(self, Content::Entry { transaction: None, payload } if payload.is_empty())
    }
}

impl<'a> Content<&'a [u8]> {
    /// Fails if the record is malformed, or of a kind without an index.
    pub fn decode(
        kind: RecordKind,
        participants: u16,
        (shard, index): (ShardId, Index),
        payload: &'a [u8],
    ) -> Result<Content<&'a [u8]>, String> {
        match kind {
            RecordKind::Void => match payload.try_into() {
                Ok(from) => Ok(Content::Void { from: Index(u64::from_le_bytes(from)) }),
                Err(_) => Err("invalid length of a void record".into()),
            },
            RecordKind::Change => Ok(Content::Change { payload }),
            RecordKind::Marker if participants == 0 && payload.is_empty() => Ok(Content::Marker),
            RecordKind::Marker => Err("trailing data in a marker".into()),
            RecordKind::Members | RecordKind::Base => {
                let members = Members::decode(payload).ok_or("a malformed list of members")?;
                Ok(Content::Members { members, installed: kind == RecordKind::Base })
            }
            RecordKind::Entry if participants == 0 => {
                Ok(Content::Entry { transaction: None, payload })
            }
            RecordKind::Entry => {
                let participants = usize::from(participants);
                let transaction = Transaction::decode(payload, participants)
                    .ok_or("the transaction of an entry is malformed")?;
                if transaction.index_in(shard) != Some(index) {
                    return Err("an entry is not part of its own transaction".into());
                }
                let payload = &payload[Transaction::encoded_bytes(participants)..];
                Ok(Content::Entry { transaction: Some(transaction), payload })
            }
            RecordKind::Seal | RecordKind::Release | RecordKind::Vote => {
                Err("unexpected record type".into())
            }
        }
    }
}

/// The end of a shard's log after recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardLogEnd {
    /// The last entry that took effect.
    pub last: Index,
    /// The highest index used, including aborted entries.
    pub used: Index,
    /// Entries from here on are aborted: a void must be the next thing in the shard's log.
    pub void_from: Option<Index>,
}

/// An inconsistency between the logs that prevents recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contradiction {
    /// An entry that took effect names another that does not exist or was voided.
    Half { shard: ShardId, index: Index, missing: ShardId, missing_index: Index },
    /// A void names entries that had been decided.
    VoidsDecided { shard: ShardId, index: Index, from: Index },
    /// An entry is missing, or is there twice.
    OutOfOrder { shard: ShardId, index: Index, expected: Index },
    /// The log of a node without peers has a record that only a group's members write.
    OfGroup { shard: ShardId },
}

impl std::fmt::Display for Contradiction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Contradiction::Half { shard, index, missing, missing_index } => write!(
                f,
                "entry {} of shard {} is part of a transaction that was acknowledged, but entry \
                 {} of shard {} that belongs to it is in no log; a log file is missing or from \
                 another time. Nothing was changed. If this is a copy, was it made while the \
                 server ran? Copy the directory of a server that is stopped, or an atomic \
                 snapshot. `quoring-ctl repair DIR` reports what a repair would lose",
                index.0, shard.0, missing_index.0, missing.0
            ),
            Contradiction::VoidsDecided { shard, index, from } => write!(
                f,
                "record {} of shard {} voids its entries from {} on, which had been \
                 acknowledged; the logs come from different directories. Nothing was changed. \
                 Restore the directory from a backup",
                index.0, shard.0, from.0
            ),
            Contradiction::OutOfOrder { shard, index, expected } => write!(
                f,
                "there is entry {} of shard {}, but entry {} is in no log and in no valid \
                 checkpoint; a file is missing, corrupt or from another time, such as a node.toml \
                 from before a split",
                index.0, shard.0, expected.0
            ),
            Contradiction::OfGroup { shard } => write!(
                f,
                "a log has Raft records for shard {}, but this node has no peers",
                shard.0
            ),
        }
    }
}

impl std::error::Error for Contradiction {}

struct ShardRecovery<P> {
    /// Everything up to here took effect or was voided.
    settled: Index,
    last: Index,
    used: Index,
    decided: Index,
    /// Entries from the first transaction not known to be decided.
    pending: VecDeque<PositionedRecord<P>>,
    /// The checkpoint's index. Parts up to here count as present.
    base: Index,
}

/// A transaction with at least one applied part.
struct PartlyApplied {
    transaction: Transaction,
    /// Participants whose part took effect.
    applied_in: Vec<ShardId>,
}

/// Takes the entries of all shards of a node, each shard's in order, shards in any order.
pub struct Resolver<P> {
    shards: Vec<ShardRecovery<P>>,
    /// Transactions that took effect in some shards, until they did in all.
    partly_applied: HashMap<TransactionId, PartlyApplied>,
}

impl<P> Resolver<P> {
    /// `bases`: the index up to which a checkpoint has each shard; 0 for none.
    pub fn new(bases: &[Index]) -> Resolver<P> {
        let shard = |base: &Index| ShardRecovery {
            settled: *base,
            last: *base,
            used: *base,
            decided: *base,
            pending: VecDeque::new(),
            base: *base,
        };
        Resolver { shards: bases.iter().map(shard).collect(), partly_applied: HashMap::new() }
    }

    /// The index that the shard's next entry must have.
    pub fn next_index(&self, shard: ShardId) -> Option<Index> {
        self.shards.get(usize::from(shard.0)).map(|shard| Index(shard.used.0 + 1))
    }

    /// Consumes a shard's next entry, and passes newly decided entries to `apply`.
    pub fn take<E: From<Contradiction>>(
        &mut self,
        record: PositionedRecord<P>,
        apply: &mut impl FnMut(ShardId, Index, P) -> Result<(), E>,
    ) -> Result<(), E> {
        let id = record.shard;
        let shard = &mut self.shards[usize::from(id.0)];
        if matches!(
            record.content,
            Content::Change { .. } | Content::Members { .. } | Content::Marker
        ) {
            return Err(Contradiction::OfGroup { shard: id }.into());
        }
        let (index, expected) = (record.index, Index(shard.used.0 + 1));
        if index != expected {
            return Err(Contradiction::OutOfOrder { shard: id, index, expected }.into());
        }
        shard.used = record.index;
        if let Content::Void { from } = record.content {
            if from <= shard.decided || from > record.index {
                let index = record.index;
                return Err(Contradiction::VoidsDecided { shard: id, index, from }.into());
            }
            while shard.pending.back().is_some_and(|pending| pending.index >= from) {
                shard.pending.pop_back();
            }
        }
        shard.decided = shard.decided.max(record.decided);
        shard.pending.push_back(record);
        self.apply_decided(id, apply)
    }

    /// Applies entries up to the first undecided transaction.
    fn apply_decided<E>(
        &mut self,
        id: ShardId,
        apply: &mut impl FnMut(ShardId, Index, P) -> Result<(), E>,
    ) -> Result<(), E> {
        loop {
            let shard = &mut self.shards[usize::from(id.0)];
            let Some(front) = shard.pending.front() else { return Ok(()) };
            let is_transaction =
                matches!(&front.content, Content::Entry { transaction: Some(_), .. });
            if is_transaction && front.index > shard.decided && !Fault::HalvesTaken.is_injected() {
                return Ok(());
            }
            self.apply_front(id, apply)?;
        }
    }

    fn apply_front<E>(
        &mut self,
        id: ShardId,
        apply: &mut impl FnMut(ShardId, Index, P) -> Result<(), E>,
    ) -> Result<(), E> {
        let shard = &mut self.shards[usize::from(id.0)];
        let Some(record) = shard.pending.pop_front() else { return Ok(()) };
        shard.settled = record.index;
        shard.last = record.index;
        if let Content::Entry { transaction, payload } = record.content {
            apply(id, record.index, payload)?;
            if let Some(transaction) = transaction {
                self.record_applied_part(id, transaction);
            }
        }
        Ok(())
    }

    fn record_applied_part(&mut self, id: ShardId, transaction: Transaction) {
        let key = transaction.id;
        let partial = self
            .partly_applied
            .entry(key)
            .or_insert(PartlyApplied { transaction, applied_in: Vec::new() });
        partial.applied_in.push(id);
        let (shards, applied_in) = (&self.shards, &partial.applied_in);
        let is_complete = partial.transaction.participants.iter().all(|part| {
            applied_in.contains(&part.shard)
                || shards.get(usize::from(part.shard.0)).is_some_and(|s| s.base >= part.index)
        });
        if is_complete {
            self.partly_applied.remove(&key);
        }
    }

    /// Call after all logs are read. Decides the open transactions, applies the surviving entries,
    /// and returns each shard's end.
    pub fn finish<E: From<Contradiction>>(
        mut self,
        apply: &mut impl FnMut(ShardId, Index, P) -> Result<(), E>,
    ) -> Result<Vec<ShardLogEnd>, E> {
        let abort_points = self.find_abort_points();
        let mut endings = Vec::new();
        for (shard_index, abort_from) in abort_points.into_iter().enumerate() {
            let id = ShardId(shard_index as u16);
            let survives = |pending: &PositionedRecord<P>| {
                abort_from.is_none_or(|abort_from| pending.index < abort_from)
            };
            while self.shards[shard_index].pending.front().is_some_and(survives) {
                self.apply_front(id, apply)?;
            }
            let ShardRecovery { last, used, .. } = self.shards[shard_index];
            endings.push(ShardLogEnd { last, used, void_from: abort_from });
        }
        match self.partly_applied.values().next() {
            None => Ok(endings),
            Some(_) if Fault::HalvesTaken.is_injected() => Ok(endings),
            Some(partial) => Err(self.partial_transaction_error(partial).into()),
        }
    }

    /// Each shard's first aborted index, iterated to a fixed point.
    fn find_abort_points(&self) -> Vec<Option<Index>> {
        let mut abort_points: Vec<Option<Index>> = vec![None; self.shards.len()];
        loop {
            let mut changed = false;
            for shard_index in 0..self.shards.len() {
                let abort_from = self.first_aborted_index(shard_index, &abort_points);
                changed |= abort_from != abort_points[shard_index];
                abort_points[shard_index] = abort_from;
            }
            if !changed || Fault::CutOnce.is_injected() {
                return abort_points;
            }
        }
    }

    fn first_aborted_index(
        &self,
        shard_index: usize,
        abort_points: &[Option<Index>],
    ) -> Option<Index> {
        let id = ShardId(shard_index as u16);
        let pending = self.shards[shard_index].pending.iter();
        let mut pending = pending.take_while(|pending| {
            abort_points[shard_index].is_none_or(|abort_from| pending.index < abort_from)
        });
        let incomplete = pending.find(|pending| match &pending.content {
            Content::Entry { transaction: Some(transaction), .. } => !transaction
                .participants
                .iter()
                .all(|part| part.shard == id || self.has_part(part, transaction.id, abort_points)),
            _ => false,
        });
        incomplete.map(|pending| pending.index).or(abort_points[shard_index])
    }

    /// Whether a participant has its part of a transaction, and has not aborted it.
    fn has_part(
        &self,
        part: &super::Participant,
        id: TransactionId,
        abort_points: &[Option<Index>],
    ) -> bool {
        let shard_index = usize::from(part.shard.0);
        let Some(shard) = self.shards.get(shard_index) else { return false };
        if part.index <= shard.base {
            return true;
        }
        if part.index <= shard.settled {
            return self
                .partly_applied
                .get(&id)
                .is_some_and(|partial| partial.applied_in.contains(&part.shard));
        }
        let found = shard.pending.binary_search_by_key(&part.index, |pending| pending.index);
        let Ok(position) = found else { return false };
        abort_points[shard_index].is_none_or(|abort_from| part.index < abort_from)
            && matches!(&shard.pending[position].content,
                Content::Entry { transaction: Some(found), .. } if found.id == id)
    }

    /// The error for a partly applied transaction.
    fn partial_transaction_error(&self, partial: &PartlyApplied) -> Contradiction {
        let parts = &partial.transaction.participants;
        let absent = parts.iter().find(|part| {
            let state = self.shards.get(usize::from(part.shard.0));
            !partial.applied_in.contains(&part.shard) && state.is_none_or(|it| it.base < part.index)
        });
        let missing = absent.unwrap_or(&parts[0]);
        let shard = partial.applied_in[0];
        let index = partial.transaction.index_in(shard).unwrap_or_default();
        Contradiction::Half { shard, index, missing: missing.shard, missing_index: missing.index }
    }
}
