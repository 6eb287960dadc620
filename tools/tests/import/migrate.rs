//! Tests migrations from a running Redis.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};

use harness::certificates::Authority;
use harness::site::Site;
use harness::{Client, Cluster};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::Target;
use crate::redis::{Process, Redis, WRITES, await_that, contents};

const WIPE: &str = "--flush-target --yes-delete-live-data";

pub(crate) struct Migration {
    process: Process,
    directory: TempDir,
}

impl Migration {
    pub(crate) fn start(from: SocketAddr, to: SocketAddr, flags: &str) -> Migration {
        let directory = TempDir::new().unwrap();
        let log = File::create(directory.path().join("log")).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_quoring-ctl"))
            .args(format!("migrate --from {from} --at {to} {flags}").split_whitespace())
            .current_dir(&directory)
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        Migration { process: Process(child.unwrap()), directory }
    }

    pub(crate) fn following(from: SocketAddr, to: SocketAddr, flags: &str) -> Migration {
        let mut migration = Migration::start(from, to, flags);
        migration.await_line("following");
        migration
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap()
    }

    #[track_caller]
    pub(crate) fn await_line(&mut self, part: &str) {
        await_that(|| self.log().contains(part) || self.process.0.try_wait().unwrap().is_some());
        assert!(self.log().contains(part), "no {part}");
    }

    #[track_caller]
    pub(crate) fn ends(mut self, code: i32, says: &str) {
        self.await_line(says);
        assert_eq!(self.process.0.wait().unwrap().code(), Some(code));
    }

    pub(crate) fn ask_for_cut_over(&self) {
        File::create(self.directory.path().join("cut-over")).unwrap();
    }

    #[track_caller]
    fn cut_over(self, sources: &mut [&mut Redis], target: &mut Client) {
        self.ask_for_cut_over();
        self.ends(0, "move the clients");
        let expected = sources.iter_mut().flat_map(|redis| contents(&mut redis.client)).collect();
        assert_eq!(contents(target), expected);
    }

    fn while_stopped(&self, act: impl FnOnce()) {
        kill_process(Pid::from_child(&self.process.0), Signal::STOP).unwrap();
        act();
        kill_process(Pid::from_child(&self.process.0), Signal::CONT).unwrap();
    }
}

impl Drop for Migration {
    fn drop(&mut self) {
        println!("{}", self.log());
    }
}

/// Increments a key until the source is paused and its clients are killed. Returns the last reply.
fn count_up(address: SocketAddr) -> std::thread::JoinHandle<String> {
    let mut client = Client::connect(address).unwrap();
    let replies = std::iter::from_fn(move || client.run("INCR counter").ok());
    std::thread::spawn(|| replies.last().unwrap().flat())
}

#[test]
#[ignore = "needs redis-server"]
fn each_way_brings_all_writes_through_a_lost_connection() {
    let mut target = Target::start();
    for (settings, flags, partial_count) in [
        ("--repl-diskless-sync yes", "", 1),
        ("--repl-diskless-sync no --rename-command PSYNC other", "--psync-command other", 0),
        ("--notify-keyspace-events EAm", "--scan", 0),
    ] {
        let mut redis = Redis::start(&format!("--repl-backlog-size 50mb {settings}"));
        redis.run(WRITES);
        let flags = format!("{WIPE} {flags}");
        let migration = Migration::following(redis.address, target.server.address(), &flags);
        redis.run(&format!("CLIENT KILL TYPE replica; CLIENT KILL TYPE pubsub; {WRITES}"));
        let writer = count_up(redis.address);
        await_that(|| target.run("EXISTS counter").flat() == "1");
        redis.run("XREADGROUP GROUP g c STREAMS x >; DEL s");
        migration.cut_over(&mut [&mut redis], &mut target.client);
        redis.run("CLIENT KILL TYPE normal");
        assert_eq!(target.run("GET counter").flat(), writer.join().unwrap());
        assert_eq!(target.run("FCALL one 0").flat(), "1");
        redis.client.await_reply("INFO", &format!("sync_partial_ok:{partial_count}")).unwrap();
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_late_extension_finds_its_key_and_a_gap_brings_a_new_snapshot() {
    let mut redis = Redis::start("--enable-debug-command yes --repl-diskless-sync no");
    let mut target = Target::start();
    redis.run("ACL SETUSER app");
    let migration = Migration::following(redis.address, target.server.address(), "--hold 10s");
    assert!(migration.log().contains("the target lacks \"app\""));
    migration.while_stopped(|| {
        redis.run("MULTI; SET lease 1 PX 200; SET clock 1 PX 200; PERSIST lease; EXEC");
        redis.client.await_reply("EXISTS clock", "0").unwrap();
    });
    redis.run("SET near 1 PX 10500");
    await_that(|| target.run("TTL near").flat().len() > 9);
    assert_eq!(target.run("GET lease").flat(), "1");
    redis
        .run("MULTI; DEBUG CHANGE-REPL-ID; CLIENT KILL TYPE replica; DEL lease near; INCR a; EXEC");
    migration.cut_over(&mut [&mut redis], &mut target.client);
}

#[test]
#[ignore = "needs redis-server"]
fn a_failover_of_the_target_neither_repeats_nor_skips_a_write() {
    let (mut redis, mut cluster) = (Redis::start(""), Cluster::start_steady(3).unwrap());
    let leader = cluster.leader().unwrap();
    let address = cluster.addresses()[(leader + 1) % 3];
    let migration = Migration::following(redis.address, address, WIPE);
    let writer = count_up(redis.address);
    crate::as_loader(cluster.reader(leader).unwrap()).await_reply("EXISTS counter", "1").unwrap();
    cluster.kill(leader).unwrap();
    redis.run(WRITES);
    migration.cut_over(&mut [&mut redis], &mut Client::connect(address).unwrap());
    drop(redis);
    writer.join().unwrap();
}

#[test]
#[ignore = "needs redis-server"]
fn source_that_restarts_with_older_data_does_not_replace_the_copy() {
    let (mut target, events) = (Target::start(), "--notify-keyspace-events EAm");
    for flags in ["", "--scan"] {
        let mut redis = Redis::start(events);
        redis.run("SET old 1; SAVE");
        let flags = format!("{WIPE} {flags}");
        let migration = Migration::following(redis.address, target.server.address(), &flags);
        redis.run("SET new 1");
        await_that(|| target.run("EXISTS new").flat() == "1");
        let _restarted = redis.restart(events);
        migration.ends(2, "restarted with older data");
        assert_eq!(target.run("EXISTS old new").flat(), "2");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn disturbed_cut_over_fails_and_leaves_the_source_writable() {
    for is_interrupted in [true, false] {
        let (mut redis, mut target) = (Redis::start(""), Target::start());
        redis.run("SET k 0");
        let relay = HeldRelay::start(redis.address, b"keyspace");
        let mut migration = Migration::following(relay.address, target.server.address(), "");
        relay.arm();
        migration.ask_for_cut_over();
        migration.await_line("pausing the source");
        relay.await_request();
        if is_interrupted {
            kill_process(Pid::from_child(&migration.process.0), Signal::INT).unwrap();
            migration.await_line("stopping at");
        } else {
            redis.run("CLIENT UNPAUSE; INCR k");
        }
        relay.release();
        migration.ends(2, if is_interrupted { "interrupted" } else { "its pause was ended" });
        redis.run("INCR k");
        assert_eq!(target.run("EXISTS quoring-ctl:unfinished").flat(), "1");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn write_after_the_last_copy_fails_the_cut_over() {
    for (flags, held, script) in [
        ("", b"keyspace", "CLIENT UNPAUSE; INCR k; SAVE"),
        ("", b"keyspace", "CLIENT UNPAUSE; DEL brief; SAVE"),
        ("--no-pause", b"keyspace", "INCR k"),
        ("--scan", b"FUNCTION", "CLIENT UNPAUSE; INCR k; SAVE"),
        ("--scan --no-pause", b"FUNCTION", "INCR k"),
        ("--scan --no-pause", b"FUNCTION", "DEL brief"),
    ] {
        let (mut redis, target) = (Redis::start("--notify-keyspace-events EA"), Target::start());
        redis.run("SET k 0; SET brief 1 EX 9000");
        let relay = HeldRelay::start(redis.address, held);
        let migration = Migration::following(relay.address, target.server.address(), flags);
        relay.arm();
        migration.ask_for_cut_over();
        relay.await_request();
        redis.run(script);
        relay.release();
        migration.ends(2, "the source has taken writes");
    }
}

/// Once it is armed, holds the next request with a given word. A cut-over asks for `keyspace` to
/// count the source's keys, and with `--scan` it copies each FUNCTION just before that.
struct HeldRelay {
    is_armed: Arc<AtomicBool>,
    address: SocketAddr,
    gate: Arc<Barrier>,
}

impl HeldRelay {
    fn start(to: SocketAddr, held: &'static [u8; 8]) -> HeldRelay {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, gate) = (listener.local_addr().unwrap(), Barrier::new(2).into());
        let relay = HeldRelay { is_armed: Arc::default(), address, gate };
        let (gate, is_armed) = (Arc::clone(&relay.gate), Arc::clone(&relay.is_armed));
        let serve = move |mut client: TcpStream| -> std::io::Result<()> {
            let (mut server, mut buffer) = (TcpStream::connect(to)?, [0; 4096]);
            let (mut replies, mut back) = (server.try_clone()?, client.try_clone()?);
            std::thread::spawn(move || std::io::copy(&mut replies, &mut back));
            while let len @ 1.. = client.read(&mut buffer)? {
                if buffer[..len].windows(8).any(|word| word == held)
                    && is_armed.swap(false, Ordering::SeqCst)
                {
                    (0..2).for_each(|_| _ = gate.wait());
                }
                server.write_all(&buffer[..len])?;
            }
            server.shutdown(Shutdown::Both)
        };
        std::thread::spawn(move || {
            for (client, serve) in listener.incoming().flatten().zip(std::iter::repeat(serve)) {
                std::thread::spawn(move || serve(client));
            }
        });
        relay
    }

    fn arm(&self) {
        self.is_armed.store(true, Ordering::SeqCst);
    }

    fn await_request(&self) {
        self.gate.wait();
    }

    fn release(&self) {
        self.gate.wait();
    }
}

/// A relay that disconnects at each new batch with INCR. In rotation, the batch has run, is lost,
/// or arrives only after the tool has checked for it.
fn unreliable_relay(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let state = std::sync::Arc::new(std::sync::Mutex::new((0, Vec::new(), None::<TcpStream>)));
    let serve = move |mut client: TcpStream| -> std::io::Result<()> {
        let (mut server, mut buffer) = (TcpStream::connect(to)?, [0; 4096]);
        let (mut replies, mut back) = (server.try_clone()?, client.try_clone()?);
        server.set_nodelay(true).and(client.set_nodelay(true))?;
        std::thread::spawn(move || std::io::copy(&mut replies, &mut back));
        while let len @ 1.. = client.read(&mut buffer)? {
            let (bytes, (count, last, late)) = (&buffer[..len], &mut *state.lock().unwrap());
            if bytes == last {
                late.take().map(|mut old| old.write_all(bytes)).transpose()?;
            } else if bytes.windows(4).any(|word| word == b"INCR") {
                *count += 1;
                *last = bytes.to_vec();
                client.shutdown(Shutdown::Both)?;
                *late = (*count % 3 == 2).then_some(server.try_clone()?);
                return if *count % 3 == 0 { server.write_all(bytes) } else { Ok(()) };
            }
            server.write_all(bytes)?;
        }
        Ok(())
    };
    std::thread::spawn(move || {
        for (client, serve) in listener.incoming().flatten().zip(std::iter::repeat(serve)) {
            std::thread::spawn(move || serve(client));
        }
    });
    address
}

#[test]
#[ignore = "needs redis-server"]
fn a_batch_in_doubt_runs_once() {
    let (mut redis, mut target) = (Redis::start(""), Target::start());
    let relay = unreliable_relay(target.server.address());
    let migration = Migration::following(redis.address, relay, "");
    for number in 0..9 {
        redis.run(&format!("INCR n{number}"));
        target.client.await_reply(&format!("EXISTS n{number}"), "1").unwrap();
    }
    assert!(migration.log().contains("connecting again"));
    migration.cut_over(&mut [&mut redis], &mut target.client);
}

#[test]
#[ignore = "needs redis-server"]
fn shards_are_followed_side_by_side_until_a_slot_moves() {
    let mut target = Target::start();
    let [mut low, mut high] = [(1, "0 8191"), (2, "8192 16383")].map(|(epoch, slots)| {
        let mut redis = Redis::start("--cluster-enabled yes --cluster-port SPARE");
        redis.run(&format!("CLUSTER SET-CONFIG-EPOCH {epoch}; CLUSTER ADDSLOTSRANGE {slots}"));
        redis.run("CONFIG SET notify-keyspace-events EA");
        redis
    });
    low.run(&format!("CLUSTER MEET 127.0.0.1 {} {}", high.ports[0].number, high.ports[1].number));
    // The slot of `b` is 3300, that of `a` 15495.
    for flags in ["", &format!("{WIPE} --scan")] {
        low.client.await_reply("SET b 1", "OK").unwrap();
        high.client.await_reply("SET a 1", "OK").unwrap();
        let migration = Migration::following(low.address, target.server.address(), flags);
        low.run("FLUSHALL; INCR {b}2");
        high.run("INCR a");
        migration.cut_over(&mut [&mut low, &mut high], &mut target.client);
        for redis in [&mut low, &mut high] {
            redis.run("CLIENT UNPAUSE");
        }
    }
    let migration = Migration::following(low.address, target.server.address(), WIPE);
    let id = low.client.run("CLUSTER MYID").unwrap().flat();
    high.run(&format!("CLUSTER SETSLOT 3300 IMPORTING {id}"));
    low.run(&format!("MIGRATE 127.0.0.1 {} {{b}}2 0 5000", high.address.port()));
    migration.ends(2, "slot 3300");
}

#[test]
#[ignore = "needs openssl and redis-server"]
fn a_managed_source_comes_by_its_snapshot_and_events_over_tls() {
    let (ca, mut target) = (Authority::create().unwrap(), Target::start());
    let tls = "--tls-port SPARE --tls-cert-file @server.crt --tls-key-file @server.key \
               --tls-ca-cert-file @ca.crt --notify-keyspace-events EA";
    let mut redis = Redis::start(&ca.words(tls).join(" "));
    redis.run(&format!("{WRITES}; ACL SETUSER u on >p ~* &* +@all -@admin -scan"));
    let from = SocketAddr::new(redis.address.ip(), redis.ports[1].number);
    let tls = ca.words("--from-cacert @ca.crt --from-cert @client.crt --from-key @client.key");
    let (login, to) = (tls.join(" ") + " --from-user u --from-password p", target.server.address());
    let start = |flags: &str| Migration::start(from, to, &format!("{login} {flags}"));
    start("").ends(2, "--no-pause");
    start("--no-pause").ends(2, "--scan");
    start("--no-pause --scan").ends(2, "--trust-events");
    let file = redis.directory.path().join("dump.rdb");
    let flags = format!("--no-pause --scan --trust-events --snapshot {}", file.display());
    let mut migration = start(&flags);
    migration.await_line("take the snapshot");
    redis.run("SAVE; DEL s; INCR n; XREADGROUP GROUP g c STREAMS x >");
    migration.cut_over(&mut [&mut redis], &mut target.client);
    target.run("SET live 1");
    start(&format!("{WIPE} {flags}")).ends(2, "changes would be missing");
    assert_eq!(target.run("GET live").flat(), "1");
    redis.run("ACL SETUSER u -@all +psync +replconf +info +client|pause +client|unpause");
    start(&format!("{WIPE} --cut-over")).cut_over(&mut [&mut redis], &mut target.client);
}

#[test]
#[ignore = "needs redis-server"]
fn the_target_gets_the_databases_of_its_source() {
    let (mut redis, mut target) = (Redis::start("--databases 1025"), Target::start());
    redis.run("SELECT 17; SET early 1 EX 99");
    let migration = Migration::following(redis.address, target.server.address(), "");
    redis.run("MOVE early 300; SWAPDB 300 700; SELECT 1000; SET late 1");
    migration.ask_for_cut_over();
    migration.ends(0, "move the clients");
    let script = "CONFIG GET databases => databases 1025; SELECT 1000; KEYS * => late; SELECT 700";
    harness::cases::converse(&mut target.client, script);
    assert_eq!(target.run("TTL early").flat().len(), 2);
}

#[test]
#[ignore = "needs redis-server"]
fn a_failure_is_named_and_leaves_the_source_writable() {
    let (mut redis, mut target) = (Redis::start("--rename-command INCR BUMP"), Target::start());
    let (from, to) = (redis.address, target.server.address());
    let migration = Migration::following(from, to, "");
    target.run("SET stranger 1");
    migration.ask_for_cut_over();
    migration.ends(2, "0 keys without a deadline, and the target 1");
    Migration::start(from, to, "").ends(2, "the target has keys");
    Migration::start(to, to, "--flush-target").ends(2, "the source is the target");
    Migration::start(to, from, "--flush-target").ends(2, "does not name a Quoring server");
    Migration::start(from, to, &format!("{WIPE} --scan")).ends(2, "needs the letters");
    let migration = Migration::following(from, to, WIPE);
    redis.run("SET near 1 EX 99; BUMP far");
    migration.ends(2, "unsupported: the command BUMP far");
    assert_eq!(target.run("TTL near").flat().len(), 2);
}

#[test]
#[ignore = "needs redis-server"]
fn an_interrupted_migration_is_named_and_a_finished_one_is_not_wiped() {
    let (mut redis, mut target) = (Redis::start(""), Target::start());
    let from = redis.address;
    let to = target.server.address();
    let site = Site::new().unwrap();
    redis.run("SET old 1");
    drop(Migration::following(from, to, ""));
    assert!(site.run(&target.server, "status", false).contains("a migration"));
    let retry = || Migration::start(from, to, "--flush-target --cut-over");
    retry().cut_over(&mut [&mut redis], &mut target.client);
    target.run("SET new 2");
    retry().ends(2, "--yes-delete-live-data");
    assert_eq!(target.run("GET new").flat(), "2");
    site.run(&target.server, "status", true);
}

#[test]
#[ignore = "needs redis-server"]
fn trusted_events_are_observed_at_the_start_and_at_the_cut_over() {
    let (mut redis, target) = (Redis::start(""), Target::start());
    redis.run("SET k 1; ACL SETUSER u on >p ~* &* +@all -config");
    let (from, to) = (redis.address, target.server.address());
    let flags = "--from-user u --from-password p --scan --trust-events --no-pause";
    for (letters, missing) in [("Ex", "set, rpush"), ("KA", "set, rpush"), ("Eg$lszt", "for hset,")]
    {
        redis.run(&format!("CONFIG SET notify-keyspace-events {letters}"));
        Migration::start(from, to, flags).ends(2, missing);
    }
    redis.run("CONFIG SET notify-keyspace-events EA");
    let migration = Migration::following(from, to, flags);
    redis.run("CONFIG SET notify-keyspace-events Ex; SET k 2");
    migration.ask_for_cut_over();
    migration.ends(2, "changes would be lost");
    assert_eq!(redis.client.run("DBSIZE").unwrap().flat(), "1");
    assert!(target.server.client().unwrap().run("GET k").unwrap().flat().starts_with("LOADING"));
}

#[test]
fn scan_deletes_a_vector_set_that_has_vanished_without_an_event() {
    let (mut source, mut target) = (Target::start(), Target::start());
    for line in ["CONFIG SET notify-keyspace-events EA", "VADD v VALUES 1 1 a", "EXPIRE v 9000"] {
        source.run(line);
    }
    source.run("CONFIG RESETSTAT");
    let (from, to) = (source.server.address(), target.server.address());
    let migration = Migration::following(from, to, "--scan");
    // One transaction, so that the tool sees no CONFIG SET, which would restart the copy.
    let lines = "MULTI; CONFIG SET notify-keyspace-events E; VREM v a; \
                 CONFIG SET notify-keyspace-events EA; CONFIG RESETSTAT; EXEC";
    lines.split("; ").for_each(|line| _ = source.run(line));
    assert_eq!(source.run("DBSIZE").flat(), "0");
    let expected = source.run("DEBUG DIGEST");
    migration.ask_for_cut_over();
    migration.ends(0, "move the clients");
    assert_eq!(target.take_digest(), expected);
}

#[test]
fn limits_of_idempotent_ids_are_copied_before_the_data() {
    let (mut source, target) = (Target::start(), Target::start());
    source.run("CONFIG SET notify-keyspace-events EA stream-idmp-maxsize 1000");
    let (from, to) = (source.server.address(), target.server.address());
    let migration = Migration::following(from, to, "--scan");
    let limit = target.server.client().unwrap().run("CONFIG GET stream-idmp-maxsize").unwrap();
    assert_eq!(limit.flat(), "stream-idmp-maxsize 1000");
    migration.ask_for_cut_over();
    migration.ends(0, "move the clients");
}

#[test]
fn scan_brings_bloom_filters_that_changed_without_events() {
    let (mut source, mut target) = (Target::start(), Target::start());
    source.run("CONFIG SET notify-keyspace-events EA");
    source.run("BF.ADD old a");
    source.run("CONFIG RESETSTAT");
    let (from, to) = (source.server.address(), target.server.address());
    let migration = Migration::following(from, to, "--scan");
    source.run("CONFIG SET notify-keyspace-events E");
    for line in ["BF.ADD old b", "SELECT 2", "BF.ADD new a", "CONFIG SET notify-keyspace-events EA"]
    {
        source.run(line);
    }
    // A visible CONFIG SET would restart the copy.
    source.run("CONFIG RESETSTAT");
    source.run("BF.EXISTS new a");
    let expected = source.run("DEBUG DIGEST");
    migration.ask_for_cut_over();
    migration.ends(0, "move the clients");
    assert_eq!(target.take_digest(), expected);
}

#[test]
#[ignore = "needs redis-server"]
fn scan_copies_again_after_events_were_off() {
    let (mut redis, mut target) = (Redis::start(""), Target::start());
    redis.run("CONFIG SET notify-keyspace-events EA; SET k old");
    let migration = Migration::following(redis.address, target.server.address(), "--scan");
    let setting = "CONFIG SET notify-keyspace-events";
    redis.run(&format!("MULTI; {setting} x; SET k new; {setting} EA; EXEC"));
    migration.ask_for_cut_over();
    migration.ends(0, "move the clients");
    assert_eq!(target.run("GET k").flat(), "new");
}

#[test]
#[ignore = "needs redis-server"]
fn a_key_that_is_too_large_is_skipped_with_its_later_writes() {
    let (mut redis, site) = (Redis::start("--repl-diskless-sync no"), Site::new().unwrap());
    let target = site.start("target", "--proto-max-bulk-len 1mb").unwrap();
    let large = "x".repeat(1_100_000);
    redis.run(&format!("RPUSH list a {large}; RPUSH renewed {large}; SET small 1"));
    Migration::start(redis.address, target.address(), "").ends(2, "unsupported: the key \"list\"");

    let flags = format!("{WIPE} --skip-unsupported");
    let mut migration = Migration::following(redis.address, target.address(), &flags);
    migration.await_line("NOT COPIED: the key \"list\"");
    redis.run("LMOVE list other LEFT LEFT");
    migration.ends(2, "LMOVE uses the key \"list\"");

    let migration = Migration::following(redis.address, target.address(), &flags);
    redis.run("RPUSH list b; DEL renewed; RPUSH renewed c");
    migration.ask_for_cut_over();
    migration.ends(0, "move the clients");
    let script = "DBSIZE => 3; EXISTS list => 0; LRANGE renewed 0 -1 => c";
    harness::cases::converse(&mut target.client().unwrap(), script);
}
