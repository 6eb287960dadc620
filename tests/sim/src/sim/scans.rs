//! Tests that one SCAN call crosses shards, and replies only once all data that it read is released
//! (durable and decided).

use base::config::{Config, DebugAccess};
use engine::slot::{shard_of_slot, slot_of};
use harness::client::encode;

use super::manual_node::{ManualDriver, TURNS_MAX, config};

const SHARDS: usize = 4;

fn start_with_four_shards(cores: usize) -> ManualDriver {
    ManualDriver::start(
        Config { shards: Some(SHARDS), enable_debug: DebugAccess::Yes, ..config(cores) },
        2,
    )
}

fn key_of(shard: usize) -> String {
    let mut names = (0..).map(|number| format!("scanned:{number}"));
    let is_in_shard = |name: &String| shard_of_slot(slot_of(name.as_bytes()), SHARDS) == shard;
    names.find(is_in_shard).expect("every shard has keys")
}

/// Runs until idle without completing disk operations.
fn turn_all(driver: &mut ManualDriver, cores: u16) {
    for _ in 0..TURNS_MAX {
        let turned = (0..cores).map(|core| driver.turn(core));
        if !turned.fold(false, |any, turned| any | turned) {
            return;
        }
    }
    panic!("it does not come to an end");
}

#[test]
fn what_a_scan_saw_in_a_further_shard_waits_for_its_release() {
    // The first shards of the only core and of another one, and the last ones of each.
    for (cores, first, last) in [(1, 0, 3), (2, 0, 1), (2, 2, 3)] {
        let mut driver = start_with_four_shards(cores);
        let name = key_of(last);
        driver.send(0, encode(&["SET", &name, "1"]));
        turn_all(&mut driver, cores as u16);
        assert!(!driver.disk.is_empty(), "its write is under way");
        driver.send(1, encode(&["SCAN", &first.to_string(), "COUNT", "1000"]));
        turn_all(&mut driver, cores as u16);
        assert_eq!(driver.text(1), "", "cores {cores}, shards {first} to {last}");
        driver.settle();
        assert_eq!(driver.text(0), "+OK\r\n");
        let reply = driver.text(1);
        assert!(reply.contains(&name), "cores {cores}, shards {first} to {last}: {reply}");
    }
}

#[test]
fn a_key_that_a_scan_found_over_is_deleted_in_the_log_too() {
    for (cores, first, last) in [(1, 0, 3), (2, 2, 3)] {
        let mut driver = start_with_four_shards(cores);
        let name = key_of(last);
        // Lazy expiry only.
        driver.send(0, encode(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]));
        driver.send(0, encode(&["SET", &name, "1", "PX", "5"]));
        driver.settle();
        assert_eq!(driver.text(0), "+OK\r\n+OK\r\n");
        driver.now_ns += 20_000_000;
        driver.operations = 0;
        driver.send(1, encode(&["SCAN", &first.to_string(), "COUNT", "1000"]));
        driver.settle();
        assert!(driver.operations > 0, "cores {cores}: the log hears of it");
        assert!(!driver.text(1).contains(&name));
    }
}
