//! PUBLISH and SPUBLISH. A message is delivered only after its client's earlier writes are released
//! (durable and decided), so subscribers can read them and they cannot be lost.

use std::sync::Arc;

use engine::args::Args;
use engine::command::spec::CommandSpec;
use replication::fault::{Fault, is_planted};

use super::Pubsub;
use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::publication::Publication;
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
        if is_heard_too_early(store, connection) || self.is_full() {
            context.uncount(spec);
            return waiting.enter(connection, Waiting::for_release(args));
        }
        let count = self.send_everywhere(context, Publication::of(spec, args));
        connection.reply(|reply| reply.integer(count as i64));
    }

    /// PUBLISH within EXEC. The message is delivered once the transaction is released.
    pub(crate) fn publish_in_transaction(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let publication = Publication::of(spec, args);
        let reach = self.directory.reach(publication.kind, publication.channel());
        self.in_transaction.push(publication);
        connection.reply(|reply| reply.integer(reach.count as i64));
    }

    /// Publishes a finished transaction's messages. The client waits until its writes are released
    /// and there is no backlog.
    pub(crate) fn publish_behind(
        &mut self,
        context: &mut Context,
        store: &Store,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        let publications = std::mem::take(&mut self.in_transaction);
        if publications.is_empty() {
            return;
        }
        if is_heard_too_early(store, connection) || self.is_full() {
            waiting.enter(connection, Waiting::Publishing(publications));
        } else {
            self.send_publications(context, publications);
        }
    }

    pub(crate) fn send_publications(
        &mut self,
        context: &mut Context,
        publications: Vec<Publication>,
    ) {
        for publication in publications {
            self.send_everywhere(context, publication);
        }
    }

    /// Sends a message to all cores with subscribers. Returns the number of matching subscriptions.
    pub(super) fn send_publication(
        &mut self,
        context: &mut Context,
        publication: Publication,
    ) -> u64 {
        let reach = self.directory.reach(publication.kind, publication.channel());
        if reach.count == 0 {
            return 0;
        }
        let publication = Arc::new(publication);
        for core in &reach.cores {
            self.undelivered_bytes += publication.bytes();
            context.outbox.add_publication(*core, Arc::clone(&publication));
        }
        if reach.own {
            self.undelivered_bytes += publication.bytes();
            self.begin_delivery(context.id, publication);
        }
        reach.count
    }

    /// Queues messages from another core for this core's subscribers.
    pub(crate) fn on_published(&mut self, from: u16, publications: Vec<Arc<Publication>>) {
        for publication in publications {
            self.begin_delivery(from, publication);
        }
    }

    /// Records that a core has delivered `bytes` of the messages published here.
    pub(crate) fn on_delivered(&mut self, bytes: usize) {
        self.undelivered_bytes -= bytes;
        self.has_unannounced |= self.holds_clients;
    }

    /// Reports the bytes delivered in this turn to the publishers' cores.
    pub(crate) fn confirm_deliveries(&mut self, context: &mut Context) {
        let was_full = self.is_full();
        for core in 0..context.config.cores as u16 {
            let place = usize::from(core);
            let delivered_bytes = std::mem::take(&mut self.delivered_bytes[place]);
            if delivered_bytes == 0 {
                continue;
            }
            if core == context.id {
                self.on_delivered(delivered_bytes);
            } else {
                context.outbox.send(core, Message::Delivered { bytes: delivered_bytes });
            }
        }
        self.has_room_again = was_full && !self.is_full();
    }
}

fn is_heard_too_early(store: &Store, connection: &mut Connection) -> bool {
    connection.has_unreleased(&store.released) && !is_planted(Fault::HeardUnreleased)
}
