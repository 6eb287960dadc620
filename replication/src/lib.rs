//! Durability: log records and segments, recovery rules, Raft groups. Knows nothing of Redis
//! (payloads are bytes) and does no I/O of its own.
//!
//! # Layout
//! - [`buggify`]: rare paths that the simulator takes.
//! - [`mod@invariant`]: assertions that stay in release builds.
//! - `checksum`: CRC-32C of short inputs.
//! - [`ids`]: the ids and positions used throughout.
//! - [`version`]: cluster versions, for rolling upgrades.
//! - [`link`]: the messages of groups between the cores of two nodes.
//! - [`cipher`]: encryption at rest: data keys, and the keys that writers derive from them.
//! - [`log`]: the log of a core: writing, durability and recovery.
//! - [`checkpoint`]: snapshot files of a shard.
//! - [`group`]: a shard's Raft group.
//! - [`release`]: which entries are released: transactions over several shards, and what a crash
//!   leaves of them.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic where nobody reads.

pub mod buggify;
pub mod checkpoint;
mod checksum;
pub mod cipher;
pub mod group;
pub mod ids;
pub mod invariant;
pub mod link;
pub mod log;
pub mod release;
pub mod version;
