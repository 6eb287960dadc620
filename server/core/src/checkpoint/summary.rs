//! Writes a summary of a core's log after checkpoints, so that recovery can skip the records that
//! they cover. The file is only a cache, so it is neither synced nor replaced atomically.

use base::directory::orders::StorageOperation;
use base::limits::CHECKPOINT_RETRY_NS;
use base::machine::io::{OsError, Output};
use replication::checkpoint::FileOperation;
use replication::ids::Lsn;
use replication::log::BlockBuffer;
use replication::log::summary::{LogSummary, file_name};

use crate::context::Context;

#[derive(Default)]
pub(super) struct SummaryFile {
    /// Whether a checkpoint has been added since the last attempt to write a summary.
    pub is_due: bool,
    pub is_being_written: bool,
    /// The contents, while the file is being created.
    unwritten: Option<BlockBuffer>,
    /// The position of the last summary.
    pub written_lsn: Lsn,
    /// After a failure, no summary is written before this time.
    pub retry_ns: u64,
}

impl SummaryFile {
    pub(crate) fn begin_write(&mut self, context: &mut Context, summary: &LogSummary) {
        self.written_lsn = summary.position().lsn;
        self.unwritten = Some(summary.encode());
        self.is_being_written = true;
        let create = FileOperation::Create { name: file_name(context.id) };
        context.outputs.push(Output::Log(StorageOperation::Checkpoint(create)));
    }

    pub(crate) fn on_operation_done(&mut self, context: &mut Context, result: Result<(), OsError>) {
        match (self.unwritten.take(), result) {
            (Some(buffer), Ok(())) => {
                let write = FileOperation::Write { offset: 0, buffer };
                return context.outputs.push(Output::Log(StorageOperation::Checkpoint(write)));
            }
            (None, Ok(())) => {}
            (_, Err(error)) => {
                self.written_lsn = Lsn(0);
                self.retry_ns = context.now.mono_ns + CHECKPOINT_RETRY_NS;
                let core = context.id;
                tracing::warn!(
                    core,
                    "cannot summarize the log: {error:?}. A start reads all of it"
                );
            }
        }
        self.is_being_written = false;
    }
}
