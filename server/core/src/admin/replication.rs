//! Replication status in INFO and ROLE: the leader, and the followers' progress.

use engine::args::Args;
use engine::reply::Reply;
use replication::group::NodeId;
use replication::group::fetch::CatchUpSource;
use replication::version::Versions;

use crate::connection::Connection;
use crate::context::Context;
use crate::metrics::groups::{CatchUpStats, IncomingStats, RaftGroupStats};
use crate::metrics::memory_stats::ratio;
use crate::metrics::snapshot::Snapshot;
use crate::replica::Replication;
use crate::replica::shard::{Replica, ReplicaState};

/// Another node, as this one sees it.
struct PeerStatus {
    node: NodeId,
    /// The node's address for clients.
    host: String,
    port: u16,
    is_connected: bool,
    /// Seconds since the last message from the node, if connected.
    idle_s: Option<u64>,
    /// A checkpoint is being sent to the node.
    gets_checkpoint: bool,
    /// The node's Raft match indexes, summed over all shards. Only a leader knows them.
    matched: u64,
}

/// Sums the status of this core's Raft groups, for INFO, ROLE and NODES.
pub(crate) fn collect_raft_status(context: &Context, replication: &Replication) -> RaftGroupStats {
    let mut status = RaftGroupStats::default();
    if !replication.replicas.is_grouped() {
        return status;
    }
    let is_spread = replication.leadership.routes_by_slot();
    let is_replicated_here = |(shard, replica): &(u16, &Replica)| {
        !is_spread || *shard == 0 || replica.group.members().contains(NodeId(context.node.node))
    };
    for (shard, replica) in replication.replicas.iter().filter(is_replicated_here) {
        status.last += replica.group.last().0;
        status.committed += replica.group.committed().0;
        status.applied += replica.applied.0;
        status.evicted += replica.group.memory_behind().0;
        status.kept_bytes += replica.group.kept_bytes() as u64;
        let members = replica.group.members();
        for (node, matched) in
            replica.group.progress().filter(|_| !is_spread || replica.is_executing())
        {
            *status.matched.entry(node.0).or_default() += matched.0;
            let method = status.catch_up_methods.entry(node.0).or_default();
            *method = replica.group.catch_up_way(node).max(*method);
        }
        // With per-shard leaders, lag counts only the shards led here that the node replicates, and
        // a node is a voter if it votes in shard 0.
        let roster_nodes =
            replication.roster().nodes.iter().map(|member| member.node).filter(|_| is_spread);
        for node in
            roster_nodes.clone().filter(|node| !replica.is_executing() || !members.contains(*node))
        {
            *status.matched.entry(node.0).or_default() += replica.group.last().0;
        }
        let implied_voters =
            roster_nodes.filter(|node| shard != 0 && !members.voters.contains(node));
        for node in members.voters.iter().copied().chain(implied_voters) {
            *status.voter_counts.entry(node.0).or_default() += 1;
        }
        status.shard_lines.insert(shard, info_shard(shard, replica));
    }
    status.link_bytes = replication.links.unsent_bytes() as u64;
    status.incoming = replication.catch_up.incoming_stats();
    status.catch_up_stats =
        replication.catch_up.caught().map(|(node, caught)| (node.0, caught)).collect();
    status.version = replication
        .replicas
        .iter()
        .filter(is_replicated_here)
        .map(|(_, replica)| replica.group.version())
        .min();
    if context.is_coordinator() {
        status.failover = Some((replication.handover.state(), replication.handover.last()));
        let silent = replication
            .membership
            .other_nodes()
            .filter(|(node, _)| !replication.links.is_heard(*node));
        status.version_raise = Some(replication.version_raise(context));
        status.synced = replication.synced_nodes(context);
        status.unresponsive = silent.map(|(node, _)| node.0).collect();
    }
    status
}

fn peer_statuses(
    context: &Context,
    replication: &Replication,
    groups: &RaftGroupStats,
) -> Vec<PeerStatus> {
    let matched = |node: NodeId| groups.matched.get(&node.0).copied().unwrap_or_default();
    let peer = |(node, _)| {
        let (host, port) = replication.membership.endpoint_of(node).unwrap_or_default();
        let connected = replication.links.is_linked(node) && !groups.unresponsive.contains(&node.0);
        let idle_ns =
            replication.links.heard_ns(node).map(|at| context.now.mono_ns.saturating_sub(at));
        let method = groups.catch_up_methods.get(&node.0).copied().unwrap_or_default();
        PeerStatus {
            node,
            host,
            port,
            is_connected: connected,
            idle_s: idle_ns.map(|ns| ns / 1_000_000_000),
            gets_checkpoint: method == CatchUpSource::Checkpoint,
            matched: matched(node),
        }
    };
    replication.membership.other_nodes().map(peer).collect()
}

pub(super) fn info_replication(
    context: &Context,
    replication: &Replication,
    groups: &RaftGroupStats,
) -> String {
    if !replication.replicas.is_grouped() {
        // A standalone server has no replication stream, so its offset is 0.
        return "# Replication\r\nrole:master\r\nconnected_slaves:0\r\n\
                master_failover_state:no-failover\r\nmaster_repl_offset:0\r\n"
            .to_owned()
            + &info_replid(context, None);
    }
    let peers = peer_statuses(context, replication, groups);
    let leader = replication.leadership.leader(context);
    let mut text = match replication.leadership.leads() {
        true if replication.leadership.routes_by_slot() => info_leader(&[]),
        true => info_leader(&peers),
        false => {
            let since_ns = replication.leadership.serving_since_ns.max(context.started.mono_ns);
            let unchanged_s = context.now.mono_ns.saturating_sub(since_ns) / 1_000_000_000;
            let priority = replica_priority(context, replication, NodeId(context.node.node));
            info_follower(&peers, leader, groups.applied, unchanged_s, priority)
                + &info_sync(context, groups.incoming)
        }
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
        format_versions(Some(context.config.applied)),
    );
    text += &format!("quoring_version_raise:{}\r\n", groups.version_raise.unwrap_or_default());
    text +=
        &format!("quoring_link_protection:{}\r\n", super::nodes::local_link_protection(context));
    let unfit = replication
        .membership
        .unfit_reason(NodeId(context.node.node))
        .map_or("no", |why| why.name());
    text += &format!("quoring_unfit_to_lead:{unfit}\r\n");
    text += &format!("quoring_cluster_tokens:{}\r\n", replication.links.token_count());
    let is_outdated =
        context.config.given_token.is_some_and(|token| !replication.links.is_current_token(token));
    text += &format!("quoring_started_with_old_token:{}\r\n", u8::from(is_outdated));
    let is_synced = groups.synced.contains(&NodeId(context.node.node));
    text += &format!("quoring_synced:{}\r\n", u8::from(is_synced));
    text += &super::drift::info(context);
    let served =
        groups.shard_lines.values().filter(|line| line.contains("standing=serving")).count();
    text += &format!(
        "quoring_leaders:{}\r\nquoring_shards_led:{served}\r\nquoring_shards_held:{}\r\n\
         quoring_shards_down:{}\r\n",
        if replication.leadership.routes_by_slot() { "spread" } else { "together" },
        groups.shard_lines.len(),
        replication.shards_down().count(),
    );
    text += &info_replid(context, Some(groups));
    text.extend(groups.shard_lines.values().map(String::as_str));
    for (index, peer) in peers.iter().enumerate() {
        text += &format!("quoring_peer{index}:{}\r\n", info_peer(replication, groups, peer));
    }
    text
}

fn info_peer(replication: &Replication, groups: &RaftGroupStats, peer: &PeerStatus) -> String {
    let link = if peer.is_connected { "up" } else { "down" };
    let applies = format_versions(replication.links.applied_by(peer.node));
    let mut text = format!("node={},link={link},applies={applies}", peer.node.0);
    if replication.leadership.leads() {
        let behind = groups.last.saturating_sub(peer.matched);
        text += &format!(",matched={},behind={behind}", peer.matched);
        text += &info_catch_up(groups, peer.node);
    }
    if !groups.votes_in_all(peer.node) {
        text += ",role=learner";
    }
    text + &format!(",protection={}", replication.links.protection_of(peer.node))
}

/// The replication id, from the id of the data directory or cluster, and the backlog: the entries
/// in memory. A standalone server has no `groups`.
fn info_replid(context: &Context, groups: Option<&RaftGroupStats>) -> String {
    format!(
        "master_replid:{:032x}00000000\r\nmaster_replid2:{:040}\r\nsecond_repl_offset:-1\r\n\
         repl_backlog_active:{}\r\nrepl_backlog_size:{}\r\nrepl_backlog_first_byte_offset:{}\r\n\
         repl_backlog_histlen:{}\r\n",
        context.public_id(),
        0,
        u8::from(groups.is_some()),
        context.config.catch_up_memory_bytes,
        groups.map_or(0, |groups| groups.evicted + 1),
        groups.map_or(0, |groups| groups.kept_bytes),
    )
}

/// As in Redis, 0 marks a follower that is never promoted.
pub(super) fn replica_priority(context: &Context, replication: &Replication, node: NodeId) -> u8 {
    if replication.may_lead(context, node) { 100 } else { 0 }
}

/// Monitors expect the further fields during a transfer. An unknown size shows as 0.
fn info_sync(context: &Context, incoming: Option<IncomingStats>) -> String {
    let Some(IncomingStats { read_bytes, total_bytes, last_received_ns }) = incoming else {
        return "master_sync_in_progress:0\r\n".into();
    };
    format!(
        "master_sync_in_progress:1\r\nmaster_sync_total_bytes:{}\r\n\
         master_sync_read_bytes:{read_bytes}\r\nmaster_sync_left_bytes:{}\r\n\
         master_sync_perc:{:.2}\r\nmaster_sync_last_io_seconds_ago:{}\r\n",
        total_bytes.unwrap_or(0),
        total_bytes.map_or(0, |total| total.saturating_sub(read_bytes)),
        total_bytes.map_or(0.0, |total| ratio(read_bytes, total) * 100.0),
        context.now.mono_ns.saturating_sub(last_received_ns) / 1_000_000_000,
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

pub(crate) fn role(
    context: &Context,
    replication: &Replication,
    reply: &mut Reply<'_>,
    totals: &Snapshot,
) {
    if !replication.replicas.is_grouped() {
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(totals.log_records as i64);
        return reply.array(0);
    }
    let peers = peer_statuses(context, replication, &totals.groups);
    if replication.leadership.leads() {
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(totals.groups.committed as i64);
        let connected: Vec<&PeerStatus> = peers
            .iter()
            .filter(|peer| peer.is_connected && !replication.leadership.routes_by_slot())
            .collect();
        reply.array(connected.len());
        for peer in connected {
            reply.array(3);
            reply.bulk(peer.host.as_bytes());
            reply.bulk(peer.port.to_string().as_bytes());
            reply.bulk(peer.matched.to_string().as_bytes());
        }
        return;
    }
    let leader =
        peers.iter().find(|peer| Some(peer.node) == replication.leadership.leader(context));
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(leader.map_or("", |peer| &peer.host).as_bytes());
    reply.integer(leader.map_or(0, |peer| i64::from(peer.port)));
    let state = if leader.is_some() { "connected" } else { "connect" };
    reply.bulk(state.as_bytes());
    reply.integer(totals.groups.applied as i64);
}

/// Formats the cluster versions that a binary supports, for INFO and NODES.
pub(super) fn format_versions(range: Option<Versions>) -> String {
    range.map_or("unknown".into(), |Versions { least: min, most: max }| format!("{min}-{max}"))
}

fn info_shard(shard: u16, replica: &Replica) -> String {
    let group = &replica.group;
    let state = match replica.state {
        ReplicaState::Following => "following",
        ReplicaState::Elected { .. } => "elected",
        ReplicaState::Serving { .. } => "serving",
        ReplicaState::Away => "away",
        ReplicaState::Aside => "aside",
        ReplicaState::Rebuilding { .. } => "rebuilding",
    };
    format!(
        "quoring_shard{shard}:leader={},term={},standing={state},last={},committed={},applied={}\
         \r\n",
        group.leader().map_or(0, |node| node.0),
        group.term().0,
        group.last().0,
        group.committed().0,
        replica.applied.0,
    )
}

/// A follower's catch-up method, and its totals since this node started.
fn info_catch_up(groups: &RaftGroupStats, node: NodeId) -> String {
    let method = match groups.catch_up_methods.get(&node.0).copied().unwrap_or_default() {
        CatchUpSource::None => "none",
        CatchUpSource::Memory => "memory",
        CatchUpSource::Log => "log",
        CatchUpSource::Checkpoint => "checkpoint",
    };
    let CatchUpStats { log_bytes, checkpoint_bytes, checkpoints } =
        groups.catch_up_stats.get(&node.0).copied().unwrap_or_default();
    format!(
        ",catch_up={method},log_bytes={log_bytes},checkpoints={checkpoints},\
         checkpoint_bytes={checkpoint_bytes}"
    )
}

fn info_leader(peers: &[PeerStatus]) -> String {
    let connected: Vec<&PeerStatus> = peers.iter().filter(|peer| peer.is_connected).collect();
    let mut text =
        format!("# Replication\r\nrole:master\r\nconnected_slaves:{}\r\n", connected.len());
    for (index, peer) in connected.iter().enumerate() {
        let PeerStatus { host: ip, port, matched, .. } = peer;
        let state = if peer.gets_checkpoint { "send_bulk" } else { "online" };
        let lag = peer.idle_s.unwrap_or_default();
        text += &format!(
            "slave{index}:ip={ip},port={port},state={state},offset={matched},lag={lag}\r\n"
        );
    }
    text
}

/// `unchanged_s`: how long this node has had its present leader, or none.
fn info_follower(
    peers: &[PeerStatus],
    leader: Option<NodeId>,
    applied: u64,
    unchanged_s: u64,
    priority: u8,
) -> String {
    let leader = peers.iter().find(|peer| Some(peer.node) == leader);
    let host = leader.map_or("", |peer| &peer.host);
    let port = leader.map_or(0, |peer| peer.port);
    let down_s = leader.and_then(|peer| peer.idle_s).unwrap_or(unchanged_s);
    // Monitors expect the second field whenever the link is down.
    let status = match leader.is_some_and(|peer| peer.is_connected) {
        true => "up".into(),
        false => format!("down\r\nmaster_link_down_since_seconds:{down_s}"),
    };
    let silent = leader.and_then(|peer| peer.idle_s).map_or(-1, |seconds| seconds as i64);
    format!(
        "# Replication\r\nrole:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\n\
         master_link_status:{status}\r\nmaster_last_io_seconds_ago:{silent}\r\n\
         slave_read_repl_offset:{applied}\r\n\
         slave_priority:{priority}\r\nreplica_announced:1\r\n\
         slave_repl_offset:{applied}\r\nslave_read_only:1\r\n\
         connected_slaves:0\r\n"
    )
}
