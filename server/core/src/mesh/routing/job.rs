//! Announcements of long jobs, so that no core waits for the shards that they occupy.

use base::placement::ShardSet;

/// The state of long jobs, which all cores track.
#[derive(Clone, Debug)]
pub enum JobUpdate {
    Blocking {
        core: u16,
        blocks: bool,
    },
    Occupied(Occupation),
    /// The owner of an occupied shard needs it back.
    Recalled(u16),
    /// The job of this trip no longer occupies its shards.
    Vacated {
        core: u16,
        trip: u64,
    },
}

/// Shards that a job has held for so long that cross-core gathers should not wait for them.
#[derive(Clone, Debug)]
pub struct Occupation {
    pub core: u16,
    pub trip: u64,
    pub shards: ShardSet,
    pub since_ns: u64,
    /// False for a large command, which always terminates and so causes no BUSY errors.
    pub is_script: bool,
}
