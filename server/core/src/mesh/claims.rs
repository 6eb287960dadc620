//! Claims: one core's requests for exclusive use of shards that other cores own (ADR 69). A trip
//! borrows shards to run one operation. A round only reserves them, and their owners run the
//! commands.
//!
//! All claims of a trip or a round are sent in one turn (event loop iteration). The mesh (the
//! queues between cores) delivers turns in one order everywhere, and each shard grants its claims
//! in that order, so they cannot deadlock.

use engine::keyspace::Shard;

use super::alignment::Alignment;
use super::lead::LeaderEpoch;

#[derive(Clone, Copy, Debug)]
pub struct Claim {
    /// The requesting core.
    pub origin: u16,
    /// The trip or round.
    pub id: u64,
    pub epoch: LeaderEpoch,
    pub kind: ClaimKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimKind {
    /// The shard is lent to the origin. `is_only_shard`: the trip needs no other. `accepts_copy`: a
    /// follower replica will do.
    Borrow { is_only_shard: bool, accepts_copy: bool },
    /// The shard stays with its owner, which keeps the log entry that it is filling open for a
    /// round's writes.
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
