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

use super::Spread;
use super::Tenure;
use super::limits::{READY_NS_MAX, READY_PENDING_BYTES_MAX};
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::READY;
use crate::mesh::spread::LocalLeadState;
use crate::replica::Replication;
use crate::replica::lead::primary::propose_marker;
use crate::replica::leadership::Mode;
use crate::replica::replicas::Replicas;
use crate::replica::shard::{Replica, Standing};
use crate::store::Store;

impl Replication {
    /// Returns the replica to following. Its clients have already been notified.
    pub(crate) fn end_tenure(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: u16,
    ) {
        self.handover.forget_shard(shard);
        let tenure = std::mem::take(&mut self.spread.tenures[usize::from(shard)]);
        if let Some(mut report) = tenure.report.filter(|report| report.index > 0) {
            report.claim.is_over = true;
            self.spread.reports.push(report);
        }
        self.with_replica(shard, |this, replica| {
            this.stop_serving(context, store, checkpoints, ShardId(shard), replica);
            let undecided = replica.group.committed_behind(replica.applied);
            this.take_committed(context, store, ShardId(shard), replica, undecided);
        });
    }

    /// The next step of a shard whose group was driven. Returns whether there was one.
    pub(crate) fn advance_tenure(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        shard: u16,
    ) -> bool {
        match self.replicas.get(shard) {
            Some(replica) if replica.executes() => {
                self.handover.advance_hold(&mut self.replicas, &self.spread, context, store, shard)
                    | self.keep_report(context, store, shard)
            }
            Some(replica) if replica.group.role() == Role::Leader && self.spread.is_wanted => {
                self.advance_elected(context, store, shard)
            }
            _ => false,
        }
    }

    /// What an own shard's commands may do now, and until when its lease holds.
    pub(crate) fn see_here(&self, shard: u16) -> (LocalLeadState, u64) {
        let Some(replica) = self.replicas.get(shard) else { return (LocalLeadState::No, 0) };
        if !replica.executes() {
            let comes = replica.group.role() == Role::Leader && self.spread.is_wanted;
            return (if comes { LocalLeadState::Holds } else { LocalLeadState::No }, 0);
        }
        let until_ns = replica.group.leased_until_ns();
        let is_held = self.handover.holds_shard(shard);
        (
            if is_held || self.spread.checked_ns >= until_ns {
                LocalLeadState::Holds
            } else {
                LocalLeadState::Serves
            },
            until_ns,
        )
    }

    fn advance_elected(&mut self, context: &mut Context, store: &mut Store, shard: u16) -> bool {
        let Some(replica) = self.replicas.get(shard) else { return false };
        let (group, id) = (&replica.group, ShardId(shard));
        let (last, own) = (group.last(), group.members().roster.layout);
        // A log with a newer layout revision than this node knows may have open transactions.
        let is_of_now = own.is_spread() || own.revision < self.roster().layout.revision;
        if group.handed_out() != last || !group.can_change() || !is_of_now {
            return false;
        }
        if store.release.point(id) < last {
            store.release.decide_through(id, last);
            self.release_decided(context, store);
            self.replicas.schedule(shard);
            return store.release.point(id) == last;
        }
        let is_applied = matches!(replica.standing, Standing::Elected { .. })
            && replica.applied == last
            && store.shards.holds(shard.into());
        let mut acted = false;
        if !own.is_spread() {
            // Followers learn from the marker that nothing before it is open.
            self.with_replica(shard, |this, replica| {
                let marker = replication::group::payload::encode_marker(last);
                acted = replica.group.propose(marker).is_ok() && this.renew_roster(replica);
            });
        } else if is_applied {
            self.spread.tenures[usize::from(shard)] = Tenure::default();
            self.handover.forget_shard(shard);
            self.with_replica(shard, |this, replica| {
                this.begin_serving(context, store, id, replica);
                this.spread.keep_members(shard, context, replica);
                replica.refused = !propose_marker(store, id, replica);
                store.release.note_served(id);
                replica.group.seek_lease(context.lease_now_ns());
                acted = !replica.refused;
            });
        }
        acted
    }

    /// Proposes the first shard's roster to a group that does not execute.
    pub(crate) fn renew_roster(&self, replica: &mut Replica) -> bool {
        let members = replica.group.members().clone();
        replica.group.step_to(&members.voters, &members.learners, self.roster()).is_ok()
    }

    /// Handles a leader's query whether a follower has the shard loaded, or the response.
    pub(super) fn on_ready(
        &mut self,
        context: &Context,
        (from, shard): (NodeId, ShardId),
        is_answer: bool,
    ) {
        let Some(replica) = self.replicas.get(shard.0) else { return };
        let has_memory = replica.standing == Standing::Following
            && !replica.group.is_vacant()
            && replica.pending_bytes <= READY_PENDING_BYTES_MAX;
        if is_answer {
            let ready = &mut self.spread.tenures[usize::from(shard.0)].ready;
            ready.retain(|(node, _)| *node != from);
            ready.push((from, context.now.mono_ns + READY_NS_MAX));
            // With a long election timeout the next tick comes too late for it.
            self.spread.has_ticked = true;
        } else if has_memory && self.leadership.mode() == Mode::PerShard && !self.handover.stops() {
            self.links.send(from, shard, &[1, READY]);
        }
    }

    /// The other voters of a shard that are connected and may lead.
    pub(crate) fn successors(&self, context: &Context, replica: &Replica) -> Vec<NodeId> {
        let voters = replica.group.members().voters.iter().copied();
        let is_there =
            |node: &NodeId| self.links.is_linked(*node) && self.roster().get(*node).is_some();
        let (willing, unfit): (Vec<NodeId>, _) = voters
            .filter(|node| is_there(node) && self.is_eligible(context, *node))
            .partition(|node| self.is_willing(context, *node));
        let must_leave = !self.is_eligible(context, NodeId(context.node.node));
        if willing.is_empty() && must_leave { unfit } else { willing }
    }
}

impl Spread {
    /// Whether a member is nearly caught up and has the shard loaded, which can take seconds after
    /// a checkpoint transfer. Queries the member if that is unknown.
    pub(crate) fn is_ready(
        &mut self,
        links: &mut Links,
        replicas: &Replicas,
        context: &Context,
        shard: u16,
        node: NodeId,
    ) -> bool {
        let is_close = |replica: &Replica| replica.group.is_close(node, HANDOVER_CLOSE_ENTRIES);
        if !replicas.get(shard).is_some_and(is_close) {
            return false;
        }
        let ready = &mut self.tenures[usize::from(shard)].ready;
        ready.retain(|(_, until_ns)| context.now.mono_ns < *until_ns);
        let is_ready = ready.iter().any(|(ready, _)| *ready == node);
        if !is_ready {
            links.send(node, ShardId(shard), &[0, READY]);
        }
        is_ready
    }
}
