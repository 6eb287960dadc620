//! Redis's semantics: keyspace, values, commands, effects. No socket, file, clock, thread or random
//! source of its own: the engine is deterministic.
//!
//! # Layout
//! `docs/internals/architecture.md` has the floors into which these modules are sorted.
//! - [`command`]: the one command table and the commands, family by family.
//! - [`keyspace`]: shards and the mutators, the only way to change data.
//! - [`value`]: in-memory encodings; [`table`]: the hash table under them.
//! - [`types`]: JSON documents, time series, Bloom filters and sketches, behind one interface.
//! - [`effect`]: logged changes; [`image`]: serialized values; [`checkpoint`]: incremental shard
//!   snapshots.
//! - [`tier`]: value files, and values that are only on disk.
//! - [`defrag`]: moves data out of sparse memory pages.
//! - [`system`]: users and libraries, beside the keys.
//! - [`classes`]: the classes of keyspace notifications.
//! - [`replay`]: applies effects to a shard.
//! - [`rdb`], [`rdb_file`]: values and files in Redis's format.
//! - [`codec`]: numbers and strings in stored formats. [`shared`]: large strings with many holders.
//! - [`args`], [`reply`], [`error`], [`number`], [`slot`], [`hash`], [`rng`]: utilities.
//! - [`mod@search`]: secondary indexes.
//! - [`settings`]: configuration; [`limits`]: fixed bounds.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic where nobody reads.

pub mod args;
pub mod checkpoint;
pub mod classes;
mod codec;
pub mod command;
pub mod defrag;
pub mod effect;
pub mod error;
pub mod hash;
pub mod image;
pub mod keyspace;
pub mod limits;
pub mod number;
pub mod rdb;
pub mod rdb_file;
pub mod replay;
pub mod reply;
pub mod rng;
pub mod search;
pub mod settings;
pub mod shared;
pub mod slot;
pub mod system;
pub mod table;
pub mod tier;
pub mod types;
pub mod value;
pub mod words;
