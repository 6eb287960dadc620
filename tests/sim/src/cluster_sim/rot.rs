//! Injects bit flips on the disks of running and stopped nodes. A node repairs itself from its
//! previous checkpoint and log, or from peers. Otherwise it refuses to start, naming the damage,
//! and an operator replaces it. Its data must never diverge from the other nodes'.

use replication::group::NodeId;
use server::mesh::members::MembersOrder;

use super::machine::State;
use super::world::{Event, World};

/// The operator notices a refused start within this time.
const NOTICED_NS_MAX: u64 = 1_000_000_000;
const ASK_NS_MAX: u64 = 200_000_000;

impl World {
    /// Flips a bit in a checkpoint, or in a log record that later records mark durable. A majority
    /// of the disks stays intact.
    pub fn rot(&mut self, machine: usize) {
        let rotten = self.machines.iter().filter(|machine| machine.is_rotten).count();
        let most = match self.plan.spreads {
            // A shard has three replicas, and those of a server that has grown may still be coming.
            true => usize::from(!self.plan.grows),
            false => (self.plan.nodes as usize - 1) / 2,
        };
        let own = &mut self.machines[machine];
        let may = own.is_rotten || rotten < most && self.outcome.removed == 0;
        if !may || own.is_wiped() || own.is_lost {
            return;
        }
        // A damaged log stops its archiver, and moves would wait for that.
        let of_log = self.rng.below(2) == 0 && !(self.plan.spreads && self.plan.archives);
        let disk = match &mut own.state {
            State::Up(node) => &mut node.disk,
            State::Down(disk) => disk,
        };
        let what = match of_log {
            true => disk.acknowledged_bit(&mut self.rng).map(|bit| {
                disk.flip(bit);
                format!("{bit:?}")
            }),
            false => disk.files.rot(&mut self.rng),
        };
        let Some(what) = what else { return };
        own.is_rotten = true;
        self.outcome.rotten_logs += usize::from(of_log);
        self.outcome.rotten_checkpoints += usize::from(!of_log);
        self.history.note(self.now_ns, || format!("a bit of node {} flips: {what}", machine + 1));
    }

    /// Handles a corrupt node's refused start. The error must locate the corruption.
    pub fn lose_rotten(&mut self, machine: usize, why: &str) -> Result<(), String> {
        let in_file = why.contains(" at offset ") && why.contains(".log");
        // Startup reports corrupt checkpoints before it reads the logs.
        let in_checkpoint = why.contains("no valid checkpoint") || why.contains(".ckpt");
        if !in_file && !in_checkpoint {
            return Err(format!("a start is refused, and does not say where: {why}"));
        }
        self.history.note(self.now_ns, || why.to_owned());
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
        self.order(MembersOrder::Remove(NodeId(machine as u64 + 1)));
        let delay_ns = self.rng.below(ASK_NS_MAX);
        self.after(delay_ns, Event::Replace { machine });
    }
}

#[cfg(test)]
mod tests;
