//! Messages between a follower's cores about the outcomes of forwarded commands (ADR 112).

use std::sync::Arc;

use replication::ids::Term;

use super::follower_read::ReadPoint;

#[derive(Clone)]
pub enum OutcomeMessage {
    /// To the core whose tunnels they concern. Each outcome follows its length, a `u32`.
    Applied(Vec<u8>),
    /// To all cores: a shard has skipped entries, whose outcomes are therefore unknown.
    Skipped,
    /// From the coordinator: the shards have split, and the leader goes on serving older terms.
    Split,
    /// To the coordinator: a tunnel is lost. It has this first id, and began at this time.
    Lost(u64, u64),
    /// From the coordinator: the term of shard 0 has changed.
    Term(Term),
    /// From the coordinator: the entries of all leaders before this term end before the point.
    /// Without a point, this node leads and has applied them.
    Fence(Term, Option<ReadPoint>),
    /// To the coordinator: the sender has applied those entries, and passed their outcomes on.
    Reached(Term),
    /// From the coordinator: all cores have. The fence has named the tunnels with these first ids.
    Settled(Term, Arc<[u64]>),
}
