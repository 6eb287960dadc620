//! The first core's news about the system keyspace.

use engine::system::Records;

#[derive(Clone, Debug)]
pub struct SystemNews {
    pub records: Records,
    /// This node had no lease: it may have let clients in by users that had changed already.
    pub is_late: bool,
    pub currency: Currency,
}

/// The state of this node's copy in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Currency {
    /// At a leader: every node has this revision, or has no lease.
    pub confirmed: u64,
    /// At a follower: until then no change is answered that it lacks.
    pub leased_until_ns: u64,
    /// At a follower: newer records are on their way.
    pub is_behind: bool,
}
