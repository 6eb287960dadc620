//! NODES SHARDS and NODES BALANCE PLAN: current and planned shard placement, answered by core 0.
//!
//! Leaders are either together (one node leads all shards) or spread (a leader per shard). A goal
//! is the placement to which the balancer moves a shard.

use base::refusal::RefusalKind;
use engine::reply::Reply;
use engine::slot::first_slot_of;
use replication::group::NodeId;
use replication::group::roster::Leaders;

use super::answers::first_error;
use crate::context::Context;
use crate::mesh::routing::fan_out::CoreResponse;
use crate::mesh::spread::{Goal, ShardReport};
use crate::replica::Replication;
use crate::replica::spread::balancing::list;

pub(crate) fn handle_shards_request(
    context: &Context,
    replication: &Replication,
    is_plan: bool,
) -> CoreResponse {
    match () {
        () if !context.is_coordinator() => CoreResponse::Done,
        () if !replication.replicas.is_grouped() => {
            error_response("this node is not part of a cluster")
        }
        () if !is_plan => CoreResponse::Text(describe_shards(context, replication)),
        () if !replication.leadership.routes_by_slot() => {
            error_response("leaders are together: there is nothing to balance")
        }
        () => match replication.plan_moves(context) {
            Some(goals) => {
                CoreResponse::Text(goals.iter().map(|it| describe_move(replication, it)).collect())
            }
            None => error_response(&RefusalKind::Busy.because("not all shards have reported yet")),
        },
    }
}

pub(crate) fn write_text_response(reply: &mut Reply<'_>, responses: &[CoreResponse]) {
    let text = responses
        .iter()
        .find_map(|it| if let CoreResponse::Text(text) = it { Some(text) } else { None });
    match first_error(responses) {
        Some(why) => reply.error(format!("ERR {why}")),
        None => reply.bulk(text.map_or("", String::as_str).as_bytes()),
    }
}

fn error_response(why: &str) -> CoreResponse {
    CoreResponse::Outcome(Err(why.into()))
}

/// One line for the cluster, one per node, and one per shard.
fn describe_shards(context: &Context, replication: &Replication) -> String {
    let (roster, shard_count) = (replication.roster(), context.shard_count());
    let nodes: Vec<NodeId> = roster.nodes.iter().map(|member| member.node).collect();
    let (read_replicas, voters): (Vec<NodeId>, Vec<NodeId>) =
        nodes.iter().partition(|node| roster.is_read_replica(**node));
    let (leaders, replicas) = match roster.layout.leaders {
        Leaders::Together => ("together", voters.len()),
        Leaders::Spreading => ("spreading", voters.len()),
        Leaders::Spread => ("spread", roster.layout.replicas.into()),
    };
    let balance = if roster.layout.is_spread() && roster.layout.is_balanced { "on" } else { "off" };
    let mut text = format!("leaders={leaders} replicas={replicas} balance={balance}\r\n");
    for node in &nodes {
        text += &format!(
            "node={} zone={}\r\n",
            node.0,
            replication.zone_of(context, *node).unwrap_or("")
        );
    }
    for shard in 0..shard_count {
        let first = first_slot_of(shard, shard_count);
        let last = first_slot_of(shard + 1, shard_count) - 1;
        text += &format!("shard={shard} slots={first}-{last} ");
        text += &match replication.spread.report_of(shard as u16) {
            _ if !roster.layout.is_spread() => {
                let leader = replication.leadership.leader(context).map_or(0, |node| node.0);
                format!(
                    "leader={leader} voters={} learners={}",
                    list(&voters),
                    list(&read_replicas)
                )
            }
            Some(report) => describe_report(context, replication, report),
            None => "leader=0 voters= learners=".into(),
        };
        if let Some(goal) = replication.spread.goal_of(shard as u16) {
            text += &describe_goal(goal);
        }
        text += "\r\n";
    }
    text
}

fn describe_report(context: &Context, replication: &Replication, report: &ShardReport) -> String {
    let ShardReport { claim, keys, bytes, load, .. } = report;
    let is_reachable = claim.node.0 == context.node.node || replication.links.is_heard(claim.node);
    let leader = if is_reachable && !claim.is_over { claim.node.0 } else { 0 };
    let (voters, learners) = (list(&report.voters), list(&report.learners));
    format!(
        "leader={leader} voters={voters} learners={learners} keys={keys} bytes={bytes} load={load}"
    )
}

fn describe_move(replication: &Replication, goal: &Goal) -> String {
    let Some(report) = replication.spread.report_of(goal.shard) else { return String::new() };
    let shard = goal.shard;
    let leader = report.claim.node.0;
    let bytes = report.bytes;
    let (voters, goal) = (list(&report.voters), describe_goal(goal));
    format!("shard={shard} leader={leader} voters={voters} bytes={bytes}{goal}\r\n")
}

fn describe_goal(goal: &Goal) -> String {
    format!(" to_voters={} to_leader={}", list(&goal.voters), goal.leader.map_or(0, |node| node.0))
}
