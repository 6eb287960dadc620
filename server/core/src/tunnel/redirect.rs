//! MOVED: with `cluster-enabled` a follower names the leader instead of passing a command on. A
//! core's own port names the core that has the key (`docs/adr/0055`).
//!
//! A follower does so only for commands with keys, and only while it hears a leader that speaks the
//! cluster protocol. All others are passed on, so they wait through an election (`docs/adr/0039`).

use engine::args::Args;
use engine::command::call::Run;
use engine::command::keys::key_positions;
use engine::command::place::Place;
use engine::command::spec::CommandSpec;
use engine::slot::slot_of;
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::version::Version;

use super::follower::place_of;
use crate::connection::Connection;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::members::topology::Endpoint;

/// The error that sends a follower's client to the leader, if this command gets one.
pub(crate) fn redirect(
    context: &Context,
    replication: &Replication,
    connection: &mut Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<String> {
    if !context.config.discovery.cluster_enabled || replication.membership.takes_no_part() {
        return None;
    }
    // A WATCH or replay that began through this node must finish through it.
    let watches = connection.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.watches());
    // A client that reads from replicas would answer MOVED by asking a replica again.
    let is_replica_read =
        connection.reads_replica && spec.is_read() && connection.transaction.is_none();
    let is_for_leader = place_of(connection, spec) == Place::Primary && !is_replica_read
        || connection.expects_leader && spec.is_read();
    if !is_for_leader || watches || connection.replays_own() {
        return None;
    }
    let slot = slot_of_command(spec, args)?;
    let leader = heard_leader(context, replication, connection)?;
    connection.expects_leader = false;
    Some(moved(slot, &leader.of_slot(slot, context.shard_count())))
}

/// The error for a command at a core's own port whose only shard is another core's. A transaction
/// and the reads of a follower stay where they are.
pub(crate) fn redirect_to_core(
    context: &Context,
    replication: &Replication,
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<String> {
    let is_alone = connection.transaction.is_none() && connection.watched.is_empty();
    let is_on_keys = matches!(spec.run, Run::Engine(_)) || spec.is_script();
    if !is_alone || !is_on_keys || !connection.is_at_core_port() || !replication.leadership.leads()
    {
        return None;
    }
    let (slot, own) =
        (slot_of_command(spec, args)?, replication.topology(context, connection.local).own);
    Some(match is_planted(Fault::MovedToOwnCore) {
        true => moved(slot, &own.of_core(context.id)),
        false => moved(slot, &own.of_slot(slot, context.shard_count())),
    })
}

/// An older leader would run a command of a core's port on the shards of all cores.
pub(crate) fn refuse_unscoped(
    context: &Context,
    replication: &Replication,
    connection: &Connection,
    spec: &CommandSpec,
) -> Option<String> {
    let applied = replication.links.applied_by(replication.leadership.leader(context)?)?;
    let is_scoped = connection.scope.is_some() && spec.is_per_endpoint();
    (is_scoped && applied.most < Version::SPREAD && place_of(connection, spec) == Place::Primary)
        .then(|| "ERR The leader runs an older program, which knows no ports of cores".into())
}

pub const SHARD_DOWN: &str = "CLUSTERDOWN The cluster is down";

/// The error that sends a client to the leader of a slot, with per-shard leaders.
pub(crate) fn moved_to(
    context: &Context,
    replication: &Replication,
    connection: &Connection,
    slot: u16,
    node: NodeId,
) -> String {
    let endpoint = replication
        .membership
        .endpoint(context, node)
        .map(|it| it.seen_from(context, connection.local));
    endpoint.map_or(SHARD_DOWN.into(), |it| moved(slot, &it.of_slot(slot, context.shard_count())))
}

fn heard_leader(
    context: &Context,
    replication: &Replication,
    connection: &Connection,
) -> Option<Endpoint> {
    let leader =
        replication.membership.endpoint(context, replication.leadership.leader(context)?)?;
    let leader = leader.seen_from(context, connection.local);
    let is_heard = leader.is_up && replication.links.is_linked(leader.node);
    (leader.cluster_enabled && is_heard).then_some(leader)
}

fn slot_of_command(spec: &CommandSpec, args: Args<'_>) -> Option<u16> {
    if spec.name == "clusterscan" {
        // Any port begins a scan.
        return (args.at(1) != b"0").then(|| slot_of(args.at(1)));
    }
    Some(slot_of(args.at(*key_positions(spec, args)?.first()? as usize)))
}

fn moved(slot: u16, to: &Endpoint) -> String {
    format!("MOVED {slot} {}:{}", to.host, to.port)
}
