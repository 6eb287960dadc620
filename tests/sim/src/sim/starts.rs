//! Scripted startup scenarios that no random seed reaches. Each passes with a recovery safeguard,
//! and fails without it.

use engine::rng::Rng;
use harness::client::encode;
use replication::fault::{Fault, plant};

use super::client::Reply;
use super::disk::{Damage, Disk};
use super::hand::{Hand, config, key};
use super::quiet::Quiet;

/// Starts with one log rolled back to before an acknowledged cross-shard transaction. The other
/// shard's log is current.
fn start_with_an_older_log() -> Result<(), String> {
    let config = config(2);
    let (here, there) = (key(0, "here"), key(1, "there"));
    let mut quiet = Quiet::start(&config, Disk::default())?;
    quiet.run(&[&format!("MSET {here} 1 {there} 1")])?;
    quiet.settle()?;
    let older = quiet.disk().copy().log(1).clone();
    quiet.run(&[&format!("MSET {here} 2 {there} 2")])?;
    quiet.run(&[&format!("SET {here} 3")])?;
    let mut disk = quiet.kill()?;
    *disk.log(1) = older;
    Quiet::start(&config, disk).map(drop)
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
fn start_with_a_log_of_before() -> Result<Vec<Reply>, String> {
    let config = config(2);
    let here = key(0, "here");
    let mut quiet = Quiet::start(&config, Disk::default())?;
    quiet.run(&[&format!("SET {here} old")])?;
    let mut disk = quiet.kill()?;
    let older = disk.log(0).clone();
    let mut quiet = Quiet::start(&config, disk)?;
    quiet.run(&[&format!("SET {here} new")])?;
    let mut disk = quiet.kill()?;
    *disk.log(0) = older;
    Quiet::start(&config, disk)?.run(&[&format!("GET {here}")])
}

#[test]
fn a_log_that_had_gone_further_is_refused() {
    let refused = start_with_a_log_of_before().expect_err("an acknowledged write is missing");
    assert!(refused.contains("is stale: the log"), "{refused}");
    plant(Some(Fault::ReachForgotten));
    let found = start_with_a_log_of_before();
    plant(None);
    assert_eq!(found, Ok(vec![Reply::Bulk("old".into())]));
}

/// Copying a backup over an older directory was interrupted after one checkpoint.
fn start_with_a_newer_checkpoint() -> Result<Vec<Reply>, String> {
    let config = config(2);
    let (here, there) = (key(0, "here"), key(1, "there"));
    let mut quiet = Quiet::start(&config, Disk::default())?;
    quiet.run(&[&format!("MSET {here} old {there} old")])?;
    quiet.settle()?;
    let mut disk = quiet.disk().copy();
    quiet.run(&[&format!("MSET {here} new {there} new")])?;
    quiet.run(&["SAVE"])?;
    quiet.settle()?;
    let newer = &quiet.disk().files;
    let mut names = newer.list().into_iter().map(|(name, _)| name);
    let name = names.rfind(|name| name.starts_with("0000"));
    disk.files.copy_from(newer, &name.ok_or("there is no checkpoint of the first shard")?);
    let mut quiet = Quiet::start(&config, disk)?;
    quiet.run(&[&format!("MGET {here} {there}")])
}

#[test]
fn a_checkpoint_from_a_later_time_is_refused() {
    let refused = start_with_a_newer_checkpoint().expect_err("halves of an MSET are there");
    assert!(refused.contains("are of different times"), "{refused}");
    plant(Some(Fault::TimesUnchecked));
    let found = start_with_a_newer_checkpoint();
    plant(None);
    let halves = ["new", "old"].map(|value| Reply::Bulk(value.into()));
    assert_eq!(found, Ok(vec![Reply::Many(halves.to_vec())]));
}

/// Runs both cores, completing only the disk operations of `core`.
fn turn_with_disk_of(core: u16, hand: &mut Hand) {
    for _ in 0..100 {
        // Checkpoints are rate-limited, so time must pass.
        hand.now_ns += 1_000_000;
        for (of, operation) in std::mem::take(&mut hand.disk) {
            match of == core {
                true => hand.node.finish_disk(of, operation),
                false => hand.disk.push((of, operation)),
            }
        }
        (0..2).for_each(|core| _ = hand.turn(core));
    }
}

fn without_power(mut hand: Hand) -> Disk {
    let mut disk = std::mem::take(&mut hand.node.disk);
    disk.cut_power(&mut Rng::new(1), Some(Damage::Lost));
    disk
}

/// Logs a transaction on only one of two cores. A restart voids it while one core's disk stalls;
/// then the node restarts again. Returns the two keys' values, and the number of checkpoints made
/// during the stall.
fn start_beside_a_void() -> (String, usize) {
    let (here, there) = (key(0, "here"), key(1, "there"));
    let mut hand = Hand::start(config(2), 1);
    hand.send(0, encode(&["MSET", &here, "half", &there, "half"]));
    turn_with_disk_of(0, &mut hand);
    assert_eq!(hand.replies(0), 0, "it is not acknowledged");
    let mut hand = Hand::begin(config(2), without_power(hand), 1);
    turn_with_disk_of(1, &mut hand);
    hand.send(0, encode(&["SET", &there, "whole"]));
    turn_with_disk_of(1, &mut hand);
    assert_eq!(hand.replies(0), 1, "the index is another entry's");
    hand.send(0, encode(&["BGSAVE"]));
    turn_with_disk_of(1, &mut hand);
    let checkpoints = hand.node.disk.files.named();
    let mut hand = Hand::start_from(config(2), without_power(hand), 1);
    hand.send(0, encode(&["MGET", &here, &there]));
    hand.settle();
    (hand.text(0), checkpoints)
}

/// A transaction part covered by a checkpoint counts as present, so checkpoints must wait until the
/// void is durable.
#[test]
fn no_checkpoint_overtakes_what_a_start_voids() {
    assert_eq!(start_beside_a_void(), ("*2\r\n$-1\r\n$5\r\nwhole\r\n".into(), 0));
    plant(Some(Fault::StartUnawaited));
    let found = start_beside_a_void();
    plant(None);
    assert_eq!(found, ("*2\r\n$4\r\nhalf\r\n$5\r\nwhole\r\n".into(), 1));
}
