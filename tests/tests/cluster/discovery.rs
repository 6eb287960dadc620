//! Tests the cluster protocol and the Sentinel port. Expected replies come from Redis 8.2.

use std::process::Command;

use harness::cluster::{STEADY_MS, run_when_led};
use harness::ports::Port;
use harness::server::binary;
use harness::{Client, Cluster, Server};

/// Replies name the leader, so a busy machine must not cause an election.
const ENABLED: [&str; 4] = ["--election-timeout-ms", STEADY_MS, "--cluster-enabled", "yes"];

fn server(cluster: &Cluster, place: usize) -> &Server {
    cluster.servers[place].as_ref().unwrap()
}

fn client(cluster: &Cluster, place: usize) -> Client {
    server(cluster, place).client().unwrap()
}

fn connect(port: &Port) -> Client {
    Client::connect(([127, 0, 0, 1], port.number).into()).unwrap()
}

fn ask(client: &mut Client, command: &str) -> String {
    client.run(command).unwrap().flat()
}

/// Lines of `command => reply`. A reply that ends with an ellipsis is a prefix.
#[track_caller]
fn check(client: &mut Client, lines: &str) {
    for line in lines.lines() {
        let (command, expected) = line.trim().split_once(" => ").unwrap();
        let reply = ask(client, command);
        match expected.strip_suffix('…') {
            Some(beginning) => assert!(reply.starts_with(beginning), "{command}: {reply}"),
            None => assert_eq!(reply, expected, "{command}"),
        }
    }
}

fn address(cluster: &Cluster, place: usize) -> String {
    format!("127.0.0.1 {}", server(cluster, place).address().port())
}

/// The MOVED error for the key `a`.
fn moved(cluster: &Cluster, place: usize) -> String {
    format!("MOVED 15495 {}", server(cluster, place).address())
}

/// Waits until every running node gives the same CLUSTER SLOTS. Returns the leader.
fn await_slots(cluster: &Cluster) -> usize {
    let leader = cluster.leader().unwrap();
    let mut places: Vec<usize> = (0..3).filter(|at| cluster.servers[*at].is_some()).collect();
    places.sort_by_key(|place| *place != leader);
    let id = |place| ask(&mut client(cluster, place), "CLUSTER MYID");
    let nodes = places.iter().map(|at| format!(" {} {} ", address(cluster, *at), id(*at)));
    let slots = format!("0 16383{}", nodes.collect::<String>());
    for place in places {
        client(cluster, place).await_reply("CLUSTER SLOTS", &slots).unwrap();
    }
    leader
}

#[test]
fn lone_server_has_all_slots_from_any_start() {
    let directory = tempfile::tempdir().unwrap();
    let plain = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    check(
        &mut plain.client().unwrap(),
        "MSET a 1 {a}2 2 b 3 => OK
         CLUSTER SLOTS => ERR This instance has cluster support disabled
         CLUSTER COUNTKEYSINSLOT 1 => ERR This instance has cluster support disabled
         SENTINEL MASTERS => ERR unknown command…",
    );
    plain.stop().unwrap();
    let flags =
        "--cores 2 --cluster-enabled yes --cluster-announce-ip db --cluster-announce-port 7";
    let server = Server::start(directory.path(), &flags.split(' ').collect::<Vec<_>>()).unwrap();
    let client = &mut server.client().unwrap();
    let id = ask(client, "CLUSTER MYID");
    assert_eq!(id.len(), 40);
    let line = format!("{id} db:7@16379 myself,master - 0 0 0 connected 0-16383\n");
    assert_eq!(ask(client, "CLUSTER NODES"), line);
    assert_eq!(ask(client, "CLUSTER SLOTS"), format!("0 16383 db 7 {id} "));
    let node = "port 7 ip db endpoint db role master replication-offset 0 health online";
    assert_eq!(ask(client, "CLUSTER SHARDS"), format!("slots 0 16383 nodes id {id} {node}"));
    assert!(ask(client, "HELLO").contains("mode cluster role master"));
    let info = ask(client, "INFO");
    for line in ["redis_mode:cluster", "cluster_enabled:1", "rdb_last_load_keys_loaded:3"] {
        assert!(info.contains(line), "{line}");
    }
    check(
        client,
        "MGET a b => 1 3
         ASKING => OK
         READONLY => OK
         CLUSTER INFO => cluster_state:ok…
         CLUSTER KEYSLOT {a}2 => 15495
         CLUSTER COUNTKEYSINSLOT 15495 => 2
         CLUSTER COUNTKEYSINSLOT -1 => ERR Invalid slot
         CLUSTER GETKEYSINSLOT 3300 9 => b
         CLUSTER GETKEYSINSLOT 1 -1 => ERR Invalid slot or number of keys
         CLUSTER SLOT-STATS SLOTSRANGE 3299 3300 => 3299 key-count 0 3300 key-count 1
         CLUSTER SLOT-STATS SLOTSRANGE 2 1 => ERR Start slot number 2 is greater than end…
         CLUSTER SLOT-STATS ORDERBY KEY-COUNT LIMIT 2 => 15495 key-count 2 3300 key-count 1
         CLUSTER SLOT-STATS ORDERBY KEY-COUNT LIMIT 2 ASC => 0 key-count 0 1 key-count 0
         CLUSTER SLOT-STATS ORDERBY KEY-COUNT ASC DESC => ERR Multiple filters…
         CLUSTER REPLICAS x => ERR Unknown node x
         CLUSTER FAILOVER => ERR You should send CLUSTER FAILOVER to a replica
         CLUSTER ADDSLOTS 1 => ERR This subcommand is not supported…",
    );
}

#[test]
fn followers_redirect_through_handover_and_failover() {
    let mut cluster = Cluster::start_with(3, &ENABLED).unwrap();
    let leader = await_slots(&cluster);
    let (next, to_leader) = ((leader + 1) % 3, moved(&cluster, leader));
    let [mut first, mut blocked] = [(); 2].map(|()| client(&cluster, leader));
    let [mut follower, mut subscriber] = [(); 2].map(|()| client(&cluster, next));
    check(&mut subscriber, "SSUBSCRIBE a => ssubscribe a 1");
    check(&mut first, "READONLY => OK\n SET a 1 => OK\n SPUBLISH a m => 1");
    assert_eq!(subscriber.read().unwrap().flat(), "smessage a m");
    let lines = format!(
        "GET a => {to_leader}
         SINTERCARD 2 a b => {to_leader}
         KEYS a => a
         MULTI => OK
         INCR a => {to_leader}
         EXEC => EXECABORT…
         READONLY => OK
         INCR a => {to_leader}"
    );
    check(&mut follower, &lines);
    follower.await_reply("TYPE a", "string").unwrap();
    assert!(ask(&mut follower, "INFO errorstats").contains("errorstat_MOVED:count=4"));

    blocked.send(&["BLPOP", "{a}list", "0"]).unwrap();
    first.await_reply("INFO clients", "blocked_clients:1").unwrap();
    check(&mut follower, "CLUSTER FAILOVER => OK");
    // On a busy machine a hand-over may be aborted.
    follower.await_reply("CLUSTER FAILOVER", "to a replica").unwrap();
    assert_eq!(blocked.read().unwrap().flat(), moved(&cluster, next));
    assert_eq!(await_slots(&cluster), next);
    check(&mut first, &format!("GET a => {}\n GET a => 1", moved(&cluster, next)));

    cluster.kill(next).unwrap();
    first.await_reply("CLUSTER NODES", ",fail").unwrap();
    check(&mut first, "CLUSTER INFO => cluster_state:ok…");
    let reply = run_when_led(&mut first, "INCR a").unwrap().flat();
    let last = await_slots(&cluster);
    assert!(reply == "2" || reply == moved(&cluster, last), "{reply}");

    // Without a majority the writes stay in doubt.
    let mut writer = client(&cluster, last);
    check(&mut writer, "PING => PONG");
    cluster.kill(3 - next - last).unwrap();
    writer.send_raw(b"INCR a\r\nINCR b\r\nMSET a 1 b 2\r\n").unwrap();
    // On a busy machine they may arrive after the lease expires: then none has run.
    for reply in (0..3).map_while(|_| writer.read().ok()).map(|reply| reply.flat()) {
        assert!(reply.contains("may or may not") || reply.starts_with("CLUSTERDOWN"), "{reply}");
    }
    cluster.await_reply(last, "CLUSTER INFO", "cluster_state:fail").unwrap();
}

#[test]
fn follower_stands_in_for_a_leader_without_the_protocol() {
    let mut cluster = Cluster::start_with(3, &ENABLED[..2]).unwrap();
    let follower = (cluster.leader().unwrap() + 1) % 3;
    cluster.stop(follower).unwrap();
    cluster.more = ENABLED.map(String::from).into();
    cluster.start_node(follower).unwrap();
    let own = address(&cluster, follower);
    let client = &mut client(&cluster, follower);
    assert_eq!(run_when_led(client, "INCR a").unwrap().flat(), "1");
    check(client, &format!("CLUSTER SLOTS => 0 16383 {own}…"));
}

#[test]
fn sentinel_ports_name_the_leader_and_publish_each_switch() {
    let ports = [(); 3].map(|()| Port::reserve().unwrap());
    let mut cluster = Cluster::prepare(3, &[]).unwrap();
    for (place, port) in ports.iter().enumerate() {
        let flags = [ENABLED[0], ENABLED[1], "--sentinel-port", &port.number.to_string()];
        cluster.more = flags.map(String::from).into();
        cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
    }
    cluster.await_ready().unwrap();
    let leader = cluster.leader().unwrap();
    let addresses = [0, 1, 2].map(|place| address(&cluster, place));
    let mut subscribers = ports.each_ref().map(connect);
    for one in &mut subscribers {
        one.await_reply("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &addresses[leader]).unwrap();
        one.await_reply("SENTINEL MASTERS", "num-slaves 2 num-other-sentinels 2 quorum 2").unwrap();
        check(one, "SUBSCRIBE +switch-master => subscribe +switch-master 1");
    }
    check(&mut client(&cluster, leader), "PUBLISH +switch-master forged => 0");
    check(&mut connect(&ports[(leader + 1) % 3]), "SENTINEL FAILOVER mymaster => OK");
    // The command starts a hand-over. Retry if it is aborted on a busy machine.
    cluster.await_info(leader, |info| !info.contains("quoring_last_failover:none")).unwrap();
    let next = cluster.hand_over(leader, "FAILOVER").unwrap();
    let switch = |from: usize, to: usize| {
        format!("message +switch-master mymaster {} {}", addresses[from], addresses[to])
    };
    let heard = subscribers.each_mut().map(|one| one.read().unwrap().flat());
    assert_eq!(heard, [(); 3].map(|()| switch(leader, next)));
    cluster.kill(next).unwrap();
    assert_eq!(subscribers[leader].read().unwrap().flat(), switch(next, cluster.leader().unwrap()));
    let sentinel = &mut connect(&ports[leader]);
    sentinel.await_reply("SENTINEL REPLICAS mymaster", "s_down,slave,disconnected").unwrap();
    check(sentinel, "SENTINEL CKQUORUM mymaster => OK 2 usable Sentinels…");
    let others = ask(sentinel, "SENTINEL SENTINELS mymaster");
    assert!(others.contains(&format!("port {}", ports[next].number)), "{others}");
}

#[test]
fn sentinel_port_reaches_no_data_with_or_without_a_password() {
    for auth in ["yes", "no"] {
        let (directory, port) = (tempfile::tempdir().unwrap(), Port::reserve().unwrap());
        let number = port.number.to_string();
        let flags = ["--sentinel-port", &number, "--requirepass", "p", "--sentinel-auth", auth];
        let _server = Server::start(directory.path(), &flags).unwrap();
        let sentinel = &mut connect(&port);
        let lines = match auth {
            "yes" => "ROLE => NOAUTH…\n AUTH p => OK\n SENTINEL FAILOVER mymaster => NOGOODSLAVE…",
            _ => "SENTINEL FAILOVER mymaster => NOPERM…",
        };
        check(sentinel, lines);
        check(
            sentinel,
            "ROLE => sentinel mymaster
             INFO sentinel => # Sentinel…
             SENTINEL GET-MASTER-ADDR-BY-NAME x => nil
             SENTINEL MASTER x => ERR No such master with that name
             SENTINEL MASTER => ERR wrong number of arguments for 'sentinel|master' command
             SENTINEL x => ERR unknown subcommand 'x'. Try SENTINEL HELP.",
        );
        for command in ["GET a", "MULTI", "PUBLISH a b", "CLIENT LIST", "CONFIG GET *", "SHUTDOWN"]
        {
            check(sentinel, &format!("{command} => ERR unknown command…"));
        }
    }
}
