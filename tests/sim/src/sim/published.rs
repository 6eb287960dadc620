//! Tests the pub/sub limits in `server/base/src/limits.rs`.

use harness::client::encode;
use server::limits::{
    ANNOUNCED_BYTES_MAX, DELIVERED_BYTES_PER_TURN_MAX, DELIVERED_CLIENTS_PER_TURN_MAX,
    PUBLISHED_BYTES_MAX, SENDS_PER_TURN_MAX,
};

use super::hand::{Hand, config, key};

const MESSAGE_BYTES: usize = 1 << 20;

/// Starts a node where client 1 subscribes to `a`.
fn start(cores: usize, clients: u32) -> Hand {
    let mut hand = Hand::start(config(cores), clients);
    hand.send(1, encode(&["SUBSCRIBE", "a"]));
    hand.settle();
    assert_eq!(hand.replies(1), 1);
    hand
}

/// A client pipelines PUBLISH commands, bare or each in a transaction.
#[test]
fn publishers_wait_while_much_is_under_way() {
    let message = "x".repeat(MESSAGE_BYTES);
    let publish = encode(&["PUBLISH", "a", &message]);
    let transaction = [encode(&["MULTI"]), publish.clone(), encode(&["EXEC"])].concat();
    for (commands, replies) in [(publish, 1), (transaction, 3)] {
        const MESSAGES: usize = 40;
        let mut hand = start(1, 2);
        hand.send(0, commands.repeat(MESSAGES));
        let (mut published, mut heard, mut turns) = (0, 0, 0);
        while heard < MESSAGES {
            hand.turn(0);
            turns += 1;
            published += hand.replies(0);
            heard += hand.replies(1);
            let under_way = (published / replies).saturating_sub(heard) * MESSAGE_BYTES;
            // The last message may exceed the limit; replies leave at the end of the turn.
            let most = PUBLISHED_BYTES_MAX + MESSAGE_BYTES;
            assert!(under_way <= most, "{under_way} bytes are under way");
            assert!(turns <= 4 * MESSAGES, "{heard} were heard in {turns} turns");
        }
        assert!(turns >= MESSAGES * MESSAGE_BYTES / DELIVERED_BYTES_PER_TURN_MAX, "{turns} turns");
        hand.settle();
        published += hand.replies(0);
        assert_eq!((published, hand.replies(1)), (MESSAGES * replies, 0));
    }
}

/// No send occurs when the backlog clears.
#[test]
fn publishers_that_waited_go_on_though_nothing_else_happens() {
    let mut hand = start(1, 3);
    hand.unread = true;
    hand.send(1, encode(&["PING"]));
    hand.send(0, encode(&["CLIENT", "REPLY", "OFF"]));
    hand.settle();
    hand.unread = false;
    // The subscriber's first reply is still in flight, so messages queue.
    hand.send(0, encode(&["PUBLISH", "a", &"x".repeat(PUBLISHED_BYTES_MAX + 1)]));
    hand.send(2, encode(&["PUBLISH", "a", "y"]));
    hand.settle();
    assert_eq!(hand.replies(2), 1);
    hand.read(1);
    hand.settle();
    assert_eq!(hand.replies(1), 3);
}

/// Misses at another core's shard queue up behind a write that the disk does not answer.
#[test]
fn clients_of_all_cores_wait_while_many_events_are_unreleased() {
    let mut hand = start(2, 3);
    hand.send(0, encode(&["CONFIG", "SET", "notify-keyspace-events", "Em"]));
    hand.send(1, encode(&["SUBSCRIBE", "__keyevent@0__:keymiss"]));
    hand.settle();
    assert_eq!((hand.replies(0), hand.replies(1)), (1, 1));
    hand.send(2, encode(&["SET", &key(1, "k"), "v"]));
    let miss = encode(&["GET", &format!("{{{}}}{}", key(1, "k"), "x".repeat(MESSAGE_BYTES))]);
    let most = ANNOUNCED_BYTES_MAX / MESSAGE_BYTES;
    for _ in 0..most + 4 {
        hand.send(0, miss.clone());
        for core in [0, 1, 0, 1, 0] {
            hand.turn(core);
        }
    }
    assert_eq!((hand.replies(0), hand.replies(1)), (most, 0));
    hand.settle();
    assert_eq!((hand.replies(0), hand.replies(1)), (4, most + 4));
}

/// All clients subscribe to `a`, every third to `b` by pattern, and the last to `c` too.
#[test]
fn thousands_of_subscribers_get_a_pipeline_in_few_sends_and_in_order() {
    const CLIENTS: u32 = 3_000;
    const MESSAGES: usize = 60;
    let mut hand = Hand::start(config(1), CLIENTS + 1);
    for number in 1..=CLIENTS {
        hand.send(number, encode(&["SUBSCRIBE", "a"]));
        if number % 3 == 0 {
            hand.send(number, encode(&["PSUBSCRIBE", "[ab]"]));
        }
    }
    hand.send(CLIENTS, encode(&["SUBSCRIBE", "c"]));
    hand.settle();
    hand.received.clear();
    let messages = || (0..MESSAGES).map(|n| (["c", "a", "b"][n % 3], n.to_string()));
    hand.send(0, messages().flat_map(|(to, text)| encode(&["PUBLISH", to, &text])).collect());
    let (mut heard, mut sends) = (vec![Vec::new(); CLIENTS as usize + 1], 0);
    while hand.turn(0) {
        hand.received.remove(&0);
        assert!(hand.received.len() <= DELIVERED_CLIENTS_PER_TURN_MAX);
        sends += hand.received.len();
        for (number, bytes) in std::mem::take(&mut hand.received) {
            heard[number as usize].extend(bytes);
        }
    }
    assert!(sends <= 2 * CLIENTS as usize, "{sends} sends");
    for number in 1..=CLIENTS {
        let mut expected = Vec::new();
        for (to, text) in messages() {
            if to == "a" || to == "c" && number == CLIENTS {
                expected.extend(encode(&["message", to, &text]));
            }
            if to != "c" && number % 3 == 0 {
                expected.extend(encode(&["pmessage", "[ab]", to, &text]));
            }
        }
        assert!(heard[number as usize] == expected, "client {number}");
    }
}

#[test]
fn one_message_reaches_so_many_subscribers_a_turn() {
    let clients = 2 * DELIVERED_CLIENTS_PER_TURN_MAX + 7;
    let mut hand = Hand::start(config(1), clients as u32 + 1);
    (1..=clients as u32).for_each(|number| hand.send(number, encode(&["SUBSCRIBE", "a"])));
    hand.settle();
    hand.send(0, encode(&["PUBLISH", "a", "x"]));
    let mut sends = Vec::new();
    for _ in 0..=clients.div_ceil(SENDS_PER_TURN_MAX) {
        hand.received.clear();
        hand.turn(0);
        sends.push(hand.received.len());
    }
    // One send goes to the publisher.
    assert_eq!(sends.iter().sum::<usize>(), clients + 1);
    assert_eq!(sends.iter().max(), Some(&(2 * SENDS_PER_TURN_MAX)), "{sends:?}");
}
