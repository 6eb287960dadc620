//! Edits the system keyspace (users, functions and settings, stored in shard 0), and propagates it
//! to all cores and nodes (ADR 42).

use base::config::cluster::NODES_MAX;
use engine::args::Args;
use engine::command::call::ServerCommand;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::DENYOOM;
use engine::error::{CommandError, CommandResult};
use engine::system::{Edit, SYSTEM_SHARD, Section};
use replication::fault::{Fault, is_planted};
use replication::ids::ShardId;
use replication::version::Version;

use super::{Core, settings};
use crate::admin::users;
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::context::system::Unconfirmed;
use crate::eviction::OUT_OF_MEMORY;
use crate::mesh::kinds::SCRIPTS;
use crate::mesh::message::Message;
use crate::mesh::system::{Freshness, SystemNews};
use crate::replica::lead::serving::READ_ONLY;
use crate::replica::settings::PERIOD_NS;

const PLACE: usize = SYSTEM_SHARD as usize;

/// Runs a command with the flag `SYSTEM` as an operation of its own.
#[cold]
pub(crate) fn run_alone(
    core: &mut Core,
    connection: &mut Connection,
    command: ServerCommand,
    spec: &'static CommandSpec,
    args: Args<'_>,
) {
    let lacks_memory = spec.has(DENYOOM) && !core.make_room();
    let out_of_memory = lacks_memory.then(|| CommandError::new(OUT_OF_MEMORY));
    if let Some(CommandError(refusal)) = core.refuse_logging(spec).or(out_of_memory) {
        return connection.reply(|reply| reply.error(refusal));
    }
    core.begin_operation(&[SYSTEM_SHARD]);
    let (ticket, part) = (begin_edits(core, connection), connection.replies.begin_part());
    core.run_server_command(connection, command, spec, args, false);
    core.hold_part(connection, part, &[SYSTEM_SHARD]);
    end_edits(core, connection, ticket);
    core.end_operation(&[SYSTEM_SHARD]);
}

/// Begins an edit, with shard 0 held by this core. Returns the ticket that holds the reply.
#[cold]
pub(crate) fn begin_edits(core: &mut Core, connection: &mut Connection) -> u64 {
    open_draft(core);
    let ticket = core.context.next_ticket();
    connection.expect_answer(ticket, true);
    ticket
}

/// Commands see the first shard's own records from here on.
pub(crate) fn open_draft(Core { context, store, .. }: &mut Core) {
    context.system.draft = store.shards.get(PLACE).map(|held| held.system.records().clone());
    context.follow_catalog();
}

/// Makes all edits or none, for a command whose row has the flag `SYSTEM`.
pub fn edit(core: &mut Core, section: Section, edits: Vec<Edit>) -> CommandResult {
    if core.replication.leadership.has_left_lead() {
        return Err(CommandError::new(READ_ONLY));
    }
    let held = core.store.shards.get_mut(PLACE).expect("the flag has brought the shard");
    held.edit_system(&core.context.settings, section, edits)?;
    open_draft(core);
    Ok(())
}

/// Blocks the client until all nodes have the revision that it read or wrote.
#[cold]
pub(crate) fn end_edits(core: &mut Core, connection: &mut Connection, ticket: u64) {
    let revision = core.context.close_draft().map_or(0, |draft| draft.revision());
    let system = &mut core.context.system;
    if revision <= system.currency.confirmed || core.replication.leadership.has_left_lead() {
        return connection.replies.open_answer(ticket);
    }
    system.unconfirmed.push(Unconfirmed { revision, conn: connection.id, ticket });
    core.waiting.enter(connection, Waiting::Answer);
}

/// The coordinator passes on released records and leases. It runs no command.
#[inline]
pub(crate) fn drive(core: &mut Core) {
    let Core { context, store, replication, .. } = &*core;
    let known = context.system.released.revision();
    if replication.system.is_due(context.now.mono_ns)
        || store.shards.get(PLACE).is_some_and(|held| held.system.records().revision() > known)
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
    let owes_scripts = share_scripts(core);
    publish_records(core, owes_scripts);
    if core.replication.replicas.is_grouped() {
        core.replication.system.wake_by(core.context.now.mono_ns + PERIOD_NS);
        settings::drive(core);
    }
}

/// Exchanges cached scripts with the other nodes. Returns whether a new leader still lacks some.
fn share_scripts(Core { context, replication, scripts, .. }: &mut Core) -> bool {
    let mut messages = Vec::new();
    for (from, body) in replication.system.take_script_messages() {
        messages.extend(scripts.on_shared(context, from, &body).map(|receipt| (from, receipt)));
    }
    if !replication.replicas.is_grouped() || is_planted(Fault::ScriptsUnshared) {
        return false;
    }
    let peers = replication.links.peers_applying(Version::SETTINGS);
    // Relays grow with the square of the nodes.
    let relays = peers.len() < NODES_MAX;
    for &peer in &peers {
        messages.extend(scripts.next_shared(context, peer, relays).map(|body| (peer.0, body)));
    }
    for (to, mut body) in messages {
        body.push(SCRIPTS);
        replication.links.send(to, ShardId(SYSTEM_SHARD), &body);
    }
    scripts.sharing.retain_peers(|node| replication.links.address_of(node).is_some());
    let leader = replication.leadership.leader(context);
    scripts.are_owed_to(leader.filter(|leader| peers.iter().any(|(node, _)| node == leader)))
}

fn publish_records(core: &mut Core, owes_scripts: bool) {
    let Core { context, store, replication, .. } = core;
    users::store_configured(context, store, replication);
    let own = store.shards.get_mut(PLACE).map(|held| held.released_records().clone());
    let known = &context.system.released;
    let newer = (own.into_iter().chain(replication.system.take_offered()))
        .filter(|records| records.revision() > known.revision())
        .max_by_key(|records| records.revision());
    let currency = replication.drive_leases(context, newer.as_ref().unwrap_or(known));
    let currency = Freshness { owes_scripts, ..currency };
    if newer.is_none() && currency == context.system.currency {
        return;
    }
    let follows = replication.leadership.has_left_lead() || store.shards.is_hidden(PLACE);
    let is_late = follows && replication.lacks_lease(context);
    let news = SystemNews { records: newer.unwrap_or_else(|| known.clone()), is_late, currency };
    for other in context.other_cores() {
        context.outbox.send(other, Message::System(Box::new(news.clone())));
    }
    on_news(core, news);
}

#[cold]
pub(super) fn on_news(core: &mut Core, SystemNews { records, is_late, currency }: SystemNews) {
    let held_tunnels = core.replication.holds_new_tunnels(&core.context);
    if held_tunnels {
        core.replication.spread.note_news();
    }
    let is_deaf = is_planted(Fault::RevokedOnOneCore) && !core.context.is_coordinator();
    let system = &mut core.context.system;
    system.currency = currency;
    if records.revision() > system.released.revision() && !is_deaf {
        system.released = records;
        core.scripts.follow(&core.context);
        on_records(core, is_late);
    }
    let unconfirmed = &mut core.context.system.unconfirmed;
    let done: Vec<_> = unconfirmed.extract_if(.., |it| it.revision <= currency.confirmed).collect();
    for Unconfirmed { conn, ticket, .. } in done {
        let Some(mut connection) = core.clients.connections.take(conn) else { continue };
        connection.replies.open_answer(ticket);
        if matches!(connection.waiting, Waiting::Answer) {
            connection.waiting = Waiting::Nothing;
        }
        core.settle(connection);
        core.clients.mark_dirty(conn);
    }
    if held_tunnels && !core.tunnels.is_empty() {
        core.tend_all_tunnels();
    }
}

/// Applies new system records. No connection may be taken out of the table during this call.
pub(super) fn on_records(core: &mut Core, is_late: bool) {
    let revision = core.context.system.released.revision();
    tracing::debug!(core = core.context.id, revision, is_late, "system records updated");
    let before = is_late.then(|| core.context.auth.users.clone());
    settings::on_records(core);
    super::role::refresh(core);
    core.context.follow_catalog();
    core.searches.is_active |= core.context.settings.catalog.schemas().len() > 0;
    for conn in users::renew(&mut core.context, &mut core.clients, before) {
        core.kill_connection(conn);
    }
}
