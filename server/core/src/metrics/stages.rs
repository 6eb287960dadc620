//! Measures write latency per core, by stage: queue, run, log, quorum, send.
//!
//! The writes of a turn (event loop pass) go through the last four stages as one batch. So batches
//! are timed from the start and end of turns, without extra clock reads (`docs/adr/0052`).
//!
//! A batch ends when it is released: its entries and the rest of their transactions are committed.
//! Until then the commit gate holds its replies.

use std::collections::VecDeque;

use engine::args::Args;
use engine::command::spec::{Begin, CommandSpec, Find, KeySpec};
use replication::ids::Lsn;

use super::stage_times::{STAGE_COUNT, StageStats};

/// Bytes that are kept of a key.
const KEY_BYTES_MAX: usize = 64;

/// A state change of a batch in the commit gate. Batches are numbered in closing order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchEvent {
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
            omitted => [&self.key[..], format!("... ({omitted} more bytes)").as_bytes()].concat(),
        }
    }

    /// Leaves `key` as it is, since nothing reads past `key_len`.
    fn clear(&mut self) {
        self.writes = 0;
        self.name = "";
        self.key_len = 0;
        self.queue_ns = 0;
        self.slow_ns = None;
    }

    fn set_command(&mut self, spec: &'static CommandSpec, args: Args<'_>, queue_ns: u64) {
        let key = match spec.keys.first() {
            Some(KeySpec { begin: Begin::Index(index), find: Find::Range { .. }, .. }) => {
                args.get(*index).unwrap_or_default()
            }
            _ => &[],
        };
        let kept = key.len().min(KEY_BYTES_MAX);
        self.key[..kept].copy_from_slice(&key[..kept]);
        self.name = spec.full_name;
        self.key_len = key.len();
        self.queue_ns = queue_ns;
    }
}

/// The stage times of a finished batch, or of a turn with a slow command and no batch.
#[derive(Clone, Copy, Debug)]
pub struct BatchTiming {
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
pub struct SlowBatch {
    pub sample: Sample,
    pub passage: BatchTiming,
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
struct PendingBatch {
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
    pub(crate) queue_delay_ns: u64,
    open_sample: Sample,
    /// One per batch in the commit gate, oldest first.
    pending: VecDeque<PendingBatch>,
    /// The log's durable position, as last seen.
    durable: Lsn,
    pub(crate) stats: StageStats,
}

impl Stages {
    /// Counts a write. The batch's sample is its first write, or a later one that queued longer.
    #[inline]
    pub(crate) fn note_write(&mut self, spec: &'static CommandSpec, args: Args<'_>) {
        self.open_sample.writes += 1;
        if self.open_sample.writes == 1 || self.queue_delay_ns > self.open_sample.queue_ns {
            self.sample_write(spec, args);
        }
    }

    /// The turn's slowest SLOWLOG command takes precedence as the sample.
    pub(crate) fn note_slow(&mut self, spec: &'static CommandSpec, args: Args<'_>, ns: u64) {
        if self.open_sample.slow_ns < Some(ns) {
            self.open_sample.slow_ns = Some(ns);
            self.open_sample.set_command(spec, args, self.queue_delay_ns);
        }
    }

    /// Whether `end_turn` has work even if no batch changed state.
    #[inline]
    pub fn is_busy(&self) -> bool {
        !self.open_sample.name.is_empty() || !self.pending.is_empty()
    }

    /// Records the turn's batch changes, and calls `on_finished` for each finished batch.
    #[inline]
    pub fn end_turn(
        &mut self,
        turn: TurnEnd,
        events: &[BatchEvent],
        mut on_finished: impl FnMut(&Sample, BatchTiming),
    ) {
        // A long script or a large command has run for more than its last turn.
        let run_ns =
            turn.ended_ns.saturating_sub(turn.began_ns).max(self.open_sample.slow_ns.unwrap_or(0));
        let immediate_ns = [self.open_sample.queue_ns, run_ns, 0, 0, 0];
        if let [BatchEvent::Closed(_), BatchEvent::Released { is_awaited, .. }] = *events
            && self.pending.is_empty()
        {
            // Fast path: the usual turn when replies do not wait for the log.
            if is_awaited || !self.open_sample.name.is_empty() {
                self.stats.add(&immediate_ns);
                on_finished(
                    &self.open_sample,
                    BatchTiming { stages_ns: immediate_ns, outcome: Outcome::Released },
                );
            }
            return self.open_sample.clear();
        }
        if self.durable != turn.durable {
            self.durable = turn.durable;
            self.mark_durable(turn.began_ns);
        }
        for events in events {
            match *events {
                BatchEvent::Closed(number) => {
                    let lsn = turn.appended;
                    let sample = self.open_sample;
                    let closed_ns = turn.ended_ns;
                    let durable_ns = (lsn <= turn.durable).then_some(closed_ns);
                    let batch = PendingBatch { number, lsn, sample, run_ns, closed_ns, durable_ns };
                    self.pending.push_back(batch);
                    self.open_sample.clear();
                }
                BatchEvent::Released { number, is_awaited } => {
                    self.on_released(turn, number, is_awaited, &mut on_finished);
                }
                BatchEvent::AllDropped => {
                    let dropped = self.pending.drain(..);
                    dropped
                        .for_each(|it| on_finished(&it.sample, it.timing(turn, Outcome::Dropped)));
                }
            }
        }
        if self.open_sample.slow_ns.is_some() {
            on_finished(
                &self.open_sample,
                BatchTiming { stages_ns: immediate_ns, outcome: Outcome::NoChange },
            );
        }
        self.open_sample.clear();
    }

    /// The histograms, and for how long the oldest batches have been in the log and at the quorum.
    pub(crate) fn figures_at(&self, now_ns: u64) -> StageStats {
        let age_ns = |since_ns: Option<u64>| since_ns.map_or(0, |ns| now_ns.saturating_sub(ns));
        let in_log = self.pending.get(self.first_not_durable());
        StageStats {
            log_wait_ns: age_ns(in_log.map(|batch| batch.closed_ns)),
            quorum_wait_ns: age_ns(self.pending.front().and_then(|batch| batch.durable_ns)),
            ..self.stats.clone()
        }
    }

    #[inline(never)]
    fn sample_write(&mut self, spec: &'static CommandSpec, args: Args<'_>) {
        if self.open_sample.slow_ns.is_none() {
            self.open_sample.set_command(spec, args, self.queue_delay_ns);
        }
    }

    fn mark_durable(&mut self, now_ns: u64) {
        let mut index = self.first_not_durable();
        while let Some(batch) = self.pending.get_mut(index).filter(|it| it.lsn <= self.durable) {
            batch.durable_ns = Some(now_ns);
            index += 1;
        }
    }

    /// A batch without waiters, such as one of expired keys, is not counted.
    #[inline]
    fn on_released(
        &mut self,
        turn: TurnEnd,
        number: u64,
        is_awaited: bool,
        on_finished: &mut impl FnMut(&Sample, BatchTiming),
    ) {
        let is_first = self.pending.front().is_some_and(|batch| batch.number == number);
        let index =
            if is_first { 0 } else { self.pending.partition_point(|it| it.number < number) };
        let Some(batch) = self.pending.get(index) else { return };
        if is_awaited || !batch.sample.name.is_empty() {
            let timing = batch.timing(turn, Outcome::Released);
            self.stats.add(&timing.stages_ns);
            on_finished(&batch.sample, timing);
        }
        let _ = if is_first { self.pending.pop_front() } else { self.pending.remove(index) };
    }

    /// The index of the first batch that is not durable. Batches become durable in order.
    fn first_not_durable(&self) -> usize {
        self.pending.partition_point(|batch| batch.durable_ns.is_some())
    }
}

impl PendingBatch {
    /// If the batch ends before it is locally durable, its whole wait counts as the log stage.
    fn timing(&self, turn: TurnEnd, outcome: Outcome) -> BatchTiming {
        let released_ns = turn.began_ns.max(self.closed_ns);
        let durable_ns = self.durable_ns.unwrap_or(released_ns).clamp(self.closed_ns, released_ns);
        let stages_ns = [
            self.sample.queue_ns,
            self.run_ns,
            durable_ns - self.closed_ns,
            released_ns - durable_ns,
            turn.ended_ns.saturating_sub(released_ns),
        ];
        BatchTiming { stages_ns, outcome }
    }
}

#[cfg(test)]
mod tests {
    use super::BatchEvent::{AllDropped, Closed, Released};
    use super::*;

    #[test]
    fn reordered_and_dropped_batches_are_timed_separately() {
        let (mut stages, mut on_finished) = (Stages::default(), Vec::new());
        let released = |number, is_awaited| Released { number, is_awaited };
        for (began_ns, appended, durable, events) in [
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
            stages.end_turn(turn, &events, |_, it| on_finished.push((it.stages_ns, it.outcome)));
        }
        let expected = [
            ([0, 10, 190, 0, 10], Outcome::Released),
            ([0, 10, 190, 200, 10], Outcome::Released),
            ([0, 10, 0, 0, 0], Outcome::Released),
            ([0, 10, 290, 0, 10], Outcome::Dropped),
        ];
        assert_eq!(on_finished, expected);
        assert!(!stages.is_busy());
    }
}
