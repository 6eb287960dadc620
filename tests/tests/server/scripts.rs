//! Tests cross-core scripts, long scripts and the sandbox. `k` and `x` are in different shards.

use harness::cases::{converse, everywhere, with_cores};
use harness::client::encode;
use harness::{Client, Server};

use crate::blocking::{blocked, run_all};

/// Outlasts a time slice on any machine.
const SLOW: &str = "local began = os.clock() while os.clock() < began + 0.005 do end";
const ENDLESS: &str =
    "redis.call('INCR', 'k') redis.call('PUBLISH', 'news', 'half') while true do end";

fn eval(client: &mut Client, source: &str, rest: &str) -> String {
    client.send(&[&["EVAL", source], &rest.split(' ').collect::<Vec<_>>()[..]].concat()).unwrap();
    client.read().unwrap().flat()
}

fn start_endless(server: &Server, other: &mut Client) -> Client {
    run_all(other, "SET k 1; CONFIG SET busy-reply-threshold 20");
    let mut looping = server.client().unwrap();
    looping.send(&["EVAL", ENDLESS, "1", "k"]).unwrap();
    other.await_reply("GET k", "BUSY").unwrap();
    looping
}

#[test]
fn script_that_starts_again_takes_effect_once() {
    with_cores(&["--shards", "2"], |server| {
        let mut count = 0;
        for (before, between) in [("", ""), (SLOW, ""), ("", SLOW), (SLOW, SLOW)] {
            for (keys, nth) in
                ["0", "1 k", "1 x", "2 k x"].into_iter().flat_map(|keys| [(keys, 0), (keys, 1)])
            {
                let client = &mut server.client().unwrap();
                let source = format!(
                    "{before} redis.call('INCR', 'k') {between} return redis.call('RPUSH', 'x', '{keys}{nth}')"
                );
                assert_eq!(eval(client, &source, keys), (count + 1).to_string());
                count += 2;
                run_all(client, "SCRIPT FLUSH; WATCH k; MULTI; ECHO a; GET k");
                eval(client, &source, keys);
                assert_eq!(
                    run_all(client, "GET k; EXEC"),
                    format!("a {} {count} {count}", count - 1)
                );
            }
        }
    });
}

#[test]
fn pipeline_of_scripts_keeps_its_order_and_shares_trips() {
    with_cores(&[], |server| {
        let mut client = server.client().unwrap();
        let script =
            encode(&["EVAL", "redis.call('INCR', 'k') return redis.call('INCR', 'x')", "1", "k"]);
        client.send_raw(&[script, encode(&["INCR", "x"])].concat().repeat(500)).unwrap();
        (1..=1000).for_each(|count| assert_eq!(client.read().unwrap().flat(), count.to_string()));
        let info = run_all(&mut client, "INFO stats");
        let trips =
            info.lines().find_map(|line| line.strip_prefix("gathered_operations:")).unwrap();
        assert!(trips.parse::<usize>().unwrap() < 400, "{trips}");
    });
}

#[test]
fn endless_script_blocks_only_its_shard_and_is_undone() {
    with_cores(&["--shards", "2"], |server| {
        let [mut other, mut third, mut subscriber] = [(); 3].map(|()| server.client().unwrap());
        run_all(&mut subscriber, "SUBSCRIBE news");
        let mut looping = start_endless(server, &mut other);
        for client in [&mut other, &mut third] {
            for command in
                ["SET k 5", "MGET x k", "DBSIZE", "MULTI; GET k; EXEC", "EVAL return 1 k"]
            {
                assert!(run_all(client, command).contains("BUSY"), "{command}");
            }
            assert_eq!(run_all(client, "MULTI; SET x 1; EXEC"), "OK");
            assert_eq!(eval(client, &format!("{SLOW} return redis.call('GET', 'x')"), "1 x"), "1");
        }
        assert_eq!(run_all(&mut other, "SCRIPT KILL"), "OK");
        assert!(looping.read().unwrap().flat().contains("killed by user"));
        assert_eq!(run_all(&mut other, "PUBLISH news next; MGET k x"), "1 1");
        assert_eq!(subscriber.read().unwrap().flat(), "message news next");
        assert!(run_all(&mut other, "SCRIPT KILL").starts_with("NOTBUSY"));
    });
}

#[test]
fn stop_and_kill_9_leave_nothing_of_a_running_script() {
    let directory = tempfile::tempdir().unwrap();
    let start = || Server::start(directory.path(), &["--cores", "2"]).unwrap();
    let mut server = start();
    for is_killed in [true, false] {
        let mut looping = start_endless(&server, &mut server.client().unwrap());
        if is_killed {
            server.kill().unwrap();
        } else {
            server.stop().unwrap();
            assert!(looping.read().unwrap().flat().starts_with("TRYAGAIN"));
        }
        server = start();
        assert_eq!(run_all(&mut server.client().unwrap(), "GET k"), "1");
    }
}

#[test]
fn blocked_clients_are_served_at_the_end_of_a_script() {
    with_cores(&[], |server| {
        for pause in ["", SLOW] {
            let waiting = blocked(server, &["BLPOP k 0", "BLPOP x 0"]);
            let source = format!(
                "for _, key in ipairs(ARGV) do redis.call('RPUSH', key, 1, 2) {pause} redis.call('LPOP', key) end"
            );
            eval(&mut server.client().unwrap(), &source, "0 k x");
            let served: Vec<_> =
                waiting.into_iter().map(|mut client| client.read().unwrap().flat()).collect();
            assert_eq!(served, ["k 2", "x 2"]);
        }
    });
}

#[test]
fn cache_keeps_loaded_and_used_scripts_on_all_cores() {
    with_cores(&[], |server| {
        let [mut one, mut other] = [(); 2].map(|()| server.client().unwrap());
        let loaded = run_all(&mut one, "SCRIPT LOAD return'loaded'");
        let used = eval(&mut one, "return redis.sha1hex(ARGV[1])", "0 return'used'");
        eval(&mut one, "return'used'", "0");
        for count in 0..600 {
            eval(&mut one, &format!("return {count}"), "0");
            assert_eq!(run_all(&mut other, &format!("EVALSHA {used} 0")), "used");
        }
        assert_eq!(run_all(&mut other, &format!("EVALSHA {loaded} 0")), "loaded");
        assert!(run_all(&mut one, "INFO memory").contains("number_of_cached_scripts:501\r"));
    });
}

#[test]
fn sandbox_holds_against_the_known_faults_of_lua() {
    with_cores(&[], |server| {
        let client = &mut server.client().unwrap();
        for (source, said) in [
            // CVE-2025-49844: a collection while a chunk is read.
            (
                "local n = 0 return load(function() n = n + 1 collectgarbage() return ({'return ', '7'})[n] end, ('n'):rep(99))()",
                "7",
            ),
            // CVE-2025-46817: the bounds of unpack overflow.
            ("return {unpack({1}, 0, 2147483647)}", "too many results"),
            ("return {unpack({1}, -2147483648, 2147483647)}", "too many results"),
            // CVE-2025-46818: a script changes what other scripts run.
            ("getmetatable('').__index = {}", "readonly table"),
            ("rawset(string, 'len', error)", "readonly table"),
            ("setfenv(0, {})", "nonexistent global variable 'setfenv'"),
            ("newproxy(true)", "nonexistent global variable 'newproxy'"),
            // CVE-2025-46819: a very long bracket.
            (
                "local s = ('='):rep(2^16) return loadstring('return [' .. s .. '[ok]' .. s .. ']')()",
                "ok",
            ),
            ("return select(2, loadstring('return [' .. ('='):rep(2^21)))", "at most"),
            ("return select(2, loadstring('return ' .. ('({'):rep(5000)))", "recursion"),
            ("local function f() return 1 + f() end f()", "stack overflow"),
            ("local function f() ('x'):gsub('.', f) end f()", "stack overflow"),
            ("return cmsgpack.unpack(('\\145'):rep(1e5))", "stack overflow"),
            (
                "redis.call('SET', 'k', 1) local t = {} for i = 1, 60 do t = {t, t} end return t",
                "script-stall-limit",
            ),
        ] {
            let reply = eval(client, source, "0");
            assert!(reply.contains(said), "{source}: {reply}");
        }
        assert_eq!(run_all(client, "DBSIZE"), "0");
    });
}

#[test]
fn script_pauses_inside_native_code() {
    with_cores(
        &["--shards", "2", "--script-stall-limit", "1", "--large-command-elements", "100"],
        |server| {
            let [mut client, mut other] = [(); 2].map(|()| server.client().unwrap());
            let finite = "local t = {} for i = 1, 20000 do t[i] = i * 7919 % 20000 end
            table.sort(t, function(a, b) return a < b end)
            table.foreach(cjson.decode(cjson.encode(t)),
              function(_, n) redis.call('RPUSH', 'x', n) end)
            return coroutine.wrap(redis.call)('SORT', 'x')[20000]";
            assert_eq!(eval(&mut client, finite, "0"), "19999");
            converse(&mut other, "LLEN x => 20000; CONFIG SET busy-reply-threshold 20");
            let endless =
                "redis.call('SET', 'k', 1) string.find(('a'):rep(99), ('a*'):rep(99) .. 'b')";
            client.send(&["EVAL", endless, "0"]).unwrap();
            other.await_reply("GET k", "BUSY").unwrap();
            converse(&mut other, "SCRIPT KILL => OK");
            assert!(client.read().unwrap().flat().contains("killed by user"));
            converse(&mut client, "EXISTS k => 0");
        },
    );
}

#[test]
fn info_in_a_script_covers_all_cores_and_its_own_writes() {
    everywhere(|address| {
        let client = &mut Client::connect(address).unwrap();
        converse(client, "MSET a 1 b 1 c 1 d 1 e 1 f 1");
        let keys =
            "redis.call('MSET', 'k', 1, 'x', 1) return redis.call('INFO'):match('db0:keys=(%d+)')";
        assert_eq!(eval(client, keys, "0"), "8");
        let hits =
            "return coroutine.wrap(redis.call)('INFO', 'stats'):match('keyspace_hits:(%d+)')";
        let before: u64 = eval(client, hits, "0").parse().unwrap();
        converse(client, "GET k; GET x");
        assert_eq!(eval(client, hits, "1 k"), (before + 2).to_string());
    });
}

#[test]
fn reported_version_reaches_loaded_scripts_and_functions_count_their_memory() {
    with_cores(&[], |server| {
        let client = &mut server.client().unwrap();
        let source = "return {redis.REDIS_VERSION, server.REDIS_VERSION_NUM}";
        assert_eq!(eval(client, source, "0"), format!("7.4.0 {}", 0x07_04_00));
        converse(client, "CONFIG SET reported-version 8.8.1 => OK");
        assert!(run_all(client, "CONFIG SET reported-version 9").contains("such as"));
        assert_eq!(eval(client, source, "0"), format!("8.8.1 {}", 0x08_08_01));
        assert!(run_all(client, "HELLO").contains("version 8.8.1"));
        let library = "#!lua name=l\nlocal kept = (function(...) return arg end)()
            redis.register_function('f', function() kept[1] = ('x'):rep(1e6) return kept.n end)";
        client.send(&["FUNCTION", "LOAD", library]).unwrap();
        client.read().unwrap();
        converse(client, "FCALL f 0 => 0");
        let info = run_all(client, "INFO");
        let bytes = info.lines().find_map(|line| line.strip_prefix("used_memory_vm_functions:"));
        assert!(
            bytes.unwrap().parse::<u64>().unwrap() > 1_000_000
                && info.contains("redis_version:8.8.1")
        );
    });
}

#[test]
fn operation_that_would_exhaust_the_address_space_is_undone() {
    for durability in ["sync", "none"] {
        let directory = tempfile::tempdir().unwrap();
        let mut shell = std::process::Command::new("sh");
        shell
            .args(["-c", "ulimit -v 1000000; exec \"$0\" \"$@\""])
            .arg(harness::server::binary().unwrap());
        let server = Server::start_by(
            shell,
            directory.path(),
            &["--cores", "2", "--durability", durability],
        )
        .unwrap();
        let client = &mut server.client().unwrap();
        converse(client, "SETRANGE mb 1000000 x");
        for body in [
            "redis.pcall('RPUSH', 'l', v)",
            "redis.call('SETRANGE', 'mb', 0, v)",
            "redis.pcall('SETBIT', i, 4e9, 1)",
            "t[i] = v",
            "t[i] = v .. i",
        ] {
            let source = format!(
                "local v, t = redis.call('GET', 'mb'), {{}} redis.call('SET', 'k', 1) for i = 1, 5000 do {body} end return t"
            );
            assert!(eval(client, &source, "0").starts_with("OOM"), "{body}");
        }
        for command in ["SETRANGE k# 3000000 x", "COPY mb k#; APPEND k# x"] {
            run_all(client, "MULTI; PING");
            (0..1000)
                .for_each(|nth| drop(run_all(client, &command.replace('#', &nth.to_string()))));
            assert!(run_all(client, "EXEC").contains("OOM"), "{command}");
        }
        let library = format!(
            "#!lua name=a\nredis.register_function('f', function() end) --{}",
            "x".repeat(900_000)
        );
        client.send_raw(&harness::client::encode(&["FUNCTION", "LOAD", &library])).unwrap();
        client.read().unwrap();
        run_all(client, "MULTI");
        (0..1000).for_each(|_| drop(run_all(client, "FUNCTION LIST WITHCODE")));
        assert!(run_all(client, "EXEC").contains("OOM"));
        converse(client, "DBSIZE => 1");
        server.stop().unwrap();
    }
}

#[test]
fn script_may_exceed_maxmemory_moderately() {
    with_cores(&["--maxmemory", "10mb"], |server| {
        let client = &mut server.client().unwrap();
        let source =
            "local v = ('x'):rep(1e6) for i = 1, ARGV[1] do redis.call('RPUSH', 'l', v) end";
        assert!(eval(client, source, "0 400").starts_with("OOM not enough memory"));
        client.await_reply("SET k 1", "OK").unwrap();
        eval(client, source, "0 20");
        converse(client, "LLEN l => 20");
    });
}
