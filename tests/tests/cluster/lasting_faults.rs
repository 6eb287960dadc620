//! Tests that a cluster serves beside long turns, slow clients and few open files.

use std::net::TcpStream;
use std::process::Command;

use harness::client::encode;
use harness::cluster::STEADY_MS;
use harness::server::binary;
use harness::{Client, Cluster, Value};

fn client_at(cluster: &Cluster, index: usize) -> Client {
    cluster.servers[index].as_ref().unwrap().client().unwrap()
}

#[test]
fn long_turn_at_the_leader_causes_no_election() {
    for cores in ["1", "4"] {
        let flags = ["--cores", cores, "--election-timeout-ms", "1500"];
        let cluster = Cluster::start_with(3, &flags).unwrap();
        let leader = cluster.leader().unwrap();
        let [mut own, mut forwarded] = [leader, (leader + 1) % 3].map(|it| client_at(&cluster, it));
        let terms = || {
            let info = cluster.ask_at(leader, "INFO everything").unwrap().flat();
            let fields = info.split([',', '\n']).filter(|it| it.starts_with("term="));
            Vec::from_iter(fields.map(String::from))
        };
        // The watcher learns of the peers within a quarter of a second.
        assert_eq!(own.run("BLPOP absent 0.5").unwrap().flat(), "nil");
        let before = terms();
        own.send(&["DEBUG", "SPIN", "4"]).unwrap();
        assert_eq!(forwarded.run("SET a 1").unwrap(), Value::ok());
        assert_eq!(own.read().unwrap(), Value::ok());
        assert_eq!(own.run("MSET a 1 b 2 c 3 d 4").unwrap(), Value::ok());
        assert!(!before.is_empty() && terms() == before, "{before:?}, then {:?}", terms());
    }
}

#[test]
fn hand_over_answers_every_write_of_a_slow_reader() {
    const WRITES: i64 = 800;
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let [follower, successor] = [1, 2].map(|distance| (leader + distance) % 3);
    let mut client = client_at(&cluster, follower);
    assert_eq!(client.run(&format!("SET big {}", "x".repeat(50_000))).unwrap(), Value::ok());
    let pair = [encode(&["INCR", "n"]), encode(&["GET", "big"])].concat();
    client.send_raw(&pair.repeat(WRITES as usize)).unwrap();
    // The follower stops reading from the leader once the client has 4 MiB of unread replies.
    cluster.ask_until(leader, "GET n", |it| it.parse().is_ok_and(|n: i64| n > 100)).unwrap();
    let port = cluster.servers[successor].as_ref().unwrap().address().port();
    cluster.hand_over(leader, &format!("FAILOVER TO 127.0.0.1 {port}")).unwrap();
    // This outlasts a follower's waits for the former leader and for the next one.
    assert_eq!(cluster.ask("BLPOP absent 5").unwrap().flat(), "nil");
    for count in 1..=WRITES {
        assert_eq!(client.read().unwrap().flat(), count.to_string());
        assert_eq!(client.read().unwrap().flat().len(), 50_000);
    }
}

#[test]
fn every_admitted_client_can_write_with_few_open_files() {
    let flags = ["--election-timeout-ms", STEADY_MS, "--log-segment-bytes", "1mb", "--cores", "1"];
    let mut cluster = Cluster::prepare(3, &flags).unwrap();
    for index in 0..3 {
        let mut command = Command::new("sh");
        command.args(["-c", "ulimit -n 400; exec \"$0\" \"$@\""]).arg(binary().unwrap());
        cluster.launch_node(index, command).unwrap();
    }
    cluster.await_ready().unwrap();
    let leader = cluster.leader().unwrap();
    let mut operator = client_at(&cluster, leader);
    let admitted_at = |index: usize| {
        let connect = || {
            let mut client = Client::connect(cluster.servers[index].as_ref()?.address()).ok()?;
            client.run("ECHO admitted").is_ok_and(|it| it.flat() == "admitted").then_some(client)
        };
        Vec::from_iter(std::iter::from_fn(connect).take(400))
    };
    let mut clients = Vec::from_iter((0..3).flat_map(admitted_at));
    assert!((150..400).contains(&clients.len()), "{} clients are admitted", clients.len());
    let refusal = operator.run("CONFIG SET maxclients 200").unwrap().flat();
    assert!(refusal.ends_with(&format!("try with {}", clients.len().div_ceil(3))), "{refusal}");
    let connect_idly = |index| TcpStream::connect(("127.0.0.1", cluster.peer_port(index))).unwrap();
    // Each round fills several segments, which need open files.
    let write = format!("SET key {}", "x".repeat(20_000));
    for _ in 0..2 {
        for client in &mut clients {
            let reply = harness::cluster::run_when_led(client, &write);
            assert_eq!(reply.unwrap(), Value::ok());
        }
        let _idle = Vec::from_iter([0, 1, 2].repeat(250).into_iter().map(connect_idly));
        (0..200).for_each(|_| assert_eq!(operator.run(&write).unwrap(), Value::ok()));
        operator.run("FAILOVER").unwrap();
    }
}

#[test]
fn node_reports_that_it_has_caught_up_with_a_long_election_timeout() {
    let mut cluster = Cluster::start_with(3, &["--election-timeout-ms", "5000"]).unwrap();
    let follower = (cluster.leader().unwrap() + 1) % 3;
    cluster.kill(follower).unwrap();
    let write = format!("SET key {}", "x".repeat(1 << 20));
    (0..50).for_each(|_| assert_eq!(cluster.ask(&write).unwrap(), Value::ok()));
    cluster.start_node(follower).unwrap();
    cluster.await_info(follower, |info| info.contains("quoring_synced:1")).unwrap();
}
