//! Tests a thread that is paused within a turn, after it has read the clock: no right outlives its
//! end meanwhile.

use base::limits::LOGIN_EXPIRY_STEP_NS;
use faults::Fault;
use harness::issuer::SigningKey;

use super::bounds::{MS, leader, others};
use super::plan::Plan;
use super::scripted::{on_seeds, quiet_plan};
use super::world::World;
use crate::planted::assert_detects;
use crate::sim::client::Reply;

const SEEDS: u64 = 8;

fn pause_in_turn(world: &mut World, machine: usize, ns: u64) {
    world.machines[machine].stops_in_turn_ns = ns;
    world.schedule_turn(machine, 0, world.now_ns);
}

/// The turn begins before the token expires, and reads a command that was sent afterwards.
fn token_expires_in_turn(seed: u64) -> Result<(), String> {
    let mut world = World::with_leader(quiet_plan(seed))?;
    let machine = leader(&world);
    let [operator, client] = [(); 2].map(|()| world.open_client(machine));
    world.run_ok(operator, "ACL SETUSER app on login=jwt:idp ~* +@all")?;
    let expiry_ns = world.now_ns + 200 * MS;
    let token = SigningKey::new(1).token_until("app", world.machines[machine].wall_ms(expiry_ns));
    world.run_ok(client, &format!("AUTH app {token}"))?;
    // A login ends up to one step before its token does.
    world.run_to(expiry_ns - LOGIN_EXPIRY_STEP_NS - 10 * MS)?;
    pause_in_turn(&mut world, machine, LOGIN_EXPIRY_STEP_NS + 30 * MS);
    world.run_to(expiry_ns + 10 * MS)?;
    world.send_commands(client, "SET late 1")?;
    world.pass_time(500 * MS)?;
    match world.run_command(operator, "GET late")? {
        Reply::Null if world.clients[client].wire.is_none() => Ok(()),
        Reply::Null => Err("the client stays connected".into()),
        _ => Err("a command ran after its token had expired".into()),
    }
}

#[test]
fn token_that_expires_during_a_paused_turn_runs_no_command() {
    let run = || on_seeds(SEEDS, token_expires_in_turn);
    run().unwrap();
    assert_detects(Fault::TokenExpiryByStaleClock, "after its token had expired", run);
}

/// A follower asks for a lease on the users during the leader's pause, and is cut off once it has
/// the answer. A revocation must then wait for the end of that lease.
fn lease_is_requested_in_turn(seed: u64) -> Result<(), String> {
    // Several requests long, and shorter than an election.
    const PAUSE_NS: u64 = 600 * MS;
    let plan = Plan { rights: true, election_timeout_ms: 1_000, ..quiet_plan(seed) };
    let mut world = World::with_leader(plan)?;
    let (machine, follower) = (leader(&world), others(leader(&world))[0]);
    let (operator, client) = (world.open_client(machine), world.open_client(follower));
    world.run_ok(operator, "ACL SETUSER app on >secret ~* +@all")?;
    world.pass_time((500 + 30 * seed) * MS)?;
    world.run_ok(client, "AUTH app secret")?;
    world.run_ok(client, "READONLY")?;
    pause_in_turn(&mut world, machine, PAUSE_NS);
    world.pass_time(PAUSE_NS + MS)?;
    world.cut_off(follower);
    world.run_ok(operator, "ACL SETUSER app -get")?;
    match world.run_command(client, "GET key")? {
        Reply::Error(text) if text.starts_with("MASTERDOWN ") => Ok(()),
        other => Err(format!("a revoked right is answered with {other:?}")),
    }
}

#[test]
fn revocation_outlasts_a_lease_requested_during_a_paused_turn() {
    let run = || on_seeds(SEEDS, lease_is_requested_in_turn);
    run().unwrap();
    assert_detects(Fault::SystemLeaseByStaleClock, "a revoked right is answered with Null", run);
}
