//! Tests a connection that carries the independent requests of a whole process (ADR 107).

use base::config::{Config, Durability};
use engine::slot::{shard_of_slot, slot_of};
use faults::Fault;
use harness::client::encode;

use super::manual_node::{ManualDriver, client, config, key};
use super::node::QueuedInput;
use super::routes::{run, send};

/// In one step, each core has one turn.
const WRITE_STEPS: usize = 8;
const REQUESTS: usize = 300;
const SCRIPT: &str = "EVAL return(redis.call('INCR',KEYS[1])) 1 @";

/// Each has as many replies as commands. `@` stands for a key.
const REQUEST_FORMS: [&str; 6] = [
    "SET @ v",
    "INCR @; GET other@",
    "MSET @ v other@ v",
    "MULTI; INCR @; EXEC",
    SCRIPT,
    "MSETNX @ v other@ v",
];

/// Runs one step. `writes` has the log writes in flight, each with the step at which it ends.
fn step(driver: &mut ManualDriver, writes: &mut Vec<(usize, u16, u64)>, now: usize) {
    for (_, core, operation) in writes.extract_if(.., |it| it.0 <= now) {
        driver.node.finish_disk(core, operation);
    }
    (0..driver.node.cores()).for_each(|core| _ = driver.turn(core));
    writes.extend(driver.disk.drain(..).map(|(core, id)| (now + WRITE_STEPS, core, id)));
}

/// The most steps that a reply takes, if a request arrives after every `gap` steps.
fn longest_wait(cores: usize, form: &str, gap: usize) -> usize {
    let (driver, writes) = (&mut ManualDriver::start(config(cores), 1), &mut Vec::new());
    let replies_per_request = form.split("; ").count();
    let (mut replies, mut longest) = (0, 0);
    for now in 0..REQUESTS * gap + 1_000 {
        if now.is_multiple_of(gap) && now / gap < REQUESTS {
            send(driver, 0, &form.replace('@', &format!("key{}", now * 7919)));
        }
        step(driver, writes, now);
        let arrived = driver.replies(0);
        if arrived > 0 {
            longest = longest.max(now - replies / replies_per_request * gap);
        }
        replies += arrived;
        if replies == REQUESTS * replies_per_request {
            return longest;
        }
    }
    panic!("{form} on {cores} cores: only {replies} replies");
}

/// A request may wait for the route of the one before it, then for its own, and for two writes.
/// Each route takes up to seven messages in a row, and the decision of a transaction four.
const WAIT_STEPS_MAX: usize = 2 * 7 + 2 * WRITE_STEPS + 4 + 6;

#[test]
fn a_finished_reply_does_not_wait_for_later_requests() {
    for (cores, form) in [2, 4, 16].into_iter().flat_map(|it| REQUEST_FORMS.map(|form| (it, form)))
    {
        for gap in [1, 3, 7] {
            let steps = longest_wait(cores, form, gap);
            assert!(steps <= WAIT_STEPS_MAX, "{form}, {cores} cores, gap {gap}: {steps} steps");
        }
    }
}

#[test]
fn replies_that_wait_for_later_requests_are_found() {
    for form in ["SET @ v", SCRIPT] {
        let steps = Fault::RepliesAwaitLaterRequests.plant_in(|| longest_wait(16, form, 7));
        assert!(steps > 2 * WAIT_STEPS_MAX, "{form}: {steps} steps");
    }
}

#[test]
fn a_pipeline_that_arrives_at_once_is_answered_in_one_send() {
    let driver = &mut ManualDriver::start(config(2), 1);
    driver.unread = true;
    for pipeline in
        ["GET NEAR; GET FAR", "PING; SET NEAR 1; SET FAR 1", "GET NEAR; MSETNX NEAR 1 FAR 1"]
    {
        run(driver, 0, pipeline);
        driver.read(0);
        assert_eq!(driver.replies(0), pipeline.split("; ").count(), "{pipeline}");
        driver.settle();
    }
}

/// With `durability interval`, each script must follow the last one, although that has its reply.
#[test]
fn scripts_on_different_shards_stay_at_their_owners() {
    const SCRIPTS: u64 = 200;
    let config = Config { durability: Durability::Interval, ..config(16) };
    let driver = &mut ManualDriver::start(config, 1);
    let entries = |driver: &ManualDriver| -> u64 {
        let open_index = |core| driver.node.core(core).see().shard(core).unwrap().open_index();
        (0..16).map(open_index).sum()
    };
    run(driver, 0, &SCRIPT.replace('@', "first"));
    let entries_before = entries(driver);
    driver.messages.clear();
    for number in 0..SCRIPTS {
        send(driver, 0, &SCRIPT.replace('@', &format!("key{number}")));
        for core in (0..16).cycle().take(16 * 8) {
            driver.turn(core);
            assert_eq!(driver.node.core(core).see().held_shards().count(), 1, "a shard has moved");
            // A new millisecond would suspend the reserved shards.
            driver.now_ns -= 10_000;
        }
        driver.settle();
        assert_eq!(driver.text(0), ":1\r\n");
    }
    assert!(entries(driver) - entries_before <= 2 * SCRIPTS);
    assert!(
        driver.messages.values().sum::<usize>() as u64 <= 14 * SCRIPTS,
        "{:?}",
        driver.messages
    );
}

/// A script that strays takes a trip. The shards that it has followed must not accumulate.
#[test]
fn a_trip_for_a_script_borrows_only_the_last_written_shard() {
    let config = Config { durability: Durability::Interval, ..config(16) };
    let driver = &mut ManualDriver::start(config, 1);
    driver.messages.clear();
    for number in 0..100 {
        run(driver, 0, &format!("EVAL return(redis.call('INCR',KEYS[2])) 2 a{number} b{number}"));
    }
    // Each of three shards costs a claim, a grant, its return and a release, and two reports.
    assert!(driver.messages.values().sum::<usize>() <= 100 * 3 * 6, "{:?}", driver.messages);
}

#[test]
fn a_sleeping_core_is_woken_for_slow_work_and_for_a_blocked_client() {
    let driver = &mut ManualDriver::start(config(2), 1);
    let needs_wake_up = |driver: &mut ManualDriver, command: &str| {
        send(driver, 0, command);
        driver.turn(0);
        let needs_wake_up = driver.node.needs_own_thread(1);
        driver.settle();
        needs_wake_up
    };
    run(driver, 0, "SCRIPT LOAD return(1)");
    assert!(!needs_wake_up(driver, "GET FAR") && needs_wake_up(driver, "SMEMBERS FAR"));
    // The first run loads the script.
    assert!(needs_wake_up(driver, "EVAL return(1) 1 FAR"));
    assert!(!needs_wake_up(driver, "EVAL return(1) 1 FAR"));
    assert!(!needs_wake_up(driver, "LPUSHX FAR v"));
    driver.node.add(1, QueuedInput::Accepted(client(1)));
    driver.node.add(1, QueuedInput::Received(client(1), encode(&["BLPOP", &key(1, "key"), "0"])));
    driver.settle();
    assert!(!needs_wake_up(driver, "LLEN FAR") && needs_wake_up(driver, "LPUSH FAR v"));
}

/// INFO needs the client's core.
#[test]
fn a_transaction_is_not_delegated_again_after_its_script_could_not_finish() {
    let runs = |key: &str| {
        let driver = &mut ManualDriver::start(config(2), 1);
        let transaction = format!("MULTI; INCR {key}; EVAL return(#redis.call('INFO')) 0; EXEC");
        (0..20).for_each(|_| _ = run(driver, 0, &transaction));
        let stats = run(driver, 0, "INFO commandstats");
        let (_, rest) = stats.split_once("cmdstat_incr:calls=").unwrap();
        rest.split(',').next().unwrap().parse::<usize>().unwrap()
    };
    assert!(runs("FAR") <= runs("NEAR") + 1);
}

fn key_among_three(shard: usize) -> String {
    let is_in_shard = |name: &String| shard_of_slot(slot_of(name.as_bytes()), 3) == shard;
    (0..).map(|number| format!("key{number}")).find(is_in_shard).unwrap()
}

/// Three cores. Client 0 has begun a round over the shards of cores 1 and 2, and core 2 is paused.
/// Client 1 is at core 0 too, and client 2 at core 1. Returns a key tag of core 1's shard.
fn pause_during_round(setup: &str) -> (ManualDriver, String) {
    pause_during(setup, "SET @round 1; SET PAUSED 1")
}

/// As [`pause_during_round`], for any commands. PAUSED is a key of the paused core.
fn pause_during(setup: &str, commands: &str) -> (ManualDriver, String) {
    let mut driver = ManualDriver::start(config(3), 2);
    let tag = format!("{{{}}}", key_among_three(1));
    driver.node.add(1, QueuedInput::Accepted(client(2)));
    run(&mut driver, 0, &setup.replace('@', &tag));
    send(&mut driver, 0, &commands.replace('@', &tag).replace("PAUSED", &key_among_three(2)));
    run_unpaused(&mut driver);
    driver.now_ns += 500_000_000;
    (driver, tag)
}

fn run_unpaused(driver: &mut ManualDriver) {
    (0..20).for_each(|turn| _ = driver.turn(turn % 2));
}

/// The replies that client 1 or 2 gets while the pause lasts.
fn ask_during_pause(driver: &mut ManualDriver, number: u32, commands: &str) -> String {
    let bytes = commands.split("; ").flat_map(|it| encode(&Vec::from_iter(it.split(' '))));
    driver.node.add(number as u16 - 1, QueuedInput::Received(client(number), bytes.collect()));
    run_unpaused(driver);
    driver.text(number).replace("\r\n", " ")
}

#[test]
fn a_paused_core_stops_no_reads_of_other_cores() {
    for (reader, writer) in [(1, 2), (2, 1)] {
        let (mut driver, tag) = pause_during_round("SET @a 1 EX 9; SET @b 2; SET @c 3 PX 100");
        let mut ask = |number, commands: &str| {
            ask_during_pause(&mut driver, number, &commands.replace('@', &tag))
        };
        assert_eq!(ask(reader, "GET @a; GET @round"), "$1 1 $-1 ");
        assert_eq!(ask(writer, "SET @b 4"), "");
        assert_eq!(ask(reader, "GET @b"), "$1 2 ");
        driver.settle();
        assert_eq!([driver.replies(0), driver.replies(writer)], [2, 1]);
    }
    let (mut driver, tag) = pause_during_round("MSET @a 1 @b 2");
    for reader in [1, 2] {
        let replies = ask_during_pause(&mut driver, reader, &format!("MGET {tag}a {tag}b"));
        assert_eq!(replies, "*2 $1 1 $1 2 ");
        let scattered = format!("MGET {tag}a {}", key_among_three(0));
        assert_eq!(ask_during_pause(&mut driver, reader, &scattered), "*2 $1 1 $-1 ");
    }
}

#[test]
fn a_trip_gives_its_shards_back_while_it_waits_for_a_paused_core() {
    let scripts = ["@n", "PAUSED", "@n", "PAUSED"].map(|key| SCRIPT.replace('@', key)).join("; ");
    for (commands, replies) in [("RENAME @b PAUSED", 1), (&scripts, 4)] {
        let (mut driver, tag) = pause_during("MSET @a 1 @b 2", commands);
        for _ in 0..3 {
            driver.messages.clear();
            for reader in [1, 2] {
                assert_eq!(ask_during_pause(&mut driver, reader, &format!("GET {tag}a")), "$1 1 ");
            }
            assert!(!driver.messages.contains_key(&2), "claims pile up at the paused core");
            driver.now_ns += 500_000_000;
        }
        driver.settle();
        assert_eq!(driver.replies(0), replies, "{commands}");
    }
}

/// Each turn of the third core takes 100 ms, which is more than a first trip waits.
#[test]
fn a_trip_ends_although_a_core_is_always_slow() {
    let (mut driver, _) = pause_during("SET @b 2", "RENAME @b PAUSED");
    for _ in 0..12 {
        driver.now_ns += 100_000_000;
        run_unpaused(&mut driver);
        driver.turn(2);
        run_unpaused(&mut driver);
        for (core, operation) in std::mem::take(&mut driver.disk) {
            driver.node.finish_disk(core, operation);
        }
    }
    assert_eq!(driver.text(0), "+OK\r\n");
}

/// The round may have a time at which the key or field was alive.
#[test]
fn a_read_of_an_expired_key_waits_for_the_round() {
    let setup = "SET @a 1 PX 100; HSETEX @h PX 100 FIELDS 1 f v";
    for (reader, read) in [(1, "GET @a"), (2, "GET @a"), (1, "HGET @h f"), (1, "MGET @b @a")] {
        let is_answered = || {
            let (mut driver, tag) = pause_during_round(setup);
            !ask_during_pause(&mut driver, reader, &read.replace('@', &tag)).is_empty()
                || driver.node.core(1).see().keys_gone().0 > 0
        };
        assert!(!is_answered(), "{read}");
    }
}

#[test]
fn a_read_does_not_pass_its_own_write_during_a_pause() {
    let replies = || {
        let (mut driver, tag) = pause_during_round("SET @a old");
        let early = ask_during_pause(&mut driver, 1, &format!("SET {tag}a new; GET {tag}a"));
        early + &run(&mut driver, 1, "PING")
    };
    assert_eq!(replies(), "+OK $3 new +PONG ");
    assert_eq!(Fault::ReadPassesOwnWrite.plant_in(replies), "+OK $3 old +PONG ");
}
