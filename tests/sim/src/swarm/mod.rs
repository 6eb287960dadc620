//! Swarm testing: a seed chooses its simulator, its features and its sizes (ADR 99).
//!
//! Omitting features matters as much as combining them, since one can hide a bug in another.

mod coverage;
#[cfg(test)]
mod tests;

use engine::rng::Rng;

pub use self::coverage::Coverage;
use crate::cluster_sim::plan::Plan;
use crate::features::Feature::{
    ActiveCores, Archive, Encryption, MixedSettings, Sessions, Splits, SpreadLeaders, Standby,
};
use crate::features::Features;
use crate::scenario::{Scenario, Simulation};
use crate::sim;

/// The simulator of one node lacks these.
const OF_CLUSTERS: Features =
    Features::of(&[Splits, SpreadLeaders, Archive, Standby, MixedSettings, Sessions]);

/// The run of one seed.
#[derive(Clone, Copy, Debug)]
pub struct Swarm(pub(crate) Scenario);

impl Swarm {
    /// The seed decides on all features except the `required` and the `excluded` ones.
    pub fn new(seed: u64, required: Features, excluded: Features) -> Swarm {
        let rng = &mut Rng::new(seed ^ 0x5A_A2A1);
        let eighths = 2 * (1 + rng.below(3));
        let is_drawn = |feature: &Features| match *feature {
            // A standby doubles the nodes, and its runs are the longest.
            _ if feature.has(Standby) => rng.below(16) < eighths,
            // Separate generators, so that other draws are unaffected.
            Features::SHARED_CONNECTIONS => Rng::new(seed ^ 0x5AA2_ED00).below(8) < eighths,
            _ if feature.has(ActiveCores) => Rng::new(seed ^ 0xAC71_7E00).below(8) < eighths,
            _ => rng.below(8) < eighths,
        };
        let drawn =
            Features::ALL.iter().filter(is_drawn).fold(Features::default(), Features::union);
        let features = drawn.union(required).without(excluded);
        if rng.below(3) == 0 && required.without(OF_CLUSTERS) == required {
            let features = features.without(OF_CLUSTERS);
            let encrypts = features.has(Encryption);
            let plan = sim::world::Plan { encrypts, ..sim::world::Plan::of_seed(seed) };
            return Swarm(Scenario { features, simulation: Simulation::Node(plan) });
        }
        let features = match features.has(Standby) {
            true if excluded.has(Archive) => features.without(Features::of(&[Standby])),
            true => features.with(Archive),
            false => features,
        };
        let simulation = Simulation::Cluster(cluster_plan(seed, features, rng));
        Swarm(Scenario { features, simulation })
    }

    pub fn features(&self) -> Features {
        self.0.features
    }

    #[cfg(test)]
    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self.0.simulation, Simulation::Cluster(_))
    }

    /// Returns the features that were active. An error says what was violated.
    pub fn run(self) -> Result<Features, String> {
        self.0.run()
    }
}

fn cluster_plan(seed: u64, features: Features, rng: &mut Rng) -> Plan {
    let nodes = [3, 3, 4, 5][rng.below(if features.has(Standby) { 3 } else { 4 }) as usize];
    let drawn = Plan::of_seed(seed, nodes);
    let archives = features.has(Archive);
    let mut plan = Plan {
        encrypts: features.has(Encryption),
        archives,
        archive_mistakes: archives && rng.below(3) == 0,
        forgetful: rng.below(6) == 0,
        ..drawn
    };
    if features.has(Splits) {
        plan = plan.split();
    } else if rng.below(6) == 0 && !features.has(Standby) {
        plan = plan.with_loss();
    }
    if features.has(SpreadLeaders) {
        return plan.spread();
    }
    let takes_replica = !(plan.upgrades || plan.grows || plan.loses_node || features.has(Standby));
    Plan { has_read_replica: takes_replica && rng.below(3) == 0, ..plan }
}
