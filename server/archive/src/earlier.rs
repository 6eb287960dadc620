//! Reads the records that a node wrote before its current incarnation. With other active cores, a
//! shard's earlier records are in another log than its current ones, or in one that is now unused.
//!
//! Invariant: all records of one incarnation are read before any of the next. A shard has
//! one log in each incarnation, so its records arrive in the order in which they were written.

use replication::ids::Lsn;
use replication::log::LogIdentity;

use crate::Result;
use crate::decided::Entries;
use crate::node::{CoreView, NodeFiles, StepInput};
use crate::tail::{Found, Tail};

pub(crate) struct EarlierStarts {
    current_incarnation: u64,
    /// The incarnation being read.
    incarnation: u64,
    logs: Vec<Log>,
    /// By shard: the incarnation and the log of its last record, if those are known.
    sources: Vec<Option<(u64, usize)>>,
    last_read: usize,
}

struct Log {
    /// At most that of the next record. `u64::MAX` at the end of the log.
    next_incarnation: u64,
    /// The incarnation of the last record that followed missing ones.
    hole_incarnation: u64,
    /// Only for a log that no core writes any more.
    unused: Option<(CoreView, Tail)>,
}

impl EarlierStarts {
    pub(crate) fn new(
        files: &mut dyn NodeFiles,
        input: &StepInput,
        current_incarnation: u64,
    ) -> Result<EarlierStarts> {
        let new_log = |unused| Log { next_incarnation: 0, hole_incarnation: 0, unused };
        let mut logs: Vec<Log> = input.cores.iter().map(|_| new_log(None)).collect();
        // Only a core that owned a shard has entries.
        for core in input.cores.len()..input.shard_count {
            let view = CoreView {
                log: LogIdentity { core: core as u16, ..input.cores[0].log },
                segment: u64::MAX,
                durable: Lsn(1),
                appended: Lsn(u64::MAX),
                points: Vec::new(),
            };
            if !files.segments(view.log.core)?.is_empty() {
                let mut tail = Tail::new(&view, &input.keyring);
                tail.refresh(files, &view)?;
                logs.push(new_log(Some((view, tail))));
            }
        }
        let sources = vec![None; input.shard_count];
        Ok(EarlierStarts { current_incarnation, incarnation: 0, logs, sources, last_read: 0 })
    }

    /// Follows a change of the active cores. The current incarnation becomes an earlier one.
    pub(crate) fn advance_to(&mut self, current_incarnation: u64) {
        if std::mem::replace(&mut self.current_incarnation, current_incarnation)
            != current_incarnation
        {
            let used_logs = self.logs.iter_mut().filter(|log| log.unused.is_none());
            used_logs.for_each(|log| log.next_incarnation = 0);
            self.sources.fill(None);
        }
    }

    /// The log to read next, preferably one with an `awaited` shard. `None` once all are read.
    pub(crate) fn next_log(
        &mut self,
        awaited: impl Iterator<Item = usize> + Clone,
    ) -> Option<usize> {
        let next = self.logs.iter().map(|log| log.next_incarnation).min()?;
        self.incarnation = Some(next).filter(|it| *it < self.current_incarnation)?;
        let count = self.logs.len();
        let mut open = (1..=count)
            .map(|step| (self.last_read + step) % count)
            .filter(|log| self.logs[*log].next_incarnation == next);
        let may_have = |log: usize, shard: usize| {
            self.sources[shard].is_none_or(|source| source.0 != next || source.1 == log)
        };
        let wanted = open.clone().find(|log| awaited.clone().any(|shard| may_have(*log, shard)));
        self.last_read = wanted.or_else(|| open.next())?;
        Some(self.last_read)
    }

    /// The last start of a cluster's node that may have logged records which are gone.
    pub(crate) fn incomplete_through(&self, input: &StepInput, tails: &[Tail]) -> u64 {
        let unused = self.logs.iter().filter_map(|log| Some(&log.unused.as_ref()?.1));
        match self.current_incarnation {
            _ if !input.is_grouped => 0,
            0 => u64::MAX,
            _ => tails.iter().chain(unused).map(|it| it.hole_incarnation).max().unwrap_or(0),
        }
    }

    /// Reads one record of a log into `entries`. Returns its shard, if this node leads that.
    pub(crate) fn read_record(
        &mut self,
        files: &mut dyn NodeFiles,
        input: &StepInput,
        (number, tails): (usize, &mut [Tail]),
        entries: &mut [Entries],
    ) -> Result<Option<usize>> {
        let incomplete_through = self.incomplete_through(input, tails);
        let Log { next_incarnation, hole_incarnation, unused } = &mut self.logs[number];
        let is_unused = unused.is_some();
        let (view, tail) = match unused {
            Some((view, tail)) => (&*view, tail),
            None => (&input.cores[number], &mut tails[number]),
        };
        let mut on_hole = || {
            let sources = self.sources.iter().zip(&mut *entries);
            let of_this_log = sources.filter(|(source, _)| source.is_none_or(|it| it.1 == number));
            of_this_log.for_each(|(_, entries)| entries.on_hole());
        };
        let record = match tail.next_through(files, view, self.incarnation) {
            Ok(Ok(record)) => record,
            Ok(Err(later)) => {
                *next_incarnation = later;
                return Ok(None);
            }
            // Nothing else needs an unused log, so its damage costs a gap and not the archive.
            Err(_) if is_unused => {
                on_hole();
                *next_incarnation = u64::MAX;
                tail.hole_incarnation = u64::MAX;
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let Found { header, payload, follows_hole } = &record;
        if *follows_hole {
            on_hole();
            *hole_incarnation = self.incarnation;
        }
        let Some(shard) = record.shard().filter(|_| input.covers(header)) else { return Ok(None) };
        if input.decided_indexes().all(|(led, _)| led != shard) {
            return Ok(None);
        }
        let before = self.sources[shard].replace((self.incarnation, number));
        // The missing records may include this shard's.
        let follows_others = |(incarnation, log)| log != number && incarnation < *hole_incarnation;
        if before.map_or(*hole_incarnation == self.incarnation, follows_others) {
            entries[shard].on_hole();
        }
        entries[shard].add_record(header, payload, incomplete_through)?;
        Ok(Some(shard))
    }
}
