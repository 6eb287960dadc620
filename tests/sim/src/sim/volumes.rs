//! Tests one node on a finite disk that fills up, is freed, or is small for the workload. Each
//! safeguard involved is also disabled once, to show that the test then fails.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use base::config::Config;
use engine::rng::Rng;
use faults::Fault;
use harness::client::encode;

use super::manual_node::{ManualDriver, TURNS_MAX, config};
use crate::planted::assert_detects;

/// The faults that need a finite disk.
const OF_VOLUMES: [Fault; 3] =
    [Fault::ZerosAwaitWrites, Fault::UnwrittenForgotten, Fault::VolumeIgnored];

const ENOSPC: i32 = 28;
const MIB: u64 = 1 << 20;
const SECOND_NS: u64 = 1_000_000_000;

/// A node on a finite disk shared with other programs.
struct SmallDiskNode {
    driver: ManualDriver,
    size_bytes: u64,
    others_bytes: u64,
    /// The file system is copy-on-write.
    is_copy_on_write: bool,
    /// Completed operations, and the count at which other programs fill the disk.
    completed: u64,
    fills_at: u64,
    rng: Rng,
}

fn small_config(log_segment_bytes: u64) -> Config {
    Config {
        log_segment_bytes,
        checkpoint_log_bytes: 64 * MIB,
        checkpoint_bytes_per_second: 0,
        ..config(1)
    }
}

impl SmallDiskNode {
    fn start(size_bytes: u64, is_cow: bool) -> SmallDiskNode {
        SmallDiskNode::start_with(small_config(MIB), size_bytes, is_cow)
    }

    fn start_with(config: Config, size_bytes: u64, is_cow: bool) -> SmallDiskNode {
        let driver = ManualDriver::start(config, 1);
        let others_bytes = 0;
        let completed = 0;
        let fills_at = u64::MAX;
        let rng = Rng::new(1);
        let node = SmallDiskNode {
            driver,
            size_bytes,
            others_bytes,
            is_copy_on_write: is_cow,
            completed,
            fills_at,
            rng,
        };
        node.available_bytes();
        node
    }

    fn available_bytes(&self) -> u64 {
        let free_bytes = self.size_bytes.saturating_sub(self.driver.node.disk.used_bytes());
        let free_bytes = free_bytes.saturating_sub(self.others_bytes);
        self.driver.node.disk.available.store(free_bytes, Ordering::Relaxed);
        free_bytes
    }

    /// Other programs take all free space except `spare_bytes`.
    fn fill_by_others(&mut self, spare_bytes: u64) {
        self.free();
        self.others_bytes = self.available_bytes().saturating_sub(spare_bytes);
        self.available_bytes();
    }

    /// Other programs free their space.
    fn free(&mut self) {
        self.others_bytes = 0;
        self.available_bytes();
    }

    fn complete_operation(&mut self, core: u16, operation: u64) {
        self.completed += 1;
        if self.completed == self.fills_at {
            self.fill_by_others(0);
        }
        let needed = self.driver.node.disk.needed_bytes(core, operation, self.is_copy_on_write);
        match needed > self.available_bytes() {
            true => self.driver.node.fail_disk(core, operation, ENOSPC, &mut self.rng),
            false => self.driver.node.finish_disk(core, operation),
        }
        self.available_bytes();
    }

    /// Runs until idle.
    fn settle(&mut self) {
        for _ in 0..TURNS_MAX {
            let in_flight = std::mem::take(&mut self.driver.disk);
            let disk = &self.driver.node.disk;
            let (paced, ready): (Vec<_>, Vec<_>) =
                in_flight.into_iter().partition(|at| disk.awaits_writes(at.0, at.1));
            let mut did_work = !ready.is_empty();
            for (core, operation) in ready {
                self.complete_operation(core, operation);
            }
            self.driver.disk.extend(paced);
            did_work |= self.driver.turn(0);
            if !did_work {
                return;
            }
        }
        panic!("it does not come to an end");
    }

    /// Returns a command's reply, allowing time for background work.
    fn run(&mut self, args: &[&str]) -> String {
        self.driver.send(0, encode(args));
        self.settle();
        self.pass_time();
        self.driver.text(0)
    }

    /// Failed allocations are retried once a second.
    fn pass_time(&mut self) {
        for _ in 0..20 {
            self.driver.now_ns += SECOND_NS / 10;
            self.settle();
        }
    }

    fn set(&mut self, key: u64) -> bool {
        self.try_set(key, 0).expect("an answer")
    }

    /// Whether the SET was accepted; `None` without a reply.
    fn try_set(&mut self, key: u64, version: u64) -> Option<bool> {
        // Random bytes resist checkpoint compression.
        let rest = (0..10_000).map(|_| char::from(b'0' + self.rng.below(64) as u8));
        let value = format!("{version:08}{}", rest.collect::<String>());
        self.driver.send(0, encode(&["SET", &format!("key:{key}"), &value]));
        self.await_reply()
    }

    /// A write may wait for a checkpoint to make room, and not for long.
    fn await_reply(&mut self) -> Option<bool> {
        self.settle();
        let mut text = self.driver.text(0);
        for _ in 0..20 {
            if !text.is_empty() {
                break;
            }
            self.driver.now_ns += SECOND_NS / 10;
            self.settle();
            text = self.driver.text(0);
        }
        assert!(["", "+OK\r\n"].contains(&&*text) || text.starts_with("-MISCONF "), "{text:?}");
        (!text.is_empty()).then_some(text == "+OK\r\n")
    }

    /// Writes new keys until five in a row are refused. Returns the number accepted.
    fn fill(&mut self) -> u64 {
        self.write_until_refused(u64::MAX)
    }

    /// Like `fill`, cycling over `keys` keys.
    fn write_until_refused(&mut self, keys: u64) -> u64 {
        let (mut accepted, mut refused) = (0, 0);
        while refused < 5 {
            let is_accepted = self.set(accepted % keys);
            accepted += u64::from(is_accepted);
            refused = if is_accepted { 0 } else { refused + 1 };
            assert!(accepted * 10_000 < self.size_bytes, "the disk does not fill up");
        }
        accepted
    }
}

fn check(holds: bool, violation: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation.into()) }
}

/// 1 MB of data, written over and over.
fn little_data_is_served_for_ever() -> Result<(), String> {
    let mut node = SmallDiskNode::start(16 * MIB, false);
    let mut rng = Rng::new(7);
    for n in 0..10_000 {
        check(node.set(rng.below(100)), &format!("write {n} is refused"))?;
    }
    Ok(())
}

/// Other programs leave no room for a segment, then free all their space or just enough.
fn service_returns_with_space() -> Result<(), String> {
    for (spare_bytes, later_bytes) in [(0, 60 * MIB), (MIB, 60 * MIB), (MIB, 6 * MIB)] {
        // The last quarter of a segment is more than what is written at once.
        let mut node = SmallDiskNode::start_with(small_config(4 * MIB), 64 * MIB, false);
        (0..20).for_each(|key| assert!(node.set(key)));
        node.fill_by_others(spare_bytes);
        node.write_until_refused(20);
        node.fill_by_others(later_bytes);
        node.pass_time();
        check(node.set(0), &format!("{spare_bytes} bytes, then {later_bytes}: no service"))?;
    }
    Ok(())
}

/// Data fills the disk; deleting keys restores service.
fn deletions_make_room() -> Result<(), String> {
    let mut node = SmallDiskNode::start(16 * MIB, false);
    let accepted = node.fill();
    check(accepted * 10_000 > 4 * MIB, &format!("refused after {accepted} keys"))?;
    for key in 0..accepted / 2 {
        let reply = node.run(&["DEL", &format!("key:{key}")]);
        check(reply == ":1\r\n", &format!("DEL {key}: {reply}"))?;
    }
    check(node.set(0), "no service after half of it was deleted")?;
    node.fill();
    check(node.run(&["FLUSHALL"]) == "+OK\r\n", "FLUSHALL")?;
    check(node.set(0), "no service after all was deleted")
}

/// Writes acknowledged before, during and after ENOSPC on log writes all survive.
fn failed_writes_are_retried() -> Result<(), String> {
    let mut node = SmallDiskNode::start(64 * MIB, true);
    (0..50).for_each(|key| assert!(node.set(key)));
    node.fill_by_others(0);
    // The first write stays in flight; the rest are refused.
    let during: Vec<String> = (50..60).map(|n| node.run(&["SET", &n.to_string(), "1"])).collect();
    check(!during.concat().contains('+'), &format!("{during:?}"))?;
    node.free();
    let during = node.run(&["PING"]);
    check(node.run(&["SET", "after", "1"]) == "+OK\r\n", "no service")?;
    let answered = node.run(&["DBSIZE"]);
    let mut restarted = ManualDriver::start_from(small_config(MIB), node.driver.node.disk, 1);
    restarted.send(0, encode(&["DBSIZE"]));
    restarted.settle();
    let found = restarted.text(0);
    check(found == answered, &format!("{found:?} instead of {answered:?}; {during}"))
}

/// The disk fills up at one operation, and is freed once three writes were refused or one is not
/// answered. Returns whether there was that operation.
fn survive_full_disk(is_cow: bool, fills_at: u64) -> Result<bool, String> {
    let mut node = SmallDiskNode { fills_at, ..SmallDiskNode::start(8 * MIB, is_cow) };
    let (mut accepted, mut refused) = (BTreeMap::new(), 0);
    for version in 1..=150 {
        let key = version % 40;
        let answer = node.try_set(key, version);
        refused += u64::from(answer == Some(false));
        if answer.is_none() || refused == 3 {
            node.free();
            node.pass_time();
        }
        let answer = answer.or_else(|| node.await_reply()).ok_or("a write is never answered")?;
        check(answer || refused <= 3, "writes are refused although there is space")?;
        if answer {
            accepted.insert(key, version);
        }
    }
    let was_reached = node.completed >= fills_at;
    node.fills_at = u64::MAX;
    node.free();
    node.pass_time();
    check(node.run(&["SET", "after", "1"]) == "+OK\r\n", "no service")?;
    let mut restarted = ManualDriver::start_from(small_config(MIB), node.driver.node.disk, 1);
    for (key, version) in accepted {
        restarted.send(0, encode(&["GETRANGE", &format!("key:{key}"), "0", "7"]));
        restarted.settle();
        let found = restarted.text(0);
        check(found == format!("$8\r\n{version:08}\r\n"), &format!("{version}: {found:?}"))?;
    }
    Ok(was_reached)
}

#[test]
#[ignore = "a long search"]
fn a_disk_that_fills_up_at_any_operation_is_lived_through() {
    for is_cow in [false, true] {
        let mut count = 0;
        for fills_at in 1.. {
            match survive_full_disk(is_cow, fills_at) {
                Ok(true) => count += 1,
                Ok(false) => break,
                Err(error) => panic!("copies: {is_cow}, full at operation {fills_at}: {error}"),
            }
        }
        assert!(count > 150, "each write is one: {count}");
    }
}

const SCENARIOS: [fn() -> Result<(), String>; 4] = [
    little_data_is_served_for_ever,
    service_returns_with_space,
    deletions_make_room,
    failed_writes_are_retried,
];

#[test]
fn a_node_lives_with_its_volume() {
    for (number, scenario) in SCENARIOS.iter().enumerate() {
        if let Err(error) = scenario() {
            panic!("life {number}: {error}");
        }
    }
}

#[test]
#[ignore = "a long search"]
fn faults_of_volumes_are_found() {
    for fault in OF_VOLUMES {
        let expected = match fault {
            Fault::ZerosAwaitWrites => "no service|panic: an answer",
            Fault::UnwrittenForgotten => "+OK",
            _ => "is refused|no service",
        };
        assert_detects(fault, expected, || SCENARIOS.iter().try_for_each(|scenario| scenario()));
    }
}
