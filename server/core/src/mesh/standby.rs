//! Messages between the coordinator (core 0) and the other cores of a standby, a database that
//! replays another database's archive.

use archive::standby::Batch;
use archive::standby::follower::ShardState;

#[derive(Debug)]
pub enum StandbyMessage {
    /// Apply these, then report.
    Batches(Vec<Batch>),
    Report(Report),
    /// Whether this database's own archive is sealed.
    Sealed(bool),
}

#[derive(Debug, Default)]
pub struct Report {
    /// The shards that the node leads, as committed.
    pub leader_shards: Vec<ShardState>,
    pub follower_shards: Vec<ShardState>,
    /// Shards that differed from the source.
    pub mismatches: u64,
}

impl Report {}
