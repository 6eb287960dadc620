//! Tests splits of running servers and clusters into a multiple of their shards.

use std::collections::BTreeSet;

use harness::cluster::STEADY_MS;
use harness::site::Site;
use harness::{Client, Cluster, Server};

const KEYS: usize = 300;

fn run(client: &mut Client, command: &str) -> String {
    client.run(command).unwrap().flat()
}

fn ask(server: &Server, command: &str) -> String {
    run(&mut server.client().unwrap(), command)
}

#[track_caller]
fn wait(server: &Server, command: &str, part: &str) {
    server.client().unwrap().await_reply(command, part).unwrap();
}

fn scan(client: &mut Client, cursor: &str, keys: &mut BTreeSet<String>) -> String {
    let reply = run(client, &format!("SCAN {cursor} MATCH doc:* COUNT 40"));
    let mut words = reply.split_whitespace().map(String::from);
    let next = words.next().unwrap();
    keys.extend(words);
    next
}

/// Leaves connections in all kinds of states, splits twice, and lets them go on.
fn check_sessions(site: &Site, server: &Server, leader: &Server) {
    let [main, blocked, touched, untouched, subscriber] =
        &mut [(); 5].map(|()| server.client().unwrap());
    assert_eq!(run(main, "FT.CREATE i PREFIX 1 doc: SCHEMA t TAG"), "OK");
    (0..KEYS).for_each(|n| main.send(&["HSET", &format!("doc:{n}"), "t", "red"]).unwrap());
    (0..KEYS).for_each(|_| assert_eq!(main.read().unwrap().flat(), "1"));
    let count_red = "FT.SEARCH i @t:{red} LIMIT 0 0";
    main.await_reply(count_red, &KEYS.to_string()).unwrap();
    let script = run(main, "SCRIPT LOAD return(redis.call('INCR',KEYS[1]))");
    blocked.send(&["BLPOP", "a", "b", "c", "0"]).unwrap();
    wait(leader, "INFO clients", "blocked_clients:1\r");
    for (client, key) in [(&mut *touched, "w1"), (&mut *untouched, "w2")] {
        let replies = [&format!("WATCH {key}"), "MULTI", "INCR done"].map(|it| run(client, it));
        assert_eq!(replies, ["OK", "OK", "QUEUED"]);
    }
    run(subscriber, "SSUBSCRIBE news");
    let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
    for count in [8, 24] {
        cursor = scan(main, &cursor, &mut keys);
        assert_ne!(cursor, "0");
        let said = site.run(server, &format!("split --shards {count} --wait 60"), true);
        assert!(said.ends_with(&format!(" has {count} shards\n")), "{said}");
        assert_eq!(run(main, count_red), KEYS.to_string());
    }
    let ends = (0..1000).any(|_| {
        cursor = scan(main, &cursor, &mut keys);
        cursor == "0"
    });
    assert_eq!((ends, keys.len()), (true, KEYS));
    assert_eq!(run(main, &format!("EVALSHA {script} 1 w1")), "1");
    run(touched, "EXEC");
    assert_eq!(run(untouched, "EXEC"), "1");
    run(main, "RPUSH c x");
    assert_eq!(blocked.read().unwrap().flat(), "c x");
    run(main, "SPUBLISH news x");
    assert_eq!(subscriber.read().unwrap().flat(), "smessage news x");
}

#[test]
fn sessions_of_a_standalone_server_continue() {
    for (flags, is_durable) in
        [("--cores 3", true), ("--cores 1", true), ("--cores 2 --durability none", false)]
    {
        let (site, flags) = (Site::new().unwrap(), format!("--shards 2 {flags}"));
        let server = site.start("data", &flags).unwrap();
        assert!(site.run(&server, "split --shards 3", false).contains("multiple"));
        check_sessions(&site, &server, &server);
        let digest = ask(&server, "DEBUG DIGEST");
        server.kill().unwrap();
        if is_durable {
            site.ctl("verify @data", true);
            assert_eq!(ask(&site.start("data", &flags).unwrap(), "DEBUG DIGEST"), digest);
        }
    }
}

#[test]
fn sessions_at_a_follower_continue_and_the_data_survive_a_failover() {
    let mut cluster = Cluster::start_with(3, &["--election-timeout-ms", STEADY_MS]).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.await_pins().unwrap();
    cluster.await_links(leader).unwrap();
    let server = |place: usize| cluster.servers[place % 3].as_ref().unwrap();
    check_sessions(&Site::new().unwrap(), server(leader + 1), server(leader));
    cluster.await_equal().unwrap();
    cluster.kill(leader).unwrap();
    cluster.await_reply((leader + 1) % 3, "MGET w1 done", "1 1").unwrap();
}

#[test]
fn archive_standby_and_change_feed_follow() {
    let site = Site::new().unwrap();
    let primary = site.start("east", "--archive @a --shards 2").unwrap();
    wait(&primary, "INFO archive", "archive_status:ok");
    let [standby, late] = ["west", "north"].map(|it| site.start(it, "--standby-of @a").unwrap());
    let mark = |name: &str| {
        ask(&primary, &format!("MSET a {name} b {name} c {name} d {name}"));
        site.run(&primary, &format!("archive mark @a {name}"), true);
        (name.to_owned(), ask(&primary, "DEBUG DIGEST"))
    };
    let mut marks = vec![mark("with2")];
    for it in [&standby, &late] {
        wait(it, "DEBUG DIGEST", &marks[0].1);
    }
    late.stop().unwrap();
    site.ctl("changes @a --position @position", true);
    for count in [4, 12] {
        site.run(&primary, &format!("split --shards {count} --wait 60"), true);
        marks.push(mark(&format!("with{count}")));
    }
    let changes = site.ctl("changes @a --position @position", true);
    assert_eq!(["with2", "with4", "with12"].map(|it| changes.matches(it).count()), [0, 4, 4]);
    let late = site.start("north", "--standby-of @a").unwrap();
    for it in [&standby, &late] {
        wait(it, "DEBUG DIGEST", &marks[2].1);
    }
    assert!(ask(&late, "INFO standby").contains("standby_shard_loads:0"));
    for (name, digest) in marks {
        site.ctl(&format!("restore @a --to-mark {name} --dir @{name}"), true);
        assert_eq!(ask(&site.start(&name, "").unwrap(), "DEBUG DIGEST"), digest);
    }
    site.ctl("archive verify @a", true);
    primary.kill().unwrap();
    site.run(&standby, "promote --force", true);
    assert_eq!(ask(&standby, "GETSET a 1"), "with12");
}

#[test]
fn new_shard_without_its_checkpoint_is_not_taken_for_empty() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--shards 1").unwrap();
    ask(&server, "MSET a 1 b 2 c 3");
    site.run(&server, "split --shards 2 --wait 60", true);
    server.stop().unwrap();
    let files = std::fs::read_dir(site.path("data/checkpoints")).unwrap();
    std::fs::remove_file(files.map(|it| it.unwrap().path()).max().unwrap()).unwrap();
    for said in [
        site.ctl("verify @data", false),
        site.ctl("repair @data", false),
        site.refuses("data", "").unwrap(),
    ] {
        assert!(said.contains("shard 1 began with a split"), "{said}");
    }
}

#[test]
fn archive_follows_an_online_split_right_after_one_with_a_restart() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @a --shards 2").unwrap();
    wait(&server, "INFO archive", "archive_status:ok");
    server.stop().unwrap();
    let server = site.start("data", "--archive @a --shards 3").unwrap();
    site.run(&server, "split --shards 6 --wait 60", true);
    ask(&server, "SET k 1");
    site.run(&server, "archive mark @a after", true);
    site.ctl("restore @a --to-mark after --dir @restored", true);
    assert_eq!(ask(&site.start("restored", "").unwrap(), "GET k"), "1");
}

#[test]
fn planned_switch_right_after_a_split_waits_for_the_standby() {
    for delay in ["no", "1h"] {
        let site = Site::new().unwrap();
        let east = site.start("east", "--archive @a --shards 2").unwrap();
        wait(&east, "INFO archive", "archive_status:ok");
        let west = site
            .start("west", &format!("--archive @b --standby-of @a --standby-delay {delay}"))
            .unwrap();
        wait(&west, "INFO archive", "archive_status:ok");
        ask(&east, "SET k 1");
        site.run(&east, "split --shards 4 --wait 60", true);
        site.run(&west, &format!("promote --primary {}", east.address()), true);
        assert_eq!(ask(&west, "INCR k"), "2");
        wait(&east, "GET k", "2");
    }
}
