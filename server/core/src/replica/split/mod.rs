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
//! - `restart`: the split that stops all nodes, for a count that is no multiple of the old one.
//! - `groups`: replaces a core's Raft groups. `core/split` has the other work of each core.

mod groups;
mod leader;
mod node;
pub(crate) mod restart;
pub(crate) mod state;

use std::collections::BTreeMap;

use replication::group::NodeId;

/// A split of the shards; on the coordinator.
#[derive(Default)]
pub(crate) struct SplitState {
    /// The roster revision that requested the split.
    revision: u64,
    /// This node's vote and, on the leader, those of its peers. An empty string means yes.
    votes: BTreeMap<NodeId, String>,
    /// When the leader began to wait for votes, and when it paused commands.
    vote_started_ns: Option<u64>,
    paused_since_ns: Option<u64>,
    next_vote_ns: u64,
    /// When the node shuts down. Set once the decision is persisted.
    shutdown_at_ns: Option<u64>,
    /// Why this node aborted the last split.
    pub(super) failure: Option<String>,
    /// On a leader with an archive, once all nodes have agreed.
    final_cut: Option<SplitCut>,
}

/// The upload of the last writes before a split.
#[derive(Debug, Default)]
pub(crate) struct SplitCut {
    pub next_tick_ns: u64,
    pub result: Option<Result<(), String>>,
}
