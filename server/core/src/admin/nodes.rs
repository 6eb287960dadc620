//! NODES: lists the members, starts membership changes, and shows their progress.

use std::net::SocketAddr;

use base::config::cluster::id_of_token;
use base::machine::founding::GrowthOrder;
use base::refusal::RefusalKind;
use engine::args::Args;
use engine::number::parse_i64;
use replication::group::NodeId;
use replication::group::roster::{Duty, Split};
use replication::link::channel::Credential;
use replication::version::Version;

use super::audit::audit_admin_command;
use super::drift;
use super::replication::format_versions;
use crate::checkpoint::archiving::Archiving;
use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::members::MembershipChange;
use crate::mesh::routing::fan_out::{CheckpointUpload, CoreRequest, CoreResponse};
use crate::metrics::groups::RaftGroupStats;
use crate::replica::Replication;
use crate::replica::events::history;
use crate::store::Store;

/// NODES [REMOVE node | DRAIN node | UNDRAIN node | RAISE-VERSION [version] | GROW token …
/// | SPREAD [replicas] | TOGETHER | BALANCE ON|OFF|PLAN | SHARDS | MOVE shard from to
/// | LEAD shard node | PROMOTE node | SPLIT [shards] | LIST | SETTINGS | EVENTS]
pub(crate) fn nodes_command(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
) {
    // With LIST, an ACL rule can allow the listing alone.
    if args.len() == 1 || args.len() == 2 && args.is(1, "list") {
        return fan_outs.ask(CoreRequest::Snapshot, ReplyKind::Nodes);
    }
    let is_plan = args.len() == 3 && args.is(1, "balance") && args.is(2, "plan");
    if is_plan || args.len() == 2 && args.is(1, "shards") {
        return fan_outs.ask(CoreRequest::Shards { is_plan }, ReplyKind::Text);
    }
    if args.len() == 2 && args.is(1, "split") {
        return fan_outs.ask(CoreRequest::Split, ReplyKind::Text);
    }
    if args.len() == 2 && args.is(1, "settings") {
        return connection.reply(|reply| reply.bulk(drift::describe(context).as_bytes()));
    }
    if let Some((shard, upload)) = parse_restore(context, args) {
        if upload.as_ref().is_some_and(|it| it.offset == 0 && !it.bytes.is_empty()) {
            audit_admin_command(context, connection, args.iter_from(0).take(3));
        }
        return fan_outs
            .ask(CoreRequest::RestoreShard(shard, upload.map(Into::into)), ReplyKind::Text);
    }
    if args.len() == 2 && args.is(1, "events") {
        return connection.reply(|reply| match history::is_enabled(context) {
            true => reply.bulk(history::describe(&context.system.released).as_bytes()),
            false => reply.error("ERR Only a cluster of version 8 or later records events"),
        });
    }
    if args.is(1, "grow") {
        audit_admin_command(context, connection, args.iter_from(0).take(2));
        return match parse_grow_request(args) {
            Ok(request) => fan_outs.ask(CoreRequest::Grow(Box::new(request)), ReplyKind::Outcome),
            Err(why) => connection.reply(|reply| reply.error(format!("ERR {why}"))),
        };
    }
    if let Some(request) = parse_membership_request(args).or_else(|| parse_layout_request(args)) {
        audit_admin_command(context, connection, args.iter_from(0));
        return fan_outs.ask(CoreRequest::Members(request), ReplyKind::Outcome);
    }
    let why = match args.is(1, "init") {
        true => "ERR this server is already a cluster member or standalone; see quoring-ctl grow",
        false => RefusalKind::UnknownNodesCommand.text(),
    };
    connection.reply(|reply| reply.error(why));
}

/// The NODES reply: one line per node, and one for the cluster.
pub(crate) fn describe_nodes(
    context: &Context,
    replication: &Replication,
    groups: &RaftGroupStats,
) -> String {
    let (local_node, leader) = (NodeId(context.node.node), replication.leadership.leader(context));
    let mut text = String::new();
    for member in &replication.roster().nodes {
        let node = member.node;
        let role = if groups.votes_in_all(node) { "voter" } else { "learner" };
        let duty = match member.duty {
            Duty::Full => "full",
            Duty::Drained => "drained",
            Duty::Leaving => "leaving",
            Duty::ReadReplica => "read-replica",
        };
        let link = match () {
            () if node == local_node || is_responsive(replication, groups, node) => "up",
            () if replication.links.is_linked(node) => "silent",
            () => "down",
        };
        let leads = if leader == Some(node) { "yes" } else { "no" };
        let lag = groups.lag_of(node).filter(|_| leader == Some(local_node));
        let lag = lag.map_or("unknown".into(), |lag| lag.to_string());
        let applies = format_versions(replication.links.applied_by(node));
        let (number, address) = (node.0, member.address);
        let clients = match node == local_node {
            true => Some((local_host(context, address), context.config.client_port())),
            false => replication
                .membership
                .endpoint_of(node)
                .filter(|_| replication.membership.knows_endpoint(node)),
        };
        let clients = clients.map_or("unknown".into(), |(host, port)| format!("{host}:{port}"));
        let pinned = if member.key.is_some() { "yes" } else { "no" };
        let protection = match node == local_node {
            true => local_link_protection(context),
            false => replication.links.protection_of(node),
        };
        let synced = if groups.synced.contains(&node) { "yes" } else { "no" };
        text += &format!(
            "node={number} address={address} role={role} duty={duty} leads={leads} \
             link={link} lag={lag} applies={applies} protection={protection} \
             pinned={pinned} clients={clients} synced={synced}{}\r\n",
            drift::node_fields(context, number)
        );
    }
    if text.is_empty() {
        return "no cluster: this server stands alone\r\n".into();
    }
    text += &format!("cluster version={}\r\n", groups.version());
    text.extend(replication.settings.describe_refusal(context));
    if leader.is_none() {
        text += &describe_missing_leader(context, replication, groups);
    }
    text
}

/// Reports the state of a shard split for NODES SPLIT, on core 0 only.
pub(crate) fn handle_split_status(context: &Context, replication: &Replication) -> CoreResponse {
    if !context.is_coordinator() {
        return CoreResponse::Done;
    }
    let online = replication.online_layout(context).split;
    let split = if online == Split::None { replication.roster().layout.split } else { online };
    let state = match (split, replication.membership.split_failure()) {
        (Split::Asked(count), _) if split == online => {
            format!("asked into={count} prepared={}%", replication.split.percent())
        }
        (Split::None, None) if context.splits.needs_parents => "none checkpoints=pending".into(),
        (Split::None, None) => "none".into(),
        (Split::None, Some(why)) => format!("given-up why={why}"),
        (Split::Asked(count), _) => format!("asked into={count}"),
        (Split::Decided(count), _) => format!("decided into={count}"),
    };
    CoreResponse::Text(format!("shards={} split={state}\r\n", context.shard_count()))
}

/// Whether a node is connected and responsive. Only core 0 detects the latter.
fn is_responsive(replication: &Replication, groups: &RaftGroupStats, node: NodeId) -> bool {
    replication.links.is_linked(node) && !groups.unresponsive.contains(&node.0)
}

/// How this node secures its links to peers that support encryption.
pub(crate) fn local_link_protection(context: &Context) -> &'static str {
    match context.config.has_port_for_nodes() {
        true => Credential::name(context.host.link_credential().ok().flatten()),
        false => "none",
    }
}

fn local_host(context: &Context, address: SocketAddr) -> String {
    let name = context.config.advertised_name();
    name.map_or_else(|| address.ip().to_string(), str::to_owned)
}

/// Explains a missing leader: how many voters are reachable, and how many are needed.
fn describe_missing_leader(
    context: &Context,
    replication: &Replication,
    groups: &RaftGroupStats,
) -> String {
    let voters = replication.roster().nodes.iter().map(|member| member.node);
    let voters: Vec<_> = voters.filter(|node| groups.votes_in_all(*node)).collect();
    let is_reachable =
        |node: &&NodeId| node.0 == context.node.node || is_responsive(replication, groups, **node);
    let reached = voters.iter().filter(is_reachable).count();
    let needed = voters.len() / 2 + 1;
    let refusal = RefusalKind::NoLeader.text();
    format!("{refusal} {reached} of {} voters reached, {needed} needed\r\n", voters.len())
}

/// Executes a membership change, on core 0 only.
pub(crate) fn handle_membership_request(
    context: &Context,
    store: &mut Store,
    replication: &mut Replication,
    archiving: &Archiving,
    request: MembershipChange,
) -> CoreResponse {
    if let (MembershipChange::Spread(_), Err(reason)) =
        (request, archiving.check_split_is_archived())
    {
        return CoreResponse::Outcome(Err(RefusalKind::Busy.because(reason)));
    }
    match context.is_coordinator() {
        true => CoreResponse::Outcome(replication.obey_members(context, store, request).map(drop)),
        false => CoreResponse::Done,
    }
}

/// NODES RESTORE shard [term index size offset bytes], for `quoring-ctl restore-shard`.
fn parse_restore(context: &Context, args: Args<'_>) -> Option<(u16, Option<CheckpointUpload>)> {
    let number = |index| u64::try_from(parse_i64(args.get(index)?)?).ok();
    let shard =
        number(2).filter(|it| args.is(1, "restore") && *it < context.shard_count() as u64)?;
    let upload = match args.len() {
        3 => None,
        8 => Some(CheckpointUpload {
            term: number(3)?,
            index: number(4)?,
            file_bytes: number(5)?,
            offset: number(6)?,
            bytes: args.at(7).to_vec(),
        }),
        _ => return None,
    };
    Some((shard as u16, upload))
}

fn parse_membership_request(args: Args<'_>) -> Option<MembershipChange> {
    if args.len() == 2 && args.is(1, "raise-version") {
        return Some(MembershipChange::Raise(None));
    }
    if args.len() != 3 {
        return None;
    }
    let number = parse_i64(args.at(2));
    if args.is(1, "raise-version") {
        let version = number.and_then(|number| u16::try_from(number).ok())?;
        return Some(MembershipChange::Raise(Some(Version(version))));
    }
    let node = number.and_then(|number| u64::try_from(number).ok())?;
    let constructors = [
        ("remove", MembershipChange::Remove as fn(NodeId) -> MembershipChange),
        ("forget", MembershipChange::Forget),
        ("promote", MembershipChange::Promote),
        ("drain", MembershipChange::Drain),
        ("undrain", MembershipChange::Undrain),
    ];
    constructors.iter().find(|(name, _)| args.is(1, name)).map(|(_, make)| make(NodeId(node)))
}

fn parse_layout_request(args: Args<'_>) -> Option<MembershipChange> {
    let number = |index| parse_i64(args.at(index));
    let node = |index| number(index).and_then(|number| u64::try_from(number).ok()).map(NodeId);
    let shard = || u16::try_from(number(2)?).ok();
    Some(match (&args.at(1).to_ascii_lowercase()[..], args.len()) {
        (b"spread", 2) => MembershipChange::Spread(0),
        (b"spread", 3) => {
            // The leader rejects an out-of-range value, and names the valid range.
            MembershipChange::Spread(
                u8::try_from(number(2)?).ok().filter(|it| *it > 0).unwrap_or(u8::MAX),
            )
        }
        (b"split", 3) => MembershipChange::Split(u16::try_from(number(2)?).unwrap_or(u16::MAX)),
        (b"together", 2) => MembershipChange::Together,
        (b"balance", 3) if args.is(2, "on") || args.is(2, "off") => {
            MembershipChange::Balance(args.is(2, "on"))
        }
        (b"move", 5) => {
            MembershipChange::MoveShard { shard: shard()?, from: Some(node(3)?), to: node(4)? }
        }
        (b"lead", 4) => MembershipChange::MoveShard { shard: shard()?, from: None, to: node(3)? },
        _ => return None,
    })
}

/// Errors never quote an argument, since any of them may be the token.
fn parse_grow_request(args: Args<'_>) -> Result<GrowthOrder, String> {
    const SYNTAX: &str = "NODES GROW takes the token, then ADVERTISE host and PEER-PORT port";
    if args.len().is_multiple_of(2) {
        return Err(SYNTAX.into());
    }
    let text = |index| std::str::from_utf8(args.at(index)).map_err(|_| SYNTAX);
    let mut request = GrowthOrder { token: text(2)?.into(), advertise: None, peer_port: None };
    id_of_token(&request.token)?;
    for index in (3..args.len()).step_by(2) {
        let value = text(index + 1)?;
        if args.is(index, "advertise") {
            request.advertise = Some(value.into());
        } else if args.is(index, "peer-port") {
            request.peer_port = Some(value.parse().map_err(|_| SYNTAX)?);
        } else {
            return Err(SYNTAX.into());
        }
    }
    Ok(request)
}
