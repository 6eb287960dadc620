//! Tests how a node moves its clients away: at a stop, for `drain --clients`, and before a removal.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use harness::cases::converse;
use harness::client::encode;
use harness::cluster::STEADY_MS;
use harness::metrics::{await_page, get};
use harness::ports::Port;
use harness::server::binary;
use harness::{Client, Cluster, Value};

/// Longer than a test may take, so only a drain that does not wait lets the node stop.
const ENDLESS_WAIT_MS: &str = "300000";

fn start(drain_wait_ms: &str) -> (Cluster, [Port; 3]) {
    let mut cluster = Cluster::prepare(3, &[]).unwrap();
    let ports = [(); 3].map(|()| Port::reserve().unwrap());
    for (place, port) in ports.iter().enumerate() {
        let flags = format!(
            "--election-timeout-ms {STEADY_MS} --drain-wait-ms {drain_wait_ms} --metrics-port {}",
            port.number
        );
        cluster.more = flags.split(' ').map(String::from).collect();
        cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
    }
    cluster.await_ready().unwrap();
    cluster.leader().unwrap();
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    (cluster, ports)
}

fn client(cluster: &Cluster, place: usize) -> Client {
    let mut client = cluster.servers[place].as_ref().unwrap().client().unwrap();
    converse(&mut client, "PING => PONG");
    client
}

#[track_caller]
fn ctl(cluster: &Cluster, place: usize, words: &str) -> (bool, String) {
    let line = format!("{words} --at {}", cluster.servers[place].as_ref().unwrap().address());
    harness::server::ctl(&Vec::from_iter(line.split(' ').map(OsStr::new))).unwrap()
}

#[test]
fn leader_that_stops_is_unready_and_serves_until_the_balancer_has_noticed() {
    let (mut cluster, ports) = start(ENDLESS_WAIT_MS);
    let leader = cluster.leader().unwrap();
    let [mut writer, mut worker, mut subscriber] = [(); 3].map(|()| client(&cluster, leader));
    converse(&mut subscriber, "SUBSCRIBE news");
    worker.send(&["BLPOP", "jobs", "0"]).unwrap();
    writer.await_reply("INFO clients", "blocked_clients:1\r").unwrap();
    await_page(&ports[leader], "/readyz", &["ok"]).unwrap();

    let server = cluster.servers[leader].take().unwrap();
    server.signal(libc::SIGTERM);
    await_page(&ports[leader], "/readyz", &["this node stops"]).unwrap();
    assert_eq!(get(&ports[leader], "/syncedz").unwrap().0, 503);
    assert_eq!(get(&ports[leader], "/healthz").unwrap().0, 200);
    writer.await_reply("INFO replication", "quoring_last_failover:done").unwrap();
    converse(&mut writer, "INCR counter => 1; RPUSH jobs a => 1; PUBLISH news m => 1");
    assert_eq!(worker.read().unwrap().flat(), "jobs a");
    assert_eq!(subscriber.read().unwrap().flat(), "message news m");
    converse(&mut server.client().unwrap(), "INCR counter => 2; CLIENT DRAIN OFF => OK");
    assert_eq!(get(&ports[leader], "/readyz").unwrap().0, 503);

    writer.send(&["SHUTDOWN", "NOW"]).unwrap();
    server.await_end().unwrap();
}

#[test]
fn stop_does_not_wait_without_a_balancer_or_without_clients() {
    let (mut cluster, ports) = start(ENDLESS_WAIT_MS);
    let mut idle = client(&cluster, 0);
    await_page(&ports[0], "/healthz", &["ok"]).unwrap();
    await_page(&ports[0], "/syncedz", &["ok"]).unwrap();
    cluster.stop(0).unwrap();
    assert!(idle.read().is_err());

    await_page(&ports[1], "/readyz", &["ok"]).unwrap();
    await_page(&ports[1], "/metrics", &["_connected_clients 0\n"]).unwrap();
    cluster.stop(1).unwrap();
}

/// The writer never pauses, and its replies are large, so a reset would destroy some of them.
#[test]
fn endless_pipeline_gets_a_reply_for_each_write_that_has_run() {
    let (mut cluster, _ports) = start("0");
    let follower = (cluster.leader().unwrap() + 1) % 3;
    let server = cluster.servers[follower].take().unwrap();
    let stream = TcpStream::connect(server.address()).unwrap();
    let batch = [encode(&["INCR", "counter"]), encode(&["ECHO", &"x".repeat(4000)])].concat();
    let mut last = String::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while (&stream).write_all(&batch).is_ok() {
                std::thread::sleep(Duration::from_micros(500));
            }
        });
        for line in BufReader::new(&stream).lines() {
            let line = line.expect("the stream ends without a reset");
            assert!(!line.starts_with('-'), "{line}");
            if line == ":100" {
                server.signal(libc::SIGTERM);
            }
            if let Some(counter) = line.strip_prefix(':') {
                last = counter.into();
            }
        }
        stream.shutdown(std::net::Shutdown::Both).ok();
    });
    server.await_end().unwrap();
    assert_eq!(cluster.ask("GET counter").unwrap(), Value::bulk(&last));
}

#[test]
fn drain_of_clients_spares_a_transaction_and_ends_with_undrain() {
    let (cluster, ports) = start("0");
    let leader = cluster.leader().unwrap();
    let (place, node) = ((leader + 1) % 3, (leader + 1) % 3 + 1);
    let [mut idle, mut worker, mut busy] = [(); 3].map(|()| client(&cluster, place));
    assert!(ctl(&cluster, leader, &format!("drain {node}")).0);
    await_page(&ports[place], "/readyz", &["ok"]).unwrap();
    converse(&mut idle, "SET k 1 => OK");
    worker.send(&["BLPOP", "jobs", "0"]).unwrap();
    cluster.await_reply(leader, "INFO clients", "blocked_clients:1\r").unwrap();

    converse(&mut busy, "WATCH k => OK");
    std::thread::scope(|scope| {
        let drain = scope.spawn(|| ctl(&cluster, leader, &format!("drain {node} --clients")));
        // The worker's wait ends last, when every connection outside a transaction is cut.
        let closed = scope.spawn(|| (idle.read().is_err(), worker.read().is_err()));
        while !closed.is_finished() {
            converse(&mut busy, "GET k => 1");
        }
        assert_eq!(closed.join().unwrap(), (true, true));
        converse(&mut busy, "MULTI => OK; INCR k => QUEUED; EXEC => 2");
        assert!(busy.read().is_err());
        let (is_done, said) = drain.join().unwrap();
        assert!(is_done && said.contains("has closed its clients"), "{said}");
    });
    assert_eq!(get(&ports[place], "/readyz").unwrap().0, 503);
    let mut late = client(&cluster, place);
    converse(&mut late, "RPUSH jobs a => 1; LLEN jobs => 1");
    late.await_reply("INFO server", "quoring_client_drain:done").unwrap();

    assert!(ctl(&cluster, leader, &format!("undrain {node}")).0);
    assert_eq!(get(&ports[place], "/readyz").unwrap().0, 200);
    converse(&mut late, "GET k => 2");
}

#[test]
fn tools_warn_of_a_forgotten_drain_of_clients() {
    let (cluster, _ports) = start("0");
    let leader = cluster.leader().unwrap();
    let [first, second] = [1, 2].map(|step| (leader + step) % 3 + 1);
    let run = |words: String| ctl(&cluster, leader, &words);
    let can_stop = format!("can-stop {}", leader + 1);

    // Nobody listens on a port that is only reserved.
    let closed = Port::reserve().unwrap();
    let wrong = format!("--node-at {first}=127.0.0.1:{}", closed.number);
    assert!(!run(format!("drain {first} --clients {wrong}")).0);
    assert!(!run("nodes".into()).1.contains("drained"));

    assert!(run(format!("drain {first} --clients")).0);
    assert!(run(format!("{can_stop} --wait 30")).0);
    let (_, status) = run("status".into());
    assert!(status.contains(&format!("Node {first} has drained its clients")), "{status}");

    assert!(run(format!("drain {second} --clients")).0);
    let (is_allowed, said) = run(can_stop);
    assert!(!is_allowed && said.contains("have drained their clients"), "{said}");
}

#[test]
fn clients_of_a_removed_node_get_no_error() {
    let (cluster, _ports) = start("0");
    let leader = cluster.leader().unwrap();
    let mut writer = client(&cluster, (leader + 1) % 3);
    let words = format!("remove-node {}", (leader + 1) % 3 + 1);
    let (mut count, began) = (0, Instant::now());
    std::thread::scope(|scope| {
        let removal = scope.spawn(|| ctl(&cluster, leader, &words));
        while let Ok(reply) = writer.run("INCR counter") {
            count += 1;
            assert_eq!(reply, Value::Integer(count));
            assert!(began.elapsed().as_secs() < 60, "the client stays connected");
        }
        assert!(removal.join().unwrap().0);
    });
    assert_eq!(cluster.ask_at(leader, "INCR counter").unwrap(), Value::Integer(count + 1));
}
