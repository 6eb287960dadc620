//! Sends this node's events to the leader. On the leader, observes the cluster and stores events.

use std::collections::BTreeMap;

use engine::system::SYSTEM_SHARD;
use replication::group::NodeId;
use replication::group::roster::Duty;
use replication::ids::ShardId;

use super::EventRecorder;
use super::history::{self, HistoryUpdate};
use super::state::{ArchiveState, ClusterState, FULL_DUTY, Member, READ_REPLICA_DUTY};
use crate::context::Context;
use crate::mesh::events::EventKind;
use crate::mesh::kinds::EVENTS;
use crate::metrics::archive::ArchiveStats;
use crate::replica::Replication;
use crate::store::Store;

/// Each write sends the system records to all cores, so events are written in batches.
const OBSERVE_INTERVAL_NS: u64 = 1_000_000_000;
/// Longer than an ordinary failover, which has its own event.
const OUTAGE_NS_MIN: u64 = 5_000_000_000;

impl Replication {
    pub(crate) fn drive_events(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        archive: &ArchiveStats,
    ) {
        if !history::is_enabled(context) {
            return;
        }
        self.record_outage(context);
        self.send_events(context);
        if !self.may_record(context, store) {
            self.events.observed = None;
            self.events.received.clear();
            return self.events.unresponsive.clear();
        }
        if context.now.mono_ns >= self.events.next_observation_ns {
            self.events.next_observation_ns = context.now.mono_ns + OBSERVE_INTERVAL_NS;
            self.events.observed = self.observe(context, archive);
        }
        self.store_events(context, store);
    }

    /// Writes the pending events, if this core holds shard 0.
    #[cold]
    pub(crate) fn store_events(&mut self, context: &Context, store: &mut Store) {
        if !self.events.is_pending() || !self.may_record(context, store) {
            return;
        }
        let Some(shard) = store.shards.get_mut(SYSTEM_SHARD.into()) else { return };
        let Some(observed) = self.events.observed.take() else { return };
        let mut draft = HistoryUpdate::open(shard.system.records());
        draft.add_changes(context, observed);
        for (node, batch) in std::mem::take(&mut self.events.received) {
            draft.add_batch(node.0, batch);
        }
        draft.store(context, shard);
        store.touch_changed(context, &[SYSTEM_SHARD]);
    }

    /// Nothing can be stored without a leader, so an outage is recorded at its end.
    fn record_outage(&mut self, context: &mut Context) {
        let (now_ns, since_ns) = (context.now.mono_ns, &mut self.events.leaderless_since_ns);
        if self.leadership.leader(context).is_none() {
            since_ns.get_or_insert(now_ns);
        } else if let Some(since_ns) = since_ns.take()
            && now_ns >= since_ns + OUTAGE_NS_MIN
        {
            let action =
                format!("had no leader for {} s", now_ns.saturating_sub(since_ns) / 1_000_000_000);
            self.events.record(context, EventKind::Leader, &action);
        }
    }

    /// Call in each turn.
    #[inline]
    pub(crate) fn send_urgent_events(&mut self, context: &Context) {
        if std::mem::take(&mut self.events.is_send_urgent) {
            self.events.next_send_ns = 0;
            self.send_events(context);
        }
    }

    fn send_events(&mut self, context: &Context) {
        let EventRecorder { local_pending: pending, next_send_ns, received, .. } = &mut self.events;
        if pending.events.is_empty() || context.now.mono_ns < *next_send_ns {
            return;
        }
        *next_send_ns = context.now.mono_ns + OBSERVE_INTERVAL_NS / 4;
        pending.started_us = context.started.unix_us;
        HistoryUpdate::open(&context.system.released).remove_recorded(context.node.node, pending);
        match self.leadership.leader(context).filter(|_| !pending.events.is_empty()) {
            Some(leader) if leader.0 == context.node.node => {
                _ = received.insert(leader, pending.clone())
            }
            Some(leader) => {
                let mut bytes = serde_json::to_vec(pending).expect("a batch has no maps");
                bytes.push(EVENTS);
                self.links.send(leader, ShardId(SYSTEM_SHARD), &bytes);
            }
            None => {}
        }
    }

    /// An entry that cannot commit would make a deposed leader reload the shard. So a leader that
    /// is losing its majority records nothing.
    fn may_record(&self, context: &Context, store: &Store) -> bool {
        let Some(system_replica) = self.replicas.get(SYSTEM_SHARD).filter(|it| it.is_executing())
        else {
            return false;
        };
        let voters = &system_replica.group.members().voters;
        let is_responsive =
            |node: &&NodeId| node.0 == context.node.node || self.links.is_heard(**node);
        self.may_edit_system(context, store)
            && store.log_full_error().is_none()
            && voters.iter().filter(is_responsive).count() > voters.len() / 2
    }

    fn observe(&mut self, context: &Context, archive: &ArchiveStats) -> Option<ClusterState> {
        let group = &self.replicas.get(SYSTEM_SHARD)?.group;
        let members = group.members();
        let were_unresponsive = std::mem::take(&mut self.events.unresponsive);
        let mut nodes = BTreeMap::new();
        for entry in &members.roster.nodes {
            let is_responsive =
                entry.node.0 == context.node.node || self.links.is_heard(entry.node);
            self.events.unresponsive.extend((!is_responsive).then_some(entry.node));
            let duty = match entry.duty {
                Duty::Full => FULL_DUTY,
                Duty::Drained => "drained",
                Duty::Leaving => "leaving",
                Duty::ReadReplica => READ_REPLICA_DUTY,
            };
            let member = Member {
                address: entry.address.to_string(),
                is_voter: members.voters.contains(&entry.node),
                duty: duty.into(),
                is_up: (is_responsive || were_unresponsive.contains(&entry.node))
                    .then_some(is_responsive),
            };
            nodes.insert(entry.node.0, member);
        }
        let other_shards = (1..context.shard_count() as u16).filter(|_| self.is_spread());
        let leader_of = |shard| Some((shard, self.spread.leadership(shard).claim?.node.0));
        Some(ClusterState {
            id: format!("{:x}", context.public_id()),
            leader: (context.node.node, group.term().0),
            is_spread: self.is_spread(),
            shard_leaders: other_shards.filter_map(leader_of).collect(),
            shard_count: context.shard_count(),
            version: members.roster.version.0,
            nodes,
            archive: ArchiveState::from_stats(archive),
        })
    }
}
