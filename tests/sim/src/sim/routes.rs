//! Tests what happens while an operation is on its way to other cores (ADR 69).

use base::config::Config;
use faults::{Fault, plant};
use harness::client::encode;

use super::manual_node::{ManualDriver, client, config, key};
use super::node::QueuedInput;

/// Sends commands in one piece. NEAR is a key of the clients' core, and FAR one of the other.
pub(super) fn send(driver: &mut ManualDriver, client: u32, commands: &str) {
    let commands = commands.replace("NEAR", &key(0, "key")).replace("FAR", &key(1, "key"));
    let encoded = commands.split("; ").flat_map(|it| encode(&it.split(' ').collect::<Vec<_>>()));
    driver.send(client, encoded.collect());
}

pub(super) fn run(driver: &mut ManualDriver, client: u32, commands: &str) -> String {
    send(driver, client, commands);
    driver.settle();
    driver.text(client).replace("\r\n", " ")
}

#[test]
fn a_scattered_read_sees_keys_with_one_deadline_both_or_neither() {
    let driver = &mut ManualDriver::start(config(2), 1);
    run(driver, 0, "MSETEX 2 NEAR a FAR b PX 1000");
    // The other core's turn comes first, at a later time, and deletes its key.
    let read_ns = driver.now_ns;
    driver.now_ns += 2_000_000_000;
    driver.turn(1);
    send(driver, 0, "MGET NEAR FAR");
    driver.node.turn(0, read_ns);
    assert_eq!(run(driver, 0, "PING"), "*2 $-1 $-1 +PONG ");
}

/// The other core expires its key after `turns` turns of an operation that began before that.
fn sees_one_time(setup: &str, operation: &str, turns: u16) -> bool {
    let driver = &mut ManualDriver::start(config(2), 1);
    driver.node.add(1, QueuedInput::Accepted(client(1)));
    run(driver, 0, setup);
    send(driver, 0, operation);
    (0..turns).for_each(|turn| _ = driver.turn(turn % 2));
    let early_ns = driver.now_ns;
    driver.now_ns += 2_000_000_000;
    driver.node.add(1, QueuedInput::Received(client(1), encode(&["TYPE", &key(1, "key")])));
    driver.turn(1);
    // The client's core has read its clock before, and without the messages of that turn.
    driver.now_ns = early_ns;
    driver.turn(0);
    driver.now_ns += 3_000_000_000;
    run(driver, 0, "PING").matches("alive").count() != 1
}

#[test]
fn a_round_sees_keys_with_one_deadline_both_or_neither() {
    assert_finds(Fault::ReservedKeysExpire, || {
        let operations =
            ["MSET {NEAR}a 1 {FAR}a 1; MGET NEAR FAR", "MULTI; GETDEL NEAR; GETDEL FAR; EXEC"];
        // After six turns the coordinator has both grants, and has yet to send the round.
        operations.iter().all(|it| sees_one_time("MSETEX 2 NEAR alive FAR alive PX 1000", it, 6))
    });
}

#[test]
fn a_read_that_passes_a_round_deletes_no_key_that_the_round_sees() {
    let transaction = "MULTI; GETDEL NEAR; GETDEL FAR; EXEC";
    let succeeds = || sees_one_time("MSETEX 2 NEAR alive FAR alive PX 1000", transaction, 6);
    assert!(succeeds() && !Fault::ExpiredReadPasses.plant_in(succeeds));
}

#[test]
fn a_round_has_no_earlier_time_than_a_command_before_it() {
    let is_accepted = |turns: u16| {
        let driver = &mut ManualDriver::start(config(2), 1);
        driver.node.add(1, QueuedInput::Accepted(client(1)));
        run(driver, 0, "TS.INCRBY FAR 1");
        send(driver, 0, "MULTI; INCR NEAR; TS.INCRBY FAR 1; EXEC");
        (0..turns).for_each(|turn| _ = driver.turn(turn % 2));
        let early_ns = driver.now_ns;
        driver.now_ns += 5_000_000;
        let command = encode(&["TS.INCRBY", &key(1, "key"), "1"]);
        driver.node.add(1, QueuedInput::Received(client(1), command));
        driver.turn(1);
        // The coordinator has read its clock before that turn.
        driver.now_ns = early_ns;
        driver.turn(0);
        driver.now_ns += 10_000_000;
        !run(driver, 0, "PING").contains("TSDB")
    };
    assert_finds(Fault::ReservedKeysExpire, || is_accepted(6));
}

#[test]
fn login_in_a_transaction_applies_to_its_later_commands_on_every_route() {
    let transaction = "MULTI; SET NEAR 1; HELLO 3 AUTH reader p; GET none; SET FAR 1; ACL WHOAMI";
    // The script makes a job. The large command makes it pause after the login, and start again.
    for extra in ["PING", "EVAL_RO return(1) 0", "EVAL_RO return(#redis.call('KEYS','*')) 0"] {
        let mut config = config(2);
        config.large.command_elements = 1;
        let driver = &mut ManualDriver::start(config, 1);
        run(driver, 0, "ACL SETUSER reader on >p ~* +@all -@write");
        let replies = run(driver, 0, &format!("{transaction}; {extra}; GET FAR; EXEC; GET FAR"));
        assert!(replies.contains(" *7 +OK %7 ") && replies.contains(" _ -NOPERM "), "{replies}");
        assert!(replies.contains(" $6 reader ") && replies.ends_with(" _ _ "), "{replies}");
    }
    let driver = &mut ManualDriver::start(config(2), 1);
    run(driver, 0, "ACL SETUSER reader on >p ~* +@all -@write; CLIENT ROLLBACK ON");
    let replies = run(driver, 0, "MULTI; AUTH reader p; SET FAR 1; EXEC; ACL WHOAMI");
    assert!(replies.contains("rolled back") && replies.ends_with("default "), "{replies}");
}

#[test]
fn subscriber_gets_its_own_message_before_its_next_command_runs() {
    for cores in [1, 2] {
        let driver = &mut ManualDriver::start(config(cores), 1);
        run(driver, 0, "HELLO 3; SUBSCRIBE c");
        let replies = run(driver, 0, "PUBLISH c own; UNSUBSCRIBE c");
        assert!(replies.starts_with(":1 >3 $7 message $1 c $3 own >3 $11 unsub"), "{replies}");
    }
}

#[test]
fn subscriber_gets_its_own_message_behind_a_backlog() {
    let (driver, filler) = (&mut ManualDriver::start(config(1), 12), "x".repeat(500_000));
    (1..11).for_each(|client| _ = run(driver, client, "SUBSCRIBE large"));
    run(driver, 0, "HELLO 3");
    for publish in ["PUBLISH c own", "MULTI; PUBLISH c own; EXEC"] {
        run(driver, 0, "SUBSCRIBE c");
        send(driver, 11, &format!("PUBLISH large {filler}"));
        let replies = run(driver, 0, &format!("{publish}; UNSUBSCRIBE c"));
        assert!(replies.contains("$3 own >3 $11 unsub"), "{replies}");
    }
}

#[test]
fn rejected_exec_discards_its_transaction() {
    let driver = &mut ManualDriver::start(config(1), 1);
    let discarded = "-EXECABORT Transaction discarded because of:";
    let arity = format!("{discarded} wrong number of arguments for 'exec' command ");
    assert_eq!(run(driver, 0, "EXEC x; MULTI; EXEC x; PING"), format!("{arity}+OK {arity}+PONG "));
    run(driver, 0, "ACL SETUSER u on nopass +@all -exec; AUTH u x");
    assert!(run(driver, 0, "EXEC").starts_with(&format!("{discarded} NOPERM ")));
}

#[test]
fn skipped_reset_has_no_reply() {
    let driver = &mut ManualDriver::start(config(1), 1);
    assert_eq!(run(driver, 0, "CLIENT REPLY SKIP; RESET; PING"), "+PONG ");
    assert_eq!(run(driver, 0, "CLIENT REPLY OFF; RESET; PING"), "+RESET +PONG ");
}

#[test]
fn a_scattered_read_sees_fields_with_one_deadline_both_or_neither() {
    let setup = "HSETEX NEAR PX 1000 FIELDS 1 f alive; HSETEX FAR PX 1000 FIELDS 1 f alive";
    assert!(sees_one_time(setup, "MULTI; HGET NEAR f; HGET FAR f; EXEC", 0));
}

#[test]
fn time_does_not_go_back_within_a_pipeline() {
    let driver = &mut ManualDriver::start(config(2), 1);
    send(driver, 0, "SET FAR v PX 9000; MULTI; PTTL FAR; OBJECT IDLETIME FAR; GET NEAR; EXEC");
    driver.turn(0);
    driver.now_ns += 2_000_000_000;
    assert!(run(driver, 0, "PING").ends_with("*3 :9000 :0 $-1 +PONG "));
}

#[test]
fn a_blocked_client_is_served_between_the_writes_of_a_pipeline() {
    for (core, queue) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let (driver, queue) = (&mut ManualDriver::start(config(2), 1), key(queue, "queue"));
        driver.node.add(core, QueuedInput::Accepted(client(1)));
        driver.node.add(core, QueuedInput::Received(client(1), encode(&["BZPOPMIN", &queue, "0"])));
        driver.settle();
        let writes = format!("SET NEAR 1; SET FAR 1; ZADD {queue} 2 a; ZADD {queue} 3 a");
        assert_eq!(run(driver, 0, &writes), "+OK +OK :1 :1 ");
    }
}

#[test]
fn pipelined_writes_share_their_messages_whatever_stands_between_them() {
    for other in ["GET NEAR", "SELECT 0", "PING", "GET", "CLIENT REPLY SKIP", "LPUSH {FAR}l v"] {
        let driver = &mut ManualDriver::start(config(2), 1);
        driver.messages.clear();
        run(driver, 0, &vec![format!("INCR NEAR; {other}; INCR FAR; {other}"); 200].join("; "));
        assert!(driver.messages[&1] < 50, "{other}: {:?}", driver.messages);
        assert!(run(driver, 0, "PING; MGET NEAR FAR").ends_with("$3 200 $3 200 "), "{other}");
    }
}

#[test]
fn resetstat_reaches_a_shard_that_is_lent() {
    for turns in 0..6 {
        let driver = &mut ManualDriver::start(config(2), 2);
        run(driver, 0, "GET NEAR; GET FAR");
        send(driver, 0, "MSETNX NEAR 1 FAR 1");
        (0..turns).for_each(|turn| _ = driver.turn(turn % 2));
        run(driver, 1, "CONFIG RESETSTAT");
        assert!(run(driver, 1, "INFO stats").contains("keyspace_misses:0 "), "{turns} turns");
    }
}

#[test]
fn a_waiting_write_does_not_run_during_a_pause() {
    for write in ["MSET NEAR 1 FAR 1", "MSETNX NEAR 1 FAR 1"] {
        let driver = &mut ManualDriver::start(config(2), 2);
        send(driver, 0, write);
        driver.turn(0);
        run(driver, 1, "CLIENT PAUSE 9000 WRITE");
        assert_eq!(run(driver, 1, "EXISTS NEAR FAR"), ":0 ", "{write}");
        run(driver, 1, "CLIENT UNPAUSE");
        assert_eq!(run(driver, 1, "EXISTS NEAR FAR"), ":2 ", "{write}");
    }
}

#[test]
fn a_waiting_write_does_not_run_after_its_right_is_revoked() {
    for write in ["MSET NEAR 1 FAR 1", "MSETNX NEAR 1 FAR 1"] {
        let driver = &mut ManualDriver::start(config(2), 2);
        run(driver, 0, "ACL SETUSER u on nopass ~* +@all; AUTH u any");
        send(driver, 1, "ACL SETUSER u -@write");
        send(driver, 0, write);
        driver.turn(0);
        driver.settle();
        assert_eq!(run(driver, 1, "EXISTS NEAR FAR"), "+OK :0 ", "{write}");
        assert!(driver.text(0).starts_with("-NOPERM"), "{write}");
    }
}

#[test]
fn reads_behind_a_write_wait_until_their_client_reads() {
    let driver = &mut ManualDriver::start(config(2), 1);
    run(driver, 0, "SETRANGE FAR 1000000 x");
    let before = driver.node.core(0).see().commands();
    driver.unread = true;
    run(driver, 0, &format!("MSET {{NEAR}}a 1 {{FAR}}a 1{}", "; MGET NEAR FAR".repeat(60)));
    assert!(driver.node.core(0).see().commands() - before < 10);
}

#[test]
fn the_error_of_a_part_is_counted_by_its_code() {
    let driver = &mut ManualDriver::start(config(2), 1);
    run(driver, 0, "SET FAR v; MULTI; LLEN FAR; INCR NEAR; EXEC");
    assert!(run(driver, 0, "INFO errorstats").contains("errorstat_WRONGTYPE:count=1"));
}

#[test]
fn scattered_commands_know_their_tracking_client() {
    let driver = &mut ManualDriver::start(config(2), 3);
    run(driver, 0, "HELLO 3; CLIENT TRACKING ON NOLOOP");
    run(driver, 1, "HELLO 3; CLIENT TRACKING ON");
    let scattered = |driver: &mut ManualDriver| {
        let info = run(driver, 2, "INFO stats");
        info.split(' ')
            .find_map(|it| it.strip_prefix("scattered_operations:")?.parse::<u64>().ok())
            .unwrap()
    };
    let before = scattered(driver);
    // Both pipelines travel in one scatter.
    send(driver, 1, "MSET {NEAR}x 1 {FAR}x 1; MGET {NEAR}b {FAR}b");
    assert_eq!(run(driver, 0, "MSET {NEAR}y 1 {FAR}y 1; MGET NEAR FAR"), "+OK *2 _ _ ");
    assert_eq!(driver.text(1), "+OK\r\n*2\r\n_\r\n_\r\n");
    // Tracked reads alone are not scattered, because that may run them twice.
    assert_eq!(run(driver, 0, "MGET {NEAR}z {FAR}z"), "*2 _ _ ");
    assert_eq!(run(driver, 0, "MSET NEAR 1 {FAR}b 1"), "+OK ");
    assert_eq!(driver.text(1).matches("invalidate").count(), 1);
    assert_eq!(scattered(driver), before + 3);
    run(driver, 2, "SET FAR 1");
    assert_eq!((driver.text(0).matches("invalidate").count(), driver.text(1)), (1, "".into()));
}

#[test]
fn a_killed_client_still_publishes_what_its_transaction_has_sent() {
    for key in ["NEAR", "FAR"] {
        let driver = &mut ManualDriver::start(config(2), 3);
        run(driver, 2, "SUBSCRIBE news");
        send(driver, 0, &format!("MULTI; INCR {key}; PUBLISH news done; EXEC"));
        driver.turn(0);
        send(driver, 1, "CLIENT KILL ID 1");
        driver.turn(0);
        assert_eq!(run(driver, 1, &format!("GET {key}")), ":1 $1 1 ");
        assert!(driver.closed.contains(&0) && driver.text(2).contains("done"), "{key}");
    }
}

#[test]
fn a_scattered_read_follows_a_backlog_of_forwarded_writes() {
    assert_finds(Fault::ScatterJumpsLine, || {
        let driver = &mut ManualDriver::start(config(2), 6);
        // More than the other core runs in one turn.
        (1..6).for_each(|client| send(driver, client, &["INCR {FAR}n"; 1000].join("; ")));
        while driver.turn(0) {}
        run(driver, 0, "SET FAR v; MGET FAR NEAR") == "+OK *2 $1 v $-1 "
    });
}

/// Asserts that a scenario succeeds, and fails with the fault.
pub(super) fn assert_finds(fault: Fault, succeeds: impl Fn() -> bool) {
    assert!(succeeds());
    plant(Some(fault));
    let is_missed = succeeds();
    plant(None);
    assert!(!is_missed, "{fault:?} is not found");
}

#[test]
fn a_transaction_without_memory_for_a_reply_is_undone() {
    let is_undone = |mark: &str, command: &str| {
        let driver =
            &mut ManualDriver::start(Config { can_spare: Some(|_| false), ..config(2) }, 1);
        let value = "x".repeat(150_000);
        run(
            driver,
            0,
            &format!("HSET {{NEAR}}h 1 {value}; SET {{NEAR}}s {value}; XADD NEAR 1 f {value}"),
        );
        run(driver, 0, "XGROUP CREATE NEAR g 0; XREADGROUP GROUP g c STREAMS NEAR >");
        assert!(run(driver, 0, &format!("MULTI; SET {mark} 1; {command}; EXEC")).contains("OOM"));
        run(driver, 0, &format!("EXISTS {mark}")) == ":0 "
    };
    let commands = [
        format!("HGETEX {{NEAR}}h FIELDS 40{}", " 1".repeat(40)),
        format!("XCLAIM NEAR g d 0{}", " 1".repeat(40)),
        ["GETEX {NEAR}s EX 99"; 40].join("; "),
        ["GET {NEAR}s"; 70].join("; "),
    ];
    assert!(commands.iter().all(|it| is_undone("FAR", it)));
    assert_finds(Fault::ExecNotUndone, || commands.iter().all(|it| is_undone("{NEAR}mark", it)));
}

#[test]
fn a_chain_of_moves_does_not_overtake_the_waiters_of_its_first_key() {
    // The bits say which core has each key and each waiter.
    let is_in_order = |bits: usize| {
        let driver = &mut ManualDriver::start(config(2), 1);
        let [a, b, c] = [0, 1, 2].map(|at| key(bits >> at & 1, &at.to_string()));
        let waits = [
            format!("BLMOVE {b} {c} LEFT RIGHT 0"),
            format!("BLMOVE {a} {b} LEFT RIGHT 0"),
            format!("BLPOP {c} {a} 0"),
        ];
        for (number, wait) in (1..).zip(waits) {
            let (core, args) = ((bits >> (2 + number) & 1) as u16, Vec::from_iter(wait.split(' ')));
            driver.node.add(core, QueuedInput::Accepted(client(number)));
            driver.node.add(core, QueuedInput::Received(client(number), encode(&args)));
            driver.settle();
        }
        run(driver, 0, &format!("RPUSH {a} x y"));
        driver.text(3).ends_with("y\r\n") && run(driver, 0, &format!("LPOP {c}")) == "$1 x "
    };
    assert_finds(Fault::ChainOvertakes, || (0..64).all(is_in_order));
}

#[test]
fn eviction_takes_the_best_candidates_of_all_cores() {
    assert_finds(Fault::EvictsLocally, || {
        let driver = &mut ManualDriver::start(config(2), 1);
        run(driver, 0, "CONFIG SET maxmemory 2mb maxmemory-policy volatile-ttl");
        let value = "x".repeat(4000);
        for (tag, count, seconds) in [("FAR", 600, 5000), ("NEAR", 200, 50_000)] {
            for n in 0..count {
                driver.now_ns += 5_000_000;
                run(driver, 0, &format!("SET {{{tag}}}{n} {value} EX {seconds}"));
            }
        }
        (0..200).filter(|n| run(driver, 0, &format!("EXISTS {{NEAR}}{n}")) == ":1 ").count() >= 190
    });
}

#[test]
fn a_pipeline_that_arrives_at_once_neither_evicts_nor_is_refused() {
    for (cores, policy) in [(1, "allkeys-lru"), (2, "allkeys-lru"), (2, "noeviction")] {
        let driver = &mut ManualDriver::start(config(cores), 2);
        run(driver, 0, &format!("CONFIG SET maxmemory 12mb maxmemory-policy {policy}"));
        let value = "x".repeat(8000);
        let writes = Vec::from_iter((0..1000).map(|it| format!("SET key:{it} {value}"))).join("; ");
        for _ in 0..2 {
            assert_eq!(run(driver, 0, &writes), "+OK ".repeat(1000), "{cores} {policy}");
            assert_eq!(run(driver, 0, "DBSIZE"), ":1000 ", "{cores} {policy}");
        }
        let replies = run(driver, 0, &writes.replacen("; SET key:500 ", "; INFO; SET key:500 ", 1));
        assert!(!replies.contains("-OOM"), "{cores} {policy}");
        assert_eq!(run(driver, 0, "DBSIZE"), ":1000 ", "{cores} {policy}");
        // The input of a blocked client does not count either.
        run(driver, 1, "BLPOP list 0");
        run(driver, 1, &writes);
        assert_eq!(run(driver, 0, "SET key:0 y; DBSIZE"), "+OK :1000 ", "{cores} {policy}");
    }
}

#[test]
fn unread_replies_evict_no_key() {
    let evicts = || {
        let driver = &mut ManualDriver::start(config(2), 13);
        run(driver, 0, "CONFIG SET maxmemory 4mb maxmemory-policy volatile-lru");
        let value = "x".repeat(1000);
        let writes =
            (0..1000).map(|it| format!("SET session:{it} {value} EX 900; RPUSH l {value}"));
        run(driver, 0, &Vec::from_iter(writes).join("; "));
        driver.unread = true;
        (1..13).for_each(|client| _ = run(driver, client, "LRANGE l 0 -1"));
        driver.unread = false;
        run(driver, 0, "SET one more; DBSIZE") != "+OK :1002 " || !driver.closed.is_empty()
    };
    assert!(!evicts() && Fault::BuffersEvict.plant_in(evicts));
}
