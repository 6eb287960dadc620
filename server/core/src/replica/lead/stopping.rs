//! Coordinated shutdown. No core exits until all are quiet (owe no replies), since a reply may
//! depend on another core. Raft runs until then, because replies need every core's leases.
//! Afterwards Raft messages are ignored, or a leader's writes would keep the log from draining.

use replication::fault::{Fault, is_planted};

use super::Handover;
use crate::context::{COORDINATOR, Context};
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::store::Store;

impl Replication {
    /// Whether Raft has stopped, so that entries proposed at the last moment stay uncommitted.
    pub(crate) fn commits_no_more(&self, context: &Context, store: &Store) -> bool {
        let writes = store.log.as_ref().is_some_and(|log| log.durable() < log.appended());
        let awaits = is_planted(Fault::ExpiresStopping);
        self.replicas.is_grouped() && self.handover.is_all_quiet(context) && !writes && !awaits
    }
}

impl Handover {
    /// Starts draining: work in flight completes, and no new work starts.
    pub(crate) fn drain(&mut self, context: &mut Context) {
        if context.lifecycle.begin_draining() {
            self.stopping.since_ns = context.now.mono_ns;
        }
        self.wants_turn = true;
    }

    pub(crate) fn on_quiet(&mut self, context: &mut Context, from: u16, quiet: bool) {
        self.stopping.quiet.retain(|core| *core != from);
        if quiet {
            self.stopping.quiet.push(from);
        }
        if self.stopping.quiet.len() == context.config.cores {
            context.tell_others(&CoordinatorMessage::AllQuiet);
            self.on_all_quiet();
        }
    }

    pub(crate) fn on_all_quiet(&mut self) {
        self.stopping.all_quiet = true;
    }

    /// Whether all cores have answered their clients, after which Raft messages are ignored.
    pub(crate) fn is_all_quiet(&self, context: &Context) -> bool {
        context.lifecycle.is_draining() && self.stopping.all_quiet
    }

    /// Tells the coordinator whether this core has answered all clients, if that has changed.
    pub(crate) fn report_quiet(&mut self, context: &mut Context, quiet: bool) {
        if quiet && is_planted(Fault::LeavesAlone) {
            self.on_all_quiet();
        }
        if std::mem::replace(&mut self.stopping.said, quiet) == quiet {
            return;
        }
        match context.is_coordinator() {
            true => self.on_quiet(context, COORDINATOR, quiet),
            false => context.outbox.send(COORDINATOR, Message::Quiet { from: context.id, quiet }),
        }
    }
}
