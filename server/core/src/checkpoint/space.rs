//! Manages the disk space shared by all cores' logs and checkpoints: limits the log's length, and
//! reserves room for the next checkpoints.
//!
//! A core knows its own usage and the free space, and assumes that other cores use the same, since
//! keys are spread evenly. With skew, a shortage is detected somewhat early or late.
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
use replication::fault::{Fault, is_planted};
use replication::ids::{Index, ShardId};
use replication::log::{Lack, LogWriter};

use super::Checkpoints;
use crate::context::Context;
use crate::store::Store;

/// Refused writes are logged after this long, and at most this often.
const TOLD_NS_MIN: u64 = 1_000_000_000;

/// A core's view of disk space.
#[derive(Default)]
pub struct Space {
    /// Free space is too low for the next checkpoints.
    pub(super) is_short: bool,
    /// Caps the log volume that triggers a shard's checkpoint, and the log retained for other
    /// nodes. `None` before the first check.
    wanted_bytes_max: Option<u64>,
    /// A checkpoint being verified, so that its predecessor can be deleted.
    reading: Option<(ShardId, Index)>,
    /// When the last checkpoint failed, if it ran out of space.
    pub(super) lacked_ns: Option<u64>,
    /// The log size at which to check free space again.
    look_at_bytes: u64,
    /// Since when writes that add data cannot be accepted.
    full_since_ns: Option<u64>,
    /// Clients are waiting for space, with a timeout.
    pub(crate) holds_clients: bool,
    /// Whether the server log last reported refused writes, and when.
    told: bool,
    told_ns: u64,
}

/// A core's disk usage, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Holdings {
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

/// The segment size for a directory of `room_bytes`. Each core has three or four segments.
pub fn segment_bytes_for(room_bytes: u64, cores: u64) -> u64 {
    let most = room_bytes / (cores * SEGMENTS_PER_VOLUME);
    let size = 1 << most.max(1).ilog2();
    size.clamp(SEGMENT_BYTES_LEAST, SEGMENT_BYTES_MOST)
}

impl Holdings {
    /// The directory's capacity: its estimated usage plus the free space.
    pub fn room_bytes(&self, available_bytes: u64) -> u64 {
        let own = self.log_bytes + self.checkpoint_bytes + self.written_bytes;
        available_bytes.saturating_add(self.cores * own)
    }

    /// Whether free space is too low for each core's next checkpoint and two segments.
    pub fn is_short(&self, available_bytes: u64) -> bool {
        let needed = self.cores * (self.next_bytes + 2 * self.segment_bytes);
        available_bytes.saturating_add(self.written_bytes) < needed
    }

    /// Whether the data and the next checkpoint would not fit even after all cleanup. With more
    /// data, not even deletions could ever free the log.
    pub fn is_outgrown(&self, available_bytes: u64) -> bool {
        let (room, segments) = (self.room_bytes(available_bytes), SEGMENTS_LEAST + 1);
        let kept = self.cores * self.log_bytes.min(segments * self.segment_bytes);
        // A temporarily shorter log frees no room for data: a restart picks the segment size anew.
        let chosen = self.cores * segment_bytes_for(room, self.cores);
        let for_log = kept.max(segments * chosen.min(room / SEGMENTS_PER_VOLUME));
        let needed = self.cores * (self.data_bytes + self.next_bytes);
        room.saturating_sub(for_log) < needed
    }

    /// The cap on the log volume that triggers a shard's checkpoint. The log gets up to four times
    /// as long, and longer if it grows during a checkpoint.
    pub fn wanted_bytes_max(&self, available_bytes: u64) -> u64 {
        let own = self.room_bytes(available_bytes) / self.cores;
        let for_log = own.saturating_sub(3 * self.newest_bytes);
        (for_log / LOG_PARTS / self.shards.max(1)).max(self.segment_bytes / 2)
    }
}

impl Space {
    /// Whether a verification is running, which may free space for the next checkpoint.
    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    pub(super) fn limit_wanted(&self, bytes: u64) -> u64 {
        bytes.min(self.wanted_bytes_max.unwrap_or(u64::MAX))
    }

    /// Caps the log bytes retained for other nodes.
    pub(crate) fn limit_kept(&self, bytes: u64) -> u64 {
        let most = self.wanted_bytes_max.map_or(u64::MAX, |wanted| wanted.saturating_mul(2));
        if self.is_short { 0 } else { bytes.min(most) }
    }
}

impl Checkpoints {
    /// Checks free space if enough was written since the last check. Called once per turn.
    pub(super) fn look_at_space_if_due(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        long_bytes: u64,
    ) {
        if long_bytes >= self.space.look_at_bytes {
            let step_bytes = store.log.as_ref().map_or(0, LogWriter::segment_bytes) / LOG_LOOKS;
            self.space.look_at_bytes = long_bytes + step_bytes.max(1);
            self.look_at_space(context, store);
        }
    }

    /// Checks free space, updates the limits, and starts cleanup if space is short.
    pub(crate) fn look_at_space(&mut self, context: &mut Context, store: &mut Store) {
        if is_planted(Fault::VolumeIgnored) {
            return;
        }
        let Ok(available_bytes) = context.host.available_bytes(&context.config.dir) else { return };
        let holdings = self.holdings(context, store);
        let Some(log) = &mut store.log else { return };
        let space = &mut self.space;
        let was_short = std::mem::replace(&mut space.is_short, holdings.is_short(available_bytes));
        if space.is_short && !was_short {
            self.untidy = ShardBits::full(self.files.len());
        }
        space.wanted_bytes_max = Some(holdings.wanted_bytes_max(available_bytes));
        log.spare_volume(space.is_short);
        let now_ns = context.now.mono_ns;
        let lacked = space.lacked_ns.filter(|at_ns| now_ns >= at_ns + SEGMENT_RETRY_NS);
        if lacked.is_some() && available_bytes > holdings.next_bytes {
            // Space has been freed since the failure, so retry now.
            space.lacked_ns = None;
            self.not_before_ns = now_ns;
        }
        log.refuse_growth(holdings.is_outgrown(available_bytes));
        if !self.space.is_short {
            return;
        }
        if context.config.fits_segments {
            let room_bytes = holdings.room_bytes(available_bytes);
            let size = segment_bytes_for(room_bytes, holdings.cores).min(holdings.segment_bytes);
            let fitting = size.min(1 << (available_bytes / 2).max(1).ilog2());
            log.set_segment_bytes(fitting.max(SEGMENT_BYTES_LEAST));
        }
        self.shorten_log(context, store);
        self.read_newest(context);
        self.may_release = true;
        // Reserve the space for a due checkpoint, including the retry of a failed one.
        let is_next = !self.due.is_empty() && available_bytes > holdings.next_bytes;
        let awaits = is_next || self.frees_space(context);
        if let Some(log) = &mut store.log {
            log.await_checkpoint(awaits);
        }
    }

    /// Whether work that frees space is running or about to start.
    fn frees_space(&self, context: &Context) -> bool {
        let checkpoints = &self;
        checkpoints.round.is_some()
            || checkpoints.removing
            || checkpoints.space.is_reading()
            || !checkpoints.due.is_empty() && checkpoints.not_before_ns <= context.now.mono_ns
    }

    fn holdings(&self, context: &Context, store: &Store) -> Holdings {
        let log = store.log.as_ref();
        let mut holdings = Holdings {
            cores: context.config.cores as u64,
            segment_bytes: log.map_or(0, LogWriter::segment_bytes),
            log_bytes: log.map_or(0, LogWriter::segments_bytes),
            written_bytes: self.round.as_ref().map_or(0, |round| round.file_bytes()),
            ..Holdings::default()
        };
        for shard in (0..store.shards.count()).filter(|shard| context.is_home(*shard)) {
            let files = &self.files[shard];
            let round = self.round.as_ref();
            let is_under_way = round.is_some_and(|round| usize::from(round.shard()) == shard);
            let taken = if is_under_way { self.logged_taken_bytes } else { 0 };
            let most = files.newest_bytes() + self.logged_bytes[shard] + taken;
            // Data is smaller in a checkpoint than in memory.
            let held = store.shards.get(shard);
            let in_memory = held.map(|held| held.data_bytes());
            let next = in_memory.map_or(most, |bytes| most.min(bytes as u64));
            holdings.shards += 1;
            holdings.checkpoint_bytes += files.bytes();
            holdings.newest_bytes += files.newest_bytes();
            holdings.data_bytes += next;
            holdings.next_bytes = holdings.next_bytes.max(next);
        }
        holdings
    }

    /// Schedules checkpoints for the shards that pin the oldest segment.
    fn shorten_log(&mut self, context: &Context, store: &Store) {
        let Some(log) = &store.log else { return };
        let files = &self.files;
        for shard in log.pinned_by(&|shard| files[usize::from(shard.0)].newest()) {
            if context.is_home(usize::from(shard.0)) {
                self.make_due(shard.0);
            }
        }
    }

    /// Verifies a shard's newest checkpoint, so that its predecessor can be deleted.
    fn read_newest(&mut self, context: &mut Context) {
        if self.space.reading.is_some() {
            return;
        }
        let mut files = self.files.iter().enumerate();
        let next = files.find_map(|(shard, files)| {
            let index = files.to_read().filter(|_| context.homes()[shard] == context.id)?;
            Some((ShardId(shard as u16), index))
        });
        self.space.reading = next;
        if let Some((shard, index)) = next {
            context.verify_checkpoint(shard, index, false);
        }
    }

    /// Handles the result of `read_newest`. Returns false for any other verification.
    pub(crate) fn on_newest_read(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        at: (ShardId, Index),
        result: &Result<(), String>,
    ) -> bool {
        if self.space.reading != Some(at) {
            return false;
        }
        self.space.reading = None;
        let (shard, index) = at;
        match result {
            Ok(()) => self.files_mut(shard.0).note_sound(index),
            Err(error) => {
                let (core, shard_number) = (context.id, shard.0);
                tracing::error!(core, shard = shard_number, "a checkpoint is corrupt: {error}");
                self.distrust(shard, index);
            }
        }
        self.look_at_space(context, store);
        true
    }

    /// Whether writes should wait, rather than fail, because space is about to be freed.
    pub(crate) fn waits_for_space(&self, context: &Context, store: &Store) -> bool {
        let Some(Lack::Space) = store.log.as_ref().and_then(LogWriter::full_for) else {
            return false;
        };
        let now_ns = context.now.mono_ns;
        let since_ns = self.space.full_since_ns.unwrap_or(now_ns);
        self.frees_space(context) && now_ns < since_ns + SPACE_WAIT_NS_MAX
    }

    /// Tracks and logs whether writes are refused. Called once per turn.
    pub(crate) fn note_fullness(&mut self, context: &Context, store: &Store) {
        let lack = store.log.as_ref().and_then(LogWriter::full_for);
        let (core, now_ns) = (context.id, context.now.mono_ns);
        let clients_wait = lack.is_some() && self.waits_for_space(context, store);
        let space = &mut self.space;
        match lack {
            Some(_) => _ = space.full_since_ns.get_or_insert(now_ns),
            None => space.full_since_ns = None,
        }
        let lasts = space.full_since_ns.is_none_or(|since_ns| now_ns > since_ns + TOLD_NS_MIN);
        if clients_wait && !lasts
            || lack.is_some() == space.told
            || now_ns < space.told_ns + TOLD_NS_MIN
        {
            return;
        }
        (space.told, space.told_ns) = (lack.is_some(), now_ns);
        match lack {
            Some(lack) => tracing::warn!(core, "refusing writes: {}", store.say_lack(lack)),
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
        for (room, cores, size) in [
            (300 * MIB, 1, 8 * MIB),
            (512 * MIB, 2, 8 * MIB),
            (24 * MIB, 1, MIB),
            (64 << 30, 4, 128 * MIB),
            (0, 64, MIB),
        ] {
            assert_eq!(segment_bytes_for(room, cores), size, "{room} bytes, {cores} cores");
        }
    }

    /// 20 MB of data on 300 MB: log, checkpoints and the next one all fit.
    #[test]
    fn a_log_gets_no_longer_than_the_volume_bears() {
        let segment_bytes = 8 * MIB;
        let holdings = |data: u64, log: u64| Holdings {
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
        let small = holdings(20 * MIB, 4 * segment_bytes);
        let available = 300 * MIB - small.log_bytes - small.checkpoint_bytes;
        let wanted = small.wanted_bytes_max(available);
        assert!(4 * wanted + 3 * small.newest_bytes <= 300 * MIB, "{wanted}");
        assert!(wanted >= small.newest_bytes && !small.is_short(available));
        // With more data, there is room to keep only one checkpoint.
        let large = holdings(110 * MIB, 4 * segment_bytes);
        let available = 300 * MIB - large.log_bytes - large.checkpoint_bytes;
        assert!(large.is_short(available) && !large.is_short(available + large.newest_bytes));
        // With still more, the data outgrows the volume.
        assert!(!large.is_outgrown(available));
        let data = 140 * MIB;
        let larger = Holdings { checkpoint_bytes: data, ..holdings(data, 4 * segment_bytes) };
        assert!(larger.is_outgrown(300 * MIB - larger.log_bytes - data));
        // Also where segments were made smaller.
        let shorter = Holdings { segment_bytes: MIB, log_bytes: 4 * MIB, ..larger };
        assert!(shorter.is_outgrown(300 * MIB - shorter.log_bytes - data));
    }
}
