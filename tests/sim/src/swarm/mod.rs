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
    Archive, DataTypes, Encryption, LargeValues, MixedSettings, OperatorCommands, ReadReplica,
    Sessions, Splits, SpreadLeaders, Standby, UserLimits,
};
use crate::features::{Feature, Features};
use crate::scenario::{Scenario, Simulation};
use crate::sim;

/// The simulator of one node lacks these.
const OF_CLUSTERS: Features = Features::of(&[
    Splits,
    SpreadLeaders,
    Archive,
    Standby,
    MixedSettings,
    Sessions,
    ReadReplica,
    UserLimits,
    DataTypes,
    LargeValues,
    OperatorCommands,
]);

/// The first feature of each pair brings the second along.
const DEPENDENCIES: [[Feature; 2]; 2] = [[Standby, Archive], [UserLimits, Sessions]];

/// A read replica needs a single leader. The checks of a standby know only its founders.
const CONFLICTS: [[Feature; 2]; 2] = [[ReadReplica, SpreadLeaders], [ReadReplica, Standby]];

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
            // These take much time too, or would nearly always bring sessions along.
            _ if feature.has(DataTypes) || feature.has(UserLimits) => rng.below(16) < eighths,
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
        let features = make_valid(features, required, excluded);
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

fn make_valid(mut features: Features, required: Features, excluded: Features) -> Features {
    for [feature, needed] in DEPENDENCIES {
        features = match features.has(feature) {
            true if excluded.has(needed) => features.without(Features::of(&[feature])),
            true => features.with(needed),
            false => features,
        };
    }
    for pair @ [first, second] in CONFLICTS {
        if features.includes(Features::of(&pair)) {
            let dropped = if required.has(first) { second } else { first };
            features = features.without(Features::of(&[dropped]));
        }
    }
    features
}

fn cluster_plan(seed: u64, features: Features, rng: &mut Rng) -> Plan {
    let nodes = [3, 3, 4, 5][rng.below(if features.has(Standby) { 3 } else { 4 }) as usize];
    let drawn = Plan::of_seed(seed, nodes);
    let archives = features.has(Archive);
    let mut plan = Plan {
        encrypts: features.has(Encryption),
        archives,
        archive_mistakes: archives && rng.below(3) == 0,
        delays_standby: seed % 7 < 3,
        forgetful: rng.below(6) == 0,
        documents: features.has(DataTypes),
        has_large_commands: features.has(LargeValues),
        has_large_strings: features.has(LargeValues) && rng.below(3) == 0,
        all_huge: features.has(LargeValues) && rng.below(2) == 0,
        ..drawn
    };
    if features.has(Splits) {
        plan = plan.split();
    } else if rng.below(6) == 0 && !features.has(Standby) && !features.has(ReadReplica) {
        plan = plan.with_loss();
    }
    if features.has(SpreadLeaders) {
        return plan.spread();
    }
    match features.has(ReadReplica) {
        true => Plan { has_read_replica: true, upgrades: false, grows: false, ..plan },
        false => plan,
    }
}
