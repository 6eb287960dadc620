//! Takes Pub/Sub messages through the log of a cluster (ADR 126). `pubsub::log` has the state.
//!
//! This file has the part that every core plays.
//!
//! - `sequencing`: the part of the coordinator. `resumption`: a subscriber returns.

mod resumption;
mod sequencing;

use base::machine::io::ConnId;
use base::machine::messages::MessageRoute;
use engine::command::spec::CommandSpec;
use faults::Fault;
use replication::ids::ShardId;

use crate::connection::Connection;
use crate::connection::publication::{Publication, Slot, Submitted};
use crate::context::{COORDINATOR, Context};
use crate::core::Core;
use crate::dispatch::order::may_write;
use crate::long_jobs::job::Job;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::Message;
use crate::mesh::message_log::{MessageLogStep, Submission};
use crate::pubsub::log::record;

fn send(context: &mut Context, core: u16, step: MessageLogStep) {
    context.outbox.send(core, Message::MessageLog(Box::new(step)));
}

impl Core {
    /// Whether a script or transaction that runs now logs its own messages.
    pub(crate) fn logs_messages(&self) -> bool {
        self.replication.leadership.is_single_leader()
            && self.pubsub.route(&self.context) == MessageRoute::Logged
            && self.can_log_messages()
    }

    fn can_log_messages(&self) -> bool {
        !self.context.pause.is_read_only()
            && self.replication.membership.log_shortage(&self.store).is_none()
    }

    /// Whether the messages of a client's script or transaction could survive a failover without
    /// the client's earlier messages or writes. The operation must then not publish yet.
    #[inline]
    pub(crate) fn must_defer_messages(
        &self,
        connection: &mut Connection,
        spec: &CommandSpec,
    ) -> bool {
        if !self.logs_messages()
            || connection.messages.deferred_number == connection.replies.origin.count
            || Fault::MessageOvertaken.is_injected()
        {
            return false;
        }
        let is_ordered =
            self.store.shards.count() == 1 || self.orders_writes() && may_write(connection, spec);
        connection.messages.has_unlogged()
            || !is_ordered && connection.has_unreleased(&self.store.released)
    }

    /// Logs the messages of a job beside its writes. Returns their size, or 0 if they stay with
    /// the job. Call this before the job's outcome is logged.
    #[inline]
    pub(crate) fn log_job_messages(&mut self, job: &mut Job) -> usize {
        let Some(&first) = job.touched.first().filter(|_| job.logs_messages) else { return 0 };
        let shards = &mut self.store.shards;
        let has_written = |it: &u16| shards.get((*it).into()).is_some_and(|it| it.wrote());
        let shard = job.touched.iter().copied().find(has_written).unwrap_or(first);
        let shard = shards.get_mut(shard.into()).expect("a job holds its shards");
        let log = |publication: Publication| {
            record::log_message(shard, self.context.shared.messages.take(), &publication);
            publication.bytes()
        };
        job.publications.drain(..).map(log).sum()
    }

    /// Treats the `bytes` of messages that a client's job has logged like held messages, so that
    /// the client is paced, and a hand-over waits for their delivery.
    pub(crate) fn await_job_messages(&mut self, connection: &mut Connection, bytes: usize) {
        let Core { pubsub, waiting, replication, .. } = self;
        if bytes == 0 || !replication.leadership.is_single_leader() {
            return;
        }
        let submitted = Submitted { slot: Slot::None, receivers: 0, bytes, is_logged: true };
        connection.messages.submitted.push_back(submitted);
        pubsub.held_bytes += bytes;
        pubsub.list_holder(connection);
        let conn = connection.id;
        pubsub.log.submissions.push(Submission {
            conn,
            publication: None,
            receivers: 0,
            command: None,
        });
        pubsub.pace_publisher(waiting, connection);
    }

    /// Passes this turn's submissions to the coordinator.
    #[inline(always)]
    pub(crate) fn send_submissions(&mut self) {
        if !self.pubsub.log.submissions.is_empty() {
            self.send_some_submissions();
        }
    }

    #[inline(never)]
    fn send_some_submissions(&mut self) {
        let (from, epoch) = (self.context.id, self.replication.leadership.epoch());
        let submissions = std::mem::take(&mut self.pubsub.log.submissions);
        if epoch.is_primary() {
            return self
                .step_at(COORDINATOR, MessageLogStep::Submitted { from, epoch, submissions });
        }
        for submission in submissions {
            self.close_in_doubt(submission.conn);
        }
    }

    /// Runs in every turn of a cluster node, after entries have been released and applied.
    #[inline]
    pub(crate) fn drive_message_log(&mut self) {
        let Core { context, store, pubsub, .. } = self;
        if !pubsub.log.unreleased.is_empty() {
            let released = |shard| store.released[usize::from(shard)];
            pubsub.log.take_released(released, &mut context.outcomes.messages);
        }
        if !context.outcomes.messages.is_empty() {
            let records = std::mem::take(&mut context.outcomes.messages);
            self.step_at(COORDINATOR, MessageLogStep::Released(records));
        }
        if self.context.is_coordinator() {
            self.drive_sequencer();
        }
    }

    /// At the end of a leader epoch. The messages of unreleased entries are found again if those
    /// entries are applied.
    pub(crate) fn end_message_log(&mut self) {
        let Core { context, store, pubsub, .. } = self;
        let released = |shard| store.release.point(ShardId(shard)).0;
        pubsub.log.take_released(released, &mut context.outcomes.messages);
        pubsub.log.unreleased.clear();
        pubsub.log.submissions.clear();
        pubsub.log.sequencer = None;
        pubsub.log.backlog.drop_index();
    }

    /// Takes a step at once if it is this core's, so that no message can overtake it.
    fn step_at(&mut self, core: u16, step: MessageLogStep) {
        match core == self.context.id {
            true => self.on_message_log_step(step),
            false => send(&mut self.context, core, step),
        }
    }

    pub(crate) fn on_message_log_step(&mut self, step: MessageLogStep) {
        match step {
            MessageLogStep::Submitted { from, epoch, submissions } => {
                self.on_submissions(from, epoch, submissions)
            }
            MessageLogStep::Confirmed(epoch, clients) => self.on_confirmed(epoch, clients),
            MessageLogStep::Released(records) => self.on_released_records(records),
            MessageLogStep::Resuming { from, conn, subscriptions } => {
                self.on_resuming(from, conn, &subscriptions)
            }
            MessageLogStep::Resumed(conn, missed) => self.on_resumed(conn, missed),
            MessageLogStep::Clock(node, id, reading) => self.on_clock(node, id, reading),
        }
    }

    fn on_confirmed(&mut self, epoch: LeaderEpoch, confirmed: Vec<ConnId>) {
        let Core { replication, clients, pubsub, .. } = self;
        if !replication.leadership.is_in_epoch(epoch) {
            return;
        }
        for conn in confirmed {
            let Some(connection) = clients.connections.get_mut(conn) else { continue };
            let Some(submitted) = connection.messages.pop_submitted() else { continue };
            pubsub.held_bytes -= submitted.bytes;
            connection.fill_message_slot(submitted.slot, submitted.receivers);
            if connection.is_subscribed() {
                pubsub.awaited_sequence = Some(pubsub.last_sequence);
            }
            clients.mark_dirty(conn);
        }
    }
}
