//! Converts a standalone server into the run's cluster, while faults are injected.

use base::machine::founding::GrowthOrder;
use server_core::replica::shard::ReplicaState;

use super::plan::Trouble;
use super::world::{Event, World};
use crate::sim::node::QueuedInput;

/// Between two steps of the operator.
const STEP_NS_MAX: u64 = 400_000_000;
const STEP_OPERATIONS: usize = 15;
const DOWN_NS_MAX: u64 = 10_000_000;

impl World {
    pub(crate) fn begin_alone(&mut self) {
        self.machines[0].config.cluster = None;
        // The first node has no names of others to look for.
        self.plan.named = false;
        let delay_ns = self.rng.below(STEP_NS_MAX);
        self.after(delay_ns, Event::Grow);
    }

    /// The operator repeats the command, and starts machines, until all of them vote.
    pub fn grow(&mut self) {
        let count = self.plan.nodes as usize;
        let first = self.machines[0].node().and_then(|node| node.core(0).see().members(0));
        if first.is_some_and(|members| members.voters.len() >= count) {
            self.is_growing = false;
            return self.allow_operations(self.plan.operations);
        }
        self.allow_operations(STEP_OPERATIONS);
        let address = self.machines[0].address();
        let (advertise, peer_port) = (Some(address.ip().to_string()), Some(address.port()));
        self.add(
            0,
            0,
            QueuedInput::Grow(GrowthOrder { token: String::new(), advertise, peer_port }),
        );
        if self.machines.len() < count {
            self.begin_join();
        }
        let delay_ns = self.rng.below(STEP_NS_MAX);
        self.after(delay_ns, Event::Grow);
    }

    /// A standalone server would answer all operations of a run before the others have joined.
    ///
    /// A standby gets none: its clients' writes would be missing from the history that it inherits.
    pub(crate) fn allow_operations(&mut self, count: usize) {
        if !self.calm && !self.hosts.begins_as_standby {
            self.left = self.left.max(count);
            self.wake_clients();
        }
    }

    /// Whether this fault may be injected now. A cluster that is still growing has no copy to
    /// spare, and its operator changes nothing else.
    pub fn bears(&self, kind: Trouble) -> bool {
        use Trouble::{Move, OldDirectory, Remove, Rot, Wipe};
        (!self.is_growing || !matches!(kind, Move | OldDirectory | Remove | Rot | Wipe))
            && self.bears_in_split(kind)
            && self.allows_fault_with_loss(kind)
    }

    /// Runs after each turn. Random faults rarely hit the brief conversion, so this cuts power.
    pub(crate) fn look_at_growth(&mut self, machine: usize) -> Result<(), String> {
        if !self.is_growing || machine != 0 {
            return Ok(());
        }
        let has_grown = self.machines[0].note_growth();
        let Some(node) = self.machines[0].node() else { return Ok(()) };
        let first = node.core(0).see();
        if first.members(0).is_some_and(|all| all.voters.len() == 2 && all.learners.is_empty()) {
            return Err("the second node votes, and there is no third".into());
        }
        let is_changing = first.is_growing()
            || first.replica(0).is_some_and(|replica| {
                replica.term.0 == 2 && !matches!(replica.standing, ReplicaState::Serving { .. })
            });
        let one_in = match first.replica(0) {
            _ if has_grown => 3,
            _ if is_changing => 30,
            // These leave aborted entries in the standalone server's logs.
            None => 150,
            Some(_) => return Ok(()),
        };
        if !self.calm && self.rng.below(one_in) == 0 {
            self.history.note(self.now_ns, || "power is cut while node 1 grows".into());
            let downtime_ns = self.rng.below(DOWN_NS_MAX);
            self.stop(0, false, downtime_ns);
        }
        Ok(())
    }
}
