//! Tests commands with spread (per-shard) leaders, which only the test moves.

use std::collections::BTreeSet;

use engine::slot::slot_of;
use harness::Client;
use harness::cluster::{SHARDS, STEADY_MS};

use super::nodes::{Nodes, await_that, key_of};

/// The leader of each shard.
const LEADERS: [usize; SHARDS] = [1, 2, 3, 1];

#[test]
fn commands_go_by_slot_and_follow_a_lead_that_moves() {
    let nodes = &Nodes::start_with(3, STEADY_MS, " --cluster-move-notices yes");
    nodes.order("leaders spread --replicas 3");
    nodes.order("balance off");
    (0..SHARDS).for_each(|shard| lead(nodes, shard, LEADERS[shard]));
    check_keyspace_adds_up(nodes);
    check_slots(nodes);
    check_scripts(nodes);
    check_publish(nodes);
    check_users_and_functions(nodes);
    // Leader transfers, on a node with one core and on one with two.
    check_lead_moves(nodes, 1, 2, 3);
    check_lead_moves(nodes, 2, 3, 1);
    check_failed_exec(nodes, 1, 3, 2);
    check_failed_exec(nodes, 0, 1, 2);
    check_notice(nodes);
    check_keyspace_command_ends(nodes);
}

/// DBSIZE waits for a script in one shard, while another shard of its node moves away.
fn check_keyspace_command_ends(nodes: &Nodes) {
    for shard in [2, 3] {
        lead(nodes, shard, 3);
    }
    assert_eq!(nodes.ask(3, "CONFIG SET busy-reply-threshold 600000"), "OK");
    let [mut looper, mut counter, mut operator] = [(); 3].map(|()| nodes.client(3));
    let script = "redis.call('GET',KEYS[1]) while true do end";
    looper.send(&["EVAL", script, "1", &key_of(3, "key")]).unwrap();
    await_that("the script", || run(&mut operator, "CLIENT LIST").contains("cmd=eval"));
    counter.send(&["DBSIZE"]).unwrap();
    nodes.move_lead(2, 2);
    assert_eq!(run(&mut operator, "SCRIPT KILL"), "OK");
    assert!(counter.read().unwrap().flat().parse::<u64>().is_ok());
}

fn run(client: &mut Client, command: &str) -> String {
    client.run(command).unwrap().flat()
}

fn moved(nodes: &Nodes, key: &str, to: usize) -> String {
    format!("MOVED {} {}", slot_of(key.as_bytes()), nodes.address(to))
}

/// Transfers a shard's leadership, and waits until all nodes know.
fn lead(nodes: &Nodes, shard: usize, to: usize) {
    nodes.move_lead(shard, to);
    let key = key_of(shard, "absent");
    for node in 1..=3 {
        let expected = if node == to { "nil".into() } else { moved(nodes, &key, to) };
        nodes.await_reply(node, &format!("GET {key}"), &expected);
    }
}

fn check_keyspace_adds_up(nodes: &Nodes) {
    let (router, all) = (&mut nodes.router(), (0..60).map(|number| format!("key{number}")));
    let all: Vec<String> = all.collect::<BTreeSet<_>>().into_iter().collect();
    all.iter().for_each(|key| assert_eq!(router.run(&format!("SET {key} v")), "OK"));
    let size = |node| nodes.ask(node, "DBSIZE").parse::<usize>().unwrap();
    let sizes = [1, 2, 3].map(size);
    assert!(sizes.iter().sum::<usize>() == all.len() && !sizes.contains(&0), "{sizes:?}");
    let (mut listed, mut scanned) = (Vec::new(), Vec::new());
    for node in 1..=3 {
        listed.extend(nodes.ask(node, "KEYS *").split(' ').map(String::from));
        let mut cursor = "0".to_owned();
        loop {
            let reply = nodes.ask(node, &format!("SCAN {cursor} COUNT 7"));
            let mut words = reply.split_whitespace().map(String::from);
            cursor = words.next().unwrap();
            scanned.extend(words);
            if cursor == "0" {
                break;
            }
        }
    }
    listed.sort();
    scanned.sort();
    assert_eq!((&listed, &scanned), (&all, &all));
    assert_eq!(nodes.ask(2, "FLUSHALL"), "OK");
    assert_eq!([1, 2, 3].map(size), [sizes[0], 0, sizes[2]]);
    assert_eq!([1, 3].map(|node| nodes.ask(node, "FLUSHALL")), ["OK"; 2]);
    all.iter().for_each(|key| assert_eq!(router.run(&format!("GET {key}")), "nil"));
}

fn check_slots(nodes: &Nodes) {
    let client = &mut nodes.client(1);
    let own = key_of(0, "a");
    let same = key_of(0, "b");
    let near = key_of(3, "a");
    let far = key_of(1, "a");
    assert_eq!(run(client, &format!("MSET {own} 1 {same} 2")), "OK");
    for other in [&near, &far] {
        assert!(run(client, &format!("MSET {own} 3 {other} 3")).starts_with("CROSSSLOT "));
    }
    for command in ["MULTI".into(), format!("SET {own} 4"), format!("SET {near} 4")] {
        run(client, &command);
    }
    assert!(run(client, "EXEC").starts_with("CROSSSLOT "));
    assert_eq!(run(client, &format!("MGET {own} {same}")), "1 2");
    assert_eq!(run(client, &format!("GET {near}")), "nil");
}

fn check_scripts(nodes: &Nodes) {
    let (client, declared) = (&mut nodes.client(1), key_of(0, "declared"));
    let mut eval = |undeclared: &str| {
        let script = "redis.call('INCR', KEYS[1]); return redis.call('INCR', ARGV[1])";
        client.send(&["EVAL", script, "1", &declared, undeclared]).unwrap();
        client.read().unwrap().flat()
    };
    assert_eq!(eval(&key_of(0, "undeclared")), "1");
    for (shard, why) in [(1, "non local key"), (3, "same slot")] {
        let key = key_of(shard, "undeclared");
        let reply = eval(&key);
        assert!(reply.contains(why), "{reply}");
        assert_eq!(nodes.router().run(&format!("GET {key}")), "nil");
    }
    let far = key_of(1, "declared");
    assert_eq!(run(client, &format!("EVAL return(1) 1 {far}")), moved(nodes, &far, 2));
}

fn check_publish(nodes: &Nodes) {
    let mut subscribers = [1, 2, 3].map(|node| nodes.client(node));
    subscribers.iter_mut().for_each(|it| assert_eq!(run(it, "SUBSCRIBE c"), "subscribe c 1"));
    for node in 1..=3 {
        assert_eq!(nodes.ask(node, &format!("PUBLISH c {node}")), "1");
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.read().unwrap().flat(), format!("message c {node}"));
        }
    }
}

fn check_users_and_functions(nodes: &Nodes) {
    for node in 1..=3 {
        assert_eq!(nodes.ask(node, &format!("ACL SETUSER u{node} on >secret +@all")), "OK");
        let code = format!(
            "#!lua name=l{node}\nredis.register_function('f{node}', function() return 'ran' end)"
        );
        let client = &mut nodes.client(node);
        client.send(&["FUNCTION", "LOAD", &code]).unwrap();
        assert_eq!(client.read().unwrap().flat(), format!("l{node}"));
        let sha = nodes.ask(node, &format!("SCRIPT LOAD return'script{node}'"));
        assert_eq!(nodes.ask(node, &format!("CONFIG SET slowlog-max-len {node}")), "OK");
        for (shard, other) in LEADERS.into_iter().enumerate() {
            let call = format!("EVALSHA {sha} 1 {}", key_of(shard, "a"));
            nodes.await_reply(other, &call, &format!("script{node}"));
            nodes.await_reply(other, "CONFIG GET slowlog-max-len", &format!("len {node}"));
            nodes.await_reply(other, &format!("ACL GETUSER u{node}"), "+@all");
            assert_eq!(nodes.ask(other, &format!("AUTH u{node} secret")), "OK");
            let call = format!("FCALL f{node} 1 {}", key_of(shard, "a"));
            await_that(&call, || nodes.ask(other, &call) == "ran");
        }
    }
}

fn check_lead_moves(nodes: &Nodes, shard: usize, from: usize, to: usize) {
    let [queue, key, channel] = ["queue", "key", "channel"].map(|name| key_of(shard, name));
    let [blocked, watcher, subscriber, tracker] = &mut [from; 4].map(|node| nodes.client(node));
    blocked.send(&["BLPOP", &queue, "0"]).unwrap();
    nodes.await_reply(from, "INFO clients", "blocked_clients:1");
    assert_eq!(run(watcher, &format!("WATCH {key}")), "OK");
    assert_eq!(
        run(subscriber, &format!("SSUBSCRIBE {channel}")),
        format!("ssubscribe {channel} 1")
    );
    run(tracker, "HELLO 3");
    assert_eq!(run(tracker, "CLIENT TRACKING ON"), "OK");
    assert_eq!(run(tracker, &format!("GET {key}")), "nil");

    let slots = nodes.ask(from, "CLUSTER SLOTS");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            assert_eq!(subscriber.read().unwrap().flat(), format!("sunsubscribe {channel} 0"));
            assert_ne!(run(subscriber, "CLUSTER SLOTS"), slots, "clients ask only once");
        });
        lead(nodes, shard, to);
    });
    assert_eq!(blocked.read().unwrap().flat(), moved(nodes, &queue, to));
    assert_eq!(run(subscriber, &format!("SSUBSCRIBE {channel}")), moved(nodes, &channel, to));
    assert_eq!(tracker.read().unwrap().flat(), "invalidate nil");
    assert_eq!(nodes.ask(to, &format!("SET {key} changed")), "OK");
    assert_eq!(nodes.ask(to, &format!("RPUSH {queue} job")), "1");

    lead(nodes, shard, from);
    let replies = ["MULTI", &format!("SET {key} stale"), "EXEC"].map(|it| run(watcher, it));
    assert_eq!(replies, ["OK", "QUEUED", "nil"]);
    assert_eq!(run(watcher, &format!("GET {key}")), "changed");
    assert_eq!(run(blocked, &format!("BLPOP {queue} 0")), format!("{queue} job"));
}

/// A failed transaction ends without its shards, one of which has changed leader by then.
fn check_failed_exec(nodes: &Nodes, shard: usize, from: usize, to: usize) {
    lead(nodes, shard, from);
    lead(nodes, 3, from);
    let (key, other) = (key_of(shard, "key"), key_of(3, "key"));
    let [watcher, mixer, idler] = &mut [from; 3].map(|node| nodes.client(node));
    assert_eq!(run(watcher, &format!("WATCH {key}")), "OK");
    assert_eq!(run(idler, &format!("WATCH {key}")), "OK");
    for command in ["MULTI".into(), format!("SET {other} 1"), format!("SET {key} 1")] {
        run(mixer, &command);
    }
    lead(nodes, shard, to);
    assert_eq!(run(watcher, "MULTI"), "OK");
    for client in [watcher, mixer] {
        assert_eq!(run(client, &format!("SET {key} 2")), moved(nodes, &key, to));
        assert!(run(client, "EXEC").starts_with("EXECABORT "));
    }
    assert_eq!(run(idler, "EXEC"), "ERR EXEC without MULTI");
    lead(nodes, shard, LEADERS[shard]);
    lead(nodes, 3, LEADERS[3]);
}

fn check_notice(nodes: &Nodes) {
    let listener = &mut nodes.client(2);
    run(listener, "HELLO 3");
    assert_eq!(run(listener, "CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type none"), "OK");
    // The reports of the old and the new leader arrive in either order.
    for (from, to) in [(2, 3), (3, 2)].into_iter().cycle().take(9) {
        lead(nodes, 1, to);
        let notice = listener.read().unwrap().flat();
        let [from, to] = [from, to].map(|it| nodes.address(it));
        assert!(notice.starts_with("SMIGRATED "), "{notice}");
        assert!(notice.ends_with(&format!(" {from} {to} 4096-8191")), "{notice}");
    }
}
