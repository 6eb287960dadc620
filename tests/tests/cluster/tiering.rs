//! Tests servers and clusters whose data is several times their `maxmemory`.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use engine::rng::Rng;
use harness::cluster::STEADY_MS;
use harness::site::Site;
use harness::{Cluster, Server, Value};

const TIERING: &str = "--tiering yes --maxmemory 3mb";
const KEYS: usize = 1000;
const BATCH: usize = 20;

fn ask(server: &Server, command: &str) -> String {
    server.client().unwrap().run(command).unwrap().flat()
}

#[track_caller]
fn wait(server: &Server, command: &str, part: &str) {
    server.client().unwrap().await_reply(command, part).unwrap();
}

fn figure(server: &Server, name: &str) -> usize {
    let info = ask(server, "INFO tiering");
    info.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).unwrap()
}

/// Writes 8 MB, or edits the values of an earlier call. Returns the digest.
fn fill(server: &Server, seed: u64) -> String {
    let (mut client, mut rng) = (server.client().unwrap(), Rng::new(seed));
    for n in 0..KEYS {
        let text = String::from_iter((0..500).map(|_| format!("{:016x}", rng.next_u64())));
        let (name, key, place) =
            if n % 2 == 0 { ("SETRANGE", "text", "0") } else { ("HSET", "hash", "f") };
        client.send(&[name, &format!("{key}:{n}"), place, &text]).unwrap();

        if (n + 1) % BATCH == 0 {
            (0..BATCH).for_each(|_| assert!(matches!(client.read().unwrap(), Value::Integer(_))));
        }
    }
    ask(server, "DEBUG DIGEST")
}

fn damage(directory: &Path, step_bytes: usize) {
    for entry in fs::read_dir(directory.join("values")).unwrap() {
        let file = fs::File::options().write(true).open(entry.unwrap().path()).unwrap();
        for at in (8..file.metadata().unwrap().len()).step_by(step_bytes) {
            file.write_all_at(b"damage", at).unwrap();
        }
        file.sync_all().unwrap();
    }
}

/// Damages some records of each value file, and waits until the scrubber has had them repaired.
fn damage_and_await_repair(server: &Server, directory: &Path, digest: &str) {
    damage(directory, 100 << 10);
    assert_eq!(ask(server, "CONFIG SET tiering-scrub-seconds 1"), "OK");
    wait(server, "DEBUG DIGEST", digest);
    assert!(figure(server, "tiered_repaired_entries") > 0);
}

#[test]
fn data_survives_restarts_a_split_an_export_and_switching_off() {
    let site = Site::new().unwrap();
    let server = site.start("data", &format!("{TIERING} --shards 2")).unwrap();
    fill(&server, 1);
    assert_eq!(ask(&server, "SAVE"), "OK");
    assert!(site.files("data/checkpoints").values().map(Vec::len).sum::<usize>() < 200_000);
    let digest = fill(&server, 2);
    server.kill().unwrap();
    let server = site.start("data", TIERING).unwrap();
    site.run(&server, "split --shards 4 --wait 60", true);
    assert!(figure(&server, "tiered_entries") > KEYS / 2);
    fs::rename(site.path("data/values"), site.path("moved")).unwrap();
    assert!(server.await_line("was removed", Duration::from_secs(60)).is_some());
    wait(&server, "INFO tiering", "tiered_missing_files:0\r");
    site.run(&server, "export @all.rdb --format redis-8.8", true);
    site.ctl("import @all.rdb --dir @copy", true);
    assert_eq!(ask(&site.start("copy", "").unwrap(), "DEBUG DIGEST"), digest);
    assert!(ask(&server, "CONFIG SET tiering no").contains("without tiering the data needs"));
    server.stop().unwrap();
    assert!(
        site.refuses("data", "--maxmemory 3mb").unwrap().contains("without tiering the data needs")
    );
    let server = site.start("data", "").unwrap();
    wait(&server, "INFO tiering", "tiered_files:0\r");
    server.kill().unwrap();
    assert_eq!(ask(&site.start("data", "").unwrap(), "DEBUG DIGEST"), digest);
}

#[test]
fn cold_values_are_encrypted_and_indexed() {
    let _plain = harness::encryption::exempt("it converts a plain directory");
    let site = Site::new().unwrap();
    let server = site.start("data", "--tiering always --tiering-min-value-bytes 0").unwrap();
    ask(&server, "HSET doc t confidential");
    wait(&server, "INFO tiering", "tiered_entries:1\r");
    ask(&server, "SAVE");
    server.stop().unwrap();
    let is_legible = || {
        site.files("data/values")
            .values()
            .any(|it| String::from_utf8_lossy(it).contains("confidential"))
    };
    assert!(is_legible());
    fs::write(site.path("key"), "5a".repeat(32)).unwrap();
    fs::set_permissions(site.path("key"), fs::Permissions::from_mode(0o600)).unwrap();
    let server = site.start("data", "--tiering always --encryption-key file:@key").unwrap();
    assert_eq!((is_legible(), figure(&server, "tiered_entries")), (false, 1));
    ask(&server, "FT.CREATE i SCHEMA t TAG");
    wait(&server, "FT.SEARCH i @t:{confidential}", "1 doc t confidential");
}

#[test]
fn archive_feeds_a_standby_and_repairs_values() {
    let site = Site::new().unwrap();
    let server = site.start("data", TIERING).unwrap();
    let digest = fill(&server, 1);
    ask(&server, "SAVE");
    server.stop().unwrap();
    let server = site.start("data", &format!("{TIERING} --archive @a")).unwrap();
    wait(&server, "INFO archive", "archive_status:ok");
    let standby = site.start("standby", &format!("{TIERING} --standby-of @a")).unwrap();
    wait(&standby, "DEBUG DIGEST", &digest);
    damage_and_await_repair(&server, &site.path("data"), &digest);
    wait(&standby, "DEBUG DIGEST", &fill(&server, 2));
    assert!(figure(&standby, "tiered_entries") > KEYS / 2);
}

#[test]
fn a_node_catches_up_from_checkpoints_is_repaired_and_takes_over() {
    let flags = format!(
        "{TIERING} --election-timeout-ms {STEADY_MS} --catch-up-log-bytes 0 \
         --catch-up-memory-bytes 1mb --log-segment-bytes 1mb"
    );
    let mut cluster = Cluster::start_with(3, &Vec::from_iter(flags.split(' '))).unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    cluster.kill(follower).unwrap();
    let [.., digest] = [1, 2, 3].map(|seed| {
        let digest = fill(cluster.servers[leader].as_ref().unwrap(), seed);
        assert_eq!(cluster.ask_at(leader, "SAVE").unwrap().flat(), "OK");
        digest
    });

    cluster.start_node(follower).unwrap();
    cluster.await_equal().unwrap();
    let server = cluster.servers[follower].as_ref().unwrap();
    assert!(figure(server, "tiered_entries") > KEYS / 2);
    assert!(
        cluster.servers[leader]
            .as_ref()
            .unwrap()
            .await_line("sending a checkpoint", Duration::from_secs(60))
            .is_some()
    );
    // The values went straight to value files.
    let checkpoints = fs::read_dir(cluster.directory(follower).join("checkpoints")).unwrap();
    assert!(checkpoints.flatten().flat_map(|it| it.metadata()).all(|it| it.len() < 200_000));
    damage_and_await_repair(server, cluster.directory(follower), &digest);
    cluster.await_close(follower).unwrap();
    let address = server.address();
    cluster.hand_over(leader, &format!("FAILOVER TO {} {}", address.ip(), address.port())).unwrap();
    assert_eq!(ask(server, "APPEND text:0 x"), "8001");
    cluster.await_equal().unwrap();
}

#[test]
fn followers_get_damaged_values_that_the_log_edits_from_the_leader() {
    const KEYS: usize = 24;
    let flags = format!("--tiering always --election-timeout-ms {STEADY_MS}");
    let mut cluster = Cluster::start_with(3, &Vec::from_iter(flags.split(' '))).unwrap();
    let leader = cluster.leader().unwrap();
    let [running, restarted] = [1, 2].map(|it| (leader + it) % 3);
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    for n in (0..KEYS).step_by(2) {
        client.run(&format!("SETRANGE text:{n} 7999 x")).unwrap();
        client.run(&format!("HSET hash:{} f {}", n + 1, "x".repeat(999))).unwrap();
    }
    for follower in [running, restarted] {
        wait(
            cluster.servers[follower].as_ref().unwrap(),
            "INFO tiering",
            &format!("tiered_entries:{KEYS}\r"),
        );
    }
    assert_eq!(cluster.ask_at(restarted, "SAVE").unwrap().flat(), "OK");
    damage(cluster.directory(running), 32);
    for n in (0..KEYS).step_by(2) {
        let (text, hash) = (format!("text:{n}"), format!("hash:{}", n + 1));
        // No effect says that HDEL has deleted the key, or that it has lost its expiry.
        let edits: [&[&str]; 4] = [
            &["APPEND", &text, "x"],
            &["EXPIRE", &hash, "9999"],
            &["HDEL", &hash, "f"],
            &[if n % 4 == 0 { "INCR" } else { "EXISTS" }, &hash],
        ];
        edits.iter().for_each(|it| client.send(it).unwrap());
    }
    (0..2 * KEYS).for_each(|_| assert!(matches!(client.read().unwrap(), Value::Integer(_))));
    let digest = client.run("DEBUG DIGEST").unwrap().flat();
    wait(cluster.servers[restarted].as_ref().unwrap(), "DEBUG DIGEST", &digest);
    cluster.kill(restarted).unwrap();
    damage(cluster.directory(restarted), 32);
    cluster.start_node(restarted).unwrap();

    for follower in [running, restarted] {
        wait(cluster.servers[follower].as_ref().unwrap(), "DEBUG DIGEST", &digest);
    }
    cluster.kill(leader).unwrap();
    let next = cluster.leader().unwrap();
    assert_eq!(cluster.ask_at(next, "APPEND text:0 x").unwrap().flat(), "8002");
}

#[test]
fn a_log_that_edits_a_lost_value_needs_consent_and_never_shows_the_old_value() {
    let site = Site::new().unwrap();
    let server = site.start("data", TIERING).unwrap();
    for command in ["SETRANGE {a}1 999 x", "SAVE", "APPEND {a}1 y", "RENAME {a}1 {a}2", "SET b 1"] {
        ask(&server, command);
    }
    server.kill().unwrap();
    let path = fs::read_dir(site.path("data/values")).unwrap().next().unwrap().unwrap().path();
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, "").unwrap();
    assert!(site.refuses("data", TIERING).unwrap().contains("--tiering-accept-loss"));
    let server = site.start("data", &format!("{TIERING} --tiering-accept-loss yes")).unwrap();
    assert_eq!(ask(&server, "SCAN 0 TYPE unreadable MATCH {a}* COUNT 999"), "0 {a}2");
    assert_eq!(ask(&server, "SAVE"), "OK");
    server.kill().unwrap();
    fs::write(&path, bytes).unwrap();
    let server = site.start("data", TIERING).unwrap();
    assert!(ask(&server, "GET {a}2").contains("IOERR"));
    assert_eq!(ask(&server, "DEL {a}1 {a}2 b"), "2");
}

#[test]
fn a_node_that_was_missed_turns_tiering_on_instead_of_evicting() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let server = |place: usize| cluster.servers[place % 3].as_ref().unwrap();
    for setting in ["tiering yes", "maxmemory 3mb maxmemory-policy allkeys-lru"] {
        assert_eq!(ask(server(leader), &format!("CONFIG SET {setting}")), "OK");
    }
    fill(server(leader), 1);
    (1..3).for_each(|it| wait(server(leader + it), "CONFIG GET tiering", "yes"));
    let next = cluster.hand_over(leader, "FAILOVER").unwrap();
    assert_eq!(ask(server(next), "SET one more"), "OK");
    assert_eq!(ask(server(next), "KEYS [th]???:*").split(' ').count(), KEYS);
}
