//! Checks that a node that lost its private key, but kept its data and the token, receives no
//! entries: the membership pins its public key. It rejoins once the key is restored.

use replication::group::NodeId;
use replication::ids::Index;

use super::machine::Machine;
use super::world::{Event, World};
use crate::sim::node::Node;

impl World {
    /// One at a time, and only where every core of every node knows the pin.
    pub(crate) fn replace_key(&mut self, machine: usize) {
        let knows_pin = |other: &Machine| {
            let has_pin = |node: &Node, core| {
                let roster = node.core(core).see().roster();
                roster.get(NodeId(machine as u64 + 1)).is_some_and(|member| member.key.is_some())
            };
            other.barred_behind.is_none()
                && other.node().is_some_and(|node| (0..node.cores()).all(|it| has_pin(node, it)))
        };
        if !self.machines.iter().all(knows_pin) {
            return;
        }
        let newest = |shard| self.machines.iter().filter_map(|it| last_entry(it, shard)).max();
        let Some(newest) = self.shards().map(newest).collect() else { return };
        let downtime_ns = self.back_ns();
        self.stop(machine, false, downtime_ns);
        self.machines[machine].barred_behind = Some(newest);
        let delay_ns = downtime_ns + self.rng.below(3_000_000_000);
        self.after(delay_ns, Event::Restore { machine });
    }

    /// Checks that a node with a wrong key has received no new entry of the shard.
    pub(crate) fn look_at_pin(&self, machine: usize, shard: u16) -> Result<(), String> {
        let host = &self.machines[machine];
        let Some(barred) = &host.barred_behind else { return Ok(()) };
        match last_entry(host, shard).filter(|last| *last > barred[usize::from(shard)]) {
            Some(Index(last)) => Err(format!(
                "node {} has another key than its pin, and got entry {last} of shard {shard}",
                machine + 1
            )),
            None => Ok(()),
        }
    }
}

fn last_entry(machine: &Machine, shard: u16) -> Option<Index> {
    Some(machine.node()?.core(machine.home_of(shard)).see().replica(shard)?.last)
}
