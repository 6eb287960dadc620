//! Claims: requests for exclusive use of shards (ADR 69).
//!
//! All claims of a trip or a round leave in one turn. The mesh delivers turns in one order
//! everywhere, and each shard grants its claims in that order, so they cannot deadlock.

use engine::keyspace::Shard;

use super::alignment::Alignment;
use super::lead::LeaderEpoch;

#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub origin: u16,
    /// The trip or round.
    pub id: u64,
    pub period: LeaderEpoch,
    pub kind: ClaimKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimKind {
    /// The shard is lent to the origin. `is_alone`: the trip has no other.
    Borrow { is_alone: bool, accepts_copy: bool },
    /// The shard stays with its owner, and keeps its entry open for a round.
    Reserve,
    /// The origin has the shard already. Refused if an earlier claim waits for it.
    Keep,
}

/// The owner's answer to a claim.
pub enum Grant {
    Lent {
        shard: Box<Shard>,
        leased_until_ns: u64,
        alignment: Option<Box<Alignment>>,
    },
    /// With the index of the open entry.
    Reserved {
        shard: u16,
        index: u64,
    },
    Kept,
    /// Another node leads the shard.
    Skipped,
    Refused,
}
