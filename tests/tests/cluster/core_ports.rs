//! Tests `cluster-endpoint core`. With two cores, the first owns key `b` (slot 3300) and the second
//! owns `a` (15495).

use std::process::Command;

use anyhow::Result;
use harness::cases::converse;
use harness::cluster::STEADY_MS;
use harness::ports::Port;
use harness::server::{binary, ctl_binary};
use harness::{Client, Cluster, Server, Value};

/// A node's port, then those of its cores.
struct Ports(Vec<Port>);

impl Ports {
    fn of(cores: u16) -> Ports {
        Ports(Port::reserve_row(cores + 1).unwrap())
    }

    fn flags(&self) -> Vec<String> {
        let (port, cores) = (self.0[0].number, self.0.len() - 1);
        let flags = format!(
            "--cluster-enabled yes --cluster-endpoint core --cluster-port-step 1 --port {port} \
             --cores {cores}"
        );
        flags.split(' ').map(String::from).collect()
    }

    fn start(&self, directory: &tempfile::TempDir, more: &str) -> Result<Server> {
        let flags = self.flags();
        let flags = flags.iter().map(String::as_str).chain(more.split(' '));
        Server::start(directory.path(), &flags.collect::<Vec<_>>())
    }

    fn core(&self, core: usize) -> u16 {
        self.0[1 + core].number
    }

    fn client(&self, core: usize) -> Client {
        Client::connect(([127, 0, 0, 1], self.core(core)).into()).unwrap()
    }

    /// The core's entry in CLUSTER SLOTS.
    fn entry(&self, core: usize) -> String {
        let id = self.client(core).run("CLUSTER MYID").unwrap().flat();
        format!("127.0.0.1 {} {id} ", self.core(core))
    }
}

fn ask(client: &mut Client, command: &str) -> String {
    client.run(command).unwrap().flat()
}

fn scan(client: &mut Client) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    for _ in 0..1000 {
        let page = ask(client, &format!("SCAN {cursor} COUNT 7"));
        let mut words = page.split_whitespace().map(String::from);
        cursor = words.next().unwrap();
        keys.extend(words);
        if cursor == "0" {
            keys.sort();
            return keys;
        }
    }
    panic!("the scan does not end");
}

#[test]
fn a_core_serves_its_slots_and_names_the_core_of_any_other() -> Result<()> {
    let (directory, ports) = (tempfile::tempdir()?, Ports::of(2));
    let server = ports.start(&directory, "--shards 4")?;
    let mut node = server.client()?;
    let mut first = ports.client(0);
    let mut second = ports.client(1);
    let slots = format!("0 8191 {} 8192 16383 {}", ports.entry(0), ports.entry(1));
    for client in [&mut node, &mut first, &mut second] {
        assert_eq!(ask(client, "CLUSTER SLOTS"), slots);
        let (id, nodes) = (ask(client, "CLUSTER MYID"), ask(client, "CLUSTER NODES"));
        let own: Vec<_> = nodes.lines().filter(|line| line.contains("myself")).collect();
        assert!(own.len() == 1 && own[0].starts_with(&id), "{nodes}");
        assert_eq!(nodes.matches("master").count(), 2, "{nodes}");
        assert!(ask(client, "CLUSTER INFO").contains("cluster_size:2\r"));
    }
    let moved = format!("MOVED 15495 127.0.0.1:{}", ports.core(1));
    for command in ["GET a", "SET a 1", "BLPOP a 0", "EVAL return(1) 1 a"] {
        assert_eq!(ask(&mut first, command), moved, "{command}");
    }
    converse(&mut first, "SET b 1 => OK");
    converse(&mut second, "SET a 2 => OK");
    assert!(ask(&mut node, "INFO stats").contains("forwarded_commands:0\r"));
    // A borrowed shard must not let a command overtake a redirected one on its key.
    first.send_raw(b"MSET a 2 b 1\r\nSET a 9\r\n")?;
    assert_eq!([first.read()?.flat(), first.read()?.flat()], ["OK", &moved]);
    // Keys of several cores, and transactions, work at any port.
    converse(&mut first, "MGET a b => 2 1; MULTI => OK; INCR a => QUEUED; EXEC => 3");
    converse(&mut first, "WATCH a => OK; GET a => 3; UNWATCH => OK");
    converse(&mut node, "GET a => 3; GET b => 1; DBSIZE => 2");
    Ok(())
}

#[test]
fn commands_on_all_keys_add_up_over_the_ports() -> Result<()> {
    // Also with a core that has no shard, and with KEYS on a thread.
    for (cores, shards, large) in [(2, 4, 0), (3, 7, 1), (3, 2, 0), (2, 1, 0)] {
        let (directory, ports) = (tempfile::tempdir()?, Ports::of(cores));
        let more = format!("--shards {shards} --large-command-elements {large}");
        let server = ports.start(&directory, &more)?;
        let mut node = server.client()?;
        node.run(&format!("MSET{}", (0..50).map(|n| format!(" k{n} v")).collect::<String>()))?;
        let (all, mut seen) = (scan(&mut node), Vec::new());
        for core in 0..cores.into() {
            let client = &mut ports.client(core);
            let own = scan(client);
            assert_eq!(own.is_empty(), core >= shards);
            let listed = ask(client, "KEYS *");
            let mut listed: Vec<_> = listed.split_whitespace().collect();
            listed.sort_unstable();
            assert_eq!(listed, own);
            let count = own.len().to_string();
            converse(client, &format!("DBSIZE => {count}; MULTI => OK; DBSIZE => QUEUED"));
            assert_eq!(ask(client, "EXEC"), count);
            assert_eq!(ask(client, "EVAL return(redis.call('dbsize')) 0"), count);
            let keyspace = ask(client, "INFO keyspace");
            assert_eq!(keyspace.contains(&format!("db0:keys={count},")), !own.is_empty());
            let random = client.run("RANDOMKEY")?;
            assert!(own.contains(&random.flat()) || own.is_empty() && random == Value::Null);
            own.iter().for_each(|key| assert_eq!(ask(client, &format!("GET {key}")), "v"));
            assert_eq!(ask(client, "SWAPDB 0 1"), "ERR SWAPDB is not allowed in cluster mode");
            seen.extend(own);
            converse(client, "FLUSHALL => OK; DBSIZE => 0");
            assert_eq!(ask(&mut node, "DBSIZE"), (all.len() - seen.len()).to_string());
        }
        seen.sort();
        assert_eq!((seen, all.len()), (all, 50));
    }
    Ok(())
}

#[test]
fn an_import_refuses_the_port_of_a_core() -> Result<()> {
    let (directory, ports) = (tempfile::tempdir()?, Ports::of(2));
    let server = ports.start(&directory, "--shards 2")?;
    converse(&mut server.client()?, "SET a 1 => OK");
    let at = format!("127.0.0.1:{}", ports.core(0));
    let said = Command::new(ctl_binary()?).args(["import", "dump.rdb", "--at", &at]).output()?;
    let error = String::from_utf8(said.stderr)?;
    assert!(!said.status.success() && error.contains("the port of one core"), "{error}");
    Ok(())
}

/// The errors are those of Valkey 9.1.
#[test]
fn clusterscan_gives_each_key_once_to_a_client_that_follows_moved() -> Result<()> {
    let (directory, ports) = (tempfile::tempdir()?, Ports::of(2));
    let server = ports.start(&directory, "--shards 5")?;
    let mut node = server.client()?;
    node.run(&format!("MSET{}", (0..300).map(|n| format!(" k{n} v")).collect::<String>()))?;
    converse(&mut node, "MSET {a}1 v {a}2 v => OK; SADD {a}3 m => 1");
    let walk = |first: &str, options: &str| {
        let (mut clients, mut core) = ([0, 1].map(|core| ports.client(core)), 0);
        let (mut cursor, mut keys) = (first.to_owned(), Vec::new());
        for _ in 0..1000 {
            let page = ask(&mut clients[core], &format!("CLUSTERSCAN {cursor} {options}"));
            if page.starts_with("MOVED") {
                core = 1 - core;
                assert!(cursor != "0" && page.ends_with(&ports.core(core).to_string()), "{page}");
                continue;
            }
            let mut words = page.split_whitespace().map(String::from);
            cursor = words.next().unwrap();
            keys.extend(words);
            if cursor == "0" {
                keys.sort();
                return keys;
            }
        }
        panic!("the scan does not end");
    };
    assert_eq!(walk("0", "COUNT 7"), scan(&mut node));
    assert_eq!(walk("0", "SLOT 15495"), ["{a}1", "{a}2", "{a}3"]);
    assert_eq!(walk("0", "TYPE set"), ["{a}3"]);
    // A cursor position from a different shard count is ignored.
    assert_eq!(walk("x-{a}-999999999999", "MATCH {a}[12]"), ["{a}1", "{a}2"]);
    converse(
        &mut node,
        "ACL SETUSER r +@read => OK; ACL DRYRUN r CLUSTERSCAN 0 => OK; \
         CLUSTERSCAN 1 => ERR Invalid cursor; CLUSTERSCAN 0-{a}-x => ERR Invalid cursor; \
         CLUSTERSCAN 0-}{-0 => ERR Invalid cursor; \
         CLUSTERSCAN 0 SLOT 16384 => ERR Invalid or out of range slot; \
         CLUSTERSCAN 0 SLOT 1 SLOT 2 => ERR SLOT option can only be specified once; \
         CLUSTERSCAN 0-{a}-0 SLOT 3 => ERR Cursor slot mismatch with SLOT argument; \
         COMMAND GETKEYS CLUSTERSCAN 0 => ERR The command has no key arguments",
    );
    Ok(())
}

#[test]
fn a_change_of_libraries_may_come_to_each_port() -> Result<()> {
    let (directory, ports) = (tempfile::tempdir()?, Ports::of(2));
    let server = ports.start(&directory, "--shards 2")?;
    let source = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    let run = |client: &mut Client, words: &[&str]| {
        client.send(words).and_then(|()| client.read()).unwrap().flat()
    };
    let mut clients = [1, 0].map(|core| ports.client(core));
    for client in &mut clients {
        assert_eq!(run(client, &["FUNCTION", "LOAD", source]), "lib");
        let other = run(client, &["FUNCTION", "LOAD", &source.replace('1', "2")]);
        assert_eq!(other, "ERR Library 'lib' already exists");
    }
    let again = run(&mut server.client()?, &["FUNCTION", "LOAD", source]);
    assert_eq!(again, "ERR Library 'lib' already exists");
    clients.iter_mut().for_each(|client| converse(client, "FUNCTION DELETE lib => OK"));
    assert_eq!(ask(&mut server.client()?, "FUNCTION DELETE lib"), "ERR Library not found");
    assert_eq!(ask(&mut clients[0], "FUNCTION DELETE never"), "ERR Library not found");
    Ok(())
}

#[test]
fn followers_name_the_leaders_cores_whatever_cores_they_have() -> Result<()> {
    let ports = [2, 2, 4].map(Ports::of);
    let mut cluster = Cluster::prepare(3, &[])?;
    for (place, own) in ports.iter().enumerate() {
        cluster.more =
            [own.flags(), vec!["--election-timeout-ms".into(), STEADY_MS.into()]].concat();
        cluster.launch_node(place, Command::new(binary()?))?;
    }
    cluster.await_ready()?;
    let lead_at = |place: usize| -> Result<()> {
        let failover = format!("FAILOVER TO 127.0.0.1 {}", cluster.peer_port(place));
        match cluster.leader()? {
            leader if leader == place => Ok(()),
            leader => cluster.hand_over(leader, &failover).map(drop),
        }
    };
    let await_slots = |ranges: &[(&str, &[(usize, usize)])]| {
        let range = |(slots, endpoints): &(&str, &[(usize, usize)])| {
            let entries = endpoints.iter().map(|(place, core)| ports[*place].entry(*core));
            format!("{slots} {}", entries.collect::<Vec<_>>().join(" "))
        };
        let slots = ranges.iter().map(range).collect::<Vec<_>>().join(" ");
        (0..3).try_for_each(|place| cluster.await_reply(place, "CLUSTER SLOTS", &slots))
    };
    lead_at(0)?;
    await_slots(&[
        ("0 8191", &[(0, 0), (1, 0), (2, 0)]),
        ("8192 16383", &[(0, 1), (1, 1), (2, 2)]),
    ])?;
    converse(&mut ports[0].client(1), "SET a 1 => OK");
    let follower = &mut ports[1].client(1);
    follower.await_reply("GET b", &format!("MOVED 3300 127.0.0.1:{}", ports[0].core(0)))?;
    // Clients that still treat these ports as masters get the right sum.
    converse(follower, "KEYS a => a; SCAN 0 MATCH a => 0 a");
    converse(&mut ports[2].client(2), "FLUSHALL => OK; DBSIZE => 0");
    converse(&mut ports[2].client(3), "MULTI => OK; KEYS a => QUEUED; EXEC => a");
    converse(&mut ports[1].client(0), "KEYS a => ");
    let reader = &mut ports[2].client(0);
    converse(reader, "READONLY => OK");
    reader.await_reply("TYPE a", "string")?;

    let former = &mut ports[0].client(1);
    converse(former, "GET a => 1");
    lead_at(2)?;
    await_slots(&[
        ("0 4095", &[(2, 0), (0, 0), (1, 0)]),
        ("4096 8191", &[(2, 1)]),
        ("8192 12287", &[(2, 2), (0, 1), (1, 1)]),
        ("12288 16383", &[(2, 3)]),
    ])?;
    former.await_reply("GET a", &format!("MOVED 15495 127.0.0.1:{}", ports[2].core(3)))?;
    converse(&mut ports[2].client(3), "INCR a => 2");
    Ok(())
}

#[test]
fn ports_that_cannot_be_are_refused_by_name() -> Result<()> {
    let (directory, ports) = (tempfile::tempdir()?, Ports::of(2));
    let metrics = format!("--metrics-port {}", ports.core(1));
    for (more, why) in [
        ("--cluster-enabled no", "needs cluster-enabled yes".to_owned()),
        ("--port 0", "needs a port other than 0".into()),
        ("--cluster-announce-port 65534", "would have port 65536".into()),
        (&metrics, format!("core 1 would have port {}", ports.core(1))),
    ] {
        let flags = ports.flags();
        let flags: Vec<&str> = flags.iter().map(String::as_str).chain(more.split(' ')).collect();
        let said = Server::refuses(directory.path(), &flags)?;
        assert!(said.contains(&why), "{said}");
    }
    let _taken = std::net::TcpListener::bind(("127.0.0.1", ports.core(1)))?;
    let said = ports.start(&directory, "--shards 2").err().map(|error| error.to_string());
    assert!(said.as_ref().is_some_and(|it| it.contains(&ports.core(1).to_string())), "{said:?}");
    Ok(())
}
