//! Tests that a node restarted with its old id and an empty directory is excluded until its
//! directory is restored.

use std::process::Command;
use std::time::{Duration, Instant};

use harness::server::binary;
use harness::{Cluster, Value};

const WAIT_MAX: Duration = Duration::from_secs(60);

#[test]
fn a_wiped_follower_takes_no_part_and_the_cluster_goes_on() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    // Wait until all nodes are linked.
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    let (wiped, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    assert_eq!(client.run("SET a 1").unwrap(), Value::ok());
    cluster.kill(wiped).unwrap();
    let own = cluster.wipe(wiped).unwrap();
    cluster.start_node(wiped).unwrap();
    // Both sides log the cause and the affected node.
    let names = |from: usize, what: &str| {
        let said = cluster.servers[from].as_ref().unwrap().await_line(what, WAIT_MAX);
        assert!(said.is_some(), "node {} does not say: {what}", from + 1);
    };
    let number = wiped + 1;
    names(leader, &format!("node {number} is rejected: it connected with another data"));
    names(third, &format!("node {number} is rejected: it connected with another data"));
    names(wiped, "knows it by another data directory");
    assert_eq!(client.run("SET a 2").unwrap(), Value::ok(), "two of three go on");
    // Without the third one there is no majority: the wiped one is not counted, nor does it vote.
    cluster.kill(third).unwrap();
    let began = Instant::now();
    loop {
        let reply = cluster.servers[leader].as_ref().unwrap().client().unwrap().run("SET a 3");
        match reply {
            Ok(Value::Error(error)) => {
                assert!(error.starts_with("CLUSTERDOWN "), "{error}");
                break;
            }
            Ok(reply) => panic!("acknowledged without a majority: {reply:?}"),
            // Disconnected, because the leader stepped down.
            Err(_) => assert!(began.elapsed() < WAIT_MAX, "it still holds clients"),
        }
    }
    let mut reader = cluster.reader(wiped).unwrap();
    // The wiped node has received no data.
    let refusal = "READONLY The other nodes know this one by another data directory; it is \
                 excluded from the cluster";
    assert_eq!(reader.run("GET a").unwrap(), Value::Error(refusal.into()));
    for _ in 0..20 {
        for place in [leader, wiped] {
            cluster
                .await_info(place, |info| {
                    info.contains("role:slave") && info.contains("quoring_leader:0")
                })
                .unwrap();
        }
    }
    // With its original directory the node rejoins.
    cluster.kill(wiped).unwrap();
    cluster.put_back(wiped, own);
    cluster.start_node(wiped).unwrap();
    let leader = cluster.leader().unwrap();
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    let value = client.run("GET a").unwrap();
    // The last write went to a leader without a majority, so its outcome is unknown.
    assert!(value == Value::bulk("2") || value == Value::bulk("3"), "{value:?}");
    cluster.start_node(third).unwrap();
    cluster.await_equal().unwrap();
}

/// The wiped nodes are a majority, and the third, which has the data, is still down.
#[test]
fn two_nodes_that_lost_their_directories_begin_no_empty_cluster() {
    let mut cluster = Cluster::start(3).unwrap();
    cluster.ask("SET a precious").unwrap();
    // The first two are a majority: the third may not have connected to them yet.
    cluster.await_links(2).unwrap();
    cluster.await_equal().unwrap();
    (0..3).for_each(|place| cluster.kill(place).unwrap());
    let _lost = [0, 1].map(|place| cluster.wipe(place).unwrap());
    let launch = |cluster: &mut Cluster, place: usize| {
        cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
    };
    for place in [0, 1] {
        launch(&mut cluster, place);
    }
    let ask = |cluster: &Cluster, place: usize| {
        let server = cluster.servers[place].as_ref().unwrap();
        server.client().unwrap().run("GET a").unwrap()
    };
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(1) {
        for place in 0..2 {
            let reply = ask(&cluster, place);
            assert!(matches!(&reply, Value::Error(why) if why.starts_with("LOADING")), "{reply:?}");
        }
    }
    launch(&mut cluster, 2);
    cluster.await_ready().unwrap();
    let what = "knows it by another data directory";
    for place in 0..2 {
        let server = cluster.servers[place].as_ref().unwrap();
        assert!(server.await_line(what, WAIT_MAX).is_some());
        let reply = ask(&cluster, place);
        assert!(matches!(reply, Value::Error(_)), "{reply:?}");
    }
    // They know the cluster's id now, and nobody is left to refuse them.
    (0..3).for_each(|place| cluster.kill(place).unwrap());
    (0..2).for_each(|place| cluster.start_node(place).unwrap());
    let first = cluster.servers[0].as_ref().unwrap();
    assert!(first.await_line("votes only once node 3 has accepted", WAIT_MAX).is_some());
    assert!(ask(&cluster, 0).flat().starts_with("CLUSTERDOWN"));
    let mut reader = cluster.reader(0).unwrap();
    for command in ["GET a", "MGET a b c", "DBSIZE", "SCAN 0", "EVAL_RO return 1 a"] {
        assert!(reader.run(command).unwrap().flat().starts_with("LOADING"), "{command}");
    }
}

#[test]
fn nodes_that_are_added_to_the_list_do_not_outvote_the_members() {
    let mut cluster = Cluster::prepare(5, &["--election-timeout-ms", "1000"]).unwrap();
    let founders = cluster.nodes().split(',').take(2).collect::<Vec<_>>().join(",");
    let launch = |cluster: &mut Cluster, places: std::ops::Range<usize>| {
        places.for_each(|it| cluster.launch_node(it, Command::new(binary().unwrap())).unwrap());
        cluster.await_ready().unwrap();
    };
    cluster.more.extend(["--nodes".into(), founders]);
    launch(&mut cluster, 0..2);
    cluster.await_reply(0, "SET k v", "OK").unwrap();
    (0..2).for_each(|place| cluster.kill(place).unwrap());
    cluster.more.truncate(2);
    launch(&mut cluster, 0..5);
    for added in cluster.servers[2..].iter().flatten() {
        assert!(added.await_line("votes only once node", WAIT_MAX).is_some());
    }
    assert_eq!(cluster.ask_at(0, "GET k").unwrap().flat(), "v");
}
