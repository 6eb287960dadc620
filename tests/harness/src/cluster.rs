//! A cluster of real processes on 127.0.0.1, each with a directory of its own.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base::config::cluster::Cluster as Named;
use base::directory::identity::Identity;
use base::limits::TUNNEL_PRIMARY_NS_MAX;
use replication::link::hello::DirectoryId;
use replication::version::Version;
use tempfile::TempDir;

use super::client::{Client, Value};
use super::ports::Port;
use super::server::{Server, binary};

/// How long to wait for a leader or any other condition, even on a loaded machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The cluster token.
pub const TOKEN: &str = "the secret of a test";
pub const SHARDS: usize = 4;
/// The election timeout of `start_steady`. The first election takes one to two timeouts.
pub const STEADY_MS: &str = "4000";

/// Runs a command across an election. If the election takes seconds, the command is refused without
/// having run, and is retried.
pub fn run_when_led(client: &mut Client, command: &str) -> Result<Value> {
    let began = Instant::now();
    loop {
        let sent = Instant::now();
        let reply = client.run(command)?;
        if !reply.flat().starts_with("CLUSTERDOWN No primary ") {
            return Ok(reply);
        }
        let has_waited = sent.elapsed() >= Duration::from_nanos(TUNNEL_PRIMARY_NS_MAX / 2);
        ensure!(has_waited, "{command} has not waited for a leader");
        ensure!(began.elapsed() < WAIT_TIMEOUT, "no node leads after {WAIT_TIMEOUT:?}");
    }
}

pub struct Cluster {
    directories: Vec<TempDir>,
    /// By node; `None` while it is down.
    pub servers: Vec<Option<Server>>,
    nodes: String,
    /// The nodes' peer ports.
    ports: Vec<Port>,
    /// The number of node starts so far.
    starts: usize,
    /// Extra flags for later starts.
    pub more: Vec<String>,
}

impl Cluster {
    pub fn start(count: usize) -> Result<Cluster> {
        Cluster::start_with(count, &[])
    }

    /// For tests that need one leader throughout: a long election timeout prevents a failover when
    /// a loaded machine stalls a node for seconds.
    pub fn start_steady(count: usize) -> Result<Cluster> {
        Cluster::start_with(count, &["--election-timeout-ms", STEADY_MS])
    }

    /// Starts a cluster with extra flags.
    pub fn start_with(count: usize, extra_flags: &[&str]) -> Result<Cluster> {
        let mut cluster = Cluster::prepare(count, extra_flags)?;
        (0..count).try_for_each(|index| cluster.launch_node(index, Command::new(binary()?)))?;
        cluster.await_ready()?;
        Ok(cluster)
    }

    /// Starts three steady nodes as a release with an earlier cluster version left them.
    pub fn start_at_version(version: u16, extra_flags: &[&str]) -> Result<Cluster> {
        let flags = [&["--election-timeout-ms", STEADY_MS], extra_flags].concat();
        let mut cluster = Cluster::prepare(3, &flags)?;
        for index in 0..3 {
            let node = index as u64 + 1;
            let named = Named::parse(Some(TOKEN), Some(node), Some(&cluster.nodes));
            let named = named.ok().flatten().context("the list of nodes is valid")?;
            let identity = Identity {
                cluster: named.id,
                node,
                shards: SHARDS,
                founded: Version(version),
                voters: vec![1, 2, 3],
                directory: DirectoryId([node as u8; 16]),
                addresses: named.nodes.iter().map(|(node, at)| (node.0, *at)).collect(),
                election_timeout_ms: STEADY_MS.parse()?,
                ..Identity::default()
            };
            identity.create(cluster.directory(index))?;
            cluster.launch_node(index, Command::new(binary()?))?;
        }
        cluster.await_ready()?;
        Ok(cluster)
    }

    /// Creates a cluster's ports and empty directories, without starting any node.
    pub fn prepare(count: usize, extra_flags: &[&str]) -> Result<Cluster> {
        let ports: Vec<Port> = (0..count).map(|_| Port::reserve()).collect::<Result<_>>()?;
        let nodes = ports.iter().enumerate();
        let nodes = nodes.map(|(index, port)| format!("{}=127.0.0.1:{}", index + 1, port.number));
        let nodes = nodes.collect::<Vec<_>>().join(",");
        let directories = (0..count).map(|_| tempfile::tempdir()).collect::<Result<_, _>>()?;
        let servers = (0..count).map(|_| None).collect();
        let extra_flags = extra_flags.iter().map(ToString::to_string).collect();
        Ok(Cluster { directories, servers, nodes, ports, starts: 0, more: extra_flags })
    }

    /// Starts a node that is down.
    pub fn start_node(&mut self, index: usize) -> Result<()> {
        self.start_node_by(index, &binary()?)
    }

    /// Starts a node with another binary.
    pub fn start_node_by(&mut self, index: usize, program: &Path) -> Result<()> {
        self.start_node_with(index, Command::new(program))
    }

    /// Starts a node with a command that execs the binary, possibly in a changed environment.
    pub fn start_node_with(&mut self, index: usize, command: Command) -> Result<()> {
        self.spawn_node(index, command, Server::start_by)
    }

    /// Waits until all launched nodes are ready.
    pub fn await_ready(&mut self) -> Result<()> {
        self.servers.iter_mut().flatten().try_for_each(Server::await_ready)
    }

    /// Does not wait for readiness, since a new cluster forms only once all its nodes run.
    pub fn launch_node(&mut self, index: usize, command: Command) -> Result<()> {
        self.spawn_node(index, command, Server::launch)
    }

    fn spawn_node(
        &mut self,
        index: usize,
        command: Command,
        start: fn(Command, &Path, &[&str]) -> Result<Server>,
    ) -> Result<()> {
        let node = (index + 1).to_string();
        // Vary the core count between nodes and between restarts.
        self.starts += 1;
        let cores = (1 + self.starts % 2).to_string();
        let shards = SHARDS.to_string();
        let base_flags = [
            if self.more.iter().any(|flag| flag == "--cores-max") {
                "--cores-max"
            } else {
                "--cores"
            },
            &cores,
            "--shards",
            &shards,
            "--cluster-token",
            TOKEN,
            "--node",
            &node,
            "--nodes",
            &self.nodes,
            "--checkpoint-log-bytes",
            "1048576",
            "--enable-debug-command",
            "yes",
        ];
        let extra_flags = self.more.iter().map(String::as_str);
        let arguments: Vec<&str> = base_flags.into_iter().chain(extra_flags).collect();
        let directory = self.directories[index].path();
        self.servers[index] = Some(start(command, directory, &arguments)?);
        Ok(())
    }

    /// kill -9.
    pub fn kill(&mut self, index: usize) -> Result<()> {
        self.servers[index].take().context("it is down already")?.kill()
    }

    /// SIGTERM, and waits for an orderly exit.
    pub fn stop(&mut self, index: usize) -> Result<()> {
        self.servers[index].take().context("it is down already")?.stop()
    }

    /// Sends SIGSTOP and waits for it to take effect: threads run until one receives the signal.
    pub fn pause(&self, index: usize) -> Result<()> {
        let server = self.servers[index].as_ref().context("it is down")?;
        server.signal(libc::SIGSTOP);
        let (began, status) = (Instant::now(), format!("/proc/{}/status", server.id()));
        while !std::fs::read_to_string(&status)?.contains("State:\tT") {
            ensure!(began.elapsed() < WAIT_TIMEOUT, "node {} does not stand still", index + 1);
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Pauses the leader, kills it once another node leads, and returns that node. So commands
    /// waiting at the old leader outlast a long election; when disconnected they get only 3 s.
    pub fn replace_leader(&mut self, index: usize) -> Result<usize> {
        self.pause(index)?;
        let server = self.servers[index].take().context("it is down")?;
        let next = self.leader()?;
        server.kill()?;
        Ok(next)
    }

    pub fn directory(&self, index: usize) -> &Path {
        self.directories[index].path()
    }

    /// Gives a stopped node an empty directory, and returns the old one.
    pub fn wipe(&mut self, index: usize) -> Result<TempDir> {
        Ok(std::mem::replace(&mut self.directories[index], tempfile::tempdir()?))
    }

    /// Restores a stopped node's old directory.
    pub fn put_back(&mut self, index: usize, directory: TempDir) {
        self.directories[index] = directory;
    }

    /// The client addresses of the running nodes.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.servers.iter().flatten().map(Server::address).collect()
    }

    /// Waits for a leader that accepts writes, and returns it.
    pub fn leader(&self) -> Result<usize> {
        let is_leader = |client: &mut Client| {
            client.run("INFO replication").is_ok_and(|info| info.flat().contains("role:master"))
        };
        let began = Instant::now();
        while began.elapsed() < WAIT_TIMEOUT {
            for (index, server) in self.servers.iter().enumerate() {
                let Some(server) = server else { continue };
                // A node that loses leadership meanwhile proxies the write.
                if let Ok(mut client) = server.client()
                    && is_leader(&mut client)
                    && client.run("SET leader:probe x").is_ok_and(|reply| reply == Value::ok())
                    && is_leader(&mut client)
                {
                    return Ok(index);
                }
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        bail!("no node leads after {WAIT_TIMEOUT:?}")
    }

    /// Runs a command at the leader, and retries at the next leader if a failover closes the
    /// connection. Only for commands that are safe to repeat.
    pub fn ask(&self, command: &str) -> Result<Value> {
        let began = Instant::now();
        loop {
            let server = self.servers[self.leader()?].as_ref().context("it is down")?;
            match server.client().and_then(|mut client| client.run(command)) {
                Ok(Value::Error(error)) if error.starts_with("CLUSTERDOWN ") => {
                    anyhow::ensure!(began.elapsed() < WAIT_TIMEOUT, "{command}: {error}");
                }
                Ok(reply) => return Ok(reply),
                Err(error) if began.elapsed() >= WAIT_TIMEOUT => return Err(error),
                Err(_) => {}
            }
        }
    }

    /// As `ask`, at the given node, whether it leads or not.
    pub fn ask_at(&self, index: usize, command: &str) -> Result<Value> {
        self.ask_until(index, command, |reply| !reply.starts_with("CLUSTERDOWN "))
    }

    /// Repeats a command at a node until its reply contains `part`.
    pub fn await_reply(&self, index: usize, command: &str, part: &str) -> Result<()> {
        self.ask_until(index, command, |reply| reply.contains(part)).map(drop)
    }

    /// Repeats a command until its reply matches. Each attempt uses a new connection, since a node
    /// that loses leadership disconnects its clients.
    pub fn ask_until(
        &self,
        index: usize,
        command: &str,
        predicate: impl Fn(&str) -> bool,
    ) -> Result<Value> {
        let (began, server) = (Instant::now(), self.servers[index].as_ref().context("it is down")?);
        loop {
            let last = match server.client()?.run(command) {
                Ok(reply) if predicate(&reply.flat()) => return Ok(reply),
                Ok(reply) => reply.flat(),
                Err(error) => error.to_string(),
            };
            ensure!(began.elapsed() < WAIT_TIMEOUT, "node {}, {command:.80}: {last}", index + 1);
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Repeats FAILOVER until another node leads, and returns that node. A transfer can fail if the
    /// machine stalls for a second.
    pub fn hand_over(&self, from: usize, failover: &str) -> Result<usize> {
        let began = Instant::now();
        loop {
            let server = self.servers[from].as_ref().context("it is down")?;
            // Refused during a transfer, or if the node is already a follower.
            let begun = server.client().and_then(|mut client| client.run(failover));
            self.await_info(from, |info| info.contains("master_failover_state:no-failover"))?;
            let leader = self.leader()?;
            if leader != from {
                return Ok(leader);
            }
            if began.elapsed() >= WAIT_TIMEOUT {
                bail!("node {} still leads: {begun:?}", from + 1);
            }
        }
    }

    /// A client that reads what a node has applied, leader or not.
    pub fn reader(&self, index: usize) -> Result<Client> {
        let began = Instant::now();
        loop {
            let mut client = self.servers[index].as_ref().context("it is down")?.client()?;
            match client.run("READONLY") {
                Ok(_) => return Ok(client),
                Err(error) if began.elapsed() >= WAIT_TIMEOUT => return Err(error),
                // Disconnected: the node has just lost leadership.
                Err(_) => {}
            }
        }
    }

    /// All nodes, as --nodes names them.
    pub fn nodes(&self) -> &str {
        &self.nodes
    }

    pub fn peer_port(&self, index: usize) -> u16 {
        self.ports[index].number
    }

    /// Waits until the leader is connected to all other running nodes.
    pub fn await_links(&self, index: usize) -> Result<()> {
        let up = self.servers.iter().flatten().count() - 1;
        self.await_info(index, |info| info.matches("link=up").count() >= up)
    }

    /// Waits until a node is a follower and has applied all but at most 100 committed entries.
    pub fn await_close(&self, index: usize) -> Result<()> {
        let number = |info: &str, name: &str| -> Option<u64> {
            let line = info.lines().find_map(|line| line.strip_prefix(name))?;
            line.trim().parse().ok()
        };
        self.await_info(index, |info| {
            let applied = number(info, "quoring_applied:");
            let committed = number(info, "quoring_committed:");
            info.contains("master_link_status:up")
                && applied.zip(committed).is_some_and(|(a, c)| c > 0 && a + 100 >= c)
        })
    }

    /// Waits until the keys of all nodes are pinned, and every node that is up has applied that. A
    /// new cluster does it soon after its first election, by a change of members.
    pub fn await_pins(&self) -> Result<()> {
        let began = Instant::now();
        while self.ask("NODES")?.flat().contains("pinned=no") {
            ensure!(began.elapsed() < WAIT_TIMEOUT, "not all keys are pinned");
            std::thread::sleep(Duration::from_millis(20));
        }
        // The digest omits pins, but this write follows them in the first shard's log.
        ensure!(self.ask("INCR {b}pinned")?.flat().parse::<u64>().is_ok(), "a write is refused");
        self.await_equal()
    }

    /// Waits until a node's INFO replication satisfies `predicate`.
    pub fn await_info(&self, index: usize, predicate: impl Fn(&str) -> bool) -> Result<()> {
        let began = Instant::now();
        let mut last = String::new();
        while began.elapsed() < WAIT_TIMEOUT {
            let server = self.servers[index].as_ref().context("it is down")?;
            // The node may be restarting itself for a split.
            let reply = server.client().and_then(|mut client| client.run("INFO replication"));
            if let Ok(Value::Bulk(text)) = reply {
                last = String::from_utf8(text)?;
                if predicate(&last) {
                    return Ok(());
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        bail!("node {}: {last}", index + 1)
    }

    /// Waits until every node that is up has the same data; writes must have ended.
    pub fn await_equal(&self) -> Result<()> {
        let began = Instant::now();
        let mut digests = Vec::new();
        while began.elapsed() < WAIT_TIMEOUT {
            digests.clear();
            for index in (0..self.servers.len()).filter(|index| self.servers[*index].is_some()) {
                // The node disconnects clients if it has just lost leadership.
                digests.push(self.reader(index)?.run("DEBUG DIGEST").unwrap_or(Value::Null));
            }
            let all_replied = digests.iter().all(|digest| matches!(digest, Value::Simple(_)));
            if all_replied && digests.windows(2).all(|pair| pair[0] == pair[1]) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        bail!("the nodes differ after {WAIT_TIMEOUT:?}: {digests:?}")
    }
}
