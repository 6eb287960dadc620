//! Tests streams and hash field expiry with readers at followers, hand-overs and failovers.

use harness::{Client, Cluster};

fn client(cluster: &Cluster, place: usize) -> Client {
    cluster.servers[place].as_ref().unwrap().client().unwrap()
}

fn block(cluster: &Cluster, place: usize, command: &str) -> Client {
    let mut reader = client(cluster, place);
    reader.send(&command.split(' ').collect::<Vec<_>>()).unwrap();
    reader
}

fn await_blocked(cluster: &Cluster, leader: usize, count: usize) {
    let line = format!("blocked_clients:{count}\r");
    client(cluster, leader).await_reply("INFO clients", &line).unwrap();
}

/// XSETID moves the last id without an entry. A reader that resolved `$` again at the next leader
/// would wait for an id above 9.
#[test]
fn blocked_readers_keep_their_position_through_handover_and_failover() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let ask = |cluster: &Cluster, command: &str| cluster.ask(command).unwrap().flat();
    for (key, is_killed) in [("a", false), ("b", true)] {
        let leader = cluster.leader().unwrap();
        ask(&cluster, &format!("XADD {key} 1 f old"));
        let places = (0..3).filter(|place| !is_killed || *place != leader);
        let read = format!("XREAD BLOCK 50000 STREAMS none {key} $ $");
        let readers: Vec<_> = places.map(|place| block(&cluster, place, &read)).collect();
        await_blocked(&cluster, leader, readers.len());
        assert_eq!(ask(&cluster, &format!("XSETID {key} 9")), "OK");
        cluster.await_equal().unwrap();
        let next = match is_killed {
            true => cluster.replace_leader(leader).unwrap(),
            false => cluster.hand_over(leader, "FAILOVER").unwrap(),
        };
        await_blocked(&cluster, next, readers.len());
        ask(&cluster, &format!("XSETID {key} 1"));
        ask(&cluster, &format!("XADD {key} 2 f new"));
        for mut reader in readers {
            assert_eq!(reader.read().unwrap().flat(), format!("{key} 2-0 f new"));
        }
    }
}

#[test]
fn next_leader_has_the_pending_entries_and_expires_fields() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.ask("XGROUP CREATE a g $ MKSTREAM").unwrap();
    let follower = (leader + 1) % 3;
    let mut consumer = block(&cluster, follower, "XREADGROUP GROUP g c BLOCK 0 STREAMS a >");
    await_blocked(&cluster, leader, 1);
    cluster.ask("XADD a 1 f v").unwrap();
    assert_eq!(consumer.read().unwrap().flat(), "a 1-0 f v");
    cluster.ask("HSETEX brief PX 200 FIELDS 1 f v").unwrap();
    cluster.kill(leader).unwrap();
    assert_eq!(cluster.ask("XPENDING a g").unwrap().flat(), "1 1-0 1-0 c 1");
    cluster.reader(follower).unwrap().await_reply("EXISTS brief", "0").unwrap();
    cluster.start_node(leader).unwrap();
    cluster.await_equal().unwrap();
}

#[test]
fn huge_wake_and_removal_of_its_consumer_leave_the_cores_of_all_nodes() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let mut writer = client(&cluster, leader);
    let fill = "for n = 1, 101000 do redis.call('xadd', 'a', n, 'f', 1) end";
    writer.send(&["EVAL", fill, "1", "a"]).unwrap();
    let filled = writer.read().unwrap().flat();
    assert_eq!(writer.run("XGROUP CREATE a g $").unwrap().flat(), "OK", "after {filled:?}");
    let mut reader = block(&cluster, (leader + 1) % 3, "XREADGROUP GROUP g c BLOCK 0 STREAMS a >");
    await_blocked(&cluster, leader, 1);
    cluster.await_equal().unwrap();
    (0..3).for_each(|place| cluster.await_reply(place, "CONFIG RESETSTAT", "OK").unwrap());
    for command in ["MULTI", "XGROUP SETID a g 0", "XADD a 200000 f last", "EXEC"] {
        writer.run(command).unwrap();
    }
    assert!(reader.read().unwrap().flat().ends_with("last"));
    assert_eq!(writer.run("XGROUP DELCONSUMER a g c").unwrap().flat(), "101001");
    (0..3).for_each(|place| cluster.await_reply(place, "INFO", "large_commands:2\r").unwrap());
    cluster.await_equal().unwrap();
}
