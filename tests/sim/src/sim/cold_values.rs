//! Tests commands on cold values while the disk is slow, damaged or full (ADR 96).

use base::config::Config;
use engine::tier::Mode;
use faults::Fault;

use super::manual_node::{ManualDriver, config};
use super::routes::{assert_finds, run, send};

fn tiered(mode: Mode) -> Config {
    let mut config = config(2);
    config.tiering.mode = mode;
    config
}

/// NEAR and FAR are cold, and `{NEAR}hot` and `{FAR}hot` too small for that.
fn start() -> ManualDriver {
    let mut driver = ManualDriver::start(tiered(Mode::Always), 2);
    run(&mut driver, 0, "SETRANGE NEAR 999 n; SETRANGE FAR 999 f; MSET {NEAR}hot 1 {FAR}hot 2");
    assert_eq!(figure(&mut driver, "tiered_entries"), 2);
    driver
}

pub(super) fn figure(driver: &mut ManualDriver, name: &str) -> u64 {
    let info = run(driver, 1, "INFO everything");
    info.split(' ').find_map(|it| it.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).unwrap()
}

/// Sends commands, and takes the disk operations that they start.
fn stall(driver: &mut ManualDriver, client: u32, commands: &str) -> Vec<(u16, u64)> {
    send(driver, client, commands);
    (0..40).for_each(|turn| _ = driver.turn(turn % 2));
    std::mem::take(&mut driver.disk)
}

pub(super) fn pass_seconds(driver: &mut ManualDriver, seconds: u64) {
    for _ in 0..10 * seconds {
        driver.now_ns += 100_000_000;
        driver.settle();
    }
}

const COMMANDS: [&str; 9] = [
    "GET NEAR",
    "GET FAR",
    "APPEND NEAR x",
    "APPEND FAR x",
    "MGET NEAR FAR",
    "RENAME FAR NEAR",
    "MULTI; INCR {NEAR}n; STRLEN NEAR; APPEND FAR x; EXEC",
    "MULTI; APPEND FAR x; EXEC",
    "EVAL return(redis.call('STRLEN',KEYS[1])) 1 FAR",
];

#[test]
fn hot_keys_are_served_while_a_read_hangs() {
    for commands in COMMANDS {
        let driver = &mut start();
        let reads = stall(driver, 0, &format!("{commands}; PING"));
        let hot = "INCR {NEAR}hot; INCR {FAR}hot; EXISTS NEAR FAR";
        assert_eq!(run(driver, 1, hot), ":2 :3 :2 ", "{commands}");
        assert!(!driver.text(0).contains("PONG"), "{commands}");
        driver.disk = reads;
        let replies = run(driver, 0, "PING");
        assert!(
            replies.ends_with("+PONG +PONG ") && !replies.contains('-'),
            "{commands}: {replies}"
        );
    }
}

#[test]
fn one_read_serves_all_who_wait_and_most_key_commands_need_none() {
    let driver = &mut start();
    run(driver, 0, "TYPE FAR; EXPIRE FAR 99; TTL FAR; SCAN 0 TYPE string; SET NEAR 1; SAVE");
    pass_seconds(driver, 1);
    driver.text(0);
    driver.disk = [stall(driver, 0, "STRLEN FAR"), stall(driver, 1, "STRLEN FAR")].concat();
    driver.settle();
    assert_eq!([driver.text(0), driver.text(1)], [":1000\r\n"; 2]);
    assert_eq!(figure(driver, "tiered_reads"), 1);
}

#[test]
fn a_late_read_does_not_bring_back_an_old_value() {
    for (change, len) in [
        ("DEL KEY", 0),
        ("SET KEY new", 3),
        ("FLUSHALL", 0),
        ("SWAPDB 0 1", 0),
        ("DEL KEY; SETRANGE KEY 499 x", 500),
    ] {
        for key in ["NEAR", "FAR"] {
            let driver = &mut start();
            let reads = stall(driver, 0, &format!("GET {key}"));
            run(driver, 1, &change.replace("KEY", key));
            driver.disk = reads;
            assert!(
                run(driver, 0, &format!("STRLEN {key}")).ends_with(&format!(" :{len} ")),
                "{change}"
            );
        }
    }
}

#[test]
fn a_cold_read_waits_until_its_value_is_in_the_log() {
    assert_finds(Fault::ColdReadUnfenced, || {
        let driver = &mut start();
        driver.disk = stall(driver, 0, "SETRANGE {FAR}new 999 x");
        driver.disk.retain(|&(core, operation)| !driver.node.disk.is_log_write(core, operation));
        driver.settle();
        run(driver, 1, "STRLEN {FAR}new").is_empty()
    });
}

#[test]
fn an_unreadable_value_gives_an_error_and_changes_nothing() {
    for commands in COMMANDS.into_iter().chain(["EVAL return(redis.call('GET','FAR')) 0"]) {
        let driver = &mut start();
        let digest = run(driver, 1, "DEBUG DIGEST");
        let flip = |driver: &ManualDriver| {
            driver.node.disk.values.state().files.values_mut().for_each(|file| file[9] ^= 1)
        };
        flip(driver);
        for _ in 0..2 {
            let replies = run(driver, 0, commands);
            assert!(replies.contains("IOERR") && !replies.contains("$-1"), "{commands}: {replies}");
        }
        flip(driver);
        pass_seconds(driver, 2);
        assert_eq!(run(driver, 1, "DEBUG DIGEST"), digest, "{commands}");
        assert_eq!(figure(driver, "tiered_unreadable_entries"), 0, "{commands}");
    }
}

#[test]
fn a_full_disk_refuses_writes_and_evicts_nothing() {
    let driver = &mut ManualDriver::start(tiered(Mode::Yes), 2);
    run(driver, 0, "CONFIG SET maxmemory 4mb maxmemory-policy allkeys-lru");
    let fill = |driver: &mut ManualDriver, name: &str| {
        let mut is_stored =
            |n: &u32| run(driver, 0, &format!("SETRANGE {name}{n} 49999 x")) == ":50000 ";
        (0..200).take_while(|n| is_stored(n)).count()
    };
    assert_eq!(fill(driver, "a"), 200);
    driver.node.disk.values.state().is_full = true;
    let stored = fill(driver, "b");
    assert!(run(driver, 0, "SETRANGE c0 49999 x").starts_with("-OOM"));
    assert_eq!(run(driver, 0, "STRLEN a0; STRLEN a1"), ":50000 :50000 ");
    driver.node.disk.values.state().is_full = false;
    pass_seconds(driver, 2);
    assert_eq!(fill(driver, "c"), 200);
    assert_eq!(run(driver, 0, "DBSIZE"), format!(":{} ", 400 + stored));
}

#[test]
fn value_files_stay_while_a_checkpoint_needs_them() {
    assert_finds(Fault::ValueFilesRemovedEarly, || {
        let driver = &mut start();
        run(driver, 0, "SAVE");
        pass_seconds(driver, 1);
        run(driver, 0, "CONFIG SET tiering no");
        for turn in 0..400 {
            // No further checkpoint ends.
            driver
                .disk
                .retain(|&(core, operation)| !driver.node.disk.is_checkpoint(core, operation));
            driver
                .disk
                .drain(..)
                .for_each(|(core, operation)| driver.node.finish_disk(core, operation));
            driver.now_ns += 20_000_000;
            driver.turn(turn % 2);
        }
        driver.node.disk.values.state().files.len() == 2
    });
    let driver = &mut start();
    run(driver, 0, "SAVE");
    pass_seconds(driver, 1);
    run(driver, 0, "CONFIG SET tiering no");
    pass_seconds(driver, 8);
    assert!(driver.node.disk.values.state().files.is_empty());
}

#[test]
fn a_blocked_move_keeps_its_destination_in_memory_and_so_its_turn() {
    for (source, destination) in [("NEAR", "NEAR"), ("NEAR", "FAR"), ("FAR", "NEAR")] {
        let (driver, source) = (&mut start(), format!("{{{source}}}from"));
        run(driver, 0, &format!("RPUSH {{{destination}}}to {}", "x".repeat(999)));
        run(driver, 0, &format!("BLMOVE {source} {{{destination}}}to LEFT LEFT 0"));
        pass_seconds(driver, 1);
        assert_eq!(run(driver, 1, &format!("RPUSH {source} job; LPOP {source}")), ":1 $-1 ");
        pass_seconds(driver, 8);
        assert_eq!(figure(driver, "tiered_entries"), 3);
    }
}

#[test]
fn a_truncated_file_is_noticed_at_the_start() {
    let driver = &mut start();
    run(driver, 0, "SAVE");
    pass_seconds(driver, 1);
    // A short file counts as missing, so the log supplies its values. An empty one gives them up.
    for (len, unreadable, reply) in [(9, 0, ":1000 :1000 "), (0, 2, "-IOERR")] {
        let disk = driver.node.disk.durable();
        disk.values.state().files.values_mut().for_each(|file| file.truncate(len));
        let driver = &mut ManualDriver::start_from(tiered(Mode::Yes), disk, 2);
        pass_seconds(driver, 1);
        assert_eq!(figure(driver, "tiered_unreadable_entries"), unreadable);
        assert!(run(driver, 0, "STRLEN NEAR; STRLEN FAR").starts_with(reply));
    }
}
