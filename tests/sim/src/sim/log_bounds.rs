//! Tests the limits of the log and of checkpoints, as `bounds` does for a core.

use std::cell::Cell;

use base::config::Config;
use base::limits::{
    CHECKPOINT_AT_STOP_BYTES_MIN, CHECKPOINT_LOG_BYTES, CHECKPOINT_RETRY_NS,
    LOG_WRITES_IN_FLIGHT_MAX, OTHER_FILE_OPERATIONS_MAX, SEGMENT_RETRY_NS,
};
use engine::rng::Rng;
use engine::settings::EntryLimits;
use harness::client::encode;
use replication::checkpoint::FileOperation;

use super::disk::Disk;
use super::manual_node::{ManualDriver, TURNS_MAX, config, key};
use super::quiet::InstantNode;

const ENOSPC: i32 = 28;
const EMFILE: i32 = 24;
const EIO: i32 = 5;

#[test]
fn so_many_log_writes_are_under_way_and_the_rest_waits_for_them() {
    let config = Config { log_writes_in_flight: LOG_WRITES_IN_FLIGHT_MAX, ..config(1) };
    let mut driver = ManualDriver::start(config, 1);
    let set = encode(&["SET", "key", &"x".repeat(300_000)]);
    driver.operations = 0;
    for _ in 0..2 * LOG_WRITES_IN_FLIGHT_MAX {
        driver.send(0, set.clone());
        driver.turn(0);
    }
    assert_eq!(driver.operations, LOG_WRITES_IN_FLIGHT_MAX);
    driver.settle();
    assert_eq!(driver.replies(0), 2 * LOG_WRITES_IN_FLIGHT_MAX);
}

const SMALL: EntryLimits = EntryLimits {
    closed_bytes: 128 << 10,
    words_bytes_max: 4 << 20,
    copied_bytes_max: 2 << 20,
    can_spare: None,
};
const VALUE_BYTES: usize = 300_000;

/// The log ends the process if it is given more than `SMALL` allows in one entry.
fn small_entry_config(cores: usize) -> Config {
    Config { entry: SMALL, ..config(cores) }
}

fn copy_commands(from: &str, to: &[String]) -> Vec<u8> {
    to.iter().flat_map(|to| encode(&["COPY", from, to, "REPLACE"])).collect()
}

/// The DBSIZE reply after a kill and restart.
fn dbsize_after_restart(driver: ManualDriver, config: &Config) -> String {
    let mut restarted = ManualDriver::start_from(config.clone(), driver.node.disk, 1);
    restarted.send(0, encode(&["DBSIZE"]));
    restarted.settle();
    restarted.text(0)
}

/// A turn full of COPYs is split into several entries, and clients wait for the log.
#[test]
fn a_turn_of_copies_is_many_entries() {
    for cores in [1, 2] {
        let mut driver = ManualDriver::start(small_entry_config(cores), 1);
        let value = "x".repeat(VALUE_BYTES);
        let from = key(0, "from");
        // Copy within the shard, to the other shard, and from it.
        let local_keys: Vec<String> = (0..30).map(|n| key(0, &format!("near:{n}"))).collect();
        let remote_keys: Vec<String> = (0..30).map(|n| key(1, &format!("far:{n}"))).collect();
        driver.send(0, encode(&["SET", &from, &value]));
        driver.send(0, copy_commands(&from, &local_keys));
        driver.send(0, copy_commands(&from, &remote_keys));
        driver.send(0, copy_commands(&remote_keys[0], &local_keys));
        driver.settle();
        assert_eq!(driver.replies(0), 91, "{cores} cores");
        assert_eq!(dbsize_after_restart(driver, &small_entry_config(cores)), ":61\r\n");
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
        let multi = [encode(&["MULTI"]), copy_commands(&from, &to), encode(&["EXEC"])].concat();
        for request in [multi, encode(&eval)] {
            let mut driver = ManualDriver::start(small_entry_config(cores), 1);
            driver.send(0, encode(&["SET", &from, &"x".repeat(VALUE_BYTES)]));
            driver.send(0, request);
            driver.settle();
            let refusals = driver.text(0).matches("ERR too much to change at once: ").count();
            assert_eq!(refusals, usize::from(count > fit));
            let keys = if count > fit { 1 } else { fit + 1 };
            assert_eq!(
                dbsize_after_restart(driver, &small_entry_config(cores)),
                format!(":{keys}\r\n")
            );
        }
    }
}

#[test]
fn words_that_may_leave_too_much_are_refused_before_anything_changes() {
    let mut driver = ManualDriver::start(small_entry_config(1), 1);
    let set = |n: usize| encode(&["SET", &format!("key:{n}"), &"x".repeat(VALUE_BYTES)]);
    // Each argument may be in the log twice.
    let fit = SMALL.words_bytes_max / (2 * VALUE_BYTES);
    for (count, is_accepted) in [(fit, true), (fit + 1, false)] {
        let sets: Vec<u8> = (0..count).flat_map(set).collect();
        let before = encode(&["FLUSHALL"]);
        driver.send(0, [before, encode(&["MULTI"]), sets, encode(&["EXEC"])].concat());
        driver.send(0, encode(&["DBSIZE"]));
        driver.settle();
        let text = driver.text(0);
        let discarded = "-EXECABORT Transaction discarded because of: ERR too much to change";
        assert_eq!(!text.contains(discarded), is_accepted, "{count} values");
        let key_count = if is_accepted { count } else { 0 };
        assert!(text.ends_with(&format!(":{key_count}\r\n")), "{text:.300}");
    }
    let long = "x".repeat(SMALL.words_bytes_max / 2);
    driver.send(0, encode(&["SET", "long", &long]));
    driver.send(0, encode(&["EXISTS", "long"]));
    driver.settle();
    let text = driver.text(0);
    assert!(text.starts_with("-ERR too much to change at once: "), "{text:.80}");
    assert!(text.ends_with("\r\n:0\r\n"), "{text:.200}");
}

/// Each move of an element through a blocked client is a separate operation.
#[test]
fn a_chain_of_moves_is_many_entries() {
    let mut driver = ManualDriver::start(small_entry_config(1), 41);
    for n in 1..=40_u32 {
        let (from, to) = (format!("list:{}", n - 1), format!("list:{n}"));
        driver.send(n, encode(&["BLMOVE", &from, &to, "LEFT", "RIGHT", "0"]));
    }
    driver.settle();
    driver.send(0, encode(&["RPUSH", "list:0", &"x".repeat(VALUE_BYTES)]));
    driver.settle();
    (0..=40).for_each(|n| assert_eq!(driver.replies(n), 1, "client {n}"));
}

/// As in Redis, MULTI refuses the write when it is queued.
#[test]
fn on_a_full_disk_no_write_is_queued() {
    let error_text = "MISCONF The log cannot grow because the disk is full. Writes are refused \
                until there is space again; reads and deletions go on.\r\n";
    check_that_writes_are_refused(ENOSPC, error_text);
}

#[test]
fn without_descriptors_no_write_is_queued() {
    let error_text = "MISCONF The log cannot grow because too many files are open. Writes are \
                refused until there are less; reads go on.\r\n";
    check_that_writes_are_refused(EMFILE, error_text);
}

fn check_that_writes_are_refused(errno: i32, error_text: &str) {
    let config = Config { log_segment_bytes: 1 << 20, ..config(1) };
    let mut driver = ManualDriver::start(config.clone(), 4);
    // Client 1 queues its write before the disk fills.
    driver.send(1, [encode(&["MULTI"]), encode(&["SET", "key", "1"])].concat());
    driver.settle();
    assert_eq!(driver.text(1), "+OK\r\n+QUEUED\r\n");
    let set = encode(&["SET", "filler", &"x".repeat(20_000)]);
    let mut refused = false;
    for _ in 0..200 {
        driver.send(0, set.clone());
        refused |= settle_failing(&mut driver, |disk, operation| {
            disk.is_preparation(0, operation).then_some(errno)
        })
        .contains(error_text);
    }
    assert!(refused, "the disk fills up");
    let transaction =
        |command: &[&str]| [encode(&["MULTI"]), encode(command), encode(&["EXEC"])].concat();
    driver.send(1, encode(&["EXEC"]));
    driver.send(2, transaction(&["SET", "key", "2"]));
    driver.send(3, transaction(&["GET", "key"]));
    driver.settle();
    assert_eq!(
        driver.text(1),
        format!("-EXECABORT Transaction discarded because of: {error_text}")
    );
    let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    assert_eq!(driver.text(2), format!("+OK\r\n-{error_text}{aborted}"));
    assert_eq!(driver.text(3), "+OK\r\n+QUEUED\r\n*1\r\n$-1\r\n");
    // The error is transient, and nothing is lost.
    driver.now_ns += SEGMENT_RETRY_NS;
    driver.settle();
    driver.send(1, encode(&["SET", "key", "1"]));
    driver.settle();
    assert_eq!(driver.text(1), "+OK\r\n");
    assert_eq!(dbsize_after_restart(driver, &config), ":2\r\n");
}

/// Runs until idle, failing core 0's disk operations with the errno from `fails`. Returns client
/// 0's replies.
fn settle_failing(driver: &mut ManualDriver, fails: impl Fn(&Disk, u64) -> Option<i32>) -> String {
    let mut rng = Rng::new(1);
    for _ in 0..TURNS_MAX {
        let did_work = !driver.disk.is_empty();
        for (core, operation) in std::mem::take(&mut driver.disk) {
            match fails(&driver.node.disk, operation) {
                Some(errno) => driver.node.fail_disk(core, operation, errno, &mut rng),
                None => driver.node.finish_disk(core, operation),
            }
        }
        if !driver.turn(0) && !did_work {
            return driver.text(0);
        }
    }
    panic!("it does not come to an end");
}

#[test]
fn a_failed_checkpoint_is_tried_again_after_some_time() {
    let config = Config { checkpoint_log_bytes: 64 << 10, shards: Some(1), ..config(1) };
    let mut driver = ManualDriver::start(config, 1);
    driver.send(0, encode(&["SET", "key", &"x".repeat(100_000)]));
    let failing = |disk: &Disk, operation| disk.is_checkpoint(0, operation).then_some(EIO);
    settle_failing(&mut driver, failing);
    let saved = |driver: &mut ManualDriver| {
        driver.send(0, encode(&["INFO", "persistence"]));
        driver.settle();
        let text = driver.text(0);
        (text.contains("rdb_last_bgsave_status:err"), text.contains("rdb_saves:1\r\n"))
    };
    assert_eq!(saved(&mut driver), (true, false));
    driver.now_ns += CHECKPOINT_RETRY_NS - 1_000_000_000;
    assert_eq!(saved(&mut driver), (true, false), "not yet");
    // The checkpoint starts in the next turn, and takes several.
    let was_retried = (0..10).any(|_| {
        driver.now_ns += 1_000_000_000;
        saved(&mut driver) == (false, true)
    });
    assert!(was_retried, "it is tried again");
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
        let mut driver = ManualDriver::start(config.clone(), 1);
        driver.send(0, encode(&["SET", "key", &"x".repeat(100_000)]));
        driver.send(0, encode(&["BGSAVE"]));
        let failed = Cell::new(0);
        let mut replies = String::new();
        for _ in 0..TURNS_MAX {
            replies += &settle_failing(&mut driver, |disk, operation| {
                let hit = disk.checkpoint_operation(0, operation).is_some_and(fails);
                failed.set(failed.get() + usize::from(hit));
                hit.then_some(ENOSPC)
            });
            if failed.get() > 0 {
                break;
            }
            // Checkpoints are rate-limited, so time must pass.
            driver.now_ns += 1_000_000;
        }
        assert!(replies.starts_with("+OK\r\n+Background saving"), "{replies}");
        assert!(failed.get() > 0, "step {step} of a checkpoint has failed");
        driver.send(0, [encode(&["SET", "other", "1"]), encode(&["INFO", "persistence"])].concat());
        driver.settle();
        let text = driver.text(0);
        assert!(text.starts_with("+OK\r\n$"), "step {step}: {text:.80}");
        assert!(text.contains("rdb_last_bgsave_status:err"), "step {step}: {text}");
        assert_eq!(driver.node.disk.files.named(), 0, "step {step}");
        driver.send(0, encode(&["BGSAVE"]));
        driver.settle();
        driver.text(0);
        // The retry comes after a delay.
        let made = (0..20).any(|_| {
            driver.now_ns += 1_000_000_000;
            driver.send(0, encode(&["INFO", "persistence"]));
            driver.settle();
            driver.text(0).contains("rdb_last_bgsave_status:ok")
        });
        assert!(made, "step {step}");
        let files = driver.node.disk.files.list();
        assert_eq!((driver.node.disk.files.named(), files.len()), (1, 1), "{files:?}");
        assert_eq!(dbsize_after_restart(driver, &config), ":2\r\n", "step {step}");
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
    let mut driver = ManualDriver::start(config, 1);
    let set = encode(&["SET", "key", &"x".repeat(30_000)]);
    let (mut sent, mut peak) = (0, 0);
    // Each round completes the oldest operation, so that every kind eventually starts.
    for _ in 0..1_000 {
        if driver.paused.is_empty() {
            driver.send(0, set.clone());
            sent += 1;
        }
        driver.turn(0);
        peak = peak.max(driver.disk.len());
        if driver.disk.len() >= LOG_WRITES_IN_FLIGHT_MAX {
            let (core, operation) = driver.disk.remove(0);
            driver.node.finish_disk(core, operation);
        }
    }
    assert!(peak >= LOG_WRITES_IN_FLIGHT_MAX, "{peak} under way");
    // The runtime begins one removal after the other.
    assert!(peak <= LOG_WRITES_IN_FLIGHT_MAX + OTHER_FILE_OPERATIONS_MAX, "{peak} under way");
    driver.settle();
    assert_eq!(driver.replies(0), sent);
}

/// A node with one shard and `bytes` of entries.
fn node_with_log(bytes: u64) -> InstantNode {
    let config =
        super::encryption::as_switched(Config { cores: 1, shards: Some(1), ..Config::default() });
    let mut node = InstantNode::start(&config, Disk::default()).expect("it starts");
    let set = format!("SET key {}", "x".repeat(bytes as usize / 32));
    for _ in 0..32 {
        node.run(&[&set]).expect("it is set");
    }
    // Let a running checkpoint finish.
    node.run(&["BLPOP none 10"]).expect("it waits in vain");
    node
}

#[test]
fn a_checkpoint_is_due_when_the_log_has_grown_so_much() {
    for (bytes, checkpoints) in [(CHECKPOINT_LOG_BYTES * 9 / 10, 0), (CHECKPOINT_LOG_BYTES, 1)] {
        let node = node_with_log(bytes);
        assert_eq!(node.disk().files.named(), checkpoints, "{bytes} bytes");
    }
}

#[test]
fn a_stop_makes_a_checkpoint_where_the_log_is_long() {
    let threshold = CHECKPOINT_AT_STOP_BYTES_MIN;
    for (bytes, checkpoints) in [(threshold * 9 / 10, 0), (threshold, 1)] {
        let disk = node_with_log(bytes).stop().expect("it stops");
        assert_eq!(disk.files.named(), checkpoints, "{bytes} bytes");
    }
}

#[test]
fn the_rest_of_a_refused_write_is_discarded() {
    let command = encode(&["SET", "k", &"v".repeat(SMALL.words_bytes_max), "EX", "100"]);
    let (head, rest) = command.split_at(100);
    for (first, last, ending) in [("PING", "PING", "+PONG"), ("MULTI", "EXEC", "-EXECABORT")] {
        let mut driver = ManualDriver::start(base::config::Config { entry: SMALL, ..config(1) }, 1);
        driver.send(0, [&encode(&[first]), head].concat());
        driver.settle();
        assert!(driver.text(0).contains("-ERR too much to change"));
        driver.send(0, [rest, &encode(&[last]), &encode(&["EXISTS", "k"])].concat());
        driver.settle();
        let text = driver.text(0);
        assert!(text.starts_with(ending) && text.ends_with(":0\r\n"), "{text}");
    }
}
