//! Tests the work limits per turn (event loop iteration): bursts of commands, and work that is due
//! at one instant, complete in order.

use std::time::{Duration, Instant};

use harness::cases::check;
use harness::{Client, Server, Value};

/// The server's limit of the same name.
const COMMANDS_PER_TURN_MAX: u64 = 4096;

const CLIENTS: usize = 60;
const COMMANDS: usize = 1_000;

fn info(client: &mut Client, name: &str) -> u64 {
    let Value::Bulk(text) = client.run("INFO").unwrap() else { panic!("INFO is a text") };
    let text = String::from_utf8(text).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name}:")));
    line.unwrap().parse().unwrap()
}

/// A pipeline of ECHO, each with a number of its own.
fn pipeline(client: usize) -> Vec<u8> {
    (0..COMMANDS).flat_map(|n| format!("ECHO {client}-{n}\r\n").into_bytes()).collect()
}

#[test]
fn a_crowd_of_pipelines_is_served_in_bounded_turns_and_in_order() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["--cores", "1", "--durability", "none", "--enable-debug-command", "yes"];
    let server = Server::start(directory.path(), &arguments).unwrap();
    let mut crowd: Vec<Client> = (0..CLIENTS).map(|_| server.client().unwrap()).collect();
    let mut sleeper = server.client().unwrap();
    let before = info(&mut sleeper, "turn_count");
    // All commands arrive during the sleep, so only the limit splits them over turns.
    sleeper.send(&["DEBUG", "SLEEP", "1"]).unwrap();
    for (number, client) in crowd.iter_mut().enumerate() {
        client.send_raw(&pipeline(number)).unwrap();
    }
    assert_eq!(sleeper.read().unwrap(), Value::ok());
    for (number, client) in crowd.iter_mut().enumerate() {
        for n in 0..COMMANDS {
            assert_eq!(client.read().unwrap(), Value::bulk(&format!("{number}-{n}")));
        }
    }
    let turns = info(&mut sleeper, "turn_count") - before;
    let least = (CLIENTS * COMMANDS) as u64 / COMMANDS_PER_TURN_MAX;
    assert!(turns >= least, "{turns} turns, where {least} are needed");
}

/// The simulator's `bounds` shows that they go within one period.
#[test]
fn keys_that_expire_together_go_without_being_read() {
    const KEYS: u64 = 100_000;
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["--cores", "1", "--durability", "none"];
    let server = Server::start(directory.path(), &arguments).unwrap();
    let mut client = server.client().unwrap();
    let commands: String = (0..KEYS).map(|n| format!("SET k:{n} v PX 500\r\n")).collect();
    client.send_raw(commands.as_bytes()).unwrap();
    (0..KEYS).for_each(|_| assert_eq!(client.read().unwrap(), Value::ok()));
    client.await_reply("INFO stats", &format!("expired_keys:{KEYS}\r")).unwrap();
    check(&mut client, "DBSIZE", Value::Integer(0));
}

#[test]
fn info_tells_how_long_turns_take_until_it_is_reset() {
    for cores in ["1", "2"] {
        let directory = tempfile::tempdir().unwrap();
        let arguments = ["--cores", cores, "--enable-debug-command", "yes"];
        let server = Server::start(directory.path(), &arguments).unwrap();
        let mut client = server.client().unwrap();
        assert_eq!(client.run("DEBUG SLEEP 0.3").unwrap(), Value::ok());
        assert!(info(&mut client, "turn_usec_longest") >= 300_000);
        assert!(info(&mut client, "turns_over_5ms") >= 1);
        // Sleeping uses no CPU time.
        let of_processor = info(&mut client, "turn_usec_longest_cpu");
        assert!(of_processor < 300_000, "{of_processor} us");
        // A busy machine may stall a later turn just as long.
        let start = Instant::now();
        let mut is_reset = || {
            check(&mut client, "CONFIG RESETSTAT", Value::ok());
            let longest = info(&mut client, "turn_usec_longest");
            assert!(start.elapsed() < Duration::from_secs(30), "{longest} us");
            longest < 300_000
        };
        while !is_reset() {}
    }
}
