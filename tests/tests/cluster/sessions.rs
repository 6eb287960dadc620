//! Tests that connections keep their state across a failover, and read consistently at followers.

use std::sync::atomic::{AtomicBool, Ordering};

use harness::cases::converse;
use harness::cluster::run_when_led;
use harness::{Client, Cluster, Value};

fn evalsha(number: usize) -> String {
    format!("EVALSHA {} 0", lua::sha_of(format!("return({number})").as_bytes()).escape_ascii())
}

fn connect(cluster: &Cluster, place: usize) -> Client {
    cluster.servers[place].as_ref().unwrap().client().unwrap()
}

#[test]
fn scripts_and_session_outlive_a_hand_over_and_a_kill() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let first = cluster.leader().unwrap();
    let mut clients = [0, 1, 2].map(|place| connect(&cluster, place));
    converse(&mut clients[0], "ACL SETUSER app on >p ~* +@all => OK; SCRIPT LOAD return(0)");
    converse(&mut clients[1], "EVAL return(1) 0 => 1; SELECT 3; SET k v");
    converse(&mut clients[2], "MULTI; EVAL return(2) 0; EXEC => 2");
    // Scripts in use stay cached while others are evicted.
    for number in 10..700 {
        let (own, used) = (&mut clients[first], 1 + number % 2);
        converse(own, &format!("EVAL return({number}) 0; {} => {used}", evalsha(used)));
    }
    for client in &mut clients {
        converse(client, "AUTH app p; SELECT 3; CLIENT SETNAME n; CLIENT NO-TOUCH on => OK");
    }
    let check = |client: &mut Client| {
        assert_eq!(run_when_led(client, "GET k").unwrap().flat(), "v");
        converse(client, &format!("MULTI; {}; EXEC => 0 1 2", [0, 1, 2].map(evalsha).join("; ")));
        converse(client, "MULTI; GET k; ACL WHOAMI; CLIENT GETNAME; EXEC => v app n");
    };
    let second = cluster.hand_over(first, "FAILOVER").unwrap();
    clients.iter_mut().for_each(check);
    cluster.kill(second).unwrap();
    cluster.leader().unwrap();
    (0..3).filter(|place| *place != second).for_each(|place| check(&mut clients[place]));

    cluster.start_node(second).unwrap();
    cluster.await_reply(second, "INFO", "number_of_cached_scripts:501").unwrap();
    converse(&mut clients[first], "SCRIPT FLUSH => OK");
    for place in 0..3 {
        cluster.await_reply(place, "INFO", "number_of_cached_scripts:0").unwrap();
    }
}

#[test]
fn reads_at_followers_never_see_half_an_mset() {
    let cluster = Cluster::start_steady(3).unwrap();
    let (leader, is_over) = (cluster.leader().unwrap(), AtomicBool::new(false));
    let (mut writer, keys) = (connect(&cluster, leader), ["a", "b", "c", "d", "e", "f", "g", "h"]);
    let mut readers = [1, 2].map(|step| cluster.reader((leader + step) % 3).unwrap());
    let calls = keys.map(|key| format!("redis.call('GET','{key}')")).join(",");
    let reads = [format!("MGET {}", keys.join(" ")), format!("EVAL_RO return{{{calls}}} 0")];
    let mut seen = std::collections::BTreeSet::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut write = |n| writer.run(&format!("MSET {} {n}", keys.join(&format!(" {n} "))));
            let result = (0..500).try_for_each(|n| write(n).map(drop));
            is_over.store(true, Ordering::Relaxed);
            result.unwrap();
        });
        for round in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            seen.insert(readers[round % 2].run(&reads[round / 2 % 2]).unwrap().flat());
        }
    });
    assert!(seen.len() > 1, "{seen:?}");
    for reply in seen {
        assert!(reply.split(' ').all(|value| Some(value) == reply.split(' ').next()), "{reply}");
    }
    for reader in &mut readers {
        assert!(reader.run("INFO").unwrap().flat().contains("quoring_tunnelled_commands:0\r"));
    }
}

#[test]
fn follower_that_is_not_read_only_calls_itself_a_master() -> anyhow::Result<()> {
    let cluster = Cluster::start_steady(3)?;
    let follower = (cluster.leader()? + 1) % 3;
    for (command, part) in [
        ("INFO replication", "role:slave"),
        ("CONFIG SET replica-read-only no", "OK"),
        ("INFO replication", "role:master"),
        ("HELLO", "role master"),
        ("ROLE", "slave"),
    ] {
        assert!(cluster.ask_at(follower, command)?.flat().contains(part), "{command}");
    }
    Ok(())
}

/// Each library's name, its command, and its way of reading the reply are those of its source.
#[test]
fn follower_shows_each_library_a_role_that_it_can_use() -> anyhow::Result<()> {
    let cluster = Cluster::start_steady(3)?;
    let follower = (cluster.leader()? + 1) % 3;
    let info = |library: &str, section: &str| {
        let mut client = Client::connect(cluster.addresses()[follower]).unwrap();
        client.send(&["CLIENT", "SETINFO", "LIB-NAME", library]).unwrap();
        assert_eq!(client.read().unwrap(), Value::ok());
        client.run(&format!("INFO {section}")).unwrap().flat()
    };
    let has_master_line = |text: String| text.lines().any(|line| line == "role:master");
    let masters = || {
        [
            ("StackExchange.Redis", has_master_line(info("SE.Redis-suffix", "replication"))),
            ("Redisson", has_master_line(info("", "REPLICATION"))),
            ("GLIDE", info("GlidePy", "REPLICATION").contains("role:master")),
            ("unnamed GLIDE", info("", "REPLICATION").contains("role:master")),
            ("others", has_master_line(info("", "replication"))),
        ]
        .into_iter()
        .filter_map(|(library, sees_master)| sees_master.then_some(library))
        .collect::<Vec<_>>()
    };
    assert_eq!(masters(), ["StackExchange.Redis"]);
    assert_eq!(cluster.ask_at(follower, "CONFIG SET replica-read-only no")?, Value::ok());
    assert_eq!(masters(), ["StackExchange.Redis", "GLIDE", "unnamed GLIDE", "others"]);
    Ok(())
}
