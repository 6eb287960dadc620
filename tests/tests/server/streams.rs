//! Tests streams and hash field expiry: blocked readers on all cores, WATCH and SIGKILL.

use harness::Server;
use harness::cases::with_cores;

use crate::blocking::{blocked, run_all};

#[test]
fn xadd_wakes_all_readers_and_one_consumer_of_each_group() {
    with_cores(&[], |server| {
        let client = &mut server.client().unwrap();
        run_all(client, "XADD a 1 f old; XGROUP CREATE a g $; XGROUP CREATE a h $");
        let consume = "XREADGROUP GROUP g c BLOCK 0 STREAMS a >";
        let (both, later) = ("XREAD BLOCK 0 STREAMS b a + $", "XREAD BLOCK 0 STREAMS a 2");
        let (one, other) = ("XREAD BLOCK 0 STREAMS a $", &consume.replace(" g ", " h "));
        let mut readers =
            blocked(server, &[later, later, consume, consume, both, both, one, one, other]);
        for (id, woken) in [(2, &[2, 4, 5, 6, 7, 8][..]), (3, &[0, 1, 3])] {
            run_all(client, &format!("XADD a {id} f new"));
            for &reader in woken {
                assert_eq!(readers[reader].read().unwrap().flat(), format!("a {id}-0 f new"));
            }
        }
    });
}

#[test]
fn blocked_consumers_get_an_error_when_key_or_group_goes() {
    let evict = "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1; SET a{a} 1; SET b 1";
    with_cores(&[], |server| {
        let client = &mut server.client().unwrap();
        let gone = [
            "DEL a",
            "XGROUP DESTROY a g",
            "PEXPIRE a 1",
            "RENAME a b",
            "MOVE a 1",
            "SWAPDB 0 2",
            "FLUSHALL",
            evict,
        ];
        let cases = gone.map(|commands| (commands, "NOGROUP"));
        for (commands, error) in [("SET a 1", "WRONGTYPE")].into_iter().chain(cases) {
            run_all(client, "FLUSHALL; XGROUP CREATE a g $ MKSTREAM");
            let consume = "XREADGROUP GROUP g c BLOCK 0 STREAMS a >";
            let mut readers = blocked(server, &["XREAD BLOCK 0 STREAMS a $", consume, consume]);
            run_all(client, commands);
            for consumer in &mut readers[1..] {
                assert!(consumer.read().expect(commands).flat().starts_with(error), "{commands}");
            }
            run_all(client, "CONFIG SET maxmemory 0; DEL a; XADD a 1 f v");
            assert_eq!(readers[0].read().unwrap().flat(), "a 1-0 f v");
        }
    });
}

#[test]
fn watch_sees_entries_and_not_groups() {
    with_cores(&[], |server| {
        let client = &mut server.client().unwrap();
        for (command, reply) in [
            ("XGROUP CREATE a g $ MKSTREAM", "nil"),
            ("XADD a 1 f v", "nil"),
            ("XREADGROUP GROUP g c STREAMS a >", "PONG"),
            ("XACK a g 1", "PONG"),
            ("XDEL a 1", "nil"),
        ] {
            let commands = format!("WATCH a; {command}; MULTI; PING; EXEC");
            assert_eq!(run_all(client, &commands), reply, "{command}");
        }
    });
}

#[test]
fn streams_and_deadlines_survive_kill_in_checkpoint_and_log() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    let client = &mut server.client().unwrap();
    run_all(client, "XGROUP CREATE a g $ MKSTREAM; XCFGSET a IDMP-DURATION 9000");
    let (value, once) = ("v".repeat(2000), "XADD a IDMP p once * f v");
    let id = run_all(client, once);
    for n in 0..60 {
        run_all(client, &format!("XADD a MAXLEN 50 * f {value}"));
        run_all(client, &format!("XREADGROUP GROUP g c{} STREAMS a >", n % 3));
        run_all(client, &format!("HSETEX b EX 9000 FIELDS 1 {n} {value}"));
        if n == 40 {
            assert_eq!(run_all(client, "SAVE"), "OK");
        }
    }
    let questions = ["XINFO STREAM a FULL COUNT 0", "HPEXPIRETIME b FIELDS 2 0 59"];
    let before = questions.map(|question| run_all(client, question));
    run_all(client, "HSETEX brief PX 200 FIELDS 1 f v");
    server.kill().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let client = &mut server.client().unwrap();
    assert_eq!(questions.map(|question| run_all(client, question)), before);
    assert_eq!(run_all(client, once), id);
    client.await_reply("DBSIZE", "2").unwrap();
}

#[test]
fn a_blocked_claim_wakes_at_xnack_and_by_time() {
    with_cores(&[], |server| {
        let client = &mut server.client().unwrap();
        run_all(client, "XADD a 1 f v; XGROUP CREATE a g 0; XREADGROUP GROUP g c STREAMS a >");
        let claim = |idle_ms| format!("XREADGROUP GROUP g d BLOCK 0 CLAIM {idle_ms} STREAMS a >");
        let mut readers = blocked(server, &[&claim(9_000_000)]);
        let info = client.run("INFO clients").unwrap().flat();
        assert!(info.contains("total_blocking_keys:1\r\ntotal_blocking_keys_on_nokey:1\r\n"));
        run_all(client, "XNACK a g SILENT IDS 1 1");
        let replies = [readers[0].read(), readers[0].run(&claim(30)), client.run(&claim(30))];
        for (count, reply) in replies.into_iter().enumerate() {
            let reply = reply.unwrap().flat();
            let idle_ms =
                reply.strip_prefix("a 1-0 f v ").unwrap().strip_suffix(&format!(" {count}"));
            assert!(idle_ms.unwrap().parse::<u64>().unwrap() >= 30, "{reply}");
        }
    });
}
