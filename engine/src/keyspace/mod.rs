//! The keyspace. Data changes only through mutators, which also log each change as an effect.
//!
//! - [`shards`]: the shards held here; [`shard`]: one of them.
//! - [`space`]: a command's view, and every read.
//! - Mutators: [`key`], [`string`], [`hash`], [`set`], [`list`], [`zset`], [`stream`],
//!   `expiring`; [`update`] is how a collection is looked up and changed.
//! - `editor`: access to the values of extension types. `series`: labels and rules of time series.
//! - [`entry`]: a key and its value in one allocation.
//! - [`garbage`]: lazy freeing; [`eviction`]: `maxmemory`, using the LRU/LFU data of [`access`].
//! - `undo_log`, `undo`: rollback of scripts.
//! - [`tombstones`]: deletions of missing keys after a flush.
//! - `seam`: what the keyspace knows of checkpoints, search and tiering.
//! - `expiry`: expiry of keys. [`timers`]: expiry inside values.
//! - `databases`: those in use. `key_table`: the keys of one. `split`: splitting a shard.
//! - `counts`: the cache of PFCOUNT. `lead_history`: the shards that a SCAN must cover.
//! - [`digest`], [`rebuild`]: DEBUG DIGEST and DEBUG RELOAD. [`sizes`]: INFO keysizes.
//! - [`touched`], [`watched`], [`waiters`], [`notices`]: tracking and notification of changes.

pub mod access;
mod counts;
mod database;
pub(crate) mod databases;
pub mod digest;
pub(crate) mod editor;
pub mod entry;
pub mod event_stream;
pub mod eviction;
pub(crate) mod expiring;
mod expiry;
pub mod garbage;
pub mod hash;
pub mod key;
pub(crate) mod key_table;
mod lead_history;
pub mod list;
pub mod notices;
pub mod rebuild;
mod restored;
mod seam;
pub mod series;
pub mod set;
pub mod shard;
mod shard_bits;
pub mod shards;
pub mod sizes;
pub mod space;
mod split;
pub mod stream;
pub mod string;
pub mod timers;
pub mod tombstones;
pub mod touched;
mod undo;
mod undo_log;
pub mod update;
mod usage;
pub mod waiters;
pub mod watched;
pub mod zset;

pub use entry::{Entry, Value, ValueRef};
pub use lead_history::LeadHistory;
pub(crate) use lead_history::Moment;
pub use shard::Shard;
pub use shard_bits::ShardBits;
pub use shards::{KeyPlace, Shards};
pub use space::Space;
pub use string::Expiry;
pub use update::{Missing, Update};
