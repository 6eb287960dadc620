//! Tests that commands queued for a shard lent to another core run in order, in bounded batches,
//! once it returns. A disconnected client still counts until its queued commands have run.

use base::config::{Config, Durability};
use base::limits::{COMMANDS_PER_TURN_MAX, EXPECTED_ANSWERS_MAX};
use harness::client::encode;

use super::manual_node::{ManualDriver, client, config, key};
use super::node::QueuedInput;

/// A core without a shard.
const BORROWER: u16 = 2;

fn without_log() -> Config {
    Config { durability: Durability::None, maxclients: 20_000, cores: 3, ..config(2) }
}

/// A command that borrows the shards of both cores.
fn two_shard_command() -> Vec<u8> {
    encode(&["MSETNX", &key(0, "both"), "1", &key(1, "both"), "1"])
}

/// Delivers `commands` from core 0's clients to core `owner` while its shard is lent out.
fn park(driver: &mut ManualDriver, owner: u16, commands: &[Vec<u8>]) {
    let borrower = client(commands.len() as u32);
    driver.node.add(BORROWER, QueuedInput::Accepted(borrower));
    driver.node.add(BORROWER, QueuedInput::Received(borrower, two_shard_command()));
    driver.turn(BORROWER);
    driver.turn(owner);
    (0..).zip(commands).for_each(|(number, commands)| driver.send(number, commands.clone()));
    while driver.turn(0) {}
    while owner == 1 && driver.turn(1) {}
}

#[test]
fn what_waited_for_a_shard_runs_in_bounded_turns() {
    const CLIENTS: usize = 6_000;
    for owner in [0, 1] {
        let mut driver = ManualDriver::start(without_log(), CLIENTS as u32);
        let get = encode(&["GET", &key(usize::from(owner), "both")]);
        park(&mut driver, owner, &vec![get; CLIENTS]);
        let answered =
            |driver: &mut ManualDriver| (0..).take(CLIENTS).map(|n| driver.replies(n)).sum();
        let mut total: usize = answered(&mut driver);
        let before = total;
        let mut peak = 0;
        while total < CLIENTS {
            let ran = driver.node.core(owner).see().commands();
            assert!(driver.turn(0) | driver.turn(1) | driver.turn(BORROWER), "it stands still");
            peak = peak.max((driver.node.core(owner).see().commands() - ran) as usize);
            total += answered(&mut driver);
        }
        assert_eq!(before, 0, "the shard was away from core {owner}");
        assert_eq!(peak, COMMANDS_PER_TURN_MAX, "in a turn of core {owner}");
    }
}

#[test]
fn nothing_overtakes_what_waited_for_a_shard() {
    const CLIENTS: u32 = 100;
    const COMMANDS: usize = 5 * EXPECTED_ANSWERS_MAX;
    let mut driver = ManualDriver::start(without_log(), CLIENTS);
    let incr = |number: u32| encode(&["INCR", &key(1, &number.to_string())]);
    let commands: Vec<Vec<u8>> = (0..CLIENTS).map(|n| incr(n).repeat(COMMANDS)).collect();
    park(&mut driver, 1, &commands);
    driver.settle();
    let expected: String = (1..=COMMANDS).map(|n| format!(":{n}\r\n")).collect();
    (0..CLIENTS).for_each(|number| assert_eq!(driver.text(number), expected));
}

#[test]
fn maxclients_counts_the_clients_of_all_cores_together() {
    let mut driver = ManualDriver::start(Config { maxclients: 6, ..without_log() }, 0);
    driver.node.add(1, QueuedInput::Accepted(client(9)));
    driver.settle();
    for number in 0..6 {
        driver.node.add(0, QueuedInput::Accepted(client(number)));
        driver.send(number, encode(&["PING"]));
        driver.settle();
        assert_eq!(driver.text(number) == "+PONG\r\n", number < 5, "client {number}");
    }
}

#[test]
fn a_client_that_left_counts_until_its_commands_have_run() {
    let mut driver = ManualDriver::start(Config { maxclients: 2, ..without_log() }, 2);
    let counter = key(1, "counter");
    driver.send(0, encode(&["INCR", &counter]).repeat(2 * EXPECTED_ANSWERS_MAX));
    driver.turn(0);
    driver.node.add(0, QueuedInput::SendFailed(client(0)));
    driver.turn(0);
    assert!(driver.closed.is_empty(), "it has commands that have not run");
    driver.node.add(0, QueuedInput::Accepted(client(2)));
    driver.send(2, encode(&["PING"]));
    driver.turn(0);
    assert_eq!(driver.text(2), "-ERR max number of clients reached\r\n");
    driver.settle();
    assert!(driver.closed.contains(&0) && driver.text(0).is_empty(), "nobody reads its replies");
    driver.node.add(0, QueuedInput::Accepted(client(3)));
    driver.send(3, encode(&["GET", &counter]));
    driver.settle();
    let total = (2 * EXPECTED_ANSWERS_MAX).to_string();
    assert_eq!(driver.text(3), format!("${}\r\n{total}\r\n", total.len()));
}

#[test]
fn a_reserved_shard_serves_reads_and_its_writes_commit_with_the_round() {
    let mut driver = ManualDriver::start(config(2), 3);
    driver.send(0, encode(&["MSET", &key(0, "both"), "1", &key(1, "both"), "1"]));
    // Core 0 has reserved its shard, and core 1 has not answered.
    while driver.turn(0) {}
    driver.send(1, encode(&["GET", &key(0, "both")]));
    driver.send(2, encode(&["SET", &key(0, "other"), "2"]));
    while driver.turn(0) {}
    assert_eq!(driver.text(1), "$-1\r\n");
    assert!(driver.disk.is_empty(), "the entry stays open");
    driver.settle();
    assert_eq!([0, 2].map(|number| driver.text(number)), ["+OK\r\n"; 2]);
}

#[test]
fn reads_share_messages_to_a_slow_core_but_do_not_wait_for_it() {
    const READERS: u32 = 20;
    let mut driver = ManualDriver::start(Config { cores: 16, ..without_log() }, READERS);
    driver.messages.clear();
    for number in 0..READERS {
        driver.send(number, encode(&["MGET", &key(0, "k"), &key(1, "k")]));
        driver.turn(0);
    }
    assert_eq!(driver.messages[&1], 2);
    driver.now_ns += 1_000_000;
    driver.turn(0);
    assert_eq!(driver.messages[&1], 3);
    driver.settle();
    (0..READERS).for_each(|number| assert_eq!(driver.replies(number), 1));
}
