//! Cuts the power under writes of every route, on up to 16 cores, with both kinds of durability.
//! Each write creates a key of its own, so the keys that remain show whether a prefix has survived.

use base::config::{Config, Durability};
use engine::rng::Rng;
use faults::Fault;
use harness::client::encode;
use replication::buggify;

use super::manual_node::{ManualDriver, client, config, key};
use super::node::QueuedInput;
use crate::planted::assert_detects;

const CLIENTS: u32 = 3;
const WRITES: usize = 24;
const VIOLATION: &str = "no prefix";
/// Each creates the key `@`.
const FORMS: [&str; 14] = [
    "SET @ v",
    "LPUSH @ v",
    "GET a@; HSET @ f v",
    "MSET @ v a@ v",
    "MGET a@ b@; INCR @",
    "MULTI; SET a@ v; SET @ v; EXEC",
    "WATCH a@; MULTI; SET @ v; EXEC",
    "MULTI; GET a@; EVAL redis.call('SET',ARGV[1],1) 0 @; EXEC",
    "EVAL redis.call('SET',KEYS[1],1) 1 @",
    "EVAL redis.call('SET',ARGV[1],1) 1 a@ @",
    "EVAL redis.call('GET',KEYS[1]) 1 a@; SET @ v",
    "DEL a@; SET b@ v XX; PING; SET @ v",
    "SUNIONSTORE @ set",
    "BLMOVE list @ LEFT LEFT 0",
];

fn bytes_of(commands: &str, is_inline: bool) -> Vec<u8> {
    let bytes = |command: &str| match is_inline && !command.starts_with("EVAL") {
        true => format!("{command}\r\n").into_bytes(),
        false => encode(&command.split(' ').collect::<Vec<_>>()),
    };
    commands.split("; ").flat_map(bytes).collect()
}

fn run_seed(seed: u64) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let cores = [1, 2, 3, 4, 16][rng.below(5) as usize];
    let mut config = Config {
        shards: Some(cores + 1 + rng.below(3) as usize),
        durability: [Durability::Sync, Durability::Interval][rng.below(2) as usize],
        log_segment_bytes: 256 << 10,
        ..config(cores)
    };
    if rng.below(4) == 0 {
        config.large.command_elements = 1;
    }
    let mut driver = ManualDriver::start(config.clone(), 1);
    driver.send(0, bytes_of("SADD set a b", false));
    driver.settle();
    if rng.below(2) == 0 {
        buggify::begin(seed);
    }
    write_randomly(&mut driver, rng);
    buggify::end();
    let mut disk = std::mem::take(&mut driver.node.disk);
    disk.cut_power(rng, None);
    let mut driver = ManualDriver::start_from(config, disk, 1);
    (1..=CLIENTS).try_for_each(|number| {
        (0..WRITES).for_each(|n| driver.send(0, encode(&["EXISTS", &format!("{number}:{n}")])));
        driver.settle();
        let kept: String = driver.text(0).chars().filter(char::is_ascii_digit).collect();
        match kept.len() == WRITES && !kept.contains("01") {
            true => Ok(()),
            false => Err(format!("seed {seed}: {VIOLATION} of client {number} is kept: {kept}")),
        }
    })
}

/// Interleaves sends, turns and disk writes. One core's disk is slow.
fn write_randomly(driver: &mut ManualDriver, rng: &mut Rng) {
    let cores = u64::from(driver.node.cores());
    let (slow_core, usual_form) = (rng.below(cores) as u16, rng.below(FORMS.len() as u64));
    let mut clients = Vec::new();
    for number in 1..=CLIENTS {
        let (core, conn) = (rng.below(cores) as u16, client(number));
        let setup = ["PING", "PING", "PING", "CLIENT REPLY OFF", "HELLO 3; CLIENT TRACKING on"];
        driver.node.add(core, QueuedInput::Accepted(conn));
        let setup = bytes_of(setup[rng.below(5) as usize], false);
        driver.node.add(core, QueuedInput::Received(conn, setup));
        clients.push((core, conn, 0..WRITES, rng.below(6) == 0));
    }
    for _ in 0..rng.below(80) {
        let (core, conn, unsent, is_inline) = &mut clients[rng.below(CLIENTS.into()) as usize];
        let mut bytes = Vec::new();
        for n in unsent.take(rng.below(4) as usize) {
            let form = [usual_form, rng.below(FORMS.len() as u64)][rng.below(2) as usize];
            let commands = FORMS[form as usize].replace('@', &format!("{}:{n}", conn.index));
            bytes.extend(bytes_of(&commands, *is_inline));
        }
        if !bytes.is_empty() {
            driver.node.add(*core, QueuedInput::Received(*conn, bytes));
        } else if rng.below(2) == 0 {
            driver.send(0, encode(&["RPUSH", "list", "v"]));
        }
        (0..rng.below(4 * cores)).for_each(|_| _ = driver.turn(rng.below(cores) as u16));
        let is_done = |it: &mut (u16, u64)| rng.below(if it.0 == slow_core { 20 } else { 2 }) == 0;
        for (core, operation) in driver.disk.extract_if(.., is_done) {
            driver.node.finish_disk(core, operation);
        }
    }
}

fn run_seeds() -> Result<(), String> {
    let count = std::env::var("QUORING_SCHEDULES").map_or(400, |it| it.parse().expect("a number"));
    (0..count).try_for_each(run_seed)
}

#[test]
fn a_power_cut_keeps_a_prefix_of_each_connection() {
    assert_eq!(run_seeds(), Ok(()));
}

#[test]
fn unordered_writes_are_found_on_each_route() {
    for fault in [Fault::CommandUnordered, Fault::RoundUnordered, Fault::ScriptUnordered] {
        assert_detects(fault, VIOLATION, run_seeds);
    }
    let result = Fault::DelegationUnordered.plant_in(run_seeds);
    assert!(result.as_ref().is_err_and(|it| it.contains(VIOLATION)), "{result:?}");
}

#[test]
fn the_first_synchronous_write_waits_for_earlier_ones_that_were_not() {
    let mut driver =
        ManualDriver::start(Config { durability: Durability::Interval, ..config(2) }, 1);
    let [first, second] = [1, 0].map(|shard| format!("SET {} v", key(shard, "k")));
    for (command, replies) in [(&*first, 1), ("CONFIG SET durability sync", 1), (&second, 0)] {
        driver.send(0, bytes_of(command, false));
        for turn in 0..1_000 {
            driver.turn(turn % 2);
            for (core, operation) in driver.disk.extract_if(.., |(core, _)| *core == 0) {
                driver.node.finish_disk(core, operation);
            }
        }
        assert_eq!(driver.replies(0), replies, "{command}");
    }
    driver.settle();
    assert_eq!(driver.replies(0), 1);
}
