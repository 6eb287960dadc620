//! Splits operations by key, and runs the parts on all owning cores at once (ADR 69).
//!
//! No shard has to move. The throughput model predicts that 16 cores thereby serve 3 times as many
//! MGETs and 9 times as many MSETs.
//!
//! This file sends scatters from the clients' core, and merges the owners' replies. Reads go
//! straight to the owners. Writes join a round, as do reads that a busy owner has refused. A
//! rejected scatter has had no effect, and each client's first operation takes a trip instead.
//!
//! - `batch` selects the commands of a pipeline. [`split`] splits them, and merges their replies.
//! - `rounds` runs on core 0, and `parts` on each owner.
//! - `passing` lets reads run while a round is delayed.

pub(super) mod batch;
mod parts;
mod passing;
pub(super) mod rounds;
pub(crate) mod split;
pub(crate) mod state;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use base::limits::{
    READ_COLLECTION_NS_PER_CORE, READ_SCATTERS_SENT_MAX, SCATTER_BACKOFF_NS, SCATTERS_QUEUED_MAX,
};
use engine::reply::{Protocol, Reply};

use self::split::{Batch, Merge, ReplyCursors};
use self::state::{Scatters, SentScatter};
use crate::connection::Connection;
use crate::connection::publication::{Publication, Slot, Source};
use crate::connection::replies::Hold;
use crate::connection::subscriptions::Kind;
use crate::connection::waiting::Waiting;
use crate::context::COORDINATOR;
use crate::context::Context;
use crate::context::authors::Record;
use crate::context::counting::LoggedClient;
use crate::core::Core;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::Message;
use crate::mesh::routing::scatter::{PartReplies, Refusal};
use crate::metrics::counters::Counter;
use crate::metrics::measure::Timing;

/// Sends this turn's scatters. Writes accumulate while earlier writes wait for a round. Reads
/// accumulate only briefly, since the earlier reads may be waiting for a disk.
pub(super) fn send_pending(context: &mut Context, scatters: &mut Scatters, epoch: LeaderEpoch) {
    let (due_ns, sent) = (scatters.wake_ns(), scatters.sent.values());
    let sent_reads = sent.filter(|it| !it.scatter.has_writes).take(READ_SCATTERS_SENT_MAX);
    let has_reads = due_ns != u64::MAX;
    if has_reads && (due_ns <= context.now.mono_ns || sent_reads.count() < READ_SCATTERS_SENT_MAX) {
        send(context, scatters, epoch, false);
    }
    if scatters.queued_writes < SCATTERS_QUEUED_MAX {
        send(context, scatters, epoch, true);
    }
}

pub(super) fn send(
    context: &mut Context,
    scatters: &mut Scatters,
    epoch: LeaderEpoch,
    writes: bool,
) {
    if scatters.builders[usize::from(writes)].layout.batches.is_empty() {
        return;
    }
    let next = scatters.spare_builders.pop().unwrap_or_default();
    let mut builder = std::mem::replace(&mut scatters.builders[usize::from(writes)], next);
    let outgoing = &mut builder.scatter;
    outgoing.origin = context.id;
    outgoing.id = context.next_ticket();
    outgoing.has_writes = writes;
    outgoing.epoch = epoch;
    outgoing.unix_ms = context.now.unix_ms;
    let sent = builder.finish(context, &mut scatters.spare_parts);
    let scatter = || Arc::clone(&sent.scatter);
    if writes {
        scatters.queued_writes += 1;
        if epoch.is_primary() {
            for (batch, resumption) in sent.layout.batches.iter().zip(&sent.layout.resumptions) {
                let (conn, number) = (batch.conn, resumption.last_number);
                context.authors.push(Record::Joined { scatter: sent.scatter.id, conn, number });
            }
        }
        context.outbox.send(COORDINATOR, Message::ForRound(scatter()));
    } else {
        scatters.next_reads_ns = context.now.mono_ns
            + READ_COLLECTION_NS_PER_CORE * context.active_cores().count() as u64;
        sent.scatter
            .owners()
            .for_each(|owner| context.outbox.send(owner, Message::Scatter(scatter())));
    }
    scatters.sent.insert(sent.scatter.id, sent);
}

/// Called once a round includes these writes. Later commands can no longer overtake them, so
/// clients that expect few large replies resume.
pub(crate) fn on_scheduled(core: &mut Core, id: u64) {
    let Some(mut sent) = core.scatters.sent.remove(&id) else { return };
    core.scatters.queued_writes -= 1;
    count_commands(&mut core.context, &mut sent);
    for (batch, resumption) in sent.layout.batches.iter().zip(&sent.layout.resumptions) {
        let Some(mut connection) = core.clients.connections.take(batch.conn) else { continue };
        connection.replies.order.record_write(resumption.written_shard.as_slice());
        if resumption.is_early {
            connection.replies.scattered_unsized += batch.unsized_replies;
            resume_client(core, &mut connection, &sent, batch, resumption.last_number);
            core.reschedule_connection(connection);
        } else {
            core.clients.connections.put_back(connection);
        }
    }
    core.scatters.sent.insert(id, sent);
}

fn count_commands(context: &mut Context, sent: &mut SentScatter) {
    context.counters.add(Counter::Scattered, sent.layout.batches.len() as u64);
    for step in &mut sent.layout.steps {
        let args = sent.scatter.args.get(step.arg_range.0, step.arg_range.1);
        let started = context.start_command(step.spec, args);
        step.timed = context.count_started(started).map(|timing| timing.is_sample);
    }
}

/// Removes a batch from its client's input, holds its messages, and lets the next command run.
fn resume_client(
    Core { context, pubsub, .. }: &mut Core,
    connection: &mut Connection,
    sent: &SentScatter,
    batch: &Batch,
    last_number: u64,
) {
    if !matches!(connection.waiting, Waiting::Scatter { .. }) {
        return;
    }
    connection.waiting = Waiting::Nothing;
    connection.transaction = None;
    if batch.input_commands > 0 && !connection.closing {
        connection.query.consume(batch.input_bytes);
        connection.count_commands(batch.input_commands as u64);
        connection.replies.check.adjust(batch.input_commands as i64);
        connection.replies.affinity.record_batch(connection.commands_total);
        let steps = sent.layout.steps[batch.steps.clone()].iter().rev();
        let exec = (0..).zip(steps.clone()).find(|(after, step)| step.merge == Merge::Exec(*after));
        connection.last_command =
            exec.map(|it| it.1).into_iter().chain(steps).next().map(|it| it.spec);
    }
    let steps = &sent.layout.steps[batch.steps.clone()];
    let Some(last) = steps.iter().rposition(|it| it.merge == Merge::Publish) else { return };
    // The replies must not acknowledge a message before the log has it.
    let last_slot = match connection.replies.segment_of(batch.ticket) {
        Some(segment) if pubsub.is_sequenced(context) => Slot::Batch(batch.ticket, segment),
        _ => Slot::None,
    };
    for (at, step) in steps.iter().enumerate().filter(|(_, it)| it.merge == Merge::Publish) {
        let args = sent.scatter.args.get(step.arg_range.0, step.arg_range.1);
        let source = Source::Command(last_number - (steps.len() - 1 - at) as u64);
        let slot = if at == last { last_slot } else { Slot::None };
        pubsub.hold(connection, Publication::from_command(step.spec, args), source, slot);
    }
}

impl Core {
    pub(crate) fn on_part_replies(&mut self, replies: PartReplies) {
        let id = replies.id;
        let Some(sent) = self.scatters.sent.get_mut(&id) else {
            return self.on_part_replies_in_doubt(replies);
        };
        sent.replies.push(replies);
        if sent.replies.len() < sent.owner_count {
            return;
        }
        let Some(refusal) = sent.replies.iter().filter_map(|replies| replies.refusal).max() else {
            return self
                .scatters
                .sent
                .remove(&id)
                .into_iter()
                .for_each(|sent| reply_to_clients(self, sent));
        };
        for PartReplies { lookups: [hits, misses], .. } in sent.replies.drain(..) {
            self.context.counters.add(Counter::RepeatedHits, u64::from(hits));
            self.context.counters.add(Counter::RepeatedMisses, u64::from(misses));
        }
        match refusal {
            Refusal::Busy => {
                self.context.outbox.send(COORDINATOR, Message::ForRound(Arc::clone(&sent.scatter)))
            }
            Refusal::NeedsTrip => self.on_scatter_rejected(id),
        }
    }

    /// Handles replies that were released after a deposition, because their entries have survived.
    #[cold]
    fn on_part_replies_in_doubt(&mut self, replies: PartReplies) {
        let Entry::Occupied(mut sent) = self.scatters.in_doubt.entry(replies.id) else { return };
        sent.get_mut().replies.push(replies);
        let SentScatter { replies, owner_count, .. } = sent.get();
        if replies.len() == *owner_count && replies.iter().all(|it| it.refusal.is_none()) {
            let sent = sent.remove();
            reply_to_clients(self, sent);
        }
    }

    #[cold]
    pub(crate) fn on_scatter_rejected(&mut self, id: u64) {
        let Some(sent) = self.scatters.sent.remove(&id) else { return };
        self.scatters.queued_writes -= usize::from(sent.scatter.has_writes);
        for batch in sent.layout.batches {
            self.scatters.unsized_replies -= batch.unsized_replies;
            let Some(mut connection) = self.clients.connections.take(batch.conn) else { continue };
            connection.replies.open_answer(batch.ticket);
            connection.no_scatter_until_ns = self.context.now.mono_ns + SCATTER_BACKOFF_NS;
            if let Waiting::Scatter { command, needed } = self.waiting.leave(&mut connection)
                && !connection.closing
            {
                self.waiting.enter(&mut connection, Waiting::Trip { command, needed });
            }
            self.reschedule_connection(connection);
        }
    }
}

fn reply_to_clients(core: &mut Core, mut sent: SentScatter) {
    if !sent.scatter.has_writes {
        count_commands(&mut core.context, &mut sent);
    }
    let SentScatter { scatter, layout, replies, .. } = &sent;
    let mut cursors = ReplyCursors(vec![&[]; core.context.config.cores]);
    replies.iter().for_each(|it| cursors.0[usize::from(it.from)] = &it.bytes);
    let timed_ns: BTreeMap<u32, u64> =
        replies.iter().flat_map(|it| &it.timed_ns).copied().collect();
    // Commands that were not timed individually get a share of the owners' time.
    let part_ns = replies.iter().map(|it| it.elapsed_ns).sum::<u64>() / scatter.parts.len() as u64;
    let mut out = std::mem::take(&mut core.waiting.forwards.reply_buffer);
    for (batch, resumption) in layout.batches.iter().zip(&layout.resumptions) {
        let connection = core.clients.connections.take(batch.conn);
        core.scatters.unsized_replies -= batch.unsized_replies;
        out.clear();
        for step in &layout.steps[batch.steps.clone()] {
            let start = out.len();
            if step.merge == Merge::Publish {
                let channel = scatter.args.get(step.arg_range.0, step.arg_range.1).at(1);
                let count = core.pubsub.count_receivers(Kind::Channel, channel);
                Reply::new(&mut out, Protocol::Resp2).integer(count as i64);
            } else {
                cursors.merge(step.merge, &layout.owners[step.parts.clone()], &mut out);
            }
            let bytes = out.len() - start;
            if step.timed.is_none() && bytes < core.context.measures.logged_bytes_min {
                continue;
            }
            let ns = timed_ns
                .get(&step.arg_range.0)
                .copied()
                .unwrap_or(part_ns * step.parts.len() as u64);
            let began_ns = core.context.host.monotonic_ns().saturating_sub(ns);
            let args = scatter.args.get(step.arg_range.0, step.arg_range.1);
            let timing = step.timed.map(|sample| Timing { began_ns, is_sample: sample });
            let client = connection.as_deref().map_or(LoggedClient::Gone, LoggedClient::Local);
            core.context.record_outcome(timing, step.spec, args, bytes, client);
        }
        let Some(mut connection) = connection else { continue };
        if !resumption.is_early {
            resume_client(core, &mut connection, &sent, batch, resumption.last_number);
        }
        let is_held = connection.messages.holds_batch(batch.ticket);
        connection.replies.answer(
            batch.ticket,
            if is_held { Hold::Message } else { Hold::Open },
            &out,
        );
        let replies = &mut connection.replies;
        if let Some(bytes) = out.len().checked_div(batch.unsized_replies) {
            (0..batch.unsized_replies).for_each(|_| replies.record_pipeline_answer(bytes));
        }
        if resumption.is_early {
            replies.scattered_unsized =
                replies.scattered_unsized.saturating_sub(batch.unsized_replies);
        }
        // The messages must find the subscribers that were just counted.
        core.pubsub.publish_due(&mut core.context, &core.store, &mut connection);
        if connection.query.is_empty() {
            connection.replies.end_pipeline();
        }
        core.reschedule_connection(connection);
        core.clients.mark_dirty(batch.conn);
    }
    core.waiting.forwards.recycle_buffer(out);
    core.scatters.recycle(sent);
}
