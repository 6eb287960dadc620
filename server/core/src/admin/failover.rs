//! FAILOVER: a planned leadership transfer. As in Redis, the command only starts it. INFO shows the
//! progress (`master_failover_state`) and the last result (`quoring_last_failover`).

use engine::args::Args;
use engine::error::{CommandError, NOT_AN_INTEGER, SYNTAX};
use engine::number::parse_i64;
use replication::group::NodeId;

use super::audit::audit_admin_command;
use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::lead::FailoverRequest;
use crate::mesh::routing::fan_out::CoreRequest;
use crate::replica::Replication;
use crate::replica::lead::Serving;

const NO_REPLICA: CommandError =
    CommandError::new("ERR FAILOVER target HOST and PORT is not a replica.");

/// The parsed arguments.
#[derive(Default)]
struct FailoverArgs<'a> {
    target: Option<(&'a [u8], i64)>,
    force: bool,
    timeout_ms: Option<u64>,
}

/// FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]. Host and port are those that
/// INFO and ROLE give of the other nodes.
pub(crate) fn failover(
    context: &Context,
    replication: &Replication,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
) {
    match build_request(context, replication, args) {
        Ok(request) => {
            audit_admin_command(context, connection, args.iter_from(0));
            fan_outs.ask(CoreRequest::Failover(request), ReplyKind::Ok);
        }
        Err(error) => connection.reply(|reply| reply.error(&error.0)),
    }
}

fn build_request(
    context: &Context,
    replication: &Replication,
    args: Args<'_>,
) -> Result<FailoverRequest, CommandError> {
    if args.len() == 2 && args.is(1, "abort") {
        return match is_failover_running(context, replication) {
            true => Ok(FailoverRequest::Abort),
            false => Err(CommandError::new("ERR No failover in progress.")),
        };
    }
    let options = parse(args)?;
    if replication.leadership.routes_by_slot() {
        return Err(CommandError::new(
            "ERR FAILOVER is not valid while leaders are spread. Use quoring-ctl drain, or \
             move-shard",
        ));
    }
    if is_failover_running(context, replication) {
        return Err(CommandError::new("ERR FAILOVER already in progress."));
    }
    if matches!(replication.leadership.serving(), Serving::AsReplica(_)) {
        return Err(CommandError::new("ERR FAILOVER is not valid when server is a replica."));
    }
    if !replication.replicas.is_grouped() || replication.leader_candidates(context).next().is_none()
    {
        return Err(CommandError::new("ERR FAILOVER requires connected replicas."));
    }
    if options.force && (options.timeout_ms.is_none() || options.target.is_none()) {
        return Err(CommandError::new(
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        ));
    }
    if options.force {
        return Err(CommandError::new(
            "ERR FAILOVER cannot be forced: a node that lacks acknowledged writes is not \
             elected. Leave FORCE out",
        ));
    }
    let to =
        options.target.map(|(host, port)| node_at_address(replication, host, port)).transpose()?;
    if to.is_some_and(|node| !replication.links.is_linked(node)) {
        return Err(CommandError::new("ERR FAILOVER target replica is not online."));
    }
    if to.is_some_and(|node| !replication.may_lead(context, node)) {
        return Err(CommandError::new("ERR FAILOVER target is a read replica, or is drained."));
    }
    let targets =
        replication.leader_candidates(context).filter(|node| to.is_none_or(|to| to == *node));
    if let Some((Some(why), node)) =
        targets.map(|it| (replication.membership.demotion_reason(it), it.0)).min()
    {
        return Err(CommandError::from_text(format!(
            "ERR FAILOVER target node {node} is unfit to lead: {why}"
        )));
    }
    let sync_ns_max = options.timeout_ms.map(|ms| ms.saturating_mul(1_000_000));
    Ok(FailoverRequest::Begin { to, sync_ns_max })
}

fn is_failover_running(context: &Context, replication: &Replication) -> bool {
    match context.is_coordinator() {
        true => !replication.handover.is_idle(),
        false => replication.leadership.is_handing_over(),
    }
}

/// The other node at that address.
fn node_at_address(
    replication: &Replication,
    host: &[u8],
    port: i64,
) -> Result<NodeId, CommandError> {
    let (host, port) = (std::str::from_utf8(host).ok(), u16::try_from(port).ok());
    let found = host.zip(port).and_then(|(host, port)| replication.membership.node_at(host, port));
    found.ok_or(NO_REPLICA)
}

fn parse(args: Args<'_>) -> Result<FailoverArgs<'_>, CommandError> {
    let mut options = FailoverArgs::default();
    let mut index = 1;
    while index < args.len() {
        if args.is(index, "timeout") && index + 1 < args.len() && options.timeout_ms.is_none() {
            let ms = parse_i64(args.at(index + 1)).ok_or(NOT_AN_INTEGER)?;
            let positive = u64::try_from(ms).ok().filter(|ms| *ms > 0);
            let error = CommandError::new("ERR FAILOVER timeout must be greater than 0");
            options.timeout_ms = Some(positive.ok_or(error)?);
            index += 2;
        } else if args.is(index, "to") && index + 2 < args.len() && options.target.is_none() {
            let port = parse_i64(args.at(index + 2)).ok_or(NOT_AN_INTEGER)?;
            options.target = Some((args.at(index + 1), port));
            index += 3;
        } else if args.is(index, "force") && !options.force {
            options.force = true;
            index += 1;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok(options)
}
