//! `quoring-ctl dev`: runs a cluster and its console on the loopback interface, for trials.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use super::client::{Server, command};
use super::console::{self, Console};
use super::members::Addresses;
use crate::ctl::wait::wait_until;

const POLL_PERIOD: Duration = Duration::from_millis(100);
const STOP_MAX: Duration = Duration::from_secs(15);

#[derive(clap::Args)]
pub struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(2..=7))]
    nodes: u16,
    /// Client port of node 1; the other nodes and the peer ports follow it
    #[arg(long, default_value_t = 6379, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: u16,
    /// Number of shards
    #[arg(long, default_value_t = 8)]
    shards: u16,
    /// Keep the data here [default: a temporary directory, deleted at the end]
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
    /// Address of the console
    #[arg(long, value_name = "IP:PORT", default_value = console::LISTEN_DEFAULT)]
    listen: SocketAddr,
    /// Delay before a node that has exited starts again
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    restart_after: u64,
    /// Further flags for every node
    #[arg(last = true, value_name = "SERVER FLAGS")]
    flags: Vec<String>,
}

struct Node {
    number: u16,
    server: Server,
    command: Command,
    log: PathBuf,
    process: Child,
    exited: Option<Instant>,
}

/// Stops its nodes when dropped.
struct Cluster(Vec<Node>);

/// Runs until SIGINT, SIGTERM or SIGHUP.
pub fn run(options: &Options, out: &mut impl Write) -> Result<bool> {
    let temporary = tempfile::Builder::new().prefix("quoring-dev-").tempdir()?;
    let directory = std::path::absolute(options.dir.as_deref().unwrap_or(temporary.path()))?;
    let token = load_token(&directory).with_context(|| directory.display().to_string())?;
    let has_node = |number: u16| directory.join(format!("node-{number}")).exists();
    let existing: Vec<u16> = (1..=7).filter(|number| has_node(*number)).collect();
    if directory.join("archive").exists() && !existing.iter().copied().eq(1..=options.nodes) {
        bail!(
            "{} has the data of nodes {existing:?}, which does not match --nodes. Use a new --dir",
            directory.display()
        );
    }
    // Check that the ports are free, or another server on one could be mistaken for a node.
    for port in options.port..options.port + 2 * options.nodes {
        std::net::TcpListener::bind(("127.0.0.1", port))
            .with_context(|| format!("cannot use port {port}; choose another --port"))?;
    }
    let node_at = (1..).zip(options.port..options.port + options.nodes);
    let node_at = node_at.map(|(node, port)| (node, local(port).address())).collect();
    let console_options = console::Options::local(options.listen, Addresses { node_at });
    let mut console = Console::bind(&console_options, local(options.port))?;
    let mut cluster = Cluster(Vec::new());
    for number in 1..=options.nodes {
        cluster.0.push(Node::start(options, &directory, &token, number)?);
    }
    while !cluster.0.iter_mut().try_fold(true, |all, node| node.is_ready().map(|it| all && it))? {
        if !console.serve_for(POLL_PERIOD) {
            return Ok(true);
        }
    }
    cluster.0.iter().try_for_each(|node| node.announce(out))?;
    writeln!(out, "data     {}", directory.display())?;
    writeln!(out, "console  {} (user default; no password unless you set one)", console.url())?;
    writeln!(out, "Ready. Kill a node to see a failover. Ctrl-C stops the cluster.")?;
    while out.flush().is_ok() && console.serve_for(POLL_PERIOD) {
        cluster.0.iter_mut().try_for_each(|node| node.supervise(options.restart_after, out))?;
    }
    Ok(true)
}

fn local(port: u16) -> Server {
    Server { host: "127.0.0.1".into(), port, user: None, password: None, tls: None }
}

fn load_token(directory: &Path) -> Result<String> {
    std::fs::create_dir_all(directory)?;
    let path = directory.join("token");
    if !path.exists() {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(console::random_token()?.as_bytes())?;
    }
    Ok(std::fs::read_to_string(path)?.trim_end().into())
}

impl Node {
    fn start(options: &Options, directory: &Path, token: &str, number: u16) -> Result<Node> {
        let sibling = std::env::current_exe()?.with_file_name("quoring");
        let mut command = Command::new(if sibling.exists() { sibling } else { "quoring".into() });
        // The environment may describe a real cluster.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("QUORING_") && name != "QUORING_IO" {
                command.env_remove(name);
            }
        }
        let port_of = |number: u16| options.port + number - 1;
        let peers =
            (1..=options.nodes).map(|it| format!("{it}=127.0.0.1:{}", port_of(it + options.nodes)));
        let path = |name: &str| directory.join(name).display().to_string();
        let defaults = [
            ("--dir", path(&format!("node-{number}"))),
            ("--archive", path("archive")),
            ("--port", port_of(number).to_string()),
            ("--node", number.to_string()),
            ("--nodes", peers.collect::<Vec<_>>().join(",")),
            ("--zone", ["zone-c", "zone-a", "zone-b"][usize::from(number % 3)].into()),
            ("--shards", options.shards.to_string()),
            ("--cores", "1".into()),
        ];
        for (flag, value) in defaults {
            if !options.flags.iter().any(|given| given.split('=').next() == Some(flag)) {
                command.args([flag, &value]);
            }
        }
        let log = directory.join(format!("node-{number}.log"));
        let file = File::options().create(true).append(true).open(&log)?;
        command.args(&options.flags).env("QUORING_CLUSTER_TOKEN", token);
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let process =
            command.spawn().context("cannot start quoring: install it beside quoring-ctl")?;
        Ok(Node { number, server: local(port_of(number)), command, log, process, exited: None })
    }

    fn is_ready(&mut self) -> Result<bool> {
        if self.process.try_wait()?.is_some() {
            let log = std::fs::read_to_string(&self.log)?;
            let tail: Vec<&str> =
                log.lines().skip(log.lines().count().saturating_sub(10)).collect();
            bail!("node {} did not start:\n{}", self.number, tail.join("\n"));
        }
        Ok(match command(&self.server, &["INFO", "server"]) {
            Ok(info) => info.contains("quoring_ready:1"),
            Err(error) => error.root_cause().to_string() == super::client::PASSWORD_REQUIRED,
        })
    }

    fn announce(&self, out: &mut impl Write) -> Result<()> {
        Ok(writeln!(
            out,
            "node {}   {} (process {})",
            self.number,
            self.server.address(),
            self.process.id()
        )?)
    }

    fn supervise(&mut self, delay_s: u64, out: &mut impl Write) -> Result<()> {
        match (self.process.try_wait()?, self.exited) {
            (Some(status), None) => {
                self.exited = Some(Instant::now());
                writeln!(out, "node {} has ended ({status}); restart in {delay_s} s", self.number)?;
            }
            (_, Some(exited)) if exited.elapsed().as_secs() >= delay_s => {
                self.process = self.command.spawn()?;
                self.exited = None;
                self.announce(out)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A signal fails only if the process has ended.
        self.0.retain_mut(Node::is_running);
        self.0
            .iter()
            .for_each(|node| _ = kill_process(Pid::from_child(&node.process), Signal::TERM));
        let has_stopped = |waited| {
            Ok((waited >= STOP_MAX || !self.0.iter_mut().any(Node::is_running)).then_some(()))
        };
        let _ = wait_until(POLL_PERIOD, has_stopped);
        self.0
            .iter_mut()
            .for_each(|node| _ = node.process.kill().and_then(|()| node.process.wait()));
    }
}
