//! Tests that a cluster takes the values that a standalone server takes (ADR 124).

use harness::site::Site;
use harness::{Cluster, encode};

/// More than a link queues, and more than may be uncommitted.
const VALUE_BYTES: usize = 70 << 20;

#[test]
fn large_value_reaches_a_follower_that_was_down_and_survives_a_failover() {
    let flags = ["--election-timeout-ms", "3000", "--shards", "4", "--cores", "2"];
    let mut cluster = Cluster::start_with(3, &flags).unwrap();
    let leader = cluster.leader().unwrap();
    let [follower, absent] = [1, 2].map(|distance| (leader + distance) % 3);
    cluster.await_equal().unwrap();
    cluster.kill(absent).unwrap();
    let mut client = cluster.servers[follower].as_ref().unwrap().client().unwrap();
    client.send(&["SET", "a", &format!("{}end", "v".repeat(VALUE_BYTES))]).unwrap();
    assert_eq!(client.read().unwrap().flat(), "OK");
    // The keys are in different shards, so the whole value is logged again.
    assert_eq!(client.run("RENAME a b").unwrap().flat(), "OK");
    cluster.start_node(absent).unwrap();
    cluster.await_equal().unwrap();
    cluster.kill(leader).unwrap();
    let read = format!("GETRANGE b {} -1", VALUE_BYTES - 1);
    assert_eq!(cluster.ask(&read).unwrap().flat(), "vend");
}

#[test]
fn backup_with_a_large_sketch_is_restored_into_a_cluster() {
    let site = Site::new().unwrap();
    let source = site.start("source", "--archive @archive").unwrap();
    let mut client = source.client().unwrap();
    // The sketch has 56 MB, and travels as one RESTORE.
    for command in ["SET small 1", "CMS.INITBYPROB big 0.000001 0.01", "CMS.INCRBY big a 5"] {
        client.run(command).unwrap();
    }
    site.run(&source, "archive mark @archive full", true);
    let cluster = Cluster::start_steady(3).unwrap();
    let target = cluster.servers[cluster.leader().unwrap()].as_ref().unwrap();
    cluster.ask("FLUSHALL").unwrap();
    site.run(target, "restore @archive --to-mark full --all", true);
    assert_eq!(cluster.ask("CMS.QUERY big a").unwrap().flat(), "5");
    assert_eq!(cluster.ask("GET small").unwrap().flat(), "1");
    cluster.await_equal().unwrap();
}

#[test]
fn a_large_value_activates_all_cores_of_each_node_while_it_arrives() {
    let flags = ["--election-timeout-ms", "3000", "--shards", "2", "--cores-max", "2"];
    let cluster = Cluster::start_with(3, &flags).unwrap();
    let leader = cluster.leader().unwrap();
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    let command = encode(&["SET", "a", &"v".repeat(VALUE_BYTES)]);
    let (start, rest) = command.split_at(1 << 20);
    client.send_raw(start).unwrap();
    cluster.await_reply(leader, "INFO server", "active_cores:2").unwrap();
    assert_eq!(cluster.ask("SET b 1").unwrap().flat(), "OK");
    client.send_raw(rest).unwrap();
    assert_eq!(client.read().unwrap().flat(), "OK");
    cluster.await_equal().unwrap();
    (0..3).for_each(|node| cluster.await_reply(node, "INFO server", "active_cores:2").unwrap());
}

#[test]
fn long_writes_run_on_a_thread_in_the_order_of_their_pipeline() {
    let flags = ["--election-timeout-ms", "3000", "--shards", "2", "--cores", "2"];
    let mut cluster = Cluster::start_with(3, &flags).unwrap();
    let leader = cluster.leader().unwrap();
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    let value = "v".repeat(32 << 20);
    // One of the two keys belongs to another core than the client does.
    for key in ["a", "b"] {
        let pipeline = [encode(&["SET", key, &value]), encode(&["APPEND", key, "end"])];
        client.send_raw(&pipeline.concat()).unwrap();
        assert_eq!([(); 2].map(|()| client.read().unwrap().flat()), ["OK", "33554435"]);
    }
    let info = client.run("INFO stats").unwrap().flat();
    let count = info.lines().find_map(|line| line.strip_prefix("large_commands:")).unwrap();
    assert!(count.trim().parse::<u64>().unwrap() >= 2, "{count}");
    cluster.await_equal().unwrap();
    cluster.kill(leader).unwrap();
    for key in ["a", "b"] {
        assert_eq!(cluster.ask(&format!("GETRANGE {key} -4 -1")).unwrap().flat(), "vend");
    }
}
