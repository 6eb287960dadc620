//! Runs these clients in both simulators, and finds the faults that are planted for them.

use std::panic::{AssertUnwindSafe, catch_unwind};

use replication::fault::ExtraFault;

use crate::cluster_sim::plan::{Plan, Trouble};
use crate::features::Features;
use crate::{cluster_sim, sim};

type Run = fn(u64) -> Result<(), String>;

fn run_node(seed: u64) -> Result<(), String> {
    let plan =
        sim::world::Plan { seed, clients: 1, operations: 100, crashes: 20, ..Default::default() };
    run_with_feature(|| sim::world::run(plan).map(drop))
}

fn run_cluster(seed: u64) -> Result<(), String> {
    let (plan, only) = (cluster_sim::planted::plan(seed), Some(Trouble::PowerCutOfAll));
    let plan = Plan { nodes: 3, shards: 5, cores: 3, clients: 2, operations: 100, only, ..plan };
    run_with_feature(|| cluster_sim::world::run(plan).map(drop))
}

/// A node's own checks panic.
fn run_with_feature(run: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    let (result, active) = Features::DEFAULT.union(Features::SHARED_CONNECTIONS).select(|| {
        let text = |panic: Box<dyn std::any::Any + Send>| panic.downcast_ref::<String>().cloned();
        catch_unwind(AssertUnwindSafe(run)).map_err(|panic| text(panic).unwrap_or_default())?
    });
    result?;
    active
        .includes(Features::SHARED_CONNECTIONS)
        .then_some(())
        .ok_or("the feature is not active".into())
}

/// The first seed is a hint. After a change of timing, the search goes on from it.
fn assert_found(fault: ExtraFault, violation: &str, run: Run, first_seed: u64) {
    let finds = |seed: &u64| fault.plant_in(|| run(*seed)).is_err_and(|it| it.contains(violation));
    let seed = (first_seed..first_seed + 60).find(finds);
    let seed = seed.unwrap_or_else(|| panic!("no seed finds {fault:?}"));
    println!("seed {seed} finds {fault:?}");
    assert_eq!(run(seed), Ok(()), "seed {seed}, without the fault");
}

#[test]
fn one_node_finds_replies_that_await_later_requests() {
    assert_found(ExtraFault::RepliesAwaitLaterRequests, "waits for a later request", run_node, 0);
}

#[test]
fn a_cluster_finds_replies_that_await_later_requests() {
    assert_found(
        ExtraFault::RepliesAwaitLaterRequests,
        "waits for a later request",
        run_cluster,
        0,
    );
}

#[test]
fn one_node_finds_an_unordered_delegation() {
    assert_found(ExtraFault::DelegationUnordered, "is no prefix", run_node, 4);
}

#[test]
fn a_cluster_finds_an_unordered_delegation() {
    assert_found(ExtraFault::DelegationUnordered, "is no prefix", run_cluster, 38);
}
