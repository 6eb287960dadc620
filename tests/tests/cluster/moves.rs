//! Tests nodes that restart at new addresses, each in its own network namespace. Needs root.

use std::time::{Duration, Instant};

use harness::network::{Network, enter};
use harness::server::binary;
use harness::{Client, Server, Value};
use tempfile::TempDir;

const NODES: usize = 3;
const WAIT_MAX: Duration = Duration::from_secs(60);
const TOKEN: &str = "--cluster-token secret-of-a-test";

struct Machine {
    node: usize,
    address: String,
    directory: TempDir,
    server: Option<Server>,
}

impl Machine {
    fn new(node: usize) -> Machine {
        let (address, directory) = (Network::address(node), tempfile::tempdir().unwrap());
        Machine { node, address, directory, server: None }
    }

    /// Apart from `more`, the node knows the cluster only from its directory.
    fn start(&mut self, more: &str) {
        let address = &self.address;
        let arguments = format!("--cores 2 --shards 4 --bind {address} --protected-mode no{more}");
        let arguments: Vec<&str> = arguments.split(' ').collect();
        let command = Network::command(self.node, &binary().unwrap());
        self.server = Some(Server::launch(command, self.directory.path(), &arguments).unwrap());
    }

    fn client(&self) -> Client {
        self.server.as_ref().unwrap().client().unwrap()
    }

    fn move_to(&mut self, host: u8) {
        self.server.take().unwrap().stop().unwrap();
        self.address = format!("10.77.{}.{host}", self.node);
        Network::move_to(self.node, &self.address).unwrap();
    }
}

/// Waits until each node accepts writes and is linked to all peers at their current addresses.
fn await_service(machines: &[Machine]) {
    let began = Instant::now();
    for machine in machines {
        let mut seen = String::new();
        let is_whole = |seen: &str| {
            let at = |m: &Machine| format!("node={} address={}:16379 ", m.node, m.address);
            seen.matches("link=up").count() == NODES
                && machines.iter().all(|m| seen.contains(&at(m)))
        };
        while !is_whole(&seen) {
            assert!(began.elapsed() < WAIT_MAX, "node {}: {seen}", machine.node);
            let mut client = machine.client();
            if client.run("SET key value").is_ok_and(|value| value == Value::ok())
                && let Ok(Value::Bulk(text)) = client.run("NODES")
            {
                seen = String::from_utf8(text).unwrap();
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

#[test]
#[ignore = "needs root"]
fn nodes_that_move_are_found() {
    if !enter("moves::nodes_that_move_are_found").unwrap() {
        return;
    }
    let _network = Network::build(NODES).unwrap();
    let mut machines: Vec<Machine> = (1..=NODES).map(Machine::new).collect();
    let list = |of: &dyn Fn(&Machine) -> String, machines: &[Machine]| {
        machines.iter().map(of).collect::<Vec<_>>().join(",")
    };
    let nodes = list(&|m| format!("{}={}:16379", m.node, m.address), &machines);
    for machine in &mut machines {
        machine.start(&format!(" --node {} --nodes {nodes} {TOKEN}", machine.node));
    }
    await_service(&machines);
    // Move one at a time until all addresses in the flags are stale; also without those flags.
    for (place, host, more) in
        [(2, 3, true), (0, 4, true), (1, 5, true), (2, 6, true), (0, 7, false)]
    {
        machines[place].move_to(host);
        let told = format!(" --node {} --nodes {nodes} {TOKEN}", place + 1);
        machines[place].start(if more { &told } else { "" });
        await_service(&machines);
    }
    // Move all at once, and pass some of the new addresses.
    (0..NODES).for_each(|place| machines[place].move_to(9));
    let join = list(&|m| format!("{}:16379", m.address), &machines);
    machines.iter_mut().for_each(|machine| machine.start(&format!(" --join {join} {TOKEN}")));
    await_service(&machines);
}
