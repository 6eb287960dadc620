//! Delivers the outcomes that a follower applies to its tunnels, and detects when the last outcome
//! of a term has arrived (ADR 112).
//!
//! A tunnel's commands run in only one term of shard 0. A leader that serves in a later term has
//! every entry of the earlier terms that will ever take effect. So the coordinator asks each new
//! leader for a read point, called the fence. The earlier terms are settled once all cores have
//! applied the entries up to the fence.

use base::limits::OUTCOME_BATCH_BYTES;
use replication::ids::ShardId;

use crate::connection::tunnel::outcome::{Outcome, tag_of};
use crate::context::Context;
use crate::core::Core;
use crate::mesh::message::Message;
use crate::mesh::routing::follower_read::{ReadPoint, encode};
use crate::mesh::routing::outcomes::OutcomeMessage;
use crate::replica::lead::Serving;
use crate::replica::leadership::Mode;

/// Set in the id of a query for a fence. The id of a reader's query is a plain timestamp.
const QUERY_FLAG: u64 = 1 << 63;

impl Core {
    /// At the coordinator: announces a new term of shard 0, before this node can serve in it.
    #[inline]
    pub(crate) fn announce_term(&mut self) {
        let Some(first) = self.replication.replicas.get(0) else { return };
        let (term, fence) = (first.group.term(), &mut self.tunnels.fence);
        let shard_count = self.context.shard_count();
        if term == self.context.first_shard_term && shard_count == fence.shard_count {
            return;
        }
        // A split starts new logs, whose terms are unrelated to those of the old logs.
        let has_split = std::mem::replace(&mut fence.shard_count, shard_count) != shard_count;
        (fence.query, fence.pending_cores) = (Some((QUERY_FLAG | self.context.now.mono_ns, 0)), 0);
        if has_split {
            self.tell_all_cores(OutcomeMessage::Skipped);
        }
        self.tell_all_cores(OutcomeMessage::Term(term));
    }

    /// Begins an unfinished fence anew, since a core that has reached it may get other shards.
    pub(crate) fn restart_fence(&mut self) {
        let fence = &mut self.tunnels.fence;
        fence.awaited = None;
        if std::mem::take(&mut fence.pending_cores) > 0 {
            fence.query = Some((QUERY_FLAG | self.context.now.mono_ns, 0));
        }
    }

    /// Runs in every turn of a cluster node, after entries have been applied.
    #[inline]
    pub(crate) fn drive_fence(&mut self) {
        let fence = &self.tunnels.fence;
        if self.context.outcomes.has_full_batch
            || self.replication.replicas.has_skipped_entries
            || fence.awaited.is_some()
            || fence.query.is_some() && self.replication.leadership.mode() == Mode::Single
        {
            self.pass_outcomes_on();
            self.ask_for_fence();
        }
    }

    #[inline(never)]
    fn pass_outcomes_on(&mut self) {
        if std::mem::take(&mut self.replication.replicas.has_skipped_entries) {
            self.tell_all_cores(OutcomeMessage::Skipped);
        }
        let Core { context, replication, tunnels, .. } = self;
        let reached = tunnels.fence.awaited.take_if(|(_, point)| {
            let Some(point) = point else { return true };
            let mut replicas = replication.replicas.iter();
            replicas.all(|(shard, it)| {
                point.get(usize::from(shard)).is_some_and(|at| it.applied >= *at)
            })
        });
        let bytes_min = if reached.is_some() { 1 } else { OUTCOME_BATCH_BYTES };
        for (core, batch) in context.outcomes.take(bytes_min) {
            send(context, core, OutcomeMessage::Applied(batch));
        }
        if let Some((term, _)) = reached {
            send(context, 0, OutcomeMessage::Reached(term));
        }
    }

    #[inline(never)]
    fn ask_for_fence(&mut self) {
        let Core { context, replication, tunnels, .. } = self;
        let Some((id, repeat_ns)) = &mut tunnels.fence.query else { return };
        let Some(first) = replication.replicas.get(0) else { return };
        if first.group.term() != context.first_shard_term
            || replication.leadership.mode() != Mode::Single
        {
            return;
        }
        match (replication.leadership.serving(), first.group.leader()) {
            (Serving::Everything, Some(leader)) if leader.0 == context.node.node => {
                self.begin_fence(None)
            }
            (Serving::AsReplica(_), Some(leader)) if context.now.mono_ns >= *repeat_ns => {
                *repeat_ns = context.now.mono_ns + context.config.group_tick_ns() / 8;
                replication.links.send(leader, ShardId(0), &encode(*id, &[]));
            }
            _ => {}
        }
    }

    /// Handles a leader's read point. Returns false if it answers a reader's query.
    pub(crate) fn on_fence_point(&mut self, id: u64, point: &ReadPoint) -> bool {
        if self.tunnels.fence.query.is_some_and(|(asked, _)| asked == id) {
            self.begin_fence(Some(point.clone()));
        }
        id & QUERY_FLAG != 0
    }

    fn begin_fence(&mut self, point: Option<ReadPoint>) {
        let fence = &mut self.tunnels.fence;
        fence.query = None;
        fence.pending_cores = self.context.config.cores;
        // This core sends the message to itself too, which guarantees it another turn.
        for core in 0..self.context.config.cores as u16 {
            let message = OutcomeMessage::Fence(self.context.first_shard_term, point.clone());
            send(&mut self.context, core, message);
        }
    }

    pub(crate) fn on_outcome_message(&mut self, message: OutcomeMessage) {
        let (fence, term) = (&mut self.tunnels.fence, self.context.first_shard_term);
        match message {
            OutcomeMessage::Applied(batch) => self.file_outcomes(&batch),
            OutcomeMessage::Skipped => {
                for tunnel in self.clients.connections.iter_mut().flat_map(|it| &mut it.tunnel) {
                    if let Some(ledger) = &mut tunnel.ledger {
                        ledger.skipped_before = ledger.id_after(tunnel.queue.begun_count());
                    }
                }
            }
            OutcomeMessage::Term(term) => {
                self.context.first_shard_term = term;
                fence.settled_term = None;
                fence.awaited = None;
            }
            OutcomeMessage::Fence(of, point) if of == term => fence.awaited = Some((term, point)),
            OutcomeMessage::Reached(of) if of == term && fence.pending_cores > 0 => {
                fence.pending_cores -= 1;
                if fence.pending_cores == 0 {
                    self.tell_all_cores(OutcomeMessage::Settled(term));
                }
            }
            OutcomeMessage::Settled(of) if of == term => {
                fence.settled_term = Some(term);
                self.advance_all_tunnels();
            }
            OutcomeMessage::Fence(..) | OutcomeMessage::Reached(_) | OutcomeMessage::Settled(_) => {
            }
        }
    }

    fn file_outcomes(&mut self, mut batch: &[u8]) {
        while let Some((len, rest)) = batch.split_first_chunk() {
            let contents;
            (contents, batch) = rest.split_at(u32::from_le_bytes(*len) as usize);
            if let Some(outcome) = Outcome::decode(contents)
                && let Some(client) = self.tunnels.client_by_tag.get(&tag_of(outcome.id))
                && let Some(connection) = self.clients.connections.get_mut(*client)
                && let Some(tunnel) = &mut connection.tunnel
                && let Some(ledger) = &mut tunnel.ledger
            {
                ledger.add(outcome, ledger.id_after(tunnel.queue.answered_count()));
            }
        }
    }

    /// Sends the message to the other cores, and handles it on this core immediately.
    fn tell_all_cores(&mut self, message: OutcomeMessage) {
        for core in self.context.other_cores() {
            send(&mut self.context, core, message.clone());
        }
        self.on_outcome_message(message);
    }
}

fn send(context: &mut Context, core: u16, message: OutcomeMessage) {
    context.outbox.send(core, Message::Outcomes(Box::new(message)));
}
