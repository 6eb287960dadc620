//! Moves subscribers to the next leader in a planned hand-over (ADR 103).
//!
//! The old leader encodes each client's subscriptions as internal commands. The client's own node
//! sends those commands to the new leader, which runs nothing else until they arrive, so no message
//! is missed. `replica::lead::subscribers` decides when the new leader stops waiting.

use base::limits::RESUBSCRIBED_NAMES_MAX;
use engine::args::Args;
use engine::number::parse_i64;
use replication::ids::Term;

use crate::connection::Connection;
use crate::connection::session::SessionChange;
use crate::connection::subscriptions::Kind;
use crate::connection::tunnel::words::{ARRIVED, MOVED, RESUBSCRIBE, write_command};
use crate::core::Core;
use crate::routes::tunnel::session::session_of;

/// The number of this core's subscribers that the next leader must wait for.
pub(crate) fn count_movable(core: &Core) -> usize {
    core.clients.connections.iter().filter(|it| is_movable(core, it)).count()
}

/// At the old leader: moves a local client's subscriptions to a tunnel. Returns false on failure.
pub(crate) fn move_to_leader(core: &mut Core, connection: &mut Connection) -> bool {
    let Some(commands) = encode(core, connection, b"") else { return false };
    let Core { context, pubsub, tunnels, .. } = core;
    pubsub.unsubscribe_all(context, connection);
    connection.subscribed_upstream = true;
    connection.change_session(SessionChange::EventClasses(context.config.notified));
    let mut tunnel = tunnels.take_tunnel(connection);
    tunnel.session = session_of(connection);
    tunnel.queue.set_session(tunnel.session.clone());
    tunnel.resubscription = commands;
    connection.tunnel = Some(tunnel);
    tunnels.dirty.push(connection.id);
    true
}

/// At the old leader: returns the subscriptions of a proxied client to its follower.
pub(crate) fn send_to_follower(core: &Core, connection: &mut Connection) {
    if let Some(commands) = encode(core, connection, MOVED) {
        connection.replies.begin().0.extend(commands);
    }
}

/// At the new leader: restores subscriptions, or disconnects the client if it has arrived too late.
#[cold]
pub(crate) fn resubscribe(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    let Core { context, store, replication, pubsub, .. } = core;
    let number = |at| args.get(at).and_then(parse_i64).and_then(|it| u64::try_from(it).ok());
    let is_awaited = number(1).is_some_and(|term| replication.awaits_subscribers_of(Term(term)));
    let kind = number(2).and_then(|it| Kind::ALL.get(it as usize));
    connection.uncount_internal_command();
    let Some(&kind) = kind.filter(|_| is_awaited && args.len() > 4) else {
        return connection.closing = true;
    };
    pubsub.resubscribe(context, connection, kind, args.iter_from(4));
    pubsub.update_proxied_classes(context, &mut store.shards, connection);
    context.budget.spend_time(args.len());
    if number(3) == Some(0) {
        connection.replies.allows_backlog = false;
        replication.report_subscriber(context);
        if connection.is_tunnelled() {
            connection.replies.begin().0.extend_from_slice(ARRIVED);
        }
    }
}

/// A leader that shuts down cannot move its own clients, which must connect to another node.
fn is_movable(core: &Core, connection: &Connection) -> bool {
    connection.can_move_subscriptions()
        && (connection.is_tunnelled() || !core.replication.handover.stops())
}

/// Encodes the commands that restore a client's subscriptions, each preceded by `marker`.
fn encode(core: &Core, connection: &Connection, marker: &[u8]) -> Option<Vec<u8>> {
    let term = core.replication.handed_over_term().filter(|_| is_movable(core, connection))?;
    let (term, subscriptions) = (term.0.to_string(), connection.subscriptions.as_ref()?);
    let mut left_count: usize = Kind::ALL.iter().map(|kind| subscriptions.count(*kind)).sum();
    let mut out = Vec::new();
    for kind in Kind::ALL {
        let names = Vec::from_iter(subscriptions.names(kind).iter().map(|name| &name[..]));
        for names in names.chunks(RESUBSCRIBED_NAMES_MAX) {
            left_count -= names.len();
            let [kind, more] = [kind as u8, u8::from(left_count > 0)].map(|it| [b'0' + it]);
            let head: [&[u8]; 4] = [RESUBSCRIBE, term.as_bytes(), &kind, &more];
            out.extend_from_slice(marker);
            write_command(&mut out, [&head[..], names].concat().into_iter());
        }
    }
    Some(out)
}
