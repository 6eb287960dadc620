//! Tests unauthenticated and non-Redis connections on one core, on two, and in a cluster. Expected
//! Redis behaviour comes from 7.0.15.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use harness::cases::{check, error, everywhere, with_cores};
use harness::cluster::TOKEN;
use harness::ports::Port;
use harness::{Client, Cluster, Server, Value};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Sends `said`, and returns all that arrives until the server closes the connection.
fn answers_until_closed(address: SocketAddr, said: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    stream.write_all(said).unwrap();
    let (mut answers, mut bytes) = (Vec::new(), [0; 1024]);
    loop {
        match stream.read(&mut bytes) {
            Ok(0) => break,
            Ok(len) => answers.extend_from_slice(&bytes[..len]),
            // The server closed with unread input.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => break,
            Err(error) => panic!("it is not closed: {error}"),
        }
    }
    String::from_utf8(answers).unwrap()
}

/// Runs `test` with a password set and an authenticated client.
fn with_a_password(address: SocketAddr, test: impl Fn(&mut Client)) {
    let mut client = Client::connect(address).unwrap();
    check(&mut client, "CONFIG SET requirepass secret", Value::ok());
    test(&mut client);
    check(&mut client, "CONFIG SET requirepass ", Value::ok());
}

/// A web page can make a browser send this to a server on the same machine.
#[test]
fn requests_of_browsers_end_their_connection_and_run_nothing() {
    everywhere(|address| {
        let run_nothing = |client: &mut Client| {
            for request in [
                "POST / HTTP/1.1\r\nHost: here\r\n\r\nAUTH secret\r\nSET k page\r\n",
                "GET / HTTP/1.1\r\nHost: here\r\n\r\nAUTH secret\r\nSET k page\r\n",
                "*1\r\n$4\r\npOsT\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\npage\r\n",
                "MULTI\r\nSET k page\r\nhost: here\r\nEXEC\r\n",
            ] {
                let answers = answers_until_closed(address, request.as_bytes());
                assert!(!answers.contains("unknown command"), "{answers}");
            }
            check(client, "EXISTS k", Value::Integer(0));
        };
        run_nothing(&mut Client::connect(address).unwrap());
        with_a_password(address, run_nothing);
    });
}

#[test]
fn a_machine_that_waits_for_its_cluster_closes_browsers_too() {
    let (directory, nobody) = (tempfile::tempdir().unwrap(), Port::reserve().unwrap());
    let join = format!("127.0.0.1:{}", nobody.number);
    let arguments = ["--join", &join, "--cluster-token", TOKEN, "--peer-port", "0"];
    let server = Server::start_waiting(directory.path(), &arguments).unwrap();
    let request = b"POST / HTTP/1.1\r\nHost: here\r\n\r\nPING\r\nNODES INIT\r\n";
    assert_eq!(answers_until_closed(server.address(), request), "");
    server.stop().unwrap();
}

/// The unread replies would use up other clients' memory.
#[test]
fn who_has_no_password_and_does_not_read_is_closed() {
    everywhere(|address| {
        with_a_password(address, |client| {
            for _ in 0..10 {
                let mut stream = TcpStream::connect(address).unwrap();
                stream.set_write_timeout(Some(WAIT_MAX)).unwrap();
                let error = loop {
                    if let Err(error) = stream.write_all(&b"x\r\n".repeat(10_000)) {
                        break error.kind();
                    }
                };
                let is_closed = [ErrorKind::ConnectionReset, ErrorKind::BrokenPipe];
                assert!(is_closed.contains(&error), "{error}");
            }
            check(client, "SET k 1", Value::ok());
            let mut stranger = Client::connect(address).unwrap();
            check(&mut stranger, "GET k", error("NOAUTH Authentication required."));
        });
    });
}

/// The peer port admits a limited number of unidentified connections.
#[test]
fn silent_connections_keep_no_nodes_apart() {
    const SILENT: usize = 600;
    let mut cluster = Cluster::start_steady(3).unwrap();
    let mut present = cluster.leader().unwrap();
    // The peer dials this node.
    let leader = 2;
    while present != leader {
        let to = format!("FAILOVER TO 127.0.0.1 {}", cluster.peer_port(leader));
        present = cluster.hand_over(present, &to).unwrap();
    }
    cluster.kill(0).unwrap();
    let (port, linked) = (cluster.peer_port(leader), AtomicBool::new(false));
    let connect = || TcpStream::connect(("127.0.0.1", port)).unwrap();
    let mut silent: Vec<TcpStream> = (0..SILENT).map(|_| connect()).collect();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Replace the connections as the server times them out.
            for place in (0..SILENT).cycle() {
                if linked.load(Ordering::Relaxed) {
                    return;
                }
                silent[place] = connect();
            }
        });
        let joins = cluster.start_node(0).and_then(|()| cluster.await_links(leader));
        linked.store(true, Ordering::Relaxed);
        joins.unwrap();
    });
}

/// Log messages about such connections are single lines, and rate-limited.
#[test]
fn many_strangers_get_few_lines_in_the_log() {
    with_cores(&["--enable-debug-command", "yes"], |server| {
        for _ in 0..300 {
            answers_until_closed(server.address(), b"POST / HTTP/1.1\r\n");
        }
        let mut client = server.client().unwrap();
        client.send(&["DEBUG", "LOG", "one\nWARN two\r\x1b[2J\x07 end"]).unwrap();
        assert_eq!(client.read().unwrap(), Value::ok());
        let mut lines = 0;
        let last = loop {
            let line = server.await_line("", WAIT_MAX).unwrap();
            if line.contains("DEBUG LOG") {
                break line;
            }
            lines += usize::from(line.contains("received an HTTP request"));
        };
        // Ten per core per minute.
        assert!((1..=40).contains(&lines), "{lines} lines");
        assert!(last.contains(r"one\nWARN two\r\x1b[2J\x07 end"), "{last}");
    });
}

fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

fn run(client: &mut Client, words: &[&[u8]]) -> Value {
    client.send_raw(&command(words)).unwrap();
    client.read().unwrap()
}

#[test]
fn passwords_of_any_bytes_are_kept_and_written_back() {
    let wrong = error("WRONGPASS invalid username-password pair or user is disabled.");
    let directory = tempfile::tempdir().unwrap();
    let (file, data) = (directory.path().join("quoring.toml"), directory.path().join("data"));
    std::fs::write(&file, "# mine\n").unwrap();
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o644)).unwrap();
    let arguments = |cores| ["--config", file.to_str().unwrap(), "--cores", cores];
    let mut server = Server::start(&data, &arguments("2")).unwrap();
    let passwords: [&[u8]; 4] = [b"12345678", b"\xff\x00\xfe", b"a \"b\" '#\r\n", b"true"];
    let mut before: Option<&[u8]> = None;
    for (password, cores) in passwords.into_iter().zip(["1", "2", "1", "2"]) {
        let mut client = server.client().unwrap();
        if let Some(before) = before {
            assert_eq!(run(&mut client, &[b"AUTH", before]), Value::ok());
        }
        assert_eq!(run(&mut client, &[b"CONFIG", b"SET", b"requirepass", password]), Value::ok());
        let both = [b"requirepass", password].map(|text| Value::Bulk(text.to_vec()));
        let get = run(&mut client, &[b"CONFIG", b"GET", b"requirepass"]);
        assert_eq!(get, Value::Array(both.into()));
        assert_eq!(run(&mut client, &[b"CONFIG", b"REWRITE"]), Value::ok());
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o640, "others may read the password");
        server.stop().unwrap();
        server = Server::start(&data, &arguments(cores)).unwrap();
        let mut client = server.client().unwrap();
        check(&mut client, "PING", error("NOAUTH Authentication required."));
        assert_eq!(run(&mut client, &[b"AUTH", "\u{fffd}".as_bytes()]), wrong);
        assert_eq!(run(&mut client, &[b"AUTH", password]), Value::ok());
        check(&mut client, "PING", Value::Simple("PONG".into()));
        before = Some(password);
    }
}

#[test]
fn a_file_with_secrets_that_everybody_may_read_is_warned_of() {
    let directory = tempfile::tempdir().unwrap();
    let (file, data) = (directory.path().join("quoring.toml"), directory.path().join("data"));
    let arguments = ["--config", file.to_str().unwrap(), "--cores", "1"];
    for (text, mode, warns) in [
        ("requirepass = \"secret\"\n", 0o644, true),
        ("requirepass = \"secret\"\n", 0o640, false),
        ("timeout = 5\n", 0o644, false),
    ] {
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
        let server = Server::start(&data, &arguments).unwrap();
        let said = server.said_at_start();
        assert_eq!(
            said.contains("quoring.toml has secrets and is world-readable"),
            warns,
            "{said}"
        );
        assert!(!said.contains("secret\""), "{said}");
        server.stop().unwrap();
    }
}

#[test]
fn without_a_password_everybody_is_let_in_and_with_a_new_one_those_from_before() {
    with_cores(&["--requirepass", "old"], |server| {
        let clients = || [(); 6].map(|()| server.client().unwrap());
        let refused = error("NOAUTH Authentication required.");
        let mut steering = server.client().unwrap();
        check(&mut steering, "AUTH old", Value::ok());
        let mut early = clients();
        early.iter_mut().for_each(|client| check(client, "PING", refused.clone()));
        let set = |password: &[u8]| command(&[b"CONFIG", b"SET", b"requirepass", password]);
        steering.send_raw(&set(b"")).unwrap();
        assert_eq!(steering.read().unwrap(), Value::ok());
        let mut late = clients();
        for client in early.iter_mut().chain(&mut late) {
            check(client, "PING", Value::Simple("PONG".into()));
        }
        steering.send_raw(&set(b"new")).unwrap();
        assert_eq!(steering.read().unwrap(), Value::ok());
        early.iter_mut().for_each(|client| check(client, "PING", refused.clone()));
        late.iter_mut().for_each(|client| check(client, "PING", Value::Simple("PONG".into())));
    });
}
