//! Reads after READONLY, which never go back on their connection (ADR 91).
//!
//! Gain: followers serve reads without a round trip to the leader.
//!
//! A follower gets each shard's log separately. While it has readers, it applies entries only up to
//! a read point from the leader, on all shards together. This file admits a client's reads.
//!
//! - `leader`: computes a point. `exchange`: fetches and publishes it. `shards`: applies it.

mod exchange;
mod leader;
pub(crate) mod shards;
pub(crate) mod state;

use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::INDEX;
use faults::Fault;

use crate::connection::Connection;
use crate::connection::order::Seen;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::mesh::routing::follower_read::Fallback;
use crate::metrics::counters::Counter;

const BEHIND_CLIENT: &str = "CLUSTERDOWN This node has lost its primary, and may be behind what \
    this connection has seen. Connect again to read its copy";

/// Whether a read that this follower would answer goes to the leader, for lack of a read point.
/// Such reads go one at a time, since the leader's cores would run them concurrently.
pub(crate) fn needs_leader(
    core: &mut Core,
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> bool {
    if core.read_points.fallback != Fallback::Leader
        || !is_ordered(core, connection, spec)
        || has_cursor(connection, spec)
        || connection.is_tunnel_busy()
    {
        return false;
    }
    core.read_points.last_read_ns = Some(core.context.now.mono_ns);
    let needed = core.shards_of_operation(connection, spec, args);
    !is_in_order(core, connection, only_shard(connection, spec, &needed))
}

/// Admits a command that this follower answers. The leader owes the client no reply.
pub(crate) fn admit(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
) {
    if !is_ordered(core, connection, spec) {
        return core.admit(connection, spec, args);
    }
    let needed = core.shards_of_operation(connection, spec, args);
    if !record_read(core, connection, spec, only_shard(connection, spec, &needed)) {
        return core.waiting.enter(connection, Waiting::for_release(args));
    }
    // Even an unordered read must not take one key back.
    if connection.replies.order.has_read_ahead
        && core.read_points.fallback == Fallback::Unordered
        && !Fault::ReadAheadForgotten.is_injected()
    {
        core.context.measures.calls.reject(spec);
        core.reject_command(connection, args, BEHIND_CLIENT.as_bytes().into());
        return connection.closing = true;
    }
    // Other cores run a read at its place in the mesh's order. This one must not run it earlier.
    let may_run_now = connection.replies.awaited_of_cores() == 0
        && are_at_read_point(core, &needed)
        || core.read_points.published_asked_ns.is_none()
        || Fault::ReadOvertakes.is_injected();
    match needed[..] {
        _ if may_run_now => core.admit(connection, spec, args),
        [] => core.waiting.enter(connection, Waiting::for_release(args)),
        [shard] if spec.is_read() && spec.names_keys() && core.context.owns_shard(shard.into()) => {
            core.forward(connection, (core.context.id, shard), spec, args)
        }
        [shard] if !core.context.owns_shard(shard.into()) && !core.store.holds_all(&needed) => {
            core.admit(connection, spec, args)
        }
        _ => core.queue_for_routing(connection, needed, args),
    }
}

/// Whether clients of this core may have seen read points.
pub(crate) fn has_read_points(core: &Core) -> bool {
    core.read_points.last_read_ns.is_some() && core.replication.leadership.needs_read_alignment()
}

/// Whether these shards are held here at the newest point, or else at that of the running trip.
pub(crate) fn are_at_read_point(core: &Core, shards: &[u16]) -> bool {
    let Core { store, waiting, trips, .. } = core;
    if !has_read_points(core) {
        return true;
    }
    if trips.is_running() {
        return shards.iter().all(|shard| trips.held.contains(shard));
    }
    waiting.forwards.has_run_all()
        && waiting.forwards.behind.is_empty()
        && shards.iter().all(|it| store.shards.holds((*it).into()) && !waiting.has_line(*it))
}

/// SCAN, counts, exports and search queries promise no snapshot.
fn is_ordered(core: &Core, connection: &Connection, spec: &CommandSpec) -> bool {
    let reads_keys = |spec: &CommandSpec| {
        spec.is_script()
            || spec.is_read()
                && !spec.has(INDEX)
                && (spec.names_keys() || spec.is(Property::ListsKeys))
    };
    core.replication.leadership.needs_read_alignment()
        && !core.context.is_ordering_disabled
        && match &connection.transaction {
            Some(transaction) if matches!(spec.run, Run::Server(ServerCommand::Exec)) => {
                transaction.specs.iter().any(|spec| reads_keys(spec))
            }
            _ => reads_keys(spec),
        }
}

/// A cursor is valid only at the node that has returned it.
fn has_cursor(connection: &Connection, spec: &CommandSpec) -> bool {
    let mut queued = connection.transaction.iter().flat_map(|it| &it.specs);
    spec.is(Property::NodeCursor) || queued.any(|it| it.is(Property::NodeCursor))
}

/// `None` also for a script, which may use keys that it has not declared.
fn only_shard(connection: &Connection, spec: &CommandSpec, needed: &[u16]) -> Option<u16> {
    let has_script =
        spec.is_script() || connection.transaction.as_ref().is_some_and(|it| it.has_script);
    if let ([shard], false) = (needed, has_script) { Some(*shard) } else { None }
}

/// Whether a read would show all that precedes what its connection has seen.
fn is_in_order(core: &Core, connection: &Connection, only_shard: Option<u16>) -> bool {
    let asked_ns = core.read_points.published_asked_ns;
    match connection.replies.order.seen {
        Seen::Leader => false,
        Seen::LeaderUntil(seen_ns) => asked_ns > Some(seen_ns),
        seen => {
            asked_ns.is_some()
                || seen.with(only_shard) != Seen::SeveralShards
                || core.context.shard_count() == 1
        }
    }
}

/// Returns false if the read must wait for a newer point.
fn record_read(
    core: &mut Core,
    connection: &mut Connection,
    spec: &CommandSpec,
    only_shard: Option<u16>,
) -> bool {
    let now_ns = core.context.now.mono_ns;
    core.read_points.last_read_ns = Some(now_ns);
    if connection.replies.order.seen == Seen::Leader {
        connection.replies.order.seen =
            Seen::LeaderUntil(now_ns.max(core.context.host.monotonic_ns()));
    }
    if is_in_order(core, connection, only_shard) {
        connection.replies.order.seen = connection.replies.order.seen.with(only_shard);
        connection.replies.order.has_read_ahead = false;
        return true;
    }
    shards::want(core);
    let is_unordered = match core.read_points.fallback {
        Fallback::Wait => false,
        Fallback::Leader => has_cursor(connection, spec),
        Fallback::Unordered => true,
    };
    core.context.counters.add(Counter::UnorderedReads, u64::from(is_unordered));
    is_unordered
}
