//! Checks WAIT's replies against the disks: the reported number of followers must have on stable
//! storage all entries that were released (durable and decided) when WAIT was sent.
//!
//! The disks are read as recovery after a power failure would read them. The leader's release point
//! when WAIT is sent is a lower bound of that when it arrives, and a later leader starts with all
//! committed entries. Followers may be further ahead: they apply entries that a majority has, while
//! the leader also waits for its own disk. Earlier writes of the same pipeline must be stored too,
//! but are not checked.

use server_core::core::view::ReplicaView;
use server_core::replica::shard::ReplicaState;

use super::client::PendingOperation;
use super::operation::Operation;
use super::world::World;
use crate::sim::client::Reply;

/// The cluster's state when a WAIT was sent.
pub struct WaitBaseline {
    /// By shard: the last entry that the leader had released or, without a leader, that any node
    /// had applied.
    released: Vec<u64>,
    leader: Option<Leader>,
}

/// The serving leader, and its term in each shard.
#[derive(PartialEq, Eq)]
struct Leader {
    machine: usize,
    terms: Vec<u64>,
}

impl World {
    /// Captures the cluster's state if `operation` is a WAIT.
    pub fn since(&self, operation: Operation) -> Option<WaitBaseline> {
        let Operation::Wait { .. } = operation else { return None };
        let released = |shard| {
            let replica = self.machines.iter().filter_map(|machine| {
                let core = machine.node()?.core(machine.home_of(shard));
                core.see().replica(shard)
            });
            let serves =
                |replica: &ReplicaView| matches!(replica.standing, ReplicaState::Serving { .. });
            // Prefer the serving leader.
            replica
                .map(|replica| (serves(&replica), replica.applied.0))
                .max()
                .map_or(0, |(_, last)| last)
        };
        Some(WaitBaseline {
            released: self.shards().map(released).collect(),
            leader: self.serving_leader(),
        })
    }

    /// The node that serves all shards, if there is exactly one.
    fn serving_leader(&self) -> Option<Leader> {
        let mut serving = self.machines.iter().filter_map(|machine| {
            let node = machine.node()?;
            let terms = self.shards().map(|shard| {
                let replica = node.core(machine.home_of(shard)).see().replica(shard)?;
                match replica.standing {
                    ReplicaState::Serving { term } => Some(term.0),
                    _ => None,
                }
            });
            Some(Leader { machine: machine.number, terms: terms.collect::<Option<_>>()? })
        });
        serving.next().filter(|_| serving.next().is_none())
    }

    /// Checks that at least as many disks hold the entries as WAIT reported.
    pub(crate) fn check_holders(&mut self, pending: &PendingOperation) -> Result<(), String> {
        let (Some(baseline), [Reply::Integer(reported)]) = (&pending.since, &pending.replies[..])
        else {
            return Ok(());
        };
        self.outcome.held += 1;
        self.outcome.holders += *reported as usize;
        // The leader does not count itself.
        let leader =
            baseline.leader.as_ref().filter(|then| self.serving_leader().as_ref() == Some(then));
        let leader_machine = leader.map(|leader| leader.machine);
        let mut holders = Vec::new();
        for machine in self.machines.iter().filter(|machine| Some(machine.number) != leader_machine)
        {
            let last = machine.durable_entries();
            let has_all = last.is_none_or(|last| {
                last.iter().zip(&baseline.released).all(|(last, released)| last >= released)
            });
            if has_all {
                holders.push(machine.number + 1);
            }
        }
        if *reported > holders.len() as i64 {
            return Err(format!(
                "WAIT said {reported}, but beside {:?} only the disks of {holders:?} have {:?}{}",
                leader_machine.map(|machine| machine + 1),
                baseline.released,
                self.sight()
            ));
        }
        Ok(())
    }
}
