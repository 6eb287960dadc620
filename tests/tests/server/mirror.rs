//! Tests `quoring-ctl mirror`. `QUORING_TEST_REDIS` overrides `redis-server`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use harness::Client;
use harness::cases::converse;
use rustix::process::Signal;
use tests::differential::generate::families;
use tests::differential::resp::{Connection, Node};
use tests::differential::servers::Redis;

use crate::changes::{Source, Tool, seed};

const MARKER: &str = "quoring-ctl:mirror";
const LIBRARY: &str =
    "FUNCTION LOAD #!lua\tname=a\nredis.register_function('f',function()return(7)end)";

fn start_redis() -> (Redis, Client) {
    let program = std::env::var("QUORING_TEST_REDIS").unwrap_or("redis-server".into());
    let redis = Redis::start(&program).unwrap();
    let client = Client::connect(redis.address()).unwrap();
    (redis, client)
}

fn mirror(source: &Source, target: SocketAddr, flags: &str) -> Tool {
    source.spawn(&format!("mirror @archive --at {target} {flags}"))
}

/// All keys, read with ordinary commands, and so independently of the mirror's comparison.
fn contents(address: SocketAddr, has_field_ttls: bool) -> BTreeMap<String, Vec<String>> {
    let (mut connection, mut all) = (Connection::open(address).unwrap(), BTreeMap::new());
    let mut ask = |template: &str, mut arguments: &[&[u8]]| {
        let words = template.split(' ').map(|word| match word {
            "?" => arguments.split_off_first().unwrap().to_vec(),
            _ => word.into(),
        });
        connection.call(&words.collect()).unwrap()
    };
    let show = |nodes: &[Node]| nodes.iter().map(|it| it.show() + " ").collect::<String>();
    for db in 0..16 {
        ask(&format!("SELECT {db}"), &[]);
        for key in ask("KEYS *", &[]).leaves().iter().filter(|key| *key != MARKER.as_bytes()) {
            let kind = ask("TYPE ?", &[key]);
            let mut facts = vec![kind.show(), ask("PEXPIRETIME ?", &[key]).show()];
            match kind.text().unwrap() {
                b"list" => facts.push(ask("LRANGE ? 0 -1", &[key]).show()),
                b"array" => facts.extend(
                    ["ARSCAN ? 0 18446744073709551614", "ARNEXT ?"]
                        .map(|it| ask(it, &[key]).show()),
                ),
                b"vectorset" => {
                    let names = ask("VRANGE ? - +", &[key]).leaves();
                    facts.extend(names.iter().map(|name| {
                        let attributes = ask("VGETATTR ? ?", &[key, name]).leaves().concat();
                        format!("{}: {}", name.escape_ascii(), attributes.escape_ascii())
                    }));
                }
                b"set" => facts.extend(ask("SMEMBERS ?", &[key]).items().iter().map(Node::show)),
                b"zset" => {
                    let words = ask("ZRANGE ? 0 -1 WITHSCORES", &[key]).leaves();
                    for pair in words.as_chunks::<2>().0 {
                        let score: f64 = str::from_utf8(&pair[1]).unwrap().parse().unwrap();
                        facts.push(format!("{} {:e}", pair[0].escape_ascii(), score + 0.0));
                    }
                }
                b"hash" => {
                    for pair in ask("HGETALL ?", &[key]).items().chunks(2) {
                        let ttl =
                            || ask("HPEXPIRETIME ? FIELDS 1 ?", &[key, pair[0].text().unwrap()]);
                        facts.push(show(pair) + &show(has_field_ttls.then(ttl).as_slice()));
                    }
                }
                b"stream" => {
                    facts.push(ask("XRANGE ? - +", &[key]).show());
                    facts.extend(ask("XINFO STREAM ?", &[key]).items().get(6..12).map(show));
                    for group in ask("XINFO GROUPS ?", &[key]).items().iter().map(Node::items) {
                        let name = group[1].show();
                        facts.push(name.clone() + &show(&group[4..10]));
                        let pending =
                            ask("XPENDING ? ? - + 99999", &[key, group[1].text().unwrap()]);
                        let entries = pending.items().iter().map(Node::items);
                        facts.extend(
                            entries.map(|it| name.clone() + &show(&it[..2]) + &it[3].show()),
                        );
                    }
                }
                _ => facts.push(ask("GET ?", &[key]).show()),
            }
            facts.sort();
            all.insert(format!("db{db} {}", key.escape_ascii()), facts);
        }
    }
    all
}

#[track_caller]
fn await_equal(source: &mut Source, redis: &Redis) {
    source.mark();
    let (began, has_field_ttls) = (Instant::now(), redis.version() >= (7, 4));
    loop {
        let [a, b] =
            [source.server.address(), redis.address()].map(|it| contents(it, has_field_ttls));
        let Some(key) = a.keys().chain(b.keys()).find(|it| a.get(*it) != b.get(*it)) else {
            return;
        };
        assert!(began.elapsed().as_secs() < 30, "{key}:\n{:?}\n{:?}", a.get(key), b.get(key));
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn target_ends_equal_after_random_writes_and_kills() {
    let mut source = Source::start();
    let (redis, mut target) = start_redis();
    let seed = seed();
    let start = |source: &Source| mirror(source, redis.address(), "--skip-unsupported");
    let mut tool = start(&source);
    for (round, part) in (seed * 100..).zip(["", "streams", "lists", "hash", "sets", ""]) {
        let only = families().into_iter().filter(|it| it.contains(part)).map(String::from);
        let only: Vec<_> = only
            .filter(|it| redis.version() >= (8, 8) || !["arrays", "vectors"].contains(&it.as_str()))
            .collect();
        for (kill, after) in [(20, "loading"), (40, "copying")] {
            source.write_randomly(round + kill, 200, &only);
            drop(tool);
            tool = start(&source);
            tool.await_line(after);
        }
        tool.await_line("following");
        source.write_randomly(round, 1500, &only);
        await_equal(&mut source, &redis);
        // A resync would hide a wrong command.
        assert!(!tool.said().contains("reconnecting"));
    }
    source.run(&format!("SET last 1; {LIBRARY}; ARCHIVE MARK mirror-cut-over"));
    tool.ends(0, "; 0 needed repair");
    converse(&mut target, &format!("FCALL f 0 => 7; GET last => 1; EXISTS {MARKER} => 0"));
    start(&source).ends(2, "may be in use");
}

#[test]
#[ignore = "needs redis-server"]
fn large_values_arrive_in_parts_and_their_edits_stay_small() {
    let (mut source, (redis, mut target)) = (Source::start(), start_redis());
    converse(&mut target, "CONFIG SET proto-max-bulk-len 1mb client-query-buffer-limit 2mb => OK");
    for add in ["'RPUSH','l'", "'SADD','s'", "'ZADD','z',n", "'HSET','h',n", "'XADD','x',n,'f'"] {
        source.run(&format!("EVAL for\tn=1,600\tdo\tredis.call({add},n..('.'):rep(2000))end 0"));
    }
    source.run(
        "SETRANGE t 900000 a; XDEL x 9; XGROUP CREATE x g 0; XGROUP CREATE empty g $ MKSTREAM; \
         XREADGROUP GROUP g c COUNT 3 STREAMS x >; XDEL x 2; RPUSH l a b a; EXPIRE l 1000",
    );
    let tool = mirror(&source, redis.address(), "");
    await_equal(&mut source, &redis);
    converse(&mut target, "CONFIG RESETSTAT");
    source.run(
        "LINSERT l BEFORE b a; LREM l -2 a; LPOP l; SPOP s; ZINCRBY z inf m; HSET h f v; \
         APPEND t b; SETBIT t 9 1; XADD x MAXLEN 597 * f v; XDEL x 20; XACK x g 1; \
         XREADGROUP GROUP g d COUNT 2 STREAMS x >; RENAME h {h}2; PERSIST l",
    );
    await_equal(&mut source, &redis);
    let used = target.run("INFO commandstats").unwrap().flat();
    assert!(!used.contains("_del:") && !used.contains("_restore:"), "{used}");
    source.run(&format!("HSET big f {}", "x".repeat(1_100_000)));
    tool.ends(2, "Raise proto-max-bulk-len");
}

#[test]
#[ignore = "needs redis-server"]
fn keys_that_expired_at_the_target_return_with_their_renewal() {
    let (mut source, (redis, mut target)) = (Source::start(), start_redis());
    let tool = mirror(&source, redis.address(), "--skip-unsupported");
    tool.await_line("following");
    source.run(
        "HSETEX h PX 2500 FIELDS 1 f v; EXPIRE h 1000; RPUSH l a; PEXPIRE l 2500; SET s a PX 2500",
    );
    await_equal(&mut source, &redis);
    tool.signal(Signal::STOP);
    source.run("APPEND s b; PERSIST s; EXPIRE l 1000; RPUSH l b; HPERSIST h FIELDS 1 f");
    target.await_reply("EXISTS s l", "0").unwrap();
    tool.signal(Signal::CONT);
    await_equal(&mut source, &redis);
}

#[test]
#[ignore = "needs redis-server"]
fn mirror_recovers_from_disturbances_a_rival_a_gap_and_a_seal() {
    let (mut source, (redis, mut target)) = (Source::start(), start_redis());
    let first = mirror(&source, redis.address(), "");
    for disturbance in ["PING", "FLUSHALL", "CLIENT KILL TYPE normal", "MSET l 1 extra 1"] {
        converse(&mut target, disturbance);
        source.run("RPUSH l a; INCR n");
        await_equal(&mut source, &redis);
    }
    let second = mirror(&source, redis.address(), "");
    source.run("RPUSH l b");
    first.ends(2, "a newer mirror");
    second.await_line("following");
    second.signal(Signal::STOP);
    source.mark();
    source.run("RPUSH l c; DEL n");
    source.expire_history();
    second.signal(Signal::CONT);
    second.await_line("Copying again");
    source.run("SET kept 1");
    source.mark();
    let last = source.changes("").pop().unwrap();
    source.run("SET surplus 1");
    await_equal(&mut source, &redis);
    source.seal(&last);
    second.ends(1, "is sealed");
    converse(&mut target, "MGET kept surplus => 1 nil");
    mirror(&source, redis.address(), "--source-is-down").ends(2, "lacks later writes");
    mirror(&source, redis.address(), "--source-is-down --yes").ends(0, "move the clients");
}

#[test]
#[ignore = "needs redis-server"]
fn mirror_follows_a_split_without_reporting_a_gap() {
    let (mut source, (redis, _)) = (Source::start(), start_redis());
    let tool = mirror(&source, redis.address(), "");
    tool.await_line("following");
    source.run("SET before 1; NODES SPLIT 12");
    tool.await_line("Comparing again");
    source.run("SET after 1");
    await_equal(&mut source, &redis);
}

#[test]
#[ignore = "needs redis-server"]
fn unsuitable_targets_and_outdated_marks_are_refused() {
    let (mut source, (redis, mut target)) = (Source::start(), start_redis());
    source.run("ARCHIVE MARK early; JSON.SET j $ 1; SET k 1");
    source.mark();
    mirror(&source, source.server.address(), "").ends(2, "the source itself");
    for (setup, flags, says) in [
        ("SET own 1", "", "may be in use"),
        ("DEL own; CONFIG SET maxmemory 1 maxmemory-policy allkeys-lru", "", "evicts"),
        ("CONFIG SET maxmemory-policy noeviction", "--skip-unsupported", "OOM"),
        ("CONFIG SET maxmemory 0", "", "needs JSON"),
        ("DBSIZE => 0", "--cut-over-mark early", "was written after it"),
        ("CONFIG SET requirepass p", "", "requires a password"),
    ] {
        converse(&mut target, setup);
        mirror(&source, redis.address(), flags).ends(2, says);
    }
    let tool = mirror(&source, redis.address(), "--password p --skip-unsupported");
    tool.await_line("following");
    converse(&mut target, "AUTH p; MSET k 2 extra 1");
    source.run("ARCHIVE MARK mirror-cut-over");
    tool.ends(0, "; 2 needed repair");
    converse(&mut target, "GET k => 1; DBSIZE => 1");
}

#[test]
fn documents_filters_and_indexes_reach_a_restarted_target() {
    let (mut source, port) = (Source::start(), harness::ports::Port::reserve().unwrap());
    let flags = format!("--port {}", port.number);
    let target = source.site.start("target", &flags).unwrap();
    let tool = mirror(&source, target.address(), "");
    source.run("JSON.SET j $ [1.5]; BF.RESERVE f 0.01 500000; FT.CREATE i SCHEMA t TEXT");
    source.run("CF.ADD cf a; TOPK.RESERVE top 2; TDIGEST.CREATE td; TDIGEST.ADD td 2 1");
    source.run("FT.SUGADD s a 0.1 PAYLOAD p; FT.SYNUPDATE i g x y; FT.DICTADD d Word");
    target.client().unwrap().await_reply("EXISTS j f", "2").unwrap();
    target.kill().unwrap();
    source.run("JSON.ARRAPPEND j $ 2; BF.ADD f x; TOPK.ADD top a; ARCHIVE MARK mirror-cut-over");
    let target = source.site.start("target", &flags).unwrap();
    tool.ends(0, "; 0 needed repair");
    for question in ["DEBUG DIGEST", "FT._LIST", "FT.SYNDUMP i", "FT.DICTDUMP d"] {
        let answer = target.client().unwrap().run(question).unwrap();
        assert_eq!(answer, source.client.run(question).unwrap());
    }
}

#[test]
#[ignore = "needs redis-server"]
fn target_without_search_stops_the_mirror_when_an_index_appears() {
    let (mut source, (redis, mut target)) = (Source::start(), start_redis());
    let tool = mirror(&source, redis.address(), "");
    tool.await_line("following");
    source.run("SET k v; FT.CREATE i SCHEMA t TEXT");
    tool.ends(2, "refuses FT.CREATE \"i\"");
    converse(&mut target, "FLUSHALL");
    mirror(&source, redis.address(), "").ends(2, "refuses FT.CREATE \"i\"");
    converse(&mut target, "DBSIZE => 0");
}

#[test]
fn waiver_leaves_out_only_the_refused_index() {
    let mut source = Source::start();
    let server = source.site.start("target", "").unwrap();
    let target = &mut server.client().unwrap();
    converse(target, "ACL SETUSER u on >p +@all ~d:* ~quoring-ctl:*");
    source.run("HSET d:1 t x");
    mirror(&source, server.address(), "--user u --password p").ends(2, "may hide keys");
    // An index that is already in the archive would be refused before the keys are examined.
    source.run("FT.CREATE a PREFIX 1 secret: SCHEMA t TEXT");
    converse(target, "ACL SETUSER u %W~* => OK");
    mirror(&source, server.address(), "--user u --password p").ends(2, "refuses FT.CREATE \"a\"");
    let tool = mirror(&source, server.address(), "--user u --password p --skip-unsupported");
    tool.await_line("following");
    source.run("FT.CREATE b PREFIX 1 d: SCHEMA t TEXT");
    source.run("FT.CREATE c TEMPORARY 900 PREFIX 1 d: SCHEMA t TEXT; ARCHIVE MARK mirror-cut-over");
    tool.ends(0, "; 0 needed repair");
    converse(target, "FT._LIST => b c; FT.SEARCH b x NOCONTENT => 1 d:1");
}

#[test]
#[ignore = "needs redis-server"]
fn mirror_does_not_cut_over_while_a_client_writes() {
    let (mut source, (redis, _target)) = (Source::start(), start_redis());
    let mut writer = source.server.client().unwrap();
    let is_done = std::sync::atomic::AtomicBool::new(false);
    let order = std::sync::atomic::Ordering::Relaxed;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let began = Instant::now();
            while !is_done.load(order) && began.elapsed().as_secs() < 120 {
                writer.run("INCR n").unwrap();
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        let tool = mirror(&source, redis.address(), "");
        tool.await_line("following");
        source.run("ARCHIVE MARK mirror-cut-over");
        tool.ends(2, "was written after it");
        mirror(&source, redis.address(), "--source-is-down").ends(2, "the source is not down");
        is_done.store(true, order);
    });
}

#[test]
fn mirror_waits_as_long_as_the_source_needs_for_an_upload() {
    let mut source = Source::start();
    let target = source.site.start("target", "").unwrap();
    source.run("CONFIG SET archive-every 10m; SET k 1");
    // The setting is recorded when the archiver next runs.
    source.mark();
    source.mark();
    // A running source may make another cut before the tool has begun to watch.
    source.server.signal(Signal::STOP.as_raw());
    let tool = mirror(&source, target.address(), "--source-is-down");
    tool.await_line("watching the archive for 11");
    source.server.signal(Signal::CONT.as_raw());
    // Even a cut without a write shows that the source runs.
    source.mark();
    tool.ends(2, "the source is not down");
}

#[test]
fn deletions_after_the_mark_reach_the_target() {
    let mut source = Source::start();
    let server = source.site.start("target", "").unwrap();
    let tool = mirror(&source, server.address(), "");
    tool.await_line("following");
    tool.signal(Signal::STOP);
    source.run("MSET kept 1 session 1; HSET h f 1 g 2; FT.CREATE i SCHEMA t TEXT");
    source.run("ARCHIVE MARK mirror-cut-over");
    source.mark();
    source.run("DEL session; HDEL h f; FT.DROPINDEX i");
    source.mark();
    tool.signal(Signal::CONT);
    tool.ends(0, "move the clients");
    let target = &mut server.client().unwrap();
    converse(target, "EXISTS session => 0; HKEYS h => g; DBSIZE => 2");
    assert_eq!(target.run("FT._LIST").unwrap(), source.client.run("FT._LIST").unwrap());
}

#[test]
fn mirror_that_starts_after_its_mark_notices_a_resumed_client() {
    let mut source = Source::start();
    let target = source.site.start("target", "").unwrap();
    source.run("SET k 1; ARCHIVE MARK mirror-cut-over");
    // These supply the cuts that must follow the mark.
    source.mark();
    source.mark();
    let tool = mirror(&source, target.address(), "");
    tool.await_line("checking that the clients have stopped");
    tool.signal(Signal::STOP);
    source.run("FLUSHDB");
    source.mark();
    tool.signal(Signal::CONT);
    tool.ends(2, "database 0 was flushed or swapped after it");
}

#[test]
fn mirror_stops_when_a_planned_switch_demotes_its_source() {
    let source = Source::start();
    let target = source.site.start("target", "").unwrap();
    let standby = source.site.start("standby", "--archive @west --standby-of @archive").unwrap();
    let tool = mirror(&source, target.address(), "");
    tool.await_line("following");
    standby.client().unwrap().await_reply("INFO archive", "archive_status:ok").unwrap();
    source.site.run(&standby, &format!("promote --primary {}", source.server.address()), true);
    tool.ends(2, "the archive of a standby");
}

/// Redis 8.8 and Valkey 9.1 changed the encoding of these lengths, and abort on the other form.
#[test]
#[ignore = "needs redis-server"]
fn streams_with_disputed_lengths_arrive_intact_or_are_refused_on_every_route() {
    let (mut source, (redis, mut target)) = (Source::start(), start_redis());
    let [short, long] = [16_378, 2_097_146].map(|len| "x".repeat(len));
    source.run(&format!(
        "XADD value 1 f {short}; XADD field 1 {short} v; XADD long 1 f {long}; \
         XADD plain 1 f {short}x"
    ));
    let is_valkey = target.run("INFO server").unwrap().flat().contains("valkey_version");
    let reads_redis_8_8 = !is_valkey && redis.version() >= (8, 8);
    let mut connections =
        [source.server.address(), redis.address()].map(|it| Connection::open(it).unwrap());
    for key in ["value", "field", "long", "plain"] {
        let range = format!("XRANGE {key} - +");
        let expected = source.client.run(&range).unwrap();
        let payload = connections[0].call(&vec![b"DUMP".into(), key.into()]).unwrap();
        let restore = [b"RESTORE", key.as_bytes(), b"0", payload.text().unwrap()].map(Vec::from);
        let restored = connections[1].call(&restore.into()).unwrap().show();
        let is_accepted = reads_redis_8_8 || key == "plain";
        let is_restored = is_accepted && redis.version() >= (7, 2);
        assert_eq!(restored.contains("OK"), is_restored, "{key}: {restored}");
        assert!((target.run(&range).unwrap() == expected) == is_restored, "DUMP of {key}");
        converse(&mut target, "FLUSHALL => OK");
        let migrate = format!("MIGRATE 127.0.0.1 {} {key} 0 60000 COPY", redis.address().port());
        assert_eq!(source.client.run(&migrate).unwrap().flat() == "OK", is_accepted, "{key}");
        assert!((target.run(&range).unwrap() == expected) == is_accepted, "MIGRATE of {key}");
        converse(&mut target, "FLUSHALL => OK");
    }
    source.mark();
    let _tool = mirror(&source, redis.address(), "");
    await_equal(&mut source, &redis);
    // Both forms of the back-length, followed by the next element.
    let (old_form, new_form) = (b"xx\x00\xff\xff\x04", b"xx\x7f\xff\x04");
    for format in ["redis-7.0", "redis-7.2", "redis-7.4", "valkey-9", "valkey-9.1", "redis-8.8"] {
        let command = format!("export @dump.rdb --format {format}");
        let (said, is_old) = (
            source.site.run(&source.server, &command, true),
            !matches!(format, "redis-8.8" | "valkey-9.1"),
        );
        let named =
            ["value", "field", "long", "plain"].map(|key| said.contains(&format!("\"{key}\"")));
        assert_eq!(named, [is_old, is_old, is_old, false], "{said}");
        let file = std::fs::read(source.site.path("dump.rdb")).unwrap();
        let has = |form: &[u8]| file.windows(form.len()).any(|part| part == form);
        assert_eq!((has(old_form), has(new_form)), (is_old, !is_old), "{format}");
    }
}

#[test]
fn edits_of_arrays_reach_the_target_as_commands() {
    let mut source = Source::start();
    let target = source.site.start("target", "").unwrap();
    let tool = mirror(&source, target.address(), "");
    let values = " element".repeat(100_000);
    source.run(&format!("ARINSERT large{values}; ARSET large 5000000 far"));
    source.mark();
    target.client().unwrap().await_reply("ARCOUNT large", "100001").unwrap();
    source.write_randomly(seed(), 1500, &["arrays".into()]);
    source.run("ARRING large 99999 new; ARDELRANGE large 5 500; ARCHIVE MARK mirror-cut-over");
    tool.ends(0, "; 0 needed repair");
    assert_eq!(contents(target.address(), true), contents(source.server.address(), true));
}

#[test]
fn edits_of_vector_sets_reach_the_target_as_commands() {
    let mut source = Source::start();
    let target = source.site.start("target", "").unwrap();
    let values = " 0.5".repeat(2999);
    (0..200).for_each(|at| source.run(&format!("VADD large VALUES 3000{values} {at} e{at} EF 1")));
    let tool = mirror(&source, target.address(), "");
    source.mark();
    let client = &mut target.client().unwrap();
    client.await_reply("VCARD large", "200").unwrap();
    source.run(&format!("VADD large VALUES 3000 9{values} e5 SETATTR moved; VREM large e6"));
    source.run("VSETATTR large e7 text; VADD one VALUES 1 1 a; EXPIRE one 9000");
    source.mark();
    source.run("VADD one VALUES 1 -1 a; ARCHIVE MARK mirror-cut-over");
    tool.ends(0, "; 0 needed repair");
    assert_eq!(contents(target.address(), true), contents(source.server.address(), true));
    assert!(client.run("INFO commandstats").unwrap().flat().contains("cmdstat_vrem:calls=2"));
}
