//! Runs a real Redis as the source. QUORING_TEST_REDIS overrides `redis-server`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use harness::ports::Port;
use harness::{Client, Value};
use tempfile::TempDir;

/// Writes that a source propagates in another form. `?` marks those that only newer servers know.
pub(crate) const WRITES: &str = "SET a 1 EX 100; RENAME a b; COPY b c DB 2 REPLACE; SETEX d 200 x; \
    SET d plain; SET e 1 EX 100; EXPIRE e 9000 GT; SET f 1 EX 50; MOVE f 3; SWAPDB 0 3; \
    INCRBYFLOAT g 0.1; GETEX g EX 70; SADD s 1 2 3 4; SPOP s 2; RPUSH l a b; BLPOP l 1; \
    MULTI; INCR n; SELECT 1; INCR n; PUBLISH c m; EXEC; SELECT 0; \
    EVAL redis.call('INCR','n')redis.call('EXPIRE','n',99) 0; \
    XADD x MAXLEN ~ 5 LIMIT 10 * LIMIT 1; XADD x * a 2; XGROUP DESTROY x g; XGROUP CREATE x g 0; \
    XREADGROUP GROUP g c COUNT 1 STREAMS x >; XAUTOCLAIM x g d 0 0; SETRANGE long 700000 x; \
    FUNCTION LOAD REPLACE #!lua\tname=lib\nredis.register_function('one',function()return(1)end); \
    HSET h a 1 b 2; ?HEXPIRE h 100 FIELDS 1 a; ?HEXPIRE h 50 LT FIELDS 2 a b; \
    ?HSETEX h EX 80 FIELDS 1 c 3; ?HGETEX h EX 90 FIELDS 1 a; RENAME h i; \
    ?MSETEX 2 EX 1 m 2 EX 60; SET o EX; ?SET o v IFEQ EX EX 60; ?XADD x IDMP p i * a 3; \
    ?INCREX q EX 100";

pub(crate) struct Redis {
    process: Process,
    pub client: Client,
    pub address: SocketAddr,
    pub directory: TempDir,
    /// The client port, and the port that replaces `SPARE` in the flags.
    pub ports: [Port; 2],
}

pub(crate) struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl Redis {
    pub(crate) fn start(flags: &str) -> Redis {
        let directory = TempDir::new().unwrap();
        let ports = [0; 2].map(|_| Port::reserve().unwrap());
        Redis::start_in(directory, ports, flags)
    }

    /// Kills the server, and starts it on the same files and port.
    pub(crate) fn restart(self, flags: &str) -> Redis {
        drop(self.process);
        Redis::start_in(self.directory, self.ports, flags)
    }

    fn start_in(directory: TempDir, ports: [Port; 2], flags: &str) -> Redis {
        let address = SocketAddr::from(([127, 0, 0, 1], ports[0].number));
        let child =
            Command::new(std::env::var("QUORING_TEST_REDIS").unwrap_or("redis-server".into()))
                .args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--save", ""])
                .args(["--repl-diskless-sync-delay", "0", "--hz", "100"])
                .args(flags.replace("SPARE", &ports[1].number.to_string()).split_whitespace())
                .current_dir(&directory)
                .stdout(Stdio::null())
                .spawn();
        let process = Process(child.expect("this test needs redis-server"));
        await_that(|| Client::connect(address).is_ok());
        Redis { process, client: Client::connect(address).unwrap(), address, directory, ports }
    }

    /// Runs semicolon-separated commands.
    pub(crate) fn run(&mut self, script: &str) {
        for line in script.split("; ") {
            let reply = self.client.run(line.trim_start_matches('?')).unwrap();
            assert!(
                line.starts_with('?') || !matches!(reply, Value::Error(_)),
                "{line}: {reply:?}"
            );
        }
    }

    /// The files stay.
    pub(crate) fn stop(mut self) -> TempDir {
        self.client.send(&["SHUTDOWN"]).unwrap();
        self.process.0.wait().unwrap();
        self.directory
    }
}

#[track_caller]
pub(crate) fn await_that(mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(60));
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// All keys of the first databases, with their values and deadlines.
pub(crate) fn contents(client: &mut Client) -> BTreeMap<(usize, String), String> {
    contents_of(client, [0, 1, 2, 3])
}

/// As [`contents`], for other databases in the place of the first.
pub(crate) fn contents_of(
    client: &mut Client,
    numbers: [u16; 4],
) -> BTreeMap<(usize, String), String> {
    let (mut ask, mut all) = (|line: &str| client.run(line).unwrap().flat(), BTreeMap::new());
    for database in (0..4).rev() {
        if ask(&format!("SELECT {}", numbers[database])) != "OK" {
            continue;
        }
        for key in ask("KEYS *").split_whitespace() {
            let questions = match &ask(&format!("TYPE {key}"))[..] {
                "string" => "STRLEN @;GETRANGE @ -50 -1",
                "list" => "LRANGE @ 0 -1",
                "set" => "SORT_RO @",
                "stream" => "XRANGE @ - +;XPENDING @ g",
                _ if ask(&format!("HEXISTS {key} c")) == "1" => "HPEXPIRETIME @ FIELDS 3 a b c",
                _ => "HMGET @ a b",
            };
            let questions = format!("PEXPIRETIME @;{questions}").replace('@', key);
            all.insert(
                (database, key.into()),
                questions.split(';').map(|q| ask(q) + " ").collect(),
            );
        }
    }
    all
}
