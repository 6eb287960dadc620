//! Drives one simulation run: start, end of the faults, and final checks.

use base::limits::CATCH_UP_BYTES_PER_SECOND;

use super::configuration::deviates;
use super::operation::Operation;
use super::plan::Trouble;
use super::world::{Event, World};
use crate::features::Feature;
use crate::sim::node::Node;

/// Virtual time that clients have under faults.
const FAULTS_NS_MAX: u64 = 40_000_000_000;
/// That time multiplied by the cores of a node. Idle cores would take most of a wide run's time.
const FAULTS_CORE_NS_MAX: u64 = 4 * FAULTS_NS_MAX;
/// A write must succeed this soon after the faults cease: nodes restart within two seconds,
/// connections time out within five, then there is an election.
const PROGRESS_NS_MAX: u64 = 15_000_000_000;
const SETTLE_NS_MAX: u64 = 15_000_000_000;
/// Nodes join one at a time, and each may wait for an interrupted checkpoint transfer to time out,
/// once per shard.
const MEMBERS_NS_MAX: u64 = 60_000_000_000;
/// A failed checkpoint is retried within ten seconds, one shard at a time.
const CHECKPOINTS_NS_MAX: u64 = 60_000_000_000;
/// A final cut and a hand-over may each time out first.
const SHUTDOWN_NS_MAX: u64 = 60_000_000_000;
/// Operations after the faults.
const OPERATIONS_AFTER: usize = 30;
/// Every operation may go to a node that was removed while down, which looks for a leader for three
/// seconds each time.
const ALL_REPLIES_NS_MAX: u64 = OPERATIONS_AFTER as u64 * 4_000_000_000;
/// Latency limit in a healthy cluster: shorter than an election.
const LATENCY_NS_MAX: u64 = 300_000_000;
/// If the leader changed address, peers may try the old one until the connect times out.
const LATENCY_AFTER_MOVE_NS_MAX: u64 = 5_000_000_000;

impl World {
    /// Runs the workload under faults, ends the faults, and makes all final checks.
    pub fn live(&mut self) -> Result<(), String> {
        let until_ns = FAULTS_NS_MAX.min(FAULTS_CORE_NS_MAX / u64::from(self.plan.cores));
        while (self.left > 0 || self.is_growing || self.is_healing || self.splits_into.is_some())
            && self.now_ns < until_ns
        {
            self.step()?;
        }
        self.left = 0;
        self.calm_down()?;
        self.hosts.store().end_faults();
        self.outcome.virtual_ns = self.now_ns;
        self.run_without_faults()?;
        for machine in &self.machines {
            let node = machine.node();
            self.outcome.checkpoints += node.map_or(0, |node| node.disk.files.named());
        }
        // With buggify a hand-over may fail, and the old leader disconnects its clients.
        let only_planned = matches!(self.plan.only, Some(Trouble::Stop | Trouble::Failover));
        if only_planned && !self.plan.buggify {
            self.history.check_cut_off()?;
        }
        self.outcome.doubtful_reads = self.history.doubt_reads();
        self.mark_active_features();
        self.check_history()
    }

    pub(super) fn check_history(&mut self) -> Result<(), String> {
        self.history.disks_were_full = self.outcome.disks_full > 0
            || self.plan.features.has(Feature::SmallDisk)
            || self.plan.features.has(Feature::Eviction);
        self.history.check()
    }

    pub(super) fn mark_active_features(&self) {
        Feature::Splits.mark_active_if(self.outcome.splits > 0);
        Feature::SpreadLeaders.mark_active_if(self.outcome.spread > 0);
        Feature::Archive.mark_active_if(self.outcome.restored > 0);
        Feature::ReadReplica.mark_active_if(self.outcome.read_replica_reads > 0);
        let has_led =
            |is_deviant| self.leaders.values().any(|it| deviates(*it, &self.plan) == is_deviant);
        Feature::MixedSettings.mark_active_if(has_led(true) && has_led(false));
    }

    fn run_without_faults(&mut self) -> Result<(), String> {
        self.run_until(MEMBERS_NS_MAX, "the split", |world| world.splits_into.is_none())?;
        self.left = OPERATIONS_AFTER;
        self.wake_clients();
        self.run_until(PROGRESS_NS_MAX, "a write", |world| world.written_ns.is_some())?;
        // Until then each outcome was made up for, also those of operations that do not count.
        self.left = self.left.min(OPERATIONS_AFTER);
        self.run_until(SETTLE_NS_MAX, "the last operations", World::are_clients_done)?;
        self.run_until(2 * MEMBERS_NS_MAX, "healing", |world| !world.is_healing)?;
        if self.plan.spreads {
            self.end_spread()?;
        }
        self.await_members("members")?;
        self.await_equal_replicas("equal replicas")?;
        self.run_until(CHECKPOINTS_NS_MAX, "checkpoints again", World::are_checkpoints_well)?;
        // Another node may have begun to join during that wait.
        self.await_members("members that came last")?;
        self.await_equal_replicas("their replicas")?;
        self.check_versions()?;
        let leases_valid_ns = self.history.leases_hold_ns();
        self.run_until(SETTLE_NS_MAX, "leases", |world| world.now_ns >= leases_valid_ns)?;
        self.audit()?;
        self.audit_caches()?;
        self.audit_sessions()?;
        self.audit_shared_clients()?;
        self.outcome.received += self.checkpoints_received();
        for machine in &self.machines {
            let Some(node) = machine.node() else { continue };
            let read = (0..node.cores()).map(|core| node.core(core).see().bytes_from_log());
            self.outcome.log_bytes += read.sum::<u64>();
            let expired = (0..node.cores()).map(|core| node.core(core).see().keys_gone().0);
            self.outcome.expired += expired.sum::<u64>();
        }
        self.audit_operator_clients()?;
        self.await_repairs()?;
        self.start_all_again()?;
        // A corrupt node may be detected only at this restart.
        self.await_members("members after a start")?;
        self.await_equal_replicas("equal replicas after a start")?;
        self.check_versions()?;
        self.audit()?;
        self.audit_shared_clients()?;
        self.check_prompt_replies()?;
        self.audit_events()?;
        self.audit_founder_setting()?;
        self.audit_archive()?;
        self.make_archive_mistakes()
    }

    pub(crate) fn start_all_again(&mut self) -> Result<(), String> {
        // Clients give up, so only a shutdown reveals a reply that would never come.
        if self.plan.features.has(Feature::Sessions) && self.plan.seed.is_multiple_of(2) {
            (0..self.machines.len()).for_each(|machine| self.stop_gracefully(machine));
        }
        self.run_until(SHUTDOWN_NS_MAX, "a shutdown", |world| {
            !world.machines.iter().any(|it| it.is_up() && it.told_to_stop)
        })?;
        self.history.note(self.now_ns, || "all start again".into());
        for machine in 0..self.machines.len() {
            let downtime_ns = self.rng.below(1_000_000);
            self.stop(machine, machine % 2 == 0, downtime_ns);
        }
        self.run_for(2_000_000)
    }

    /// Checks that every member answers requests promptly.
    fn check_prompt_replies(&mut self) -> Result<(), String> {
        self.history.note(self.now_ns, || "all is to be answered".into());
        let since_ns = self.now_ns + 1;
        self.patient = true;
        self.clients[0].scripted = false;
        self.left = OPERATIONS_AFTER;
        // Some clients still hold connections to a dead process.
        (0..self.clients.len()).for_each(|client| self.drop_client(client));
        self.run_until(ALL_REPLIES_NS_MAX, "answers to all", World::are_clients_done)?;
        // Members only: a node removed while down keeps looking for a leader.
        let within_ns =
            if self.outcome.moves > 0 { LATENCY_AFTER_MOVE_NS_MAX } else { LATENCY_NS_MAX };
        self.history.check_answers(&self.members(), since_ns, within_ns)?;
        self.await_equal_replicas("equal replicas in the end")
    }

    /// Call after each turn. A follower beyond its `catch-up-memory-bytes` is catching up, and may
    /// delay its readers by two election timeouts.
    pub(super) fn note_backlog(&mut self, machine: usize, core: u16) {
        let Some(node) = self.machines[machine].node().filter(|_| self.patient) else { return };
        let view = node.core(core).see();
        if view.backlog_bytes() > view.config().shard_backlog_bytes(view.shard_count()) {
            let delay_ns = 2 * view.config().election_timeout_ns();
            self.history.backlogs.insert((machine + 1, self.now_ns), delay_ns);
        }
    }

    pub(crate) fn wake_clients(&mut self) {
        for client in 0..self.clients.len() {
            self.after(1, Event::Step { client });
        }
    }

    fn are_clients_done(&self) -> bool {
        self.left == 0 && self.clients.iter().all(|client| client.asked.is_empty())
    }

    /// Whether all members are up, have applied their whole logs, and are equal. Comparing data is
    /// slow, so logs are compared first.
    fn are_replicas_equal(&self) -> bool {
        self.do_members_agree(|node, core, shard| {
            let replica = node.core(core).see().replica(shard)?;
            let settled = replica.applied == replica.last && replica.committed == replica.last;
            settled.then_some((replica.term, replica.last))
        }) && self.do_members_agree(|node, core, shard| {
            let (index, data) = node.core(core).see().memory(shard)?;
            Some((index, super::archives::digest_of(data)))
        })
    }

    fn await_members(&mut self, awaited: &str) -> Result<(), String> {
        self.await_catch_up(MEMBERS_NS_MAX, awaited, World::are_members_settled)
    }

    fn await_equal_replicas(&mut self, awaited: &str) -> Result<(), String> {
        self.await_catch_up(SETTLE_NS_MAX, awaited, World::are_replicas_equal)
    }

    /// A low `catch-up-bytes-per-second` can need longer than the usual wait for many checkpoints.
    /// So the wait is repeated while checkpoints arrive, up to one for each replica.
    fn await_catch_up(
        &mut self,
        wait_ns: u64,
        awaited: &str,
        is_done: fn(&World) -> bool,
    ) -> Result<(), String> {
        let replica_count = self.machines.len() * self.shards().count();
        let received_max = self.checkpoints_received() + replica_count as u64;
        let mut rates = self.machines.iter().map(|it| it.config.catch_up_bytes_per_second);
        let has_low_rate = rates.any(|rate| (1..CATCH_UP_BYTES_PER_SECOND).contains(&rate));
        loop {
            let received = self.checkpoints_received();
            let result = self.run_until(wait_ns, awaited, is_done);
            let has_timed_out = result.as_ref().is_err_and(|it| it.starts_with(awaited));
            if !has_timed_out
                || !has_low_rate
                || !(received + 1..received_max).contains(&self.checkpoints_received())
            {
                return result;
            }
        }
    }

    /// The checkpoints that the running nodes have received since their starts.
    pub(super) fn checkpoints_received(&self) -> u64 {
        (0..self.machines.len()).map(|machine| self.checkpoints_received_by(machine)).sum()
    }

    pub(super) fn checkpoints_received_by(&self, machine: usize) -> u64 {
        let Some(node) = self.machines[machine].node() else { return 0 };
        (0..node.cores()).map(|core| node.core(core).see().checkpoints_received()).sum()
    }

    /// Whether `inspect` returns a value for each shard, the same on all members.
    fn do_members_agree<T: PartialEq>(
        &self,
        inspect: impl Fn(&Node, u16, u16) -> Option<T>,
    ) -> bool {
        let members = self.members();
        let mut values = members.iter().map(|machine| &self.machines[*machine]).map(|machine| {
            let node = machine.node()?;
            let shards = self.shards().map(|shard| inspect(node, machine.home_of(shard), shard));
            shards.collect::<Option<Vec<_>>>()
        });
        let first = values.next().flatten();
        first.is_some() && values.all(|other| other == first)
    }

    /// Reads all keys from the leader.
    fn audit(&mut self) -> Result<(), String> {
        let multi_key = self.transactions.audit().into_iter().map(Operation::Transaction);
        self.read_all(Operation::audit().into_iter().chain(multi_key).collect())
    }

    /// Like `audit`, with single-slot reads only.
    pub(crate) fn audit_slots(&mut self) -> Result<(), String> {
        let mut script = Operation::audit();
        script.retain(|operation| !matches!(operation, Operation::GetPair { key: 0, .. }));
        self.read_all(script)
    }

    fn read_all(&mut self, script: Vec<Operation>) -> Result<(), String> {
        self.left = 0;
        let client = &mut self.clients[0];
        client.scripted = true;
        client.script = script.into();
        let done = self.outcome.done + client.script.len();
        self.drop_client(0);
        self.run_until(SETTLE_NS_MAX, "reads of everything", |world| world.outcome.done >= done)
    }
}
