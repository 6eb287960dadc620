//! Checks the files that this core's restart needs, and rewrites damaged ones from memory.
//!
//! The core checks the files' metadata every few seconds and at shutdown. A thread reads their
//! contents, and reports through the [`FileWatch`] (ADR 118). A new checkpoint replaces a damaged
//! one. A damaged segment is released once the log is in a later segment and checkpoints cover it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use base::directory::orders::StorageOperation;
use base::directory::segment_path;
use base::limits::{FILE_CHECK_NS, REWRITE_AT_STOP_NS_MAX, SEGMENT_RETRY_NS};
use base::machine::file_watch::{FileWatch, NeededFile, NeededSegment, RetiredLog};
use base::machine::io::Output;
use replication::ids::{Index, ShardId};
use replication::log::{LogIdentity, LogWriter};

use super::Checkpoints;
use super::presence::awaits_journal_release;
use super::soundness::checkpoint_path;
use crate::context::Context;
use crate::store::Store;

const MISSING: &str = "it is missing";
const RESIZED: &str = "its size has changed";

impl Checkpoints {
    /// Checks the files if a check is due. `is_receiving` means that a checkpoint from a peer may
    /// replace a file, so checkpoints are not checked.
    pub(crate) fn check_files(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        is_receiving: bool,
    ) {
        if context.now.mono_ns < self.damage.next_check_ns {
            return;
        }
        let Some(watch) = context.host.file_watch() else {
            self.damage.next_check_ns = u64::MAX;
            return;
        };
        self.check_log_exists_now(context, store, true);
        let Some(log) = &mut store.log else { return };
        let is_in_place = self.is_directory_in_place(context, &watch);
        let mut has_damage = !is_in_place;
        if is_in_place {
            self.take_findings(context, log, &watch);
            let mut needed = check_segments(context, log);
            if !is_receiving && !context.splits.needs_parents {
                needed.extend(self.check_checkpoints(context));
            }
            watch.cores[usize::from(context.id)].files().needed = needed;
            has_damage = self.rewrite_damaged(context, store)
                | self.check_retired(context, &watch)
                | awaits_journal_release(context, store, &watch);
        }
        let shared = &watch.cores[usize::from(context.id)].has_damage;
        if shared.swap(has_damage, Ordering::Relaxed) && !has_damage {
            tracing::info!(core = context.id, "the files that a restart needs are sound again");
        }
        self.damage.is_rewriting =
            has_damage && (is_in_place || self.damage.renew_folder_ns.is_some());
        // While files are being rewritten, check again in every housekeeping pass.
        let pause_ns = if self.damage.is_rewriting { 0 } else { FILE_CHECK_NS };
        self.damage.next_check_ns = context.now.mono_ns + pause_ns;
    }

    /// Checks the files at shutdown. Returns whether the shutdown must wait for a rewrite.
    pub(crate) fn rewrites_for_shutdown(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        is_receiving: bool,
        is_only_copy: bool,
    ) -> bool {
        let now_ns = context.now.mono_ns;
        if self.damage.stop_progress_ns.is_none() {
            self.damage.check_soon();
            self.check_files(context, store, is_receiving);
            // Without another voter, only the memory can replace a damaged log.
            if is_only_copy {
                context.host.reread_log(context.id);
                self.damage.check_soon();
                self.check_files(context, store, is_receiving);
            }
        }
        let progress_ns = self.damage.stop_progress_ns.get_or_insert(now_ns);
        if !self.damage.is_rewriting || self.active.is_some() && !self.stats.last_failed {
            *progress_ns = now_ns;
        }
        if self.damage.is_rewriting && now_ns >= *progress_ns + REWRITE_AT_STOP_NS_MAX {
            // The rewrite makes no progress, so the shutdown continues and reports the damage.
            self.damage.is_rewriting = false;
            self.damage.next_check_ns = u64::MAX;
            self.requested.clear();
        }
        self.damage.is_rewriting
    }

    /// Whether this core's folder is still in place. A missing data directory may come back, so
    /// nothing is rewritten meanwhile. If only the folder is missing, it is created again.
    fn is_directory_in_place(&mut self, context: &mut Context, watch: &FileWatch) -> bool {
        let (folder, damage) = (log_folder(context), &mut self.damage);
        let (now_ns, due_ns) = (context.now.mono_ns, damage.renew_folder_ns.take());
        match context.host.file_stamp(&folder) {
            Ok(Some(stamp)) => *damage.folder_inode.get_or_insert(stamp.inode) == stamp.inode,
            Ok(None) if exists(context, &watch.markers) => {
                if due_ns.is_some_and(|due_ns| due_ns <= now_ns) {
                    report(context, folder, MISSING);
                    context.outputs.push(Output::Log(StorageOperation::RenewFolder));
                    damage.folder_inode = None;
                }
                // Wait first, in case the rest of the directory is being removed too.
                let due_ns = due_ns.filter(|due_ns| *due_ns > now_ns);
                damage.renew_folder_ns = Some(due_ns.unwrap_or(now_ns + SEGMENT_RETRY_NS));
                false
            }
            Ok(None) | Err(_) => false,
        }
    }

    /// Checks the logs of retired cores, and requests checkpoints of this core's shards that have
    /// entries in a damaged log. Returns whether a damaged log remains.
    fn check_retired(&mut self, context: &Context, watch: &FileWatch) -> bool {
        let mut retired = watch.retired();
        for log in retired.iter_mut() {
            if let Some((path, fault)) = find_retired_fault(context, log) {
                give_up_retired(context, log, path, fault);
            }
            if !log.is_damaged {
                continue;
            }
            // The log may hold Raft votes, so keep it until this run has logged the votes again.
            let mut is_needed = !self.all_started() || context.splits.needs_parents;
            for (shard, last) in log.lasts.iter().filter(|it| context.owns_shard(it.0.0.into())) {
                if self.files_of(shard.0).newest_trusted().max(self.first_index) < *last {
                    self.request_checkpoint(shard.0);
                    is_needed = true;
                }
            }
            log.released_by.extend((!is_needed).then_some(context.id));
        }
        retired.iter().any(|log| log.is_damaged)
    }

    fn take_findings(&mut self, context: &Context, log: &mut LogWriter, watch: &FileWatch) {
        let findings = std::mem::take(&mut watch.cores[usize::from(context.id)].files().damaged);
        for (file, fault) in findings {
            match file {
                NeededFile::Segment(it) if it.identity.core != context.id => {
                    let has_it = |log: &&mut RetiredLog| {
                        log.segments.iter().any(|(segment, _)| segment.path == it.path)
                    };
                    if let Some(log) = watch.retired().iter_mut().find(has_it) {
                        give_up_retired(context, log, it.path, &fault);
                    }
                }
                NeededFile::Segment(it) => mark_segment_damaged(context, log, it.number, &fault),
                NeededFile::Checkpoint(shard, index) => {
                    self.mark_checkpoint_damaged(context, shard, index, &fault)
                }
            }
        }
    }

    /// Returns the checkpoints that look sound.
    fn check_checkpoints(&mut self, context: &Context) -> Vec<NeededFile> {
        let (mut needed, mut stamps) = (Vec::new(), BTreeMap::new());
        for shard in context.local_shards().map(ShardId) {
            let indexes = self.files_of(shard.0).trusted().filter(|it| *it >= self.first_index);
            for index in Vec::from_iter(indexes) {
                let known = self.damage.stamps.get(&(shard, index)).copied();
                // A new checkpoint with the same index may replace the file before the core knows.
                let is_replaced = self
                    .active
                    .as_ref()
                    .is_some_and(|it| (it.shard(), it.index()) == (shard.0, index));
                match context.host.file_stamp(&checkpoint_path(context, shard, index)) {
                    Ok(None) => self.mark_checkpoint_damaged(context, shard, index, MISSING),
                    Ok(Some(stamp)) if known.is_some_and(|it| it != stamp) && !is_replaced => {
                        self.mark_checkpoint_damaged(context, shard, index, "it was changed");
                    }
                    found => {
                        stamps
                            .extend(known.or(found.ok().flatten()).map(|it| ((shard, index), it)));
                        needed.push(NeededFile::Checkpoint(shard, index));
                    }
                }
            }
        }
        self.damage.stamps = stamps;
        needed
    }

    fn mark_checkpoint_damaged(
        &mut self,
        context: &Context,
        shard: ShardId,
        index: Index,
        fault: &str,
    ) {
        let files = self.files.get(usize::from(shard.0)).filter(|_| index >= self.first_index);
        if files.is_some_and(|files| files.trusted().any(|it| it == index)) {
            report(context, checkpoint_path(context, shard, index), fault);
            self.files_mut(shard.0).note_damaged(index);
        }
    }

    /// Requests new checkpoints and segments for damaged files. Returns whether damage remains.
    fn rewrite_damaged(&mut self, context: &mut Context, store: &Store) -> bool {
        let Some(log) = &store.log else { return false };
        let since_ns = self.damage.in_log_since_ns.unwrap_or(context.now.mono_ns);
        self.damage.in_log_since_ns = log.has_damage().then_some(since_ns);
        let in_log = log.shards_in_damage(&|shard| self.covered_index(shard));
        let mut has_damage = log.has_damage();
        for shard in context.local_shards() {
            if self.files_of(shard).has_damage() || in_log.contains(&ShardId(shard)) {
                self.request_checkpoint(shard);
                has_damage = true;
            }
        }
        if log.has_damage() {
            context.outputs.push(Output::Log(StorageOperation::HurrySegment));
            self.ask_new_owners(context, store);
            self.may_release = true;
        }
        has_damage
    }
}

/// Returns the segments that look sound.
fn check_segments(context: &Context, log: &mut LogWriter) -> Vec<NeededFile> {
    let identity = LogIdentity { core: context.id, ..context.node };
    let mut needed = Vec::new();
    for held in Vec::from_iter(log.held_segments()) {
        let (number, path) = (held.number, segment_path(&log_folder(context), held.number));
        let is_detached = log.is_gone() && log.current_segment() == Some(number);
        match context.host.file_stamp(&path) {
            Ok(None) => mark_segment_damaged(context, log, number, MISSING),
            Ok(Some(stamp)) if stamp.size_bytes != held.size_bytes => {
                mark_segment_damaged(context, log, number, RESIZED);
            }
            Ok(Some(_)) if is_detached => {
                mark_segment_damaged(context, log, number, "it was replaced")
            }
            Ok(Some(_)) | Err(_) => {
                let segment = NeededSegment { path, identity, number, end: held.end };
                needed.push(NeededFile::Segment(segment));
            }
        }
    }
    needed
}

fn mark_segment_damaged(context: &Context, log: &mut LogWriter, number: u64, fault: &str) {
    if log.note_damaged(number) {
        report(context, segment_path(&log_folder(context), number), fault);
    }
}

fn find_retired_fault(context: &Context, log: &RetiredLog) -> Option<(PathBuf, &'static str)> {
    let files = log.segments.iter().map(|(it, size_bytes)| (&it.path, Some(*size_bytes)));
    [(&log.folder, None)].into_iter().chain(files).find_map(|(path, size_bytes)| {
        let fault = match context.host.file_stamp(path).ok()? {
            None => MISSING,
            Some(stamp) => size_bytes.filter(|it| *it != stamp.size_bytes).map(|_| RESIZED)?,
        };
        Some((path.clone(), fault))
    })
}

fn give_up_retired(context: &Context, log: &mut RetiredLog, path: PathBuf, fault: &str) {
    if !std::mem::replace(&mut log.is_damaged, true) {
        report(context, path, fault);
    }
}

fn exists(context: &Context, path: &Path) -> bool {
    matches!(context.host.file_stamp(path), Ok(Some(_)))
}

fn report(context: &Context, path: PathBuf, fault: &str) {
    tracing::error!(
        core = context.id,
        path = %path.display(),
        "a file of the data directory is damaged: {fault}. It is rewritten from memory. Check the \
         disk"
    );
}

fn log_folder(context: &Context) -> PathBuf {
    context.config.dir.join(format!("core-{}", context.id))
}
