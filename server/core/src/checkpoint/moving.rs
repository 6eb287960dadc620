//! Passes a shard's checkpoints to its next owner, when the active cores change (ADR 125).

use base::directory::catalogue::Files;
use base::machine::file_watch::FileStamp;
use base::placement::ActiveCores;
use replication::ids::{Incarnation, Index, ShardId};

use super::Checkpoints;
use super::drive::CANCELLED;
use crate::context::Context;
use crate::store::Store;

/// What a core knows about the checkpoints of one of its shards.
pub(crate) struct MovedFiles {
    files: Files,
    stamps: Vec<((ShardId, Index), FileStamp)>,
    logged_bytes: u64,
    is_due: bool,
    is_requested: bool,
}

impl Checkpoints {
    /// The incarnation of the records that are appended now.
    pub(crate) fn current_incarnation(&self, context: &Context) -> Incarnation {
        Incarnation(self.incarnation.0 + context.core_changes())
    }

    fn is_writing_leaving_shard(&self, context: &Context, target: ActiveCores) -> bool {
        let kept = target.shards_of(context.id, context.shard_count());
        self.active.as_ref().is_some_and(|active| !kept.contains(&active.shard()))
    }

    /// Why the checkpoints of this core's shards cannot pass to other cores now.
    pub(crate) fn reassignment_obstacle(
        &self,
        context: &Context,
        target: ActiveCores,
    ) -> Option<&'static str> {
        let is_reduction = target.count() < context.active_cores().count();
        Some(match () {
            () if context.settings.has_log && !self.all_started() => "the first write of a log",
            () if self.damage.is_rewriting => "the repair of a file",
            () if !self.requesters.is_empty() => "SAVE",
            () if is_reduction && self.is_writing_leaving_shard(context, target) => "a checkpoint",
            () => return None,
        })
    }

    /// Cancels the checkpoint of a leaving shard, which its next owner begins again. Returns
    /// whether no file of such a shard is in use any more.
    pub(crate) fn release_leaving_shards(
        &mut self,
        context: &Context,
        target: ActiveCores,
    ) -> bool {
        let is_writing = self.is_writing_leaving_shard(context, target);
        if let Some(active) = self.active.as_mut().filter(|_| is_writing) {
            active.writer.abandon(CANCELLED);
        }
        !is_writing && !self.is_removing && !self.space.is_verifying()
    }

    /// As after a start, no segment may go until all cores have logged the votes of their shards.
    pub(crate) fn on_cores_changed(&mut self, context: &Context, store: &Store) {
        if store.log.is_some() {
            self.cores_starting = context.config.cores;
            self.is_startup_durable = false;
        }
        self.log_growth.next_check_bytes = 0;
        self.damage.check_soon();
    }

    pub(crate) fn take_shard(&mut self, shard: u16) -> MovedFiles {
        let (id, slot) = (ShardId(shard), usize::from(shard));
        let covered = self.files[slot].covered(false).max(self.first_index);
        self.log_growth.covered_elsewhere.insert(id, covered);
        self.log_growth.idle_followed.remove(&shard);
        self.needs_cleanup.set(shard, false);
        let (is_due, is_requested) = (self.due.contains(&shard), self.requested.contains(&shard));
        self.due.retain(|other| *other != shard);
        self.requested.retain(|other| *other != shard);
        if self.requested.is_empty() && self.active.is_none() {
            self.timing.began_ns = None;
        }
        // The next owner repeats a failed checkpoint, and reports the result.
        if is_due && self.due.is_empty() {
            (self.stats.last_failed, self.timing.failures_in_row) = (false, 0);
        }
        MovedFiles {
            files: std::mem::take(&mut self.files[slot]),
            stamps: self.damage.stamps.extract_if(.., |key, _| key.0 == id).collect(),
            logged_bytes: std::mem::take(&mut self.logged_bytes[slot]),
            is_due,
            is_requested,
        }
    }

    pub(crate) fn add_shard(&mut self, store: &Store, shard: u16, moved: MovedFiles) {
        let MovedFiles { files, stamps, logged_bytes, is_due, is_requested } = moved;
        self.log_growth.covered_elsewhere.remove(&ShardId(shard));
        *self.files_mut(shard) = files;
        self.damage.stamps.extend(stamps);
        self.logged_bytes[usize::from(shard)] = logged_bytes;
        self.log_growth.note_begun(shard, store.log.as_ref().map_or(0, |log| log.written_bytes()));
        self.due.extend(is_due.then_some(shard));
        self.requested.extend(is_requested.then_some(shard));
    }
}
