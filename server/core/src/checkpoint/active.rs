//! One checkpoint in progress: passes blocks from the shard scan to the file writer, within a
//! budget per event loop pass and the configured rate limit.

use base::limits::{CHECKPOINT_SLICE_BYTES, CHECKPOINT_SLICES_PER_SECOND_MIN};
use engine::checkpoint::{Contents, Progress};
use engine::keyspace::Shard;
use engine::value::limits::EncodingLimits;
use replication::checkpoint::{CheckpointIdentity, CheckpointWriter, GroupMetadata};
use replication::cipher::Keyring;
use replication::ids::{Index, ShardId, Term};
use replication::log::LogIdentity;

pub struct ActiveCheckpoint {
    pub writer: CheckpointWriter,
    /// The Raft group metadata stored in the file.
    pub group: Option<GroupMetadata>,
    is_scan_done: bool,
    /// They must not be removed before the checkpoint has its name.
    value_files: Vec<std::sync::Arc<engine::tier::ValueFile>>,
    slice_bytes: usize,
    /// The rate limiter's budget, as of `refilled_ns`.
    budget_bytes: u64,
    /// Bytes saved ahead of the scan because clients were about to change them, and not yet charged
    /// to the budget.
    owed_bytes: u64,
    refilled_ns: u64,
    /// The scan is throttled until this time.
    throttled_until_ns: Option<u64>,
}

impl ActiveCheckpoint {
    pub fn new(
        (node, keyring): (LogIdentity, &Keyring),
        shard: u16,
        (term, index): (Term, Index),
        stamp: u64,
        group: Option<GroupMetadata>,
        contents: &Contents,
        now_ns: u64,
    ) -> ActiveCheckpoint {
        let identity = CheckpointIdentity {
            cluster: node.cluster,
            node: node.node,
            shard: ShardId(shard),
            index,
            term,
            stamp,
        };
        ActiveCheckpoint {
            writer: CheckpointWriter::new(identity, group.as_ref(), &contents.encode(), keyring),
            group,
            is_scan_done: false,
            value_files: Vec::new(),
            slice_bytes: CHECKPOINT_SLICE_BYTES,
            budget_bytes: 0,
            owed_bytes: 0,
            refilled_ns: now_ns,
            throttled_until_ns: None,
        }
    }

    /// Call before the first block.
    pub(super) fn allow_references(&mut self, contents: &Contents, keyring: &Keyring) {
        self.writer = CheckpointWriter::with_references(
            *self.writer.identity(),
            self.group.as_ref(),
            (&contents.encode(), true),
            keyring,
        );
    }

    pub fn shard(&self) -> u16 {
        self.writer.identity().shard.0
    }

    pub fn index(&self) -> Index {
        self.writer.identity().index
    }

    pub fn file_bytes(&self) -> u64 {
        self.writer.written_bytes()
    }

    /// Smaller slices delay clients less, and take more turns.
    pub(super) fn set_slice_bytes(&mut self, bytes: usize) {
        self.slice_bytes = bytes;
    }

    /// Scans one slice if the writer has room. `rate` is in bytes per second, 0 for no limit.
    pub fn walk(&mut self, shard: &mut Shard, limits: &EncodingLimits, now_ns: u64, rate: u64) {
        self.write_ready_blocks(shard);
        if self.is_scan_done || !self.writer.wants_block() {
            return;
        }
        self.owed_bytes += shard.take_checkpoint_forced_bytes() as u64;
        self.refill_budget(now_ns, rate);
        if self.budget_bytes < self.slice_bytes as u64 {
            let missing_bytes = self.slice_bytes as u64 + self.owed_bytes - self.budget_bytes;
            let wait_ns = u128::from(missing_bytes) * 1_000_000_000 / u128::from(rate.max(1));
            self.throttled_until_ns = Some(now_ns.saturating_add(wait_ns as u64));
            return;
        }
        self.throttled_until_ns = None;
        self.budget_bytes -= self.slice_bytes as u64;
        let progress = shard.walk_checkpoint(limits, self.slice_bytes);
        self.write_ready_blocks(shard);
        if progress == Progress::Done && shard.checkpoint_waiting_bytes() == 0 {
            self.end_scan(shard, limits);
        }
    }

    fn end_scan(&mut self, shard: &mut Shard, limits: &EncodingLimits) {
        self.is_scan_done = true;
        self.value_files = shard.checkpoint_value_files();
        if shard.finish_checkpoint(limits) {
            self.writer.end_blocks();
        } else {
            self.writer.abandon("the shard scan missed a value");
        }
    }

    /// Abandons the checkpoint because the shard was unloaded.
    pub(crate) fn lose_shard(&mut self) {
        self.is_scan_done = true;
        self.writer.abandon(SHARD_UNLOADED);
    }

    /// Ends the scan once the file is complete or abandoned. False if that must wait for the shard.
    pub fn end(&mut self, shard: Option<&mut Shard>, limits: &EncodingLimits) -> bool {
        if !self.is_scan_done
            && let Some(shard) = shard
        {
            shard.finish_checkpoint(limits);
            self.is_scan_done = true;
        }
        self.is_scan_done
    }

    fn write_ready_blocks(&mut self, shard: &mut Shard) {
        while !self.is_scan_done && self.writer.wants_block() {
            let Some(block) = shard.take_checkpoint_block() else { break };
            self.writer.add_block(&block);
        }
    }

    fn refill_budget(&mut self, now_ns: u64, rate: u64) {
        let slice = self.slice_bytes as u64;
        let elapsed_ns = now_ns.saturating_sub(self.refilled_ns);
        self.refilled_ns = now_ns;
        if rate == 0 {
            self.budget_bytes = slice;
            self.owed_bytes = 0;
            return;
        }
        // Cap the burst at a few slices, however long the scan was idle.
        let max_bytes = (rate / CHECKPOINT_SLICES_PER_SECOND_MIN).max(slice);
        let earned_bytes = u128::from(rate) * u128::from(elapsed_ns) / 1_000_000_000;
        let sum = u128::from(self.budget_bytes) + earned_bytes;
        // Work forced by client writes counts against the rate limit too.
        let paid = sum.min(u128::from(self.owed_bytes));
        self.owed_bytes -= paid as u64;
        self.budget_bytes = (sum - paid).min(u128::from(max_bytes)) as u64;
    }

    /// When the scan can continue; `None` while it waits for the writer, or is finished.
    pub fn wake_ns(&self, now_ns: u64) -> Option<u64> {
        if self.is_scan_done || !self.writer.wants_block() {
            return None;
        }
        Some(self.throttled_until_ns.unwrap_or(now_ns))
    }
}

pub(super) const SHARD_UNLOADED: &str = "the shard is being unloaded or reloaded";

#[cfg(test)]
mod tests {
    use engine::hash::Hasher64;
    use engine::keyspace::{Expiry, Shards, Space};
    use engine::settings::Settings;

    use super::*;

    const RATE: u64 = 64 << 20;
    const SLICE: u64 = CHECKPOINT_SLICE_BYTES as u64;

    fn active(contents: &Contents, now_ns: u64) -> ActiveCheckpoint {
        let node = LogIdentity { cluster: 1, node: 1, core: 0 };
        ActiveCheckpoint::new(
            (node, &Keyring::default()),
            0,
            (Term(1), Index(1)),
            1,
            None,
            contents,
            now_ns,
        )
    }

    /// A shard with 2 MB of keys, and its checkpoint begun.
    fn begun() -> (Box<Shard>, Contents) {
        let mut shards = Shards::new(1, Hasher64::new([1, 2, 3, 4]));
        shards.put(Box::new(Shard::new(0, shards.hasher())));
        let settings = Settings::default();
        let mut space = Space::new(&mut shards, &settings, 0, 1);
        for n in 0..10_000 {
            space.set_string(format!("key:{n}").as_bytes(), &[b'x'; 200], Expiry::Clear);
        }
        let mut shard = shards.take(0).expect("it is there");
        shard.close_entry();
        let (_, contents) = shard.begin_checkpoint();
        (shard, contents)
    }

    #[test]
    fn scans_one_slice_per_turn_at_the_configured_rate() {
        let (mut shard, contents) = begun();
        let mut active = active(&contents, 0);
        let limits = EncodingLimits::default();
        active.walk(&mut shard, &limits, 0, RATE);
        assert_eq!(shard.checkpoint_waiting_bytes(), 0, "nothing is allowed yet");
        let next_ns = SLICE * 1_000_000_000 / RATE;
        assert_eq!(active.wake_ns(0), Some(next_ns));
        // 2 ms later: a slice, and no second one in the same moment.
        for (now_ns, bytes) in [(next_ns + 1, SLICE), (next_ns + 2, SLICE)] {
            active.walk(&mut shard, &limits, now_ns, RATE);
            let waiting = shard.checkpoint_waiting_bytes() as u64;
            assert!((bytes / 2..bytes * 3 / 2).contains(&waiting), "{waiting} bytes");
        }
    }

    #[test]
    fn unused_budget_allows_only_a_short_burst() {
        let (_, contents) = begun();
        let mut active = active(&contents, 0);
        // Over a second of turns no more than the rate.
        let mut used = 0;
        for ms in 1..=1_000 {
            active.refill_budget(ms * 1_000_000, RATE);
            while active.budget_bytes >= SLICE {
                active.budget_bytes -= SLICE;
                used += SLICE;
            }
        }
        assert!(used <= RATE && used > RATE - 2 * SLICE, "{used} bytes in a second");
        active.refill_budget(60_000_000_000, RATE);
        assert_eq!(active.budget_bytes, RATE / CHECKPOINT_SLICES_PER_SECOND_MIN);
        // A rate so low that this is less than a slice lets one through.
        active.refill_budget(200_000_000_000, SLICE);
        assert_eq!(active.budget_bytes, SLICE);
    }

    #[test]
    fn bytes_forced_by_writes_delay_the_scan() {
        let slice = SLICE;
        let rate = 100 * slice;
        let ns_of = |slices: u64| slices * 10_000_000;
        let mut active = active(&Contents::default(), 0);
        active.owed_bytes = 3 * slice;
        active.refill_budget(ns_of(2), rate);
        assert_eq!((active.budget_bytes, active.owed_bytes), (0, slice));
        active.refill_budget(ns_of(4), rate);
        assert_eq!((active.budget_bytes, active.owed_bytes), (slice, 0));
        active.owed_bytes = 3 * slice;
        active.refill_budget(ns_of(4), 0);
        assert_eq!((active.budget_bytes, active.owed_bytes), (slice, 0), "there is no limit");
    }
}
