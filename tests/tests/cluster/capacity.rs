//! Tests that tiering travels with `maxmemory`, and that data goes only where it fits.

use harness::cluster::STEADY_MS;
use harness::ports::Port;
use harness::site::Site;
use harness::volume::{Kind, Volume};
use harness::{Cluster, Server, Value};

use crate::standby::{archived, ask, switch, wait};

const CACHE: &str = "--maxmemory 3mb --maxmemory-policy allkeys-lru";
const KEYS: usize = 1000;

/// Writes 8 MB.
fn fill(server: &Server) {
    let (mut client, value) = (server.client().unwrap(), "x".repeat(8000));
    for batch in 0..KEYS / 20 {
        (0..20).for_each(|n| client.send(&["SET", &format!("key:{batch}:{n}"), &value]).unwrap());
        (0..20).for_each(|_| assert_eq!(client.read().unwrap(), Value::ok()));
    }
}

/// A write makes a server evict its excess.
#[track_caller]
fn assert_complete(server: &Server) {
    wait(server, "SET one more", "OK");
    assert_eq!(ask(server, "KEYS key:*").split(' ').count(), KEYS);
}

#[test]
fn tiering_set_at_a_follower_reaches_the_leader_and_survives_restarts() {
    let mut cluster = Cluster::start_with(
        3,
        &Vec::from_iter(CACHE.split(' ').chain(["--election-timeout-ms", STEADY_MS])),
    )
    .unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    assert_eq!(cluster.ask_at(follower, "CONFIG SET tiering yes").unwrap(), Value::ok());
    fill(cluster.servers[leader].as_ref().unwrap());
    assert_complete(cluster.servers[leader].as_ref().unwrap());
    cluster.stop(follower).unwrap();
    cluster.start_node(follower).unwrap();
    cluster.await_reply(follower, "CONFIG GET tiering", "yes").unwrap();
    assert!(
        cluster.ask_at(leader, "CONFIG SET tiering no").unwrap().flat().contains("without tiering")
    );
    assert_eq!(cluster.ask_at(leader, "CONFIG SET maxmemory 0 tiering no").unwrap(), Value::ok());
    cluster.await_reply(follower, "CONFIG GET tiering", "no").unwrap();
}

#[test]
fn standby_inherits_tiering_and_one_without_it_is_not_promoted() {
    let site = Site::new().unwrap();
    let primary = archived(&site, "east", &format!("{CACHE} --tiering yes --archive @a"));
    fill(&primary);
    let plain = archived(
        &site,
        "north",
        &format!("{CACHE} --standby-of @a --archive @n --local-settings tiering"),
    );
    wait(&plain, "DBSIZE", &KEYS.to_string());
    assert!(site.run(&plain, "status", false).contains("OVER LIMIT"));
    for how in [format!("--primary {}", primary.address()), "--force".into()] {
        let refusal = site.run(&plain, &format!("promote {how}"), false);
        assert!(refusal.contains("3.0 MiB") && refusal.contains("tiering"), "{refusal}");
    }
    let flags = format!("{CACHE} --standby-of @a --archive @b");
    let standby = archived(&site, "west", &flags);
    wait(&standby, "DBSIZE", &KEYS.to_string());
    switch(&site, &standby, &primary);
    assert_complete(&standby);
    standby.stop().unwrap();
    assert_complete(&site.start("west", &flags).unwrap());
}

#[test]
fn restore_brings_tiering_along_or_refuses() {
    let site = Site::new().unwrap();
    let original = archived(&site, "old", &format!("{CACHE} --tiering yes --archive @a"));
    fill(&original);
    site.run(&original, "archive mark @a full", true);
    let server = site.start("new", CACHE).unwrap();
    for how in ["--all", "--keys key:* --maxmemory 2mb --spool @"] {
        let refusal = site.run(&server, &format!("restore @a --latest {how}"), false);
        assert!(refusal.contains("3.0 MiB") && refusal.contains("tiering"), "{refusal}");
    }
    assert_eq!(ask(&server, "DBSIZE"), "0");
    site.run(&server, "restore @a --latest --cluster --drill", true);
    assert_complete(&server);
}

#[test]
fn import_and_restore_count_the_keys_that_they_do_not_replace() {
    let site = Site::new().unwrap();
    let original = archived(&site, "old", "--archive @a");
    fill(&original);
    site.run(&original, "archive mark @a full", true);
    site.run(&original, "export @dump.rdb --format redis-8.8", true);
    let server = site.start("new", CACHE).unwrap();
    assert!(site.run(&server, "import @dump.rdb", false).contains("3.0 MiB"));
    assert_eq!(ask(&server, "DBSIZE"), "0");

    ask(&server, "CONFIG SET maxmemory 12mb");
    let commands = ["import @dump.rdb --replace", "restore @a --latest --keys *"];
    for command in [commands, commands].concat() {
        site.run(&server, command, true);
    }
    assert_eq!(ask(&server, "SWAPDB 0 1"), "OK");
    for command in commands {
        assert!(site.run(&server, command, false).contains("12.0 MiB"), "{command}");
    }
    assert_eq!(ask(&server, "DBSIZE"), "0");
    site.run(&server, "import @dump.rdb --replace --yes", true);
}

#[test]
#[ignore = "needs root"]
fn small_volume_is_refused_by_grow_and_restore() {
    let (site, volume) = (Site::new().unwrap(), Volume::mount(Kind::Tmpfs, 30).unwrap());
    let server = archived(&site, "data", "--archive @a");
    ask(&server, "SETRANGE long 40000000 end");
    site.run(&server, "archive mark @a full", true);
    let small = Server::start(
        &volume.mounted.join("lone"),
        &["--cores", "1", "--log-segment-bytes", "1mb"],
    )
    .unwrap();
    assert!(site.run(&small, "restore @a --latest --all", false).contains("more disk space"));

    let (port, token) = (Port::reserve().unwrap(), "a-token-for-tests");
    std::fs::write(site.path("token"), token).unwrap();
    let flags = format!("--join 127.0.0.1:{} --peer-port 0 --cluster-token {token}", port.number);
    let _node =
        Server::start_waiting(&volume.mounted.join("node"), &Vec::from_iter(flags.split(' ')))
            .unwrap();
    let grow = format!(
        "grow --token-file @token --advertise 127.0.0.1 --peer-port {} --wait 20",
        port.number
    );
    let refusal = site.run(&server, &grow, false);
    assert!(refusal.contains("MiB of free disk space"), "{refusal}");
    assert!(!ask(&server, "NODES").contains("node=2"));
    wait(&server, "SET k v", "OK");
}

#[test]
#[ignore = "needs root"]
fn restore_with_maxmemory_refuses_a_small_disk_unless_the_values_compress() {
    let (site, volume) = (Site::new().unwrap(), Volume::mount(Kind::Tmpfs, 6).unwrap());
    let server = archived(&site, "data", "--archive @a");
    let mark_with_base = |name: &str, count: usize| {
        ask(&server, "ARCHIVE BASE");
        wait(&server, "INFO archive", &format!("archive_bases:{count}"));
        site.run(&server, &format!("archive mark @a {name}"), true);
    };
    fill(&server);
    mark_with_base("compressible", 2);
    ask(&server, "FLUSHALL");
    let noise = "local\tt={}for\tn=1,200\tdo\tt[n]=redis.sha1hex(n..'-'..k)end";
    let set = "redis.call('SET',k,table.concat(t))";
    ask(&server, &format!("EVAL for\tk=1,{KEYS}\tdo\t{noise}\t{set}end 0"));
    site.run(&server, "archive mark @a logged", true);
    mark_with_base("based", 3);

    let folder = volume.mounted.display();
    let (dir, spool) = (format!("--dir {folder}/new"), format!("--spool {folder}"));
    let said = site.ctl(&format!("archive verify @a --maxmemory 1mb {spool}"), false);
    assert!(said.contains("is too small") && !said.contains("DAMAGED"), "{said}");
    ask(&server, "FLUSHALL");
    for (command, says) in [
        (format!("restore @a --to-mark based {dir}"), "has 6.0 MiB free"),
        (format!("restore @a --to-mark based --all {spool}"), "has 6.0 MiB free"),
        (format!("undo-flush @a {spool}"), "has 6.0 MiB free"),
        (format!("restore @a --to-mark logged --keys * {spool}"), "is too small"),
        (format!("restore @a --to-mark based --yes {dir}"), "is too small"),
    ] {
        let said = site.run(&server, &format!("{command} --maxmemory 1mb"), false);
        assert!(said.contains(says), "{command}: {said}");
        assert_eq!(ask(&server, "DBSIZE"), "0");
        assert!(!volume.mounted.join("new/values").exists());
    }
    site.ctl(&format!("restore @a --to-mark compressible {dir} --maxmemory 1mb"), true);
}

#[test]
#[ignore = "needs root"]
fn switch_to_a_delayed_standby_with_a_small_disk_is_refused() {
    let (site, volume) = (Site::new().unwrap(), Volume::mount(Kind::Tmpfs, 30).unwrap());
    let primary = archived(&site, "east", "--archive @a");
    let flags = "--standby-of @a --standby-delay 1h --archive @b --log-segment-bytes 1mb";
    let standby = archived(&site, volume.mounted.join("west").to_str().unwrap(), flags);
    ask(&primary, "SETRANGE long 40000000 end");
    let said = site.run(&standby, &format!("promote --primary {}", primary.address()), false);
    assert!(said.contains("MiB more disk space"), "{said}");
    assert_eq!(ask(&primary, "SET k v"), "OK");
}
