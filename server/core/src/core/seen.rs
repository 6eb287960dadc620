//! A simulation's view of a core, to compare it with others. Nothing else reads it.

use archive::standby::progress::Progress;
use base::config::cluster::Cluster;
use engine::keyspace::digest::{Digest, digest_of_database};
use replication::group::roster::Roster;
use replication::group::{Members, NodeId, Role};
use replication::ids::{Index, Term};
use replication::link::hello::DirectoryId;
use replication::version::Version;

use super::Core;
use crate::replica::events::history;
use crate::replica::shard::Standing;

/// A replica between two turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    pub role: Role,
    pub term: Term,
    pub committed: Index,
    pub last: Index,
    /// The first entry that is still there for others.
    pub first: Index,
    pub applied: Index,
    pub standing: Standing,
    /// How many times this replica has seen entries voided.
    pub voids: u64,
    /// Size of the entries appended as leader and not yet committed.
    pub uncommitted_bytes: usize,
    /// Size of the entries kept in memory.
    pub kept_bytes: usize,
}

/// Planned hand-overs of a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverSeen {
    /// Successful hand-overs since startup.
    pub done: u64,
    /// A transfer is in progress, and the lease was given up.
    pub is_under_way: bool,
}

/// A look at a core between two turns.
#[derive(Clone, Copy)]
pub struct Inspection<'a>(pub(super) &'a Core);

impl<'a> Inspection<'a> {
    /// The segment of the next log write, if it exists already.
    pub fn log_segment(self) -> Option<u64> {
        self.0.store.log.as_ref()?.current_segment()
    }

    /// Raft messages that arrived for shards without a group.
    pub fn unknown_group_messages(self) -> u64 {
        self.0.context.stats.group_messages_unknown
    }

    /// Whether a standalone server holds its commands to become a node.
    pub fn is_growing(&self) -> bool {
        self.0.replication.handover.is_growing()
    }

    /// The nodes of the cluster, as this core knows them.
    pub fn roster(self) -> &'a Roster {
        self.0.replication.roster()
    }

    pub fn hears(self, node: NodeId) -> bool {
        self.0.replication.links.is_heard(node)
    }

    /// Whether all founders have reported their names.
    pub fn knows_names(self) -> bool {
        self.0.context.system.settings.cluster.is_complete()
    }

    /// The answer to a machine with this directory, once it is a node.
    pub fn welcome(self, directory: DirectoryId) -> Option<Cluster> {
        self.0.replication.welcome(&self.0.context, directory)
    }

    pub fn replica(self, shard: u16) -> Option<Seen> {
        let replica = self.0.replication.replicas.get(shard)?;
        let group = &replica.group;
        Some(Seen {
            role: group.role(),
            term: group.term(),
            committed: group.committed(),
            last: group.last(),
            first: group.first(),
            applied: replica.applied,
            standing: replica.standing,
            voids: replica.voids,
            uncommitted_bytes: group.uncommitted_bytes(),
            kept_bytes: group.kept_bytes(),
        })
    }

    /// Members of a shard's group, as far as this node has heard.
    pub fn members(self, shard: u16) -> Option<&'a Members> {
        self.0.replication.replicas.get(shard).map(|replica| replica.group.members())
    }

    /// A shard at home with changes that no entry will have: there is none after a turn.
    pub fn forgotten_changes(self) -> Option<u16> {
        self.0.store.shards.in_use().map(|held| held.id()).find(|shard| {
            let held = self.0.store.shards.get(usize::from(*shard));
            let changed = held.is_some_and(|held| !held.effects.is_empty());
            let replica = self.0.replication.replicas.get(*shard);
            let appends = replica.is_none_or(|replica| replica.executes() && !replica.refused);
            changed
                && appends
                && self.0.context.is_home((*shard).into())
                && !self.0.store.touched.contains(shard)
        })
    }

    /// Shards of this core whose memory is being read again.
    pub fn rebuilding(self) -> usize {
        self.0.replication.replicas.rebuilding().count()
    }

    /// The version of the cluster that a shard's group has.
    pub fn version(self, shard: u16) -> Option<Version> {
        self.0.replication.replicas.get(shard).map(|replica| replica.group.version())
    }

    /// Keys of this core's shards that have expired, and that were evicted, since the start.
    pub fn keys_gone(self) -> (u64, u64) {
        let stats = self.0.store.shards.held().map(|shard| shard.stats);
        stats.fold((0, 0), |(expired, evicted), stats| {
            (expired + stats.expired, evicted + stats.evicted)
        })
    }

    /// Commands that this core has sent to others.
    pub fn forwarded(self) -> u64 {
        self.0.context.stats.forwarded
    }

    /// Bytes that this core has sent to other nodes.
    pub fn link_bytes(self) -> u64 {
        self.0.context.stats.link_bytes_out
    }

    /// Commands that have run on this core.
    pub fn commands(self) -> u64 {
        self.0.context.stats.commands
    }

    pub fn handover(self) -> HandoverSeen {
        let is_under_way = self.0.replication.handover.awaits_leader();
        HandoverSeen { done: self.0.replication.handover.done_count(), is_under_way }
    }

    /// Checkpoints that came from other nodes since the start.
    pub fn checkpoints_received(self) -> u64 {
        self.0.checkpoints.stats.received
    }

    /// Whether this core's last checkpoint failed.
    pub fn checkpoint_failed(self) -> bool {
        self.0.checkpoints.stats.last_failed
    }

    /// Bytes of entries that were read from the log for other nodes since the start.
    pub fn bytes_from_log(self) -> u64 {
        self.0.replication.catch_up.caught().map(|(_, caught)| caught.log_bytes).sum()
    }

    /// The digest of a shard's first database, and the entry that it is as of; nothing while memory
    /// is ahead of what is committed, or away.
    pub fn memory(self, shard: u16) -> Option<(Index, Digest)> {
        let replica = self.0.replication.replicas.get(shard)?;
        let held =
            self.0.store.shards.get(usize::from(shard)).filter(|_| !replica.group.is_vacant())?;
        let behind = held.open_index() != replica.applied.0 + 1;
        if replica.executes() && (behind || !held.effects.is_empty()) {
            return None;
        }
        Some((replica.applied, digest_of_database(held, 0)))
    }

    /// Whether the balancer, on the coordinator core, is moving this shard.
    pub fn is_moving(self, shard: u16) -> bool {
        self.0.replication.spread.goal_of(shard).is_some()
    }

    /// As NODES EVENTS; `None` before the history begins.
    pub fn events(self) -> Option<String> {
        let context = &self.0.context;
        history::is_kept(context).then(|| history::describe(&context.system.released))
    }

    pub fn serves(self) -> bool {
        self.0.replication.may_edit_system(&self.0.context, &self.0.store)
    }

    pub fn upstream(self, shard: u16) -> Option<Progress> {
        Progress::decode(self.0.store.shards.get(shard.into())?.upstream.as_deref()?)
    }

    pub fn standby(self) -> crate::standby::StandbyFigures {
        self.0.standby.figures(&self.0.context, &self.0.checkpoints.archiving.figures)
    }

    pub fn archive(self) -> String {
        self.0.checkpoints.archiving.figures.info(self.0.context.now.unix_ms)
    }

    /// The count and size of each client's commands that are being proxied to the leader.
    pub fn passed_on(self) -> impl Iterator<Item = (usize, usize)> {
        let tunnels =
            self.0.clients.connections.iter().filter_map(|connection| connection.tunnel.as_ref());
        tunnels.map(|tunnel| (tunnel.queue.len(), tunnel.queue.bytes()))
    }

    /// Describes why or when the core wakes next.
    pub fn wakes(self) -> String {
        let (left, times_ns) = (self.0.work_left(), self.0.wake_times_ns());
        format!("left: {left:?}, at {}: {times_ns:?}", self.0.context.now.mono_ns)
    }
}
