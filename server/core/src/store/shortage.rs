//! Client errors and server log messages for when the write-ahead log cannot grow: the disk is
//! full, file descriptors ran out, or its files were removed.

use replication::log::{LogWriter, Shortage};

use super::Store;
use crate::context::Context;

const DISK_FULL: &str = "MISCONF The log cannot grow because the disk is full. Writes are \
                         refused until there is space again; reads and deletions go on.";

const QUORUM_SPENT: &str = "MISCONF The log cannot grow because the disk is full at other nodes. \
                            Writes and deletions are refused until a majority has space again; \
                            reads go on.";

const VOLUME_TOO_SMALL: &str = "MISCONF The volume of the data directory has no room for the data \
                        and its next checkpoint. Writes are refused until keys or other files \
                        there are deleted, or the volume is larger; reads and deletions go on.";

const NO_DESCRIPTORS: &str = "MISCONF The log cannot grow because too many files are open. Writes \
                              are refused until there are less; reads go on.";

const LOG_FILES_REMOVED: &str = "MISCONF The files of the log were removed from the data \
                    directory. Writes are refused until they are back; reads go on.";

pub(crate) fn error_for_shortage(shortage: Shortage) -> &'static str {
    match shortage {
        Shortage::Space => DISK_FULL,
        Shortage::Descriptors => NO_DESCRIPTORS,
        Shortage::File => LOG_FILES_REMOVED,
    }
}

impl Store {
    /// The error text for clients and the server log.
    pub(crate) fn shortage_error(&self, shortage: Shortage) -> &'static str {
        let is_volume_too_small = self.log.as_ref().is_some_and(LogWriter::refuses_growth);
        if is_volume_too_small && shortage == Shortage::Space {
            VOLUME_TOO_SMALL
        } else {
            error_for_shortage(shortage)
        }
    }

    /// The error to report if the log cannot accept even deletions, here or at a majority.
    pub(crate) fn log_full_error(&self) -> Option<&'static str> {
        let local_error = self.log.as_ref()?.spent_for().map(error_for_shortage);
        local_error.or(self.is_quorum_spent.then_some(QUORUM_SPENT))
    }
}

pub(crate) fn log_shortage(context: &Context, shortage: Option<Shortage>) {
    let (core, directory) = (context.id, context.config.dir.display());
    match shortage {
        Some(Shortage::Space) => tracing::error!(
            core,
            %directory,
            free_bytes = context.host.available_bytes(&context.config.dir).unwrap_or_default(),
            needed_bytes = context.config.log_segment_bytes,
            "disk full: cannot allocate the next log segment. Writes are refused once the \
             current one fills. Free disk space; retrying every second"
        ),
        Some(Shortage::Descriptors) => tracing::error!(
            core,
            %directory,
            "too many open files: cannot create the next log segment. Writes are refused once \
             the current one fills. Raise the limit (ulimit -n) or lower maxclients; retrying \
             every second"
        ),
        // Logged by the check that detects it.
        Some(Shortage::File) => {}
        None => tracing::info!(core, "allocated the next log segment; the log can grow again"),
    }
}
