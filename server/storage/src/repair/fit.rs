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
pub struct Step {
    pub incarnation: Incarnation,
    pub shard: ShardId,
    pub index: Index,
    pub what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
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
    pub fn of(entry: &Entry<'_>) -> Option<Step> {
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
pub struct Steps {
    pub all: Vec<Step>,
    pub kept: usize,
}

impl Steps {
    pub fn new(all: Vec<Step>) -> Steps {
        Steps { kept: all.len(), all }
    }

    /// Counts the dropped entries that no checkpoint covers.
    pub fn given_up(&self, bases: &[Index]) -> usize {
        let goes = |step: &&Step| step.index > bases[usize::from(step.shard.0)];
        self.all[self.kept..].iter().filter(goes).count()
    }
}

/// Why truncating the logs is not enough.
#[derive(Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The checkpoints of these shards have a part of a transaction of which the rest is lost.
    TooNew(BTreeSet<ShardId>),
    /// A shard's first entries are in no log or checkpoint.
    Headless { shard: ShardId, first: Index },
}

/// The position of a live entry.
struct Place {
    index: Index,
    log: usize,
    at: usize,
}

/// Truncates the logs until they are consistent. `bases`: each shard's checkpoint index. `alone`: a
/// standalone server, whose indexes never repeat.
pub fn fit(logs: &mut [Steps], bases: &[Index], alone: bool) -> Result<(), Unfit> {
    loop {
        let before: usize = logs.iter().map(|log| log.kept).sum();
        let lines = line_up(logs, bases, alone)?;
        let too_new = cut_halves(logs, &lines, bases);
        if logs.iter().map(|log| log.kept).sum::<usize>() == before {
            return if too_new.is_empty() { Ok(()) } else { Err(Unfit::TooNew(too_new)) };
        }
    }
}

/// Lists each shard's live entries in order, including truncated ones that a checkpoint covers.
/// Truncates a log at an entry that follows a gap in its shard.
fn line_up(logs: &mut [Steps], bases: &[Index], alone: bool) -> Result<Vec<Vec<Place>>, Unfit> {
    let mut lines: Vec<Vec<Place>> = bases.iter().map(|_| Vec::new()).collect();
    let mut next = vec![0; logs.len()];
    loop {
        // Process earlier incarnations (startups) first, across all logs.
        let waiting = logs.iter().zip(&next).filter_map(|(log, at)| log.all.get(*at));
        let Some(start) = waiting.map(|step| step.incarnation).min() else { return Ok(lines) };
        for (log, steps) in logs.iter_mut().enumerate() {
            while let Some(step) = steps.all.get(next[log])
                && step.incarnation == start
            {
                let at = next[log];
                next[log] += 1;
                let (line, base) = {
                    let shard = usize::from(step.shard.0);
                    (&mut lines[shard], bases[shard])
                };
                if step.index > base {
                    let last = line.last().map_or(Index(0), |place| place.index);
                    let expected = last.max(base).0 + 1;
                    let follows = step.index.0 == expected || !alone && step.index.0 < expected;
                    if at < steps.kept && !follows {
                        if expected == 1 {
                            let (shard, first) = (step.shard, step.index);
                            return Err(Unfit::Headless { shard, first });
                        }
                        steps.kept = at;
                    }
                    if at >= steps.kept {
                        continue;
                    }
                }
                let from = match step.what {
                    What::Entry(_) => step.index,
                    What::Void { from } => from,
                    What::Installed => Index(0),
                };
                while line.last().is_some_and(|place| place.index >= from) {
                    line.pop();
                }
                line.push(Place { index: step.index, log, at });
            }
        }
    }
}

/// Truncates each log before the first entry whose transaction is incomplete. Returns the shards
/// whose checkpoints have such an entry.
fn cut_halves(logs: &mut [Steps], lines: &[Vec<Place>], bases: &[Index]) -> BTreeSet<ShardId> {
    let mut too_new = BTreeSet::new();
    for (line, base) in lines.iter().zip(bases) {
        for Place { index, log, at } in line {
            let step = &logs[*log].all[*at];
            let What::Entry(Some(transaction)) = &step.what else { continue };
            let covered = index <= base;
            if !covered && *at >= logs[*log].kept {
                continue;
            }
            let has = |part: &Participant| {
                part.shard == step.shard || has_part(logs, lines, bases, part, &transaction.id)
            };
            if transaction.participants.iter().all(has) {
                continue;
            }
            if covered {
                too_new.insert(step.shard);
            } else {
                logs[*log].kept = *at;
            }
        }
    }
    too_new
}

fn has_part(
    logs: &[Steps],
    lines: &[Vec<Place>],
    bases: &[Index],
    part: &Participant,
    id: &TransactionId,
) -> bool {
    let shard = usize::from(part.shard.0);
    let Some(line) = lines.get(shard) else { return false };
    if part.index <= bases[shard] {
        return true;
    }
    let Ok(found) = line.binary_search_by_key(&part.index, |place| place.index) else {
        return false;
    };
    let Place { log, at, .. } = line[found];
    let same = matches!(&logs[log].all[at].what, What::Entry(Some(other)) if other.id == *id);
    same && at < logs[log].kept
}

#[cfg(test)]
mod tests;
