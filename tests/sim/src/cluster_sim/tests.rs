use engine::rng::Rng;
use replication::buggify::{self, Point};

use super::faults::FaultMix;
use super::outcome::Outcome;
use super::plan::{Plan, Trouble};
use super::planted::SEEDS_MAX;
pub(super) use super::planted::plan;
use super::register::{Access, check};
use super::world::{World, run};

/// The base plan plus the options drawn from the seed.
fn full_plan(seed: u64) -> Plan {
    let (election_timeout_ms, retimed) = Plan::timeouts_of(seed);
    let (buggify, upgrades) = (Plan::buggifies(seed), Plan::upgrades_of(seed));
    let waits = Plan::waits_of(seed);
    let transactions_percent = Plan::transactions_of(seed);
    let kinds = Trouble::ALL.len();
    let (ending_keys, tells) = (Plan::ending_keys_of(seed), Plan::tells_of(seed));
    let ends = Plan::ends_of(seed);
    let plan = Plan { kinds, waits, ending_keys, tells, transactions_percent, ends, ..plan(seed) };
    let (tallies, plan) = (Plan::tallies_of(seed), Plan { encrypts: seed % 2 == 1, ..plan });
    let (proves, named) = (Plan::proves_of(seed), Plan::named_of(seed));
    Plan { election_timeout_ms, retimed, buggify, upgrades, proves, named, tallies, ..plan }
}

#[test]
fn caches_and_notifications_agree_with_the_leader() {
    let compared = (0..4).map(|seed| {
        let plan = Plan { caches: true, ..plan(seed) };
        run(plan).unwrap_or_else(|violation| panic!("{plan:?}: {violation}")).compared
    });
    assert!(compared.sum::<usize>() > 40);
}

#[test]
fn documents_and_filters_lose_no_edit() {
    for seed in 0..4 {
        let plan = Plan { documents: true, forgetful: true, archives: seed % 2 == 1, ..plan(seed) };
        run(plan).unwrap_or_else(|violation| panic!("{plan:?}: {violation}"));
    }
}

/// Also asserts coverage: faults that never occur would prove nothing.
#[test]
#[ignore = "a long search"]
fn nothing_acknowledged_is_lost_and_reads_are_of_their_time() {
    let mut sum = Outcome::default();
    for seed in 0..43 {
        // Corruption is rare among all troubles, so the last runs have no other.
        let only = (seed >= 40).then_some(Trouble::Rot);
        let plan = Plan { operations: 400, only, ..full_plan(seed) };
        match run(plan) {
            Ok(outcome) => sum.add(&outcome),
            Err(violation) => panic!("{plan:?}: {violation}"),
        }
    }
    assert!(sum.upgrades > 30 && sum.raises > 5, "{sum}");
    assert!(sum.retimes > 5 && sum.waits > 2, "{sum}");
    assert!(sum.done > 10_000 && sum.unknown > 300 && sum.follower_reads > 3_000, "{sum}");
    assert!(sum.transactions > 4_000, "{sum}");
    assert!(sum.kills > 10 && sum.power_cuts > 50 && sum.disk_failures > 0, "{sum}");
    assert!(sum.pauses > 50 && sum.partitions > 50 && sum.wires_broken > 5, "{sum}");
    assert!(sum.terms > 60 && sum.checkpoints > 20 && sum.rebuilds > 0, "{sum}");
    assert!(sum.rare_ways > 10_000 && sum.log_bytes > 0, "{sum}");
    assert!(sum.held > 100 && sum.holders > 100, "{sum}");
    assert!(sum.received > 0 && sum.stops > 10 && sum.hand_overs > 5 && sum.wipes > 5, "{sum}");
    assert!(sum.moves > 5, "{sum}");
    assert!(sum.joined > 0 && sum.removed > 0 && sum.drained > 0, "{sum}");
    assert!(sum.disks_full > 0 && sum.refused > 0 && sum.cut_off > 0 && sum.expired > 0, "{sum}");
    assert!(sum.rotten_logs > 0 && sum.rotten_checkpoints > 0, "{sum}");
    assert!(sum.rot_refused > 0 && sum.replaced > 0, "{sum}");
    assert!(sum.wall_leaps > 0 && sum.leaps > 0 && sum.doubtful_reads > 0, "{sum}");
    assert!(sum.spoilt > 0, "{sum}");
    // Every kind of fault occurred.
    let never = Trouble::ALL.iter().zip(sum.troubles).filter(|(_, times)| *times == 0);
    assert_eq!(never.map(|(kind, _)| kind).collect::<Vec<_>>(), [] as [&Trouble; 0]);
}

#[test]
#[ignore = "a long search"]
fn a_lone_server_that_grows_among_faults_loses_nothing() {
    let mut sum = Outcome::default();
    for seed in 3..9 {
        let plan = Plan { grows: true, nodes: 3, upgrades: false, ..full_plan(seed) };
        sum.add(&run(plan).unwrap_or_else(|violation| panic!("{plan:?}: {violation}")));
    }
    assert!(sum.joined >= 12 && sum.received > 0 && sum.done > 1_500, "{sum}");
}

#[test]
#[ignore = "a long search"]
fn clients_that_follow_moved_lose_nothing() {
    let mut sum = Outcome::default();
    for seed in 0..10 {
        let plan = Plan { redirects: true, ..full_plan(seed) };
        sum.add(&run(plan).unwrap_or_else(|violation| panic!("{plan:?}: {violation}")));
    }
    assert!(sum.redirected > 100 && sum.in_doubt > 0 && sum.follower_reads > 100, "{sum}");
}

/// This fault needs a long run and rarely completes in a mix, so it is tested alone.
#[test]
fn old_directories_are_put_back() {
    let mut sum = Outcome::default();
    for seed in 0..100 {
        let plan = Plan { only: Some(Trouble::OldDirectory), operations: 600, ..plan(seed) };
        match run(plan) {
            Ok(outcome) => sum.add(&outcome),
            Err(violation) => panic!("{plan:?}: {violation}"),
        }
        if sum.old_directories > 1 {
            return;
        }
    }
    panic!("{sum}");
}

/// Under upgrades, downgrades and version raises, no node accepts a version that its binary lacks,
/// and no raise is lost.
#[test]
#[ignore = "a long search"]
fn versions_are_raised_while_programs_change() {
    let mut sum = Outcome::default();
    for seed in 0..45 {
        let plan = Plan { upgrades: true, operations: 400, ..full_plan(1_000 + seed) };
        match run(plan) {
            Ok(outcome) => sum.add(&outcome),
            Err(violation) => panic!("{plan:?}: {violation}"),
        }
    }
    assert!(sum.upgrades > 200 && sum.raises > 5 && sum.version_refusals > 0, "{sum}");
    println!("{sum}");
}

/// With only graceful stops and hand-overs, a request cut off by a disconnect had no effect.
#[test]
#[ignore = "a long search"]
fn a_planned_end_leaves_no_write_in_doubt() {
    for only in [Trouble::Failover, Trouble::Stop] {
        let mut sum = Outcome::default();
        for seed in 0..30 {
            let plan = Plan { only: Some(only), operations: 400, ..plan(seed) };
            let transactions_percent = if seed % 3 == 0 { 50 } else { 0 };
            let (waits, tells) = (seed % 2 == 1, seed % 4 == 0);
            let plan = Plan { waits, tells, transactions_percent, ..plan };
            match run(plan) {
                Ok(outcome) => sum.add(&outcome),
                Err(violation) => panic!("{plan:?}: {violation}"),
            }
        }
        assert!(sum.done > 5_000 && sum.hand_overs > 15, "{sum}");
        assert!(only == Trouble::Stop || sum.cut_off == 0, "{sum}");
        assert!(sum.held > 500, "{sum}");
        println!("{only:?}: {sum}");
    }
}

/// Every buggify point fires in some run. `PieceLost` is exempt: it takes too long, and
/// [`Point::LinkFull`] loses checkpoint pieces too.
#[test]
#[ignore = "a long search"]
fn every_rare_way_is_taken() {
    let mut never = Point::ALL.to_vec();
    never.retain(|point| *point != Point::PieceLost);
    for seed in 0..600 {
        if never.is_empty() {
            return;
        }
        let plan = Plan { buggify: true, tells: seed % 3 == 2, ..plan(seed) };
        buggify::begin(plan.seed);
        let world = World::new(plan).and_then(|mut world| world.live().map(|()| world));
        let world = world.unwrap_or_else(|violation| panic!("{plan:?}: {violation}"));
        let taken = |point: &Point| world.rare_ways.iter().any(|(p, n)| p == point && *n > 0);
        never.retain(|point| !taken(point));
    }
    panic!("never taken: {never:?}");
}

/// Rare: a new leader finds transactions that its predecessor committed only in part.
#[test]
fn what_a_lost_primary_left_half_done_is_voided() {
    let voids = |seed| {
        let plan = Plan { nodes: 3, shards: 3, cores: 1, buggify: true, ..plan(seed) };
        match run(plan) {
            Ok(outcome) => outcome.voids,
            Err(violation) => panic!("{plan:?}: {violation}"),
        }
    };
    assert!((0..SEEDS_MAX).any(|seed| voids(seed) > 0));
}

#[test]
fn a_seed_gives_the_same_run_again() {
    for seed in [3, 4] {
        let first = run(plan(seed)).unwrap();
        assert_eq!(run(plan(seed)).unwrap(), first);
        assert_ne!(run(plan(seed + 100)).unwrap().digest, first.digest);
    }
}

/// Appending a fault kind changes neither the other weights nor the runs that omit it.
#[test]
fn one_more_kind_of_troubles_moves_nothing_else() {
    let mut absent = 0;
    for seed in 0..100 {
        let plan = plan(seed);
        let fault_mix = |kinds: &[Trouble]| {
            let mut rng = Rng::new(seed);
            (FaultMix::random(kinds, &plan, &mut rng).kinds, rng.next_u64())
        };
        let (before, next) = fault_mix(&Trouble::ALL);
        let (after, same) = fault_mix(&[&Trouble::ALL[..], &[Trouble::Kill]].concat());
        assert_eq!((&after[..before.len()], same), (&before[..], next));
        absent += usize::from(after.len() == before.len());
    }
    assert!((20..50).contains(&absent), "{absent}");
}

/// Brute-force reference: tries every order.
fn is_linearizable(remaining: &[Access], value: Option<u64>) -> bool {
    // Unanswered writes need not have taken effect.
    if remaining.iter().all(|access| access.writes && access.answered_ns == u64::MAX) {
        return true;
    }
    let first_answer_ns =
        remaining.iter().map(|access| access.answered_ns).min().unwrap_or(u64::MAX);
    (0..remaining.len()).any(|index| {
        let next = remaining[index];
        let may_be_next = next.asked_ns <= first_answer_ns && (next.writes || next.value == value);
        let mut rest = remaining.to_vec();
        rest.remove(index);
        may_be_next && is_linearizable(&rest, next.value)
    })
}

#[test]
fn the_register_check_says_what_a_search_of_all_orders_says() {
    let mut rng = Rng::new(1);
    let mut valid = 0;
    for case in 0..20_000 {
        let count = 2 + rng.below(5);
        let history: Vec<Access> = (1..=count)
            .map(|number| {
                let writes = rng.below(2) == 0;
                let read = rng.below(count + 1);
                let value = if writes { number } else { read };
                let asked_ns = 1 + rng.below(12);
                let is_answered = !writes || rng.below(4) > 0;
                let answered_ns = if is_answered { asked_ns + 1 + rng.below(6) } else { u64::MAX };
                let value = (value > 0).then_some(value);
                Access { value, writes, asked_ns, answered_ns }
            })
            .collect();
        let expected = is_linearizable(&history, None);
        assert_eq!(check(&history).is_ok(), expected, "case {case}: {history:#?}");
        valid += usize::from(expected);
    }
    assert!((2_000..18_000).contains(&valid), "{valid} are right");
}
