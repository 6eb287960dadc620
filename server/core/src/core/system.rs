//! Edits the system keyspace (users, functions and settings, stored in shard 0), and propagates it
//! to all cores and nodes (ADR 42).
//!
//! A command edits a draft of the records. Once they are released (their whole transaction has
//! committed), core 0 broadcasts them. The client's reply waits until all nodes have that revision.

use base::config::cluster::NODES_MAX;
use engine::error::{CommandError, CommandResult};
use engine::system::{Edit, SYSTEM_SHARD, Section};
use faults::Fault;
use replication::group::NodeId;
use replication::ids::ShardId;

use super::{Core, settings};
use crate::admin::users;
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::context::system::Unconfirmed;
use crate::mesh::kinds::SCRIPTS;
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::CoreResponse;
use crate::mesh::system::{Freshness, SystemMessage};
use crate::replica::lead::serving::READ_ONLY;
use crate::replica::settings::REPORT_INTERVAL_NS;

const SYSTEM_SHARD_INDEX: usize = SYSTEM_SHARD as usize;

/// Applies the recovered records, and the edits of the configuration since the last start.
pub(super) fn initialize(core: &mut Core) {
    settings::on_system_records(core);
    users::preview_lines(&mut core.context, core.checkpoints.incarnation.0);
    apply_records(core, false);
}

/// Begins an edit, with shard 0 held by this core. Returns the ticket that holds the reply.
#[cold]
pub(crate) fn begin_edits(core: &mut Core, connection: &mut Connection) -> u64 {
    open_draft(core);
    let ticket = core.context.next_ticket();
    connection.expect_answer(ticket, true);
    ticket
}

/// Lets commands see shard 0's records, including uncommitted changes.
pub(crate) fn open_draft(Core { context, store, .. }: &mut Core) {
    context.system.draft =
        store.shards.get(SYSTEM_SHARD_INDEX).map(|shard_data| shard_data.system.records().clone());
    context.refresh_catalog();
}

/// Makes all edits or none, for a command whose spec has the flag `SYSTEM`.
pub fn edit(core: &mut Core, section: Section, edits: Vec<Edit>) -> CommandResult {
    if core.replication.leadership.has_lost_leadership() {
        return Err(CommandError::new(READ_ONLY));
    }
    let shard_data =
        core.store.shards.get_mut(SYSTEM_SHARD_INDEX).expect("a SYSTEM command holds shard 0");
    shard_data.edit_system(&core.context.settings, section, edits)?;
    open_draft(core);
    Ok(())
}

/// Blocks the client until all nodes have the revision that it read or wrote.
#[cold]
pub(crate) fn end_edits(core: &mut Core, connection: &mut Connection, ticket: u64) {
    let revision = core.context.close_draft().map_or(0, |draft| draft.revision());
    let system = &mut core.context.system;
    if revision <= system.currency.confirmed || core.replication.leadership.has_lost_leadership() {
        return connection.replies.open_answer(ticket);
    }
    system.unconfirmed.push(Unconfirmed { revision, conn: connection.id, ticket });
    core.waiting.enter(connection, Waiting::Answer);
}

/// Disconnects this core's clients that wait in [`end_edits`]. Only a leader confirms revisions.
pub(super) fn abandon_unconfirmed(core: &mut Core) {
    for Unconfirmed { conn, .. } in std::mem::take(&mut core.context.system.unconfirmed) {
        core.close_in_doubt(conn);
    }
}

/// On core 0: distributes newly released records, and renews the leases on them.
#[inline]
pub(crate) fn drive(core: &mut Core) {
    let Core { context, store, replication, .. } = &*core;
    let known_revision = context.system.released.revision();
    if replication.system.is_due(context.now.mono_ns)
        || store
            .shards
            .get(SYSTEM_SHARD_INDEX)
            .is_some_and(|shard_data| shard_data.system.records().revision() > known_revision)
    {
        publish(core);
    }
}

#[cold]
fn publish(core: &mut Core) {
    if !core.context.is_coordinator() {
        core.replication.system.disable();
        return;
    }
    let has_unsent_scripts = share_scripts(core);
    publish_records(core, has_unsent_scripts);
    core.replication.drive_user_lines(&mut core.context, &mut core.store);
    settings::store_standalone(core);
    if core.replication.replicas.is_grouped() {
        core.replication.system.wake_by(core.context.now.mono_ns + REPORT_INTERVAL_NS);
        settings::drive(core);
        for (requester, ids) in core.replication.drive_kills(&mut core.context) {
            core.send_response(requester, CoreResponse::Killed(ids));
        }
    }
}

/// Exchanges cached scripts with the other nodes. Returns whether a new leader still lacks some.
fn share_scripts(Core { context, replication, scripts, .. }: &mut Core) -> bool {
    let mut messages = Vec::new();
    for (from, body) in replication.system.take_script_messages() {
        messages.extend(
            scripts.on_sharing_message(context, from, &body).map(|receipt| (from, receipt)),
        );
    }
    if !replication.replicas.is_grouped() || Fault::ScriptsUnshared.is_injected() {
        return false;
    }
    let peers = replication.links.linked_peers();
    // A tunnel may reach a leader whose link is down, so that leader counts too.
    let leader = replication.leadership.leader(context);
    scripts.note_leader(leader);
    // Relay only in small clusters, since that traffic is quadratic in the node count.
    let should_relay = peers.len() < NODES_MAX;
    for &peer in &peers {
        messages.extend(
            scripts.next_sharing_message(context, peer, should_relay).map(|body| (peer.0, body)),
        );
    }
    for (to, mut body) in messages {
        body.push(SCRIPTS);
        replication.links.send(to, ShardId(SYSTEM_SHARD), &body);
    }
    scripts.sharing.retain_peers(|node| replication.links.address_of(node).is_some());
    // Such a leader may have restarted since its last receipt.
    let is_unlinked =
        |node: NodeId| node.0 != context.node.node && !replication.links.is_linked(node);
    scripts.has_unsent_to_leader(leader) || leader.is_some_and(is_unlinked) && scripts.has_cached()
}

fn publish_records(core: &mut Core, has_unsent_scripts: bool) {
    let Core { context, store, replication, .. } = core;
    let local_records = store
        .shards
        .get_mut(SYSTEM_SHARD_INDEX)
        .map(|shard_data| shard_data.released_records().clone());
    let current = &context.system.released;
    let newer = (local_records.into_iter().chain(replication.system.take_offered()))
        .filter(|records| records.revision() > current.revision())
        .max_by_key(|records| records.revision());
    let freshness = replication.drive_system_leases(context, newer.as_ref().unwrap_or(current));
    let freshness = Freshness { has_unsent_scripts, ..freshness };
    if newer.is_none() && freshness == context.system.currency {
        return;
    }
    let is_follower =
        replication.leadership.has_lost_leadership() || store.shards.is_hidden(SYSTEM_SHARD_INDEX);
    let was_stale = is_follower && replication.lacks_system_lease(context);
    let update = SystemMessage {
        records: newer.unwrap_or_else(|| current.clone()),
        is_late: was_stale,
        currency: freshness,
    };
    for other in context.other_cores() {
        context.outbox.send(other, Message::System(Box::new(update.clone())));
    }
    on_update(core, update);
}

#[cold]
pub(super) fn on_update(
    core: &mut Core,
    SystemMessage { records, is_late: was_stale, currency: freshness }: SystemMessage,
) {
    let were_tunnels_paused = core.replication.delays_new_tunnels(&core.context);
    if were_tunnels_paused {
        core.replication.spread.mark_leaders_changed();
    }
    let ignores_update = Fault::RevokedOnOneCore.is_injected() && !core.context.is_coordinator();
    let system = &mut core.context.system;
    system.currency = freshness;
    if records.revision() > system.released.revision() && !ignores_update {
        system.released = records;
        core.scripts.follow(&core.context);
        apply_records(core, was_stale);
    }
    let unconfirmed = &mut core.context.system.unconfirmed;
    let confirmed: Vec<_> =
        unconfirmed.extract_if(.., |it| it.revision <= freshness.confirmed).collect();
    for Unconfirmed { conn, ticket, .. } in confirmed {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        connection.replies.open_answer(ticket);
        if matches!(connection.waiting, Waiting::Answer) {
            connection.waiting = Waiting::Nothing;
        }
        core.reschedule_connection(connection);
        core.clients.mark_dirty(conn);
    }
    if were_tunnels_paused && !core.tunnels.is_empty() {
        core.advance_all_tunnels();
    }
}

/// Applies new system records. No connection may be taken out of the table during this call.
fn apply_records(core: &mut Core, was_stale: bool) {
    let revision = core.context.system.released.revision();
    tracing::debug!(core = core.context.id, revision, was_stale, "system records updated");
    let previous_users = was_stale.then(|| core.context.auth.users.clone());
    settings::on_system_records(core);
    crate::backup::role::refresh(core);
    core.context.refresh_catalog();
    core.searches.idle.due_ns = 0;
    core.searches.is_active |= core.context.settings.catalog.schemas().len() > 0;
    for conn in users::apply_user_records(&mut core.context, &mut core.clients, previous_users) {
        core.kill_connection(conn);
    }
    core.apply_user_limits();
}
