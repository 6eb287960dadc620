//! One login's connections to all nodes, and their last INFO.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

use crate::ctl::client::{Link, Refusal, Server, Value};
use crate::ctl::members::{Addresses, check_identity, node_of};
use crate::ctl::parallel;
use crate::ctl::status::Info;

/// A node that hangs delays a page by this much.
const TIMEOUT: Duration = Duration::from_secs(2);
const TOO_MANY_CLIENTS: &str = "ERR max number of clients";

pub(crate) struct Nodes {
    pub seed: Server,
    cluster: String,
    pub peers: BTreeMap<u64, Peer>,
    /// The member list: the last reply to NODES.
    pub roster: String,
    /// The node whose view is shown: the leader, or else the best connected.
    pub source: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Peer {
    pub server: Option<Server>,
    link: Option<Link>,
    pub info: Option<Info>,
    /// Why there is no `info`.
    pub error: String,
    /// The node runs, and `error` says what it is doing.
    pub is_starting: bool,
}

impl Nodes {
    /// Logs in at the first node that answers.
    pub(crate) fn open(seed: Server, fallbacks: &[String]) -> Result<Nodes> {
        let mut result = Nodes::open_at(seed.clone());
        for server in fallbacks.iter().filter_map(|address| seed.at(address)) {
            if result.as_ref().is_err_and(|error| !is_denied(&error.root_cause().to_string())) {
                result = Nodes::open_at(server);
            }
        }
        result.map_err(|error| match error.downcast_ref() {
            Some(Refusal(text)) if text.starts_with("WRONGPASS") => {
                anyhow::anyhow!("Wrong user name or password.")
            }
            Some(Refusal(text)) if text.starts_with("NOPERM") => {
                anyhow::anyhow!("The user needs the rights +info and +nodes|list.")
            }
            _ => error,
        })
    }

    fn open_at(seed: Server) -> Result<Nodes> {
        let mut peer = Peer { server: Some(seed.clone()), ..Peer::default() };
        let (info, roster) = (peer.fetch_info()?, peer.fetch_roster()?);
        let cluster = info.text("master_replid")?.into();
        let peers = [(node_of(&info), peer)].into();
        Ok(Nodes { seed, cluster, peers, roster, source: None })
    }

    /// Returns false if the login is no longer valid.
    pub(crate) fn refresh(&mut self, addresses: &Addresses) -> bool {
        let denied_count = |it: &Nodes| it.peers.values().filter(|it| is_denied(&it.error)).count();
        let denied_before = denied_count(self);
        self.poll(|_| true);
        // An open connection would outlive a change of the password.
        if denied_count(self) > denied_before {
            self.peers.values_mut().for_each(Peer::disconnect);
            self.poll(|peer| peer.info.is_some());
        }
        let mut ranked: Vec<_> =
            self.infos().map(|(node, info)| (rank(node, info), node)).collect();
        ranked.sort_unstable();
        self.source = None;
        for (_, node) in ranked.into_iter().rev() {
            match self.peer(node).and_then(Peer::fetch_roster) {
                Ok(roster) => (self.roster, self.source) = (roster, Some(node)),
                Err(error) if is_denied(&error.to_string()) => return false,
                Err(_) => continue,
            }
            self.sync_peers(addresses, node);
            return true;
        }
        !self.peers.values().any(|peer| is_denied(&peer.error))
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.peers.values().filter_map(|peer| peer.server.as_ref().map(Server::address)).collect()
    }

    /// The nodes that have answered.
    pub(crate) fn infos(&self) -> impl Iterator<Item = (u64, &Info)> {
        self.peers.iter().filter_map(|(node, peer)| Some((*node, peer.info.as_ref()?)))
    }

    /// The nodes that execute clients' commands.
    pub(crate) fn leaders(&self) -> impl Iterator<Item = (u64, &Info)> {
        self.infos().filter(|(_, info)| info.number("quoring_shards_led").ok() != Some(0))
    }

    pub(crate) fn source_info(&self) -> Option<&Info> {
        self.peers.get(&self.source?)?.info.as_ref()
    }

    pub(crate) fn query_source(&mut self, args: &[&str]) -> Result<String> {
        self.query(self.source.context("No node answers.")?, args)?.text()
    }

    pub(crate) fn query(&mut self, node: u64, args: &[impl AsRef<[u8]>]) -> Result<Value> {
        self.peer(node)?.query(args)
    }

    /// As [`Nodes::query`], but a node that has just failed to answer is not asked again.
    pub(crate) fn query_known(&mut self, node: u64, args: &[&str]) -> Result<Value> {
        match self.peer(node)? {
            Peer { info: None, error, .. } => bail!("Node {node} is missing here: {error}"),
            peer => peer.query(args),
        }
    }

    pub(crate) fn peer(&mut self, node: u64) -> Result<&mut Peer> {
        self.peers.get_mut(&node).context("the node was removed")
    }

    fn sync_peers(&mut self, addresses: &Addresses, source: u64) {
        let seed = self.peers[&source].server.as_ref().unwrap_or(&self.seed);
        let members = addresses.resolve(seed, source, &self.roster);
        self.peers.retain(|node, _| members.contains_key(node));
        for (node, server) in members {
            let peer = self.peers.entry(node).or_default();
            let [old, new] = [&peer.server, &server].map(|it| it.as_ref().map(Server::address));
            if peer.info.is_none() && new.is_some() && new != old {
                *peer = Peer { server, ..Peer::default() };
            }
        }
        self.poll(|peer| peer.info.is_none() && peer.error.is_empty());
    }

    fn poll(&mut self, is_due: impl Fn(&Peer) -> bool) {
        let due: Vec<_> = self.peers.iter_mut().filter(|(_, peer)| is_due(peer)).collect();
        let threads = due.len();
        let poll = |(node, peer): (&u64, &mut Peer)| {
            let info = peer
                .fetch_info()
                .and_then(|it| check_identity(&it, *node, &self.cluster).map(|()| it));
            peer.error =
                info.as_ref().err().map_or(String::new(), |it| it.root_cause().to_string());
            peer.info = info.ok();
            peer.link.take_if(|_| peer.info.is_none());
        };
        parallel::map(due.into_iter(), threads, poll).for_each(drop);
    }
}

impl Peer {
    pub(crate) fn disconnect(&mut self) {
        self.link = None;
    }

    /// Sends `count` encoded commands at once. Error replies are values.
    pub(crate) fn pipeline(&mut self, commands: &[u8], count: usize) -> Result<Vec<Value>> {
        let exchange = |link: &mut Link| -> Result<Vec<Value>> {
            link.write(commands)?;
            (0..count).map(|_| link.read()).collect()
        };
        // A node closes connections at a failover. All commands here are safe to repeat.
        if let Some(Ok(replies)) = self.link.as_mut().map(exchange) {
            return Ok(replies);
        }
        self.link = None;
        let server = self.server.as_ref().context("its client address is unknown")?;
        let mut link = Link::open_within(server, TIMEOUT)?;
        // Without this optional permission, NODES at a follower can wait for a dead leader.
        link.send(&["READONLY"])?;
        if matches!(link.read()?, Value::Error(Refusal(text)) if text.starts_with(TOO_MANY_CLIENTS))
        {
            // Beyond maxclients, a node keeps only connections that send administrative commands.
            link = Link::open_within(server, TIMEOUT)?;
        }
        exchange(&mut link).inspect(|_| self.link = Some(link))
    }

    fn query(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Value> {
        let mut command = Vec::new();
        crate::ctl::client::encode(&mut command, args);
        self.pipeline(&command, 1)?.remove(0).checked()
    }

    fn fetch_roster(&mut self) -> Result<String> {
        self.query(&["NODES", "LIST"])?.text()
    }

    fn fetch_info(&mut self) -> Result<Info> {
        self.is_starting = false;
        let info = Info::parse(&self.query(&["INFO", "default", "stages", "hotkeys"])?.text()?);
        if let (Err(_), Ok(why)) = (info.text("uptime_in_seconds"), info.text("quoring_waits_for"))
        {
            self.is_starting = true;
            bail!("{why}");
        }
        Ok(info)
    }
}

/// A part of an INFO field of the form `a=1,b=2`.
pub(crate) fn subfield<'a>(info: &'a Info, field: &str, name: &str) -> Option<&'a str> {
    info.text(field).ok()?.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

fn rank(node: u64, info: &Info) -> (bool, bool, usize) {
    let leader = info.number("quoring_leader").unwrap_or(node);
    let links = (0..).map_while(|index| subfield(info, &format!("quoring_peer{index}"), "link"));
    (leader == node, leader != 0, links.filter(|link| *link == "up").count())
}

pub(crate) fn is_denied(error: &str) -> bool {
    ["WRONGPASS", "NOPERM", "NOAUTH"].iter().any(|code| error.starts_with(code))
}

/// An error as a sentence for a page. `rights` are those that the failed commands need.
pub(crate) fn explain(error: &anyhow::Error, rights: &str) -> String {
    let text = error.root_cause().to_string();
    match text.starts_with("NOPERM") {
        true => format!("This user needs {rights}, and access to what they read."),
        false => format!("{}.", text.trim_start_matches("ERR ").trim_end_matches('.')),
    }
}
