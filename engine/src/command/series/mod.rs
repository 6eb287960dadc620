//! The TS commands (ADR 97). [`crate::types::series`] has the values.
//!
//! - `write`, `read`, `options`: commands on keys. `query`: label queries.
//! - `compaction`: compaction rules. `links`: the shards that a command needs because of them.
//! - `late`: the buckets of rules after late samples. `batch`: many late samples at once.

mod batch;
pub mod compaction;
mod late;
mod links;
pub(crate) mod options;
pub mod query;
pub mod read;
pub(super) mod write;
