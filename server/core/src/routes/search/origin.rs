//! Coordinates a search query on its client's core: sends it to all shards and merges the results.
//!
//! Invariant: a reply has the results of all shards, or is an error.

use std::cell::OnceCell;
use std::sync::Arc;

use base::acl::check::{Reason, Request};
use base::machine::large::{LargeMerge, LargeWork};
use engine::args::{Args, OwnedArgs};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::error::CommandError;
use engine::number::parse_i64;
use faults::Fault;
use search::aggregate::OVER_BUDGET;
use search::limits::RESULT_BYTES_MAX;
use search::meter::CANCELLED;
use search::request::Command;
use search::rows::Partial;

use super::libraries::{explain_missing, reply_protocol};
use super::state::{PendingQuery, QUERIES_MAX, SLICE_NS, cursors, too_many_queries_error};
use crate::admin::permissions::log_denial;
use crate::connection::Connection;
use crate::connection::replies::take_long_body;
use crate::connection::waiting::Waiting;
use crate::context::COORDINATOR;
use crate::context::counting::LoggedClient;
use crate::core::Core;
use crate::mesh::routing::search::{CursorRequest, Failure, Query, SearchMessage};

/// Larger results are merged on a thread.
const INLINE_MERGE_BYTES_MAX: usize = 512 << 10;

/// Each cancellation passes over all tasks of every core.
const CANCELS_PER_TICK_MAX: usize = 16;

/// A client that has closed its side may still read, so its query may run for this long.
const HALF_CLOSED_NS: u64 = 1_000_000_000;

/// Whether a label query takes a trip instead, since LATEST may read a source in another shard.
#[inline(never)]
pub(crate) fn needs_all_shards(
    core: &Core,
    connection: &Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
) -> bool {
    spec.is(Property::QueriesLabels)
        && core.store.shards.links().is_some()
        && engine::keyspace::series::links::wants_latest(args)
        && Request { spec, args, db: connection.db }.may_read(connection.login.user(), None)
}

#[inline(never)]
pub(crate) fn start(
    core: &mut Core,
    connection: &mut Connection,
    (spec, command): (&'static CommandSpec, Command),
    args: Args<'_>,
) {
    // The query must see the client's earlier writes, which may still be on their way.
    if connection.has_unreleased(&core.store.released) {
        return core.waiting.enter(connection, Waiting::for_release(args));
    }
    let request = match core.searches.pending.len() < QUERIES_MAX {
        true => core.context.settings.search_request(command, connection.db, args),
        false => Err(CommandError::from_text(too_many_queries_error())),
    };
    let request = match request {
        Ok(request) => request.with_memory_check(core.context.settings.can_spare),
        Err(mut error) => {
            if command != Command::Labels {
                let catalog = &core.context.settings.catalog;
                error = explain_missing(connection, catalog, args.at(1), error);
            }
            return core.execute_server_command(connection, (spec, args), false, |_, client| {
                client.reply(|it| it.error(error.0))
            });
        }
    };
    let query = Query {
        deadline_ns: core.context.now.mono_ns + request.timeout_ms * 1_000_000,
        request: Arc::new(request),
        command: Arc::new(OwnedArgs::copy_of(args)),
        statistics: Vec::new(),
        epoch: core.replication.leadership.epoch(),
        reads_replica: connection.reads_replica,
    };
    let id = suspend_client(core, connection, spec);
    fan_out_query(core, id, query);
}

/// FT.CURSOR READ and DEL.
pub(crate) fn start_cursor(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
) {
    let count =
        args.get(5).filter(|_| args.is(4, "count")).and_then(parse_i64).filter(|it| *it > 0);
    let error = match (core.context.settings.catalog.find(args.at(2)), parse_i64(args.at(3))) {
        _ if !args.is(1, "read") && !args.is(1, "del") => "Unknown subcommand",
        _ if args.len() > 4 && count.is_none() => "Bad value for COUNT",
        (None, _) => "Cursor not found",
        (_, None) => "Bad cursor ID",
        (Some(schema), Some(cursor)) => {
            let request = CursorRequest {
                cursor,
                index_id: schema.id,
                protocol: reply_protocol(connection, spec),
                count: count.map(|it| it as usize),
                is_deletion: args.is(1, "del"),
            };
            if let Some(name) = schema.idle_ms.map(|_| schema.name.clone()) {
                core.searches.send(&mut core.context, COORDINATOR, SearchMessage::IndexUsed(name));
            }
            let (origin, id) = (core.context.id, suspend_client(core, connection, spec));
            let to = cursors::core_of(&core.context, cursor);
            return core.searches.send(
                &mut core.context,
                to,
                SearchMessage::Cursor { origin, id, request },
            );
        }
    };
    connection.reply(|reply| reply.error(error));
}

fn suspend_client(core: &mut Core, connection: &mut Connection, spec: &'static CommandSpec) -> u64 {
    let (id, began_ns) = (core.context.next_ticket(), core.context.now.mono_ns);
    let pending = PendingQuery {
        conn: connection.id,
        spec,
        protocol: reply_protocol(connection, spec),
        began_ns,
        query: None,
        pending_shards: 0,
        partial: Partial::default(),
    };
    core.searches.pending.insert(id, pending);
    core.waiting.enter(connection, Waiting::Search(id));
    id
}

/// Sends the query to every core with shards. A query that needs statistics for scoring is sent
/// twice.
fn fan_out_query(core: &mut Core, id: u64, query: Query) {
    let Some(pending) = core.searches.pending.get_mut(&id) else { return };
    let (origin, query) = (core.context.id, pending.query.insert(Arc::new(query)).clone());
    pending.pending_shards = core.context.shard_count();
    let mut cores = core.context.cores_with_shards();
    if query.request.command == Command::Info {
        // Any core may have cursors.
        cores = (0..core.context.config.cores as u16).collect();
        pending.pending_shards += cores.len();
    }
    for to in cores {
        core.searches.send(
            &mut core.context,
            to,
            SearchMessage::Run { origin, id, query: query.clone() },
        );
    }
}

pub(crate) fn on_result(core: &mut Core, id: u64, result: Result<Partial, Failure>) {
    let Some(PendingQuery {
        query: Some(query),
        pending_shards,
        partial,
        protocol,
        began_ns,
        conn,
        spec,
    }) = core.searches.pending.get_mut(&id)
    else {
        return;
    };
    match result {
        Ok(mut found) => {
            if let Some(client) =
                core.clients.connections.get(*conn).filter(|it| it.login.is_limited())
            {
                let request = Request { spec, args: query.command.as_args(), db: client.db };
                let denied_key = OnceCell::new();
                let may_read = |key: &[u8]| {
                    let is_permitted = request.may_read(client.login.user(), Some(key));
                    if !is_permitted {
                        denied_key.get_or_init(|| key.to_vec());
                    }
                    is_permitted
                };
                if let Err(text) =
                    engine::command::series::query::check_keys(&query.request, &mut found, may_read)
                {
                    let key = denied_key.into_inner().unwrap_or_default();
                    log_denial(&mut core.context, client, spec, (Reason::Key, "toplevel"), &key);
                    return finish(core, id, Err(text.into()));
                }
            }
            partial.merge(found)
        }
        Err(_) if Fault::SearchPartial.is_injected() => {}
        Err(failure) => return finish(core, id, Err(failure)),
    }
    *pending_shards -= 1;
    let bytes = partial.bytes();
    if let Err(text) = check_size(query, bytes) {
        return finish(core, id, Err(text.into()));
    }
    if *pending_shards > 0 {
        return;
    }
    let (request, partial) = (query.request.clone(), std::mem::take(partial));
    if request.needs_statistics() && query.statistics.is_empty() {
        let query = Query { statistics: partial.counts, ..Query::clone(query) };
        return fan_out_query(core, id, query);
    }
    let mut merge = LargeMerge {
        elapsed_ns: match request.is_timed() {
            true => core.context.host.monotonic_ns().saturating_sub(*began_ns),
            false => 0,
        },
        id,
        request,
        partial,
        protocol: *protocol,
        reply: Vec::new(),
        result: Ok(None),
    };
    if bytes <= INLINE_MERGE_BYTES_MAX && merge.run_within(SLICE_NS) {
        return on_merged(core, merge);
    }
    core.context.run_on_worker(LargeWork::Merge(Box::new(merge)));
}

fn check_size(query: &Query, bytes: usize) -> search::Result<()> {
    engine::command::series::query::check_size(&query.request, bytes)?;
    if bytes > RESULT_BYTES_MAX { Err(search::scan::too_large()) } else { Ok(()) }
}

pub(crate) fn on_merged(
    core: &mut Core,
    LargeMerge { id, request, reply, result, .. }: LargeMerge,
) {
    let result = match result {
        Ok(Some(records)) => core.searches.cursors.open(&mut core.context, &request, records),
        other => other.map(|_| reply).map_err(Failure::from),
    };
    finish(core, id, result);
}

/// Ends the queries whose time is over, or whose clients have left.
pub(crate) fn cancel_overdue(core: &mut Core) {
    let now_ns = core.context.now.mono_ns;
    let error = |(id, it): (&u64, &PendingQuery)| {
        let is_client_gone = core.clients.connections.get(it.conn).is_none_or(|client| {
            !awaits_query(client, *id)
                || client.unheard
                || client.ended && now_ns >= it.began_ns + HALF_CLOSED_NS
        });
        let is_timed_out = now_ns >= it.query.as_ref()?.deadline_ns;
        (is_timed_out || is_client_gone)
            .then_some((*id, if is_timed_out { OVER_BUDGET } else { CANCELLED }))
    };
    let overdue: Vec<_> =
        core.searches.pending.iter().filter_map(error).take(CANCELS_PER_TICK_MAX).collect();
    for (id, error) in overdue {
        finish(core, id, Err(error.into()));
    }
}

/// Whether the client still waits for this query. A leader change may have ended the wait.
fn awaits_query(connection: &Connection, id: u64) -> bool {
    matches!(connection.waiting, Waiting::Search(own) if own == id)
}

pub(super) fn finish(core: &mut Core, id: u64, result: Result<Vec<u8>, Failure>) {
    let Some(PendingQuery { conn, spec, began_ns, query, pending_shards, .. }) =
        core.searches.pending.remove(&id)
    else {
        return;
    };
    // Its merge may still be running on a thread.
    query.iter().for_each(|query| query.request.cancel());
    let origin = core.context.id;
    for to in core.context.cores_with_shards().into_iter().filter(|_| pending_shards > 0) {
        core.searches.send(&mut core.context, to, SearchMessage::Cancel { origin, id });
    }
    let Some(mut connection) = core.clients.connections.take(conn) else { return };
    if !awaits_query(&connection, id) {
        return core.clients.connections.put_back(connection);
    }
    core.waiting.leave(&mut connection);
    let (context, args) = (&mut core.context, query.as_ref().map(|it| it.command.as_args()));
    let bytes = result.as_ref().map_or(0, Vec::len);
    match args {
        _ if matches!(result, Err(Failure::Retry)) => {}
        Some(args) => {
            let started = context.started_at(spec, began_ns);
            context.complete_command(started, spec, args, bytes, LoggedClient::Local(&connection));
        }
        None => context.count_command(spec),
    }
    match result {
        Ok(mut bytes) => {
            let body = take_long_body(&mut bytes, context.settings.shared_bytes_min);
            connection.reply(|reply| reply.raw(&bytes));
            if let Some(body) = body.filter(|_| !connection.is_silent()) {
                connection.replies.share_last(body);
            }
        }
        Err(Failure::Error(text)) => {
            context.count_failed(spec, text.as_bytes());
            connection.reply(|reply| reply.error(text));
        }
        Err(Failure::Retry) => {
            if let Some(args) = args {
                core.waiting.enter(&mut connection, Waiting::for_release(args));
            }
        }
    }
    core.reschedule_connection(connection);
}
