//! Tests that memory is used as planned: fragmentation, and eviction across cores.

use std::time::{Duration, Instant};

use harness::client::encode;
use harness::{Client, Server, Value};

use crate::memory::figure;

fn start(directory: &tempfile::TempDir, flags: &str) -> (Server, Client) {
    let server = Server::start(directory.path(), &flags.split(' ').collect::<Vec<_>>()).unwrap();
    let client = server.client().unwrap();
    (server, client)
}

pub(crate) fn pipeline(client: &mut Client, commands: impl Iterator<Item = String>) -> Vec<Value> {
    let commands: Vec<_> = commands.map(|it| encode(&it.split(' ').collect::<Vec<_>>())).collect();
    let mut replies = Vec::new();
    for batch in commands.chunks(200) {
        client.send_raw(&batch.concat()).unwrap();
        replies.extend(batch.iter().map(|_| client.read().unwrap()));
    }
    replies
}

/// Without the program's own pages, which a debug build has many of.
fn anonymous_bytes(server: &Server) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.id())).unwrap();
    let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    field.trim_end_matches("kB").trim().parse::<u64>().unwrap() * 1024
}

/// Sends no command, since the server must also do this while it is idle.
#[track_caller]
fn await_resident(server: &Server, bytes: u64) {
    let began = Instant::now();
    while anonymous_bytes(server) > bytes {
        assert!(began.elapsed().as_secs() < 90, "{} > {bytes}", anonymous_bytes(server));
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn sparse_and_free_pages_go_back_to_the_system() {
    const FIXED: u64 = 40 << 20;
    let directory = tempfile::tempdir().unwrap();
    let flags = "--cores 2 --durability interval --activedefrag no";
    let (server, mut client) = start(&directory, flags);
    let (value, all) = ("x".repeat(2000), 0..25_000);
    let add = |n| {
        [
            format!("SET k{n} {value}"),
            format!("HSET h {n} {value}"),
            format!("ZADD z {n} {n}{value}"),
        ]
    };
    pipeline(&mut client, all.clone().flat_map(add));
    // Recovery allocates in other threads than the cores.
    server.stop().unwrap();
    let (server, mut client) = start(&directory, flags);
    let remove =
        |n| [format!("DEL k{n}"), format!("HDEL h {n}"), format!("ZREMRANGEBYSCORE z {n} {n}")];
    pipeline(&mut client, all.filter(|n| n % 3 != 0).flat_map(remove));
    let bound = figure(&mut client, "used_memory_dataset") / 4 * 5 + FIXED;
    assert!(anonymous_bytes(&server) > bound + FIXED / 2);
    assert_eq!(figure(&mut client, "active_defrag_hits"), 0);

    assert_eq!(client.run("CONFIG SET activedefrag yes").unwrap(), Value::ok());
    await_resident(&server, bound);
    assert!(figure(&mut client, "active_defrag_hits") > 5000);
    assert_eq!(client.run("HGET h 300").unwrap().flat(), value);
    // Free pages go back without a pass, whichever core notices them first.
    assert_eq!(client.run("CONFIG SET activedefrag no").unwrap(), Value::ok());
    client.run("FLUSHALL").unwrap();
    await_resident(&server, FIXED);
}

#[test]
fn an_idle_core_gives_up_its_keys_for_a_busy_one() {
    // Random eviction spares 79 % of the new keys.
    for (policy, kept_min) in [("volatile-ttl", 1950), ("allkeys-random", 1400)] {
        let directory = tempfile::tempdir().unwrap();
        let flags = format!(
            "--cores 4 --shards 4 --durability none --maxmemory 5mb --maxmemory-policy {policy}"
        );
        let (_server, mut client) = start(&directory, &flags);
        let value = "x".repeat(1000);
        pipeline(&mut client, (0..6000).map(|n| format!("SET {{a}}{n} {value} EX 5000")));
        pipeline(&mut client, (0..2000).map(|n| format!("SET {{b}}{n} {value} EX 50000")));
        let found = pipeline(&mut client, (0..2000).map(|n| format!("EXISTS {{b}}{n}")));
        let kept = found.iter().filter(|it| **it == Value::Integer(1)).count();
        assert!(kept >= kept_min, "{policy}: {kept}");
        assert!(figure(&mut client, "evicted_keys") > 2000);
    }
}

#[test]
fn pipelined_writes_across_cores_stop_at_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let (server, mut client) =
        start(&directory, "--cores 4 --shards 4 --durability none --maxmemory 8mb");
    let value = "x".repeat(1000);
    std::thread::scope(|scope| {
        for writer in 0..8 {
            let (mut client, value) = (server.client().unwrap(), &value);
            let pairs = move |n| (0..10).map(move |key| format!("{writer}:{n}:{key} {value}"));
            let commands =
                (0..400).map(move |n| format!("MSET {}", pairs(n).collect::<Vec<_>>().join(" ")));
            scope.spawn(move || pipeline(&mut client, commands));
        }
    });
    let used = figure(&mut client, "used_memory_dataset");
    assert!((1 << 20..8 << 20).contains(&used), "{used}");
}
