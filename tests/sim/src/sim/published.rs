//! Tests messages that wait for writes, and the pub/sub limits in `server/base/src/limits.rs`.

use base::limits::{
    ANNOUNCED_BYTES_MAX, DELIVERED_BYTES_PER_TURN_MAX, DELIVERED_CLIENTS_PER_TURN_MAX,
    PUBLISHED_BYTES_MAX, SENDS_PER_TURN_MAX,
};
use harness::client::encode;

use super::manual_node::{ManualDriver, config, key};
use super::routes::{run, send};

const MESSAGE_BYTES: usize = 1 << 20;

/// Starts a node where client 1 subscribes to `a`.
fn start(cores: usize, clients: u32) -> ManualDriver {
    let mut driver = ManualDriver::start(config(cores), clients);
    driver.send(1, encode(&["SUBSCRIBE", "a"]));
    driver.settle();
    assert_eq!(driver.replies(1), 1);
    driver
}

/// Runs the cores while the disk does not answer. Returns how many commands client 0 has finished.
/// A command after which the client waits is not counted.
fn run_without_disk(driver: &mut ManualDriver, cores: u16) -> usize {
    let turns = |driver: &mut ManualDriver| (0..200).for_each(|n| _ = driver.turn(n % cores));
    turns(driver);
    send(driver, 2, "CLIENT LIST ID 1");
    turns(driver);
    let text = driver.text(2);
    text.split_whitespace().find_map(|it| it.strip_prefix("tot-cmds=")?.parse().ok()).unwrap()
}

#[test]
fn a_publisher_goes_on_while_its_messages_wait_for_its_writes() {
    const ROUNDS: usize = 12;
    let operations = [
        "SET NEAR v; PUBLISH a #",
        "SET FAR v; PUBLISH a #",
        "SET NEAR v; PUBLISH a #; SET FAR v",
        "MSET NEAR v FAR v; PUBLISH a #",
        "MULTI; INCR NEAR; PUBLISH a #; INCR FAR; EXEC",
    ];
    for (cores, operation) in [1, 2].into_iter().flat_map(|it| operations.map(|op| (it, op))) {
        let driver = &mut start(cores.into(), 3);
        let pipeline = Vec::from_iter((0..ROUNDS).map(|n| operation.replace('#', &n.to_string())));
        send(driver, 0, &pipeline.join("; "));
        let count = ROUNDS * operation.split("; ").count();
        assert_eq!(run_without_disk(driver, cores), count, "{cores} cores: {operation}");
        assert_eq!(driver.text(1), "", "{cores} cores: {operation}");
        driver.settle();
        let messages = (0..ROUNDS).flat_map(|n| encode(&["message", "a", &n.to_string()]));
        assert_eq!(driver.text(1).into_bytes(), Vec::from_iter(messages), "{operation}");
        assert!(driver.text(0).matches(":1\r\n").count() >= ROUNDS, "{operation}");
    }
}

#[test]
fn a_client_does_not_receive_what_it_published_before_it_subscribed() {
    for writes in ["SET NEAR v", "SET FAR v", "MSET NEAR v FAR v"] {
        let driver = &mut start(2, 2);
        let replies = run(driver, 0, &format!("{writes}; PUBLISH a early; SUBSCRIBE a"));
        assert_eq!(replies, "+OK :1 *3 $9 subscribe $1 a :1 ");
        assert!(driver.text(1).contains("early"));
    }
}

#[test]
fn publish_counts_those_who_get_its_held_message() {
    let cases = [(1, "UNSUBSCRIBE a", 0), (2, "SUBSCRIBE a", 2)];
    for (cores, writes) in [(1, "SET NEAR v"), (2, "SET FAR v"), (2, "MSET NEAR v FAR v")] {
        for (client, change, count) in cases {
            let driver = &mut start(cores.into(), 3);
            send(driver, 0, &format!("{writes}; PUBLISH a held"));
            assert_eq!(run_without_disk(driver, cores), 2);
            send(driver, client, change);
            (0..200).for_each(|turn| _ = driver.turn(turn % cores));
            driver.settle();
            let received = [1, 2].map(|it| driver.text(it).matches("held").count());
            assert_eq!(received.iter().sum::<usize>(), count, "{writes}; {change}");
            assert_eq!(driver.text(0), format!("+OK\r\n:{count}\r\n"), "{writes}; {change}");
        }
    }
}

#[test]
fn client_kill_does_not_overtake_a_message_of_its_connection() {
    for writes in ["SET NEAR v", "SET FAR v", "MSET NEAR v FAR v"] {
        let replies =
            run(&mut start(2, 2), 0, &format!("{writes}; PUBLISH a x; CLIENT KILL TYPE pubsub"));
        assert_eq!(replies, "+OK :1 :1 ", "{writes}");
    }
}

#[test]
fn a_message_waits_for_writes_that_have_no_reply() {
    let driver = &mut start(1, 3);
    send(driver, 0, "CLIENT REPLY OFF; SET NEAR v; PUBLISH a 1; SET NEAR w; PUBLISH a 2");
    assert_eq!((run_without_disk(driver, 1), driver.replies(1)), (2, 0));
    driver.settle();
    assert_eq!(driver.replies(1), 2);
}

#[test]
fn held_messages_take_bounded_memory() {
    const MESSAGES: usize = 12;
    let driver = &mut start(1, 3);
    let publish = encode(&["PUBLISH", "a", &"x".repeat(MESSAGE_BYTES)]);
    driver.send(0, [encode(&["SET", "k", "v"]), publish.repeat(MESSAGES)].concat());
    assert_eq!(run_without_disk(driver, 1), PUBLISHED_BYTES_MAX / MESSAGE_BYTES);
    driver.settle();
    assert_eq!((driver.replies(0), driver.replies(1)), (1 + MESSAGES, MESSAGES));
}

#[test]
fn a_killed_client_publishes_its_held_messages_and_pops_nothing() {
    let driver = &mut start(1, 3);
    send(driver, 0, "SET NEAR v; PUBLISH a held; BLPOP list 0");
    assert_eq!(run_without_disk(driver, 1), 2);
    assert_eq!(run(driver, 2, "CLIENT KILL ID 1; RPUSH list x; LLEN list"), ":1 :1 :1 ");
    assert!(driver.closed.contains(&0) && driver.text(1).contains("held"));
}

#[test]
fn a_dropped_client_publishes_the_messages_between_its_kept_writes() {
    let drops = [
        "CLIENT KILL ID 1",
        "CONFIG SET maxmemory-clients 1mb",
        "CONFIG SET client-output-buffer-limit normal_1mb_0_0",
    ];
    for (cores, drop) in [1, 2].into_iter().flat_map(|cores| drops.map(|it| (cores, it))) {
        let driver = &mut start(cores.into(), 3);
        // The client does not read this reply, so a send is in progress throughout.
        driver.unread = true;
        driver.send(0, encode(&["ECHO", &"x".repeat(2 * MESSAGE_BYTES)]));
        driver.settle();
        driver.unread = false;
        send(driver, 0, "SET NEAR v; PUBLISH a held; SET FAR v");
        assert_eq!(run_without_disk(driver, cores), 4);
        let words = Vec::from_iter(drop.split(' ').map(|it| it.replace('_', " ")));
        driver.send(2, encode(&Vec::from_iter(words.iter().map(String::as_str))));
        for turn in 0..40 {
            driver.now_ns += 10_000_000;
            driver.turn(turn % cores);
            send(driver, 0, "PING");
        }
        assert_eq!(driver.text(1), "", "{cores} cores: {drop}");
        driver.settle();
        assert!(driver.closed == [0] && driver.text(1).contains("held"), "{cores} cores: {drop}");
        assert!(run(driver, 2, "EXISTS NEAR FAR").ends_with(":2 "), "{cores} cores: {drop}");
    }
}

/// A client pipelines PUBLISH commands, bare or each in a transaction.
#[test]
fn publishers_wait_while_much_is_under_way() {
    let message = "x".repeat(MESSAGE_BYTES);
    let publish = encode(&["PUBLISH", "a", &message]);
    let transaction = [encode(&["MULTI"]), publish.clone(), encode(&["EXEC"])].concat();
    for (commands, replies) in [(publish, 1), (transaction, 3)] {
        const MESSAGES: usize = 40;
        let mut driver = start(1, 2);
        driver.send(0, commands.repeat(MESSAGES));
        let mut published = 0;
        let mut received = 0;
        let mut turns = 0;
        while received < MESSAGES {
            driver.turn(0);
            turns += 1;
            published += driver.replies(0);
            received += driver.replies(1);
            let in_flight = (published / replies).saturating_sub(received) * MESSAGE_BYTES;
            // The last message may exceed the limit; replies leave at the end of the turn.
            let limit = PUBLISHED_BYTES_MAX + MESSAGE_BYTES;
            assert!(in_flight <= limit, "{in_flight} bytes are under way");
            assert!(turns <= 4 * MESSAGES, "{received} were heard in {turns} turns");
        }
        assert!(turns >= MESSAGES * MESSAGE_BYTES / DELIVERED_BYTES_PER_TURN_MAX, "{turns} turns");
        driver.settle();
        published += driver.replies(0);
        assert_eq!((published, driver.replies(1)), (MESSAGES * replies, 0));
    }
}

/// No send occurs when the backlog clears.
#[test]
fn publishers_that_waited_go_on_though_nothing_else_happens() {
    let mut driver = start(1, 3);
    driver.unread = true;
    driver.send(1, encode(&["PING"]));
    driver.send(0, encode(&["CLIENT", "REPLY", "OFF"]));
    driver.settle();
    driver.unread = false;
    // The subscriber's first reply is still in flight, so messages queue.
    driver.send(0, encode(&["PUBLISH", "a", &"x".repeat(PUBLISHED_BYTES_MAX + 1)]));
    driver.send(2, encode(&["PUBLISH", "a", "y"]));
    driver.settle();
    assert_eq!(driver.replies(2), 1);
    driver.read(1);
    driver.settle();
    assert_eq!(driver.replies(1), 3);
}

/// Misses at another core's shard queue up behind a write that the disk does not answer.
#[test]
fn clients_of_all_cores_wait_while_many_events_are_unreleased() {
    let mut driver = start(2, 3);
    driver.send(0, encode(&["CONFIG", "SET", "notify-keyspace-events", "Em"]));
    driver.send(1, encode(&["SUBSCRIBE", "__keyevent@0__:keymiss"]));
    driver.settle();
    assert_eq!((driver.replies(0), driver.replies(1)), (1, 1));
    driver.send(2, encode(&["SET", &key(1, "k"), "v"]));
    let miss = encode(&["GET", &format!("{{{}}}{}", key(1, "k"), "x".repeat(MESSAGE_BYTES))]);
    let limit = ANNOUNCED_BYTES_MAX / MESSAGE_BYTES;
    for _ in 0..limit + 4 {
        driver.send(0, miss.clone());
        for core in [0, 1, 0, 1, 0] {
            driver.turn(core);
        }
    }
    assert_eq!((driver.replies(0), driver.replies(1)), (limit, 0));
    driver.settle();
    assert_eq!((driver.replies(0), driver.replies(1)), (4, limit + 4));
}

/// All clients subscribe to `a`, every third to `b` by pattern, and the last to `c` too.
#[test]
fn thousands_of_subscribers_get_a_pipeline_in_few_sends_and_in_order() {
    const CLIENTS: u32 = 3_000;
    const MESSAGES: usize = 60;
    let mut driver = ManualDriver::start(config(1), CLIENTS + 1);
    for number in 1..=CLIENTS {
        driver.send(number, encode(&["SUBSCRIBE", "a"]));
        if number % 3 == 0 {
            driver.send(number, encode(&["PSUBSCRIBE", "[ab]"]));
        }
    }
    driver.send(CLIENTS, encode(&["SUBSCRIBE", "c"]));
    driver.settle();
    driver.received.clear();
    let messages = || (0..MESSAGES).map(|n| (["c", "a", "b"][n % 3], n.to_string()));
    driver.send(
        0,
        messages().flat_map(|(channel, text)| encode(&["PUBLISH", channel, &text])).collect(),
    );
    let (mut received, mut sends) = (vec![Vec::new(); CLIENTS as usize + 1], 0);
    while driver.turn(0) {
        driver.received.remove(&0);
        assert!(driver.received.len() <= DELIVERED_CLIENTS_PER_TURN_MAX);
        sends += driver.received.len();
        for (number, bytes) in std::mem::take(&mut driver.received) {
            received[number as usize].extend(bytes);
        }
    }
    assert!(sends <= 2 * CLIENTS as usize, "{sends} sends");
    for number in 1..=CLIENTS {
        let mut expected = Vec::new();
        for (channel, text) in messages() {
            if channel == "a" || channel == "c" && number == CLIENTS {
                expected.extend(encode(&["message", channel, &text]));
            }
            if channel != "c" && number % 3 == 0 {
                expected.extend(encode(&["pmessage", "[ab]", channel, &text]));
            }
        }
        assert!(received[number as usize] == expected, "client {number}");
    }
}

#[test]
fn one_message_reaches_so_many_subscribers_a_turn() {
    let clients = 2 * DELIVERED_CLIENTS_PER_TURN_MAX + 7;
    let mut driver = ManualDriver::start(config(1), clients as u32 + 1);
    (1..=clients as u32).for_each(|number| driver.send(number, encode(&["SUBSCRIBE", "a"])));
    driver.settle();
    driver.send(0, encode(&["PUBLISH", "a", "x"]));
    let mut sends = Vec::new();
    for _ in 0..=clients.div_ceil(SENDS_PER_TURN_MAX) {
        driver.received.clear();
        driver.turn(0);
        sends.push(driver.received.len());
    }
    // One send goes to the publisher.
    assert_eq!(sends.iter().sum::<usize>(), clients + 1);
    assert_eq!(sends.iter().max(), Some(&(2 * SENDS_PER_TURN_MAX)), "{sends:?}");
}
