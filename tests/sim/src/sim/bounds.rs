//! Tests the per-core limits in `server/base/src/limits.rs`: at each limit, further work waits or
//! is refused as documented, and resumes once there is room. Log and checkpoint limits are in
//! `log_bounds`.

use base::config::{Config, DebugAccess};
use base::limits::{
    ANSWERED_BYTES_PER_TURN_MAX, COMMANDS_AHEAD_MAX, COMMANDS_PER_CLIENT_AND_TURN_MAX,
    DEBUG_SLEEP_NS_MAX, EVICTED_PER_COMMAND, EVICTED_PER_TURN_MAX, EVICTION_DEBT_BYTES_MIN,
    EXPIRED_PER_TURN_MAX, FORWARDED_BYTES_MAX, FREED_PER_COMMAND_MAX, FREED_PER_TURN_MAX,
    GATHERED_OPERATIONS_MAX, HOUSEKEEPING_PERIOD_NS, LOG_QUEUED_BYTES_MAX, MESH_WAITING_MAX,
    SLOWLOG_ENTRIES_MAX, UNREAD_DRAIN_NS_MAX, UNSENT_REPLY_BYTES_MAX, WAITING_QUERY_BYTES_MAX,
};
use harness::client::encode;

use super::manual_node::{ManualDriver, TURNS_MAX, client, config, key};
use super::node::QueuedInput;

#[test]
fn a_slow_log_holds_clients_back_and_lets_them_go_on() {
    const VALUE_BYTES: usize = 512 * 1024;
    let mut driver = ManualDriver::start(config(1), 2);
    let value = "x".repeat(VALUE_BYTES);
    let mut sent = 0;
    // The disk stalls: first appends queue up, then client input.
    while driver.paused.is_empty() {
        driver.send(0, encode(&["SET", "key", &value]));
        driver.turn(0);
        sent += 1;
        let accepted = sent * VALUE_BYTES;
        // Slack: a command is not split, and one write is in flight.
        let maximum = LOG_QUEUED_BYTES_MAX + UNSENT_REPLY_BYTES_MAX + 3 * VALUE_BYTES;
        assert!(accepted < maximum, "{accepted} bytes were taken");
    }
    assert!(sent * VALUE_BYTES > LOG_QUEUED_BYTES_MAX, "{sent} values are few");
    driver.send(1, encode(&["PING"]));
    (0..10).for_each(|_| {
        driver.turn(0);
    });
    assert_eq!(driver.replies(1), 0, "all clients of the core wait");
    driver.settle();
    assert_eq!((driver.replies(0), driver.replies(1)), (sent, 1));
    assert!(driver.paused.is_empty());
}

#[test]
fn a_core_that_takes_its_messages_too_slowly_holds_the_others_clients_back() {
    let mut driver = ManualDriver::start(config(2), 1);
    for (waiting, answers) in [(MESH_WAITING_MAX, 1), (MESH_WAITING_MAX + 1, 0), (0, 2)] {
        driver.node.mesh_waiting = waiting;
        driver.send(0, encode(&["PING"]));
        (0..4).for_each(|_| {
            driver.turn(0);
        });
        assert_eq!(driver.replies(0), answers, "{waiting} messages wait");
    }
}

#[test]
fn a_long_pipeline_gives_way_to_other_clients() {
    let mut driver = ManualDriver::start(config(1), 2);
    driver.send(0, encode(&["GET", "key"]).repeat(5_000));
    driver.send(1, encode(&["PING"]));
    driver.turn(0);
    let first = driver.replies(0);
    // One batch on arrival, and another after all clients were served.
    let maximum = 2 * (COMMANDS_PER_CLIENT_AND_TURN_MAX + COMMANDS_AHEAD_MAX);
    assert!(first > 0 && first <= maximum, "{first} commands of one client in a turn");
    assert_eq!(driver.replies(1), 1, "the other one is served in the same turn");
    driver.settle();
    assert_eq!(driver.replies(0), 5_000 - first);
}

#[test]
fn a_client_with_much_to_run_is_not_received_from() {
    let mut driver = ManualDriver::start(config(1), 1);
    let commands = encode(&["GET", "key"]).repeat(10_000);
    let len = commands.len();
    driver.send(0, commands);
    driver.turn(0);
    let first = driver.replies(0);
    assert!(len - first * len / 10_000 > WAITING_QUERY_BYTES_MAX, "{first} were run");
    assert_eq!(driver.paused, [0]);
    driver.settle();
    assert_eq!(driver.replies(0), 10_000 - first);
    assert!(driver.paused.is_empty());
}

/// Each client reads a 1 MiB value from another core, `commands` times.
fn request_large_values(driver: &mut ManualDriver, clients: u32, commands: usize) {
    let other = key(1, "key");
    driver.send(0, encode(&["SET", &other, &"x".repeat(1 << 20)]));
    driver.settle();
    assert_eq!(driver.replies(0), 1);
    (0..clients).for_each(|n| driver.send(n, encode(&["GET", &other]).repeat(commands)));
}

#[test]
fn who_reads_nothing_is_owed_little_by_other_cores() {
    let mut driver = ManualDriver::start(config(2), 2);
    request_large_values(&mut driver, 1, 64);
    driver.unread = true;
    driver.settle();
    driver.unread = false;
    driver.send(1, encode_line("CLIENT LIST"));
    driver.settle();
    let list = driver.text(1);
    let unread = list.split(" omem=").skip(1).filter_map(|rest| rest.split(' ').next());
    let unread: usize = unread.filter_map(|bytes| bytes.parse::<usize>().ok()).sum();
    // The limit, plus the replies in flight when it was reached.
    let maximum = 2 * UNSENT_REPLY_BYTES_MAX + (1 << 20);
    assert!((UNSENT_REPLY_BYTES_MAX / 2..maximum).contains(&unread), "{unread} bytes");
    driver.read(0);
    driver.settle();
    assert_eq!(driver.replies(0), 64);
}

#[test]
fn a_core_answers_others_so_much_a_turn() {
    const CLIENTS: u32 = 20;
    let mut driver = ManualDriver::start(config(2), CLIENTS);
    request_large_values(&mut driver, CLIENTS, 4);
    driver.turn(0);
    driver.messages.clear();
    let (values, mut turns) = (4 * CLIENTS as usize, 0);
    while driver.messages.get(&0).is_none_or(|count| *count < values) && turns < TURNS_MAX {
        driver.turn(1);
        turns += 1;
    }
    // Each value is one message, and a turn's last message may exceed the limit.
    let maximum = ANSWERED_BYTES_PER_TURN_MAX / (1 << 20) + 1;
    assert!(turns >= values / maximum, "{values} MiB in {turns} turns");
    driver.settle();
    (0..CLIENTS).for_each(|n| assert_eq!(driver.replies(n), 4, "client {n}"));
}

#[test]
fn what_is_collected_for_another_core_goes_on_when_it_is_much() {
    let mut driver = ManualDriver::start(config(2), 1);
    driver.messages.clear();
    let value = "x".repeat(FORWARDED_BYTES_MAX * 2 / 3);
    let set = encode(&["SET", &key(1, "key"), &value]);
    driver.send(0, set.repeat(6));
    driver.turn(0);
    assert!(driver.messages[&1] >= 2, "{:?} messages with 4 MiB", driver.messages);
    driver.settle();
    assert_eq!(driver.replies(0), 6);
}

#[test]
fn more_transactions_than_one_trip_takes_are_all_answered() {
    let clients = 3 * GATHERED_OPERATIONS_MAX as u32;
    let mut driver = ManualDriver::start(config(2), clients);
    for number in 0..clients {
        let (local_key, remote_key) = (key(0, &number.to_string()), key(1, &number.to_string()));
        driver.send(number, encode(&["MSET", &local_key, "1", &remote_key, "1"]).repeat(2));
    }
    driver.settle();
    (0..clients).for_each(|number| assert_eq!(driver.replies(number), 2, "client {number}"));
}

#[test]
fn keys_expire_some_a_turn() {
    let mut driver = ManualDriver::start(config(1), 1);
    let keys = 3 * EXPIRED_PER_TURN_MAX;
    let set = |n: usize| encode(&["SET", &format!("key:{n}"), "x", "PX", "1000"]);
    driver.send(0, (0..keys).flat_map(set).collect());
    driver.settle();
    assert_eq!(driver.replies(0), keys);
    driver.now_ns += 2_000_000_000;
    driver.operations = 0;
    for _ in 0..10 {
        driver.now_ns += HOUSEKEEPING_PERIOD_NS;
        driver.settle();
    }
    // Each turn that deletes keys writes its own entry.
    assert!(driver.operations >= 3, "{keys} keys went in {} turns", driver.operations);
    driver.send(0, encode(&["DBSIZE"]));
    driver.settle();
    assert_eq!(driver.received.remove(&0).as_deref(), Some(&b":0\r\n"[..]));
}

#[test]
fn keys_that_expire_at_one_instant_go_within_one_period() {
    let mut driver = ManualDriver::start(config(1), 1);
    let keys = 20 * EXPIRED_PER_TURN_MAX;
    let set = |n: usize| encode(&["SET", &format!("key:{n}"), "x", "PX", "1000"]);
    driver.send(0, (0..keys).flat_map(set).collect());
    driver.settle();
    assert_eq!(driver.replies(0), keys);
    driver.now_ns += 2_000_000_000;
    let due_ns = driver.now_ns;
    driver.settle();
    assert!(driver.now_ns - due_ns < HOUSEKEEPING_PERIOD_NS);
    assert_eq!(driver.node.core(0).see().keys_gone().0, keys as u64);
}

#[test]
fn a_query_that_grows_beyond_its_limit_and_one_client_too_many_are_closed() {
    let limit = 1 << 20;
    let config = Config { query_buffer_bytes_max: limit, maxclients: 2, ..config(1) };
    let mut driver = ManualDriver::start(config, 2);
    driver.send(0, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4000000\r\n".to_vec());
    let mut sent = 0;
    while driver.closed.is_empty() {
        driver.send(0, vec![b'x'; 16 * 1024]);
        driver.turn(0);
        sent += 16 * 1024;
        assert!(sent <= limit + 16 * 1024, "{sent} bytes were kept");
    }
    assert!(sent > limit - 16 * 1024, "{sent} bytes are few");
    driver.node.add(0, QueuedInput::Accepted(client(2)));
    driver.node.add(0, QueuedInput::Accepted(client(3)));
    driver.settle();
    driver.now_ns += 2_000_000_000;
    driver.settle();
    let reply = driver.received.remove(&3).expect("a reply");
    assert_eq!(reply, b"-ERR max number of clients reached\r\n");
    assert_eq!(driver.closed, [0, 3]);
}

/// An authenticated client may leave more unread, and gets backpressure instead.
#[test]
fn a_client_without_the_password_leaves_little_unread() {
    let config = Config { requirepass: Some(b"secret".to_vec()), ..config(1) };
    let mut driver = ManualDriver::start(config, 2);
    driver.unread = true;
    driver.send(1, encode_line("AUTH secret"));
    let requested = 16 * 1024;
    let mut sent = 0;
    while driver.closed.is_empty() {
        (0..2).for_each(|number| driver.send(number, b"x\r\n".repeat(requested / 64)));
        driver.turn(0);
        sent += requested;
        assert!(sent <= 4 * requested, "{sent} bytes are asked for");
    }
    for _ in 0..100 {
        driver.send(1, b"x\r\n".repeat(requested / 64));
        driver.turn(0);
    }
    assert_eq!(driver.closed, [0]);
}

#[test]
fn a_server_that_stops_closes_new_clients_without_a_word() {
    let mut driver = ManualDriver::start(config(1), 1);
    driver.node.add(0, QueuedInput::Shutdown);
    driver.node.add(0, QueuedInput::Accepted(client(1)));
    driver.settle();
    assert_eq!((driver.received.get(&1), &driver.closed[..]), (None, &[1][..]));
}

#[test]
fn a_client_that_reads_nothing_is_closed_when_the_server_stops() {
    let mut driver = ManualDriver::start(config(1), 2);
    driver.unread = true;
    (0..2).for_each(|number| driver.send(number, encode_line("ECHO text")));
    driver.turn(0);
    // No drain timeout applies before shutdown.
    driver.now_ns += 2 * UNREAD_DRAIN_NS_MAX;
    driver.settle();
    driver.node.add(0, QueuedInput::Shutdown);
    driver.turn(0);
    for closed in [&[][..], &[0], &[0]] {
        driver.now_ns += UNREAD_DRAIN_NS_MAX / 2;
        driver.node.add(0, QueuedInput::SentPart(client(1)));
        driver.settle();
        assert_eq!((&driver.closed[..], driver.node.has_stopped()), (closed, false));
    }
    driver.read(1);
    driver.settle();
    driver.now_ns += HOUSEKEEPING_PERIOD_NS;
    driver.settle();
    assert_eq!((driver.text(1), driver.node.has_stopped()), ("$4\r\ntext\r\n".to_owned(), true));
}

fn encode_line(line: &str) -> Vec<u8> {
    encode(&line.split(' ').collect::<Vec<_>>())
}

/// Commands that create and delete a set.
fn set_and_deletion(members: usize) -> [Vec<u8>; 2] {
    let members: Vec<String> = (0..members).map(|n| format!("member:{n}")).collect();
    [encode_line(&format!("SADD set {}", members.join(" "))), encode_line("DEL set")]
}

/// The backlog of lazy freeing, as INFO reports it in this turn.
fn lazyfree_pending(driver: &mut ManualDriver) -> usize {
    driver.send(1, encode_line("INFO memory"));
    driver.turn(0);
    let text = driver.text(1);
    let (_, rest) = text.split_once("lazyfree_pending_objects:").expect("INFO has it");
    rest.split('\r').next().and_then(|number| number.parse().ok()).expect("a number")
}

#[test]
fn what_is_deleted_is_freed_some_a_turn() {
    let mut driver = ManualDriver::start(config(1), 2);
    let [add, delete] = set_and_deletion(FREED_PER_TURN_MAX * 29 / 10);
    driver.send(0, add);
    driver.settle();
    // The DEL's own turn frees a slice too. A slice may exceed its limit by a quarter.
    driver.send(0, delete);
    driver.turn(0);
    assert_eq!([0; 3].map(|_| lazyfree_pending(&mut driver)), [1, 1, 0]);
}

#[test]
fn while_memory_is_short_each_command_frees_some() {
    let maximum = FREED_PER_TURN_MAX / FREED_PER_COMMAND_MAX;
    // Each frees the rest of a table's segment too, which holds up to some 800.
    for (commands, remaining) in [(2, 1), (maximum, 0)] {
        let mut driver = ManualDriver::start(config(1), 3);
        let [add, delete] = set_and_deletion(FREED_PER_TURN_MAX * 19 / 10);
        driver.send(0, add);
        driver.settle();
        // The client of a CONFIG SET waits until the setting is stored.
        driver.send(2, encode_line("CONFIG SET maxmemory 1"));
        driver.send(0, delete);
        driver.turn(0);
        driver.send(1, encode_line("SET key value").repeat(commands));
        assert_eq!(lazyfree_pending(&mut driver), remaining, "{commands} commands");
    }
}

/// One write adds 18 MiB to a full cache.
#[test]
fn eviction_takes_some_keys_a_turn_and_clients_wait_while_much_is_over() {
    const KEYS: usize = 3_000;
    const VALUE_BYTES: usize = 8_000;
    const LIMIT_BYTES: usize = 25 << 20;
    const ADDED_BYTES: usize = 18 << 20;
    let mut driver = ManualDriver::start(config(1), 2);
    let value = "x".repeat(VALUE_BYTES);
    driver.send(0, encode_line("CONFIG SET maxmemory-policy volatile-random"));
    for n in 0..KEYS {
        driver.send(0, encode(&["SET", &format!("key:{n}"), &value, "EX", "9999"]));
    }
    driver.settle();
    driver.send(0, encode_line(&format!("CONFIG SET maxmemory {LIMIT_BYTES}")));
    driver.settle();
    assert_eq!(driver.replies(0), KEYS + 2);
    driver.send(0, encode_line(&format!("SETBIT big {} 1", ADDED_BYTES * 8)));
    let evicted = |driver: &ManualDriver| driver.node.core(0).see().keys_gone().1 as usize;
    let mut before = evicted(&driver);
    let mut waited = 0;
    let mut turns = 0;
    let mut turns_before = 0;
    loop {
        driver.turn(0);
        let now = evicted(&driver);
        // SETBIT runs beside the core, so it needs a few turns.
        turns += usize::from(now > 0);
        // A PING needs no memory: only the end of the turn evicts.
        assert!(now - before <= EVICTED_PER_TURN_MAX, "{} keys in a turn", now - before);
        let over_bytes = (KEYS - now) * VALUE_BYTES;
        if turns == 0 {
            turns_before += 1;
            assert!(turns_before < TURNS_MAX, "nothing is evicted");
        } else if turns == 1 {
            driver.text(0);
            assert_eq!(now - before, EVICTED_PER_TURN_MAX, "as many as there may go");
            driver.send(1, encode_line("PING"));
        } else if driver.replies(1) == 1 {
            let remaining =
                ((KEYS - before) * VALUE_BYTES + ADDED_BYTES).saturating_sub(LIMIT_BYTES);
            let maximum = EVICTION_DEBT_BYTES_MIN as usize + EVICTED_PER_TURN_MAX * VALUE_BYTES;
            assert!(remaining <= maximum, "served with {remaining} bytes over the limit");
            break;
        } else {
            assert!(over_bytes > 0 && turns < TURNS_MAX, "it is never served");
            waited += 1;
        }
        before = now;
        for (core, operation) in std::mem::take(&mut driver.disk) {
            driver.node.finish_disk(core, operation);
        }
    }
    // Clients wait only while the excess is above the tolerated debt.
    assert!(waited >= 3, "{waited} turns");
    driver.settle();
    driver.send(0, encode_line("SET one more"));
    driver.send(1, encode_line("INFO memory"));
    driver.settle();
    assert_eq!(driver.text(0), ":0\r\n+OK\r\n");
    let text = driver.text(1);
    let used = text.split("used_memory:").nth(1).and_then(|rest| rest.split('\r').next());
    let used: usize = used.and_then(|bytes| bytes.parse().ok()).expect("a number");
    assert!(used < LIMIT_BYTES + (1 << 20), "{used} bytes");
}

#[test]
fn clients_are_served_while_eviction_follows_a_lowered_limit() {
    let mut driver = ManualDriver::start(config(1), 2);
    (0..3000).for_each(|n| driver.send(0, encode_line(&format!("SETRANGE key:{n} 8000 x"))));
    driver.settle();
    driver.send(0, encode_line("CONFIG SET maxmemory-policy allkeys-lru maxmemory 2mb"));
    driver.turn(0);
    driver.send(1, encode_line("PING"));
    driver.turn(0);
    assert_eq!(driver.text(1), "+PONG\r\n");
    assert_eq!(driver.node.core(0).see().keys_gone().1 as usize, 2 * EVICTED_PER_TURN_MAX);
}

/// A command that allocates evicts more than it adds, in the same turn.
#[test]
fn commands_that_need_memory_evict_beside_the_turns_own() {
    let mut driver = ManualDriver::start(config(1), 2);
    // The excess is too small to make clients wait.
    let value = "x".repeat(400);
    let keys = 4 * EVICTED_PER_TURN_MAX;
    driver.send(0, encode_line("CONFIG SET maxmemory-policy allkeys-random"));
    for n in 0..keys {
        driver.send(0, encode(&["SET", &format!("key:{n}"), &value]));
    }
    driver.settle();
    assert_eq!(driver.replies(0), keys + 1);
    driver.send(1, encode_line("CONFIG SET maxmemory 200000"));
    driver.turn(0);
    let evicted = |driver: &ManualDriver| driver.node.core(0).see().keys_gone().1 as usize;
    assert_eq!(evicted(&driver), EVICTED_PER_TURN_MAX);
    let commands = 100;
    (0..commands).for_each(|n| driver.send(0, encode_line(&format!("SET new:{n} x"))));
    driver.turn(0);
    let maximum = 2 * EVICTED_PER_TURN_MAX + EVICTED_PER_COMMAND * commands;
    assert_eq!(evicted(&driver), maximum);
    driver.settle();
    assert_eq!(driver.replies(0), commands);
}

#[test]
fn the_slowlog_keeps_the_newest_entries() {
    let mut driver = ManualDriver::start(Config { slowlog_slower_than_us: 0, ..config(1) }, 2);
    for n in 0..SLOWLOG_ENTRIES_MAX + 20 {
        driver.send(0, encode_line(&format!("GET key:{n}")));
    }
    driver.settle();
    driver.send(1, [encode_line("SLOWLOG LEN"), encode_line("SLOWLOG GET -1")].concat());
    driver.settle();
    let text = driver.text(1);
    assert!(text.starts_with(&format!(":{SLOWLOG_ENTRIES_MAX}\r\n*")), "{text:.80}");
    let newest = SLOWLOG_ENTRIES_MAX + 19;
    assert!(text.contains(&format!("key:{newest}\r\n")), "the newest is there");
    assert!(!text.contains("key:19\r\n"), "the oldest have made room");
}

#[test]
fn a_core_sleeps_so_long_and_no_longer() {
    let mut driver = ManualDriver::start(Config { enable_debug: DebugAccess::Yes, ..config(1) }, 1);
    let max_s = DEBUG_SLEEP_NS_MAX / 1_000_000_000;
    driver.send(
        0,
        [encode_line(&format!("DEBUG SLEEP {max_s}")), encode_line("DEBUG SLEEP 60.01")].concat(),
    );
    driver.settle();
    assert_eq!(driver.text(0), "+OK\r\n-ERR DEBUG SLEEP takes at most 60 seconds\r\n");
}

/// The last queued command triggers client or log backpressure. No command is left to resume, but
/// reading from the socket must resume.
#[test]
fn a_client_whose_last_command_is_too_much_is_received_from_again() {
    let mut driver = ManualDriver::start(config(1), 1);
    driver.send(0, encode(&["SET", "key", &"x".repeat(UNSENT_REPLY_BYTES_MAX * 3 / 4)]));
    driver.settle();
    assert_eq!(driver.replies(0), 1);
    let pings = WAITING_QUERY_BYTES_MAX / 10;
    let mut commands = encode_line("PING").repeat(pings);
    commands.extend(encode_line("GET key").repeat(2));
    driver.send(0, commands);
    driver.settle();
    assert_eq!((driver.replies(0), &driver.paused[..]), (pings + 2, &[][..]));
    // While a long argument arrives, reading alternately pauses and resumes.
    let set = encode(&["SET", "key", &"x".repeat(LOG_QUEUED_BYTES_MAX * 5 / 4)]);
    for piece in set.chunks(1 << 20) {
        driver.send(0, piece.to_vec());
        driver.turn(0);
    }
    driver.settle();
    assert_eq!((driver.replies(0), &driver.paused[..]), (1, &[][..]));
}
