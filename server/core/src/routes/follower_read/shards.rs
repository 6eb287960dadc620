//! Keeps a core's shards at the published read point.
//!
//! Invariant: a shard advances only at a publication's place in its queue. So reads that were sent
//! in one turn see one point, and later ones see no earlier point.

use replication::ids::Index;

use super::leader;
use super::state::send;
use crate::clients::waiting_room::QueuedWork;
use crate::context::COORDINATOR;
use crate::core::Core;
use crate::mesh::routing::follower_read::{ReadPoint, ReadPointMessage};
use crate::replica::apply_limit::NO_LIMIT;

/// A follower stops asking for points this long after its last read.
const READERS_IDLE_NS: u64 = 60_000_000_000;

pub(crate) fn on_message(core: &mut Core, step: ReadPointMessage) {
    if let ReadPointMessage::Response { asked_ns, point } = &step
        && core.on_fence_point(*asked_ns, point)
    {
        return;
    }
    let Core { context, replication, read_points: points, .. } = core;
    match step {
        ReadPointMessage::Want => points.exchange.is_wanted = true,
        ReadPointMessage::Abandon => points.exchange.abandon(context),
        ReadPointMessage::Query { node, asked_ns, lost } => {
            leader::on_query(points, context, replication.leadership.epoch(), node, asked_ns, lost)
        }
        ReadPointMessage::Collect { node, epoch, lost } => {
            leader::on_collect(core, node, epoch, lost)
        }
        ReadPointMessage::Collected { node, indexes } => {
            leader::on_collected(points, replication, node, indexes)
        }
        ReadPointMessage::Response { .. } if replication.handover.is_rearranging() => {}
        ReadPointMessage::Response { asked_ns, point } => {
            points.exchange.on_response(context, asked_ns, point)
        }
        ReadPointMessage::Prepare { attempt, point: Some(point) } => {
            (points.preparing, points.is_limited) = (Some((attempt, point)), true)
        }
        ReadPointMessage::Prepare { attempt, point: None } => {
            points.published_asked_ns = None;
            confirm(core, attempt, false);
        }
        ReadPointMessage::Prepared { attempt, is_past, has_readers }
            if attempt == points.exchange.attempt =>
        {
            points.exchange.on_prepared(context, is_past, has_readers)
        }
        ReadPointMessage::Prepared { .. } => {}
        ReadPointMessage::Publish { asked_ns, point } => publish(core, asked_ns, point),
        ReadPointMessage::Fallback(fallback) => points.fallback = fallback,
    }
}

/// Runs in every turn, after the Raft groups.
#[inline]
pub(crate) fn drive(core: &mut Core) {
    if core.read_points.queued_count > 0 {
        core.context.local_shards().for_each(|shard| core.waiting.wake_line(shard));
    }
    if core.read_points.is_limited {
        check_shards(core);
    }
    if core.context.is_coordinator() {
        core.read_points.exchange.drive(&mut core.context, &mut core.replication);
    }
}

fn check_shards(core: &mut Core) {
    let Core { context, store, replication, read_points: points, .. } = core;
    if points.has_sent_abandon {
        return;
    }
    if replication.must_apply_freely(context) {
        points.has_sent_abandon = true;
        return send(context, COORDINATOR, ReadPointMessage::Abandon);
    }
    let is_published = points.published_asked_ns.is_some();
    let Some((attempt, point)) = points.preparing.clone() else {
        if is_published && replication.replicas.has_unpublished_entries(context, store) {
            want(core);
        }
        return;
    };
    let replicas = &mut replication.replicas;
    let is_ready = match is_published {
        true => replicas.have_released(context, store, &point),
        // Nothing relies on the shards' positions, so they approach the first point at once.
        false => points.queued_count == 0 && replicas.approach(context, store, &point),
    };
    if is_ready {
        let is_past = replicas.pin(context, &point);
        confirm(core, attempt, is_past);
    }
}

/// Asks the coordinator for a newer point.
pub(super) fn want(core: &mut Core) {
    if !std::mem::replace(&mut core.read_points.has_sent_want, true) {
        send(&mut core.context, COORDINATOR, ReadPointMessage::Want);
    }
}

fn confirm(Core { context, read_points, .. }: &mut Core, attempt: u64, is_past: bool) {
    read_points.preparing = None;
    let has_readers =
        read_points.last_read_ns.is_some_and(|ns| context.now.mono_ns < ns + READERS_IDLE_NS);
    send(context, COORDINATOR, ReadPointMessage::Prepared { attempt, is_past, has_readers });
}

fn publish(core: &mut Core, asked_ns: u64, point: Option<ReadPoint>) {
    let Core { context, replication, waiting, read_points: points, .. } = core;
    points.published_asked_ns = point.is_some().then_some(asked_ns);
    points.is_limited = point.is_some();
    points.has_sent_abandon &= point.is_some();
    points.has_sent_want = false;
    for shard in context.local_shards() {
        let index = point.as_ref().map_or(NO_LIMIT, |point| point[usize::from(shard)]);
        if !replication.replicas.set_published(shard, index, point.is_some()) {
            continue;
        }
        // A shard that is away for long keeps one item, not one for each point.
        match waiting.line(shard).back_mut() {
            Some(QueuedWork::ApplyThrough(last)) => *last = index,
            _ => {
                waiting.park(shard, QueuedWork::ApplyThrough(index));
                points.queued_count += 1;
            }
        }
        waiting.wake_line(shard);
    }
}

/// Advances a held shard to the point at the front of its queue. Returns whether it has arrived.
pub(crate) fn advance(core: &mut Core, shard: u16, index: Index) -> bool {
    let Core { context, store, replication, waiting, read_points, .. } = core;
    let is_claimed = replication.replicas.awaits_offload
        && waiting.line(shard).iter().any(|work| matches!(work, QueuedWork::Claim(_)));
    // An earlier trip gets all its shards at the earlier point.
    let has_arrived = waiting.claims.iter().all(|(claimed, _)| *claimed != shard)
        && replication.replicas.apply_through(context, store, (shard, index), is_claimed);
    read_points.queued_count -= usize::from(has_arrived);
    has_arrived
}
