//! Tests that imports and restores continue through lost replies, elections and lost nodes.

use std::collections::BTreeSet;
use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use harness::site::Site;
use harness::{Cluster, Server};
use tools::ctl::client::{Value, encode, read_value};

use crate::Target;
use crate::aof::commands;

const FILL: &str = "MSET a 1 b 2 c 3; SETRANGE long 1200000 x; EXPIRE long 9000; \
                    COPY a a DB 3; FT.CREATE i SCHEMA t TAG";

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// The command runs, and the connection ends.
    ReplyLost,
    /// The command does not run, and later ones do, as during an election.
    Refused,
}

/// Forwards one command at a time. `decide` gets its name and first argument.
fn relay(to: SocketAddr, decide: impl FnMut(&str) -> Option<Fault> + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, decide) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(decide)));
    let serve = move |client: TcpStream| -> anyhow::Result<()> {
        let server = TcpStream::connect(to)?;
        let (mut requests, mut replies) = (BufReader::new(&client), BufReader::new(&server));
        client.set_nodelay(true)?;
        loop {
            let args = read_value(&mut requests)?.items()?.into_iter().flat_map(Value::bytes);
            let (args, mut bytes) = (Vec::from_iter(args), Vec::new());
            let name = args[..args.len().min(2)].join(&b' ').escape_ascii().to_string();
            anyhow::ensure!(name != "QUIT");
            let fault = decide.lock().unwrap()(&name);
            if fault == Some(Fault::Refused) {
                (&client).write_all(b"-CLUSTERDOWN No primary was found in time\r\n")?;
                continue;
            }
            encode(&mut bytes, &args);
            (&server).write_all(&bytes)?;
            let reply = read_value(&mut replies)?;
            anyhow::ensure!(fault.is_none());
            (&client).write_all(&encoded(&reply))?;
        }
    };
    std::thread::spawn(move || {
        for (client, serve) in listener.incoming().flatten().zip(std::iter::repeat(serve)) {
            std::thread::spawn(move || serve(client));
        }
    });
    address
}

fn encoded(reply: &Value) -> Vec<u8> {
    match reply {
        Value::Text(text) => [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat(),
        Value::Error(refusal) => format!("-{refusal}\r\n").into(),
        Value::Null => b"$-1\r\n".into(),
        Value::Array(items) => {
            format!("*{}\r\n", items.len()).bytes().chain(items.iter().flat_map(encoded)).collect()
        }
    }
}

fn ask(server: &Server, command: &str) -> String {
    server.client().unwrap().run(command).unwrap().flat()
}

fn filled() -> (Site, Server) {
    let site = Site::new().unwrap();
    let server = site.start("data", "--archive @a").unwrap();
    FILL.split("; ").for_each(|command| drop(ask(&server, command)));
    site.run(&server, "archive mark @a m", true);
    site.run(&server, "export @all.rdb", true);
    (site, server)
}

#[test]
fn each_command_of_a_restore_may_be_refused_or_lose_its_reply() {
    let check = |command: &str, fault| {
        let (site, server) = filled();
        let state = || ["DEBUG DIGEST", "PEXPIRETIME long"].map(|it| ask(&server, it));
        let expected = state();
        ask(&server, "FLUSHALL");
        // The first contact must succeed.
        let mut seen = BTreeSet::from(["HELLO 2", "INFO", "INFO server"].map(String::from));
        let at = relay(server.address(), move |name| seen.insert(name.into()).then_some(fault));
        let said = site.ctl(&format!("{command} --at {at}"), true);
        assert!(said.contains("imported 5 keys of 5"), "{said}");
        assert_eq!(state(), expected, "{command}");
        let has_index = !command.contains("--keys");
        assert_eq!(ask(&server, "FT._LIST") == "i", has_index, "{command}");
    };
    std::thread::scope(|scope| {
        for command in [
            "import @all.rdb",
            "restore @a --to-mark m --cluster --drill",
            "restore @a --to-mark m --keys *",
            "undo-flush @a",
        ] {
            scope.spawn(move || [Fault::ReplyLost, Fault::Refused].map(|it| check(command, it)));
        }
    });
}

#[test]
fn restore_continues_when_the_leader_dies_within_a_value() {
    let (site, original) = filled();
    for is_at_leader in [true, false] {
        let cluster = Cluster::start(3).unwrap();
        (0..3).for_each(|place| cluster.await_links(place).unwrap());
        let leader = cluster.leader().unwrap();
        cluster.ask("FLUSHALL").and_then(|_| cluster.await_equal()).unwrap();
        let first = cluster.addresses()[(leader + usize::from(!is_at_leader)) % 3];
        let cluster = Arc::new(Mutex::new(cluster));
        let mut victim = Some(Arc::downgrade(&cluster));
        let at = relay(first, move |name| {
            let cluster = victim.take_if(|_| name.starts_with("APPEND"))?.upgrade()?;
            cluster.lock().unwrap().kill(leader).unwrap();
            Some(Fault::ReplyLost)
        });
        let said = site.ctl(&format!("restore @a --latest --all --at {at}"), true);
        assert!(said.contains("connecting again"), "{said}");
        let (cluster, survivor) = (cluster.lock().unwrap(), (leader + 1) % 3);
        cluster.await_reply(survivor, "DEBUG DIGEST", &ask(&original, "DEBUG DIGEST")).unwrap();
    }
}

#[test]
fn import_stops_at_a_standby_and_at_a_server_that_may_have_lost_keys() {
    let (site, _original) = filled();
    let standby = site.start("standby", "--standby-of @a").unwrap();
    assert!(site.run(&standby, "import @all.rdb --replace", false).contains("is no primary"));

    let (site, port) = (Arc::new(site), harness::ports::Port::reserve().unwrap());
    for (durability, next, says) in [
        ("sync", "first", "imported 5 keys"),
        ("interval", "first", "may have lost keys"),
        ("sync", "other", "another database"),
    ] {
        let flags = format!("--port {} --durability {durability}", port.number);
        let server = site.start("first", &flags).unwrap();
        let (address, server) = (server.address(), Arc::new(Mutex::new(Some(server))));
        let mut shared = Some((Arc::downgrade(&site), Arc::downgrade(&server)));
        let at = relay(address, move |name| {
            let (site, server) = shared.take_if(|_| name.starts_with("APPEND"))?;
            let (site, server) = (site.upgrade()?, server.upgrade()?);
            server.lock().unwrap().take()?.kill().unwrap();
            *server.lock().unwrap() = Some(site.start(next, &flags).unwrap());
            None
        });
        let command = format!("import @all.rdb --replace --at {at}");
        let said = site.ctl(&command, says.starts_with("imported"));
        assert!(said.contains(says), "{said}");
    }
}

/// An AOF takes the same path as a migration.
#[test]
fn lost_reply_of_a_replayed_batch_hides_no_error() {
    let mut target = Target::start();
    for (script, lost_exec, code, says) in [
        ("INCR n", 1, 0, "imported"),
        ("INCR n; LPUSH n x", 1, 2, "refuses LPUSH n: WRONGTYPE"),
        (
            "INCR n; BF.RESERVE f 0.001 1 NONSCALING; SELECT 2; SET a 1; SELECT 0; BF.MADD f a b",
            1,
            0,
            "imported",
        ),
        ("INCR n; FUNCTION DELETE absent", 1, 0, "imported"),
        (
            "INCR n; BF.RESERVE f 0.001 1 NONSCALING; BF.MADD f a b; LPUSH n x",
            2,
            2,
            "may have had errors",
        ),
    ] {
        let mut batch_count = 0;
        let mut pending = Some(Fault::ReplyLost);
        target.relay = Some(relay(target.server.address(), move |name| {
            batch_count += usize::from(name == "INCR n");
            pending.take_if(|_| name == "EXEC" && batch_count == lost_exec)
        }));
        let path = target.directory.path().join("one.aof");
        std::fs::write(&path, commands(script)).unwrap();
        target.import_path(&path, &[], code, says);
        assert!(code != 0 || target.run("GET n").flat() == "1", "{script}");
        target.run("FLUSHALL");
    }
}

#[test]
fn restore_fails_if_the_server_evicts_meanwhile() {
    let (site, server) = filled();
    for (flag, succeeds) in [("", false), (" --yes", true)] {
        ask(&server, "CONFIG SET maxmemory 99mb maxmemory-policy allkeys-lru");
        let mut client = server.client().unwrap();
        let at = relay(server.address(), move |name| {
            if name.starts_with("APPEND") {
                client.run("CONFIG SET maxmemory 1").unwrap();
                client.await_reply("EXISTS a b c", "0").unwrap();
                client.run("CONFIG SET maxmemory 99mb").unwrap();
            }
            None
        });
        let said = site.ctl(&format!("restore @a --to-mark m --keys * --at {at}{flag}"), succeeds);
        assert!(said.contains("EVICTED"), "{said}");
    }
}

#[test]
fn restore_stays_unfinished_after_evictions() {
    let (site, server) = filled();
    ask(&server, "CONFIG SET maxmemory 99mb maxmemory-policy volatile-lru");
    ask(&server, "SET brief 1 EX 9000");
    let mut client = server.client().unwrap();
    let at = relay(server.address(), move |name| {
        if name.starts_with("APPEND") {
            client.run("CONFIG SET maxmemory 1").unwrap();
            client.await_reply("EXISTS brief", "0").unwrap();
            client.run("CONFIG SET maxmemory 99mb").unwrap();
        }
        None
    });
    let restore = "restore @a --to-mark m --keys *";
    assert!(site.ctl(&format!("{restore} --at {at}"), false).contains("EVICTED"));
    assert!(site.run(&server, "status", false).contains("UNFINISHED"));
    site.run(&server, restore, true);
    site.run(&server, "status", true);
}
