//! Claims: one core's requests for exclusive use of shards that other cores own (ADR 69). A trip
//! borrows shards to run one operation. A round only reserves them, and their owners run the
//! commands.
//!
//! All claims of a trip or a round are sent in one turn (event loop iteration). The mesh (the
//! queues between cores) delivers turns in one order everywhere, and each shard grants its claims
//! in that order, so they cannot deadlock.

use engine::keyspace::Shard;
use engine::keyspace::waiters::Waiter;

use crate::mesh::alignment::{Alignment, AlignmentState};
use crate::mesh::lead::LeaderEpoch;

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

/// The state of a trip: the shards that core `origin` still needs, and those it has borrowed.
pub struct Gather {
    pub origin: u16,
    pub id: u64,
    /// Shards to be claimed, ascending.
    pub wanted: Vec<u16>,
    pub collected: Vec<Box<Shard>>,
    /// The leader epoch in which the trip started.
    pub epoch: LeaderEpoch,
    /// Aborted: the collected shards are returned, and the trip is retried.
    pub is_turned_back: bool,
    /// Leaders are spread, and a wanted shard is not served here.
    pub has_skipped: bool,
    /// Leaders are spread, and a follower copy will do for a shard that is not served here.
    pub accepts_copies: bool,
    /// The collected shards that came without a lease.
    pub copies: Vec<u16>,
    /// With per-shard leaders: the earliest lease expiry of the collected shards.
    pub leased_until_ns: u64,
    /// At a follower, for several shards.
    pub alignment: Option<Box<Alignment>>,
}

impl Gather {
    pub fn new(origin: u16, id: u64, wanted: Vec<u16>, epoch: LeaderEpoch) -> Box<Gather> {
        Box::new(Gather {
            origin,
            id,
            wanted,
            collected: Vec::new(),
            epoch,
            is_turned_back: false,
            has_skipped: false,
            accepts_copies: false,
            copies: Vec::new(),
            leased_until_ns: u64::MAX,
            alignment: None,
        })
    }

    pub(crate) fn add(&mut self, grant: Grant) {
        match grant {
            Grant::Lent { shard, leased_until_ns, alignment } => {
                match leased_until_ns {
                    0 => self.copies.push(shard.id()),
                    _ => self.leased_until_ns = self.leased_until_ns.min(leased_until_ns),
                }
                self.collected.push(shard);
                match (&mut self.alignment, alignment) {
                    (Some(merged), Some(granted)) => merged.merge(&granted),
                    (merged @ None, granted) => *merged = granted,
                    (Some(_), None) => {}
                }
            }
            Grant::Skipped => self.has_skipped = true,
            Grant::Refused => self.is_turned_back = true,
            Grant::Reserved { .. } | Grant::Kept => {}
        }
    }

    /// Whether its shards may be read together.
    pub(crate) fn is_aligned(&self) -> bool {
        self.alignment.as_ref().is_none_or(|alignment| alignment.state() == AlignmentState::Aligned)
    }
}

/// A shard on its way to a client that waits for one of its keys.
pub struct Wakeup {
    pub(crate) shard: Box<Shard>,
    pub(crate) db: u16,
    pub(crate) key: Box<[u8]>,
    pub(crate) waiter: Waiter,
    /// The leader epoch in which the shard was lent.
    pub(crate) epoch: LeaderEpoch,
}
