//! The rules for commands while event streams are on (ADR 98).
//!
//! A command that would replace, move or expire a stream is refused. One that asks for a deletion
//! runs, and the events that it takes from consumer groups are counted.

use faults::Fault;

use super::Observed;
use crate::args::Args;
use crate::command::keys::{key_positions, keys_with_flags};
use crate::command::spec::CommandSpec;
use crate::command::spec::category::STREAM;
use crate::command::spec::flag::WRITE;
use crate::effect::{EFFECT_BYTES, bytes_of_words};
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Shards;
use crate::keyspace::event_stream::{LOG_BYTES_FACTOR, PREFIX};
use crate::rdb;
use crate::settings::EntryLimits;
use crate::value::stream::Id;

const RESERVED: &str = "ERR the key is reserved for an event stream while event-stream-classes is \
    set. Use stream commands, or DEL";

/// The least that RESP adds to an argument. [`bytes_of_words`] counts it too.
const FRAME_BYTES: usize = 6;

/// The state of an event stream before a command that may remove entries.
pub(super) struct Backlog {
    arg_index: usize,
    /// All groups have read up to here.
    read_id: Id,
    /// The entries ever added that are read or removed.
    passed: u64,
    /// The loss if the command deletes the key.
    unconsumed: u64,
}

/// Fails if a command would destroy a stream, or its events would not fit into a log entry.
pub fn check(shards: &Shards, limits: &EntryLimits, command: &Observed<'_>) -> CommandResult {
    let Observed { spec, args, .. } = *command;
    if !spec.has(WRITE) {
        return Ok(());
    }
    if names_stream(spec, args) && !Fault::EventStreamUnguarded.is_injected() {
        let flags = keys_with_flags(spec, args);
        let is_written = |at| flags.iter().any(|it| it.0 == at && !it.1.contains(&"RO"));
        let mut keys = command.keys().into_iter();
        if keys.any(|(at, db)| endangers_stream(shards, command, at, db) && is_written(at)) {
            return Err(CommandError::new(RESERVED));
        }
    }
    check_size(limits, bytes_of_words(args), log_bytes(spec, args))
}

/// Whether a key of the command may be an event stream.
pub fn names_stream(spec: &CommandSpec, args: Args<'_>) -> bool {
    let positions = key_positions(spec, args).unwrap_or_default();
    positions.iter().any(|at| args.at(*at as usize).starts_with(PREFIX.as_bytes()))
}

/// An upper bound on the log bytes of a command's events. They repeat its keys and the names of
/// its fields or members, and no values.
pub fn log_bytes(spec: &CommandSpec, args: Args<'_>) -> usize {
    let positions = key_positions(spec, args).filter(|_| spec.has(WRITE)).unwrap_or_default();
    let key_bytes = |at: &u32| 2 * (args.at(*at as usize).len() + FRAME_BYTES) + EFFECT_BYTES;
    // A part is listed in up to three events: as expired, as written, and with its deadline.
    let part_bytes = 3 * super::parts::listed_bytes(spec, args);
    (LOG_BYTES_FACTOR - 1) * positions.iter().map(key_bytes).sum::<usize>() + part_bytes
}

/// As [`EntryLimits::check_words`]. The error names the setting if the events are its cause.
pub fn check_size(limits: &EntryLimits, effect_bytes: usize, event_bytes: usize) -> CommandResult {
    limits.check_words(effect_bytes)?;
    limits.check_words(effect_bytes + event_bytes).map_err(|CommandError(text)| {
        CommandError::from_text(format!(
            "{}; {event_bytes} are for event-stream-classes",
            text.escape_ascii()
        ))
    })
}

fn endangers_stream(shards: &Shards, command: &Observed<'_>, at: usize, db: u16) -> bool {
    let Observed { spec, args, .. } = *command;
    let key = args.at(at);
    let shard = shards.get(shards.shard_of(key));
    if spec.categories & STREAM != 0 || shard.and_then(|it| it.event_stream_key()) != Some(key) {
        return false;
    }
    let existing = command.shape(shards, db, at);
    // Restores put a stream without an expiry in the place of a missing one.
    let renames_stream = || {
        let source = command.shape(shards, db, 1);
        at == 2 && source.is_none_or(|it| it.type_name == "stream" && !it.has_expiry)
    };
    match (spec.name, existing) {
        // The value is older than the setting, and its owner must be able to move it.
        (_, Some(value)) if value.type_name != "stream" => false,
        ("del" | "unlink" | "persist", _) => false,
        ("rename", None) | ("renamenx", _) => !renames_stream(),
        ("restore", Some(_)) => (4..args.len()).any(|at| args.is(at, "replace")),
        ("restore", None) => {
            args.at(2) != b"0" || rdb::unseal(args.at(3)).is_some_and(|it| !it.0.is_stream())
        }
        _ => true,
    }
}

pub(super) fn backlogs(
    shards: &Shards,
    command: &Observed<'_>,
    keys: impl Iterator<Item = usize>,
) -> Vec<Backlog> {
    let deletes_key = match command.spec.name {
        "del" | "unlink" => true,
        "xadd" | "xtrim" | "xdel" | "xdelex" | "xackdel" => false,
        _ => return Vec::new(),
    };
    let backlog = |arg_index| {
        let key = command.args.at(arg_index);
        let stream = shards.get(shards.shard_of(key))?.events_at(command.db, key)?;
        let read_id = stream.read_by_all();
        (stream.group_count() > 0).then(|| Backlog {
            arg_index,
            read_id,
            passed: stream.entries_added().saturating_sub(stream.count_after(read_id) as u64),
            unconsumed: if deletes_key { stream.backlog() as u64 } else { 0 },
        })
    };
    keys.filter_map(backlog).collect()
}

impl Backlog {
    pub(super) fn count_loss(&self, shards: &mut Shards, command: &Observed<'_>) {
        let key = command.args.at(self.arg_index);
        let shard = shards.of_key(key).0;
        let stream = shard.events_at(command.db, key).filter(|it| it.group_count() > 0);
        shard.event_counts.lost += stream.map_or(self.unconsumed, |stream| {
            stream
                .entries_added()
                .saturating_sub(self.passed + stream.count_after(self.read_id) as u64)
        });
    }
}
