//! Tests that commands queued for a shard lent to another core run in order, in bounded batches,
//! once it returns. A disconnected client still counts until its queued commands have run.

use harness::client::encode;
use server::config::{Config, Durability};
use server::limits::{COMMANDS_PER_TURN_MAX, EXPECTED_ANSWERS_MAX};

use super::hand::{Hand, client, config, key};
use super::node::Waiting;

/// A core without a shard.
const MOVER: u16 = 2;

fn without_log() -> Config {
    Config { durability: Durability::None, maxclients: 20_000, cores: 3, ..config(2) }
}

/// A command that borrows the shards of both cores.
fn of_both() -> Vec<u8> {
    encode(&["MSETNX", &key(0, "both"), "1", &key(1, "both"), "1"])
}

/// Delivers `commands` from core 0's clients to core `home` while its shard is lent out.
fn park(hand: &mut Hand, home: u16, commands: &[Vec<u8>]) {
    let mover = client(commands.len() as u32);
    hand.node.add(MOVER, Waiting::Accepted(mover));
    hand.node.add(MOVER, Waiting::Received(mover, of_both()));
    hand.turn(MOVER);
    hand.turn(home);
    (0..).zip(commands).for_each(|(number, commands)| hand.send(number, commands.clone()));
    while hand.turn(0) {}
    while home == 1 && hand.turn(1) {}
}

#[test]
fn what_waited_for_a_shard_runs_in_bounded_turns() {
    const CLIENTS: usize = 6_000;
    for home in [0, 1] {
        let mut hand = Hand::start(without_log(), CLIENTS as u32);
        let get = encode(&["GET", &key(usize::from(home), "both")]);
        park(&mut hand, home, &vec![get; CLIENTS]);
        let answered = |hand: &mut Hand| (0..).take(CLIENTS).map(|n| hand.replies(n)).sum();
        let mut all: usize = answered(&mut hand);
        let before = all;
        let mut most = 0;
        while all < CLIENTS {
            let ran = hand.node.core(home).see().commands();
            assert!(hand.turn(0) | hand.turn(1) | hand.turn(MOVER), "it stands still");
            most = most.max((hand.node.core(home).see().commands() - ran) as usize);
            all += answered(&mut hand);
        }
        assert_eq!(before, 0, "the shard was away from core {home}");
        assert_eq!(most, COMMANDS_PER_TURN_MAX, "in a turn of core {home}");
    }
}

#[test]
fn nothing_overtakes_what_waited_for_a_shard() {
    const CLIENTS: u32 = 100;
    const COMMANDS: usize = 5 * EXPECTED_ANSWERS_MAX;
    let mut hand = Hand::start(without_log(), CLIENTS);
    let incr = |number: u32| encode(&["INCR", &key(1, &number.to_string())]);
    let commands: Vec<Vec<u8>> = (0..CLIENTS).map(|n| incr(n).repeat(COMMANDS)).collect();
    park(&mut hand, 1, &commands);
    hand.settle();
    let expected: String = (1..=COMMANDS).map(|n| format!(":{n}\r\n")).collect();
    (0..CLIENTS).for_each(|number| assert_eq!(hand.text(number), expected));
}

#[test]
fn a_client_that_left_counts_until_its_commands_have_run() {
    let mut hand = Hand::start(Config { maxclients: 4, ..without_log() }, 2);
    let counter = key(1, "counter");
    hand.send(0, encode(&["INCR", &counter]).repeat(2 * EXPECTED_ANSWERS_MAX));
    hand.turn(0);
    hand.node.add(0, Waiting::SendFailed(client(0)));
    hand.turn(0);
    assert!(hand.closed.is_empty(), "it has commands that have not run");
    hand.node.add(0, Waiting::Accepted(client(2)));
    hand.turn(0);
    assert_eq!(hand.text(2), "-ERR max number of clients reached\r\n");
    hand.settle();
    assert!(hand.closed.contains(&0) && hand.text(0).is_empty(), "nobody reads its replies");
    hand.node.add(0, Waiting::Accepted(client(3)));
    hand.send(3, encode(&["GET", &counter]));
    hand.settle();
    let all = (2 * EXPECTED_ANSWERS_MAX).to_string();
    assert_eq!(hand.text(3), format!("${}\r\n{all}\r\n", all.len()));
}

#[test]
fn a_reserved_shard_serves_reads_and_its_writes_commit_with_the_round() {
    let mut hand = Hand::start(config(2), 3);
    hand.send(0, encode(&["MSET", &key(0, "both"), "1", &key(1, "both"), "1"]));
    // Core 0 has reserved its shard, and core 1 has not answered.
    while hand.turn(0) {}
    hand.send(1, encode(&["GET", &key(0, "both")]));
    hand.send(2, encode(&["SET", &key(0, "other"), "2"]));
    while hand.turn(0) {}
    assert_eq!(hand.text(1), "$-1\r\n");
    assert!(hand.disk.is_empty(), "the entry stays open");
    hand.settle();
    assert_eq!([0, 2].map(|number| hand.text(number)), ["+OK\r\n"; 2]);
}
