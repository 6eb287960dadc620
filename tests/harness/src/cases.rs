//! Helpers for tests of the real binary: run a test with one core, two cores and a cluster, and
//! compare commands' replies with expected values.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Client, Cluster, Server, Value};

/// Runs `test` on a server with one core and on one with two, in new directories.
pub fn with_cores(extra_flags: &[&str], test: impl Fn(&Server)) {
    for cores in ["1", "2"] {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let arguments = [&["--cores", cores], extra_flags].concat();
        let server = Server::start(directory.path(), &arguments).expect("it starts");
        test(&server);
        server.stop().expect("it stops in good order");
    }
}

/// Runs `test` with one core, with two, and through each node of a cluster that has no keys.
pub fn everywhere(test: impl Fn(SocketAddr)) {
    // The first election takes seconds, which the standalone runs use.
    let cluster = Cluster::start_steady(3).expect("it starts");
    with_cores(&[], |server| test(server.address()));
    cluster.leader().expect("a node leads");
    for address in cluster.addresses() {
        check(&mut Client::connect(address).expect("a connection"), "FLUSHALL", Value::ok());
        test(address);
    }
}

#[track_caller]
pub fn check(client: &mut Client, command: &str, expected: Value) {
    assert_eq!(client.run(command).expect("a reply"), expected, "{command}");
}

pub fn error(text: &str) -> Value {
    Value::Error(text.into())
}

/// An array of bulk strings.
pub fn words(texts: &[&str]) -> Value {
    Value::Array(texts.iter().map(|text| Value::bulk(text)).collect())
}

/// The confirmation that SUBSCRIBE and its variants send for each name.
pub fn confirmation(verb: &str, name: &str, count: i64) -> Value {
    Value::Array(vec![Value::bulk(verb), Value::bulk(name), Value::Integer(count)])
}

/// A number in a user's line of `INFO userstats`; 0 if the user has no line.
pub fn user_count(client: &mut Client, user: &str, name: &str) -> u64 {
    let info = client.run("INFO userstats").expect("a reply").flat();
    let line = info.lines().find_map(|line| line.strip_prefix(&format!("userstat_{user}:")));
    line.map_or(0, |line| {
        let value = line.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        value.and_then(|value| value.parse().ok()).expect(line)
    })
}

/// Runs commands that are separated by `; `. Each may be followed by ` => ` and its flat reply.
#[track_caller]
pub fn converse(client: &mut Client, script: &str) {
    for line in script.split("; ") {
        let mut parts = line.split(" => ");
        let reply = client.run(parts.next().unwrap_or_default()).expect("a reply").flat();
        assert_eq!(parts.next().unwrap_or(&reply), reply, "{line}");
    }
}

/// Compares the next message, in its flat form.
#[track_caller]
pub fn hear(client: &mut Client, expected: &str) {
    assert_eq!(client.read().expect(expected).flat(), expected);
}

/// Asks for a number of active cores until the server has it.
pub fn activate_cores(client: &mut Client, count: usize) -> Result<()> {
    let began = Instant::now();
    while !client.run("INFO server")?.flat().contains(&format!("active_cores:{count}\r")) {
        ensure!(began.elapsed() < Duration::from_secs(60), "{count} cores are never active");
        client.run(&format!("DEBUG ACTIVE-CORES {count}"))?;
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}
