use crate::cluster_sim::plan::{Plan, Trouble};
use crate::cluster_sim::planted::plan;
use crate::cluster_sim::world::run;
use crate::features::{Feature, Features};

fn run_seed(seed: u64, only: Trouble) -> Result<(), String> {
    let plan = Plan { nodes: 3, clients: 2, only: Some(only), ..plan(seed) };
    let (result, active) = Features::DEFAULT.with(Feature::Sessions).select(|| run(plan));
    result.map_err(|violation| format!("seed {seed}, {only:?}: {violation}"))?;
    assert!(active.has(Feature::Sessions), "seed {seed}: no session has reached its audit");
    Ok(())
}

#[test]
#[ignore = "a long search"]
fn survey() {
    for seed in 0..40 {
        for only in [Trouble::Failover, Trouble::Kill] {
            if let Err(error) = run_seed(seed, only) {
                println!("{:.3000}", error);
            }
        }
    }
}
