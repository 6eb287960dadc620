//! The encrypted archive of a cluster whose leaders are together.

use tests::harness::site::Site;
use tests::harness::{Cluster, Server};

const KEY: &str = "--encryption-key file:@key";

fn start() -> (Site, Cluster, usize) {
    let site = Site::new().unwrap();
    std::fs::write(site.path("key"), "1".repeat(64)).unwrap();
    let flags =
        format!("--archive @archive --archive-every 200ms --election-timeout-ms 3000 {KEY}");
    let cluster = Cluster::start_with(3, &site.expand(&flags).split(' ').collect::<Vec<_>>());
    let cluster = cluster.unwrap();
    for place in 0..3 {
        cluster.await_reply(place, "INFO archive", "archive_status:ok").unwrap();
    }
    let leader = cluster.leader().unwrap();
    (site, cluster, leader)
}

fn node(cluster: &Cluster, place: usize) -> &Server {
    cluster.servers[place % 3].as_ref().unwrap()
}

#[test]
fn flush_is_undone_at_a_follower_and_a_failed_rewrap_changes_nothing() {
    let (site, cluster, first) = start();
    for command in ["MSET a 1 b 2 c 3 d 4", "FLUSHALL", "SET a 250"] {
        cluster.ask(command).unwrap();
    }
    let second = cluster.hand_over(first, "FAILOVER").unwrap();
    site.run(node(&cluster, first), &format!("undo-flush @archive {KEY}"), true);
    assert_eq!(["GET a", "EXISTS a b c d"].map(|it| cluster.ask(it).unwrap().flat()), ["250", "4"]);

    // Without the old key, the second leader cannot open the data key of the first.
    let own = cluster.directory(second).join("keys.toml");
    let keys = || (site.files("archive/keys"), std::fs::read(&own).unwrap());
    let before = keys();
    std::fs::write(site.path("key"), "2".repeat(64)).unwrap();
    let said = site.run(node(&cluster, second), "encryption rewrap", false);
    assert!(said.contains("Nothing was changed") && keys() == before, "{said}");
}

#[test]
fn stop_of_all_nodes_archives_every_write_and_a_detached_copy_adds_none() {
    let (site, mut cluster, leader) = start();
    let mut client = node(&cluster, leader + 1).client().unwrap();
    let counts = std::iter::from_fn(move || client.run("INCR n").ok()?.flat().parse::<u64>().ok());
    let writer = std::thread::spawn(|| counts.last().unwrap_or(0));
    cluster.await_reply(leader, "EXISTS n", "1").unwrap();
    (0..3).for_each(|place| node(&cluster, place).signal(libc::SIGTERM));
    cluster.servers.iter_mut().flat_map(Option::take).for_each(|it| it.await_end().unwrap());
    site.ctl(&format!("restore @archive --latest --dir @new {KEY}"), true);
    let restored = site.start("new", KEY).unwrap().client().unwrap().run("GET n").unwrap();
    assert!(restored.flat().parse::<u64>().unwrap() >= writer.join().unwrap());

    let (before, directory) = (site.files("archive"), cluster.directory(leader).to_str().unwrap());
    site.ctl(&format!("detach {directory}"), true);
    let copy = site.start(directory, &format!("--archive @archive {KEY}")).unwrap();
    copy.client().unwrap().await_reply("SET n copy", "OK").unwrap();
    copy.client().unwrap().await_reply("INFO archive", "is a copy").unwrap();
    copy.stop().unwrap();
    assert!(site.files("archive") == before);
}
