//! Tests a disk that fills up and is freed, and a process paused for seconds. No acknowledged write
//! is lost, and service resumes automatically.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use engine::rng::Rng;
use harness::cases::check;
use harness::client::encode;
use harness::volume::{Kind, Volume};
use harness::{Client, Server, Value};

/// Matches a full-disk error from either the log or a checkpoint.
fn says_full(text: &str) -> bool {
    let reasons = ["The log cannot grow because the disk is full.", "has no room for the data"];
    text.contains("MISCONF ") && reasons.iter().any(|reason| text.contains(reason))
}

fn key(n: u64) -> String {
    format!("key:{n}")
}

/// A value that a checkpoint cannot compress.
fn value(n: u64) -> String {
    let mut rng = Rng::new(n);
    (0..20_000).map(|_| char::from(b'0' + rng.below(64) as u8)).collect()
}

/// Writes keys from `from` until 30 in a row are refused. Returns the accepted and refused ones.
fn write_until_refused(client: &mut Client, from: u64) -> (Vec<u64>, Vec<u64>) {
    let (mut taken, mut refused) = (Vec::new(), Vec::new());
    for n in from..from + 10_000 {
        match client.run(&format!("SET {} {}", key(n), value(n))).unwrap() {
            Value::Error(text) => {
                assert!(says_full(&text), "{text}");
                refused.push(n);
            }
            reply => {
                assert_eq!(reply, Value::ok());
                taken.push(n);
            }
        }
        // Keys of every shard are refused.
        if refused.iter().rev().zip((0..=n).rev()).take_while(|(a, b)| *a == b).count() == 30 {
            return (taken, refused);
        }
    }
    panic!("the disk does not fill up");
}

fn check_keys(client: &mut Client, taken: &[u64], refused: &[u64]) {
    for n in taken {
        check(client, &format!("GET {}", key(*n)), Value::Bulk(value(*n).into_bytes()));
    }
    for n in refused {
        check(client, &format!("GET {}", key(*n)), Value::Null);
    }
}

/// Waits until writes are accepted again, without intervention.
fn wait_for_service(client: &mut Client) {
    let began = Instant::now();
    for round in 0.. {
        let replies: Vec<Value> =
            (0..30).map(|n| client.run(&format!("SET probe:{n} {round}")).unwrap()).collect();
        if replies.iter().all(|reply| *reply == Value::ok()) {
            return;
        }
        assert!(began.elapsed() < Duration::from_secs(30), "no service: {replies:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Checks that a transaction is refused entirely. If a checkpoint has freed space and it succeeds,
/// fills the disk again.
fn transaction_is_refused(client: &mut Client, taken: &mut Vec<u64>) {
    for first in (1_000_000..).step_by(10_000).take(10) {
        let gone = [taken.pop().unwrap(), taken.pop().unwrap()];
        check(client, "MULTI", Value::ok());
        let commands =
            [format!("DEL {} {}", key(gone[0]), key(gone[1])), "SET more x".into(), "EXEC".into()];
        let replies = commands.map(|command: String| client.run(&command).unwrap());
        if says_full(&format!("{replies:?}")) {
            taken.extend(gone);
            return;
        }
        let queued = || Value::Simple("QUEUED".into());
        let done = [queued(), queued(), Value::Array(vec![Value::Integer(2), Value::ok()])];
        assert_eq!(replies, done, "whole, or not at all");
        taken.extend(write_until_refused(client, first).0);
    }
    panic!("the disk does not stay full");
}

fn fill_and_free(disk: &Volume, checkpoint_log_bytes: &str) {
    let directory = disk.mounted.join(format!("data-{checkpoint_log_bytes}"));
    let more = ["--cores", "2", "--checkpoint-log-bytes", checkpoint_log_bytes];
    let server = Server::start(&directory, &more).unwrap();
    let mut client = server.client().unwrap();
    for n in 0..20 {
        check(&mut client, &format!("SET {} {}", key(n), value(n)), Value::ok());
    }
    let ballast = disk.fill_up(8 << 20).unwrap();
    let (mut taken, refused) = write_until_refused(&mut client, 20);
    taken.extend(0..20);
    assert!(taken.len() > 60, "some 8 MiB were left for values of 20 kB: {}", taken.len());
    check_keys(&mut client, &taken, &refused);
    check(&mut client, "DBSIZE", Value::Integer(taken.len() as i64));
    transaction_is_refused(&mut client, &mut taken);
    check_keys(&mut client, &taken, &refused);
    // A restart on the full disk recovers the data too.
    server.kill().unwrap();
    let taken_by_others = disk.mounted.join("more");
    let _ = std::fs::write(&taken_by_others, vec![b'x'; 4 << 20]);
    let server = Server::start(&directory, &more).unwrap();
    let mut client = server.client().unwrap();
    check_keys(&mut client, &taken, &refused);
    std::fs::remove_file(&ballast).unwrap();
    std::fs::remove_file(&taken_by_others).unwrap();
    wait_for_service(&mut client);
    for n in 20_000..20_040 {
        check(&mut client, &format!("SET {} {}", key(n), value(n)), Value::ok());
        taken.push(n);
    }
    server.kill().unwrap();
    let server = Server::start(&directory, &["--cores", "1"]).unwrap();
    check_keys(&mut server.client().unwrap(), &taken, &refused);
    server.stop().unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_refuses_writes_and_service_returns_with_space() {
    // Without checkpoints, and with one for every few writes, which need space of their own.
    for checkpoint_log_bytes in ["1000000000", "65536"] {
        let disk = Volume::mount(Kind::Ext4, 40).unwrap();
        fill_and_free(&disk, checkpoint_log_bytes);
    }
}

/// Recovery needs no restart. The simulator's `volumes` bounds its time.
#[test]
#[ignore = "needs root"]
fn service_returns_after_a_full_volume_has_grown() {
    let volume = Volume::mount(Kind::Tmpfs, 24).unwrap();
    let more = ["--cores", "1", "--log-segment-bytes", "2097152"];
    let server = Server::start(&volume.mounted.join("data"), &more).unwrap();
    let mut client = server.client().unwrap();
    let (taken, refused) = write_until_refused(&mut client, 0);
    volume.resize(64).unwrap();
    wait_for_service(&mut client);
    check_keys(&mut client, &taken, &refused);
    server.stop().unwrap();
}

const CLIENTS: u64 = 4;
const PIPELINE: u64 = 16;

/// Writes numbers until told to stop or the connection breaks; `acknowledged` counts.
fn write(mut client: Client, c: u64, stop: &AtomicBool, acknowledged: &AtomicU64) -> bool {
    for first in (0..).step_by(PIPELINE as usize) {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let set = |n: u64| encode(&["SET", &format!("{c}:{n}"), &n.to_string()]);
        let bytes: Vec<u8> = (first..first + PIPELINE).flat_map(set).collect();
        if client.send_raw(&bytes).is_err() {
            return false;
        }
        for n in first..first + PIPELINE {
            let Ok(reply) = client.read() else { return false };
            assert_eq!(reply, Value::ok());
            acknowledged.store(n + 1, Ordering::Relaxed);
        }
    }
    true
}

/// Waits until every client has `more` further writes acknowledged.
fn wait_for_more(acknowledged: &[AtomicU64], more: u64) {
    let goals: Vec<u64> =
        acknowledged.iter().map(|count| count.load(Ordering::Relaxed) + more).collect();
    let began = Instant::now();
    while acknowledged.iter().zip(&goals).any(|(count, goal)| count.load(Ordering::Relaxed) < *goal)
    {
        assert!(began.elapsed() < Duration::from_secs(60), "the clients do not go on");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn stop_and_go_on(directory: &Path, cores: &str) {
    let more = ["--cores", cores, "--checkpoint-log-bytes", "65536"];
    let server = Server::start(directory, &more).unwrap();
    let address = server.address();
    let acknowledged: Vec<AtomicU64> = (0..CLIENTS).map(|_| AtomicU64::new(0)).collect();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..CLIENTS)
            .map(|c| {
                let (stop, count) = (&stop, &acknowledged[c as usize]);
                let client = Client::connect(address).unwrap();
                scope.spawn(move || write(client, c, stop, count))
            })
            .collect();
        wait_for_more(&acknowledged, 500);
        server.signal(libc::SIGSTOP);
        std::thread::sleep(Duration::from_millis(2_500));
        server.signal(libc::SIGCONT);
        wait_for_more(&acknowledged, 500);
        stop.store(true, Ordering::Relaxed);
        for thread in threads {
            assert!(thread.join().unwrap(), "a connection broke");
        }
    });
    server.kill().unwrap();
    let server = Server::start(directory, &more).unwrap();
    let mut client = server.client().unwrap();
    for (c, count) in acknowledged.iter().enumerate() {
        for n in 0..count.load(Ordering::Relaxed) {
            check(&mut client, &format!("GET {c}:{n}"), Value::bulk(&n.to_string()));
        }
    }
    server.stop().unwrap();
}

#[test]
fn a_process_stopped_for_seconds_goes_on_and_loses_nothing() {
    for cores in ["1", "2"] {
        stop_and_go_on(tempfile::tempdir().unwrap().path(), cores);
    }
}
