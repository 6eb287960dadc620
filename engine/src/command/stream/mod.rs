//! Streams.
//!
//! - [`add`], [`trim`], [`delete`]: add and remove entries. [`read`]: ranges and XREAD.
//! - [`group`], [`consume`], [`claim`], [`release`]: consumer groups. [`info`]: XINFO and XPENDING.
//! - `parse`, `write`: ids and entries in commands and replies.

pub mod add;
pub mod claim;
pub mod consume;
pub mod delete;
pub mod group;
pub mod info;
mod parse;
pub mod read;
pub mod release;
pub mod trim;
mod write;

use crate::args::Args;
use crate::error::{CommandError, c_text};
use crate::keyspace::{Missing, Space, Update};
use crate::value::Stream;

type StreamUpdate<'a> = Update<'a, Stream>;

/// Updates a stream. `None` if the key is missing and `missing` is `Skip`.
fn update<R>(
    space: &mut Space<'_>,
    key: &[u8],
    missing: Missing,
    change: impl FnOnce(&mut StreamUpdate<'_>) -> Result<R, CommandError>,
) -> Result<Option<R>, CommandError> {
    space.update(key, missing, change)?.transpose()
}

/// Builds an error, replacing each `{}` with a client argument.
fn error_with(text: &str, words: &[&[u8]]) -> CommandError {
    let words = words.iter().map(|word| c_text(word)).chain([&b""[..]]);
    let parts = text.split("{}").zip(words).flat_map(|(part, word)| [part.as_bytes(), word]);
    CommandError::from_text(parts.collect::<Vec<_>>().concat())
}

/// For commands of the form `NAME key group`.
fn no_key_or_group(args: Args<'_>) -> CommandError {
    error_with("NOGROUP No such key '{}' or consumer group '{}'", &[args.at(1), args.at(2)])
}

/// For commands of the form `NAME SUBCOMMAND key group`.
fn no_group(args: Args<'_>) -> CommandError {
    error_with("NOGROUP No such consumer group '{}' for key name '{}'", &[args.at(3), args.at(2)])
}

#[cfg(test)]
mod tests;
