//! Tests follower catch-up: from the leader's log while it has the entries, else from a checkpoint.

use harness::client::encode;
use harness::{Cluster, Value};

/// Few keys, overwritten repeatedly: a long log for little data.
const KEYS: usize = 300;
const VALUE_BYTES: usize = 10_000;
const BATCH: usize = 20;
/// Bytes written while a node is down: far more than the leader keeps in memory.
const AWAY_BYTES: u64 = 40 << 20;
/// The long timeout avoids elections on a busy machine: only the leader tracks the log it retains.
const PATIENT: [&str; 4] = ["--election-timeout-ms", "5000", "--catch-up-memory-bytes", "1048576"];

fn write(cluster: &Cluster, leader: usize, bytes: u64) {
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    let value = "v".repeat(VALUE_BYTES);
    for batch in 0..bytes as usize / (BATCH * VALUE_BYTES) {
        let numbers = batch * BATCH..(batch + 1) * BATCH;
        let commands = numbers.map(|n| encode(&["SET", &format!("key:{}", n % KEYS), &value]));
        client.send_raw(&commands.collect::<Vec<_>>().concat()).unwrap();
        (0..BATCH).for_each(|_| assert_eq!(client.read().unwrap(), Value::ok()));
    }
}

/// A numeric field about a peer in the leader's INFO.
fn of_peer(cluster: &Cluster, leader: usize, place: usize, name: &str) -> u64 {
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    let Value::Bulk(info) = client.run("INFO replication").unwrap() else { panic!("INFO is text") };
    let info = String::from_utf8(info).unwrap();
    let node = format!(":node={},", place + 1);
    let line = info.lines().find(|line| line.contains(&node)).expect("a line for each node");
    let field = line.split(',').find_map(|field| field.strip_prefix(&format!("{name}=")));
    field.unwrap_or_else(|| panic!("no {name} in {line}")).parse().unwrap()
}

fn await_caught_up(cluster: &Cluster, leader: usize, place: usize) {
    let node = format!(":node={},link=up", place + 1);
    let caught_up = |info: &str| {
        info.lines().any(|line| {
            line.contains(&node) && line.contains("behind=0,") && line.contains("catch_up=none")
        })
    };
    cluster.await_info(leader, caught_up).unwrap();
    cluster.await_equal().unwrap();
}

#[test]
fn who_was_away_gets_the_log_and_no_checkpoint() {
    let mut cluster = Cluster::start_with(3, &PATIENT).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.await_links(leader).unwrap();
    let away = (leader + 1) % 3;
    write(&cluster, leader, 4 << 20);
    for killed in [true, false] {
        let before = of_peer(&cluster, leader, away, "log_bytes");
        if killed {
            cluster.kill(away).unwrap();
        } else {
            cluster.servers[away].as_ref().unwrap().signal(libc::SIGSTOP);
        }
        write(&cluster, leader, AWAY_BYTES);
        if killed {
            cluster.start_node(away).unwrap();
        } else {
            cluster.servers[away].as_ref().unwrap().signal(libc::SIGCONT);
        }
        await_caught_up(&cluster, leader, away);
        let log_bytes = of_peer(&cluster, leader, away, "log_bytes") - before;
        // The rest was in memory, or in flight when the node was paused.
        assert!(log_bytes > AWAY_BYTES / 2, "{log_bytes} bytes from the log");
        assert_eq!(of_peer(&cluster, leader, away, "checkpoints"), 0, "killed: {killed}");
    }
    assert_eq!(cluster.leader().unwrap(), leader, "the same one leads");
}

#[test]
fn without_a_log_for_others_who_was_away_gets_a_checkpoint() {
    let more = [&PATIENT[..], &["--catch-up-log-bytes", "0"]].concat();
    let mut cluster = Cluster::start_with(3, &more).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.await_links(leader).unwrap();
    let away = (leader + 2) % 3;
    cluster.kill(away).unwrap();
    write(&cluster, leader, AWAY_BYTES);
    cluster.start_node(away).unwrap();
    await_caught_up(&cluster, leader, away);
    assert!(of_peer(&cluster, leader, away, "checkpoints") > 0);
    assert!(of_peer(&cluster, leader, away, "checkpoint_bytes") > 0);
    assert_eq!(of_peer(&cluster, leader, away, "log_bytes"), 0);
    // The settings can change at run time, and errors name the valid values.
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    let set = |name: &str, value: &str| format!("CONFIG SET catch-up-{name} {value}");
    assert_eq!(client.run(&set("log-bytes", "1gb")).unwrap(), Value::ok());
    assert_eq!(client.run(&set("bytes-per-second", "0")).unwrap(), Value::ok());
    let Value::Error(refused) = client.run(&set("bytes-per-second", "1000")).unwrap() else {
        panic!("less than a piece of a checkpoint a second")
    };
    assert!(refused.contains("1048576 or more"), "{refused}");
}

#[test]
fn followers_apply_large_entries_beside_their_cores_also_after_an_absence() {
    let mut cluster = Cluster::start_with(3, &PATIENT).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.await_links(leader).unwrap();
    let (away, third) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(away).unwrap();
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    let elements = (0..20_000).map(|n| format!(" element:{n:012}")).collect::<String>();
    for command in [&format!("RPUSH a{elements}"), "RPUSH a x", "COPY a b", "RPUSH b y"] {
        assert!(matches!(client.run(command).unwrap(), Value::Integer(1..)));
    }
    cluster.start_node(away).unwrap();
    await_caught_up(&cluster, leader, away);
    for place in [away, third] {
        let mut reader = cluster.reader(place).unwrap();
        assert_eq!(reader.run("LLEN b").unwrap(), Value::Integer(20_002));
        assert!(reader.run("INFO stats").unwrap().flat().contains("large_commands:2\r"));
    }
}
