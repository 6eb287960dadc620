use std::collections::BTreeSet;

use super::disk::Damage;
use super::outcome::Outcome;
use super::planted::plan_to_find;
use super::world::{Plan, run};

fn plan(seed: u64, crashes: usize) -> Plan {
    Plan { seed, clients: 6, operations: 300, crashes, ..Plan::default() }
}

#[test]
fn histories_are_right_without_and_with_power_cuts() {
    for seed in 0..120 {
        let plan = Plan { buggify: seed % 2 == 1, ..plan(seed / 2, (seed / 2 % 4) as usize) };
        if let Err(violation) = run(plan) {
            panic!("{plan:?}: {violation}");
        }
    }
}

#[test]
fn caches_and_notifications_agree_with_the_server() {
    let compared = (0..20).map(|seed| {
        let plan = Plan { caches: true, buggify: seed % 2 == 1, ..plan(seed, seed as usize % 3) };
        run(plan).unwrap_or_else(|violation| panic!("{plan:?}: {violation}")).compared
    });
    assert!(compared.sum::<usize>() > 200);
}

#[test]
fn histories_of_streams_are_right() {
    for seed in 0..40 {
        let plan = Plan { streams: true, buggify: seed % 2 == 1, ..plan(seed, seed as usize % 3) };
        if let Err(violation) = run(plan) {
            panic!("{plan:?}: {violation}");
        }
    }
}

#[test]
fn a_seed_gives_the_same_run_again() {
    for seed in [3, 4] {
        let first = run(plan(seed, 2)).unwrap();
        assert_eq!(run(plan(seed, 2)).unwrap(), first);
        assert_ne!(run(plan(seed + 100, 2)).unwrap().digest, first.digest);
    }
}

#[test]
fn seeds_that_failed_before() {
    let plans = [
        // A pop served within another client's gathering was never answered.
        Plan { seed: 168, clients: 6, operations: 400, crashes: 0, ..Plan::default() },
        // A transaction whose reply waits for several shards was held at the wrong place.
        Plan { seed: 7, clients: 6, operations: 400, crashes: 3, ..Plan::default() },
        // A transaction joined a trip that had set out before its client's last command did.
        Plan {
            seed: 1_795_600_985_820_613_631,
            clients: 6,
            operations: 400,
            crashes: 3,
            ..Plan::default()
        },
        // A SCAN found an expired key in a shard that it was not expected to reach.
        Plan {
            seed: 1_795_861_462_745_896_473,
            clients: 6,
            operations: 400,
            crashes: 1,
            buggify: true,
            ..Plan::default()
        },
        // A bit of the log flipped before any later record said that it was durable.
        Plan {
            seed: 1_795_862_878_092_634_375,
            clients: 6,
            operations: 400,
            crashes: 3,
            buggify: true,
            ..Plan::default()
        },
    ];
    for plan in plans {
        run(plan).unwrap();
    }
}

/// Cuts power at each disk operation in turn, with each kind of damage, and again soon after the
/// restart. The runs include checkpoints, eviction, expiry and blocking pops.
#[test]
#[ignore = "a long search"]
fn a_power_cut_at_every_disk_operation_is_harmless() {
    let uninterrupted =
        |seed| Plan { seed, clients: 4, operations: 120, crashes: 0, ..Plan::default() };
    let counters: [fn(&Outcome) -> u64; 4] =
        [|o| o.checkpoints as u64, |o| o.evicted, |o| o.expired, |o| o.popped];
    let seeds: BTreeSet<u64> = counters
        .map(|count| {
            (11..1_000).find(|seed| count(&run(uninterrupted(*seed)).unwrap()) > 0).unwrap()
        })
        .into();
    for seed in seeds {
        let operations = run(uninterrupted(seed)).unwrap().disk_operations;
        assert!(operations > 20, "{operations}");
        for operation in 1..=operations {
            for damage in Damage::ALL {
                let plan = Plan { cut: Some((operation, damage)), ..uninterrupted(seed) };
                if let Err(violation) = run(plan) {
                    panic!("{plan:?}: {violation}");
                }
            }
        }
    }
}

/// Asserts coverage: faults that never occur would prove nothing.
#[test]
fn troubles_come() {
    let mut sum = Outcome::default();
    (0..40).for_each(|seed| sum.add(&run(plan(seed, 2)).unwrap()));
    assert!(
        sum.stops > 0 && sum.disk_failures > 0 && sum.rot_refused > 0 && sum.refusals > 0,
        "{sum}"
    );
    assert!(sum.checkpoints > 0 && sum.checkpoints_rotten > 0, "{sum}");
    assert!(sum.checkpoints_failed > 0, "{sum}");
    assert!(sum.segments_missed > 0, "{sum}");
    assert!(sum.ended > 0, "{sum}");
    assert!(sum.watches_kept > 0 && sum.watches_broken > 0, "{sum}");
}

/// The plans for planted bugs pass when no bug is planted.
#[test]
#[ignore = "a long search"]
fn without_a_fault_nothing_is_found() {
    for seed in 0..150 {
        let plan = plan_to_find(seed);
        if let Err(violation) = run(plan) {
            panic!("{plan:?}: {violation}");
        }
    }
}

/// Eviction gave EXEC its room, and then had no more for the script in it.
#[test]
fn transaction_with_a_script_is_refused_whole_at_maxmemory() {
    let seed = 1_798_179_494_121_109_453;
    run(Plan { seed, clients: 6, operations: 400, crashes: 1, ..Plan::default() }).unwrap();
}
