//! Measures write latency per core, by stage: queue, run, log, quorum, send.
//!
//! The writes of a turn (event loop pass) go through the last four stages as one batch. So batches
//! are timed from the start and end of turns, without extra clock reads (`docs/adr/0052`).

use std::collections::VecDeque;

use engine::args::Args;
use engine::command::spec::{Begin, CommandSpec, Find, KeySpec};
use replication::ids::Lsn;

use super::stage_times::{STAGE_COUNT, StageFigures};

/// Bytes that are kept of a key.
const KEY_BYTES_MAX: usize = 64;

/// A state change of a batch in the commit gate. Batches are numbered in closing order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchNews {
    Closed(u64),
    /// `is_awaited`: a client or another core has waited for it.
    Released {
        number: u64,
        is_awaited: bool,
    },
    /// Leadership was lost: no batch in flight will be released here.
    AllDropped,
}

/// The command that represents a batch, and how many writes this core ran for it.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub writes: u64,
    /// Empty if all writes ran at other cores.
    pub name: &'static str,
    key: [u8; KEY_BYTES_MAX],
    key_len: usize,
    queue_ns: u64,
    /// The command's own duration, if it is in SLOWLOG.
    slow_ns: Option<u64>,
}

impl Default for Sample {
    fn default() -> Sample {
        let key = [0; KEY_BYTES_MAX];
        Sample { writes: 0, name: "", key, key_len: 0, queue_ns: 0, slow_ns: None }
    }
}

impl Sample {
    /// The command's first key, truncated in SLOWLOG's format.
    pub fn key(&self) -> Vec<u8> {
        match self.key_len.saturating_sub(KEY_BYTES_MAX) {
            0 => self.key[..self.key_len].to_vec(),
            more => [&self.key[..], format!("... ({more} more bytes)").as_bytes()].concat(),
        }
    }

    /// Leaves `key` as it is, since nothing reads past `key_len`.
    fn clear(&mut self) {
        (self.writes, self.name, self.key_len, self.queue_ns, self.slow_ns) = (0, "", 0, 0, None);
    }

    fn take_command(&mut self, spec: &'static CommandSpec, args: Args<'_>, queue_ns: u64) {
        let key = match spec.keys.first() {
            Some(KeySpec { begin: Begin::Index(at), find: Find::Range { .. }, .. }) => {
                args.get(*at).unwrap_or_default()
            }
            _ => &[],
        };
        let kept = key.len().min(KEY_BYTES_MAX);
        self.key[..kept].copy_from_slice(&key[..kept]);
        (self.name, self.key_len, self.queue_ns) = (spec.full_name, key.len(), queue_ns);
    }
}

/// The stage times of a finished batch, or of a turn with a slow command and no batch.
#[derive(Clone, Copy, Debug)]
pub struct Passage {
    pub stages_ns: [u64; STAGE_COUNT],
    pub outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Released,
    Dropped,
    NoChange,
}

/// An entry of SLOWLOG STAGES.
#[derive(Clone, Debug)]
pub struct SlowPassage {
    pub sample: Sample,
    pub passage: Passage,
    pub core: u16,
    pub unix_s: i64,
    /// Monotonic time, to order the entries of all cores.
    pub ended_ns: u64,
}

/// The turn that ends, and the state of the log at its end.
#[derive(Clone, Copy)]
pub struct TurnEnd {
    pub began_ns: u64,
    pub ended_ns: u64,
    pub appended: Lsn,
    pub durable: Lsn,
}

/// A batch in progress.
struct Pending {
    number: u64,
    lsn: Lsn,
    sample: Sample,
    run_ns: u64,
    closed_ns: u64,
    durable_ns: Option<u64>,
}

#[derive(Default)]
pub struct Stages {
    /// The queueing delay of the commands now running.
    pub(crate) waited_ns: u64,
    open: Sample,
    /// One per batch in the commit gate, oldest first.
    pending: VecDeque<Pending>,
    /// The log's durable position, as last seen.
    durable: Lsn,
    pub(crate) figures: StageFigures,
}

impl Stages {
    /// Counts a write. The batch's sample is its first write, or a later one that queued longer.
    #[inline]
    pub fn note_write(&mut self, spec: &'static CommandSpec, args: Args<'_>) {
        self.open.writes += 1;
        if self.open.writes == 1 || self.waited_ns > self.open.queue_ns {
            self.sample_write(spec, args);
        }
    }

    /// The turn's slowest SLOWLOG command takes precedence as the sample.
    pub fn note_slow(&mut self, spec: &'static CommandSpec, args: Args<'_>, ns: u64) {
        if self.open.slow_ns < Some(ns) {
            self.open.slow_ns = Some(ns);
            self.open.take_command(spec, args, self.waited_ns);
        }
    }

    /// Whether `end_turn` has work even if no batch changed state.
    #[inline]
    pub fn is_busy(&self) -> bool {
        !self.open.name.is_empty() || !self.pending.is_empty()
    }

    /// Records the turn's batch changes, and calls `ended` for each finished batch.
    #[inline]
    pub fn end_turn(
        &mut self,
        turn: TurnEnd,
        news: &[BatchNews],
        mut ended: impl FnMut(&Sample, Passage),
    ) {
        // A long script or a large command has run for more than its last turn.
        let run_ns =
            turn.ended_ns.saturating_sub(turn.began_ns).max(self.open.slow_ns.unwrap_or(0));
        let at_once = [self.open.queue_ns, run_ns, 0, 0, 0];
        if let [BatchNews::Closed(_), BatchNews::Released { is_awaited, .. }] = *news
            && self.pending.is_empty()
        {
            // Fast path: the usual turn when replies do not wait for the log.
            if is_awaited || !self.open.name.is_empty() {
                self.figures.add(&at_once);
                ended(&self.open, Passage { stages_ns: at_once, outcome: Outcome::Released });
            }
            return self.open.clear();
        }
        if self.durable != turn.durable {
            self.durable = turn.durable;
            self.note_durable(turn.began_ns);
        }
        for news in news {
            match *news {
                BatchNews::Closed(number) => {
                    let (lsn, sample, closed_ns) = (turn.appended, self.open, turn.ended_ns);
                    let durable_ns = (lsn <= turn.durable).then_some(closed_ns);
                    let batch = Pending { number, lsn, sample, run_ns, closed_ns, durable_ns };
                    self.pending.push_back(batch);
                    self.open.clear();
                }
                BatchNews::Released { number, is_awaited } => {
                    self.release(turn, number, is_awaited, &mut ended);
                }
                BatchNews::AllDropped => {
                    let dropped = self.pending.drain(..);
                    dropped.for_each(|it| ended(&it.sample, it.end(turn, Outcome::Dropped)));
                }
            }
        }
        if self.open.slow_ns.is_some() {
            ended(&self.open, Passage { stages_ns: at_once, outcome: Outcome::NoChange });
        }
        self.open.clear();
    }

    /// The histograms, and for how long the oldest batches have been in the log and at the quorum.
    pub fn figures_at(&self, now_ns: u64) -> StageFigures {
        let age_ns = |since_ns: Option<u64>| since_ns.map_or(0, |ns| now_ns.saturating_sub(ns));
        let in_log = self.pending.get(self.first_in_log());
        StageFigures {
            log_wait_ns: age_ns(in_log.map(|batch| batch.closed_ns)),
            quorum_wait_ns: age_ns(self.pending.front().and_then(|batch| batch.durable_ns)),
            ..self.figures.clone()
        }
    }

    #[inline(never)]
    fn sample_write(&mut self, spec: &'static CommandSpec, args: Args<'_>) {
        if self.open.slow_ns.is_none() {
            self.open.take_command(spec, args, self.waited_ns);
        }
    }

    fn note_durable(&mut self, now_ns: u64) {
        let mut at = self.first_in_log();
        while let Some(batch) = self.pending.get_mut(at).filter(|it| it.lsn <= self.durable) {
            batch.durable_ns = Some(now_ns);
            at += 1;
        }
    }

    /// A batch without waiters, such as one of expired keys, is not counted.
    #[inline]
    fn release(
        &mut self,
        turn: TurnEnd,
        number: u64,
        is_awaited: bool,
        ended: &mut impl FnMut(&Sample, Passage),
    ) {
        let is_first = self.pending.front().is_some_and(|batch| batch.number == number);
        let at = if is_first { 0 } else { self.pending.partition_point(|it| it.number < number) };
        let Some(batch) = self.pending.get(at) else { return };
        if is_awaited || !batch.sample.name.is_empty() {
            let passage = batch.end(turn, Outcome::Released);
            self.figures.add(&passage.stages_ns);
            ended(&batch.sample, passage);
        }
        let _ = if is_first { self.pending.pop_front() } else { self.pending.remove(at) };
    }

    /// The index of the first batch that is not durable. Batches become durable in order.
    fn first_in_log(&self) -> usize {
        self.pending.partition_point(|batch| batch.durable_ns.is_some())
    }
}

impl Pending {
    /// If the batch ends before it is locally durable, its whole wait counts as the log stage.
    fn end(&self, turn: TurnEnd, outcome: Outcome) -> Passage {
        let released_ns = turn.began_ns.max(self.closed_ns);
        let durable_ns = self.durable_ns.unwrap_or(released_ns).clamp(self.closed_ns, released_ns);
        let stages_ns = [
            self.sample.queue_ns,
            self.run_ns,
            durable_ns - self.closed_ns,
            released_ns - durable_ns,
            turn.ended_ns.saturating_sub(released_ns),
        ];
        Passage { stages_ns, outcome }
    }
}

#[cfg(test)]
mod tests {
    use super::BatchNews::{AllDropped, Closed, Released};
    use super::*;

    #[test]
    fn batches_that_end_out_of_order_or_never_have_their_own_times() {
        let (mut stages, mut ended) = (Stages::default(), Vec::new());
        let released = |number, is_awaited| Released { number, is_awaited };
        for (began_ns, appended, durable, news) in [
            (100, 1, 0, vec![Closed(1)]),
            (200, 2, 0, vec![Closed(2)]),
            (300, 3, 1, vec![Closed(3)]),
            (400, 4, 2, vec![released(2, true), Closed(4)]),
            (500, 4, 3, vec![released(1, true), released(3, false)]),
            (600, 5, 3, vec![Closed(5), released(5, true)]),
            (700, 5, 3, vec![AllDropped]),
        ] {
            let (appended, durable) = (Lsn(appended), Lsn(durable));
            let turn = TurnEnd { began_ns, ended_ns: began_ns + 10, appended, durable };
            stages.end_turn(turn, &news, |_, it| ended.push((it.stages_ns, it.outcome)));
        }
        let expected = [
            ([0, 10, 190, 0, 10], Outcome::Released),
            ([0, 10, 190, 200, 10], Outcome::Released),
            ([0, 10, 0, 0, 0], Outcome::Released),
            ([0, 10, 290, 0, 10], Outcome::Dropped),
        ];
        assert_eq!(ended, expected);
        assert!(!stages.is_busy());
    }
}
