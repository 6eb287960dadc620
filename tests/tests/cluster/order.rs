//! Tests that a queue entry never appears without its job: after kill -9, and at a follower.

use std::net::SocketAddr;

use anyhow::Result;
use harness::client::encode;
use harness::{Client, Cluster, Server};
use tempfile::TempDir;

const FLAGS: [&str; 4] = ["--cores", "4", "--shards", "8"];
const JOBS_PER_SEND: usize = 100;
const SENDS_MAX: usize = 1_000;

fn rounds() -> usize {
    std::env::var("QUORING_CLUSTER_ROUNDS").map_or(2, |text| text.parse().unwrap())
}

/// Pipelines jobs and their queue entries, without reading a reply.
fn enqueue(client: &mut Client) -> Result<()> {
    for send in 0..SENDS_MAX {
        let jobs = (send * JOBS_PER_SEND..).take(JOBS_PER_SEND).flat_map(|number| {
            // A large job takes longer to become durable than its queue entry.
            let body = "x".repeat(if number % 97 == 0 { 200_000 } else { 20 });
            let job = format!("job:{number}");
            [encode(&["HSET", &job, "body", &body]), encode(&["LPUSH", "queue", &job])]
        });
        client.send_raw(&jobs.collect::<Vec<_>>().concat())?;
    }
    Ok(())
}

fn number(client: &mut Client, command: &str) -> usize {
    client.run(command).unwrap().flat().parse().unwrap()
}

/// Calls `kill` during a pipeline. Returns the length of the queue that was seen before.
fn kill_while_enqueuing(address: SocketAddr, kill: impl FnOnce()) -> usize {
    let [mut writer, mut observer] = [(); 2].map(|()| Client::connect(address).unwrap());
    observer.await_reply("FLUSHALL", "OK").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| enqueue(&mut writer).ok());
        observer.await_reply("EXISTS job:500", "1").unwrap();
        let seen = number(&mut observer, "LLEN queue");
        kill();
        seen
    })
}

/// Returns the length of the queue.
fn assert_prefix(client: &mut Client) -> usize {
    let queued = number(client, "LLEN queue");
    let jobs: String = (0..queued).map(|number| format!(" job:{number}")).collect();
    assert_eq!(number(client, &format!("EXISTS none{jobs}")), queued, "an entry lacks its job");
    let stored = client.run("KEYS job:*").unwrap().flat().split_whitespace().count();
    assert!(stored <= queued + 1, "{stored} jobs follow {queued} queue entries");
    queued
}

#[test]
fn a_killed_server_keeps_a_prefix_of_a_pipeline() {
    for durability in ["sync", "interval"] {
        let directory = TempDir::new().unwrap();
        let flags = [&FLAGS[..], &["--durability", durability]].concat();
        let mut server = Server::start(directory.path(), &flags).unwrap();
        for _ in 0..rounds() {
            let seen = kill_while_enqueuing(server.address(), || server.kill().unwrap());
            server = Server::start(directory.path(), &flags).unwrap();
            let queued = assert_prefix(&mut server.client().unwrap());
            assert!(queued >= seen || durability == "interval");
        }
    }
}

#[test]
fn a_failover_keeps_a_prefix_of_a_pipeline() {
    let flags = [&FLAGS[..], &["--election-timeout-ms", "2000"]].concat();
    let mut cluster = Cluster::start_with(3, &flags).unwrap();
    for _ in 0..rounds() {
        let leader = cluster.leader().unwrap();
        let seen =
            kill_while_enqueuing(cluster.addresses()[leader], || cluster.kill(leader).unwrap());
        let mut survivor = Client::connect(cluster.addresses()[0]).unwrap();
        survivor.await_reply("EXISTS queue", "1").unwrap();
        assert!(assert_prefix(&mut survivor) >= seen);
        cluster.start_node(leader).unwrap();
    }
}

#[test]
fn a_follower_shows_no_write_without_the_earlier_ones() {
    let flags = [&FLAGS[..], &["--election-timeout-ms", "4000"]].concat();
    let cluster = Cluster::start_with(3, &flags).unwrap();
    cluster.ask("MSET job:0 0 last 0").unwrap();
    let leader = cluster.leader().unwrap();
    let mut writer = Client::connect(cluster.addresses()[leader]).unwrap();
    let mut reader = cluster.reader((leader + 1) % 3).unwrap();
    reader.await_reply("GET last", "0").unwrap();
    std::thread::scope(|scope| {
        let writes = scope.spawn(|| {
            for n in 1..300 {
                let commands = match n % 2 {
                    0 => vec![format!("MSET job:{n} {n} last {n}")],
                    _ => vec![format!("SET job:{n} {n}"), format!("SET last {n}")],
                };
                commands.iter().for_each(|it| assert_eq!(writer.run(it).unwrap().flat(), "OK"));
            }
        });
        while !writes.is_finished() {
            let last = number(&mut reader, "GET last");
            assert_eq!(number(&mut reader, &format!("EXISTS job:{last}")), 1, "job {last}");
        }
    });
    for _ in 0..50 {
        let written = number(&mut reader, "INCR own");
        assert_eq!(number(&mut reader, "GET own"), written);
    }
}
