//! Tests `maxmemory` on a node that follows shards, from which it cannot evict.

use harness::cluster::{SHARDS, STEADY_MS};
use harness::site::Site;

use super::nodes::{Nodes, await_that, key_of};

const LIMIT_BYTES: u64 = 16 << 20;
const VALUE_BYTES: usize = 50_000;

fn figure(nodes: &Nodes, node: usize, name: &str) -> u64 {
    let (info, name) = (nodes.ask(node, "INFO memory"), format!("{name}:"));
    info.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse().unwrap()
}

#[test]
fn full_shards_of_other_leaders_leave_a_node_its_own_keys() {
    let flags = format!(" --maxmemory {LIMIT_BYTES} --maxmemory-policy allkeys-lru");
    let nodes = &Nodes::start_with(3, STEADY_MS, &flags);
    nodes.order("leaders spread --replicas 3");
    nodes.order("balance off");
    (0..SHARDS).for_each(|shard| nodes.move_lead(shard, shard.max(1)));
    await_that("the part of node 2", || figure(nodes, 2, "maxmemory_led") == LIMIT_BYTES / 4);
    let (router, kept) = (&mut nodes.router(), key_of(1, "kept"));
    assert_eq!(router.run(&format!("SET {kept} v")), "OK");
    let value = "v".repeat(VALUE_BYTES);
    // A shard above its share keeps its keys when its node leads no other.
    await_that("a large shard", || {
        let key = |number| key_of(3, &format!("{number}"));
        (0..120).for_each(|at| assert_eq!(router.run(&format!("SET {} {value}", key(at))), "OK"));
        nodes.ask(3, "DBSIZE") == "120"
    });
    nodes.move_lead(3, 2);
    nodes.move_lead(3, 3);
    nodes.await_reply(3, "DBSIZE", "120");
    for shard in [2, 3] {
        for number in 0..LIMIT_BYTES as usize / VALUE_BYTES {
            let key = key_of(shard, &number.to_string());
            assert_eq!(router.run(&format!("SET {key} {value}")), "OK");
        }
    }
    assert_eq!(router.run(&format!("GET {kept}")), "v");
    assert_eq!(router.run(&format!("SET {kept} w")), "OK");
    for node in 1..=3 {
        let data = || figure(nodes, node, "used_memory");
        // The log's buffers come on top of the limit.
        let is_held = || (LIMIT_BYTES / 3..LIMIT_BYTES / 4 * 5).contains(&data());
        await_that("the limit holds", is_held);
    }
}

#[test]
fn nodes_that_tiering_keeps_full_answer_and_report_room() {
    let flags = " --maxmemory 4mb --maxmemory-policy allkeys-lru --tiering yes";
    let nodes = &Nodes::start_with(3, STEADY_MS, flags);
    nodes.order("leaders spread --replicas 3");
    let (router, value) = (&mut nodes.router(), "v".repeat(VALUE_BYTES));
    (0..300).for_each(|key| assert_eq!(router.run(&format!("SET {key} {value}")), "OK"));
    (0..300).for_each(|key| assert!(router.run(&format!("GET {key}")) == value, "{key}"));
    // Healing and balancing use these sizes.
    await_that("sizes without the values", || {
        let shards = nodes.ask(1, "NODES SHARDS");
        let sum = |name| {
            shards
                .split_whitespace()
                .filter_map(|it| it.strip_prefix(name)?.parse::<u64>().ok())
                .sum::<u64>()
        };
        sum("keys=") == 300 && (1..1 << 20).contains(&sum("bytes="))
    });
}

#[test]
fn import_refuses_a_shard_that_can_neither_fit_its_share_nor_borrow() {
    let (site, nodes) = (Site::new().unwrap(), Nodes::start_with(3, STEADY_MS, " --maxmemory 4mb"));
    nodes.order("leaders spread --replicas 3");
    let source = site.start("source", "").unwrap();
    for number in 0..60 {
        source.client().unwrap().run(&format!("SETRANGE {{a}}{number} {VALUE_BYTES} x")).unwrap();
    }
    site.run(&source, "export @all.rdb", true);
    nodes.refuses(&site.expand("import @all.rdb --replace"), "its share of maxmemory is 1.0 MiB");
}
