//! The state of a core's checkpoints and log, for INFO and LASTSAVE.

use replication::log::Shortage;

#[derive(Clone, Copy, Debug, Default)]
pub struct CheckpointStats {
    pub in_progress: u64,
    /// Progress of the running checkpoints: keys written or announced, out of `keys_total`.
    pub keys_taken: u64,
    pub keys_total: u64,
    /// Unix time of the last completed checkpoint.
    pub last_unix_s: i64,
    pub done: u64,
    /// Checkpoints received from other nodes.
    pub received: u64,
    pub failed: u64,
    pub last_failed: bool,
    pub bytes: u64,
    /// Bytes of the log's segments.
    pub log_bytes: u64,
    /// The missing resource for which writes are refused.
    pub refused_for: Option<Shortage>,
    /// The disk has been unresponsive for a long time.
    pub disk_hangs: bool,
}

impl CheckpointStats {
    pub fn add(&mut self, other: &CheckpointStats) {
        self.in_progress += other.in_progress;
        self.keys_taken += other.keys_taken;
        self.keys_total += other.keys_total;
        self.last_unix_s = self.last_unix_s.max(other.last_unix_s);
        self.done += other.done;
        self.received += other.received;
        self.failed += other.failed;
        self.last_failed |= other.last_failed;
        self.bytes += other.bytes;
        self.log_bytes += other.log_bytes;
        self.refused_for = self.refused_for.or(other.refused_for);
        self.disk_hangs |= other.disk_hangs;
    }
}
