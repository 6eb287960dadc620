//! Tests splitting the shards of a running cluster, then spreading their leaders.

use harness::cluster::STEADY_MS;

use super::nodes::{Nodes, await_that};
use super::writer::Writer;

#[test]
fn a_cluster_splits_under_a_writer_and_then_spreads() {
    let mut nodes = Nodes::start(3, "1000");
    let router = &mut nodes.router();
    for command in ["MSET a 1 b 2 c 3", "ACL SETUSER app on >secret +@all", "SET ends 1 EX 9000"] {
        assert_eq!(router.repeat(command), "OK");
    }
    nodes.refuses("split --shards 3", "the cluster has 4 shards");
    nodes.cluster.kill(2).unwrap();
    nodes.ctl_until("nodes", |_, said| said.contains("link=down") && said.contains("leads=yes"));
    nodes.refuses("split --shards 6", "node 3 is down");
    nodes.restart(3);
    nodes.cluster.await_equal().unwrap();
    // Each node returns its own digest, and a follower may lag until then.
    let digest = router.repeat("DEBUG DIGEST");

    // Only one node lacks the memory.
    assert_eq!(nodes.ask(2, "CONFIG SET local-settings maxmemory"), "OK");
    assert_eq!(nodes.ask(2, "CONFIG SET maxclients 77 maxmemory 100mb"), "OK");
    nodes.refuses("split --shards 1024", "node 2: A shard takes 25 KB");
    nodes.refuses("split --shards 1023", "node 2: A shard takes 25 KB");
    assert!(nodes.order("split --shards 6").ends_with("the cluster has 6 shards\n"));
    assert_eq!(nodes.router().repeat("DEBUG DIGEST"), digest);
    let mut writer = Writer::start(nodes.router());
    nodes.order("split --shards 9");
    writer.await_round();
    assert_eq!(nodes.ask(2, "CONFIG GET maxclients"), "maxclients 77");
    // Its flags still say 4 shards.
    nodes.cluster.kill(1).unwrap();
    nodes.restart(2);
    nodes.cluster.await_links(0).unwrap();
    nodes.ctl_until("leaders spread --replicas 2", |is_done, _| is_done);
    assert_eq!(nodes.shards().len(), 9);
    assert_eq!(nodes.ask(3, "AUTH app secret"), "OK");
    nodes.refuses("split --shards 12", "multiple");
    nodes.order("split --shards 18");
    assert_eq!(nodes.shards().len(), 18);
    writer.await_round();
    writer.finish();
}

#[test]
fn a_node_that_cannot_split_ends_the_attempt_and_all_go_on() {
    let nodes = Nodes::start(3, STEADY_MS);
    let mut writer = Writer::start_strict(nodes.router());
    let place = (nodes.cluster.leader().unwrap() + 1) % 3;
    let (folder, elsewhere) = (nodes.cluster.directory(place), tempfile::tempdir().unwrap());
    let link = folder.join("checkpoints");
    std::fs::remove_dir_all(&link).unwrap();
    std::os::unix::fs::symlink(elsewhere.path(), &link).unwrap();
    nodes.refuses("split --shards 6", "checkpoints is a link or a mount point");
    writer.await_round();
    let has_plan = |place| {
        let text = std::fs::read_to_string(nodes.cluster.directory(place).join("node.toml"));
        text.unwrap().contains("split = ")
    };
    await_that("no node keeps the plan", || !(0..3).any(has_plan));
    writer.finish();
}

#[test]
fn nodes_that_could_not_start_again_do_not_stop() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let nodes = Nodes::start_with(3, STEADY_MS, &format!(" --config {}", file.path().display()));
    let writer = Writer::start_strict(nodes.router());
    std::fs::write(file.path(), "maxmemroy = \"1gb\"\n").unwrap();
    nodes.refuses("split --shards 6", "maxmemroy");
    writer.finish();
}
