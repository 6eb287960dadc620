//! Tests shards without a majority, and nodes that miss messages.

use std::ffi::OsStr;

use harness::Server;
use harness::cluster::{SHARDS, STEADY_MS};
use harness::server::ctl;

use super::nodes::{Nodes, await_that, key_of};

/// Node 1 holds shards 0 and 1, node 2 shards 0 and 2, node 3 shards 0 and 3.
fn start_without_copies() -> Nodes {
    let nodes = Nodes::start_spread(3, "1000", 1);
    for shard in 1..SHARDS {
        let from = nodes.shards().remove(shard).voters[0];
        if from != shard {
            nodes.move_replica(shard, from, shard);
        }
    }
    for shard in 0..SHARDS {
        assert_eq!(nodes.router().repeat(&format!("SET {} v", key_of(shard, "a"))), "OK");
    }
    nodes
}

#[test]
fn a_shard_that_is_down_shows_and_the_others_are_served() {
    let mut nodes = start_without_copies();
    nodes.cluster.kill(2).unwrap();
    // Either node may lead the first shard, and so decide on the removal.
    for node in [1, 2] {
        nodes.await_reply(node, "INFO replication", "quoring_shards_down:1\r");
    }
    nodes.await_reply(1, "CLUSTER INFO", "cluster_slots_fail:4096\r");
    assert!(nodes.router().run(&format!("GET {}", key_of(3, "a"))).starts_with("CLUSTERDOWN"));
    nodes.refuses("status", "1 WITHOUT A LEADER");
    nodes.refuses("remove-node 3", "shard 3 has no leader");

    // The first shard is down too.
    nodes.cluster.kill(1).unwrap();
    nodes.await_reply(
        1,
        "CLUSTER INFO",
        "cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:4096\r",
    );
    assert_eq!(nodes.router().repeat(&format!("GET {}", key_of(1, "a"))), "v");
    nodes.await_reply(
        1,
        &format!("SET {} v", key_of(1, "a")),
        "cannot reach the leader of shard 0",
    );
    assert_eq!(nodes.order("ready"), "ready\n");
    await_that("the shards", || nodes.shards().iter().map(|it| it.leader).eq([0, 1, 0, 0]));
}

#[test]
fn a_node_that_goes_on_alone_serves_only_the_shards_that_it_held() {
    let mut nodes = start_without_copies();
    nodes.await_reply(1, "INFO replication", "quoring_shards_held:2\r");
    assert_eq!(nodes.ask(1, "SAVE"), "OK");
    (0..3).for_each(|place| nodes.cluster.kill(place).unwrap());
    let directory = nodes.cluster.directory(0);
    assert!(ctl(&["detach".as_ref(), directory.as_ref()]).unwrap().0);
    let server = Server::start(directory, &[]).unwrap();
    let client = &mut server.client().unwrap();
    for shard in 0..SHARDS {
        let key = key_of(shard, "a");
        match shard {
            0 | 1 => client.await_reply(&format!("GET {key}"), "v").unwrap(),
            _ => assert!(
                client.run(&format!("SET {key} w")).unwrap().flat().starts_with("CLUSTERDOWN")
            ),
        }
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    let words =
        format!("export {} --only-shards 1 --at {}", file.path().display(), server.address());
    let (is_done, said) = ctl(&words.split(' ').map(OsStr::new).collect::<Vec<_>>()).unwrap();
    assert!(is_done && said.contains("exported 1 keys"), "{said}");
}

#[test]
fn a_node_that_had_joined_and_goes_on_alone_begins_no_shard_empty() {
    let mut nodes = start_without_copies();
    nodes.join();
    await_that("node 4 votes", || nodes.shards()[0].voters.contains(&4));
    nodes.move_lead(0, 4);
    (0..4).for_each(|place| nodes.cluster.kill(place).unwrap());
    let directory = nodes.directory_of_joined();
    assert!(ctl(&["detach".as_ref(), directory.as_ref()]).unwrap().0);
    let server = Server::start(directory, &[]).unwrap();
    let client = &mut server.client().unwrap();
    client.await_reply(&format!("GET {}", key_of(0, "a")), "v").unwrap();
    client.await_reply("INFO replication", "quoring_shards_down:3\r").unwrap();
}

#[test]
fn a_subscriber_whose_node_stands_still_gets_all_messages_or_is_disconnected() {
    let nodes = &Nodes::start_spread(3, STEADY_MS, 3);
    (0..SHARDS).for_each(|shard| nodes.move_lead(shard, 1));
    let (subscriber, publisher) = (&mut nodes.client(3), &mut nodes.client(1));
    assert_eq!(subscriber.run("SUBSCRIBE c").unwrap().flat(), "subscribe c 1");
    let mut publish_meanwhile = |payload: &str, count: usize| {
        nodes.cluster.pause(2).unwrap();
        await_that("node 3 is silent", || {
            let said = nodes.ask(1, "NODES");
            said.lines().any(|line| line.starts_with("node=3 ") && !line.contains("link=up"))
        });
        for _ in 0..count {
            publisher.send(&["PUBLISH", "c", payload]).unwrap();
            assert_eq!(publisher.read().unwrap().flat(), "0");
        }
        nodes.cluster.servers[2].as_ref().unwrap().signal(libc::SIGCONT);
    };
    publish_meanwhile("one", 1);
    // Only a link that broke meanwhile may cost the connection.
    if let Ok(message) = subscriber.read() {
        assert_eq!(message.flat(), "message c one");
    }

    let subscriber = &mut nodes.client(3);
    assert_eq!(subscriber.run("SUBSCRIBE c").unwrap().flat(), "subscribe c 1");
    let count = 100;
    publish_meanwhile(&"x".repeat(1 << 20), count);
    let (heard, end) = (0..).find_map(|heard| Some((heard, subscriber.read().err()?))).unwrap();
    let timed_out = end
        .downcast_ref::<std::io::Error>()
        .is_some_and(|it| it.kind() == std::io::ErrorKind::WouldBlock);
    assert!(heard < count && !timed_out, "{heard}: {end}");
}
