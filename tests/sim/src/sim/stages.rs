//! Tests write latency stages with a manual clock that does not advance within an event loop pass.

use base::config::Config;
use base::limits::MESH_WAITING_MAX;
use harness::client::encode;

use super::manual_node::{ManualDriver, config, key};

const MS: u64 = 1_000_000;

/// The reply to a command of client 1, without its lengths and types.
fn run_command(driver: &mut ManualDriver, command: &str) -> String {
    driver.send(1, encode(&command.split(' ').collect::<Vec<_>>()));
    driver.settle();
    let text = driver.text(1);
    let lines = text.lines().filter(|line| !line.starts_with(['*', '$']));
    lines.map(|line| line.trim_start_matches(':')).collect::<Vec<_>>().join(" ")
}

/// The stage times of a SLOWLOG STAGES entry.
fn stages_ms(entry: &str) -> [u64; 5] {
    ["queue", "run", "log", "quorum", "send"].map(|stage| {
        let (_, rest) = entry.split_once(&format!("{stage}_usec ")).expect("it has the stage");
        rest.split(' ').next().unwrap().parse::<u64>().unwrap() / 1_000
    })
}

fn start() -> ManualDriver {
    ManualDriver::start(Config { latency_threshold_ms: 10, ..config(2) }, 2)
}

#[test]
fn a_write_is_timed_in_the_queue_and_in_the_log_of_either_core() {
    for core in 0..2 {
        let (mut driver, key) = (start(), key(core, "k"));
        assert_eq!(run_command(&mut driver, &format!("SET {key} quick")), "+OK");
        driver.node.mesh_waiting = MESH_WAITING_MAX + 1;
        driver.send(0, [encode(&["APPEND", &key, "v"]), encode(&["DEL", &key])].concat());
        driver.turn(0);
        // A command for the other core waits in the ring instead.
        driver.node.mesh_waiting = 0;
        (0..core).for_each(|_| _ = driver.turn(0));
        driver.now_ns += 30 * MS;
        driver.turn(core as u16);
        driver.now_ns += 70 * MS;
        driver.settle();
        let entries = run_command(&mut driver, "SLOWLOG STAGES -1");
        let prefix = format!("command append key {key} outcome released ");
        assert!(
            entries.starts_with(&prefix) && entries.matches("outcome").count() == 1,
            "{entries}"
        );
        assert!(entries.contains(&format!(" core {core} writes 2 ")), "{entries}");
        assert_eq!(stages_ms(&entries), [30, 0, 70, 0, 0]);
        assert!(run_command(&mut driver, "LATENCY HISTORY stage-queue").ends_with(" 30"));
        assert!(run_command(&mut driver, "LATENCY HISTORY stage-log").ends_with(" 70"));
        assert!(run_command(&mut driver, "INFO stages").contains("stage_batches:2 "));
        assert_eq!(run_command(&mut driver, "SLOWLOG LEN"), "0");
        assert_eq!(run_command(&mut driver, "SLOWLOG RESET"), "+OK");
        assert_eq!(run_command(&mut driver, "SLOWLOG STAGES"), "");
    }
}

#[test]
fn a_transaction_waits_at_the_quorum_for_the_log_of_another_core() {
    let mut driver = start();
    driver.send(0, encode(&["MSET", &key(0, "k"), "v", &key(1, "k"), "v"]));
    for _ in 0..10 {
        let core_0_operations: Vec<_> =
            driver.disk.extract_if(.., |(core, _)| *core == 0).collect();
        for (core, operation) in core_0_operations {
            driver.node.finish_disk(core, operation);
        }
        (0..2).for_each(|core| _ = driver.turn(core));
    }
    driver.now_ns += 50 * MS;
    driver.send(1, encode(&["INFO", "stages"]));
    for core in [0, 1, 0] {
        _ = driver.turn(core);
    }
    let info = driver.text(1);
    assert!(info.contains("stage_log_wait_ms:50\r\nstage_quorum_wait_ms:50\r\n"), "{info}");
    driver.settle();
    let entries = run_command(&mut driver, "SLOWLOG STAGES");
    let entry_of = |core: u16| {
        let mut entries = entries.split("command ");
        entries.find(|entry| entry.contains(&format!(" core {core} "))).expect("each has one")
    };
    assert!(entry_of(0).starts_with("mset "), "{entries}");
    assert_eq!(
        (stages_ms(entry_of(0)), stages_ms(entry_of(1))),
        ([0, 0, 0, 50, 0], [0, 0, 50, 0, 0])
    );
}
