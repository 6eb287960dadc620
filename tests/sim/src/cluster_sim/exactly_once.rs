//! Clients at surviving nodes keep their connections through a failover, and each of their commands
//! gets the reply that one run of it gives (ADRs 112 and 113).

use std::collections::VecDeque;

use engine::rng::Rng;
use faults::Fault;
use server_core::mesh::members::MembershipChange;

use super::bounds::{MS, leader, others};
use super::plan::Plan;
use super::scripted::{TIMEOUT_NS, check_scene, on_seeds, quiet_plan};
use super::takeovers::stall_peer_links;
use super::wires::End;
use super::world::World;
use crate::sim::client::Reply;
use crate::sim::manual_node::key;
use crate::sim::node::QueuedInput;

/// Round `#` of a client whose keys begin with `@`. `$` is twice that number.
const ROUND: [(&str, &str); 22] = [
    ("INCR @a", "#"),
    ("GET @a", "#"),
    ("SET @a 0 NX", "nil"),
    ("INCRBY @b 2", "$"),
    ("MSET @x # @y #", "OK"),
    ("MULTI", "OK"),
    ("INCR @t", "QUEUED"),
    ("DEL @x @y @none", "QUEUED"),
    ("MGET @a @b", "QUEUED"),
    ("EXEC", "[# 2 [# $]]"),
    ("EVAL return(redis.call('incr',KEYS[1])) 1 @s", "#"),
    ("RPUSH @l # $", "2"),
    ("RPOPLPUSH @none @other", "nil"),
    ("BLPOP @l 0", "[@l #]"),
    ("LMOVE @l @m LEFT LEFT", "$"),
    ("EVAL return(redis.call('get',KEYS[1])) 1 @b", "$"),
    ("GET @s", "#"),
    ("MULTI", "OK"),
    ("SELECT 0", "QUEUED"),
    ("LPOP @m", "QUEUED"),
    ("EXEC", "[OK $]"),
    ("INCR @c", "#"),
];

/// The round of a connection that an application shares for writes, messages and cached reads.
const SHARED_ROUND: [(&str, &str); 10] = [
    ("INCR @a", "#"),
    ("PUBLISH @news #", "0"),
    ("INCR @b", "#"),
    ("GET @a", "#"),
    ("PUBLISH @news #", "0"),
    ("MULTI", "OK"),
    ("PUBLISH @news #", "QUEUED"),
    ("EXEC", "[0]"),
    ("EVAL return(redis.call('incr',KEYS[1])) 1 @s", "#"),
    ("GET @b", "#"),
];

/// Reads that need several shards, or have replies of some kilobytes, each before a write. `%` is a
/// long text. The log has the replies of the last reads only if a write is told to wait for them.
const READING_ROUND: [(&str, &str); 23] = [
    ("MSET @a # @b $ @page %#", "OK"),
    ("MGET @a @b @none", "[# $ nil]"),
    ("INCR @a2", "#"),
    ("GET @page", "%#"),
    ("INCR @b2", "#"),
    ("MULTI", "OK"),
    ("GET @a", "QUEUED"),
    ("GET @b", "QUEUED"),
    ("EXEC", "[# $]"),
    ("INCR @c2", "#"),
    ("EXISTS @a @b @none", "2"),
    ("EVAL return(redis.call('incr',KEYS[1])) 1 @s", "#"),
    ("EVAL_RO return(redis.call('mget',KEYS[1],KEYS[2])) 2 @a @b", "[# $]"),
    ("INCR @d2", "#"),
    ("SINTER @none @other", "[]"),
    ("EVAL_RO return(redis.call('get',KEYS[1])) 1 @page", "%#"),
    ("INCR @e2", "#"),
    ("EVAL return(#) 0", "#"),
    ("INCR @f2", "#"),
    ("KEYS @none*", "[]"),
    ("INCR @g2", "#"),
    ("BLPOP @none 0.001", "nil"),
    ("INCR @h2", "#"),
];

/// A client that repeats a round of commands, and fails on any other reply than the round has. In
/// a reply, `?` stands for any number.
pub(super) struct Writer {
    pub client: usize,
    pub round: &'static [(&'static str, &'static str)],
    /// The most commands in flight.
    pub depth: usize,
    pub text_bytes: usize,
    pub sent_count: usize,
    pub expected: VecDeque<(String, String)>,
    /// The messages that it has got as a subscriber.
    pub messages: Vec<String>,
}

pub(super) fn is_answered(_: &World, writers: &[Writer]) -> bool {
    writers.iter().all(|writer| writer.expected.is_empty())
}

fn is_like(reply: &str, expected: &str) -> bool {
    let Some((start, end)) = expected.split_once('?') else { return reply == expected };
    let number = reply.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
    number.is_some_and(|it| it.parse::<u64>().is_ok())
}

pub(super) fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) => text.clone(),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into(),
        Reply::Null => "nil".into(),
        Reply::Array(parts) => format!("[{}]", Vec::from_iter(parts.iter().map(flat)).join(" ")),
    }
}

impl Writer {
    pub(super) fn new(world: &mut World, machine: usize, depth: usize) -> Writer {
        let (client, expected) = (world.open_client(machine), VecDeque::new());
        let messages = Vec::new();
        Writer {
            client,
            round: &ROUND,
            depth,
            text_bytes: 5_000,
            sent_count: 0,
            expected,
            messages,
        }
    }

    fn send(&mut self, world: &mut World, rng: &mut Rng) -> Result<(), String> {
        let room = (self.depth - self.expected.len()) as u64;
        let mut commands = Vec::new();
        for _ in 0..rng.below(room + 1) {
            let round = 1 + self.sent_count / self.round.len();
            let fill = |text: &str| {
                let text = text.replace('@', &format!("{}:", self.client));
                let text = text.replace('%', &"v".repeat(self.text_bytes));
                text.replace('#', &round.to_string()).replace('$', &(2 * round).to_string())
            };
            let (command, reply) = self.round[self.sent_count % self.round.len()];
            commands.push(fill(command));
            self.expected.push_back((fill(command), fill(reply)));
            self.sent_count += 1;
        }
        match commands.is_empty() {
            true => Ok(()),
            false => world.send_commands(self.client, &commands.join("; ")),
        }
    }

    pub(super) fn receive(&mut self, world: &mut World) -> Result<(), String> {
        while let Some(reply) = world.take_reply(self.client)?.as_ref().map(flat) {
            if reply.starts_with("[invalidate ") {
                continue;
            }
            if reply.starts_with("[message ") || reply.starts_with("[pmessage ") {
                self.messages.push(reply);
                continue;
            }
            let (command, expected) = self.expected.pop_front().ok_or("a reply too many")?;
            if !is_like(&reply, &expected) {
                return Err(format!("a wrong reply: {command} gets {reply}, not {expected}"));
            }
        }
        match world.clients[self.client].wire {
            Some(_) => Ok(()),
            None => Err(format!("client {} is disconnected", self.client)),
        }
    }
}

/// Runs the writers for `ns`, and then until `is_done`.
pub(super) fn run(
    world: &mut World,
    writers: &mut [Writer],
    (rng, ns): (&mut Rng, u64),
    is_done: impl Fn(&World, &[Writer]) -> bool,
) -> Result<(), String> {
    let end_ns = world.now_ns + ns;
    while world.now_ns < end_ns || !is_done(world, writers) {
        for writer in writers.iter_mut() {
            writer.receive(world)?;
            if world.now_ns < end_ns {
                writer.send(world, rng)?;
            }
        }
        if world.now_ns > end_ns + TIMEOUT_NS {
            return Err("a writer gets no reply".into());
        }
        world.pass_time(rng.below(MS / 2))?;
    }
    Ok(())
}

pub(super) fn scene_plan(seed: u64, nodes: u64) -> Plan {
    let (shards, cores) = [(1, 1), (4, 1), (4, 2), (6, 3)][seed as usize % 4];
    Plan { nodes, shards, cores, election_timeout_ms: 300, forgetful: false, ..quiet_plan(seed) }
}

pub(super) fn start(seed: u64, nodes: u64) -> Result<World, String> {
    World::with_leader(Plan { keeps_entries: true, ..scene_plan(seed, nodes) })
}

/// Whether a seed's cluster has the previous version, in which only a later term settles a tunnel.
fn is_old(seed: u64) -> bool {
    (seed / 4).is_multiple_of(2)
}

fn start_at_either_version(seed: u64) -> Result<World, String> {
    World::with_leader(Plan { is_old: is_old(seed), ..scene_plan(seed, 3) })
}

/// The leader of five nodes is lost twice. Its clients at three nodes remain.
fn lose_leaders(seed: u64) -> Result<(), String> {
    lose_leaders_under(seed, &ROUND, &[])
}

/// Each writer sends the commands of `setup` first.
fn lose_leaders_under(
    seed: u64,
    round: &'static [(&str, &str)],
    setup: &[&str],
) -> Result<(), String> {
    lose_leaders_of(start(seed, 5)?, round, setup)
}

fn lose_leaders_of(
    mut world: World,
    round: &'static [(&str, &str)],
    setup: &[&str],
) -> Result<(), String> {
    let rng = &mut Rng::new(world.plan.seed);
    let mut writers = Vec::new();
    for machine in 0..5 {
        for depth in [1, 4, 40] {
            let text_bytes = if depth == 4 { 70_000 } else { 5_000 };
            let writer = Writer { round, text_bytes, ..Writer::new(&mut world, machine, depth) };
            setup.iter().try_for_each(|it| world.run_command(writer.client, it).map(drop))?;
            writers.push(writer);
        }
    }
    for _ in 0..2 {
        let ns = 5 * MS + rng.below(10 * MS);
        run(&mut world, &mut writers, (rng, ns), |_, _| true)?;
        let lost = leader(&world);
        writers.retain(|writer| world.clients[writer.client].machine != lost);
        world.stop(lost, rng.below(2) == 0, 3_600_000 * MS);
        run(&mut world, &mut writers, (rng, 2 * MS), is_answered)?;
    }
    finish_rounds(&mut world, &mut writers, rng)
}

/// The next round shows any write that has run twice.
fn finish_rounds(world: &mut World, writers: &mut [Writer], rng: &mut Rng) -> Result<(), String> {
    let goal = writers.iter().map(|writer| writer.sent_count + ROUND.len()).collect::<Vec<_>>();
    while writers.iter().zip(&goal).any(|(writer, goal)| writer.sent_count < *goal) {
        run(world, writers, (rng, 5 * MS), |_, _| true)?;
        for (writer, _) in
            writers.iter_mut().zip(&goal).filter(|(it, goal)| it.sent_count >= **goal)
        {
            writer.depth = writer.expected.len();
        }
    }
    Ok(())
}

#[test]
fn writers_at_survivors_get_exact_replies_through_two_failovers() {
    on_seeds(48, lose_leaders).unwrap();
}

#[test]
fn reads_between_writes_get_their_replies_through_two_failovers() {
    let scene = |seed| lose_leaders_under(seed, &READING_ROUND, &[]);
    check_scene(32, scene, Fault::ScatteredReadUnlogged, "has changed nothing");
    let result = Fault::UnloggedReadOvertaken.plant_in(|| on_seeds(32, scene));
    assert!(result.as_ref().is_err_and(|it| it.contains("has changed nothing")), "{result:?}");
}

#[test]
fn reads_of_cold_values_get_their_replies_through_two_failovers() {
    const COLD_ROUND: [(&str, &str); 5] = [
        ("SETNX @page %1", "?"),
        ("GET @page", "%1"),
        ("INCR @a", "#"),
        ("GET @page", "%1"),
        ("INCR @b", "#"),
    ];
    let scene = |seed| {
        let plan = Plan { shards: 1, cores: 2, keeps_entries: true, ..scene_plan(seed, 5) };
        let plan = Plan { features: plan.features.with_tiering(true), ..plan };
        lose_leaders_of(World::with_leader(plan)?, &COLD_ROUND, &[])
    };
    on_seeds(12, scene).unwrap();
}

#[test]
fn publishers_at_survivors_get_exact_replies_through_two_failovers() {
    on_seeds(24, |seed| lose_leaders_under(seed, &SHARED_ROUND, &[])).unwrap();
}

#[test]
fn tracking_clients_at_survivors_get_exact_replies_through_two_failovers() {
    const SETUP: [&str; 2] = ["HELLO 3", "CLIENT TRACKING ON"];
    on_seeds(24, |seed| lose_leaders_under(seed, &SHARED_ROUND, &SETUP)).unwrap();
}

/// A library sends everything again that has no reply when its connection closes. Before cluster
/// version 12, a failover closes those of subscribers.
#[test]
fn subscriber_is_disconnected_only_after_the_replies_to_its_writes() {
    let scene = |seed| {
        let (mut world, rng) = (
            World::with_leader(Plan { is_old: true, ..scene_plan(seed, 3) })?,
            &mut Rng::new(seed),
        );
        let first = leader(&world);
        let [subscriber, reader] = [(); 2].map(|()| world.open_client(others(first)[0]));
        world.run_command(subscriber, "HELLO 3")?;
        world.run_command(subscriber, "SUBSCRIBE news")?;
        for _ in 0..20 {
            world.send_commands(subscriber, "INCR n; INCR n")?;
            world.pass_time(rng.below(MS / 2))?;
        }
        world.stop(first, rng.below(2) == 0, 3_600_000 * MS);
        world.run_until(TIMEOUT_NS, "a disconnect", |it| it.clients[subscriber].wire.is_none())?;
        let answered = std::iter::from_fn(|| world.take_reply(subscriber).ok()?).count();
        match flat(&world.run_command(reader, "INCRBY n 0")?) {
            counter if counter == answered.to_string() => Ok(()),
            counter => Err(format!("{counter} writes have run, and {answered} have a reply")),
        }
    };
    on_seeds(16, scene).unwrap();
}

#[test]
fn doubled_dropped_and_misnumbered_writes_are_found() {
    for fault in [Fault::OutcomesUnawaited, Fault::WriteTakenAsRun, Fault::OutcomeMisnumbered] {
        let result = fault.plant_in(|| on_seeds(16, lose_leaders));
        assert!(
            result.as_ref().is_err_and(|it| it.contains("a wrong reply")),
            "{fault:?}: {result:?}"
        );
    }
}

#[test]
fn tunnel_that_outlasts_a_split_runs_each_write_once() {
    let scene = |seed| {
        let (mut world, rng) = (start_at_either_version(seed)?, &mut Rng::new(seed));
        let (first, count) = (leader(&world), 2 * world.plan.shards);
        let mut writers = [1, 1, 4].map(|depth| Writer::new(&mut world, others(first)[0], depth));
        run(&mut world, &mut writers, (rng, 5 * MS), is_answered)?;
        world.order(MembershipChange::Split(count));
        let has_split = |world: &World| world.machines.iter().all(|it| it.shards() == count);
        world.run_until(TIMEOUT_NS, "the split", has_split)?;
        world.pass_time(500 * MS)?;
        run(&mut world, &mut writers, (rng, 5 * MS), |_, _| true)?;
        world.stop(first, false, 3_600_000 * MS);
        run(&mut world, &mut writers, (rng, 0), is_answered)?;
        finish_rounds(&mut world, &mut writers, rng)
    };
    check_scene(16, scene, Fault::TermOfSplitIgnored, "a wrong reply");
}

#[test]
fn rest_of_a_long_send_runs_once_after_a_split_and_a_failover() {
    let scene = |seed| {
        let mut world = start_at_either_version(seed)?;
        let (first, count) = (leader(&world), 2 * world.plan.shards);
        let follower = others(first)[0];
        let (client, producer) = (world.open_client(follower), world.open_client(first));
        let links = world.wires.ids();
        world.run_ok(client, "SET a 1")?;
        let tunnel =
            world.wires.ids().into_iter().find(|it| !links.contains(it)).expect("a tunnel");
        // The first megabyte leaves before the split, and the rest after it.
        world.wires.unread = Some(tunnel);
        let large = format!("SET a {}; ", "v".repeat(10_000));
        world.send_commands(client, &format!("{}BLPOP gate 0; INCR n", large.repeat(120)))?;
        world.pass_time(100 * MS)?;
        world.order(MembershipChange::Split(count));
        let has_split = |world: &World| world.machines.iter().all(|it| it.shards() == count);
        world.run_until(TIMEOUT_NS, "the split", has_split)?;
        world.pass_time(500 * MS)?;
        world.wires.unread = None;
        (0..2).for_each(|end| world.on_taken(tunnel, end, Vec::new()));
        (0..120).try_for_each(|_| world.await_ok(client))?;
        world.pass_time(100 * MS)?;
        world.wires.cut = others(first).into_iter().map(|other| (other, first)).collect();
        world.send_commands(producer, "RPUSH gate first second")?;
        world.pass_time(50 * MS)?;
        world.stop(first, false, 3_600_000 * MS);
        match world.next_reply(client).map(|reply| flat(&reply)) {
            Ok(reply) if reply != "[gate first]" => Err(format!("a wrong reply: {reply}")),
            Err(error) if !(is_old(seed) && error.contains("disconnected")) => Err(error),
            _ => Ok(()),
        }
    };
    check_scene(8, scene, Fault::RestOfSendAssumedSettled, "a wrong reply");
}

/// The connections between nodes that have been made since `older` were listed.
pub(super) fn tunnels_since(world: &mut World, older: &[u64]) -> Vec<u64> {
    let mut wires = world.wires.ids();
    wires.retain(|id| {
        !older.contains(id) && world.wires.get_mut(*id).is_some_and(|it| it.machine(0).is_some())
    });
    wires
}

#[test]
fn writers_get_exact_replies_when_only_their_tunnels_break() {
    let scene = |seed| {
        let (mut world, rng) = (start(seed, 3)?, &mut Rng::new(seed));
        let (first, links) = (leader(&world), world.wires.ids());
        let mut writers = Vec::new();
        for machine in others(first) {
            writers.extend([1, 4, 40].map(|depth| Writer::new(&mut world, machine, depth)));
        }
        for _ in 0..3 {
            run(&mut world, &mut writers, (rng, 10 * MS), |_, _| true)?;
            tunnels_since(&mut world, &links).into_iter().for_each(|wire| world.break_wire(wire));
            run(&mut world, &mut writers, (rng, 2 * MS), is_answered)?;
        }
        assert_eq!(leader(&world), first);
        finish_rounds(&mut world, &mut writers, rng)
    };
    on_seeds(24, scene).unwrap();
}

/// The follower gives a tunnel up while a write is still on its way. After a split, the numbering
/// of that write is on its way too.
fn write_arrives_after_its_fence(seed: u64, splits: bool) -> Result<(), String> {
    let mut world = start(seed, 3)?;
    let (follower, links) = (others(leader(&world))[0], world.wires.ids());
    let client = world.open_client(follower);
    world.run_ok(client, "SET n 0")?;
    let tunnel = tunnels_since(&mut world, &links)[0];
    if splits {
        let count = 2 * world.plan.shards;
        world.order(MembershipChange::Split(count));
        let has_split = |world: &World| world.machines.iter().all(|it| it.shards() == count);
        world.run_until(TIMEOUT_NS, "the split", has_split)?;
        world.pass_time(500 * MS)?;
    }
    let wire = world.wires.get_mut(tunnel).ok_or("the tunnel is closed")?;
    wire.stalled = true;
    let End::Node { conn, .. } = wire.ends[0] else { unreachable!("a node has opened the tunnel") };
    world.send_commands(client, "INCR n")?;
    world.pass_time(50 * MS)?;
    world.add_for(follower, conn, QueuedInput::Ended(conn));
    let first_reply = flat(&world.next_reply(client)?);
    world.unstall(tunnel)?;
    world.pass_time(100 * MS)?;
    match [first_reply, flat(&world.run_command(client, "GET n")?)] {
        replies if replies == ["1", "1"] => Ok(()),
        replies => Err(format!("a wrong reply: {replies:?}")),
    }
}

#[test]
fn write_that_arrives_after_its_fence_does_not_run() {
    let scene = |seed| write_arrives_after_its_fence(seed, false);
    check_scene(8, scene, Fault::FencedTunnelRuns, "a wrong reply");
    let scene = |seed| write_arrives_after_its_fence(seed, true);
    check_scene(8, scene, Fault::FencedTunnelAccepted, "a wrong reply");
}

/// The links of the leader's last core stall, so it loses that core's shards and regains them.
#[test]
fn writers_stay_when_the_leader_loses_another_shard_than_the_first() {
    let scene = |seed| {
        let plan = Plan { shards: 4, cores: 2, ..scene_plan(seed, 3) };
        let (mut world, rng) = (World::with_leader(plan)?, &mut Rng::new(seed));
        let first = leader(&world);
        let last_core = world.machines[first].cores() - 1;
        let mut writers = [1, 4, 40].map(|depth| Writer::new(&mut world, others(first)[0], depth));
        let stalled = stall_peer_links(&mut world, first, last_core);
        run(&mut world, &mut writers, (rng, 1_000 * MS), |_, _| true)?;
        stalled.into_iter().try_for_each(|wire| world.unstall(wire))?;
        finish_rounds(&mut world, &mut writers, rng)
    };
    on_seeds(8, scene).unwrap();
}

/// The worker blocks at a follower, which is then elected, and later deposed with the job in doubt.
#[test]
fn worker_from_before_an_election_gets_its_job_at_the_deposed_leader() {
    let scene = |seed| {
        let mut world = start(seed, 3)?;
        let first = leader(&world);
        let workers = Vec::from_iter((0..3).map(|machine| world.open_client(machine)));
        for machine in others(first) {
            world.send_commands(workers[machine], &format!("BRPOP jobs{machine} 0"))?;
        }
        world.pass_time(100 * MS)?;
        world.add_to_all(first, || QueuedInput::Failover);
        world.pass_time(1_000 * MS)?;
        let second = leader(&world);
        let producer = world.open_client(second);
        world.wires.cut = others(second).into_iter().map(|other| (other, second)).collect();
        world.send_commands(producer, &format!("RPUSH jobs{second} job"))?;
        world.pass_time(20 * MS)?;
        depose(&mut world, &mut [], &mut Rng::new(seed))?;
        match flat(&world.next_reply(workers[second])?) {
            reply if reply == format!("[jobs{second} job]") => Ok(()),
            reply => Err(format!("a wrong reply: {reply}")),
        }
    };
    on_seeds(8, scene).unwrap();
}

/// Deposes the leader without stopping it, and lets it rejoin once another node leads.
pub(super) fn depose(
    world: &mut World,
    writers: &mut [Writer],
    rng: &mut Rng,
) -> Result<(), String> {
    let first = leader(world);
    let [one, other] = others(first)[..] else { unreachable!("there are three nodes") };
    // A leader that hears nothing still replicates its entries, so that most of them survive.
    if rng.below(2) == 0 {
        world.wires.cut = [(one, first), (other, first)].into_iter().collect();
        let ns = rng.below(2 * MS);
        run(world, writers, (rng, ns), |_, _| true)?;
    }
    world.cut_off(first);
    run(world, writers, (rng, 3 * MS), |_, _| true)?;
    world.run_until(TIMEOUT_NS, "another leader", |world| leader(world) != first)?;
    world.mend()?;
    run(world, writers, (rng, 0), is_answered)
}

/// Returns the number of clients that were disconnected because their reply is lost.
fn depose_with_own_clients(seed: u64) -> Result<usize, String> {
    let (mut world, rng) = (start(seed, 3)?, &mut Rng::new(seed));
    let first = leader(&world);
    let mut writers = [1, 1, 1, 1, 4, 4, 40, 40].map(|depth| Writer::new(&mut world, first, depth));
    let ns = 5 * MS + rng.below(10 * MS);
    run(&mut world, &mut writers, (rng, ns), |_, _| true)?;
    let result = depose(&mut world, &mut writers, rng)
        .and_then(|()| finish_rounds(&mut world, &mut writers, rng));
    if result.as_ref().is_err_and(|it| it.contains("is disconnected")) {
        let client = world.open_client(first);
        if flat(&world.run_command(client, "INFO stats")?).contains("disconnects_reply:1") {
            return Ok(1);
        }
    }
    result.map(|()| 0)
}

/// A reply that was held together with a lost write is gone, but that must stay rare.
fn depose_on_all_seeds() -> Result<(), String> {
    let run = |seed| depose_with_own_clients(seed).map_err(|it| format!("seed {seed}: {it}"));
    match (0..48).map(run).sum::<Result<usize, _>>()? {
        0 | 1 => Ok(()),
        count => Err(format!("{count} clients are disconnected for lack of a reply")),
    }
}

/// Such values arrive in buffers that the runtime holds, also at the moment of the deposition.
#[test]
fn own_clients_of_a_deposed_leader_write_large_values_once() {
    const ROUND: [(&str, &str); 3] =
        [("SET @page %#", "OK"), ("INCR @a", "#"), ("GETRANGE @page 150000 -1", "#")];
    let scene = |seed| {
        let (mut world, rng) = (start(seed, 3)?, &mut Rng::new(seed));
        let first = leader(&world);
        let mut writers = [1, 1, 3].map(|depth| Writer {
            round: &ROUND,
            text_bytes: 150_000,
            ..Writer::new(&mut world, first, depth)
        });
        let ns = 5 * MS + rng.below(10 * MS);
        run(&mut world, &mut writers, (rng, ns), |_, _| true)?;
        depose(&mut world, &mut writers, rng)?;
        finish_rounds(&mut world, &mut writers, rng)
    };
    on_seeds(12, scene).unwrap();
}

#[test]
fn own_clients_of_a_deposed_leader_get_exact_replies() {
    depose_on_all_seeds().unwrap();
}

#[test]
fn doubled_and_lost_writes_of_a_deposed_leader_are_found() {
    for fault in [Fault::AbortedEntriesSurvive, Fault::SurvivingScatterRepeated] {
        let result = fault.plant_in(depose_on_all_seeds);
        // If other cores lack the reply of a write that is taken as run, its client is closed.
        let is_symptom = |it: &String| it.contains("a wrong reply") || it.contains("disconnected");
        assert!(result.as_ref().is_err_and(is_symptom), "{fault:?}: {result:?}");
    }
}

/// The deposed leader's first shard has a backlog, which ends with an incomplete transaction. The
/// entry that aborts the transaction comes only after the backlog is acknowledged.
#[test]
fn backlog_does_not_keep_a_deposed_leader_from_learning_of_an_abort() {
    let scene = |seed| {
        let mut world = World::new(Plan { shards: 2, cores: 2, ..scene_plan(seed, 3) })?;
        for machine in 0..3 {
            world.machines[machine].config.catch_up_memory_bytes = 4_000;
            world.stop(machine, false, 1);
        }
        world.run_until(TIMEOUT_NS, "a leader", |world| world.newest_leader().is_some())?;
        world.pass_time(1_200 * MS)?;
        let first = leader(&world);
        let [single, pair] = [(); 2].map(|()| world.open_client(first));
        world.wires.cut = others(first).into_iter().map(|other| (other, first)).collect();
        let stalled = stall_peer_links(&mut world, first, 1);
        let here = key(0, "here");
        let there = key(1, "there");
        let value = "v".repeat(2_500);
        world.send_commands(single, &format!("SET {here} {value}"))?;
        world.pass_time(5 * MS)?;
        world.send_commands(pair, &format!("MSET {here} {value} {there} 1"))?;
        world.pass_time(5 * MS)?;
        for wire in stalled {
            world.break_wire(wire);
        }
        world.cut_off(first);
        world.run_until(TIMEOUT_NS, "another leader", |world| {
            world.newest_leader().is_some_and(|newest| newest != first)
        })?;
        world.mend()?;
        [single, pair].into_iter().try_for_each(|client| world.await_ok(client))
    };
    check_scene(24, scene, Fault::AsideDelaysLeader, "disconnected");
}

/// The client does not read, so its reply stays at the leader while others write much.
#[test]
fn deposed_leader_disconnects_a_writer_whose_record_it_has_dropped() {
    let scene = |seed| {
        let (mut world, rng) = (start(seed, 3)?, &mut Rng::new(seed));
        let first = leader(&world);
        let [writer, filler] = [(); 2].map(|()| world.open_client(first));
        world.wires.unread = world.clients[writer].wire;
        for command in ["PING", "INCR n"] {
            world.send_commands(writer, command)?;
            world.pass_time(20 * MS)?;
        }
        for _ in 0..40 {
            world.send_commands(filler, &["SET filler 1"; 100].join("; "))?;
            (0..100).try_for_each(|_| world.await_ok(filler))?;
        }
        depose(&mut world, &mut [], rng)?;
        world.pass_time(1_000 * MS)?;
        match world.run_command(filler, "GET n").as_ref().map(flat).as_deref() {
            Ok("1") if world.doubt_disconnects(first)[2] == 1 => Ok(()),
            other => Err(format!("a wrong reply, or no disconnect: {other:?}")),
        }
    };
    check_scene(1, scene, Fault::ForgottenAuthorsIgnored, "Ok(\"2\")");
}

/// The follower hears nothing of a write that commits. The other two nodes then have its entry only
/// in a checkpoint.
#[test]
fn follower_that_skips_entries_disconnects_its_writer() {
    let scene = |seed| {
        let plan = Plan { forgetful: true, election_timeout_ms: 500, ..quiet_plan(seed) };
        let mut world = World::with_leader(plan)?;
        let first = leader(&world);
        let [deaf, second] = others(first)[..] else { unreachable!("there are three nodes") };
        let [writer, filler] = [deaf, second].map(|machine| world.open_client(machine));
        world.run_ok(writer, "SET n 0")?;
        world.wires.cut = [(first, deaf)].into_iter().collect();
        world.send_commands(writer, "INCR n")?;
        for _ in 0..3 {
            for _ in 0..12 {
                world.run_ok(filler, &format!("SET filler {}", "v".repeat(8_000)))?;
            }
            let local = [first, second].map(|machine| world.open_client(machine));
            local.into_iter().try_for_each(|client| world.run_ok(client, "SAVE"))?;
        }
        world.stop(first, false, 3_600_000 * MS);
        match world.next_reply(writer) {
            Err(error) if error.contains("disconnected") => {}
            Ok(Reply::Integer(1)) => {}
            other => return Err(format!("a wrong reply: {other:?}")),
        }
        Ok(())
    };
    check_scene(6, scene, Fault::SkippedOutcomesIgnored, "a wrong reply");
}

/// A command that changes nothing is forwarded alone, and its reply is lost. A write follows it.
#[test]
fn write_does_not_overtake_a_command_whose_reply_is_not_logged() {
    let scene = |seed| {
        let mut world = start(seed, 3)?;
        let first = leader(&world);
        let deaf = others(first)[0];
        let writer = world.open_client(deaf);
        world.run_ok(writer, "SET other 0")?;
        world.wires.cut = [(first, deaf)].into_iter().collect();
        for command in [["GET n", "GETDEL n"][seed as usize / 4], "INCR n"] {
            world.send_commands(writer, command)?;
            world.pass_time(20 * MS)?;
        }
        world.stop(first, false, 3_600_000 * MS);
        match [world.next_reply(writer)?, world.next_reply(writer)?] {
            [Reply::Null, Reply::Integer(1)] => Ok(()),
            other => Err(format!("wrong replies: {other:?}")),
        }
    };
    on_seeds(8, scene).unwrap();
}

/// The pop commits, and its reply never reaches the follower.
#[test]
fn popped_element_of_megabytes_reaches_its_client_through_a_failover() {
    let mut world = start(0, 3).unwrap();
    let first = leader(&world);
    let deaf = others(first)[0];
    let (client, element) = (world.open_client(deaf), "v".repeat(1_200_000));
    world.run_command(client, &format!("RPUSH jobs {element} next")).unwrap();
    world.wires.cut = [(first, deaf)].into_iter().collect();
    world.send_commands(client, "LPOP jobs").unwrap();
    world.pass_time(100 * MS).unwrap();
    world.stop(first, false, 3_600_000 * MS);
    assert!(flat(&world.next_reply(client).unwrap()) == element);
    assert_eq!(flat(&world.run_command(client, "LRANGE jobs 0 -1").unwrap()), "[next]");
}

/// The follower doubts its leader over 3 s before the election.
#[test]
fn write_outlasts_a_silent_leader_with_a_long_election_timeout() {
    let scene = |seed| {
        let plan = Plan { election_timeout_ms: 8_000, ..scene_plan(seed, 3) };
        let mut world = World::new(plan)?;
        world.pass_time(40_000 * MS)?;
        let first = leader(&world);
        let client = world.open_client(others(first)[0]);
        world.run_ok(client, "SET a 1")?;
        world.machines[first].paused_until_ns = world.now_ns + 60_000 * MS;
        world.send_commands(client, "INCR a")?;
        world.pass_time(30_000 * MS)?;
        assert_eq!(flat(&world.next_reply(client)?), "2", "seed {seed}");
        Ok(())
    };
    on_seeds(4, scene).unwrap();
}
