//! Tests a real server whose active cores change while clients write (ADR 125).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::client::encode;
use harness::{Client, Server};

const WRITERS: usize = 6;
const KEYS: usize = 8;

fn start(directory: &tempfile::TempDir, flags: &str) -> Server {
    let flags = format!("--enable-debug-command yes --log-segment-bytes 1mb {flags}");
    Server::start(directory.path(), &flags.split_whitespace().collect::<Vec<_>>()).unwrap()
}

/// Increments the writer's keys in pipelines, and returns the last value that all of them reached.
fn count(address: SocketAddr, writer: usize, is_done: &AtomicBool) -> usize {
    let mut client = Client::connect(address).unwrap();
    let commands = (0..KEYS).flat_map(|key| encode(&["INCR", &format!("{writer}:{key}")]));
    let commands = Vec::from_iter(commands);
    let rounds = (1..1_000_000).take_while(|_| !is_done.load(Ordering::Relaxed));
    let pipeline = |round: &usize| {
        client.send_raw(&commands).unwrap();
        (0..KEYS).for_each(|_| assert_eq!(client.read().unwrap().flat(), round.to_string()));
    };
    rounds.inspect(pipeline).last().unwrap_or(0)
}

#[test]
fn writes_survive_changes_of_the_active_cores_and_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(&directory, "--cores-max 4 --checkpoint-log-bytes 65536");
    let (address, is_done) = (server.address(), &AtomicBool::new(false));
    let counts: Vec<usize> = std::thread::scope(|scope| {
        let spawn = |writer| scope.spawn(move || count(address, writer, is_done));
        let writers = Vec::from_iter((0..WRITERS).map(spawn));
        let changed = [4, 1, 2, 4, 3, 1, 4].into_iter().try_for_each(|count| {
            harness::cases::activate_cores(&mut Client::connect(address)?, count)
        });
        is_done.store(true, Ordering::Relaxed);
        changed.unwrap();
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });
    server.kill().unwrap();
    let server = start(&directory, "--cores-max 4");
    let mut client = server.client().unwrap();
    for (writer, count) in counts.into_iter().enumerate().filter(|(_, count)| *count > 0) {
        for key in 0..KEYS {
            let value = client.run(&format!("GET {writer}:{key}")).unwrap();
            assert_eq!(value.flat(), count.to_string());
        }
    }
}

#[test]
fn the_setting_cores_fixes_the_number() {
    for (flags, active) in [("--cores-max 3", 1), ("--cores 3", 3), ("--cores 3 --cores-max 5", 3)]
    {
        let directory = tempfile::tempdir().unwrap();
        let server = start(&directory, flags);
        let info = server.client().unwrap().run("INFO server").unwrap().flat();
        let expected = format!("cores:3\r\nactive_cores:{active}\r\nshards:3\r\n");
        assert!(info.contains(&expected), "{flags}: {info}");
    }
}

#[test]
fn a_log_that_lost_writes_is_refused_after_a_change() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(&directory, "--cores-max 2");
    let mut client = server.client().unwrap();
    harness::cases::activate_cores(&mut client, 2).unwrap();
    client.run("MSET a 1 b 2 c 3 d 4").unwrap();
    server.stop().unwrap();
    std::fs::remove_dir_all(directory.path().join("core-1")).unwrap();
    let said = Server::refuses(directory.path(), &["--cores-max", "2"]).unwrap();
    assert!(said.contains("is missing"), "{said}");
}
