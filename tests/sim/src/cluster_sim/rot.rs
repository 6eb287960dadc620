//! Injects bit flips on the disks of running and stopped nodes. A node repairs itself from its
//! previous checkpoint and log, or from peers. Otherwise it refuses to start, naming the damage,
//! and an operator replaces it. Its data must never diverge from the other nodes'.

use base::machine::known_peers::KnownPeers;
use replication::group::NodeId;
use server_core::mesh::members::MembershipChange;

use super::machine::State;
use super::world::{Event, World};

/// The operator notices a refused start within this time.
const NOTICED_NS_MAX: u64 = 1_000_000_000;
const RETRY_NS_MAX: u64 = 200_000_000;

impl World {
    /// Flips a bit in a checkpoint, or in a log record that later records mark durable. A majority
    /// of the disks stays intact.
    pub(crate) fn rot(&mut self, machine: usize) {
        let corrupt = self.machines.iter().filter(|machine| machine.is_rotten).count()
            + self.founders_awaiting(machine);
        let max_corrupt = match self.plan.spreads {
            // A shard has three replicas, and those of a server that has grown may still be coming.
            true => usize::from(!self.plan.grows),
            false => (self.plan.nodes as usize - 1) / 2,
        };
        let target = &mut self.machines[machine];
        let is_allowed = target.is_rotten || corrupt < max_corrupt && self.outcome.removed == 0;
        if !is_allowed || target.is_wiped() || target.is_lost {
            return;
        }
        // A damaged log stops its archiver, and moves would wait for that.
        let hits_log = self.rng.below(2) == 0 && !(self.plan.spreads && self.plan.archives);
        let disk = match &mut target.state {
            State::Up(node) => &mut node.disk,
            State::Down(disk) => disk,
        };
        let location = match hits_log {
            true => disk.acknowledged_bit(&mut self.rng).map(|bit| {
                disk.flip(bit);
                format!("{bit:?}")
            }),
            false => disk.files.rot(&mut self.rng),
        };
        let Some(location) = location else { return };
        target.is_rotten = true;
        if self.plan.watches_files {
            let delay_ns = self.rng.below(NOTICED_NS_MAX);
            self.after(delay_ns, Event::Scrub { machine });
        }
        self.outcome.rotten_logs += usize::from(hits_log);
        self.outcome.rotten_checkpoints += usize::from(!hits_log);
        self.history
            .note(self.now_ns, || format!("a bit of node {} flips: {location}", machine + 1));
    }

    /// The founders that have no data and have never met this one. They cannot be told from wiped
    /// nodes, and must not vote without it (ADR 12). So they would be lost with it.
    fn founders_awaiting(&self, machine: usize) -> usize {
        let founders = if self.plan.grows { 0..0 } else { 0..self.plan.nodes as usize };
        let others = founders.clone().filter(|it| *it != machine && founders.contains(&machine));
        others
            .map(|other| &self.machines[other])
            .filter(|it| !it.is_wiped() && it.metadata.known(machine as u64 + 1).is_none())
            .filter(|it| it.compared.iter().any(|(_, index)| *index == 0))
            .count()
    }

    /// Handles a corrupt node's refused start. The error must locate the corruption.
    pub(crate) fn lose_rotten(&mut self, machine: usize, error: &str) -> Result<(), String> {
        let in_file = error.contains(" at offset ") && error.contains(".log");
        // Startup reports corrupt checkpoints before it reads the logs.
        let in_checkpoint = error.contains("no valid checkpoint") || error.contains(".ckpt");
        if !in_file && !in_checkpoint {
            return Err(format!("a start is refused, and does not say where: {error}"));
        }
        if self.machines[machine].is_repaired {
            return Err(format!("a start is refused although all files were rewritten: {error}"));
        }
        self.history.note(self.now_ns, || error.to_owned());
        self.outcome.rot_refused += 1;
        self.machines[machine].is_lost = true;
        self.to_replace += 1;
        let delay_ns = self.rng.below(NOTICED_NS_MAX);
        self.after(delay_ns, Event::Replace { machine });
        Ok(())
    }

    /// The operator removes the machine, then adds a new one.
    pub fn replace(&mut self, machine: usize) {
        let members = self.members();
        if !members.is_empty() && !members.contains(&machine) {
            self.outcome.replaced += 1;
            self.to_replace -= 1;
            return self.begin_join();
        }
        self.order(MembershipChange::Remove(NodeId(machine as u64 + 1)));
        let delay_ns = self.rng.below(RETRY_NS_MAX);
        self.after(delay_ns, Event::Replace { machine });
    }
}

#[cfg(test)]
mod tests;
