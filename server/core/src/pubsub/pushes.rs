//! Messages for single clients: invalidations and the lines of MONITOR.
//!
//! Invariant: a push follows the replies to all commands that its client has begun. So an
//! invalidation never overtakes the value that it is about.

use engine::keyspace::notices::Client;
use engine::reply::{Protocol, Reply};

use super::Pubsub;
use super::deliver::{DeliveryBudget, begin_push};
use crate::clients::Clients;
use crate::connection::Connection;
use crate::connection::listener::conn_of;
use crate::connection::subscriptions::Name;
use crate::context::Context;
use crate::mesh::message::Message;
use crate::mesh::notifications::{Push, PushBody, TrackingMessage};

impl Pubsub {
    pub(super) fn send_pushes(&mut self, context: &mut Context) {
        let from = context.id;
        for (core, pushes) in std::mem::take(&mut self.pushes.outgoing) {
            self.undelivered_bytes += pushes.iter().map(|push| push.bytes).sum::<usize>();
            if core == from {
                self.pushes.receive(from, pushes);
            } else {
                let update = Box::new(TrackingMessage::Pushes(pushes));
                context.outbox.send(core, Message::Tracking { from, update });
            }
        }
    }

    /// Delivers queued pushes to this core's clients, within the turn's budget.
    pub(super) fn deliver_pushes(&mut self, clients: &mut Clients) {
        let mut budget = DeliveryBudget::per_turn();
        while !budget.is_spent()
            && let Some((from, Push { to, body, bytes })) = self.pushes.incoming.pop_front()
        {
            self.has_delivered_bytes = true;
            self.delivered_bytes[usize::from(from)] += bytes;
            let conn = conn_of(to);
            match (clients.connections.get_mut(conn).filter(|it| !it.closing), body) {
                (Some(connection), body) => {
                    budget.spend(bytes, !connection.dirty);
                    write_push(connection, to, body);
                    clients.connections.note(conn);
                    clients.mark_dirty(conn);
                }
                (None, PushBody::Invalidate { tracker, .. }) if tracker != to => {
                    self.pushes.add(tracker, PushBody::RedirectBroken(to), 0);
                }
                (None, _) => {}
            }
        }
    }
}

/// Drops the push if the client has since turned tracking or MONITOR off.
fn write_push(connection: &mut Connection, recipient: Client, body: PushBody) {
    let tracking = connection.listening.tracking();
    match body {
        PushBody::Invalidate { tracker, .. } if tracker == recipient && tracking.is_none() => {}
        PushBody::Invalidate { keys, .. } => write_invalidation(connection, keys.as_deref()),
        PushBody::RedirectBroken(lost_target) => {
            let redirect = tracking.and_then(|tracking| tracking.redirect);
            let Some((id, _)) = redirect.filter(|(_, target)| *target == lost_target) else {
                return;
            };
            connection.listening.is_redirect_broken = true;
            if connection.protocol == Protocol::Resp3 {
                let mut reply = Reply::new(begin_push(connection), Protocol::Resp3);
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.integer(id as i64);
            }
        }
        PushBody::Commands(lines) if connection.listening.monitors() => {
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                begin_push(connection).extend_from_slice(line);
            }
        }
        PushBody::Commands(_) => {}
    }
}

/// A RESP2 client gets invalidations only as a subscribed REDIRECT target.
pub(crate) fn write_invalidation(connection: &mut Connection, keys: Option<&[Name]>) {
    let protocol = connection.protocol;
    let is_redirected = connection.listening.is_target && connection.is_subscribed();
    let header: &[&[u8]] = match protocol {
        Protocol::Resp3 => &[b"invalidate"],
        Protocol::Resp2 if is_redirected => &[b"message", b"__redis__:invalidate"],
        Protocol::Resp2 => return,
    };
    let mut reply = Reply::new(begin_push(connection), protocol);
    reply.push(header.len() + 1);
    header.iter().for_each(|field| reply.bulk(field));
    let Some(keys) = keys else { return reply.null() };
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
}
