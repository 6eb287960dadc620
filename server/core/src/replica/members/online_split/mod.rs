//! The nodes agree on a split while they serve (ADR 95). A standalone server is its own cluster.
//!
//! ```text
//! asked ─ all nodes have divided their keys → pause ─ leaders report their last entries
//!       → proposal ─ all nodes have those entries, and promise → decided → each node switches
//! pause ─ timeout → the roster gets a new revision, which ends all promises → asked
//! ```
//!
//! Invariant: no shard takes a write between a node's promise and the end of that revision.
//!
//! - `leader`: runs the attempts. `node`: a node's part, on its coordinator. `state`: their state.
//! - `groups`: replaces a core's Raft groups. `core/split` has the other work of each core.

mod groups;
mod leader;
mod node;
pub(crate) mod state;
