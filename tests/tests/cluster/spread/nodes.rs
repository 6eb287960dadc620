//! Test fixture: a cluster with stable client ports, and a client that follows MOVED.
//!
//! Nodes are numbered from 1. Administrative commands go to node 1.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use engine::slot::{shard_of_slot, slot_of};
use harness::cluster::{SHARDS, TOKEN};
use harness::ports::Port;
use harness::server::{binary, ctl};
use harness::{Client, Cluster, Server};
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(60);
const LOOK_PERIOD: Duration = Duration::from_millis(20);

pub(super) struct Nodes {
    pub cluster: Cluster,
    ports: Vec<Port>,
    /// Flags common to all nodes.
    flags: String,
    /// The directory and peer port of each joined node.
    joined: Vec<(TempDir, Port)>,
}

/// A line of NODES SHARDS.
#[derive(Debug)]
pub(super) struct Shard {
    /// 0: none.
    pub leader: usize,
    pub voters: Vec<usize>,
}

pub(super) struct Router {
    first: SocketAddr,
    clients: HashMap<SocketAddr, Client>,
}

#[track_caller]
pub(super) fn await_that(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < WAIT_MAX, "awaited in vain: {what}");
        std::thread::sleep(LOOK_PERIOD);
    }
}

/// All keys of a shard have one slot.
pub(super) fn key_of(shard: usize, name: &str) -> String {
    let mut keys = (0..).map(|tag| format!("{{{tag}}}{name}"));
    keys.find(|key| shard_of_slot(slot_of(key.as_bytes()), SHARDS) == shard).unwrap()
}

impl Nodes {
    /// Starts a cluster in which one node leads all shards.
    pub(super) fn start(count: usize, election_timeout_ms: &str) -> Nodes {
        Nodes::start_with(count, election_timeout_ms, "")
    }

    /// Each flag in `more` needs a leading space.
    pub(super) fn start_with(count: usize, election_timeout_ms: &str, more: &str) -> Nodes {
        let flags =
            format!("--cluster-enabled yes --election-timeout-ms {election_timeout_ms}{more}");
        let cluster = Cluster::prepare(count, &[]).unwrap();
        let ports = (0..count).map(|_| Port::reserve().unwrap()).collect();
        let mut nodes = Nodes { cluster, ports, flags, joined: Vec::new() };
        (1..=count).for_each(|node| nodes.launch(node));
        nodes.cluster.await_ready().unwrap();
        nodes.cluster.await_pins().unwrap();
        nodes.cluster.ask("FLUSHALL").unwrap();
        nodes
    }

    /// Starts a cluster with spread leaders and the balancer off.
    pub(super) fn start_spread(count: usize, election_timeout_ms: &str, replicas: u8) -> Nodes {
        let nodes = Nodes::start(count, election_timeout_ms);
        nodes.order(&format!("leaders spread --replicas {replicas}"));
        nodes.order("balance off");
        nodes
    }

    pub(super) fn restart(&mut self, node: usize) {
        self.launch(node);
        self.cluster.await_ready().unwrap();
    }

    /// Starts a server that joins as the next node.
    pub(super) fn join(&mut self) {
        let (directory, peers) = (tempfile::tempdir().unwrap(), Port::reserve().unwrap());
        self.ports.push(Port::reserve().unwrap());
        let (own, first) = (peers.number, self.cluster.peer_port(0));
        let flags = self.flags(self.ports.len())
            + &format!(" --cores 1 --shards {SHARDS} --peer-port {own} --join 127.0.0.1:{first}");
        let flags: Vec<&str> = flags.split(' ').chain(["--cluster-token", TOKEN]).collect();
        self.cluster.servers.push(Some(Server::start_waiting(directory.path(), &flags).unwrap()));
        self.joined.push((directory, peers));
    }

    /// The directory of the last node that joined.
    pub(super) fn directory_of_joined(&self) -> &std::path::Path {
        self.joined.last().unwrap().0.path()
    }

    pub(super) fn address(&self, node: usize) -> SocketAddr {
        ([127, 0, 0, 1], self.ports[node - 1].number).into()
    }

    pub(super) fn client(&self, node: usize) -> Client {
        Client::connect(self.address(node)).unwrap()
    }

    pub(super) fn router(&self) -> Router {
        Router { first: self.address(1), clients: HashMap::new() }
    }

    /// The reply of this node, once it is not CLUSTERDOWN.
    pub(super) fn ask(&self, node: usize, command: &str) -> String {
        self.cluster.ask_at(node - 1, command).unwrap().flat()
    }

    pub(super) fn await_reply(&self, node: usize, command: &str, part: &str) {
        self.cluster.await_reply(node - 1, command, part).unwrap();
    }

    pub(super) fn shards(&self) -> Vec<Shard> {
        let text = self.cluster.ask_until(0, "NODES SHARDS", |it| it.starts_with("leaders="));
        let shard = |line: &str| {
            let field = |name| line.split(' ').find_map(|it| it.strip_prefix(name)).unwrap();
            let voters = field("voters=").split(',').filter_map(|node| node.parse().ok());
            Shard { leader: field("leader=").parse().unwrap(), voters: voters.collect() }
        };
        text.unwrap().flat().lines().filter(|line| line.starts_with("shard=")).map(shard).collect()
    }

    /// Runs `quoring-ctl`. Returns its success and output.
    pub(super) fn ctl(&self, words: &str) -> (bool, String) {
        let waits = ["leaders ", "move-shard ", "balance ", "drain "];
        let wait = if waits.iter().any(|it| words.starts_with(it)) { " --wait 30" } else { "" };
        let line = format!("{words}{wait} --at {}", self.address(1));
        ctl(&line.split(' ').map(OsStr::new).collect::<Vec<_>>()).unwrap()
    }

    /// Repeats a command until it succeeds: a stalled node counts as down for a moment.
    #[track_caller]
    pub(super) fn order(&self, words: &str) -> String {
        self.ctl_until(words, |is_done, _| is_done)
    }

    #[track_caller]
    pub(super) fn refuses(&self, words: &str, why: &str) {
        self.ctl_until(words, |is_done, said| !is_done && said.contains(why));
    }

    #[track_caller]
    pub(super) fn move_lead(&self, shard: usize, to: usize) {
        self.order(&format!("move-shard {shard} --to {to}"));
    }

    #[track_caller]
    pub(super) fn move_replica(&self, shard: usize, from: usize, to: usize) {
        // If the balancer changes mid-move, its successor completes or reverts the move.
        self.ctl_until(&format!("move-shard {shard} --from {from} --to {to}"), |is_done, _| {
            let voters = self.shards().remove(shard).voters;
            is_done || voters.contains(&to) && !voters.contains(&from)
        });
    }

    #[track_caller]
    pub(super) fn ctl_until(&self, words: &str, fits: impl Fn(bool, &str) -> bool) -> String {
        let began = Instant::now();
        loop {
            let (is_done, said) = self.ctl(words);
            if fits(is_done, &said) {
                return said;
            }
            eprintln!("{words}: {said}");
            assert!(began.elapsed() < WAIT_MAX, "{words}: {:?}", self.shards());
            std::thread::sleep(10 * LOOK_PERIOD);
        }
    }

    pub(super) fn launch(&mut self, node: usize) {
        self.cluster.more = self.flags(node).split(' ').map(String::from).collect();
        self.cluster.launch_node(node - 1, Command::new(binary().unwrap())).unwrap();
    }

    fn flags(&self, node: usize) -> String {
        format!("{} --port {}", self.flags, self.ports[node - 1].number)
    }
}

impl Router {
    /// The first reply that is not MOVED. A lost connection reads as CLUSTERDOWN.
    pub(super) fn run(&mut self, command: &str) -> String {
        let (began, mut at) = (Instant::now(), self.first);
        loop {
            let reply = self.run_at(at, command).unwrap_or_else(|why| format!("CLUSTERDOWN {why}"));
            let Some(moved) = reply.strip_prefix("MOVED ") else { return reply };
            assert!(began.elapsed() < WAIT_MAX, "{command}: {reply}");
            at = moved.split_once(' ').unwrap().1.parse().unwrap();
        }
    }

    /// Repeats a command through failovers, so it may run twice.
    pub(super) fn repeat(&mut self, command: &str) -> String {
        let mut reply = String::new();
        await_that(command, || {
            reply = self.run(command);
            !is_of_failover(&reply)
        });
        reply
    }

    fn run_at(&mut self, at: SocketAddr, command: &str) -> anyhow::Result<String> {
        let mut client = self.clients.remove(&at).map_or_else(|| Client::connect(at), Ok)?;
        let reply = client.run(command)?.flat();
        self.clients.insert(at, client);
        Ok(reply)
    }
}

/// Whether this is an error that a cluster client may see while a node fails or starts.
pub(super) fn is_of_failover(reply: &str) -> bool {
    let starts = ["CLUSTERDOWN ", "LOADING ", "ERR This node has lost the lead"];
    starts.iter().any(|start| reply.starts_with(start))
}
