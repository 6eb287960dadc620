//! Injected faults and their schedule.

use engine::rng::Rng;
use replication::buggify;

use super::machine::Machine;
use super::plan::{Plan, Trouble};
use super::world::{Event, World};
use crate::sim::node::QueuedInput;

/// A run's fault frequency and mix.
pub struct FaultMix {
    /// Longest interval between faults.
    period_ns: u64,
    /// Fault kinds, each repeated by its weight.
    pub kinds: Vec<Trouble>,
}

impl FaultMix {
    /// Each run omits some kinds, since one fault can mask the bugs that another exposes.
    pub fn random(kinds: &[Trouble], plan: &Plan, rng: &mut Rng) -> FaultMix {
        let period_ns = [300_000_000, 1_000_000_000, 3_000_000_000][rng.below(3) as usize];
        let mut weighted = Vec::new();
        for (index, kind) in kinds.iter().enumerate() {
            let mut kind_rng = Rng::new(plan.seed ^ 0x7209_B1E5 ^ (index as u64) << 32);
            let rng = if index < Trouble::IN_ONE_ROW { &mut *rng } else { &mut kind_rng };
            let weight = rng.below(3).pow(2) as usize;
            weighted.extend(std::iter::repeat_n(*kind, weight));
        }
        match plan.only {
            Some(only) => FaultMix { period_ns: 1_500_000_000, kinds: vec![only] },
            None => FaultMix { period_ns, kinds: weighted },
        }
    }
}

impl World {
    /// Injects one random fault, and schedules the next.
    pub fn trouble(&mut self) -> Result<(), String> {
        if self.calm {
            return Ok(());
        }
        let delay_ns = self.rng.below(self.mood.period_ns);
        self.after(delay_ns, Event::Trouble);
        let random_machine = self.rng.below(self.machines.len() as u64) as usize;
        let leader = self.leaders.values().next_back().copied().unwrap_or(random_machine);
        let machine = if self.rng.below(2) == 0 { leader } else { random_machine };
        self.add_event(random_machine);
        let kinds = &self.mood.kinds;
        let drawn = self.rng.below(kinds.len().max(1) as u64) as usize;
        let Some(kind) = kinds.get(drawn).copied().filter(|kind| self.bears(*kind)) else {
            return Ok(());
        };
        self.history.note(self.now_ns, || format!("trouble at node {}: {kind:?}", machine + 1));
        let index = Trouble::ALL.iter().position(|known| *known == kind);
        if let Some(index) = index {
            self.outcome.troubles[index] += 1;
        }
        match kind {
            Trouble::Kill => self.kill(machine),
            Trouble::PowerCut => self.cut_power(machine),
            Trouble::PowerCutOfAll => self.cut_all_power(),
            Trouble::Pause => self.pause(machine, false),
            Trouble::PauseInTurn => self.pause(machine, true),
            Trouble::Partition => self.partition(),
            Trouble::PartitionsEnd => self.mend()?,
            Trouble::Disk => self.inject_disk_fault(machine),
            Trouble::Connections => self.disrupt_connections(),
            Trouble::Isolation => self.isolate(machine),
            Trouble::Stop => self.stop_gracefully(machine),
            Trouble::Failover => self.add_to_all(machine, || QueuedInput::Failover),
            Trouble::Wipe if self.plan.wipes_many => self.wipe_many(machine),
            Trouble::Wipe => self.wipe(machine),
            // One at a time: this fault takes several steps.
            Trouble::OldDirectory if self.machines.iter().any(Machine::has_copy) => {}
            Trouble::OldDirectory => self.put_back_copy(machine),
            Trouble::Move => self.move_member(machine),
            Trouble::OtherKey => self.replace_key(machine),
            Trouble::Join => self.begin_join(),
            Trouble::Remove => self.remove_member(machine),
            Trouble::Drain => self.drain_member(machine),
            Trouble::Rot => self.rot(machine),
            Trouble::WallClock => self.leap_wall_clock(machine),
            Trouble::Clock => self.leap_clock(machine),
            Trouble::CheckpointDisk => self.spoil_checkpoints(machine),
            Trouble::FailoverDeaf => {
                self.machines[machine].deaf_when_handing_over = true;
                self.add_to_all(machine, || QueuedInput::Failover);
            }
        }
        Ok(())
    }

    /// A random downtime before a stopped node restarts.
    pub(crate) fn back_ns(&mut self) -> u64 {
        // Half of the restarts happen within a lease that the node helped to grant.
        let max_ns = if self.rng.below(2) == 0 { 10_000_000 } else { 2_000_000_000 };
        self.rng.below(max_ns)
    }

    /// If stops are the only fault, keeps a majority up: otherwise writes may be in doubt.
    pub(super) fn stop_gracefully(&mut self, machine: usize) {
        let keeps_running = |machine: &Machine| machine.is_up() && !machine.told_to_stop;
        if self.plan.only.is_none() || self.machines.iter().all(keeps_running) {
            self.machines[machine].told_to_stop = self.machines[machine].is_up();
            self.add_to_all(machine, || QueuedInput::Shutdown);
            // A second signal skips the drain and the hand-over, so replies are still owed.
            if self.plan.buggify && self.outcome.stops % 2 == 1 {
                self.add_to_all(machine, || QueuedInput::Shutdown);
            }
        }
    }

    fn kill(&mut self, machine: usize) {
        self.outcome.kills += usize::from(self.machines[machine].is_up());
        let downtime_ns = self.back_ns();
        self.stop(machine, false, downtime_ns);
    }

    fn cut_power(&mut self, machine: usize) {
        self.outcome.power_cuts += usize::from(self.machines[machine].is_up());
        let downtime_ns = self.back_ns();
        self.stop(machine, true, downtime_ns);
    }

    /// Wipes one node at a time: wiping a majority or a sole node loses data. Skips a node that has
    /// not met all peers, since it has promised them nothing.
    fn wipe(&mut self, machine: usize) {
        let members = self.members();
        let others = members.iter().filter(|other| **other != machine);
        // A formerly standalone server would restart standalone: its flags name no peer.
        let is_standalone =
            self.plan.nodes == 1 && members.len() < 3 || self.plan.grows && machine == 0;
        let is_known_to_all = !is_standalone
            && members.contains(&machine)
            && others.into_iter().all(|other| self.machines[*other].has_met(machine));
        if !self.machines[machine].is_up()
            || self.machines.iter().any(Machine::is_wiped)
            || !is_known_to_all
        {
            return;
        }
        self.outcome.wipes += 1;
        let downtime_ns = self.back_ns();
        self.stop(machine, true, downtime_ns);
        self.machines[machine].wipe(&mut self.rng);
        let delay_ns = downtime_ns + self.rng.below(3_000_000_000);
        self.after(delay_ns, Event::Restore { machine });
    }

    /// Takes the next step towards starting a node from a stale directory: copy the directory;
    /// restart the node, so peers know a later start; let it and the leader commit without the
    /// rest; swap in the copy and stop the leader. One node at a time, as with wipes.
    pub(crate) fn put_back_copy(&mut self, machine: usize) {
        let members = self.members();
        if self.is_read_replica(machine) {
            return;
        }
        let none_wiped = !self.machines.iter().any(Machine::is_wiped);
        let leader = self.leaders.values().next_back().copied().unwrap_or(machine);
        if self.calm {
            return;
        }
        let delay_ns = 100_000_000 + self.rng.below(400_000_000);
        if !none_wiped || !members.contains(&machine) {
            return self.after(delay_ns, Event::PutBack { machine });
        }
        let target = &self.machines[machine];
        let mut others = members.iter().copied().filter(|other| *other != machine);
        // A departing node may still vote, and accepts the copy unless it saw a later start.
        let leaving = self.machines.iter().filter(|other| {
            !members.contains(&other.number) && other.is_up() && other.has_met(machine)
        });
        let all_saw_restart = others.clone().map(|other| &self.machines[other]).chain(leaving);
        let all_saw_restart =
            all_saw_restart.into_iter().all(|other| target.has_started_since_copy(other));
        let minority =
            others.clone().filter(|other| *other != leader).take((members.len() - 1) / 2);
        let minority: Vec<usize> = minority.collect();
        if all_saw_restart && target.is_up() && leader != machine && !self.wires.cut.is_empty() {
            self.swap_in_stale_directory(machine, leader);
            return;
        }
        if all_saw_restart && others.any(|other| other == leader) {
            let pairs =
                minority.iter().flat_map(|one| members.iter().map(move |other| (*one, *other)));
            let apart = pairs.filter(|(one, other)| one != other && !minority.contains(other));
            self.cut_links(apart.flat_map(|(one, other)| [(one, other), (other, one)]).collect());
        } else if self.machines[machine].keep_copy() {
            self.cut_power(machine);
        }
        self.after(delay_ns, Event::PutBack { machine });
    }

    fn swap_in_stale_directory(&mut self, machine: usize, leader: usize) {
        self.outcome.old_directories += 1;
        let downtime_ns = self.back_ns();
        self.stop(machine, true, downtime_ns);
        self.machines[machine].put_back_copy();
        let leader_downtime_ns = 1_000_000_000 + self.rng.below(2_000_000_000);
        self.stop(leader, true, leader_downtime_ns);
        self.after(1, Event::Mend);
        let delay_ns = downtime_ns + self.rng.below(3_000_000_000);
        self.after(delay_ns, Event::Restore { machine });
    }

    /// Gives a wiped node its original directory back.
    pub fn restore(&mut self, machine: usize) {
        let downtime_ns = self.back_ns();
        // If the node is already down, its pending boot uses the restored directory.
        self.stop(machine, false, downtime_ns);
        self.machines[machine].restore();
        self.history.note(self.now_ns, || format!("node {} has its directory again", machine + 1));
    }

    fn cut_all_power(&mut self) {
        (0..self.machines.len()).for_each(|machine| self.cut_power(machine));
    }

    /// Pauses the process, between turns or within one.
    fn pause(&mut self, machine: usize, in_turn: bool) {
        self.outcome.pauses += 1;
        let for_ns = self.rng.below(2_500_000_000);
        let target = &mut self.machines[machine];
        if in_turn {
            target.stops_in_turn_ns = for_ns;
            target.is_next_pause_busy = for_ns.is_multiple_of(2);
            // Otherwise the resumed turn would also read the peers' messages.
            if self.rng.below(2) == 0 {
                self.isolate(machine);
            }
        } else {
            target.paused_until_ns = self.now_ns + for_ns;
        }
    }

    /// Partitions the nodes into two groups, or cuts random one-way links.
    fn partition(&mut self) {
        let count = self.machines.len();
        let apart: Vec<bool> = (0..count).map(|_| self.rng.below(3) == 0).collect();
        let is_two_groups = self.rng.below(3) > 0;
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let cut: Vec<_> = pairs
            .filter(|(from, to)| match is_two_groups {
                true => apart[*from] != apart[*to],
                false => from != to && self.rng.below(4) == 0,
            })
            .collect();
        self.cut_links(cut);
    }

    /// Cuts the machine's outgoing peer traffic, and usually the incoming too.
    fn isolate(&mut self, machine: usize) {
        let others = (0..self.machines.len()).filter(|other| *other != machine);
        let deaf = self.rng.below(3);
        let cut = others.flat_map(|other| {
            let (to, from) = ((machine, other), (other, machine));
            [to, from].into_iter().take(if deaf == 0 { 1 } else { 2 })
        });
        self.cut_links(cut.collect());
    }

    /// Cuts the machine's incoming peer traffic.
    pub(crate) fn deafen(&mut self, machine: usize) {
        let others = (0..self.machines.len()).filter(|other| *other != machine);
        self.cut_links(others.map(|other| (other, machine)).collect());
    }

    fn cut_links(&mut self, pairs: Vec<(usize, usize)>) {
        self.outcome.partitions += 1;
        let shown: Vec<_> = pairs.iter().map(|(from, to)| (from + 1, to + 1)).collect();
        self.history.note(self.now_ns, || format!("cut: {shown:?}"));
        self.wires.cut = pairs.into_iter().collect();
        for wire in self.wires.cut_ones() {
            let delay_ns = 500_000_000 + self.rng.below(4_000_000_000);
            self.after(delay_ns, Event::TimeOut { wire });
        }
        let delay_ns = self.rng.below(4_000_000_000);
        self.after(delay_ns, Event::Mend);
    }

    /// Heals all partitions.
    pub(crate) fn mend(&mut self) -> Result<(), String> {
        self.wires.cut.clear();
        self.let_go()
    }

    fn inject_disk_fault(&mut self, machine: usize) {
        let until_ns = self.now_ns + self.rng.below(2_000_000_000);
        let kind = self.rng.below(4);
        let target = &mut self.machines[machine];
        match kind {
            0 => target.disk_fails = target.is_up(),
            1 => {
                target.disk_full_until_ns = until_ns;
                self.outcome.disks_full += 1;
            }
            _ => target.disk_slow_until_ns = until_ns,
        }
    }

    fn disrupt_connections(&mut self) {
        let breaks = self.rng.below(2) == 0;
        for wire in self.wires.ids() {
            if self.rng.below(3) > 0 {
                continue;
            }
            if breaks {
                self.break_wire(wire);
            } else if let Some(connection) = self.wires.get_mut(wire) {
                connection.stalled = true;
                let delay_ns = self.rng.below(1_000_000_000);
                self.after(delay_ns, Event::Unstall { wire });
            }
        }
    }

    /// Stops injecting faults, and heals the active ones.
    pub(crate) fn calm_down(&mut self) -> Result<(), String> {
        self.calm = true;
        self.rare_ways = buggify::end();
        self.outcome.rare_ways = self.rare_ways.iter().map(|(_, times)| times).sum();
        self.calm_since_ns = self.now_ns;
        self.history.note(self.now_ns, || "the faults cease".into());
        for machine in &mut self.machines {
            machine.disk_fails = false;
            machine.disk_full_until_ns = 0;
            machine.enlarge_disk();
            machine.disk_slow_until_ns = 0;
            machine.spoiling = None;
            machine.stops_in_turn_ns = 0;
            machine.deaf_when_handing_over = false;
        }
        for wire in self.wires.ids() {
            self.unstall(wire)?;
        }
        self.retime_the_rest();
        self.upgrade_the_rest();
        self.mend()
    }
}
