//! CLIENT REPLY inside MULTI, which leaves elements out of EXEC's array.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use harness::Server;

use super::{WAIT_MAX, start};

/// Commands, and the lines that Redis 8.8 sends for them, without `+QUEUED`. The first is
/// Redisson's atomic batch with `skipResult`. `ON`, `OFF` and `SKIP` stand for CLIENT REPLY.
const CASES: &[(&str, &str)] = &[
    ("MULTI;INCR K;OFF;EXEC;ON", "+OK *2 :1 +OK"),
    ("MULTI;INCR K;OFF;INCR K;EXEC;INCR K;ON", "+OK *3 :1 +OK"),
    ("MULTI;INCR K;OFF;INCR K;ON;INCR K;EXEC;INCR K", "+OK *5 :1 +OK :3 :4"),
    ("MULTI;INCR K;SKIP;INCR K;INCR K;EXEC;INCR K;INCR K", "+OK *4 :1 :2 :3 :5"),
    ("MULTI;SKIP;ON;INCR K;EXEC;INCR K;INCR K", "+OK *3 +OK :1 :3"),
    ("MULTI;SKIP;OFF;INCR K;EXEC;INCR K;ON;INCR K", "+OK *3 +OK :3"),
    ("MULTI;OFF;SKIP;ON;INCR K;EXEC;INCR K;INCR K", "+OK *4 +OK :1 :2 :3"),
    ("OFF;MULTI;INCR K;ON;INCR K;EXEC;INCR K", "+OK :2 :3"),
    ("OFF;MULTI;SKIP;EXEC;ON;INCR K", "+OK :1"),
    ("SKIP;MULTI;INCR K;SKIP;EXEC;INCR K;INCR K", "*2 :1 :3"),
    ("MULTI;INCR K;CLIENT REPLY no;INCR K;EXEC;INCR K", "+OK *3 :1 -ERR syntax error :2 :3"),
    ("MULTI;OFF;DISCARD;INCR K", "+OK +OK :1"),
    ("MULTI;SKIP;EXEC;MULTI;INCR K;EXEC", "+OK *1 *1 :1"),
    ("MULTI;EVAL return(7) 0;OFF;EVAL return(8) 0;EXEC;ON", "+OK *3 :7 +OK"),
    ("MULTI;OFF;SELECT 1;INCR K;EXEC;ON;GET K", "+OK *3 +OK $1 1"),
    ("WATCH K;INCR K;MULTI;OFF;EXEC;ON", "+OK :1 +OK *-1 +OK"),
];

/// Sends each case on a connection of its own, behind the commands of `prefix`.
fn send_cases(address: SocketAddr, prefix: &str) -> Vec<TcpStream> {
    let send = |(number, (commands, _)): (usize, &(&str, &str))| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        let key = format!(" {}:{number}", address.port());
        let lines = prefix.split_terminator(';').chain(commands.split(';')).chain(["QUIT"]);
        let text = String::from_iter(lines.map(|line| match line {
            "ON" | "OFF" | "SKIP" => format!("CLIENT REPLY {line}\r\n"),
            _ => line.replace(" K", &key) + "\r\n",
        }));
        stream.write_all(text.as_bytes()).unwrap();
        stream
    };
    CASES.iter().enumerate().map(send).collect()
}

fn check_cases(streams: Vec<TcpStream>, prefix: &str) {
    for (mut stream, (commands, expected)) in streams.into_iter().zip(CASES) {
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        let lines = Vec::from_iter(text.lines().filter(|line| *line != "+QUEUED"));
        assert_eq!(lines.join(" "), format!("{prefix}{expected} +OK"), "{commands}");
    }
}

#[test]
fn client_reply_inside_multi_gives_the_bytes_of_redis_at_every_server() {
    let (cluster, ..) = start();
    let directory = tempfile::tempdir().unwrap();
    let standalone = Server::start(directory.path(), &["--cores", "2"]).unwrap();
    for address in cluster.addresses().into_iter().chain([standalone.address()]) {
        check_cases(send_cases(address, ""), "");
    }
}

/// Redisson 3 ends its batch with the first bytes that it reads.
#[test]
fn queued_reply_of_client_reply_arrives_together_with_the_array() {
    let (cluster, ..) = start();
    for address in cluster.addresses() {
        let mut stream = TcpStream::connect(address).unwrap();
        let mut bytes = [0; 64];
        stream.write_all(b"MULTI\r\nSET a b\r\n").unwrap();
        stream.read_exact(&mut bytes[.."+OK\r\n+QUEUED\r\n".len()]).unwrap();
        stream.write_all(b"CLIENT REPLY OFF\r\nEXEC\r\nCLIENT REPLY ON\r\n").unwrap();
        let len = stream.read(&mut bytes).unwrap();
        assert!(bytes.starts_with(b"+QUEUED\r\n*2"), "{}", bytes[..len].escape_ascii());
    }
}

/// One follower replays the queued transactions as the new leader, and the other sends them again.
#[test]
fn client_reply_inside_multi_survives_a_hand_over() {
    let (cluster, leader, follower) = start();
    let send = |place: usize| send_cases(cluster.addresses()[place], "BLPOP gate 0");
    let streams = [follower, (leader + 2) % 3].map(send);
    let count = 2 * CASES.len();
    cluster.await_reply(leader, "INFO clients", &format!("\nblocked_clients:{count}\r")).unwrap();
    let next = cluster.hand_over(leader, "FAILOVER").unwrap();
    cluster.ask_at(next, &format!("RPUSH gate{}", " x".repeat(count))).unwrap();
    for streams in streams {
        check_cases(streams, "*2 $4 gate $1 x ");
    }
}
