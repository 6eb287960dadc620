//! The messages between the coordinator and the other cores of a standby.

use archive::standby::Batch;
use archive::standby::follower::ShardState;

#[derive(Debug)]
pub enum StandbyNews {
    /// Apply these, then report.
    Batches(Vec<Batch>),
    Report(Report),
    /// Whether this database's own archive is sealed.
    Sealed(bool),
}

#[derive(Debug, Default)]
pub struct Report {
    /// The shards that the node leads, as committed.
    pub led: Vec<ShardState>,
    pub followed: Vec<ShardState>,
    /// Shards that differed from the source.
    pub mismatches: u64,
}
