//! Tests MIGRATE to a second server and to a mock target.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use harness::cases::with_cores;
use harness::{Client, Server};

use crate::blocking::run_all;

/// Two spaces stand for an empty word.
fn send(client: &mut Client, port: u16, rest: &str) {
    let line = format!("MIGRATE 127.0.0.1 {port} {rest}");
    client.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
}

#[track_caller]
fn migrate(client: &mut Client, port: u16, rest: &str, expected: &str) {
    send(client, port, rest);
    let reply = client.read().unwrap().flat();
    assert!(reply.contains(expected), "{rest}: {reply}");
}

/// Accepts the connection, confirms SELECT, and waits until the values arrive.
fn accept(listener: &TcpListener) -> TcpStream {
    let (stream, _) = listener.accept().unwrap();
    let mut lines = BufReader::new(&stream).split(b'\n').map(Result::unwrap);
    assert!(lines.any(|line| line == b"SELECT\r"));
    (&stream).write_all(b"+OK\r\n").unwrap();
    assert!(lines.any(|line| line == b"RESTORE\r"));
    stream
}

/// Runs the test twice; the second run serializes all values in the background.
fn in_place_and_beside(test: impl Fn(&Server)) {
    with_cores(&[], &test);
    with_cores(&["--large-command-elements", "1"], |server| {
        let client = &mut server.client().unwrap();
        run_all(client, "SET a 1");
        migrate(client, server.address().port(), "a 99 60000", "out of range");
        assert!(client.run("INFO stats").unwrap().flat().contains("large_commands:1\r"));
        test(server);
    });
}

#[test]
fn migrate_moves_the_keys_that_the_target_takes() {
    in_place_and_beside(|server| {
        let directory = tempfile::tempdir().unwrap();
        let flags = ["--cores", "1", "--requirepass", "keys", "--durability", "none"];
        let target = Server::start(directory.path(), &flags).unwrap();
        let (here, there) = (&mut server.client().unwrap(), &mut target.client().unwrap());
        run_all(here, "SET a 1 EX 1000; RPUSH b x y; XADD c 1 f v; SET d new");
        run_all(there, "AUTH keys; SELECT 3; SET d old");
        for (rest, reply, left) in [
            ("a 3 60000", "ERR Target instance replied with error: NOAUTH", "4"),
            ("a 3 60000 AUTH wrong", "WRONGPASS", "4"),
            ("a 99 60000 AUTH keys", "DB index is out of range", "4"),
            ("a 3 60000 KEYS b", "must be set to the empty string", "4"),
            ("a 3 60000 AUTH2 default", "ERR syntax error", "4"),
            ("none 3 60000", "NOKEY", "4"),
            ("a 3 60000 COPY AUTH keys", "OK", "4"),
            (" 3 60000 AUTH keys KEYS a b none c d", "BUSYKEY", "2"),
            (" 3 60000 REPLACE AUTH2 default keys KEYS a d d", "OK", "0"),
        ] {
            migrate(here, target.address().port(), rest, reply);
            assert_eq!(here.run("DBSIZE").unwrap().flat(), left, "{rest}");
        }
        let keyspace = there.run("INFO keyspace").unwrap().flat();
        assert!(keyspace.contains("db3:keys=4,expires=1") && !keyspace.contains("db0"));
        migrate(there, server.address().port(), " 0 60000 KEYS a b c d", "OK");
        assert_eq!(here.run("MGET a d").unwrap().flat(), "1 new");
        // Kill the cached connection, so that MIGRATE reconnects.
        run_all(here, "CLIENT KILL TYPE normal");
        run_all(there, "SET e 1");
        migrate(there, server.address().port(), "e 0 60000", "OK");
    });
}

#[test]
fn migrate_keeps_keys_that_changed_or_were_not_confirmed() {
    in_place_and_beside(|server| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let (client, other) = (&mut server.client().unwrap(), &mut server.client().unwrap());
        run_all(other, "MSET a 1 b 1; XADD c 1 f v; XGROUP CREATE c g 0");
        send(client, port, " 0 60000 KEYS a b c");
        let mut target = accept(&listener);
        run_all(other, "INCR a; XREADGROUP GROUP g c STREAMS c >");
        target.write_all(b"+OK\r\n+OK\r\n+OK\r\n").unwrap();
        assert!(client.read().unwrap().flat().starts_with("ERR a key changed"));
        assert_eq!(other.run("MGET a b").unwrap().flat(), "2 nil");
        assert_eq!(other.run("XLEN c").unwrap().flat(), "1");

        send(client, port, " 1 60000 KEYS c a");
        accept(&listener).write_all(b"+OK\r\n").unwrap();
        assert!(client.read().unwrap().flat().starts_with("IOERR"));
        migrate(client, port, "a 2 20", "IOERR");
        migrate(client, server.address().port(), "a 0 60000 REPLACE", "ERR a key changed");
        assert_eq!(other.run("KEYS *").unwrap().flat(), "a");
    });
}

#[test]
fn migrate_connects_anew_when_a_kept_connection_ends_without_a_reply() {
    with_cores(&[], |server| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, client) = (listener.local_addr().unwrap().port(), &mut server.client().unwrap());
        run_all(client, "SET a first");
        send(client, port, "a 0 60000");
        let mut kept = accept(&listener);
        kept.write_all(b"+OK\r\n").unwrap();
        assert_eq!(client.read().unwrap().flat(), "OK");
        run_all(client, "SET a second");
        send(client, port, "a 0 60000");
        assert!(BufReader::new(kept).split(b'\n').any(|line| line.unwrap() == b"RESTORE\r"));
        let _next = std::thread::spawn(move || {
            let mut next = accept(&listener);
            next.write_all(b"+OK\r\n").map(|()| next)
        });
        assert_eq!(client.read().unwrap().flat(), "OK");
    });
}

#[test]
fn more_migrations_than_sockets_wait_in_line() {
    with_cores(&[], |server| {
        let mut clients: Vec<_> = (0..24).map(|_| server.client().unwrap()).collect();
        for (key, client) in clients.iter_mut().enumerate() {
            client.send(&["SET", &key.to_string(), "v"]).unwrap();
            send(client, server.address().port(), &format!("{key} 1 60000"));
            client.send(&["EXISTS", &key.to_string()]).unwrap();
        }
        for client in &mut clients {
            assert_eq!([(); 3].map(|()| client.read().unwrap().flat()), ["OK", "OK", "0"]);
        }
        assert!(clients[0].run("INFO keyspace").unwrap().flat().contains("db1:keys=24,"));
    });
}

#[test]
fn getkeysandflags_names_each_key_of_migrate_once() {
    with_cores(&[], |server| {
        let client = &mut server.client().unwrap();
        for (rest, expected) in [
            ("k 0 0 AUTH keys", "k RW access delete"),
            (" 0 0 KEYS a", "a RW access delete incomplete"),
        ] {
            let line = format!("COMMAND GETKEYSANDFLAGS MIGRATE host 1 {rest}");
            client.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
            assert_eq!(client.read().unwrap().flat(), expected);
            assert_eq!(client.run("PING").unwrap().flat(), "PONG");
        }
    });
}
