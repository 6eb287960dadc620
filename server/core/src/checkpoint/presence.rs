//! Detects log files that are deleted or moved while open. Writes to them would still succeed, but
//! recovery would not find them. Each core checks its own log.

use std::path::Path;
use std::sync::atomic::Ordering;

use base::directory::{JOURNAL_MARKER, segment_path};
use base::limits::SEGMENT_RETRY_NS;
use base::machine::file_watch::FileWatch;
use replication::log::journal::JOURNAL_SEGMENT;

use super::Checkpoints;
use crate::context::Context;
use crate::store::Store;

impl Checkpoints {
    /// Checks that the current segment still exists, at most once a second, while writes occur or
    /// are refused. If it is gone, memory is saved to checkpoints.
    #[inline]
    pub(crate) fn check_log_exists(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        has_writes: bool,
    ) {
        if context.now.mono_ns >= self.log_check.next_check_ns {
            self.check_log_exists_now(context, store, has_writes);
        }
    }

    pub(super) fn check_log_exists_now(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        has_writes: bool,
    ) {
        let check = &mut self.log_check;
        let Some(log) = &mut store.log else {
            // There is no log to check.
            check.next_check_ns = u64::MAX;
            return;
        };
        let should_check =
            has_writes || log.written_bytes() != check.written_bytes || log.is_gone();
        let Some(segment) = log.current_segment().filter(|_| should_check) else { return };
        check.next_check_ns = context.now.mono_ns + SEGMENT_RETRY_NS;
        check.written_bytes = log.written_bytes();
        check_journal_exists(context);
        let directory = context.config.dir.join(format!("core-{}", context.id));
        let Ok(stamp) = context.host.file_stamp(&segment_path(&directory, segment)) else { return };
        let inode = stamp.map(|stamp| stamp.inode);
        let expected = check.segment_inode.filter(|(number, _)| *number == segment);
        let exists = inode.is_some() && expected.is_none_or(|(_, file)| Some(file) == inode);
        if expected.is_none() {
            check.segment_inode = inode.map(|file| (segment, file));
        }
        if exists != log.is_gone() {
            return;
        }
        log.note_gone(!exists);
        self.damage.check_soon();
        let (core, directory) = (context.id, directory.display());
        if exists {
            tracing::info!(core, %directory, "the log has its files; accepting writes again");
            return;
        }
        let remedy = match context.config.cluster.is_some() {
            true => {
                "replace this node (`quoring-ctl remove-node`) once another one leads; until \
                     then keep it running, and save its data with `quoring-ctl export FILE.rdb`"
            }
            false => {
                "DO NOT STOP the server: its memory may be the only copy. Save it with \
                      `quoring-ctl export FILE.rdb`, and import that into a new directory"
            }
        };
        tracing::error!(
            core,
            %directory,
            "log files were removed or moved from the data directory: writes are refused. \
             The server writes new ones unless the directory itself is gone. If that is lost, \
             {remedy}"
        );
        self.request_all_checkpoints(context, store, None);
    }
}

/// Stops the use of a journal that was removed. Its records still reach the logs.
fn check_journal_exists(context: &Context) {
    let Some(device) = context.host.log_device().filter(|it| it.lock().has_journal()) else {
        return;
    };
    let path = segment_path(&context.config.dir.join("core-0"), JOURNAL_SEGMENT);
    if matches!(context.host.file_stamp(&path), Ok(None)) && device.lock().on_journal_failed() {
        tracing::error!(
            path = %path.display(),
            "the journal was removed. Until a restart, each core writes only its own log, which \
             may be slower"
        );
    }
}

/// Tells a restart that it needs no removed journal, once every log has the journal's records.
/// Returns whether this core has yet to do its part.
pub(super) fn awaits_journal_release(context: &Context, store: &Store, watch: &FileWatch) -> bool {
    let folder = context.config.dir.join("core-0");
    let marker = folder.join(JOURNAL_MARKER);
    let size_of = |path: &Path| context.host.file_stamp(path).map(|it| it.map(|it| it.size_bytes));
    if context.host.log_device().is_none_or(|device| device.lock().has_journal())
        || !matches!(size_of(&marker), Ok(Some(1..)))
        || !matches!(size_of(&segment_path(&folder, JOURNAL_SEGMENT)), Ok(None))
    {
        return false;
    }
    let has_left = !store.scheduler.depends_on_journal();
    watch.cores[usize::from(context.id)].has_left_journal.store(has_left, Ordering::Relaxed);
    if !context.is_coordinator() {
        return !has_left;
    }
    let have_all_left = watch.cores.iter().all(|it| it.has_left_journal.load(Ordering::Relaxed));
    !have_all_left || context.host.replace_text(&marker, "").is_err()
}
