//! Tests converting a running standalone server into a cluster.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use harness::archive::{Archive, COMMITS};
use harness::cases::{check, converse, hear};
use harness::cluster::{STEADY_MS, run_when_led};
use harness::encryption::give_key;
use harness::ports::Port;
use harness::server::{binary, ctl};
use harness::{Client, Server, Value};
use tempfile::{TempDir, tempdir};

const TOKEN: &str = "the-secret-of-a-test";
const WAIT_MAX: Duration = Duration::from_secs(60);
const LONE: [&str; 6] =
    ["--cores", "2", "--election-timeout-ms", STEADY_MS, "--enable-debug-command", "yes"];

fn grow(port: &Port) -> String {
    format!("NODES GROW {TOKEN} ADVERTISE 127.0.0.1 PEER-PORT {}", port.number)
}

/// Whether the conversion timed out because the disk was slow.
fn is_late(reply: &Value) -> bool {
    reply.flat().contains("writes did not end within a second")
}

/// Retries the command while [`is_late`] holds.
fn run_in_time(client: &mut Client, command: &str) -> Value {
    let began = Instant::now();
    loop {
        let reply = client.run(command).unwrap();
        if !is_late(&reply) || began.elapsed() > WAIT_MAX {
            return reply;
        }
    }
}

/// Joins a new node. The directory and port must outlive it.
fn join(first: &Port) -> (Server, TempDir, Port) {
    let (directory, port) = (tempdir().unwrap(), Port::reserve().unwrap());
    let (own, first) = (port.number.to_string(), format!("127.0.0.1:{}", first.number));
    let joins = ["--cores", "1", "--cluster-token", TOKEN, "--peer-port", &own, "--join", &first];
    let mut server = Server::start_waiting(directory.path(), &joins).unwrap();
    server.await_ready().unwrap();
    (server, directory, port)
}

fn await_true(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < WAIT_MAX, "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn voters(server: &Server) -> usize {
    let nodes = server.client().and_then(|mut client| client.run("NODES"));
    nodes.map_or(0, |nodes| nodes.flat().matches("role=voter").count())
}

/// Increments counters in two shards at once, until disconnected or stopped.
struct Writer {
    acknowledged: Arc<AtomicI64>,
    stops: Arc<AtomicBool>,
    thread: JoinHandle<anyhow::Result<()>>,
}

impl Writer {
    /// Slots 15495 and 3300.
    fn keys(number: usize) -> [String; 2] {
        [format!("{{a}}{number}"), format!("{{b}}{number}")]
    }

    fn start(server: &Server, number: usize) -> Writer {
        let (acknowledged, stops) = (Arc::<AtomicI64>::default(), Arc::<AtomicBool>::default());
        let (count, is_over) = (acknowledged.clone(), stops.clone());
        let (mut client, [a, b]) = (server.client().unwrap(), Writer::keys(number));
        let thread = std::thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                client.send_raw(format!("MULTI\r\nINCR {a}\r\nINCR {b}\r\n").as_bytes())?;
                (0..3).try_for_each(|_| client.read().map(drop))?;
                let next = Value::Integer(count.load(Ordering::Relaxed) + 1);
                assert_eq!(client.run("EXEC")?, Value::Array(vec![next; 2]));
                count.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        await_true("writes", || acknowledged.load(Ordering::Relaxed) > 3);
        Writer { acknowledged, stops, thread }
    }

    /// Returns the last acknowledged count, and whether the connection survived.
    fn end(self) -> (i64, bool) {
        self.stops.store(true, Ordering::Relaxed);
        let has_lasted = self.thread.join().unwrap().is_ok();
        (self.acknowledged.load(Ordering::Relaxed), has_lasted)
    }
}

/// Kills the processes that a script has left.
struct ProcessGroup(u32);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = Command::new("sh").args(["-c", &format!("kill -9 -{}", self.0)]).status();
    }
}

/// The script from the manual, with its ports replaced by free ones.
fn script_of_the_page(first: u16, ports: &[Port; 5]) -> String {
    let page = include_str!("../../../docs/operate/scaling.md");
    let (_, trial) = page.split_once("## Trial on one machine").unwrap();
    let script = trial.split("```").nth(1).unwrap().trim_start_matches("sh");
    let own = ["6380", "6381", "16379", "16380", "16381"];
    let word = |word: &str| match word.trim_end() {
        "6379" => word.replace("6379", &first.to_string()),
        "quoring" => format!("quoring --log-segment-bytes 1mb {} ", LONE.join(" ")),
        bare => match own.iter().position(|port| *port == bare) {
            Some(at) => word.replace(bare, &ports[at].number.to_string()),
            None => word.to_owned(),
        },
    };
    script.split_inclusive([' ', ':', '\n']).map(word).collect()
}

#[test]
fn the_script_of_the_page_grows_a_server_whose_clients_notice_nothing() {
    let folder = tempdir().unwrap();
    let server = Server::start(&folder.path().join("node1"), &LONE).unwrap();
    let [mut client, mut queued, mut blocked, mut subscriber, mut waiting] =
        [(); 5].map(|()| server.client().unwrap());
    converse(&mut client, "DEBUG POPULATE 5000 => OK; SAVE => OK; XADD stream 1-1 f v => 1-1");
    converse(&mut queued, "WATCH watched => OK; MULTI => OK; SET watched 1 => QUEUED");
    subscriber.run("SUBSCRIBE news").unwrap();
    blocked.send(&["BLMOVE", "{a}", "{b}", "LEFT", "LEFT", "0"]).unwrap();
    waiting.send(&["WAIT", "2", "0"]).unwrap();
    let writers = [0, 1, 2].map(|number| Writer::start(&server, number));

    let ports = [(); 5].map(|()| Port::reserve().unwrap());
    let programs = [binary().unwrap(), harness::server::ctl_binary().unwrap()];
    let programs = programs.iter().map(|program| program.parent().unwrap());
    let mut script = give_key(&mut Command::new("/bin/sh"))
        .args(["-ec", &script_of_the_page(server.address().port(), &ports)])
        .env("PATH", std::env::join_paths(programs).unwrap())
        .env("QUORING_CLUSTER_TOKEN", TOKEN)
        .current_dir(folder.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .unwrap();
    let _nodes = ProcessGroup(script.id());
    await_true("the end of the script", || script.try_wait().unwrap().is_some());
    assert!(script.wait().unwrap().success());

    assert_eq!(writers.map(|writer| writer.end().1), [true; 3]);
    check(&mut queued, "EXEC", Value::Array(vec![Value::ok()]));
    converse(&mut client, "RPUSH {a} x => 1; PUBLISH news y => 1; XADD stream 2-1 f v => 2-1");
    hear(&mut blocked, "x");
    hear(&mut subscriber, "message news y");
    hear(&mut waiting, "2");
    let digest = client.run("DEBUG DIGEST").unwrap().flat();
    for port in &ports[..2] {
        let mut other = Client::connect(SocketAddr::from(([127, 0, 0, 1], port.number))).unwrap();
        converse(&mut other, "GET watched => 1; READONLY => OK");
        other.await_reply("DEBUG DIGEST", &digest).unwrap();
    }
}

#[test]
fn an_earlier_directory_grows_and_the_second_node_votes_only_with_the_third() {
    for commit in COMMITS {
        let (archive, port) = (Archive::unpack(commit).unwrap(), Port::reserve().unwrap());
        let directory = archive.path("killed");
        let start = || Server::start(&directory, &["--cores", "2"]).unwrap();
        let first = start();
        assert_eq!(run_in_time(&mut first.client().unwrap(), &grow(&port)), Value::ok());
        first.kill().unwrap();
        let (is_whole, said) = ctl(&["verify".as_ref(), directory.as_ref()]).unwrap();
        assert!(is_whole, "{said}");
        let first = start();
        run_when_led(&mut first.client().unwrap(), "EXISTS a").unwrap();
        archive.replay("before", first.address()).unwrap();
        let (second, ..) = &join(&port);
        converse(&mut first.client().unwrap(), "WAIT 1 0 => 1");
        second.signal(libc::SIGSTOP);
        archive.replay("writes", first.address()).unwrap();
        assert_eq!(voters(&first), 1);
        second.signal(libc::SIGCONT);
        let (third, ..) = &join(&port);
        await_true("three voters", || voters(&first) == 3);
        first.kill().unwrap();
        await_true("all data", || archive.replay("after", third.address()).is_ok());
    }
}

#[test]
fn kill_9_around_the_change_loses_nothing_and_the_old_flags_start_it() {
    for waits_for in ["node.toml", "node.toml.new", "the end"] {
        let (directory, port) = (tempdir().unwrap(), Port::reserve().unwrap());
        let flags = ["--cores", "2", "--durability", "interval"];
        let server = Server::start(directory.path(), &flags).unwrap();
        let mut client = server.client().unwrap();
        converse(&mut client, "CONFIG SET durability sync => OK");
        let writers = [0, 1].map(|number| Writer::start(&server, number));
        let order = format!("{}\r\n", grow(&port)).into_bytes();
        client.send_raw(&order).unwrap();
        // The thread ends with the server.
        std::thread::spawn(move || {
            while client.read().is_ok_and(|it| is_late(&it)) && client.send_raw(&order).is_ok() {}
        });
        let identity = || std::fs::read_to_string(directory.path().join("node.toml")).unwrap();
        let began = Instant::now();
        while !directory.path().join(waits_for).exists() && !identity().contains("grown") {
            assert!(began.elapsed() < WAIT_MAX);
            std::thread::yield_now();
        }
        server.kill().unwrap();
        let server = Server::start(directory.path(), &flags).unwrap();
        let mut client = server.client().unwrap();
        for (number, (count, _)) in writers.map(Writer::end).into_iter().enumerate() {
            let get = |key| {
                run_when_led(&mut client, &format!("GET {key}")).unwrap().flat().parse().unwrap()
            };
            let [a, b]: [i64; 2] = Writer::keys(number).map(get);
            assert!(a == b && (count..=count + 1).contains(&a), "{a} and {b} after {count}");
        }
        converse(&mut client, "CONFIG SET durability sync => OK");
        assert_eq!(run_in_time(&mut client, &grow(&port)), Value::ok());
    }
}

/// With `node.toml` unwritable, each attempt fails at that step and can be repeated.
#[test]
fn clients_that_block_over_cores_do_not_keep_the_server_from_draining() {
    let (directory, port) = (tempdir().unwrap(), Port::reserve().unwrap());
    let server = Server::start(directory.path(), &LONE).unwrap();
    std::fs::create_dir(directory.path().join("node.toml.new")).unwrap();
    let mut client = server.client().unwrap();
    converse(&mut client, "RPUSH a 1 2 3 => 3");
    for keys in ["a b", "a b", "b a", "b a"].repeat(2) {
        let (mut mover, command) = (server.client().unwrap(), format!("BLMOVE {keys} LEFT LEFT 0"));
        // The thread ends with the server.
        std::thread::spawn(move || while mover.run(&command).is_ok() {});
    }
    let failed: Vec<usize> = (0..12)
        .filter(|_| !client.run(&grow(&port)).unwrap().flat().contains("node.toml"))
        .collect();
    // A busy machine may stall once, for as long as two attempts take.
    assert!(failed.iter().all(|attempt| *attempt <= failed[0] + 1), "{failed:?}");
    converse(&mut client, "EVAL return(redis.call('LLEN','a')+redis.call('LLEN','b')) 0 => 3");
}

#[test]
fn refusals_change_nothing_and_the_token_is_shown_nowhere() {
    let (directory, port) = (tempdir().unwrap(), Port::reserve().unwrap());
    let refused = |client: &mut Client, command: &str, part: &str| {
        let reply = run_in_time(client, command);
        assert!(matches!(&reply, Value::Error(why) if why.contains(part)), "{reply:?}");
    };
    for (flags, part) in [
        (["--durability", "none"], "has no log"),
        (["--durability", "interval"], "CONFIG SET durability sync"),
        (["--peer-port", "1"], "--peer-port 1"),
        (["--cluster-token", "another token"], "another --cluster-token"),
    ] {
        let server = Server::start(directory.path(), &[&flags, &LONE[..]].concat()).unwrap();
        refused(&mut server.client().unwrap(), &grow(&port), part);
    }
    let server = Server::start(directory.path(), &LONE).unwrap();
    let [mut client, mut monitor] = [(); 2].map(|()| server.client().unwrap());
    converse(&mut monitor, "CONFIG SET slowlog-log-slower-than 0 => OK; MONITOR => OK");
    refused(&mut client, "NODES GROW", "takes the token");
    refused(&mut client, "NODES GROW short", "8 characters");
    let (file, at) = (directory.path().join("token"), format!("--at={}", server.address()));
    std::fs::write(&file, TOKEN).unwrap();
    let (_, said) =
        ctl(&["grow".as_ref(), at.as_ref(), "--token-file".as_ref(), file.as_ref()]).unwrap();
    assert!(said.contains("loopback only") && !said.contains(TOKEN), "{said}");
    let taken = TcpListener::bind(("127.0.0.1", port.number)).unwrap();
    refused(&mut client, &grow(&port), "another --peer-port");
    drop(taken);
    // A process that another test is spawning may briefly hold the socket.
    await_true("a free port", || TcpStream::connect(("127.0.0.1", port.number)).is_err());
    let obstacle = directory.path().join("node.toml.new");
    std::fs::create_dir(&obstacle).unwrap();
    refused(&mut client, &grow(&port), "cannot write node.toml");
    std::fs::remove_dir(&obstacle).unwrap();
    converse(&mut client, "MSET a 1 b 1 => OK");
    assert!(voters(&server) == 0 && TcpStream::connect(("127.0.0.1", port.number)).is_err());

    (0..2).for_each(|_| assert_eq!(run_in_time(&mut client, &grow(&port)), Value::ok()));
    refused(&mut client, "NODES GROW another-token", "with another token");
    refused(&mut client, "CONFIG SET durability interval", "durability sync only");
    let mut shown = client.run("SLOWLOG GET -1").unwrap().flat();
    assert!(shown.contains("GROW"), "{shown}");
    converse(&mut client, "ECHO finished");
    while !shown.contains("finished") {
        shown += &monitor.read().unwrap().flat();
    }
    shown += &std::fs::read_to_string(directory.path().join("node.toml")).unwrap();
    server.signal(libc::SIGTERM);
    assert_eq!((shown.find(TOKEN), server.await_line(TOKEN, WAIT_MAX)), (None, None));
}

#[test]
fn wiped_first_server_waits_for_its_marker_or_the_call_of_a_node() {
    let (parent, port) = (tempdir().unwrap(), Port::reserve().unwrap());
    let (directory, marker) = (parent.path().join("data"), parent.path().join("data.cluster"));
    let first = Server::start(&directory, &[]).unwrap();
    assert_eq!(run_in_time(&mut first.client().unwrap(), &grow(&port)), Value::ok());
    let others = [join(&port), join(&port)];
    await_true("three voters", || voters(&first) == 3);
    first.kill().unwrap();
    let wipe = || std::fs::remove_dir_all(&directory).unwrap();
    let waits = |flags: &[&str]| {
        let server = Server::launch(Command::new(binary().unwrap()), &directory, flags).unwrap();
        // A server that becomes ready closes the clients that it had while loading.
        let reply =
            server.client().unwrap().run("SET k new").map(|it| it.flat()).unwrap_or_default();
        server.kill().unwrap();
        reply.starts_with("LOADING") && reply.contains("quoring-ctl remove-node")
    };
    wipe();
    assert!(waits(&[]) && waits(&[]));
    std::fs::remove_file(marker).unwrap();
    let flags = ["--peer-port", &port.number.to_string(), "--cluster-token", TOKEN];
    for flags in [&flags[..2], &flags] {
        // A busy machine may delay the peers for longer than the starting server listens.
        await_true("a call", || {
            wipe();
            waits(flags)
        });
    }
    drop(others);
    assert!(waits(&[]), "the call is remembered");
    wipe();
    Server::start(&directory, &flags).unwrap().stop().unwrap();
    let own = format!("127.0.0.1:{}", port.number);
    let joins = [&flags[..], &["--join", &own]].concat();
    assert!(Server::refuses(&directory, &joins).unwrap().contains("cannot join a cluster"));
}
