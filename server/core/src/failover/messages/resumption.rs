//! A subscriber whose connection to a leader has ended gets the messages that it has missed from
//! the backlog of the present leader. It is disconnected if that leader cannot tell which they are.

use base::machine::io::ConnId;
use base::machine::messages::MessageRoute;
use engine::command::glob;

use super::send;
use crate::connection::Connection;
use crate::connection::publication::Standing;
use crate::connection::subscriptions::{Kind, Subscriptions};
use crate::connection::tunnel::words::ARRIVED;
use crate::connection::waiting::Waiting;
use crate::context::COORDINATOR;
use crate::core::Core;
use crate::mesh::message_log::{MessageLogStep, Missed};
use crate::metrics::counters::Counter;
use crate::pubsub::deliver::{encode, write_publication};
use crate::pubsub::notify::CHANNEL_PREFIXES;
use crate::routes::tunnel::upstream::count_lost_subscriber;

/// Whether a subscription may match the channel of a keyspace notification.
fn may_match_events(kind: Kind, name: &[u8]) -> bool {
    CHANNEL_PREFIXES.into_iter().any(|prefix| match kind {
        Kind::Channel => name.starts_with(prefix),
        Kind::Pattern => {
            let literal = &name[..glob::literal_len(name)];
            literal.starts_with(prefix) || literal.len() < name.len() && prefix.starts_with(literal)
        }
        Kind::Shard => false,
    })
}

impl Core {
    /// Suspends a subscriber that has its subscriptions and its cursor again, until the coordinator
    /// has found the messages that it has missed.
    pub(crate) fn resume_subscriber(&mut self, connection: &mut Connection) {
        let Core { context, waiting, pubsub, .. } = self;
        let may_listen = connection.may_keep_listening();
        let Some(subscriptions) = connection.subscriptions.as_ref().filter(|_| may_listen) else {
            return connection.closing = true;
        };
        // Keyspace notifications are not logged.
        let hears_events = (context.config.notified | connection.listening.classes).has_channel()
            && subscriptions.iter().any(|(kind, name, _)| may_match_events(kind, name));
        if hears_events || pubsub.route(context) != MessageRoute::Logged {
            return self.refuse_subscriber(connection);
        }
        let (from, conn, subscriptions) = (context.id, connection.id, subscriptions.clone());
        send(context, COORDINATOR, MessageLogStep::Resuming { from, conn, subscriptions });
        waiting.enter(connection, Waiting::Answer);
    }

    /// At the coordinator, which knows the subscriptions by now. So every later message reaches the
    /// subscriber's core, and follows the answer.
    pub(super) fn on_resuming(&mut self, from: u16, conn: ConnId, subscriptions: &Subscriptions) {
        let is_logged = self.pubsub.route(&self.context) == MessageRoute::Logged;
        let log = &mut self.pubsub.log;
        let end = log.sequencer.as_ref().filter(|_| is_logged).map(|it| it.cursor);
        let missed = end.and_then(|end| log.backlog.missed(subscriptions, end));
        self.step_at(from, MessageLogStep::Resumed(conn, missed));
    }

    pub(super) fn on_resumed(&mut self, conn: ConnId, missed: Option<Missed>) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if let Some(subscriptions) = connection.subscriptions.as_mut().filter(|it| it.is_resuming) {
            subscriptions.is_resuming = false;
            self.waiting.leave(&mut connection);
            match missed {
                Some(missed) if !connection.closing => self.write_missed(&mut connection, missed),
                Some(_) => {}
                None => self.refuse_subscriber(&mut connection),
            }
        }
        self.reschedule_connection(connection);
    }

    fn write_missed(&mut self, connection: &mut Connection, Missed { copies, end }: Missed) {
        if connection.is_tunnelled() {
            connection.replies.begin().0.extend_from_slice(ARRIVED);
        }
        self.context.counters.add(Counter::RecoveredMessages, copies.len() as u64);
        let mut encoded = Vec::new();
        for (publication, kind, name) in copies {
            encoded.clear();
            encode(&mut encoded, connection.protocol, (kind, &name), &publication);
            write_publication(connection, publication.standing, &encoded);
        }
        write_publication(connection, Standing::Progress(Some(end)), &[]);
    }

    fn refuse_subscriber(&mut self, connection: &mut Connection) {
        count_lost_subscriber(&mut self.context, connection);
        connection.closing = true;
    }
}
