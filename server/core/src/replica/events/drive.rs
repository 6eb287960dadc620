//! Sends this node's events to the leader. On the leader, observes the cluster and stores events.

use std::collections::BTreeMap;

use engine::system::SYSTEM_SHARD;
use replication::group::NodeId;
use replication::group::roster::Duty;
use replication::ids::ShardId;
use replication::version::Version;

use super::EventRecorder;
use super::history::{self, Draft};
use super::state::{ArchiveState, ClusterState, Member};
use crate::context::Context;
use crate::mesh::kinds::EVENTS;
use crate::metrics::archive::ArchiveFigures;
use crate::replica::Replication;
use crate::store::Store;

/// Each write sends the system records to all cores, so events are written in batches.
const PERIOD_NS: u64 = 1_000_000_000;

impl Replication {
    pub(crate) fn drive_events(
        &mut self,
        context: &Context,
        store: &mut Store,
        archive: &ArchiveFigures,
    ) {
        if !history::is_kept(context) {
            return;
        }
        self.send_events(context);
        if !self.may_record(context, store) {
            self.events.observed = None;
            self.events.received.clear();
            return self.events.silent.clear();
        }
        if context.now.mono_ns >= self.events.next_observation_ns {
            self.events.next_observation_ns = context.now.mono_ns + PERIOD_NS;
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
        let Some(held) = store.shards.get_mut(SYSTEM_SHARD.into()) else { return };
        let Some(observed) = self.events.observed.take() else { return };
        let mut draft = Draft::open(held.system.records());
        draft.add_changes(context, observed);
        for (node, batch) in std::mem::take(&mut self.events.received) {
            draft.add_batch(node.0, batch);
        }
        draft.store(context, held);
        store.touch_changed(context, &[SYSTEM_SHARD]);
    }

    fn send_events(&mut self, context: &Context) {
        let EventRecorder { own, next_send_ns, received, .. } = &mut self.events;
        if own.events.is_empty() || context.now.mono_ns < *next_send_ns {
            return;
        }
        *next_send_ns = context.now.mono_ns + PERIOD_NS / 4;
        own.started_us = context.config.started.unix_us;
        Draft::open(&context.system.released).remove_recorded(context.node.node, own);
        match self.leadership.leader(context).filter(|_| !own.events.is_empty()) {
            Some(leader) if leader.0 == context.node.node => {
                _ = received.insert(leader, own.clone())
            }
            Some(leader) => {
                let mut bytes = serde_json::to_vec(own).expect("a batch has no maps");
                bytes.push(EVENTS);
                self.links.send(leader, ShardId(SYSTEM_SHARD), &bytes);
            }
            None => {}
        }
    }

    /// An entry that cannot commit would make a deposed leader reload the shard. So a leader that
    /// is losing its majority records nothing.
    fn may_record(&self, context: &Context, store: &Store) -> bool {
        let Some(first) = self.replicas.get(SYSTEM_SHARD).filter(|it| it.executes()) else {
            return false;
        };
        let voters = &first.group.members().voters;
        let is_heard = |node: &&NodeId| node.0 == context.node.node || self.links.is_heard(**node);
        first.group.version() >= Version::SETTINGS
            && self.may_edit_system(context, store)
            && store.refuse_entries().is_none()
            && voters.iter().filter(is_heard).count() > voters.len() / 2
    }

    fn observe(&mut self, context: &Context, archive: &ArchiveFigures) -> Option<ClusterState> {
        let group = &self.replicas.get(SYSTEM_SHARD)?.group;
        let (members, were_silent) = (group.members(), std::mem::take(&mut self.events.silent));
        let mut nodes = BTreeMap::new();
        for known in &members.roster.nodes {
            let is_heard = known.node.0 == context.node.node || self.links.is_heard(known.node);
            self.events.silent.extend((!is_heard).then_some(known.node));
            let duty = match known.duty {
                Duty::Full => "undrained",
                Duty::Drained => "drained",
                Duty::Leaving => "leaving",
            };
            let member = Member {
                address: known.address.to_string(),
                is_voter: members.voters.contains(&known.node),
                duty: duty.into(),
                is_up: (is_heard || were_silent.contains(&known.node)).then_some(is_heard),
            };
            nodes.insert(known.node.0, member);
        }
        let spread = (1..context.shard_count() as u16).filter(|_| self.is_spread());
        let leader_of = |shard| Some((shard, self.spread.lead(shard).claim?.node.0));
        Some(ClusterState {
            id: format!("{:x}", context.public_id()),
            leader: (context.node.node, group.term().0),
            is_spread: self.is_spread(),
            shard_leaders: spread.filter_map(leader_of).collect(),
            shard_count: context.shard_count(),
            version: members.roster.version.0,
            nodes,
            archive: ArchiveState::of(archive),
        })
    }
}
