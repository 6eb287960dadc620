//! The watcher: one more connection to each node, which asks for INFO ten times a second. It finds
//! the leader or the slots, and notes checkpoints, failovers and the servers' processor time.

use std::collections::HashMap;
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use crate::load::Access;
use crate::load::links::is_refusal;
use crate::net::process::now_ns;
use crate::report::results::EventKind;
use crate::resp::{Value, command};
use crate::routes::{Node, Routes, SLOTS};

const PERIOD: Duration = Duration::from_millis(100);

/// While a node with slots is down: the time until its successor is found adds to the outage.
const SEARCH_PERIOD: Duration = Duration::from_millis(10);

/// A node that is silent for so long is asked again later.
const PATIENCE: Duration = Duration::from_secs(1);

/// Events of one kind within this time are one, as the checkpoints of several shards are.
const MERGED_NS: u64 = 1_000_000_000;

pub struct Watcher {
    pub routes: Routes,
    /// The name and version of the server.
    pub server: String,
    pub events: Vec<(u64, EventKind, String)>,
    /// Times, and the processor seconds that all nodes have used under watch until then.
    pub cpu: Vec<(u64, f64)>,
    nodes: Vec<Watched>,
    /// The count of nodes that the command line has named.
    named: usize,
    /// The last leader that a node of Quoring has named.
    leader: String,
}

#[derive(Default)]
struct Watched {
    control: Option<Control>,
    /// The last INFO, also of a node that is down.
    info: HashMap<String, String>,
}

impl Watched {
    fn field(&self, name: &str) -> &str {
        self.info.get(name).map_or("", String::as_str)
    }

    fn number(&self, name: &str) -> f64 {
        self.field(name).parse().unwrap_or(0.0)
    }
}

impl Watcher {
    /// Fails unless a node lets it in.
    pub fn start(at: &[String], access: &Access, timeout: Duration) -> Result<Watcher> {
        let mut routes = Routes { nodes: Vec::new(), owners: vec![0] };
        for text in at {
            routes.place_of(&Node::named(text)?);
        }
        let (mut first, mut failure) = (None, anyhow!("--at names no server"));
        for (place, node) in routes.nodes.iter().enumerate() {
            match Control::open(node, access, timeout).and_then(|mut it| it.info()) {
                Ok(info) => {
                    first = Some((place, Watched { control: None, info }));
                    break;
                }
                Err(error) => failure = error.context(format!("cannot use {}", node.address)),
            }
        }
        let (place, first) = first.ok_or(failure)?;
        routes.owners = vec![place];
        let kinds = [("Quoring", "quoring"), ("Valkey", "valkey"), ("Redis", "redis")];
        let known = kinds.iter().find_map(|(name, field)| {
            Some(format!("{name} {}", first.info.get(&format!("{field}_version"))?))
        });
        let (server, named) = (known.unwrap_or("unknown server".into()), routes.nodes.len());
        let (events, cpu, nodes, leader) = Default::default();
        let mut watcher = Watcher { routes, server, events, cpu, nodes, named, leader };
        watcher.look(access);
        Ok(watcher)
    }

    /// The time until the next look.
    pub fn period(&self) -> Duration {
        let mut nodes = self.nodes.iter().zip(self.routes.in_use());
        let is_lost = nodes.any(|(node, is_used)| is_used && node.control.is_none());
        if is_lost { SEARCH_PERIOD } else { PERIOD }
    }

    /// Asks every node once.
    pub fn look(&mut self, access: &Access) {
        self.nodes.resize_with(self.routes.nodes.len(), Watched::default);
        let mut cpu_s = self.cpu.last().map_or(0.0, |last| last.1);
        for place in 0..self.nodes.len() {
            let open = || Control::open(&self.routes.nodes[place], access, PATIENCE);
            let control = self.nodes[place].control.take().map_or_else(open, Ok);
            let Ok((info, control)) = control.and_then(|mut it| Ok((it.info()?, it))) else {
                continue;
            };
            let watched = Watched { control: Some(control), info };
            let before = std::mem::replace(&mut self.nodes[place], watched);
            cpu_s += self.compare(place, &before);
        }
        self.cpu.push((now_ns(), cpu_s));
        if self.nodes.iter().any(|node| node.field("cluster_enabled") == "1") {
            // Without an answer the threads follow MOVED.
            let _ = self.ask_slots();
        } else if self.routes.owners.len() == 1 {
            let leads = |place: &usize| {
                self.nodes[*place].control.is_some() && self.nodes[*place].field("role") == "master"
            };
            let leader = [self.routes.owners[0]].into_iter().chain(0..self.named).find(leads);
            self.routes.owners[0] = leader.unwrap_or(self.routes.owners[0]);
        }
    }

    /// Notes what has happened at a node. Returns the processor seconds that it has used meanwhile.
    fn compare(&mut self, place: usize, before: &Watched) -> f64 {
        let (node, address) = (&self.nodes[place], self.routes.nodes[place].address);
        let rise = |name: &str| node.number(name) - before.number(name);
        let mut events = Vec::new();
        let leader = node.field("quoring_leader");
        let is_new = !["", "0", before.field("quoring_leader"), &self.leader].contains(&leader);
        if is_new && !std::mem::replace(&mut self.leader, leader.into()).is_empty() {
            events.push((EventKind::Failover, format!("node {leader} leads")));
        } else if leader.is_empty()
            && (before.field("role"), node.field("role")) == ("slave", "master")
        {
            events.push((EventKind::Failover, format!("{address} leads")));
        }
        let is_same = !before.info.is_empty() && before.field("run_id") == node.field("run_id");
        let was_saving = before.number("rdb_bgsave_in_progress") > 0.0;
        let begun = rise("rdb_bgsave_in_progress").max(rise("aof_rewrite_in_progress")) > 0.0;
        if is_same && (begun || !was_saving && rise("rdb_saves") > 0.0) {
            events.push((EventKind::Checkpoint, format!("at {address}")));
        }
        let cpu_s = if is_same { rise("used_cpu_sys") + rise("used_cpu_user") } else { 0.0 };
        for (kind, text) in events {
            let mut recent = self.events.iter().rev().take_while(|it| it.0 + MERGED_NS > now_ns());
            if kind == EventKind::Failover || !recent.any(|it| it.1 == kind) {
                self.events.push((now_ns(), kind, text));
            }
        }
        cpu_s
    }

    fn ask_slots(&mut self) -> Option<()> {
        let teller = self.nodes.iter().position(|node| node.control.is_some())?;
        let mut control = self.nodes[teller].control.take()?;
        let reply = control.call(&command(&["CLUSTER", "SLOTS"])).ok()?;
        self.nodes[teller].control = Some(control);
        for range in reply.elements() {
            let [first, last, nodes @ ..] = range.elements() else { return None };
            let (first, last) = (first.text().parse().ok()?, last.text().parse::<usize>().ok()?);
            for (rank, node) in nodes.iter().enumerate() {
                let [host, port, ..] = node.elements() else { return None };
                let Ok(place) = self.routes.learn(teller, host.text(), port.text()) else {
                    continue;
                };
                if rank == 0 {
                    (first..=last.min(SLOTS - 1)).for_each(|slot| self.routes.assign(slot, place));
                }
            }
        }
        Some(())
    }
}

trait Duplex: Read + Write + Send {}

impl<T: Read + Write + Send> Duplex for T {}

/// A connection that blocks.
struct Control(BufReader<Box<dyn Duplex>>);

impl Control {
    fn open(node: &Node, access: &Access, timeout: Duration) -> Result<Control> {
        let socket = TcpStream::connect_timeout(&node.address, timeout)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        socket.set_nodelay(true)?;
        let mut control = Control(BufReader::new(match &access.tls {
            Some(tls) => Box::new(rustls::StreamOwned::new(tls.begin(&node.host)?, socket)),
            None => Box::new(socket),
        }));
        let hint = match access.tls {
            Some(_) => "no answer over TLS",
            None => "no answer; a port for TLS needs --tls",
        };
        for (place, greeting) in access.greeting.iter().enumerate() {
            match control.call(greeting).context(hint)? {
                Value::Error(error) if error.starts_with("NOAUTH") => {
                    bail!("it wants a password: set QUORING_PASSWORD, or give --password")
                }
                Value::Error(error) if is_refusal(&error, place + 1 == access.greeting.len()) => {
                    bail!(error)
                }
                _ => {}
            }
        }
        Ok(control)
    }

    fn call(&mut self, request: &[u8]) -> Result<Value> {
        let sent = self.0.get_mut().write_all(request).map_err(Into::into);
        sent.and_then(|()| Value::read(&mut self.0, 8)).map_err(|error| {
            match error.downcast_ref().map(std::io::Error::kind) {
                Some(std::io::ErrorKind::WouldBlock) => anyhow!("timed out"),
                _ => error,
            }
        })
    }

    /// Empty where the user may not ask.
    fn info(&mut self) -> Result<HashMap<String, String>> {
        let reply = self.call(&command(&["INFO"]))?;
        let fields = reply.text().lines().filter_map(|line| line.split_once(':'));
        Ok(fields.map(|(name, value)| (name.into(), value.into())).collect())
    }
}
