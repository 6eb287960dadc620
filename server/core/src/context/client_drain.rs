//! Begins and ends a client drain on one core. `failover::client_drain` closes the connections.

use std::sync::atomic::Ordering;

use base::limits::BALANCER_PROBE_NS_MAX;

use super::Context;
use super::lifecycle::{DrainStage, Stop};

impl Context {
    /// Fails the readiness check, and schedules the closing of this core's clients.
    pub(crate) fn begin_client_drain(&mut self) {
        let (drain, now_ns) = (&mut self.client_drain, self.now.mono_ns);
        if drain.ready_ns.take().is_some_and(|at_ns| now_ns < at_ns + BALANCER_PROBE_NS_MAX) {
            drain.balancer_until_ns = now_ns + self.config.drain_wait_ms * 1_000_000;
        }
        let wait_ms = drain.balancer_until_ns.saturating_sub(now_ns) / 1_000_000;
        if self.is_coordinator() {
            tracing::info!(wait_ms, "draining clients: the node is unready, and will close them");
        }
        self.enter_drain_stage(DrainStage::AwaitsBalancer);
    }

    /// CLIENT DRAIN. It has no effect on a node that stops.
    pub(crate) fn set_client_drain(&mut self, is_on: bool) {
        match self.client_drain.stop {
            Stop::NotAsked if is_on => self.begin_client_drain(),
            Stop::NotAsked => self.enter_drain_stage(DrainStage::None),
            Stop::AwaitsDrain | Stop::Begun => {}
        }
    }

    pub(crate) fn enter_drain_stage(&mut self, stage: DrainStage) {
        if std::mem::replace(&mut self.client_drain.stage, stage) == DrainStage::Done {
            self.shared.client_counts.drained_cores.fetch_sub(1, Ordering::Relaxed);
        }
        if stage == DrainStage::Done {
            self.shared.client_counts.drained_cores.fetch_add(1, Ordering::Relaxed);
        }
        self.client_drain.wake_ns = Some(self.now.mono_ns);
    }

    /// Whether all cores of the node have closed their clients.
    pub(crate) fn has_drained_clients(&self) -> bool {
        self.shared.client_counts.drained_cores.load(Ordering::Relaxed) == self.config.cores
    }

    /// `quoring_client_drain` of INFO.
    pub(crate) fn client_drain_state(&self) -> &'static str {
        match self.client_drain.stage {
            DrainStage::None => "none",
            _ if self.has_drained_clients() => "done",
            _ => "running",
        }
    }
}
