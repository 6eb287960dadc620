//! The planted faults that random runs with particular features must find.

use std::collections::HashSet;
use std::path::Path;

use faults::Fault;

use super::{failure_with, is_expected};
use crate::cluster_sim::plan::{Plan, Trouble};
use crate::cluster_sim::planted::plan;
use crate::features::{Feature, Features};
use crate::scenario::{Scenario, Simulation};
use crate::sim;

const SEEDS_MAX: u64 = 400;

/// A fault, the violation that it must cause, its runs, and the seed to try first.
type Search = (Fault, &'static str, fn(u64) -> Scenario, u64);

/// These take seconds, so they run with all other tests.
const SHORT_SEARCHES: &[Search] = &[
    (Fault::RepliesAwaitLaterRequests, "waits for a later request", shared_at_node, 0),
    (Fault::RepliesAwaitLaterRequests, "waits for a later request", shared_in_cluster, 0),
    (Fault::DelegationUnordered, "is no prefix", shared_at_node, 4),
];

const LONG_SEARCHES: &[Search] = &[
    (Fault::DelegationUnordered, "is no prefix", shared_in_cluster, 38),
    (Fault::SessionChangedEarly, "lone server", sessions, 0),
    (Fault::FailedChangeApplied, "lone server", sessions, 0),
    (Fault::SubscribersUnawaited, "subscriber", sessions, 0),
    (Fault::BuffersEvict, "evicts without cause", tiered_eviction, 0),
];

fn shared_at_node(seed: u64) -> Scenario {
    let plan =
        sim::world::Plan { seed, clients: 1, operations: 100, crashes: 20, ..Default::default() };
    let features = Features::DEFAULT.with(Feature::SharedConnections);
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
        let failure = failure_with(fault, || scenario(*seed).run());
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

/// Adds the words of all tests below a folder of the repository.
fn read_tests(root: &Path, folder: &Path, words: &mut HashSet<String>) {
    for entry in std::fs::read_dir(root.join(folder)).unwrap().map(Result::unwrap) {
        let path = folder.join(entry.file_name());
        let name = path.to_string_lossy();
        if entry.file_type().unwrap().is_dir() {
            read_tests(root, &path, words);
        } else if name.ends_with(".rs") {
            let text = std::fs::read_to_string(root.join(&path)).unwrap();
            let start = if name.contains("tests") { Some(0) } else { text.find("mod tests {") };
            let tests = &text[start.unwrap_or(text.len())..];
            words.extend(tests.split(|it: char| !it.is_alphanumeric()).map(String::from));
        }
    }
}

#[test]
fn each_fault_has_a_search_or_a_scripted_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut words = HashSet::new();
    for folder in ["replication", "server", "tests/sim", "tests/tests"] {
        read_tests(&root, Path::new(folder), &mut words);
    }
    let is_untested = |fault: &&Fault| !words.contains(&format!("{fault:?}"));
    let untested: Vec<_> = Fault::ALL.iter().filter(is_untested).collect();
    assert!(untested.is_empty(), "no test plants {untested:?}");
}
