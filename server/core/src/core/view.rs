//! A read-only view of a core between two turns (event loop iterations). Simulators use it to check
//! invariants and compare replicas; STANDBY STATUS also reads it.

use archive::standby::progress::Progress;
use archive::standby::promotion::MemoryUse;
use base::config::Config;
use base::config::cluster::Cluster;
use base::machine::io::ConnId;
use engine::keyspace::Shard;
use replication::group::roster::Roster;
use replication::group::{Members, NodeId, Role};
use replication::ids::{Index, Term};
use replication::link::hello::DirectoryId;
use replication::version::Version;

use super::Core;
use crate::connection::waiting::Waiting;
use crate::metrics::counters::Counter;
use crate::replica::events::history;
use crate::replica::leadership::Mode;
use crate::replica::shard::ReplicaState;
use crate::store::custody::Holder;

/// A replica between two turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    pub role: Role,
    pub term: Term,
    pub committed: Index,
    pub last: Index,
    /// The oldest entry that can still be sent to other replicas.
    pub first: Index,
    pub applied: Index,
    pub standing: ReplicaState,
    /// How many times this replica has seen entries aborted.
    pub voids: u64,
    /// Size of the entries appended as leader and not yet committed.
    pub uncommitted_bytes: usize,
    /// Size of the entries kept in memory.
    pub kept_bytes: usize,
}

/// A core's hand-overs (planned leadership transfers).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverView {
    /// Successful hand-overs since startup.
    pub done: u64,
    /// A transfer is in progress, and the lease was given up.
    pub is_under_way: bool,
}

/// A read-only view of a core between two turns.
#[derive(Clone, Copy)]
pub struct Inspection<'a>(pub(super) &'a Core);

impl<'a> Inspection<'a> {
    /// The segment of the next log write, if it exists already.
    pub fn log_segment(self) -> Option<u64> {
        self.0.store.log.as_ref()?.current_segment()
    }

    /// Raft messages that arrived for shards without a group.
    pub fn unknown_group_messages(self) -> u64 {
        self.0.context.counters.get(Counter::UnknownPeerMessages)
    }

    /// Whether a standalone server has paused commands to become a cluster node.
    pub fn is_growing(&self) -> bool {
        self.0.replication.handover.is_growing()
    }

    pub fn shard_count(&self) -> usize {
        self.0.context.shard_count()
    }

    /// Whether commands are paused for an online split.
    pub fn is_splitting(&self) -> bool {
        self.0.replication.handover.is_splitting()
    }

    /// At core 0: whether a change of the active cores is under way.
    pub fn is_changing_cores(&self) -> bool {
        self.0.replication.reassignment.is_directing
    }

    /// Whether shards that this core owns are on their way from their former owners.
    pub fn awaits_new_shards(&self) -> bool {
        self.0.reassignment.awaits_shards()
    }

    /// How often the active cores have changed since the start.
    pub fn core_changes(&self) -> u64 {
        self.0.context.core_changes()
    }

    /// The core that owns a shard, as this core knows it.
    pub fn owner_of(&self, shard: u16) -> Option<u16> {
        self.0.context.shard_owners().get(usize::from(shard)).copied()
    }

    /// The nodes of the cluster, as this core knows them.
    pub fn roster(self) -> &'a Roster {
        self.0.replication.roster()
    }

    pub fn is_peer_alive(self, node: NodeId) -> bool {
        self.0.replication.links.is_heard(node)
    }

    /// Whether all initial members have reported their names.
    pub fn has_all_node_names(self) -> bool {
        self.0.context.system.settings.cluster.is_complete()
    }

    /// The join response for the machine with this data directory, once it is a member.
    pub fn welcome(self, directory: DirectoryId) -> Option<Cluster> {
        self.0.replication.welcome(&self.0.context, directory)
    }

    pub fn replica(self, shard: u16) -> Option<ReplicaView> {
        let replica = self.0.replication.replicas.get(shard)?;
        let group = &replica.group;
        Some(ReplicaView {
            role: group.role(),
            term: group.term(),
            committed: group.committed(),
            last: group.last(),
            first: group.first(),
            applied: replica.applied,
            standing: replica.state,
            voids: replica.abort_count,
            uncommitted_bytes: group.uncommitted_bytes(),
            kept_bytes: group.kept_bytes(),
        })
    }

    /// The most bytes that one of this core's shards has committed, and not yet applied.
    pub fn backlog_bytes(self) -> usize {
        self.0.replication.replicas.iter().map(|(_, it)| it.pending_bytes).max().unwrap_or(0)
    }

    /// Members of a shard's group, as known to this node.
    pub fn members(self, shard: u16) -> Option<&'a Members> {
        self.0.replication.replicas.get(shard).map(|replica| replica.group.members())
    }

    /// A local shard with changes that no log entry will include. Must be `None` after a turn.
    pub fn forgotten_changes(self) -> Option<u16> {
        self.0.store.shards.in_use().map(|shard_data| shard_data.id()).find(|shard| {
            let shard_data = self.0.store.shards.get(usize::from(*shard));
            let changed = shard_data.is_some_and(|shard_data| !shard_data.effects.is_empty());
            let replica = self.0.replication.replicas.get(*shard);
            let can_append =
                replica.is_none_or(|replica| replica.is_executing() && !replica.append_failed);
            changed
                && can_append
                && self.0.context.owns_shard((*shard).into())
                && !self.0.store.touched.contains(shard)
        })
    }

    /// The shards in this core's store, and those that it keeps for trips and jobs that exist.
    pub fn held_shards(self) -> impl Iterator<Item = u16> {
        let Core { store, jobs, .. } = self.0;
        let exists = |holder| match holder {
            Holder::Job(trip) => jobs.jobs.iter().any(|job| job.trip() == Some(trip)),
            Holder::NextTurn | Holder::Round => true,
        };
        store.shards.held().chain(store.custody.shards(exists)).map(|shard| shard.id())
    }

    /// A shard's data, unless it is on loan or unloaded.
    pub fn shard(self, shard: u16) -> Option<&'a Shard> {
        self.0.store.shards.get(shard.into())
    }

    /// The shards of this core that must have a holder: all except the unloaded ones.
    pub fn loaded_shards(self) -> impl Iterator<Item = u16> {
        let Core { context, store, replication, .. } = self.0;
        let is_loaded =
            |it: &u16| store.custody.is_lent(*it) || !replication.replicas.is_unloaded(*it);
        context.local_shards().filter(is_loaded)
    }

    /// The number of this core's shards that are being reloaded from disk.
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

    /// Whether this core follows a single leader, and a number that grows with each change of that,
    /// and with each read that it has answered without a read point although it needed one.
    pub fn read_order(self) -> (bool, u64) {
        let leadership = &self.0.replication.leadership;
        let changes =
            u64::from(leadership.epoch().0) + self.0.context.counters.get(Counter::UnorderedReads);
        (leadership.needs_read_alignment(), changes)
    }

    /// The clients that this core has disconnected in doubt: for the cluster's version, a command
    /// outside the log, a large reply, skipped entries, the lack of a new leader, and a lost reply.
    pub fn doubt_disconnects(self) -> [u64; 6] {
        self.0.context.counters.doubt_disconnects()
    }

    /// Whether this node knows of a message that has bypassed the log.
    pub fn knows_unlogged_message(self) -> bool {
        self.0.context.shared.messages.unlogged_term() > 0
    }

    /// Whether a client of this core waits for its user's `maxrate`.
    pub fn delays_for_rate(self) -> bool {
        self.0.clients.connections.iter().any(|it| matches!(it.waiting, Waiting::Rate { .. }))
    }

    /// Commands that this core has sent to others.
    pub fn forwarded(self) -> u64 {
        self.0.context.counters.get(Counter::Forwarded)
    }

    /// Bytes that this core has sent to other nodes.
    pub fn link_bytes(self) -> u64 {
        self.0.context.counters.get(Counter::LinkBytesOut)
    }

    /// Commands that have run on this core.
    pub fn commands(self) -> u64 {
        self.0.context.counters.get(Counter::Commands)
    }

    pub fn handover(self) -> HandoverView {
        let is_under_way = self.0.replication.handover.awaits_leader();
        HandoverView { done: self.0.replication.handover.done_count(), is_under_way }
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

    /// The applied index of a shard, and its data. `None` while the shard has uncommitted changes
    /// or is lent out.
    pub fn memory(self, shard: u16) -> Option<(Index, &'a Shard)> {
        let replica = self.0.replication.replicas.get(shard)?;
        let shard_data =
            self.0.store.shards.get(usize::from(shard)).filter(|_| !replica.group.is_vacant())?;
        let has_unapplied = shard_data.open_index() != replica.applied.0 + 1;
        if replica.is_executing() && (has_unapplied || !shard_data.effects.is_empty()) {
            return None;
        }
        Some((replica.applied, shard_data))
    }

    /// Whether the balancer, on the coordinator core, is moving this shard.
    pub fn is_moving(self, shard: u16) -> bool {
        self.0.replication.spread.goal_of(shard).is_some()
    }

    /// The address of a peer, as the coordinator has told it to this core.
    pub fn address_of(self, node: NodeId) -> Option<std::net::SocketAddr> {
        self.0.replication.membership.peer_address(node)
    }

    /// As NODES EVENTS; `None` before the history begins.
    pub fn events(self) -> Option<String> {
        let context = &self.0.context;
        history::is_enabled(context).then(|| history::describe(&context.system.released))
    }

    /// The revision of this core's users, and whether it lacks a lease on them.
    pub fn users_revision(self) -> (u64, bool) {
        let context = &self.0.context;
        (context.system.released.revision(), self.0.replication.lacks_system_lease(context))
    }

    /// The newest revision of the users whose change this core may acknowledge.
    pub fn confirmed_revision(self) -> u64 {
        self.0.context.system.currency.confirmed
    }

    pub fn may_edit_system(self) -> bool {
        self.0.replication.may_edit_system(&self.0.context, &self.0.store)
    }

    pub fn standby_progress(self, shard: u16) -> Option<Progress> {
        Progress::decode(self.0.store.shards.get(shard.into())?.upstream.as_deref()?)
    }

    /// The revision of the database's role, if that role lets this core take writes.
    pub fn writing_role(self) -> Option<u64> {
        let context = &self.0.context;
        (!context.pause.is_read_only()).then_some(context.system.role.revision)
    }

    /// The revision of the database's role, if this core would apply a standby's batches to any
    /// spread shard that it is given.
    pub fn following_role(self) -> Option<u64> {
        let Core { context, replication, .. } = self.0;
        let follows = context.system.role.standby().is_some()
            && self.has_spread_leaders()
            && replication.has_current_role(context);
        follows.then_some(context.system.role.revision)
    }

    pub fn standby_stats(self) -> crate::standby::StandbyStats {
        self.0.standby.stats(&self.0.context, &self.0.checkpoints.archiving.figures)
    }

    /// The settings in effect.
    pub fn config(self) -> &'a Config {
        &self.0.context.config
    }

    pub fn memory_use(self) -> MemoryUse {
        MemoryUse::new(self.0.memory.account.used_bytes(), self.config().maxmemory_bytes)
    }

    /// The archive's INFO fields.
    pub fn archive(self) -> String {
        self.0.checkpoints.archiving.figures.info(self.0.context.now.unix_ms)
    }

    /// The count and size of each client's commands that are being proxied to the leader.
    pub fn passed_on(self) -> impl Iterator<Item = (usize, usize)> {
        let tunnels =
            self.0.clients.connections.iter().filter_map(|connection| connection.tunnel.as_ref());
        tunnels.map(|tunnel| (tunnel.queue.len(), tunnel.queue.bytes()))
    }

    /// The clients whose finished replies stay here although they could be sent, each with the
    /// bytes that it has received and sent. Replies that wait for a lease are still due to be sent.
    pub fn kept_replies(self) -> impl Iterator<Item = (ConnId, u64, u64)> {
        let connections = self.0.clients.connections.iter();
        connections
            .filter(|it| it.replies.has_ready() && !it.replies.is_sending())
            .filter(|it| !it.dirty && !it.sync.is_running)
            .map(|it| (it.id, it.bytes_in, it.bytes_out))
    }

    /// The clients whose commands wait for the end of this core's deposition.
    pub fn frozen_clients(self) -> impl Iterator<Item = ConnId> {
        self.0.deposition.iter().flat_map(|it| it.frozen_clients())
    }

    /// Whether this core routes commands to a leader for each shard.
    pub fn has_spread_leaders(self) -> bool {
        self.0.replication.leadership.mode() == Mode::PerShard
    }

    /// Describes why or when the core wakes next.
    pub fn wakes(self) -> String {
        let (pending_work, mut times_ns) = (self.0.pending_work(), Vec::new());
        self.0.for_each_timer(|at_ns| times_ns.push(at_ns));
        format!("left: {pending_work:?}, at {}: {times_ns:?}", self.0.context.now.mono_ns)
    }
}
