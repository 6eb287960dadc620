//! Tests that tools refuse harmful calls, and preserve event streams and compaction rules.

use harness::cluster::STEADY_MS;
use harness::site::Site;
use harness::{Cluster, Server};

use crate::standby::{archived, ask, leader_of, pair, wait};

const STREAMED: &str = "--shards 1 --event-stream-classes A";
const STREAM: &str = "__events__:{3560}";
/// Its keys are in different halves of the slots.
const RULE: [&str; 3] = ["TS.CREATE a", "TS.CREATE b", "TS.CREATERULE a b AGGREGATION avg 10"];

fn write(server: &Server, prefix: &str, count: usize) -> Vec<String> {
    let keys = Vec::from_iter((0..count).map(|n| format!("k:{prefix}{n}")));
    assert_eq!(ask(server, &format!("MSET {} 1", keys.join(" 1 "))), "OK");
    keys
}

fn create_group(server: &Server, name: &str) {
    assert_eq!(ask(server, &format!("XGROUP CREATE {STREAM} {name} 0 MKSTREAM")), "OK");
}

/// The keys of the events that a group has yet to read.
fn read(server: &Server, group: &str) -> Vec<String> {
    let reply = ask(server, &format!("XREADGROUP GROUP {group} c NOACK STREAMS {STREAM} >"));
    reply.split(' ').filter(|it| it.starts_with("k:")).map(Into::into).collect()
}

#[test]
fn restores_keep_live_events_and_undo_flush_merges_flushed_ones() {
    let site = Site::new().unwrap();
    let server = archived(&site, "data", &format!("{STREAMED} --archive @a"));
    create_group(&server, "g");
    let marked = write(&server, "marked", 1);
    site.run(&server, "archive mark @a m", true);
    let later = write(&server, "later", 3);
    site.run(&server, "restore @a --to-mark m --keys *", true);
    assert_eq!(read(&server, "g"), [&marked[..], &later, &marked].concat());
    site.run(&server, "restore @a --to-mark m --all --only-missing", true);
    assert!(read(&server, "g").is_empty());

    let unread = write(&server, "unread", 2);
    ask(&server, "FLUSHALL");
    let newer = write(&server, "newer", 2500);
    create_group(&server, "new");
    read(&server, "new");
    site.run(&server, "undo-flush @a", true);
    let restored = read(&server, "new");
    assert_eq!(restored.len(), 6);
    assert!(read(&server, "g") == [unread, newer, restored].concat());
    assert!(site.run(&server, "status", true).contains("lost 2 events"));
    site.run(&server, "undo-flush @a", true);
    assert!(read(&server, "g").is_empty());
}

#[test]
fn migrate_and_import_keep_the_streams_of_their_target() {
    let site = Site::new().unwrap();
    let source = site.start("source", &format!("{STREAMED} --notify-keyspace-events EA")).unwrap();
    let keys = write(&source, "a", 1);
    site.run(&source, "export @all.rdb", true);
    let target = site.start("target", STREAMED).unwrap();
    create_group(&target, "g");
    let migrate = format!("migrate --from {} --scan --cut-over", source.address());
    for command in [
        &migrate,
        &format!("{migrate} --flush-target --yes-delete-live-data"),
        "import @all.rdb --replace",
    ] {
        site.run(&target, command, true);
        assert!(read(&target, "g").ends_with(&keys), "{command}");
        ask(&source, "CLIENT UNPAUSE");
    }
}

#[test]
fn unrelated_archive_and_split_need_consent_at_a_standby() {
    let (site, _primary, standby) = pair();
    let other = archived(&site, "other", "--archive @o --shards 3");
    ask(&other, "SET k other");
    for command in ["follow @o", "split --shards 6"] {
        assert!(site.run(&standby, command, false).contains("--yes"), "{command}");
    }
    assert_eq!(ask(&standby, "GET k"), "1");
    site.run(&standby, "follow @o --yes", true);
    wait(&standby, "GET k", "other");
}

#[test]
fn spread_and_split_refuse_to_break_a_compaction_rule() {
    let site = Site::new().unwrap();
    let cluster = Cluster::start_with(
        3,
        &["--shards", "2", "--cluster-enabled", "yes", "--election-timeout-ms", STEADY_MS],
    )
    .unwrap();
    RULE.iter().for_each(|command| assert_eq!(cluster.ask(command).unwrap().flat(), "OK"));
    let server = cluster.servers[cluster.leader().unwrap()].as_ref().unwrap();
    assert!(site.run(server, "leaders spread", false).contains("from \"a\" to \"b\""));
    // Slots 3300 and 7365 share one of two shards, and none of four.
    assert_eq!(cluster.ask("RENAME a c").unwrap().flat(), "OK");
    site.run(server, "leaders spread", true);
    assert!(site.run(server, "split --shards 4", false).contains("from \"c\" to \"b\""));
}

#[test]
fn restore_reports_a_rule_that_stays_deleted() {
    let site = Site::new().unwrap();
    let server = archived(&site, "data", "--archive @a");
    RULE.iter().for_each(|command| assert_eq!(ask(&server, command), "OK"));
    site.run(&server, "archive mark @a m", true);
    ask(&server, "DEL b");
    ask(&server, "TS.MADD a 1 1 a 100 1");
    for (pattern, is_missing) in [("b", true), ("*", false)] {
        let output = site.run(&server, &format!("restore @a --to-mark m --keys {pattern}"), true);
        assert_eq!(output.contains("not in force"), is_missing, "{output}");
    }
}

#[test]
fn flush_right_after_a_split_is_undone() {
    let site = Site::new().unwrap();
    let server = archived(&site, "data", "--archive @a --shards 2 --archive-every 60s");
    write(&server, "a", 50);
    let mut client = server.client().unwrap();
    client.run("NODES SPLIT 4").unwrap();
    client.await_reply("NODES SPLIT", "shards=4").unwrap();
    client.run("FLUSHALL").unwrap();
    site.run(&server, "undo-flush @a", true);
    assert_eq!(ask(&server, "DBSIZE"), "50");
}

#[test]
fn standby_with_a_lost_node_names_the_way_past_a_split() {
    let site = Site::new().unwrap();
    let primary = archived(&site, "east", "--archive @a --shards 4");
    let flags = site.expand(&format!("--standby-of @a --election-timeout-ms {STEADY_MS}"));
    let mut cluster = Cluster::start_with(3, &Vec::from_iter(flags.split(' '))).unwrap();
    ask(&primary, "SET x 2");
    let leader = leader_of(&cluster);
    let lost = (leader + 1) % 3;
    cluster.kill(lost).unwrap();
    site.run(&primary, "split --shards 8", true);
    ask(&primary, "SET x after");
    let standby = cluster.servers[leader].as_ref().unwrap();
    wait(standby, "INFO standby", "remove-node");
    site.run(standby, &format!("remove-node {}", lost + 1), true);
    wait(standby, "GET x", "after");
}
