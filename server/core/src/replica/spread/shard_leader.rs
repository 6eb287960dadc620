//! The leadership of one shard, on its owning core, in spread mode (one leader per shard).
//!
//! ```text
//! elected ─ the log records spread mode, and is applied → serving
//! serving ─ target nearly caught up → paused ─ all committed, target caught up → transferred
//!                                            └ timeout → serving
//! ```
//!
//! Invariant: a shard is served independently only after its own log has recorded spread mode.

use base::limits::HANDOVER_CLOSE_ENTRIES;
use replication::group::{NodeId, Role};
use replication::ids::ShardId;

use super::LocalShardState;
use super::Spread;
use super::limits::{READY_NS_MAX, READY_PENDING_BYTES_MAX};
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::FOLLOWER_READY;
use crate::mesh::spread::LocalLeadState;
use crate::replica::Replication;
use crate::replica::lead::single_leader::propose_marker;
use crate::replica::lead::transitions::can_be_led;
use crate::replica::leadership::Mode;
use crate::replica::replicas::Replicas;
use crate::replica::shard::{Replica, ReplicaState};
use crate::store::Store;

impl Replication {
    /// Returns the replica to following. Its clients have already been notified.
    pub(crate) fn end_shard_leadership(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: u16,
    ) {
        self.handover.remove_shard(shard);
        let state = std::mem::take(&mut self.spread.local_shards[usize::from(shard)]);
        if let Some(mut report) = state.report.filter(|report| report.index > 0) {
            report.claim.is_over = true;
            self.spread.unsent_reports.push(report);
        }
        self.with_replica(shard, |this, replica| {
            this.stop_serving(context, store, checkpoints, ShardId(shard), replica);
            let mut undecided = replica.group.committed_behind(replica.applied);
            this.handle_committed(context, store, ShardId(shard), replica, &mut undecided);
        });
    }

    /// The next step of a shard whose group was driven. Returns whether there was one.
    pub(crate) fn advance_shard_leadership(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        shard: u16,
    ) -> bool {
        match self.replicas.get(shard) {
            Some(replica) if replica.is_executing() => {
                self.handover.advance_shard_handover(
                    &mut self.replicas,
                    &self.spread,
                    context,
                    store,
                    shard,
                ) | self.update_shard_report(context, store, shard)
            }
            Some(replica) if replica.group.role() == Role::Leader && self.spread.is_configured => {
                self.advance_elected(context, store, shard)
            }
            _ => false,
        }
    }

    /// What a local shard's commands may do now, and until when its lease holds.
    pub(crate) fn local_lead_state(&self, shard: u16) -> (LocalLeadState, u64) {
        let Some(replica) = self.replicas.get(shard) else { return (LocalLeadState::No, 0) };
        if !replica.is_executing() {
            let will_serve = replica.group.role() == Role::Leader && self.spread.is_configured;
            return (if will_serve { LocalLeadState::Holds } else { LocalLeadState::No }, 0);
        }
        let until_ns = replica.group.leased_until_ns();
        let is_paused = self.handover.is_shard_paused(shard) || self.split.is_bound;
        (
            if is_paused || self.spread.lease_check_ns >= until_ns {
                LocalLeadState::Holds
            } else {
                LocalLeadState::Serves
            },
            until_ns,
        )
    }

    /// Takes the next step from winning the election to serving. Returns whether there was one.
    fn advance_elected(&mut self, context: &mut Context, store: &mut Store, shard: u16) -> bool {
        let Some(replica) = self.replicas.get(shard) else { return false };
        let (group, id) = (&replica.group, ShardId(shard));
        let (last, layout) = (group.last(), group.members().roster.layout);
        // A log with a newer layout revision than this node knows may have open transactions.
        let is_layout_known = layout.is_spread() || layout.revision < self.roster().layout.revision;
        if group.handed_out() != last || !group.can_change() || !is_layout_known {
            return false;
        }
        if store.release.point(id) < last {
            store.release.decide_through(id, last);
            self.release_decided(context, store);
            self.replicas.schedule(shard);
            return store.release.point(id) == last;
        }
        let is_applied = matches!(replica.state, ReplicaState::Elected { .. })
            && replica.applied == last
            && store.shards.get(shard.into()).is_some_and(can_be_led);
        let mut made_progress = false;
        if !layout.is_spread() {
            // The marker entry tells followers that no earlier cross-shard transaction is open.
            self.with_replica(shard, |this, replica| {
                let marker = replication::group::payload::encode_marker(last);
                made_progress =
                    replica.group.propose(marker).is_ok() && this.propose_current_roster(replica);
            });
        } else if replica.needs_raise() {
            self.with_replica(shard, |_, replica| {
                made_progress = replica.propose_raise(context, shard)
            });
        } else if is_applied {
            self.spread.local_shards[usize::from(shard)] = LocalShardState::default();
            self.handover.remove_shard(shard);
            self.with_replica(shard, |this, replica| {
                this.begin_serving(context, store, id, replica);
                this.spread.update_report_members(shard, context, replica);
                replica.append_failed = !propose_marker(store, id, replica);
                store.release.note_served(id);
                replica.group.seek_lease(context.lease_now_ns());
                made_progress = !replica.append_failed;
            });
        }
        made_progress
    }

    /// Proposes shard 0's roster (the member list and mode) to a group that is not serving.
    pub(crate) fn propose_current_roster(&self, replica: &mut Replica) -> bool {
        let members = replica.group.members().clone();
        replica.group.step_to(&members.voters, &members.learners, self.roster()).is_ok()
    }

    /// Handles a leader's query whether a follower has the shard loaded, or the response.
    pub(super) fn on_readiness_message(
        &mut self,
        context: &Context,
        from: NodeId,
        shard: ShardId,
        is_response: bool,
    ) {
        let Some(replica) = self.replicas.get(shard.0) else { return };
        let is_loaded = replica.state == ReplicaState::Following
            && !replica.group.is_vacant()
            && replica.pending_bytes <= READY_PENDING_BYTES_MAX;
        if is_response {
            let ready = &mut self.spread.local_shards[usize::from(shard.0)].ready_followers;
            ready.retain(|(node, _)| *node != from);
            ready.push((from, context.now.mono_ns + READY_NS_MAX));
            // Continue the move now: with long ticks, this response would expire before the next.
            self.spread.has_ticked = true;
        } else if is_loaded && self.leadership.mode() == Mode::PerShard && !self.handover.stops() {
            self.links.send(from, shard, &[1, FOLLOWER_READY]);
        }
    }

    /// The other voters of a shard that are connected and may lead.
    pub(crate) fn handover_targets(&self, context: &Context, replica: &Replica) -> Vec<NodeId> {
        let voters = replica.group.members().voters.iter().copied();
        let is_reachable =
            |node: &NodeId| self.links.is_linked(*node) && self.roster().get(*node).is_some();
        let (fit, unfit): (Vec<NodeId>, _) = voters
            .filter(|node| is_reachable(node) && self.is_eligible(context, *node))
            .partition(|node| self.should_lead(context, *node));
        let must_leave = !self.is_eligible(context, NodeId(context.node.node));
        if fit.is_empty() && must_leave { unfit } else { fit }
    }
}

impl Spread {
    /// Whether a member is nearly caught up and has the shard loaded, which can take seconds after
    /// a checkpoint transfer. Queries the member if that is unknown.
    pub(crate) fn poll_follower_ready(
        &mut self,
        links: &mut Links,
        replicas: &Replicas,
        context: &Context,
        shard: u16,
        node: NodeId,
    ) -> bool {
        let is_nearly_caught_up =
            |replica: &Replica| replica.group.is_close(node, HANDOVER_CLOSE_ENTRIES);
        if !replicas.get(shard).is_some_and(is_nearly_caught_up) {
            return false;
        }
        let ready = &mut self.local_shards[usize::from(shard)].ready_followers;
        ready.retain(|(_, until_ns)| context.now.mono_ns < *until_ns);
        let is_ready = ready.iter().any(|(ready, _)| *ready == node);
        if !is_ready {
            links.send(node, ShardId(shard), &[0, FOLLOWER_READY]);
        }
        is_ready
    }
}
