//! CLUSTER: the nodes as one shard of Redis Cluster, whose master has all slots.
//!
//! Clients fail on a slot without an owner, on an empty host, and on an address with two roles. No
//! reply has one of these.

use engine::args::Args;
use engine::command::slots::{LAST_SLOT, NO_CLUSTER};
use engine::command::table::{unknown_or_arity, write_help};
use engine::error::{CommandError, CommandResult, SYNTAX, c_text};
use engine::reply::Reply;
use engine::slot::{SLOT_COUNT, slot_of};
use replication::group::NodeId;

use crate::connection::Connection;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::members::topology::{Endpoint, Topology};

const REFUSED: CommandError = CommandError::new(
    "ERR The leader has all slots here. --join adds a node, and quoring-ctl removes one",
);

pub(crate) fn cluster_command(
    context: &mut Context,
    replication: &mut Replication,
    connection: &mut Connection,
    name: &str,
    args: Args<'_>,
) {
    let view = View::of(replication.topology(context, connection.local));
    connection.reply(|reply| {
        let result = match name {
            _ if !context.config.discovery.cluster_enabled => Err(NO_CLUSTER),
            // An error makes clients ask another node.
            "slots" | "shards" | "nodes" if replication.takes_no_part() => {
                Err(CommandError::new("CLUSTERDOWN This node takes no part in the cluster"))
            }
            "failover" => failover(context, replication, args).map(|()| reply.ok()),
            _ => view.answer(reply, name, args),
        };
        if let Err(CommandError(text)) = result {
            reply.error(text);
        }
    });
}

/// As in Redis, OK says that the hand-over was asked for.
fn failover(context: &mut Context, replication: &mut Replication, args: Args<'_>) -> CommandResult {
    match args.len() {
        2 => {}
        3 if args.is(2, "force") || args.is(2, "takeover") => {}
        3 => return Err(SYNTAX),
        _ => return Err(unknown_or_arity(args)),
    }
    let leader = replication.leader(context).filter(|node| replication.links.is_linked(*node));
    Err(CommandError::new(match leader {
        _ if replication.leads() => "ERR You should send CLUSTER FAILOVER to a replica",
        _ if !replication.may_lead(context, NodeId(context.node.node)) => {
            "ERR This node is drained or removed, and may not lead"
        }
        None => "ERR Master is down or failed. A majority elects the next one by itself",
        Some(leader) if replication.endpoint(context, leader).is_none() => {
            "ERR The leader runs an older program. Send FAILOVER to it"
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
    /// The leader if it is one of them. Otherwise this node, which passes commands on.
    master: Endpoint,
}

impl View {
    fn of(mut topology: Topology) -> View {
        topology.endpoints.retain(|endpoint| endpoint.cluster_enabled);
        let leader = topology.leader.as_ref().filter(|leader| leader.cluster_enabled);
        View { master: leader.unwrap_or(&topology.own).clone(), topology }
    }

    fn answer(&self, reply: &mut Reply<'_>, name: &str, args: Args<'_>) -> CommandResult {
        let topology = &self.topology;
        match name {
            "slots" => self.write_slots(reply),
            "shards" => self.write_shards(reply),
            "nodes" => {
                let lines = topology.endpoints.iter().map(|endpoint| self.line(endpoint) + "\n");
                reply.verbatim(&lines.collect::<String>());
            }
            "replicas" | "slaves" => {
                if self.find(args.at(2))?.node != self.master.node {
                    return Err(CommandError::new("ERR The specified node is not a master"));
                }
                reply.array(self.replicas().count());
                self.replicas().for_each(|replica| reply.bulk(self.line(replica).as_bytes()));
            }
            "info" => reply.verbatim(&self.info()),
            "links" => self.write_links(reply),
            "myid" => reply.bulk(topology.id_of(&topology.own).as_bytes()),
            "myshardid" => reply.bulk(topology.shard_id().as_bytes()),
            "keyslot" => reply.integer(slot_of(args.at(2)).into()),
            "count-failure-reports" => self.find(args.at(2)).map(|_| reply.integer(0))?,
            // The members are in the log.
            "saveconfig" => reply.ok(),
            "help" => write_help(reply, args.at(0)),
            _ => return Err(REFUSED),
        }
        Ok(())
    }

    fn replicas(&self) -> impl Iterator<Item = &Endpoint> + Clone {
        self.topology.beside(&self.master)
    }

    fn find(&self, id: &[u8]) -> Result<&Endpoint, CommandError> {
        let mut endpoints = self.topology.endpoints.iter();
        let found = endpoints.find(|endpoint| self.topology.id_of(endpoint).as_bytes() == id);
        found.ok_or_else(|| CommandError::from_text([b"ERR Unknown node ", c_text(id)].concat()))
    }

    fn write_slots(&self, reply: &mut Reply<'_>) {
        let replicas = self.replicas().filter(|replica| replica.is_up);
        reply.array(1);
        reply.array(3 + replicas.clone().count());
        reply.integer(0);
        reply.integer(LAST_SLOT.into());
        for endpoint in [&self.master].into_iter().chain(replicas) {
            reply.array(4);
            reply.bulk(endpoint.host.as_bytes());
            reply.integer(endpoint.port.into());
            reply.bulk(self.topology.id_of(endpoint).as_bytes());
            reply.map(0);
        }
    }

    fn write_shards(&self, reply: &mut Reply<'_>) {
        reply.array(1);
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2);
        reply.integer(0);
        reply.integer(LAST_SLOT.into());
        reply.bulk(b"nodes");
        reply.array(self.topology.endpoints.len());
        for endpoint in [&self.master].into_iter().chain(self.replicas()) {
            let ports = [("port", endpoint.plain_port), ("tls-port", endpoint.tls_port)];
            let ports = ports.into_iter().filter_map(|(name, port)| Some((name, port?)));
            reply.map(6 + ports.clone().count());
            write_text(reply, "id", &self.topology.id_of(endpoint));
            ports.for_each(|(name, port)| write_number(reply, name, port.into()));
            write_text(reply, "ip", &endpoint.host);
            write_text(reply, "endpoint", &endpoint.host);
            let is_master = endpoint.node == self.master.node;
            write_text(reply, "role", if is_master { "master" } else { "replica" });
            write_number(reply, "replication-offset", 0);
            write_text(reply, "health", if endpoint.is_up { "online" } else { "fail" });
        }
    }

    /// A link carries both directions. Redis has one for each.
    fn write_links(&self, reply: &mut Reply<'_>) {
        let linked = self.topology.beside(&self.topology.own).filter(|other| other.is_up);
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

    /// A node in CLUSTER NODES.
    fn line(&self, endpoint: &Endpoint) -> String {
        let Endpoint { node, host, port, peer_port, is_up, .. } = endpoint;
        let (id, epoch) = (self.topology.id_of(endpoint), self.topology.epoch);
        let myself = if *node == self.topology.own.node { "myself," } else { "" };
        let (fail, link) = if *is_up { ("", "connected") } else { (",fail", "disconnected") };
        let (role, master, slots) = match *node == self.master.node {
            true => ("master", "-".into(), format!(" 0-{LAST_SLOT}")),
            false => ("slave", self.topology.id_of(&self.master), String::new()),
        };
        let address = format!("{host}:{port}@{peer_port}");
        format!("{id} {address} {myself}{role}{fail} {master} 0 0 {epoch} {link}{slots}")
    }

    fn info(&self) -> String {
        let Topology { endpoints, has_majority, epoch, .. } = &self.topology;
        let (state, served) = if *has_majority { ("ok", SLOT_COUNT) } else { ("fail", 0) };
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOT_COUNT}\r\n\
             cluster_slots_ok:{served}\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\n\
             cluster_known_nodes:{}\r\ncluster_size:1\r\ncluster_current_epoch:{epoch}\r\n\
             cluster_my_epoch:{epoch}\r\ncluster_stats_messages_sent:0\r\n\
             cluster_stats_messages_received:0\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n",
            SLOT_COUNT - served,
            endpoints.len(),
        )
    }
}

fn write_text(reply: &mut Reply<'_>, name: &str, text: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(text.as_bytes());
}

fn write_number(reply: &mut Reply<'_>, name: &str, number: i64) {
    reply.bulk(name.as_bytes());
    reply.integer(number);
}
