//! Flows of a cluster whose leaders are spread: the lead of one shard comes or goes, and what that
//! means for clients (`docs/adr/0056`).
//!
//! Invariant: when a shard's lead ends, nothing waits any more for an entry of it that is not
//! committed. Another leader's entry will have that index.

use engine::slot::{shard_of_slot, slot_of};
use replication::group::NodeId;
use replication::ids::ShardId;

use super::lead::IN_DOUBT;
use super::notices::announce_moves;
use super::{Core, cuts};
use crate::connection::Connection;
use crate::connection::subscriptions::Kind;
use crate::connection::waiting::Waiting;
use crate::links::Links;
use crate::machine::io::ConnId;
use crate::mesh::cuts::{CutMessage, Reason, Step};
use crate::mesh::kinds::PUBLISHED;
use crate::mesh::message::{Answers, Message};
use crate::mesh::spread::{Here, SpreadNews};
use crate::placement::shards_of;
use crate::replica::spread::Spread;
use crate::replica::spread::limits::{
    CLAIM_SPREADS_NS, LEADER_WAIT_NS_MAX, LINK_PUBLISHED_BYTES_MAX,
};
use crate::replica::spread::reports::tell;
use crate::store::gate::Waiter;
use crate::tunnel::redirect::moved_to;

/// Ends the turn of the shards' leads, behind that of their groups.
pub(super) fn drive(core: &mut Core) {
    if core.replication.spread.is_wanted && !core.replication.is_spread() {
        switch(core, true);
    }
    let Core { context, store, replication, .. } = core;
    let has_ticked = std::mem::take(&mut replication.spread.has_ticked);
    if has_ticked {
        replication.drive_moves(context, store, &core.checkpoints.archiving);
        replication.time_waits(context);
        replication.lend_memory(context);
        replication.drive_stirred(context, store, &mut core.checkpoints);
    }
    while advance_driven(core) && core.context.failure.is_none() {
        core.replication.drive_stirred(&mut core.context, &mut core.store, &mut core.checkpoints);
    }
    let replication = &mut core.replication;
    if !replication.spread.is_wanted && !replication.replicas.iter().any(|(_, it)| it.executes()) {
        switch(core, false);
    }
    core.memory.account.set_part_count(core.replication.held_max());
    core.replication.send_reports(&mut core.context);
    take_own_news(core);
    if core.checkpoints.archiving.cutting.is_active() {
        cuts::drive(core);
        take_own_news(core);
    }
    if std::mem::take(&mut core.replication.spread.has_news) || has_ticked {
        core.waiting.wake_for_leads();
    }
    let mut is_whole = true;
    for body in std::mem::take(&mut core.replication.spread.published) {
        is_whole &= core.pubsub.on_node_published(&mut core.context, &body);
    }
    if !is_whole {
        tracing::info!(core = core.context.id, "messages are lost: subscribers are disconnected");
        for other in core.context.other_cores() {
            tell(&mut core.context, other, SpreadNews::MessagesLost);
        }
        dismiss_deprived(core);
    }
    if has_ticked {
        tend_subscribers(core);
    }
}

/// With each tick.
fn tend_subscribers(core: &mut Core) {
    if !core.replication.spread.have_missed.is_empty() {
        send_publications(core);
    }
    for shard in core.replication.take_left_shards(core.context.now.mono_ns) {
        end_shard_channels(core, shard);
    }
    if core.replication.takes_no_part() {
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

/// What this core has told itself.
pub(super) fn take_own_news(core: &mut Core) {
    while !core.context.own_news.is_empty() {
        std::mem::take(&mut core.context.own_news).into_iter().for_each(|it| on_news(core, it));
    }
}

/// Returns whether a group has to be driven again.
fn advance_driven(core: &mut Core) -> bool {
    let mut acted = false;
    for shard in std::mem::take(&mut core.replication.replicas.driven) {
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
        core.replication.spread.leads[usize::from(shard)].leased_until_ns = until_ns;
        say_here(core, shard, here);
    }
    acted
}

fn say_here(core: &mut Core, shard: u16, here: Here) {
    if core.replication.spread.here(shard) != here {
        for other in core.context.other_cores() {
            tell(&mut core.context, other, SpreadNews::Here(shard, here));
        }
        on_here(core, shard, here);
    }
}

/// Writes that are not committed may or may not be: their clients are told so.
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
                tell(context, to, SpreadNews::InDoubt { gathering: id })
            }
            Waiter::Connection(_) => {}
        }
    }
    let unconfirmed = context.system.unconfirmed.extract_if(.., |_| shard == 0).map(|it| it.conn);
    let in_doubt = clients.connections.iter().filter(|it| it.rests_on(shard, released));
    let in_doubt: Vec<ConnId> = in_doubt.map(|it| it.id).chain(unconfirmed).collect();
    if !in_doubt.is_empty() {
        let clients = in_doubt.len();
        tracing::warn!(core = context.id, shard, clients, "the lead is lost; clients are in doubt");
    }
    for conn in in_doubt {
        core.close_in_doubt(conn);
    }
    core.pubsub.forget_shard(&mut core.context, shard, &core.store.released);
    core.replication.end_tenure(&mut core.context, &mut core.store, &mut core.checkpoints, shard);
    core.replication.release_decided(&mut core.context, &mut core.store);
    say_here(core, shard, Here::No);
}

pub(super) fn on_news(core: &mut Core, news: SpreadNews) {
    let Core { context, store, checkpoints, replication, .. } = core;
    match news {
        SpreadNews::Here(shard, here) => on_here(core, shard, here),
        SpreadNews::Reports(reports) => replication.on_own_reports(context, reports),
        SpreadNews::Claims(claims) => {
            announce_moves(context, replication, &mut core.clients, &claims);
            replication.on_claims(&claims, context.now.mono_ns);
        }
        SpreadNews::Outside(reports) => {
            reports
                .into_iter()
                .for_each(|it| replication.on_outside(context, store, checkpoints, it));
        }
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

fn on_here(core: &mut Core, shard: u16, here: Here) {
    let before = core.replication.set_here(shard, here);
    core.replication.spread.has_news = true;
    if core.replication.is_spread() {
        core.store.set_access(shard, here);
    }
    let left = &mut core.replication.spread.left;
    if here != Here::No && left.extract_if(.., |it| it.0 == shard).count() > 0 {
        // Another node may have led in between.
        end_shard_channels(core, shard);
    }
    match here {
        Here::Serves if core.context.is_home(shard.into()) => {
            core.waiting.wake_keys(&core.store.shards, &[shard]);
        }
        Here::No if before != Here::No => leave_shard(core, shard),
        _ => {}
    }
    if shard == 0 {
        core.refresh_serving();
    }
}

/// This core's clients have nothing more to expect of a shard.
fn leave_shard(core: &mut Core, shard: u16) {
    let Spread { left, leads, .. } = &mut core.replication.spread;
    let own = NodeId(core.context.node.node);
    let is_known = leads[usize::from(shard)].claim.is_some_and(|it| it.node != own && !it.is_over);
    let wait_ns = if is_known { CLAIM_SPREADS_NS } else { LEADER_WAIT_NS_MAX };
    left.push((shard, core.context.now.mono_ns + wait_ns));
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

/// The command that a client waits with is admitted anew.
fn ask_again(core: &mut Core, connection: &mut Connection) {
    let command = match &connection.waiting {
        Waiting::Shard { command, .. } | Waiting::Trip { command, .. } => Some(command.clone()),
        Waiting::Key(_) | Waiting::Nodes(_) => core.stop_waiting(connection),
        _ => None,
    };
    if let Some(command) = command {
        core.waiting.enter(connection, Waiting::Lead { command });
        core.replication.spread.has_news = true;
    }
}

/// This core changes between leaders together and spread. Clients that listen are closed: what
/// they hear is published elsewhere from now on.
#[cold]
fn switch(core: &mut Core, is_spread: bool) {
    if core.replication.replicas.period.is_primary() {
        core.end_period(true);
    }
    cuts::decline(core, Reason::LeadEnds);
    cuts::give_up(core, Reason::LeadEnds);
    let own = &mut core.checkpoints.archiving;
    (own.due_ns, own.cutting.made_ns, own.cutting.kept_ms) = (0, core.context.now.mono_ns, None);
    tracing::info!(core = core.context.id, is_spread, "the leaders change their layout");
    core.replication.set_spread(is_spread);
    core.context.is_spread = is_spread;
    let count = core.store.shards.count() as u16;
    core.store.set_spread(is_spread);
    core.memory.account.set_spread(is_spread);
    for shard in 0..count {
        if is_spread {
            core.store.set_access(shard, core.replication.spread.here(shard));
        } else if core.context.is_home(shard.into()) {
            say_here(core, shard, Here::No);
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
    core.replication.spread.has_news = true;
    core.context.was_pressed = true;
    core.refresh_serving();
}

/// What this core's clients have published in this turn goes to all nodes.
pub(super) fn send_publications(Core { context, replication, pubsub, .. }: &mut Core) {
    let own = shards_of(context.id, context.homes.len(), context.config.cores);
    // Always the same link, so the order holds.
    let shard = ShardId(if own.is_empty() { 0 } else { own.start });
    let mut message = std::mem::take(&mut pubsub.outgoing);
    message.push(PUBLISHED);
    let (had_missed, mut are_busy) = (std::mem::take(&mut replication.spread.have_missed), false);
    for (node, _) in replication.other_nodes().collect::<Vec<_>>() {
        let (is_heard, links) = (replication.is_heard_by_first(node), &mut replication.links);
        let is_busy =
            |links: &mut Links| links.queued_bytes(node, shard) > LINK_PUBLISHED_BYTES_MAX;
        // A silent node holds up no publisher. It gets what its link takes.
        let is_open = links.is_linked(node) && (is_heard || !is_busy(links));
        let mut send = |message: &[u8]| is_open && links.send(node, shard, message);
        let knows = !had_missed.contains(&node) || send(&[PUBLISHED]);
        if !knows || message.len() > 1 && !send(&message) {
            replication.spread.have_missed.insert(node);
        }
        are_busy |= is_heard && is_busy(&mut replication.links);
    }
    pubsub.set_links_busy(are_busy);
}

/// Messages of another node are lost. Subscribers learn that from the end of their connection.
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
