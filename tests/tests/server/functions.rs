//! Tests function libraries with restarts, transactions, long calls, export and import.

use std::ffi::OsStr;

use harness::server::ctl;
use harness::{Client, Server, Value};

fn load(client: &mut Client, name: &str, body: &str) -> String {
    let source =
        format!("#!lua name={name}\nredis.register_function('{name}', function() {body} end)");
    client.send(&["FUNCTION", "LOAD", "REPLACE", &source]).unwrap();
    client.read().unwrap().flat()
}

#[test]
fn libraries_survive_kills_from_log_and_checkpoint() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..4 {
        let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
        for mut client in (0..8).map(|_| server.client().unwrap()).filter(|_| round > 0) {
            assert_eq!(client.run("FCALL kept 0").unwrap(), Value::Integer(round - 1));
            assert!(client.run("FCALL gone 0").unwrap().flat().contains("not found"));
        }
        let client = &mut server.client().unwrap();
        load(client, "gone", "return 1");
        load(client, "kept", &format!("return {round}"));
        for command in ["SAVE", "FLUSHALL", "FUNCTION DELETE gone"].iter().skip(round as usize % 2)
        {
            assert_eq!(client.run(command).unwrap(), Value::ok());
        }
        server.kill().unwrap();
    }
}

#[test]
fn killed_transaction_leaves_no_library() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    let (mut caller, mut other) = (server.client().unwrap(), server.client().unwrap());
    caller.run("MULTI").unwrap();
    load(&mut caller, "endless", "redis.call('MSET', 'k', 1, 'x', 1) while true do end");
    caller.run("FCALL endless 0").unwrap();
    caller.send(&["EXEC"]).unwrap();
    other.await_reply("FUNCTION STATS", "endless").unwrap();
    other.await_reply("FUNCTION KILL", "OK").unwrap();
    assert!(caller.read().unwrap().flat().contains("FUNCTION KILL"));
    assert_eq!(caller.run("DBSIZE").unwrap(), Value::Integer(0));
    for command in ["FCALL endless 0", "FUNCTION DELETE endless"] {
        assert!(caller.run(command).unwrap().flat().contains("not found"));
    }
}

#[test]
fn export_and_import_carry_libraries() {
    let directory = tempfile::tempdir().unwrap();
    let [from, to] = ["a", "b"]
        .map(|name| Server::start(&directory.path().join(name), &["--cores", "2"]).unwrap());
    load(&mut from.client().unwrap(), "carried", "return 7");
    let file = directory.path().join("dump.rdb");
    for (act, server) in [("export", &from), ("import", &to)] {
        let at = server.address().to_string();
        let (is_done, said) =
            ctl(&[act, file.to_str().unwrap(), "--at", &at].map(OsStr::new)).unwrap();
        assert!(is_done, "{said}");
    }
    assert_eq!(to.client().unwrap().run("FCALL carried 0").unwrap(), Value::Integer(7));
}

#[test]
fn long_call_writes_nothing_during_a_pause() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    let (mut caller, mut other) = (server.client().unwrap(), server.client().unwrap());
    load(&mut caller, "endless", "redis.call('INCR', 'k') while true do end");
    caller.send(&["FCALL", "endless", "0"]).unwrap();
    other.await_reply("FUNCTION STATS", "endless").unwrap();
    other.run("CLIENT PAUSE 100000 WRITE").unwrap();
    assert_eq!(other.run("EXISTS k").unwrap(), Value::Integer(0));
    other.run("CLIENT UNPAUSE").unwrap();
    other.run("CONFIG SET busy-blocks-node yes busy-reply-threshold 1").unwrap();
    other.await_reply("PING", "BUSY").unwrap();
    other.await_reply("FUNCTION KILL", "OK").unwrap();
    assert!(caller.read().unwrap().flat().contains("FUNCTION KILL"));
    assert_eq!(other.run("EXISTS k").unwrap(), Value::Integer(0));
}

#[test]
fn pause_stops_a_running_function_whose_replacement_only_reads() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let (mut caller, mut other) = (server.client().unwrap(), server.client().unwrap());
    load(&mut other, "f", "while true do end");
    caller.send(&["FCALL", "f", "0"]).unwrap();
    other.await_reply("INFO", "long_scripts:1").unwrap();
    let reader = "#!lua name=f\nredis.register_function{function_name = 'f',
        callback = function() return 7 end, flags = {'no-writes'}}";
    other.send(&["FUNCTION", "LOAD", "REPLACE", reader]).unwrap();
    assert_eq!(other.read().unwrap().flat(), "f");
    other.run("CLIENT PAUSE 600000 WRITE").unwrap();
    other.await_reply("INFO", "long_scripts:0").unwrap();
    other.run("CLIENT UNPAUSE").unwrap();
    assert_eq!(caller.read().unwrap(), Value::Integer(7));
}
