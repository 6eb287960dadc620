//! Adds unique events under faults, and checks that all members end with the same history.

use std::cell::Cell;
use std::collections::BTreeSet;

use super::world::World;
use crate::sim::node::QueuedInput;

const RECORDED_NS_MAX: u64 = 15_000_000_000;

impl World {
    /// Adds an event at each core of a machine. Returns the text of the first.
    pub(crate) fn add_event(&mut self, machine: usize) -> String {
        let (name, core) = (format!("probe {}/{machine}/", self.now_ns), Cell::new(0));
        if self.plan.events {
            self.add_to_all(machine, || {
                QueuedInput::Event(format!("{name}{}", core.replace(core.get() + 1)))
            });
        }
        name + "0"
    }

    /// Every member's event arrives, none is repeated, and each recorded leader has a later term.
    pub(crate) fn audit_events(&mut self) -> Result<(), String> {
        let members = self.members();
        if members.iter().any(|machine| self.events_at(*machine).is_none()) {
            return Ok(());
        }
        let added: Vec<_> = members.iter().map(|machine| self.add_event(*machine)).collect();
        self.run_until(RECORDED_NS_MAX, "equal event histories", |world| {
            let first = world.events_at(members[0]);
            first.as_ref().is_some_and(|text| added.iter().all(|event| text.contains(event)))
                && members.iter().all(|machine| world.events_at(*machine) == first)
        })?;
        let (history, mut seen) = (self.events_at(members[0]).unwrap_or_default(), BTreeSet::new());
        let mut probes = history.lines().filter_map(|line| line.split(" probe ").nth(1));
        if let Some(probe) = probes.find(|probe| !seen.insert(*probe)) {
            return Err(format!("the event {probe} was recorded twice"));
        }
        let term_of = |line: &str| line.split(" in term ").nth(1)?.split(',').next()?.parse().ok();
        let terms: Vec<u64> = history.lines().filter_map(term_of).collect();
        // Terms begin anew at a split.
        if terms.is_empty() || !self.plan.splits && !terms.is_sorted_by(|a, b| a < b) {
            return Err(format!("the recorded leaders have the terms {terms:?}"));
        }
        Ok(())
    }

    fn events_at(&self, machine: usize) -> Option<String> {
        self.machines[machine].node()?.core(0).see().events()
    }
}
