//! FAILOVER: a planned leadership transfer. As in Redis, the command only starts it. INFO shows the
//! progress (`master_failover_state`) and the last result (`quoring_last_failover`).

use engine::args::Args;
use engine::error::{CommandError, NOT_AN_INTEGER, SYNTAX};
use engine::number::parse_i64;
use replication::group::NodeId;

use super::audit::audit_order;
use crate::connection::Connection;
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::lead::FailoverOrder;
use crate::mesh::question::Question;
use crate::replica::Replication;
use crate::replica::lead::Serving;

const NO_REPLICA: CommandError =
    CommandError::new("ERR FAILOVER target HOST and PORT is not a replica.");

/// The parsed arguments.
#[derive(Default)]
struct Asked<'a> {
    to: Option<(&'a [u8], i64)>,
    force: bool,
    timeout_ms: Option<u64>,
}

/// FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]. Host and port are those that
/// INFO and ROLE give of the other nodes.
pub(crate) fn failover(
    context: &Context,
    replication: &Replication,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    args: Args<'_>,
) {
    match failover_order(context, replication, args) {
        Ok(order) => {
            audit_order(context, connection, args.iter_from(0));
            inquiries.ask(Question::Failover(order), Purpose::Ok);
        }
        Err(error) => connection.reply(|reply| reply.error(&error.0)),
    }
}

fn failover_order(
    context: &Context,
    replication: &Replication,
    args: Args<'_>,
) -> Result<FailoverOrder, CommandError> {
    if args.len() == 2 && args.is(1, "abort") {
        return match hands_over(context, replication) {
            true => Ok(FailoverOrder::Abort),
            false => Err(CommandError::new("ERR No failover in progress.")),
        };
    }
    let asked = parse(args)?;
    if replication.leadership.routes_by_slot() {
        return Err(CommandError::new(
            "ERR FAILOVER is not valid while leaders are spread. Use quoring-ctl drain, or \
             move-shard",
        ));
    }
    if hands_over(context, replication) {
        return Err(CommandError::new("ERR FAILOVER already in progress."));
    }
    if matches!(replication.leadership.serving(), Serving::AsReplica(_)) {
        return Err(CommandError::new("ERR FAILOVER is not valid when server is a replica."));
    }
    if !replication.replicas.is_grouped() || replication.candidates(context).next().is_none() {
        return Err(CommandError::new("ERR FAILOVER requires connected replicas."));
    }
    if asked.force && (asked.timeout_ms.is_none() || asked.to.is_none()) {
        return Err(CommandError::new(
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        ));
    }
    if asked.force {
        return Err(CommandError::new(
            "ERR FAILOVER cannot be forced: a node that lacks acknowledged writes is not \
             elected. Leave FORCE out",
        ));
    }
    let to = asked.to.map(|(host, port)| named_node(replication, host, port)).transpose()?;
    if to.is_some_and(|node| !replication.links.is_linked(node)) {
        return Err(CommandError::new("ERR FAILOVER target replica is not online."));
    }
    let targets = replication.candidates(context).filter(|node| to.is_none_or(|to| to == *node));
    if let Some((Some(why), node)) =
        targets.map(|it| (replication.membership.why_passed_over(it), it.0)).min()
    {
        return Err(CommandError::from_text(format!(
            "ERR FAILOVER target node {node} is unfit to lead: {why}"
        )));
    }
    let sync_ns_max = asked.timeout_ms.map(|ms| ms.saturating_mul(1_000_000));
    Ok(FailoverOrder::Begin { to, sync_ns_max })
}

fn hands_over(context: &Context, replication: &Replication) -> bool {
    match context.is_coordinator() {
        true => !replication.handover.is_idle(),
        false => replication.leadership.is_handing_over(),
    }
}

/// The other node at that address.
fn named_node(replication: &Replication, host: &[u8], port: i64) -> Result<NodeId, CommandError> {
    let (host, port) = (std::str::from_utf8(host).ok(), u16::try_from(port).ok());
    let found = host.zip(port).and_then(|(host, port)| replication.membership.node_at(host, port));
    found.ok_or(NO_REPLICA)
}

fn parse(args: Args<'_>) -> Result<Asked<'_>, CommandError> {
    let mut asked = Asked::default();
    let mut at = 1;
    while at < args.len() {
        if args.is(at, "timeout") && at + 1 < args.len() && asked.timeout_ms.is_none() {
            let ms = parse_i64(args.at(at + 1)).ok_or(NOT_AN_INTEGER)?;
            let positive = u64::try_from(ms).ok().filter(|ms| *ms > 0);
            let error = CommandError::new("ERR FAILOVER timeout must be greater than 0");
            asked.timeout_ms = Some(positive.ok_or(error)?);
            at += 2;
        } else if args.is(at, "to") && at + 2 < args.len() && asked.to.is_none() {
            let port = parse_i64(args.at(at + 2)).ok_or(NOT_AN_INTEGER)?;
            asked.to = Some((args.at(at + 1), port));
            at += 3;
        } else if args.is(at, "force") && !asked.force {
            asked.force = true;
            at += 1;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok(asked)
}
