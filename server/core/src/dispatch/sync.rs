//! REPLCONF, SYNC and PSYNC: an RDB file for `redis-cli --rdb`, and a refusal for replicas.
//!
//! The connection runs the commands of an export in its client's place. A background thread
//! converts each reply, and the next is taken only once the result is sent (ADR 74).
//!
//! Invariant: nothing that the client sends after SYNC runs.

use base::machine::io::{ConnId, Output};
use base::machine::large::LargeWork;
use base::machine::rdb_transfer::{Next, RdbTransfer};
use engine::args::{Args, OwnedArgs};

use crate::clients::note_sending;
use crate::connection::session::{SessionChange, SessionFlag};
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::context::Context;
use crate::core::Core;

/// Well below the time for which new checkpoints wait for an export.
const RETRY_PAUSE_NS: u64 = 50_000_000;

const SPREAD_LEADERS_ERROR: &str =
    "ERR leaders are spread, so no node has all keys: use quoring-ctl export";
const PENDING_OUTPUT_ERROR: &str = "ERR SYNC and PSYNC are invalid with pending output";

pub(crate) fn command(core: &mut Core, connection: &mut Connection, name: &str, args: Args<'_>) {
    match name {
        "replconf" => replconf(connection, args),
        // `redis-cli --rdb` announces both, and `--cluster backup` neither. A replica announces
        // only the marker.
        "sync" if connection.sync.is_rdb_only == connection.sync.supports_eof_marker => {
            begin_transfer(core, connection)
        }
        // After any other code, a replica tries SYNC and then reconnects without a pause.
        "psync" => reject_replica(connection, "NOMASTERLINK"),
        _ => reject_replica(connection, "ERR"),
    }
}

fn reject_replica(connection: &mut Connection, code: &str) {
    let text = format!(
        "{code} this server sends no replication stream: quoring-ctl export writes an RDB file, \
         and --nodes or --join form a cluster"
    );
    connection.reply(|reply| reply.error(text));
}

fn replconf(connection: &mut Connection, args: Args<'_>) {
    if args.len().is_multiple_of(2) {
        return connection.reply(|reply| reply.error("ERR syntax error"));
    }
    for index in (1..args.len()).step_by(2) {
        let [option, value] = [index, index + 1].map(|index| args.at(index).to_ascii_lowercase());
        match (&option[..], &value[..]) {
            (b"capa", name) => connection.sync.supports_eof_marker |= name == b"eof",
            (b"rdb-only", b"0" | b"1") => connection.sync.is_rdb_only = value == b"1",
            (b"rdb-filter-only", b"functions") => connection.sync.omits_keys = true,
            // Sent by valkey-cli.
            (b"version", _) => {}
            _ => return reject_replica(connection, "ERR"),
        }
    }
    connection.reply_ok();
}

fn begin_transfer(core: &mut Core, connection: &mut Connection) {
    if core.replication.leadership.routes_by_slot() {
        return connection.reply(|reply| reply.error(SPREAD_LEADERS_ERROR));
    }
    if connection.replies.has_held()
        || connection.replies.has_ready()
        || connection.is_subscribed()
        || connection.monitors()
    {
        return connection.reply(|reply| reply.error(PENDING_OUTPUT_ERROR));
    }
    // Only the leader's shards form a consistent snapshot.
    for flag in [SessionFlag::ReadsReplica, SessionFlag::ReadsFollowerShards] {
        connection.change_session(SessionChange::Flag(flag, false));
    }
    connection.change_session(SessionChange::Scope(None));
    connection.sync.is_running = true;
    connection.reply_mode = ReplyMode::On;
    let (has_keys, hasher) = (!connection.sync.omits_keys, core.store.shards.hasher());
    let transfer = RdbTransfer::new(connection.id, has_keys, hasher);
    // The input buffer is in use now. It is cleared when this first, empty step returns.
    core.waiting.enter(connection, Waiting::Answer);
    core.context.run_on_worker(LargeWork::Rdb(Box::new(transfer)));
}

/// Takes the replies that would otherwise go to the client.
#[cold]
pub(super) fn intercept_replies(core: &mut Core, conn: ConnId) {
    let Some(connection) = core.clients.connections.get_mut(conn) else { return };
    if connection.closing || connection.ended {
        return core.close_connection(conn);
    }
    if let Some(transfer) = &mut connection.sync.transfer
        && let Some(bytes) = connection.replies.take_ready()
    {
        transfer.input.extend_from_slice(&bytes);
        connection.replies.on_sent(bytes);
    }
    if let Some(transfer) = connection.sync.transfer.take_if(|it| it.has_complete_reply()) {
        core.context.run_on_worker(LargeWork::Rdb(transfer));
    }
}

pub(crate) fn on_converted(core: &mut Core, mut transfer: Box<RdbTransfer>) {
    let conn = transfer.client;
    // A push or an error has arrived unasked, and must not get into the file.
    if core
        .clients
        .connections
        .get_mut(conn)
        .is_some_and(|it| it.closing || it.replies.has_ready() || it.replies.has_held())
    {
        core.close_connection(conn);
    }
    let Some(mut connection) = core.clients.connections.take(conn) else {
        return abandon_transfer(&mut core.context, transfer);
    };
    *connection.replies.begin().0 = std::mem::take(&mut transfer.output);
    if let Some(bytes) = connection.replies.take_ready() {
        note_sending(&mut core.context, &mut connection, bytes.len());
        core.context.outputs.push(Output::Send { conn, bytes, await_sent: true });
    }
    let (command, pause_ns) = match &transfer.next {
        Next::Begin => {
            (connection.query, connection.parser) = Default::default();
            core.waiting.leave(&mut connection);
            (export_begin(), 0)
        }
        Next::Retry => (export_begin(), RETRY_PAUSE_NS),
        Next::Read(command) => (command.clone(), 0),
        Next::End(result) => {
            match result {
                Ok(()) => tracing::info!(client = %connection.peer, "RDB download complete"),
                Err(error) => {
                    tracing::warn!(client = %connection.peer, "RDB download failed: {error}")
                }
            }
            connection.sync.is_running = false;
            connection.closing = true;
            return core.reschedule_connection(connection);
        }
    };
    let until_ns = core.context.now.mono_ns + pause_ns;
    core.waiting.enter(&mut connection, Waiting::Login { command, until_ns });
    connection.sync.transfer = Some(transfer);
    core.reschedule_connection(connection);
}

/// Frees a transfer in the background, since it may hold large values.
pub(super) fn abandon_transfer(context: &mut Context, mut transfer: Box<RdbTransfer>) {
    if !matches!(std::mem::replace(&mut transfer.next, Next::End(Ok(()))), Next::End(_)) {
        context.run_on_worker(LargeWork::Rdb(transfer));
    }
}

fn export_begin() -> OwnedArgs {
    OwnedArgs::from_words([&b"EXPORTBEGIN"[..]])
}
