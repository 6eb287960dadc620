//! Manages the disk space shared by all cores' logs and checkpoints: limits the log's length, and
//! reserves room for the next checkpoints.
//!
//! Space is judged for the whole node. Each core reports its usage to the others, so one large key
//! or one busy core may fill the volume.
//!
//! While space is short:
//! - Shards that block log truncation get checkpoints immediately.
//! - Each shard's newest checkpoint is verified, and then the only one kept.
//! - New segments are recycled from freed ones.
//! - Clients wait briefly for space. Then writes that add data are refused.

use base::limits::{
    LOG_LOOKS, LOG_PARTS, SEGMENT_BYTES_LEAST, SEGMENT_BYTES_MOST, SEGMENT_RETRY_NS,
    SEGMENTS_LEAST, SEGMENTS_PER_VOLUME, SPACE_WAIT_NS_MAX,
};
use engine::keyspace::ShardBits;
use faults::Fault;
use replication::ids::{Index, ShardId};
use replication::log::{LogWriter, Shortage};

use super::Checkpoints;
use crate::context::Context;
pub(crate) use crate::mesh::disk_usage::DiskUsage;
use crate::mesh::message::Message;
use crate::store::Store;

/// Refused writes are logged after this long, and at most this often.
const WARNING_INTERVAL_NS: u64 = 1_000_000_000;

/// A core reports its usage when that has changed by this part of its share of the volume.
const REPORT_STEPS: u64 = 128;

/// Retained log may take nine tenths of the spare space, so it is freed before clients must wait.
const RETAINED_PER_SPARE_BYTE: u64 = 9;

/// A core's view of disk space.
#[derive(Default)]
pub struct DiskSpace {
    /// Free space is too low for the next checkpoints.
    pub(crate) is_low: bool,
    /// Caps the log volume that triggers a shard's checkpoint, and the log retained for other
    /// nodes. `None` before the first check.
    threshold_bytes_max: Option<u64>,
    /// The shards that share this core's log.
    shard_count: u64,
    /// The free space beyond the point at which it is low.
    spare_bytes: Option<u64>,
    /// A checkpoint being verified, so that its predecessor can be deleted.
    verifying: Option<(ShardId, Index)>,
    /// When the last checkpoint failed, if it ran out of space.
    pub(super) out_of_space_ns: Option<u64>,
    /// The log size at which to check free space again.
    next_check_bytes: u64,
    /// Since when writes that add data cannot be accepted.
    full_since_ns: Option<u64>,
    /// Clients are waiting for space, with a timeout.
    pub(crate) are_clients_paused: bool,
    /// Whether the server log last reported refused writes, and when.
    is_refusal_logged: bool,
    last_logged_ns: u64,
    /// By core, this one included: its last report. Empty until there is one.
    reports: Vec<DiskUsage>,
}

/// The segment size for a directory of `capacity_bytes`. Each core has three or four segments.
pub fn segment_bytes_for(capacity_bytes: u64, cores: u64) -> u64 {
    let max_bytes = capacity_bytes / (cores * SEGMENTS_PER_VOLUME);
    let size = 1 << max_bytes.max(1).ilog2();
    size.clamp(SEGMENT_BYTES_LEAST, SEGMENT_BYTES_MOST)
}

impl DiskUsage {
    /// The directory's capacity: its estimated usage plus the free space.
    pub(crate) fn room_bytes(&self, available_bytes: u64) -> u64 {
        let core_bytes = self.log_bytes + self.checkpoint_bytes + self.written_bytes;
        available_bytes.saturating_add(self.cores * core_bytes)
    }

    /// Whether free space is too low for each core's next checkpoint and two segments.
    pub fn is_short(&self, available_bytes: u64) -> bool {
        self.spare_bytes(available_bytes).is_none()
    }

    fn spare_bytes(&self, available_bytes: u64) -> Option<u64> {
        let needed = self.cores * (self.next_bytes + 2 * self.segment_bytes);
        available_bytes.saturating_add(self.written_bytes).checked_sub(needed)
    }

    /// Whether the data and the next checkpoint would not fit even after all cleanup. With more
    /// data, not even deletions could ever free the log.
    pub(crate) fn is_outgrown(&self, available_bytes: u64) -> bool {
        let (capacity, segments) = (self.room_bytes(available_bytes), SEGMENTS_LEAST + 1);
        let current_log_bytes = self.cores * self.log_bytes.min(segments * self.segment_bytes);
        // A temporarily shorter log frees no room for data: a restart picks the segment size anew.
        let segment_total = self.cores * segment_bytes_for(capacity, self.cores);
        let log_budget =
            current_log_bytes.max(segments * segment_total.min(capacity / SEGMENTS_PER_VOLUME));
        let needed = self.cores * (self.data_bytes + self.next_bytes);
        capacity.saturating_sub(log_budget) < needed
    }

    /// The cap on the log volume that triggers a shard's checkpoint. The log gets up to four times
    /// as long, and longer if it grows during a checkpoint.
    #[cfg(test)]
    pub(crate) fn wanted_bytes_max(&self, available_bytes: u64) -> u64 {
        self.threshold_bytes_max_for(self.newest_bytes, available_bytes)
    }

    /// The same for a core whose newest checkpoints take `own_bytes`. Larger checkpoints cost more
    /// to write, so the cores share the log's space in proportion to them.
    fn threshold_bytes_max_for(&self, own_bytes: u64, available_bytes: u64) -> u64 {
        let core_bytes = self.room_bytes(available_bytes) / self.cores;
        let mean_budget = u128::from(core_bytes.saturating_sub(3 * self.newest_bytes));
        let weight = |bytes: u64| u128::from(bytes + self.segment_bytes.max(1));
        let budget = mean_budget * weight(own_bytes) / weight(self.newest_bytes);
        let budget = u64::try_from(budget).unwrap_or(u64::MAX);
        (budget / LOG_PARTS / self.shards.max(1)).max(self.segment_bytes / 2)
    }
}

impl DiskSpace {
    fn report_of(&mut self, core: u16, cores: u64) -> &mut DiskUsage {
        self.reports.resize(cores as usize, DiskUsage::default());
        &mut self.reports[usize::from(core)]
    }

    /// The mean of this core's current usage and the other cores' reports.
    fn mean_usage(&self, core: u16, own: DiskUsage) -> DiskUsage {
        let others = self.reports.iter().enumerate().filter(|(at, _)| *at != usize::from(core));
        let mean = |bytes: fn(&DiskUsage) -> u64| {
            (bytes(&own) + others.clone().map(|(_, it)| bytes(it)).sum::<u64>()) / own.cores
        };
        DiskUsage {
            log_bytes: mean(|it| it.log_bytes),
            checkpoint_bytes: mean(|it| it.checkpoint_bytes),
            newest_bytes: mean(|it| it.newest_bytes),
            data_bytes: mean(|it| it.data_bytes),
            next_bytes: mean(|it| it.next_bytes),
            written_bytes: mean(|it| it.written_bytes),
            ..own
        }
    }

    /// Sends this core's usage to the other cores, if it has changed enough.
    fn report(&mut self, context: &mut Context, own: DiskUsage, capacity_bytes: u64) {
        let (from, step_bytes) = (context.id, capacity_bytes / own.cores / REPORT_STEPS);
        let reported = self.report_of(from, own.cores);
        let sizes = |it: &DiskUsage| {
            [it.log_bytes, it.checkpoint_bytes, it.data_bytes, it.next_bytes, it.written_bytes]
        };
        if sizes(reported).iter().zip(sizes(&own)).any(|(old, new)| old.abs_diff(new) > step_bytes)
        {
            *reported = own;
            for core in (0..own.cores as u16).filter(|core| *core != from) {
                context.outbox.send(core, Message::DiskUsage(Box::new((from, own))));
            }
        }
    }

    /// Whether a verification is running, which may free space for the next checkpoint.
    pub(super) fn is_verifying(&self) -> bool {
        self.verifying.is_some()
    }

    pub(super) fn cap_threshold(&self, bytes: u64) -> u64 {
        bytes.min(self.threshold_bytes_max.unwrap_or(u64::MAX))
    }

    /// Caps the log bytes retained for other nodes, at about a quarter of this core's share.
    pub(crate) fn cap_retained(&self, bytes: u64) -> u64 {
        let threshold_bytes = self.threshold_bytes_max.unwrap_or(u64::MAX);
        self.cap_unarchived(bytes.min(threshold_bytes.saturating_mul(2 * self.shard_count.max(1))))
    }

    /// Caps the log bytes retained for the archive.
    pub(crate) fn cap_unarchived(&self, bytes: u64) -> u64 {
        bytes.min(self.spare_bytes.unwrap_or(u64::MAX).saturating_mul(RETAINED_PER_SPARE_BYTE))
    }
}

impl Checkpoints {
    /// Checks free space if enough was written since the last check. Called once per turn.
    pub(super) fn check_space_if_due(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        log_bytes: u64,
    ) {
        if log_bytes >= self.space.next_check_bytes {
            let step_bytes = store.log.as_ref().map_or(0, LogWriter::segment_bytes) / LOG_LOOKS;
            self.space.next_check_bytes = log_bytes + step_bytes.max(1);
            self.check_space(context, store);
        }
    }

    /// Records another core's usage. An idle core also cleans up when a busy one needs the space.
    pub(crate) fn on_disk_usage(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        (from, usage): (u16, DiskUsage),
    ) {
        *self.space.report_of(from, usage.cores) = usage;
        self.check_space(context, store);
    }

    /// Checks free space, updates the limits, and starts cleanup if space is short.
    pub(crate) fn check_space(&mut self, context: &mut Context, store: &mut Store) {
        if Fault::VolumeIgnored.is_injected() {
            return;
        }
        let Ok(available_bytes) = context.host.available_bytes(&context.config.dir) else { return };
        let own = self.disk_usage(context, store);
        let Some(log) = &mut store.log else { return };
        let space = &mut self.space;
        let usage = space.mean_usage(context.id, own);
        space.report(context, own, usage.room_bytes(available_bytes));
        let reserve_bytes = context.settings.tiering.usage().reserve_bytes();
        let usable_bytes = available_bytes.saturating_sub(reserve_bytes);
        let was_low = std::mem::replace(&mut space.is_low, usage.is_short(usable_bytes));
        if space.is_low && !was_low {
            self.needs_cleanup = ShardBits::full(self.files.len());
        }
        space.threshold_bytes_max =
            Some(usage.threshold_bytes_max_for(own.newest_bytes, usable_bytes));
        space.shard_count = own.shards;
        space.spare_bytes = Some(usage.spare_bytes(usable_bytes).unwrap_or(0));
        log.spare_volume(space.is_low);
        let now_ns = context.now.mono_ns;
        let failed_ns = space.out_of_space_ns.filter(|at_ns| now_ns >= at_ns + SEGMENT_RETRY_NS);
        if failed_ns.is_some() && available_bytes > own.next_bytes {
            // Space has been freed since the failure, so retry now.
            space.out_of_space_ns = None;
            self.not_before_ns = now_ns;
        }
        log.refuse_growth(usage.is_outgrown(usable_bytes) || available_bytes < reserve_bytes / 2);
        if !self.space.is_low {
            return;
        }
        if context.config.fits_segments {
            let capacity_bytes = usage.room_bytes(available_bytes);
            let size = segment_bytes_for(capacity_bytes, usage.cores).min(usage.segment_bytes);
            let fitting = size.min(1 << (available_bytes / 2).max(1).ilog2());
            log.set_segment_bytes(fitting.max(SEGMENT_BYTES_LEAST));
        }
        self.unpin_oldest_segment(context, store);
        self.ask_new_owners(context, store);
        self.verify_newest(context);
        self.may_release = true;
        // Reserve the space for a due checkpoint, including the retry of a failed one.
        let fits_due_checkpoint = !self.due.is_empty() && available_bytes > own.next_bytes;
        let must_reserve = fits_due_checkpoint || self.is_freeing_space(context);
        if let Some(log) = &mut store.log {
            log.await_checkpoint(must_reserve);
        }
    }

    /// Whether work that frees space is running or about to start.
    fn is_freeing_space(&self, context: &Context) -> bool {
        self.active.is_some()
            || self.is_removing
            || self.space.is_verifying()
            || !self.due.is_empty() && self.not_before_ns <= context.now.mono_ns
    }

    fn disk_usage(&self, context: &Context, store: &Store) -> DiskUsage {
        let log = store.log.as_ref();
        let mut usage = DiskUsage {
            cores: context.config.cores as u64,
            segment_bytes: log.map_or(0, LogWriter::segment_bytes),
            log_bytes: log.map_or(0, LogWriter::segments_bytes),
            written_bytes: self.active.as_ref().map_or(0, |active| active.file_bytes()),
            ..DiskUsage::default()
        };
        for shard in (0..store.shards.count()).filter(|shard| context.owns_shard(*shard)) {
            let files = &self.files[shard];
            let active = self.active.as_ref();
            let is_in_progress = active.is_some_and(|active| usize::from(active.shard()) == shard);
            let covered_bytes = if is_in_progress { self.covered_log_bytes } else { 0 };
            let max_bytes = files.newest_bytes() + self.logged_bytes[shard] + covered_bytes;
            // Data is smaller in a checkpoint than in memory.
            let data = store.shards.get(shard);
            let in_memory = data.map(|data| data.data_bytes());
            let next_bytes = in_memory.map_or(max_bytes, |bytes| max_bytes.min(bytes as u64));
            usage.shards += 1;
            usage.checkpoint_bytes += files.bytes();
            usage.newest_bytes += files.newest_bytes();
            usage.data_bytes += next_bytes;
            usage.next_bytes = usage.next_bytes.max(next_bytes);
        }
        usage
    }

    /// Schedules checkpoints for the shards that pin the oldest segment.
    fn unpin_oldest_segment(&mut self, context: &Context, store: &Store) {
        let Some(log) = &store.log else { return };
        let files = &self.files;
        for shard in log.pinned_by(&|shard| files[usize::from(shard.0)].newest()) {
            if context.owns_shard(usize::from(shard.0)) {
                self.schedule(shard.0);
            }
        }
    }

    /// Verifies a shard's newest checkpoint, so that its predecessor can be deleted.
    fn verify_newest(&mut self, context: &mut Context) {
        if self.space.verifying.is_some() {
            return;
        }
        let mut files = self.files.iter().enumerate();
        let next = files.find_map(|(shard, files)| {
            let index = files.to_read().filter(|_| context.shard_owners()[shard] == context.id)?;
            Some((ShardId(shard as u16), index))
        });
        self.space.verifying = next;
        if let Some((shard, index)) = next {
            context.verify_checkpoint(shard, index, false);
        }
    }

    /// Handles the result of `verify_newest`. Returns false for any other verification.
    pub(crate) fn on_newest_verified(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoint: (ShardId, Index),
        result: &Result<(), String>,
    ) -> bool {
        if self.space.verifying != Some(checkpoint) {
            return false;
        }
        self.space.verifying = None;
        let (shard, index) = checkpoint;
        match result {
            Ok(()) => self.files_mut(shard.0).note_sound(index),
            Err(error) => {
                let (core, shard_number) = (context.id, shard.0);
                tracing::error!(
                    core,
                    shard = shard_number,
                    "a checkpoint is corrupt: {error}; writing a new one. Check the disk"
                );
                self.distrust(shard, index);
            }
        }
        self.check_space(context, store);
        true
    }

    /// Whether writes should wait, rather than fail, because space is about to be freed.
    pub(crate) fn waits_for_space(&self, context: &Context, store: &Store) -> bool {
        let Some(Shortage::Space) = store.log.as_ref().and_then(LogWriter::full_for) else {
            return false;
        };
        let now_ns = context.now.mono_ns;
        let since_ns = self.space.full_since_ns.unwrap_or(now_ns);
        self.is_freeing_space(context) && now_ns < since_ns + SPACE_WAIT_NS_MAX
    }

    /// Tracks and logs whether writes are refused. Called once per turn.
    pub(crate) fn track_disk_full(&mut self, context: &Context, store: &Store) {
        let shortage = store.log.as_ref().and_then(LogWriter::full_for);
        let (core, now_ns) = (context.id, context.now.mono_ns);
        let clients_wait = shortage.is_some() && self.waits_for_space(context, store);
        let space = &mut self.space;
        match shortage {
            Some(_) => _ = space.full_since_ns.get_or_insert(now_ns),
            None => space.full_since_ns = None,
        }
        let is_persistent =
            space.full_since_ns.is_none_or(|since_ns| now_ns > since_ns + WARNING_INTERVAL_NS);
        if clients_wait && !is_persistent
            || shortage.is_some() == space.is_refusal_logged
            || now_ns < space.last_logged_ns + WARNING_INTERVAL_NS
        {
            return;
        }
        space.is_refusal_logged = shortage.is_some();
        space.last_logged_ns = now_ns;
        match shortage {
            Some(shortage) => {
                tracing::warn!(core, "refusing writes: {}", store.shortage_error(shortage))
            }
            None => tracing::info!(core, "accepting writes again"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn segments_fit_the_volume() {
        for (capacity, cores, size) in [
            (300 * MIB, 1, 8 * MIB),
            (512 * MIB, 2, 8 * MIB),
            (24 * MIB, 1, MIB),
            (64 << 30, 4, 128 * MIB),
            (0, 64, MIB),
        ] {
            assert_eq!(segment_bytes_for(capacity, cores), size, "{capacity} bytes, {cores} cores");
        }
    }

    /// 20 MB of data on 300 MB: log, checkpoints and the next one all fit.
    #[test]
    fn log_length_is_capped_by_the_volume_size() {
        let segment_bytes = 8 * MIB;
        let usage = |data: u64, log: u64| DiskUsage {
            cores: 1,
            shards: 1,
            segment_bytes,
            log_bytes: log,
            checkpoint_bytes: 2 * data,
            newest_bytes: data,
            data_bytes: data,
            next_bytes: data,
            written_bytes: 0,
        };
        let small = usage(20 * MIB, 4 * segment_bytes);
        let available = 300 * MIB - small.log_bytes - small.checkpoint_bytes;
        let threshold = small.wanted_bytes_max(available);
        assert!(4 * threshold + 3 * small.newest_bytes <= 300 * MIB, "{threshold}");
        assert!(threshold >= small.newest_bytes && !small.is_short(available));
        // With more data, there is room to keep only one checkpoint.
        let large = usage(110 * MIB, 4 * segment_bytes);
        let available = 300 * MIB - large.log_bytes - large.checkpoint_bytes;
        assert!(large.is_short(available) && !large.is_short(available + large.newest_bytes));
        // With still more, the data outgrows the volume.
        assert!(!large.is_outgrown(available));
        let data = 140 * MIB;
        let larger = DiskUsage { checkpoint_bytes: data, ..usage(data, 4 * segment_bytes) };
        assert!(larger.is_outgrown(300 * MIB - larger.log_bytes - data));
        // Also where segments were made smaller.
        let shorter = DiskUsage { segment_bytes: MIB, log_bytes: 4 * MIB, ..larger };
        assert!(shorter.is_outgrown(300 * MIB - shorter.log_bytes - data));
    }
}
