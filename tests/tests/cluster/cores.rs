//! Tests that shards which are always reserved or borrowed hold up no change of the cluster.

use std::sync::atomic::{AtomicBool, Ordering};

use harness::cases::activate_cores;
use harness::client::encode;
use harness::{Client, Cluster};

#[test]
fn a_node_is_drained_beside_rounds_and_trips() {
    let flags = ["--cores", "4", "--shards", "4", "--election-timeout-ms", "3000"];
    let cluster = Cluster::start_with(3, &flags).unwrap();
    let (leader, is_done) = (cluster.leader().unwrap(), AtomicBool::new(false));
    let address = cluster.addresses()[leader];
    let write = |name: &str| {
        let mut client = Client::connect(address).unwrap();
        let commands = encode(&[name, "a", "1", "b", "1", "c", "1", "d", "1"]).repeat(50);
        for _ in (0..100_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            client.send_raw(&commands).unwrap();
            (0..50).for_each(|_| drop(client.read().unwrap()));
        }
    };
    std::thread::scope(|scope| {
        for name in ["MSET", "MSETNX"].repeat(8) {
            scope.spawn(move || write(name));
        }
        // A failed MSETNX leaves transaction parts without effects, whose index no change may take.
        let order = |verb| {
            cluster.await_reply(leader, &format!("NODES {verb} {}", (leader + 1) % 3 + 1), "OK")
        };
        let drained = (cluster.await_reply(leader, "GET d", "1"))
            .and_then(|()| ["DRAIN", "UNDRAIN"].into_iter().cycle().take(11).try_for_each(order))
            .and_then(|()| cluster.await_reply(leader, "NODES", "drained"));
        is_done.store(true, Ordering::Relaxed);
        drained.unwrap();
    });
    cluster.await_equal().unwrap();
}

#[test]
fn an_order_is_refused_while_its_opposite_has_yet_to_take_effect() {
    let cluster = Cluster::start_steady(3).unwrap();
    cluster.await_pins().unwrap();
    let leader = cluster.leader().unwrap();
    let node = ((leader + 1) % 3 + 1).to_string();
    let mut client = Client::connect(cluster.addresses()[leader]).unwrap();
    let orders = ["DRAIN", "UNDRAIN"].map(|verb| encode(&["NODES", verb, &node])).concat();
    // The first order is refused too while an earlier change is under way.
    let second = (0..100_000).find_map(|_| {
        client.send_raw(&orders).unwrap();
        let [first, second] = [(); 2].map(|()| client.read().unwrap().flat());
        (first == "OK").then_some(second)
    });
    assert!(second.as_ref().is_some_and(|it| it.contains("under way")), "{second:?}");
    cluster.await_reply(leader, "NODES", "drained").unwrap();
}

#[test]
fn active_cores_change_on_all_nodes_while_a_follower_forwards_writes() {
    let flags = ["--cores-max", "4", "--shards", "4", "--election-timeout-ms", "3000"];
    let mut cluster = Cluster::start_with(3, &flags).unwrap();
    let (leader, is_done) = (cluster.leader().unwrap(), AtomicBool::new(false));
    let addresses = cluster.addresses();
    let write = || {
        let mut client = Client::connect(addresses[(leader + 1) % 3]).unwrap();
        let rounds =
            (1..1_000_000).take_while(|round| *round == 1 || !is_done.load(Ordering::Relaxed));
        let count = |round: &u32| {
            for key in ["a", "b", "c", "d"] {
                assert_eq!(client.run(&format!("INCR {key}")).unwrap().flat(), round.to_string());
            }
        };
        rounds.inspect(count).last().unwrap()
    };
    let rounds = std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        let mut changes = [4, 2, 1, 3].into_iter().flat_map(|it| addresses.iter().zip([it; 3]));
        let changed = changes.try_for_each(|(address, count)| {
            activate_cores(&mut Client::connect(*address)?, count)
        });
        is_done.store(true, Ordering::Relaxed);
        changed.unwrap();
        writer.join().unwrap()
    });
    assert_eq!(cluster.leader().unwrap(), leader);
    (0..3).for_each(|node| cluster.kill(node).unwrap());
    (0..3).for_each(|node| cluster.start_node(node).unwrap());
    assert_eq!(cluster.ask("MGET a b c d").unwrap().flat(), vec![rounds.to_string(); 4].join(" "));
    cluster.await_equal().unwrap();
}

#[test]
fn a_follower_that_activates_cores_before_it_has_a_leader_can_read_all_shards() {
    let mut cluster = Cluster::start_with(3, &["--cores-max", "4", "--shards", "4"]).unwrap();
    cluster.ask("MSET a 1 b 1 c 1 d 1").unwrap();
    cluster.await_equal().unwrap();
    // The node misses a write, so that it cannot be elected.
    cluster.kill(0).unwrap();
    cluster.ask("MSET a 2 b 2 c 2 d 2").unwrap();
    (1..3).for_each(|node| cluster.kill(node).unwrap());
    cluster.start_node(0).unwrap();
    activate_cores(&mut Client::connect(cluster.addresses()[0]).unwrap(), 4).unwrap();
    (1..3).for_each(|node| cluster.start_node(node).unwrap());
    cluster.await_equal().unwrap();
}
