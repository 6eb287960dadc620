//! Tests membership: forming a cluster, adding and removing nodes under load, losing the leader
//! during a change, and recovering from a single survivor.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use harness::cluster::run_when_led;
use harness::ports::Port;
use harness::server::binary;
use harness::{Client, Cluster, Server, Value};
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(60);

struct Machine {
    directory: TempDir,
    port: Port,
    peers: String,
    /// Cores at the first start; restarts use the other count.
    cores: &'static str,
    server: Option<Server>,
}

impl Machine {
    fn new(number: usize) -> Machine {
        let port = Port::reserve().unwrap();
        let peers = format!("127.0.0.1:{}", port.number);
        let cores = ["1", "2"][number % 2];
        Machine { directory: tempfile::tempdir().unwrap(), port, peers, cores, server: None }
    }

    fn wait_for_cluster(&mut self, join: &str) {
        let (port, token) = (self.port.number.to_string(), "the secret of a test");
        let cores = ["--cores", self.cores, "--shards", "3", "--cluster-token", token];
        let others = ["--checkpoint-log-bytes", "200000", "--peer-port", &port, "--join", join];
        let arguments = [&cores[..], &others].concat();
        self.server = Some(Server::start_waiting(self.directory.path(), &arguments).unwrap());
    }

    /// Restarts the node from its directory alone.
    fn start_again(&mut self) {
        let arguments = ["--cores", if self.cores == "1" { "2" } else { "1" }];
        self.server = Some(Server::start(self.directory.path(), &arguments).unwrap());
    }

    fn address(&self) -> SocketAddr {
        self.server.as_ref().unwrap().address()
    }
}

/// Waits until NODES satisfies `fits`. Returns the leader.
fn await_nodes(machines: &[Machine], what: &str, mut fits: impl FnMut(&str) -> bool) -> usize {
    let began = Instant::now();
    let mut last = String::new();
    while began.elapsed() < WAIT_MAX {
        for machine in machines.iter().filter(|machine| machine.server.is_some()) {
            let Ok(mut client) = Client::connect(machine.address()) else { continue };
            if client.run("SET probe x").ok() != Some(Value::ok()) {
                continue;
            }
            if let Ok(Value::Bulk(text)) = client.run("NODES") {
                last = String::from_utf8(text).unwrap();
                let leads = last.lines().find(|line| line.contains("leads=yes"));
                let address = |machine: &Machine| format!(" address={} ", machine.peers);
                let leads =
                    |machine: &Machine| leads.is_some_and(|l| l.contains(&address(machine)));
                if let Some(leader) = machines.iter().position(leads)
                    && fits(&last)
                {
                    return leader;
                }
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    panic!("{what}: {last}");
}

/// Stops the load when the test ends or panics.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends NODES INIT to a server that is waiting for a cluster.
fn form(machine: &Machine) {
    let (began, mut was_closed) = (Instant::now(), false);
    loop {
        let Ok(mut client) = Client::connect(machine.address()) else {
            assert!(was_closed, "nobody waits");
            // An earlier attempt succeeded, but its reply was lost.
            return;
        };
        match client.run("NODES INIT") {
            Ok(Value::Simple(_)) => return,
            // The servers have not all contacted each other yet.
            Ok(Value::Error(why)) => assert!(began.elapsed() < WAIT_MAX, "{why}"),
            Ok(other) => panic!("{other:?}"),
            // The server has become a member meanwhile.
            Err(error) => {
                assert!(began.elapsed() < WAIT_MAX, "{error}");
                was_closed = true;
            }
        }
    }
}

/// Connects to the leader.
fn leading(machines: &[Machine]) -> Client {
    Client::connect(machines[await_nodes(machines, "a leader", |_| true)].address()).unwrap()
}

/// Runs a command at the leader, with retries: it may run twice.
fn ask(machines: &[Machine], command: &str) -> Value {
    let began = Instant::now();
    loop {
        match leading(machines).run(command) {
            Ok(Value::Error(why)) if why.starts_with("CLUSTERDOWN ") => {}
            Ok(reply) => return reply,
            // The leader stepped down.
            Err(_) => {}
        }
        assert!(began.elapsed() < WAIT_MAX, "{command} is not answered");
    }
}

/// Removes a node, retrying while another change is in progress or the reply is lost.
fn remove(machines: &[Machine], node: &str) {
    let began = Instant::now();
    let mut was_closed = false;
    loop {
        assert!(began.elapsed() < WAIT_MAX, "node {node} stays");
        match leading(machines).run(&format!("NODES REMOVE {node}")) {
            Ok(Value::Simple(_)) => return,
            Ok(Value::Error(why)) if was_closed && why.contains("was removed") => return,
            Ok(Value::Error(why)) => {
                assert!(why.contains("; ask ") || why.starts_with("CLUSTERDOWN "), "{why}");
            }
            Ok(other) => panic!("{other:?}"),
            // The leader stepped down.
            Err(_) => was_closed = true,
        }
    }
}

fn voters(text: &str) -> usize {
    text.matches("role=voter duty=full").count()
}

/// Sets key n to n at any node that accepts it, until stopped. Returns the acknowledged count.
fn load(addresses: &Mutex<Vec<SocketAddr>>, stop: &AtomicBool) -> usize {
    let mut acknowledged = 0;
    while !stop.load(Ordering::Relaxed) {
        let all = addresses.lock().unwrap().clone();
        for address in all {
            let Ok(mut client) = Client::connect(address) else { continue };
            while !stop.load(Ordering::Relaxed)
                && client.run(&format!("SET key:{acknowledged} {acknowledged}")).ok()
                    == Some(Value::ok())
            {
                acknowledged += 1;
            }
        }
    }
    acknowledged
}

/// Forms a cluster of three nodes.
fn formed() -> Vec<Machine> {
    let mut machines: Vec<Machine> = (0..3).map(Machine::new).collect();
    let join = machines.iter().map(|machine| machine.peers.clone()).collect::<Vec<_>>().join(",");
    machines.iter_mut().for_each(|machine| machine.wait_for_cluster(&join));
    form(&machines[1]);
    for machine in &mut machines {
        machine.server.as_mut().unwrap().await_ready().unwrap();
    }
    await_nodes(&machines, "three", |text| voters(text) == 3);
    machines
}

#[test]
fn a_cluster_is_formed_grows_and_shrinks_and_loses_nothing() {
    let mut machines = formed();
    let addresses = Mutex::new(machines.iter().map(Machine::address).collect::<Vec<_>>());
    let stop = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let loading = scope.spawn(|| load(&addresses, &stop));
        let stopping = Stop(&stop);
        for count in 4..=5 {
            let mut new = Machine::new(count);
            // Any one member's address is enough to join.
            new.wait_for_cluster(&machines[count % 3].peers);
            new.server.as_mut().unwrap().await_ready().unwrap();
            addresses.lock().unwrap().push(new.address());
            machines.push(new);
            if count == 4 {
                // During the membership change.
                let leader = await_nodes(&machines, "a leader", |_| true);
                machines[leader].server.take().unwrap().kill().unwrap();
                machines[leader].start_again();
                addresses.lock().unwrap()[leader] = machines[leader].address();
            }
            await_nodes(&machines, "grown", |text| voters(text) == count);
        }
        for left in [4, 3] {
            let mut text = String::new();
            await_nodes(&machines, "all linked", |seen| {
                text = seen.to_owned();
                !seen.contains("link=down")
            });
            // The first node removed is the leader.
            let leads = |line: &&str| line.contains("leads=yes") == (left == 4);
            let node = text.lines().find(leads).unwrap();
            remove(&machines, node.strip_prefix("node=").unwrap().split(' ').next().unwrap());
            await_nodes(&machines, "shrunk", |text| {
                let nodes = text.lines().filter(|line| line.starts_with("node="));
                voters(text) == left && nodes.count() == left
            });
        }
        // With a slow disk there are few writes so far.
        let began = Instant::now();
        while ask(&machines, "EXISTS key:101") != Value::Integer(1) {
            assert!(began.elapsed() < WAIT_MAX, "the load does not get on");
        }
        drop(stopping);
        loading.join().unwrap()
    });
    assert!(acknowledged > 100, "{acknowledged}");
    let began = Instant::now();
    let mut client = leading(&machines);
    let mut key = 0;
    while key < acknowledged {
        match client.run(&format!("GET key:{key}")) {
            Ok(Value::Error(why)) if why.starts_with("CLUSTERDOWN ") => {}
            Ok(value) => {
                assert_eq!(value, Value::bulk(&key.to_string()), "of {acknowledged}");
                key += 1;
            }
            // The leader stepped down.
            Err(_) => client = leading(&machines),
        }
        assert!(began.elapsed() < WAIT_MAX * 5, "{key} keys of {acknowledged} are read");
    }
}

#[test]
fn a_lone_survivor_goes_on_and_the_others_are_refused() {
    let mut cluster = Cluster::start_steady(3).unwrap();
    let leader = cluster.leader().unwrap();
    (0..3).for_each(|place| cluster.await_links(place).unwrap());
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    assert_eq!(client.run("SET a 1").unwrap(), Value::ok());
    for place in 0..3 {
        cluster.kill(place).unwrap();
    }
    storage::offline::force_quorum(cluster.directory(leader)).unwrap();
    cluster.start_node(leader).unwrap();
    assert_eq!(cluster.leader().unwrap(), leader);
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    assert_eq!(client.run("GET a").unwrap(), Value::bulk("1"));
    let other = (leader + 1) % 3;
    cluster.start_node(other).unwrap();
    let said = |place: usize| {
        let server = cluster.servers[place].as_ref().unwrap();
        server.await_line("force-quorum", WAIT_MAX)
    };
    assert!(
        said(other).is_some_and(|line| line.contains("this node was excluded by force-quorum"))
    );
    // Nor does the node serve its data or vote.
    let (began, mut reader) = (Instant::now(), cluster.reader(other).unwrap());
    let refusal = "READONLY This node was excluded from the cluster by force-quorum";
    while reader.run("GET a").unwrap() != Value::Error(refusal.into()) {
        assert!(began.elapsed() < WAIT_MAX, "it serves reads");
    }
    assert_eq!(client.run("SET a 2").unwrap(), Value::ok());
    // The new membership survives a restart.
    drop(client);
    cluster.stop(leader).unwrap();
    cluster.start_node(leader).unwrap();
    assert_eq!(cluster.leader().unwrap(), leader);
    let mut client = cluster.servers[leader].as_ref().unwrap().client().unwrap();
    assert_eq!(client.run("GET a").unwrap(), Value::bulk("2"));
}

#[test]
fn a_lone_survivor_takes_its_new_address() {
    let mut old = Machine::new(0);
    let join = old.peers.clone();
    old.wait_for_cluster(&join);
    form(&old);
    await_nodes(std::slice::from_ref(&old), "it is formed", |_| true);
    old.server.take().unwrap().stop().unwrap();
    storage::offline::force_quorum(old.directory.path()).unwrap();
    let mut new = Machine { directory: old.directory, ..Machine::new(0) };
    let port = new.port.number.to_string();
    let flags = ["--cluster-token", "the secret of a test", "--peer-port", &port, "--join", &join];
    new.server = Some(Server::start(new.directory.path(), &flags).unwrap());
    await_nodes(&[new], "the leader has the new address", |_| true);
}

fn copy_files(from: &Path, to: &Path) {
    let copied = std::process::Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status();
    assert!(copied.unwrap().success());
}

/// The survivor, and any copy of it, has entries from when only the lost nodes were voters.
#[test]
fn a_node_that_joined_goes_on_alone_and_takes_in_others() {
    let mut machines: Vec<Machine> = (0..3).map(Machine::new).collect();
    let join = machines.iter().map(|machine| machine.peers.clone()).collect::<Vec<_>>().join(",");
    machines.iter_mut().for_each(|machine| machine.wait_for_cluster(&join));
    form(&machines[0]);
    for machine in &mut machines {
        machine.server.as_mut().unwrap().await_ready().unwrap();
    }
    let mut joined = Machine::new(3);
    joined.wait_for_cluster(&machines[1].peers);
    joined.server.as_mut().unwrap().await_ready().unwrap();
    machines.push(joined);
    await_nodes(&machines, "four", |text| voters(text) == 4);
    assert_eq!(ask(&machines, "SET a 1"), Value::ok());
    // A majority need not include the new node.
    assert_eq!(ask(&machines, "WAIT 3 0"), Value::Integer(3));
    for machine in &mut machines {
        machine.server.take().unwrap().kill().unwrap();
    }
    let mut survivor = vec![machines.pop().unwrap()];
    let copy = tempfile::tempdir().unwrap();
    copy_files(survivor[0].directory.path(), copy.path());
    storage::offline::force_quorum(survivor[0].directory.path()).unwrap();
    storage::offline::detach(copy.path()).unwrap();
    let own = Server::start(copy.path(), &["--cores", "1"]).unwrap();
    assert_eq!(run_when_led(&mut own.client().unwrap(), "GET a").unwrap(), Value::bulk("1"));
    survivor[0].start_again();
    assert_eq!(ask(&survivor, "GET a"), Value::bulk("1"));
    let mut new = Machine::new(4);
    new.wait_for_cluster(&survivor[0].peers);
    new.server.as_mut().unwrap().await_ready().unwrap();
    survivor.push(new);
    await_nodes(&survivor, "two", |text| voters(text) == 2);
    assert_eq!(ask(&survivor, "GET a"), Value::bulk("1"));
}

/// Load balancer health checks keep connections open, and send repeated PINGs or nothing.
#[test]
fn health_checks_keep_no_machine_from_its_cluster() {
    let mut machines = [0, 1].map(Machine::new);
    let join = machines.each_ref().map(|machine| machine.peers.clone()).join(",");
    machines.iter_mut().for_each(|machine| machine.wait_for_cluster(&join));
    let addresses = machines.each_ref().map(Machine::address);
    let peers = machines.each_ref().map(|machine| machine.peers.clone());
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stop = &stop;
        let _stop = Stop(stop);
        for (address, peers) in addresses.iter().zip(&peers) {
            scope.spawn(move || {
                let mut silent = Vec::new();
                let mut client = Client::connect(*address).unwrap();
                while !stop.load(Ordering::Relaxed) {
                    silent.extend(std::net::TcpStream::connect(peers));
                    if client.run("PING").is_err() {
                        // The server is no longer waiting for a cluster.
                        return;
                    }
                }
            });
        }
        form(&machines[0]);
        for machine in &mut machines {
            machine.server.as_mut().unwrap().await_ready().unwrap();
        }
    });
    await_nodes(&machines, "both", |text| voters(text) == 2);
}

/// Both sides log a token mismatch and the peer: when forming a cluster, when joining one, and with
/// static members.
#[test]
fn another_token_is_named_on_both_sides() {
    let directories = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let ports = [(); 4].map(|()| Port::reserve().unwrap());
    let addresses = ports.each_ref().map(|port| format!("127.0.0.1:{}", port.number));
    let await_line = |server: &Server, parts: &[&str]| {
        let all = |line: &String| parts.iter().all(|part| line.contains(part));
        let mut lines = std::iter::from_fn(|| server.await_line("--cluster-token", WAIT_MAX));
        assert!(lines.any(|line| all(&line)), "{parts:?}");
    };
    let joining = |place: usize, token: &str, join: &str| {
        let port = ports[place].number.to_string();
        let arguments =
            ["--cores", "1", "--cluster-token", token, "--peer-port", &port, "--join", join];
        Server::start_waiting(directories[place].path(), &arguments).unwrap()
    };
    let waiting =
        [joining(0, "the one token", &addresses[1]), joining(1, "the other token", &addresses[0])];
    for (own, other) in [(0, 1), (1, 0)] {
        let told = format!("{} was started with another", addresses[other]);
        let heard = format!("{} tried to join, but was", addresses[other]);
        await_line(&waiting[own], &[&told, "start this one with the cluster's", &heard]);
    }
    drop(waiting);
    let nodes = format!("1={},2={}", addresses[2], addresses[3]);
    let named = |place: usize, node: &str| {
        let token = "the one token";
        let arguments = ["--cores", "1", "--cluster-token", token, "--node", node, "--nodes"];
        let arguments = [&arguments[..], &[&nodes]].concat();
        let command = Command::new(binary().unwrap());
        Server::launch(command, directories[place].path(), &arguments).unwrap()
    };
    let (mut first, mut other) = (named(2, "1"), named(1, "2"));
    for node in [&mut first, &mut other] {
        node.await_ready().unwrap();
    }
    other.stop().unwrap();
    let port = ports[3].number.to_string();
    let other = ["--cores", "1", "--cluster-token", "the other token", "--node", "2", "--nodes"];
    let other = [&other[..], &[&nodes, "--peer-port", &port]].concat();
    let second = Server::start_waiting(directories[3].path(), &other).unwrap();
    await_line(&second, &["node 1 was started with another", "start this one with the cluster's"]);
    let what = "node 2 was started with another --cluster-token than this node";
    await_line(&first, &[what, "with an empty directory and the cluster's token"]);
    drop(second);
    let asker = joining(0, "the other token", &addresses[2]);
    await_line(&asker, &["node 1 was started with another", "start this one with the cluster's"]);
    await_line(&first, &["a joining node was started", &addresses[0]]);
}

#[test]
fn wiped_majority_is_told_of_the_surviving_node() {
    let mut machines = formed();
    let join = machines.iter().map(|machine| machine.peers.clone()).collect::<Vec<_>>().join(",");
    machines.iter_mut().for_each(|it| it.server.take().unwrap().kill().unwrap());
    machines[2].start_again();
    for machine in &mut machines[..2] {
        machine.directory = tempfile::tempdir().unwrap();
        machine.wait_for_cluster(&join);
    }
    for command in ["GET a", "NODES INIT"] {
        Client::connect(machines[0].address())
            .unwrap()
            .await_reply(command, "put those back")
            .unwrap();
    }
}
