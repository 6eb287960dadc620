//! What a core reports to the others about its files. `checkpoint::space` judges it.

/// A core's disk usage in bytes, or the mean of all cores.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskUsage {
    pub cores: u64,
    /// The number of shards that the core owns.
    pub shards: u64,
    pub segment_bytes: u64,
    pub log_bytes: u64,
    /// The size of all checkpoints, and of each shard's newest only.
    pub checkpoint_bytes: u64,
    pub newest_bytes: u64,
    /// An upper bound on the size of new checkpoints of all shards.
    pub data_bytes: u64,
    /// An upper bound on the size of the next checkpoint.
    pub next_bytes: u64,
    /// Bytes written of the checkpoint in progress.
    pub written_bytes: u64,
}
