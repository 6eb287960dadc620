//! Tests that `quoring-ctl` claims only what it has observed.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use harness::cases::converse;
use harness::site::Site;
use harness::{Cluster, Value};

#[test]
fn unfinished_work_shows_in_the_verdict_and_in_an_export() {
    let site = Site::new().unwrap();
    let server = site.start("data", "").unwrap();
    let client = &mut server.client().unwrap();
    converse(client, "HSET quoring-ctl:unfinished-restores import 0 => 1");
    for command in ["status", "status --json"] {
        let said = site.run(&server, command, false);
        assert!(said.contains("Degraded") && !said.contains("Healthy"), "{said}");
    }
    assert!(site.run(&server, "export @dump.rdb", true).contains("unfinished work: import"));

    let status = |succeeds| site.run(&server, "status --user u --password p", succeeds);
    converse(client, "ACL SETUSER u on >p +info => OK");
    assert!(status(false).contains("only this node was judged"));
    converse(client, "ACL SETUSER u +nodes|list => OK");
    assert!(status(true).contains("NOT CHECKED"));
    converse(client, "ACL SETUSER u +exists +hkeys %R~quoring-ctl:unfinished* => OK");
    assert!(status(false).contains("UNFINISHED"));
}

#[test]
fn status_judges_a_node_at_maxclients() {
    let site = Site::new().unwrap();
    let server = site.start("data", "").unwrap();
    let mut held = [(); 2].map(|()| server.client().unwrap());
    held.iter_mut().for_each(|client| converse(client, "PING => PONG"));
    converse(&mut held[0], "CONFIG SET maxclients 2 => OK");
    for command in ["status", "status --json"] {
        assert!(site.run(&server, command, true).contains("nearly out of connections"));
    }
}

#[test]
fn log_fails_at_a_missing_segment_unless_it_was_released() {
    let site = Site::new().unwrap();
    let segment = |name: &str, number: u64| site.path(&format!("{name}/core-0/{number:016x}.log"));
    let server = harness::Server::start(&site.path("data"), &["--cores", "1"]).unwrap();
    let (mut client, value) = (server.client().unwrap(), "x".repeat(100_000));
    let mut write = || assert_eq!(client.run(&format!("SET k {value}")).unwrap(), Value::ok());
    write();
    let leftover = std::fs::read(segment("data", 1)).unwrap();
    while !segment("data", 3).exists() {
        write();
    }
    std::fs::create_dir_all(site.path("gap/core-0")).unwrap();
    std::fs::write(segment("gap", 1), &leftover).unwrap();
    std::fs::copy(segment("data", 3), segment("gap", 3)).unwrap();
    assert!(site.ctl("log @gap/core-0", false).contains("MISSING: segments 2 to 2"));

    while segment("data", 2).exists() {
        (0..10).for_each(|_| write());
        server.client().unwrap().run("SAVE").unwrap();
    }
    server.stop().unwrap();
    std::fs::write(segment("data", 1), leftover).unwrap();
    site.ctl("log @data/core-0", true);
}

#[test]
fn can_stop_asks_the_remaining_voters() {
    let (site, cluster) = (Site::new().unwrap(), Cluster::start_steady(3).unwrap());
    let leader = cluster.leader().unwrap();
    let server = cluster.servers[leader].as_ref().unwrap();
    let can_stop = format!("can-stop {}", (leader + 1) % 3 + 1);
    site.run(server, &format!("{can_stop} --wait 60"), true);
    cluster.pause((leader + 2) % 3).unwrap();
    assert!(site.run(server, &can_stop, false).contains("is down"));
}

#[test]
fn force_quorum_is_refused_while_a_majority_answers() {
    let (site, mut cluster) = (Site::new().unwrap(), Cluster::start_steady(3).unwrap());
    cluster.leader().unwrap();
    let force = format!("force-quorum {} --yes", cluster.directory(0).display());
    cluster.kill(0).unwrap();
    assert!(site.ctl(&force, false).contains("two writable clusters"));
    cluster.kill(1).unwrap();
    // The kernel closes the sockets of a killed io_uring server some time after the process ends.
    let listens = |index| TcpStream::connect(("127.0.0.1", cluster.peer_port(index))).is_ok();
    let deadline = Instant::now() + Duration::from_secs(60);
    while listens(0) || listens(1) {
        assert!(Instant::now() < deadline, "a killed node still listens");
        std::thread::sleep(Duration::from_millis(10));
    }
    let said = site.ctl(&force, true);
    assert!(said.contains("warning: node 3 at") && said.contains("restore-shard"), "{said}");
}

#[test]
fn node_that_restarts_alone_names_its_peers_plainly() {
    let (site, mut cluster) = (Site::new().unwrap(), Cluster::start_steady(3).unwrap());
    cluster.leader().unwrap();
    (0..3).for_each(|place| cluster.kill(place).unwrap());
    cluster.start_node(0).unwrap();
    let said = site.run(cluster.servers[0].as_ref().unwrap(), "status", false);
    assert!(said.contains("Node 2 is down") && !said.contains("unknown address:"), "{said}");
}
