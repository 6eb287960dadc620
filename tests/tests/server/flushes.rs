//! Tests that `undo-flush` revives no key that a client has deleted since the flush.

use std::io::{Read, Write};

use harness::cases::converse;
use harness::site::Site;
use harness::{Client, Server};

#[track_caller]
fn talk(server: &Server, script: &str) {
    converse(&mut server.client().unwrap(), script);
}

#[test]
fn keys_deleted_after_a_flush_stay_deleted_through_a_checkpoint_and_a_restart() {
    let (site, flags) = (Site::new().unwrap(), "--archive @a");
    let server = site.start("data", flags).unwrap();
    talk(&server, "MSET a 1 b 1 c 1 d 1 e 1 kept 1 => OK");
    site.run(&server, "archive mark @a full", true);
    let mut client = server.client().unwrap();
    converse(&mut client, "FLUSHALL; WATCH a b; DEL a b => 0; EXPIRE c 0 => 0; DBSIZE => 0");
    converse(&mut client, "MULTI; PING; EXEC => PONG; SAVE => OK");
    server.kill().unwrap();
    let server = site.start("data", flags).unwrap();
    talk(&server, "UNLINK d => 0; GETDEL e; DBSIZE => 0");
    let said = site.run(&server, "undo-flush @a", true);
    assert!(!said.contains("displaced"), "{said}");
    talk(&server, "EXISTS a b c d e => 0; GET kept => 1");
}

#[test]
fn keys_deleted_while_the_undo_runs_are_listed() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @a").unwrap();
    talk(&server, "MSET session 1 kept 1 => OK");
    site.run(&server, "archive mark @a full", true);
    talk(&server, "FLUSHALL => OK");
    // The relay deletes the key just before the tool's copy of it arrives.
    let relay = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (at, upstream) = (relay.local_addr().unwrap(), server.address());
    std::thread::spawn(move || {
        for mut tool in relay.incoming().flatten() {
            let Ok(mut server) = std::net::TcpStream::connect(upstream) else { return };
            let (mut from, mut to) = (server.try_clone().unwrap(), tool.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            std::thread::spawn(move || {
                let mut bytes = [0; 65_536];
                while let Ok(len @ 1..) = tool.read(&mut bytes) {
                    if bytes[..len].windows(9).any(|it| it == b"\nsession\r") {
                        converse(&mut Client::connect(upstream).unwrap(), "DEL session => 0");
                    }
                    server.write_all(&bytes[..len]).unwrap();
                }
            });
        }
    });
    let said = site.ctl(&format!("undo-flush @a --at {at}"), false);
    assert!(said.contains("overtaken   db0 \"session\"") && !said.contains("\"kept\""), "{said}");
    talk(&server, "GET kept => 1");
}

/// A standby logs its source's flush as an older release does, without a promise of tombstones.
#[test]
fn undo_without_logged_deletions_restores_the_keys_and_fails() {
    let site = Site::new().unwrap();
    let primary = site.start("east", "--archive @a").unwrap();
    talk(&primary, "SET k 1 => OK");
    site.run(&primary, "archive mark @a full", true);
    let standby = site.start("west", "--standby-of @a --archive @b").unwrap();
    standby.client().unwrap().await_reply("GET k", "1").unwrap();
    site.run(&standby, "archive mark @b full", true);
    talk(&primary, "FLUSHALL => OK");
    site.run(&primary, "archive mark @a flushed", true);
    site.run(&standby, "promote --force", true);
    let said = site.run(&standby, "undo-flush @b", false);
    assert!(said.contains("did not log deletions"), "{said}");
    talk(&standby, "GET k => 1");
}
