//! With per-shard (spread) leaders: the effects on clients of gaining or losing one shard's
//! leadership (`docs/adr/0056`).
//!
//! Invariant: once leadership ends, nothing waits for an uncommitted entry of that shard, since
//! another leader will reuse its index.

use base::machine::io::ConnId;
use engine::slot::{shard_of_slot, slot_of};
use engine::system::SYSTEM_SHARD;

use super::Core;
use super::notices::notify_leader_moves;
use crate::backup::cuts;
use crate::connection::Connection;
use crate::connection::subscriptions::Kind;
use crate::connection::waiting::Waiting;
use crate::failover::lead::IN_DOUBT;
use crate::mesh::cuts::{CutMessage, DeclineReason, Step};
use crate::mesh::routing::forward::Answers;
use crate::mesh::spread::{LocalLeadState, SpreadMessage};
use crate::replica::leadership::Mode;
use crate::routes::tunnel::redirect::moved_to;
use crate::store::gate::Waiter;

/// Advances each shard's leadership, after the Raft groups were driven.
pub(crate) fn drive(core: &mut Core) {
    if core.replication.leadership.mode() == Mode::Single {
        switch_leader_mode(core, Mode::PerShard);
    }
    let Core { context, store, replication, .. } = core;
    let has_ticked = replication.spread.take_tick();
    if has_ticked {
        replication.drive_moves(context, store, &core.checkpoints.archiving);
        replication.check_leader_timeouts(context);
        replication.spread.update_memory_allowances(context);
        replication.drive_scheduled(context, store, &mut core.checkpoints);
    }
    while advance_leaderships(core) && core.context.lifecycle.failure().is_none() {
        core.replication.drive_scheduled(&mut core.context, &mut core.store, &mut core.checkpoints);
    }
    if has_ticked {
        core.context.local_shards().for_each(|shard| refresh_replica_readable(core, shard));
    }
    let replication = &mut core.replication;
    if !replication.spread.is_configured()
        && !replication.replicas.iter().any(|(_, it)| it.is_executing())
    {
        switch_leader_mode(core, Mode::Single);
    }
    core.memory.account.set_part_count(core.replication.max_shards_per_node());
    core.replication.spread.send_reports(&mut core.context);
    core.replication.send_urgent_events(&core.context);
    process_local_updates(core);
    if core.checkpoints.archiving.cutting.is_active() {
        cuts::drive(core);
        process_local_updates(core);
    }
    if core.checkpoints.archiving.unlogged.is_active() {
        cuts::log_cuts(core);
    }
    if core.replication.spread.take_leaders_changed() || has_ticked {
        core.waiting.wake_for_leads();
    }
    let mut is_complete = true;
    for body in core.replication.spread.take_published() {
        is_complete &= core.pubsub.on_peer_publications(&mut core.context, &body);
    }
    if !is_complete {
        tracing::info!(
            core = core.context.id,
            "Pub/Sub messages were lost; disconnecting subscribers"
        );
        for other_core in core.context.other_cores() {
            core.context.send_spread_update(other_core, SpreadMessage::MessagesLost);
        }
        disconnect_on_message_loss(core);
    }
    if has_ticked {
        tick_subscribers(core);
    }
}

/// Reports lost Pub/Sub messages to peers, and ends the subscriptions that this node cannot serve.
fn tick_subscribers(core: &mut Core) {
    if core.replication.has_lost_publications(core.context.now.mono_ns) {
        send_publications(core);
    }
    for shard in core.replication.spread.take_due_unsubscribes(core.context.now.mono_ns) {
        unsubscribe_shard_channels(core, shard);
    }
    if core.replication.membership.is_excluded() {
        disconnect_on_message_loss(core);
    }
}

fn unsubscribe_shard_channels(core: &mut Core, shard: u16) {
    let shard_count = core.store.shards.count();
    let is_in_shard = |name: &[u8]| shard_of_slot(slot_of(name), shard_count) == usize::from(shard);
    let subscribers =
        core.clients.connections.iter().filter(|it| it.subscription_count(Kind::Shard) > 0);
    for conn in subscribers.map(|it| it.id).collect::<Vec<_>>() {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        core.pubsub.unsubscribe_moved_channels(&mut core.context, &mut connection, is_in_shard);
        core.reschedule_connection(connection);
    }
}

/// Processes the messages that this core sent to itself.
pub(crate) fn process_local_updates(core: &mut Core) {
    while core.context.has_local_updates() {
        for it in core.context.take_local_updates() {
            on_message(core, it);
        }
    }
}

/// Returns whether a group has to be driven again.
fn advance_leaderships(core: &mut Core) -> bool {
    let mut has_progress = false;
    for shard in core.replication.replicas.take_driven() {
        let Core { context, store, replication, .. } = core;
        if !replication.must_stop_serving(context, store, shard) {
            has_progress |= replication.advance_shard_leadership(context, store, shard);
        }
        if replication.must_stop_serving(context, store, shard) {
            end_leadership(core, shard);
            has_progress = true;
            continue;
        }
        let (state, lease_until_ns) = core.replication.local_lead_state(shard);
        core.replication.spread.set_lease(shard, lease_until_ns);
        refresh_replica_readable(core, shard);
        broadcast_leader_state(core, shard, state);
    }
    has_progress
}

/// Notifies all cores when a local shard becomes readable or unreadable at the replica port. Wakes
/// the readers that are blocked on it.
pub(crate) fn refresh_replica_readable(core: &mut Core, shard: u16) {
    let is_readable = core.replication.is_copy_usable(&core.context, shard);
    if is_readable != core.replication.spread.leadership(shard).has_readable_copy {
        for other_core in core.context.other_cores() {
            core.context
                .send_spread_update(other_core, SpreadMessage::ReplicaReadable(shard, is_readable));
        }
        on_replica_readable(core, shard, is_readable);
    }
    if is_readable {
        core.waiting.wake_keys(&core.store.shards, &[shard]);
    }
}

fn on_replica_readable(core: &mut Core, shard: u16, is_readable: bool) {
    core.replication.spread.set_copy_readable(shard, is_readable);
    if !is_readable {
        detach_clients(core, shard);
    }
}

pub(super) fn broadcast_leader_state(core: &mut Core, shard: u16, state: LocalLeadState) {
    if core.replication.spread.here(shard) != state {
        for other_core in core.context.other_cores() {
            core.context.send_spread_update(other_core, SpreadMessage::Here(shard, state));
        }
        on_leader_state(core, shard, state);
    }
}

/// Ends a shard's leadership. Clients with uncommitted writes get an "outcome unknown" error.
fn end_leadership(core: &mut Core, shard: u16) {
    cuts::decline(core, DeclineReason::LeadEnds);
    let Core { context, store, clients, .. } = core;
    let released = store.released[usize::from(shard)];
    for waiter in store.gate.forget_shard(shard, released) {
        match waiter {
            Waiter::Answers { core: to, answers } => {
                let (mut errors, text) = (Box::<Answers>::default(), format!("-{IN_DOUBT}\r\n"));
                for (conn, ticket, _) in answers.iter() {
                    context.count_error(IN_DOUBT.as_bytes());
                    errors.push(conn, ticket, (text.as_bytes(), None));
                }
                context.outbox.send_answers(to, errors);
            }
            Waiter::Trip { core: to, id } => {
                context.send_spread_update(to, SpreadMessage::InDoubt { trip: id })
            }
            // Local connections are handled below. `Parts` occurs only with a single leader.
            Waiter::Connection(_) | Waiter::Parts { .. } => {}
        }
    }
    let in_doubt = clients.connections.iter().filter(|it| it.rests_on(shard, released));
    let in_doubt: Vec<ConnId> = in_doubt.map(|it| it.id).collect();
    if !in_doubt.is_empty() {
        let clients = in_doubt.len();
        tracing::warn!(
            core = context.id,
            shard,
            clients,
            "lost shard leadership; the outcome of pending commands is unknown"
        );
    }
    for conn in in_doubt {
        core.close_in_doubt(conn);
    }
    core.pubsub.on_shard_lost(&mut core.context, shard, &core.store.released);
    core.replication.end_shard_leadership(
        &mut core.context,
        &mut core.store,
        &mut core.checkpoints,
        shard,
    );
    core.replication.release_decided(&mut core.context, &mut core.store);
    broadcast_leader_state(core, shard, LocalLeadState::No);
}

pub(super) fn on_message(core: &mut Core, update: SpreadMessage) {
    let Core { context, store, checkpoints, replication, .. } = core;
    match update {
        SpreadMessage::Here(shard, state) => on_leader_state(core, shard, state),
        SpreadMessage::ReplicaReadable(shard, is_readable) => {
            on_replica_readable(core, shard, is_readable)
        }
        SpreadMessage::Reports(reports) => replication.on_local_reports(context, reports),
        SpreadMessage::Claims(claims) => {
            notify_leader_moves(context, replication, &mut core.clients, &claims);
            replication.spread.on_leader_claims(&claims, context.now.mono_ns);
        }
        SpreadMessage::Outside(reports) => {
            for it in reports {
                replication.on_removed_from_group(context, store, checkpoints, it);
            }
        }
        SpreadMessage::Voters(changes) => replication.spread.on_voters(changes),
        SpreadMessage::Goal(goal) => replication.on_goal(context, goal),
        SpreadMessage::Moved { conn, ticket, slot, to } => {
            let connection = core.clients.connections.get_mut(conn);
            let text = connection.map(|it| moved_to(context, replication, it, slot, to));
            let (text, mut answers) = (text.unwrap_or_default(), Answers::default());
            context.count_error(text.as_bytes());
            answers.push(conn, ticket, (format!("-{text}\r\n").as_bytes(), None));
            core.on_remote_replies(&answers);
        }
        SpreadMessage::Cut(from, CutMessage { step: Step::Stopping(stage), .. }) => {
            checkpoints.archiving.on_node_stopping(context, from, stage)
        }
        SpreadMessage::Cut(_, CutMessage { step: Step::AllowShutdown, .. }) => {
            crate::backup::final_cut::allow_shutdown(core)
        }
        SpreadMessage::Cut(_, CutMessage { step: Step::HistoryDiverged, .. }) => {
            checkpoints.archiving.on_divergence_report(context)
        }
        SpreadMessage::Cut(from, message) => cuts::on_message(core, from, message),
        SpreadMessage::Allowances(bytes) => core.memory.account.set_allowances(&bytes),
        SpreadMessage::MessagesLost => disconnect_on_message_loss(core),
        SpreadMessage::InDoubt { trip } => {
            let waiting = core.trips.unreleased.remove(&trip).into_iter();
            waiting.flat_map(|it| it.held_replies).for_each(|(conn, _)| core.close_in_doubt(conn));
        }
    }
}

fn on_leader_state(core: &mut Core, shard: u16, state: LocalLeadState) {
    let previous = core.replication.spread.set_local_state(shard, state);
    core.replication.spread.mark_leaders_changed();
    if let Some(state) = core.replication.shard_state(shard) {
        core.store.set_access(shard, state);
    }
    if (previous == LocalLeadState::No) != (state == LocalLeadState::No) {
        core.memory.account.on_shard_moved();
    }

    if state != LocalLeadState::No && core.replication.spread.cancel_unsubscribe(shard) {
        // Another node may have led in between, so subscribers may have missed messages.
        unsubscribe_shard_channels(core, shard);
    }
    match state {
        LocalLeadState::Serves if core.context.owns_shard(shard.into()) => {
            core.waiting.wake_keys(&core.store.shards, &[shard]);
        }
        LocalLeadState::No if previous != LocalLeadState::No => {
            core.replication.spread.schedule_unsubscribe(&core.context, shard);
            detach_clients(core, shard);
            if shard == SYSTEM_SHARD {
                super::system::abandon_unconfirmed(core);
            }
        }
        _ => {}
    }
    if shard == 0 {
        core.refresh_serving();
    }
}

/// Detaches this core's clients from a shard that this node no longer leads, or no longer follows.
fn detach_clients(core: &mut Core, shard: u16) {
    let shard_count = core.store.shards.count();
    let is_in_shard = |name: &[u8]| shard_of_slot(slot_of(name), shard_count) == usize::from(shard);
    let is_blocked = |connection: &Connection| match &connection.waiting {
        Waiting::Key(blocked) => {
            blocked.keys.iter().any(|at| is_in_shard(blocked.command.as_args().at(*at)))
        }
        _ => false,
    };
    let watches = |it: &Connection| it.watched.keys().any(is_in_shard);
    let affected = core.clients.connections.iter().filter(|it| is_blocked(it) || watches(it));
    for conn in affected.map(|it| it.id).collect::<Vec<_>>() {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        if is_blocked(&connection) {
            readmit_command(core, &mut connection);
        }
        if watches(&connection) {
            core.unwatch_all(&mut connection);
            connection.watch_lost = true;
            connection.closing |= connection.pieces.is_some();
        }
        core.reschedule_connection(connection);
    }
}

/// Sends a client's waiting command through admission again.
fn readmit_command(core: &mut Core, connection: &mut Connection) {
    let command = match &connection.waiting {
        Waiting::Shard { command, .. } | Waiting::Trip { command, .. } => Some(command.clone()),
        Waiting::Key(_) | Waiting::Nodes(_) => core.cancel_wait(connection),
        _ => None,
    };
    if let Some(command) = command {
        core.waiting.enter(connection, Waiting::Lead { command });
        core.replication.spread.mark_leaders_changed();
    }
}

/// Switches between a single leader and per-shard leaders. Subscribers are disconnected, since
/// their messages are published elsewhere from now on.
#[cold]
fn switch_leader_mode(core: &mut Core, mode: Mode) {
    let is_spread = mode == Mode::PerShard;
    if core.replication.leadership.is_single_leader() {
        core.end_leader_epoch(true);
    }
    cuts::decline(core, DeclineReason::LeadEnds);
    cuts::abort(core, DeclineReason::LeadEnds);
    let archiving = &mut core.checkpoints.archiving;
    archiving.due_ns = 0;
    archiving.cutting.made_ns = core.context.now.mono_ns;
    archiving.cutting.kept_ms = None;
    let layout = if is_spread { "spread over the nodes" } else { "on one node" };
    tracing::info!(core = core.context.id, is_spread, "shard leaders are now {layout}");
    core.replication.set_mode(mode);
    core.pubsub.set_spans_nodes(is_spread);
    let shard_count = core.store.shards.count() as u16;
    core.store.set_per_shard_leaders(&core.context, core.checkpoints.incarnation.0, is_spread);
    core.memory.account.set_spread(is_spread);
    for shard in 0..shard_count {
        if is_spread {
            core.store.set_access(shard, core.replication.spread.here(shard));
        } else if core.context.owns_shard(shard.into()) {
            refresh_replica_readable(core, shard);
            broadcast_leader_state(core, shard, LocalLeadState::No);
        }
    }
    if is_spread {
        core.context.config.discovery.cluster_enabled = true;
        core.context.settings.cluster_enabled = true;
    }
    core.disconnect_subscribers();
    core.close_inbound_tunnels(|_| true);
    core.waiting.for_trip.clear();
    core.waiting.for_script.clear();
    for conn in core.clients.connections.iter().map(|it| it.id).collect::<Vec<_>>() {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        // Without read points, this node cannot tell when it has what the leader has shown.
        let is_ahead = connection.reads_replica
            && (connection.replies.order.has_read_ahead || connection.is_tunnel_busy());
        let depends_on_leader = connection.hears_upstream()
            || is_spread && is_ahead
            || connection.tunnel.as_ref().is_some_and(|it| it.queue.leaves_state_at_leader());
        readmit_command(core, &mut connection);
        if !connection.watched.is_empty() {
            core.unwatch_all(&mut connection);
            connection.watch_lost = true;
        }
        core.reschedule_connection(connection);
        if depends_on_leader {
            core.close_connection(conn);
        }
    }
    core.replication.spread.mark_leaders_changed();
    core.context.backpressure.mark_stalled();
    core.refresh_serving();
}

pub(super) fn send_publications(Core { context, replication, pubsub, .. }: &mut Core) {
    let messages = std::mem::take(&mut pubsub.peer_outbox);
    pubsub.set_links_busy(replication.broadcast_publications(context, messages));
}

/// Disconnects subscribers, to signal that messages from a peer were lost.
fn disconnect_on_message_loss(core: &mut Core) {
    let is_subscriber = |it: &&Connection| {
        it.subscription_count(Kind::Channel) + it.subscription_count(Kind::Pattern) > 0
    };
    let subscribers =
        core.clients.connections.iter().filter(is_subscriber).filter(|it| !it.is_sentinel);
    for conn in subscribers.map(|it| it.id).collect::<Vec<_>>() {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        connection.closing = true;
        core.reschedule_connection(connection);
    }
}
