//! Chains that are written and read without a pause, through a failover. That reaches races of
//! microseconds, which random seeds rarely do.

use faults::Fault;
use replication::buggify;

use super::super::bounds::MS;
use super::super::plan::Plan;
use super::super::scripted::{on_seeds, quiet_plan};
use super::super::world::Event;
use super::*;
use crate::planted::assert_detects;

fn run_busy(seed: u64) -> Result<(), String> {
    buggify::end();
    let (shards, cores) = if seed % 8 == 7 { (16, 16) } else { (5, 4) };
    let plan = Plan { shards, cores, operations: 1, election_timeout_ms: 200, ..quiet_plan(seed) };
    let mut world = World::with_leader(plan)?;
    if seed % 3 == 2 {
        buggify::begin(seed);
    }
    world.probes.chains.is_busy = true;
    world.add_probes([Probe::WritesChain; 3]);
    world.add_probes([Probe::ReadsChain; 12]);
    for client in 0..world.clients.len() {
        world.clients[client].machine = client % 3;
        world.after(0, Event::Step { client });
    }
    world.pass_time(600 * MS)?;
    if let Some(leader) = world.newest_leader() {
        world.cut_off(leader);
    }
    world.pass_time(700 * MS)?;
    buggify::end();
    assert!(world.outcome.probed > 100);
    world.audit_chains()
}

#[test]
#[ignore = "a long search"]
fn busy_readers_never_go_back() {
    let count = std::env::var("QUORING_SCHEDULES").map_or(8, |it| it.parse().expect("a number"));
    assert_eq!(on_seeds(count, run_busy), Ok(()));
}

#[test]
#[ignore = "a long search"]
fn planted_faults_of_order_are_found() {
    use Fault::*;
    for fault in
        [ReadPointIgnored, LeaderReplyForgotten, ReadOvertakes, RoundUnordered, ReadPointIncomplete]
    {
        assert_detects(fault, VIOLATION, || on_seeds(60, run_busy));
    }
}
