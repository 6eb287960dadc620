//! Tests `redis-cli --rdb` against Quoring.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::process::Command;

use harness::Client;
use harness::cases::{converse, everywhere};
use tempfile::TempDir;

use crate::Target;
use crate::redis::{Redis, contents};

/// Returns a directory with `dump.rdb`, or the tool's messages.
fn download(from: SocketAddr, flags: &str) -> Result<TempDir, String> {
    let directory = TempDir::new().unwrap();
    let line = format!("60 redis-cli -h {} -p {} {flags} dump.rdb", from.ip(), from.port());
    let done =
        Command::new("timeout").args(line.split(' ')).current_dir(&directory).output().unwrap();
    done.status.success().then_some(directory).ok_or(String::from_utf8(done.stderr).unwrap())
}

#[test]
#[ignore = "needs redis-server"]
fn redis_loads_the_file_of_any_node() {
    let script = "MSET a 1 b 2; SETRANGE long 3000000 x; RPUSH l a b; SELECT 2; SET t v EX 900; \
        XADD x * f v; XGROUP CREATE x g 0; ACL SETUSER u reset on >p +replconf +sync => OK; \
        FUNCTION LOAD REPLACE #!lua\tname=lib\nredis.register_function('f',function()return(1)end)";
    everywhere(|address| {
        let client = &mut Client::connect(address).unwrap();
        converse(client, script);
        for (flag, expected) in [("--functions-rdb", [].into()), ("--rdb", contents(client))] {
            let directory = download(address, &format!("--user u --pass p {flag}")).unwrap();
            let mut redis = Redis::start(&format!("--dir {}", directory.path().display()));
            redis.client.await_reply("PING", "PONG").unwrap();
            assert_eq!(contents(&mut redis.client), expected);
            converse(&mut redis.client, "FCALL f 0 => 1");
        }
        converse(client, "ACL SETUSER u -sync => OK");
        assert!(download(address, "--user u --pass p --rdb").unwrap_err().contains("NOPERM"));
        converse(client, "ACL SETUSER u +sync +psync; AUTH u p; REPLCONF capa eof => OK");
        assert!(client.run("EXPORTBEGIN").unwrap().flat().starts_with("NOPERM"));
        for (command, code) in [("SYNC", "ERR"), ("PSYNC ? -1", "NOMASTERLINK")] {
            let refusal = client.run(command).unwrap().flat();
            assert!(refusal.starts_with(code) && refusal.contains("no replication stream"));
        }
    });
}

#[test]
#[ignore = "needs redis-cli"]
fn file_keeps_field_expiry_and_idempotent_ids() {
    let (mut source, mut target) = (Target::start(), Target::start());
    converse(&mut source.client, "HSET h f v; HPEXPIREAT h 4000000000000 FIELDS 1 f");
    let id = source.run("XADD x IDMP p 1 * f v");
    let directory = download(source.server.address(), "--rdb").unwrap();
    target.import_path(&directory.path().join("dump.rdb"), &[], 0, "imported 2 keys");
    converse(&mut target.client, "HPEXPIRETIME h FIELDS 1 f => 4000000000000");
    assert_eq!(target.run("XADD x IDMP p 1 * f v"), id);
}

#[test]
fn commands_behind_sync_do_not_run() {
    let mut source = Target::start();
    let mut socket = std::net::TcpStream::connect(source.server.address()).unwrap();
    socket.write_all(b"REPLCONF capa eof rdb-only 1\r\n").unwrap();
    socket.read_exact(&mut [0; 5]).unwrap();
    socket.write_all(b"SYNC\r\nSET k v\r\n").unwrap();
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).unwrap();
    let rest = bytes.trim_ascii_start().strip_prefix(b"$EOF:").unwrap();
    assert!(rest.ends_with(&rest[..40]));
    assert_eq!(source.run("DBSIZE").flat(), "0");
}
