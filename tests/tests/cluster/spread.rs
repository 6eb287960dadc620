//! Tests spread (per-shard) leaders under load: mode changes, moves, failures and membership.

mod archives;
mod clients;
mod exports;
mod losses;
mod memory;
mod nodes;
mod patterns;
mod splits;
mod writer;

use harness::cluster::{SHARDS, STEADY_MS};
use nodes::{Nodes, await_that, key_of};
use writer::Writer;

#[test]
fn leaders_spread_and_come_together_under_a_writer_that_sees_only_moved() {
    let nodes = Nodes::start(3, STEADY_MS);
    let mut writer = Writer::start_strict(nodes.router());
    assert!(nodes.ctl("shards").1.starts_with("leaders together, replicas 3"));
    nodes.refuses("move-shard 1 --to 2", "leaders are together");
    nodes.order("leaders spread --replicas 2");
    writer.await_round();
    let shards = nodes.shards();
    assert!(shards[1..].iter().all(|shard| shard.voters.len() == 2), "{shards:?}");
    assert!((1..=3).all(|node| shards.iter().any(|shard| shard.leader == node)), "{shards:?}");
    assert!(nodes.order("shards").starts_with("leaders spread, replicas 2, balance on"));
    assert!(nodes.order("status").contains(" leads shard 0"));
    assert!(nodes.order("nodes").contains("see quoring-ctl shards"));
    assert!(nodes.order("balance --dry-run").contains("nothing to move"));
    for key in (0..SHARDS).map(|shard| key_of(shard, "doomed")) {
        assert_eq!(nodes.router().repeat(&format!("SET {key} 1")), "OK");
    }
    let dry_run = || nodes.order("delete-keys *doomed --dry-run");
    assert!(dry_run().contains(&format!("would delete {SHARDS} keys")));
    nodes.order("delete-keys *doomed");
    assert!(dry_run().contains("would delete 0 keys"));
    assert_eq!(nodes.order("raise-version"), "OK\n");
    nodes.refuses("leaders together", "--replicas 3");
    nodes.refuses("move-shard 9 --to 2", "the shards are 0 to 3");

    nodes.order("leaders spread --replicas 3");
    nodes.order("balance off");
    (0..SHARDS).for_each(|shard| nodes.move_lead(shard, 2));
    assert!(nodes.order("balance --dry-run").contains("lead to "));
    nodes.order("drain 2");
    assert!(nodes.shards().iter().all(|shard| shard.leader != 2));
    await_that("status shows the drain", || nodes.order("status").contains("undrain 2"));
    nodes.order("undrain 2");
    nodes.order("balance on");
    await_that("node 2 leads again", || nodes.shards().iter().any(|shard| shard.leader == 2));
    writer.await_round();

    nodes.order("leaders together");
    writer.finish();
    nodes.cluster.await_equal().unwrap();
    let both = format!("MSET {} 1 {} 2", key_of(0, "a"), key_of(3, "b"));
    assert_eq!(nodes.router().run(&both), "OK");
}

#[test]
fn a_replica_moves_away_and_back_over_a_restart() {
    let mut nodes = Nodes::start_spread(3, "1000", 2);
    let writer = Writer::start(nodes.router());
    let (key, router) = (key_of(2, "kept"), &mut nodes.router());
    assert_eq!(router.repeat(&format!("SET {key} before")), "OK");
    let voters = nodes.shards().remove(2).voters;
    let (from, to) = (voters[0], (1..=3).find(|node| !voters.contains(node)).unwrap());
    nodes.move_replica(2, from, to);
    let holds = |nodes: &Nodes| nodes.ask(from, "INFO replication").contains("quoring_shard2:");
    await_that("the old node drops the shard", || !holds(&nodes));
    assert_eq!(router.repeat(&format!("SET {key} after")), "OK");

    nodes.cluster.kill(from - 1).unwrap();
    nodes.restart(from);
    nodes.move_replica(2, to, from);
    nodes.move_lead(2, from);
    assert!(holds(&nodes));
    assert_eq!(router.repeat(&format!("GET {key}")), "after");
    writer.finish();
}

#[test]
fn nodes_are_killed_stopped_added_and_removed_and_no_write_is_lost() {
    let mut nodes = Nodes::start_spread(3, "1000", 3);
    let mut writer = Writer::start(nodes.router());
    nodes.order("balance on");
    nodes.move_lead(0, 2);
    nodes.cluster.kill(1).unwrap();
    writer.await_round();
    await_that("the loss stands out", || {
        let (is_well, said) = nodes.ctl("shards");
        !is_well && said.contains("ONLY 2 OF 3 REPLICAS") && said.contains("DOWN")
    });
    nodes.restart(2);
    await_that("all is well", || nodes.ctl("shards").0);
    nodes.move_lead(0, 3);
    nodes.cluster.stop(2).unwrap();
    writer.await_round();
    nodes.restart(3);

    nodes.join();
    await_that("node 4 leads", || nodes.shards().iter().any(|shard| shard.leader == 4));
    writer.await_round();
    nodes.move_lead(0, 2);
    let subscriber = &mut nodes.client(2);
    subscriber.run("SUBSCRIBE news").unwrap();
    await_that("node 2 is removed", || {
        let (is_done, said) = nodes.ctl("remove-node 2 --wait 30");
        is_done || said.contains("node 2 was removed")
    });
    assert!(subscriber.read().is_err(), "it would miss messages");
    for command in ["PUBLISH news 1", "SUBSCRIBE news", "FLUSHALL"] {
        assert_eq!(nodes.ask(2, command), "READONLY This node was removed from the cluster");
    }
    assert!(nodes.ask(2, "GET key").starts_with("MOVED "));
    nodes.cluster.kill(1).unwrap();
    await_that("all shards are on the rest", || {
        nodes.shards().iter().all(|shard| shard.voters == [1, 3, 4])
    });
    writer.finish();
}
