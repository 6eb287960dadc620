//! Tests the limits of the log and of checkpoints, as `bounds` does for a core.

use std::cell::Cell;

use engine::rng::Rng;
use engine::settings::EntryLimits;
use harness::client::encode;
use replication::checkpoint::FileOperation;
use server::config::Config;
use server::limits::{
    CHECKPOINT_AT_STOP_BYTES_MIN, CHECKPOINT_LOG_BYTES, CHECKPOINT_RETRY_NS,
    LOG_WRITES_IN_FLIGHT_MAX, OTHER_FILE_OPERATIONS_MAX, SEGMENT_RETRY_NS,
};

use super::disk::Disk;
use super::hand::{Hand, TURNS_MAX, config, key};
use super::quiet::Quiet;

const ENOSPC: i32 = 28;
const EMFILE: i32 = 24;
const EIO: i32 = 5;

#[test]
fn so_many_log_writes_are_under_way_and_the_rest_waits_for_them() {
    let config = Config { log_writes_in_flight: LOG_WRITES_IN_FLIGHT_MAX, ..config(1) };
    let mut hand = Hand::start(config, 1);
    let set = encode(&["SET", "key", &"x".repeat(300_000)]);
    hand.operations = 0;
    for _ in 0..2 * LOG_WRITES_IN_FLIGHT_MAX {
        hand.send(0, set.clone());
        hand.turn(0);
    }
    assert_eq!(hand.operations, LOG_WRITES_IN_FLIGHT_MAX);
    hand.settle();
    assert_eq!(hand.replies(0), 2 * LOG_WRITES_IN_FLIGHT_MAX);
}

const SMALL: EntryLimits =
    EntryLimits { closed_bytes: 128 << 10, words_bytes_max: 4 << 20, copied_bytes_max: 2 << 20 };
const VALUE_BYTES: usize = 300_000;

/// The log ends the process if it is given more than `SMALL` allows in one entry.
fn small(cores: usize) -> Config {
    Config { entry: SMALL, ..config(cores) }
}

fn copies(from: &str, to: &[String]) -> Vec<u8> {
    to.iter().flat_map(|to| encode(&["COPY", from, to, "REPLACE"])).collect()
}

/// The DBSIZE reply after a kill and restart.
fn keys_after_a_start(hand: Hand, config: &Config) -> String {
    let mut again = Hand::start_from(config.clone(), hand.node.disk, 1);
    again.send(0, encode(&["DBSIZE"]));
    again.settle();
    again.text(0)
}

/// A turn full of COPYs is split into several entries, and clients wait for the log.
#[test]
fn a_turn_of_copies_is_many_entries() {
    for cores in [1, 2] {
        let mut hand = Hand::start(small(cores), 1);
        let value = "x".repeat(VALUE_BYTES);
        let from = key(0, "from");
        // Copy within the shard, to the other shard, and from it.
        let near: Vec<String> = (0..30).map(|n| key(0, &format!("near:{n}"))).collect();
        let far: Vec<String> = (0..30).map(|n| key(1, &format!("far:{n}"))).collect();
        hand.send(0, encode(&["SET", &from, &value]));
        hand.send(0, copies(&from, &near));
        hand.send(0, copies(&from, &far));
        hand.send(0, copies(&far[0], &near));
        hand.settle();
        assert_eq!(hand.replies(0), 91, "{cores} cores");
        assert_eq!(keys_after_a_start(hand, &small(cores)), ":61\r\n");
    }
}

/// A transaction or script is one entry: if its copies do not fit, nothing of it stays.
#[test]
fn copies_beyond_the_bound_undo_their_transaction_or_script() {
    const SCRIPT: &str = "for n = 2, #KEYS do redis.pcall('COPY', KEYS[1], KEYS[n]) end";
    let fit = SMALL.copied_bytes_max / VALUE_BYTES;
    for (cores, shard, count) in [(1, 0, fit), (1, 0, 30), (2, 0, 30), (2, 1, fit), (2, 1, 30)] {
        let to: Vec<String> = (0..count).map(|n| key(shard, &format!("to:{n}"))).collect();
        let (from, key_count) = (key(0, "from"), (count + 1).to_string());
        let mut eval = vec!["EVAL", SCRIPT, &key_count, &from];
        eval.extend(to.iter().map(String::as_str));
        let multi = [encode(&["MULTI"]), copies(&from, &to), encode(&["EXEC"])].concat();
        for request in [multi, encode(&eval)] {
            let mut hand = Hand::start(small(cores), 1);
            hand.send(0, encode(&["SET", &from, &"x".repeat(VALUE_BYTES)]));
            hand.send(0, request);
            hand.settle();
            let refusals = hand.text(0).matches("ERR too much to change at once: ").count();
            assert_eq!(refusals, usize::from(count > fit));
            let keys = if count > fit { 1 } else { fit + 1 };
            assert_eq!(keys_after_a_start(hand, &small(cores)), format!(":{keys}\r\n"));
        }
    }
}

#[test]
fn words_that_may_leave_too_much_are_refused_before_anything_changes() {
    let mut hand = Hand::start(small(1), 1);
    let set = |n: usize| encode(&["SET", &format!("key:{n}"), &"x".repeat(VALUE_BYTES)]);
    // Each argument may be in the log twice.
    let fit = SMALL.words_bytes_max / (2 * VALUE_BYTES);
    for (count, taken) in [(fit, true), (fit + 1, false)] {
        let sets: Vec<u8> = (0..count).flat_map(set).collect();
        let before = encode(&["FLUSHALL"]);
        hand.send(0, [before, encode(&["MULTI"]), sets, encode(&["EXEC"])].concat());
        hand.send(0, encode(&["DBSIZE"]));
        hand.settle();
        let text = hand.text(0);
        let discarded = "-EXECABORT Transaction discarded because of: ERR too much to change";
        assert_eq!(!text.contains(discarded), taken, "{count} values");
        let there = if taken { count } else { 0 };
        assert!(text.ends_with(&format!(":{there}\r\n")), "{text:.300}");
    }
    let long = "x".repeat(SMALL.words_bytes_max / 2);
    hand.send(0, encode(&["SET", "long", &long]));
    hand.send(0, encode(&["EXISTS", "long"]));
    hand.settle();
    let text = hand.text(0);
    assert!(text.starts_with("-ERR too much to change at once: "), "{text:.80}");
    assert!(text.ends_with("\r\n:0\r\n"), "{text:.200}");
}

/// Each move of an element through a blocked client is a separate operation.
#[test]
fn a_chain_of_moves_is_many_entries() {
    let mut hand = Hand::start(small(1), 41);
    for n in 1..=40_u32 {
        let (from, to) = (format!("list:{}", n - 1), format!("list:{n}"));
        hand.send(n, encode(&["BLMOVE", &from, &to, "LEFT", "RIGHT", "0"]));
    }
    hand.settle();
    hand.send(0, encode(&["RPUSH", "list:0", &"x".repeat(VALUE_BYTES)]));
    hand.settle();
    (0..=40).for_each(|n| assert_eq!(hand.replies(n), 1, "client {n}"));
}

/// As in Redis, MULTI refuses the write when it is queued.
#[test]
fn on_a_full_disk_no_write_is_queued() {
    let full = "MISCONF The log cannot grow because the disk is full. Writes are refused until \
                there is space again; reads and deletions go on.\r\n";
    check_that_writes_are_refused(ENOSPC, full);
}

#[test]
fn without_descriptors_no_write_is_queued() {
    let full = "MISCONF The log cannot grow because too many files are open. Writes are refused \
                until there are less; reads go on.\r\n";
    check_that_writes_are_refused(EMFILE, full);
}

fn check_that_writes_are_refused(errno: i32, full: &str) {
    let config = Config { log_segment_bytes: 1 << 20, ..config(1) };
    let mut hand = Hand::start(config.clone(), 4);
    // Client 1 queues its write before the disk fills.
    hand.send(1, [encode(&["MULTI"]), encode(&["SET", "key", "1"])].concat());
    hand.settle();
    assert_eq!(hand.text(1), "+OK\r\n+QUEUED\r\n");
    let set = encode(&["SET", "filler", &"x".repeat(20_000)]);
    let mut refused = false;
    for _ in 0..200 {
        hand.send(0, set.clone());
        refused |= settle_failing(&mut hand, |disk, operation| {
            disk.is_preparation(0, operation).then_some(errno)
        })
        .contains(full);
    }
    assert!(refused, "the disk fills up");
    let transaction =
        |command: &[&str]| [encode(&["MULTI"]), encode(command), encode(&["EXEC"])].concat();
    hand.send(1, encode(&["EXEC"]));
    hand.send(2, transaction(&["SET", "key", "2"]));
    hand.send(3, transaction(&["GET", "key"]));
    hand.settle();
    assert_eq!(hand.text(1), format!("-EXECABORT Transaction discarded because of: {full}"));
    let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    assert_eq!(hand.text(2), format!("+OK\r\n-{full}{aborted}"));
    assert_eq!(hand.text(3), "+OK\r\n+QUEUED\r\n*1\r\n$-1\r\n");
    // The error is transient, and nothing is lost.
    hand.now_ns += SEGMENT_RETRY_NS;
    hand.settle();
    hand.send(1, encode(&["SET", "key", "1"]));
    hand.settle();
    assert_eq!(hand.text(1), "+OK\r\n");
    assert_eq!(keys_after_a_start(hand, &config), ":2\r\n");
}

/// Runs until idle, failing core 0's disk operations with the errno from `fails`. Returns client
/// 0's replies.
fn settle_failing(hand: &mut Hand, fails: impl Fn(&Disk, u64) -> Option<i32>) -> String {
    let mut rng = Rng::new(1);
    for _ in 0..TURNS_MAX {
        let any = !hand.disk.is_empty();
        for (core, operation) in std::mem::take(&mut hand.disk) {
            match fails(&hand.node.disk, operation) {
                Some(errno) => hand.node.fail_disk(core, operation, errno, &mut rng),
                None => hand.node.finish_disk(core, operation),
            }
        }
        if !hand.turn(0) && !any {
            return hand.text(0);
        }
    }
    panic!("it does not come to an end");
}

#[test]
fn a_failed_checkpoint_is_tried_again_after_some_time() {
    let config = Config { checkpoint_log_bytes: 64 << 10, shards: Some(1), ..config(1) };
    let mut hand = Hand::start(config, 1);
    hand.send(0, encode(&["SET", "key", &"x".repeat(100_000)]));
    let failing = |disk: &Disk, operation| disk.is_checkpoint(0, operation).then_some(EIO);
    settle_failing(&mut hand, failing);
    let saved = |hand: &mut Hand| {
        hand.send(0, encode(&["INFO", "persistence"]));
        hand.settle();
        let text = hand.text(0);
        (text.contains("rdb_last_bgsave_status:err"), text.contains("rdb_saves:1\r\n"))
    };
    assert_eq!(saved(&mut hand), (true, false));
    hand.now_ns += CHECKPOINT_RETRY_NS - 1_000_000_000;
    assert_eq!(saved(&mut hand), (true, false), "not yet");
    // The checkpoint starts in the next turn, and takes several.
    let again = (0..10).any(|_| {
        hand.now_ns += 1_000_000_000;
        saved(&mut hand) == (false, true)
    });
    assert!(again, "it is tried again");
}

/// ENOSPC at any step of a checkpoint is invisible to clients, and the next checkpoint succeeds.
#[test]
fn a_checkpoint_without_space_leaves_the_service_and_is_made_later() {
    let is_write = |o: &FileOperation| matches!(o, FileOperation::Write { .. });
    let is_sync = |o: &FileOperation| matches!(o, FileOperation::Sync);
    let is_rename = |o: &FileOperation| matches!(o, FileOperation::Rename { .. });
    let is_create = |o: &FileOperation| matches!(o, FileOperation::Create { .. });
    let steps: [fn(&FileOperation) -> bool; 4] = [is_create, is_write, is_sync, is_rename];
    for (step, fails) in steps.into_iter().enumerate() {
        let config = Config { shards: Some(1), ..config(1) };
        let mut hand = Hand::start(config.clone(), 1);
        hand.send(0, encode(&["SET", "key", &"x".repeat(100_000)]));
        hand.send(0, encode(&["BGSAVE"]));
        let failed = Cell::new(0);
        let mut said = String::new();
        for _ in 0..TURNS_MAX {
            said += &settle_failing(&mut hand, |disk, operation| {
                let hit = disk.checkpoint_operation(0, operation).is_some_and(fails);
                failed.set(failed.get() + usize::from(hit));
                hit.then_some(ENOSPC)
            });
            if failed.get() > 0 {
                break;
            }
            // Checkpoints are rate-limited, so time must pass.
            hand.now_ns += 1_000_000;
        }
        assert!(said.starts_with("+OK\r\n+Background saving"), "{said}");
        assert!(failed.get() > 0, "step {step} of a checkpoint has failed");
        hand.send(0, [encode(&["SET", "other", "1"]), encode(&["INFO", "persistence"])].concat());
        hand.settle();
        let text = hand.text(0);
        assert!(text.starts_with("+OK\r\n$"), "step {step}: {text:.80}");
        assert!(text.contains("rdb_last_bgsave_status:err"), "step {step}: {text}");
        assert_eq!(hand.node.disk.files.named(), 0, "step {step}");
        hand.send(0, encode(&["BGSAVE"]));
        hand.settle();
        hand.text(0);
        // The retry comes after a delay.
        let made = (0..20).any(|_| {
            hand.now_ns += 1_000_000_000;
            hand.send(0, encode(&["INFO", "persistence"]));
            hand.settle();
            hand.text(0).contains("rdb_last_bgsave_status:ok")
        });
        assert!(made, "step {step}");
        let files = hand.node.disk.files.list();
        assert_eq!((hand.node.disk.files.named(), files.len()), (1, 1), "{files:?}");
        assert_eq!(keys_after_a_start(hand, &config), ":2\r\n", "step {step}");
    }
}

/// On a stalled disk, a core has in flight only its allowed log writes, a segment preparation, and
/// a checkpoint step.
#[test]
fn operations_on_files_are_few_however_slow_the_disk() {
    let config = Config {
        log_segment_bytes: 1 << 20,
        checkpoint_log_bytes: 64 << 10,
        log_writes_in_flight: LOG_WRITES_IN_FLIGHT_MAX,
        shards: Some(1),
        ..config(1)
    };
    let mut hand = Hand::start(config, 1);
    let set = encode(&["SET", "key", &"x".repeat(30_000)]);
    let (mut sent, mut most) = (0, 0);
    // Each round completes the oldest operation, so that every kind eventually starts.
    for _ in 0..1_000 {
        if hand.paused.is_empty() {
            hand.send(0, set.clone());
            sent += 1;
        }
        hand.turn(0);
        most = most.max(hand.disk.len());
        if hand.disk.len() >= LOG_WRITES_IN_FLIGHT_MAX {
            let (core, operation) = hand.disk.remove(0);
            hand.node.finish_disk(core, operation);
        }
    }
    assert!(most >= LOG_WRITES_IN_FLIGHT_MAX, "{most} under way");
    // The runtime begins one removal after the other.
    assert!(most <= LOG_WRITES_IN_FLIGHT_MAX + OTHER_FILE_OPERATIONS_MAX, "{most} under way");
    hand.settle();
    assert_eq!(hand.replies(0), sent);
}

/// A node with one shard and `bytes` of entries.
fn logged(bytes: u64) -> Quiet {
    let config =
        super::encryption::as_switched(Config { cores: 1, shards: Some(1), ..Config::default() });
    let mut quiet = Quiet::start(&config, Disk::default()).expect("it starts");
    let set = format!("SET key {}", "x".repeat(bytes as usize / 32));
    for _ in 0..32 {
        quiet.run(&[&set]).expect("it is set");
    }
    // Let a running checkpoint finish.
    quiet.run(&["BLPOP none 10"]).expect("it waits in vain");
    quiet
}

#[test]
fn a_checkpoint_is_due_when_the_log_has_grown_so_much() {
    for (bytes, checkpoints) in [(CHECKPOINT_LOG_BYTES * 9 / 10, 0), (CHECKPOINT_LOG_BYTES, 1)] {
        let quiet = logged(bytes);
        assert_eq!(quiet.disk().files.named(), checkpoints, "{bytes} bytes");
    }
}

#[test]
fn a_stop_makes_a_checkpoint_where_the_log_is_long() {
    let least = CHECKPOINT_AT_STOP_BYTES_MIN;
    for (bytes, checkpoints) in [(least * 9 / 10, 0), (least, 1)] {
        let disk = logged(bytes).stop().expect("it stops");
        assert_eq!(disk.files.named(), checkpoints, "{bytes} bytes");
    }
}
