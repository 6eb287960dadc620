//! Refusals and log lines for a log that cannot grow.

use replication::log::{Lack, LogWriter};

use super::Store;
use crate::context::Context;

const DISK_FULL: &str = "MISCONF The log cannot grow because the disk is full. Writes are \
                         refused until there is space again; reads and deletions go on.";

const OUTGROWN: &str = "MISCONF The volume of the data directory has no room for the data and its \
                        next checkpoint. Writes are refused until keys or other files there are \
                        deleted, or the volume is larger; reads and deletions go on.";

const NO_DESCRIPTORS: &str = "MISCONF The log cannot grow because too many files are open. Writes \
                              are refused until there are less; reads go on.";

const GONE: &str = "MISCONF The files of the log were removed from the data directory. Writes are \
                    refused until they are back; reads go on.";

pub(crate) fn refusal(lack: Lack) -> &'static str {
    match lack {
        Lack::Space => DISK_FULL,
        Lack::Descriptors => NO_DESCRIPTORS,
        Lack::File => GONE,
    }
}

impl Store {
    /// The error text for clients and the server log.
    pub(crate) fn say_lack(&self, lack: Lack) -> &'static str {
        let outgrown = self.log.as_ref().is_some_and(LogWriter::refuses_growth);
        if outgrown && lack == Lack::Space { OUTGROWN } else { refusal(lack) }
    }

    /// The error to report if the log cannot accept even deletions.
    pub(crate) fn refuse_entries(&self) -> Option<&'static str> {
        self.log.as_ref()?.spent_for().map(refusal)
    }
}

pub(crate) fn tell_lack(context: &Context, lack: Option<Lack>) {
    let (core, directory) = (context.id, context.config.dir.display());
    match lack {
        Some(Lack::Space) => tracing::error!(
            core,
            %directory,
            free_bytes = context.host.available_bytes(&context.config.dir).unwrap_or_default(),
            needed_bytes = context.config.log_segment_bytes,
            "disk full: cannot allocate the next log segment. Writes are refused once the \
             current one fills. Free disk space; retrying every second"
        ),
        Some(Lack::Descriptors) => tracing::error!(
            core,
            %directory,
            "too many open files: cannot create the next log segment. Writes are refused once \
             the current one fills. Raise the limit (ulimit -n) or lower maxclients; retrying \
             every second"
        ),
        // Logged by the check that detects it.
        Some(Lack::File) => {}
        None => tracing::info!(core, "allocated the next log segment"),
    }
}
