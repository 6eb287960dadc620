//! Tests that writers at the followers of a killed leader only pause.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use harness::client::encode;
use harness::cluster::run_when_led;
use harness::{Client, Cluster};

/// Sends pipelines of increments, reads and transactions, and checks every reply.
fn write(mut client: Client, name: usize, rounds: &AtomicU64, should_stop: &AtomicBool) {
    let [a, b] = ["a", "b"].map(|key| format!("{key}{name}"));
    run_when_led(&mut client, &format!("MSET {a} 0 {b} 0")).unwrap();
    let script = "return redis.call('incr', KEYS[1])";
    let commands: [&[&str]; 6] = [
        &["INCR", &a],
        &["GET", &a],
        &["MULTI"],
        &["INCR", &a],
        &["EXEC"],
        &["EVAL", script, "1", &b],
    ];
    let pipeline = Vec::from_iter(commands.into_iter().flat_map(encode));
    for round in (1_u64..).take_while(|_| !should_stop.load(Relaxed)) {
        client.send_raw(&pipeline).unwrap();
        let replies = Vec::from_iter(commands.map(|_| client.read().unwrap().flat())).join(" ");
        let odd = 2 * round - 1;
        assert_eq!(replies, format!("{odd} {odd} OK QUEUED {} {round}", odd + 1));
        rounds.store(round, Relaxed);
    }
}

#[test]
fn writers_at_followers_get_exact_replies_when_the_leader_is_killed() {
    let mut cluster = Cluster::start(3).unwrap();
    let leader = cluster.leader().unwrap();
    let followers = [1, 2].map(|offset| (leader + offset) % 3);
    let (rounds, should_stop) = ([0; 8].map(AtomicU64::new), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(rounds.iter().enumerate().map(|(name, rounds)| {
            let client = Client::connect(cluster.addresses()[followers[name % 2]]).unwrap();
            let should_stop = &should_stop;
            scope.spawn(move || write(client, name, rounds, should_stop))
        }));
        let await_rounds = || {
            let goals = rounds.each_ref().map(|it| it.load(Relaxed) + 10);
            let began = Instant::now();
            let is_behind = || rounds.iter().zip(goals).any(|(it, goal)| it.load(Relaxed) < goal);
            let may_go_on =
                || began.elapsed().as_secs() < 60 && threads.iter().all(|it| !it.is_finished());
            while is_behind() && may_go_on() {
                std::thread::sleep(Duration::from_millis(5));
            }
            !is_behind()
        };
        let have_advanced = await_rounds() && cluster.kill(leader).is_ok() && await_rounds();
        should_stop.store(true, Relaxed);
        assert!(have_advanced);
    });
    let count = |node: usize| -> u64 {
        let info = cluster.ask_at(node, "INFO stats").unwrap().flat();
        let fields = info.lines().filter_map(|line| line.trim().split_once("_writes:"));
        fields
            .filter(|it| it.0.starts_with("quoring_failover"))
            .map(|it| it.1.parse::<u64>().unwrap())
            .sum()
    };
    assert!(followers.into_iter().map(count).sum::<u64>() > 0, "writes were in flight");
}

/// A publisher at each follower sends commands and scripts, and is its own subscriber. Its large
/// read precedes a write, and the leader is killed with such a pipeline in flight.
#[test]
fn shared_connection_gets_each_reply_and_message_once_when_the_leader_is_killed() {
    const ROUNDS: u64 = 200;
    let mut cluster = Cluster::start(3).unwrap();
    let leader = cluster.leader().unwrap();
    let page = "p".repeat(100_000);
    let script = "redis.call('publish', ARGV[1], ARGV[2]); return redis.call('incr', KEYS[1])";
    let mut clients = [1, 2].map(|offset| {
        let mut client = Client::connect(cluster.addresses()[(leader + offset) % 3]).unwrap();
        for command in [&format!("SET page {page}"), "HELLO 3", &format!("SUBSCRIBE c{offset}")] {
            run_when_led(&mut client, command).unwrap();
        }
        (client, format!("c{offset}"), Vec::new(), Vec::new())
    });
    for round in 1..=ROUNDS {
        let texts = [2 * round - 1, 2 * round].map(|number| number.to_string());
        for (client, name, ..) in &mut clients {
            let commands: [&[&str]; 3] = [
                &["PUBLISH", name, &texts[0]],
                &["GET", "page"],
                &["EVAL", script, "1", name, name, &texts[1]],
            ];
            client.send_raw(&Vec::from_iter(commands.into_iter().flat_map(encode))).unwrap();
        }
        if round == ROUNDS / 2 {
            cluster.kill(leader).unwrap();
        }
        for (client, name, messages, replies) in &mut clients {
            for _ in 0..5 {
                let frame = client.read().unwrap().flat();
                match frame.strip_prefix(&format!("message {name} ")) {
                    Some(number) => messages.push(number.parse::<u64>().unwrap()),
                    None => replies.push(frame),
                }
            }
            assert!(replies[1..] == [page.clone(), round.to_string()], "round {round}");
            replies.clear();
        }
    }
    for (_, _, messages, _) in clients {
        assert_eq!(messages, Vec::from_iter(1..=2 * ROUNDS));
    }
}
