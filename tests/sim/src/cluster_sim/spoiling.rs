//! Injects I/O and disk-full errors when checkpoint files are created, written, synced, renamed or
//! read. The node must continue with its log, and retry after a delay until it succeeds.

use replication::checkpoint::catalogue::parse_name;

use super::machine::Machine;
use super::nodes::{EIO, ENOSPC};
use super::world::World;
use crate::sim::node::Node;

const DURATION_NS_MAX: u64 = 20_000_000_000;
/// Shortest retry delay: one second, less clock drift.
const RETRY_NS_MIN: u64 = 950_000_000;

/// A period of injected checkpoint I/O errors.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointFaults {
    until_ns: u64,
    errno: i32,
    /// Share of operations that fail.
    percent: u64,
}

impl World {
    pub(crate) fn spoil_checkpoints(&mut self, machine: usize) {
        let until_ns = self.now_ns + self.rng.below(DURATION_NS_MAX);
        let errno = if self.rng.below(2) == 0 { EIO } else { ENOSPC };
        let percent = [20, 60, 100][self.rng.below(3) as usize];
        self.machines[machine].spoiling = Some(CheckpointFaults { until_ns, errno, percent });
    }

    /// The errno to inject into a checkpoint operation, if any.
    pub(crate) fn spoils(
        &mut self,
        machine: usize,
        core: u16,
        operation: u64,
    ) -> Result<Option<i32>, String> {
        self.check_retry_delay(machine, core, operation)?;
        let host = &mut self.machines[machine];
        let Some(faults) = host.spoiling.filter(|faults| faults.until_ns > self.now_ns) else {
            return Ok(None);
        };
        let Some(node) = host.node() else { return Ok(None) };
        if !node.disk.is_about_checkpoint(core, operation) || self.rng.below(100) >= faults.percent
        {
            return Ok(None);
        }
        self.outcome.spoilt += 1;
        if let Some((name, _)) = node.disk.checkpoint_made(core, operation) {
            let file = describe_file(node, core, &name);
            host.spoilt.insert((core, file), self.now_ns);
        }
        Ok(Some(faults.errno))
    }

    /// Checks that a failed checkpoint file is not recreated too soon.
    fn check_retry_delay(&self, machine: usize, core: u16, operation: u64) -> Result<(), String> {
        let host = &self.machines[machine];
        let Some(node) = host.node() else { return Ok(()) };
        let Some((name, true)) = node.disk.checkpoint_made(core, operation) else { return Ok(()) };
        let name = describe_file(node, core, &name);
        let failed = host.spoilt.get(&(core, name.clone()));
        match failed.map(|failed_ns| self.now_ns - failed_ns) {
            Some(elapsed_ns) if elapsed_ns < RETRY_NS_MIN && !host.has_leapt => Err(format!(
                "core {core} of node {} makes {name} again {} ms after it failed",
                machine + 1,
                elapsed_ns / 1_000_000
            )),
            _ => Ok(()),
        }
    }

    /// Whether all members have recovered from injected checkpoint errors.
    pub(crate) fn are_checkpoints_well(&self) -> bool {
        let failed = |machine: &Machine| {
            let node = machine.node();
            node.is_some_and(|node| {
                (0..node.cores()).any(|core| node.core(core).see().checkpoint_failed())
            })
        };
        let members = self.members();
        self.outcome.spoilt == 0 || !members.iter().any(|number| failed(&self.machines[*number]))
    }
}

/// A node receives only checkpoints beyond its applied index. After a failed transfer it may reach
/// that index through the log, and its own checkpoint of the same name is then a first attempt.
fn describe_file(node: &Node, core: u16, name: &str) -> String {
    let is_received = parse_name(name.trim_end_matches(".new")).is_some_and(|(shard, index)| {
        node.core(core).see().replica(shard.0).is_some_and(|replica| replica.applied < index)
    });
    format!("the {} {name}", if is_received { "received" } else { "own" })
}

#[cfg(test)]
mod tests {
    use faults::{Fault, plant};

    use super::super::plan::{Plan, Trouble};
    use super::super::tests::plan;
    use super::*;

    const SPOILT_NS: u64 = 12_000_000_000;
    /// Per core: the first attempt, and retries after 1, 2 and 4 seconds.
    const FAILURES_MAX: usize = 4;
    const UNDER_WAY_MAX: u64 = 64;

    /// A lagging follower cannot write the checkpoints that it receives. Returns the number of
    /// failed operations, or `None` if it caught up without a checkpoint.
    fn spoil_follower(seed: u64) -> Result<Option<usize>, String> {
        let only = Some(Trouble::PartitionsEnd);
        let plan = Plan { nodes: 3, shards: 1, cores: 1, operations: 1_000, only, ..plan(seed) };
        let mut world = World::new(plan)?;
        for machine in &mut world.machines {
            machine.config.catch_up_log_bytes = 0;
            machine.config.catch_up_memory_bytes = 1;
            machine.config.checkpoint_log_bytes = 2_000;
        }
        (0..3).for_each(|machine| world.stop(machine, false, 1));
        world.run_for(1_000_000_000)?;
        world.stop(2, false, 2_000_000_000);
        let until_ns = world.now_ns + SPOILT_NS;
        let faults = CheckpointFaults { until_ns, errno: ENOSPC, percent: 100 };
        world.machines[2].spoiling = Some(faults);
        while world.now_ns < until_ns {
            world.left = world.left.max(100);
            world.step()?;
        }
        let last = |machine: usize| {
            let node = world.machines[machine].node()?;
            node.core(0).see().replica(0).map(|seen| seen.last.0)
        };
        // Even a current follower lacks the entries in flight.
        if last(2).map(|last| last + UNDER_WAY_MAX) >= last(0).min(last(1)) {
            return Ok(None);
        }
        let failures = world.outcome.spoilt;
        let received = |world: &World| world.machines[2].node().map(received_by);
        assert_eq!(received(&world), Some(0));
        world.run_until(20_000_000_000, "a checkpoint", |world| received(world) > Some(0))?;
        world.live()?;
        Ok(Some(failures))
    }

    fn failures() -> Vec<usize> {
        (0..20).filter_map(|seed| spoil_follower(seed).unwrap()).take(6).collect()
    }

    /// Also checks that a follower without backoff exceeds the limit.
    #[test]
    #[ignore = "a long search"]
    fn a_follower_that_cannot_write_checkpoints_is_sent_them_more_and_more_rarely() {
        let patient = failures();
        // Each attempt and its cleanup fail. Local checkpoints retry every ten seconds.
        assert!(patient.iter().all(|count| *count <= 2 * FAILURES_MAX + 4), "{patient:?}");
        assert!(patient.iter().sum::<usize>() >= 12, "{patient:?}");
        plant(Some(Fault::SpoiltAtOnce));
        let hasty = failures();
        plant(None);
        assert!(hasty.iter().all(|count| *count > 2 * FAILURES_MAX + 4), "{hasty:?}");
    }

    fn received_by(node: &Node) -> u64 {
        (0..node.cores()).map(|core| node.core(core).see().checkpoints_received()).sum()
    }
}
