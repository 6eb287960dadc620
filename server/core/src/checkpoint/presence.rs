//! Detects log files that are deleted or moved while open. Writes to them would still succeed, but
//! recovery would not find them. Each core checks its own log.

use base::config::Durability;
use base::directory::segment_path;
use base::limits::SEGMENT_RETRY_NS;
use replication::ids::Lsn;

use super::Checkpoints;
use crate::context::Context;
use crate::store::Store;

impl Checkpoints {
    /// Checks that the current segment still exists, at most once a second, while writes occur or
    /// are refused. If it is gone, memory is saved to checkpoints.
    #[inline]
    pub(crate) fn look_for_log(&mut self, context: &mut Context, store: &mut Store, writes: bool) {
        if context.now.mono_ns >= self.presence.next_look_ns {
            self.look_for_log_now(context, store, writes);
        }
    }

    /// Called after each log write; records the log's end the first time.
    #[inline]
    pub(crate) fn tell_first_reach(&mut self, context: &Context, durable: Lsn) {
        if !self.presence.reach_told {
            self.tell_reach(context, durable);
        }
    }

    /// Records the log's end outside the log, at the first write and at shutdown. After a crash,
    /// lost later records are detected only if another record or the next segment refers to them.
    pub(crate) fn tell_reach(&mut self, context: &Context, durable: Lsn) {
        self.presence.reach_told = true;
        // Without sync, a power failure may lose written records.
        if context.config.durability != Durability::Sync {
            return;
        }
        if let Err(error) = context.host.note_reach(&context.config.dir, context.id, durable.0) {
            tracing::debug!(core = context.id, "newest-*: {error}");
        }
    }

    fn look_for_log_now(&mut self, context: &mut Context, store: &mut Store, writes: bool) {
        let presence = &mut self.presence;
        let Some(log) = &mut store.log else {
            // There is no log to check.
            presence.next_look_ns = u64::MAX;
            return;
        };
        let is_news = writes || log.written_bytes() != presence.written_bytes || log.is_gone();
        let Some(segment) = log.current_segment().filter(|_| is_news) else { return };
        presence.next_look_ns = context.now.mono_ns + SEGMENT_RETRY_NS;
        presence.written_bytes = log.written_bytes();
        let directory = context.config.dir.join(format!("core-{}", context.id));
        let Ok(found) = context.host.file_number(&segment_path(&directory, segment)) else {
            return;
        };
        let seen = presence.seen.filter(|(number, _)| *number == segment);
        let is_there = found.is_some() && seen.is_none_or(|(_, file)| Some(file) == found);
        if seen.is_none() {
            presence.seen = found.map(|file| (segment, file));
        }
        if is_there != log.is_gone() {
            return;
        }
        log.note_gone(!is_there);
        context.host.note_removed(!is_there);
        let (core, directory) = (context.id, directory.display());
        if is_there {
            tracing::info!(core, %directory, "log files restored; accepting writes again");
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
             Restore them. If they are lost, {remedy}"
        );
        self.ask_checkpoints(context, store, None);
    }
}
