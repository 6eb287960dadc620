//! Tests settings, files and clients that come from a deployment of Redis or Valkey.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use harness::cases::converse;
use harness::ports::Port;
use harness::server::binary;
use harness::site::Site;

/// The raw replies to inline commands.
fn talk(mut stream: impl Read + Write, commands: &str) -> String {
    let request = format!("{}\r\nQUIT\r\n", commands.replace("; ", "\r\n"));
    stream.write_all(request.as_bytes()).unwrap();
    std::io::read_to_string(stream).unwrap()
}

/// Starts a server in the site, without the harness's `--dir`. Returns its log until it is ready,
/// or as an error until its exit.
fn start_in(site: &Site, flags: &str) -> Result<String, String> {
    let mut command = Command::new(binary().unwrap());
    command.args(format!("{flags} --port 0 --cores 1 --log-segment-bytes 4194304").split(' '));
    let mut child = command.current_dir(site.path("")).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = String::new();
    let lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let is_ready = lines.inspect(|line| log += line).any(|line| line.contains(" ready "));
    child.kill().and_then(|()| child.wait()).unwrap();
    if is_ready { Ok(log) } else { Err(log) }
}

#[test]
fn start_beside_the_files_of_redis_is_refused() {
    for (flags, file) in [
        ("--appendonly yes", "appendonlydir"),
        ("--save 60 1", "dump.rdb"),
        ("--dir .", "appendonly.aof"),
        ("--dir . --dbfilename app.rdb", "app.rdb"),
        ("--appendfilename=app.aof", "app.aof"),
        ("redis.conf", "logs"),
        ("--include redis.conf", "logs"),
    ] {
        let site = Site::new().unwrap();
        fs::write(site.path("redis.conf"), "appenddirname logs").unwrap();
        fs::write(site.path(file), "").unwrap();
        let refusal = start_in(&site, flags).unwrap_err();
        let command = format!("quoring-ctl import {:?}", site.path(file).canonicalize().unwrap());
        assert!(refusal.contains(&command), "{flags}: {refusal}");
        assert_eq!(site.path("").read_dir().unwrap().count(), 2, "{flags}");
    }
}

#[test]
fn own_settings_or_own_data_start_beside_an_export() {
    let site = Site::new().unwrap();
    fs::write(site.path("dump.rdb"), "").unwrap();
    start_in(&site, "--save 60 1 --dir new --loadmodule /lib/redisearch.so").unwrap();
    fs::write(site.path("redis.conf"), "dir .").unwrap();
    assert!(start_in(&site, "redis.conf --dir newer").unwrap().contains("quoring-ctl import"));
    assert!(start_in(&site, "--shards 1").unwrap().contains("quoring-ctl import"));
    assert!(!start_in(&site, "--save 60 1").unwrap().contains("quoring-ctl import"));
}

#[test]
fn unix_socket_is_served_and_taken_over_only_after_a_crash() {
    let site = Site::new().unwrap();
    let port = Port::reserve().unwrap();
    let path = site.path("data/s.sock");
    let flags = format!("--port {} --unixsocket s.sock --unixsocketperm 660", port.number);
    let value = "v".repeat(60_000);
    for io in ["", "--io epoll"] {
        site.start("data", &format!("{flags} {io}")).unwrap().kill().unwrap();
        let server = site.start("data", &format!("{flags} {io}")).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o660);
        assert!(site.refuses("other", "--unixsocket @data/s.sock").unwrap().contains("in use"));
        // Clients that are connected at once go to different cores. Their replies fill the socket.
        for client in [(); 4].map(|()| UnixStream::connect(&path).unwrap()) {
            let replies = talk(client, &format!("SET k {value}; CLIENT INFO; MGET k k k k k k"));
            assert!(replies.contains(" flags=U "));
            assert_eq!(replies.matches(&value).count(), 6);
        }
        converse(&mut server.client().unwrap(), "CONFIG GET unixsocketperm => unixsocketperm 660");
        server.stop().unwrap();
        assert!(!path.exists());
    }
    let log = start_in(&site, "--unixsocket only.sock").unwrap();
    assert!(log.contains("listener only.sock") && !log.contains("listener 127."), "{log}");
    fs::write(&path, "notes").unwrap();
    assert!(site.refuses("data", &flags).unwrap().contains("is not a socket"));
    for (path, why) in [(&*"s".repeat(108), "more than 107"), ("none/s", "does not exist")] {
        assert!(start_in(&site, &format!("--unixsocket {path}")).unwrap_err().contains(why));
    }
    assert_eq!(fs::read(&path).unwrap(), b"notes");
}

#[test]
fn only_the_clients_of_valkey_get_its_search_replies() {
    let site = Site::new().unwrap();
    let server = site.start("data", "").unwrap();
    converse(
        &mut server.client().unwrap(),
        "FT.CREATE i SCHEMA t TAG; HSET k t x; FT.ALIASADD a i; FT._ALIASLIST => a i; \
         FT.SEARCH i * COUNT SOMESHARDS INCONSISTENT => 1; \
         FT.INFO i x => ERR wrong number of arguments for 'ft.info' command",
    );
    let not_found = "-Unknown index name: Index with name 'x' not found\r\n";
    for (command, expected) in [
        ("FT.SEARCH i *", ["%", "%", "*3"]),
        ("FT.AGGREGATE i *", ["%", "%", "*"]),
        ("FT.INFO i PRIMARY ALLSHARDS", ["%", "%", "*"]),
        ("FT._LIST", ["~1", "~1", "*1"]),
        ("TS.MGET FILTER a=b", ["%0"; 3]),
        ("FT.INFO x", ["-Unknown index name\r\n", not_found, not_found]),
        ("FT.DROPINDEX x", ["-Unknown Index name\r\n", not_found, not_found]),
    ] {
        for (library, start) in ["redis-py", "valkey-py", "GlidePy"].into_iter().zip(expected) {
            let commands = format!("HELLO 3; CLIENT SETINFO LIB-NAME {library}; {command}");
            let replies = talk(TcpStream::connect(server.address()).unwrap(), &commands);
            let (_, reply) = replies.split_once("+OK\r\n").unwrap();
            assert!(reply.starts_with(start), "{commands}: {reply}");
        }
    }
}
