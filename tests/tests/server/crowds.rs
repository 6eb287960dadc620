//! Tests many clients and slow ones: the others keep working, and memory stays bounded.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use harness::cases::{check, with_cores};
use harness::{Client, Server, Value};
use rustix::process::{Resource, getrlimit};

/// The default `maxclients`. Tests use fewer clients if the hard open-file limit requires it.
const CROWD: u64 = 10_000;
/// Descriptors that other tests of this process may have meanwhile.
const RESERVED: u64 = 1_000;
/// Memory limit per idle client: its state and its kernel completions.
const IDLE_CLIENT_BYTES_MAX: u64 = 4096;

/// Serializes the tests: there are descriptors for only one at a time.
static ONE_CROWD: Mutex<()> = Mutex::new(());

/// Call after starting a server, which also raises this process's limit.
fn crowd_size() -> usize {
    let current = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    current.saturating_sub(RESERVED).min(CROWD) as usize
}

fn connect(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.address()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream
}

/// Retries until the server accepts a client.
fn await_place(server: &Server) -> Client {
    let began = Instant::now();
    loop {
        let mut client = server.client().unwrap();
        if client.run("PING").is_ok_and(|reply| reply.flat() == "PONG") {
            return client;
        }
        assert!(began.elapsed() < Duration::from_secs(60), "no place comes free");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn expect(stream: &mut TcpStream, reply: &[u8]) {
    let mut got = vec![0; reply.len()];
    stream.read_exact(&mut got).unwrap();
    assert_eq!(String::from_utf8_lossy(&got), String::from_utf8_lossy(reply));
}

fn resident_bytes(server: &Server) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.id())).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

#[test]
fn a_thousand_clients_at_once() {
    let _crowd = ONE_CROWD.lock().unwrap_or_else(PoisonError::into_inner);
    with_cores(&[], |server| {
        let mut clients: Vec<Client> = (0..1000).map(|_| server.client().unwrap()).collect();
        for (n, client) in clients.iter_mut().enumerate() {
            client.send(&["SET", &format!("c{n}"), &n.to_string()]).unwrap();
        }
        for client in &mut clients {
            assert_eq!(client.read().unwrap(), Value::ok());
        }
        check(&mut clients[0], "DBSIZE", Value::Integer(1000));
    });
}

#[test]
fn ten_thousand_clients_and_one_that_sends_a_byte_at_a_time() {
    let _crowd = ONE_CROWD.lock().unwrap_or_else(PoisonError::into_inner);
    for cores in ["1", "2"] {
        let directory = tempfile::tempdir().unwrap();
        let server = Server::start(directory.path(), &["--cores", cores]).unwrap();
        let before = resident_bytes(&server);
        let mut crowd: Vec<TcpStream> = (1..crowd_size()).map(|_| connect(&server)).collect();
        let mut slow = connect(&server);
        let spelled = std::thread::spawn(move || {
            slow.set_nodelay(true).unwrap();
            for byte in b"*3\r\n$3\r\nSET\r\n$4\r\nslow\r\n$4\r\nword\r\n" {
                slow.write_all(&[*byte]).unwrap();
                std::thread::sleep(Duration::from_millis(30));
            }
            expect(&mut slow, b"+OK\r\n");
        });
        let mut rounds = 0;
        while rounds < 2 || !spelled.is_finished() {
            for stream in &mut crowd {
                stream.write_all(b"INCR rounds\r\nPING\r\n").unwrap();
            }
            for (n, stream) in crowd.iter_mut().enumerate() {
                // Replies to INCR come in some order over the clients.
                let mut byte = [0];
                while byte != *b"\n" {
                    stream.read_exact(&mut byte).unwrap_or_else(|e| panic!("client {n}: {e}"));
                }
                expect(stream, b"+PONG\r\n");
            }
            rounds += 1;
        }
        spelled.join().unwrap();
        let idle_bytes = (resident_bytes(&server) - before) / crowd.len() as u64;
        assert!(idle_bytes <= IDLE_CLIENT_BYTES_MAX, "{idle_bytes} bytes a client");
        let increments = (rounds * crowd.len()).to_string();
        drop(crowd);
        // Descriptors are freed as the server notices the disconnects.
        let mut client = await_place(&server);
        assert_eq!(client.run("GET rounds").unwrap(), Value::bulk(&increments));
        assert_eq!(client.run("GET slow").unwrap(), Value::bulk("word"));
        server.stop().unwrap();
    }
}

/// Each client moves what it gets on to the next one: one push serves them all.
#[test]
fn a_chain_of_blocked_moves_as_long_as_the_crowd() {
    let _crowd = ONE_CROWD.lock().unwrap_or_else(PoisonError::into_inner);
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path(), &["--cores", "1"]).unwrap();
    let mut crowd: Vec<TcpStream> = (1..crowd_size()).map(|_| connect(&server)).collect();
    for (n, stream) in crowd.iter_mut().enumerate() {
        write!(stream, "BLMOVE k{n} k{} LEFT RIGHT 0\r\n", n + 1).unwrap();
    }
    let mut client = server.client().unwrap();
    let waiting = format!("blocked_clients:{}\r\n", crowd.len());
    let all_wait = |value: &Value| match value {
        Value::Bulk(text) => String::from_utf8_lossy(text).contains(&waiting),
        _ => false,
    };
    while !all_wait(&client.run("INFO clients").unwrap()) {
        std::thread::yield_now();
    }
    assert_eq!(client.run("LPUSH k0 x").unwrap(), Value::Integer(1));
    for stream in &mut crowd {
        expect(stream, b"$1\r\nx\r\n");
    }
    let last = format!("LLEN k{}", crowd.len());
    assert_eq!(client.run(&last).unwrap(), Value::Integer(1));
    server.stop().unwrap();
}
