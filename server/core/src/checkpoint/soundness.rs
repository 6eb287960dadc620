//! A core's record of damage to its files. The module `damage` checks and repairs the files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use base::directory::CHECKPOINTS;
use base::limits::DAMAGED_LOG_RETENTION_NS;
use base::machine::file_watch::FileStamp;
use replication::checkpoint::catalogue::file_name;
use replication::ids::{Index, ShardId};

use crate::context::Context;

#[derive(Default)]
pub(crate) struct Damage {
    pub(super) next_check_ns: u64,
    /// The metadata of each checkpoint file when it was first seen.
    pub(super) stamps: BTreeMap<(ShardId, Index), FileStamp>,
    /// The inode of this core's folder. A different inode means that the directory was replaced.
    pub(super) folder_inode: Option<u64>,
    /// When to create this core's folder again, if nothing but the folder is missing.
    pub(super) renew_folder_ns: Option<u64>,
    /// When damaged segments were found in the log, if any remain.
    pub(super) in_log_since_ns: Option<u64>,
    /// Whether files are being rewritten. A shutdown waits for the rewrite.
    pub(super) is_rewriting: bool,
    /// During shutdown, the last time at which the rewrite made progress or was not needed.
    pub(super) stop_progress_ns: Option<u64>,
}

impl Damage {
    pub(crate) fn next_check_ns(&self) -> u64 {
        self.next_check_ns
    }

    pub(super) fn check_soon(&mut self) {
        self.next_check_ns = 0;
    }

    pub(super) fn is_in_log(&self) -> bool {
        self.in_log_since_ns.is_some()
    }

    /// Whether damaged segments must be removed even if the archive or a follower still needs them.
    pub(crate) fn ends_retention(&self, context: &Context) -> bool {
        self.in_log_since_ns.is_some_and(|since_ns| {
            context.lifecycle.is_draining()
                || context.now.mono_ns >= since_ns + DAMAGED_LOG_RETENTION_NS
        })
    }

    pub(super) fn forget_stamp(&mut self, shard: ShardId, index: Index) {
        self.stamps.remove(&(shard, index));
    }

    /// Records the metadata of a checkpoint file that has just received its final name.
    pub(super) fn note_written(&mut self, context: &Context, shard: ShardId, index: Index) {
        self.forget_stamp(shard, index);
        if let Ok(Some(stamp)) = context.host.file_stamp(&checkpoint_path(context, shard, index)) {
            self.stamps.insert((shard, index), stamp);
        }
    }
}

pub(super) fn checkpoint_path(context: &Context, shard: ShardId, index: Index) -> PathBuf {
    context.config.dir.join(CHECKPOINTS).join(file_name(shard, index))
}
