//! The Sentinel port: every node answers as a Sentinel that watches one master, the leader.
//!
//! The port gives no access to keys, to ordinary pub/sub channels, or to other clients.

mod instances;

use engine::args::Args;
use engine::command::glob;
use engine::command::table::{find_command, unknown_command};
use engine::error::{CommandError, CommandResult, wrong_arity};
use engine::reply::{Protocol, Reply};
use instances::MonitoredMaster;
use replication::group::NodeId;

use super::permissions::{CheckSite, check_permissions};
use super::replication::replica_priority;
use crate::clients::Clients;
use crate::connection::Connection;
use crate::connection::subscriptions::Kind;
use crate::context::Context;
use crate::pubsub::subscribe::refused_while_subscribed;
use crate::replica::Replication;
use crate::replica::members::topology::Topology;

const SWITCH_CHANNEL: &[u8] = b"+switch-master";

/// Regular commands that are also available on this port.
const REGULAR_COMMANDS: &str = "auth hello ping quit subscribe psubscribe unsubscribe punsubscribe \
    client|getname client|id client|info client|no-evict client|no-touch \
    client|setinfo client|setname";

/// Name, whether the master's name follows, and the line of HELP.
const SUBCOMMANDS: &[(&str, bool, &str)] = &[
    ("ckquorum", true, "Checks that a majority of the nodes is there."),
    ("failover", true, "Asks the leader to hand over."),
    ("get-master-addr-by-name", true, "The address of the leader."),
    ("master", true, "The state of the leader."),
    ("masters", false, "The same, as a list of one."),
    ("myid", false, "The id of this node."),
    ("replicas", true, "The state of the followers."),
    ("sentinels", true, "The Sentinel ports of the other nodes."),
    ("help", false, "Print this help."),
];

/// Subcommands that configure a Sentinel of Redis.
const UNSUPPORTED: &[&str] = &["config", "flushconfig", "monitor", "remove", "reset", "set"];

/// Whether a command runs as on the client port.
pub(crate) fn is_regular_command(args: Args<'_>) -> bool {
    find_command(args)
        .is_ok_and(|spec| REGULAR_COMMANDS.split(' ').any(|name| name == spec.full_name))
}

/// Answers a command that is not in `REGULAR_COMMANDS`: mainly SENTINEL, INFO and ROLE.
pub(crate) fn run(
    context: &mut Context,
    replication: &mut Replication,
    connection: &mut Connection,
    args: Args<'_>,
) -> CommandResult {
    // Some clients enable tracking on every connection. This port has no keys to track.
    if find_command(args).is_ok_and(|spec| spec.full_name == "client|tracking") {
        connection.reply_ok();
        return Ok(());
    }
    let name = ["sentinel", "info", "role"].into_iter().find(|name| args.is(0, name));
    let name = name.ok_or_else(|| unknown_command(args))?;
    if context.auth.is_unauthenticated(connection) {
        return Err(CommandError::new("NOAUTH Authentication required."));
    }
    if connection.is_subscribed() && connection.protocol == Protocol::Resp2 {
        return Err(refused_while_subscribed(name));
    }
    if name == "sentinel" && args.len() > 1 && args.is(1, "failover") {
        check_permissions(
            context,
            connection,
            find_command(args.tail(1))?,
            args.tail(1),
            CheckSite::Direct,
        )?;
    }
    let mut topology = replication.topology(context, connection.local);
    topology.leader.take_if(|_| replication.membership.is_excluded());
    let reply = &mut Reply::new(connection.replies.begin().0, connection.protocol);
    match (name, args.len()) {
        ("sentinel", 2..) => return sentinel_command(context, replication, &topology, reply, args),
        ("info", _) => reply.verbatim(&info(context, &topology, args)),
        ("role", 1) => {
            reply.array(2);
            reply.bulk(b"sentinel");
            reply.array(1);
            reply.bulk(context.config.discovery.master_name.as_bytes());
        }
        _ => return Err(wrong_arity(name)),
    }
    Ok(())
}

/// Publishes `+switch-master` to this core's subscribers on the Sentinel port.
pub(crate) fn publish_switch_master(
    context: &Context,
    replication: &Replication,
    clients: &mut Clients,
    (former, new): (NodeId, NodeId),
) {
    let Some(new) = replication.membership.endpoint(context, new) else { return };
    // The former leader may be removed by now.
    let former = replication.membership.endpoint(context, former).unwrap_or_else(|| new.clone());
    let name = &context.config.discovery.master_name;
    let mut notified = Vec::new();
    for connection in clients.connections.iter_mut().filter(|c| c.is_sentinel && !c.closing) {
        let Some(subscriptions) = &connection.subscriptions else { continue };
        let [former, new] =
            [&former, &new].map(|endpoint| endpoint.clone().for_client(context, connection.local));
        let message = format!("{name} {} {} {} {}", former.host, former.port, new.host, new.port);
        let mut reply = Reply::new(connection.replies.begin().0, connection.protocol);
        let mut push = |fields: &[&[u8]]| {
            reply.push(fields.len());
            fields.iter().for_each(|field| reply.bulk(field));
        };
        if subscriptions.since(Kind::Channel, SWITCH_CHANNEL).is_some() {
            push(&[b"message", SWITCH_CHANNEL, message.as_bytes()]);
        }
        for pattern in subscriptions.names(Kind::Pattern) {
            if glob::matches(pattern, SWITCH_CHANNEL) {
                push(&[b"pmessage", pattern, SWITCH_CHANNEL, message.as_bytes()]);
            }
        }
        notified.push(connection.id);
    }
    for conn in notified {
        clients.mark_dirty(conn);
    }
}

fn sentinel_command(
    context: &mut Context,
    replication: &mut Replication,
    topology: &Topology,
    reply: &mut Reply<'_>,
    args: Args<'_>,
) -> CommandResult {
    let master_name = context.config.discovery.master_name.as_bytes();
    let name_matches = args.get(2).is_none_or(|name| name == master_name);
    match (
        find_subcommand(args)?,
        MonitoredMaster::of(&context.config, topology).filter(|_| name_matches),
    ) {
        ("help", _) => write_help(reply),
        ("myid", _) => reply.bulk(topology.id_of(&topology.own).as_bytes()),
        ("masters", monitored) => {
            reply.array(monitored.iter().len());
            monitored.iter().for_each(|monitored| monitored.write_master(reply));
        }
        ("get-master-addr-by-name", None) => reply.null_array(),
        ("get-master-addr-by-name", Some(monitored)) => {
            reply.array(2);
            reply.bulk(monitored.master.host.as_bytes());
            reply.bulk_integer(monitored.master.port.into());
        }
        (_, None) => return Err(CommandError::new("ERR No such master with that name")),
        ("master", Some(monitored)) => monitored.write_master(reply),
        ("replicas", Some(monitored)) => {
            monitored.write_replicas(reply, |node| replica_priority(context, replication, node))
        }
        ("sentinels", Some(monitored)) => monitored.write_sentinels(reply),
        ("ckquorum", Some(monitored)) => reply.simple(&monitored.check_quorum()?),
        (_, Some(monitored)) => {
            let leader = monitored.master.node;
            check_failover(context, replication, &monitored)?;
            replication.request_handover(context, leader, false);
            reply.ok();
        }
    }
    Ok(())
}

fn find_subcommand(args: Args<'_>) -> Result<&'static str, CommandError> {
    let word = String::from_utf8_lossy(args.at(1));
    let lower = word.to_ascii_lowercase();
    let wanted = match lower.as_str() {
        "slaves" => "replicas",
        // Valkey's names.
        "get-primary-addr-by-name" => "get-master-addr-by-name",
        "primary" => "master",
        "primaries" => "masters",
        name => name,
    };
    match SUBCOMMANDS.iter().find(|(name, ..)| *name == wanted) {
        Some((name, takes_name, _)) if args.len() == 2 + usize::from(*takes_name) => Ok(name),
        Some(_) => Err(wrong_arity(&format!("sentinel|{lower}"))),
        None if UNSUPPORTED.contains(&wanted) => Err(CommandError::new(
            "ERR This Sentinel watches its own cluster. --join and quoring-ctl change that",
        )),
        None => Err(CommandError::from_text(format!(
            "ERR unknown subcommand '{word:.128}'. Try SENTINEL HELP."
        ))),
    }
}

fn write_help(reply: &mut Reply<'_>) {
    reply.array(1 + 2 * SUBCOMMANDS.len());
    reply.simple("SENTINEL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    for (name, takes_name, help) in SUBCOMMANDS {
        reply.simple(&(name.to_uppercase() + if *takes_name { " <name>" } else { "" }));
        reply.simple(&format!("    {help}"));
    }
}

fn check_failover(
    context: &Context,
    replication: &Replication,
    monitored: &MonitoredMaster<'_>,
) -> CommandResult {
    if !context.auth.users.is_open() && !context.config.discovery.sentinel_auth {
        return Err(CommandError::new(
            "NOPERM This port has no password. Send FAILOVER to the leader",
        ));
    }
    if !monitored.is_master_up() || replication.leadership.is_handing_over() {
        return Err(CommandError::new("INPROG Failover already in progress"));
    }
    if !monitored
        .replicas()
        .any(|replica| replica.is_up && replication.may_lead(context, replica.node))
    {
        return Err(CommandError::new("NOGOODSLAVE No suitable replica to promote"));
    }
    Ok(())
}

fn info(context: &Context, topology: &Topology, args: Args<'_>) -> String {
    let version = context.config.discovery.version_text();
    let server = format!(
        "# Server\r\nredis_version:{version}\r\nquoring_version:{}\r\nredis_mode:sentinel\r\n\
         run_id:{}\r\ntcp_port:{}\r\n",
        env!("CARGO_PKG_VERSION"),
        context.shared.run_id,
        context.config.discovery.sentinel_port,
    );
    let master = MonitoredMaster::of(&context.config, topology).map(|monitored| monitored.info());
    let sentinel = format!(
        "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\n\
         sentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0\r\n\
         sentinel_simulate_failure_flags:0\r\n{}",
        master.iter().len(),
        master.as_deref().unwrap_or_default(),
    );
    let is_requested = |name| (1..args.len()).any(|at| args.is(at, name));
    let wants_all =
        args.len() == 1 || ["all", "default", "everything"].into_iter().any(is_requested);
    let sections = [("server", server), ("sentinel", sentinel)].into_iter();
    let requested = sections.filter(|(name, _)| wants_all || is_requested(name));
    requested.map(|(_, text)| text).collect::<Vec<_>>().join("\r\n")
}
