//! The archive: decided entries and checkpoints in an object store, from which any cut comes back.
//!
//! It blocks on the store and the files that it is given, and has no clock, chance or thread.
//! `FORMAT.md` has the bytes, and ADR 47 the reasons.
//!
//! # Layout
//! - [`store`]: the four requests. [`object`]: the container. [`catalogue`]: the heads.
//! - [`archiver`]: the writer's steps, with `draft` for a log object and `base` for a base.
//! - [`spread`], `joint_base`: the same where leaders are spread. `image`: a checkpoint in parts.
//! - [`node`]: the writer's view of its node. `tail`, `decided`: entries from a core's log.
//! - [`plan`]: the objects of a restore. [`replay`]: shards from them.
//! - [`inspection`]: objects that have gone missing. [`flushes`], [`undo`]: FLUSHALL and FLUSHDB.
//! - [`expiry`]: the window, and holds. [`limits`]: the bounds.

pub mod archiver;
mod base;
pub mod catalogue;
mod decided;
mod draft;
pub mod expiry;
pub mod flushes;
mod image;
pub mod inspection;
mod joint_base;
pub mod limits;
pub mod node;
pub mod object;
pub mod plan;
pub mod replay;
pub mod spread;
pub mod store;
mod tail;
pub mod undo;

/// An error is a sentence for the operator.
pub type Result<T> = std::result::Result<T, String>;
