//! Delivers the outcomes that a follower applies to its tunnels, and detects when the last outcome
//! of a lost tunnel has arrived (ADR 112).
//!
//! The coordinator asks the leader for a read point, called the fence, and names the lost tunnels.
//! The leader closes those that it has, and answers once their commands have ended. If they led to
//! an earlier leader, this one has every entry of theirs that will ever take effect. The tunnels
//! are settled once all cores have applied the entries up to the fence.
//!
//! Below cluster version 12 a fence names no tunnel, and settles only those of earlier terms.

use std::sync::atomic::Ordering;

use base::limits::OUTCOME_BATCH_BYTES;
use faults::Fault;
use replication::group::NodeId;
use replication::ids::ShardId;

use crate::connection::Connection;
use crate::connection::tunnel::ledger::Ledger;
use crate::connection::tunnel::outcome::{Outcome, sender_of, tag_of};
use crate::context::Context;
use crate::core::Core;
use crate::mesh::message::Message;
use crate::mesh::routing::follower_read::{LostTunnels, ReadPoint, encode, encode_fence};
use crate::mesh::routing::outcomes::OutcomeMessage;
use crate::replica::lead::Serving;
use crate::replica::leadership::Mode;
use crate::routes::tunnel::state::{Fence, LostTunnel};

/// Set in the id of a query for a fence. The id of a reader's query is a plain timestamp.
const QUERY_FLAG: u64 = 1 << 63;

impl Fence {
    /// Asks for a new fence. The answers to earlier queries do not count.
    fn begin_query(&mut self) {
        self.query = Some((self.query_count + 1, 0));
        self.pending_cores = 0;
    }
}

impl Core {
    /// At the coordinator: announces a new term of shard 0, before this node can serve in it.
    #[inline]
    pub(crate) fn announce_term(&mut self) {
        let Some(first) = self.replication.replicas.get(0) else { return };
        let (term, fence) = (first.group.term(), &mut self.tunnels.fence);
        let (shard_count, version) =
            (self.context.shard_count(), first.group.members().roster.version);
        let known_version = &self.context.shared.cluster_version;
        if known_version.load(Ordering::Relaxed) < version.0 {
            known_version.store(version.0, Ordering::Relaxed);
        }
        if term == self.context.first_shard_term && shard_count == fence.shard_count {
            return;
        }
        // A split starts new logs, whose terms are unrelated to those of the old logs.
        let has_split = std::mem::replace(&mut fence.shard_count, shard_count) != shard_count;
        fence.begin_query();
        if has_split {
            // The same leader goes on, and logs no further bypass.
            let clock = &self.context.shared.messages;
            if clock.unlogged_term() >= self.context.first_shard_term.0.max(1) {
                clock.raise_unlogged_term(term.0);
            }
            self.tell_all_cores(OutcomeMessage::Split);
        }
        self.tell_all_cores(OutcomeMessage::Term(term));
    }

    /// Begins an unfinished fence anew, since a core that has reached it may get other shards.
    pub(crate) fn restart_fence(&mut self) {
        let fence = &mut self.tunnels.fence;
        fence.awaited = None;
        if fence.pending_cores > 0 {
            fence.begin_query();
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
        let Fence { query: Some((_, repeat_ns)), query_count, lost, .. } = &mut tunnels.fence
        else {
            return;
        };
        let Some(first) = replication.replicas.get(0) else { return };
        if first.group.term() != context.first_shard_term
            || replication.leadership.mode() != Mode::Single
        {
            return;
        }
        match (replication.leadership.serving(), first.group.leader()) {
            (Serving::Everything, Some(leader)) if leader.0 == context.node.node => {
                *query_count += 1;
                self.begin_fence(self.tunnels.fence.query_count, None)
            }
            (Serving::AsReplica(_), Some(leader)) if context.now.mono_ns >= *repeat_ns => {
                *repeat_ns = context.now.mono_ns + context.config.group_tick_ns() / 8;
                *query_count += 1;
                lost.retain(|_, tunnel| tunnel.expires_ns > context.now.mono_ns);
                let id = QUERY_FLAG | *query_count;
                let query = match lost.values().map(|tunnel| tunnel.began_ns).max() {
                    Some(began_ns) => encode_fence(
                        id,
                        &LostTunnels { first_ids: lost.keys().copied().collect(), began_ns },
                    ),
                    None => encode(id, &[]),
                };
                replication.links.send(leader, ShardId(0), &query);
            }
            _ => {}
        }
    }

    /// Handles a leader's read point. Returns false if it answers a reader's query.
    pub(crate) fn on_fence_point(&mut self, id: u64, point: &ReadPoint) -> bool {
        let (fence, number) = (&self.tunnels.fence, id ^ QUERY_FLAG);
        if fence.query.is_some_and(|(first, _)| (first..=fence.query_count).contains(&number)) {
            self.begin_fence(number, Some(point.clone()));
        }
        id & QUERY_FLAG != 0
    }

    /// At each core of the leader: closes the tunnels that a fence names. Returns whether none of
    /// their commands can take effect any more.
    pub(crate) fn close_lost_tunnels(&mut self, node: NodeId, lost: &LostTunnels) -> bool {
        let newest = (sender_of(lost.first_ids[0]), lost.began_ns);
        let known = self.tunnels.fenced.entry(node).or_insert(newest);
        if known.0 != newest.0 || known.1 < newest.1 {
            *known = newest;
        }
        let is_lost = |connection: &&Connection| {
            let binding = connection.replies.origin.binding;
            binding.is_some_and(|(first_id, _)| lost.first_ids.binary_search(&first_id).is_ok())
        };
        let tunnels =
            Vec::from_iter(self.clients.connections.iter().filter(is_lost).map(|it| it.id));
        if Fault::FencedTunnelRuns.is_injected() {
            return true;
        }
        tunnels.iter().for_each(|conn| self.close_connection(*conn));
        tunnels.iter().all(|conn| self.clients.connections.get(*conn).is_none())
    }

    fn begin_fence(&mut self, query: u64, point: Option<ReadPoint>) {
        let fence = &mut self.tunnels.fence;
        fence.answered_query = query;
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
            OutcomeMessage::Skipped | OutcomeMessage::Split => {
                let has_skipped = matches!(message, OutcomeMessage::Skipped);
                if has_skipped {
                    self.pubsub.log.on_messages_skipped();
                }
                for tunnel in self.clients.connections.iter_mut().flat_map(|it| &mut it.tunnel) {
                    // After a split, a later term no longer shows that the commands have ended.
                    if let Some(ledger) = &mut tunnel.ledger
                        && (has_skipped || ledger.began_ns.is_none())
                    {
                        ledger.skipped_before = ledger.id_after(tunnel.queue.begun_count());
                    }
                }
            }
            OutcomeMessage::Lost(first_id, began_ns) => {
                let expires_ns = self.context.now.mono_ns + self.context.doubt_ns_max(true);
                let first_query = fence.query_count + 1;
                fence.lost.insert(first_id, LostTunnel { began_ns, first_query, expires_ns });
                if fence.pending_cores == 0 {
                    fence.query.get_or_insert((first_query, 0)).1 = 0;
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
                    let is_named =
                        |_: &u64, it: &mut LostTunnel| it.first_query <= fence.answered_query;
                    let named = fence.lost.extract_if(.., is_named).map(|(id, _)| id).collect();
                    if !fence.lost.is_empty() {
                        fence.begin_query();
                    }
                    self.tell_all_cores(OutcomeMessage::Settled(term, named));
                }
            }
            OutcomeMessage::Settled(of, named) => {
                fence.settled_term = Some(of).filter(|of| *of == term);
                for &id in named.iter() {
                    if let Some((ledger, _)) = self.ledger_of(id).filter(|it| it.0.first_id == id) {
                        ledger.is_fenced = true;
                    }
                }
                self.advance_all_tunnels();
            }
            OutcomeMessage::Fence(..) | OutcomeMessage::Reached(_) => {}
        }
    }

    fn file_outcomes(&mut self, mut batch: &[u8]) {
        while let Some((len, rest)) = batch.split_first_chunk() {
            let contents;
            (contents, batch) = rest.split_at(u32::from_le_bytes(*len) as usize);
            if let Some(outcome) = Outcome::decode(contents)
                && let Some((ledger, answered_count)) = self.ledger_of(outcome.id)
            {
                ledger.add(outcome, ledger.id_after(answered_count));
            }
        }
    }

    /// The ledger with the tag of this id, and the number of commands that its tunnel has answered.
    fn ledger_of(&mut self, id: u64) -> Option<(&mut Ledger, u64)> {
        let client = self.tunnels.client_by_tag.get(&tag_of(id))?;
        let tunnel = self.clients.connections.get_mut(*client)?.tunnel.as_deref_mut()?;
        Some((tunnel.ledger.as_mut()?, tunnel.queue.answered_count()))
    }

    /// Sends the message to the other cores, and handles it on this core immediately.
    fn tell_all_cores(&mut self, message: OutcomeMessage) {
        for core in self.context.other_cores() {
            send(&mut self.context, core, message.clone());
        }
        self.on_outcome_message(message);
    }
}

pub(super) fn send(context: &mut Context, core: u16, message: OutcomeMessage) {
    context.outbox.send(core, Message::Outcomes(Box::new(message)));
}
