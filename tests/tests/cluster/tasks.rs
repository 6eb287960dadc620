//! Tests the commands that act on a whole cluster: new token, new key, and restore.

use std::process::Command;

use harness::cluster::{STEADY_MS, TOKEN};
use harness::encryption::{KEY_VARIABLE, identity_of};
use harness::ports::Port;
use harness::server::binary;
use harness::site::Site;
use harness::{Cluster, Server};
use replication::link::proof::Key;

fn node(cluster: &Cluster, place: usize) -> &Server {
    cluster.servers[place].as_ref().unwrap()
}

#[test]
fn token_rotation_waits_for_all_nodes_and_finishes_an_interrupted_one() {
    const NEW: &str = "the next secret of a test";
    let (site, mut cluster) = (Site::new().unwrap(), Cluster::start_steady(3).unwrap());
    std::fs::write(site.path("token"), NEW).unwrap();
    let leader = cluster.leader().unwrap();
    let other = (leader + 1) % 3;
    cluster.await_pins().unwrap();
    cluster.await_reply(leader, "CONFIG SET slowlog-log-slower-than 0", "OK").unwrap();

    let (abandoned, unknown) = ("x".repeat(32), "y".repeat(32));
    for (command, reply) in [
        (format!("ADD {abandoned}"), "OK"),
        (format!("COMMIT {abandoned} 2"), "a node has joined"),
        (format!("COMMIT {unknown} 3"), "not the node's newest token"),
        ("ADD short".into(), "32 bytes"),
    ] {
        cluster.await_reply(leader, &format!("NODETOKEN {command}"), reply).unwrap();
    }
    let log = cluster.ask_at(leader, "SLOWLOG GET 128").unwrap().flat();
    assert!(log.contains("NODETOKEN ADD") && !log.contains(&abandoned), "{log}");

    cluster.kill(other).unwrap();
    let said = site.run(node(&cluster, leader), "rotate-token --file @token --wait 0", false);
    assert!(said.contains("UNFINISHED"), "{said}");
    cluster.start_node(other).unwrap();
    for place in [leader, other] {
        site.run(node(&cluster, place), "rotate-token --file @token --wait 60", true);
    }
    for place in 0..3 {
        let keys = identity_of(cluster.directory(place)).unwrap().keys;
        assert_eq!(keys, Some(Key::of_token(NEW.as_bytes()).into()));
        cluster.await_reply(place, "INFO replication", "quoring_cluster_tokens:1").unwrap();
        cluster.await_reply(place, "SET forwarded 1", "OK").unwrap();
    }
    // Its flags still have the old token.
    cluster.kill(other).unwrap();
    cluster.start_node(other).unwrap();
    cluster.await_links(other).unwrap();
}

#[test]
fn a_removed_node_that_missed_a_rotation_rejoins_with_the_new_token() {
    // A Kubernetes secret from a file keeps its line break.
    const NEW: &str = "the next secret of a test\n";
    let (site, cluster) = (Site::new().unwrap(), Cluster::start_steady(2).unwrap());
    let (port, directory) = (Port::reserve().unwrap(), site.path("joiner"));
    let flags = format!(
        "--cores 1 --auto-rejoin yes --election-timeout-ms {STEADY_MS} --peer-port {} \
         --join 127.0.0.1:{} --cluster-token",
        port.number,
        cluster.peer_port(0)
    );
    let start =
        |token| Server::start(&directory, &flags.split(' ').chain([token]).collect::<Vec<_>>());
    drop(start(TOKEN).unwrap());
    site.run(node(&cluster, 0), "remove-node 3", true);
    std::fs::write(site.path("token"), NEW).unwrap();
    site.run(node(&cluster, 0), "rotate-token --file @token --wait 60", true);

    drop(start("a mistyped token").unwrap());
    assert!(start(NEW).is_err() && site.path("joiner.removed-3").exists());
    let _joiner = start(NEW).unwrap();
    cluster.await_reply(0, "NODES LIST", "node=4 ").unwrap();
}

#[test]
fn key_rotation_waits_until_every_node_has_the_new_key() {
    let site = Site::new().unwrap();
    let old = "1".repeat(64);
    let new = "2".repeat(64);
    let mount = |place: usize, keys: &str| {
        std::fs::write(site.path("draft"), keys).unwrap();
        std::fs::rename(site.path("draft"), site.path(&format!("key{place}"))).unwrap();
    };
    let program = |place: usize| {
        let mut command = Command::new(binary().unwrap());
        command.env(KEY_VARIABLE, site.expand(&format!("file:@key{place}")));
        command
    };
    let flags = [
        "--archive",
        &site.expand("@archive"),
        "--archive-every",
        "200ms",
        "--election-timeout-ms",
        STEADY_MS,
    ];
    let mut cluster = Cluster::prepare(3, &flags).unwrap();
    for place in 0..3 {
        mount(place, &old);
        cluster.launch_node(place, program(place)).unwrap();
    }
    cluster.await_ready().unwrap();
    cluster.await_reply(0, "INFO archive", "archive_status:ok").unwrap();
    assert!(
        site.run(node(&cluster, 0), "rotate-key --wait 60", true).contains("No node was offered")
    );

    (0..2).for_each(|place| mount(place, &format!("{new}\n{old}")));
    let status = || cluster.ask_at(0, "ENCRYPTION STATUS").unwrap();
    let (before, said) = (status(), site.run(node(&cluster, 0), "rotate-key --wait 1", false));
    assert!(said.contains("the key source of node 3") && status() == before, "{said}");
    mount(2, &format!("{new}\n{old}"));
    site.run(node(&cluster, 1), "rotate-key --new-key file:@key0 --wait 60", true);
    cluster.await_reply(0, "NODES EVENTS", "node 3 renewed its encryption keys").unwrap();

    (0..3).for_each(|place| cluster.kill(place).unwrap());
    for place in 0..3 {
        mount(place, &new);
        cluster.launch_node(place, program(place)).unwrap();
    }
    cluster.await_ready().unwrap();
    site.ctl("restore @archive --latest --dir @restored --encryption-key file:@key0", true);
}

#[test]
fn restore_forms_a_cluster_with_the_keys_users_and_settings_of_the_archive() {
    let site = Site::new().unwrap();
    let lost = Cluster::start_with(
        2,
        &[
            "--election-timeout-ms",
            STEADY_MS,
            "--archive",
            &site.expand("@old"),
            "--archive-every",
            "200ms",
        ],
    )
    .unwrap();
    lost.await_reply(0, "INFO archive", "archive_status:ok").unwrap();
    for command in [
        "MSET a 1 b 2",
        "CONFIG SET slowlog-max-len 77",
        "ACL SETUSER shop on >secret ~shop:* +get (~b +set)",
        "ACL SETUSER default -keys",
        "SET quoring-ctl:unfinished 1",
    ] {
        lost.await_reply(0, command, "OK").unwrap();
    }
    let user = lost.ask("ACL GETUSER shop").unwrap();
    site.run(node(&lost, 0), "archive mark @old end", true);
    drop(lost);

    let ports = [(); 3].map(|()| Port::reserve().unwrap());
    let join = ports.each_ref().map(|port| format!("127.0.0.1:{}", port.number)).join(",");
    let nodes = ports.each_ref().map(|Port { number, .. }| {
        let flags =
            format!("--cores 1 --peer-port {number} --join {join} --election-timeout-ms 2000");
        let flags: Vec<_> = flags.split(' ').chain(["--cluster-token", TOKEN]).collect();
        Server::start_waiting(&site.path(&number.to_string()), &flags).unwrap()
    });
    let said = site.run(&nodes[0], "restore @old --to-mark end --cluster --fence", true);
    assert!(said.contains("default is NOT CHANGED") && said.contains("archive is OFF"), "{said}");
    let mut client = nodes[0].client().unwrap();
    assert_eq!(client.run("MGET a b").unwrap().flat(), "1 2");
    assert_eq!(client.run("EXISTS quoring-ctl:unfinished").unwrap().flat(), "0");
    assert_eq!(client.run("ACL GETUSER shop").unwrap(), user);
    client.await_reply("CONFIG GET slowlog-max-len", "77").unwrap();
    client.await_reply("NODES", "node=3 ").unwrap();
    assert!(site.run(&nodes[0], "restore @old --latest --cluster", false).contains("has keys"));
}
