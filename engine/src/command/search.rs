//! The FT commands that the engine runs. Queries come here only from transactions and scripts,
//! which hold all shards. Otherwise the server sends them to the shards' cores.

use std::ops::RangeInclusive;
use std::sync::Arc;

use search::Budget;
use search::aggregate::OVER_BUDGET;
use search::limits::{MEMORY_CHECK_BYTES, RESULT_BYTES_MAX, TIMEOUT_MS_DEFAULT};
use search::request::{Command, Request};
use search::rows::Partial;
use search::scan::Cutoff;
use search::schema::{KeyType, Schema};

use crate::args::Args;
use crate::codec::{Reader, put_bytes};
use crate::command::call::Call;
use crate::command::spec::CommandSpec;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Space;
use crate::number::parse_i64;
use crate::search::catalog::{UNKNOWN_TO_DROP, removal};
use crate::search::lexicon::{DICTIONARY, GROUPS_BY_WORD, PairSet};
use crate::search::{BACKFILL_OOM, ShardQuery, definition_edits, write_edit_reply, write_result};
use crate::system::{SYSTEM_SHARD, Section};
use crate::tier::{Blocking, COLD, UNREADABLE};

/// The work that counts as one element of a large command.
const ELEMENT_NS: usize = 100;

/// The most log bytes that the deletion of a document takes beside its key.
const DELETION_BYTES: usize = 8;

/// A scan loads at most a quarter as many bytes in this time.
const SLICE_NS: usize = 10_000_000;

/// The kind of query, if the command reads an index on all shards.
pub fn command_of(spec: &CommandSpec) -> Option<Command> {
    Some(match spec.name {
        "ft.search" => Command::Search,
        "ft.aggregate" => Command::Aggregate,
        "ft.hybrid" => Command::Hybrid,
        "ft.info" => Command::Info,
        "ft.tagvals" => Command::TagValues,
        "ft.spellcheck" => Command::SpellCheck,
        "ft.profile" => Command::Profile,
        "ts.mget" | "ts.mrange" | "ts.mrevrange" | "ts.queryindex" | "ts.querylabels" => {
            Command::Labels
        }
        _ => return None,
    })
}

/// Whether this is FT.DROPINDEX with DD, which runs as FT.DROP.
pub fn deletes_documents(spec: &CommandSpec, args: Args<'_>) -> bool {
    spec.name == "ft.dropindex" && args.len() == 3 && args.is(2, "dd")
}

/// The options of FT.CONFIG that are settings of the server, with their names and ranges.
const CONFIG_SETTINGS: [(&str, &str, RangeInclusive<i64>); 4] = [
    ("DEFAULT_DIALECT", "search-default-dialect", 1..=4),
    ("TIMEOUT", "search-timeout", 0..=i64::MAX),
    ("MAXSEARCHRESULTS", "search-max-search-results", -1..=i64::MAX),
    ("CURSOR_MAX_IDLE", "search-cursor-max-idle", 1..=i64::MAX),
];

/// Applications loosen these limits of Redis. They do not exist here, so every value is met.
const ABSENT_LIMITS: [&str; 4] =
    ["MAXAGGREGATERESULTS", "MAXEXPANSIONS", "MAXPREFIXEXPANSIONS", "MINPREFIX"];

/// The setting of a valid FT.CONFIG SET, which runs as CONFIG SET.
pub fn changed_setting(spec: &CommandSpec, args: Args<'_>) -> Option<&'static str> {
    let is_set = spec.name == "ft.config" && args.len() == 4 && args.is(1, "set");
    let value = parse_i64(args.get(3).filter(|_| is_set)?)?;
    let mut options = CONFIG_SETTINGS.iter();
    options.find(|(name, _, range)| args.is(2, name) && range.contains(&value)).map(|it| it.1)
}

pub fn query(call: &mut Call<'_, '_>, command: Command) -> CommandResult {
    let settings = call.space.settings;
    let request = settings.search_request(command, call.space.db(), call.args)?;
    let mut request = request.with_memory_check(settings.can_spare);
    // Other clients wait, and a transaction does not stop when its own client leaves.
    if request.timeout_ms > u32::MAX.into() {
        request.timeout_ms = TIMEOUT_MS_DEFAULT;
    }
    if request.cursor.is_some() {
        return Err(CommandError::new("WITHCURSOR is not supported in transactions and scripts"));
    }
    within_bound(call, &request, |call, budget| {
        let statistics = if request.needs_statistics() {
            scan_all(&mut call.space, &request, &[], budget)?.counts
        } else {
            Vec::new()
        };
        let partial = scan_all(&mut call.space, &request, &statistics, budget)?;
        write_result(&mut call.reply, &request, &partial, 0, budget).map(drop)
    })
}

/// Runs a command that edits definitions. The server must hold the reply until all nodes have them.
pub fn define(call: &mut Call<'_, '_>) -> CommandResult {
    let (name, db) = (String::from_utf8_lossy(call.args.at(0)).to_lowercase(), call.space.db());
    let shard = call.space.shards.get_mut(SYSTEM_SHARD.into()).expect("the command holds shard 0");
    let edits = definition_edits(shard, db, &name, call.args)?;
    write_edit_reply(&mut call.reply, shard, &name, &edits);
    shard.edit_system(call.space.settings, Section::Indexes, edits)
}

/// FT.DROP deletes an index together with its documents.
pub(crate) fn drop_with_documents(call: &mut Call<'_, '_>) -> CommandResult {
    if call.space.shards.are_spread() {
        return Err(CommandError::new(
            "DD is not supported while leaders are spread: delete the keys separately",
        ));
    }
    let settings = call.space.settings;
    let schema = settings
        .catalog
        .find(call.args.at(1))
        .filter(|_| call.space.db() == 0)
        .ok_or(CommandError::new(UNKNOWN_TO_DROP))?;
    let deletes = match call.args.get(2) {
        None | Some(b"") if schema.spares_documents => {
            return Err(CommandError::new(
                "The documents of an index with SKIPINITIALSCAN cannot be deleted with it, since \
                 they may be older than the index: drop the index alone, and delete the keys \
                 separately",
            ));
        }
        Some(_) if call.args.is(2, "iftemporary") && schema.spares_documents => false,
        None | Some(b"") => true,
        // The name may have passed to another index since FT.DROPINDEX was admitted.
        _ if call.args.is(2, "iftemporary") && schema.idle_ms.is_some() => true,
        _ if call.args.is(2, "keepdocs") || call.args.is(2, "iftemporary") => false,
        _ => return Err(CommandError::new("Unknown argument")),
    };
    let keys = if deletes { list_documents(call, schema)? } else { Vec::new() };
    let system_shard =
        call.space.shards.get_mut(SYSTEM_SHARD.into()).expect("the command holds all shards");
    system_shard.edit_system(
        settings,
        Section::Indexes,
        removal(system_shard.system.records().table(Section::Indexes), &schema.name),
    )?;
    let mut reader = Reader::new(&keys);
    while let Ok(key) = reader.bytes() {
        call.space.delete(key);
    }
    call.reply.ok();
    Ok(())
}

/// The keys of an index's documents, each after its length. Fails unless the log and the memory
/// have room for their deletion.
fn list_documents(call: &mut Call<'_, '_>, schema: &Arc<Schema>) -> Result<Vec<u8>, CommandError> {
    // A query brings the index up to date. This one collects no rows.
    let request = Request::parse(schema.clone(), Command::Search, &[b"*", b"LIMIT", b"0", b"0"])
        .map_err(CommandError::from_text)?;
    within_bound(call, &request, |call, budget| scan_all(&mut call.space, &request, &[], budget))?;
    let (settings, mut keys, mut count) = (call.space.settings, Vec::new(), 0);
    for shard in call.space.shards.held() {
        let mut logged_bytes = 0;
        for key in shard.indexed_keys(schema).expect("the query has found the index up to date") {
            count += 1;
            call.bound.admit(count)?;
            // The log takes as much memory as this list.
            settings.check_growth(2 * keys.len(), 2 * (keys.len() + key.len() + 1))?;
            put_bytes(&mut keys, key);
            logged_bytes += key.len() + DELETION_BYTES;
        }
        settings.entry.check_copied(shard.effects.len(), logged_bytes)?;
    }
    Ok(keys)
}

/// As in Redis, a flush of database 0 drops the indexes.
pub(crate) fn drop_all(space: &mut Space<'_>) -> CommandResult {
    let settings = space.settings;
    let Some(system_shard) = space.scoped_shards().find(|shard| shard.id() == SYSTEM_SHARD) else {
        return Ok(());
    };
    let edits = system_shard
        .system
        .records()
        .table(Section::Indexes)
        .keys()
        .map(|name| (name.clone(), None))
        .collect();
    system_shard.edit_system(settings, Section::Indexes, edits)
}

/// FT.GET and FT.MGET: the fields of the hashes that the index covers.
pub fn get(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let schema = space.settings.catalog.find(args.at(1)).filter(|_| space.db() == 0);
    let (schema, mut count) = (schema.ok_or(CommandError::new(UNKNOWN_TO_DROP))?, 0);
    if args.is(0, "ft.mget") {
        reply.array(args.len() - 2);
    }
    for key in args.iter_from(2) {
        let is_covered = schema.key_type == KeyType::Hash && schema.covers(key);
        space.load(key)?;
        let Some(hash) = space.hash(key).ok().flatten().filter(|_| is_covered) else {
            reply.null();
            continue;
        };
        count += hash.len();
        bound.admit(count)?;
        reply.array(2 * hash.len());
        hash.iter().flat_map(<[_; 2]>::from).for_each(|text| reply.bulk(text));
    }
    Ok(())
}

pub fn list(call: &mut Call<'_, '_>) -> CommandResult {
    let schemas = call.space.settings.catalog.schemas();
    call.reply.set(schemas.len());
    schemas.for_each(|schema| call.reply.bulk(&schema.name));
    Ok(())
}

pub(crate) fn list_aliases(call: &mut Call<'_, '_>) -> CommandResult {
    let catalog = &call.space.settings.catalog;
    call.reply.map(catalog.aliases().count());
    catalog.aliases().flat_map(<[_; 2]>::from).for_each(|name| call.reply.bulk(name));
    Ok(())
}

pub fn explain(call: &mut Call<'_, '_>) -> CommandResult {
    let parse = |command| call.space.settings.search_request(command, call.space.db(), call.args);
    let request =
        parse(Command::Search).or_else(|error| parse(Command::Aggregate).map_err(|_| error))?;
    let mut lines = request.query.explain(&request.schema);
    lines.push(String::new());
    if call.args.is(0, "ft.explain") {
        call.reply.bulk(lines.join("\n").as_bytes());
    } else {
        call.reply.array(lines.len());
        lines.iter().for_each(|line| call.reply.bulk(line.as_bytes()));
    }
    Ok(())
}

/// Reports Redis's settings. A SET comes here from a script, or if it lacks a
/// [`changed_setting`].
pub fn config(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, search) = (call.args, call.space.settings.search);
    let mut all = vec![
        ("DEFAULT_DIALECT", search.dialect.to_string()),
        ("ON_TIMEOUT", "fail".into()),
        ("TIMEOUT", search.timeout_ms.to_string()),
        ("MAXSEARCHRESULTS", search.results_max.to_string()),
        ("CURSOR_MAX_IDLE", search.cursor_idle_ms_max.to_string()),
    ];
    all.retain(|(name, _)| args.at(2) == b"*" || args.at(2).eq_ignore_ascii_case(name.as_bytes()));
    if !args.is(1, "get") {
        let is_set = args.is(1, "set") && args.len() == 4;
        if !is_set || !matches!(&all[..], [(_, value)] if args.is(3, value)) {
            check_config_change(args, is_set)?;
        }
        call.reply.ok();
        return Ok(());
    }
    if call.reply.is_resp3() {
        call.reply.map(all.len())
    } else {
        call.reply.array(all.len())
    }
    for (name, value) in &all {
        if !call.reply.is_resp3() {
            call.reply.array(2);
        }
        call.reply.simple(name);
        call.reply.bulk(value.as_bytes());
    }
    Ok(())
}

/// Succeeds only for a limit that does not exist here.
fn check_config_change(args: Args<'_>, is_set: bool) -> CommandResult {
    let setting = CONFIG_SETTINGS.iter().find(|(name, ..)| args.is(2, name));
    if !is_set || setting.is_none() && !ABSENT_LIMITS.iter().any(|name| args.is(2, name)) {
        let names = CONFIG_SETTINGS.map(|(name, ..)| name).join(", ");
        return Err(CommandError::from_text(format!(
            "FT.CONFIG SET is supported only for {names}"
        )));
    }
    Err(CommandError::new(match (parse_i64(args.at(3)), setting) {
        (None, _) => "Could not convert argument to expected type",
        (Some(_), None) => return Ok(()),
        (Some(value), Some((.., range))) if value < *range.start() => {
            "Value is outside acceptable bounds"
        }
        (Some(5..), Some(("DEFAULT_DIALECT", ..))) => {
            "Default dialect version cannot be higher than 4"
        }
        _ => "FT.CONFIG SET in a script is not supported",
    }))
}

/// Work that exceeds the call's bound makes the command large, so that it runs again on a thread.
fn within_bound<T>(
    call: &mut Call<'_, '_>,
    request: &Request,
    work: impl FnOnce(&mut Call<'_, '_>, &mut Budget) -> search::Result<T>,
) -> Result<T, CommandError> {
    let mut budget = Budget(
        call.bound
            .elements_max
            .saturating_mul(ELEMENT_NS)
            .min(request.timeout_ms as usize * 1_000_000),
    );
    let result = work(call, &mut budget);
    if result.is_err() && budget.is_spent() {
        call.bound.admit(usize::MAX)?;
    }
    result.map_err(CommandError::from_text)
}

pub(crate) fn scan_all(
    space: &mut Space<'_>,
    request: &Request,
    statistics: &[f64],
    budget: &mut Budget,
) -> search::Result<Partial> {
    let mut all = Partial::default();
    let count = space.shards.count();
    let now_ms = space.now_ms();
    let (mut cutoff, mut spare_bytes) = (Cutoff::default(), space.settings.backfill_spare_bytes);
    for shard in space.shards.held_mut() {
        let (mut query, earlier_bytes) = (ShardQuery::default(), all.bytes());
        all.merge(loop {
            // Free memory is checked between slices. FT.INFO collects no rows, and would answer
            // after its first slice.
            let is_info = request.command == Command::Info;
            let slice_ns = if is_info { budget.0 } else { budget.0.min(SLICE_NS) };
            let (mut slice, bytes_before) = (Budget(slice_ns), query.memory_bytes());
            let result = query.run(
                (&mut *shard, count),
                &space.settings.catalog,
                (request, statistics, &mut cutoff),
                now_ms,
                (&mut slice, &mut spare_bytes),
            );
            let reads = Vec::from_iter(shard.awaited_documents().filter_map(|it| it.begin_read()));
            if !reads.is_empty() && spare_bytes > 0 && matches!(result, Ok(None)) {
                if space.settings.tiering.blocking == Blocking::Never {
                    return Err(COLD.into());
                }
                shard.load_now(reads, &space.settings.encoding).map_err(|_| UNREADABLE)?;
                continue;
            }
            budget.spend(slice_ns - slice.0);
            let [before, after] = [bytes_before, query.memory_bytes()].map(|it| earlier_bytes + it);
            if after / MEMORY_CHECK_BYTES > before / MEMORY_CHECK_BYTES {
                request.check_memory(after)?;
            }
            match result? {
                Some(partial) => break partial,
                None if budget.is_spent() => return Err(OVER_BUDGET.into()),
                None if !slice.is_spent() => return Err(BACKFILL_OOM.into()),
                None => {}
            }
        });
        if all.bytes() > RESULT_BYTES_MAX {
            return Err(search::scan::too_large());
        }
    }
    Ok(all)
}

pub(crate) fn dump_dictionary(call: &mut Call<'_, '_>) -> CommandResult {
    let (table, owner) = (&call.space.settings.catalog.table, call.args.at(1));
    let set = PairSet { table, kind: DICTIONARY, owner };
    call.bound.admit(set.pairs().take(call.bound.elements_max.saturating_add(1)).count())?;
    let words: std::collections::BTreeSet<_> = set.pairs().map(|(_, word)| word).collect();
    call.reply.set(words.len());
    for word in words {
        call.reply.bulk(word);
    }
    Ok(())
}

pub(crate) fn dump_synonyms(call: &mut Call<'_, '_>) -> CommandResult {
    let catalog = &call.space.settings.catalog;
    let schema =
        catalog.find(call.args.at(1)).ok_or(CommandError::new(crate::search::catalog::UNKNOWN))?;
    let set = PairSet { table: &catalog.table, kind: GROUPS_BY_WORD, owner: &schema.name };
    call.bound.admit(set.pairs().take(call.bound.elements_max.saturating_add(1)).count())?;
    let mut pairs = Vec::from_iter(set.pairs());
    pairs.sort_unstable();
    let words = pairs.chunk_by(|a, b| a.0 == b.0);
    call.reply.map(words.clone().count());
    for groups in words {
        call.reply.bulk(groups[0].0);
        call.reply.array(groups.len());
        groups.iter().for_each(|(_, group)| call.reply.bulk(group));
    }
    Ok(())
}

impl crate::settings::Settings {
    /// Parses a search query of a client of database `db`.
    pub fn search_request(
        &self,
        command: search::request::Command,
        db: u16,
        args: crate::args::Args<'_>,
    ) -> Result<search::request::Request, CommandError> {
        if command == search::request::Command::Labels {
            let query = super::series::query::Query::parse(db, args)?;
            return Ok(search::request::Request::for_labels(db, query));
        }
        self.catalog.request_in(self.search, command, db, args)
    }
}
