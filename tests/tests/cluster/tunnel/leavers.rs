//! Tests blocked clients of hung nodes, and those that leave while no node leads.

use harness::{Client, Cluster, Value};

use super::{await_that, client, start, text};

fn blocked_count(admin: &mut Client) -> usize {
    let info = text(admin.run("INFO clients").unwrap());
    info.lines().find_map(|line| line.strip_prefix("blocked_clients:")).unwrap().parse().unwrap()
}

/// A paused node's kernel still acknowledges TCP data.
#[test]
fn a_node_that_hangs_takes_no_elements_for_its_clients() {
    let (cluster, leader, follower) = start();
    let mut admin = client(&cluster, leader);
    let mut waiting: Vec<Client> = (0..4).map(|_| client(&cluster, follower)).collect();
    let mut idle = client(&cluster, follower);
    assert_eq!(idle.run("SET k 1").unwrap(), Value::ok());
    for client in &mut waiting {
        client.send(&["BLPOP", "queue", "0"]).unwrap();
    }
    await_that("all wait", || blocked_count(&mut admin) == 4);
    cluster.servers[follower].as_ref().unwrap().signal(libc::SIGSTOP);
    await_that("nobody waits", || blocked_count(&mut admin) == 0);
    assert_eq!(admin.run("RPUSH queue 0 1").unwrap(), Value::Integer(2));
    assert_eq!(admin.run("LPOP queue").unwrap(), Value::bulk("0"));
    cluster.servers[follower].as_ref().unwrap().signal(libc::SIGCONT);
    // The clients block again, and one gets the element.
    await_that("they wait again", || blocked_count(&mut admin) == 3);
    assert_eq!(admin.run("LLEN queue").unwrap(), Value::Integer(0));
    assert_eq!(admin.run("RPUSH queue 2 3 4").unwrap(), Value::Integer(3));
    let mut popped: Vec<Value> = waiting.iter_mut().map(|client| client.read().unwrap()).collect();
    popped.sort_by_key(|value| format!("{value:?}"));
    let expected =
        ["1", "2", "3", "4"].map(|job| Value::Array(["queue", job].map(Value::bulk).into()));
    assert_eq!(popped, expected);
    assert_eq!(idle.run("GET k").unwrap(), Value::bulk("1"));
}

/// The clients are waiting for a leader, not yet for the key.
#[test]
fn who_leaves_while_no_node_leads_takes_nothing() {
    let cluster = Cluster::start(3).unwrap();
    for round in 0..3 {
        let leader = cluster.leader().unwrap();
        let (follower, third) = ((leader + 1) % 3, (leader + 2) % 3);
        // A busy machine may cause an election at any time.
        cluster.await_reply(follower, "SET k 1", "OK").unwrap();
        // Prevent an election until they have left: at a leader the disconnect would race the push.
        for place in [leader, third] {
            cluster.pause(place).unwrap();
        }
        let resume = |place: usize| cluster.servers[place].as_ref().unwrap().signal(libc::SIGCONT);
        let mut leaving: Vec<Client> = (0..3).map(|_| client(&cluster, follower)).collect();
        let queue = format!("queue:{round}");
        for client in &mut leaving {
            client.send(&["BLPOP", &queue, "0"]).unwrap();
        }
        drop(leaving);
        cluster.await_info(follower, |info| info.contains("quoring_leader:0\r")).unwrap();
        let mut pusher = client(&cluster, follower);
        pusher.send(&["RPUSH", &queue, "1", "2", "3"]).unwrap();
        resume(third);
        // The push is refused or disconnected if the next leader is late or short-lived.
        let pushed = pusher.read();
        resume(leader);
        if pushed.is_ok_and(|pushed| pushed == Value::Integer(3)) {
            let left = cluster.ask(&format!("LLEN {queue}")).unwrap();
            assert_eq!(left, Value::Integer(3), "round {round}");
        }
    }
}
