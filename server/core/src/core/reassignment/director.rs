//! The coordinator's part in a change of the active cores: it decides, and polls all cores.
//!
//! A stage is reached once no core has worked between two polls. The mesh has one order, so a core
//! gets whatever was sent before another core's answer ahead of the next poll.

use base::limits::CORE_PREPARATION_NS_MAX;
use base::placement::ActiveCores;

use super::demand::Demand;
use crate::context::Context;
use crate::mesh::reassignment::{ReassignmentMessage, Stage};
use crate::metrics::counters::Counter;

/// A frozen node sends no heartbeats, so it stays frozen for this part of an election timeout.
const FROZEN_TIMEOUT_DIVISOR: u64 = 8;

#[derive(Default)]
pub(super) struct Director {
    pub demand: Demand,
    attempt: Option<Attempt>,
    last_poll: u64,
}

struct Attempt {
    target: ActiveCores,
    earlier_count: usize,
    stage: Stage,
    pending_cores: usize,
    was_busy: bool,
    deadline_ns: u64,
    paused_since_ns: Option<u64>,
}

impl Attempt {
    fn is_growth(&self) -> bool {
        self.target.count() > self.earlier_count
    }
}

impl Director {
    pub(super) fn is_active(&self) -> bool {
        self.attempt.is_some()
    }

    pub(super) fn deadline_ns(&self) -> Option<u64> {
        self.attempt.as_ref().map(|attempt| attempt.deadline_ns)
    }

    /// Begins a change, unless one is under way or `count` cores are active already.
    pub(super) fn begin(&mut self, context: &mut Context, count: usize) {
        let current = context.active_cores().count();
        if self.is_active() || count == current {
            return;
        }
        self.attempt = Some(Attempt {
            target: ActiveCores::new(count, context.config.cores),
            earlier_count: current,
            stage: Stage::Prepared,
            pending_cores: 0,
            was_busy: false,
            deadline_ns: context.now.mono_ns + CORE_PREPARATION_NS_MAX,
            paused_since_ns: None,
        });
        self.poll(context, Stage::Prepared);
    }

    fn poll(&mut self, context: &mut Context, stage: Stage) {
        let Some(attempt) = &mut self.attempt else { return };
        let (now_ns, pause_ns) = (context.now.mono_ns, self.demand.pause_ns(attempt.is_growth()));
        if std::mem::replace(&mut attempt.stage, stage) != stage {
            let frozen_ns_max = context.config.election_timeout_ns() / FROZEN_TIMEOUT_DIVISOR;
            attempt.paused_since_ns.get_or_insert(now_ns);
            attempt.deadline_ns = match stage {
                Stage::Prepared | Stage::Drained => now_ns + pause_ns,
                Stage::Frozen if context.config.cluster.is_none() => now_ns + pause_ns,
                Stage::Frozen => now_ns + pause_ns.min(frozen_ns_max),
                Stage::Switched => u64::MAX,
            };
        }
        (attempt.pending_cores, attempt.was_busy) = (context.config.cores, false);
        self.last_poll += 1;
        let (number, target) = (self.last_poll, attempt.target);
        broadcast(context, || ReassignmentMessage::Poll { number, stage, target });
    }

    pub(super) fn on_reached(&mut self, context: &mut Context, number: u64, was_busy: bool) {
        let Some(attempt) = self.attempt.as_mut().filter(|_| number == self.last_poll) else {
            return;
        };
        attempt.was_busy |= was_busy;
        attempt.pending_cores -= 1;
        match attempt.stage {
            _ if attempt.pending_cores > 0 => {}
            Stage::Prepared => self.poll(context, Stage::Drained),
            Stage::Switched => self.finish(context),
            stage if attempt.was_busy => self.poll(context, stage),
            Stage::Drained => self.poll(context, Stage::Frozen),
            Stage::Frozen => self.poll(context, Stage::Switched),
        }
    }

    pub(super) fn on_refused(&mut self, context: &mut Context, number: u64, reason: &str) {
        if number == self.last_poll {
            self.give_up(context, reason, false);
        }
    }

    pub(super) fn give_up_if_overdue(&mut self, context: &mut Context) {
        if let Some(attempt) = &self.attempt
            && context.now.mono_ns >= attempt.deadline_ns
        {
            self.give_up(context, "work in progress", attempt.stage > Stage::Prepared);
        }
    }

    fn give_up(&mut self, context: &mut Context, reason: &str, has_timed_out: bool) {
        let Some(attempt) = self.resume(context) else { return };
        let cores = attempt.target.count();
        tracing::debug!(cores, "the change of the active cores waits for {reason}");
        self.demand.on_failed(context.now.mono_ns, attempt.is_growth(), has_timed_out);
    }

    fn finish(&mut self, context: &mut Context) {
        let Some(attempt) = self.resume(context) else { return };
        let now_ns = context.now.mono_ns;
        let paused_us =
            attempt.paused_since_ns.map_or(0, |since_ns| now_ns.saturating_sub(since_ns) / 1000);
        tracing::info!(cores = attempt.target.count(), paused_us, "changed the active cores");
        context.counters.add(Counter::CoreChanges, 1);
        self.demand.on_changed(now_ns, attempt.earlier_count, attempt.target.count());
    }

    fn resume(&mut self, context: &mut Context) -> Option<Attempt> {
        let attempt = self.attempt.take()?;
        broadcast(context, || ReassignmentMessage::Resume);
        if let Some(since_ns) = attempt.paused_since_ns {
            let (paused_ns, unix_s) =
                (context.now.mono_ns.saturating_sub(since_ns), context.now.unix_ms / 1000);
            context.measures.note_event("core-change", paused_ns, unix_s);
        }
        Some(attempt)
    }
}

/// Includes this core, so that all get the message at the same place in the mesh's order.
fn broadcast(context: &mut Context, message: impl Fn() -> ReassignmentMessage) {
    for core in 0..context.config.cores as u16 {
        context.outbox.send(core, message().into());
    }
}
