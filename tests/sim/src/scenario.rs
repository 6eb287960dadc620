//! One run of either simulator: its plan, and the features that it selects.

use crate::features::{Feature, Features};
use crate::{cluster_sim, sim};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    pub features: Features,
    pub simulation: Simulation,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Simulation {
    Node(sim::world::Plan),
    Cluster(cluster_sim::plan::Plan),
}

impl Scenario {
    /// Returns the features that were active. An error says what was violated.
    pub(crate) fn run(self) -> Result<Features, String> {
        let (result, active) = self.features.select(|| match self.simulation {
            Simulation::Node(plan) => sim::world::run(plan).map(drop),
            Simulation::Cluster(plan) if self.features.has(Feature::Standby) => {
                cluster_sim::standby::run(plan).map(drop)
            }
            Simulation::Cluster(plan) => cluster_sim::world::run(plan).map(drop),
        });
        result.map(|()| active)
    }
}
