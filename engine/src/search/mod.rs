//! Search in a shard (ADR 82). The crate `search` has the indexes and queries themselves, and
//! `command::search` has the handlers.
//!
//! - `catalog`: the definitions, in the system keyspace. `indexes`: a shard's indexes.
//! - `documents`: hashes and JSON as indexes read them.
//! - `replies`, `info`, `profile`: the replies of queries.
//! - `lexicon`: synonyms and dictionaries, in the system keyspace. `temporary`: idle indexes.

pub(crate) mod catalog;
mod documents;
mod indexes;
mod info;
pub(crate) mod lexicon;
mod profile;
mod replies;
mod temporary;
#[cfg(test)]
mod tests;

pub(crate) use catalog::is_readable_record;
pub use catalog::{Catalog, definition_edits, write_edit_reply};
pub(crate) use documents::is_document;
pub(crate) use indexes::Indexes;
pub use indexes::{BACKFILL_OOM, ShardQuery};
pub use info::cursor_counts;
pub use replies::{Cursor, write_result};
pub use search::request::Defaults;
pub use temporary::IdleTimers;
