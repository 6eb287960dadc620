//! Machine events (event loop passes, disk operations, starts and stops), and the replica
//! invariants that are checked after each pass.

use engine::rng::Rng;
use replication::group::Role;
use server::machine::io::ConnId;

use super::machine::State;
use super::wires::Parcel;
use super::world::{Event, World};
use crate::sim::node::{Effect, Node, Waiting};

pub const EIO: i32 = 5;
pub const ENOSPC: i32 = 28;
const SHARDS_LOOKED_AT_MAX: usize = 8;
const LOOK_AGAIN_NS: u64 = 1_000_000;

/// More consecutive self-scheduled idle turns count as a busy loop.
const SPINS_MAX: usize = 100_000;

impl World {
    pub fn boot(&mut self, machine: usize) -> Result<(), String> {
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
            Err(why) => return self.start_refused(machine, why),
        }
        self.history.note(self.now_ns, || format!("node {} starts", machine + 1));
        self.note_split(machine);
        for core in 0..self.machines[machine].cores() {
            self.schedule_turn(machine, core, self.now_ns);
        }
        Ok(())
    }

    /// Kills the process and schedules its restart. If `silent`, peers notice only after a delay.
    pub fn stop(&mut self, machine: usize, silent: bool, back_after_ns: u64) {
        if !self.machines[machine].is_up() {
            return;
        }
        for wire in self.wires.of_machine(machine) {
            let Some(own) = self.wires.get_mut(wire) else { continue };
            let end = usize::from(own.machine(1) == Some(machine));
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
        self.after(back_after_ns, Event::Boot { machine, start });
    }

    pub fn schedule_turn(&mut self, machine: usize, core: u16, at_ns: u64) {
        let at_ns = at_ns.max(self.now_ns);
        let own = &self.machines[machine];
        if own.turns[usize::from(core)].is_some_and(|(other_ns, _)| other_ns <= at_ns) {
            return;
        }
        let start = own.start;
        let place = self.at(at_ns, Event::Turn { machine, core, start });
        self.machines[machine].turns[usize::from(core)] = Some(place);
    }

    pub fn schedule_soon(&mut self, machine: usize, core: u16) {
        let delay_ns = self.rng.below(20_000);
        self.schedule_turn(machine, core, self.now_ns + delay_ns);
    }

    pub fn add(&mut self, machine: usize, core: u16, input: Waiting) {
        if let Some(node) = self.machines[machine].node_mut() {
            node.add(core, input);
            self.schedule_soon(machine, core);
        }
    }

    /// Queues input for the core that owns `conn`.
    pub fn add_for(&mut self, machine: usize, conn: ConnId, input: Waiting) {
        let core = self.machines[machine].core_of(conn);
        self.add(machine, core, input);
    }

    pub fn add_to_all(&mut self, machine: usize, input: impl Fn() -> Waiting) {
        if self.machines[machine].is_up() {
            (0..self.machines[machine].cores()).for_each(|core| self.add(machine, core, input()));
        }
    }

    pub fn on_turn(
        &mut self,
        (machine, core): (usize, u16),
        start: u32,
        place: (u64, u64),
    ) -> Result<(), String> {
        let own = &mut self.machines[machine];
        let seat = usize::from(core);
        if own.start != start || own.turns.get(seat) != Some(&Some(place)) {
            return Ok(());
        }
        own.turns[seat] = None;
        if !own.is_up() || own.in_turn[seat] {
            return Ok(());
        }
        if own.paused_until_ns > self.now_ns {
            let until_ns = own.paused_until_ns;
            self.schedule_turn(machine, core, until_ns);
            return Ok(());
        }
        let began_ns = own.local_ns(self.now_ns);
        let stop_ns = std::mem::take(&mut own.stops_in_turn_ns);
        if stop_ns > 0 {
            own.in_turn[seat] = true;
            self.after(stop_ns, Event::Rest { machine, core, start, began_ns });
            return Ok(());
        }
        self.turn((machine, core), began_ns)
    }

    pub fn on_rest(
        &mut self,
        (machine, core): (usize, u16),
        start: u32,
        began_ns: u64,
    ) -> Result<(), String> {
        let own = &mut self.machines[machine];
        if own.start != start || !own.is_up() {
            return Ok(());
        }
        own.in_turn[usize::from(core)] = false;
        self.turn((machine, core), began_ns)?;
        self.schedule_soon(machine, core);
        Ok(())
    }

    fn turn(&mut self, (machine, core): (usize, u16), began_ns: u64) -> Result<(), String> {
        // Tags log lines with node and core.
        let _at = tracing::info_span!("at", node = machine + 1, core).entered();
        let own = &mut self.machines[machine];
        own.set_clock(self.now_ns);
        let full = own.disk_full_until_ns > self.now_ns;
        let Some(node) = own.node_mut() else { return Ok(()) };
        node.disk.set_full(full);
        let rebuilding = |node: &Node| node.core(core).see().rebuilding();
        let rebuilding_before = rebuilding(node);
        let before = node.core(core).see().handover();
        let effects = node.turn(core, began_ns);
        let after = node.core(core).see().handover();
        self.outcome.rebuilds += rebuilding(node).saturating_sub(rebuilding_before);
        if core == 0 {
            self.outcome.hand_overs += after.done - before.done;
        }
        let stopped = node.has_stopped();
        let spins = matches!(effects[..], [Effect::Wake(at_ns)] if at_ns <= began_ns);
        own.spins = if spins { own.spins + 1 } else { 0 };
        if own.spins > SPINS_MAX {
            let why = self.machines[machine].node().map(|node| node.core(core).see().wakes());
            let node = machine + 1;
            return Err(format!("node {node} wants turn after turn, and does nothing: {why:?}"));
        }
        let took_ns = 1_000 + self.rng.below(10_000);
        for effect in effects {
            self.carry_out((machine, core), effect, took_ns);
        }
        if after.is_under_way && std::mem::take(&mut self.machines[machine].deaf_when_handing_over)
        {
            self.deafen(machine);
        }
        self.look_at(machine)?;
        self.look_at_growth(machine)?;
        self.look_at_split(machine);
        if stopped {
            self.history.note(self.now_ns, || format!("node {} has stopped", machine + 1));
            self.outcome.stops += 1;
            let back_ns = self.back_ns();
            self.stop(machine, false, back_ns);
        }
        Ok(())
    }

    fn carry_out(&mut self, (machine, core): (usize, u16), effect: Effect, took_ns: u64) {
        let start = self.machines[machine].start;
        match effect {
            Effect::Send { conn, bytes } => {
                if let Some((wire, end)) = self.find_wire(machine, conn) {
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
                let most_ns = match (slow, self.rng.below(20)) {
                    // Longer than a failover takes, so that two nodes archive.
                    (_, 0) if archives && !self.calm => 2_000_000_000,
                    (true, _) => 150_000_000,
                    (false, 0) => 20_000_000,
                    _ => 300_000,
                };
                let delay_ns = took_ns + 20_000 + self.rng.below(most_ns);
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
                let back_ns = self.rng.below(1_000_000_000);
                self.stop(machine, false, back_ns);
            }
        }
    }

    pub fn on_disk(
        &mut self,
        (machine, core): (usize, u16),
        start: u32,
        operation: u64,
    ) -> Result<(), String> {
        let full = self.machines[machine].disk_full_until_ns > self.now_ns;
        let own = &mut self.machines[machine];
        if own.start != start {
            return Ok(());
        }
        let reads = own.node().is_some_and(|node| node.disk.reads_memory(core, operation));
        let memory_ns = if reads { own.memory_stands_until_ns } else { 0 };
        let until_ns = own.disk_stands_until_ns.max(memory_ns);
        if until_ns > self.now_ns {
            // Poll, since the stall may be lifted early.
            let until_ns = until_ns.min(self.now_ns + LOOK_AGAIN_NS);
            self.at(until_ns, Event::Disk { machine, core, start, operation });
            return Ok(());
        }
        let fails = own.disk_fails;
        let State::Up(node) = &mut own.state else { return Ok(()) };
        let rng: &mut Rng = &mut self.rng;
        if fails && node.disk.is_log_write(core, operation) {
            own.disk_fails = false;
            node.fail_disk(core, operation, EIO, rng);
        } else if full && node.disk.is_preparation(core, operation) {
            node.fail_disk(core, operation, ENOSPC, rng);
        } else if let Some(errno) = self.spoils(machine, core, operation)? {
            let State::Up(node) = &mut self.machines[machine].state else { return Ok(()) };
            node.fail_disk(core, operation, errno, &mut self.rng);
        } else if let State::Up(node) = &mut self.machines[machine].state {
            node.finish_disk(core, operation);
        }
        self.schedule_soon(machine, core);
        Ok(())
    }

    /// Checks the invariants of the machine's replicas.
    fn look_at(&mut self, machine: usize) -> Result<(), String> {
        if let Some(message) = self.unexplained.take() {
            return Err(format!("node {} stopped: {message}", machine + 1));
        }
        if self.machines[machine].shards() != self.plan.shards {
            return Ok(());
        }
        // With many shards, each turn checks a sample.
        let step = usize::from(self.plan.shards).div_ceil(SHARDS_LOOKED_AT_MAX);
        for shard in self.shards().skip(self.now_ns as usize % step).step_by(step) {
            self.look_at_replica(machine, shard)?;
            self.look_at_version(machine, shard)?;
            self.look_at_pin(machine, shard)?;
        }
        Ok(())
    }

    fn look_at_replica(&mut self, machine: usize, shard: u16) -> Result<(), String> {
        let own = &mut self.machines[machine];
        let State::Up(node) = &own.state else { return Ok(()) };
        let core = node.core(own.home_of(shard));
        let Some(seen) = core.see().replica(shard) else {
            if self.plan.grows && self.outcome.joined == 0 {
                return Ok(());
            }
            return Err("a node of a cluster without a replica".into());
        };
        if seen.role == Role::Leader && own.is_wiped() && self.plan.wipes_many {
            return Err(format!("node {} leads without its directory: {seen:?}", machine + 1));
        }
        self.outcome.terms = self.outcome.terms.max(seen.term.0);
        let place = usize::from(shard);
        self.outcome.voids += u64::from(seen.voids > 0 && own.voids[place] != seen.voids);
        own.voids[place] = seen.voids;
        if seen.role == Role::Leader {
            let leader = *self.leaders.entry((shard, seen.term.0)).or_insert(machine);
            if leader != machine {
                return Err(format!("nodes {} and {} lead: {seen:?}", leader + 1, machine + 1));
            }
        }
        let now_at = (own.start, seen.applied.0);
        if own.compared[place] != now_at
            && let Some((index, digest)) = core.see().memory(shard)
        {
            own.compared[place] = now_at;
            let known = *self.digests.entry((shard, index.0)).or_insert(digest);
            if known != digest {
                return Err(format!(
                    "node {} has {digest} of shard {shard} as of entry {}, another had {known}: \
                     {seen:?}",
                    machine + 1,
                    index.0
                ));
            }
        }
        Ok(())
    }
}
