//! Checks that the commands of each connection take effect in its order, on up to 16 cores.
//!
//! Every key is a counter, so a reply names the version of each key that its operation has read or
//! written. One thread could have given all replies exactly if no cycle is formed by the order of
//! the versions together with the order of each connection.

use std::collections::BTreeMap;

use base::config::{Config, Durability};
use engine::rng::Rng;
use faults::Fault;
use harness::client::encode;
use replication::buggify;

use super::client::{Reply, parse};
use super::manual_node::{ManualDriver, client, config};
use super::node::QueuedInput;

const CLIENTS: u32 = 4;
const KEYS: u64 = 4;
const VIOLATION: &str = "no order explains";

/// Commands on the keys `@` and `&`, and for each key whether the operation increments it.
const FORMS: [(&str, &[bool]); 12] = [
    ("GET @", &[false]),
    ("GET @", &[false]),
    ("GET @", &[false]),
    ("INCR @", &[true]),
    ("INCR @", &[true]),
    ("PING; GET @", &[false]),
    ("MGET @ &", &[false, false]),
    ("MULTI; INCR @; INCR &; EXEC", &[true, true]),
    ("MULTI; GET @; INCR &; EXEC", &[false, true]),
    ("EVAL return(redis.call('INCR',KEYS[1])) 1 @", &[true]),
    ("EVAL return(redis.call('GET',ARGV[1])) 0 @", &[false]),
    ("EVAL return{redis.call('INCR',KEYS[1]),redis.call('INCR',KEYS[2])} 2 @ &", &[true, true]),
];

/// One operation's use of a key.
#[derive(Clone, Copy, Debug)]
struct Access {
    key: u64,
    writes: bool,
}

/// The operations that each client has sent.
type Sent = Vec<Vec<Vec<Access>>>;

fn run_seed(seed: u64) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let cores = [2, 2, 3, 4, 16][rng.below(5) as usize];
    let durabilities = [Durability::Sync, Durability::Sync, Durability::Interval, Durability::None];
    let config = Config {
        shards: Some(cores + rng.below(3) as usize),
        durability: durabilities[rng.below(4) as usize],
        log_segment_bytes: 256 << 10,
        ..config(cores)
    };
    let mut driver = ManualDriver::start(config, 0);
    if rng.below(2) == 0 {
        buggify::begin(seed);
    }
    let sent = send_randomly(&mut driver, rng);
    buggify::end();
    driver.settle();
    match has_cycle(&constraints(&mut driver, &sent)) {
        true => Err(format!("seed {seed}: {VIOLATION} the replies to {sent:?}")),
        false => Ok(()),
    }
}

/// Interleaves pipelines, turns and disk writes.
fn send_randomly(driver: &mut ManualDriver, rng: &mut Rng) -> Sent {
    let cores = u64::from(driver.node.cores());
    let homes: Vec<u16> = (0..CLIENTS).map(|_| rng.below(cores) as u16).collect();
    for (number, &core) in (0..).zip(&homes) {
        driver.node.add(core, QueuedInput::Accepted(client(number)));
        // The operations of a client with OPTIN are never scattered.
        if rng.below(4) == 0 {
            let tracking = encode(&["CLIENT", "TRACKING", "on", "OPTIN"]);
            driver.node.add(core, QueuedInput::Received(client(number), tracking));
        }
    }
    let mut sent: Sent = vec![Vec::new(); CLIENTS as usize];
    for _ in 0..60 {
        let number = rng.below(CLIENTS.into()) as usize;
        let mut bytes = Vec::new();
        for _ in 0..[1, 1, 2, 6][rng.below(4) as usize] {
            let (form, writes) = FORMS[rng.below(FORMS.len() as u64) as usize];
            let first = rng.below(KEYS);
            let keys = [first, (first + 1 + rng.below(KEYS - 1)) % KEYS];
            let text =
                form.replace('@', &format!("k{first}")).replace('&', &format!("k{}", keys[1]));
            bytes.extend(text.split("; ").flat_map(|it| encode(&Vec::from_iter(it.split(' ')))));
            let accesses = keys.iter().zip(writes).map(|(&key, &writes)| Access { key, writes });
            sent[number].push(accesses.collect());
        }
        driver.node.add(homes[number], QueuedInput::Received(client(number as u32), bytes));
        for _ in 0..rng.below(2) * rng.below(12 * cores) {
            match [rng.below(cores) as u16, rng.below(cores) as u16] {
                [first, second] if first != second => driver.overlap_turns(first, second),
                [core, _] => _ = driver.turn(core),
            }
            for (core, operation) in driver.disk.extract_if(.., |_| rng.below(4) == 0) {
                driver.node.finish_disk(core, operation);
            }
        }
    }
    sent
}

/// The counters in a client's replies, in their order.
fn take_versions(driver: &mut ManualDriver, number: u32) -> Vec<i64> {
    fn collect(reply: Reply, versions: &mut Vec<i64>) {
        match reply {
            Reply::Simple(_) => {}
            Reply::Null => versions.push(0),
            Reply::Integer(version) => versions.push(version),
            Reply::Bulk(text) => versions.push(String::from_utf8(text).unwrap().parse().unwrap()),
            Reply::Array(items) => items.into_iter().for_each(|item| collect(item, versions)),
            Reply::Error(text) => panic!("{text}"),
        }
    }
    let bytes = driver.received.remove(&number).unwrap_or_default();
    let mut rest = &bytes[..];
    let mut versions = Vec::new();
    while let Some((reply, len)) = parse(rest).unwrap() {
        collect(reply, &mut versions);
        rest = &rest[len..];
    }
    versions
}

/// For each operation, the operations that must precede it.
fn constraints(driver: &mut ManualDriver, sent: &Sent) -> Vec<Vec<usize>> {
    let mut earlier: Vec<Vec<usize>> = Vec::new();
    // The write of version n has the place 2n in its key's history, and its reads have 2n + 1.
    let mut histories: BTreeMap<u64, Vec<(i64, usize)>> = BTreeMap::new();
    for (number, operations) in (0..).zip(sent) {
        let mut versions = take_versions(driver, number).into_iter();
        for (position, accesses) in operations.iter().enumerate() {
            let operation = earlier.len();
            earlier.push(if position == 0 { Vec::new() } else { vec![operation - 1] });
            for access in accesses {
                let version = versions.next().expect("each operation is answered");
                let place = 2 * version + i64::from(!access.writes);
                histories.entry(access.key).or_default().push((place, operation));
            }
        }
        assert_eq!(versions.next(), None);
    }
    for history in histories.values() {
        for &(place, operation) in history {
            earlier[operation].extend(history.iter().filter(|it| it.0 < place).map(|it| it.1));
        }
    }
    earlier
}

fn has_cycle(earlier: &[Vec<usize>]) -> bool {
    let mut has_run = vec![false; earlier.len()];
    while let Some(next) = (0..earlier.len())
        .find(|&operation| !has_run[operation] && earlier[operation].iter().all(|it| has_run[*it]))
    {
        has_run[next] = true;
    }
    has_run.contains(&false)
}

#[test]
fn commands_take_effect_in_the_order_of_their_connection() {
    let count = std::env::var("QUORING_SCHEDULES").map_or(400, |it| it.parse().expect("a number"));
    assert_eq!((0..count).try_for_each(run_seed), Ok(()));
}

#[test]
fn a_command_that_overtakes_a_forwarded_one_is_found() {
    for fault in [Fault::ForwardedCommandOvertaken, Fault::OrderConfirmedEarly] {
        let result = fault.plant_in(|| (0..20_000).try_for_each(run_seed));
        assert!(result.is_err_and(|it| it.contains(VIOLATION)), "{fault:?}");
    }
}
