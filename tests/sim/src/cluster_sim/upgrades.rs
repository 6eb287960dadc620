//! Simulates upgrades and downgrades of the nodes, and valid and invalid attempts to raise the
//! cluster version. The simulated binaries differ only in the versions that they support.

use engine::rng::Rng;
use replication::group::NodeId;
use replication::version::{Version, Versions};
use server_core::mesh::members::MembershipChange;
use server_core::replica::shard::ReplicaState;

use super::plan::Plan;
use super::world::{Event, World};

const VERSION_MAX: u16 = Version::NEWEST.0;
const VERSION_MIN: u16 = Version::OLDEST_SERVED.0;
const PERIOD_NS: u64 = 600_000_000;
const DOWNTIME_NS_MAX: u64 = 20_000_000;

pub struct Upgrades {
    /// A separate generator: see [`Plan::upgrades_of`].
    rng: Rng,
    /// The highest version requested, and the highest that any group reached.
    requested: Version,
    raised: Version,
}

impl Upgrades {
    pub fn new(plan: &Plan) -> Upgrades {
        let rng = Rng::new(plan.seed ^ 0x0009_7ade);
        Upgrades { rng, requested: Version::OLDEST_SERVED, raised: Version(1) }
    }

    /// The newest version of this release's binary, or of the previous release's.
    fn draw_version(&mut self) -> u16 {
        VERSION_MIN + self.rng.below((VERSION_MAX - VERSION_MIN + 1).into()) as u16
    }
}

fn versions_up_to(max_version: u16) -> Versions {
    Versions { least: Version(1), most: Version(max_version) }
}

impl World {
    /// Starts the cluster at the version of any earlier release, on random binaries.
    pub(crate) fn begin_upgrades(&mut self) {
        let founded = Version(1 + self.upgrades.rng.below(VERSION_MIN.into()) as u16);
        for machine in &mut self.machines {
            let most = self.upgrades.draw_version().max(self.upgrades.draw_version());
            machine.config.applied = versions_up_to(most);
            if let Some(cluster) = &mut machine.config.cluster {
                cluster.founded = founded;
            }
        }
        self.upgrade_later();
    }

    pub(super) fn begin_with_old_release(&mut self) {
        for config in self.machines.iter_mut().map(|machine| &mut machine.config) {
            config.applied = versions_up_to(VERSION_MIN);
            config.cluster.iter_mut().for_each(|it| it.founded = Version::OLDEST_SERVED);
        }
    }

    /// A machine that is to join runs the newest binary.
    pub(crate) fn upgrade_new(&mut self, machine: usize) {
        if self.plan.upgrades {
            self.machines[machine].config.applied = versions_up_to(VERSION_MAX);
        }
    }

    fn upgrade_later(&mut self) {
        let delay_ns = self.upgrades.rng.below(PERIOD_NS);
        self.after(delay_ns, Event::Upgrade);
    }

    pub(crate) fn upgrade(&mut self) {
        if self.calm {
            return;
        }
        let machine = self.upgrades.rng.below(self.machines.len() as u64) as usize;
        let random_version = self.upgrades.draw_version();
        let raised = self.upgrades.raised.0.max(VERSION_MIN);
        let next = VERSION_MAX.min(raised + 1);
        match self.upgrades.rng.below(8) {
            0 => self.raise_version(random_version),
            1..4 => self.raise_version(next),
            4 => {
                // Race the raise with a downgrade of one node.
                self.raise_version(next);
                self.upgrade_soon(machine, raised);
            }
            5 => self.upgrade_soon(machine, VERSION_MAX),
            6 => (0..self.machines.len()).for_each(|machine| self.upgrade_soon(machine, next)),
            // The operator may install a binary that is too old.
            _ => {
                let mistaken = self.upgrades.rng.below(4) == 0;
                self.upgrade_soon(
                    machine,
                    if mistaken { random_version } else { random_version.max(raised) },
                );
            }
        }
        self.upgrade_later();
    }

    fn raise_version(&mut self, version: u16) {
        self.upgrades.requested = self.upgrades.requested.max(Version(version));
        self.order(MembershipChange::Raise(Some(Version(version))));
    }

    fn upgrade_soon(&mut self, machine: usize, max_version: u16) {
        let delay_ns = self.upgrades.rng.below(2 * DOWNTIME_NS_MAX);
        self.after(delay_ns, Event::UpgradeOne { machine, most: max_version });
    }

    /// Restarts the node with a binary that supports versions up to `max_version`.
    pub(crate) fn upgrade_one(&mut self, machine: usize, max_version: u16) {
        if self.machines[machine].config.applied == versions_up_to(max_version) {
            return;
        }
        let downtime_ns = self.upgrades.rng.below(DOWNTIME_NS_MAX);
        // A node that is down keeps its scheduled boot.
        self.stop(machine, false, downtime_ns);
        self.machines[machine].config.applied = versions_up_to(max_version);
        self.outcome.upgrades += 1;
        self.history.note(self.now_ns, || {
            format!("node {} is to run a program that applies 1 to {max_version}", machine + 1)
        });
    }

    /// Handles a refused start. It is valid only if the disk is corrupt, or if the binary is too
    /// old for the log; then the node is upgraded.
    pub(crate) fn start_refused(&mut self, machine: usize, error: String) -> Result<(), String> {
        let supported = self.machines[machine].config.applied;
        let is_too_old = error.contains("and this binary supports");
        if !is_too_old || supported.contains(self.upgrades.requested) {
            return match self.machines[machine].is_rotten {
                true => self.lose_rotten(machine, &error),
                false => Err(error),
            };
        }
        self.outcome.version_refusals += 1;
        self.history.note(self.now_ns, || format!("{error}: it gets the newest program"));
        self.machines[machine].config.applied = versions_up_to(VERSION_MAX);
        let downtime_ns = self.upgrades.rng.below(2 * PERIOD_NS);
        let start = self.machines[machine].start;
        self.after(downtime_ns, Event::Boot { machine, start });
        Ok(())
    }

    /// Upgrades all nodes to the newest binary.
    pub(crate) fn upgrade_the_rest(&mut self) {
        if self.plan.upgrades {
            (0..self.machines.len()).for_each(|machine| self.upgrade_one(machine, VERSION_MAX));
        }
    }

    /// Checks that the binary supports the group's version, that the version has not decreased
    /// since boot, and that no shard is served before it is raised.
    pub(crate) fn look_at_version(
        &mut self,
        machine: usize,
        core: u16,
        shard: u16,
    ) -> Result<(), String> {
        let host = &mut self.machines[machine];
        let current = host.node().and_then(|node| node.core(core).see().version(shard));
        let Some(version) = current else { return Ok(()) };
        let supported = host.config.applied;
        if !supported.contains(version) {
            return Err(format!(
                "node {} applies {supported}, and shard {shard} has version {version}",
                machine + 1
            ));
        }
        let replica = host.node().and_then(|node| node.core(core).see().replica(shard));
        let serves = replica.is_some_and(|it| matches!(it.standing, ReplicaState::Serving { .. }));
        if serves && version < Version::OLDEST_SERVED {
            return Err(format!(
                "shard {shard} of node {} serves at version {version}",
                machine + 1
            ));
        }
        let start = host.start;
        let before = std::mem::replace(&mut host.versions[usize::from(shard)], (start, version));
        if before.0 == start && before.1 > version {
            let (node, previous) = (machine + 1, before.1);
            return Err(format!("shard {shard} of node {node} went from {previous} to {version}"));
        }
        self.outcome.raises += usize::from(version > self.upgrades.raised);
        self.upgrades.raised = self.upgrades.raised.max(version);
        Ok(())
    }

    /// Checks that all members' groups have the highest version ever reached.
    pub fn check_versions(&self) -> Result<(), String> {
        for machine in self.members() {
            let Some(node) = self.machines[machine].node() else { continue };
            for shard in self.shards() {
                let core = node.core(self.machines[machine].home_of(shard));
                let version = core.see().version(shard);
                let raised = self.upgrades.raised;
                if self.plan.upgrades && version != Some(raised) {
                    let node = NodeId(machine as u64 + 1);
                    return Err(format!(
                        "shard {shard} of {node:?} has version {version:?}, not {raised}"
                    ));
                }
            }
        }
        Ok(())
    }
}
