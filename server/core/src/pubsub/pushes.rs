//! Messages for single clients: invalidations and the lines of MONITOR.
//!
//! Invariant: a push follows the replies to all commands that its client has begun. So an
//! invalidation never overtakes the value that it is about.

use engine::keyspace::notices::Client;
use engine::reply::{Protocol, Reply};

use super::Pubsub;
use super::deliver::{Allowance, begin_push};
use crate::clients::Clients;
use crate::connection::Connection;
use crate::connection::listener::conn_of;
use crate::connection::subscriptions::Name;
use crate::context::Context;
use crate::mesh::message::Message;
use crate::mesh::news::{Body, News, Push};

impl Pubsub {
    pub(super) fn send_pushes(&mut self, context: &mut Context) {
        let from = context.id;
        for (core, pushes) in std::mem::take(&mut self.pushes.outgoing) {
            self.undelivered_bytes += pushes.iter().map(|push| push.bytes).sum::<usize>();
            if core == from {
                self.pushes.receive(from, pushes);
            } else {
                let news = Box::new(News::Pushes(pushes));
                context.outbox.send(core, Message::News { from, news });
            }
        }
    }

    /// Delivers queued pushes to this core's clients, within the turn's budget.
    pub(super) fn deliver_pushes(&mut self, clients: &mut Clients) {
        let mut allowance = Allowance::of_a_turn();
        while !allowance.is_spent()
            && let Some((from, Push { to, body, bytes })) = self.pushes.incoming.pop_front()
        {
            self.delivered_bytes[usize::from(from)] += bytes;
            let conn = conn_of(to);
            match (clients.connections.get_mut(conn).filter(|it| !it.closing), body) {
                (Some(connection), body) => {
                    allowance.spend(bytes, !connection.dirty);
                    write_push(connection, to, body);
                    clients.connections.note(conn);
                    clients.mark_dirty(conn);
                }
                (None, Body::Invalidate { tracker, .. }) if tracker != to => {
                    self.pushes.add(tracker, Body::RedirectBroken(to), 0);
                }
                (None, _) => {}
            }
        }
    }
}

/// Drops the push if the client has since turned tracking or MONITOR off.
fn write_push(connection: &mut Connection, own: Client, body: Body) {
    let tracking = connection.listening.tracking();
    match body {
        Body::Invalidate { tracker, .. } if tracker == own && tracking.is_none() => {}
        Body::Invalidate { keys, .. } => write_invalidation(connection, keys.as_deref()),
        Body::RedirectBroken(gone) => {
            let redirect = tracking.and_then(|tracking| tracking.redirect);
            let Some((id, _)) = redirect.filter(|(_, target)| *target == gone) else { return };
            connection.listening.is_redirect_broken = true;
            if connection.protocol == Protocol::Resp3 {
                let mut reply = Reply::new(begin_push(connection), Protocol::Resp3);
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.integer(id as i64);
            }
        }
        Body::Commands(lines) if connection.listening.monitors() => {
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                begin_push(connection).extend_from_slice(line);
            }
        }
        Body::Commands(_) => {}
    }
}

/// A RESP2 client gets invalidations only as a subscribed REDIRECT target.
fn write_invalidation(connection: &mut Connection, keys: Option<&[Name]>) {
    let protocol = connection.protocol;
    let is_redirected = connection.listening.is_target && connection.is_subscribed();
    let head: &[&[u8]] = match protocol {
        Protocol::Resp3 => &[b"invalidate"],
        Protocol::Resp2 if is_redirected => &[b"message", b"__redis__:invalidate"],
        Protocol::Resp2 => return,
    };
    let mut reply = Reply::new(begin_push(connection), protocol);
    reply.push(head.len() + 1);
    head.iter().for_each(|word| reply.bulk(word));
    let Some(keys) = keys else { return reply.null() };
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
}
