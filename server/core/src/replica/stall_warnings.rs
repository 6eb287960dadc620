//! A leader's warning that one of its cores may stall, so that followers start no election.
//!
//! Lua cannot pause while it resizes a table, which takes most of a second for millions of strings.
//! A warning only delays elections. It extends no lease, and expires once the link is closed.

use std::collections::BTreeMap;

use replication::group::{NodeId, Role};
use replication::ids::ShardId;
use replication::version::Version;

use super::replicas::Replicas;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::STALL_WARNING;

/// A script near its memory limit of 1 GiB stalls its core for about a second.
const WARNING_TTL_NS: u64 = 5_000_000_000;
const RESEND_INTERVAL_NS: u64 = WARNING_TTL_NS / 50;

#[derive(Default)]
pub(super) struct StallWarnings {
    next_send_ns: u64,
    /// By shard: the node that has warned, and when the warning expires.
    received: BTreeMap<u16, (NodeId, u64)>,
}

impl StallWarnings {
    /// Warns the followers of the shards that this core leads.
    pub fn send(&mut self, links: &mut Links, replicas: &Replicas, context: &Context) {
        if context.now.mono_ns < self.next_send_ns {
            return;
        }
        self.next_send_ns = context.now.mono_ns + RESEND_INTERVAL_NS;
        let peers = links.peers_supporting(Version::SETTINGS);
        for (shard, replica) in replicas.iter().filter(|(_, it)| it.group.role() == Role::Leader) {
            for (node, _) in peers.iter().filter(|(it, _)| replica.group.members().contains(*it)) {
                links.send_unordered(*node, ShardId(shard), &[STALL_WARNING]);
            }
        }
    }

    pub fn on_received(&mut self, context: &Context, from: NodeId, shard: ShardId) {
        self.received.insert(shard.0, (from, context.now.mono_ns + WARNING_TTL_NS));
    }

    /// Whether the silence of a shard's leader is expected.
    pub fn is_stall_expected(&self, context: &Context, leader: NodeId, shard: u16) -> bool {
        self.received
            .get(&shard)
            .is_some_and(|(from, until_ns)| *from == leader && context.now.mono_ns < *until_ns)
    }
}
