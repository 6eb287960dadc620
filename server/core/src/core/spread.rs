//! With per-shard (spread) leaders: the effects on clients of gaining or losing one shard's
//! leadership (`docs/adr/0056`).
//!
//! Invariant: once leadership ends, nothing waits for an uncommitted entry of that shard, since
//! another leader will reuse its index.

use base::machine::io::ConnId;
use engine::slot::{shard_of_slot, slot_of};

use super::lead::IN_DOUBT;
use super::notices::announce_moves;
use super::{Core, cuts};
use crate::connection::Connection;
use crate::connection::subscriptions::Kind;
use crate::connection::waiting::Waiting;
use crate::mesh::cuts::{CutMessage, Reason, Step};
use crate::mesh::message::{Answers, Message};
use crate::mesh::spread::{LocalLeadState, SpreadNews};
use crate::replica::leadership::Mode;
use crate::store::gate::Waiter;
use crate::tunnel::redirect::moved_to;

/// Advances each shard's leadership, after the Raft groups were driven.
pub(super) fn drive(core: &mut Core) {
    if core.replication.leadership.mode() == Mode::Single {
        switch(core, Mode::PerShard);
    }
    let Core { context, store, replication, .. } = core;
    let has_ticked = replication.spread.take_tick();
    if has_ticked {
        replication.drive_moves(context, store, &core.checkpoints.archiving);
        replication.time_waits(context);
        replication.spread.lend_memory(context);
        replication.drive_scheduled(context, store, &mut core.checkpoints);
    }
    while advance_driven(core) && core.context.lifecycle.failure().is_none() {
        core.replication.drive_scheduled(&mut core.context, &mut core.store, &mut core.checkpoints);
    }
    if has_ticked {
        core.context.own_shards().for_each(|shard| refresh_copy(core, shard));
    }
    let replication = &mut core.replication;
    if !replication.spread.is_wanted() && !replication.replicas.iter().any(|(_, it)| it.executes())
    {
        switch(core, Mode::Single);
    }
    core.memory.account.set_part_count(core.replication.held_max());
    core.replication.spread.send_reports(&mut core.context);
    take_own_news(core);
    if core.checkpoints.archiving.cutting.is_active() {
        cuts::drive(core);
        take_own_news(core);
    }
    if core.replication.spread.take_news() || has_ticked {
        core.waiting.wake_for_leads();
    }
    let mut is_whole = true;
    for body in core.replication.spread.take_published() {
        is_whole &= core.pubsub.on_node_published(&mut core.context, &body);
    }
    if !is_whole {
        tracing::info!(
            core = core.context.id,
            "Pub/Sub messages were lost; disconnecting subscribers"
        );
        for other in core.context.other_cores() {
            core.context.send_news(other, SpreadNews::MessagesLost);
        }
        dismiss_deprived(core);
    }
    if has_ticked {
        tend_subscribers(core);
    }
}

/// With each tick.
fn tend_subscribers(core: &mut Core) {
    if core.replication.spread.has_lost_publications() {
        send_publications(core);
    }
    for shard in core.replication.spread.take_left_shards(core.context.now.mono_ns) {
        end_shard_channels(core, shard);
    }
    if core.replication.membership.takes_no_part() {
        dismiss_deprived(core);
    }
}

fn end_shard_channels(core: &mut Core, shard: u16) {
    let count = core.store.shards.count();
    let is_of = |name: &[u8]| shard_of_slot(slot_of(name), count) == usize::from(shard);
    let all = core.clients.connections.iter().filter(|it| it.subscription_count(Kind::Shard) > 0);
    for conn in all.map(|it| it.id).collect::<Vec<_>>() {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        core.pubsub.end_shard_channels(&mut core.context, &mut connection, is_of);
        core.settle(connection);
    }
}

/// Processes the messages that this core sent to itself.
pub(super) fn take_own_news(core: &mut Core) {
    while core.context.has_own_news() {
        core.context.take_own_news().into_iter().for_each(|it| on_news(core, it));
    }
}

/// Returns whether a group has to be driven again.
fn advance_driven(core: &mut Core) -> bool {
    let mut acted = false;
    for shard in core.replication.replicas.take_driven() {
        let Core { context, store, replication, .. } = core;
        if !replication.must_end(context, store, shard) {
            acted |= replication.advance_tenure(context, store, shard);
        }
        if replication.must_end(context, store, shard) {
            end_lead(core, shard);
            acted = true;
            continue;
        }
        let (here, until_ns) = core.replication.see_here(shard);
        core.replication.spread.set_lease(shard, until_ns);
        refresh_copy(core, shard);
        say_here(core, shard, here);
    }
    acted
}

/// Tells all cores if an own shard has become readable at the replica port, or is so no longer.
/// Wakes the readers that are blocked on it.
pub(super) fn refresh_copy(core: &mut Core, shard: u16) {
    if core.context.config.discovery.replica_port_offset == 0 {
        return;
    }
    let has_copy = core.replication.is_copy_usable(&core.context, shard);
    if has_copy != core.replication.spread.lead(shard).has_copy {
        for other in core.context.other_cores() {
            core.context.send_news(other, SpreadNews::Copy(shard, has_copy));
        }
        on_copy(core, shard, has_copy);
    }
    if has_copy {
        core.waiting.wake_keys(&core.store.shards, &[shard]);
    }
}

fn on_copy(core: &mut Core, shard: u16, has_copy: bool) {
    core.replication.spread.set_copy(shard, has_copy);
    if !has_copy {
        detach_clients(core, shard);
    }
}

fn say_here(core: &mut Core, shard: u16, here: LocalLeadState) {
    if core.replication.spread.here(shard) != here {
        for other in core.context.other_cores() {
            core.context.send_news(other, SpreadNews::Here(shard, here));
        }
        on_here(core, shard, here);
    }
}

/// Ends a shard's leadership. Clients with uncommitted writes get an "outcome unknown" error.
fn end_lead(core: &mut Core, shard: u16) {
    cuts::decline(core, Reason::LeadEnds);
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
                context.outbox.send(to, Message::Answers(errors));
            }
            Waiter::Gathering { core: to, id } => {
                context.send_news(to, SpreadNews::InDoubt { gathering: id })
            }
            // Nothing is scattered while each shard has its own leader.
            Waiter::Connection(_) | Waiter::Parts { .. } => {}
        }
    }
    let unconfirmed = context.system.unconfirmed.extract_if(.., |_| shard == 0).map(|it| it.conn);
    let in_doubt = clients.connections.iter().filter(|it| it.rests_on(shard, released));
    let in_doubt: Vec<ConnId> = in_doubt.map(|it| it.id).chain(unconfirmed).collect();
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
    core.pubsub.forget_shard(&mut core.context, shard, &core.store.released);
    core.replication.end_tenure(&mut core.context, &mut core.store, &mut core.checkpoints, shard);
    core.replication.release_decided(&mut core.context, &mut core.store);
    say_here(core, shard, LocalLeadState::No);
}

pub(super) fn on_news(core: &mut Core, news: SpreadNews) {
    let Core { context, store, checkpoints, replication, .. } = core;
    match news {
        SpreadNews::Here(shard, here) => on_here(core, shard, here),
        SpreadNews::Copy(shard, has_copy) => on_copy(core, shard, has_copy),
        SpreadNews::Reports(reports) => replication.on_own_reports(context, reports),
        SpreadNews::Claims(claims) => {
            announce_moves(context, replication, &mut core.clients, &claims);
            replication.spread.on_claims(&claims, context.now.mono_ns);
        }
        SpreadNews::Outside(reports) => {
            reports
                .into_iter()
                .for_each(|it| replication.on_outside(context, store, checkpoints, it));
        }
        SpreadNews::Voters(changes) => replication.spread.on_voters(changes),
        SpreadNews::Goal(goal) => replication.on_goal(context, goal),
        SpreadNews::Moved { conn, ticket, slot, to } => {
            let connection = core.clients.connections.get_mut(conn);
            let text = connection.map(|it| moved_to(context, replication, it, slot, to));
            let (text, mut answers) = (text.unwrap_or_default(), Answers::default());
            context.count_error(text.as_bytes());
            answers.push(conn, ticket, (format!("-{text}\r\n").as_bytes(), None));
            core.on_answers(&answers);
        }
        SpreadNews::Cut(from, CutMessage { step: Step::Stopping(stage), .. }) => {
            checkpoints.archiving.on_stopping(context, from, stage)
        }
        SpreadNews::Cut(_, CutMessage { step: Step::MayStop, .. }) => {
            super::final_cut::end_wait(core)
        }
        SpreadNews::Cut(_, CutMessage { step: Step::OtherHistory, .. }) => {
            checkpoints.archiving.on_other_history(context)
        }
        SpreadNews::Cut(from, message) => cuts::on_message(core, from, message),
        SpreadNews::Allowances(bytes) => core.memory.account.set_allowances(&bytes),
        SpreadNews::MessagesLost => dismiss_deprived(core),
        SpreadNews::InDoubt { gathering } => {
            let waiting = core.gatherings.unreleased.remove(&gathering).into_iter();
            waiting.flat_map(|it| it.replies).for_each(|(conn, _)| core.close_in_doubt(conn));
        }
    }
}

fn on_here(core: &mut Core, shard: u16, here: LocalLeadState) {
    let before = core.replication.spread.set_here(shard, here);
    core.replication.spread.note_news();
    if let Some(here) = core.replication.shard_state(shard) {
        core.store.set_access(shard, here);
    }

    if here != LocalLeadState::No && core.replication.spread.cancel_unsubscribe(shard) {
        // Another node may have led in between.
        end_shard_channels(core, shard);
    }
    match here {
        LocalLeadState::Serves if core.context.is_home(shard.into()) => {
            core.waiting.wake_keys(&core.store.shards, &[shard]);
        }
        LocalLeadState::No if before != LocalLeadState::No => {
            core.replication.spread.schedule_unsubscribe(&core.context, shard);
            detach_clients(core, shard);
        }
        _ => {}
    }
    if shard == 0 {
        core.refresh_serving();
    }
}

/// Detaches this core's clients from a shard that this node no longer leads, or no longer follows.
fn detach_clients(core: &mut Core, shard: u16) {
    let count = core.store.shards.count();
    let is_of = |name: &[u8]| shard_of_slot(slot_of(name), count) == usize::from(shard);
    let is_blocked = |connection: &Connection| match &connection.waiting {
        Waiting::Key(blocked) => {
            blocked.keys.iter().any(|at| is_of(blocked.command.as_args().at(*at)))
        }
        _ => false,
    };
    let watches = |it: &Connection| it.watched.keys().any(is_of);
    let concerned = core.clients.connections.iter().filter(|it| is_blocked(it) || watches(it));
    for conn in concerned.map(|it| it.id).collect::<Vec<_>>() {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        if is_blocked(&connection) {
            ask_again(core, &mut connection);
        }
        if watches(&connection) {
            core.unwatch_all(&mut connection);
            connection.watch_lost = true;
            connection.closing |= connection.pieces.is_some();
        }
        core.settle(connection);
    }
}

/// Sends a client's waiting command through admission again.
fn ask_again(core: &mut Core, connection: &mut Connection) {
    let command = match &connection.waiting {
        Waiting::Shard { command, .. } | Waiting::Trip { command, .. } => Some(command.clone()),
        Waiting::Key(_) | Waiting::Nodes(_) => core.stop_waiting(connection),
        _ => None,
    };
    if let Some(command) = command {
        core.waiting.enter(connection, Waiting::Lead { command });
        core.replication.spread.note_news();
    }
}

/// Switches between a single leader and per-shard leaders. Subscribers are disconnected, since
/// their messages are published elsewhere from now on.
#[cold]
fn switch(core: &mut Core, mode: Mode) {
    let is_spread = mode == Mode::PerShard;
    if core.replication.leadership.is_single_leader() {
        core.end_period(true);
    }
    cuts::decline(core, Reason::LeadEnds);
    cuts::give_up(core, Reason::LeadEnds);
    let own = &mut core.checkpoints.archiving;
    (own.due_ns, own.cutting.made_ns, own.cutting.kept_ms) = (0, core.context.now.mono_ns, None);
    let layout = if is_spread { "spread over the nodes" } else { "on one node" };
    tracing::info!(core = core.context.id, is_spread, "shard leaders are now {layout}");
    core.replication.set_mode(mode);
    core.pubsub.set_spans_nodes(is_spread);
    let count = core.store.shards.count() as u16;
    core.store.set_spread(is_spread);
    core.memory.account.set_spread(is_spread);
    for shard in 0..count {
        if is_spread {
            core.store.set_access(shard, core.replication.spread.here(shard));
        } else if core.context.is_home(shard.into()) {
            refresh_copy(core, shard);
            say_here(core, shard, LocalLeadState::No);
        }
    }
    if is_spread {
        core.context.config.discovery.cluster_enabled = true;
        core.context.settings.cluster_enabled = true;
    }
    core.dismiss_subscribers();
    core.dismiss_tunnelled(|_| true);
    core.waiting.for_trip.clear();
    core.waiting.for_script.clear();
    for conn in core.clients.connections.iter().map(|it| it.id).collect::<Vec<_>>() {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        let watches = connection.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.watches());
        let is_bound = connection.hears_upstream() || watches;
        ask_again(core, &mut connection);
        if !connection.watched.is_empty() {
            core.unwatch_all(&mut connection);
            connection.watch_lost = true;
        }
        core.settle(connection);
        if is_bound {
            core.close_connection(conn);
        }
    }
    core.replication.spread.note_news();
    core.context.backpressure.note_stalled();
    core.refresh_serving();
}

pub(super) fn send_publications(Core { context, replication, pubsub, .. }: &mut Core) {
    let messages = std::mem::take(&mut pubsub.outgoing);
    pubsub.set_links_busy(replication.broadcast_publications(context, messages));
}

/// Disconnects subscribers, to signal that messages from a peer were lost.
fn dismiss_deprived(core: &mut Core) {
    let listens = |it: &&Connection| {
        it.subscription_count(Kind::Channel) + it.subscription_count(Kind::Pattern) > 0
    };
    let deprived = core.clients.connections.iter().filter(listens).filter(|it| !it.is_sentinel);
    for conn in deprived.map(|it| it.id).collect::<Vec<_>>() {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        connection.closing = true;
        core.settle(connection);
    }
}
