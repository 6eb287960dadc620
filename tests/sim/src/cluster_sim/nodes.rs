//! Machine events (event loop passes, disk operations, starts and stops), and the replica
//! invariants that are checked after each pass.

use base::machine::io::ConnId;
use engine::rng::Rng;
use replication::buggify::{Point, firings};
use replication::group::Role;

use super::disconnects::Changes;
use super::machine::State;
use super::wires::Parcel;
use super::world::{Event, World};
use crate::sim::node::{Effect, Node, QueuedInput};

pub(crate) const EIO: i32 = 5;
pub(crate) const ENOSPC: i32 = 28;
const POLL_NS: u64 = 1_000_000;

/// More consecutive self-scheduled idle turns count as a busy loop.
const SPINS_MAX: usize = 100_000;

impl World {
    pub(crate) fn boot(&mut self, machine: usize) -> Result<(), String> {
        if self.machines[machine].is_lost {
            return Ok(());
        }
        if self.awaits_directory(machine) {
            return Ok(());
        }
        let waits_ns = self.machines[machine].waits_ns(self.timeouts.now_ms);
        if waits_ns > 0 {
            self.outcome.waits += 1;
            let start = self.machines[machine].start;
            self.after(waits_ns, Event::Boot { machine, start });
            return Ok(());
        }
        match self.machines[machine].boot(self.plan.cores, &mut self.rng) {
            Ok(damaged) => self.outcome.fallbacks += usize::from(!damaged.is_empty()),
            Err(reason) => return self.start_refused(machine, reason),
        }
        self.history.note(self.now_ns, || format!("node {} starts", machine + 1));
        self.machines[machine].changes = Changes::at_start(self.now_ns);
        self.note_split(machine);
        for core in 0..self.machines[machine].cores() {
            self.schedule_turn(machine, core, self.now_ns);
        }
        Ok(())
    }

    /// Kills the process and schedules its restart. If `silent`, peers notice only after a delay.
    pub fn stop(&mut self, machine: usize, silent: bool, downtime_ns: u64) {
        if !self.machines[machine].is_up() {
            return;
        }
        for wire in self.wires.of_machine(machine) {
            let Some(connection) = self.wires.get_mut(wire) else { continue };
            let end = usize::from(connection.machine(1) == Some(machine));
            // A node may have dialled itself. Its next process reuses the connection ids.
            if connection.machine(1 - end) == Some(machine) {
                self.wires.leave(wire, 1 - end);
            }
            self.wires.leave(wire, end);
            if silent {
                let delay_ns = self.rng.below(4_000_000_000);
                self.after(delay_ns, Event::Broken { wire, end: 1 - end });
            } else {
                self.send_parcel(wire, 1 - end, Parcel::Gone);
            }
        }
        self.machines[machine].stop(&mut self.rng);
        let start = self.machines[machine].start;
        self.after(downtime_ns, Event::Boot { machine, start });
    }

    pub(crate) fn schedule_turn(&mut self, machine: usize, core: u16, at_ns: u64) {
        let at_ns = at_ns.max(self.now_ns);
        let host = &self.machines[machine];
        if host.turns[usize::from(core)].is_some_and(|(other_ns, _)| other_ns <= at_ns) {
            return;
        }
        let start = host.start;
        let event_key = self.at(at_ns, Event::Turn { machine, core, start });
        self.machines[machine].turns[usize::from(core)] = Some(event_key);
    }

    pub(crate) fn schedule_soon(&mut self, machine: usize, core: u16) {
        let delay_ns = self.rng.below(20_000);
        self.schedule_turn(machine, core, self.now_ns + delay_ns);
    }

    /// Queues input for a core, and schedules its next turn (event loop pass).
    pub fn add(&mut self, machine: usize, core: u16, input: QueuedInput) {
        if let Some(node) = self.machines[machine].node_mut() {
            node.add(core, input);
            self.schedule_soon(machine, core);
        }
    }

    /// Queues input for the core that owns `conn`.
    pub(crate) fn add_for(&mut self, machine: usize, conn: ConnId, input: QueuedInput) {
        let core = self.machines[machine].core_of(conn);
        self.add(machine, core, input);
    }

    pub(crate) fn add_to_all(&mut self, machine: usize, input: impl Fn() -> QueuedInput) {
        if self.machines[machine].is_up() {
            (0..self.machines[machine].cores()).for_each(|core| self.add(machine, core, input()));
        }
    }

    pub(crate) fn on_turn(
        &mut self,
        (machine, core): (usize, u16),
        start: u32,
        event_key: (u64, u64),
    ) -> Result<(), String> {
        let host = &mut self.machines[machine];
        let core_index = usize::from(core);
        if host.start != start || host.turns.get(core_index) != Some(&Some(event_key)) {
            return Ok(());
        }
        host.turns[core_index] = None;
        if !host.is_up() || host.in_turn[core_index] {
            return Ok(());
        }
        if host.paused_until_ns > self.now_ns {
            let until_ns = host.paused_until_ns;
            self.schedule_turn(machine, core, until_ns);
            return Ok(());
        }
        let began_ns = host.local_ns(self.now_ns);
        let pause_ns = std::mem::take(&mut host.stops_in_turn_ns);
        if pause_ns > 0 {
            host.in_turn[core_index] = true;
            let pause_ns = self.begin_pause(machine, core, pause_ns);
            self.after(pause_ns, Event::Rest { machine, core, start, began_ns });
            return Ok(());
        }
        self.turn((machine, core), began_ns)
    }

    /// Resumes a turn that was paused after it read the clock.
    pub(crate) fn on_rest(
        &mut self,
        machine: usize,
        core: u16,
        start: u32,
        began_ns: u64,
    ) -> Result<(), String> {
        let host = &self.machines[machine];
        if host.start != start || !host.is_up() {
            return Ok(());
        }
        if let Some(pause_ns) = self.watch_long_turn(machine, core, began_ns) {
            self.after(pause_ns, Event::Rest { machine, core, start, began_ns });
            return Ok(());
        }
        self.machines[machine].in_turn[usize::from(core)] = false;
        self.turn((machine, core), began_ns)?;
        self.schedule_soon(machine, core);
        Ok(())
    }

    fn turn(&mut self, (machine, core): (usize, u16), began_ns: u64) -> Result<(), String> {
        // Tags log lines with node and core.
        let _at = tracing::info_span!("at", node = machine + 1, core).entered();
        let host = &mut self.machines[machine];
        host.set_clock(self.now_ns);
        let full = host.disk_full_until_ns > self.now_ns;
        let capacity_bytes = host.capacity_bytes.filter(|_| !full);
        let Some(node) = host.node_mut() else { return Ok(()) };
        match capacity_bytes {
            Some(bytes) => node.disk.set_capacity(bytes),
            None => node.disk.set_full(full),
        }
        let rebuilding = |node: &Node| node.core(core).see().rebuilding();
        let rebuilding_before = rebuilding(node);
        let before = node.core(core).see().handover();
        let limit_before = node.core(core).see().config().maxmemory_bytes;
        let (revision_before, lacked_lease) = node.core(core).see().users_revision();
        let refusals_before = firings(Point::ProposalRefused);
        let effects = node.turn(core, began_ns);
        let has_late_users =
            lacked_lease && node.core(core).see().users_revision().0 > revision_before;
        let after = node.core(core).see().handover();
        self.outcome.rebuilds += rebuilding(node).saturating_sub(rebuilding_before);
        if core == 0 {
            self.outcome.hand_overs += after.done - before.done;
        }
        let stopped = node.has_stopped();
        host.changes.refusals += firings(Point::ProposalRefused) - refusals_before;
        let spins = matches!(effects[..], [Effect::Wake(at_ns)] if at_ns <= began_ns);
        host.spins = if spins { host.spins + 1 } else { 0 };
        if host.spins > SPINS_MAX {
            let reason = self.machines[machine].node().map(|node| node.core(core).see().wakes());
            let node = machine + 1;
            return Err(format!("node {node} wants turn after turn, and does nothing: {reason:?}"));
        }
        if core == 0 {
            self.check_role(machine)?;
        }
        self.note_changes(machine, core, began_ns)?;
        let took_ns = 1_000 + self.rng.below(10_000);
        for effect in effects {
            if let Effect::Close(conn) = effect
                && let Some((wire, _)) = self.find_wire(machine, conn)
            {
                self.check_close(machine, wire, has_late_users)?;
            }
            self.execute_effect(machine, core, effect, took_ns);
        }
        if after.is_under_way && std::mem::take(&mut self.machines[machine].deaf_when_handing_over)
        {
            self.deafen(machine);
        }
        self.note_online_split(machine);
        self.check_invariants(machine, core)?;
        self.look_at_growth(machine)?;
        self.look_at_split(machine);
        self.note_gap_causes(machine, core);
        self.note_backlog(machine, core);
        self.check_evictions(machine, core, limit_before)?;
        if stopped {
            self.history.note(self.now_ns, || format!("node {} has stopped", machine + 1));
            self.outcome.stops += 1;
            let downtime_ns = self.back_ns();
            self.stop(machine, false, downtime_ns);
        }
        Ok(())
    }

    fn execute_effect(&mut self, machine: usize, core: u16, effect: Effect, took_ns: u64) {
        let start = self.machines[machine].start;
        match effect {
            Effect::Send { conn, bytes } => {
                if let Some((wire, end)) = self.find_wire(machine, conn) {
                    self.note_chain_refusal(wire, &bytes);
                    self.note_shared_refusal(wire, &bytes);
                    self.note_farewell(wire, &bytes);
                    self.send_bytes(wire, end, bytes, took_ns);
                }
            }
            Effect::Close(conn) => {
                if let Some((wire, end)) = self.find_wire(machine, conn) {
                    self.close_end(wire, end);
                }
                self.machines[machine].free_slot(conn);
            }
            Effect::EndSend(conn) => {
                if let Some((wire, end)) = self.find_wire(machine, conn) {
                    self.send_parcel(wire, 1 - end, Parcel::Ended);
                }
            }
            Effect::Connect { attempt, address } => {
                self.machines[machine].dialled.insert(super::machine::Machine::at(address));
                let delay_ns = took_ns + self.delay_ns();
                self.after(delay_ns, Event::Dial { machine, core, start, attempt, address });
            }
            Effect::Pause(_) | Effect::Resume(_) => {}
            Effect::HandOver { conn, to, bytes } => self.hand_on(machine, conn, to, bytes),
            Effect::Mesh(to) => self.schedule_soon(machine, to),
            Effect::Disk(operation) => {
                let slow = self.machines[machine].disk_slow_until_ns > self.now_ns;
                let archives = self.machines[machine]
                    .node()
                    .is_some_and(|node| node.disk.is_archiving(core, operation));
                let max_ns = match (slow, self.rng.below(20)) {
                    // Longer than a failover takes, so that two nodes archive.
                    (_, 0) if archives && !self.calm => 2_000_000_000,
                    (true, _) => 150_000_000,
                    (false, 0) => 20_000_000,
                    _ => 300_000,
                };
                let delay_ns = took_ns + 20_000 + self.rng.below(max_ns);
                self.after(delay_ns, Event::Disk { machine, core, start, operation });
            }
            Effect::Wake(local_ns) => {
                let at_ns = self.machines[machine].true_ns(local_ns);
                self.schedule_turn(machine, core, at_ns.max(self.now_ns + took_ns));
            }
            Effect::Fail(message) => {
                self.history.note(self.now_ns, || format!("node {}: {message}", machine + 1));
                self.outcome.disk_failures += 1;
                if !message.contains("log of core") && !self.machines[machine].is_rotten {
                    self.unexplained.get_or_insert(message);
                }
                let downtime_ns = self.rng.below(1_000_000_000);
                self.stop(machine, false, downtime_ns);
            }
        }
    }

    pub(crate) fn on_disk(
        &mut self,
        (machine, core): (usize, u16),
        start: u32,
        operation: u64,
    ) -> Result<(), String> {
        let full = self.machines[machine].disk_full_until_ns > self.now_ns;
        let host = &mut self.machines[machine];
        if host.start != start {
            return Ok(());
        }
        let reads = host.node().is_some_and(|node| node.disk.reads_memory(core, operation));
        let memory_ns = if reads { host.memory_stands_until_ns } else { 0 };
        let until_ns = host.disk_stands_until_ns.max(memory_ns);
        if until_ns > self.now_ns {
            // Poll, since the stall may be lifted early.
            let until_ns = until_ns.min(self.now_ns + POLL_NS);
            self.at(until_ns, Event::Disk { machine, core, start, operation });
            return Ok(());
        }
        let fails = host.disk_fails;
        let State::Up(node) = &mut host.state else { return Ok(()) };
        let rng: &mut Rng = &mut self.rng;
        if fails && node.disk.is_log_write(core, operation) {
            host.disk_fails = false;
            node.fail_disk(core, operation, EIO, rng);
        } else if full && node.disk.is_preparation(core, operation)
            || host.capacity_bytes.is_some_and(|it| node.disk.lacks_space(core, operation, it))
        {
            node.fail_disk(core, operation, ENOSPC, rng);
        } else if let Some(errno) = self.spoils(machine, core, operation)? {
            let State::Up(node) = &mut self.machines[machine].state else { return Ok(()) };
            node.fail_disk(core, operation, errno, &mut self.rng);
        } else if let State::Up(node) = &mut self.machines[machine].state {
            let is_archiving = node.disk.is_archiving(core, operation);
            node.finish_disk(core, operation);
            if is_archiving {
                self.check_gaps()?;
            }
        }
        self.schedule_soon(machine, core);
        Ok(())
    }

    /// Checks the invariants of the replicas that a turn of this core may have changed.
    fn check_invariants(&mut self, machine: usize, core: u16) -> Result<(), String> {
        if let Some(message) = self.unexplained.take() {
            return Err(format!("node {} stopped: {message}", machine + 1));
        }
        if self.machines[machine].node().and_then(Node::shard_count)
            != Some(self.plan.shards.into())
        {
            return Ok(());
        }
        for shard in self.shards() {
            self.check_replica(machine, core, shard)?;
        }
        Ok(())
    }

    fn check_replica(&mut self, machine: usize, core_id: u16, shard: u16) -> Result<(), String> {
        let host = &mut self.machines[machine];
        let State::Up(node) = &host.state else { return Ok(()) };
        let core = node.core(core_id);
        let Some(replica) = core.see().replica(shard) else {
            let is_alone = self.plan.grows && self.outcome.joined == 0;
            if core.see().owner_of(shard) != Some(core_id) || is_alone || node.is_moving_shards() {
                return Ok(());
            }
            return Err("a node of a cluster without a replica".into());
        };
        if replica.role == Role::Leader && host.is_wiped() && self.plan.wipes_many {
            return Err(format!("node {} leads without its directory: {replica:?}", machine + 1));
        }
        self.outcome.terms = self.outcome.terms.max(replica.term.0);
        let shard_index = usize::from(shard);
        self.outcome.voids +=
            u64::from(replica.voids > 0 && host.voids[shard_index] != replica.voids);
        host.voids[shard_index] = replica.voids;
        if replica.role == Role::Leader {
            let leader = *self.leaders.entry((shard, replica.term.0)).or_insert(machine);
            if leader != machine {
                return Err(format!("nodes {} and {} lead: {replica:?}", leader + 1, machine + 1));
            }
        }
        let position = (host.start, replica.applied.0);
        if host.compared[shard_index] != position
            && !host.has_damaged_values
            && let Some((index, data)) = core.see().memory(shard)
        {
            let digest = self.digest_cache.try_digest_of_shard(data)?;
            host.compared[shard_index] = position;
            let expected = *self.digests.entry((shard, index.0)).or_insert(digest);
            if expected != digest {
                return Err(format!(
                    "node {} has {digest} of shard {shard} as of entry {}, another had {expected}: \
                     {replica:?}",
                    machine + 1,
                    index.0
                ));
            }
        }
        self.look_at_version(machine, core_id, shard)?;
        self.look_at_pin(machine, shard)
    }
}
