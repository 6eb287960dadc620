//! Writes events to the audit log. If none is configured, no line is formatted.

use base::machine::audit::Line;

use super::Context;
use crate::connection::Connection;

impl Context {
    /// Logs an event that no client caused.
    #[cold]
    pub(crate) fn audit(&self, event: &str, add_fields: impl FnOnce(Line) -> Line) {
        if let Some(queue) = self.host.audit_queue() {
            queue.push(add_fields(
                Line::new(self.now.unix_us, event).number("node", self.node.node),
            ));
        }
    }

    /// Logs an event caused by a client, with the client's current user.
    pub(crate) fn audit_client(
        &self,
        event: &str,
        connection: &Connection,
        add_fields: impl FnOnce(Line) -> Line,
    ) {
        self.audit(event, |line| {
            let line = line.text("client", connection.peer.to_string());
            let line = line.number("id", connection.client_id);
            add_fields(match self.auth.is_unauthenticated(connection) {
                true => line,
                false => line.text("user", &connection.login.user().name),
            })
        });
    }
}
