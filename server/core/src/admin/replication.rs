//! Replication status in INFO and ROLE: the leader, and the followers' progress.

use engine::args::Args;
use engine::reply::Reply;
use replication::group::NodeId;
use replication::group::fetch::CatchUpWay;
use replication::version::Versions;

use crate::connection::Connection;
use crate::context::Context;
use crate::metrics::groups::{Caught, GroupsSeen};
use crate::metrics::snapshot::Snapshot;
use crate::replica::Replication;
use crate::replica::shard::{Replica, Standing};

/// Another node, as this one sees it.
struct Other {
    node: NodeId,
    /// The node's address for clients.
    host: String,
    port: u16,
    linked: bool,
    /// Seconds since the last message from the node, if connected.
    silent_s: Option<u64>,
    /// A checkpoint is being sent to the node.
    gets_checkpoint: bool,
    /// The node's Raft match indexes, summed over all shards. Only a leader knows them.
    matched: u64,
}

pub(crate) fn see_groups(context: &Context, replication: &Replication) -> GroupsSeen {
    let mut seen = GroupsSeen::default();
    if !replication.replicas.is_grouped() {
        return seen;
    }
    let is_spread = replication.leadership.routes_by_slot();
    let is_held = |(shard, replica): &(u16, &Replica)| {
        !is_spread || *shard == 0 || replica.group.members().contains(NodeId(context.node.node))
    };
    for (shard, replica) in replication.replicas.iter().filter(is_held) {
        seen.last += replica.group.last().0;
        seen.committed += replica.group.committed().0;
        seen.applied += replica.applied.0;
        let members = replica.group.members();
        for (node, matched) in replica.group.progress().filter(|_| !is_spread || replica.executes())
        {
            *seen.matched.entry(node.0).or_default() += matched.0;
            let way = seen.ways.entry(node.0).or_default();
            *way = replica.group.catch_up_way(node).max(*way);
        }
        // With per-shard leaders, lag counts only the shards led here that the node replicates, and
        // a node is a voter if it votes in shard 0.
        let all = replication.roster().nodes.iter().map(|known| known.node).filter(|_| is_spread);
        for node in all.clone().filter(|node| !replica.executes() || !members.contains(*node)) {
            *seen.matched.entry(node.0).or_default() += replica.group.last().0;
        }
        let others = all.filter(|node| shard != 0 && !members.voters.contains(node));
        for node in members.voters.iter().copied().chain(others) {
            *seen.votes.entry(node.0).or_default() += 1;
        }
        seen.shards.insert(shard, info_shard(shard, replica));
    }
    seen.caught = replication.catch_up.caught().map(|(node, caught)| (node.0, caught)).collect();
    seen.version = replication
        .replicas
        .iter()
        .filter(is_held)
        .map(|(_, replica)| replica.group.version())
        .min();
    if context.is_coordinator() {
        seen.failover = Some((replication.handover.state(), replication.handover.last()));
        let silent = replication
            .membership
            .other_nodes()
            .filter(|(node, _)| !replication.links.is_heard(*node));
        seen.synced = replication.synced_nodes(context);
        seen.silent = silent.map(|(node, _)| node.0).collect();
    }
    seen
}

fn others(context: &Context, replication: &Replication, groups: &GroupsSeen) -> Vec<Other> {
    let matched = |node: NodeId| groups.matched.get(&node.0).copied().unwrap_or_default();
    let other = |(node, _)| {
        let (host, port) = replication.membership.endpoint_of(node).unwrap_or_default();
        let linked = replication.links.is_linked(node) && !groups.silent.contains(&node.0);
        let silent_ns =
            replication.links.heard_ns(node).map(|at| context.now.mono_ns.saturating_sub(at));
        let way = groups.ways.get(&node.0).copied().unwrap_or_default();
        Other {
            node,
            host,
            port,
            linked,
            silent_s: silent_ns.map(|ns| ns / 1_000_000_000),
            gets_checkpoint: way == CatchUpWay::Checkpoint,
            matched: matched(node),
        }
    };
    replication.membership.other_nodes().map(other).collect()
}

pub(super) fn info_replication(
    context: &Context,
    replication: &Replication,
    groups: &GroupsSeen,
) -> String {
    if !replication.replicas.is_grouped() {
        // A standalone server has no replication stream, so its offset is 0.
        return "# Replication\r\nrole:master\r\nconnected_slaves:0\r\n\
                master_failover_state:no-failover\r\nmaster_repl_offset:0\r\n"
            .to_owned()
            + &info_history(context);
    }
    let (others, leader) =
        (others(context, replication, groups), replication.leadership.leader(context));
    let mut text = match replication.leadership.leads() {
        true if replication.leadership.routes_by_slot() => info_leader(&[]),
        true => info_leader(&others),
        false => info_follower(&others, leader, groups.applied),
    };
    let (state, last) = groups.failover.unwrap_or_default();
    text += &format!(
        "master_failover_state:{state}\r\nquoring_last_failover:{last}\r\n\
         master_repl_offset:{}\r\nquoring_node:{}\r\nquoring_leader:{}\r\n\
         quoring_last_entry:{}\r\nquoring_committed:{}\r\nquoring_applied:{}\r\n\
         quoring_cluster_version:{}\r\nquoring_applied_versions:{}\r\n",
        groups.committed,
        context.node.node,
        leader.map_or(0, |node| node.0),
        groups.last,
        groups.committed,
        groups.applied,
        groups.version(),
        text_of_range(Some(context.config.applied)),
    );
    text += &format!("quoring_link_protection:{}\r\n", super::nodes::own_protection(context));
    let unfit =
        replication.membership.unfitness(NodeId(context.node.node)).map_or("no", |why| why.name());
    text += &format!("quoring_unfit_to_lead:{unfit}\r\n");
    text += &format!("quoring_cluster_tokens:{}\r\n", replication.links.token_count());
    let is_synced = groups.synced.contains(&NodeId(context.node.node));
    text += &format!("quoring_synced:{}\r\n", u8::from(is_synced));
    text += &super::drift::info(context);
    let served = groups.shards.values().filter(|line| line.contains("standing=serving")).count();
    text += &format!(
        "quoring_leaders:{}\r\nquoring_shards_led:{served}\r\nquoring_shards_held:{}\r\n\
         quoring_shards_down:{}\r\n",
        if replication.leadership.routes_by_slot() { "spread" } else { "together" },
        groups.shards.len(),
        replication.shards_down().count(),
    );
    text += &info_history(context);
    text.extend(groups.shards.values().map(String::as_str));
    for (place, other) in others.iter().enumerate() {
        let link = if other.linked { "up" } else { "down" };
        let applies = text_of_range(replication.links.applied_by(other.node));
        text += &format!("quoring_peer{place}:node={},link={link},applies={applies}", other.node.0);
        if replication.leadership.leads() {
            let behind = groups.last.saturating_sub(other.matched);
            text += &format!(",matched={},behind={behind}", other.matched);
            text += &info_catch_up(groups, other.node);
        }
        text += &format!(",protection={}\r\n", replication.links.protection_of(other.node));
    }
    text
}

/// The replication id, from the id of the data directory or cluster, and the backlog fields.
fn info_history(context: &Context) -> String {
    format!(
        "master_replid:{:032x}00000000\r\nmaster_replid2:{:040}\r\nsecond_repl_offset:-1\r\n\
         repl_backlog_active:0\r\nrepl_backlog_size:{}\r\nrepl_backlog_first_byte_offset:0\r\n\
         repl_backlog_histlen:0\r\n",
        context.public_id(),
        0,
        context.config.catch_up_memory_bytes,
    )
}

/// REPLICAOF host port | NO ONE. Only NO ONE on a leader succeeds, as a no-op.
pub(crate) fn replicaof(
    context: &Context,
    replication: &Replication,
    connection: &mut Connection,
    args: Args<'_>,
) {
    if context.pause.is_read_only() {
        let text = "ERR REPLICAOF is not supported: use quoring-ctl promote or follow";
        return connection.reply(|reply| reply.error(text));
    }
    let leads = !replication.replicas.is_grouped() || replication.leadership.leads();
    if leads && args.is(1, "no") && args.is(2, "one") {
        return connection.reply_ok();
    }
    connection.reply(|reply| {
        reply.error(
            "ERR REPLICAOF is not supported: --nodes or --join form a cluster, and FAILOVER \
             changes its leader",
        );
    });
}

/// The reply to a Redis replica.
pub(crate) fn refuse_stream(connection: &mut Connection) {
    let text = "ERR this server sends no replication stream: quoring-ctl export writes an RDB \
                file, and --nodes or --join form a cluster";
    connection.reply(|reply| reply.error(text));
}

pub(crate) fn role(
    context: &Context,
    replication: &Replication,
    reply: &mut Reply<'_>,
    sum: &Snapshot,
) {
    if !replication.replicas.is_grouped() {
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(sum.log_records as i64);
        return reply.array(0);
    }
    let others = others(context, replication, &sum.groups);
    if replication.leadership.leads() {
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(sum.groups.committed as i64);
        let linked: Vec<&Other> = others
            .iter()
            .filter(|other| other.linked && !replication.leadership.routes_by_slot())
            .collect();
        reply.array(linked.len());
        for other in linked {
            reply.array(3);
            reply.bulk(other.host.as_bytes());
            reply.bulk(other.port.to_string().as_bytes());
            reply.bulk(other.matched.to_string().as_bytes());
        }
        return;
    }
    let leader =
        others.iter().find(|other| Some(other.node) == replication.leadership.leader(context));
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(leader.map_or("", |other| &other.host).as_bytes());
    reply.integer(leader.map_or(0, |other| i64::from(other.port)));
    let state = if leader.is_some() { "connected" } else { "connect" };
    reply.bulk(state.as_bytes());
    reply.integer(sum.groups.applied as i64);
}

/// Formats the cluster versions that a binary supports, for INFO and NODES.
pub(super) fn text_of_range(range: Option<Versions>) -> String {
    range.map_or("unknown".into(), |Versions { least, most }| format!("{least}-{most}"))
}

fn info_shard(shard: u16, replica: &Replica) -> String {
    let group = &replica.group;
    let standing = match replica.standing {
        Standing::Following => "following",
        Standing::Elected { .. } => "elected",
        Standing::Serving { .. } => "serving",
        Standing::Away => "away",
        Standing::Aside => "aside",
        Standing::Rebuilding { .. } => "rebuilding",
    };
    format!(
        "quoring_shard{shard}:leader={},term={},standing={standing},last={},committed={},applied={}\
         \r\n",
        group.leader().map_or(0, |node| node.0),
        group.term().0,
        group.last().0,
        group.committed().0,
        replica.applied.0,
    )
}

/// A follower's catch-up method, and its totals since this node started.
fn info_catch_up(groups: &GroupsSeen, node: NodeId) -> String {
    let way = match groups.ways.get(&node.0).copied().unwrap_or_default() {
        CatchUpWay::None => "none",
        CatchUpWay::Memory => "memory",
        CatchUpWay::Log => "log",
        CatchUpWay::Checkpoint => "checkpoint",
    };
    let Caught { log_bytes, checkpoint_bytes, checkpoints } =
        groups.caught.get(&node.0).copied().unwrap_or_default();
    format!(
        ",catch_up={way},log_bytes={log_bytes},checkpoints={checkpoints},\
         checkpoint_bytes={checkpoint_bytes}"
    )
}

fn info_leader(others: &[Other]) -> String {
    let linked: Vec<&Other> = others.iter().filter(|other| other.linked).collect();
    let mut text = format!("# Replication\r\nrole:master\r\nconnected_slaves:{}\r\n", linked.len());
    for (place, other) in linked.iter().enumerate() {
        let Other { host: ip, port, matched, .. } = other;
        let state = if other.gets_checkpoint { "send_bulk" } else { "online" };
        let lag = other.silent_s.unwrap_or_default();
        text += &format!(
            "slave{place}:ip={ip},port={port},state={state},offset={matched},lag={lag}\r\n"
        );
    }
    text
}

fn info_follower(others: &[Other], leader: Option<NodeId>, applied: u64) -> String {
    let leader = others.iter().find(|other| Some(other.node) == leader);
    let host = leader.map_or("", |other| &other.host);
    let port = leader.map_or(0, |other| other.port);
    let status = if leader.is_some_and(|other| other.linked) { "up" } else { "down" };
    let silent = leader.and_then(|other| other.silent_s).map_or(-1, |seconds| seconds as i64);
    format!(
        "# Replication\r\nrole:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\n\
         master_link_status:{status}\r\nmaster_last_io_seconds_ago:{silent}\r\n\
         master_sync_in_progress:0\r\nslave_read_repl_offset:{applied}\r\n\
         slave_priority:100\r\nreplica_announced:1\r\n\
         slave_repl_offset:{applied}\r\nslave_read_only:1\r\n\
         connected_slaves:0\r\n"
    )
}
