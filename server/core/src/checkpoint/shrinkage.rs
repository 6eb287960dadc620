//! Schedules two checkpoints after a shard has lost most of its data. The first saves the next
//! startup from loading the deleted data, and the second makes the old files obsolete.

use base::limits::CHECKPOINT_AT_STOP_BYTES_MIN;
use engine::keyspace::Shard;

use super::Checkpoints;
use crate::context::Context;

impl Checkpoints {
    /// Schedules a checkpoint if flushes have removed much of what the next start would load.
    #[cold]
    pub(crate) fn note_flushes(&mut self, context: &Context, shard: &mut Shard) {
        let slot = usize::from(shard.id());
        if !context.owns_shard(slot) || !context.settings.has_log {
            return;
        }
        let flushed_bytes = shard.take_flushed_bytes();
        let stored_bytes = self.files[slot].newest_bytes() + self.logged_bytes[slot];
        if stored_bytes >= CHECKPOINT_AT_STOP_BYTES_MIN && flushed_bytes > shard.data_bytes() {
            self.schedule(shard.id());
        }
    }

    /// Call this before recording a new checkpoint. If it is much smaller than the previous one,
    /// the shard's next entry triggers another checkpoint. An idle shard gets an empty entry.
    pub(super) fn note_new_size(&mut self, context: &Context, shard: u16, file_bytes: u64) {
        let slot = usize::from(shard);
        if self.files[slot].newest_bytes() >= CHECKPOINT_AT_STOP_BYTES_MIN.max(4 * file_bytes)
            && !self.is_shutting_down
        {
            self.logged_bytes[slot] += context.config.checkpoint_log_bytes.max(file_bytes);
            self.request_advance(shard);
            self.log_growth.idle_followed.insert(shard);
        }
    }
}
