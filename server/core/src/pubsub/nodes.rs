//! Publishing with per-shard leaders. Subscribers stay at their node, as in Redis Cluster. PUBLISH
//! goes to all nodes, and a shard channel belongs to the leader of its slot.
//!
//! A message between nodes has any number of publications: the lengths of the channel and of the
//! payload (u32 each, little-endian), then both. An empty message means that the sender has dropped
//! publications.

use base::limits::ANNOUNCED_BYTES_MAX;
use engine::reply::Reply;

use super::deliver::begin_push;
use super::{Pubsub, notify_other_cores};
use crate::connection::Connection;
use crate::connection::publication::Publication;
use crate::connection::subscriptions::{Kind, Name};
use crate::context::Context;
use crate::mesh::notifications::TrackingMessage;
use crate::mesh::routing::fan_out::CoreRequest;

impl Pubsub {
    /// Publishes a client's message. Returns the number of matching subscriptions on this node.
    pub(super) fn publish_to_cluster(
        &mut self,
        context: &mut Context,
        publication: Publication,
    ) -> u64 {
        if self.spans_nodes && publication.kind == Kind::Channel {
            let parts = [publication.channel(), publication.payload()];
            self.peer_outbox
                .extend(parts.iter().flat_map(|part| (part.len() as u32).to_le_bytes()));
            parts.iter().for_each(|part| self.peer_outbox.extend_from_slice(part));
        }
        self.publish_on_node(context, publication)
    }

    /// Publishers wait while the links to other nodes have a backlog.
    pub(crate) fn set_links_busy(&mut self, are_busy: bool) {
        self.backlog_cleared |= !are_busy;
        self.are_links_full = are_busy;
    }

    /// Handles messages from another node. Remote publishers cannot be paused, so messages are
    /// dropped under a backlog. Returns false if any were lost.
    pub(crate) fn on_peer_publications(&mut self, context: &mut Context, mut rest: &[u8]) -> bool {
        let is_loss_marker = rest.is_empty();
        while let Some((channel, payload)) = take_publication(&mut rest) {
            if self.undelivered_bytes > 4 * ANNOUNCED_BYTES_MAX {
                return false;
            }
            self.publish_on_node(context, Publication::from_parts(&[channel, payload]));
        }
        !is_loss_marker
    }

    /// Handles losing a shard's leadership. Drops its unreleased events, which may be rolled back,
    /// and invalidates client caches, since this node no longer tracks the shard's keys.
    pub(crate) fn on_shard_lost(&mut self, context: &mut Context, shard: u16, released: &[u64]) {
        self.publish_released(context, released);
        let dropped = self.unreleased_events.queues.remove(&shard).unwrap_or_default();
        self.unreleased_events.bytes -= dropped.iter().map(|(_, it)| it.bytes()).sum::<usize>();
        self.tables.discarded.extend(self.tables.by_shard.remove(&shard));
        if self.listeners.tracker_count() > 0 {
            notify_other_cores(context, || TrackingMessage::Flushed);
            self.invalidate_everything(context.id);
            self.schedule_notices();
        }
    }

    /// Unsubscribes a client from shard channels that have moved, and notifies it.
    pub(crate) fn unsubscribe_moved_channels(
        &mut self,
        context: &mut Context,
        connection: &mut Connection,
        has_moved: impl Fn(&[u8]) -> bool,
    ) {
        let Some(mut subscriptions) = connection.subscriptions.take() else { return };
        let names: Vec<Name> =
            subscriptions.names(Kind::Shard).filter(|it| has_moved(it)).cloned().collect();
        for name in &names {
            subscriptions.remove(Kind::Shard, name);
            let protocol = connection.protocol;
            let mut reply = Reply::new(begin_push(connection), protocol);
            reply.push(3);
            reply.bulk(b"sunsubscribe");
            reply.bulk(name);
            reply.count(subscriptions.shown_count(Kind::Shard));
        }
        connection.subscriptions = (!subscriptions.is_empty()).then_some(subscriptions);
        if let Some(change) =
            self.update_directory(context, connection.id, Kind::Shard, false, names)
        {
            context.broadcast_to_cores(&CoreRequest::Subscriptions(change));
        }
    }
}

fn take_publication<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (&[a, b, c, d, e, f, g, h], bytes) = rest.split_first_chunk()?;
    let (channel, bytes) = bytes.split_at_checked(u32::from_le_bytes([a, b, c, d]) as usize)?;
    let (payload, bytes) = bytes.split_at_checked(u32::from_le_bytes([e, f, g, h]) as usize)?;
    *rest = bytes;
    Some((channel, payload))
}
