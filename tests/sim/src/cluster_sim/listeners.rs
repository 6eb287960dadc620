//! Subscribers at surviving nodes keep their connections through a failover, and get each message
//! once, in the order of its publisher (ADR 126).

use std::collections::BTreeMap;

use engine::rng::Rng;
use faults::Fault;

use super::bounds::{MS, leader, others};
use super::exactly_once::{
    Writer, depose, flat, is_answered, run, scene_plan, start, tunnels_since,
};
use super::full_disks::fill_followers;
use super::plan::Plan;
use super::scripted::{TIMEOUT_NS, check_scene, on_seeds};
use super::world::World;
use crate::sim::node::QueuedInput;

/// Each message has its publisher, its round and its place in the round. Those with places 2 and 4
/// are published together with an increment of the counter `s`.
const ROUND: [(&str, &str); 16] = [
    ("PUBLISH news @#:0", "?"),
    ("INCR @a", "#"),
    ("PUBLISH news:more @#:1", "?"),
    ("EVAL redis.call('incr',KEYS[1]);return(redis.call('publish','news',ARGV[1])) 1 @s @#:2", "?"),
    ("INCR @b", "#"),
    ("PUBLISH news @#:3", "?"),
    ("MULTI", "OK"),
    ("PUBLISH news:more @#:4", "QUEUED"),
    ("INCRBY @s 1", "QUEUED"),
    ("EXEC", "[? $]"),
    ("EVAL return(redis.call('publish','news',ARGV[1])) 0 @#:5", "?"),
    ("MULTI", "OK"),
    ("PUBLISH news @#:6", "QUEUED"),
    ("EXEC", "[?]"),
    ("PUBLISH news:more @#:7", "?"),
    ("GET @a", "#"),
];
const PLACES: u64 = 8;

/// The set-up of each kind of subscriber, its commands in flight, and its copies of each message.
const SUBSCRIBERS: [(&[&str], usize, usize); 3] = [
    (&["SUBSCRIBE news", "SUBSCRIBE news:more"], 0, 1),
    (&["HELLO 3", "PSUBSCRIBE n*", "SUBSCRIBE news", "PSUBSCRIBE news:*"], 0, 2),
    (&["HELLO 3", "CLIENT TRACKING ON", "PSUBSCRIBE news*"], 4, 1),
];

struct Audience {
    writers: Vec<Writer>,
    /// The copies of each message that a subscriber gets, by its client.
    copies: BTreeMap<usize, usize>,
    /// The clients that have published, each with the number of its acknowledged messages.
    acknowledged: BTreeMap<usize, u64>,
}

impl Audience {
    /// Each machine gets subscribers of every kind, and publishers.
    fn new(world: &mut World) -> Result<Audience, String> {
        let (mut writers, mut copies) = (Vec::new(), BTreeMap::new());
        for machine in 0..world.machines.len() {
            for (setup, depth, copy_count) in SUBSCRIBERS {
                let writer = Writer { round: &ROUND, ..Writer::new(world, machine, depth) };
                setup.iter().try_for_each(|it| world.run_command(writer.client, it).map(drop))?;
                copies.insert(writer.client, copy_count);
                writers.push(writer);
            }
            let publisher = |depth| Writer { round: &ROUND, ..Writer::new(world, machine, depth) };
            writers.extend([1, 24].map(publisher));
        }
        Ok(Audience { writers, copies, acknowledged: BTreeMap::new() })
    }

    fn note_acknowledged(&mut self) {
        for writer in self.writers.iter().filter(|it| it.depth > 0) {
            let answered = ROUND.iter().cycle().take(writer.sent_count - writer.expected.len());
            let count = answered.filter(|(_, reply)| reply.contains('?')).count();
            self.acknowledged.insert(writer.client, count as u64);
        }
    }

    /// Runs for a while, and then stops the leader.
    fn lose_leader(&mut self, world: &mut World, rng: &mut Rng, ns: u64) -> Result<(), String> {
        let busy_ns = 10 * MS + rng.below(20 * MS);
        run(world, &mut self.writers, (rng, busy_ns), |_, _| true)?;
        self.note_acknowledged();
        let lost = leader(world);
        self.writers.retain(|writer| world.clients[writer.client].machine != lost);
        world.stop(lost, rng.below(2) == 0, ns);
        run(world, &mut self.writers, (rng, 2 * MS), is_answered)
    }

    /// Each subscriber must have all acknowledged messages, and those of all writes that have run.
    fn check(mut self, world: &mut World, rng: &mut Rng) -> Result<(), String> {
        run(world, &mut self.writers, (rng, 10 * MS), is_answered)?;
        world.pass_time(500 * MS)?;
        run(world, &mut self.writers, (rng, 0), is_answered)?;
        self.writers.iter_mut().try_for_each(|writer| writer.receive(world))?;
        self.note_acknowledged();
        let reader = world.open_client(leader(world));
        for (publisher, acknowledged) in self.acknowledged {
            let counter = flat(&world.run_command(reader, &format!("INCRBY {publisher}:s 0"))?);
            for writer in &self.writers {
                let Some(&copy_count) = self.copies.get(&writer.client) else { continue };
                let numbers = numbers_of(publisher, &writer.messages);
                let count = (numbers.len() / copy_count) as u64;
                let expected = (0..count).flat_map(|number| vec![number; copy_count]);
                let with_writes = (0..count).filter(|it| [2, 4].contains(&(it % PLACES))).count();
                let names = format!("client {} from client {publisher}", writer.client);
                if !expected.eq(numbers.iter().copied()) {
                    return Err(format!("wrong messages for {names}: {numbers:?}"));
                } else if count < acknowledged || with_writes.to_string() != counter {
                    return Err(format!(
                        "wrong messages for {names}: {count} have arrived, {acknowledged} are \
                         acknowledged, and the counter is {counter}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// The numbers of a publisher's messages among these, in the order of their arrival.
fn numbers_of(publisher: usize, messages: &[String]) -> Vec<u64> {
    let number = |message: &String| {
        let payload = message.trim_end_matches(']').rsplit(' ').next()?;
        let (round, place) = payload.strip_prefix(&format!("{publisher}:"))?.split_once(':')?;
        Some((round.parse::<u64>().ok()? - 1) * PLACES + place.parse::<u64>().ok()?)
    };
    messages.iter().filter_map(number).collect()
}

fn lose_two_leaders(seed: u64) -> Result<(), String> {
    let (mut world, rng) = (start(seed, 5)?, &mut Rng::new(seed));
    let mut audience = Audience::new(&mut world)?;
    (0..2).try_for_each(|_| audience.lose_leader(&mut world, rng, 3_600_000 * MS))?;
    audience.check(&mut world, rng)
}

#[test]
fn subscribers_get_each_message_once_through_two_failovers() {
    check_scene(24, lose_two_leaders, Fault::BacklogSkipped, "wrong messages");
    for fault in [Fault::LoggedMessageRepeated, Fault::MessageOvertaken] {
        let result = fault.plant_in(|| on_seeds(24, lose_two_leaders));
        assert!(result.as_ref().is_err_and(|it| it.contains("wrong messages")), "{result:?}");
    }
}

/// Each lost leader restarts, and may be elected next, although it lacks the earlier messages.
#[test]
fn subscribers_go_on_at_a_leader_that_has_restarted() {
    let scene = |seed| {
        let (mut world, rng) = (start(seed, 5)?, &mut Rng::new(seed));
        let mut audience = Audience::new(&mut world)?;
        for _ in 0..4 {
            audience.lose_leader(&mut world, rng, 1_000 * MS)?;
            world.pass_time(3_000 * MS)?;
        }
        audience.check(&mut world, rng)
    };
    on_seeds(12, scene).unwrap();
}

#[test]
fn subscribers_get_each_message_once_when_only_their_tunnels_break() {
    let scene = |seed| {
        let (mut world, rng) = (start(seed, 3)?, &mut Rng::new(seed));
        let links = world.wires.ids();
        let mut audience = Audience::new(&mut world)?;
        for _ in 0..3 {
            run(&mut world, &mut audience.writers, (rng, 15 * MS), |_, _| true)?;
            tunnels_since(&mut world, &links).into_iter().for_each(|wire| world.break_wire(wire));
            run(&mut world, &mut audience.writers, (rng, 2 * MS), is_answered)?;
        }
        // An end may notice a broken connection after three seconds.
        world.pass_time(3_000 * MS)?;
        audience.check(&mut world, rng)
    };
    on_seeds(16, scene).unwrap();
}

#[test]
fn subscribers_get_each_message_once_when_their_leader_is_deposed() {
    let scene = |seed| {
        let (mut world, rng) = (start(seed, 3)?, &mut Rng::new(seed));
        let mut audience = Audience::new(&mut world)?;
        let busy_ns = 10 * MS + rng.below(20 * MS);
        run(&mut world, &mut audience.writers, (rng, busy_ns), |_, _| true)?;
        depose(&mut world, &mut audience.writers, rng)?;
        audience.check(&mut world, rng)
    };
    check_scene(32, scene, Fault::LostMessageAnswered, "wrong messages");
}

/// The only subscriber's node pauses for so long, and the subscriber's tunnel breaks meanwhile.
/// Returns whether the subscriber has stayed, in which case it must have all messages.
fn subscriber_is_absent(seed: u64, pause_ns: u64) -> Result<bool, String> {
    let mut world = start(seed, 3)?;
    let (first, links) = (leader(&world), world.wires.ids());
    let follower = others(first)[0];
    let [subscriber, publisher] = [follower, first].map(|machine| world.open_client(machine));
    world.run_command(subscriber, "SUBSCRIBE news")?;
    let tunnel = tunnels_since(&mut world, &links)[0];
    // The leader stops logging the messages that nobody receives.
    for _ in 0..12 {
        world.pass_time(1_000 * MS)?;
        world.run_command(publisher, "PUBLISH other 0")?;
    }
    world.machines[follower].paused_until_ns = world.now_ns + pause_ns;
    (0..2).for_each(|end| world.on_broken(tunnel, end));
    for number in 0..20 {
        world.pass_time(pause_ns / 20)?;
        world.run_command(publisher, &format!("PUBLISH news {number}"))?;
    }
    for number in 0..20 {
        match world.next_reply(subscriber).as_ref().map(flat) {
            Ok(message) if message == format!("[message news {number}]") => {}
            Err(error) if error.contains("disconnected") && number == 0 => return Ok(false),
            other => return Err(format!("wrong messages: {other:?} comes for {number}")),
        }
    }
    Ok(true)
}

#[test]
fn subscriber_that_returns_soon_gets_the_messages_that_had_no_receiver() {
    let scene = |seed| match subscriber_is_absent(seed, 200 * MS)? {
        true => Ok(()),
        false => Err("it is disconnected".into()),
    };
    check_scene(8, scene, Fault::AbsentSubscribersIgnored, "wrong messages");
}

#[test]
fn subscriber_that_returns_too_late_is_disconnected() {
    let scene = |seed| subscriber_is_absent(seed, 20_000 * MS).map(drop);
    check_scene(4, scene, Fault::BacklogAssumedWhole, "wrong messages");
}

/// The notice that messages are no longer logged is lost together with the leader.
#[test]
fn subscriber_that_has_missed_an_unlogged_message_is_disconnected() {
    let scene = |seed| {
        let mut world = start(seed, 3)?;
        let (first, links) = (leader(&world), world.wires.ids());
        let follower = others(first)[0];
        let [subscriber, publisher] = [follower, first].map(|machine| world.open_client(machine));
        world.run_command(subscriber, "SUBSCRIBE news")?;
        let tunnel = tunnels_since(&mut world, &links)[0];
        fill_followers(&mut world, publisher)?;
        world.machines[follower].paused_until_ns = world.now_ns + 2_000 * MS;
        (0..2).for_each(|end| world.on_broken(tunnel, end));
        world.run_command(publisher, "PUBLISH news unlogged")?;
        world.machines.iter_mut().for_each(|machine| machine.disk_full_until_ns = 0);
        world.pass_time(1_900 * MS)?;
        world.stop(first, false, 3_600_000 * MS);
        world.pass_time(5_000 * MS)?;
        match world.clients[subscriber].wire {
            Some(_) => Err("the subscriber stays, and lacks a message".into()),
            None => Ok(()),
        }
    };
    check_scene(8, scene, Fault::UnloggedMessageHidden, "lacks a message");
}

/// The publisher's tunnel breaks after its message has bypassed the log. The disks then have room
/// again, and the same leader goes on, hands over, or is lost.
#[test]
fn unlogged_message_is_not_published_again() {
    let scene = |seed: u64| {
        let mut world = start(seed, 3)?;
        let first = leader(&world);
        let [follower, third] = [0, 1].map(|at| others(first)[at]);
        let [subscriber, admin, publisher] =
            [third, first, follower].map(|at| world.open_client(at));
        world.run_command(subscriber, "SUBSCRIBE news")?;
        let links = world.wires.ids();
        world.run_ok(publisher, "SET a 1")?;
        let tunnel = tunnels_since(&mut world, &links)[0];
        fill_followers(&mut world, admin)?;
        let script = "EVAL return(redis.call('publish','news','once')) 0";
        world.send_commands(publisher, ["PUBLISH news once", script][seed as usize % 2])?;
        world.wires.cut = [(first, follower)].into_iter().collect();
        world.next_reply(subscriber)?;
        world.machines[follower].paused_until_ns = world.now_ns + 3_300 * MS;
        (0..2).for_each(|end| world.on_broken(tunnel, end));
        world.mend()?;
        world.machines.iter_mut().for_each(|machine| machine.disk_full_until_ns = 0);
        world.pass_time(3_000 * MS)?;
        world.run_command(admin, "PUBLISH news logged")?;
        world.pass_time(100 * MS)?;
        match seed % 3 {
            0 => {}
            1 => world.add_to_all(first, || QueuedInput::Failover),
            _ => world.stop(first, false, 3_600_000 * MS),
        }
        world.pass_time(5_000 * MS)?;
        assert_eq!(flat(&world.next_reply(subscriber)?), "[message news logged]");
        let again = world.take_reply(subscriber)?;
        again.map_or(Ok(()), |again| Err(format!("it arrives twice: {again:?}")))
    };
    on_seeds(6, scene).unwrap();
    for seed in 0..5 {
        let result = Fault::PublishedTwice.plant_in(|| scene(seed));
        assert!(result.as_ref().is_err_and(|it| it.contains("twice")), "{seed}: {result:?}");
    }
}

/// The subscriber's node is paused for the whole time in which the leaders are spread.
#[test]
fn subscriber_that_has_missed_a_message_of_spread_leaders_is_disconnected() {
    let scene = |seed| {
        let mut world =
            World::with_leader(Plan { shards: 4, redirects: true, ..scene_plan(seed, 5) })?;
        let (first, links) = (leader(&world), world.wires.ids());
        let follower = others(first)[0];
        let subscriber = world.open_client(follower);
        world.run_command(subscriber, "SUBSCRIBE news")?;
        let tunnel = tunnels_since(&mut world, &links)[0];
        world.machines[follower].paused_until_ns = u64::MAX;
        (0..2).for_each(|end| world.on_broken(tunnel, end));
        for command in ["NODES SPREAD 5", "PUBLISH news unlogged", "NODES TOGETHER"] {
            let client = world.open_client(leader(&world));
            assert!(["OK", "0"].contains(&flat(&world.run_command(client, command)?).as_str()));
            world.pass_time(3_000 * MS)?;
        }
        world.machines[follower].paused_until_ns = 0;
        world.pass_time(10_000 * MS)?;
        match world.clients[subscriber].wire {
            Some(_) => Err("the subscriber stays, and lacks a message".into()),
            None => Ok(()),
        }
    };
    check_scene(4, scene, Fault::UnloggedMessageHidden, "lacks a message");
}

#[test]
fn subscriber_of_keyspace_events_is_disconnected_and_others_stay() {
    let scene = |seed| {
        let mut world = start(seed, 3)?;
        let first = leader(&world);
        let commands = ["SUBSCRIBE __keyevent@0__:set", "PSUBSCRIBE *", "PSUBSCRIBE news*"];
        let clients = commands.map(|_| world.open_client(others(first)[0]));
        world.run_ok(clients[0], "CONFIG SET notify-keyspace-events EA")?;
        for (client, command) in clients.into_iter().zip(commands) {
            world.run_command(client, command)?;
        }
        world.stop(first, false, 3_600_000 * MS);
        let is_closed = |world: &World| clients.map(|it| world.clients[it].wire.is_none());
        world.run_until(TIMEOUT_NS, "disconnects", |it| is_closed(it) == [true, true, false])?;
        world.pass_time(5_000 * MS)?;
        (!is_closed(&world)[2]).then_some(()).ok_or("the last is disconnected too".into())
    };
    on_seeds(4, scene).unwrap();
}
