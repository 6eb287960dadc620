//! Tests `quoring-ctl import` and `migrate` with the real server.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

mod aof;
mod dictionaries;
mod failover;
mod indexes;
mod mapped;
mod migrate;
mod newer;
mod redis;
mod sync;

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use engine::command::testing::Fixture;
use engine::rdb;
use harness::{Client, Server, Value};
use tempfile::TempDir;

/// Files that real servers saved after the commands of `SCRIPT`.
const FILES: [&[u8]; 2] =
    [include_bytes!("../data/redis-8.8.rdb"), include_bytes!("../data/valkey-9.1.rdb")];
const SCRIPT: &str = include_str!("../data/script.txt");

struct Target {
    client: Client,
    server: Server,
    directory: TempDir,
    relay: Option<SocketAddr>,
}

/// Lets a client see an incomplete database.
fn as_loader(mut client: Client) -> Client {
    assert_eq!(client.run("CLIENT SETNAME quoring-loader").unwrap(), Value::ok());
    client
}

impl Target {
    fn start() -> Target {
        let directory = tempfile::tempdir().unwrap();
        let flags = ["--cores", "2", "--enable-debug-command", "yes"];
        let server = Server::start(&directory.path().join("data"), &flags).unwrap();
        Target { client: as_loader(server.client().unwrap()), server, directory, relay: None }
    }

    fn run(&mut self, line: &str) -> Value {
        let reply = self.client.run(line).unwrap();
        assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
        reply
    }

    /// Returns the data's digest, and deletes the data.
    fn take_digest(&mut self) -> Value {
        let digest = self.run("DEBUG DIGEST");
        self.run("FLUSHALL");
        digest
    }

    #[track_caller]
    fn import(&self, bytes: &[u8], flags: &[&str], code: i32, says: &str) {
        let path = self.directory.path().join("dump.rdb");
        std::fs::write(&path, bytes).unwrap();
        self.import_path(&path, flags, code, says);
    }

    #[track_caller]
    fn import_path(&self, path: &Path, flags: &[&str], code: i32, says: &str) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quoring-ctl"));
        let at = self.relay.unwrap_or(self.server.address()).to_string();
        command.args(["import", "--at", &at]).arg(path).args(flags);
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(says), "{text}");
    }
}

fn file_of(records: &[u8]) -> Vec<u8> {
    let mut bytes = [b"REDIS0012", records, b"\xff"].concat();
    bytes.extend(rdb::CHECKSUM.checksum(&bytes).to_le_bytes());
    bytes
}

/// The payload of the key `k` after these commands.
fn payload_of(script: &str) -> Vec<u8> {
    let mut fixture = Fixture::new(1);
    script.split(';').for_each(|line| assert!(!fixture.run(line).starts_with('-')));
    let reply = fixture.run_words(&[b"DUMP", b"k"]);
    reply[reply.iter().position(|byte| *byte == b'\n').unwrap() + 1..reply.len() - 2].to_vec()
}

fn record_of(name: u8, payload: &[u8]) -> Vec<u8> {
    let (encoding, value) = rdb::unseal(payload).unwrap();
    [&[encoding.kind, 1, name], value].concat()
}

#[test]
fn files_of_real_servers_give_the_data_of_their_commands() {
    let mut target = Target::start();
    SCRIPT.lines().for_each(|line| drop(target.run(line)));
    target.import(FILES[0], &[], 2, "the server has keys");
    let expected = target.take_digest();
    for file in FILES {
        target.import(file, &[], 0, "imported 9 keys");
        target.import(file, &["--replace", "--rate", "1"], 0, "imported 9 keys");
        assert_eq!(target.take_digest(), expected);
    }
}

#[test]
fn several_files_are_all_checked_before_one_is_loaded() {
    let target = Target::start();
    let (path, bytes) = (target.directory.path().join("second.rdb"), file_of(b"\0\x01a\x01b"));
    std::fs::write(&path, &bytes[..12]).unwrap();
    target.import(FILES[0], &[path.to_str().unwrap()], 1, "second.rdb: refused");
    std::fs::write(&path, bytes).unwrap();
    target.import(FILES[0], &[path.to_str().unwrap()], 0, "imported 10 keys of 10");
}

#[test]
fn only_an_eof_mark_may_follow_the_snapshot() {
    let target = Target::start();
    let with = |text: &str, count| [FILES[0], text.repeat(count).as_bytes()].concat();
    for bytes in [with("a", 39), with("a", 41), with("x", 40)] {
        target.import(&bytes, &[], 1, "more bytes follow");
    }
    target.import(&with("0f", 20), &[], 0, "imported 9 keys");
}

#[test]
fn a_damaged_or_unsupported_file_loads_nothing() {
    let mut target = Target::start();
    for at in (0..FILES[0].len()).step_by(23) {
        let mut bytes = FILES[0].to_vec();
        bytes[at] ^= 0x41;
        target.import(&bytes, &[], 1, "refused at offset");
        target.import(&bytes[..at], &[], 1, "ends early");
    }
    target.import(&file_of(b"\0\x01a\x01b\x02\x01s\x02\x01x\x01x"), &[], 1, "offset 22");
    target.import(FILES[0], &["--check"], 0, "is sound");
    let mixed = file_of(b"\x07\x01m\x09\x05\x01s\0\0\x01a\x01b\xfe\x80\0\x01\0\0\0\x01c\x01d");
    target.import(&mixed, &[], 1, "2 unsupported");
    assert_eq!(target.run("DBSIZE"), Value::Integer(0));
    target.import(&mixed, &["--skip-unsupported"], 0, "imported 1 keys");
}

#[test]
fn element_beyond_the_limit_of_the_target_is_named_first_and_skipped_on_request() {
    let mut target = Target::start();
    target.run("CONFIG SET proto-max-bulk-len 1mb");
    let long = "x".repeat(2 << 20);
    for command in ["HSET k f", "RPUSH k", "SADD k", "ZADD k 1", "XADD k * f"] {
        let record = record_of(b'k', &payload_of(&format!("{command} {long}")));
        let file = file_of(&[b"\0\x01a\x01b", &record[..]].concat());
        target.import(&file, &[], 1, "unsupported: the key \"k\" of database 0 (209715");
        assert_eq!(target.run("DBSIZE"), Value::Integer(0));
        target.import(&file, &["--skip-unsupported"], 0, "imported 1 keys");
        target.run("FLUSHALL");
    }
}

#[test]
fn large_values_arrive_in_parts_as_restore_makes_them() {
    const AT_MS: i64 = 4_000_000_000_000;
    let (mut target, mut records) = (Target::start(), Vec::new());
    let scripts = [
        "SET k LONG",
        "RPUSH k a LONG 5",
        "SADD k a LONG",
        "ZADD k -inf a 0.1 LONG",
        "HSET k a 1; HEXPIREAT k 4000000000 FIELDS 1 a; HSET k b LONG",
        "XADD k 1 a 1; XADD k 2 a 2; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >; \
         XDEL k 2; XADD k 3 b LONG",
    ];
    for (name, script) in (b'a'..).zip(scripts) {
        let payload = payload_of(&script.replace("LONG", &"x".repeat(600_000)));
        records.extend([&[0xfc][..], &AT_MS.to_le_bytes(), &record_of(name, &payload)].concat());
        let (name, len) = (char::from(name), payload.len());
        let head = format!("*5\r\n$7\r\nRESTORE\r\n$1\r\n{name}\r\n$13\r\n{AT_MS}\r\n${len}\r\n");
        target
            .client
            .send_raw(&[head.as_bytes(), &payload, b"\r\n$6\r\nABSTTL\r\n"].concat())
            .unwrap();
        assert_eq!(target.client.read().unwrap(), Value::ok());
    }
    let expected = target.take_digest();
    target.run("MSET a old b old f old");
    target.import(&file_of(&records), &["--replace"], 0, "imported 6 keys");
    assert_eq!(target.take_digest(), expected);
}

/// The import cannot ask for this limit, so a long string interrupts it.
fn limit_strings_unseen(target: &mut Target) {
    target.run("CONFIG SET proto-max-bulk-len 1048576");
    target.run("ACL SETUSER default -config|get");
}

#[test]
fn an_interrupted_import_resumes_at_the_key_that_failed() {
    let mut target = Target::start();
    let long = record_of(b'b', &payload_of(&format!("SET k {}", "x".repeat(1_200_000))));
    let file = file_of(&[b"\xfe\x03\0\x01a\x011", &long[..], b"\0\x01c\x013"].concat());
    limit_strings_unseen(&mut target);
    target.import(&file, &[], 2, "\"b\" at offset 16: the server says: ERR string exceeds");
    let is_marked =
        |target: &mut Target| target.run("EXISTS quoring-ctl:unfinished-restores").flat();
    assert_eq!(is_marked(&mut target), "1");
    target.run("CONFIG SET proto-max-bulk-len 2000000");
    let dump = target.directory.path().join("dump.rdb");
    let flags = ["--replace", "--progress-file", dump.to_str().unwrap()];
    target.import(&file, &flags, 2, "is not a progress file");
    target.import(FILES[0], &["--resume"], 2, "no progress of this file");
    // The same data at another address.
    target.server.stop().unwrap();
    target.server = Server::start(&target.directory.path().join("data"), &[]).unwrap();
    target.client = target.server.client().unwrap();
    target.import(&file, &["--resume"], 0, "imported 2 keys of 3");
    assert_eq!(is_marked(&mut target), "0");
    target.run("SELECT 3");
    assert_eq!(target.run("STRLEN b"), Value::Integer(1_200_000));
    assert_eq!(target.run("DBSIZE"), Value::Integer(3));
    assert!(!target.directory.path().join("dump.rdb.progress").exists());
}

#[test]
fn resumed_import_starts_over_if_the_server_may_have_lost_keys() {
    let long = record_of(b'b', &payload_of(&format!("SET k {}", "x".repeat(1_200_000))));
    let file = file_of(&[b"\0\x01a\x011", &long[..]].concat());
    for is_flushed in [true, false] {
        let mut target = Target::start();
        let restart = |target: Target| {
            target.server.stop().unwrap();
            let flags = ["--cores", "2", "--durability", "interval"];
            let server = Server::start(&target.directory.path().join("data"), &flags).unwrap();
            let client = as_loader(server.client().unwrap());
            Target { client, server, directory: target.directory, relay: None }
        };
        target = restart(target);
        limit_strings_unseen(&mut target);
        target.import(&file, &[], 2, "string exceeds");
        target.run("CONFIG SET proto-max-bulk-len 2000000");
        if is_flushed {
            target.run("FLUSHALL");
            target.run("SET new 1");
        } else {
            target = restart(target);
        }
        target.import(&file, &["--resume"], 0, "starting over\nimported 2 keys of 2");
    }
}

/// A relay that deletes `k` before the fourth command of each connection, as an eviction may.
fn start_deleting_relay(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for near in listener.incoming().take(1000).map(Result::unwrap) {
            let (mut far, mut count) = (TcpStream::connect(server).unwrap(), 0);
            let [mut from, mut to] = [&far, &near].map(|stream| stream.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            for line in BufReader::new(near).split(b'\n').map_while(Result::ok) {
                count += usize::from(line.starts_with(b"*"));
                if count == 4 && line.starts_with(b"*") {
                    far.write_all(b"CLIENT REPLY SKIP\r\nDEL k\r\n").unwrap();
                }
                far.write_all(&[&line[..], b"\n"].concat()).unwrap();
            }
            far.shutdown(Shutdown::Both).unwrap();
        }
    });
    address
}

#[test]
fn a_value_that_loses_its_first_parts_is_absent_or_an_error() {
    let (mut target, long) = (Target::start(), "x".repeat(400_000));
    target.relay = Some(start_deleting_relay(target.server.address()));
    for line in ["APPEND k #", "RPUSH k #", "SADD k #", "ZADD k 1 #", "HSET k # ", "XADD k # f "] {
        let lines = ["1", "2", "3"].map(|number| line.replace('#', number) + &long);
        let file = file_of(&record_of(b'k', &payload_of(&lines.join(";"))));
        target.run("CONFIG SET maxmemory 0");
        target.import(&file, &[], 2, "was changed while it arrived");
        target.run("CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru");
        target.import(&file, &["--replace"], 0, "1 keys were evicted");
        assert_eq!(target.run("DBSIZE"), Value::Integer(0), "{line}");
    }
}

#[test]
fn files_of_other_versions_load_unless_a_type_is_unknown() {
    let mut target = Target::start();
    let file = |start: &[u8]| [start, b"\xff", &[0; 8]].concat();
    target.import(&file(b"REDIS0018\x3e\x01h\x00"), &[], 1, "not supported, in the key \"h\"");
    // The last one has an empty stream with a stored length of 3.
    for start in [
        &b"REDIS0015\x00\x01k\x01v"[..],
        b"VALKEY081\x00\x01k\x01v",
        b"REDIS0009\x0f\x01k\0\x03\x01\0\0",
    ] {
        target.import(&file(start), &[], 0, "imported 1 keys");
        assert_eq!(target.run("DEL k").flat(), "1");
    }
}
