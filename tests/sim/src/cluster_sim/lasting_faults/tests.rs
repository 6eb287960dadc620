//! Scenes in which a lasting fault once stopped a cluster, or left a command without an end.

use base::limits::LOG_PER_CHECKPOINT;
use faults::Fault;
use replication::group::NodeId;
use server_core::mesh::members::MembershipChange;

use super::super::bounds::{leader, others};
use super::super::exactly_once::flat;
use super::super::regressions::{serving_machine, spread};
use super::super::scripted::{TIMEOUT_NS, check_scene, on_seeds, quiet_plan};
use super::*;

fn both_ways(pairs: &[(usize, usize)]) -> Vec<(usize, usize)> {
    pairs.iter().flat_map(|(one, other)| [(*one, *other), (*other, *one)]).collect()
}

fn limit_ms(what: &str, took_ns: u64, ms_max: u64) -> Result<(), String> {
    (took_ns <= ms_max * MS).then_some(()).ok_or(format!("{what} takes {} ms", took_ns / MS))
}

#[test]
fn restart_beside_a_broken_link_leaves_a_leader() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 8, cores: 2, ..quiet_plan(seed) })?;
        let (first, followers) = (leader(&world), others(leader(&world)));
        let cut = both_ways(&[(followers[0], followers[1])]);
        limit_ms("the pause", world.check_lasting_fault(&cut, Some(first), 3_000 * MS)?, 4_000)
    };
    on_seeds(12, scene).unwrap();
}

/// Two pairs of nodes each have a majority through the restarted node, which reaches both.
#[test]
fn leader_of_other_shards_beyond_a_broken_link_resigns() {
    let pause_ms = |seed| {
        let mut world = World::with_leader(Plan { nodes: 5, shards: 8, ..quiet_plan(seed) })?;
        let first = leader(&world);
        let [a, b, c, d] = [1, 2, 3, 4].map(|distance| (first + distance) % 5);
        let cut = both_ways(&[(a, c), (a, d), (b, c), (b, d)]);
        world.check_lasting_fault(&cut, Some(first), 3_000 * MS).map(|ns| ns / MS)
    };
    let pauses = || Vec::from_iter((0..16).map(|seed| pause_ms(seed).unwrap()));
    // Otherwise shard 0 goes from node to node until it reaches the restarted one.
    let [usual, planted] = [pauses(), Fault::StrayShardsKept.plant_in(pauses)];
    assert!(usual.iter().all(|ms| *ms < 5_000), "{usual:?}");
    assert!(usual.iter().sum::<u64>() < planted.iter().sum(), "{usual:?} and {planted:?}");
}

/// A drained node delays its campaigns only while it hears a node that may lead. Otherwise each
/// further round of the election would take seven timeouts.
/// The shard's leader reaches only a drained node, to which it may hand nothing over.
#[test]
fn spread_leader_beyond_a_broken_link_resigns() {
    let scene = |seed| {
        let mut world =
            World::with_leader(Plan { shards: 2, redirects: true, ..quiet_plan(seed) })?;
        spread(&mut world)?;
        let leaders = [0, 1].map(|shard| serving_machine(&world, shard));
        let [Some(first), Some(stray)] = leaders else { return Err("no leader".into()) };
        let drained = NodeId((3 - first - stray) as u64 + 1);
        world.order(MembershipChange::Drain(drained));
        world.pass_time(1_000 * MS)?;
        world.cut_for_good(&both_ways(&[(first, stray)]));
        world.pass_time(10_000 * MS)?;
        let writer = world.open_client(first);
        match world.run_command(writer, &format!("SET {} 1", key_in(1, 2)))? {
            Reply::Simple(_) => Ok(()),
            other => Err(format!("the connected majority cannot write: {other:?}")),
        }
    };
    check_scene(4, scene, Fault::StrayShardsKept, "cannot write");
}

#[test]
fn majority_of_drained_nodes_elects_a_leader_soon() {
    let scene = |seed| {
        let plan = Plan { nodes: 7, shards: 15, cores: 2, ..quiet_plan(seed) };
        let mut world = World::with_leader(plan)?;
        let first = leader(&world);
        let [second, third, drained @ ..] = [1, 2, 3, 4, 5, 6].map(|it| (first + it) % 7);
        let operator = world.open_client(first);
        for machine in drained {
            world.run_ok(operator, &format!("NODES DRAIN {}", machine + 1))?;
            world.pass_time(1_000 * MS)?;
        }
        let pairs = drained.map(|machine| [first, second, third].map(|it| (it, machine)));
        let pause_ns = world.check_lasting_fault(&both_ways(pairs.as_flattened()), None, 0)?;
        limit_ms("the pause", pause_ns, 4_000)
    };
    on_seeds(8, scene).unwrap();
}

#[test]
fn commands_at_a_cut_off_follower_end() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 2, cores: 3, ..quiet_plan(seed) })?;
        let follower = others(leader(&world))[0];
        let [early_read, early_write, late_write] = [(); 3].map(|()| world.open_client(follower));
        [early_read, early_write, late_write]
            .iter()
            .try_for_each(|it| world.run_ok(*it, "SET a 1"))?;
        let peers = others(follower);
        world.cut_for_good(&both_ways(&[(follower, peers[0]), (follower, peers[1])]));
        let began_ns = world.now_ns;
        world.send_commands(early_read, "GET a")?;
        world.send_commands(early_write, "SET a 2")?;
        world.pass_time(250 * MS)?;
        world.send_commands(late_write, "SET a 3")?;
        for client in [early_read, late_write] {
            match world.next_reply(client)? {
                Reply::Error(text) if text.starts_with("CLUSTERDOWN ") => {}
                other => return Err(format!("client {client} gets {other:?}")),
            }
        }
        assert!(world.clients[early_write].wire.is_none(), "a write in doubt disconnects");
        limit_ms("the refusal", world.now_ns - began_ns, 3_500)
    };
    check_scene(4, scene, Fault::SilentLeaderTrusted, "gets no reply");
}

#[test]
fn pipeline_at_a_cut_off_follower_waits_only_once() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 2, cores: 2, ..quiet_plan(seed) })?;
        let follower = others(leader(&world))[0];
        let client = world.open_client(follower);
        world.cut_off(follower);
        world.pass_time(1_000 * MS)?;
        // The second pipeline must wait for a leader again.
        for _ in 0..2 {
            let began_ns = world.now_ns;
            world.send_commands(client, &["GET a; SELECT 1; GET a; INFO server"; 3].join("; "))?;
            (0..12).try_for_each(|_| world.next_reply(client).map(drop))?;
            assert!(world.now_ns - began_ns >= 2_900 * MS);
            limit_ms("the pipeline", world.now_ns - began_ns, 3_500)?;
        }
        Ok(())
    };
    check_scene(2, scene, Fault::PipelineWaitsAgain, "the pipeline");
}

#[test]
fn write_during_the_election_after_a_vanished_leader_succeeds() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 4, cores: 2, ..quiet_plan(seed) })?;
        let (first, followers) = (leader(&world), others(leader(&world)));
        let [early, late] = [0, 1].map(|it| world.open_client(followers[it]));
        [early, late].iter().try_for_each(|client| world.run_ok(*client, "SET a 1"))?;
        world.cut_for_good(&both_ways(&[(first, followers[0]), (first, followers[1])]));
        let began_ns = world.now_ns;
        world.send_commands(early, "SET a 2")?;
        world.pass_time(250 * MS)?;
        // Its outcome would not be in the log, so it must not go to the silent leader.
        assert_eq!(world.run_command(late, "PUBLISH channel 1")?, Reply::Integer(0));
        world.await_ok(early)?;
        limit_ms("the failover", world.now_ns - began_ns, 600)
    };
    check_scene(8, scene, Fault::SilentLeaderTrusted, "the failover takes");
}

#[test]
fn dismissed_script_of_a_silent_follower_runs_at_most_once() {
    /// The follower stops while its script is on the way. Returns the tunnel that holds it.
    fn stall_script(seed: u64) -> Result<(World, u64), String> {
        let mut world = World::with_leader(quiet_plan(seed))?;
        let follower = others(leader(&world))[0];
        let client = world.open_client(follower);
        world.run_ok(client, "SET n 0")?;
        let iterations = [50_000, 400_000, 600_000, 800_000, 3_200_000][seed as usize % 5];
        let tunnel = *world.wires.ids().last().expect("it has just been opened");
        world.wires.get_mut(tunnel).expect("it was listed").stalled = true;
        let script = format!("for\ti=1,{iterations}\tdo\tend\treturn(redis.call('INCR',KEYS[1]))");
        world.send_commands(client, &format!("EVAL {script} 1 n"))?;
        world.pass_time(MS)?;
        world.machines[follower].paused_until_ns = world.now_ns + 7_000 * MS;
        Ok((world, tunnel))
    }
    let scene = |seed| {
        // A rehearsal finds the moment of the dismissal.
        let (mut rehearsal, tunnel) = stall_script(seed)?;
        while rehearsal.wires.get_mut(tunnel).is_some_and(|it| it.alive == [true; 2]) {
            rehearsal.step()?;
        }
        let (mut world, tunnel) = stall_script(seed)?;
        let first = leader(&world);
        world.run_to(rehearsal.now_ns - 3 * MS)?;
        // Some of the scripts need a few turns. The turn after the pause dismisses the follower.
        world.unstall(tunnel)?;
        world.pass_time(seed / 10 * 10_000)?;
        world.machines[first].paused_until_ns = world.now_ns + 6 * MS;
        world.pass_time(4_000 * MS)?;
        let reader = world.open_client(first);
        match world.run_command(reader, "GET n")? {
            Reply::Bulk(count) if count == b"0" || count == b"1" => Ok(()),
            other => Err(format!("the script has run twice: {other:?}")),
        }
    };
    check_scene(30, scene, Fault::RunningJobDenied, "run twice");
}

#[test]
fn clients_of_all_nodes_leave_the_leader_its_descriptors() {
    const DESCRIPTORS: usize = 30;
    let scene = |seed| {
        let mut world = World::new(quiet_plan(seed))?;
        for machine in 0..3 {
            world.machines[machine].config.limit_clients(DESCRIPTORS);
            world.stop(machine, false, 1);
        }
        world.pass_time(3_000 * MS)?;
        let links = world.machines[0].open_sockets();
        let mut admitted = Vec::new();
        for machine in (0..3).cycle().take(3 * DESCRIPTORS) {
            let client = world.open_client(machine);
            match world.run_command(client, "ECHO admitted") {
                Ok(Reply::Bulk(_)) => admitted.push(client),
                _ => world.clients[client].wire.into_iter().for_each(|it| world.close_end(it, 0)),
            }
        }
        for _ in 0..2 {
            world.pass_time(1_000 * MS)?;
            admitted.iter().try_for_each(|client| world.run_ok(*client, "SET a 1"))?;
            let sockets = world.machines.iter().map(|it| it.open_sockets() - links).max();
            assert!(sockets <= Some(DESCRIPTORS), "{sockets:?} sockets for clients");
            world.add_to_all(leader(&world), || crate::sim::node::QueuedInput::Failover);
        }
        assert_eq!(admitted.len(), DESCRIPTORS);
        Ok(())
    };
    check_scene(2, scene, Fault::TunnelsUncounted, "client");
}

/// Only one of the shards is written, so the idle ones must not pin the logs either.
#[test]
fn directories_stay_within_their_plan_while_a_follower_is_cut_off() {
    let scene = |seed| {
        let mut world = World::new(Plan { shards: 4, cores: 2, ..quiet_plan(seed) })?;
        let segment_bytes = replication::log::limits::SEGMENT_BYTES_MIN;
        for machine in 0..3 {
            let config = &mut world.machines[machine].config;
            config.log_segment_bytes = segment_bytes;
            config.checkpoint_log_bytes = segment_bytes;
            config.catch_up_log_bytes = 2 * segment_bytes;
            world.stop(machine, false, 1);
        }
        world.pass_time(3_000 * MS)?;
        let first = leader(&world);
        let client = world.open_client(first);
        world.cut_off(others(first)[0]);
        let used_bytes =
            |world: &World, at: usize| Some(world.machines[at].node()?.disk.used_bytes());
        // The writes fill over 100 segments. At a follower, an idle shard pins the log for up to
        // three rounds of checkpoints, one of which asks the leader for an entry. With one core, a
        // round is a multiple of all four shards' thresholds. Pacing adds the log of two seconds.
        let log_bytes_max = (3 * LOG_PER_CHECKPOINT * 4 + 10) * segment_bytes;
        let limits = [0, 1, 2].map(|at| used_bytes(&world, at).map(|it| it + log_bytes_max));
        let write = format!("SET a {}", "v".repeat(segment_bytes as usize / 8));
        for _ in 0..800 {
            world.run_ok(client, &write)?;
            world.pass_time(40 * MS)?;
            if let Some(at) = (0..3).find(|at| used_bytes(&world, *at) > limits[*at]) {
                return Err(format!("node {} exceeds its plan of {:?} bytes", at + 1, limits[at]));
            }
        }
        Ok(())
    };
    check_scene(3, scene, Fault::LogRetainedWithoutLimit, "exceeds its plan");
}

/// The leader releases each segment as soon as the follower has its entries. The rate limit makes
/// the reader wait at the end of that segment meanwhile.
#[test]
fn slow_catch_up_from_the_log_outlasts_the_release_of_segments() {
    let scene = |seed| {
        let mut world = World::new(Plan { shards: 1, cores: 1, ..quiet_plan(seed) })?;
        let segment_bytes = replication::log::limits::SEGMENT_BYTES_MIN;
        for machine in 0..3 {
            let config = &mut world.machines[machine].config;
            config.log_segment_bytes = segment_bytes;
            config.checkpoint_log_bytes = segment_bytes;
            config.catch_up_memory_bytes = 1024;
            config.catch_up_log_bytes = 1 << 30;
            config.catch_up_bytes_per_second = segment_bytes;
            world.stop(machine, false, 1);
        }
        world.pass_time(3_000 * MS)?;
        let (first, follower) = (leader(&world), others(leader(&world))[0]);
        let client = world.open_client(first);
        let write = format!("SET a {}", "v".repeat(segment_bytes as usize / 8));
        world.stop(follower, false, 1_000 * MS);
        for pause_ms in [10; 80].into_iter().chain([500; 60]) {
            world.run_ok(client, &write)?;
            world.pass_time(pause_ms * MS)?;
        }
        let seen = |at: usize| world.machines[at].node().expect("it runs").core(0).see();
        match (seen(follower).checkpoints_received(), seen(first).bytes_from_log()) {
            (0, bytes) if bytes > 8 * segment_bytes => Ok(()),
            (0, bytes) => Err(format!("only {bytes} bytes were read from the log")),
            _ => Err("the follower was sent a checkpoint".to_owned()),
        }
    };
    check_scene(3, scene, Fault::ReaderEndsWithSegment, "sent a checkpoint");
}

/// The readiness that a node reports in INFO.
fn is_ready(world: &mut World, machine: usize) -> Result<bool, String> {
    let client = world.open_client(machine);
    Ok(flat(&world.run_command(client, "INFO server")?).contains("quoring_ready:1"))
}

#[test]
fn cluster_serves_and_fails_over_at_a_round_trip_of_half_the_election_timeout() {
    let scene = |seed: u64| {
        let mut world = World::with_leader(Plan { shards: 4, cores: 2, ..quiet_plan(seed) })?;
        let (first, timeout_ns) = (leader(&world), world.plan.election_timeout_ms * MS);
        world.peer_distance_ns = timeout_ns / [4, 6, 10][seed as usize % 3];
        let terms = world.leaders.len();
        world.pass_time(20 * timeout_ns)?;
        for machine in 0..3 {
            let client = world.open_client(machine);
            (0..5).try_for_each(|_| world.run_ok(client, "MSET a 1 b 1 c 1"))?;
            assert!(is_ready(&mut world, machine)?);
        }
        assert_eq!(world.leaders.len(), terms, "the distance has caused an election");
        world.check_lasting_fault(&[], Some(first), 20_000 * MS).map(drop)?;
        limit_ms("the failover", world.check_lasting_fault(&[], world.newest_leader(), 0)?, 6_000)
    };
    check_scene(9, scene, Fault::LateLeaseAnswerIgnored, "gets no reply");
}

#[test]
fn commands_end_and_no_node_is_ready_at_a_round_trip_beyond_the_lease() {
    let scene = |seed: u64| {
        let mut world = World::with_leader(Plan { shards: 4, cores: 2, ..quiet_plan(seed) })?;
        let timeout_ns = world.plan.election_timeout_ms * MS;
        world.peer_distance_ns = timeout_ns / 20 * [9, 12, 30][seed as usize % 3];
        world.pass_time(10 * timeout_ns)?;
        for machine in (0..3).cycle().take(9) {
            let client = world.open_client(machine);
            match world.run_command(client, "SET a 1") {
                Ok(Reply::Error(text)) if text.starts_with("CLUSTERDOWN ") => {}
                Err(error) if error.contains("disconnected") => {}
                other => return Err(format!("a write at node {} gets {other:?}", machine + 1)),
            }
            if is_ready(&mut world, machine)? {
                return Err(format!("node {} calls itself ready", machine + 1));
            }
        }
        world.peer_distance_ns = 0;
        world.pass_time(30 * timeout_ns)?;
        let client = world.open_client(0);
        world.run_ok(client, "SET a 1")?;
        assert!(is_ready(&mut world, 0)?);
        Ok(())
    };
    on_seeds(6, scene).unwrap();
}

#[test]
fn blocked_clients_of_a_vanished_follower_take_no_jobs() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 2, cores: 2, ..quiet_plan(seed) })?;
        let (producer, follower) = (world.open_client(leader(&world)), others(leader(&world))[0]);
        let workers = [(); 3].map(|()| world.open_client(follower));
        workers.iter().try_for_each(|worker| world.send_commands(*worker, "BRPOP jobs 0"))?;
        world.pass_time(200 * MS)?;
        world.cut_off(follower);
        world.pass_time(world.plan.election_timeout_ms * MS + 200 * MS)?;
        world.run_command(producer, "LPUSH jobs a a a a")?;
        match world.run_command(producer, "LLEN jobs")? {
            Reply::Integer(4) => {}
            other => return Err(format!("jobs are lost: {other:?} remain")),
        }
        // The follower returns, and its workers have noticed nothing.
        world.wires.cut.clear();
        world.let_go()?;
        for worker in workers {
            assert_eq!(flat(&world.next_reply(worker)?), "[jobs a]");
        }
        assert_eq!(world.run_command(producer, "LLEN jobs")?, Reply::Integer(1));
        Ok(())
    };
    check_scene(4, scene, Fault::SilentFollowerServed, "jobs are lost");
}

/// Such a library sends the whole pipeline again, as go-redis does.
#[test]
fn no_write_runs_behind_an_error_for_which_libraries_repeat_the_pipeline() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 2, ..quiet_plan(seed) })?;
        let follower = others(leader(&world))[0];
        let client = world.open_client(follower);
        world.run_ok(client, "CONFIG SET replica-serve-stale-data no")?;
        world.run_ok(client, "READONLY")?;
        world.pass_time(500 * MS)?;
        world.cut_off(follower);
        world.pass_time(1_500 * MS)?;
        world.send_commands(client, "GET n; PUBLISH news 1; INCR n")?;
        assert!(flat(&world.next_reply(client)?).starts_with("MASTERDOWN "));
        world.wires.cut.clear();
        world.let_go()?;
        if let Reply::Integer(_) = world.next_reply(client)? {
            return Err("the repeated write is a message that has been published".into());
        }
        world.next_reply(client)?;
        world.pass_time(2_000 * MS)?;
        match world.run_command(client, "INCR n")? {
            Reply::Integer(1) => Ok(()),
            other => Err(format!("the repeated write gets {other:?}")),
        }
    };
    check_scene(2, scene, Fault::WriteFollowsRetryableError, "the repeated write");
}

#[test]
fn reader_at_a_cut_off_follower_does_not_miss_its_own_write() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { shards: 2, ..quiet_plan(seed) })?;
        let follower = others(leader(&world))[0];
        let client = world.open_client(follower);
        world.run_ok(client, "READONLY")?;
        world.run_ok(client, "SET k old")?;
        world.run_command(client, "GET k")?;
        world.machines[follower].disk_stands_until_ns = world.now_ns + TIMEOUT_NS;
        world.run_ok(client, "SET k new")?;
        world.cut_off(follower);
        world.pass_time(1_500 * MS)?;
        match flat(&world.run_command(client, "GET k")?) {
            reply if reply.contains("may be behind") => Ok(()),
            reply => Err(format!("the reader gets {reply}")),
        }
    };
    check_scene(2, scene, Fault::OwnWriteForgotten, "the reader gets old");
}
