//! Tests that the nodes of a cluster have the same databases, if its version allows them.

use harness::cases::converse;
use harness::site::Site;
use harness::{Client, Cluster};
use replication::version::Version;

fn client(cluster: &Cluster, place: usize) -> Client {
    cluster.servers[place].as_ref().unwrap().client().unwrap()
}

#[test]
fn high_databases_wait_for_version_12_and_then_work_at_every_node() {
    let mut cluster =
        Cluster::start_at_version(Version::OLDEST_SERVED.0, &["--databases", "20"]).unwrap();
    let leader = cluster.leader().unwrap();
    let [follower, other] = [1, 2].map(|step| (leader + step) % 3);
    for command in ["SELECT 16", "CONFIG SET databases 300", "MOVE k 16", "SWAPDB 0 16"] {
        let reply = client(&cluster, follower).run(command).unwrap().flat();
        assert!(reply.starts_with("ERR") && reply.contains("cluster version 12"), "{reply}");
    }
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    client(&cluster, leader).await_reply("NODES RAISE-VERSION", "OK").unwrap();
    cluster.await_reply(follower, "CONFIG GET databases", "20").unwrap();
    converse(&mut client(&cluster, follower), "CONFIG SET databases 300 => OK");
    converse(&mut client(&cluster, other), "SELECT 299 => OK; SET k 1 => OK; COPY k k DB 256 => 1");
    cluster.hand_over(leader, "FAILOVER").unwrap();
    cluster.kill(other).unwrap();
    cluster.start_node(other).unwrap();
    cluster.leader().unwrap();
    for place in 0..3 {
        let mut client = client(&cluster, place);
        client.await_reply("SELECT 256", "OK").unwrap();
        client.await_reply("GET k", "1").unwrap();
        converse(&mut client, "SELECT 300 => ERR DB index is out of range");
    }
}

#[test]
fn a_standby_at_version_11_waits_before_high_databases() {
    let site = Site::new().unwrap();
    let primary = site.start("east", "--archive @a --shards 4 --databases 20").unwrap();
    converse(&mut primary.client().unwrap(), "SELECT 19; SET k 1 => OK");
    site.run(&primary, "archive mark @a full", true);
    let flags = ["--standby-of", &site.expand("@a")];
    let cluster = Cluster::start_at_version(Version::OLDEST_SERVED.0, &flags).unwrap();
    let is_leader =
        |place: &usize| cluster.ask_at(*place, "ROLE").unwrap().flat().contains("master");
    cluster.await_info(0, |info| !info.contains("quoring_leader:0")).unwrap();
    let leader = std::iter::repeat(0..3).flatten().find(is_leader).unwrap();
    cluster.await_reply(leader, "INFO standby", "data of cluster version 12").unwrap();
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    let mut client = client(&cluster, leader);
    client.await_reply("NODES RAISE-VERSION", "OK").unwrap();
    client.await_reply("SELECT 19", "OK").unwrap();
    client.await_reply("GET k", "1").unwrap();
}
