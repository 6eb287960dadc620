//! Tests the routes between cores (ADR 69): 16 cores must answer and count as one does.

use std::sync::atomic::{AtomicBool, Ordering};

use engine::rng::Rng;
use harness::client::encode;
use harness::{Client, Server};
use tempfile::TempDir;

use crate::blocking::run_all;

fn start(cores: &str) -> (Server, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["--cores", cores, "--shards", cores, "--log-segment-bytes", "1mb"];
    (Server::start(directory.path(), &arguments).unwrap(), directory)
}

fn counter(client: &mut Client, name: &str) -> u64 {
    let info = run_all(client, "INFO everything");
    let value = info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("0");
    value.split(',').next().unwrap().parse().unwrap()
}

/// Sends commands in one write, and returns their replies.
fn pipeline(client: &mut Client, commands: &str) -> Vec<String> {
    let encoded = commands.split("; ").map(|it| encode(&it.split(' ').collect::<Vec<_>>()));
    client.send_raw(&encoded.collect::<Vec<_>>().concat()).unwrap();
    commands.split("; ").map(|_| format!("{:?}", client.read().unwrap())).collect()
}

/// Each `@` becomes a random key.
const OPERATIONS: [&str; 20] = [
    "MGET @ @ @ @",
    "MSET @ 1 @ 2 @ text",
    "MSET @ 1 @",
    "DEL @ @ @",
    "UNLINK @ @",
    "EXISTS @ @ @",
    "TOUCH @ @",
    "GET @",
    "INCR @",
    "RPUSH @ a",
    "RENAME @ @",
    "SELECT 1; MSET @ 5 @ 6; MGET @ @; SELECT 0",
    "MULTI; EXEC",
    "MULTI; INCR @; EXEC",
    "MULTI; HSET @ f v; EXPIRE @ 9000; MGET @ @; LPOP @; EXEC",
    "MULTI; HGETALL @; LRANGE @ 0 -1; EXISTS @ @; EXEC",
    "MULTI; SET @ 1; GET; SET @ 2; EXEC",
    "MULTI; SET @ 1; SET @ 2; DISCARD",
    "WATCH @; MSET @ 3 @ 4; MULTI; INCR @; INCR @; EXEC",
    "EVAL return(redis.call('append',KEYS[1],'1')) 1 @",
];

#[test]
fn random_pipelines_get_the_replies_and_counters_of_one_core() {
    let servers = ["1", "16"].map(start);
    let [mut one, mut many] = [0, 1].map(|nth| servers[nth].0.client().unwrap());
    let mut rng = Rng::new(42);
    for number in 0..400 {
        if number == 200 {
            for it in [&mut one, &mut many] {
                drop(it.run("HELLO 3").unwrap());
            }
        }
        let operations = (0..=rng.below(8)).map(|_| OPERATIONS[rng.below(20) as usize]);
        let mut commands = operations.collect::<Vec<_>>().join("; ");
        while commands.contains('@') {
            commands = commands.replacen('@', &format!("k{}", rng.below(12)), 1);
        }
        assert_eq!(pipeline(&mut one, &commands), pipeline(&mut many, &commands), "{commands}");
    }
    let calls =
        ["mget", "mset", "del", "multi", "exec", "eval"].map(|it| format!("cmdstat_{it}:calls="));
    for name in calls.iter().map(String::as_str).chain(["keyspace_hits:", "keyspace_misses:"]) {
        assert_eq!(counter(&mut one, name), counter(&mut many, name), "{name}");
    }
    assert!(counter(&mut many, "scattered_operations:") > 100);
    assert!(counter(&mut many, "delegated_operations:") > 10);
}

#[test]
fn a_pipeline_shares_a_scatter_or_a_trip() {
    let (server, _directory) = start("4");
    let client = &mut server.client().unwrap();
    for commands in ["MSET k 1 x 2", "MGET k x", "MULTI; INCR k; INCR x; EXEC", "COPY k x"] {
        run_all(client, "CONFIG RESETSTAT");
        pipeline(client, &[commands; 200].join("; "));
        assert!(counter(client, "gathered_operations:") < 50, "{commands}");
    }
}

#[test]
fn reads_too_large_to_scatter_are_answered_in_order() {
    let (server, _directory) = start("4");
    let client = &mut server.client().unwrap();
    run_all(client, "SETRANGE k 2000000 z; SET x 1");
    // PING keeps the write out of the read's batch. Owners cannot refuse a batch that writes.
    let [read, ping, write] = [&["MGET", "k", "x"][..], &["PING"], &["INCR", "x"]].map(encode);
    client.send_raw(&[&read[..], &ping, &write].concat()).unwrap();
    assert!(client.read().unwrap().flat().ends_with("z 1"));
    assert_eq!([(); 2].map(|()| client.read().unwrap().flat()), ["PONG", "2"]);
    assert_eq!(counter(client, "scattered_operations:"), 0);
    client.send_raw(&[read, write].concat()).unwrap();
    assert!(client.read().unwrap().flat().ends_with("z 2"));
    assert_eq!(client.read().unwrap().flat(), "3");
}

#[test]
fn a_script_that_stops_straying_runs_at_its_owner_again() {
    let (server, _directory) = start("4");
    let client = &mut server.client().unwrap();
    let mut run = |key: &dyn Fn(u32) -> u32| {
        run_all(client, "CONFIG RESETSTAT");
        for n in 0..40 {
            run_all(client, &format!("EVAL return(redis.call('incr',ARGV[1])) 1 k{n} k{}", key(n)));
        }
        counter(client, "delegated_operations:")
    };
    assert!(run(&|n| n + 1) < 5);
    assert!(run(&|n| n) > 10);
}

#[test]
fn commands_that_wait_or_start_again_count_once() {
    let (server, _directory) = start("4");
    let (client, blocked) = (&mut server.client().unwrap(), &mut server.client().unwrap());
    run_all(client, "CONFIG SET large-command-elements 8; SADD s 1 2 3 4 5 6 7 8 9 10");
    run_all(client, "CONFIG RESETSTAT");
    blocked.send(&["BLMOVE", "k", "x", "LEFT", "LEFT", "0"]).unwrap();
    client.await_reply("INFO clients", "blocked_clients:1").unwrap();
    assert_eq!(counter(client, "cmdstat_blmove:calls="), 0);
    pipeline(
        client,
        "RPUSH k a; PUBLISH c m; SET y 1; WAIT 0 0; SMEMBERS s; MULTI; SORT s; EXEC; \
         EVAL for(syntax 0; EVAL redis.call('incr','k1')redis.call('incr','k2') 0",
    );
    assert_eq!(blocked.read().unwrap().flat(), "a");
    for name in ["blmove", "rpush", "publish", "wait", "smembers", "sort", "exec"] {
        assert_eq!(counter(client, &format!("cmdstat_{name}:calls=")), 1, "{name}");
    }
    assert_eq!(counter(client, "cmdstat_eval:calls="), 2);
    assert_eq!(counter(client, "cmdstat_config|resetstat:calls="), 1);
}

#[test]
fn a_delegated_script_leaves_its_owner_only_if_it_needs_its_connection() {
    let (server, _directory) = start("4");
    let (operator, client) = (&mut server.client().unwrap(), &mut server.client().unwrap());
    run_all(operator, "ACL SETUSER app on nopass ~* &* +@all -append");
    run_all(client, "AUTH app any; CLIENT SETNAME worker");
    let mut run = |call: &str, expected: &str| {
        run_all(operator, "FLUSHALL; CONFIG RESETSTAT");
        for n in 0..20 {
            let script = format!("redis.call('incr',KEYS[1])return(redis.call({call}))");
            let reply = run_all(client, &format!("EVAL {script} 1 k{n}"));
            assert!(reply.contains(expected), "{call}: {reply}");
            assert_eq!(run_all(client, &format!("GET k{n}")), "1");
        }
        assert_eq!(counter(operator, "cmdstat_eval:calls="), 20);
        counter(operator, "delegated_operations:")
    };
    for (call, expected) in [("'time'", " "), ("'publish','c','m'", "0"), ("'select',1", "OK")] {
        assert!(run(call, expected) > 5, "{call}");
    }
    assert_eq!(run("'echo','text'", "text"), 0);
    assert_eq!(run("'append',KEYS[1],'0'", "ACL failure in script"), 0);
    let log = run_all(operator, "ACL LOG");
    assert!(log.starts_with("count 20 ") && log.contains(" name=worker "), "{log}");
}

#[test]
fn all_routes_at_once_keep_pairs_equal_and_let_a_checkpoint_finish() {
    const WRITES: [&str; 3] = [
        "MULTI; INCR k; INCR x; EXEC",
        "MSET k 0 x 0",
        "EVAL redis.call('incr','k')return(redis.call('incr','x')) 1 k",
    ];
    let (server, _directory) = start("16");
    let is_done = AtomicBool::new(false);
    let work = |nth: usize| {
        let client = &mut server.client().unwrap();
        for _ in (0..100_000).take_while(|round| *round < 20 || !is_done.load(Ordering::Relaxed)) {
            pipeline(client, WRITES[nth % WRITES.len()]);
            let pair = run_all(client, "MGET k x");
            assert!(pair.split_once(' ').is_some_and(|(k, x)| k == x), "{pair}");
        }
    };
    std::thread::scope(|scope| {
        (0..40).for_each(|nth| drop(scope.spawn(move || work(nth))));
        let saved = server.client().and_then(|mut client| client.run("SAVE"));
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(saved.unwrap().flat(), "OK");
    });
}
