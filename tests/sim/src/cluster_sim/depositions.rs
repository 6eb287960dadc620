//! What the own clients of a deposed leader find of their sessions afterwards (ADR 113).

use faults::Fault;

use super::bounds::{MS, leader, others};
use super::exactly_once::flat;
use super::plan::Plan;
use super::scripted::{TIMEOUT_NS, check_scene, quiet_plan};
use super::world::World;
use crate::sim::manual_node::key;
use crate::sim::node::QueuedInput;

const CLOSED: &str = "closed";

/// A cluster whose leader has a shard on each of two cores.
fn start(seed: u64) -> Result<World, String> {
    for seed in seed * 100..seed * 100 + 20 {
        let plan = Plan { shards: 2, cores: 2, election_timeout_ms: 300, ..quiet_plan(seed) };
        let world = World::with_leader(Plan { forgetful: false, ..plan })?;
        if world.machines[leader(&world)].cores() == 2 {
            return Ok(world);
        }
    }
    Err("no leader has two cores".into())
}

/// Sends each client's commands while the leader hears nothing, and then deposes the leader. With
/// `survive`, their entries reach the other nodes.
fn depose_during(world: &mut World, sent: &[(usize, &str)], survive: bool) -> Result<(), String> {
    let first = leader(world);
    world.cut_off(first);
    world.wires.cut.retain(|(from, _)| !survive || *from != first);
    for (client, commands) in sent {
        world.send_commands(*client, commands)?;
        world.pass_time(5 * MS)?;
    }
    world.cut_off(first);
    world.run_until(TIMEOUT_NS, "another leader", |world| leader(world) != first)?;
    world.pass_time(300 * MS)?;
    world.mend()
}

/// The client's next replies, as many as `expected` has.
fn expect(world: &mut World, client: usize, expected: &str) -> Result<(), String> {
    for start in expected.split("; ") {
        let reply = match world.next_reply(client) {
            Err(error) if error.contains("disconnected") => CLOSED.into(),
            other => flat(&other?),
        };
        if !reply.starts_with(start) {
            return Err(format!("{reply} comes instead of {start}, in: {expected}"));
        }
    }
    Ok(())
}

/// Two increments are in flight, the third waits for the rate, and the others are unread.
#[test]
fn commands_that_a_rate_delays_run_once_after_a_deposition() {
    for survive in [false, true] {
        let mut world = start(0).unwrap();
        let client = world.open_client(leader(&world));
        world.run_ok(client, "ACL SETUSER app on >secret ~* +@all maxrate=2").unwrap();
        world.run_ok(client, "AUTH app secret").unwrap();
        depose_during(&mut world, &[(client, &["INCR n"; 8].join("; "))], survive).unwrap();
        expect(&mut world, client, "1; 2; 3; 4; 5; 6; 7; 8").unwrap();
    }
}

#[test]
fn session_is_as_if_each_command_had_run_once() {
    // The commands in flight, those after the deposition, and the replies to both.
    let cases = [
        ("WATCH w; MULTI; INCR a; EXEC; NOSUCH", "MULTI; INCR a; EXEC", {
            "OK; OK; QUEUED; ; ERR unknown; OK; QUEUED; ["
        }),
        ("INCR b; MULTI; DISCARD now", "INCR b; EXEC; GET b", {
            "1; OK; ERR wrong; QUEUED; EXECABORT; 1"
        }),
        ("INCR c; SELECT 1; INCR c", "INCR c; SELECT 0; GET c", "1; OK; 1; 2; OK; 1"),
        ("INCR e; PUBLISH news m; INCR e", "GET e", "1; 0; 2; 2"),
        ("INCR d; QUIT", "", "1; OK; closed"),
    ];
    for (seed, survive) in [(0, false), (1, true)] {
        let mut world = start(seed).unwrap();
        let first = leader(&world);
        let sent = cases.map(|(commands, ..)| (world.open_client(first), commands));
        depose_during(&mut world, &sent, survive).unwrap();
        for ((client, _), (_, later, replies)) in sent.into_iter().zip(cases) {
            if !later.is_empty() {
                world.send_commands(client, later).unwrap();
            }
            expect(&mut world, client, replies).unwrap();
        }
    }
}

#[test]
fn woken_reader_of_a_stream_skips_no_entry() {
    for (seed, survive) in [(0, false), (1, true)] {
        let mut world = start(seed).unwrap();
        let first = leader(&world);
        let [reader, writer] = [(); 2].map(|()| world.open_client(first));
        world.run_command(writer, "XADD s 1-1 f old").unwrap();
        world.send_commands(reader, "XREAD BLOCK 0 STREAMS s $").unwrap();
        world.pass_time(20 * MS).unwrap();
        depose_during(&mut world, &[(writer, "XADD s 2-1 f new")], survive).unwrap();
        expect(&mut world, writer, "2-1").unwrap();
        expect(&mut world, reader, "[[s [[2-1 [f new]]]]]").unwrap();
    }
}

/// A reply that is ready waits for the next one if another core owes that. So for one of the two
/// shards, the first commands are unanswered although they have had their effect.
#[test]
fn commands_that_cannot_be_repeated_end_in_a_disconnect() {
    for commands in ["MULTI; CLIENT SETNAME a; EXEC", "SELECT 1; AUTH app secret"] {
        let mut world = start(0).unwrap();
        let first = leader(&world);
        let admin = world.open_client(first);
        world.run_ok(admin, "ACL SETUSER app on >secret ~* &* +@all -select").unwrap();
        let sent = [0, 1].map(|shard| format!("{commands}; INCR {}", key(shard, "n")));
        let clients =
            [0, 1, 1, 0, 0, 0, 1, 1].map(|shard| (world.open_client(first), &*sent[shard]));
        depose_during(&mut world, &clients, false).unwrap();
        let mut closed_count = 0;
        for (client, sent) in clients {
            let replies =
                Result::<Vec<_>, _>::from_iter(sent.split("; ").map(|_| world.next_reply(client)));
            closed_count += u64::from(replies.is_err());
            assert!(!format!("{replies:?}").contains("Error"), "{commands}: {replies:?}");
        }
        assert!(closed_count > 0, "{commands}");
        assert_eq!(world.doubt_disconnects(first), [0, closed_count, 0, 0, 0, 0]);
    }
}

/// The leader stays cut off, so its frozen clients are closed while another core owes them answers.
#[test]
fn closed_clients_give_their_places_back() {
    let scene = |seed| {
        let mut world = start(seed)?;
        for machine in 0..3 {
            world.machines[machine].config.maxclients = 8;
            world.stop(machine, false, 1);
        }
        world.run_until(TIMEOUT_NS, "a leader", |world| world.newest_leader().is_some())?;
        world.pass_time(1_200 * MS)?;
        let first = leader(&world);
        let clients = [0, 1, 1, 0, 0, 0, 1, 1].map(|shard| (world.open_client(first), shard));
        world.cut_off(first);
        for (client, shard) in clients {
            world.send_commands(client, &format!("INCR {}", key(shard, "n")))?;
        }
        clients.into_iter().try_for_each(|(client, _)| expect(&mut world, client, CLOSED))?;
        assert!(others(first).contains(&leader(&world)));
        world.mend()?;
        world.pass_time(1_000 * MS)?;
        for client in [(); 8].map(|()| world.open_client(first)) {
            world.send_commands(client, "EXISTS none")?;
            expect(&mut world, client, "0")?;
        }
        Ok(())
    };
    check_scene(6, scene, Fault::FrozenClientsKeepPlaces, "max number of clients");
}

/// The commands wait at the followers for a leader. One follower is elected, and is deposed before
/// it has answered them.
#[test]
fn commands_from_before_an_election_run_once_if_their_node_is_deposed() {
    // The commands before the election, those after the deposition, and the replies to both.
    let cases = [
        ("MULTI; INCR @a; INCR @b; EXEC", "MGET @a @b", "OK; QUEUED; QUEUED; [1 1]; [1 1]"),
        (
            "INCR @a; PING; MULTI; INCR @a; EXEC; INCR @a",
            "GET @a",
            "1; PONG; OK; QUEUED; [2]; 3; 3",
        ),
        ("INCR @a; MULTI; INCR @a", "INCR @b; EXEC", "1; OK; QUEUED; QUEUED; [2 1]"),
        ("INCR @a; PUBLISH news m; INCR @a; ECHO x", "GET @a", "1; 0; 2; x; 2"),
        ("MULTI; INCR @a; EXEC; MULTI; INCR @b; EXEC", "MGET @a @b", {
            "OK; QUEUED; [1]; OK; QUEUED; [1]; [1 1]"
        }),
    ];
    for seed in 0..6 {
        let mut world = start(seed).unwrap();
        let first = leader(&world);
        let mut clients = Vec::new();
        for machine in others(first) {
            clients.extend(cases.map(|case| (world.open_client(machine), case)));
        }
        let fill = |commands: &str, client: usize| commands.replace('@', &format!("{client}:"));
        world.cut_off(first);
        for (client, (commands, ..)) in &clients {
            world.send_commands(*client, &fill(commands, *client)).unwrap();
        }
        let has_keys = |world: &World| {
            let Some(node) = world.machines[leader(world)].node() else { return false };
            let mut shards =
                (0..node.cores()).flat_map(|it| [0, 1].map(|id| node.core(it).see().shard(id)));
            shards.any(|shard| shard.is_some_and(|it| !it.database(0).is_empty()))
        };
        world.run_until(TIMEOUT_NS, "a write at the second leader", has_keys).unwrap();
        let second = leader(&world);
        world.cut_off(second);
        if seed % 2 == 1 {
            world.wires.cut.retain(|(from, _)| *from != second);
        }
        world.pass_time(100 * MS).unwrap();
        world.cut_off(second);
        world.let_go().unwrap();
        world.run_until(TIMEOUT_NS, "a third leader", |world| leader(world) != second).unwrap();
        world.mend().unwrap();
        for (client, (_, later, replies)) in clients {
            world.send_commands(client, &fill(later, client)).unwrap();
            expect(&mut world, client, replies).unwrap();
        }
    }
}

#[test]
fn transaction_from_before_an_election_runs_once_if_its_node_is_deposed() {
    for (seed, survive) in [(0, false), (1, true)] {
        let mut world = start(seed).unwrap();
        let clients = [0, 1, 2].map(|machine| world.open_client(machine));
        for client in clients {
            world.send_commands(client, "MULTI; INCR a; INCR b").unwrap();
            expect(&mut world, client, "OK; QUEUED; QUEUED").unwrap();
        }
        let first = leader(&world);
        world.add_to_all(first, || QueuedInput::Failover);
        world.pass_time(1_000 * MS).unwrap();
        let client = clients[leader(&world)];
        depose_during(&mut world, &[(client, "INCR a; EXEC")], survive).unwrap();
        world.send_commands(client, "MGET a b").unwrap();
        expect(&mut world, client, "QUEUED; [1 1 2]; [2 1]").unwrap();
    }
}
