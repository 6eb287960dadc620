//! Scenes of bugs that random seeds have found. A change of timing leads a seed elsewhere, so each
//! scene is scripted. Where one safeguard prevents the bug, the scene must fail without it.

use faults::Fault;
use replication::group::NodeId;
use server_core::mesh::members::MembershipChange;
use server_core::replica::shard::ReplicaState;

use super::bounds::{MS, leader, others};
use super::plan::Plan;
use super::scripted::{TIMEOUT_NS, check_scene, on_seeds, quiet_plan};
use super::spread::key_in;
use super::world::World;
use crate::planted::assert_detects;
use crate::sim::client::Reply;

fn hand_over(world: &mut World, to: usize) -> Result<(), String> {
    let (operator, address) = (world.open_client(leader(world)), world.machines[to].address());
    world.run_ok(operator, &format!("FAILOVER TO {} {}", address.ip(), address.port()))?;
    world.run_until(TIMEOUT_NS, "the hand-over", |world| leader(world) == to)?;
    world.pass_time(200 * MS)
}

pub(super) fn serving_machine(world: &World, shard: u16) -> Option<usize> {
    (0..world.machines.len()).find(|machine| {
        let replica = world.inspect(*machine, shard).and_then(|it| it.replica(shard));
        replica.is_some_and(|it| matches!(it.standing, ReplicaState::Serving { .. }))
    })
}

pub(super) fn spread(world: &mut World) -> Result<(), String> {
    world.order(MembershipChange::Spread(3));
    world.run_until(TIMEOUT_NS, "spread leaders", |world| {
        let leaders = [0, 1].map(|shard| serving_machine(world, shard));
        world.is_placed() && leaders[0] != leaders[1]
    })?;
    world.pass_time(1_000 * MS)
}

/// The other nodes may have lost the learner's address, so it must dial them.
#[test]
fn learner_asks_around_after_it_has_lost_its_leader() {
    let scene = |seed| {
        let mut world = World::with_leader(quiet_plan(seed))?;
        world.add_machine();
        world.run_until(TIMEOUT_NS, "a learner", |world| {
            let members = world.inspect(3, 0).and_then(|it| it.members(0));
            members.is_some_and(|it| it.learners.contains(&NodeId(4)))
        })?;
        (0..3).for_each(|machine| world.stop(machine, false, 10 * TIMEOUT_NS));
        world.pass_time(TIMEOUT_NS / 2)?;
        world.machines[3].dialled.clear();
        world.run_until(TIMEOUT_NS, "dials", |world| world.machines[3].dialled.len() == 3)
    };
    on_seeds(2, scene).unwrap();
}

#[test]
fn paused_command_stays_behind_forwarded_ones_at_a_new_leader() {
    let scene = |seed| {
        let mut world = World::with_leader(quiet_plan(seed))?;
        let first = leader(&world);
        let [client, operator] = [(); 2].map(|()| world.open_client(first));
        world.send_commands(client, "BLPOP gate 3")?;
        world.pass_time(10 * MS)?;
        world.run_ok(operator, "CLIENT PAUSE 2000 WRITE")?;
        hand_over(&mut world, others(first)[0])?;
        world.send_commands(client, "INCR a")?;
        hand_over(&mut world, first)?;
        match [world.next_reply(client)?, world.next_reply(client)?] {
            [Reply::Null, Reply::Integer(1)] => Ok(()),
            other => Err(format!("the replies are out of order: {other:?}")),
        }
    };
    on_seeds(2, scene).unwrap();
}

#[test]
fn delayed_command_of_a_tracking_client_keeps_its_reply_mode_at_a_new_leader() {
    let scene = |seed| {
        let mut world = World::with_leader(quiet_plan(seed))?;
        let follower = others(leader(&world))[0];
        let client = world.open_client(follower);
        world.run_ok(client, "ACL SETUSER slow on >p ~* +@all maxrate=1")?;
        world.run_command(client, "HELLO 3 AUTH slow p")?;
        world.run_ok(client, "CLIENT TRACKING ON")?;
        world.run_command(client, "GET b")?;
        // Each of these commands waits for a second.
        world.send_commands(client, "CLIENT REPLY SKIP; INCR a; GET a")?;
        world.pass_time(1_200 * MS)?;
        hand_over(&mut world, follower)?;
        loop {
            match world.next_reply(client)? {
                Reply::Array(_invalidation) => {}
                Reply::Bulk(value) if value == b"1" => return Ok(()),
                other => return Err(format!("the skipped command is answered with {other:?}")),
            }
        }
    };
    on_seeds(2, scene).unwrap();
}

#[test]
fn delayed_writes_at_followers_run_once_through_a_failover() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 2, cores: 2, ..quiet_plan(seed) })?;
        let first = leader(&world);
        let clients = [1, 2].map(|step| world.open_client((first + step) % 3));
        world.run_ok(clients[0], "ACL SETUSER slow on >p ~* +@all maxrate=200")?;
        clients.iter().try_for_each(|client| world.run_ok(*client, "AUTH slow p"))?;
        for (client, command) in clients.into_iter().zip(["INCR a", "INCR b"]) {
            world.send_commands(client, &[command; 500].join("; "))?;
        }
        let delay_ns = world.rng.below(2_000 * MS);
        world.pass_time(delay_ns)?;
        world.stop(first, false, 3 * TIMEOUT_NS);
        clients.into_iter().try_for_each(|client| {
            (1..=500).try_for_each(|count| match world.next_reply(client)? {
                Reply::Integer(value) if value == count => Ok(()),
                other => Err(format!("write {count} is answered with {other:?}")),
            })
        })
    };
    on_seeds(4, scene).unwrap();
}

/// The handshake runs in a long turn of a leader that is cut off, so its replies find no lease.
#[test]
fn deposed_leader_sends_no_push_before_the_reply_to_hello() {
    let scene = |seed| {
        let mut world = World::with_leader(quiet_plan(seed))?;
        let first = leader(&world);
        let client = world.open_client(first);
        world.cut_off(first);
        world.machines[first].stops_in_turn_ns = 2_000 * MS;
        world.send_commands(client, "HELLO 3; CLIENT TRACKING ON")?;
        world.pass_time(2_100 * MS)?;
        world.mend()?;
        match world.next_reply(client) {
            Ok(Reply::Array(parts)) if parts.len() == 2 => Err(format!("it gets {parts:?} first")),
            Err(error) if world.clients[client].wire.is_some() => Err(error),
            _ => Ok(()),
        }
    };
    on_seeds(4, scene).unwrap();
}

#[test]
fn reader_that_was_ahead_of_its_follower_gets_no_older_value() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 2, ..quiet_plan(seed) })?;
        let (first, follower) = (leader(&world), others(leader(&world))[0]);
        let (writer, reader) = (world.open_client(first), world.open_client(follower));
        let keys = [0, 1].map(|shard| key_in(shard, 2));
        let write = |value| format!("MSET {} {value} {} {value}", keys[0], keys[1]);
        let read = format!("MGET {} {}", keys[0], keys[1]);
        world.run_ok(writer, &write(1))?;
        world.run_ok(reader, "READONLY")?;
        world.pass_time(100 * MS)?;
        world.machines[follower].disk_stands_until_ns = world.now_ns + TIMEOUT_NS;
        world.run_ok(writer, &write(2))?;
        world.run_command(reader, &format!("EXISTS {}", keys[0]))?;
        world.run_ok(reader, "SET other 1")?;
        let newer = world.run_command(reader, &read)?;
        world.cut_off(follower);
        world.pass_time(3_000 * MS)?;
        match world.run_command(reader, &read)? {
            Reply::Error(text) if text.contains("may be behind") => Ok(()),
            reply => Err(format!("the reader gets {reply:?} after {newer:?}")),
        }
    };
    check_scene(2, scene, Fault::ReadAheadForgotten, "the reader gets");
}

#[test]
fn reader_waits_for_no_tick_after_its_follower_has_changed_its_cores() {
    let scene = |seed| {
        let mut world = World::new(Plan { shards: 2, ..quiet_plan(seed) })?;
        for machine in 0..3 {
            let config = &mut world.machines[machine].config;
            (config.cores, config.cores_min) = (2, Some(1));
            config.enable_debug = base::config::DebugAccess::Yes;
            world.stop(machine, false, 1);
        }
        world.pass_time(3_000 * MS)?;
        let follower = others(leader(&world))[0];
        let [operator, reader] = [(); 2].map(|()| world.open_client(follower));
        let read = format!("MGET {} {}", key_in(0, 2), key_in(1, 2));
        world.run_ok(reader, "READONLY")?;
        world.run_command(reader, &read)?;
        world.send_commands(operator, "DEBUG ACTIVE-CORES 2")?;
        world.run_until(TIMEOUT_NS, "the change of cores", |world| {
            world.inspect(follower, 0).is_some_and(|it| it.core_changes() > 0)
        })?;
        let began_ns = world.now_ns;
        world.run_command(reader, &read)?;
        match world.now_ns - began_ns {
            ns if ns < world.machines[follower].config.group_tick_ns() / 2 => Ok(()),
            ns => Err(format!("the read takes {ns} ns")),
        }
    };
    on_seeds(2, scene).unwrap();
}

#[test]
fn read_of_a_followed_shard_causes_no_eviction() {
    let scene = |seed| {
        let mut world = World::new(Plan { shards: 2, redirects: true, ..quiet_plan(seed) })?;
        for machine in 0..3 {
            world.machines[machine].config.discovery.replica_port_offset = 9_000;
            world.stop(machine, false, 1);
        }
        world.pass_time(3_000 * MS)?;
        let [led, followed] = [0, 1].map(|shard| key_in(shard, 2));
        let (writer, value) = (world.open_client(leader(&world)), "v".repeat(1_000));
        for key in (0..400).flat_map(|it| [format!("{led}{it}"), format!("{followed}{it}")]) {
            world.run_ok(writer, &format!("SET {key} {value}"))?;
        }
        spread(&mut world)?;
        let machine = serving_machine(&world, 0).ok_or("no leader")?;
        let [reader, client] = [(); 2].map(|()| world.open_client(machine));
        world.drop_client(reader);
        (world.clients[reader].machine, world.clients[reader].uses_replica_port) = (machine, true);
        world.connect_client(reader);
        world.run_ok(reader, "READONLY")?;
        // The node's share is half of the limit, and has room for only one of the shards.
        world.run_ok(client, "CONFIG SET maxmemory-policy allkeys-random maxmemory 1300kb")?;
        world.pass_time(500 * MS)?;
        // Both clients' commands run in one turn.
        world.send_commands(reader, &format!("GET {followed}0"))?;
        world.run_ok(client, &format!("SET {led}new 1"))?;
        assert!(matches!(world.next_reply(reader)?, Reply::Bulk(_)));
        match world.inspect(machine, 0).and_then(|it| Some(it.shard(0)?.stats.evicted)) {
            Some(0) => Ok(()),
            count => Err(format!("{count:?} keys are evicted")),
        }
    };
    check_scene(1, scene, Fault::FollowedShardCounted, "are evicted");
}

/// A WATCH that is sent before the first election goes through a tunnel, and so does its
/// transaction. The followers answer QUEUED themselves, before the leaders are spread. The
/// transaction only reads, because one that writes would not enter the tunnel behind WAIT.
#[test]
fn exec_passes_on_a_redirect_that_its_client_has_not_seen() {
    let scene = |seed| {
        let mut world = World::new(Plan { shards: 2, redirects: true, ..quiet_plan(seed) })?;
        world.pass_time(10 * MS)?;
        let mut clients = Vec::new();
        for (machine, shard) in (0..3).flat_map(|it| [(it, 0), (it, 1)]) {
            let (client, key) = (world.open_client(machine), key_in(shard, 2));
            let commands = format!("WATCH {key}; WAIT 3 5000; MULTI; GET {key}; EXEC");
            world.send_commands(client, &commands)?;
            clients.push(client);
        }
        world.pass_time(2_000 * MS)?;
        spread(&mut world)?;
        for client in clients {
            if let [.., Ok(Reply::Error(text))] = [(); 5].map(|()| world.next_reply(client))
                && text.contains(": MOVED ")
            {
                return Err(text);
            }
        }
        Ok(())
    };
    check_scene(2, scene, Fault::RedirectHidden, "EXECABORT");
}

/// Of `return(redis.call('INCR','a'))`.
const SHA_OF_SCRIPT: &str = "f26f76ff87324027520b0db04f4c60e34876556f";

#[test]
fn former_leader_gets_the_script_that_never_ran_there() {
    let scene = |seed| {
        let mut world = World::with_leader(quiet_plan(seed))?;
        let (first, follower) = (leader(&world), others(leader(&world))[0]);
        let client = world.open_client(follower);
        world.send_commands(client, "BLPOP gate 1; EVAL return(redis.call('INCR','a')) 0")?;
        world.pass_time(200 * MS)?;
        hand_over(&mut world, follower)?;
        (0..2).try_for_each(|_| world.next_reply(client).map(drop))?;
        hand_over(&mut world, first)?;
        match world.run_command(client, &format!("EVALSHA {SHA_OF_SCRIPT} 0"))? {
            Reply::Integer(2) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    };
    check_scene(2, scene, Fault::SkippedScriptsUnsent, "NOSCRIPT");
}

/// The follower has no link to the first leader until that node leads again.
#[test]
fn returning_leader_gets_the_script_that_never_ran_there() {
    let scene = |seed| {
        let mut world = World::with_leader(quiet_plan(seed))?;
        let first = leader(&world);
        let [follower, second] = [1, 2].map(|step| (first + step) % 3);
        let client = world.open_client(follower);
        world.run_ok(client, "SET a 0")?;
        world.wires.cut = [(first, follower), (follower, first)].into();
        for wire in world.wires.cut_ones() {
            world.break_wire(wire);
        }
        world.pass_time(5 * MS)?;
        world.send_commands(client, "EVAL return(redis.call('INCR','a')) 0")?;
        hand_over(&mut world, second)?;
        world.next_reply(client)?;
        hand_over(&mut world, first)?;
        world.mend()?;
        match world.run_command(client, &format!("EVALSHA {SHA_OF_SCRIPT} 0"))? {
            Reply::Integer(2) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    };
    check_scene(4, scene, Fault::OldScriptsSkipped, "NOSCRIPT");
}

/// Returns a cluster in which a command on more than eight elements counts as large.
fn world_with_large_sets(seed: u64) -> Result<World, String> {
    let mut world = World::new(quiet_plan(seed))?;
    for machine in 0..3 {
        world.machines[machine].config.large.command_elements = 8;
        world.stop(machine, false, 1);
    }
    world.pass_time(3_000 * MS)?;
    Ok(world)
}

/// Both commands become long jobs in one turn. The first keeps the shard on a slow thread.
fn hand_over_with_waiting_script(seed: u64, entry: fn(usize) -> usize) -> Result<(), String> {
    const TRANSACTION: &str =
        "MULTI; EVAL return(redis.call('INCR','{set}')) 0; SUNION set set; EXEC";
    let mut world = world_with_large_sets(seed)?;
    let first = leader(&world);
    let [reader, waiting] = [first, entry(first)].map(|machine| world.open_client(machine));
    world.run_command(waiting, "SADD set a b c d e f g h i j k l m n o p")?;
    // The leader is paused, so that it receives both commands together and in this order.
    world.machines[first].paused_until_ns = world.now_ns + 10 * MS;
    world.machines[first].disk_slow_until_ns = world.now_ns + 11 * MS;
    world.send_commands(reader, "SUNION set set")?;
    world.send_commands(waiting, TRANSACTION)?;
    world.pass_time(60 * MS)?;
    hand_over(&mut world, others(first)[0])?;
    (0..3).try_for_each(|_| world.next_reply(waiting).map(drop))?;
    match world.next_reply(waiting)? {
        Reply::Array(replies) if replies[0] == Reply::Integer(1) => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn script_that_waits_for_a_shard_runs_at_the_next_leader() {
    let scene = |seed| hand_over_with_waiting_script(seed, |leader| leader);
    check_scene(8, scene, Fault::WaitingScriptFails, "Script undone");
}

#[test]
fn forwarded_script_that_waits_for_a_shard_runs_at_the_next_leader() {
    let scene = |seed| hand_over_with_waiting_script(seed, |leader| others(leader)[1]);
    check_scene(8, scene, Fault::WaitingScriptFails, "Script undone");
}

#[test]
fn script_that_outlasts_its_followers_election_causes_no_eviction() {
    let scene = |seed| {
        let mut world = world_with_large_sets(seed)?;
        let first = leader(&world);
        let (writer, value) = (world.open_client(first), "v".repeat(1_000));
        (0..400).try_for_each(|it| world.run_ok(writer, &format!("SET {it} {value}")))?;
        world.run_command(writer, "SADD set a b c d e f g h i j k l m n o p")?;
        // The large reads keep the shard on a thread, so the scripts wait for it.
        let (mut readers, reads) = (Vec::new(), ["SUNION set set", "EVAL_RO return(1) 1 set"]);
        for (machine, read) in others(first).into_iter().flat_map(|it| reads.map(|read| (it, read)))
        {
            for _ in 0..2 {
                readers.push((world.open_client(machine), read));
                world.run_ok(readers[readers.len() - 1].0, "READONLY")?;
            }
        }
        // The pause keeps the leader from evicting the excess itself.
        world.run_ok(writer, "CLIENT PAUSE 10000 WRITE")?;
        world.run_ok(writer, "CONFIG SET maxmemory-policy allkeys-random maxmemory 200kb")?;
        world.pass_time(200 * MS)?;
        readers.iter().try_for_each(|(reader, read)| world.send_commands(*reader, read))?;
        world.stop(first, false, 60_000 * MS);
        for _ in 0..20_000 {
            world.pass_time(MS / 50)?;
            for (reader, read) in &readers {
                if world.take_reply(*reader)?.is_some() {
                    world.send_commands(*reader, read)?;
                }
            }
        }
        Ok(())
    };
    check_scene(6, scene, Fault::ElectedNodeEvicts, "another had");
}

#[test]
fn incomplete_database_serves_only_its_loader_through_failovers_and_restarts() {
    fn expect_loading(world: &mut World, client: usize) -> Result<(), String> {
        world.send_commands(
            client,
            "SET a 1; MSET a 1 b 2 c 3; GET a; EVAL return(1) 1 b; DBSIZE",
        )?;
        (0..5).try_for_each(|_| match world.next_reply(client)? {
            Reply::Error(text) if text.starts_with("LOADING ") => Ok(()),
            reply => Err(format!("an application gets {reply:?}")),
        })
    }
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 4, cores: 4, ..quiet_plan(seed) })?;
        let earlier = [0, 1, 2].map(|machine| world.open_client(machine));
        earlier.iter().try_for_each(|client| world.run_ok(*client, "MULTI"))?;
        earlier.iter().try_for_each(|it| world.run_command(*it, "INCR a").map(drop))?;
        let operator = world.open_client(seed as usize % 3);
        world.run_ok(operator, "LOADING BEGIN restore")?;
        for client in earlier {
            world.run_command(client, "EXEC")?;
            expect_loading(&mut world, client)?;
        }
        for stopped in [vec![leader(&world)], vec![0, 1, 2]] {
            for machine in stopped {
                world.stop(machine, false, 1_000 * MS);
            }
            world.pass_time(4_000 * MS)?;
            for machine in 0..3 {
                let [application, loader] = [machine; 2].map(|it| world.open_client(it));
                expect_loading(&mut world, application)?;
                world.run_ok(loader, "CLIENT SETNAME quoring-loader")?;
                world.run_ok(loader, "MSET b 2 c 3")?;
            }
        }
        let clients = [0, 1, 2].map(|machine| world.open_client(machine));
        world.run_ok(clients[seed as usize % 3], "LOADING END")?;
        clients.into_iter().try_for_each(|client| {
            match world.run_command(client, "EXISTS a b c")? {
                Reply::Integer(2) => Ok(()),
                reply => Err(format!("the opened database answers {reply:?}")),
            }
        })
    };
    check_scene(6, scene, Fault::IncompleteDatabaseServes, "an application gets");
}

/// The leader resigns because its disk hangs, and no other node can be elected instead.
#[test]
fn sole_voter_campaigns_only_once_its_disk_has_recovered() {
    let scene = |seed| {
        let mut world = World::with_leader(quiet_plan(seed))?;
        let last = leader(&world);
        for machine in others(last) {
            world.order(MembershipChange::Remove(NodeId(machine as u64 + 1)));
            world.pass_time(2_000 * MS)?;
        }
        assert_eq!(world.voters_of(0), [last]);
        let client = world.open_client(last);
        world.machines[last].disk_stands_until_ns = world.now_ns + TIMEOUT_NS;
        world.send_commands(client, "SET a 1")?;
        world.run_until(TIMEOUT_NS, "a resignation", |world| world.newest_leader().is_none())?;
        world.run_until(2 * TIMEOUT_NS, "an election", |world| world.newest_leader().is_some())?;
        let client = world.open_client(last);
        world.run_ok(client, "SET a 2")
    };
    on_seeds(2, scene).unwrap();
    assert_detects(Fault::SoleVoterCampaignsEarly, "panic: assertion", || on_seeds(2, scene));
}
