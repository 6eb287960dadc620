//! Searches with these clients, and scripts cases that they cannot reach.

use faults::Fault;
use server_core::mesh::members::MembershipChange;
use server_core::replica::shard::ReplicaState;

use crate::cluster_sim::bounds::{MS, leader, others};
use crate::cluster_sim::exactly_once::flat;
use crate::cluster_sim::plan::{Plan, Trouble};
use crate::cluster_sim::planted::plan;
use crate::cluster_sim::scripted::{TIMEOUT_NS, check_scene, on_seeds, quiet_plan};
use crate::cluster_sim::world::{World, run};
use crate::features::{Feature, Features};
use crate::sim::client::Reply;
use crate::sim::node::QueuedInput;

const SEEDS: u64 = 6;

fn run_seed(seed: u64, only: Trouble) {
    let features = Features::DEFAULT.with(Feature::Sessions).into();
    let plan = Plan { features, nodes: 3, clients: 2, only: Some(only), ..plan(seed) };
    let (result, active) = Features::active_in(|| run(plan));
    assert_eq!(result.err(), None, "seed {seed}, {only:?}");
    assert!(active.has(Feature::Sessions), "seed {seed}: no session has reached its audit");
}

#[test]
fn sessions_equal_a_lone_server_through_hand_overs_and_kills() {
    for (seed, only) in [(0, Trouble::Failover), (7, Trouble::Stop), (8, Trouble::Kill)] {
        run_seed(seed, only);
    }
}

#[test]
#[ignore = "a long search"]
fn sessions_equal_a_lone_server_in_many_seeds() {
    for only in [Trouble::Failover, Trouble::Stop, Trouble::Kill, Trouble::Isolation] {
        (0..30).for_each(|seed| run_seed(seed, only));
    }
}

fn cluster(seed: u64) -> Result<World, String> {
    World::with_leader(Plan { shards: 4, cores: 2, ..quiet_plan(seed) })
}

fn hand_over(world: &mut World) -> Result<(), String> {
    world.pass_time(200 * MS)?;
    let before = leader(world);
    world.add_to_all(before, || QueuedInput::Failover);
    world.pass_time(1_000 * MS)?;
    (leader(world) != before).then_some(()).ok_or("the leader has not changed".into())
}

/// Reads replies, which must begin with these texts when they are shown with `{:?}`.
fn expect(world: &mut World, client: usize, starts: &[&str]) -> Result<(), String> {
    for start in starts {
        let reply = format!("{:?}", world.next_reply(client)?);
        if !reply.starts_with(start) {
            return Err(format!("client {client} gets {reply}, not {start}"));
        }
    }
    Ok(())
}

/// The same pipeline waits at the old leader, at the new one and at the third node.
fn pipeline_spans_hand_over(
    seed: u64,
    [setup, pipeline]: [&str; 2],
    replies: &[&str],
) -> Result<(), String> {
    let mut world = cluster(seed)?;
    let clients = [0, 1, 2].map(|machine| world.open_client(machine));
    world.run_ok(clients[0], "CONFIG SET requirepass secret")?;
    for client in clients {
        world.run_ok(client, "AUTH secret")?;
        world.run_ok(client, setup)?;
        world.send_commands(client, pipeline)?;
    }
    hand_over(&mut world)?;
    clients.into_iter().try_for_each(|client| expect(&mut world, client, replies))
}

#[test]
fn reset_logs_out_only_the_commands_after_it() {
    let commands = ["SELECT 1", "BLPOP gate 1; INCR a; RESET; INCR a"];
    let replies = ["Null", "Integer", "Simple(\"RESET", "Error(\"NOAUTH"];
    (0..SEEDS).for_each(|seed| pipeline_spans_hand_over(seed, commands, &replies).unwrap());
}

#[test]
fn a_skipped_session_command_has_no_reply_at_the_next_leader() {
    for command in ["RESET", "SELECT 2", "HELLO 2"] {
        let pipeline = format!("BLPOP gate 1; CLIENT REPLY SKIP; {command}; AUTH secret; INCR a");
        let replies = ["Null", "Simple(\"OK", "Integer"];
        pipeline_spans_hand_over(0, ["SELECT 1", &pipeline], &replies).unwrap();
    }
}

#[test]
fn unwatch_ends_a_watch_that_was_resent() {
    let pipeline = "BLPOP gate 1; WATCH b; SELECT 0; UNWATCH; INCR b; MULTI; INCR n; EXEC";
    let replies = ["Null", "Simple", "Simple", "Simple", "Integer", "Simple", "Simple", "Array"];
    let commands = ["WATCH a", pipeline];
    let run = || (0..SEEDS).try_for_each(|seed| pipeline_spans_hand_over(seed, commands, &replies));
    run().unwrap();
    assert!(Fault::ResentWatchForgotten.plant_in(run).is_err());
}

/// Followers answer QUEUED themselves, and one of them runs the transaction as the next leader.
fn leader_refuses_a_queued_command(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed)?;
    let clients = others(leader(&world)).into_iter().map(|machine| world.open_client(machine));
    let clients = Vec::from_iter(clients);
    world.run_ok(clients[0], "CONFIG SET maxmemory 1")?;
    for &client in &clients {
        world.send_commands(client, "BLPOP gate 1; MULTI; SET a 1; EXEC")?;
    }
    hand_over(&mut world)?;
    let aborted = "Error(\"EXECABORT Transaction discarded because of: OOM ";
    let replies = ["Null", "Simple", "Simple", aborted];
    clients.into_iter().try_for_each(|client| expect(&mut world, client, &replies))
}

#[test]
fn exec_at_a_follower_names_the_error_that_the_client_has_not_seen() {
    on_seeds(SEEDS, leader_refuses_a_queued_command).unwrap();
}

/// The old leader's last bytes take half an election timeout to reach the subscriber's node.
fn subscriber_is_slow_to_move(seed: u64) -> Result<(), String> {
    let plan = Plan { shards: 1, cores: 1, election_timeout_ms: 4_000, ..quiet_plan(seed) };
    let mut world = World::with_leader(plan)?;
    let first = leader(&world);
    let publisher = world.open_client(first);
    world.run_ok(publisher, "SET a 1")?;
    let subscriber = world.open_client(others(first)[seed as usize % 2]);
    world.run_command(subscriber, "SUBSCRIBE a")?;
    let tunnel = *world.wires.ids().last().expect("it has just been opened");
    world.wires.get_mut(tunnel).expect("it was listed").stalled = true;
    hand_over(&mut world)?;
    world.pass_time(1_000 * MS)?;
    world.unstall(tunnel)?;
    world.send_commands(publisher, "PUBLISH a x")?;
    expect(&mut world, publisher, &["Integer(1)"])?;
    expect(&mut world, subscriber, &["Array"])
}

#[test]
fn follower_keeps_a_subscriber_while_the_new_leader_waits_for_it() {
    on_seeds(SEEDS, subscriber_is_slow_to_move).unwrap();
}

/// The tunnel breaks after its PUBLISH has run, and the subscriber then moves with a hand-over.
fn publication_is_in_doubt_at_a_hand_over(seed: u64) -> Result<(), String> {
    let plan = Plan { shards: 4, cores: 2, is_old: seed % 4 < 2, ..quiet_plan(seed) };
    let mut world = World::with_leader(plan)?;
    let first = leader(&world);
    let [subscriber, publisher] =
        [first, others(first)[seed as usize % 2]].map(|at| world.open_client(at));
    world.run_command(subscriber, "SUBSCRIBE a")?;
    world.run_ok(publisher, "SET a 1")?;
    let tunnel = *world.wires.ids().last().expect("it has just been opened");
    world.wires.cut = [(first, world.clients[publisher].machine)].into_iter().collect();
    world.send_commands(publisher, "PUBLISH a x")?;
    expect(&mut world, subscriber, &["Array"])?;
    world.break_wire(tunnel);
    world.mend()?;
    hand_over(&mut world)?;
    world
        .take_reply(subscriber)?
        .map_or(Ok(()), |again| Err(format!("it arrives twice: {again:?}")))
}

#[test]
fn subscriber_that_moves_gets_no_message_twice() {
    check_scene(SEEDS, publication_is_in_doubt_at_a_hand_over, Fault::PublishedTwice, "twice");
}

/// Reads replies and pushes up to the given one.
fn skip_to(world: &mut World, client: usize, wanted: &str) -> Result<(), String> {
    while flat(&world.next_reply(client).map_err(|why| format!("{why}, not {wanted}"))?) != wanted {
    }
    Ok(())
}

/// A client at each node tracks. Its read is in flight while the leader changes or is lost.
fn caches_span_a_change_of_leader(seed: u64) -> Result<(), String> {
    let options = ["ON", "ON OPTIN", "ON BCAST PREFIX x PREFIX k"][seed as usize % 3];
    let (mut world, is_planned) = (cluster(seed)?, seed.is_multiple_of(2));
    let first = leader(&world);
    let machines = (0..3).filter(|machine| is_planned || *machine != first);
    let clients = Vec::from_iter(machines.map(|machine| world.open_client(machine)));
    let writer = world.open_client(others(first)[0]);
    world.run_ok(writer, "SET key old")?;
    for &client in &clients {
        world.run_command(client, "HELLO 3")?;
        world.run_ok(client, &format!("CLIENT TRACKING {options}"))?;
        if options.ends_with("OPTIN") {
            world.run_ok(client, "CLIENT CACHING YES")?;
        }
    }
    match is_planned {
        true => hand_over(&mut world)?,
        false => world.stop(first, false, 3_600_000 * MS),
    }
    for &client in &clients {
        world.send_commands(client, "GET key")?;
    }
    for &client in &clients {
        match flat(&world.next_reply(client)?) {
            reply if reply == "[invalidate nil]" => {}
            reply => return Err(format!("the cache is not emptied before {reply}")),
        }
        skip_to(&mut world, client, "old")?;
    }
    world.run_ok(writer, "SET key new")?;
    clients.into_iter().try_for_each(|client| skip_to(&mut world, client, "[invalidate [key]]"))
}

#[test]
fn tracking_client_empties_its_cache_and_goes_on_at_the_next_leader() {
    check_scene(12, caches_span_a_change_of_leader, Fault::CachingForgotten, "[invalidate [key]]");
    let result = Fault::CacheOutlivesLeader.plant_in(|| caches_span_a_change_of_leader(0));
    assert!(result.is_err_and(|it| it.contains("not emptied")));
}

/// The next leader is paused within a few events after it has begun to serve. In some seeds it has
/// queued its own client's commands by then, and runs them only once it is a follower again.
fn tracking_clients_wait_for_a_passing_leader(seed: u64) -> Result<(), String> {
    let mut world = World::with_leader(Plan { nodes: 5, shards: 4, cores: 3, ..quiet_plan(seed) })?;
    let first = leader(&world);
    let survivors = Vec::from_iter((0..5).filter(|machine| *machine != first));
    let clients = Vec::from_iter(survivors.iter().map(|machine| world.open_client(*machine)));
    for client in &clients {
        world.run_command(*client, "HELLO 3")?;
        world.run_ok(*client, "CLIENT TRACKING ON")?;
    }
    world.stop(first, false, 3_600_000 * MS);
    world.pass_time(5 * MS)?;
    for client in &clients {
        world.send_commands(*client, &format!("INCR count{client}; GET key"))?;
    }
    world.run_until(TIMEOUT_NS, "a serving leader", |world| {
        let mut replicas = survivors.iter().filter_map(|it| world.inspect(*it, 0)?.replica(0));
        replicas.any(|it| matches!(it.standing, ReplicaState::Serving { .. }))
    })?;
    (0..seed).try_for_each(|_| world.step())?;
    let second = leader(&world);
    world.machines[second].paused_until_ns = world.now_ns + 2_000 * MS;
    for client in &clients {
        ["1", "nil"].iter().try_for_each(|reply| skip_to(&mut world, *client, reply))?;
    }
    let writer = world.open_client(second);
    world.run_ok(writer, "SET key new")?;
    clients.iter().try_for_each(|client| skip_to(&mut world, *client, "[invalidate [key]]"))
}

#[test]
fn tracking_client_stays_at_a_node_that_is_deposed_just_after_its_election() {
    on_seeds(60, tracking_clients_wait_for_a_passing_leader).unwrap();
}

/// The client may fill its cache through other connections, so it must not depend on its own.
fn broadcast_listener_is_idle(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed)?;
    let first = leader(&world);
    let [listener, writer] = [(); 2].map(|()| world.open_client(others(first)[seed as usize % 2]));
    world.run_command(listener, "HELLO 3")?;
    world.run_ok(listener, "CLIENT TRACKING ON BCAST")?;
    world.stop(first, false, 3_600_000 * MS);
    (0..2).try_for_each(|_| skip_to(&mut world, listener, "[invalidate nil]"))?;
    world.run_ok(writer, "SET key new")?;
    skip_to(&mut world, listener, "[invalidate [key]]")?;
    let next = leader(&world);
    if world.clients[listener].machine == next {
        return Ok(());
    }
    world.stop(next, false, 3_600_000 * MS);
    world.run_until(TIMEOUT_NS, "a disconnect", |it| it.clients[listener].wire.is_none())
}

#[test]
fn idle_broadcast_client_follows_the_next_leader_or_is_disconnected() {
    on_seeds(SEEDS, broadcast_listener_is_idle).unwrap();
}

/// The leader stops just before the reads reach it.
fn leader_dies_under_reads(seed: u64) -> Result<(), String> {
    const READS: &str = "GET a; KEYS *; EVAL_RO return(1) 0; SCRIPT EXISTS a; \
        WATCH a; MULTI; GET a; EXEC";
    let mut world = cluster(seed)?;
    let first = leader(&world);
    let clients = Vec::from_iter(others(first).into_iter().map(|at| world.open_client(at)));
    clients.iter().try_for_each(|client| world.run_ok(*client, "SET a 1"))?;
    world.machines[first].paused_until_ns = u64::MAX / 2;
    for &client in &clients {
        world.send_commands(client, READS)?;
    }
    world.pass_time(100 * MS)?;
    world.machines[first].is_lost = true;
    world.stop(first, false, 1);
    let replies = ["Bulk", "Array", "Integer", "Array", "Simple", "Simple", "Simple", "Array"];
    clients.into_iter().try_for_each(|client| expect(&mut world, client, &replies))
}

#[test]
fn read_only_transaction_with_select_is_resent_when_the_leader_dies() {
    let scene = |seed| {
        let mut world = cluster(seed)?;
        let (first, follower) = (leader(&world), others(leader(&world))[0]);
        let client = world.open_client(follower);
        world.run_ok(client, "SET a 1")?;
        world.wires.cut = [(first, follower)].into_iter().collect();
        world.send_commands(client, "MULTI; SELECT 1; LRANGE l 0 -1; EXEC; GET a")?;
        world.pass_time(20 * MS)?;
        world.stop(first, false, 3_600_000 * MS);
        expect(&mut world, client, &["Simple", "Simple", "Simple", "Array", "Null"])
    };
    on_seeds(SEEDS, scene).unwrap();
}

#[test]
fn node_that_restarts_between_two_ticks_gets_the_text_of_the_password() {
    let scene = |seed| {
        let mut world =
            World::with_leader(Plan { election_timeout_ms: 2_000, ..quiet_plan(seed) })?;
        let (first, follower) = (leader(&world), others(leader(&world))[0]);
        let admin = world.open_client(first);
        world.run_ok(admin, "CONFIG SET requirepass new")?;
        world.stop(follower, false, 1);
        world.pass_time(3_000 * MS)?;
        let client = world.open_client(follower);
        world.run_ok(client, "AUTH new")?;
        match world.run_command(client, "CONFIG GET requirepass")? {
            Reply::Array(parts) if parts[1] == Reply::Bulk(b"new".to_vec()) => Ok(()),
            other => Err(format!("the node lacks the text: {other:?}")),
        }
    };
    check_scene(SEEDS, scene, Fault::QuickRestartUnnoticed, "lacks the text");
}

#[test]
fn reads_are_resent_when_the_leader_dies() {
    on_seeds(SEEDS, leader_dies_under_reads).unwrap();
}

fn leader_is_deposed(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed)?;
    let first = leader(&world);
    let [idle, blocked, writer] = [(); 3].map(|()| world.open_client(first));
    world.run_ok(idle, "SELECT 2")?;
    world.run_ok(idle, "SET a 1")?;
    world.send_commands(blocked, "BLPOP list 0")?;
    world.pass_time(100 * MS)?;
    world.cut_off(first);
    world.send_commands(writer, "SET lost 1")?;
    world.pass_time(1_500 * MS)?;
    world.mend()?;
    world.send_commands(idle, "GET a; SELECT 0; RPUSH list x")?;
    expect(&mut world, idle, &["Bulk", "Simple", "Integer"])?;
    expect(&mut world, blocked, &["Array"])?;
    world.await_ok(writer)
}

#[test]
fn deposed_leader_keeps_its_idle_blocked_and_writing_clients() {
    on_seeds(SEEDS, leader_is_deposed).unwrap();
}

/// A follower's disk stalls, the leader answers a read for it, and the follower is cut off.
fn leader_answers_for_a_lagging_follower(seed: u64) -> Result<(), String> {
    let mut world = cluster(seed)?;
    let (first, follower) = (leader(&world), others(leader(&world))[0]);
    let (writer, reader) = (world.open_client(first), world.open_client(follower));
    world.run_ok(writer, "SET k old")?;
    world.send_commands(reader, "GET x; READONLY; GET k")?;
    expect(&mut world, reader, &["Null", "Simple", "Bulk"])?;
    for wire in world.wires.of_machine(follower) {
        let is_tunnel = Some(&wire) == world.wires.ids().last();
        let connection = world.wires.get_mut(wire).expect("it was listed");
        connection.stalled = !is_tunnel && connection.machine(0).is_some();
    }
    world.run_ok(writer, "SET k new")?;
    let read = ["WATCH k; GET k; UNWATCH", "MULTI; GET k; PUBLISH c m; EXEC"][seed as usize % 2];
    world.send_commands(reader, read)?;
    let replies: Vec<_> = read.split("; ").map(|_| world.next_reply(reader)).collect();
    if !format!("{replies:?}").contains(&format!("{:?}", b"new")) {
        return Err(format!("the leader has not answered: {replies:?}"));
    }
    world.cut_off(follower);
    world.pass_time(3_000 * MS)?;
    match world.run_command(reader, "GET k")? {
        Reply::Error(text) if text.starts_with("CLUSTERDOWN ") => Ok(()),
        other => Err(format!("the connection goes back to {other:?}")),
    }
}

#[test]
fn readonly_connection_never_goes_back_behind_a_read_at_the_leader() {
    on_seeds(SEEDS, leader_answers_for_a_lagging_follower).unwrap();
}

/// A sole voter leads again within its learner's lease, before their link is up.
fn leader_restarts_unnoticed(seed: u64) -> Result<(), String> {
    let mut world = World::new(Plan { nodes: 2, grows: true, ..quiet_plan(seed) })?;
    world.calm = true;
    world.pass_time(10_000 * MS)?;
    let client = world.open_client(1);
    let Reply::Bulk(sha) = world.run_command(client, "SCRIPT LOAD return(7)")? else {
        return Err("the script was not loaded".into());
    };
    world.pass_time(500 * MS)?;
    // This client has no tunnel yet.
    let client = world.open_client(1);
    world.stop(0, seed.is_multiple_of(2), MS);
    world.send_commands(client, &format!("EVALSHA {} 0", sha.escape_ascii()))?;
    // The leader dials the link, and the learner the tunnel, whose handshake arrives first.
    for (time_ms, dialers) in [(200, 0..2), (200, 0..1), (1, 0..0)] {
        for _ in 0..100 * time_ms {
            for id in world.wires.ids() {
                let Some(wire) = world.wires.get_mut(id) else { continue };
                match wire.machine(0).is_some_and(|it| dialers.contains(&it)) {
                    true => wire.stalled = true,
                    false => world.unstall(id)?,
                }
            }
            world.pass_time(MS / 100)?;
        }
    }
    match world.next_reply(client)? {
        Reply::Integer(7) => Ok(()),
        Reply::Error(text) if text.starts_with("CLUSTERDOWN ") => Ok(()),
        other => Err(format!("EVALSHA gets {other:?}")),
    }
}

#[test]
fn a_script_outlives_a_quick_restart_of_the_leader() {
    on_seeds(SEEDS, leader_restarts_unnoticed).unwrap();
}

/// The commands still wait at the followers when the leaders are spread.
fn listener_is_queued_at_a_spread(seed: u64) -> Result<(), String> {
    let mut world = cluster_with_redirects(seed)?;
    let follower = others(leader(&world))[0];
    let mut clients = Vec::new();
    for command in ["SUBSCRIBE news", "CLIENT TRACKING ON", "MONITOR"] {
        let client = world.open_client(follower);
        world.send_commands(client, &format!("WAIT 9 0; {command}"))?;
        clients.push((client, command));
    }
    world.pass_time(100 * MS)?;
    spread(&mut world)?;
    match clients.iter().find(|(client, _)| world.clients[*client].wire.is_some()) {
        Some((_, command)) => Err(format!("{command} is left at the former leader")),
        None => Ok(()),
    }
}

/// The leader answers one client's read, and the follower the other's.
fn reader_is_ahead_at_a_spread(seed: u64) -> Result<(), String> {
    let mut world = cluster_with_redirects(seed)?;
    let follower = others(leader(&world))[0];
    let clients = [(); 2].map(|()| world.open_client(follower));
    world.send_commands(clients[0], "READONLY; MULTI; KEYS *; PUBLISH c m; EXEC")?;
    world.send_commands(clients[1], "READONLY; GET k")?;
    world.pass_time(100 * MS)?;
    spread(&mut world)?;
    match clients.map(|client| world.clients[client].wire.is_some()) {
        [false, true] => Ok(()),
        other => Err(format!("still connected: {other:?}")),
    }
}

#[test]
fn spreading_leaders_disconnects_only_readers_that_may_be_ahead_of_their_node() {
    on_seeds(SEEDS, reader_is_ahead_at_a_spread).unwrap();
}

fn cluster_with_redirects(seed: u64) -> Result<World, String> {
    World::with_leader(Plan { shards: 4, cores: 2, redirects: true, ..quiet_plan(seed) })
}

fn spread(world: &mut World) -> Result<(), String> {
    world.order(MembershipChange::Spread(3));
    world.run_until(TIMEOUT_NS, "spread leaders", World::is_placed)?;
    world.pass_time(1_000 * MS)
}

#[test]
fn spreading_leaders_disconnects_clients_that_are_about_to_listen() {
    on_seeds(SEEDS, listener_is_queued_at_a_spread).unwrap();
}

/// The changes commit, but await the lease of a follower that is cut off. Then so is the leader.
fn system_leader_is_lost_before_it_confirms(seed: u64) -> Result<(), String> {
    let mut world = cluster_with_redirects(seed)?;
    spread(&mut world)?;
    let first = world.newest_leader().ok_or("no leader")?;
    let clients = [(); 6].map(|()| world.open_client(first));
    world.cut_off(others(first)[0]);
    for client in clients {
        world.send_commands(client, &format!("ACL SETUSER user{client} on"))?;
    }
    world.pass_time(50 * MS)?;
    world.cut_off(first);
    for client in clients {
        match world.next_reply(client) {
            Err(error) if world.clients[client].wire.is_some() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[test]
fn unconfirmed_change_of_users_ends_on_every_core_of_a_deposed_leader() {
    on_seeds(SEEDS, system_leader_is_lost_before_it_confirms).unwrap();
}
