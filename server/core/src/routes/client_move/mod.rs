//! A connection whose commands mostly run at one other core moves to that core (ADR 93).
//!
//! Gain: its commands need no messages between cores any more. For the same reason, the clients of
//! an inactive core move to the active ones, and spread out again when more become active. New
//! clients begin on the active cores. Listeners cannot move, so they spread out before they listen.
//!
//! Invariant: nothing refers to a connection when it leaves, and no reply is owed to it.
//! Invariant: a request about clients finds it at the source, or waits for it at the target.

pub(crate) mod state;

use base::limits::{COMMANDS_AHEAD_MAX, GATHERED_SUBSCRIPTIONS_MAX, RELOCATION_COMMANDS};
use base::machine::io::{ConnId, MovedClient, Output};
use base::placement::{ActiveCores, client_cores};
use engine::command::property::Property;
use engine::command::table::find_command;
use faults::Fault;

use crate::admin::permissions::refresh_login;
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::mesh::message::Message;
use crate::mesh::routing::client_move::MoveMessage;
use crate::metrics::counters::Counter;
use crate::replica::leadership::Admission;

/// A core accepts clients up to almost twice its share plus this number. Otherwise one hot key
/// would bring all network work to one core.
const SURPLUS_CLIENTS: usize = 8;

/// The active cores, if a client that begins there can leave when more become active.
pub(crate) fn cores_for_clients(core: &Core) -> Option<ActiveCores> {
    let can_leave = core.context.config.client_move_threshold > 0
        && core.replication.leadership.admission() == Admission::Local;
    can_leave.then(|| core.context.active_cores())
}

/// Suspends a client and offers it to its preferred core. Called when `input` arrives.
#[cold]
pub(crate) fn offer(core: &mut Core, connection: &mut Connection, input: &[u8]) {
    let affinity = &mut connection.replies.affinity;
    let was_gathered = affinity.is_gathered && !affinity.is_relocating();
    affinity.is_gathered &= connection.commands_total < RELOCATION_COMMANDS;
    // Without a partial command, the runtime cannot borrow the client's buffer during the move.
    let is_idle = connection.may_run() && connection.query.is_empty();
    if !is_idle || was_gathered && !begins_listening(core, connection, input) {
        return;
    }
    if !is_movable(core, connection) {
        return;
    }
    let affinity = &mut connection.replies.affinity;
    if was_gathered {
        affinity.is_gathered = false;
        let (all, turn) = (client_cores(core.context.config.cores), next_turn(core));
        let target = (all.start + turn % all.len()) as u16;
        if target != core.context.id {
            suspend(core, connection, target, true);
        }
    } else if affinity.is_relocating() {
        relocate(core, connection);
    } else if let Some(target) = affinity.take_result(connection.commands_total) {
        suspend(core, connection, target, false);
    }
}

/// Whether the input turns tracking on, or subscribes while the node has many subscriptions.
fn begins_listening(core: &mut Core, connection: &Connection, input: &[u8]) -> bool {
    let is_crowded = core.pubsub.subscription_count() >= GATHERED_SUBSCRIPTIONS_MAX;
    let ahead = &mut core.clients.ahead;
    ahead.peek_into(&core.context, connection, input, COMMANDS_AHEAD_MAX);
    let mut specs = (0..ahead.count()).filter_map(|at| find_command(ahead.get(at, input).0).ok());
    specs.any(|it| it.is(Property::SetsTracking) || is_crowded && it.is(Property::Subscribes))
}

fn next_turn(core: &mut Core) -> usize {
    core.client_moves.relocations += 1;
    core.client_moves.relocations - 1 + usize::from(core.context.id)
}

/// Plans the moves that follow a change of the active cores. An idle client moves with its next
/// command. A busy one may never be idle again, so it moves now, while no reply is owed to it.
#[cold]
pub(crate) fn on_cores_changed(core: &mut Core, has_grown: bool) {
    let must_move = has_grown || !core.context.is_active_core();
    let mut busy = Vec::new();
    for connection in core.clients.connections.iter_mut() {
        connection.replies.affinity.relocate_at(must_move.then_some(RELOCATION_COMMANDS));
        busy.extend((!connection.query.is_empty()).then_some(connection.id));
    }
    let client_move_threshold = core.context.config.client_move_threshold;
    for conn in busy {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        if connection.replies.affinity.is_due(client_move_threshold, connection.commands_total)
            && connection.may_run()
            && !connection.has_partial_work(core.context.settings.shared_bytes_min)
            && is_movable(core, &mut connection)
        {
            relocate(core, &mut connection);
        }
        core.clients.connections.put_back(connection);
    }
}

/// Offers a client to the next active core in turn.
fn relocate(core: &mut Core, connection: &mut Connection) {
    let (active, local_core) = (core.context.active_cores(), core.context.id);
    let groups = client_cores(active.count());
    let target = active.core_of_group(groups.start + next_turn(core) % groups.len());
    // A client whose move fails tries again.
    let retry_at = connection.commands_total + RELOCATION_COMMANDS;
    connection.replies.affinity.relocate_at((target != local_core).then_some(retry_at));
    if target != local_core {
        suspend(core, connection, target, true);
    }
}

fn suspend(core: &mut Core, connection: &mut Connection, target: u16, is_relocation: bool) {
    core.client_moves.unanswered_offers += 1;
    core.waiting.enter(connection, Waiting::Answer);
    let (from, conn) = (core.context.id, connection.id);
    send(core, target, MoveMessage::Offer { from, conn, is_relocation });
}

#[cold]
pub(crate) fn on_message(core: &mut Core, message: MoveMessage) {
    match message {
        MoveMessage::Offer { from, conn, is_relocation } => {
            let is_accepted = allows_moves(core) && (is_relocation || has_room(core));
            core.client_moves.expected += usize::from(is_accepted);
            send(core, from, MoveMessage::Verdict { from: core.context.id, conn, is_accepted });
        }
        MoveMessage::Verdict { from, conn, is_accepted } => {
            core.client_moves.unanswered_offers -= 1;
            if is_accepted {
                core.client_moves.leaving.push((conn, from));
            } else if let Some(connection) = core.clients.connections.take(conn) {
                resume(core, connection);
            }
        }
        MoveMessage::Cancel => finish_arrival(core),
        MoveMessage::State { connection } => {
            core.client_moves.awaiting_socket.insert(connection.client_id, connection);
        }
    }
}

/// Runs at the end of a turn, since the runtime delivers a client's input until then.
#[cold]
pub(crate) fn hand_over(core: &mut Core) {
    for (conn, to) in std::mem::take(&mut core.client_moves.leaving) {
        let mut taken = core.clients.connections.take(conn);
        let Some(connection) = taken.take_if(|connection| is_movable(core, connection)) else {
            send(core, to, MoveMessage::Cancel);
            if let Some(connection) = taken {
                resume(core, connection);
            }
            continue;
        };
        core.clients.connections.on_moved_out(&connection);
        let bytes = MovedClient::encode(connection.client_id);
        send(core, to, MoveMessage::State { connection });
        // The state must reach the target before the socket.
        core.context.flush_outbox();
        core.context.outputs.push(Output::HandOver { conn, to, bytes });
    }
}

/// The socket has arrived. Catches up on what happened to all clients while it was in transit.
#[cold]
pub(crate) fn on_socket(core: &mut Core, conn: ConnId, client_id: u64) {
    let arrived = core.client_moves.awaiting_socket.remove(&client_id);
    let mut connection = arrived.expect("the state precedes the socket");
    let auth = &mut core.context.auth;
    auth.tokens.next_expiry_ns = auth.tokens.next_expiry_ns.min(connection.login.expires_ns);
    let may_stay =
        Fault::MovedClientUnchecked.is_injected() || refresh_login(&core.context, &mut connection);
    connection.id = conn;
    if connection.replies.affinity.is_relocating() {
        connection.replies.affinity.relocate_at(None);
    }
    connection.waiting = Waiting::Nothing;
    connection.dirty = false;
    connection.runnable = false;
    connection.receive_paused = false;
    core.clients.connections.on_moved_in(*connection);
    core.context.counters.add(Counter::ClientsMoved, 1);
    match may_stay {
        true => core.clients.mark_runnable(conn),
        false => core.close_connection(conn),
    }
    finish_arrival(core);
}

fn finish_arrival(core: &mut Core) {
    core.client_moves.expected -= 1;
    if core.client_moves.expected == 0 {
        for (requester, request) in std::mem::take(&mut core.client_moves.deferred_requests) {
            core.answer_deferred_request(requester, &request);
        }
    }
}

fn resume(core: &mut Core, mut connection: Box<Connection>) {
    connection.waiting = Waiting::Nothing;
    core.reschedule_connection(connection);
}

fn allows_moves(Core { context, replication, clients, client_moves, .. }: &Core) -> bool {
    replication.leadership.admission() == Admission::Local
        && replication.handover.is_idle()
        && !replication.are_commands_paused()
        && !context.lifecycle.is_draining()
        && context.client_drain.wake_ns.is_none()
        && clients.listings.is_empty()
        && client_moves.deferred_requests.is_empty()
        && context.host.can_move_clients()
}

fn has_room(Core { context, clients, client_moves, .. }: &Core) -> bool {
    let cores = client_cores(context.active_cores().count());
    let share = clients.connections.served_by_node() / cores.len();
    // With two cores, twice the share would be every client.
    let clients_max = share + share * (cores.len() - 1) / cores.len() + SURPLUS_CLIENTS;
    cores.contains(&context.active_cores().group_of(context.id))
        && clients.connections.served() + client_moves.expected < clients_max
}

fn is_movable(core: &Core, c: &mut Connection) -> bool {
    let is_direct = c.tunnel.is_none() && !c.is_tunnelled() && c.scope.is_none();
    let is_referenced = c.is_subscribed()
        || c.listening.is_bound_to_leader()
        || !c.watched.is_empty()
        || c.export_id.is_some()
        || c.messages.is_listed
        || c.polled;
    is_direct
        && c.replies.is_empty()
        && !(is_referenced || c.closing || c.ended || c.has_unreleased(&core.store.released))
        && !core.clients.connections.reserved.contains(&c.id)
        && allows_moves(core)
}

fn send(core: &mut Core, to: u16, message: MoveMessage) {
    core.context.outbox.send(to, Message::ClientMove(message));
}
