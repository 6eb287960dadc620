//! Tests planned leader hand-overs (SIGTERM and FAILOVER) under load: no write is lost or in doubt.
//! The pause is only reported here; the simulator's `handovers` bounds it in virtual time.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use harness::cluster::STEADY_MS;
use harness::{Client, Cluster, Value};

const CLIENTS: u64 = 4;
/// Exceeded only if something hangs.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// State shared by the clients and the test thread.
struct Load {
    addresses: Mutex<Vec<SocketAddr>>,
    stop: AtomicBool,
    done: AtomicU64,
    /// Keys of writes with an unknown outcome.
    in_doubt: Mutex<Vec<String>>,
    /// Keys of writes that met the end of a stopping node's connection. They must not have run.
    late: Mutex<Vec<String>>,
    has_stopped_node: AtomicBool,
    began: Instant,
    /// When the last write of any client was acknowledged, and the longest time without one.
    last_us: AtomicU64,
    gap_us: AtomicU64,
}

impl Load {
    fn new(addresses: Vec<SocketAddr>) -> Load {
        Load {
            addresses: Mutex::new(addresses),
            stop: AtomicBool::new(false),
            done: AtomicU64::new(0),
            in_doubt: Mutex::default(),
            late: Mutex::default(),
            has_stopped_node: AtomicBool::new(false),
            began: Instant::now(),
            last_us: AtomicU64::new(0),
            gap_us: AtomicU64::new(0),
        }
    }

    fn stops(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn note_acknowledged(&self) {
        let now_us = self.began.elapsed().as_micros() as u64;
        let last_us = self.last_us.swap(now_us, Ordering::Relaxed);
        self.gap_us.fetch_max(now_us.saturating_sub(last_us), Ordering::Relaxed);
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits for `count` more acknowledged writes.
    fn await_writes(&self, count: u64) {
        let (began, until) = (Instant::now(), self.done.load(Ordering::Relaxed) + count);
        while self.done.load(Ordering::Relaxed) < until {
            assert!(began.elapsed() < WAIT_MAX, "no writes are acknowledged any more");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// One client: a write at a time, to whichever node accepts it. Returns the acknowledged ones.
    fn write(&self, c: u64) -> Vec<u64> {
        let mut acknowledged = Vec::new();
        let (mut next, mut turn) = (0, c as usize);
        while !self.stops() {
            turn += 1;
            let address = {
                let addresses = self.addresses.lock().unwrap();
                addresses[turn % addresses.len()]
            };
            let Ok(mut client) = Client::connect(address) else {
                std::thread::sleep(Duration::from_millis(1));
                continue;
            };
            while !self.stops() {
                next += 1;
                let key = format!("k:{c}:{next}");
                let sent = client.send(&["SET", &key, &next.to_string()]);
                match sent.and_then(|()| client.read()) {
                    Ok(Value::Simple(_)) => {
                        acknowledged.push(next);
                        self.note_acknowledged();
                    }
                    // Not executed: there was no leader for seconds.
                    Ok(Value::Error(error)) => {
                        assert!(error.starts_with("CLUSTERDOWN No primary "), "{error}");
                        std::thread::sleep(Duration::from_millis(1));
                        break;
                    }
                    Err(_) if self.has_stopped_node.load(Ordering::Relaxed) => {
                        self.late.lock().unwrap().push(key);
                        break;
                    }
                    other => {
                        println!("write {next} of client {c} is in doubt: {other:?}");
                        self.in_doubt.lock().unwrap().push(key);
                        break;
                    }
                }
            }
        }
        acknowledged
    }
}

/// Stops the clients if the test panics, because their thread scope waits for them.
struct StopWhenDropped<'a>(&'a AtomicBool);

impl Drop for StopWhenDropped<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Hands over repeatedly under load and reports the write pauses. `hand_over` returns whether it
/// succeeded: a hand-over aborts after a second, and a busy machine may stall that long. A leader
/// that is told to stop then does so anyway, which alone may leave writes in doubt.
fn hand_over_under_load(what: &str, hand_over: impl Fn(&mut Cluster, &Load, usize) -> bool) {
    // Avoid unplanned elections.
    let timeout_ms = std::env::var("QUORING_ELECTION_TIMEOUT_MS").unwrap_or(STEADY_MS.into());
    let rounds = std::env::var("QUORING_HANDOVER_ROUNDS").map_or(3, |it| it.parse().unwrap());
    let mut cluster = Cluster::start_with(3, &["--election-timeout-ms", &timeout_ms]).unwrap();
    cluster.leader().unwrap();
    let load = Load::new(cluster.addresses());
    // For each aborted hand-over, the keys of the writes that it left without a reply.
    let (mut took_us, mut aborted) = (Vec::new(), Vec::new());
    let written: Vec<Vec<u64>> = std::thread::scope(|scope| {
        let load = &load;
        let threads: Vec<_> = (0..CLIENTS).map(|c| scope.spawn(move || load.write(c))).collect();
        let stopped = StopWhenDropped(&load.stop);
        while took_us.len() < rounds {
            let leader = cluster.leader().unwrap();
            load.await_writes(500);
            load.gap_us.store(0, Ordering::Relaxed);
            let unanswered = [&load.in_doubt, &load.late].map(|it| (it, it.lock().unwrap().len()));
            let came_about = hand_over(&mut cluster, load, leader);
            load.await_writes(200);
            if came_about {
                took_us.push(load.gap_us.load(Ordering::Relaxed));
                assert_ne!(cluster.leader().unwrap(), leader, "another node leads");
            } else {
                let keys = unanswered.map(|(keys, before)| keys.lock().unwrap().split_off(before));
                aborted.push(keys.concat());
                assert!(aborted.len() < 5, "hand-overs do not come about");
            }
            if cluster.servers[leader].is_none() {
                cluster.start_node(leader).unwrap();
                *load.addresses.lock().unwrap() = cluster.addresses();
                cluster.await_close(leader).unwrap();
            }
        }
        drop(stopped);
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    took_us.sort_unstable();
    println!("{what}: no write was acknowledged for {took_us:?} us; aborted: {aborted:?}");
    check(&cluster, &written);
    for key in load.late.into_inner().unwrap() {
        assert_eq!(cluster.ask(&format!("GET {key}")).unwrap(), Value::Null, "{key} has no reply");
    }
    let in_doubt = load.in_doubt.into_inner().unwrap();
    assert!(in_doubt.is_empty(), "a planned hand-over leaves {in_doubt:?} in doubt");
    aborted.iter().for_each(|keys| check_aborted(&cluster, keys));
}

/// A client loses at most its connection to the leader, and then one through each follower. Each
/// of these writes took effect as it was sent, or not at all.
fn check_aborted(cluster: &Cluster, keys: &[String]) {
    for c in 0..CLIENTS {
        let own = keys.iter().filter(|key| key.starts_with(&format!("k:{c}:")));
        assert!(own.count() <= 3, "{keys:?}");
    }
    for key in keys {
        let sent = Value::bulk(key.rsplit(':').next().unwrap());
        let found = cluster.ask(&format!("GET {key}")).unwrap();
        assert!(found == Value::Null || found == sent, "{key}: {found:?}");
    }
}

fn check(cluster: &Cluster, written: &[Vec<u64>]) {
    let leader = cluster.leader().unwrap();
    cluster.await_equal().unwrap();
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    for (c, written) in written.iter().enumerate() {
        for numbers in written.chunks(100) {
            let keys: String = numbers.iter().map(|n| format!(" k:{c}:{n}")).collect();
            let values =
                Value::Array(numbers.iter().map(|n| Value::bulk(&n.to_string())).collect());
            assert_eq!(client.run(&format!("MGET{keys}")).unwrap(), values, "{keys}");
        }
    }
}

#[test]
fn sigterm_of_the_leader_hands_over() {
    hand_over_under_load("SIGTERM of the leader", |cluster, load, leader| {
        let server = cluster.servers[leader].take().unwrap();
        let address = server.address();
        load.has_stopped_node.store(true, Ordering::Relaxed);
        // Twice, as `timeout` and other wrappers do.
        server.signal(libc::SIGTERM);
        server.signal(libc::SIGINT);
        let said =
            server.await_line("leadership transfer", WAIT_MAX).expect("it says what becomes of it");
        server.await_end().unwrap();
        load.addresses.lock().unwrap().retain(|other| *other != address);
        !said.contains("leadership transfer failed")
    });
}

#[test]
fn failover_hands_over_and_clients_stay() {
    hand_over_under_load("FAILOVER", |cluster, _, leader| {
        let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
        let mut blocked = cluster.servers[leader].as_ref().unwrap().client().unwrap();
        blocked.send(&["BLPOP", "nothing", "0"]).unwrap();
        assert_eq!(client.run("SET mine 1").unwrap(), Value::ok());
        assert_eq!(client.run("FAILOVER").unwrap(), Value::ok());
        // The connection stays open, and waits during the hand-over.
        let began = Instant::now();
        loop {
            let info = info(&mut client);
            // Shards change leader one by one.
            if info.contains("role:slave") && info.contains("state:no-failover") {
                assert!(info.contains("quoring_last_failover:done"), "{info}");
                break;
            }
            if info.contains("role:master")
                && info.contains("state:no-failover")
                && info.contains("timeout waiting for")
            {
                // Timed out after a second: nothing has changed, so retry.
                let again = client.run("FAILOVER").unwrap();
                println!("FAILOVER again: {again:?}");
            }
            assert!(began.elapsed() < WAIT_MAX, "{info}");
        }
        assert_eq!(client.run("SET mine 2").unwrap(), Value::ok(), "by way of the new leader");
        // Blocked clients now wait at the new leader.
        assert_eq!(client.run("RPUSH nothing x").unwrap(), Value::Integer(1));
        let popped = blocked.read().unwrap();
        assert_eq!(popped, Value::Array(vec![Value::bulk("nothing"), Value::bulk("x")]));
        true
    });
}

fn info(client: &mut Client) -> String {
    match client.run("INFO replication").unwrap() {
        Value::Bulk(text) => String::from_utf8(text).unwrap(),
        other => panic!("{other:?}"),
    }
}

/// The messages come from Redis's source, except those about FORCE with a quorum.
#[test]
fn failover_answers_as_redis_does() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    cluster.await_links(leader).unwrap();
    let errors = [
        ("FAILOVER ABORT", "ERR No failover in progress."),
        ("FAILOVER TIMEOUT 0", "ERR FAILOVER timeout must be greater than 0"),
        ("FAILOVER TIMEOUT x", "ERR value is not an integer or out of range"),
        ("FAILOVER TO 127.0.0.1 x", "ERR value is not an integer or out of range"),
        ("FAILOVER TO 127.0.0.1", "ERR syntax error"),
        ("FAILOVER ABORT FORCE", "ERR syntax error"),
        ("FAILOVER TO 127.0.0.1 1", "ERR FAILOVER target HOST and PORT is not a replica."),
        (
            "FAILOVER FORCE",
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        ),
        (
            "FAILOVER TO 127.0.0.1 1 FORCE TIMEOUT 10",
            "ERR FAILOVER cannot be forced: a node that lacks acknowledged writes is not elected. \
             Leave FORCE out",
        ),
    ];
    for (command, error) in errors {
        assert_eq!(client.run(command).unwrap(), Value::Error(error.into()), "{command}");
    }
    let follower = (leader + 1) % 3;
    let mut other = cluster.servers[follower].as_ref().unwrap().client().unwrap();
    let error = "ERR FAILOVER is not valid when server is a replica.";
    assert_eq!(other.run("FAILOVER").unwrap(), Value::Error(error.into()));
    // Name the target by the address that ROLE shows.
    let port = cluster.peer_port(follower);
    let failover = format!("FAILOVER TO 127.0.0.1 {port} TIMEOUT 10000");
    assert_eq!(client.run(&failover).unwrap(), Value::ok());
    assert_eq!(cluster.hand_over(leader, &failover).unwrap(), follower);
}

/// The target is paused: the leader keeps leading and reports the outcome.
#[test]
fn a_leader_goes_on_if_nobody_takes_the_lead() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.await_links(leader).unwrap();
    let server = |place: usize| cluster.servers[place].as_ref().unwrap();
    let mut client = server(leader).client().unwrap();
    let target = (leader + 1) % 3;
    cluster.pause(target).unwrap();
    let port = cluster.peer_port(target);
    let began = Instant::now();
    let begun = client.run(&format!("FAILOVER TO 127.0.0.1 {port} TIMEOUT 300")).unwrap();
    assert_eq!(begun, Value::ok());
    let after = loop {
        let info = info(&mut client);
        if info.contains("master_failover_state:no-failover") {
            break info;
        }
        assert!(began.elapsed() < WAIT_MAX, "{info}");
    };
    server(target).signal(libc::SIGCONT);
    assert!(after.contains("role:master"), "{after}");
    assert!(!after.contains("quoring_last_failover:none"), "{after}");
    assert_eq!(client.run("SET a 1").unwrap(), Value::ok(), "on the same connection");
}

#[test]
fn pause_ends_with_the_lead() {
    let cluster = Cluster::start_steady(3).unwrap();
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    let leader = cluster.servers[cluster.leader().unwrap()].as_ref().unwrap();
    let (mut operator, mut writer) = (leader.client().unwrap(), leader.client().unwrap());
    assert_eq!(operator.run("CLIENT PAUSE 600000 WRITE").unwrap(), Value::ok());
    writer.send(&["INCR", "paused"]).unwrap();
    operator.await_reply("INFO clients", "blocked_clients:1\r").unwrap();
    // On a busy machine a hand-over may be aborted.
    operator.await_reply("FAILOVER", "when server is a replica").unwrap();
    let reply = writer.read().unwrap().flat();
    assert!(reply == "1" || reply.starts_with("CLUSTERDOWN "), "{reply}");
}
