//! A standby is a database that follows another's archive (ADR 84).
//!
//! - [`role`]: the replicated record that makes a database a primary or a standby.
//! - [`progress`]: one shard's position, which is logged with the effects that lead to it.
//! - [`follower`]: turns the archive into batches for the shards, with `lane` for one shard's
//!   batches, `load` for a base, and `lookahead` for revocations that must not wait.
//! - [`promotion`]: the steps of a planned or forced switch.

pub mod follower;
mod lane;
mod load;
mod lookahead;
pub mod progress;
pub mod promotion;
pub mod role;
mod sightings;
mod source_role;
mod split;

pub use lane::Batch;
