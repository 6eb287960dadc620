//! Finds consistent prefixes of damaged logs, without I/O. Each log is truncated before its first
//! entry that has an incomplete transaction or follows a gap in its shard. This repeats until
//! nothing changes.

use std::collections::BTreeSet;

use replication::ids::{Incarnation, Index, ShardId, TransactionId};
use replication::log::recovery::Entry;
use replication::release::resolve::Content;
use replication::release::{Participant, Transaction};

/// A log record's metadata, without its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub incarnation: Incarnation,
    pub shard: ShardId,
    pub index: Index,
    pub what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    Entry(Option<Box<Transaction>>),
    /// Recovery discarded the entries from `from` to this index.
    Void {
        from: Index,
    },
    /// A peer's checkpoint was installed at this index.
    Installed,
}

impl Step {
    /// `None` for a record that does not affect consistency.
    pub(super) fn of(entry: &Entry<'_>) -> Option<Step> {
        let what = match &entry.content {
            Content::Entry { transaction, .. } => What::Entry(transaction.clone().map(Box::new)),
            Content::Change { .. } | Content::Marker => What::Entry(None),
            Content::Void { from } => What::Void { from: *from },
            Content::Members { installed: true, .. } => What::Installed,
            Content::Members { installed: false, .. } => return None,
        };
        let Entry { incarnation, shard, index, .. } = *entry;
        Some(Step { incarnation, shard, index, what })
    }
}

/// A log, and the length of its kept prefix.
#[derive(Debug)]
pub(super) struct Steps {
    pub all: Vec<Step>,
    pub kept: usize,
}

impl Steps {
    pub(super) fn new(all: Vec<Step>) -> Steps {
        Steps { kept: all.len(), all }
    }

    /// Counts the dropped entries that no checkpoint covers.
    pub(crate) fn lost_entry_count(&self, bases: &[Index]) -> usize {
        let is_uncovered = |step: &&Step| step.index > bases[usize::from(step.shard.0)];
        self.all[self.kept..].iter().filter(is_uncovered).count()
    }
}

/// Why truncating the logs is not enough.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unfit {
    /// The checkpoints of these shards have a part of a transaction of which the rest is lost.
    TooNew(BTreeSet<ShardId>),
    /// A shard's first entries are in no log or checkpoint.
    Headless { shard: ShardId, first: Index },
}

/// The position of a live entry.
struct EntryPosition {
    index: Index,
    log: usize,
    step: usize,
}

/// Truncates the logs until they are consistent. `bases`: each shard's checkpoint index. On a
/// `standalone` server, indexes never repeat.
pub(super) fn fit(logs: &mut [Steps], bases: &[Index], standalone: bool) -> Result<(), Unfit> {
    loop {
        let before: usize = logs.iter().map(|log| log.kept).sum();
        let histories = build_shard_histories(logs, bases, standalone)?;
        let too_new = truncate_partial_txns(logs, &histories, bases);
        if logs.iter().map(|log| log.kept).sum::<usize>() == before {
            return if too_new.is_empty() { Ok(()) } else { Err(Unfit::TooNew(too_new)) };
        }
    }
}

/// Lists each shard's live entries in order, including truncated ones that a checkpoint covers.
/// Truncates a log at an entry that follows a gap in its shard.
fn build_shard_histories(
    logs: &mut [Steps],
    bases: &[Index],
    standalone: bool,
) -> Result<Vec<Vec<EntryPosition>>, Unfit> {
    let mut histories: Vec<Vec<EntryPosition>> = bases.iter().map(|_| Vec::new()).collect();
    let mut next = vec![0; logs.len()];
    loop {
        // Process earlier incarnations (startups) first, across all logs.
        let waiting =
            logs.iter().zip(&next).filter_map(|(log, step_index)| log.all.get(*step_index));
        let Some(incarnation) = waiting.map(|step| step.incarnation).min() else {
            return Ok(histories);
        };
        for (log, steps) in logs.iter_mut().enumerate() {
            while let Some(step) = steps.all.get(next[log])
                && step.incarnation == incarnation
            {
                let step_index = next[log];
                next[log] += 1;
                let (history, base) = {
                    let shard = usize::from(step.shard.0);
                    (&mut histories[shard], bases[shard])
                };
                if step.index > base {
                    let last = history.last().map_or(Index(0), |position| position.index);
                    let expected = last.max(base).0 + 1;
                    let follows =
                        step.index.0 == expected || !standalone && step.index.0 < expected;
                    if step_index < steps.kept && !follows {
                        if expected == 1 {
                            let (shard, first) = (step.shard, step.index);
                            return Err(Unfit::Headless { shard, first });
                        }
                        steps.kept = step_index;
                    }
                    if step_index >= steps.kept {
                        continue;
                    }
                }
                let from = match step.what {
                    What::Entry(_) => step.index,
                    What::Void { from } => from,
                    What::Installed => Index(0),
                };
                while history.last().is_some_and(|position| position.index >= from) {
                    history.pop();
                }
                history.push(EntryPosition { index: step.index, log, step: step_index });
            }
        }
    }
}

/// Truncates each log before the first entry whose transaction is incomplete. Returns the shards
/// whose checkpoints have such an entry.
fn truncate_partial_txns(
    logs: &mut [Steps],
    histories: &[Vec<EntryPosition>],
    bases: &[Index],
) -> BTreeSet<ShardId> {
    let mut too_new = BTreeSet::new();
    for (history, base) in histories.iter().zip(bases) {
        for EntryPosition { index, log, step: step_index } in history {
            let step = &logs[*log].all[*step_index];
            let What::Entry(Some(transaction)) = &step.what else { continue };
            let covered = index <= base;
            if !covered && *step_index >= logs[*log].kept {
                continue;
            }
            let is_present = |part: &Participant| {
                part.shard == step.shard
                    || has_participant(logs, histories, bases, part, &transaction.id)
            };
            if transaction.participants.iter().all(is_present) {
                continue;
            }
            if covered {
                too_new.insert(step.shard);
            } else {
                logs[*log].kept = *step_index;
            }
        }
    }
    too_new
}

fn has_participant(
    logs: &[Steps],
    histories: &[Vec<EntryPosition>],
    bases: &[Index],
    part: &Participant,
    id: &TransactionId,
) -> bool {
    let shard = usize::from(part.shard.0);
    let Some(history) = histories.get(shard) else { return false };
    if part.index <= bases[shard] {
        return true;
    }
    let Ok(found) = history.binary_search_by_key(&part.index, |position| position.index) else {
        return false;
    };
    let EntryPosition { log, step: step_index, .. } = history[found];
    let same =
        matches!(&logs[log].all[step_index].what, What::Entry(Some(other)) if other.id == *id);
    same && step_index < logs[log].kept
}

#[cfg(test)]
mod tests;
