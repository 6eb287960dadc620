use super::*;
use crate::features::Feature::{Journal, Tiering};

const NONE: Features = Features::of(&[]);

#[test]
fn seeds_select_every_pair_and_omit_every_feature() {
    let [mut selected, mut omitted] = [(); 2].map(|()| Coverage::default());
    for seed in 0..200 {
        let features = Swarm::new(seed, NONE, NONE).features();
        selected.add(features);
        omitted.add(Features::ALL.without(features));
    }
    assert_eq!(selected.missing_pairs(), []);
    assert_eq!(omitted.missing_pairs(), []);
}

#[test]
fn required_and_excluded_features_override_the_seed() {
    for seed in 0..100 {
        let [required, excluded] = [[Splits, Journal], [Archive, Tiering]].map(Features::from_iter);
        let features = Swarm::new(seed, required, excluded).features();
        assert_eq!(features.union(required).without(excluded.with(Standby)), features);
    }
}

#[test]
fn coverage_names_a_pair_that_was_only_active_apart() {
    let lacking = |feature| Features::ALL.without(Features::of(&[feature]));
    let coverage: Coverage =
        format!("{}\n\n{}\n", lacking(Journal), lacking(Standby)).parse().unwrap();
    assert_eq!(coverage.active(), Features::ALL);
    assert_eq!(coverage.missing_pairs(), [Features::of(&[Journal, Standby])]);
}

/// Otherwise the report would count a feature that did nothing.
#[test]
fn a_feature_is_active_only_where_it_is_selected() {
    let mut coverage = Coverage::default();
    for seed in 0..300 {
        let swarm = Swarm::new(seed, NONE, NONE);
        if matches!(swarm.0.simulation, Simulation::Node(_)) {
            let active = swarm.run().unwrap_or_else(|violation| panic!("{swarm:?}: {violation}"));
            assert_eq!(active.without(swarm.features()), NONE, "{swarm:?}");
            coverage.add(active);
        }
    }
    assert_eq!(coverage.active(), Features::ALL.without(OF_CLUSTERS));
}
