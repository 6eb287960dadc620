//! The commands.
//!
//! - [`table`]: the one table, made of [`spec`]s; [`keys`] and [`place`] derive routing from it.
//! - [`call`]: a handler's context.
//! - The families: [`generic`], [`expiry`], [`sort`], [`string`] with [`lcs`], [`hash`], [`set`]
//!   with [`set_store`], `deadlines`, [`stream`].
//! - Built on strings: [`compare`], [`bitmap`], [`bitfield`], [`hyperloglog`], with `overlay` and
//!   `vector`. Built on sorted sets: [`geo`].
//! - The extension types: `array`, `json`, [`series`], `bloom`, `sketch`, `suggestions` and
//!   `vector_set`. `search`: the FT commands that hold all shards. `modules`: MODULE LIST.
//! - `needs`: the values on disk that a command requires.
//! - [`events`]: keyspace events and tracked reads of a command.
//! - [`dump`], [`migrate`], [`export`]: values to and from other servers.
//! - [`memory`], [`debug`]: memory use and layout of keys. [`slots`]: keys by slot.
//! - [`cluster_scan`]: the keys of all slots by one cursor. [`spread_scan`]: those of one node.
//! - Shared helpers: [`parse`], [`scan`], [`glob`], [`random`].
//! - `testing`: a test fixture that runs commands and verifies the replay of their effects.

mod array;
pub mod bitfield;
pub mod bitmap;
mod bloom;
pub mod call;
pub(crate) mod cluster_scan;
pub mod compare;
mod deadlines;
pub mod debug;
pub mod dump;
pub mod events;
pub mod expiry;
pub mod export;
pub mod extension;
pub mod generic;
pub mod geo;
pub mod glob;
pub mod hash;
pub mod hyperloglog;
mod increx;
mod json;
pub mod keys;
pub mod lcs;
pub mod list;
pub mod list_move;
pub mod memory;
pub mod migrate;
pub mod modules;
mod move_many;
pub mod needs;
mod overlay;
pub mod parse;
pub mod place;
pub mod property;
pub mod random;
pub mod scan;
pub mod search;
pub mod series;
pub mod set;
pub(crate) mod set_store;
mod sketch;
pub mod slots;
pub mod sort;
pub mod spec;
pub mod spread_scan;
pub mod stream;
pub mod string;
mod suggestions;
pub mod table;
mod vector;
mod vector_set;
pub mod zset;
pub(crate) mod zset_pop;
pub(crate) mod zset_range;
pub(crate) mod zset_store;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
