//! The last step of a turn: passes the replies that are ready to the runtime.

use base::machine::io::{ConnId, Output};
use engine::reply::Protocol;

use crate::clients::note_sending;
use crate::connection::departure::Departure;
use crate::core::Core;

/// A smaller reply is not worth measuring the client's memory for, as that is done after the send.
const NOTED_BYTES_MIN: usize = 1 << 10;

impl Core {
    pub(crate) fn send_replies(&mut self) {
        if self.clients.dirty.is_empty() || self.replication.withholds_replies(&self.context) {
            return;
        }
        let mut dirty = self.clients.take_dirty();
        for conn in dirty.drain(..) {
            self.send_reply(conn);
        }
        // Closing a connection may have unblocked others, which send in the next turn.
        dirty.append(&mut self.clients.dirty);
        self.clients.dirty = dirty;
    }

    fn send_reply(&mut self, conn: ConnId) {
        if self.enforce_output_limit(conn) {
            return;
        }
        // Messages add to a subscriber's memory even while nothing can be sent to it.
        if self.clients.connections.get(conn).is_some_and(|it| it.subscriptions.is_some()) {
            self.clients.connections.note(conn);
        }
        let released = &self.store.released;
        let Some(connection) = self.clients.connections.get_mut(conn) else { return };
        connection.dirty = false;
        if connection.is_dropped {
            return self.close_connection(conn);
        }
        if connection.replies.kept.is_frozen {
            return;
        }
        connection.replies.open(|shard| released[usize::from(shard)]);
        // A message leaves before the reply to its command. The next turn publishes it.
        if connection.has_due_message() {
            return self.clients.mark_dirty(conn);
        }
        if connection.sync.is_running {
            return super::sync::intercept_replies(self, conn);
        }
        if connection.delays_ready_replies() {
            return;
        }
        if let Some(bytes) = connection.replies.take_ready() {
            if let Some(subscriptions) = &mut connection.subscriptions {
                subscriptions.has_sent_all_replies |=
                    connection.protocol == Protocol::Resp2 && !connection.replies.has_held();
            }
            connection.check_replies([&bytes[..]]);
            connection.free_kept_input();
            if connection.unheard {
                return self.on_sent(conn, bytes);
            }
            let await_sent = note_sending(&mut self.context, connection, bytes.len());
            if bytes.len() >= NOTED_BYTES_MIN {
                self.clients.connections.note(conn);
            }
            self.context.outputs.push(Output::Send { conn, bytes, await_sent });
        } else if let Some(bytes) = connection.replies.take_spliced().map(Box::new) {
            connection.check_replies(bytes.parts());
            connection.free_kept_input();
            if connection.unheard {
                return self.on_sent(conn, bytes.buffer);
            }
            let await_sent = note_sending(&mut self.context, connection, bytes.len());
            self.clients.connections.note(conn);
            self.context.outputs.push(Output::SendSpliced { conn, bytes, await_sent });
        } else if connection.closing && connection.replies.is_empty() {
            match connection.farewell.take() {
                Some(text) => {
                    connection.replies.begin().0.extend_from_slice(text);
                    self.send_reply(conn);
                }
                None if connection.departure == Departure::Cut => self.begin_lingering(conn),
                None if connection.departure == Departure::Lingering => {}
                None => self.close_connection(conn),
            }
        } else if connection.replies.is_empty()
            && !connection.query.is_empty()
            && let Some(connection) = self.clients.connections.take(conn)
        {
            // The released commands sent no reply, so no send completion will resume the client.
            self.reschedule_connection(connection);
        }
    }
}
