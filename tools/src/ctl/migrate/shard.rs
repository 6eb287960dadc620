//! A primary of the source, and the slots that it has in a Redis Cluster.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use engine::slot::{SLOT_COUNT, slot_of};

use crate::ctl::client::{Link, Server, UNEXPECTED, is_transient};
use crate::ctl::import::replay::Replay;
use crate::ctl::status::Info;

/// Resharding is unsupported: a moving key is in the streams of two shards, and nothing orders
/// them.
const SLOTS_MOVE: &str = "slots are migrating at the source: migrate when the resharding is over";

const OUTAGE_MAX: Duration = Duration::from_secs(300);
const RETRY_WAIT: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub(super) struct Shard {
    server: Server,
    /// Empty outside a cluster.
    slots: Vec<bool>,
    /// All nodes of the cluster. They know the primary after a failover.
    nodes: Vec<Server>,
    /// The primary's address and run id at the last connection.
    process: Option<(String, String)>,
    /// The primary has restarted without an append-only file, so it may have lost writes.
    pub has_restarted: bool,
}

pub(crate) const SOURCE_RESTARTED: &str = "the source has restarted with older data than the \
    target's copy, which is kept. To replace the copy anyway, migrate again with --flush-target";

/// The time without a working connection to a shard.
#[derive(Default)]
pub(super) struct Outage(Option<Instant>);

pub(crate) fn discover(seed: &Server) -> Result<Vec<Shard>> {
    let mut link = Link::open(seed)?;
    if info(&mut link, "cluster")?.text("cluster_enabled").ok() != Some("1") {
        return Ok(vec![Shard::new(seed.clone(), Vec::new())]);
    }
    parse_nodes(&mut link, seed)
}

pub(super) fn info(link: &mut Link, section: &str) -> Result<Info> {
    Ok(Info::parse(&link.ask(&["INFO", section])?.text()?))
}

fn parse_nodes(link: &mut Link, queried: &Server) -> Result<Vec<Shard>> {
    let (mut shards, mut nodes) = (Vec::new(), Vec::new());
    for line in link.ask(&["CLUSTER", "NODES"])?.text()?.lines() {
        let mut fields = line.split_whitespace();
        let server = fields.nth(1).and_then(|address| parse_address(address, queried));
        let (server, mut slots) = (server.context(UNEXPECTED)?, vec![false; SLOT_COUNT as usize]);
        for range in fields.skip(6) {
            ensure!(!range.starts_with('['), SLOTS_MOVE);
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            slots.get_mut(first.parse::<usize>()?..=last.parse()?).context(UNEXPECTED)?.fill(true);
        }
        nodes.push(server.clone());
        if slots.contains(&true) {
            shards.push(Shard::new(server, slots));
        }
    }
    let count = shards.iter().flat_map(|shard| &shard.slots).filter(|is_owned| **is_owned).count();
    ensure!(count == SLOT_COUNT as usize, "only {count} slots of the source have a primary");
    Ok(shards.into_iter().map(|shard| Shard { nodes: nodes.clone(), ..shard }).collect())
}

/// `IP:PORT@BUS[,HOSTNAME]`. A certificate has the name; a node alone does not know its address.
fn parse_address(text: &str, queried: &Server) -> Option<Server> {
    let (ip, port) = text.split(['@', ',']).next()?.rsplit_once(':')?;
    let name = text.split(',').nth(1).filter(|_| queried.tls.is_some()).unwrap_or_default();
    let host = [name, ip, &queried.host].into_iter().find(|host| !host.is_empty())?;
    Some(Server { host: host.into(), port: port.parse().ok()?, ..queried.clone() })
}

impl Shard {
    fn new(server: Server, slots: Vec<bool>) -> Shard {
        Shard { server, slots, nodes: Vec::new(), process: None, has_restarted: false }
    }

    pub(super) fn name(&self) -> String {
        format!("{}:{}", self.server.host, self.server.port)
    }

    pub(crate) fn has_all_keys(&self) -> bool {
        !self.slots.contains(&false)
    }

    pub(crate) fn owns(&self, key: &[u8]) -> bool {
        self.slots.is_empty() || self.slots[usize::from(slot_of(key))]
    }

    pub(crate) fn check_key(&self, key: &[u8]) -> Result<()> {
        ensure!(self.owns(key), "a key of slot {} has arrived; {SLOTS_MOVE}", slot_of(key));
        Ok(())
    }

    /// Deletes the shard's data at the target.
    pub(super) fn clear(&self, replay: &mut Replay) -> Result<()> {
        if !self.has_all_keys() {
            return replay.delete_where(|key| self.owns(key));
        }
        replay.clear()
    }

    /// Connects to the current primary.
    pub(super) fn connect(&mut self) -> Result<Link> {
        let query = |node| self.primary(&mut Link::open(node)?, node);
        let mut answers = std::iter::once(&self.server).chain(&self.nodes).map(query);
        if !self.slots.is_empty()
            && let Some(answer) = answers.find(|answer| !answer.as_ref().is_err_and(is_transient))
        {
            self.server = answer?;
        }
        let mut link = Link::open(&self.server)?;
        self.check_primary(&mut link)?;
        let state = info(&mut link, "default")?;
        let process = (self.name(), state.text("run_id").unwrap_or_default().to_owned());
        let is_other = self.process.as_ref().is_some_and(|it| it.0 == process.0 && *it != process);
        self.has_restarted |= is_other && state.number("aof_enabled").ok() == Some(0);
        self.process = Some(process);
        Ok(link)
    }

    /// Fails unless the node is a primary, with the slots that the shard had at the start.
    pub(crate) fn check_primary(&self, link: &mut Link) -> Result<()> {
        let info = info(link, "replication")?;
        ensure!(
            info.text("role")? == "master" && info.text("master_host").is_err(),
            "this is a replica, and its primary is at {}:{}",
            info.text("master_host")?,
            info.text("master_port")?
        );
        if self.slots.is_empty() { Ok(()) } else { self.primary(link, &self.server).map(drop) }
    }

    fn primary(&self, link: &mut Link, queried: &Server) -> Result<Server> {
        let same = parse_nodes(link, queried)?.into_iter().find(|shard| shard.slots == self.slots);
        Ok(same.context(SLOTS_MOVE)?.server)
    }
}

impl Outage {
    pub(super) fn end(&mut self) {
        self.0 = None;
    }

    /// Waits a moment before the next attempt, or returns the error if none is to follow.
    pub(crate) fn wait_or_fail(&mut self, shard: &Shard, error: anyhow::Error) -> Result<()> {
        if !is_transient(&error) || self.0.is_some_and(|since| since.elapsed() > OUTAGE_MAX) {
            anyhow::bail!("{error:#}");
        }
        if self.0.is_none() {
            eprintln!("{}: {error:#}; connecting again", shard.name());
            self.0 = Some(Instant::now());
        }
        std::thread::sleep(RETRY_WAIT);
        Ok(())
    }
}
