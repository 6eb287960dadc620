//! Tests WAIT and WAITAOF at any node: they block until enough nodes have the writes, and return
//! the count.

use std::time::{Duration, Instant};

use harness::{Client, Cluster, Value};

/// Exceeded only if something hangs.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Timeout of a wait that is expected to time out.
const WAIT_MS: u64 = 300;

fn client(cluster: &Cluster, place: usize) -> Client {
    cluster.servers[place].as_ref().unwrap().client().unwrap()
}

fn signal(cluster: &Cluster, place: usize, signal: i32) {
    cluster.servers[place].as_ref().unwrap().signal(signal);
}

fn check(client: &mut Client, command: &str, expected: &Value) {
    assert_eq!(client.run(command).unwrap(), *expected, "{command}");
}

fn counts(local: i64, nodes: i64) -> Value {
    Value::Array(vec![Value::Integer(local), Value::Integer(nodes)])
}

/// Checks that the reply does not come before the timeout.
fn check_long(client: &mut Client, command: &str, expected: &Value) {
    let began = Instant::now();
    check(client, command, expected);
    assert!(began.elapsed() >= Duration::from_millis(WAIT_MS), "{command}: {:?}", began.elapsed());
}

fn await_that(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < WAIT_MAX, "never: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Whether the leader has `count` blocked clients.
fn has_blocked(admin: &mut Client, count: usize) -> bool {
    match admin.run("INFO clients").unwrap() {
        Value::Bulk(info) => {
            String::from_utf8(info).unwrap().contains(&format!("blocked_clients:{count}\r\n"))
        }
        other => panic!("{other:?}"),
    }
}

fn await_blocked(admin: &mut Client, count: usize) {
    await_that(&format!("{count} clients that wait"), || has_blocked(admin, count));
}

/// Pauses a node until the leader's INFO shows its lag. INFO omits a node after 2.5 s of silence,
/// so if a busy machine misses that window, the node must be resumed once more.
fn pause_until_it_lags(cluster: &Cluster, leader: usize, away: usize) {
    let mut admin = client(cluster, leader);
    cluster.pause(away).unwrap();
    await_that("INFO says that a node is silent", || {
        let text = admin.run("INFO replication").unwrap().flat();
        let is_online = |line: &&str| line.starts_with("slave") && line.contains("state=online");
        let lag = |line: &str| line.rsplit("lag=").next()?.parse::<u64>().ok();
        let lags: Vec<u64> = text.lines().filter(is_online).filter_map(lag).collect();
        if lags.len() < 2 {
            signal(cluster, away, libc::SIGCONT);
            cluster.await_links(leader).unwrap();
            cluster.pause(away).unwrap();
        }
        lags.len() == 2 && lags.iter().any(|lag| *lag > 0)
    });
}

fn id_of(client: &mut Client) -> i64 {
    match client.run("CLIENT ID").unwrap() {
        Value::Integer(id) => id,
        other => panic!("{other:?}"),
    }
}

#[test]
fn it_is_answered_once_so_many_nodes_have_what_was_written() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let (follower, away) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.await_links(leader).unwrap();
    cluster.await_close(follower).unwrap();
    let mut admin = client(&cluster, leader);
    for place in [leader, follower] {
        let mut client = client(&cluster, place);
        check(&mut client, "MSET a 1 b 1 c 1 d 1 e 1", &Value::ok());
        check(&mut client, "WAIT 2 0", &Value::Integer(2));
        check(&mut client, "WAITAOF 1 2 0", &counts(1, 2));

        pause_until_it_lags(&cluster, leader, away);
        check(&mut client, "MSET a 2 b 2 c 2 d 2 e 2", &Value::ok());
        check_long(&mut client, &format!("WAIT 2 {WAIT_MS}"), &Value::Integer(1));
        check_long(&mut client, &format!("WAITAOF 1 2 {WAIT_MS}"), &counts(1, 1));
        check(&mut client, "WAIT 1 0", &Value::Integer(1));
        check(&mut client, "WAITAOF 1 1 0", &counts(1, 1));
        // WAIT does not block inside a transaction.
        for command in ["MULTI", "SET a 3", "WAIT 2 0", "WAITAOF 1 2 0"] {
            client.run(command).unwrap();
        }
        let expected = vec![Value::ok(), Value::Integer(1), counts(1, 1)];
        check(&mut client, "EXEC", &Value::Array(expected));

        // Later commands of a pipeline do not overtake WAIT.
        for words in [&["SET", "a", "4"][..], &["WAIT", "2", "0"], &["INCR", "a"]] {
            client.send(words).unwrap();
        }
        await_blocked(&mut admin, 1);
        check(&mut admin, "GET a", &Value::bulk("4"));
        signal(&cluster, away, libc::SIGCONT);
        let expected = [Value::ok(), Value::Integer(2), Value::Integer(5)];
        assert_eq!([(); 3].map(|()| client.read().unwrap()), expected);
        await_blocked(&mut admin, 0);
    }
}

#[test]
fn it_ends_with_its_client_and_when_it_is_told_to() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    cluster.await_close(follower).unwrap();
    let mut admin = client(&cluster, leader);
    for place in [leader, follower] {
        let mut waiting = client(&cluster, place);
        check(&mut waiting, "SET a 1", &Value::ok());
        check(&mut waiting, "WAIT 2 0", &Value::Integer(2));
        let id = id_of(&mut waiting);
        let error = Value::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into());
        let (aof, all) = (["WAITAOF", "0", "3", "0"], Value::Integer(2));
        for (words, how, expected) in [
            (&["WAIT", "3", "0"][..], "TIMEOUT", all),
            (&aof, "TIMEOUT", counts(1, 2)),
            (&aof, "ERROR", error),
        ] {
            waiting.send(words).unwrap();
            await_blocked(&mut admin, 1);
            // Once a later wait has counted all nodes, this one has too.
            check(&mut admin, "WAITAOF 1 2 0", &counts(1, 2));
            let unblock = format!("CLIENT UNBLOCK {id} {how}");
            check(&mut admin, &unblock, &Value::Integer(1));
            assert_eq!(waiting.read().unwrap(), expected, "{words:?}");
            check(&mut admin, &unblock, &Value::Integer(0));
        }
        waiting.send(&["WAIT", "3", "0"]).unwrap();
        await_blocked(&mut admin, 1);
        drop(waiting);
        await_blocked(&mut admin, 0);
    }
}

/// A wait continues at the new leader, which tracks replication itself.
#[test]
fn it_goes_on_where_another_node_leads() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let (next, away) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.await_links(leader).unwrap();
    for place in [next, away] {
        cluster.await_close(place).unwrap();
    }
    // From here on no write reaches two replicas until both are back.
    cluster.pause(away).unwrap();
    let mut waiting = [leader, next].map(|place| {
        let mut client = client(&cluster, place);
        check(&mut client, "SET a 1", &Value::ok());
        client.send(&["WAIT", "2", "0"]).unwrap();
        client
    });
    await_blocked(&mut client(&cluster, leader), 2);
    // On a busy machine a hand-over may be aborted.
    client(&cluster, leader).await_reply("FAILOVER", "when server is a replica").unwrap();
    cluster.await_info(next, |info| info.contains("role:master")).unwrap();
    await_blocked(&mut client(&cluster, next), 2);

    // Losing a node disconnects only its own clients.
    cluster.pause(next).unwrap();
    signal(&cluster, away, libc::SIGCONT);
    let last = cluster.replace_leader(next).unwrap();
    assert!(waiting[1].read().is_err(), "its node is gone");
    let mut admin = client(&cluster, last);
    await_blocked(&mut admin, 1);
    check(&mut admin, "WAIT 1 20000", &Value::Integer(1));
    await_blocked(&mut admin, 1);
    cluster.start_node(next).unwrap();
    assert_eq!(waiting[0].read().unwrap(), Value::Integer(2));
    check(&mut waiting[0], "GET a", &Value::bulk("1"));
}
