//! Decides the transactions that earlier leaders left open. Requires that this node leads all
//! shards and has committed an entry of its term in each, so a part missing from its logs is lost
//! for good. No I/O.
//!
//! A complete transaction takes effect. Each shard's log is voided from its first transaction with
//! a missing or voided part. No node can have released those entries: deciding needs all parts, and
//! all undecided transactions before them.
//!
//! Entries up to a shard's release point are known only to be decided. A part expected there took
//! effect, unless it was voided or a later leader's entry took its index. No such leader has
//! served, or it would have resolved the transaction. So `ended` records, in checkpoints too, where
//! the first such leader began or voided. It is cleared when a leader serves, which happens only
//! after its voids are committed in every shard. An idle shard's empty entry looks like a leader's
//! first one, so each part clears it too.
//!
//! A part is a transaction's entry in one shard. To void entries is to abort them by a later entry.
//! The release point is the index up to which entries are visible to clients.

use faults::Fault;

use std::sync::Arc;

use super::{Participant, ReleaseTracker, Transaction};
use crate::ids::{Index, ShardId, TransactionId};

/// A shard's log as its new leader has it, all of it committed.
#[derive(Clone, Debug, Default)]
pub struct TakeoverLog {
    pub last: Index,
    /// Everything up to here is decided.
    pub point: Index,
    /// The first index that was voided, or written by a leader that has not served. A part expected
    /// at or after it did not take effect.
    pub ended: Option<Index>,
    /// Undecided transactions after `point`, ascending.
    pub open: Vec<(Index, Arc<Transaction>)>,
}

impl ReleaseTracker {
    /// A shard's log, which ends with this entry.
    pub fn log(&self, shard: ShardId, last: Index) -> TakeoverLog {
        let state = &self.shards[usize::from(shard.0)];
        let open = state.undecided.iter();
        let open = open.map(|open| (open.index, Arc::clone(&open.transaction))).collect();
        TakeoverLog { last, point: state.released, ended: state.ended, open }
    }
}

/// The first index to void in each shard; earlier open transactions take effect. `logs` must cover
/// all shards.
pub fn find_cuts(logs: &[TakeoverLog]) -> Vec<Option<Index>> {
    let mut abort_points: Vec<Option<Index>> = vec![None; logs.len()];
    while !Fault::OpenTaken.is_injected() {
        let mut changed = false;
        for shard_index in 0..logs.len() {
            let abort_from = first_aborted_index(logs, shard_index, &abort_points);
            changed |= abort_from != abort_points[shard_index];
            abort_points[shard_index] = abort_from;
        }
        if !changed {
            break;
        }
    }
    abort_points
}

fn first_aborted_index(
    logs: &[TakeoverLog],
    shard_index: usize,
    abort_points: &[Option<Index>],
) -> Option<Index> {
    let shard = ShardId(shard_index as u16);
    let mut open = logs[shard_index].open.iter();
    let incomplete = open.find(|(_, transaction)| {
        let mut others = transaction.participants.iter().filter(|part| part.shard != shard);
        !others.all(|part| has_part(logs, part, transaction.id, abort_points))
    });
    match (incomplete.map(|(index, _)| *index), abort_points[shard_index]) {
        (Some(index), Some(abort_from)) => Some(index.min(abort_from)),
        (index, abort_from) => index.or(abort_from),
    }
}

/// Whether a part of a transaction is there, and has or will have effect.
fn has_part(
    logs: &[TakeoverLog],
    part: &Participant,
    id: TransactionId,
    abort_points: &[Option<Index>],
) -> bool {
    let shard_index = usize::from(part.shard.0);
    let Some(log) = logs.get(shard_index) else { return false };
    if Fault::PartAssumed.is_injected() {
        return part.index <= log.last;
    }
    if part.index <= log.point {
        let ended = log.ended.filter(|_| !Fault::EndForgotten.is_injected());
        return ended.is_none_or(|ended| part.index < ended);
    }
    let Ok(position) = log.open.binary_search_by_key(&part.index, |(index, _)| *index) else {
        return false;
    };
    log.open[position].1.id == id
        && abort_points[shard_index].is_none_or(|abort_from| part.index < abort_from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{CoreId, Incarnation};

    fn transaction(counter: u64, parts: &[(u16, u64)]) -> Arc<Transaction> {
        let part = |(shard, index): &(u16, u64)| Participant {
            shard: ShardId(*shard),
            index: Index(*index),
        };
        let participants = parts.iter().map(part).collect();
        let id = TransactionId { node: 1, incarnation: Incarnation(1), core: CoreId(0), counter };
        Arc::new(Transaction { id, participants })
    }

    fn log(last: u64, point: u64, shard: u16, open: &[&Arc<Transaction>]) -> TakeoverLog {
        let part = |tx: &&Arc<Transaction>| (tx.index_in(ShardId(shard)).unwrap(), Arc::clone(tx));
        let open = open.iter().map(part).collect();
        TakeoverLog { last: Index(last), point: Index(point), ended: None, open }
    }

    #[test]
    fn complete_transactions_take_effect() {
        let (a, b) = (transaction(1, &[(0, 5), (1, 7)]), transaction(2, &[(1, 9), (2, 3)]));
        let logs = [log(6, 4, 0, &[&a]), log(10, 6, 1, &[&a, &b]), log(4, 2, 2, &[&b])];
        assert_eq!(find_cuts(&logs), [None, None, None]);
        // Shard 0 has decided `a`, and no longer lists it.
        let logs = [log(6, 6, 0, &[]), log(10, 6, 1, &[&a, &b]), log(4, 2, 2, &[&b])];
        assert_eq!(find_cuts(&logs), [None, None, None]);
    }

    #[test]
    fn a_missing_part_aborts_dependent_transactions() {
        let (a, b) = (transaction(1, &[(0, 5), (1, 7)]), transaction(2, &[(1, 9), (2, 3)]));
        let c = transaction(3, &[(2, 4), (3, 1)]);
        let logs = [
            log(4, 4, 0, &[]),
            log(10, 6, 1, &[&a, &b]),
            log(4, 2, 2, &[&b, &c]),
            log(1, 0, 3, &[&c]),
        ];
        assert_eq!(find_cuts(&logs), [None, Some(Index(7)), Some(Index(3)), Some(Index(1))]);
    }

    #[test]
    fn another_entry_at_the_same_index_is_not_the_part() {
        let (a, other) = (transaction(1, &[(0, 5), (1, 7)]), transaction(2, &[(0, 5), (2, 2)]));
        let logs = [log(9, 4, 0, &[&other]), log(8, 6, 1, &[&a]), log(2, 1, 2, &[&other])];
        assert_eq!(find_cuts(&logs), [None, Some(Index(7)), None]);
        // An entry of the new leader, say.
        let logs = [log(9, 4, 0, &[]), log(8, 6, 1, &[&a]), log(2, 1, 2, &[])];
        assert_eq!(find_cuts(&logs), [None, Some(Index(7)), None]);
    }

    /// `ended` marks a void, or the first entry of a leader that never served.
    #[test]
    fn a_decided_part_counts_only_before_the_ended_index() {
        let a = transaction(1, &[(0, 5), (1, 7)]);
        for (ended, abort_from) in [(5, Some(Index(7))), (6, None)] {
            let mut decided = log(9, 9, 0, &[]);
            decided.ended = Some(Index(ended));
            let logs = [decided, log(8, 6, 1, &[&a])];
            assert_eq!(find_cuts(&logs), [None, abort_from]);
        }
    }
}
