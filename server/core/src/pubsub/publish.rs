//! PUBLISH and SPUBLISH. A message is delivered only after its client's earlier writes are released
//! (committed on all their shards), so subscribers can read them and they cannot be lost. Until
//! then the connection holds the message, and its next commands run. In a cluster, the message then
//! goes through the log (`log`).

use std::sync::Arc;

use base::limits::PUBLISHED_BYTES_MAX;
use engine::args::Args;
use engine::classes::Classes;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::reply::Reply;
use faults::Fault;

use super::Pubsub;
use super::directory::Recipients;
use crate::clients::Clients;
use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::publication::{HeldMessage, Publication, Slot, Source};
use crate::connection::replies::kept::Trace;
use crate::connection::subscriptions::Kind;
use crate::connection::waiting::Waiting;
use crate::context::Context;
use crate::mesh::message::Message;
use crate::store::Store;

impl Pubsub {
    pub(crate) fn publish(
        &mut self,
        context: &mut Context,
        store: &Store,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let must_hold = self.must_hold(context, store, connection);
        // A shard channel may move to another node, together with its subscribers.
        if self.is_full() || must_hold && self.spans_nodes && spec.is(Property::ShardChannels) {
            return waiting.enter(connection, Waiting::for_release(args));
        }
        let publication = Publication::from_command(spec, args);
        let source = Source::Command(connection.replies.origin.count);
        if must_hold || self.is_sequenced(context) {
            let slot = match connection.is_silent() {
                true => Slot::None,
                false => Slot::Receivers(connection.replies.segment_counts().1),
            };
            self.hold(connection, publication, source, slot);
            self.publish_due(context, store, connection);
        } else {
            let count = self.publish_for(context, connection, publication, source);
            connection.reply(|reply| reply.integer(count as i64));
        }
        self.pace_publisher(waiting, connection);
    }

    pub(crate) fn queue_publication(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        connection.reply(|reply| self.publish_in_transaction(spec, args, reply));
    }

    /// PUBLISH within EXEC. The message is delivered once the transaction is released.
    pub(crate) fn publish_in_transaction(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) {
        let publication = Publication::from_command(spec, args);
        reply.integer(self.count_receivers(publication.kind, publication.channel()) as i64);
        self.transaction_messages.push(publication);
    }

    /// Publishes a finished transaction's messages, or holds them until it is released.
    pub(crate) fn publish_after_commit(
        &mut self,
        context: &mut Context,
        store: &Store,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        if self.transaction_messages.is_empty() {
            return;
        }
        let must_hold = self.must_hold(context, store, connection);
        let source = Source::Transaction(connection.replies.origin.count);
        for publication in std::mem::take(&mut self.transaction_messages) {
            if must_hold || self.is_sequenced(context) {
                self.hold(connection, publication, source, Slot::None);
            } else {
                self.publish_for(context, connection, publication, source);
            }
        }
        self.pace_publisher(waiting, connection);
    }

    /// The subscriptions of all clients of this node.
    pub(crate) fn subscription_count(&self) -> usize {
        self.directory.subscription_count
    }

    pub(crate) fn count_receivers(&self, kind: Kind, channel: &[u8]) -> u64 {
        self.directory.reach(kind, channel).count
    }

    /// Whether a client's next message has to wait for its writes. If not, its earlier messages
    /// have been published.
    fn must_hold(
        &mut self,
        context: &mut Context,
        store: &Store,
        connection: &mut Connection,
    ) -> bool {
        self.publish_due(context, store, connection);
        connection.has_unreleased(&store.released) && !Fault::HeardUnreleased.is_injected()
    }

    /// Keeps a message until the replies that the client is owed so far wait for no write.
    pub(crate) fn hold(
        &mut self,
        connection: &mut Connection,
        publication: Publication,
        source: Source,
        slot: Slot,
    ) {
        self.held_bytes += publication.bytes();
        self.list_holder(connection);
        connection.hold_message(publication, source, slot);
    }

    pub(crate) fn list_holder(&mut self, connection: &mut Connection) {
        if !std::mem::replace(&mut connection.messages.is_listed, true) {
            self.holders.push(connection.id);
        }
    }

    /// Whether a client's next commands may run before its messages are delivered.
    pub(crate) fn lets_publisher_continue(&self, connection: &Connection) -> bool {
        // The keyspace events of later writes would overtake the message.
        self.has_room_for(connection) && self.wanted_classes() == Classes::default()
    }

    /// Whether a client may publish another message before its earlier ones are delivered.
    pub(crate) fn has_room_for(&self, connection: &Connection) -> bool {
        // A subscriber gets its own messages before its next command, which may be UNSUBSCRIBE.
        !connection.is_subscribed()
            && !self.is_full()
            && self.held_bytes <= PUBLISHED_BYTES_MAX
            // Further commands without replies would keep the message waiting.
            && connection.unreleased.is_empty()
    }

    pub(crate) fn pace_publisher(&self, waiting: &mut WaitingRoom, connection: &mut Connection) {
        let is_pending = !connection.messages.is_empty() || self.delays_publisher(connection);
        if is_pending && !self.lets_publisher_continue(connection) {
            waiting.enter(connection, Waiting::Publishing);
        }
    }

    /// Whether a client in `Waiting::Publishing` must go on waiting.
    pub(crate) fn delays_publisher(&self, connection: &Connection) -> bool {
        self.is_full() || self.awaited_sequence.is_some() && connection.is_subscribed()
    }

    /// Publishes the held messages of all clients whose writes have been released.
    #[inline]
    pub(crate) fn publish_held(
        &mut self,
        context: &mut Context,
        store: &Store,
        clients: &mut Clients,
    ) {
        if self.holders.is_empty() {
            return;
        }
        let mut holders = std::mem::take(&mut self.holders);
        holders.retain(|conn| {
            let Some(connection) = clients.connections.get_mut(*conn) else { return false };
            let has_published = self.publish_due(context, store, connection);
            let holds_more = !connection.messages.is_empty();
            connection.messages.is_listed = holds_more;
            if has_published || connection.is_dropped && !holds_more {
                clients.mark_dirty(*conn);
            }
            holds_more
        });
        self.holders = holders;
    }

    /// Publishes those of a client's held messages that no longer wait for anything. Returns
    /// whether there were any.
    pub(crate) fn publish_due(
        &mut self,
        context: &mut Context,
        store: &Store,
        connection: &mut Connection,
    ) -> bool {
        let held_bytes = self.held_bytes;
        while let Some(message) = connection.take_due_message(&store.released) {
            if let Some(message) = self.submit(context, connection, message) {
                let HeldMessage { publication, slot, source, .. } = message;
                self.held_bytes -= publication.bytes();
                let count = self.publish_for(context, connection, publication, source);
                connection.fill_message_slot(slot, count);
            }
        }
        self.held_bytes < held_bytes
    }

    /// Stops waiting for a client's messages, since they or the writes before them may be lost. A
    /// deposed leader finds out which of them to send again before it lets their replies go.
    pub(crate) fn drop_held(&mut self, connection: &mut Connection) {
        while let Some(submitted) = connection.messages.pop_submitted() {
            self.held_bytes -= submitted.bytes;
            connection.fill_message_slot(submitted.slot, submitted.receivers);
        }
        while let Some(HeldMessage { publication, slot, .. }) = connection.messages.pop() {
            self.held_bytes -= publication.bytes();
            let count = self.count_receivers(publication.kind, publication.channel());
            connection.fill_message_slot(slot, count);
        }
        connection.messages.forget_checks();
    }

    /// Returns the number of matching subscriptions on this node.
    fn publish_for(
        &mut self,
        context: &mut Context,
        connection: &mut Connection,
        publication: Publication,
        (Source::Command(number) | Source::Transaction(number)): Source,
    ) -> u64 {
        let count = self.publish_to_cluster(context, publication);
        if count > 0 {
            connection.keep_trace_of(number, || Trace::Published);
        }
        if connection.is_subscribed() {
            self.awaited_sequence = Some(self.last_sequence);
        }
        count
    }

    /// Sends a message to all cores with subscribers. Returns the number of matching subscriptions.
    pub(crate) fn publish_on_node(
        &mut self,
        context: &mut Context,
        publication: Publication,
    ) -> u64 {
        let recipients = self.directory.reach(publication.kind, publication.channel());
        if recipients.count > 0 {
            self.send_to(context, &recipients, Arc::new(publication));
        }
        recipients.count
    }

    pub(crate) fn send_to(
        &mut self,
        context: &mut Context,
        recipients: &Recipients,
        publication: Arc<Publication>,
    ) {
        for core in &recipients.cores {
            self.undelivered_bytes += publication.bytes();
            context.outbox.add_publication(*core, Arc::clone(&publication));
        }
        if recipients.own {
            self.undelivered_bytes += publication.bytes();
            self.enqueue_delivery(context.id, publication);
        }
    }

    /// Queues messages from another core for this core's subscribers.
    pub(crate) fn on_published(&mut self, from: u16, publications: Vec<Arc<Publication>>) {
        for publication in publications {
            self.enqueue_delivery(from, publication);
        }
    }

    /// Records that a core has delivered `bytes` of the messages published here.
    pub(crate) fn on_delivered(&mut self, bytes: usize) {
        self.undelivered_bytes -= bytes;
        self.needs_notice_turn |= self.holds_clients;
    }

    /// Reports the bytes delivered in this turn to the publishers' cores.
    pub(crate) fn confirm_deliveries(&mut self, context: &mut Context) {
        self.backlog_cleared = false;
        if std::mem::take(&mut self.has_delivered_bytes) {
            self.report_delivered_bytes(context);
        }
        if self.awaited_sequence.is_some_and(|sequence| self.has_delivered(sequence)) {
            self.awaited_sequence = None;
            self.backlog_cleared = true;
        }
    }

    fn report_delivered_bytes(&mut self, context: &mut Context) {
        let was_full = self.is_full();
        for core in 0..context.config.cores as u16 {
            let index = usize::from(core);
            let delivered_bytes = std::mem::take(&mut self.delivered_bytes[index]);
            if delivered_bytes == 0 {
                continue;
            }
            if core == context.id {
                self.on_delivered(delivered_bytes);
            } else {
                context.outbox.send(core, Message::Delivered { bytes: delivered_bytes });
            }
        }
        self.backlog_cleared = was_full && !self.is_full();
    }
}
