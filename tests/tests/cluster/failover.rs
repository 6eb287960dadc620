//! Tests failover with three processes: acknowledged writes survive the loss of any node.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use harness::client::encode;
use harness::{Client, Cluster, Value};

const CLIENTS: u64 = 4;
/// Writes in flight per client.
const PIPELINE: u64 = 8;
/// Allows for a loaded machine; a failover usually takes half a second.
const FAILOVER_MAX: Duration = Duration::from_secs(60);

/// The nodes' current addresses: a restarted node has a new port.
type Addresses = Mutex<Vec<SocketAddr>>;

/// What a client wrote: each number once, acknowledged or in doubt.
#[derive(Default)]
struct Written {
    acknowledged: Vec<u64>,
    in_doubt: Vec<u64>,
}

/// One write: a pair of keys that must change atomically.
fn command(c: u64, n: u64) -> Vec<u8> {
    let a = format!("a:{c}:{n}");
    let b = format!("b:{c}:{n}");
    let v = format!("v{n}");
    match n % 2 {
        0 => encode(&["MSET", &a, &v, &b, &v]),
        _ => [
            encode(&["MULTI"]),
            encode(&["SET", &a, &v]),
            encode(&["SET", &b, &v]),
            encode(&["EXEC"]),
        ]
        .concat(),
    }
}

/// Reads a write's reply: whether it took effect, or `None` if unknown.
fn outcome(client: &mut Client, n: u64) -> Option<bool> {
    let count = if n.is_multiple_of(2) { 1 } else { 4 };
    let mut last = Value::Null;
    for _ in 0..count {
        last = client.read().ok()?;
    }
    match last {
        Value::Simple(_) | Value::Array(_) => Some(true),
        Value::Error(_) => Some(false),
        _ => None,
    }
}

/// Writes to whichever node leads until told to stop; `done` counts what is acknowledged.
fn write(c: u64, addresses: &Addresses, stop: &AtomicBool, done: &AtomicU64) -> Written {
    let mut written = Written::default();
    let (mut next, mut turn) = (0, c as usize);
    while !stop.load(Ordering::Relaxed) {
        turn += 1;
        let address = {
            let addresses = addresses.lock().unwrap();
            addresses[turn % addresses.len()]
        };
        let Ok(mut client) = Client::connect(address) else {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        };
        'connected: while !stop.load(Ordering::Relaxed) {
            let batch: Vec<u64> = (next..next + PIPELINE).collect();
            next += PIPELINE;
            let bytes: Vec<u8> = batch.iter().flat_map(|n| command(c, *n)).collect();
            if client.send_raw(&bytes).is_err() {
                written.in_doubt.extend(batch);
                break;
            }
            let mut refused = false;
            for (place, n) in batch.iter().enumerate() {
                match outcome(&mut client, *n) {
                    Some(true) => {
                        written.acknowledged.push(*n);
                        done.fetch_add(1, Ordering::Relaxed);
                    }
                    Some(false) => refused = true,
                    None => {
                        written.in_doubt.extend(&batch[place..]);
                        break 'connected;
                    }
                }
            }
            if refused {
                std::thread::sleep(Duration::from_millis(10));
                break;
            }
        }
    }
    written
}

/// A client's missing writes. Fails if the connection closes, as when its node steps down.
fn missing(client: &mut Client, c: u64, numbers: &[u64]) -> anyhow::Result<Vec<u64>> {
    let keys: String = numbers.iter().map(|n| format!(" a:{c}:{n} b:{c}:{n}")).collect();
    let Value::Array(values) = client.run(&format!("MGET{keys}"))? else {
        panic!("MGET gives an array")
    };
    assert_eq!(values.len(), 2 * numbers.len());
    let missing = numbers.iter().zip(values.chunks(2)).filter_map(|(n, pair)| {
        assert_eq!(pair[0], pair[1], "half of write {n} of client {c}");
        assert!(pair[0] == Value::Null || pair[0] == Value::bulk(&format!("v{n}")));
        (pair[0] == Value::Null).then_some(*n)
    });
    Ok(missing.collect())
}

/// Checks that every node has all acknowledged writes, and no partial one.
fn check(cluster: &Cluster, written: &[Written]) {
    cluster.leader().unwrap();
    cluster.await_equal().unwrap();
    let mut client = cluster.reader(0).unwrap();
    let mut ask = |c: u64, numbers: &[u64]| {
        let began = Instant::now();
        loop {
            match missing(&mut client, c, numbers) {
                Ok(missing) => return missing,
                Err(error) => assert!(began.elapsed() < FAILOVER_MAX, "{error}"),
            }
            // Disconnected: the leader stalled on a busy machine.
            cluster.await_equal().unwrap();
            client = cluster.reader(0).unwrap();
        }
    };
    for (c, written) in written.iter().enumerate() {
        for numbers in written.acknowledged.chunks(100) {
            let lost = ask(c as u64, numbers);
            assert!(lost.is_empty(), "writes {lost:?} of client {c} were acknowledged");
        }
        for numbers in written.in_doubt.chunks(100) {
            ask(c as u64, numbers);
        }
    }
}

/// Stops the clients if the test panics, because their thread scope waits for them.
struct StopWhenDropped<'a>(&'a AtomicBool);

impl Drop for StopWhenDropped<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `disturb` while clients write, then checks their writes.
fn under_load(
    cluster: &mut Cluster,
    disturb: impl FnOnce(&mut Cluster, &Addresses, &AtomicU64),
) -> Vec<Written> {
    cluster.leader().unwrap();
    let addresses = Mutex::new(cluster.addresses());
    let (stop, done) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let addresses = &addresses;
        let stop = &stop;
        let done = &done;
        let threads: Vec<_> =
            (0..CLIENTS).map(|c| scope.spawn(move || write(c, addresses, stop, done))).collect();
        let stopped = StopWhenDropped(stop);
        await_writes(done, 200);
        disturb(cluster, addresses, done);
        await_writes(done, 200);
        drop(stopped);
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Waits for `count` more acknowledged writes. Returns the time taken.
fn await_writes(done: &AtomicU64, count: u64) -> Duration {
    let (began, until) = (Instant::now(), done.load(Ordering::Relaxed) + count);
    while done.load(Ordering::Relaxed) < until {
        assert!(began.elapsed() < FAILOVER_MAX, "no writes are acknowledged any more");
        std::thread::sleep(Duration::from_millis(2));
    }
    began.elapsed()
}

/// Repeatedly kills the leader with SIGKILL and restarts it.
#[test]
fn leaders_are_killed_and_nothing_acknowledged_is_lost() {
    let rounds = std::env::var("QUORING_CLUSTER_ROUNDS").ok().and_then(|n| n.parse().ok());
    let rounds: usize = rounds.unwrap_or(3);
    let timeout_ms = std::env::var("QUORING_ELECTION_TIMEOUT_MS").unwrap_or("300".into());
    let mut cluster = Cluster::start_with(3, &["--election-timeout-ms", &timeout_ms]).unwrap();
    let mut took = Vec::new();
    let written = under_load(&mut cluster, |cluster, addresses, done| {
        for _ in 0..rounds {
            let leader = cluster.leader().unwrap();
            cluster.kill(leader).unwrap();
            *addresses.lock().unwrap() = cluster.addresses();
            took.push(await_writes(done, 1));
            await_writes(done, 100);
            cluster.start_node(leader).unwrap();
            *addresses.lock().unwrap() = cluster.addresses();
            await_writes(done, 100);
        }
    });
    took.sort_unstable();
    let at = |share: usize| took[(took.len() * share / 100).min(took.len() - 1)];
    println!(
        "{rounds} leaders killed: writes again after {:?} (median), {:?} (p99), {:?} at most",
        at(50),
        at(99),
        at(100)
    );
    check(&cluster, &written);
    // Check again after killing all nodes at once.
    (0..3).for_each(|place| cluster.kill(place).unwrap());
    (0..3).for_each(|place| cluster.start_node(place).unwrap());
    check(&cluster, &written);
}

/// A paused leader is replaced. When it resumes, it must not expose its uncommitted writes.
#[test]
fn a_leader_that_stood_still_follows_the_next_one() {
    let mut cluster = Cluster::start(3).unwrap();
    let written = under_load(&mut cluster, |cluster, addresses, done| {
        for _ in 0..2 {
            let leader = cluster.leader().unwrap();
            let server = cluster.servers[leader].as_ref().unwrap();
            server.signal(libc::SIGSTOP);
            let others = cluster.servers.iter().enumerate().filter(|(place, _)| *place != leader);
            *addresses.lock().unwrap() =
                others.map(|(_, server)| server.as_ref().unwrap().address()).collect();
            // Existing clients are stuck on the paused node, so use new connections.
            let began = Instant::now();
            let mut fresh = None;
            while fresh.is_none() && began.elapsed() < FAILOVER_MAX {
                let all = addresses.lock().unwrap().clone();
                fresh = all.into_iter().find(|address| {
                    let client = Client::connect(*address);
                    client.is_ok_and(|mut client| {
                        client.run("SET fresh x").is_ok_and(|reply| reply == Value::ok())
                    })
                });
            }
            assert!(fresh.is_some(), "nobody takes the place of a leader that stands still");
            server.signal(libc::SIGCONT);
            // The old leader disconnects its clients when it steps down. Later clients are served,
            // if necessary after it has reloaded its data.
            let began = Instant::now();
            while !cluster.reader(leader).is_ok_and(|mut client| client.run("GET fresh").is_ok()) {
                assert!(began.elapsed() < FAILOVER_MAX, "it does not come back");
            }
            *addresses.lock().unwrap() = cluster.addresses();
            await_writes(done, 100);
        }
    });
    check(&cluster, &written);
}

/// Sends SIGTERM to a follower and to the leader under load: each stops cleanly and rejoins.
#[test]
fn nodes_stop_in_good_order_while_others_write() {
    let mut cluster = Cluster::start(3).unwrap();
    let written = under_load(&mut cluster, |cluster, addresses, done| {
        for of_leader in [false, true] {
            let leader = cluster.leader().unwrap();
            let place = if of_leader { leader } else { (leader + 1) % 3 };
            *addresses.lock().unwrap() = (0..3)
                .filter(|other| *other != place)
                .map(|other| cluster.servers[other].as_ref().unwrap().address())
                .collect();
            cluster.stop(place).unwrap();
            await_writes(done, 100);
            cluster.start_node(place).unwrap();
            *addresses.lock().unwrap() = cluster.addresses();
            await_writes(done, 100);
        }
    });
    check(&cluster, &written);
}

/// Without a majority nothing is acknowledged, and no read is answered as if there was one.
#[test]
fn a_node_alone_acknowledges_nothing() {
    let mut cluster = Cluster::start_with(3, &["--replica-serve-stale-data", "yes"]).unwrap();
    let leader = cluster.leader().unwrap();
    for place in (0..3).filter(|place| *place != leader) {
        cluster.kill(place).unwrap();
    }
    let began = Instant::now();
    let server = cluster.servers[leader].as_ref().unwrap();
    let error = loop {
        // The connection closes when the node steps down.
        let reply = server.client().unwrap().run("GET leader:probe");
        match reply {
            Ok(Value::Error(error)) => break error,
            _ => assert!(began.elapsed() < FAILOVER_MAX, "it still answers"),
        }
    };
    assert!(error.starts_with("CLUSTERDOWN No primary "), "{error}");
    let refused = server.client().unwrap().run("SET a 1").unwrap();
    assert_eq!(refused, Value::Error(error), "of a write too");
    let mut reader = cluster.reader(leader).unwrap();
    assert_eq!(reader.run("GET leader:probe").unwrap(), Value::bulk("x"));
    for place in (0..3).filter(|place| *place != leader) {
        cluster.start_node(place).unwrap();
    }
    assert_eq!(cluster.ask("GET a").unwrap(), Value::Null);
}

#[test]
fn a_new_leader_does_not_report_keys_as_long_idle() {
    let (began, mut cluster) = (std::time::Instant::now(), Cluster::start(3).unwrap());
    cluster.ask("SET k v").unwrap();
    cluster.kill(cluster.leader().unwrap()).unwrap();
    let idle_s: u64 = cluster.ask("OBJECT IDLETIME k").unwrap().flat().parse().unwrap();
    assert!(idle_s <= began.elapsed().as_secs() + 1, "{idle_s}");
}
