//! Applies logged effects to a shard.
//!
//! - [`apply`]: the replay of an entry. `series`: the cost of one that rewrites time series.
//! - [`relay`]: the effects that a standby copies from its upstream database.
//! - [`cut`]: a restore point that is consistent across all shards.

pub mod apply;
pub mod cut;
pub mod relay;
pub(crate) mod series;
