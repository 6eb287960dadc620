//! A core's replicas, and the schedule of those with pending work. Most turns (event loop passes)
//! touch few shards, and scanning all would dominate the cost of an idle cluster.

use std::cell::Cell;
use std::collections::VecDeque;

use base::limits::{
    GROUP_ELECTION_TICKS, GROUP_HEARTBEAT_TICKS, GROUP_MESSAGE_BYTES_MAX,
    GROUP_MESSAGES_IN_FLIGHT_MAX,
};
use engine::keyspace::ShardBits;
use replication::group::{Group, GroupConfig, GroupError, GroupStart, NodeId, Role, Work};

use super::apply_budget::ApplyBudget;
use super::clock::Clock;
use super::commit_notices::CommitNotices;
use super::dependencies::Dependencies;
use super::leadership::Mode;
use super::shard::{Replica, ReplicaState};

#[derive(Default)]
pub struct Replicas {
    /// No entry is applied until tiering has freed memory.
    pub(crate) awaits_offload: bool,
    /// A checkpoint has replaced entries that were not applied, and the tunnels have yet to hear.
    pub(crate) has_skipped_entries: bool,
    /// The node is in a cluster, even if this core has no shard.
    is_grouped: bool,
    pub(super) core_count: usize,
    /// With a leader per shard: the shards driven since `Core` last took this list.
    driven: Vec<u16>,
    /// `None` for the shards of other cores.
    pub(super) by_shard: Vec<Option<Box<Replica>>>,
    /// Replicas that may have changed since they were driven, or that wait for an external event.
    pub(super) scheduled: ShardBits,
    /// Replicas that are not dormant; a superset of `scheduled`.
    pub(super) awake: ShardBits,
    pub(super) clock: Clock,
    pub(super) commit_notices: CommitNotices,
    /// Replicas with log writes not yet known to be durable.
    pub(super) writing: ShardBits,
    /// By shard: whether memory is ahead of what is committed. Kept beside the replicas, each of
    /// which is taken out while its group is driven.
    executing: Vec<bool>,
    /// The buffers that all groups' output passes through.
    pub(super) spare_work: Option<Box<Work>>,
    /// Cached summary, cleared whenever a replica may have changed.
    summary: Cell<Option<ReplicaSummary>>,
    pub(super) apply_budget: ApplyBudget,
    /// Shards whose next entry is large, and how many such entries threads apply now.
    pub(super) large_entry_shards: Vec<u16>,
    large_entries_in_flight: usize,
    /// Shards whose memory was thrown away in this turn.
    pub(super) discarded: Vec<u16>,
    /// The leader has tried to replace a shard since the read point was last checked.
    pub(super) was_offered_checkpoint: bool,
}

/// A summary of all replicas of a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaSummary {
    /// All replicas lead and execute commands.
    pub all_serving: bool,
    /// At least one replica can no longer serve.
    pub any_deposed: bool,
    /// When the first of the leases ends; zero where one is missing.
    pub leased_until_ns: u64,
    /// The most bytes that a leader has appended and not committed.
    pub uncommitted_bytes: usize,
}

impl Replicas {
    pub fn new(
        node: NodeId,
        (shard_count, cores): (usize, usize),
        groups: Vec<(u16, GroupStart)>,
        tick_ns: u64,
        seed: u64,
    ) -> Result<Replicas, GroupError> {
        let mut by_shard: Vec<Option<Box<Replica>>> = Vec::new();
        by_shard.resize_with(shard_count, || None);
        for (shard, start) in groups {
            let applied = start.applied;
            let campaign_delay_ticks = if shard == 0 { 0 } else { GROUP_ELECTION_TICKS };
            let config =
                GroupConfig { tick_ns, patience_ticks: campaign_delay_ticks, ..BASE_GROUP_CONFIG };
            let group = Group::new(node, config, start, seed ^ u64::from(shard) << 32)?;
            by_shard[usize::from(shard)] = Some(Box::new(Replica {
                group,
                state: ReplicaState::Following,
                unsynced_writes: VecDeque::new(),
                applied,
                first_in_log: replication::ids::Index(0),
                applied_ns: 0,
                loaded_through: replication::ids::Index(0),
                pending: VecDeque::new(),
                pending_bytes: 0,
                limit: super::shard::ApplyLimit::NONE,
                retention: Default::default(),
                dependencies: Dependencies::recovered(applied),
                append_failed: false,
                last_proposed: replication::ids::Index(0),
                long_entry: (replication::ids::Index(0), 0),
                doubt: None,
                aside: None,
                offered_checkpoint: None,
                checkpoint_needed_ns: None,
                transfers: Vec::new(),
                log_pins: Vec::new(),
                abort_count: 0,
                lag: Default::default(),
            }));
        }
        let mut clock = Clock::new(shard_count, tick_ns);
        let mut awake = ShardBits::new(shard_count);
        for shard in (0..shard_count).filter(|shard| by_shard[*shard].is_some()) {
            clock.set_due(shard, 0);
            awake.set(shard as u16, true);
        }
        Ok(Replicas {
            is_grouped: true,
            by_shard,
            scheduled: ShardBits::full(shard_count),
            awake,
            clock,
            commit_notices: CommitNotices::new(shard_count),
            writing: ShardBits::new(shard_count),
            executing: vec![false; shard_count],
            core_count: cores,
            ..Replicas::default()
        })
    }

    pub(crate) fn end_surveys(&mut self) {
        self.by_shard.iter_mut().flatten().for_each(|replica| replica.group.end_survey());
    }

    pub(crate) fn prolong_surveys(&mut self, node: replication::group::NodeId) {
        self.by_shard.iter_mut().flatten().for_each(|replica| replica.group.prolong_survey(node));
    }

    /// Whether no other node votes in the groups of this core.
    pub(crate) fn are_only_copies(&self) -> bool {
        self.iter().all(|(_, replica)| replica.group.members().voters.len() == 1)
    }

    /// For replicas that were read from the disk, which may have lost entries.
    pub(crate) fn with_surveys(mut self) -> Replicas {
        self.by_shard.iter_mut().flatten().for_each(|replica| replica.group.begin_survey());
        self
    }

    /// Whether the shards have replicas on other nodes.
    #[inline]
    pub fn is_grouped(&self) -> bool {
        self.is_grouped
    }

    /// Whether the shard executes commands here, so that its memory may be ahead of the commit.
    pub(crate) fn is_executing(&self, shard: u16) -> bool {
        self.executing.get(usize::from(shard)).is_none_or(|executing| *executing)
    }

    /// Drives a shard's group in this turn, if it has one.
    pub(crate) fn wake(&mut self, shard: u16) {
        self.get_mut(shard);
    }

    pub(crate) fn set_executing(&mut self, shard: u16, executing: bool) {
        self.executing[usize::from(shard)] = executing;
        self.schedule(shard);
    }

    pub fn get(&self, shard: u16) -> Option<&Replica> {
        self.by_shard.get(usize::from(shard))?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, shard: u16) -> Option<&mut Replica> {
        if usize::from(shard) < self.by_shard.len() {
            self.schedule(shard);
        }
        let replica = self.by_shard.get_mut(usize::from(shard))?.as_deref_mut()?;
        replica.group.pass(self.clock.take_pending_ticks(usize::from(shard)));
        Some(replica)
    }

    /// Takes a replica out, to be put back at once.
    pub(crate) fn take(&mut self, shard: u16) -> Option<Box<Replica>> {
        self.summary.set(None);
        self.take_and_tick(usize::from(shard))
    }

    /// Takes a replica out and applies its skipped ticks, without clearing the cached summary.
    pub(super) fn take_and_tick(&mut self, shard: usize) -> Option<Box<Replica>> {
        let mut replica = self.by_shard.get_mut(shard)?.take()?;
        replica.group.pass(self.clock.take_pending_ticks(shard));
        Some(replica)
    }

    pub(crate) fn put(&mut self, shard: u16, replica: Box<Replica>) {
        self.by_shard[usize::from(shard)] = Some(replica);
        self.schedule(shard);
    }

    /// Takes a replica out for good, since its shard passes to another core.
    pub(super) fn remove(&mut self, shard: u16) -> Option<Box<Replica>> {
        let replica = self.take(shard)?;
        for bits in [&mut self.scheduled, &mut self.awake, &mut self.writing] {
            bits.set(shard, false);
        }
        self.executing[usize::from(shard)] = false;
        self.commit_notices.set_unsent(shard, false, 0);
        Some(replica)
    }

    /// Adds the replica of a shard that another core had.
    pub(super) fn insert(&mut self, shard: u16, replica: Box<Replica>, last_tick_ns: u64) {
        self.clock.add_shard(shard.into(), last_tick_ns);
        self.executing[usize::from(shard)] = replica.is_executing();
        self.writing.set(shard, !replica.unsynced_writes.is_empty());
        self.put(shard, replica);
    }

    /// As [`Replicas::take`], to drive its group.
    pub(crate) fn take_scheduled(&mut self, shard: u16) -> Option<Box<Replica>> {
        self.scheduled.set(shard, false);
        self.take(shard)
    }

    /// Puts back a driven replica, which may skip the next `ticks` ticks.
    pub(crate) fn put_driven(&mut self, shard: u16, replica: Box<Replica>, ticks: u64, mode: Mode) {
        let is_per_shard = mode == Mode::PerShard;
        self.driven.extend(is_per_shard.then_some(shard));
        let is_scheduled = self.scheduled.has(shard) || replica.is_waiting();
        self.scheduled.set(shard, is_scheduled);
        self.awake.set(shard, is_scheduled || !is_per_shard || !replica.is_dormant());
        let shard = usize::from(shard);
        self.clock.set_due(shard, ticks);
        self.by_shard[shard] = Some(replica);
        self.summary.set(None);
    }

    pub fn iter(&self) -> impl Iterator<Item = (u16, &Replica)> {
        let numbered = self.by_shard.iter().enumerate();
        numbered.filter_map(|(shard, replica)| Some((shard as u16, replica.as_deref()?)))
    }

    /// Skips dormant replicas, the majority in a large cluster. Use this in per-turn code.
    pub(crate) fn iter_awake(&self) -> impl Iterator<Item = (u16, &Replica)> {
        self.awake.iter().filter_map(|shard| Some((shard, self.get(shard)?)))
    }

    /// Counts the ticks that have passed since the last turn.
    pub(crate) fn count_ticks(&mut self, now_ns: u64) {
        self.clock.count_elapsed(now_ns);
    }

    /// When the next tick or commit notice is due.
    pub(crate) fn next_wake_ns(&self) -> Option<u64> {
        let tick_ns = self.is_grouped().then(|| self.clock.wake_ns());
        tick_ns.into_iter().chain(self.commit_notices.wake_ns()).min()
    }

    /// Whether checkpoints are on their way to other nodes.
    pub(crate) fn is_sending(&self) -> bool {
        self.iter_awake().any(|(_, replica)| !replica.transfers.is_empty())
    }

    /// Whether a shard is being reloaded from disk, or may have to be.
    pub(crate) fn is_unloaded(&self, shard: u16) -> bool {
        let state = self.get(shard).map(|replica| replica.state);
        matches!(state, Some(ReplicaState::Aside | ReplicaState::Rebuilding { .. }))
    }

    /// Whether any shard is being reloaded, in which case no file may be deleted.
    pub fn is_rebuilding(&self) -> bool {
        self.rebuilding().next().is_some()
    }

    pub(crate) fn rebuilding(&self) -> impl Iterator<Item = (u16, &Replica)> {
        self.iter_awake().filter(|(_, it)| matches!(it.state, ReplicaState::Rebuilding { .. }))
    }

    /// A shard's group is to be driven in this turn, or in the next one.
    pub(crate) fn schedule(&mut self, shard: u16) {
        self.scheduled.set(shard, true);
        self.awake.set(shard, true);
        self.summary.set(None);
    }

    /// Records that a shard's group has a log write in flight.
    pub(crate) fn mark_writing(&mut self, shard: u16) {
        self.writing.set(shard, true);
    }

    #[inline]
    pub(crate) fn summary(&self) -> ReplicaSummary {
        self.summary.get().unwrap_or_else(|| self.refresh_summary())
    }

    #[inline(never)]
    fn refresh_summary(&self) -> ReplicaSummary {
        let initial = ReplicaSummary {
            all_serving: true,
            any_deposed: false,
            leased_until_ns: u64::MAX,
            uncommitted_bytes: 0,
        };
        let summary = self.iter_awake().fold(initial, |summary, (_, replica)| {
            let group = &replica.group;
            ReplicaSummary {
                all_serving: summary.all_serving
                    && replica.is_executing()
                    && group.role() == Role::Leader,
                any_deposed: summary.any_deposed || replica.has_lost_leadership(),
                leased_until_ns: summary.leased_until_ns.min(group.leased_until_ns()),
                uncommitted_bytes: summary
                    .uncommitted_bytes
                    .max(replica.counted_uncommitted_bytes()),
            }
        });
        self.summary.set(Some(summary));
        summary
    }

    pub(crate) fn take_driven(&mut self) -> Vec<u16> {
        std::mem::take(&mut self.driven)
    }

    pub(crate) fn take_discarded(&mut self) -> Vec<u16> {
        std::mem::take(&mut self.discarded)
    }

    pub(crate) fn has_large_entries(&self) -> bool {
        !self.large_entry_shards.is_empty()
    }

    pub(crate) fn take_large_entry_shards(&mut self) -> Vec<u16> {
        std::mem::take(&mut self.large_entry_shards)
    }

    pub(crate) fn begin_large_entry(&mut self) {
        self.large_entries_in_flight += 1;
    }

    pub(crate) fn end_large_entry(&mut self) {
        self.large_entries_in_flight -= 1;
    }

    pub(crate) fn is_applying_large_entry(&self) -> bool {
        self.large_entries_in_flight > 0
    }
}

impl Replica {
    /// Whether only other nodes host the shard. It needs no ticks until a message arrives.
    fn is_dormant(&self) -> bool {
        self.group.is_bystander()
            && self.state == ReplicaState::Following
            && self.unsynced_writes.is_empty()
            && self.transfers.is_empty()
            && self.log_pins.is_empty()
    }

    /// Whether the replica waits for something outside its group: the outcome of a cross-shard
    /// transaction, or a durable write.
    fn is_waiting(&self) -> bool {
        let is_unloaded =
            matches!(self.state, ReplicaState::Aside | ReplicaState::Rebuilding { .. });
        !self.pending.is_empty() || is_unloaded
    }
}

const BASE_GROUP_CONFIG: GroupConfig = GroupConfig {
    // Set from the configuration.
    tick_ns: 0,
    heartbeat_ticks: GROUP_HEARTBEAT_TICKS,
    election_ticks: GROUP_ELECTION_TICKS,
    patience_ticks: 0,
    message_bytes_max: GROUP_MESSAGE_BYTES_MAX,
    messages_in_flight_max: GROUP_MESSAGES_IN_FLIGHT_MAX,
    // Executed commands must always be appended, so `serving` applies the backpressure instead.
    // `u64::MAX` would disable the accounting.
    uncommitted_bytes_max: u64::MAX - 1,
};
