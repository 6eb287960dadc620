//! Scripted startup scenarios that no random seed reaches. Each passes with a recovery safeguard,
//! and fails without it.

use base::limits::CHECKPOINT_RETRY_NS;
use engine::rng::Rng;
use faults::{Fault, plant};
use harness::client::encode;
use replication::checkpoint::FileOperation;
use replication::log::summary;

use super::client::Reply;
use super::disk::{Damage, Disk};
use super::manual_node::{ManualDriver, config, key};
use super::quiet::InstantNode;

const EIO: i32 = 5;

/// Starts with one log rolled back to before an acknowledged cross-shard transaction. The other
/// shard's log is current.
fn start_with_an_older_log() -> Result<(), String> {
    let config = config(2);
    let (key_0, key_1) = (key(0, "here"), key(1, "there"));
    let mut node = InstantNode::start(&config, Disk::default())?;
    node.run(&[&format!("MSET {key_0} 1 {key_1} 1")])?;
    node.settle()?;
    let older = node.disk().copy().log(1).clone();
    node.run(&[&format!("MSET {key_0} 2 {key_1} 2")])?;
    node.run(&[&format!("SET {key_0} 3")])?;
    let mut disk = node.kill()?;
    *disk.log(1) = older;
    InstantNode::start(&config, disk).map(drop)
}

/// Only the markers distinguish this from a transaction that was never acknowledged.
#[test]
fn a_log_from_another_time_is_refused_for_what_others_call_decided() {
    let refused = start_with_an_older_log().expect_err("an acknowledged write is missing");
    assert!(refused.contains("is part of a transaction that was acknowledged"), "{refused}");
    plant(Some(Fault::MarkerForgotten));
    let found = start_with_an_older_log();
    plant(None);
    assert_eq!(found, Ok(()), "without markers it goes unnoticed");
}

/// One core's log is from an earlier start, and no transaction reveals that.
fn start_with_a_stale_log() -> Result<Vec<Reply>, String> {
    let config = config(2);
    let key_0 = key(0, "here");
    let mut node = InstantNode::start(&config, Disk::default())?;
    node.run(&[&format!("SET {key_0} old")])?;
    let mut disk = node.kill()?;
    let older = disk.log(0).clone();
    let mut node = InstantNode::start(&config, disk)?;
    node.run(&[&format!("SET {key_0} new")])?;
    node.disk().reach.record();
    let mut disk = node.kill()?;
    *disk.log(0) = older;
    InstantNode::start(&config, disk)?.run(&[&format!("GET {key_0}")])
}

#[test]
fn a_log_that_had_gone_further_is_refused() {
    let refused = start_with_a_stale_log().expect_err("an acknowledged write is missing");
    assert!(refused.contains("is stale or damaged: the log"), "{refused}");
    plant(Some(Fault::ReachForgotten));
    let found = start_with_a_stale_log();
    plant(None);
    assert_eq!(found, Ok(vec![Reply::Bulk("old".into())]));
}

/// Copying a backup over an older directory was interrupted after one checkpoint.
fn start_with_a_newer_checkpoint() -> Result<Vec<Reply>, String> {
    let config = config(2);
    let (key_0, key_1) = (key(0, "here"), key(1, "there"));
    let mut node = InstantNode::start(&config, Disk::default())?;
    node.run(&[&format!("MSET {key_0} old {key_1} old")])?;
    node.settle()?;
    let mut disk = node.disk().copy();
    node.run(&[&format!("MSET {key_0} new {key_1} new")])?;
    node.run(&["SAVE"])?;
    node.settle()?;
    let newer = &node.disk().files;
    let mut names = newer.list().into_iter().map(|(name, _)| name);
    let name = names.rfind(|name| name.starts_with("0000"));
    disk.files.copy_from(newer, &name.ok_or("there is no checkpoint of the first shard")?);
    let mut node = InstantNode::start(&config, disk)?;
    node.run(&[&format!("MGET {key_0} {key_1}")])
}

#[test]
fn a_checkpoint_from_a_later_time_is_refused() {
    let refused = start_with_a_newer_checkpoint().expect_err("halves of an MSET are there");
    assert!(refused.contains("are of different times"), "{refused}");
    plant(Some(Fault::TimesUnchecked));
    let found = start_with_a_newer_checkpoint();
    plant(None);
    let halves = ["new", "old"].map(|value| Reply::Bulk(value.into()));
    assert_eq!(found, Ok(vec![Reply::Array(halves.to_vec())]));
}

/// The summary of the log stands for entries that only the damaged checkpoint had.
fn start_with_a_damaged_checkpoint() -> Result<Vec<Reply>, String> {
    let config = config(1);
    let mut node = InstantNode::start(&config, Disk::default())?;
    for number in 0..150 {
        node.run(&[&format!("SET k{number} {}", "v".repeat(8_000))])?;
    }
    node.run(&["SAVE"])?;
    let mut disk = node.kill()?;
    assert!(disk.files.summary(0).is_some());
    disk.files.rot(&mut Rng::new(1)).ok_or("there is no checkpoint")?;
    InstantNode::start(&config, disk)?.run(&["DBSIZE"])
}

#[test]
fn summary_is_ignored_after_a_fallback_to_the_log() {
    let whole = Ok(vec![Reply::Integer(150)]);
    assert_eq!(start_with_a_damaged_checkpoint(), whole);
    assert_ne!(Fault::UncoveredLogSkipped.plant_in(start_with_a_damaged_checkpoint), whole);
}

/// Runs both cores, completing only the disk operations of `core`.
fn turn_with_disk_of(core: u16, driver: &mut ManualDriver) {
    for _ in 0..100 {
        // Checkpoints are rate-limited, so time must pass.
        driver.now_ns += 1_000_000;
        for (owner, operation) in std::mem::take(&mut driver.disk) {
            match owner == core {
                true => driver.node.finish_disk(owner, operation),
                false => driver.disk.push((owner, operation)),
            }
        }
        (0..2).for_each(|core| _ = driver.turn(core));
    }
}

fn cut_power(mut driver: ManualDriver) -> Disk {
    let mut disk = std::mem::take(&mut driver.node.disk);
    disk.cut_power(&mut Rng::new(1), Some(Damage::Lost));
    disk
}

/// Logs a transaction on only one of two cores. A restart aborts it while one core's disk stalls;
/// then the node restarts again. Returns the two keys' values, and the number of checkpoints made
/// during the stall.
fn restart_during_abort() -> (String, usize) {
    let (key_0, key_1) = (key(0, "here"), key(1, "there"));
    let mut driver = ManualDriver::start(config(2), 1);
    driver.send(0, encode(&["MSET", &key_0, "half", &key_1, "half"]));
    turn_with_disk_of(0, &mut driver);
    assert_eq!(driver.replies(0), 0, "it is not acknowledged");
    let mut driver = ManualDriver::begin(config(2), cut_power(driver), 1);
    turn_with_disk_of(1, &mut driver);
    driver.send(0, encode(&["SET", &key_1, "whole"]));
    turn_with_disk_of(1, &mut driver);
    assert_eq!(driver.replies(0), 1, "the index is another entry's");
    driver.send(0, encode(&["BGSAVE"]));
    turn_with_disk_of(1, &mut driver);
    let checkpoints = driver.node.disk.files.named();
    let mut driver = ManualDriver::start_from(config(2), cut_power(driver), 1);
    driver.send(0, encode(&["MGET", &key_0, &key_1]));
    driver.settle();
    (driver.text(0), checkpoints)
}

/// A transaction part covered by a checkpoint counts as present, so checkpoints must wait until the
/// abort is durable.
#[test]
fn no_checkpoint_overtakes_what_a_start_voids() {
    assert_eq!(restart_during_abort(), ("*2\r\n$-1\r\n$5\r\nwhole\r\n".into(), 0));
    plant(Some(Fault::StartUnawaited));
    let found = restart_during_abort();
    plant(None);
    assert_eq!(found, ("*2\r\n$4\r\nhalf\r\n$5\r\nwhole\r\n".into(), 1));
}

/// A directory in which no summary can be created gets few attempts, however many checkpoints
/// follow.
#[test]
fn failed_summary_is_written_again_only_after_a_pause() {
    let (mut driver, mut rng) = (ManualDriver::start(config(1), 1), Rng::new(1));
    let mut attempts_after = |ns: u64| {
        driver.now_ns += ns;
        // A summary begins at a point of the log's sparse index.
        for _ in 0..40 {
            driver.send(0, encode(&["SET", "k", &"v".repeat(100_000)]));
            driver.settle();
        }
        driver.text(0);
        driver.send(0, encode(&["SAVE"]));
        let mut attempts = 0;
        for _ in 0..200 {
            for (core, operation) in std::mem::take(&mut driver.disk) {
                match driver.node.disk.checkpoint_operation(core, operation) {
                    Some(FileOperation::Create { name }) if *name == summary::file_name(0) => {
                        attempts += 1;
                        driver.node.fail_disk(core, operation, EIO, &mut rng);
                    }
                    _ => driver.node.finish_disk(core, operation),
                }
            }
            driver.now_ns += 1_000_000;
            driver.turn(0);
        }
        assert!(driver.text(0).ends_with("+OK\r\n"), "the checkpoint is complete");
        attempts
    };
    assert_eq!([0, 0, CHECKPOINT_RETRY_NS].map(&mut attempts_after), [1, 0, 1]);
}
