//! Tests the load and the limits of a follower's clients, CLIENT LIST there, and `quoring-ctl top`.

use std::ffi::OsStr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use harness::cases::{converse, hear, user_count};
use harness::client::encode;
use harness::cluster::run_when_led;
use harness::server::ctl;
use harness::{Client, Cluster};
use serde_json::Value;

fn connect(cluster: &Cluster, place: usize, script: &str) -> Client {
    let mut client = Client::connect(cluster.addresses()[place]).unwrap();
    converse(&mut client, script);
    client
}

fn run_ctl(cluster: &Cluster, place: usize, words: &str) -> (bool, String) {
    let line = format!("{words} --at {}", cluster.servers[place].as_ref().unwrap().address());
    ctl(&Vec::from_iter(line.split(' ').map(OsStr::new))).unwrap()
}

#[test]
fn limits_need_version_12_and_then_count_a_client_at_its_own_node_alone() {
    let cluster = Cluster::start_at_version(11, &[]).unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    cluster.await_close(follower).unwrap();
    let [mut at_leader, mut at_follower] =
        [leader, follower].map(|at| connect(&cluster, at, "PING"));
    let rules = "ACL SETUSER u on >p ~* +@all maxclients=1";
    assert!(at_follower.run(rules).unwrap().flat().contains("need cluster version 12"));
    let (is_raised, said) = run_ctl(&cluster, leader, "raise-version");
    assert!(is_raised, "{said}");
    at_follower.await_reply(rules, "OK").unwrap();

    let _clients =
        [follower, leader].map(|at| connect(&cluster, at, "AUTH u p => OK; SET k v => OK"));
    connect(&cluster, follower, "AUTH u p => ERR max number of clients reached for this user");
    for admin in [&mut at_leader, &mut at_follower] {
        assert_eq!(["connections", "calls"].map(|name| user_count(admin, "u", name)), [1, 1]);
    }

    // The leader knows only the second of these clients.
    let _named = ["PING", "GET k"]
        .map(|command| connect(&cluster, follower, &format!("CLIENT SETNAME here; {command}")));
    for protocol in ["HELLO 2", "HELLO 3"] {
        converse(&mut at_follower, protocol);
        let list = at_follower.run("CLIENT LIST NAME here").unwrap().flat();
        assert_eq!((list.lines().count(), list.matches(" name=here ").count()), (2, 2), "{list}");
    }
    converse(&mut at_follower, "CLIENT LIST TYPE x => ERR Unknown client type 'x'");
    assert_eq!(at_leader.run("CLIENT LIST NAME here").unwrap().flat().lines().count(), 1);
}

#[test]
fn delayed_writes_at_followers_run_once_when_the_leader_is_killed() {
    let mut cluster = Cluster::start(3).unwrap();
    let leader = cluster.leader().unwrap();
    let mut admin = connect(&cluster, leader, "PING");
    run_when_led(&mut admin, "ACL SETUSER u on >p ~* +@all maxrate=200").unwrap();
    let mut clients = [1, 2].map(|offset| {
        let place = (leader + offset) % 3;
        cluster.await_reply(place, "ACL USERS", "default u").unwrap();
        let mut client = connect(&cluster, place, "AUTH u p => OK");
        run_when_led(&mut client, "GET k").unwrap();
        client
    });
    for (key, client) in ["a", "b"].into_iter().zip(&mut clients) {
        client.send_raw(&encode(&["INCR", key]).repeat(500)).unwrap();
    }
    let mut expect = |counts: std::ops::RangeInclusive<u32>| {
        for client in &mut clients {
            counts.clone().for_each(|count| hear(client, &count.to_string()));
        }
    };
    expect(1..=220);
    cluster.kill(leader).unwrap();
    expect(221..=500);
}

#[test]
fn top_names_the_user_client_key_and_slow_command_behind_a_follower() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let [follower, other] = [1, 2].map(|offset| (leader + offset) % 3);
    [follower, other].into_iter().for_each(|place| cluster.await_close(place).unwrap());
    connect(&cluster, leader, "ACL SETUSER shop on >p ~* +@all maxrate=5000 => OK");
    let mut shop = connect(&cluster, follower, "AUTH shop p => OK; CLIENT SETNAME cart");
    converse(&mut shop, "RPUSH hot a => 1");
    let spin = "local n = 0 for i = 1, 1e7 do n = n + i end";
    shop.send(&["EVAL", spin, "0"]).unwrap();
    hear(&mut shop, "nil");
    let is_done = AtomicBool::new(false);
    let [(is_complete, json), (_, text)] = std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in (0..1_000_000).take_while(|_| !is_done.load(Relaxed)) {
                converse(&mut shop, "LRANGE hot 0 -1 => a");
            }
        });
        let views = ["top --interval 1 --rows 50 --json", "top --interval 1"];
        let views = views.map(|words| run_ctl(&cluster, other, words));
        is_done.store(true, Relaxed);
        views
    });
    assert!(is_complete, "{json}");
    let load: Value = serde_json::from_str(&json).unwrap();
    let row = |table: &str, name: &str, value: &str| {
        let mut rows = load[table].as_array().unwrap().iter();
        rows.find(|row| row[name].as_str().unwrap().starts_with(value)).expect(&json)
    };
    let (user, client) = (row("users", "user", "shop"), row("clients", "name", "cart"));
    assert!(user["connections"] == 1 && user["maxrate"] == 5000, "{json}");
    assert!(user["calls"] != 0 && user["usec"] != 0 && client["node"] == follower + 1, "{json}");
    assert!(row("commands", "command", "lrange")["calls"] != 0 && load["keys"][0]["key"] == "hot");
    let slow = row("slow", "command", "EVAL local");
    assert!(slow["user"] == "shop" && slow["client"] == client["address"], "{json}");
    assert!(text.contains("\nshop ") && text.contains("maxrate=5000"), "{text}");

    cluster.kill(follower).unwrap();
    let (is_complete, text) = run_ctl(&cluster, leader, "top --interval 1 --no-keys");
    assert!(!is_complete && text.contains(&format!("node {} is missing", follower + 1)), "{text}");
}
