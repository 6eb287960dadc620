//! PUBLISH and SPUBLISH. A message is delivered only after its client's earlier writes are released
//! (committed on all their shards), so subscribers can read them and they cannot be lost.

use std::sync::Arc;

use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::reply::Reply;
use faults::Fault;

use super::Pubsub;
use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::publication::Publication;
use crate::connection::replies::kept::Trace;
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
        if must_await_commit(store, connection) || self.is_full() {
            return waiting.enter(connection, Waiting::for_release(args));
        }
        let count = self.publish_to_cluster(context, Publication::from_command(spec, args));
        connection.reply(|reply| reply.integer(count as i64));
        self.await_own_messages(waiting, connection);
    }

    /// A subscriber gets its own messages before its next command runs, which may be UNSUBSCRIBE.
    #[inline]
    fn await_own_messages(&mut self, waiting: &mut WaitingRoom, connection: &mut Connection) {
        if connection.is_subscribed() {
            waiting.enter(connection, Waiting::Publishing(Vec::new()));
            self.awaited_sequence = Some(self.last_sequence);
        }
    }

    /// Whether a client in `Waiting::Publishing` must go on waiting for deliveries.
    pub(crate) fn delays_publisher(&self, connection: &Connection) -> bool {
        self.is_full() || self.awaited_sequence.is_some() && connection.is_subscribed()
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
        let recipients = self.directory.reach(publication.kind, publication.channel());
        self.transaction_messages.push(publication);
        reply.integer(recipients.count as i64);
    }

    /// Publishes a finished transaction's messages. The client waits until its writes are released
    /// and there is no backlog.
    pub(crate) fn publish_after_commit(
        &mut self,
        context: &mut Context,
        store: &Store,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        let publications = std::mem::take(&mut self.transaction_messages);
        if publications.is_empty() {
            return;
        }
        if must_await_commit(store, connection) || self.is_full() {
            waiting.enter(connection, Waiting::Publishing(publications));
        } else {
            self.send_publications(context, waiting, connection, publications);
        }
    }

    pub(crate) fn send_publications(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        publications: Vec<Publication>,
    ) {
        if !publications.is_empty() {
            connection.keep_trace(|| Trace::Published);
            for it in publications {
                _ = self.publish_to_cluster(context, it);
            }
            self.await_own_messages(waiting, connection);
        }
    }

    /// Sends a message to all cores with subscribers. Returns the number of matching subscriptions.
    pub(super) fn publish_on_node(
        &mut self,
        context: &mut Context,
        publication: Publication,
    ) -> u64 {
        let recipients = self.directory.reach(publication.kind, publication.channel());
        if recipients.count == 0 {
            return 0;
        }
        let publication = Arc::new(publication);
        for core in &recipients.cores {
            self.undelivered_bytes += publication.bytes();
            context.outbox.add_publication(*core, Arc::clone(&publication));
        }
        if recipients.own {
            self.undelivered_bytes += publication.bytes();
            self.enqueue_delivery(context.id, publication);
        }
        recipients.count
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

fn must_await_commit(store: &Store, connection: &mut Connection) -> bool {
    connection.has_unreleased(&store.released) && !Fault::HeardUnreleased.is_injected()
}
