//! Time series in a shard.
//!
//! - `editing`: logged changes. `links`: the shards that compaction rules connect.
//! - `index`: series by label. `filter`: the conditions on labels.

pub(crate) mod editing;
pub(crate) mod filter;
pub(crate) mod index;
pub mod links;
