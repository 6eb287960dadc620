//! Point-in-time backup to an object store. A *cut* is a consistent restore point: one log index
//! per shard. A *mark* is a named cut. A *base* is a snapshot, with one *image* per shard. *Log
//! objects* hold final entries, and their headers hold the *catalogue* of bases and cuts.
//!
//! Calls block on the given store and files. The crate has no clock, randomness or threads.
//! `FORMAT.md` has the format, and ADR 47 the reasons.
//!
//! # Layout
//! - [`store`]: the store interface. [`object`]: the container. [`catalogue`]: headers.
//! - [`archiver`]: the writer, with `draft` for a log object and `base` for a base.
//! - `increments`: an incremental base. [`backfill`]: entries that the leader lacks.
//! - [`spread`], `joint_base`: the same for spread leaders. `image`: a checkpoint in parts.
//! - [`node`]: the writer's view of its node. `tail`, `decided`: entries from a core's log.
//!   `earlier`: those of earlier starts, which may be in other logs.
//! - [`plan`], [`replay`]: restore. [`selection`]: a restore of some keys.
//! - [`expiry`]: retention. [`limits`]: bounds.
//! - [`reader`]: follows the log objects. [`seal`]: the mark of a forced promotion.
//! - [`standby`]: a database that follows an archive, and its promotion.
//! - [`inspection`]: finds missing objects. [`flushes`], [`undo`]: FLUSHALL and FLUSHDB.
//! - [`online_split`], [`split`]: the same archive with more shards, without or with a restart.
//! - [`logins`]: the newest users. `error`: failures and their kinds.

pub mod archiver;
pub mod backfill;
mod base;
pub mod catalogue;
mod decided;
mod draft;
mod earlier;
mod error;
pub mod expiry;
pub mod flushes;
mod image;
mod increments;
pub mod inspection;
mod joint_base;
pub mod limits;
mod logged_cuts;
pub mod logins;
pub mod node;
pub mod object;
pub mod online_split;
pub mod plan;
pub mod reader;
pub mod replay;
pub mod seal;
pub mod selection;
pub mod split;
pub mod spread;
pub mod standby;
pub mod store;
mod tail;
pub mod undo;
pub mod values;

pub use error::{Error, ErrorKind, Result};
