//! The follower copies that clients of a replica port may read (ADR 78).
//!
//! Invariant: a copy is readable only while all cores have been told so. A client that blocks on a
//! copy is therefore admitted again when the copy is discarded or promoted.

use replication::fault::{Fault, is_planted};
use replication::group::NodeId;

use super::Spread;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::shard::{Replica, Standing};

impl Replication {
    /// Whether this node follows an own shard, with only committed entries in memory.
    pub(crate) fn is_copy_usable(&self, context: &Context, shard: u16) -> bool {
        let follows = |replica: &Replica| {
            let is_voter = replica.group.members().voters.contains(&NodeId(context.node.node));
            replica.standing == Standing::Following
                && (is_voter || is_planted(Fault::ReadsWithoutCopy))
        };
        self.leadership.routes_by_slot()
            && !self.membership.takes_no_part()
            && self.replicas.get(shard).is_some_and(follows)
    }

    /// Whether this node's copy of a shard may be read. The owner checks again before it lends it.
    pub(crate) fn has_readable_copy(&self, context: &Context, shard: u16) -> bool {
        self.spread.lead(shard).has_copy
            && (!context.is_home(shard.into()) || self.is_copy_usable(context, shard))
    }
}

impl Spread {
    pub(crate) fn set_copy(&mut self, shard: u16, has_copy: bool) {
        self.leads[usize::from(shard)].has_copy = has_copy;
        self.has_news = true;
    }
}
