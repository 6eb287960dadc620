//! Coordinated shutdown. No core exits until all are quiet (owe no replies), since a reply may
//! depend on another core. Raft runs until then, because replies need every core's leases.
//! Afterwards Raft messages are ignored, or a leader's writes would keep the log from draining.

use faults::Fault;

use super::Handover;
use crate::context::{COORDINATOR, Context};
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::store::Store;

impl Replication {
    /// Whether Raft has stopped, so that entries proposed at the last moment stay uncommitted.
    pub(crate) fn has_stopped_committing(&self, context: &Context, store: &Store) -> bool {
        let has_pending_writes =
            store.log.as_ref().is_some_and(|log| log.durable() < log.appended());
        let keeps_waiting = Fault::ExpiresStopping.is_injected();
        self.replicas.is_grouped()
            && self.handover.is_all_quiet(context)
            && !has_pending_writes
            && !keeps_waiting
    }
}

impl Handover {
    /// Starts draining: work in flight completes, and no new work starts.
    pub(crate) fn begin_shutdown_drain(&mut self, context: &mut Context) {
        if context.lifecycle.begin_draining() {
            self.shutdown.since_ns = context.now.mono_ns;
        }
        self.wants_turn = true;
    }

    pub(crate) fn on_quiet(&mut self, context: &mut Context, from: u16, is_quiet: bool) {
        self.shutdown.quiet_cores.retain(|core| *core != from);
        if is_quiet {
            self.shutdown.quiet_cores.push(from);
        }
        if self.shutdown.quiet_cores.len() == context.config.cores {
            context.notify_other_cores(&CoordinatorMessage::AllQuiet);
            self.on_all_quiet();
        }
    }

    pub(crate) fn on_all_quiet(&mut self) {
        self.shutdown.all_quiet = true;
    }

    /// Whether all cores have answered their clients, after which Raft messages are ignored.
    pub(crate) fn is_all_quiet(&self, context: &Context) -> bool {
        context.lifecycle.is_draining() && self.shutdown.all_quiet
    }

    /// Tells the coordinator whether this core has answered all clients, if that has changed.
    pub(crate) fn report_quiet(&mut self, context: &mut Context, is_quiet: bool) {
        if is_quiet && Fault::LeavesAlone.is_injected() {
            self.on_all_quiet();
        }
        if std::mem::replace(&mut self.shutdown.reported_quiet, is_quiet) == is_quiet {
            return;
        }
        match context.is_coordinator() {
            true => self.on_quiet(context, COORDINATOR, is_quiet),
            false => context
                .outbox
                .send(COORDINATOR, Message::Quiet { from: context.id, quiet: is_quiet }),
        }
    }
}
