//! Dispatches the messages from other nodes that are not Raft messages, by their last byte.

use replication::group::NodeId;
use replication::ids::ShardId;

use super::Replication;
use super::alignment::on_floor_message;
use crate::checkpoint::Checkpoints;
use crate::context::{COORDINATOR, Context};
use crate::mesh::kinds::{
    ADDRESS_CHANGED, ANNOUNCEMENT, CHECKPOINT_CHUNK, CLIENT_ENDPOINT, COMMIT_INDEX_QUERY,
    CORE_PORTS, CUT, EMPTY_ENTRY, EVENTS, FENCE, FITNESS, HAND_OVER, HEALTH, JOIN, MESSAGE_CLOCK,
    READ_POINT, REMOVED, REPLICA_PORT, ROSTER, SCRIPTS, SEARCH_REQUEST, SEARCH_RESULT, SETTINGS,
    SHARD_REPORTS, SPLIT_VOTE, SYSTEM_CHUNK, SYSTEM_REPORT, TLS_PORT, TRANSFER_PROGRESS,
    VALUE_BYTES,
};
use crate::mesh::message::Message;
use crate::mesh::message_log::{ClockReading, MessageLogStep};
use crate::mesh::routing::follower_read::{decode, decode_fence};
use crate::metrics::counters::Counter;
use crate::store::Store;

impl Replication {
    /// Dispatches a peer message that is not a Raft message.
    pub(crate) fn on_non_raft_message(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
        from: NodeId,
        shard: ShardId,
        message: &[u8],
    ) {
        let Some((&kind, body)) = message.split_last() else { return };
        match kind {
            REMOVED if body.is_empty() => self.membership.on_removed(context),
            FITNESS => self.membership.on_fitness(context, from, message),
            ROSTER => self.on_gossip(context, body),
            JOIN => self.on_forwarded_join(context, store, body),
            ADDRESS_CHANGED => self.on_forwarded_address(context, store, body),
            CLIENT_ENDPOINT => self.on_endpoint(context, from, body),
            ANNOUNCEMENT => self.on_announcement(context, from, body),
            COMMIT_INDEX_QUERY => {
                let Replication { links, replicas, .. } = self;
                on_floor_message(links, replicas, context, from, shard, body);
            }
            SYSTEM_REPORT..=SYSTEM_CHUNK | SETTINGS | SCRIPTS => {
                self.system.on_system_message(&mut self.settings, context, from, kind, body)
            }
            READ_POINT => match decode(from, body, context.shard_count()) {
                Some(step) => context.outbox.send(COORDINATOR, Message::ReadPoint(Box::new(step))),
                None => context.counters.add(Counter::UnknownPeerMessages, 1),
            },
            FENCE if let Some(step) = decode_fence(from, body) => {
                context.outbox.send(COORDINATOR, Message::ReadPoint(Box::new(step)))
            }
            MESSAGE_CLOCK if let Some((id, reading)) = body.split_first_chunk() => {
                let reading = ClockReading::decode(reading);
                let step = MessageLogStep::Clock(from, u64::from_le_bytes(*id), reading);
                context.outbox.send(COORDINATOR, Message::MessageLog(Box::new(step)))
            }
            EVENTS => self.events.on_message(context, from, body),
            SHARD_REPORTS..=CUT | SEARCH_REQUEST | SEARCH_RESULT => {
                self.on_spread_message(context, from, shard, kind, body)
            }
            crate::mesh::kinds::ONLINE_SPLIT => self.on_split_message(context, from, body),
            crate::mesh::kinds::COLD_VALUES => {
                context.outbox.send(context.id, Message::ColdValues { from, body: body.into() })
            }
            EMPTY_ENTRY => context.outbox.send(context.id, Message::EntryRequested(shard.0)),
            SPLIT_VOTE => self.membership.on_split_vote(from, body),
            TLS_PORT | REPLICA_PORT => self.membership.on_port(context, from, kind, body),
            CORE_PORTS => self.membership.on_core_ports(context, from, body),
            HAND_OVER => self.on_handover_request(context, (body == [1]).then_some(from)),
            crate::mesh::kinds::SUBSCRIBERS => self.on_subscriber_notice(body),
            HEALTH => self.membership.health.on_report(from, body),
            CHECKPOINT_CHUNK | TRANSFER_PROGRESS | VALUE_BYTES => {
                self.on_transfer_message(context, checkpoints, from, shard, kind, body)
            }
            _ => context.counters.add(Counter::UnknownPeerMessages, 1),
        }
    }
}
