//! The leader computes a read point for a follower.
//!
//! Every core reports at the same place in the mesh's order. So if one has released a write, the
//! others have released all that was acknowledged before that write was sent.

use std::collections::btree_map::Entry;

use replication::group::NodeId;
use replication::ids::{Index, ShardId};

use super::state::{Collection, ReadPoints, broadcast, send};
use crate::context::{COORDINATOR, Context};
use crate::core::Core;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::routing::follower_read::{LostTunnels, ReadPointMessage, encode};
use crate::replica::Replication;

pub(super) fn on_query(
    points: &mut ReadPoints,
    context: &mut Context,
    epoch: LeaderEpoch,
    node: NodeId,
    asked_ns: u64,
    lost: Option<LostTunnels>,
) {
    if let Entry::Vacant(entry) = points.collections.entry(node) {
        let indexes = Some(vec![Index(0); context.shard_count()]);
        entry.insert(Collection { asked_ns, pending_cores: context.config.cores, indexes });
        broadcast(context, &ReadPointMessage::Collect { node, epoch, lost });
    }
}

pub(super) fn on_collect(
    core: &mut Core,
    node: NodeId,
    epoch: LeaderEpoch,
    lost: Option<LostTunnels>,
) {
    let are_closed = lost.is_none_or(|lost| core.close_lost_tunnels(node, &lost));
    let Core { context, replication, .. } = core;
    let Replication { leadership, replicas, .. } = replication;
    let leads = leadership.is_single_leader()
        && leadership.epoch() == epoch
        && replicas.summary().all_serving;
    let indexes = (leads && are_closed).then(|| replicas.released_with_transactions(context));
    send(context, COORDINATOR, ReadPointMessage::Collected { node, indexes });
}

pub(super) fn on_collected(
    points: &mut ReadPoints,
    replication: &mut Replication,
    node: NodeId,
    reported: Option<Vec<Index>>,
) {
    let Entry::Occupied(mut entry) = points.collections.entry(node) else { return };
    let collection = entry.get_mut();
    collection.pending_cores -= 1;
    collection.indexes = collection.indexes.take().zip(reported).map(|(indexes, reported)| {
        indexes.into_iter().zip(reported).map(|(index, other)| index.max(other)).collect()
    });
    if collection.pending_cores == 0
        && let Collection { asked_ns, indexes: Some(indexes), .. } = entry.remove()
    {
        replication.links.send(node, ShardId(0), &encode(asked_ns, &indexes));
    }
}
