//! Tests the event history.

use harness::Cluster;
use harness::cases::converse;
use harness::site::Site;

fn await_event(cluster: &Cluster, place: usize, part: &str) {
    cluster.await_reply(place, "NODES EVENTS", part).unwrap();
}

#[test]
fn history_outlives_its_leader_and_is_readable_without_a_majority() {
    let site = Site::new().unwrap();
    let flags = ["--archive", &site.expand("@archive"), "--archive-every", "200ms"];
    let mut cluster =
        Cluster::start_with(3, &[&flags[..], &["--election-timeout-ms", "2000"]].concat()).unwrap();
    await_event(&cluster, 0, "a base backup was completed");
    cluster.await_reply(0, "INFO replication", "quoring_settings_shared:1").unwrap();
    cluster.await_reply(0, "CONFIG SET slowlog-max-len 77", "OK").unwrap();
    cluster.ask("FLUSHALL").unwrap();
    await_event(&cluster, 0, "ran FLUSHALL for client 127.0.0.1:");

    let first = cluster.leader().unwrap();
    let (last, number) = ((first + 1) % 3, first + 1);
    await_event(&cluster, last, &format!("node {number} became leader"));
    cluster.kill(first).unwrap();
    await_event(&cluster, last, &format!("replacing node {number}"));
    await_event(&cluster, last, &format!("node {number} is unreachable"));
    cluster
        .ask_until(last, &format!("NODES REMOVE {number}"), |it| {
            !it.contains("again") && !it.contains("CLUSTERDOWN")
        })
        .unwrap();
    await_event(&cluster, last, &format!("node {number} was removed"));
    // Its reply means that every node has all earlier system records.
    cluster.await_reply(last, "CONFIG SET slowlog-max-len 78", "OK").unwrap();

    cluster.kill((first + 2) % 3).unwrap();
    cluster.await_reply(last, "NODES", "no leader").unwrap();
    let events = |flags| site.run(cluster.servers[last].as_ref().unwrap(), flags, true);
    assert!(events("events --since 1h").contains("was removed"));
    let settings = events("events --kind setting");
    assert!(settings.contains(r#"slowlog-max-len changed from "77" to "78""#), "{settings}");
    assert_eq!(settings.trim().lines().count(), 2, "{settings}");
}

#[test]
fn history_has_exactly_the_flushes_that_took_effect() {
    let flags = ["--cores", "2", "--election-timeout-ms", "2000"];
    let mut cluster = Cluster::start_with(3, &flags).unwrap();
    await_event(&cluster, 0, "became leader");
    let leader = cluster.leader().unwrap();
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    converse(&mut client, "MSET a 1 b x; CLIENT ROLLBACK ON => OK; MULTI; FLUSHDB; RENAME a c");
    assert!(client.run("EXEC").unwrap().flat().contains("no such key"));
    converse(&mut client, "EXISTS a b => 2; FLUSHALL => OK");
    cluster.kill(leader).unwrap();

    let survivor = (leader + 1) % 3;
    await_event(&cluster, survivor, "ran FLUSHALL");
    let history = cluster.ask_until(survivor, "NODES EVENTS", |it| it.contains("replacing node"));
    assert_eq!(history.unwrap().flat().matches(" flush ").count(), 1);
}

#[test]
fn history_is_bounded_by_kind_and_hides_passwords() {
    let cluster = Cluster::start_steady(2).unwrap();
    await_event(&cluster, 0, "became leader");
    let mut client = cluster.servers[cluster.leader().unwrap()].as_ref().unwrap().client().unwrap();
    for value in 1..=105 {
        let command =
            format!("CONFIG SET slowlog-max-len {value} latency-monitor-threshold {value}");
        client.await_reply(&command, "OK").unwrap();
    }
    client.await_reply("CONFIG SET requirepass hunter2", "OK").unwrap();
    let events = client.run("NODES EVENTS").unwrap().flat();
    assert_eq!(events.matches(" setting ").count(), 200, "{events}");
    assert!(events.contains("became leader") && !events.contains(r#"to "1""#), "{events}");
    assert!(events.contains(r#"requirepass changed from "" to "(hidden)""#), "{events}");
}

#[test]
fn outage_is_recorded_at_its_end() {
    let mut cluster = Cluster::start(3).unwrap();
    await_event(&cluster, 0, "became leader");
    (1..3).for_each(|place| cluster.kill(place).unwrap());
    cluster.await_reply(0, "NODES", "no leader").unwrap();
    // Only an outage of five seconds is recorded.
    std::thread::sleep(std::time::Duration::from_secs(6));
    cluster.start_node(1).unwrap();
    await_event(&cluster, 1, "node 1 had no leader for");
}
