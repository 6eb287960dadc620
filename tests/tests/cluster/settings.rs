//! Tests that settings are cluster-wide, regardless of the leader and of each node's flags.

use std::process::Command;
use std::time::Duration;

use harness::cases::converse;
use harness::cluster::{STEADY_MS, TOKEN};
use harness::ports::Port;
use harness::server::{binary, ctl};
use harness::{Client, Cluster, Server, encryption};

fn give_flags(cluster: &mut Cluster, flags: &str) {
    let all = format!("--election-timeout-ms 1500 {flags}");
    cluster.more = all.split_whitespace().map(String::from).collect();
}

fn start(flags: [&str; 3]) -> Cluster {
    let mut cluster = Cluster::prepare(3, &[]).unwrap();
    for (place, flags) in flags.into_iter().enumerate() {
        give_flags(&mut cluster, flags);
        cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
    }
    cluster.await_ready().unwrap();
    cluster
}

fn restart(cluster: &mut Cluster, place: usize, flags: &str) {
    cluster.stop(place).unwrap();
    give_flags(cluster, flags);
    cluster.start_node(place).unwrap();
}

fn client(cluster: &Cluster, place: usize) -> Client {
    cluster.servers[place].as_ref().unwrap().client().unwrap()
}

fn await_everywhere(cluster: &Cluster, command: &str, part: &str) {
    (0..3).for_each(|place| cluster.await_reply(place, command, part).unwrap());
}

fn status(cluster: &Cluster, place: usize) -> (bool, String) {
    let at = cluster.addresses()[place].to_string();
    ctl(&["status".as_ref(), "--at".as_ref(), at.as_ref()]).unwrap()
}

/// Starts a joining node, and waits until it logs `why`.
fn join_until(cluster: &Cluster, flags: &str, why: &str) -> (Server, Port, tempfile::TempDir) {
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::reserve().unwrap());
    let (own, other) = (port.number, cluster.peer_port(0));
    let flags = format!(
        "--cores 1 --election-timeout-ms 1500 --peer-port {own} --join 127.0.0.1:{other} {flags}"
    );
    let flags: Vec<_> = flags.split_whitespace().chain(["--cluster-token", TOKEN]).collect();
    let server = Server::start_waiting(directory.path(), &flags).unwrap();
    server.await_line(why, Duration::from_secs(60)).expect(why);
    (server, port, directory)
}

#[test]
fn config_set_at_a_follower_holds_everywhere_and_outlives_restarts() {
    let mut cluster = start(["--timeout 500"; 3]);
    let follower = (cluster.leader().unwrap() + 1) % 3;
    converse(
        &mut client(&cluster, follower),
        "CONFIG SET maxmemory-policy allkeys-lfu lua-time-limit 77 catch-up-log-bytes 9999999 => OK; \
         SET a 1; OBJECT FREQ a => 5; \
         MULTI; CONFIG SET timeout 600; CONFIG GET timeout; EXEC => OK timeout 600",
    );
    for place in 0..3 {
        let client = &mut client(&cluster, place);
        converse(client, "CONFIG GET busy-reply-threshold => busy-reply-threshold 77");
        let own = client.run("CONFIG GET catch-up-log-bytes").unwrap().flat();
        assert_eq!(own.ends_with(" 9999999"), place == follower);
    }
    (0..3).for_each(|place| cluster.kill(place).unwrap());
    (0..3).for_each(|place| cluster.start_node(place).unwrap());
    await_everywhere(&cluster, "CONFIG GET timeout", "600");
    assert_eq!(cluster.ask("NODES SETTINGS").unwrap().flat(), "");
    assert_eq!(cluster.ask("CONFIG RESET timeout").unwrap().flat(), "OK");
    await_everywhere(&cluster, "CONFIG GET timeout", "500");

    (1..3).for_each(|place| cluster.kill(place).unwrap());
    cluster.await_info(0, |info| info.contains("quoring_leader:0")).unwrap();
    let alone = &mut client(&cluster, 0);
    assert!(alone.run("CONFIG SET timeout 700").unwrap().flat().contains("local-settings"));
    converse(
        alone,
        "CONFIG GET timeout => timeout 500; CONFIG SET local-settings timeout timeout 800 => OK; \
         CONFIG GET timeout => timeout 800",
    );
}

#[test]
fn flag_of_one_node_is_drift_until_all_nodes_have_it() {
    let mut cluster = start(["--maxmemory 50mb --zone east", "", ""]);
    cluster.await_reply(1, "NODES", " drift=maxmemory ").unwrap();
    await_everywhere(&cluster, "CONFIG GET maxmemory", "maxmemory 0");
    let (_, said) = status(&cluster, 1);
    assert!(
        said.contains("node 1 names maxmemory \"52428800\"") && said.contains("east"),
        "{said}"
    );
    (1..3).for_each(|place| restart(&mut cluster, place, "--maxmemory 50mb"));
    await_everywhere(&cluster, "CONFIG GET maxmemory", "52428800");
    await_everywhere(&cluster, "INFO replication", "quoring_settings_drift:0");
}

#[test]
fn node_without_the_password_requires_the_cluster_s() {
    let mut cluster = start(["--requirepass old", "--requirepass old", ""]);
    cluster.await_reply(2, "PING", "NOAUTH").unwrap();
    converse(&mut client(&cluster, 2), "AUTH old => OK; CONFIG SET requirepass new => OK");
    converse(&mut client(&cluster, 1), "AUTH new => OK; CONFIG GET requirepass => requirepass new");
    restart(&mut cluster, 0, "--requirepass old");
    await_everywhere(&cluster, "AUTH old", "WRONGPASS");
    await_everywhere(&cluster, "AUTH new", "OK");
    // A rolling restart changes it node by node.
    restart(&mut cluster, 1, "--requirepass newest");
    converse(&mut client(&cluster, 1), "AUTH newest => OK");
}

#[test]
fn config_rewrite_at_any_node_writes_the_password_of_config_set() {
    let folder = tempfile::tempdir().unwrap();
    let files = ["a", "b", "c"].map(|name| folder.path().join(name));
    files.iter().for_each(|file| std::fs::write(file, "requirepass = \"old\"\n").unwrap());
    let flags = files.each_ref().map(|file| format!("--config {}", file.display()));
    let mut cluster = start(flags.each_ref().map(String::as_str));
    let mut admin = client(&cluster, 0);
    converse(&mut admin, "AUTH old => OK");
    admin.await_reply("INFO replication", "quoring_settings_shared:1").unwrap();
    admin.await_reply("CONFIG SET requirepass new", "OK").unwrap();
    // A restarted node gets the text from its peers.
    restart(&mut cluster, 2, &flags[2]);
    for (place, file) in files.iter().enumerate() {
        let mut admin = client(&cluster, place);
        admin.await_reply("AUTH new", "OK").unwrap();
        admin.await_reply("CONFIG GET requirepass", "new").unwrap();
        converse(&mut admin, "CONFIG REWRITE => OK");
        assert!(std::fs::read_to_string(file).unwrap().starts_with("requirepass = \"new\"\n"));
    }
}

#[test]
fn removing_the_only_node_with_flags_keeps_the_archive() {
    let site = harness::site::Site::new().unwrap();
    let flags = site.expand("--archive @a --archive-every 200ms --archive-window 90d");
    let mut cluster = start([&flags, "", ""]);
    cluster.await_reply(1, "CONFIG GET archive-window", "90d").unwrap();
    cluster.kill(0).unwrap();
    cluster.await_reply(1, "NODES REMOVE 1", "OK").unwrap();
    cluster.ask_until(1, "NODES SETTINGS", |text| !text.contains("node 1 ")).unwrap();
    cluster.ask_until(1, "NODES", |text| !text.contains("node=1 ")).unwrap();
    // This change follows the removal in the record.
    cluster.await_reply(1, "CONFIG SET timeout 600", "OK").unwrap();
    cluster.await_reply(1, "CONFIG GET archive-window", "90d").unwrap();
    site.run(cluster.servers[1].as_ref().unwrap(), "archive mark @a after", true);
}

#[test]
fn node_without_the_key_shows_and_a_new_one_is_refused() {
    let _plain = encryption::exempt("some nodes lack the key");
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, "5a".repeat(32)).unwrap();
    let flag = format!("--encryption-key file:{}", key.path().display());
    let cluster = start([&flag, &flag, ""]);
    cluster.await_reply(2, "INFO replication", "quoring_settings_unmet:1").unwrap();
    cluster.await_reply(2, "INFO replication", "role:slave").unwrap();
    cluster.await_reply(0, "INFO replication", "quoring_settings_shared:1").unwrap();
    let (is_well, said) = status(&cluster, 0);
    assert!(!is_well && said.contains("node 3 stores data in the clear"), "{said}");

    let _joiner = join_until(&cluster, "", "the cluster is encrypted");
    assert_eq!(cluster.ask("CONFIG SET encryption-required no").unwrap().flat(), "OK");
    cluster.await_reply(0, "NODES", "node=4 ").unwrap();
}

#[test]
fn leader_without_the_flag_continues_the_archive_with_its_window() {
    let archive = tempfile::tempdir().unwrap();
    let flags = format!("--archive {} --archive-every 100ms", archive.path().display());
    let cluster = start([&flags, &flags, "--archive-window 5s"]);
    cluster.await_reply(2, "CONFIG GET archive-window", "35d").unwrap();
    for node in [1, 2] {
        cluster.await_reply(2, &format!("NODES DRAIN {node}"), "OK").unwrap();
    }
    let is_writing =
        |info: &str| info.contains("role:writer") && info.contains("archive_status:ok");
    cluster.ask_until(2, "INFO", is_writing).unwrap();
    cluster.await_reply(2, "INFO", "archive_gaps:0").unwrap();
}

#[test]
fn machine_that_cannot_read_the_archive_is_refused() {
    let _own = encryption::exempt("it has keys of its own");
    let site = tempfile::tempdir().unwrap();
    let [right, wrong] = ["5a", "6b"].map(|digits| {
        std::fs::write(site.path().join(digits), digits.repeat(32)).unwrap();
        format!("--encryption-key file:{}/{digits}", site.path().display())
    });
    let flags = format!("{right} --archive {}/a --archive-every 500ms", site.path().display());
    let cluster = start([&flags; 3].map(String::as_str));
    let is_ready = |info: &str| {
        ["archive_status:ok", "settings_shared:1", "settings_unmet:0"]
            .iter()
            .all(|it| info.contains(it))
    };
    cluster.ask_until(0, "INFO", is_ready).unwrap();
    join_until(&cluster, &wrong, "cannot read the cluster's archive");
    let _joiner = join_until(&cluster, &right, "joined the cluster");
}

#[test]
fn peers_that_connect_during_config_set_get_the_text_of_the_password() {
    let mut cluster = start([""; 3]);
    await_everywhere(&cluster, "INFO replication", "quoring_settings_shared:1");
    (1..3).for_each(|place| cluster.kill(place).unwrap());
    cluster.await_reply(0, "INFO server", "quoring_ready:0").unwrap();
    let mut admin = client(&cluster, 0);
    admin.send_raw(b"CONFIG SET requirepass new\r\n").unwrap();
    (1..3).for_each(|place| cluster.start_node(place).unwrap());
    // On a busy machine, the request may have timed out.
    if admin.read().unwrap().flat() != "OK" {
        admin.await_reply("CONFIG SET requirepass new", "OK").unwrap();
    }
    for place in 1..3 {
        let mut admin = client(&cluster, place);
        admin.await_reply("AUTH new", "OK").unwrap();
        admin.await_reply("CONFIG GET requirepass", "new").unwrap();
    }
}

#[test]
fn edited_user_applies_everywhere_once_and_a_dropped_password_stays() {
    let old = "--requirepass p --user a on >old --user b on >old";
    let mut cluster = start([old; 3]);
    // The reply follows the nodes' first lines.
    (0..3).for_each(|place| {
        converse(
            &mut client(&cluster, place),
            "AUTH p; CONFIG SET timeout 500; CONFIG SET timeout 0",
        )
    });
    restart(&mut cluster, 0, "--user a on >new");
    await_everywhere(&cluster, "AUTH a new", "OK");
    await_everywhere(&cluster, "AUTH b old", "WRONGPASS");
    converse(&mut client(&cluster, 1), "AUTH p; ACL SETUSER a resetpass >command => OK");
    for place in 1..3 {
        restart(&mut cluster, place, &format!("--user a on >new --user at{place} on >p"));
        await_everywhere(&cluster, &format!("AUTH at{place} p"), "OK");
    }
    for place in 0..3 {
        let client = &mut client(&cluster, place);
        converse(client, "PING => NOAUTH Authentication required.; AUTH p => OK");
        converse(client, "CONFIG SET timeout 600 => OK; AUTH a command => OK");
    }
    await_everywhere(&cluster, "PING", "NOAUTH");
}

#[test]
fn edited_user_applies_before_the_version_is_raised() {
    let mut cluster = Cluster::start_at_version(11, &["--user", "a on >old"]).unwrap();
    let follower = (cluster.leader().unwrap() + 1) % 3;
    // Once the other nodes know `b`, the cluster has recorded this node's lines.
    let steady = format!("--election-timeout-ms {STEADY_MS}");
    restart(&mut cluster, follower, &format!("{steady} --user a on >old --user b on >p"));
    await_everywhere(&cluster, "AUTH b p", "OK");
    restart(&mut cluster, follower, &format!("{steady} --user a on >new"));
    await_everywhere(&cluster, "AUTH a new", "OK");
    await_everywhere(&cluster, "AUTH a old", "WRONGPASS");
}

/// A restarted follower first knows only the records from before its last edit.
#[test]
fn undone_edit_of_a_user_applies_in_an_idle_cluster() {
    let old = "--user a on >1";
    let mut cluster = start([old; 3]);
    let follower = (cluster.leader().unwrap() + 1) % 3;
    for (password, revoked) in [(2, 1), (3, 2), (2, 3), (1, 2)] {
        converse(&mut client(&cluster, follower), "CONFIG SET timeout 500; CONFIG SET timeout 0");
        restart(&mut cluster, follower, &format!("--user a on >{password}"));
        await_everywhere(&cluster, &format!("AUTH a {password}"), "OK");
        await_everywhere(&cluster, &format!("AUTH a {revoked}"), "WRONGPASS");
    }
}

#[test]
fn node_without_a_leader_stops_reading_and_still_answers_its_operator() {
    let mut cluster = start([""; 3]);
    let survivor = (cluster.leader().unwrap() + 1) % 3;
    converse(&mut client(&cluster, survivor), "ACL SETUSER u on >p ~* +@all => OK; SET k v => OK");
    let mut reader = client(&cluster, survivor);
    converse(&mut reader, "AUTH u p; READONLY");
    reader.await_reply("GET k", "v").unwrap();
    (0..3).filter(|place| *place != survivor).for_each(|place| cluster.kill(place).unwrap());
    reader.await_reply("GET k", "MASTERDOWN").unwrap();
    for refusal in ["MASTERDOWN", "LOADING"] {
        let mut reader = client(&cluster, survivor);
        converse(&mut reader, "AUTH default any => OK; PING => PONG; READONLY => OK");
        assert!(reader.run("INFO server").unwrap().flat().contains("run_id"));
        for command in ["GET k", "SCAN 0", "EVAL_RO return(1) 0", "FT.SEARCH index *"] {
            let reply = reader.run(command).unwrap().flat();
            assert!(reply.starts_with(refusal), "{command}: {reply}");
        }
        let explicit = "local-settings replica-serve-stale-data replica-serve-stale-data yes";
        let reply = reader.run(&format!("CONFIG SET {explicit}")).unwrap().flat();
        assert!(reply.contains("Restart it with that setting"), "{reply}");
        converse(&mut reader, "CONFIG SET local-settings timeout => OK");
        assert!(!reader.run("CONFIG GET *").unwrap().flat().contains("requirepass"));
        restart(&mut cluster, survivor, "");
    }
    let explicit = "--local-settings replica-serve-stale-data --replica-serve-stale-data yes";
    restart(&mut cluster, survivor, explicit);
    converse(&mut client(&cluster, survivor), "READONLY; GET missing => nil");
}

#[test]
fn a_disabled_command_is_unknown_at_every_node_and_in_forwarded_scripts() {
    let cluster = Cluster::start_with(3, &["--rename-command", "FLUSHALL", ""]).unwrap();
    let place = (cluster.leader().unwrap() + 1) % 3;
    cluster.ask("SET k 1").unwrap();
    for place in 0..3 {
        cluster.await_reply(place, "FLUSHALL", "unknown command 'FLUSHALL'").unwrap();
    }
    let script = "EVAL return(redis.pcall('FLUSHALL').err) 1 k";
    cluster.await_reply(place, script, "Unknown Redis command called from script").unwrap();
    cluster.await_reply(place, "GET k", "1").unwrap();
}
