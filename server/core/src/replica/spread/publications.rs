//! Sends pub/sub messages to all nodes, and tells a node when it may have missed some.
//!
//! Invariant: if a message is dropped, or its link breaks while it may be in flight, the peer gets
//! an empty message before any later one. The peer then disconnects its subscribers.

use std::collections::{BTreeMap, BTreeSet};

use base::machine::io::ConnId;
use faults::Fault;
use replication::group::NodeId;
use replication::ids::ShardId;

use super::limits::LINK_PUBLISHED_BYTES_MAX;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::PUBLISHED;

/// Messages are not acknowledged. A message counts as delivered if its link stays up this long.
const IN_FLIGHT_NS_MAX: u64 = 60_000_000_000;

#[derive(Default)]
pub(super) struct Publications {
    /// Messages from other nodes, still encoded.
    pub received: Vec<Vec<u8>>,
    /// The links that may have messages in flight, each with its peer and last send time.
    used_links: BTreeMap<ConnId, (NodeId, u64)>,
    /// Peers that may have missed messages from this core, and have not been notified.
    peers_with_loss: BTreeSet<NodeId>,
}

impl Publications {
    fn check_links(&mut self, links: &Links, now_ns: u64) {
        self.used_links.retain(|conn, (node, sent_ns)| {
            let is_broken = !links.has(*conn);
            if is_broken && !Fault::BrokenLinkHidesMessages.is_injected() {
                self.peers_with_loss.insert(*node);
            }
            !is_broken && (now_ns < *sent_ns + IN_FLIGHT_NS_MAX || !links.is_heard(*node))
        });
    }

    /// Whether some peer must be told that it may have missed messages.
    pub(crate) fn has_loss(&mut self, links: &Links, now_ns: u64) -> bool {
        self.check_links(links, now_ns);
        !self.peers_with_loss.is_empty()
    }

    /// Sends a message to `peers`, each of which comes with a flag for whether it is responsive.
    /// Returns whether publishers must wait, because the link to a responsive peer is full.
    pub(crate) fn broadcast(
        &mut self,
        (context, links): (&Context, &mut Links),
        peers: impl Iterator<Item = (NodeId, bool)>,
        mut message: Vec<u8>,
    ) -> bool {
        let now_ns = context.now.mono_ns;
        let local_shards = context.local_shards();
        // Always use the same link, so that messages arrive in order.
        let shard = ShardId(if local_shards.is_empty() { 0 } else { local_shards.start });
        let has_publications = !message.is_empty();
        message.push(PUBLISHED);
        self.check_links(links, now_ns);
        let (had_missed, mut are_busy) = (std::mem::take(&mut self.peers_with_loss), false);
        for (node, is_responsive) in peers {
            let is_busy =
                |links: &mut Links| links.queued_bytes(node, shard) > LINK_PUBLISHED_BYTES_MAX;
            // An unresponsive peer causes no backpressure. It gets only what fits in its queue.
            let link = links.connection_to(node, shard);
            let link = link.filter(|_| is_responsive || !is_busy(links));
            let mut send = |message: &[u8]| {
                let used = link.filter(|_| links.send(node, shard, message));
                self.used_links.extend(used.map(|conn| (conn, (node, now_ns))));
                used.is_some()
            };
            let is_notified = !had_missed.contains(&node) || send(&[PUBLISHED]);
            if !is_notified || has_publications && !send(&message) {
                self.peers_with_loss.insert(node);
            }
            are_busy |= is_responsive && is_busy(links);
        }
        are_busy
    }
}
