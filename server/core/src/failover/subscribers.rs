//! Moves subscribers and tracking clients to the next leader (ADRs 103 and 126).
//!
//! In a hand-over, the old leader encodes each client's subscriptions as internal commands. The
//! client's own node sends those to the new leader, which runs nothing else until they arrive, so
//! no message is missed. `replica::lead::subscribers` decides when that wait ends.
//!
//! After any other change of leader, a subscriber gets what it has missed from `messages`.

use base::limits::RESUBSCRIBED_NAMES_MAX;
use base::machine::messages::Position;
use engine::args::Args;
use engine::number::parse_i64;
use faults::Fault;
use replication::ids::Term;

use super::doubt::count_disconnect;
use crate::connection::Connection;
use crate::connection::listener::{Mode, parse_tracking};
use crate::connection::publication::Standing;
use crate::connection::session::SessionChange;
use crate::connection::subscriptions::{Cursor, Kind};
use crate::connection::tunnel::queue::settlement::DoubtCause;
use crate::connection::tunnel::words::{
    AGAIN, ARRIVED, MOVED, RESUBSCRIBE, RESUME, TRACK, write_command,
};
use crate::core::Core;
use crate::pubsub::deliver::write_publication;
use crate::pubsub::pushes::write_invalidation;
use crate::routes::tunnel::session::session_of;
use crate::routes::tunnel::upstream::{count_lost_subscriber, empty_cache};

/// The number of this core's subscribers that the next leader must wait for.
pub(crate) fn count_movable(core: &Core) -> usize {
    core.clients.connections.iter().filter(|it| is_movable(core, it)).count()
}

/// At the old leader: moves a local client's subscriptions and tracking to a tunnel. Returns false
/// on failure.
pub(crate) fn move_to_leader(core: &mut Core, connection: &mut Connection) -> bool {
    let has_cursor = connection.subscriptions.as_ref().is_some_and(|it| it.cursor.is_some());
    let commands = encode(core, connection, b"");
    let is_subscribed = connection.subscriptions.is_some();
    if !can_move(core, connection) || is_subscribed && commands.is_none() && !has_cursor {
        return false;
    }
    let Core { context, store, pubsub, tunnels, .. } = core;
    let mut tunnel = tunnels.take_tunnel(connection);
    if let Some(subscriptions) = connection.subscriptions.as_deref().cloned() {
        tunnel.subscriber.subscriptions = subscriptions;
        pubsub.unsubscribe_all(context, connection);
        connection.subscribed_upstream = true;
        connection.change_session(SessionChange::EventClasses(context.config.notified));
    }
    tunnel.session = session_of(connection);
    tunnel.queue.set_session(tunnel.session.clone());
    tunnel.resubscription = tunnel.subscriber.encode_resumption(0).unwrap_or_default();
    tunnel.incoming_subscriptions = commands.unwrap_or_default();
    tunnel.follow_hand_over();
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
        RESUME => connection.closing |= resume(core, connection, args).is_none(),
        TRACK => connection.closing |= resume_tracking(core, connection, args).is_none(),
        AGAIN if may_publish_again(core, args) || Fault::PublishedTwice.is_injected() => {}
        AGAIN => {
            count_disconnect(&mut core.context, connection, DoubtCause::Unlogged);
            connection.closing = true;
        }
        _ => return false,
    }
    connection.uncount_internal_command();
    true
}

/// Whether no connected subscriber can have a message of the commands that follow. Those commands
/// were lost in the terms that `args` names, and the log has no outcome of them.
fn may_publish_again(core: &Core, args: Args<'_>) -> bool {
    let Core { context, replication, pubsub, .. } = core;
    let [last_term, first_term] = [1, 2].map(|at| number(args, at));
    match pubsub.is_sequenced(context) {
        true => first_term.is_some_and(|it| it > context.shared.messages.unlogged_term()),
        false => {
            last_term.is_some_and(|it| it < context.first_shard_term.0)
                && replication.has_only_own_subscribers()
        }
    }
}

/// Turns tracking on again. Fails if the client must be disconnected.
fn resume_tracking(core: &mut Core, connection: &mut Connection, args: Args<'_>) -> Option<()> {
    let Core { context, store, pubsub, .. } = core;
    let tracking = (args.len() > 2).then(|| parse_tracking(args, None).ok()?.0)??;
    let is_broadcast = tracking.mode == Mode::Broadcast;
    pubsub.set_tracking(context, &mut store.shards, connection, Some(tracking));
    connection.listening.set_caching(args.at(1) == b"1");
    connection.listening.keeps_caching = true;
    if is_broadcast {
        // The client may have cached values through other connections since its last invalidation.
        write_invalidation(connection, None);
    }
    // A node that replays its own client's commands may have been deposed since its election.
    let is_deposed = !connection.is_tunnelled() && core.replication.leadership.is_follower();
    if is_deposed && (connection.is_tunnel_busy() || !move_to_leader(core, connection)) {
        count_lost_subscriber(&mut core.context, connection);
        return None;
    }
    connection.may_keep_listening().then_some(())
}

/// Restores subscriptions, or disconnects the client if it has arrived too late.
fn resubscribe(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    let is_awaited = is_awaited(core, args);
    let Core { context, store, pubsub, .. } = core;
    let kind = number(args, 2).and_then(|it| Kind::ALL.get(it as usize));
    let Some(&kind) = kind.filter(|_| is_awaited && args.len() > 4) else {
        count_lost_subscriber(context, connection);
        return connection.closing = true;
    };
    let since = context.shared.messages.now();
    pubsub.resubscribe(context, connection, kind, args.iter_from(4).map(|name| (name, since)));
    pubsub.update_proxied_classes(context, &mut store.shards, connection);
    context.budget.spend_time(args.len());
    if number(args, 3) == Some(0) {
        arrive(core, connection);
    }
}

/// Restores subscriptions and their cursor. Fails if the command is malformed.
fn resume(core: &mut Core, connection: &mut Connection, args: Args<'_>) -> Option<()> {
    let position = |bytes: &[u8]| bytes.try_into().ok().map(Position::decode);
    let copy_count = number(args, 4)?.try_into().ok()?;
    let cursor = Cursor { position: position(args.at(3))?, copy_count };
    let subscription = |at| {
        let (kind, since) = args.at(at).split_first()?;
        Some((*kind, args.get(at + 1)?, position(since)?))
    };
    let all: Vec<_> = (5..args.len()).step_by(2).map(subscription).collect::<Option<_>>()?;
    let Core { context, store, pubsub, .. } = core;
    for kind in Kind::ALL {
        let names = all.iter().filter(|it| it.0 == kind as u8).map(|it| (it.1, it.2));
        pubsub.resubscribe(context, connection, kind, names);
    }
    pubsub.update_proxied_classes(context, &mut store.shards, connection);
    context.budget.spend_time(args.len());
    let subscriptions = connection.subscriptions.as_mut()?;
    subscriptions.cursor = Some(cursor);
    subscriptions.is_resuming = true;
    if number(args, 2) == Some(0) && is_awaited(core, args) {
        subscriptions.is_resuming = false;
        arrive(core, connection);
    } else if number(args, 2) == Some(0) {
        connection.replies.allows_backlog = false;
        core.resume_subscriber(connection);
    }
    Some(())
}

fn number(args: Args<'_>, at: usize) -> Option<u64> {
    parse_i64(args.get(at)?)?.try_into().ok()
}

/// Whether this leader has run no command since the hand-over that a subscriber's command names.
fn is_awaited(core: &Core, args: Args<'_>) -> bool {
    number(args, 1).is_some_and(|term| core.replication.awaits_subscribers_of(Term(term)))
}

/// Ends the move of a subscriber that has missed nothing.
fn arrive(core: &mut Core, connection: &mut Connection) {
    let Core { context, replication, pubsub, .. } = core;
    connection.replies.allows_backlog = false;
    replication.report_subscriber(context);
    if pubsub.is_sequenced(context) {
        write_publication(connection, Standing::Progress(pubsub.log_position(context)), &[]);
    }
    if connection.is_tunnelled() {
        connection.replies.begin().0.extend_from_slice(ARRIVED);
    }
}

fn is_movable(core: &Core, connection: &Connection) -> bool {
    connection.subscriptions.is_some() && can_move(core, connection)
}

/// A leader that shuts down cannot move its own clients, which must connect to another node.
fn can_move(core: &Core, connection: &Connection) -> bool {
    connection.can_listen_elsewhere()
        && connection.subscriptions.as_ref().is_none_or(|it| !it.is_resuming)
        && (connection.is_tunnelled() || !core.replication.handover.stops())
}

/// Encodes the commands that restore a client's subscriptions, each preceded by `marker`.
fn encode(core: &Core, connection: &Connection, marker: &[u8]) -> Option<Vec<u8>> {
    let term = core.replication.handed_over_term().filter(|_| is_movable(core, connection))?;
    let (term, subscriptions) = (term.0.to_string(), connection.subscriptions.as_ref()?);
    let mut left_count: usize = Kind::ALL.iter().map(|kind| subscriptions.count(*kind)).sum();
    let mut out = Vec::new();
    for kind in Kind::ALL {
        let names = Vec::from_iter(subscriptions.names(kind).map(|name| &name[..]));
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
