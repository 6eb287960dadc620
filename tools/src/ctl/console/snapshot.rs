//! The nodes and shards of the cluster at one moment, as the templates see them.

use std::collections::BTreeSet;

use engine::slot::first_slot_of;
use serde::Serialize;

use super::nodes::{Nodes, Peer, explain, subfield};
use crate::ctl::can_stop::unhealthy_reason;
use crate::ctl::client::Server;
use crate::ctl::events::{self, Event};
use crate::ctl::shards::placement::{Shard, field, number};
use crate::ctl::status::{Info, tiers};

pub(crate) const UNKNOWN_ADDRESS: &str = "unknown address";

#[derive(Default, Serialize)]
pub(crate) struct Snapshot {
    /// The client address of the node whose view this is.
    pub at: String,
    pub is_cluster: bool,
    pub is_spread: bool,
    pub zones: BTreeSet<String>,
    pub nodes: Vec<NodeView>,
    pub shards: Vec<ShardView>,
    /// Kind and description of each line of NODES SETTINGS.
    pub differences: Vec<(String, String)>,
    /// Why `shards` or `differences` are unknown.
    pub shards_error: Option<String>,
    differences_error: Option<String>,
    /// The keys of the leaders that have answered.
    keys: u64,
    has_all_keys: bool,
    /// The nodes that lead a shard.
    pub leaders: BTreeSet<u64>,
    /// Newest first.
    #[serde(skip)]
    pub events: Vec<Event>,
    #[serde(skip)]
    pub events_error: Option<String>,
}

#[derive(Default, Serialize)]
pub(crate) struct NodeView {
    pub id: u64,
    pub name: String,
    pub zone: String,
    pub address: String,
    pub is_voter: bool,
    pub is_read_replica: bool,
    /// The node that supplied this snapshot has a link to it.
    pub is_up: bool,
    /// It does not count towards a majority yet, by the rule of `can-stop`.
    pub is_behind: bool,
    pub cannot_log: bool,
    pub duty: String,
    /// Why the console cannot query it.
    pub error: String,
    pub is_starting: bool,
    pub lag: Option<u64>,
    pub led: usize,
    pub held: usize,
    pub figures: Option<NodeStats>,
    pub tiers: Option<[(&'static str, String); 5]>,
}

#[derive(Serialize)]
pub(crate) struct NodeStats {
    pub version: String,
    pub uptime_s: u64,
    pub clients: u64,
    commands: u64,
    active_cores: u64,
    cores: u64,
    pub memory: u64,
    memory_max: u64,
    pub disk_free: Option<u64>,
}

#[derive(Default, Serialize)]
pub(crate) struct ShardView {
    pub id: u16,
    pub slots: String,
    pub leader: Option<u64>,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// Voters that are down or catching up.
    pub missing: Vec<u64>,
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
    pub load: Option<u64>,
    pub movement: Option<String>,
}

impl Snapshot {
    pub(crate) fn take(nodes: &mut Nodes) -> Snapshot {
        let is_spread = nodes.source_info().is_some_and(Info::is_spread);
        let source = nodes.source.and_then(|node| nodes.peers.get(&node)?.server.as_ref());
        let mut snapshot = Snapshot {
            at: source.unwrap_or(&nodes.seed).address(),
            is_cluster: nodes.roster.starts_with("node="),
            is_spread,
            nodes: nodes.peers.iter().map(|(id, peer)| NodeView::new(*id, peer, nodes)).collect(),
            keys: nodes.leaders().filter_map(|(_, info)| info.keys().ok()).sum(),
            ..Snapshot::default()
        };
        let shards = match is_spread {
            true => {
                let reply = list(nodes, "shards", &mut snapshot.shards_error);
                reply.lines().filter_map(|line| Shard::parse(line).ok()).collect()
            }
            false => {
                nodes.source_info().map_or(Vec::new(), |info| snapshot.single_leader_shards(info))
            }
        };
        snapshot.shards =
            shards.into_iter().map(|it| ShardView::new(it, &snapshot.nodes)).collect();
        for node in &mut snapshot.nodes {
            node.led = snapshot.shards.iter().filter(|it| it.leader == Some(node.id)).count();
            let holds = |shard: &&ShardView| {
                shard.voters.contains(&node.id)
                    || node.is_read_replica && shard.learners.contains(&node.id)
            };
            node.held = snapshot.shards.iter().filter(holds).count();
            snapshot.zones.insert(node.zone.clone());
        }
        snapshot.leaders = snapshot.shards.iter().filter_map(|shard| shard.leader).collect();
        let has_answered = |leader: u64| nodes.leaders().any(|(node, _)| node == leader);
        snapshot.has_all_keys = !snapshot.shards.is_empty()
            && snapshot.shards.iter().all(|shard| shard.leader.is_some_and(has_answered));
        let history = list(nodes, "events", &mut snapshot.events_error);
        snapshot.events = events::parse(&history).rev().collect();
        if nodes.source_info().is_none_or(|it| it.number("quoring_settings_shared").ok() == Some(1))
        {
            let reply = list(nodes, "settings", &mut snapshot.differences_error);
            let lines = reply.lines().filter_map(|line| line.split_once(": "));
            snapshot.differences = lines.map(|(kind, text)| (kind.into(), text.into())).collect();
        }
        snapshot
    }

    /// Derives the shards from INFO, since NODES SHARDS fails without a leader.
    fn single_leader_shards(&self, info: &Info) -> Vec<Shard> {
        let count = info.number("shards").unwrap_or(1).min(1 << 14) as usize;
        let ids =
            |votes| self.nodes.iter().filter(|it| it.is_voter == votes).map(|it| it.id).collect();
        let shard = |shard| Shard {
            number: shard as u16,
            slots: format!(
                "{}-{}",
                first_slot_of(shard, count),
                first_slot_of(shard + 1, count) - 1
            ),
            leader: Some(info.number("quoring_leader").unwrap_or(1)),
            voters: ids(true),
            learners: ids(false),
            ..Shard::default()
        };
        (0..count).map(shard).collect()
    }
}

/// The reply to a subcommand of NODES. It is empty after an error.
fn list(nodes: &mut Nodes, subject: &str, error: &mut Option<String>) -> String {
    let reply = nodes.query_source(&["NODES", subject]);
    *error = reply.as_ref().err().map(|it| explain(it, &format!("+nodes|{subject}")));
    reply.unwrap_or_default()
}

impl NodeView {
    fn new(id: u64, peer: &Peer, nodes: &Nodes) -> NodeView {
        let line = nodes.roster.lines().find(|line| number(line, "node") == Some(id));
        let text = |name| field(line?, name);
        let sends_catch_up = |info: &Info| {
            let peers = (0..nodes.peers.len()).map(|index| format!("quoring_peer{index}"));
            let mut entries =
                peers.filter(|it| subfield(info, it, "node") == Some(&id.to_string()));
            entries.any(|it| matches!(subfield(info, &it, "catch_up"), Some("log" | "checkpoint")))
        };
        let has_leader = nodes.roster.contains(" leads=yes ");
        NodeView {
            id,
            name: text("name").unwrap_or_default().into(),
            zone: text("zone").filter(|zone| *zone != "none").unwrap_or_default().into(),
            address: peer.server.as_ref().map_or(UNKNOWN_ADDRESS.into(), Server::address),
            is_voter: text("role") != Some("learner"),
            is_read_replica: text("duty") == Some(crate::ctl::nodes::READ_REPLICA),
            is_up: nodes.source.is_some() && text("link").is_none_or(|link| link == "up"),
            is_behind: nodes.leaders().any(|(_, info)| sends_catch_up(info))
                || has_leader && text("link") == Some("up") && unhealthy_reason(line).is_some(),
            cannot_log: peer.info.as_ref().is_some_and(crate::ctl::health::cannot_log),
            duty: text("duty").unwrap_or("full").into(),
            error: peer.error.clone(),
            is_starting: peer.is_starting,
            lag: line.and_then(|line| number(line, "lag")),
            figures: peer.info.as_ref().map(NodeStats::new),
            tiers: peer.info.as_ref().and_then(tiers::describe),
            ..NodeView::default()
        }
    }
}

impl NodeStats {
    fn new(info: &Info) -> NodeStats {
        let number = |name| info.number(name).unwrap_or(0);
        NodeStats {
            version: info.text("quoring_version").unwrap_or_default().into(),
            uptime_s: number("uptime_in_seconds"),
            clients: number("connected_clients"),
            commands: number("instantaneous_ops_per_sec"),
            // All cores of release 0.6.0 are active.
            active_cores: info.number("active_cores").unwrap_or(number("cores")),
            cores: number("cores"),
            memory: number("used_memory"),
            disk_free: info.number("disk_available_bytes").ok(),
            memory_max: Some(number("maxmemory"))
                .filter(|it| *it > 0)
                .unwrap_or(number("total_system_memory")),
        }
    }
}

impl ShardView {
    fn new(shard: Shard, nodes: &[NodeView]) -> ShardView {
        let movement = shard.describe_move();
        let Shard { number: id, slots, leader, voters, learners, keys, bytes, load, .. } = shard;
        let up = |id: &u64| nodes.iter().find(|node| node.id == *id && node.is_up);
        // A node is still reported as the leader for a moment after it has lost its majority.
        let has_majority = voters.iter().filter_map(up).count() > voters.len() / 2;
        let leader = leader.filter(|id| has_majority && up(id).is_some());
        let is_unfit = |node: &NodeView| node.is_behind || node.cannot_log;
        let missing = voters.iter().copied().filter(|id| up(id).is_none_or(is_unfit)).collect();
        ShardView { id, slots, leader, voters, learners, missing, keys, bytes, load, movement }
    }

    /// How many more voters may fail after those that are `lost`. `None`: no majority is left.
    pub(crate) fn spare_voters(&self, lost: impl Fn(u64) -> bool) -> Option<usize> {
        let remaining = self.voters.iter().filter(|id| !self.missing.contains(id) && !lost(**id));
        remaining.count().checked_sub(self.voters.len() / 2 + 1)
    }
}
