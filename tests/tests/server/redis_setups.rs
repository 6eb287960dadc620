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

#[test]
fn lines_that_redis_accepts_or_writes_are_accepted() {
    let site = Site::new().unwrap();
    fs::create_dir_all(site.path("data/parts-1")).unwrap();
    fs::write(site.path("data/parts-1/more.conf"), "zset-max-ziplist-value 1kb").unwrap();
    let text = "requirepass =pw\nstream-node-max-bytes 4kb\nhll-sparse-max-bytes 2k\n\
                hash-max-listpack-value 1mb\nproto-max-bulk-len 1gb\nlist-max-ziplist-entries 512\n\
                list-max-ziplist-value 64\nwatchdog-period 0\nslaveof NO ONE\ndir @data\n\
                include parts-*/more.conf\ninclude absent/*.conf\n";
    fs::write(site.path("redis.conf"), site.expand(text)).unwrap();
    let server = site.start("data", "--config @redis.conf --MAXCLIENTS 77").unwrap();
    let mut client = server.client().unwrap();
    converse(&mut client, "AUTH =pw => OK");
    for (name, value) in [
        ("stream-node-max-bytes", 4096),
        ("hll-sparse-max-bytes", 2000),
        ("hash-max-listpack-value", 1 << 20),
        ("zset-max-listpack-value", 1024),
        ("maxclients", 77),
    ] {
        converse(&mut client, &format!("CONFIG GET {name} => {name} {value}"));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn file_that_redis_has_rewritten_is_accepted() {
    let (site, port) = (Site::new().unwrap(), Port::reserve().unwrap());
    let text =
        format!("bind 127.0.0.1\nport {}\nsave \"\"\nstream-node-max-bytes 4096\n", port.number);
    fs::write(site.path("redis.conf"), text).unwrap();
    let mut command = Command::new("redis-server");
    let mut redis = command
        .arg("redis.conf")
        .current_dir(site.path(""))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(redis.stdout.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("Ready to accept")));
    let replies = talk(
        TcpStream::connect(("127.0.0.1", port.number)).unwrap(),
        "CONFIG SET hash-max-ziplist-value 2048 proto-max-bulk-len 1gb; CONFIG REWRITE",
    );
    redis.kill().and_then(|()| redis.wait()).unwrap();
    assert_eq!(replies, "+OK\r\n".repeat(3));
    assert!(fs::read_to_string(site.path("redis.conf")).unwrap().contains("4kb"));
    start_in(&site, "redis.conf").unwrap();
}

#[test]
fn info_measures_what_monitors_watch() {
    let site = Site::new().unwrap();
    let server = site.start("data", "").unwrap();
    let (mut client, mut stalled) = (server.client().unwrap(), server.client().unwrap());
    let await_field = |client: &mut harness::Client, name: &str, is_expected: fn(u64) -> bool| {
        let is_met = |_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            let info = client.run("INFO").unwrap().flat();
            is_expected(
                info.split(&format!("{name}:"))
                    .nth(1)
                    .unwrap()
                    .lines()
                    .next()
                    .unwrap()
                    .parse()
                    .unwrap(),
            )
        };
        assert!((0..2000).any(is_met), "{name}");
    };
    converse(&mut client, "SETRANGE large 30000000 x");
    stalled.send(&["GET", "large"]).unwrap();
    await_field(&mut client, "client_recent_max_output_buffer", |bytes| bytes > 1_000_000);
    drop(stalled);
    await_field(&mut client, "total_eviction_exceeded_time", |ms| ms == 0);
    converse(&mut client, "CONFIG SET maxmemory 10mb => OK");
    await_field(&mut client, "current_eviction_exceeded_time", |ms| ms >= 50);
    converse(&mut client, "CONFIG SET maxmemory 0 => OK");
    await_field(&mut client, "current_eviction_exceeded_time", |ms| ms == 0);
    await_field(&mut client, "total_eviction_exceeded_time", |ms| ms >= 50);
}

#[test]
fn files_and_flags_disable_commands_and_configure_search() {
    let site = Site::new().unwrap();
    let text = "loadmodule /opt/redisearch.so MAXSEARCHRESULTS 50\nsearch-workers 4\n\
                search-timeout 7000\nrename-command FLUSHALL \"\"\nrename-command ACL ''\n";
    fs::write(site.path("redis.conf"), text).unwrap();
    let flags = "--config @redis.conf --rename-command KEYS '' --disabled-commands SORT";
    let server = site.start("data", flags).unwrap();
    let unknown = |name: &str, args: &str| {
        format!("ERR unknown command '{name}', with args beginning with: {args}")
    };
    let mut client = server.client().unwrap();
    for (command, expected) in [
        ("flushall", unknown("flushall", "")),
        ("KEYS", unknown("KEYS", "")),
        ("ACL WHOAMI", unknown("ACL", "'WHOAMI' ")),
        ("MULTI; KEYS *", unknown("KEYS", "'*' ")),
        ("EXEC", "EXECABORT Transaction discarded because of previous errors.".into()),
        (
            "EVAL return(redis.pcall('FLUSHALL').err) 0",
            "ERR Unknown Redis command called from script".into(),
        ),
        ("CONFIG GET disabled-commands", "disabled-commands acl flushall keys sort".into()),
    ] {
        converse(&mut client, &format!("{command} => {}", expected.trim_end()));
    }
    assert!(client.run("CONFIG SET disabled-commands acl").unwrap().flat().contains("immutable"));
    converse(
        &mut client,
        "FT.CREATE i SCHEMA t TAG; FT.CONFIG GET TIMEOUT => TIMEOUT 7000; \
         FT.SEARCH i * LIMIT 0 51 => LIMIT exceeds maximum of 50; \
         FT.CONFIG SET MAXSEARCHRESULTS -1 => OK; FT.SEARCH i * LIMIT 0 51 => 0; \
         FT.CONFIG SET timeout 0 => OK; CONFIG GET search-timeout => search-timeout 0; \
         FT.CONFIG SET TIMEOUT -1 => Value is outside acceptable bounds; \
         FT.CONFIG SET MAXPREFIXEXPANSIONS 5000 => OK; FT.CONFIG SET ON_TIMEOUT FAIL => OK",
    );
    assert!(client.run("FT.CONFIG SET ON_TIMEOUT return").unwrap().flat().contains("only for"));
    let with_acl = site.start("with-acl", "--disabled-commands SORT").unwrap();
    let dry_run = "ACL DRYRUN default SORT k => ERR Command 'SORT' not found";
    converse(&mut with_acl.client().unwrap(), dry_run);
    assert!(site.refuses("other", "--rename-command FLUSHAL ''").unwrap().contains("no command"));
}

#[test]
fn a_stored_library_runs_after_the_time_limit_was_lowered() {
    let site = Site::new().unwrap();
    let server = site.start("data", "--script-stall-limit 60000").unwrap();
    let library = "#!lua\tname=slow\nfor\ti=1,3e6\tdo\tend\tredis.register_function('f',function()return(7)end)";
    converse(
        &mut server.client().unwrap(),
        &format!(
            "FUNCTION LOAD {library} => slow; CONFIG SET script-stall-limit 1 => OK; FCALL f 0 => 7; \
             FUNCTION LOAD REPLACE {library} => ERR Error registering functions: ERR FUNCTION LOAD timeout"
        ),
    );
}
