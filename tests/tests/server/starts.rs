//! Tests startup: refused starts, and the handling of options.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::cases::{check, error};
use harness::encryption::give_key;
use harness::server::{binary, forbid, forbid_io_uring};
use harness::{Client, Cluster, Server, Value};

/// The binary in a container that allows no io_uring.
fn without_io_uring() -> Command {
    let mut command = Command::new(binary().unwrap());
    command.env_remove("QUORING_IO");
    forbid_io_uring(&mut command);
    command
}

#[test]
fn without_io_uring_a_start_that_asks_for_it_makes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let asked = ["--cores", "1", "--io", "uring"];
    let said = Server::refuses_by(without_io_uring(), &data, &asked).unwrap();
    assert!(said.contains("io_uring is forbidden here"), "{said}");
    assert!(!data.exists(), "the directory was made before");
}

#[test]
fn whatever_of_io_uring_is_forbidden_a_start_goes_on_without() {
    for call in [libc::SYS_io_uring_register, libc::SYS_io_uring_enter] {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new(binary().unwrap());
        command.env_remove("QUORING_IO");
        forbid(&mut command, call);
        let server = Server::start_by(command, directory.path(), &["--cores", "1"]).unwrap();
        let said = server.said_at_start().to_owned();
        assert!(said.contains("falling back to epoll"), "{said}");
        server.stop().unwrap();
    }
}

#[test]
fn without_io_uring_clients_are_served_and_what_is_acknowledged_stays() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = without_io_uring();
    // Older seccomp filters also forbid `epoll_pwait2`.
    forbid(&mut command, libc::SYS_epoll_pwait2);
    let server = Server::start_by(command, directory.path(), &["--cores", "2"]).unwrap();
    let said = server.said_at_start();
    assert!(said.contains("epoll") && said.contains("io_uring is forbidden here"), "{said}");
    let mut client = server.client().unwrap();
    for number in 0..100 {
        check(&mut client, &format!("SET key-{number} {number}"), Value::ok());
    }
    let Value::Bulk(info) = client.run("INFO server").unwrap() else { panic!("INFO is text") };
    let info = String::from_utf8(info).unwrap();
    assert!(info.contains("multiplexing_api:epoll"), "{info}");
    server.kill().unwrap();
    let mut command = Command::new(binary().unwrap());
    command.env_remove("QUORING_IO");
    let server = Server::start_by(command, directory.path(), &["--cores", "1"]).unwrap();
    let mut client = server.client().unwrap();
    for number in 0..100 {
        check(&mut client, &format!("GET key-{number}"), Value::bulk(&number.to_string()));
    }
    server.stop().unwrap();
}

#[test]
fn a_log_level_that_is_none_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let run = |level: &str| {
        let mut command = Command::new(binary().unwrap());
        command.env("QUORING_LOG", level);
        command
    };
    let data = directory.path().join("data");
    let said = Server::refuses_by(run("verbose"), &data, &["--cores", "1"]).unwrap();
    let expected = "QUORING_LOG has 'verbose', which is not a level: use one of off, error, warn, \
                info, debug, trace, or PART=LEVEL";
    assert!(said.contains(expected), "{said}");
    assert!(!data.exists());
    let server = Server::start_by(run("warn,server=info,quoring=info"), &data, &["--cores", "1"]);
    server.unwrap().stop().unwrap();
}

/// The binary with a file size limit of `kib`.
fn with_files_of(kib: u32) -> Command {
    let mut command = Command::new("bash");
    command.args(["-c", &format!("ulimit -f {kib}; exec \"$0\" \"$@\"")]).arg(binary().unwrap());
    command
}

#[test]
fn a_limit_of_file_sizes_is_told_where_it_is_met() {
    let directory = tempfile::tempdir().unwrap();
    let said = Server::refuses_by(with_files_of(512), directory.path(), &["--cores", "1"]).unwrap();
    assert!(said.contains("File too large"), "at the start: {said}");
    // Existing segments cannot be written beyond the limit either.
    Server::start(directory.path(), &["--cores", "1"]).unwrap().stop().unwrap();
    let server = Server::start_by(with_files_of(64), directory.path(), &["--cores", "1"]).unwrap();
    let mut client = server.client().unwrap();
    let set = format!("SET key {}", "x".repeat(10_000));
    let refused = (0..20).find(|_| !matches!(client.run(&set), Ok(reply) if reply == Value::ok()));
    assert!(refused.is_some(), "200 KB were acknowledged");
    let said = server.await_line("File too large", Duration::from_secs(60));
    assert!(said.is_some(), "it ended without a word");
}

/// Startup must not mistake a log that has lost its end for a complete one.
#[test]
fn a_log_that_is_missing_or_empty_is_refused() {
    for cores in [1, 2] {
        let directory = tempfile::tempdir().unwrap();
        let cores = ["--cores", &cores.to_string()];
        let server = Server::start(directory.path(), &cores).unwrap();
        let mut client = server.client().unwrap();
        for key in 0..100 {
            assert_eq!(client.run(&format!("SET key:{key} {key}")).unwrap(), Value::ok());
        }
        server.kill().unwrap();
        let core = directory.path().join(format!("core-{}", cores[1].parse::<u16>().unwrap() - 1));
        let segment = std::fs::read_dir(&core).unwrap().last().unwrap().unwrap().path();
        let aside = directory.path().join("aside");
        let refused = || {
            let said = Server::refuses(directory.path(), &cores).unwrap();
            let name = segment.file_name().unwrap().to_str().unwrap();
            assert!(said.contains(&format!("{name} is missing, or empty")), "{said}");
        };
        std::fs::rename(&core, &aside).unwrap();
        refused();
        // The refused start created no replacement.
        std::fs::rename(&aside, &core).unwrap();
        std::fs::rename(&segment, &aside).unwrap();
        refused();
        std::fs::write(&segment, "").unwrap();
        refused();
        std::fs::rename(&aside, &segment).unwrap();
        let server = Server::start(directory.path(), &cores).unwrap();
        assert_eq!(server.client().unwrap().run("DBSIZE").unwrap(), Value::Integer(100));
        server.stop().unwrap();
    }
}

/// A disk may still carry out what a killed process has written; such writes keep their locks.
#[test]
fn a_start_waits_for_writes_of_the_process_before() {
    for cores in ["1", "2"] {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::start(directory.path(), &["--cores", cores]).unwrap();
        check(&mut server.client().unwrap(), "SET key value", Value::ok());
        server.kill().unwrap();
        let segment = directory.path().join("core-0").join("0000000000000001.log");
        let written = std::fs::File::options().write(true).open(segment).unwrap();
        written.lock().unwrap();
        let mut command = Command::new(binary().unwrap());
        command.args(["--port", "0", "--cores", cores, "--dir"]).arg(directory.path());
        let mut next = give_key(&mut command).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(next.stderr.take().unwrap()).lines();
        let mut said = lines.by_ref().map_while(Result::ok);
        let first = said.find(|line| {
            line.contains("waiting for the previous process") || line.contains("ready")
        });
        assert!(
            first.as_ref().is_some_and(|line| line.contains("waiting for the previous process")),
            "{first:?}"
        );
        drop(written);
        assert!(said.any(|line| line.contains("ready")), "it goes on");
        next.kill().unwrap();
        next.wait().unwrap();
    }
}

/// No connection is refused during startup, however many are made.
#[test]
fn clients_hear_why_they_wait_while_data_are_loaded() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    check(&mut server.client().unwrap(), "SET key value", Value::ok());
    server.kill().unwrap();
    // Startup blocks on this file.
    let segment = directory.path().join("core-0").join("0000000000000001.log");
    let written = std::fs::File::options().write(true).open(segment).unwrap();
    written.lock().unwrap();
    let mut server = Server::start_loading(directory.path(), &["--cores", "2"]).unwrap();
    let mut clients: Vec<_> = (0..300).map(|_| server.client().unwrap()).collect();
    for client in clients.iter_mut().rev().take(200) {
        let Value::Error(why) = client.run("GET key").unwrap() else { panic!("it is loaded") };
        assert!(why.starts_with("LOADING Quoring is loading the dataset in memory"), "{why}");
    }
    let Value::Bulk(info) = server.client().unwrap().run("INFO").unwrap() else { panic!() };
    let info = String::from_utf8(info).unwrap();
    for field in ["redis_version:7", "quoring_ready:0", "loading:1"] {
        assert!(info.contains(field), "{info}");
    }
    // The handshakes of libraries, with the replies of Redis 8.8 or Valkey 9 while they load.
    let mut library = server.client().unwrap();
    for (command, expected) in [
        ("CLIENT TRACKING ON OPTIN", "OK"),
        ("client no-touch on", "OK"),
        ("CLIENT NO-EVICT ON", "OK"),
        ("CLIENT CAPA redirect", "OK"),
        (
            "CLIENT MAINT_NOTIFICATIONS ON",
            "ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.",
        ),
        ("CLUSTER SLOTS", "ERR This instance has cluster support disabled"),
        ("ECHO Tracer", "Tracer"),
        ("SUBSCRIBE News", "subscribe News 1"),
        ("PSUBSCRIBE n*", "psubscribe n* 2"),
    ] {
        assert_eq!(library.run(command).unwrap().flat(), expected);
    }
    let address = server.address();
    let comer = std::thread::spawn(move || {
        loop {
            // A client may be disconnected after its reply, but never refused.
            let mut client = Client::connect(address).unwrap();
            if client.run("GET key").ok() == Some(Value::bulk("value")) {
                break client.run("INFO server").unwrap();
            }
        }
    });
    drop(written);
    server.await_ready().unwrap();
    let Value::Bulk(info) = comer.join().unwrap() else { panic!() };
    assert!(String::from_utf8(info).unwrap().contains("quoring_ready:1"));
    server.stop().unwrap();
}

#[test]
fn settings_of_the_start_can_be_read_and_not_changed() {
    let directory = tempfile::tempdir().unwrap();
    let get = |server: &Server, name: &str| {
        let reply = server.client().unwrap().run(&format!("CONFIG GET {name}")).unwrap();
        let Value::Array(pair) = reply else { panic!("{reply:?}") };
        assert_eq!(pair[0], Value::bulk(name));
        let Value::Bulk(value) = &pair[1] else { panic!("{pair:?}") };
        String::from_utf8(value.clone()).unwrap()
    };
    let server = Server::start(directory.path(), &["--cores", "1", "--shards", "3"]).unwrap();
    server.stop().unwrap();
    let server = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    assert_eq!(get(&server, "shards"), "3", "those of the directory");
    for name in ["node", "nodes", "join", "advertise"] {
        assert_eq!(get(&server, name), "");
        let refused = format!(
            "ERR CONFIG SET failed (possibly related to argument '{name}') - can't set immutable \
             config"
        );
        check(&mut server.client().unwrap(), &format!("CONFIG SET {name} 1"), error(&refused));
    }
    let unknown = "ERR Unknown option or number of arguments for CONFIG SET - 'shard'";
    check(&mut server.client().unwrap(), "CONFIG SET shard 1", error(unknown));
    let cluster = Cluster::start_steady(3).unwrap();
    for (place, server) in cluster.servers.iter().flatten().enumerate() {
        assert_eq!(get(server, "node"), (place + 1).to_string());
        let nodes = get(server, "nodes");
        assert_eq!(nodes.split(',').count(), 3, "{nodes}");
        assert!(nodes.starts_with("1=127."), "{nodes}");
    }
}

#[test]
fn misspelt_variable_of_a_setting_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(binary().unwrap());
    command.env("QUORING_REQUIRE_PASS", "secret");
    let refusal = Server::refuses_by(command, directory.path(), &[]).unwrap();
    assert!(refusal.contains("must be spelt QUORING_REQUIREPASS"), "{refusal}");
}
