//! Injects clock jumps. The wall clock may jump any distance, since only key expiry depends on it.
//! If the monotonic clock jumps further than the leader lease tolerates, reads may be stale until
//! the lease expires. No other guarantee may break.

use super::world::World;

/// The wall clock jumps by less than 2^40 ms: 35 years.
const WALL_MS_BITS: u64 = 40;
/// The monotonic clock jumps forward by less than 2^42 ns: an hour. All timers then fire.
const AHEAD_NS_BITS: u64 = 42;
/// Largest backward jump, which delays all timers equally.
const BACK_NS_MAX: u64 = 3_000_000_000;
/// Outlasts a leader lease, and a paused turn that holds an old clock reading.
const LEASE_EXPIRY_NS: u64 = 5_000_000_000;

/// A leap that makes a running script exceed the default `busy-reply-threshold`.
const SCRIPT_LEAP_NS_MIN: i64 = 4_000_000_000;
/// The time in which such a script ends and the refusals arrive.
const BUSY_NS_MAX: u64 = 5_000_000_000;

impl World {
    /// The workload's scripts are short, except by a leader's clock that has just leapt.
    pub(super) fn may_be_busy(&self) -> bool {
        self.now_ns < self.busy_until_ns
    }

    pub(crate) fn leap_wall_clock(&mut self, machine: usize) {
        let bits = self.rng.below(WALL_MS_BITS);
        let distance_ms = self.rng.below(1 << bits) as i64;
        let ahead_ms = if self.rng.below(2) == 0 { distance_ms } else { -distance_ms };
        self.outcome.wall_leaps += 1;
        self.history.note(self.now_ns, || {
            format!("the wall clock of node {} is {ahead_ms} ms ahead", machine + 1)
        });
        self.machines[machine].set_wall_clock(ahead_ms);
    }

    pub(crate) fn leap_clock(&mut self, machine: usize) {
        let is_backward = self.rng.below(2) == 0;
        let by_ns = match is_backward {
            true => -(self.rng.below(BACK_NS_MAX) as i64),
            false => {
                let bits = self.rng.below(AHEAD_NS_BITS);
                self.rng.below(1 << bits) as i64
            }
        };
        self.outcome.leaps += 1;
        self.history.note(self.now_ns, || {
            format!("the monotonic clock of node {} leaps by {by_ns} ns", machine + 1)
        });
        let jumped_ns = self.machines[machine].leap_clock(by_ns);
        let host = &self.machines[machine];
        let leads = |shard| {
            let replica = self.inspect(machine, shard).and_then(|it| it.replica(shard));
            replica.is_none_or(|it| it.role == replication::group::Role::Leader)
        };
        if jumped_ns >= SCRIPT_LEAP_NS_MIN && host.is_up() && (0..host.shards()).any(leads) {
            self.busy_until_ns = self.now_ns + BUSY_NS_MAX;
        }
        // A slow clock takes longer to regain its old value.
        let until_ns = self.now_ns + jumped_ns.min(0).unsigned_abs() * 2 + LEASE_EXPIRY_NS;
        self.history.distrust_leases(self.now_ns, until_ns);
        for core in 0..self.machines[machine].running_cores() {
            self.schedule_turn(machine, core, self.now_ns);
        }
    }
}

#[cfg(test)]
mod tests {
    use faults::Fault;

    use super::super::plan::Plan;
    use super::super::planted::WRONG_DATA;
    use super::super::tests::plan;
    use super::*;
    use crate::planted::assert_detects;

    /// An hour: no lease lasts so long.
    const BACK_MS: i64 = -3_600_000;
    const PAUSE_NS: u64 = 3_000_000_000;
    const BEGIN_NS_MAX: u64 = 5_000_000_000;
    const CUT_OFF_NS: u64 = 1_000_000_000;
    /// Clients connected to the leader when it resumes.
    const READERS: usize = 3;
    const SEEDS: u64 = 12;

    /// A leader is paused and partitioned while its wall clock jumps back. By that clock its lease
    /// looks fresh, and its Raft ticks have not yet revealed the lost quorum.
    fn leap_back(seed: u64) -> Result<(), String> {
        let mut world = World::new(Plan { nodes: 3, operations: 1_000, ..plan(seed) })?;
        world.mood.kinds.clear();
        // Reads at followers are answered before the first election too.
        world.run_until(BEGIN_NS_MAX, "a leader", |world| !world.leaders.is_empty())?;
        world.run_until(BEGIN_NS_MAX, "operations", |world| world.outcome.done > 100)?;
        let leader = *world.leaders.values().next_back().ok_or("nobody leads")?;
        world.machines[leader].set_wall_clock(BACK_MS);
        world.machines[leader].paused_until_ns = world.now_ns + PAUSE_NS;
        let others = (0..world.machines.len()).filter(|other| *other != leader);
        world.wires.cut = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        write_on(&mut world, PAUSE_NS)?;
        for client in 0..READERS {
            world.drop_client(client);
            world.clients[client].machine = leader;
        }
        write_on(&mut world, CUT_OFF_NS)?;
        let next = *world.leaders.values().next_back().ok_or("nobody leads")?;
        assert_ne!(next, leader, "nobody else leads");
        world.live()
    }

    fn write_on(world: &mut World, for_ns: u64) -> Result<(), String> {
        let until_ns = world.now_ns + for_ns;
        while world.now_ns < until_ns {
            world.left = world.left.max(100);
            world.step()?;
        }
        Ok(())
    }

    #[test]
    #[ignore = "a long search"]
    fn a_lease_does_not_rest_on_the_wall_clock() {
        (0..SEEDS).for_each(|seed| leap_back(seed).unwrap());
        assert_detects(Fault::LeaseByWallClock, WRONG_DATA, || (0..SEEDS).try_for_each(leap_back));
    }
}
