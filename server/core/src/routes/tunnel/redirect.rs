//! MOVED redirects. With `cluster-enabled`, a follower redirects to the leader instead of proxying
//! a command. A per-core port redirects to the core that owns the key (`docs/adr/0055`).
//!
//! A follower does so only for commands with keys, and only while it reaches a leader that speaks
//! the cluster protocol. All others are proxied, so they wait through an election
//! (`docs/adr/0039`).

use engine::args::Args;
use engine::command::call::Run;
use engine::command::keys::key_positions;
use engine::command::place::Place;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::slot::slot_of;
use faults::Fault;
use replication::group::NodeId;

use super::follower::execution_site;
use crate::connection::Connection;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::members::topology::Endpoint;

/// The error that sends a follower's client to the leader, if this command gets one.
pub(crate) fn redirect_to_leader(
    context: &Context,
    replication: &Replication,
    connection: &mut Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<String> {
    if !context.config.discovery.cluster_enabled || replication.membership.is_excluded() {
        return None;
    }
    // A WATCH or replay that began through this node must finish through it.
    let is_watching = connection.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.watches());
    // A client that reads from replicas would answer MOVED by asking a replica again.
    let is_replica_read =
        connection.reads_replica && spec.is_read() && connection.transaction.is_none();
    let is_for_leader = execution_site(connection, spec) == Place::Primary && !is_replica_read
        || connection.expects_leader && spec.is_read();
    if !is_for_leader || is_watching || connection.replays_own() {
        return None;
    }
    let slot = slot_of_command(spec, args)?;
    let leader = known_leader_endpoint(context, replication, connection)?;
    connection.expects_leader = false;
    Some(moved_error(slot, &leader.for_slot(slot, context.shard_count())))
}

/// The MOVED error for a command that arrived at a per-core port but needs another core's shard.
/// Transactions and reads at a follower are not redirected.
pub(crate) fn redirect_to_core(
    context: &Context,
    replication: &Replication,
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<String> {
    let is_single_command = connection.transaction.is_none() && connection.watched.is_empty();
    let is_on_keys = matches!(spec.run, Run::Engine(_)) || spec.is_script();
    if !is_single_command
        || !is_on_keys
        || !connection.is_at_core_port()
        || !replication.leadership.leads()
    {
        return None;
    }
    let slot = slot_of_command(spec, args)?;
    let local_endpoint = replication.topology(context, connection.local).own;
    Some(match Fault::MovedToOwnCore.is_injected() {
        true => moved_error(slot, &local_endpoint.for_core(context.id)),
        false => moved_error(slot, &local_endpoint.for_slot(slot, context.shard_count())),
    })
}

pub(crate) const SHARD_DOWN: &str = "CLUSTERDOWN The cluster is down";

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
        .map(|it| it.for_client(context, connection.local));
    endpoint.map_or(SHARD_DOWN.into(), |it| {
        moved_error(slot, &it.for_slot(slot, context.shard_count()))
    })
}

fn known_leader_endpoint(
    context: &Context,
    replication: &Replication,
    connection: &Connection,
) -> Option<Endpoint> {
    let leader =
        replication.membership.endpoint(context, replication.leadership.leader(context)?)?;
    let leader = leader.for_client(context, connection.local);
    let is_reachable = leader.is_up && replication.links.is_linked(leader.node);
    (leader.cluster_enabled && is_reachable).then_some(leader)
}

fn slot_of_command(spec: &CommandSpec, args: Args<'_>) -> Option<u16> {
    if spec.is(Property::RoutedByCursor) {
        // Any port begins a scan.
        return (args.at(1) != b"0").then(|| slot_of(args.at(1)));
    }
    Some(slot_of(args.at(*key_positions(spec, args)?.first()? as usize)))
}

fn moved_error(slot: u16, to: &Endpoint) -> String {
    format!("MOVED {slot} {}:{}", to.host, to.port)
}
