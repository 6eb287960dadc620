//! Tests checkpoints that run during cluster changes.

use harness::{Cluster, Value};

const WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(60);

#[test]
fn save_outlasts_a_change_of_members_and_counts_as_no_failure() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let connect = || cluster.servers[leader].as_ref().unwrap().client().unwrap();
    let (mut saver, mut operator) = (connect(), connect());
    let fill = (0..2_000).map(|key| format!(" key:{key} {key:x>500}")).collect::<String>();
    assert_eq!(saver.run(&format!("MSET{fill}")).unwrap(), Value::ok());
    assert_eq!(saver.run("CONFIG SET checkpoint-bytes-per-second 1000").unwrap(), Value::ok());
    saver.send(&["SAVE"]).unwrap();
    // A checkpoint that is requested but not started has no keys yet.
    let began = std::time::Instant::now();
    while operator.run("INFO persistence").unwrap().flat().contains("current_save_keys_total:0") {
        assert!(began.elapsed() < WAIT_MAX, "no checkpoint begins");
    }
    let other = (leader + 1) % 3;
    cluster.kill(other).unwrap();
    operator.await_reply(&format!("NODES REMOVE {}", other + 1), "OK").unwrap();
    // The groups change their members after that reply. The checkpoint stays slow until then.
    let server = cluster.servers[leader].as_ref().unwrap();
    let said = server.await_line("restarting a checkpoint", WAIT_MAX);
    assert!(said.is_some(), "the change has not met a checkpoint");
    assert_eq!(operator.run("CONFIG SET checkpoint-bytes-per-second 0").unwrap(), Value::ok());
    assert_eq!(saver.read().unwrap(), Value::ok());
    let info = operator.run("INFO persistence").unwrap().flat();
    assert!(info.contains("rdb_last_bgsave_status:ok"), "{info}");
}

#[test]
fn leader_and_followers_rewrite_their_removed_logs_and_checkpoints() {
    let flags = ["--cores", "2", "--election-timeout-ms", "4000"];
    let mut cluster = Cluster::start_with(3, &flags).unwrap();
    let fill = (0..100).map(|key| format!(" key:{key} {key}")).collect::<String>();
    assert_eq!(cluster.ask(&format!("MSET{fill}")).unwrap(), Value::ok());
    cluster.await_equal().unwrap();
    let count = cluster.ask("DBSIZE").unwrap();
    for place in 0..3 {
        assert_eq!(cluster.reader(place).unwrap().run("SAVE").unwrap(), Value::ok());
        let list = |path: &std::path::Path| std::fs::read_dir(path).into_iter().flatten().flatten();
        for file in list(cluster.directory(place)).flat_map(|folder| list(&folder.path())) {
            let name = file.file_name().into_string().unwrap();
            let is_journal = name == "0000000000000000.log";
            if name.ends_with(".ckpt") || name.ends_with(".log") && !is_journal {
                std::fs::remove_file(file.path()).unwrap();
            }
        }
    }
    for server in &cluster.servers[..3] {
        let server = server.as_ref().unwrap();
        // Both cores must finish, since the last node to stop has no majority for a checkpoint.
        let mut pending = vec!["core=0", "core=1"];
        while !pending.is_empty() {
            let line = server.await_line("are sound again", WAIT_MAX).unwrap();
            pending.retain(|core| !line.contains(core));
        }
    }
    (0..3).for_each(|place| cluster.stop(place).unwrap());
    for place in 0..3 {
        let command = std::process::Command::new(harness::server::binary().unwrap());
        cluster.launch_node(place, command).unwrap();
    }
    cluster.await_ready().unwrap();
    assert_eq!(cluster.ask("DBSIZE").unwrap(), count);
    cluster.await_equal().unwrap();
}

/// At the leader, the idle shard has a core of its own, whose log does not grow.
#[test]
fn idle_shard_does_not_pin_the_log_of_a_follower_with_fewer_cores() {
    let flags = ["--cores", "2", "--shards", "2", "--election-timeout-ms", "3000"];
    let mut cluster = Cluster::start_with(3, &flags).unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    cluster.stop(follower).unwrap();
    cluster.more[1] = "1".into();
    cluster.start_node(follower).unwrap();

    // In the first rounds, late changes of the membership may give the shard further entries.
    for _ in 0..3 {
        // `a` is in the second shard, and `b` in the first.
        cluster.await_reply(leader, "SET a 1", "OK").unwrap();
        cluster.await_equal().unwrap();
        let segments = std::fs::read_dir(cluster.directory(follower).join("core-0")).unwrap();
        let newest = segments
            .map(|it| it.unwrap().path())
            .filter(|it| it.extension().is_some_and(|it| it == "log"))
            .max()
            .unwrap();
        let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
        let set = format!("SET b {}", "x".repeat(50_000));
        for _ in (0..4_000).take_while(|_| newest.exists()) {
            assert_eq!(client.run(&set).unwrap(), Value::ok());
        }
        assert!(!newest.exists(), "the log has kept 200 MB");
    }
    cluster.kill(follower).unwrap();
    cluster.start_node(follower).unwrap();
    cluster.await_equal().unwrap();
}
