//! The nodes under test: processes with their own network namespace and disk.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use harness::network::{Network, run};
use harness::server::binary;
use harness::{Client, Server, Value};

use super::{NODES, SERVICE_MAX, Shared};

/// Size of a node's disk; a ballast file fills what log and checkpoints leave.
const DISK_MEBIBYTES: u64 = 192;

/// All nodes; a killed one is absent until it restarts.
pub(super) struct Nodes {
    cores: usize,
    pub servers: [Option<Server>; NODES],
    pub folders: Vec<PathBuf>,
    list: String,
    pub network: Network,
    _root: tempfile::TempDir,
}

impl Nodes {
    pub(super) fn start(cores: usize) -> Nodes {
        let network = Network::build(NODES).unwrap();
        let root = tempfile::tempdir().unwrap();
        let folders: Vec<PathBuf> =
            (1..=NODES).map(|node| root.path().join(node.to_string())).collect();
        for folder in &folders {
            std::fs::create_dir(folder).unwrap();
            let path = folder.display();
            run(&format!("mount -t tmpfs -o size={DISK_MEBIBYTES}m none {path}")).unwrap();
        }
        let list = (1..=NODES).map(|node| format!("{node}={}:16379", Network::address(node)));
        let list = list.collect::<Vec<_>>().join(",");
        let servers = Default::default();
        let mut nodes = Nodes { cores, servers, folders, list, network, _root: root };
        (0..NODES).for_each(|place| nodes.start_by(place, Server::launch));
        nodes.servers.iter_mut().flatten().for_each(|server| server.await_ready().unwrap());
        nodes
    }

    pub(super) fn start_node(&mut self, place: usize) {
        self.start_by(place, Server::start_by);
    }

    fn start_by(
        &mut self,
        place: usize,
        start: fn(Command, &Path, &[&str]) -> anyhow::Result<Server>,
    ) {
        let (node, address) = ((place + 1).to_string(), Network::address(place + 1));
        let arguments = format!(
            "--cores {} --shards 4 --node {node} --nodes {} --cluster-token secret-of-a-test \
             --bind {address} --protected-mode no --checkpoint-log-bytes 1048576 \
             --enable-debug-command yes",
            self.cores, self.list
        );
        let arguments: Vec<&str> = arguments.split(' ').collect();
        let command = Network::command(place + 1, &binary().unwrap());
        let directory = self.folders[place].join("data");
        self.servers[place] = Some(start(command, &directory, &arguments).unwrap());
    }

    /// Publishes the addresses of running nodes to the clients.
    pub(super) fn publish(&self, shared: &Shared) {
        let addresses = self.servers.each_ref().map(|s| s.as_ref().map(Server::address));
        *shared.addresses.lock().unwrap() = addresses;
    }

    /// The leader, according to the nodes.
    pub(super) fn leader(&self) -> Option<usize> {
        (0..NODES).find(|place| {
            let client = self.servers[*place].as_ref().map(Server::client);
            let info = client.and_then(|client| client.ok()?.run("ROLE").ok());
            let Some(Value::Array(words)) = info else { return false };
            words.first() == Some(&Value::bulk("master"))
        })
    }

    pub(super) fn signal(&self, place: usize, signal: i32) {
        if let Some(server) = &self.servers[place] {
            server.signal(signal);
        }
    }
}

/// Connects to the leader.
pub(super) fn leading_client(nodes: &Nodes) -> Client {
    let began = Instant::now();
    loop {
        for server in nodes.servers.iter().flatten() {
            let client = server.client();
            if let Ok(mut client) = client
                && client.run("SET leader:probe x").is_ok_and(|reply| reply == Value::ok())
            {
                return client;
            }
        }
        assert!(began.elapsed() < SERVICE_MAX, "nobody leads");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Reads at the leader, and reconnects if it steps down, as it may on a busy machine.
pub(super) fn read(nodes: &Nodes, client: &mut Client, command: &str) -> Value {
    let began = Instant::now();
    loop {
        match client.run(command) {
            // There was no stable leader, or a follower lost its leader mid-request.
            Ok(Value::Error(error)) if error.starts_with("CLUSTERDOWN ") => {}
            Ok(value) => return value,
            Err(error) => assert!(began.elapsed() < SERVICE_MAX, "{command}: {error}"),
        }
        *client = leading_client(nodes);
    }
}
