//! Moves subscribers to the next leader in a planned hand-over, and tracking clients in any change
//! of leader (ADR 103).
//!
//! The old leader encodes each client's subscriptions as internal commands. The client's own node
//! sends those commands to the new leader, which runs nothing else until they arrive, so no message
//! is missed. `replica::lead::subscribers` decides when the new leader stops waiting.

use base::limits::RESUBSCRIBED_NAMES_MAX;
use engine::args::Args;
use engine::number::parse_i64;
use faults::Fault;
use replication::ids::Term;

use crate::connection::Connection;
use crate::connection::listener::{Mode, parse_tracking};
use crate::connection::session::SessionChange;
use crate::connection::subscriptions::Kind;
use crate::connection::tunnel::words::{AGAIN, ARRIVED, MOVED, RESUBSCRIBE, TRACK, write_command};
use crate::core::Core;
use crate::pubsub::pushes::write_invalidation;
use crate::routes::tunnel::session::session_of;
use crate::routes::tunnel::upstream::empty_cache;

/// The number of this core's subscribers that the next leader must wait for.
pub(crate) fn count_movable(core: &Core) -> usize {
    core.clients.connections.iter().filter(|it| is_movable(core, it)).count()
}

/// At the old leader: moves a local client's subscriptions and tracking to a tunnel. Returns false
/// on failure.
pub(crate) fn move_to_leader(core: &mut Core, connection: &mut Connection) -> bool {
    let commands = encode(core, connection, b"");
    if !can_move(core, connection) || commands.is_none() && connection.subscriptions.is_some() {
        return false;
    }
    let Core { context, store, pubsub, tunnels, .. } = core;
    if commands.is_some() {
        pubsub.unsubscribe_all(context, connection);
        connection.subscribed_upstream = true;
        connection.change_session(SessionChange::EventClasses(context.config.notified));
    }
    let mut tunnel = tunnels.take_tunnel(connection);
    tunnel.session = session_of(connection);
    tunnel.queue.set_session(tunnel.session.clone());
    tunnel.resubscription = commands.unwrap_or_default();
    let state = &connection.listening;
    tunnel.observer.tracking = state.tracking().cloned();
    tunnel.observer.is_caching_given =
        state.is_caching_given && (state.keeps_caching || connection.transaction.is_some());
    pubsub.set_tracking(context, &mut store.shards, connection, None);
    connection.tunnel = Some(tunnel);
    tunnels.dirty.push(connection.id);
    empty_cache(connection);
    true
}

/// At the old leader: returns the subscriptions of a proxied client to its follower.
pub(crate) fn send_to_follower(core: &Core, connection: &mut Connection) {
    if let Some(commands) = encode(core, connection, MOVED) {
        connection.replies.begin().0.extend(commands);
    }
}

/// At the new leader: runs an internal command of this module. Returns false for any other.
#[cold]
pub(crate) fn obey(core: &mut Core, connection: &mut Connection, args: Args<'_>) -> bool {
    match args.at(0) {
        RESUBSCRIBE => resubscribe(core, connection, args),
        TRACK => connection.closing |= resume_tracking(core, connection, args).is_none(),
        // A subscriber that has come from the previous leader may have got the message there.
        AGAIN => {
            connection.closing |=
                !core.replication.has_only_own_subscribers() && !Fault::PublishedTwice.is_injected()
        }
        _ => return false,
    }
    connection.uncount_internal_command();
    true
}

/// Turns tracking on again. Fails if the client must be disconnected.
fn resume_tracking(core: &mut Core, connection: &mut Connection, args: Args<'_>) -> Option<()> {
    let Core { context, store, replication, pubsub, .. } = core;
    let tracking = (args.len() > 2).then(|| parse_tracking(args, None).ok()?.0)??;
    // A node that replays its own client's commands may have lost the lead again.
    if !connection.is_tunnelled() && replication.leadership.has_lost_leadership() {
        return None;
    }
    let is_broadcast = tracking.mode == Mode::Broadcast;
    pubsub.set_tracking(context, &mut store.shards, connection, Some(tracking));
    connection.listening.set_caching(args.at(1) == b"1");
    connection.listening.keeps_caching = true;
    if is_broadcast {
        // The client may have cached values through other connections since its last invalidation.
        write_invalidation(connection, None);
    }
    connection.may_keep_listening().then_some(())
}

/// Restores subscriptions, or disconnects the client if it has arrived too late.
fn resubscribe(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    let Core { context, store, replication, pubsub, .. } = core;
    let number = |at| args.get(at).and_then(parse_i64).and_then(|it| u64::try_from(it).ok());
    let is_awaited = number(1).is_some_and(|term| replication.awaits_subscribers_of(Term(term)));
    let kind = number(2).and_then(|it| Kind::ALL.get(it as usize));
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

fn is_movable(core: &Core, connection: &Connection) -> bool {
    connection.subscriptions.is_some() && can_move(core, connection)
}

/// A leader that shuts down cannot move its own clients, which must connect to another node.
fn can_move(core: &Core, connection: &Connection) -> bool {
    connection.can_listen_elsewhere()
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
