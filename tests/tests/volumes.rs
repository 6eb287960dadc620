//! Tests the server on small, full and copy-on-write file systems. A separate test binary, because
//! its disk load would delay other tests.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use engine::rng::Rng;
use harness::cases::check;
use harness::client::encode;
use harness::cluster::STEADY_MS;
use harness::server::{binary, ctl};
use harness::site::Site;
use harness::volume::{Kind, Volume};
use harness::{Client, Cluster, Server, Value};

/// Time limit for accepting writes again once there is space, even on a busy machine.
const SERVICE_MAX: Duration = Duration::from_secs(40);
const PIPELINE: u64 = 100;
/// Lets the server choose the segment size.
const CHOSEN: [&str; 2] = ["--log-segment-bytes", "0"];

fn fill_rounds() -> Option<u64> {
    std::env::var("QUORING_FILL_ROUNDS").ok()?.parse().ok()
}

/// 1 KB of incompressible data.
fn value(key: u64, version: u64) -> String {
    let mut rng = Rng::new(key << 32 | version);
    // Eight characters at once, each one of the 64 from '0' on.
    let eight =
        |_| ((rng.next_u64() & 0x3f3f_3f3f_3f3f_3f3f) + 0x3030_3030_3030_3030).to_le_bytes();
    String::from_utf8((0..125).map(eight).collect::<Vec<_>>().into_flattened()).unwrap()
}

/// Sets `count` keys from `first` on. Returns how many were accepted.
fn set(client: &mut Client, first: u64, count: u64, version: u64) -> u64 {
    let set = |n: u64| encode(&["SET", &format!("key:{n}"), &value(n, version)]);
    let bytes: Vec<u8> = (first..first + count).flat_map(set).collect();
    client.send_raw(&bytes).unwrap();
    (0..count).filter(|_| client.read().unwrap() == Value::ok()).count() as u64
}

fn run(client: &mut Client, command: &str) -> Value {
    client.run(command).unwrap()
}

/// Retries until all are accepted: on a slow disk some wait for a checkpoint to free space.
fn set_all(client: &mut Client, first: u64, count: u64, version: u64) {
    let began = Instant::now();
    while set(client, first, count, version) < count {
        assert!(began.elapsed() < SERVICE_MAX, "version {version} of {first} is not taken");
    }
}

/// Retries until the command is accepted. Returns the time taken.
fn wait_for(client: &mut Client, command: &str) -> Duration {
    let began = Instant::now();
    while run(client, command) != Value::ok() {
        assert!(began.elapsed() < SERVICE_MAX, "no {command} after {SERVICE_MAX:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
    began.elapsed()
}

fn wait_for_service(client: &mut Client) -> Duration {
    wait_for(client, "SET probe 1")
}

#[test]
#[ignore = "needs root"]
fn a_small_volume_serves_little_data_for_ever() {
    serve_little_data(Kind::Ext4, 100, "1");
}

#[test]
#[ignore = "needs root"]
fn a_small_volume_in_memory_serves_little_data_for_ever() {
    serve_little_data(Kind::Tmpfs, 170, "2");
}

/// With `QUORING_FILL_ROUNDS` volume and data are three times as large.
fn serve_little_data(kind: Kind, mebibytes: u64, cores: &str) {
    let scale = if fill_rounds().is_some() { 3 } else { 1 };
    let volume = Volume::mount(kind, scale * mebibytes).unwrap();
    let more = [&CHOSEN[..], &["--cores", cores]].concat();
    let server = Server::start(&volume.mounted.join("data"), &more).unwrap();
    let mut client = server.client().unwrap();
    // 6.5 MB of data, 260 MB of writes, spread over the keys.
    let (keys, rounds) = (scale * 6_500, 40);
    for round in 0..rounds {
        for part in 0..keys / PIPELINE {
            let first = part * 7919 % (keys / PIPELINE) * PIPELINE;
            set_all(&mut client, first, PIPELINE, round);
        }
    }
    check(&mut client, "DBSIZE", Value::Integer(keys as i64));
    server.kill().unwrap();
    let server = Server::start(&volume.mounted.join("data"), &more).unwrap();
    let mut client = server.client().unwrap();
    check(&mut client, "DBSIZE", Value::Integer(keys as i64));
    check(&mut client, "GET key:77", Value::bulk(&value(77, rounds - 1)));
    server.stop().unwrap();
}

/// Writes new keys until many in a row are refused. Returns how many were tried.
fn fill(client: &mut Client) -> u64 {
    let (mut first, mut refused) = (0, 0);
    while refused < 10 {
        let taken = set(client, first, PIPELINE, 1);
        refused = if taken == 0 { refused + 1 } else { 0 };
        first += PIPELINE;
        assert!(first < 1_000_000, "the volume does not fill up");
    }
    first
}

#[test]
#[ignore = "needs root"]
fn one_list_on_one_of_16_cores_may_fill_a_third_of_the_volume() {
    let volume = Volume::mount(Kind::Tmpfs, 600).unwrap();
    let flags = [&CHOSEN[..], &["--cores", "16"]].concat();
    let server = Server::start(&volume.mounted.join("data"), &flags).unwrap();
    let mut client = server.client().unwrap();
    for length in 1..=5000 {
        let element: String = (0..40).map(|part| value(length, part)).collect();
        let began = Instant::now();
        loop {
            client.send_raw(&encode(&["RPUSH", "list", &element])).unwrap();
            match client.read().unwrap() {
                Value::Integer(found) => break assert_eq!(found as u64, length),
                reply => assert!(began.elapsed() < SERVICE_MAX, "element {length}: {reply:?}"),
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    // The other cores have room too.
    set_all(&mut client, 0, 1000, 1);
    server.stop().unwrap();
}

/// On a slow disk, a deletion may have to wait for a checkpoint to free space.
fn delete(client: &mut Client, n: u64) {
    let began = Instant::now();
    loop {
        match run(client, &format!("DEL key:{n}")) {
            Value::Integer(_) => return,
            _ if began.elapsed() < SERVICE_MAX => {}
            reply => panic!("{n}: {reply:?}\n{}", run(client, "INFO persistence").flat()),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "needs root"]
fn deletions_lead_out_of_a_full_volume() {
    let volume = Volume::mount(Kind::Ext4, 100).unwrap();
    let more = [&CHOSEN[..], &["--cores", "1"]].concat();
    let directory = volume.mounted.join("data");
    let mut server = Server::start(&directory, &more).unwrap();
    let mut client = server.client().unwrap();
    let tried = fill(&mut client);
    let Value::Integer(keys) = run(&mut client, "DBSIZE") else { panic!("a number") };
    assert!(keys > 25_000, "a quarter of the volume holds data: {keys}");
    for way in ["DEL", "restart", "FLUSHALL"] {
        match way {
            "DEL" => {
                for n in 0..tried / 2 {
                    delete(&mut client, n);
                }
            }
            "FLUSHALL" => _ = wait_for(&mut client, "FLUSHALL"),
            _ => {
                fill(&mut client);
                server.stop().unwrap();
                server = Server::start(&directory, &more).unwrap();
                client = server.client().unwrap();
                wait_for(&mut client, "FLUSHDB");
            }
        }
        set_all(&mut client, 0, 1000, 2);
        fill(&mut client);
    }
    server.stop().unwrap();
}

/// Runs `quoring-ctl status`. Returns whether the server is healthy, and the output.
fn status(server: &Server) -> (bool, String) {
    ctl(&["status", "--at", &server.address().to_string()].map(OsStr::new)).unwrap()
}

/// With copy-on-write, every write allocates blocks, so any write can fail.
#[test]
#[ignore = "needs root"]
fn a_full_volume_of_copies_refuses_writes_and_says_so() {
    for kind in [Kind::Btrfs, Kind::Ext4] {
        let volume = Volume::mount(kind, 200).unwrap();
        let directory = volume.mounted.join("data");
        let server = Server::start(&directory, &["--cores", "1"]).unwrap();
        let mut client = server.client().unwrap();
        assert_eq!(set(&mut client, 0, 1000, 1), 1000);
        assert!(status(&server).0);
        let ballast = volume.fill_up(0).unwrap();
        let mut probe = server.client().unwrap();
        let began = Instant::now();
        let stop = Arc::new(AtomicBool::new(false));
        let told = stop.clone();
        let writer = std::thread::spawn(move || {
            let mut taken = 1000;
            while !told.load(Ordering::Relaxed) && set(&mut client, taken, 1, 1) == 1 {
                taken += 1;
            }
            taken
        });
        // A checkpoint may fail before the first write is refused.
        while !status(&server).1.contains("REFUSED: the disk is full") {
            assert!(began.elapsed() < Duration::from_secs(60), "{kind:?}: it is not full");
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(!status(&server).0);
        let Value::Bulk(info) = run(&mut probe, "INFO persistence") else { panic!("a text") };
        let info = String::from_utf8(info).unwrap();
        assert!(info.contains("aof_last_write_status:err\r\nwrites_refused:disk_full"), "{info}");
        check(&mut probe, "GET key:7", Value::bulk(&value(7, 1)));
        std::fs::remove_file(ballast).unwrap();
        wait_for_service(&mut probe);
        stop.store(true, Ordering::Relaxed);
        let taken = writer.join().unwrap();
        server.kill().unwrap();
        let server = Server::start(&directory, &["--cores", "1"]).unwrap();
        let mut client = server.client().unwrap();
        for n in 0..taken {
            check(&mut client, &format!("EXISTS key:{n}"), Value::Integer(1));
        }
        assert!(status(&server).0);
        server.stop().unwrap();
    }
}

/// Other files fill the volume, so deletions free no space for the log.
#[test]
#[ignore = "needs root"]
fn a_full_volume_takes_deletions_for_a_while_and_then_what_empties_all() {
    for cores in ["1", "2"] {
        let volume = Volume::mount(Kind::Ext4, 200).unwrap();
        let directory = volume.mounted.join("data");
        let server = Server::start(&directory, &["--cores", cores]).unwrap();
        let mut client = server.client().unwrap();
        assert_eq!(set(&mut client, 0, 5000, 1), 5000);
        let ballast = volume.fill_up(0).unwrap();
        // Use keys of all cores.
        let mut last = 5000;
        while set(&mut client, last, 64, 1) > 0 {
            last += 64;
        }
        // Refreshing a session frees no space, so it must leave the reserve to deletions.
        for _ in 0..1000 {
            let Value::Error(why) = run(&mut client, "EXPIRE key:1 100") else { panic!("taken") };
            assert!(why.starts_with("MISCONF"), "{why}");
        }
        let deleted = (0..5000)
            .find(|n| matches!(run(&mut client, &format!("DEL key:{n}")), Value::Error(_)));
        assert!(deleted.is_none_or(|deleted| deleted >= 100), "{deleted:?}");
        check(&mut client, "FLUSHALL", Value::ok());
        check(&mut client, "DBSIZE", Value::Integer(0));
        std::fs::remove_file(ballast).unwrap();
        wait_for_service(&mut client);
        server.kill().unwrap();
        let server = Server::start(&directory, &["--cores", cores]).unwrap();
        check(&mut server.client().unwrap(), "EXISTS key:4999", Value::Integer(0));
        server.stop().unwrap();
    }
}

fn leads(client: &mut Client) -> bool {
    let Value::Bulk(info) = run(client, "INFO replication") else { panic!("a text") };
    String::from_utf8_lossy(&info).contains("role:master")
}

#[test]
#[ignore = "needs root"]
fn a_leader_whose_disk_is_full_hands_over_to_one_that_has_space() {
    let mut cluster = Cluster::prepare(3, &["--election-timeout-ms", STEADY_MS]).unwrap();
    let volumes: Vec<Volume> =
        (0..3).map(|place| Volume::over(cluster.directory(place), 100).unwrap()).collect();
    let program = binary().unwrap();
    (0..3).for_each(|place| cluster.launch_node(place, Command::new(&program)).unwrap());
    cluster.await_ready().unwrap();
    let leader = cluster.leader().unwrap();
    let server = |place: usize| cluster.servers[place].as_ref().unwrap();
    let mut client = server((leader + 1) % 3).client().unwrap();
    let mut old = server(leader).client().unwrap();
    let ballast = volumes[leader].fill_up(0).unwrap();
    let filler = format!("SET filler {}", "x".repeat(10_000));
    let began = Instant::now();
    let mut taken_at = Instant::now();
    let mut longest = Duration::ZERO;
    let mut moved_at: Option<Instant> = None;
    while moved_at.is_none_or(|at| at > taken_at) {
        // Retry writes that are refused, or unanswered during the leader change.
        if client.run(&filler).is_ok_and(|reply| reply == Value::ok()) {
            longest = longest.max(taken_at.elapsed());
            taken_at = Instant::now();
        }
        if moved_at.is_none() && !leads(&mut old) {
            moved_at = Some(Instant::now());
        }
        assert!(began.elapsed() < Duration::from_secs(60), "the lead stays where no space is");
    }
    println!("a node with space leads; no write was taken for {longest:?} at most");
    assert!(longest < SERVICE_MAX, "{longest:?}");
    let next = cluster.leader().unwrap();
    assert_ne!(next, leader);
    // The new leader stays, and accepts all writes.
    let mut client = cluster.servers[next].as_ref().unwrap().client().unwrap();
    for n in 0..300 {
        check(&mut client, &format!("SET key:{n} 1"), Value::ok());
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(cluster.leader().unwrap(), next);
    std::fs::remove_file(ballast).unwrap();
    (0..3).for_each(|place| cluster.kill(place).unwrap());
}

const CLIENTS: u64 = 4;
const KEYS: u64 = 1_000;
/// How long the disk stays full after writes are first refused.
const FULL: Duration = Duration::from_millis(500);

/// Counts acknowledged writes per client, and refused writes in total.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    taken: [AtomicU64; CLIENTS as usize],
    refused: AtomicU64,
}

impl Load {
    /// Waits for `count` more writes of every client. Returns the time taken.
    fn wait_for_more(&self, count: u64, at_most: Duration) -> Duration {
        let counts = || self.taken.iter().map(|taken| taken.load(Ordering::Relaxed));
        let (began, goals) = (Instant::now(), counts().map(|taken| taken + count));
        let goals: Vec<u64> = goals.collect();
        while counts().zip(&goals).any(|(taken, goal)| taken < *goal) {
            let taken = format!("{:?} of {goals:?}", self.taken);
            self.insist(began.elapsed() < at_most, &format!("no service: {taken}"));
            std::thread::sleep(Duration::from_millis(5));
        }
        began.elapsed()
    }

    /// An assertion that also stops the clients when it fails.
    fn insist(&self, holds: bool, what: &str) {
        self.stop.fetch_or(!holds, Ordering::Relaxed);
        assert!(holds, "{what}");
    }
}

/// Overwrites a client's keys until stopped. `versions` holds the last acknowledged ones.
fn write_over(mut client: Client, c: u64, versions: &mut [u64], load: &Load) {
    for round in 0.. {
        let first = round * PIPELINE % KEYS;
        let keys = first..first + PIPELINE;
        let next = |n: u64| versions[n as usize] + 1;
        let set = |n| encode(&["SET", &format!("key:{}", c * KEYS + n), &value(n, next(n))]);
        client.send_raw(&keys.clone().flat_map(set).collect::<Vec<u8>>()).unwrap();
        for n in keys {
            match client.read().unwrap() {
                Value::Error(text) => {
                    assert!(text.starts_with("MISCONF "), "{text}");
                    load.refused.fetch_add(1, Ordering::Relaxed);
                }
                reply => {
                    assert_eq!(reply, Value::ok());
                    versions[n as usize] += 1;
                    load.taken[c as usize].fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        if load.stop.load(Ordering::Relaxed) {
            return;
        }
    }
}

fn refuses_writes(client: &mut Client) -> bool {
    let Value::Bulk(info) = run(client, "INFO persistence") else { panic!("a text") };
    String::from_utf8_lossy(&info).contains("writes_refused:disk_full")
}

/// Consumes all space, including what the server frees, until shortly after writes are refused.
fn fill_under_load(volume: &Volume, probe: &mut Client, load: &Load) -> PathBuf {
    let path = volume.mounted.join("ballast");
    let mut file = File::create(&path).unwrap();
    let part = vec![b'x'; 1 << 20];
    let began = Instant::now();
    let mut full_since = None;
    while full_since.is_none_or(|since: Instant| since.elapsed() < FULL) {
        if file.write_all(&part).is_err() {
            std::thread::sleep(Duration::from_millis(5));
        }
        if full_since.is_none() && refuses_writes(probe) {
            full_since = Some(Instant::now());
        }
        load.insist(began.elapsed() < Duration::from_secs(60), "nothing is refused");
    }
    path
}

/// Checks that every key has its last acknowledged value, and no refused one.
fn check_versions(client: &mut Client, versions: &[Vec<u64>]) {
    for (c, versions) in versions.iter().enumerate() {
        for (n, version) in versions.iter().enumerate().filter(|(_, version)| **version > 0) {
            let key = c as u64 * KEYS + n as u64;
            check(client, &format!("GET key:{key}"), Value::bulk(&value(n as u64, *version)));
        }
    }
}

fn fill_and_free(kind: Kind, rounds: u64) {
    let volume = Volume::mount(kind, 200).unwrap();
    let directory = volume.mounted.join("data");
    let more = [&CHOSEN[..], &["--cores", "2"]].concat();
    let mut server = Server::start(&directory, &more).unwrap();
    let mut versions = vec![vec![0; KEYS as usize]; CLIENTS as usize];
    let mut longest = Duration::ZERO;
    let mut taken = 0;
    let mut refused = 0;
    for round in 1..=rounds {
        let (load, mut probe) = (Load::default(), server.client().unwrap());
        std::thread::scope(|scope| {
            for (c, versions) in versions.iter_mut().enumerate() {
                let (client, load) = (server.client().unwrap(), &load);
                scope.spawn(move || write_over(client, c as u64, versions, load));
            }
            load.wait_for_more(KEYS, Duration::from_secs(60));
            let ballast = fill_under_load(&volume, &mut probe, &load);
            std::fs::remove_file(ballast).unwrap();
            longest = longest.max(load.wait_for_more(1, SERVICE_MAX));
            load.wait_for_more(KEYS, Duration::from_secs(60));
            load.stop.store(true, Ordering::Relaxed);
        });
        taken += load.taken.iter().map(|taken| taken.load(Ordering::Relaxed)).sum::<u64>();
        refused += load.refused.load(Ordering::Relaxed);
        if round % 4 == 0 || round == rounds {
            server.kill().unwrap();
            server = Server::start(&directory, &more).unwrap();
        }
        check_versions(&mut server.client().unwrap(), &versions);
    }
    server.stop().unwrap();
    println!(
        "{kind:?}: filled and freed {rounds} times, {taken} writes taken, {refused} refused, \
         service back after {longest:?} at most"
    );
}

/// `QUORING_FILL_ROUNDS` sets the rounds and adds btrfs, which frees space only when it commits.
/// That may take half a minute.
#[test]
#[ignore = "needs root"]
fn a_disk_filled_and_freed_under_load_loses_nothing() {
    let rounds = fill_rounds();
    fill_and_free(Kind::Ext4, rounds.unwrap_or(2));
    fill_and_free(Kind::Tmpfs, rounds.unwrap_or(2));
    if let Some(rounds) = rounds {
        fill_and_free(Kind::Btrfs, rounds);
    }
}

#[test]
#[ignore = "needs root"]
fn deleting_scattered_keys_frees_a_volume_full_of_value_files() {
    let volume = Volume::mount(Kind::Tmpfs, 150).unwrap();
    let more = [&CHOSEN[..], &["--cores", "2", "--tiering", "yes", "--maxmemory", "16mb"]].concat();
    let server = Server::start(&volume.mounted.join("data"), &more).unwrap();
    let client = &mut server.client().unwrap();
    let batches = |keys: std::ops::Range<u64>| keys.step_by(PIPELINE as usize);
    batches(0..40_000).for_each(|first| set_all(client, first, PIPELINE, 0));
    let accepted: u64 = batches(40_000..160_000).map(|first| set(client, first, PIPELINE, 0)).sum();
    assert!(accepted < 120_000);
    for first in batches(0..160_000) {
        let keys = (first..first + PIPELINE).step_by(2).map(|n| format!(" key:{n}"));
        assert!(matches!(
            run(client, &format!("DEL{}", String::from_iter(keys))),
            Value::Integer(_)
        ));
    }
    batches(200_000..215_000).for_each(|first| set_all(client, first, PIPELINE, 0));
    server.kill().unwrap();
    let server = Server::start(&volume.mounted.join("data"), &more).unwrap();
    check(&mut server.client().unwrap(), "GET key:77", Value::bulk(&value(77, 0)));
}

#[test]
#[ignore = "needs root"]
fn store_outage_with_many_shards_leaves_a_gap_only_on_a_low_disk() {
    let (volume, site) = (Volume::mount(Kind::Tmpfs, 64).unwrap(), Site::new().unwrap());
    let data = volume.mounted.join("data");
    let flags = "--cores 1 --shards 16 --archive @archive";
    let server = site.start(data.to_str().unwrap(), flags).unwrap();
    let mut client = server.client().unwrap();
    client.await_reply("INFO archive", "archive_status:ok").unwrap();
    for (megabytes, gaps) in [(30, "archive_gaps:0"), (80, "archive_gaps:1")] {
        std::fs::rename(site.path("archive"), site.path("away")).unwrap();
        for round in 0..megabytes {
            assert_eq!(set(&mut client, 0, 1000, round), 1000);
            check(&mut client, "SAVE", Value::ok());
        }
        client.await_reply("INFO archive", "archive_status:failing").unwrap();
        std::fs::rename(site.path("away"), site.path("archive")).unwrap();
        client.await_reply("INFO archive", gaps).unwrap();
        client.await_reply("INFO archive", "archive_status:ok").unwrap();
        site.run(&server, &format!("archive mark @archive after-{megabytes}"), true);
        assert!(run(&mut client, "INFO archive").flat().contains(gaps), "{megabytes} MB");
    }
}
