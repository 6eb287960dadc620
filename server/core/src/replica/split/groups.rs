//! Brings a core's Raft groups to the point of a split, and replaces them by those of the new
//! shards. A leader goes on serving, in the same epoch and with the same lease.

use base::limits::GROUP_EARLY_REPORTS_MAX;
use base::machine::online_split::OnlineSplit;
use faults::Fault;
use replication::group::{GroupStart, NodeId, Vote};
use replication::ids::{Index, ShardId, Term};

use crate::context::Context;
use crate::mesh::split::{Goal, Parent};
use crate::replica::Replication;
use crate::replica::lead::handover::is_fully_decided;
use crate::replica::lead::single_leader::propose_marker;
use crate::replica::replicas::Replicas;
use crate::replica::shard::{Replica, ReplicaState};
use crate::store::Store;

impl Replication {
    /// Whether a local shard's log is at the goal of a pause.
    pub(crate) fn is_at_goal(
        &self,
        context: &Context,
        store: &Store,
        shard: u16,
        goal: &Goal,
    ) -> bool {
        let (id, node) = (ShardId(shard), context.node.node);
        if self.replicas.is_executing(shard) && store.has_unreleased_changes(id) {
            return false;
        }
        let Some(replica) = self.replicas.get(shard) else { return true };
        let (group, members) = (&replica.group, replica.group.members());
        let (Goal::Reached(split) | Goal::Switchable(split)) = goal else {
            return !replica.is_executing()
                || is_fully_decided(store, shard, replica)
                    && !store.release.lacks_marker(id)
                    && members.joining().next().is_none()
                    && (group.progress().all(|(_, matched)| matched == group.last())
                        || Fault::SplitLogUnchecked.is_injected());
        };
        let (leader, _) = &split.groups[usize::from(shard)];
        let last = Index(split.point.parents[usize::from(shard)].0);
        match goal {
            _ if !replica.transfers.is_empty() || replica.is_executing() && *leader != node => {
                false
            }
            _ if split.is_vacant_at(shard.into(), node) => {
                members.is_vacant || group.last() == Index(0)
            }
            _ if Fault::SplitLogUnchecked.is_injected() => true,
            Goal::Reached(_) => {
                (group.last(), replica.applied) == (last, last)
                    && replica.unsynced_writes.is_empty()
            }
            _ => replica.applied >= last,
        }
    }

    /// Starts the groups of the new shards. `context` and `store` already have their number.
    pub(crate) fn start_child_groups(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        split: &OnlineSplit,
        parents: &[Parent],
    ) {
        let lease_of = |child| {
            Some(&parents[split.parent_of(child)])
                .filter(|it| it.end.is_some())
                .map(|it| it.leased_until_ns)
        };
        self.links.set_shard_count(split.point.shards);
        self.spread.split(split, self.leadership.routes_by_slot(), lease_of);
        let (Some(cluster), Some(log)) = (&context.config.cluster, &mut store.log) else { return };
        let (node, index) = (NodeId(context.node.node), Index(split.point.index));
        log.keep_votes_of(|_| false);
        let start = |child| {
            let vote = Vote {
                term: Term(split.term),
                voted_for: Some(NodeId(split.groups[split.parent_of(child)].0)),
            };
            log.append_vote(ShardId(child), vote);
            let (base, lost) = (split.base_of(child, node.0), cluster.lost.clone());
            (
                child,
                GroupStart {
                    base,
                    applied: index,
                    committed: index,
                    vote,
                    lost,
                    ..GroupStart::default()
                },
            )
        };
        let groups = context.local_shards().map(start).collect();
        let counts = (split.point.shards, context.config.cores);
        self.replicas = Replicas::new(
            node,
            counts,
            groups,
            context.config.group_tick_ns(),
            context.rng.next_u64(),
        )
        .expect("the new groups have valid members");
        self.set_mode(self.leadership.mode());
        if !self.leadership.is_single_leader() {
            store.release.limit_early(GROUP_EARLY_REPORTS_MAX);
        }
        self.leadership.forget_ready_reports();
        self.catch_up.forget_readers();
        self.handover.forget_shards();
        let membership = &mut self.membership;
        membership.view.roster = split.base_of(0, node.0).members.without(&cluster.lost).roster;
        membership.plan = None;
        membership.is_view_broadcast = false;
        membership.plan_progress.fill(None);
        self.for_each_replica(|this, shard, replica| {
            let leader = NodeId(split.groups[split.parent_of(shard.0)].0);
            replica.dependencies.clear();
            replica.group.set_reluctant(this.membership.delays_campaign);
            match lease_of(shard.0) {
                Some(until_ns) => this.lead_child(store, shard, replica, until_ns),
                None if leader == node || replica.group.is_vacant() => {}
                None => replica.group.inherit_leader(leader),
            }
        });
    }

    fn lead_child(
        &mut self,
        store: &mut Store,
        shard: ShardId,
        replica: &mut Replica,
        leased_until_ns: u64,
    ) {
        replica.group.inherit_leadership(leased_until_ns);
        if self.is_spread() || self.leadership.is_single_leader() {
            replica.enter(ReplicaState::Serving { term: replica.group.term() });
            self.replicas.set_executing(shard.0, true);
            replica.append_failed = !propose_marker(store, shard, replica);
        }
    }
}
