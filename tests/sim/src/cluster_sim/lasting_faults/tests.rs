//! Scenes in which a lasting fault once stopped a cluster, or left a command without an end.

use replication::fault::ExtraFault;

use super::super::bounds::{leader, others};
use super::super::scripted::{TIMEOUT_NS, on_seeds, quiet_plan};
use super::*;

#[track_caller]
fn check(seeds: u64, scene: fn(u64) -> Result<(), String>, faults: &[ExtraFault], expected: &str) {
    on_seeds(seeds, scene).unwrap();
    for fault in faults {
        let result = fault.plant_in(|| on_seeds(seeds, scene));
        assert!(result.as_ref().is_err_and(|it| it.contains(expected)), "{fault:?}: {result:?}");
    }
}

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
    check(12, scene, &[], "");
}

/// Two pairs of nodes each have a majority through the restarted node, which reaches both.
#[test]
fn leader_of_other_shards_beyond_a_broken_link_resigns() {
    let scene = |seed| {
        let mut world = World::with_leader(Plan { nodes: 5, shards: 8, ..quiet_plan(seed) })?;
        let first = leader(&world);
        let [a, b, c, d] = [1, 2, 3, 4].map(|distance| (first + distance) % 5);
        let cut = both_ways(&[(a, c), (a, d), (b, c), (b, d)]);
        limit_ms("the pause", world.check_lasting_fault(&cut, Some(first), 3_000 * MS)?, 2_500)
    };
    check(16, scene, &[ExtraFault::StrayShardsKept], "the pause");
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
    check(4, scene, &[ExtraFault::SilentLeaderTrusted], "gets no reply");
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
        world.run_ok(late, "SET a 3")?;
        world.run_until(TIMEOUT_NS, "a disconnect", |it| it.clients[early].wire.is_none())?;
        limit_ms("the failover", world.now_ns - began_ns, 600)
    };
    check(8, scene, &[ExtraFault::SilentLeaderTrusted], "is disconnected");
}

#[test]
fn dismissed_script_of_a_silent_follower_runs_at_most_once() {
    let scene = |seed| {
        let mut world = World::with_leader(quiet_plan(seed))?;
        let (first, follower) = (leader(&world), others(leader(&world))[0]);
        let (client, reader) = (world.open_client(follower), world.open_client(first));
        world.run_ok(client, "SET n 0")?;
        // The script needs many turns, and ends just after the follower is dismissed.
        let script = "for\ti=1,400000\tdo\tend\treturn(redis.call('INCR',KEYS[1]))";
        let wait_s = 5.0 + 0.002 * seed as f64;
        world.send_commands(client, &format!("BLPOP gate {wait_s}; EVAL {script} 1 n"))?;
        world.pass_time(MS)?;
        world.machines[follower].paused_until_ns = world.now_ns + 7_000 * MS;
        world.pass_time(9_000 * MS)?;
        match world.run_command(reader, "GET n")? {
            Reply::Bulk(count) if count == b"0" || count == b"1" => Ok(()),
            other => Err(format!("the script has run twice: {other:?}")),
        }
    };
    check(40, scene, &[ExtraFault::RunningJobDenied], "run twice");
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
    check(2, scene, &[ExtraFault::TunnelsUncounted], "client");
}
