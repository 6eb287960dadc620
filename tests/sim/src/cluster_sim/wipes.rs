//! An operator wipes a minority or a majority of the nodes, and starts them as before. None of them
//! may lead or serve until it has its directory again.

use storage::marker::needs_marker;

use super::world::{Event, World};

const WIPED_NS_MAX: u64 = 6_000_000_000;
const RESTART_NS: u64 = 200_000_000;

impl World {
    /// All members except `survivor` may be hit. While some are wiped, machines restart instead.
    pub(crate) fn wipe_many(&mut self, survivor: usize) {
        if self.machines.iter().any(|it| it.is_wiped()) {
            let downtime_ns = self.back_ns();
            return self.stop(survivor, false, downtime_ns);
        }
        let members = self.members();
        let has_met_all = |one: &usize| {
            let host = &self.machines[*one];
            host.is_up() && members.iter().all(|other| other == one || host.has_met(*other))
        };
        if !members.contains(&survivor) || !members.iter().all(has_met_all) {
            return;
        }
        let wiped_ns = self.rng.below(WIPED_NS_MAX);
        for machine in members {
            if machine != survivor && self.rng.below(3) > 0 {
                self.wipe_one(machine);
                self.after(wiped_ns, Event::Restore { machine });
            } else if self.rng.below(2) == 0 {
                // A node that is down cannot reveal to its peers that they were wiped.
                self.stop(machine, true, wiped_ns);
            }
        }
    }

    fn wipe_one(&mut self, machine: usize) {
        self.outcome.wipes += 1;
        self.stop(machine, true, RESTART_NS);
        let (count, host) = (self.machines.len(), &mut self.machines[machine]);
        let was_standalone = self.plan.grows && machine == 0;
        let configured_peers: Vec<u64> =
            (1..=self.plan.nodes).filter(|_| !self.plan.grows).collect();
        let known_peers =
            (0..count).filter(|other| host.has_met(*other)).map(|other| other as u64 + 1);
        let is_initial_member = was_standalone || machine < configured_peers.len();
        host.has_marker_file = is_initial_member && needs_marker(&configured_peers, known_peers);
        if was_standalone && !host.has_marker_file {
            host.config.cluster = None;
        }
        host.wipe(&mut self.rng);
    }

    /// Whether a start finds a marker file, and no directory. The operator tries again.
    pub(crate) fn awaits_directory(&mut self, machine: usize) -> bool {
        let is_marked = self.machines[machine].has_marker_file;
        let start = self.machines[machine].start;
        if is_marked {
            self.after(RESTART_NS, Event::Boot { machine, start });
        }
        is_marked
    }
}
