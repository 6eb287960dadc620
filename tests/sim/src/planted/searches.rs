//! The planted faults that are not in the released list, and that random runs must find.

use replication::fault::ExtraFault;

use super::{AnyFault, is_expected};
use crate::cluster_sim::plan::{Plan, Trouble};
use crate::cluster_sim::planted::plan;
use crate::features::{Feature, Features};
use crate::scenario::{Scenario, Simulation};
use crate::sim;

const SEEDS_MAX: u64 = 400;

/// A fault, the violation that it must cause, its runs, and the seed to try first.
type Search = (ExtraFault, &'static str, fn(u64) -> Scenario, u64);

/// These take seconds, so they run with all other tests.
const SHORT_SEARCHES: &[Search] = &[
    (ExtraFault::RepliesAwaitLaterRequests, "waits for a later request", shared_at_node, 0),
    (ExtraFault::RepliesAwaitLaterRequests, "waits for a later request", shared_in_cluster, 0),
    (ExtraFault::DelegationUnordered, "is no prefix", shared_at_node, 4),
];

const LONG_SEARCHES: &[Search] = &[
    (ExtraFault::DelegationUnordered, "is no prefix", shared_in_cluster, 38),
    (ExtraFault::SessionChangedEarly, "lone server", sessions, 0),
    (ExtraFault::FailedChangeApplied, "lone server", sessions, 0),
    (ExtraFault::SubscribersUnawaited, "subscriber", sessions, 0),
    (ExtraFault::BuffersEvict, "evicts without cause", tiered_eviction, 0),
];

fn shared_at_node(seed: u64) -> Scenario {
    let plan =
        sim::world::Plan { seed, clients: 1, operations: 100, crashes: 20, ..Default::default() };
    let features = Features::DEFAULT.union(Features::SHARED_CONNECTIONS);
    Scenario { features, simulation: Simulation::Node(plan) }
}

fn shared_in_cluster(seed: u64) -> Scenario {
    let plan = Plan { nodes: 3, shards: 5, cores: 3, clients: 2, operations: 100, ..plan(seed) };
    let plan = Plan { only: Some(Trouble::PowerCutOfAll), ..plan };
    Scenario { simulation: Simulation::Cluster(plan), ..shared_at_node(seed) }
}

fn sessions(seed: u64) -> Scenario {
    let plan = Plan { nodes: 3, clients: 2, only: Some(Trouble::Failover), ..plan(seed) };
    let features = Features::DEFAULT.with(Feature::Sessions);
    Scenario { features, simulation: Simulation::Cluster(plan) }
}

fn tiered_eviction(seed: u64) -> Scenario {
    let plan = Plan { only: Some(Trouble::Failover), clients: 12, ..plan(seed) };
    let features = Features::DEFAULT.with(Feature::Tiering).with(Feature::Eviction);
    Scenario { features, simulation: Simulation::Cluster(plan) }
}

fn search(&(fault, expected, scenario, first_seed): &Search) {
    let finds = |seed: &u64| {
        let failure = AnyFault::Extra(fault).failure_of(|| scenario(*seed).run());
        failure.is_some_and(|it| is_expected(&it, expected))
    };
    let seed = (first_seed..first_seed + SEEDS_MAX).find(finds);
    let seed = seed.unwrap_or_else(|| panic!("no seed finds {fault:?}"));
    println!("seed {seed} finds {fault:?}");
    assert_eq!(scenario(seed).run().map(drop), Ok(()), "seed {seed}, without {fault:?}");
}

#[test]
fn short_searches_find_their_faults() {
    SHORT_SEARCHES.iter().for_each(search);
}

#[test]
#[ignore = "a long search"]
fn long_searches_find_their_faults() {
    LONG_SEARCHES.iter().for_each(search);
}

fn read_sources(folder: &std::path::Path, text: &mut String) {
    for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        match path.is_dir() {
            true => read_sources(&path, text),
            false => *text += &std::fs::read_to_string(path).unwrap(),
        }
    }
}

#[test]
fn each_fault_has_a_search_or_a_scripted_test() {
    let mut sources = String::new();
    read_sources(&std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut sources);
    let is_untested = |fault: &&ExtraFault| !sources.contains(&format!("ExtraFault::{fault:?}"));
    let untested: Vec<_> = ExtraFault::ALL.iter().filter(is_untested).collect();
    assert!(untested.is_empty(), "no test plants {untested:?}");
}
