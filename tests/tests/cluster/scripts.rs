//! Tests scripts that followers forward or run, and scripts during leader changes.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use harness::{Client, Cluster, Value};

/// The accounts `k` and `x` are on different cores. Each names the other, and counts its transfers.
const TRANSFER: &str = "local left = redis.call('HINCRBY', KEYS[1], 'balance', -ARGV[1])
    redis.call('HINCRBY', KEYS[1], 'transfers', 1)
    local began = os.clock() while ARGV[1] % 16 == 0 and os.clock() < began + 0.003 do end
    return left + redis.call('HINCRBY', redis.call('HGET', KEYS[1], 'partner'), 'balance', ARGV[1])";

#[derive(Default)]
struct Tally {
    is_over: AtomicBool,
    acknowledged: AtomicU64,
    in_doubt: AtomicU64,
    longest_ms: AtomicU64,
}

/// Also counts its own acknowledged transfers in `progress`.
fn transfer(address: SocketAddr, account: &str, tally: &Tally, progress: &AtomicU64) {
    let Ok(mut client) = Client::connect(address) else { return };
    let mut began = Instant::now();
    for amount in (1..1_000_000).take_while(|_| !tally.is_over.load(Relaxed)) {
        // Each new source is a script that no core has seen.
        let source = format!("{TRANSFER} --{}", amount / 3);
        let sent = client.send(&["EVAL", &source, "1", account, &amount.to_string()]);
        let reply = sent.and_then(|()| client.read());
        tally.longest_ms.fetch_max(began.elapsed().as_millis() as u64, Relaxed);
        if let Ok(Value::Integer(sum)) = reply {
            assert_eq!(sum, 0);
            began = Instant::now();
            tally.acknowledged.fetch_add(1, Relaxed);
            progress.fetch_add(1, Relaxed);
            continue;
        }
        tally.in_doubt.fetch_add(1, Relaxed);
        if reply.is_err() {
            // A follower ends the connection of a write in doubt.
            let Ok(next) = Client::connect(address) else { return };
            client = next;
        }
    }
}

/// Whether each of these clients completes 30 more transfers.
fn await_transfers<'a>(clients: impl Iterator<Item = &'a AtomicU64>) -> bool {
    let goals = Vec::from_iter(clients.map(|progress| (progress, progress.load(Relaxed) + 30)));
    let is_done = || goals.iter().all(|(progress, goal)| progress.load(Relaxed) >= *goal);
    let began = Instant::now();
    while !is_done() && began.elapsed() < Duration::from_secs(60) {
        std::thread::sleep(Duration::from_millis(1));
    }
    is_done()
}

/// `QUORING_CLUSTER_ROUNDS` asks for more kills.
#[test]
fn transfers_keep_their_sum_through_kills_of_leaders() {
    let rounds = std::env::var("QUORING_CLUSTER_ROUNDS").ok().map(|text| text.parse().unwrap());
    let mut cluster = Cluster::start_with(3, &["--cores", "2", "--shards", "2"]).unwrap();
    let tally = &Tally::default();
    cluster.ask("HSET k partner x transfers 0").unwrap();
    cluster.ask("HSET x partner k transfers 0").unwrap();
    for _ in 0..rounds.unwrap_or(2) {
        let leader = cluster.leader().unwrap();
        tally.is_over.store(false, Relaxed);
        let progress: [[AtomicU64; 2]; 3] = Default::default();
        std::thread::scope(|scope| {
            for (address, clients) in cluster.addresses().into_iter().zip(&progress) {
                for (account, progress) in ["k", "x"].into_iter().zip(clients) {
                    scope.spawn(move || transfer(address, account, tally, progress));
                }
            }
            let have_begun = await_transfers(progress.iter().flatten());
            cluster.kill(leader).unwrap();
            let go_on = await_transfers((1..3).flat_map(|n| &progress[(leader + n) % 3]));
            tally.is_over.store(true, Relaxed);
            assert!(have_begun, "a client is stuck before the kill");
            assert!(go_on, "a client of a surviving node is stuck after the kill");
        });
        cluster.start_node(leader).unwrap();
        cluster.await_equal().unwrap();
    }
    let read = |key, field| {
        cluster.ask(&format!("HGET {key} {field}")).unwrap().flat().parse::<i64>().unwrap()
    };
    let [acknowledged, in_doubt, longest_ms] =
        [&tally.acknowledged, &tally.in_doubt, &tally.longest_ms]
            .map(|count| count.load(Relaxed) as i64);
    println!("{acknowledged} transfers, {in_doubt} in doubt, longest wait {longest_ms} ms");
    assert_eq!(read("k", "balance") + read("x", "balance"), 0);
    assert!(
        (acknowledged.max(1)..=acknowledged + in_doubt)
            .contains(&(read("k", "transfers") + read("x", "transfers")))
    );
}

#[test]
fn handover_undoes_an_endless_script_and_followers_run_reading_ones() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.ask("SET k 1").unwrap();
    cluster.await_equal().unwrap();
    let connect = |place: usize| cluster.servers[place % 3].as_ref().unwrap().client().unwrap();
    let mut looping = connect(leader + 1);
    looping.send(&["EVAL", "redis.call('INCR', 'k') while true do end", "0"]).unwrap();
    // A new cluster pins its keys about now. That change of members may undo the script first.
    let has_run = |info: &str| info.contains("long_scripts:1") || info.contains("undone_scripts:1");
    cluster.ask_until(leader, "INFO stats", has_run).unwrap();

    let mut reader = cluster.reader((leader + 2) % 3).unwrap();
    let sha = reader.run("SCRIPT LOAD return(redis.call('GET','k'))").unwrap().flat();
    assert_eq!(reader.run(&format!("EVALSHA_RO {sha} 0")).unwrap().flat(), "1");

    cluster.hand_over(leader, "FAILOVER").unwrap();
    // The script starts again at the next leader.
    connect(leader + 1).await_reply("SCRIPT KILL", "OK").unwrap();
    assert!(looping.read().unwrap().flat().contains("killed"));
    assert_eq!(cluster.ask("GET k").unwrap().flat(), "1");
    cluster.await_equal().unwrap();
}

#[test]
fn endless_scripts_yield_to_a_drain_and_to_a_kill_at_their_follower() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let drain = format!("NODES DRAIN {}", leader + 1);
    for (place, is_drained) in [((leader + 1) % 3, false), (leader, true)] {
        let mut operator = cluster.servers[place].as_ref().unwrap().client().unwrap();
        operator.run("CONFIG SET busy-reply-threshold 20").unwrap();
        let mut looping = cluster.reader(place).unwrap();
        looping.send(&["EVAL_RO", "redis.call('GET', 'k') while true do end", "1", "k"]).unwrap();
        operator.await_reply("INFO stats", "busy_shards:1").unwrap();
        if is_drained {
            operator.await_reply(&drain, "OK").unwrap();
            operator.await_reply("INFO replication", "role:slave").unwrap();
        }
        operator.await_reply("SCRIPT KILL", "OK").unwrap();
        assert!(looping.read().unwrap().flat().contains("killed"));
        assert!(operator.run("SLOWLOG GET").unwrap().flat().contains("EVAL_RO"));
    }
}

/// Other cores hear nothing of a script that holds no shard.
#[test]
fn kill_at_a_follower_reports_a_script_without_keys_on_any_core() {
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    // At least one follower has two cores, and accepts clients on them in turn.
    for place in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.await_close(place).unwrap();
        let mut operator = cluster.servers[place].as_ref().unwrap().client().unwrap();
        let readers = [(); 4].map(|()| cluster.reader(place).unwrap());
        for mut looping in readers {
            looping.send(&["EVAL_RO", "while true do end", "0"]).unwrap();
            operator.await_reply("SCRIPT KILL", "OK").unwrap();
            assert!(looping.read().unwrap().flat().contains("killed"));
        }
        assert!(operator.run("SCRIPT KILL").unwrap().flat().starts_with("NOTBUSY"));
    }
}

#[test]
fn a_long_exec_without_a_script_outlasts_failover_and_nobody_is_told_busy() {
    const COUNT: usize = 100_000;
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    let connect = || cluster.servers[leader].as_ref().unwrap().client().unwrap();
    let (mut client, mut operator) = (connect(), connect());
    operator.run("CONFIG SET busy-reply-threshold 1").unwrap();
    client.send_raw(format!("MULTI\n{}", "INCR c\n".repeat(COUNT)).as_bytes()).unwrap();
    (0..=COUNT).for_each(|_| drop(client.read().unwrap()));
    client.send(&["EXEC"]).unwrap();
    operator.await_reply("INFO commandstats", "cmdstat_incr").unwrap();
    assert_eq!(operator.run("FAILOVER").unwrap(), Value::ok());
    let count = operator.run("GET c").unwrap();
    assert!(matches!(client.read().unwrap(), Value::Array(replies) if replies.len() == COUNT));
    assert_eq!(count, Value::bulk(&COUNT.to_string()));
}
