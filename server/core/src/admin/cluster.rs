//! CLUSTER: presents the nodes as one shard of Redis Cluster, whose master has all slots. With
//! `cluster-endpoint core` each core of the leader is a master. With per-shard leaders every node
//! is one, and only replica ports are listed as replicas.
//!
//! Clients fail on a slot without an owner, on an empty host, and on an address with two roles. No
//! reply contains any of these.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use base::placement::shards_of;
use engine::args::Args;
use engine::command::slots::NO_CLUSTER;
use engine::command::table::{unknown_or_arity, write_help};
use engine::error::{CommandError, CommandResult, SYNTAX, c_text};
use engine::reply::Reply;
use engine::slot::{SLOT_COUNT, first_slot_of, shard_of_slot, slot_of};
use replication::group::NodeId;

use crate::connection::Connection;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::members::topology::{Endpoint, Topology};

const REFUSED: CommandError = CommandError::new(
    "ERR This subcommand is not supported. --join adds a node; quoring-ctl removes one, and \
     moves shards",
);

pub(crate) fn cluster_command(
    context: &mut Context,
    replication: &mut Replication,
    connection: &mut Connection,
    name: &str,
    args: Args<'_>,
) {
    let core = connection.is_at_core_port().then_some(context.id);
    let mut view =
        View::of(replication.topology(context, connection.local), context.shard_count(), core);
    if replication.appears_as_replica(context, connection)
        && let Some(own) = view.own.as_replica()
    {
        view.own = own;
    }
    connection.reply(|reply| {
        let result = match name {
            _ if !context.config.discovery.cluster_enabled => Err(NO_CLUSTER),
            // An error makes clients ask another node.
            "slots" | "shards" | "nodes" if replication.membership.takes_no_part() => {
                Err(CommandError::new("CLUSTERDOWN This node is excluded from the cluster"))
            }
            "failover" => failover(context, replication, args).map(|()| reply.ok()),
            _ => view.answer(reply, name, args),
        };
        if let Err(CommandError(text)) = result {
            reply.error(text);
        }
    });
}

/// As in Redis, OK means only that the leadership transfer was requested.
fn failover(context: &mut Context, replication: &mut Replication, args: Args<'_>) -> CommandResult {
    match args.len() {
        2 => {}
        3 if args.is(2, "force") || args.is(2, "takeover") => {}
        3 => return Err(SYNTAX),
        _ => return Err(unknown_or_arity(args)),
    }
    let leader =
        replication.leadership.leader(context).filter(|node| replication.links.is_linked(*node));
    Err(CommandError::new(match leader {
        _ if replication.leadership.leads() => "ERR You should send CLUSTER FAILOVER to a replica",
        _ if !replication.may_lead(context, NodeId(context.node.node)) => {
            "ERR This node is drained or removed, and may not lead"
        }
        None => "ERR Master is down or failed. A majority elects the next one by itself",
        Some(leader) if replication.membership.endpoint(context, leader).is_none() => {
            "ERR The leader runs an older binary. Send FAILOVER to it"
        }
        Some(leader) => {
            replication.ask_hand_over(context, leader, true);
            return Ok(());
        }
    }))
}

/// The nodes that speak the cluster protocol.
struct View {
    topology: Topology,
    /// In slot order if there is a single leader.
    masters: Vec<Master>,
    /// The endpoint being queried. A node's main port is not in `masters` if its core ports are.
    own: Endpoint,
}

/// The leader, or one of its cores.
struct Master {
    endpoint: Endpoint,
    /// Ascending and not adjacent.
    slots: Vec<RangeInclusive<u16>>,
    /// At most one endpoint per follower.
    replicas: Vec<Endpoint>,
}

impl View {
    fn of(mut topology: Topology, shard_count: usize, core: Option<u16>) -> View {
        topology.endpoints.retain(|endpoint| endpoint.cluster_enabled);
        // Without a cluster-enabled leader, this node poses as the master and proxies commands.
        let leader = topology.leader.clone().filter(|leader| leader.cluster_enabled);
        let leader = leader.unwrap_or(Endpoint { core_ports: None, ..topology.own.clone() });
        let masters = match &topology.shard_leaders {
            Some(leaders) => spread_masters(&topology, leaders, &leader),
            None => masters_of_leader(&topology, shard_count, &leader),
        };
        let own = core.map_or_else(|| topology.own.clone(), |core| topology.own.of_core(core));
        View { topology, masters, own }
    }

    fn answer(&self, reply: &mut Reply<'_>, name: &str, args: Args<'_>) -> CommandResult {
        let topology = &self.topology;
        match name {
            "slots" => self.write_slots(reply),
            "shards" => self.write_shards(reply),
            "nodes" => {
                let lines = self.all().into_iter().map(|(it, master)| self.line(it, master) + "\n");
                reply.verbatim(&lines.collect::<String>());
            }
            "replicas" | "slaves" => {
                let (endpoint, master) = self.find(args.at(2))?;
                if !is_same(endpoint, &master.endpoint) {
                    return Err(CommandError::new("ERR The specified node is not a master"));
                }
                reply.array(master.replicas.len());
                master.replicas.iter().for_each(|it| reply.bulk(self.line(it, master).as_bytes()));
            }
            "info" => reply.verbatim(&self.info()),
            "links" => self.write_links(reply),
            "myid" => reply.bulk(topology.id_of(&self.own).as_bytes()),
            "myshardid" => {
                let (_, master) = self.find(topology.id_of(&self.own).as_bytes())?;
                reply.bulk(
                    match master.slots.first().filter(|_| topology.shard_leaders.is_none()) {
                        Some(slots) => topology.shard_id(*slots.start()),
                        None => topology.id_of(&master.endpoint),
                    }
                    .as_bytes(),
                );
            }
            "keyslot" => reply.integer(slot_of(args.at(2)).into()),
            "count-failure-reports" => self.find(args.at(2)).map(|_| reply.integer(0))?,
            // Membership is already persisted in the log.
            "saveconfig" => reply.ok(),
            "help" => write_help(reply, args.at(0)),
            _ => return Err(REFUSED),
        }
        Ok(())
    }

    /// Each endpoint with its master, by node and core. Clients need the queried endpoint listed.
    fn all(&self) -> Vec<(&Endpoint, &Master)> {
        let of_masters = self.masters.iter().flat_map(|it| it.all().map(move |one| (one, it)));
        let mut all: Vec<_> = of_masters.collect();
        if !all.iter().any(|(endpoint, _)| is_same(endpoint, &self.own)) {
            all.push((&self.own, &self.masters[0]));
        }
        all.sort_by_key(|(endpoint, _)| (endpoint.node, endpoint.core));
        all
    }

    fn with_slots(&self) -> impl Iterator<Item = &Master> {
        self.masters.iter().filter(|master| !master.slots.is_empty())
    }

    fn find(&self, id: &[u8]) -> Result<(&Endpoint, &Master), CommandError> {
        let mut all = self.all().into_iter();
        let found = all.find(|(endpoint, _)| self.topology.id_of(endpoint).as_bytes() == id);
        found.ok_or_else(|| CommandError::from_text([b"ERR Unknown node ", c_text(id)].concat()))
    }

    fn write_slots(&self, reply: &mut Reply<'_>) {
        let mut ranges = Vec::new();
        for master in &self.masters {
            for slots in &master.slots {
                let parts = match self.topology.shard_leaders {
                    Some(_) => split_by_followers(&self.topology, master, slots),
                    None => vec![(slots.clone(), master.replicas.clone())],
                };
                ranges.extend(parts.into_iter().map(|(slots, replicas)| (slots, master, replicas)));
            }
        }
        ranges.sort_by_key(|(slots, ..)| *slots.start());
        reply.array(ranges.len());
        for (slots, master, replicas) in &ranges {
            let replicas = replicas.iter().filter(|replica| replica.is_up);
            reply.array(3 + replicas.clone().count());
            write_range(reply, slots);
            for endpoint in [&master.endpoint].into_iter().chain(replicas) {
                reply.array(4);
                reply.bulk(endpoint.host.as_bytes());
                reply.integer(endpoint.port.into());
                reply.bulk(self.topology.id_of(endpoint).as_bytes());
                reply.map(0);
            }
        }
    }

    fn write_shards(&self, reply: &mut Reply<'_>) {
        reply.array(self.with_slots().count());
        for master in self.with_slots() {
            reply.map(2);
            reply.bulk(b"slots");
            reply.array(2 * master.slots.len());
            master.slots.iter().for_each(|slots| write_range(reply, slots));
            reply.bulk(b"nodes");
            reply.array(1 + master.replicas.len());
            for (place, endpoint) in master.all().enumerate() {
                let ports = [("port", endpoint.plain_port), ("tls-port", endpoint.tls_port)];
                let ports = ports.into_iter().filter_map(|(name, port)| Some((name, port?)));
                reply.map(6 + ports.clone().count());
                write_text(reply, "id", &self.topology.id_of(endpoint));
                ports.for_each(|(name, port)| write_number(reply, name, port.into()));
                write_text(reply, "ip", &endpoint.host);
                write_text(reply, "endpoint", &endpoint.host);
                write_text(reply, "role", if place == 0 { "master" } else { "replica" });
                write_number(reply, "replication-offset", 0);
                write_text(reply, "health", if endpoint.is_up { "online" } else { "fail" });
            }
        }
    }

    /// A link carries both directions. Redis has one for each.
    fn write_links(&self, reply: &mut Reply<'_>) {
        let others = self.all().into_iter().map(|(endpoint, _)| endpoint);
        let linked = others.filter(|other| other.node != self.own.node && other.is_up);
        reply.array(2 * linked.clone().count());
        for (other, direction) in linked.flat_map(|other| [(other, "to"), (other, "from")]) {
            reply.map(6);
            write_text(reply, "direction", direction);
            write_text(reply, "node", &self.topology.id_of(other));
            write_number(reply, "create-time", 0);
            write_text(reply, "events", "r");
            write_number(reply, "send-buffer-allocated", 0);
            write_number(reply, "send-buffer-used", 0);
        }
    }

    /// An endpoint in CLUSTER NODES.
    fn line(&self, endpoint: &Endpoint, master: &Master) -> String {
        let Endpoint { host, port, peer_port, is_up, .. } = endpoint;
        let (id, epoch) = (self.topology.id_of(endpoint), self.topology.epoch);
        let myself = if is_same(endpoint, &self.own) { "myself," } else { "" };
        let (fail, link) = if *is_up { ("", "connected") } else { (",fail", "disconnected") };
        let ranges = master.slots.iter().map(|it| format!(" {}-{}", it.start(), it.end()));
        let (role, master, slots) = match is_same(endpoint, &master.endpoint) {
            true => ("master", "-".into(), ranges.collect()),
            false => ("slave", self.topology.id_of(&master.endpoint), String::new()),
        };
        let address = format!("{host}:{port}@{peer_port}");
        format!("{id} {address} {myself}{role}{fail} {master} 0 0 {epoch} {link}{slots}")
    }

    fn info(&self) -> String {
        let Topology { slots_down, epoch, .. } = &self.topology;
        let served = SLOT_COUNT - slots_down;
        // As with `cluster-require-full-coverage no`: some clients use no slot after "fail".
        let state = if served > 0 { "ok" } else { "fail" };
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOT_COUNT}\r\n\
             cluster_slots_ok:{served}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:{slots_down}\r\n\
             cluster_known_nodes:{}\r\ncluster_size:{}\r\ncluster_current_epoch:{epoch}\r\n\
             cluster_my_epoch:{epoch}\r\ncluster_stats_messages_sent:0\r\n\
             cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n",
            self.all().len(),
            self.with_slots().count(),
        )
    }
}

impl Master {
    /// The master, then its replicas.
    fn all(&self) -> impl Iterator<Item = &Endpoint> {
        [&self.endpoint].into_iter().chain(&self.replicas)
    }
}

fn masters_of_leader(topology: &Topology, shard_count: usize, leader: &Endpoint) -> Vec<Master> {
    let master = |(endpoint, slots)| Master { endpoint, slots: vec![slots], replicas: Vec::new() };
    let mut masters: Vec<Master> = with_slots(leader, shard_count).map(master).collect();
    for (endpoint, slots) in topology.beside(leader).flat_map(|it| with_slots(it, shard_count)) {
        let place = masters.partition_point(|master| master.slots[0].end() < slots.start());
        let replicas = &mut masters[place].replicas;
        if replicas.last().is_none_or(|last| last.node != endpoint.node) {
            replicas.push(endpoint);
        }
    }
    masters
}

/// `stand_in` gets the shards whose leader is not known.
fn spread_masters(
    topology: &Topology,
    leaders: &[Option<NodeId>],
    stand_in: &Endpoint,
) -> Vec<Master> {
    let count = leaders.len();
    let endpoints = topology.endpoints.iter().flat_map(|it| with_slots(it, count));
    let master = |(endpoint, _)| Master { endpoint, slots: Vec::new(), replicas: Vec::new() };
    let mut masters: Vec<Master> = endpoints.map(master).collect();
    let find = |node| topology.endpoints.iter().find(|it| it.node == node);
    for (shard, leader) in leaders.iter().enumerate() {
        let (first, last) = (first_slot_of(shard, count), first_slot_of(shard + 1, count) - 1);
        let node = leader.and_then(find).or_else(|| find(stand_in.node)).unwrap_or(stand_in);
        let endpoint = node.of_slot(first, count);
        let place = masters.iter().position(|it| is_same(&it.endpoint, &endpoint));
        let place = place.unwrap_or_else(|| {
            masters.push(Master { endpoint, slots: Vec::new(), replicas: Vec::new() });
            masters.len() - 1
        });
        let slots = &mut masters[place].slots;
        let before = slots.pop_if(|before| before.end() + 1 == first);
        slots.push(before.map_or(first, |before| *before.start())..=last);
    }
    assign_replicas(topology, &mut masters);
    masters
}

/// Splits a master's range into parts whose shards have the same replica ports.
fn split_by_followers(
    topology: &Topology,
    master: &Master,
    slots: &RangeInclusive<u16>,
) -> Vec<(RangeInclusive<u16>, Vec<Endpoint>)> {
    let count = topology.shard_voters.len();
    if count == 0 {
        return vec![(slots.clone(), Vec::new())];
    }
    let leader = topology.endpoints.iter().find(|it| it.node == master.endpoint.node);
    let mut parts: Vec<(RangeInclusive<u16>, Vec<Endpoint>)> = Vec::new();
    for shard in shard_of_slot(*slots.start(), count)..=shard_of_slot(*slots.end(), count) {
        let followers = topology
            .beside(&master.endpoint)
            .filter(|it| topology.shard_voters[shard].contains(&it.node));
        // redis-py fails if the lists differ in length, so the leader's replica port fills gaps.
        let usable = followers.chain(leader).filter(|it| it.is_up).filter_map(Endpoint::as_replica);
        let replicas: Vec<Endpoint> = usable.cycle().take(topology.follower_count).collect();
        let before = parts.pop_if(|(_, same)| {
            same.iter().map(|it| it.node).eq(replicas.iter().map(|it| it.node))
        });
        let first = before.map_or(first_slot_of(shard, count), |(slots, _)| *slots.start());
        parts.push((first..=first_slot_of(shard + 1, count) - 1, replicas));
    }
    parts
}

/// CLUSTER NODES and SHARDS allow a replica one master. It gets one of which it follows the largest
/// share, and among those one with few replicas.
fn assign_replicas(topology: &Topology, masters: &mut [Master]) {
    let mut followed = BTreeMap::<NodeId, BTreeMap<usize, usize>>::new();
    for (place, master) in masters.iter().enumerate() {
        for (slots, replicas) in
            master.slots.iter().flat_map(|it| split_by_followers(topology, master, it))
        {
            for replica in replicas {
                *followed.entry(replica.node).or_default().entry(place).or_default() += slots.len();
            }
        }
    }
    for node in &topology.endpoints {
        let rank = |&(place, slots): &(usize, usize)| {
            let master = &masters[place];
            let percent = 100 * slots / master.slots.iter().map(|it| it.len()).sum::<usize>();
            (Reverse(percent), master.replicas.len(), master.endpoint.node < node.node)
        };
        if let Some((place, _)) = followed.remove(&node.node).into_iter().flatten().min_by_key(rank)
        {
            masters[place].replicas.extend(node.as_replica());
        }
    }
}

fn write_range(reply: &mut Reply<'_>, slots: &RangeInclusive<u16>) {
    [slots.start(), slots.end()].iter().for_each(|at| reply.integer((**at).into()));
}

/// The endpoints of a node that have slots.
fn with_slots(
    node: &Endpoint,
    shard_count: usize,
) -> impl Iterator<Item = (Endpoint, RangeInclusive<u16>)> {
    let cores = node.core_count();
    (0..cores.min(shard_count) as u16).map(move |core| {
        let shards = shards_of(core, shard_count, cores);
        let [first, end] =
            [shards.start, shards.end].map(|at| first_slot_of(at.into(), shard_count));
        (node.of_core(core), first..=end - 1)
    })
}

fn is_same(one: &Endpoint, other: &Endpoint) -> bool {
    (one.node, one.core) == (other.node, other.core)
}

fn write_text(reply: &mut Reply<'_>, name: &str, text: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(text.as_bytes());
}

fn write_number(reply: &mut Reply<'_>, name: &str, number: i64) {
    reply.bulk(name.as_bytes());
    reply.integer(number);
}
