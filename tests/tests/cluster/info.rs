//! Tests that fields of INFO follow what the nodes of a cluster do.

use std::process::Command;

use harness::cluster::STEADY_MS;
use harness::ports::Port;
use harness::server::binary;
use harness::{Client, Cluster};

/// A numeric field in the text of INFO.
fn number(info: &str, name: &str) -> i64 {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}")).parse().unwrap()
}

fn info(cluster: &Cluster, place: usize) -> String {
    cluster.ask_at(place, "INFO").unwrap().flat()
}

/// A cluster and its leader. The node after the leader is down, and lacks 8 MB of entries.
fn start_with_absent_node(more: &str) -> (Cluster, usize) {
    let flags = format!(
        "--election-timeout-ms {STEADY_MS} --catch-up-memory-bytes 1048576 --shards 1 --cores 1 \
         {more}"
    );
    let mut cluster = Cluster::start_with(3, &Vec::from_iter(flags.split_whitespace())).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.await_links(leader).unwrap();
    assert_eq!(number(&info(&cluster, leader), "cluster_connections"), 2);
    cluster.kill((leader + 1) % 3).unwrap();
    cluster.await_reply(leader, "INFO clients", "cluster_connections:1\r").unwrap();
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    // These values do not compress.
    let mut rng = engine::rng::Rng::new(1);
    for key in 0..80 {
        let value = String::from_iter((0..100_000).map(|_| char::from(b'!' + rng.below(90) as u8)));
        client.send(&["SET", &key.to_string(), &value]).unwrap();
        assert_eq!(client.read().unwrap().flat(), "OK");
    }
    (cluster, leader)
}

#[test]
fn catch_up_from_the_log_is_a_partial_sync_behind_the_backlog() {
    let (mut cluster, leader) = start_with_absent_node("");
    let text = info(&cluster, leader);
    let field = |name| number(&text, name);
    assert_eq!(field("repl_backlog_active"), 1);
    assert!((2..=field("master_repl_offset")).contains(&field("repl_backlog_first_byte_offset")));
    assert!((100_000..2 << 20).contains(&field("repl_backlog_histlen")), "{text}");
    assert_eq!(field("mem_replication_backlog"), field("repl_backlog_histlen"));
    assert!(field("quoring_link_messages_sent").min(field("quoring_link_messages_received")) >= 80);
    cluster.start_node((leader + 1) % 3).unwrap();
    cluster.await_equal().unwrap();
    let text = info(&cluster, leader);
    assert!(number(&text, "sync_partial_ok") > 0 && number(&text, "sync_full") == 0, "{text}");
    cluster.await_reply(leader, "CONFIG RESETSTAT", "OK").unwrap();
    assert_eq!(number(&info(&cluster, leader), "sync_partial_ok"), 0);
}

#[test]
fn checkpoint_transfer_is_a_full_sync_with_progress() {
    let (mut cluster, leader) =
        start_with_absent_node("--catch-up-log-bytes 0 --catch-up-bytes-per-second 1048576");
    let away = (leader + 1) % 3;
    cluster.launch_node(away, Command::new(binary().unwrap())).unwrap();
    cluster.await_ready().unwrap();
    // The rate limit stretches the transfer over several seconds.
    let is_syncing = |text: &str| {
        text.contains("master_sync_in_progress:1") && {
            let [total, read, left] = ["total", "read", "left"]
                .map(|name| number(text, &format!("master_sync_{name}_bytes")));
            read > 0 && left > 0 && total == read + left
        }
    };
    cluster.await_info(away, is_syncing).unwrap();
    cluster.await_reply(leader, "CONFIG SET catch-up-bytes-per-second 0", "OK").unwrap();
    cluster.await_equal().unwrap();
    let text = info(&cluster, away);
    assert!(text.contains("master_sync_in_progress:0") && !text.contains("master_sync_perc"));
    let text = info(&cluster, leader);
    assert!(number(&text, "sync_full") > 0 && number(&text, "sync_partial_err") > 0, "{text}");
}

#[test]
fn messages_for_a_paused_node_count_as_memory_of_links() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.await_links(leader).unwrap();
    cluster.await_equal().unwrap();
    cluster.pause((leader + 1) % 3).unwrap();
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    // The value exceeds the buffers of a socket.
    client.send(&["SET", "k", &"v".repeat(16 << 20)]).unwrap();
    let began = std::time::Instant::now();
    while number(&info(&cluster, leader), "mem_cluster_links") < 1 << 20 {
        assert!(began.elapsed().as_secs() < 30, "the leader shows no queued bytes");
    }
}

#[test]
fn drained_follower_has_priority_zero() {
    let ports = [(); 3].map(|()| Port::reserve().unwrap());
    let mut cluster = Cluster::prepare(3, &[]).unwrap();
    for (place, port) in ports.iter().enumerate() {
        let flags =
            ["--election-timeout-ms", STEADY_MS, "--sentinel-port", &port.number.to_string()];
        cluster.more = flags.map(String::from).into();
        cluster.launch_node(place, Command::new(binary().unwrap())).unwrap();
    }
    cluster.await_ready().unwrap();
    let leader = cluster.leader().unwrap();
    let follower = (leader + 1) % 3;
    let mut sentinel = Client::connect(([127, 0, 0, 1], ports[leader].number).into()).unwrap();
    assert_eq!(number(&info(&cluster, follower), "slave_priority"), 100);
    cluster.await_reply(leader, &format!("NODES DRAIN {}", follower + 1), "OK").unwrap();
    cluster.await_reply(follower, "INFO replication", "slave_priority:0\r").unwrap();
    for part in ["slave-priority 0 ", "slave-priority 100 "] {
        sentinel.await_reply("SENTINEL REPLICAS mymaster", part).unwrap();
    }
}
