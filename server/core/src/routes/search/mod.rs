//! Runs search queries on all cores and nodes, and keeps the indexes current (ADR 82).
//!
//! The client's core sends a query to the owners of all shards, and merges their results.
//!
//! Gain: no shard leaves its core, and other commands run between the slices of a query.
//!
//! - `origin`: the client's core. `tasks`: a shard's core. `remote`: shards of other nodes.
//! - `idle`: drops TEMPORARY indexes. `libraries`: replies for Valkey's clients.

pub(crate) mod idle;
mod libraries;
mod origin;
mod remote;
pub(crate) mod state;
mod tasks;

use std::sync::Arc;

use engine::args::Args;
use engine::command::property::Property;
use engine::command::search::command_of;
use engine::command::spec::{CommandSpec, flag};
use engine::error::{CommandError, CommandResult};
use engine::keyspace::Shard;
use engine::reply::Reply;
use engine::search::{Catalog, definition_edits, write_edit_reply};
use engine::system::{SYSTEM_SHARD, Section};
use engine::tier::Mode;
use faults::Fault;
use replication::buggify::{self, Point};
use search::Budget;
use search::request::Command;

pub(crate) use origin::on_merged;

use self::state::{OVERSHOOT_DIVISOR, Requester, SLICE_NS, TICK_NS, Task};
use crate::connection::Connection;
use crate::core::{Core, system};
use crate::mesh::routing::search::SearchMessage;

impl Core {
    /// Runs one turn's (event loop iteration's) share of indexing, backfills and queries.
    #[inline(never)]
    pub(crate) fn drive_searches(&mut self) {
        self.searches.is_active = true;
        let slice_ns = buggify::limit(Point::TurnShort, SLICE_NS, 2000);
        // Backfills and compaction can take long, so they leave most of a turn to clients.
        let [mut indexing_budget, mut query_budget, mut upkeep_budget] =
            [slice_ns, slice_ns, slice_ns / 4].map(Budget);
        let Core { context, store, searches, memory, .. } = self;
        let (local_shards, catalog) = (context.local_shards(), &context.settings.catalog);
        let account = &memory.account;
        let mut available_bytes =
            account.spare_bytes(account.limit_bytes() / OVERSHOOT_DIVISOR) as usize;
        searches.is_indexing_behind = false;
        searches.backfill_needs_memory = false;
        searches.first_shard = (searches.first_shard + 1) % local_shards.len().max(1);
        for shard in
            local_shards.clone().cycle().skip(searches.first_shard).take(local_shards.len())
        {
            let Some(shard_data) = store.shards.get_mut(shard.into()) else { continue };
            let bytes_before = shard_data.data_bytes();
            if Fault::FollowerUnindexed.is_injected()
                && self.replication.leadership.has_lost_leadership()
            {
                shard_data.drop_index_changes();
            }
            shard_data.set_index_time(context.now.unix_ms);
            shard_data.set_index_failure_time(context.now.unix_us);
            searches.is_indexing_behind |= shard_data.index_changes(catalog, &mut indexing_budget);
            shard_data.maintain_indexes(catalog, &mut upkeep_budget, &mut available_bytes);
            searches.backfill_needs_memory |= available_bytes == 0 && shard_data.is_backfilling();
            if shard_data.data_bytes() != bytes_before {
                memory.update_usage(context, store, &[shard]);
            }
        }
        context.settings.backfill_spare_bytes = available_bytes;
        remote::receive(self);
        // A query on this core's shards alone ends in the turn in which it began.
        for _ in 0..2 {
            process_local_messages(self);
            tasks::run(self, &mut query_budget);
        }
        process_local_messages(self);
        self.searches.has_more |=
            indexing_budget.is_spent() || query_budget.is_spent() || upkeep_budget.is_spent();
        let now_ns = self.context.now.mono_ns;
        if now_ns >= self.searches.next_tick_ns {
            self.searches.next_tick_ns = now_ns + TICK_NS;
            self.searches.cursors.expire(now_ns);
            origin::cancel_overdue(self);
        }
    }

    pub(crate) fn on_search_message(&mut self, message: SearchMessage) {
        self.searches.is_active = true;
        match message {
            SearchMessage::Run { origin, id, query } => {
                if query.request.command == Command::Info {
                    let result = Ok(self.searches.cursors.counts(&self.context, &query.request));
                    self.searches.send(
                        &mut self.context,
                        origin,
                        SearchMessage::Result { id, result },
                    );
                }
                let cutoff = Arc::default();
                let task = |shard| {
                    Task::new(
                        Requester::Core(origin),
                        id,
                        shard,
                        query.clone(),
                        Arc::clone(&cutoff),
                    )
                };
                self.searches.tasks.extend(self.context.local_shards().map(task));
                self.searches.has_more = true;
            }
            SearchMessage::Result { id, result } => origin::on_result(self, id, result),
            SearchMessage::Cancel { origin, id } => self.searches.tasks.retain(|task| {
                let is_other = (task.requester, task.id) != (Requester::Core(origin), id);
                if !is_other {
                    remote::cancel(&mut self.replication, task);
                }
                is_other
            }),
            SearchMessage::IndexUsed(name) => {
                self.searches.idle.timers.note_use(&name, self.context.now.unix_ms)
            }
            SearchMessage::Cursor { origin, id, request } => {
                let result =
                    self.searches.cursors.handle_request(&request, self.context.now.mono_ns);
                self.searches.send(&mut self.context, origin, SearchMessage::Reply { id, result });
            }
            SearchMessage::Reply { id, result } => origin::finish(self, id, result),
        }
    }
}

/// Takes a command with the flag `INDEX`. False if it must go the ordinary way.
#[inline(never)]
pub(crate) fn try_start(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
) -> bool {
    match command_of(spec) {
        Some(command) if !origin::needs_all_shards(core, connection, spec, args) => {
            origin::start(core, connection, (spec, command), args)
        }
        None if spec.is(Property::ListsIndexes) && libraries::is_glide(connection) => {
            core.execute_server_command(connection, (spec, args), false, libraries::list_indexes)
        }
        _ => return false,
    }
    true
}

/// Runs FT.CURSOR, or a command that edits index definitions, synonyms or dictionaries.
pub(crate) fn command(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
) {
    if !spec.has(flag::SYSTEM) {
        return origin::start_cursor(core, connection, spec, args);
    }
    let is_temporary = || Catalog::proposed(args).is_some_and(|it| it.idle_ms.is_some());
    if spec.is(Property::CreatesIndex) && core.store.shards.are_spread() && is_temporary() {
        return connection
            .reply(|it| it.error("TEMPORARY is not supported while leaders are spread"));
    }
    let system_shard =
        core.store.shards.get(SYSTEM_SHARD.into()).expect("a SYSTEM command holds shard 0");
    let mut bytes = Vec::new();
    let edits = definition_edits(system_shard, connection.db, spec.name, args).inspect(|edits| {
        let reply = &mut Reply::new(&mut bytes, connection.protocol);
        write_edit_reply(reply, system_shard, spec.name, edits)
    });
    let edits =
        edits.and_then(|edits| check_documents_fit(core, system_shard, spec, args).map(|()| edits));
    match edits.and_then(|edits| system::edit(core, Section::Indexes, edits)) {
        Ok(()) => connection.reply(|reply| reply.raw(&bytes)),
        Err(error) if spec.is(Property::DropsIndex) => {
            let catalog = &core.context.settings.catalog;
            let error = libraries::explain_missing(connection, catalog, args.at(1), error);
            connection.reply(|reply| reply.error(error.0))
        }
        Err(error) => connection.reply(|reply| reply.error(error.0)),
    }
}

/// Refuses an FT.CREATE whose documents fit in memory only while tiering may move them.
fn check_documents_fit(
    core: &Core,
    sample: &Shard,
    spec: &CommandSpec,
    args: Args<'_>,
) -> CommandResult {
    let (settings, account) = (&core.context.settings, &core.memory.account);
    let is_tiered = settings.tiering.mode != Mode::No && account.limit_bytes() > 0;
    let Some(schema) =
        (is_tiered && spec.is(Property::CreatesIndex)).then(|| Catalog::proposed(args)).flatten()
    else {
        return Ok(());
    };
    let shard_count = match core.replication.max_shards_per_node() {
        0 => core.context.shard_count(),
        count => count.into(),
    };
    let data_bytes = settings.tiering.usage().cold_bytes + account.node_bytes().unwrap_or(0);
    let needed = sample.estimate_documents(&schema, settings, shard_count).min(data_bytes);
    // The shards that this node leads stand for those that it follows.
    let free = u128::from(account.limit_bytes()) * u128::from(account.free_bytes())
        / u128::from(account.room_bytes().max(1));
    if u128::from(needed) <= free {
        return Ok(());
    }
    Err(CommandError::from_text(format!(
        "OOM indexed documents stay in memory. These need about {needed} bytes, and maxmemory \
         leaves {free}. Raise it, or narrow the PREFIX"
    )))
}

fn process_local_messages(core: &mut Core) {
    while let Some(message) = core.searches.local_messages.pop_front() {
        core.on_search_message(message);
    }
}
