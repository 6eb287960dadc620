//! MOVED: with `cluster-enabled` a follower names the leader instead of passing a command on.
//!
//! It does so only for commands with keys, and only while it hears a leader that speaks the cluster
//! protocol. All others are passed on, so they wait through an election (`docs/adr/0039`).

use engine::args::Args;
use engine::command::keys::key_positions;
use engine::command::place::Place;
use engine::command::spec::CommandSpec;
use engine::slot::slot_of;

use super::follower::place_of;
use crate::connection::Connection;
use crate::context::Context;
use crate::replica::Replication;

/// The error that sends a follower's client to the leader, if this command gets one.
pub(crate) fn redirect(
    context: &Context,
    replication: &Replication,
    connection: &mut Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<String> {
    if !context.config.discovery.cluster_enabled || replication.takes_no_part() {
        return None;
    }
    // What has begun by way of this node ends that way.
    let watches = connection.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.watches());
    let is_for_leader =
        place_of(connection, spec) == Place::Primary || connection.expects_leader && spec.is_read();
    if !is_for_leader || watches || connection.replays_own() {
        return None;
    }
    let key = args.at(*key_positions(spec, args)?.first()? as usize);
    let leader = replication.endpoint(context, replication.leader(context)?)?;
    let leader = leader.seen_from(context, connection.local);
    if !leader.cluster_enabled || !leader.is_up || !replication.links.is_linked(leader.node) {
        return None;
    }
    connection.expects_leader = false;
    Some(format!("MOVED {} {}:{}", slot_of(key), leader.host, leader.port))
}
