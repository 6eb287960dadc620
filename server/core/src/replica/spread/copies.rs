//! With a leader per shard: which follower replicas (copies) may be read, at the replica port
//! (ADR 78) or by a scan whose shard has moved.
//!
//! Invariant: a copy is readable only while all cores know that it is. A client that blocks on a
//! copy is therefore dispatched again when the copy is discarded or promoted.

use faults::Fault;
use replication::group::NodeId;

use super::Spread;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::shard::{Replica, ReplicaState};

impl Replication {
    /// Whether this core's replica of a shard is a follower, with only committed entries in memory.
    pub(crate) fn is_copy_usable(&self, context: &Context, shard: u16) -> bool {
        let is_follower = |replica: &Replica| {
            let is_voter = replica.group.members().voters.contains(&NodeId(context.node.node));
            replica.state == ReplicaState::Following
                && (is_voter || Fault::ReadsWithoutCopy.is_injected())
        };
        self.leadership.routes_by_slot()
            && !self.membership.is_excluded()
            && self.replicas.get(shard).is_some_and(is_follower)
    }

    /// Whether this node's copy of a shard may be read. The owning core checks again on access.
    pub(crate) fn has_readable_copy(&self, context: &Context, shard: u16) -> bool {
        self.spread.leadership(shard).has_readable_copy
            && (!context.owns_shard(shard.into()) || self.is_copy_usable(context, shard))
    }
}

impl Spread {
    pub(crate) fn set_copy_readable(&mut self, shard: u16, is_readable: bool) {
        self.leaderships[usize::from(shard)].has_readable_copy = is_readable;
        self.leaders_changed = true;
    }
}
