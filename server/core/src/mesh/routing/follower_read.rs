//! Messages about read points, between cores and between nodes.

use std::sync::Arc;

use replication::group::NodeId;
use replication::ids::Index;

use crate::mesh::kinds::{FENCE, READ_POINT};
use crate::mesh::lead::LeaderEpoch;

/// One released log index for each shard. With any write it includes the rest of that write's
/// transaction, and all writes that were acknowledged before it.
pub(crate) type ReadPoint = Arc<[Index]>;

/// The tunnels that a follower has lost with writes in flight. The leader closes them, and its read
/// point then includes all their outcomes (ADR 112).
#[derive(Clone)]
pub struct LostTunnels {
    /// The first id of each, in ascending order. There is at least one.
    pub first_ids: Arc<[u64]>,
    /// The follower's monotonic time at which the newest of them began its numbering.
    pub began_ns: u64,
}

/// A step in the exchange of a read point.
#[derive(Clone)]
pub enum ReadPointMessage {
    /// To a follower's coordinator: an entry or a client waits for a newer point.
    Want,
    /// To a follower's coordinator: a shard cannot stay at its point.
    Abandon,
    /// From a follower to the leader. The follower's monotonic time identifies it.
    Query {
        node: NodeId,
        asked_ns: u64,
        lost: Option<LostTunnels>,
    },
    /// To all cores of the leader.
    Collect {
        node: NodeId,
        epoch: LeaderEpoch,
        lost: Option<LostTunnels>,
    },
    /// `None` from a core that does not lead in that epoch, or still runs a lost tunnel's commands.
    Collected {
        node: NodeId,
        indexes: Option<Vec<Index>>,
    },
    /// From the leader to the follower.
    Response {
        asked_ns: u64,
        point: ReadPoint,
    },
    /// To all cores of the follower. Each answers once it has the entries. Without a point, it
    /// stops admitting reads that rely on one.
    Prepare {
        attempt: u64,
        point: Option<ReadPoint>,
    },
    Prepared {
        attempt: u64,
        is_past: bool,
        has_readers: bool,
    },
    /// To all cores: shards advance to the point. Without one, they apply all that is released.
    Publish {
        asked_ns: u64,
        point: Option<ReadPoint>,
    },
    Fallback(Fallback),
}

impl ReadPointMessage {
    pub(crate) fn moves_shards(&self) -> bool {
        matches!(self, ReadPointMessage::Prepare { .. } | ReadPointMessage::Publish { .. })
    }
}

/// The way of a read that needs a newer point than the node has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fallback {
    #[default]
    Wait,
    /// The node is catching up, so the leader answers.
    Leader,
    /// No leader can supply a point, so the read gets what its shards have.
    Unordered,
}

/// A query if `point` is empty, otherwise a response.
pub(crate) fn encode(asked_ns: u64, point: &[Index]) -> Vec<u8> {
    let numbers = std::iter::once(asked_ns).chain(point.iter().map(|index| index.0));
    numbers.flat_map(u64::to_le_bytes).chain([READ_POINT]).collect()
}

pub(crate) fn decode(node: NodeId, body: &[u8], shard_count: usize) -> Option<ReadPointMessage> {
    let ([asked_ns, indexes @ ..], []) = body.as_chunks::<8>() else { return None };
    let asked_ns = u64::from_le_bytes(*asked_ns);
    if indexes.is_empty() {
        return Some(ReadPointMessage::Query { node, asked_ns, lost: None });
    }
    let point = indexes.iter().map(|index| Index(u64::from_le_bytes(*index)));
    (indexes.len() == shard_count)
        .then(|| ReadPointMessage::Response { asked_ns, point: point.collect() })
}

pub(crate) fn encode_fence(id: u64, lost: &LostTunnels) -> Vec<u8> {
    let numbers = [id, lost.began_ns].into_iter().chain(lost.first_ids.iter().copied());
    numbers.flat_map(u64::to_le_bytes).chain([FENCE]).collect()
}

pub(crate) fn decode_fence(node: NodeId, body: &[u8]) -> Option<ReadPointMessage> {
    let ([id, began_ns, first_ids @ ..], []) = body.as_chunks::<8>() else { return None };
    let first_ids: Arc<[u64]> = first_ids.iter().copied().map(u64::from_le_bytes).collect();
    let lost = LostTunnels { first_ids, began_ns: u64::from_le_bytes(*began_ns) };
    let lost = Some(lost).filter(|it| !it.first_ids.is_empty() && it.first_ids.is_sorted())?;
    Some(ReadPointMessage::Query { node, asked_ns: u64::from_le_bytes(*id), lost: Some(lost) })
}
