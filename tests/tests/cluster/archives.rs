//! Tests the encrypted archive of a cluster in which one node leads all shards.

use std::time::Duration;

use harness::site::Site;
use harness::{Cluster, Server, encryption, files};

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
    let said = site.run(node(&cluster, first), &format!("undo-flush @archive {KEY}"), false);
    assert!(said.contains("displaced   db0 \"a\""), "{said}");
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

#[test]
fn snapshot_of_all_nodes_writes_no_key_to_the_archive() {
    let (site, mut cluster, _) = start();
    let snapshot = |place: usize| site.path(&place.to_string());
    (0..3).for_each(|place| cluster.pause(place).unwrap());
    (0..3).for_each(|place| files::copy(cluster.directory(place), &snapshot(place)).unwrap());
    (0..3).for_each(|place| node(&cluster, place).signal(libc::SIGCONT));
    (0..20).for_each(|_| _ = cluster.ask("INCR n").unwrap());
    site.run(node(&cluster, 0), &format!("archive mark @archive later {KEY}"), true);
    (0..3).for_each(|place| cluster.kill(place).unwrap());

    let before = site.files("archive/keys");
    std::fs::write(site.path("key"), "2".repeat(64) + "\n" + &"1".repeat(64)).unwrap();
    for place in 0..3 {
        cluster.wipe(place).unwrap();
        files::copy(&snapshot(place), cluster.directory(place)).unwrap();
        let directory = cluster.directory(place).display();
        site.ctl(&format!("moved {directory} --yes-the-original-is-stopped-for-good"), true);
        cluster.start_node(place).unwrap();
    }
    for server in cluster.servers.iter().flatten() {
        server.await_line("writes that this server lacks", Duration::from_secs(60)).unwrap();
        assert!(site.run(server, "encryption rewrap", false).contains("Nothing was changed"));
    }
    assert!(site.files("archive/keys") == before);
}

#[test]
fn last_plain_node_completes_the_plain_archive_at_its_stop() {
    let (_plain, site) = (encryption::exempt("it begins without a key"), Site::new().unwrap());
    std::fs::write(site.path("key"), "1".repeat(64)).unwrap();
    let flags = |more: &str| site.expand(&format!("--election-timeout-ms 3000 --archive {more}"));
    let plain = flags("@plain --archive-every 500ms");
    let mut cluster = Cluster::start_with(3, &plain.split(' ').collect::<Vec<_>>()).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.await_reply(leader, "INFO", "quoring_settings_shared:1").unwrap();
    cluster.await_reply(leader, "INFO archive", "archive_status:ok").unwrap();
    cluster.more = flags(&format!("@new {KEY}")).split(' ').map(String::from).collect();
    for place in [1, 2].map(|step| (leader + step) % 3) {
        cluster.stop(place).unwrap();
        cluster.start_node(place).unwrap();
        cluster.await_reply(place, "INFO", "quoring_unfit_to_lead:setting").unwrap();
    }
    cluster.await_reply(leader, "FAILOVER", "is unfit to lead").unwrap();
    cluster.ask("SET a last").unwrap();
    cluster.stop(leader).unwrap();
    site.ctl("restore @plain --latest --dir @restored", true);
    let restored = site.start("restored", "--cores 1").unwrap();
    assert_eq!(restored.client().unwrap().run("GET a").unwrap().flat(), "last");
    assert!(site.run(&restored, "undo-flush @plain", false).contains("archive of other data"));
}

#[test]
fn key_deleted_after_a_flush_and_a_failover_stays_deleted() {
    let site = Site::new().unwrap();
    let flags = site.expand("--archive @archive --archive-every 200ms");
    let mut cluster = Cluster::start_with(3, &Vec::from_iter(flags.split(' '))).unwrap();
    cluster.ask("MSET session 1 kept 1").unwrap();
    let first = cluster.leader().unwrap();
    site.run(node(&cluster, first), "archive mark @archive full", true);
    cluster.ask("FLUSHALL").unwrap();
    site.run(node(&cluster, first), "archive mark @archive flushed", true);
    cluster.kill(first).unwrap();
    let second = cluster.leader().unwrap();
    assert_eq!(cluster.ask("DEL session").unwrap().flat(), "0");
    site.run(node(&cluster, second), "undo-flush @archive", true);
    let exists = ["EXISTS session", "EXISTS kept"].map(|it| cluster.ask(it).unwrap().flat());
    assert_eq!(exists, ["0", "1"]);
}
