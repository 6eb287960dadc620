//! Tests one node on a finite disk that fills up, is freed, or is small for the workload. Each
//! safeguard involved is also disabled once, to show that the test then fails.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::sync::atomic::Ordering;

use engine::rng::Rng;
use harness::client::encode;
use replication::fault::{Fault, plant};
use server::config::Config;

use super::hand::{Hand, TURNS_MAX, config};

const ENOSPC: i32 = 28;
const MIB: u64 = 1 << 20;
const SECOND_NS: u64 = 1_000_000_000;

/// A node on a finite disk shared with other programs.
struct Small {
    hand: Hand,
    size_bytes: u64,
    others_bytes: u64,
    /// The file system is copy-on-write.
    copies: bool,
    /// Completed operations, and the count at which other programs fill the disk.
    ended: u64,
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

impl Small {
    fn start(size_bytes: u64, copies: bool) -> Small {
        Small::start_with(small_config(MIB), size_bytes, copies)
    }

    fn start_with(config: Config, size_bytes: u64, copies: bool) -> Small {
        let hand = Hand::start(config, 1);
        let (others_bytes, ended, fills_at, rng) = (0, 0, u64::MAX, Rng::new(1));
        let small = Small { hand, size_bytes, others_bytes, copies, ended, fills_at, rng };
        small.available_bytes();
        small
    }

    fn available_bytes(&self) -> u64 {
        let left = self.size_bytes.saturating_sub(self.hand.node.disk.used_bytes());
        let left = left.saturating_sub(self.others_bytes);
        self.hand.node.disk.available.store(left, Ordering::Relaxed);
        left
    }

    /// Other programs take all free space except `but_bytes`.
    fn fill_by_others(&mut self, but_bytes: u64) {
        self.free();
        self.others_bytes = self.available_bytes().saturating_sub(but_bytes);
        self.available_bytes();
    }

    /// Other programs free their space.
    fn free(&mut self) {
        self.others_bytes = 0;
        self.available_bytes();
    }

    fn end(&mut self, core: u16, operation: u64) {
        self.ended += 1;
        if self.ended == self.fills_at {
            self.fill_by_others(0);
        }
        let needed = self.hand.node.disk.needed_bytes(core, operation, self.copies);
        match needed > self.available_bytes() {
            true => self.hand.node.fail_disk(core, operation, ENOSPC, &mut self.rng),
            false => self.hand.node.finish_disk(core, operation),
        }
        self.available_bytes();
    }

    /// Runs until idle.
    fn settle(&mut self) {
        for _ in 0..TURNS_MAX {
            let under_way = std::mem::take(&mut self.hand.disk);
            let disk = &self.hand.node.disk;
            let (paced, ends): (Vec<_>, Vec<_>) =
                under_way.into_iter().partition(|at| disk.awaits_writes(at.0, at.1));
            let mut any = !ends.is_empty();
            ends.into_iter().for_each(|(core, operation)| self.end(core, operation));
            self.hand.disk.extend(paced);
            any |= self.hand.turn(0);
            if !any {
                return;
            }
        }
        panic!("it does not come to an end");
    }

    /// Returns a command's reply, allowing time for background work.
    fn run(&mut self, words: &[&str]) -> String {
        self.hand.send(0, encode(words));
        self.settle();
        self.pass_time();
        self.hand.text(0)
    }

    /// Failed allocations are retried once a second.
    fn pass_time(&mut self) {
        for _ in 0..20 {
            self.hand.now_ns += SECOND_NS / 10;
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
        self.hand.send(0, encode(&["SET", &format!("key:{key}"), &value]));
        self.answer()
    }

    /// A write may wait for a checkpoint to make room, and not for long.
    fn answer(&mut self) -> Option<bool> {
        self.settle();
        let mut text = self.hand.text(0);
        for _ in 0..20 {
            if !text.is_empty() {
                break;
            }
            self.hand.now_ns += SECOND_NS / 10;
            self.settle();
            text = self.hand.text(0);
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
        let (mut taken, mut refused) = (0, 0);
        while refused < 5 {
            let is_taken = self.set(taken % keys);
            taken += u64::from(is_taken);
            refused = if is_taken { 0 } else { refused + 1 };
            assert!(taken * 10_000 < self.size_bytes, "the disk does not fill up");
        }
        taken
    }
}

fn check(holds: bool, what: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(what.into()) }
}

/// 1 MB of data, written over and over.
fn little_data_is_served_for_ever() -> Result<(), String> {
    let mut small = Small::start(16 * MIB, false);
    let mut rng = Rng::new(7);
    for n in 0..10_000 {
        check(small.set(rng.below(100)), &format!("write {n} is refused"))?;
    }
    Ok(())
}

/// Other programs leave no room for a segment, then free all their space or just enough.
fn service_returns_with_space() -> Result<(), String> {
    for (but_bytes, then_bytes) in [(0, 60 * MIB), (MIB, 60 * MIB), (MIB, 6 * MIB)] {
        // The last quarter of a segment is more than what is written at once.
        let mut small = Small::start_with(small_config(4 * MIB), 64 * MIB, false);
        (0..20).for_each(|key| assert!(small.set(key)));
        small.fill_by_others(but_bytes);
        small.write_until_refused(20);
        small.fill_by_others(then_bytes);
        small.pass_time();
        check(small.set(0), &format!("{but_bytes} bytes, then {then_bytes}: no service"))?;
    }
    Ok(())
}

/// Data fills the disk; deleting keys restores service.
fn deletions_make_room() -> Result<(), String> {
    let mut small = Small::start(16 * MIB, false);
    let taken = small.fill();
    check(taken * 10_000 > 4 * MIB, &format!("refused after {taken} keys"))?;
    for key in 0..taken / 2 {
        let reply = small.run(&["DEL", &format!("key:{key}")]);
        check(reply == ":1\r\n", &format!("DEL {key}: {reply}"))?;
    }
    check(small.set(0), "no service after half of it was deleted")?;
    small.fill();
    check(small.run(&["FLUSHALL"]) == "+OK\r\n", "FLUSHALL")?;
    check(small.set(0), "no service after all was deleted")
}

/// Writes acknowledged before, during and after ENOSPC on log writes all survive.
fn writes_are_done_again() -> Result<(), String> {
    let mut small = Small::start(64 * MIB, true);
    (0..50).for_each(|key| assert!(small.set(key)));
    small.fill_by_others(0);
    // The first write stays in flight; the rest are refused.
    let during: Vec<String> = (50..60).map(|n| small.run(&["SET", &n.to_string(), "1"])).collect();
    check(!during.concat().contains('+'), &format!("{during:?}"))?;
    small.free();
    let during = small.run(&["PING"]);
    check(small.run(&["SET", "after", "1"]) == "+OK\r\n", "no service")?;
    let answered = small.run(&["DBSIZE"]);
    let mut again = Hand::start_from(small_config(MIB), small.hand.node.disk, 1);
    again.send(0, encode(&["DBSIZE"]));
    again.settle();
    let found = again.text(0);
    check(found == answered, &format!("{found:?} instead of {answered:?}; {during}"))
}

/// The disk fills up at one operation, and is freed once three writes were refused or one is not
/// answered. Returns whether there was that operation.
fn live_through_lack(copies: bool, fills_at: u64) -> Result<bool, String> {
    let mut small = Small { fills_at, ..Small::start(8 * MIB, copies) };
    let (mut taken, mut refused) = (BTreeMap::new(), 0);
    for version in 1..=150 {
        let key = version % 40;
        let answer = small.try_set(key, version);
        refused += u64::from(answer == Some(false));
        if answer.is_none() || refused == 3 {
            small.free();
            small.pass_time();
        }
        let answer = answer.or_else(|| small.answer()).ok_or("a write is never answered")?;
        check(answer || refused <= 3, "writes are refused although there is space")?;
        if answer {
            taken.insert(key, version);
        }
    }
    let came = small.ended >= fills_at;
    small.fills_at = u64::MAX;
    small.free();
    small.pass_time();
    check(small.run(&["SET", "after", "1"]) == "+OK\r\n", "no service")?;
    let mut again = Hand::start_from(small_config(MIB), small.hand.node.disk, 1);
    for (key, version) in taken {
        again.send(0, encode(&["GETRANGE", &format!("key:{key}"), "0", "7"]));
        again.settle();
        let found = again.text(0);
        check(found == format!("$8\r\n{version:08}\r\n"), &format!("{version}: {found:?}"))?;
    }
    Ok(came)
}

#[test]
#[ignore = "a long search"]
fn a_disk_that_fills_up_at_any_operation_is_lived_through() {
    for copies in [false, true] {
        let mut count = 0;
        for fills_at in 1.. {
            match live_through_lack(copies, fills_at) {
                Ok(true) => count += 1,
                Ok(false) => break,
                Err(why) => panic!("copies: {copies}, full at operation {fills_at}: {why}"),
            }
        }
        assert!(count > 150, "each write is one: {count}");
    }
}

const LIVES: [fn() -> Result<(), String>; 4] = [
    little_data_is_served_for_ever,
    service_returns_with_space,
    deletions_make_room,
    writes_are_done_again,
];

#[test]
fn a_node_lives_with_its_volume() {
    for (number, live) in LIVES.iter().enumerate() {
        if let Err(why) = live() {
            panic!("life {number}: {why}");
        }
    }
}

#[test]
#[ignore = "a long search"]
fn faults_of_volumes_are_found() {
    for fault in Fault::OF_VOLUMES {
        plant(Some(fault));
        let found = LIVES.iter().any(|live| !matches!(catch_unwind(live), Ok(Ok(()))));
        plant(None);
        assert!(found, "{fault:?}");
    }
}
