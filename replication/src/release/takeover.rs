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
//! after its voids are committed in every shard.

use std::sync::Arc;

use super::{Participant, Release, Transaction};
use crate::fault::{Fault, is_planted};
use crate::ids::{Index, ShardId, TransactionId};

/// A shard's log as its new leader has it, all of it committed.
#[derive(Clone, Debug, Default)]
pub struct Log {
    pub last: Index,
    /// Everything up to here is decided.
    pub point: Index,
    /// See [`Release::note_ended`].
    pub ended: Option<Index>,
    /// Undecided transactions after `point`, ascending.
    pub open: Vec<(Index, Arc<Transaction>)>,
}

impl Release {
    /// A shard's log, which ends with this entry.
    pub fn log(&self, shard: ShardId, last: Index) -> Log {
        let state = &self.shards[usize::from(shard.0)];
        let open = state.undecided.iter();
        let open = open.map(|open| (open.index, Arc::clone(&open.transaction))).collect();
        Log { last, point: state.point, ended: state.ended, open }
    }
}

/// The first index to void in each shard; earlier open transactions take effect. `logs` must cover
/// all shards.
pub fn find_cuts(logs: &[Log]) -> Vec<Option<Index>> {
    let mut cuts: Vec<Option<Index>> = vec![None; logs.len()];
    while !is_planted(Fault::OpenTaken) {
        let mut changed = false;
        for place in 0..logs.len() {
            let cut = first_cut(logs, place, &cuts);
            changed |= cut != cuts[place];
            cuts[place] = cut;
        }
        if !changed {
            break;
        }
    }
    cuts
}

fn first_cut(logs: &[Log], place: usize, cuts: &[Option<Index>]) -> Option<Index> {
    let own = ShardId(place as u16);
    let mut open = logs[place].open.iter();
    let lacking = open.find(|(_, transaction)| {
        let mut others = transaction.participants.iter().filter(|part| part.shard != own);
        !others.all(|part| has(logs, part, transaction.id, cuts))
    });
    match (lacking.map(|(index, _)| *index), cuts[place]) {
        (Some(index), Some(cut)) => Some(index.min(cut)),
        (index, cut) => index.or(cut),
    }
}

/// Whether a part of a transaction is there, and has or will have effect.
fn has(logs: &[Log], part: &Participant, id: TransactionId, cuts: &[Option<Index>]) -> bool {
    let place = usize::from(part.shard.0);
    let Some(log) = logs.get(place) else { return false };
    if is_planted(Fault::PartAssumed) {
        return part.index <= log.last;
    }
    if part.index <= log.point {
        let ended = log.ended.filter(|_| !is_planted(Fault::EndForgotten));
        return ended.is_none_or(|ended| part.index < ended);
    }
    let Ok(found) = log.open.binary_search_by_key(&part.index, |(index, _)| *index) else {
        return false;
    };
    log.open[found].1.id == id && cuts[place].is_none_or(|cut| part.index < cut)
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

    fn log(last: u64, point: u64, shard: u16, open: &[&Arc<Transaction>]) -> Log {
        let part = |tx: &&Arc<Transaction>| (tx.index_in(ShardId(shard)).unwrap(), Arc::clone(tx));
        let open = open.iter().map(part).collect();
        Log { last: Index(last), point: Index(point), ended: None, open }
    }

    #[test]
    fn what_is_whole_takes_effect() {
        let (a, b) = (transaction(1, &[(0, 5), (1, 7)]), transaction(2, &[(1, 9), (2, 3)]));
        let logs = [log(6, 4, 0, &[&a]), log(10, 6, 1, &[&a, &b]), log(4, 2, 2, &[&b])];
        assert_eq!(find_cuts(&logs), [None, None, None]);
        // Shard 0 has decided `a`, and no longer lists it.
        let logs = [log(6, 6, 0, &[]), log(10, 6, 1, &[&a, &b]), log(4, 2, 2, &[&b])];
        assert_eq!(find_cuts(&logs), [None, None, None]);
    }

    #[test]
    fn what_rests_on_a_missing_part_goes_with_it() {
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
    fn another_entry_in_its_place_is_not_it() {
        let (a, other) = (transaction(1, &[(0, 5), (1, 7)]), transaction(2, &[(0, 5), (2, 2)]));
        let logs = [log(9, 4, 0, &[&other]), log(8, 6, 1, &[&a]), log(2, 1, 2, &[&other])];
        assert_eq!(find_cuts(&logs), [None, Some(Index(7)), None]);
        // An entry of the new leader, say.
        let logs = [log(9, 4, 0, &[]), log(8, 6, 1, &[&a]), log(2, 1, 2, &[])];
        assert_eq!(find_cuts(&logs), [None, Some(Index(7)), None]);
    }

    /// `ended` marks a void, or the first entry of a leader that never served.
    #[test]
    fn a_part_that_is_decided_was_there_only_if_the_shard_had_not_ended() {
        let a = transaction(1, &[(0, 5), (1, 7)]);
        for (ended, cut) in [(5, Some(Index(7))), (6, None)] {
            let mut decided = log(9, 9, 0, &[]);
            decided.ended = Some(Index(ended));
            let logs = [decided, log(8, 6, 1, &[&a])];
            assert_eq!(find_cuts(&logs), [None, cut]);
        }
    }
}
