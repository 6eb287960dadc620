//! Tests the process environment: unread log output, signals and limits.

use std::fs::File;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use harness::cases::{check, with_cores};
use harness::cluster::TOKEN;
use harness::encryption::give_key;
use harness::ports::Port;
use harness::server::{binary, forbid};
use harness::{Client, Cluster, Server, Value};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Connects to a server whose log is unavailable.
fn await_client(port: u16) -> Client {
    let began = Instant::now();
    loop {
        let client = Client::connect(SocketAddr::from(([127, 0, 0, 1], port)));
        match client.and_then(|mut client| Ok((client.run("PING")?, client))) {
            Ok((said, client)) if said == Value::Simple("PONG".into()) => return client,
            other => assert!(began.elapsed() < WAIT_MAX, "{:?}", other.map(|(said, _)| said)),
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn start_with_log(port: u16, directory: &std::path::Path, log: Stdio) -> Child {
    give_key(&mut Command::new(binary().unwrap()))
        .args(["--cores", "1", "--log-segment-bytes", "1048576", "--port", &port.to_string()])
        .arg("--dir")
        .arg(directory)
        .stderr(log)
        .spawn()
        .unwrap()
}

#[test]
fn a_log_on_a_full_disk_or_without_a_reader_ends_no_server() {
    let full = || Stdio::from(File::options().write(true).open("/dev/full").unwrap());
    let without_reader = || Stdio::from(std::io::pipe().unwrap().1);
    for (log, what) in [(full(), "full disk"), (without_reader(), "closed pipe")] {
        let (port, directory) = (Port::reserve().unwrap(), tempfile::tempdir().unwrap());
        let mut server = start_with_log(port.number, directory.path(), log);
        let mut client = await_client(port.number);
        check(&mut client, "SET key value", Value::ok());
        // Shutdown logs too.
        client.send(&["SHUTDOWN"]).unwrap();
        assert!(client.read().is_err());
        assert_eq!(server.wait().unwrap().code(), Some(0), "{what}");
        // So does a failed start.
        std::fs::write(directory.path().join("node.toml"), "no node").unwrap();
        let mut refused = start_with_log(port.number, directory.path(), full());
        assert_eq!(refused.wait().unwrap().code(), Some(1), "{what}");
    }
}

#[test]
fn a_cluster_without_readers_of_its_logs_hands_over_and_goes_on() {
    let mut cluster = Cluster::start(3).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.servers.iter_mut().flatten().for_each(Server::close_log);
    assert_eq!(cluster.ask("SET key value").unwrap(), Value::ok());
    cluster.stop(leader).unwrap();
    assert_eq!(cluster.ask("GET key").unwrap(), Value::bulk("value"));
    cluster.start_node(leader).unwrap();
    // The node catches up, and may become leader again.
    cluster.await_equal().unwrap();
    for place in 0..3 {
        cluster.stop(place).unwrap();
    }
}

#[test]
fn sighup_is_ignored() {
    with_cores(&[], |server| {
        server.signal(libc::SIGHUP);
        check(&mut server.client().unwrap(), "SET key value", Value::ok());
    });
    let cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    cluster.servers.iter().flatten().for_each(|server| server.signal(libc::SIGHUP));
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    check(&mut client, "PING", Value::Simple("PONG".into()));
    assert_eq!(cluster.ask("SET key value").unwrap(), Value::ok());
}

/// A container's PID 1 receives only the signals that it handles.
#[test]
#[ignore = "needs user namespaces"]
fn process_1_ends_by_sigterm_while_it_waits_for_its_cluster() {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--pid", "--fork", "--kill-child"]);
        command
    };
    assert!(unshare().arg("true").status().unwrap().success(), "user namespaces are forbidden");
    let directory = tempfile::tempdir().unwrap();
    let mut command = unshare();
    command.arg(binary().unwrap());
    let nobody = Port::reserve().unwrap();
    let join = format!("127.0.0.1:{}", nobody.number);
    let arguments = ["--join", &join, "--cluster-token", TOKEN, "--peer-port", "0"];
    let server = Server::start_waiting_by(command, directory.path(), &arguments).unwrap();
    let id = server.id();
    let inner = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
    let told = Command::new("kill").args(["-TERM", inner.trim()]).status().unwrap();
    assert!(told.success());
    server.await_end().unwrap();
}

#[test]
fn a_second_signal_ends_at_once_unless_it_follows_the_first_closely() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let mut client = server.client().unwrap();
    check(&mut client, "SETRANGE large 67108863 y", Value::Integer(64 << 20));
    // An unread reply delays shutdown by a few seconds, if it exceeds the socket buffers. Many
    // small replies would not do: shutdown skips the commands that have not run yet.
    let mut greedy = server.client().unwrap();
    greedy.send(&["GET", "large"]).unwrap();
    let is_unread = |client: &mut Client| {
        let Value::Bulk(list) = client.run("CLIENT LIST").unwrap() else { panic!() };
        let list = String::from_utf8(list).unwrap();
        list.split("omem=").skip(1).any(|rest| rest.split(' ').next().unwrap().len() > 6)
    };
    while !is_unread(&mut client) {
        std::thread::yield_now();
    }
    server.signal(libc::SIGTERM);
    server.signal(libc::SIGINT);
    // Repeat the request once the first is over a second old.
    std::thread::sleep(Duration::from_millis(1_200));
    // That second begins when the server receives the request, which may be late.
    let says_so = (0..300).any(|_| {
        server.signal(libc::SIGTERM);
        let line = "second shutdown signal: exiting immediately";
        server.await_line(line, Duration::from_millis(200)).is_some()
    });
    assert!(says_so);
    assert_eq!(server.await_status().unwrap().code(), Some(1));
}

/// Mimics systemd's `SystemCallFilter=~@resources`, which Debian's Redis unit uses.
#[test]
fn a_start_that_may_not_pin_its_threads_says_so_and_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(binary().unwrap());
    forbid(&mut command, libc::SYS_sched_setaffinity);
    let server = Server::start_by(command, directory.path(), &[]).unwrap();
    let said = server.said_at_start();
    assert!(said.contains("thread not pinned, which may add latency"), "{said}");
    check(&mut server.client().unwrap(), "SET key value", Value::ok());
    server.stop().unwrap();
}
