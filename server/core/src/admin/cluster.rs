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

const UNSUPPORTED: CommandError = CommandError::new(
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
    let mut view = ClusterLayout::of(
        replication.topology(context, connection.local),
        context.shard_count(),
        core,
    );
    if replication.appears_as_replica(context, connection)
        && let Some(myself) = view.myself.as_replica()
    {
        view.myself = myself;
    }
    connection.reply(|reply| {
        let result = match name {
            _ if !context.config.discovery.cluster_enabled => Err(NO_CLUSTER),
            // An error makes clients ask another node.
            "slots" | "shards" | "nodes" if replication.membership.is_excluded() => {
                Err(CommandError::new("CLUSTERDOWN This node is excluded from the cluster"))
            }
            "failover" => failover(context, replication, args).map(|()| reply.ok()),
            _ => view.run_subcommand(reply, name, args),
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
            "ERR This node is drained, removed or a read replica, and may not lead"
        }
        None => "ERR Master is down or failed. A majority elects the next one by itself",
        Some(leader) => {
            replication.request_handover(context, leader, true);
            return Ok(());
        }
    }))
}

/// The nodes that speak the cluster protocol.
struct ClusterLayout {
    topology: Topology,
    /// In slot order if there is a single leader.
    masters: Vec<Master>,
    /// The endpoint being queried. A node's main port is not in `masters` if its core ports are.
    myself: Endpoint,
}

/// The leader, or one of its cores.
struct Master {
    endpoint: Endpoint,
    /// Ascending and not adjacent.
    slots: Vec<RangeInclusive<u16>>,
    /// At most one endpoint per follower.
    replicas: Vec<Endpoint>,
}

impl ClusterLayout {
    fn of(mut topology: Topology, shard_count: usize, core: Option<u16>) -> ClusterLayout {
        topology.endpoints.retain(|endpoint| endpoint.cluster_enabled);
        // Without a cluster-enabled leader, this node poses as the master and proxies commands.
        let leader = topology.leader.clone().filter(|leader| leader.cluster_enabled);
        let leader = leader.unwrap_or(Endpoint { core_ports: None, ..topology.own.clone() });
        let masters = match &topology.shard_leaders {
            Some(leaders) => per_shard_masters(&topology, leaders, &leader),
            None => single_leader_masters(&topology, shard_count, &leader),
        };
        let myself = core.map_or_else(|| topology.own.clone(), |core| topology.own.for_core(core));
        ClusterLayout { topology, masters, myself }
    }

    fn run_subcommand(&self, reply: &mut Reply<'_>, name: &str, args: Args<'_>) -> CommandResult {
        let topology = &self.topology;
        match name {
            "slots" => self.write_slots(reply),
            "shards" => self.write_shards(reply),
            "nodes" => {
                let lines = self
                    .all_endpoints()
                    .into_iter()
                    .map(|(it, master)| self.nodes_line(it, master) + "\n");
                reply.verbatim(&lines.collect::<String>());
            }
            "replicas" | "slaves" => {
                let (endpoint, master) = self.find(args.at(2))?;
                if !is_same_endpoint(endpoint, &master.endpoint) {
                    return Err(CommandError::new("ERR The specified node is not a master"));
                }
                reply.array(master.replicas.len());
                master
                    .replicas
                    .iter()
                    .for_each(|it| reply.bulk(self.nodes_line(it, master).as_bytes()));
            }
            "info" => reply.verbatim(&self.info()),
            "links" => self.write_links(reply),
            "myid" => reply.bulk(topology.id_of(&self.myself).as_bytes()),
            "myshardid" => {
                let (_, master) = self.find(topology.id_of(&self.myself).as_bytes())?;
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
            _ => return Err(UNSUPPORTED),
        }
        Ok(())
    }

    /// Each endpoint with its master, by node and core. Clients need the queried endpoint listed.
    fn all_endpoints(&self) -> Vec<(&Endpoint, &Master)> {
        let pairs = self.masters.iter().flat_map(|it| it.endpoints().map(move |one| (one, it)));
        let mut endpoints: Vec<_> = pairs.collect();
        if !endpoints.iter().any(|(endpoint, _)| is_same_endpoint(endpoint, &self.myself)) {
            endpoints.push((&self.myself, &self.masters[0]));
        }
        endpoints.sort_by_key(|(endpoint, _)| (endpoint.node, endpoint.core));
        endpoints
    }

    fn masters_with_slots(&self) -> impl Iterator<Item = &Master> {
        self.masters.iter().filter(|master| !master.slots.is_empty())
    }

    fn find(&self, id: &[u8]) -> Result<(&Endpoint, &Master), CommandError> {
        let mut endpoints = self.all_endpoints().into_iter();
        let found = endpoints.find(|(endpoint, _)| self.topology.id_of(endpoint).as_bytes() == id);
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
        reply.array(self.masters_with_slots().count());
        for master in self.masters_with_slots() {
            reply.map(2);
            reply.bulk(b"slots");
            reply.array(2 * master.slots.len());
            master.slots.iter().for_each(|slots| write_range(reply, slots));
            reply.bulk(b"nodes");
            reply.array(1 + master.replicas.len());
            for (index, endpoint) in master.endpoints().enumerate() {
                let ports = [("port", endpoint.plain_port), ("tls-port", endpoint.tls_port)];
                let ports = ports.into_iter().filter_map(|(name, port)| Some((name, port?)));
                reply.map(6 + ports.clone().count());
                write_text(reply, "id", &self.topology.id_of(endpoint));
                ports.for_each(|(name, port)| write_number(reply, name, port.into()));
                write_text(reply, "ip", &endpoint.host);
                write_text(reply, "endpoint", &endpoint.host);
                write_text(reply, "role", if index == 0 { "master" } else { "replica" });
                write_number(reply, "replication-offset", 0);
                write_text(reply, "health", if endpoint.is_up { "online" } else { "fail" });
            }
        }
    }

    /// CLUSTER LINKS. Lists each peer connection twice, since Redis has one per direction.
    fn write_links(&self, reply: &mut Reply<'_>) {
        let others = self.all_endpoints().into_iter().map(|(endpoint, _)| endpoint);
        let linked = others.filter(|other| other.node != self.myself.node && other.is_up);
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
    fn nodes_line(&self, endpoint: &Endpoint, master: &Master) -> String {
        let Endpoint { host, port, peer_port, is_up, .. } = endpoint;
        let (id, epoch) = (self.topology.id_of(endpoint), self.topology.epoch);
        let myself = if is_same_endpoint(endpoint, &self.myself) { "myself," } else { "" };
        let (fail, link) = if *is_up { ("", "connected") } else { (",fail", "disconnected") };
        let ranges = master.slots.iter().map(|it| format!(" {}-{}", it.start(), it.end()));
        let (role, master, slots) = match is_same_endpoint(endpoint, &master.endpoint) {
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
            self.all_endpoints().len(),
            self.masters_with_slots().count(),
        )
    }
}

impl Master {
    /// The master, then its replicas.
    fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        [&self.endpoint].into_iter().chain(&self.replicas)
    }
}

fn single_leader_masters(
    topology: &Topology,
    shard_count: usize,
    leader: &Endpoint,
) -> Vec<Master> {
    let master = |(endpoint, slots)| Master { endpoint, slots: vec![slots], replicas: Vec::new() };
    let mut masters: Vec<Master> = with_slots(leader, shard_count).map(master).collect();
    for (endpoint, slots) in topology.beside(leader).flat_map(|it| with_slots(it, shard_count)) {
        let index = masters.partition_point(|master| master.slots[0].end() < slots.start());
        let replicas = &mut masters[index].replicas;
        if replicas.last().is_none_or(|last| last.node != endpoint.node) {
            replicas.push(endpoint);
        }
    }
    masters
}

/// `fallback` gets the shards whose leader is not known.
fn per_shard_masters(
    topology: &Topology,
    leaders: &[Option<NodeId>],
    fallback: &Endpoint,
) -> Vec<Master> {
    let shard_count = leaders.len();
    let endpoints = topology.endpoints.iter().flat_map(|it| with_slots(it, shard_count));
    let master = |(endpoint, _)| Master { endpoint, slots: Vec::new(), replicas: Vec::new() };
    let mut masters: Vec<Master> = endpoints.map(master).collect();
    let find = |node| topology.endpoints.iter().find(|it| it.node == node);
    for (shard, leader) in leaders.iter().enumerate() {
        let first = first_slot_of(shard, shard_count);
        let last = first_slot_of(shard + 1, shard_count) - 1;
        let node = leader.and_then(find).or_else(|| find(fallback.node)).unwrap_or(fallback);
        let endpoint = node.for_slot(first, shard_count);
        let index = masters.iter().position(|it| is_same_endpoint(&it.endpoint, &endpoint));
        let index = index.unwrap_or_else(|| {
            masters.push(Master { endpoint, slots: Vec::new(), replicas: Vec::new() });
            masters.len() - 1
        });
        let slots = &mut masters[index].slots;
        let previous = slots.pop_if(|previous| previous.end() + 1 == first);
        slots.push(previous.map_or(first, |previous| *previous.start())..=last);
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
    let shard_count = topology.shard_voters.len();
    if shard_count == 0 {
        return vec![(slots.clone(), Vec::new())];
    }
    let leader = topology.endpoints.iter().find(|it| it.node == master.endpoint.node);
    let mut parts: Vec<(RangeInclusive<u16>, Vec<Endpoint>)> = Vec::new();
    for shard in
        shard_of_slot(*slots.start(), shard_count)..=shard_of_slot(*slots.end(), shard_count)
    {
        let followers = topology
            .beside(&master.endpoint)
            .filter(|it| topology.shard_voters[shard].contains(&it.node));
        // redis-py fails if the lists differ in length, so the leader's replica port fills gaps.
        let usable = followers.chain(leader).filter(|it| it.is_up).filter_map(Endpoint::as_replica);
        let replicas: Vec<Endpoint> = usable.cycle().take(topology.follower_count).collect();
        let previous = parts.pop_if(|(_, previous_replicas)| {
            previous_replicas.iter().map(|it| it.node).eq(replicas.iter().map(|it| it.node))
        });
        let first = previous.map_or(first_slot_of(shard, shard_count), |(slots, _)| *slots.start());
        parts.push((first..=first_slot_of(shard + 1, shard_count) - 1, replicas));
    }
    parts
}

/// Gives each replica a single master, as CLUSTER NODES and SHARDS require: the one whose slots it
/// replicates most completely. Ties go to the master with fewer replicas.
fn assign_replicas(topology: &Topology, masters: &mut [Master]) {
    let mut followed = BTreeMap::<NodeId, BTreeMap<usize, usize>>::new();
    for (index, master) in masters.iter().enumerate() {
        for (slots, replicas) in
            master.slots.iter().flat_map(|it| split_by_followers(topology, master, it))
        {
            for replica in replicas {
                *followed.entry(replica.node).or_default().entry(index).or_default() += slots.len();
            }
        }
    }
    for node in &topology.endpoints {
        let rank = |&(index, slots): &(usize, usize)| {
            let master = &masters[index];
            let percent = 100 * slots / master.slots.iter().map(|it| it.len()).sum::<usize>();
            (Reverse(percent), master.replicas.len(), master.endpoint.node < node.node)
        };
        if let Some((index, _)) = followed.remove(&node.node).into_iter().flatten().min_by_key(rank)
        {
            masters[index].replicas.extend(node.as_replica());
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
        (node.for_core(core), first..=end - 1)
    })
}

fn is_same_endpoint(one: &Endpoint, other: &Endpoint) -> bool {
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
