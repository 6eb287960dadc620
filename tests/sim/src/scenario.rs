//! One run of either simulator: its plan, and the features that it selects.

use crate::cluster_sim::plan::Plan;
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
    Cluster(Plan),
}

impl Scenario {
    /// Returns the features that were active. An error says what was violated.
    pub(crate) fn run(self) -> Result<Features, String> {
        let features = self.features.into();
        let (result, active) = Features::active_in(|| match self.simulation {
            Simulation::Node(plan) => {
                sim::world::run(sim::world::Plan { features, ..plan }).map(drop)
            }
            Simulation::Cluster(plan) if self.features.has(Feature::Standby) => {
                cluster_sim::standby::run(Plan { features, ..plan }).map(drop)
            }
            Simulation::Cluster(plan) => {
                cluster_sim::world::run(Plan { features, ..plan }).map(drop)
            }
        });
        result.map(|()| active)
    }
}
