//! Writes the summary of a core's log after its checkpoints, so that a start can skip the records
//! that they cover. The file is only a cache, so it is neither synced nor replaced atomically.

use base::directory::orders::StorageOperation;
use base::machine::io::{OsError, Output};
use replication::checkpoint::FileOperation;
use replication::group::Group;
use replication::ids::{Lsn, ShardId};
use replication::log::summary::file_name;
use replication::log::{BlockBuffer, LogWriter};

use super::Checkpoints;
use crate::context::Context;

#[derive(Default)]
pub(super) struct SummaryFile {
    /// A checkpoint has been added since the last attempt.
    pub is_due: bool,
    pub is_being_written: bool,
    /// The contents, while the file is being created.
    unwritten: Option<BlockBuffer>,
    /// The position of the last summary.
    written_lsn: Lsn,
}

impl Checkpoints {
    /// Whether the summary is due, and no other file of this core is being written.
    #[inline]
    pub(crate) fn may_summarize(&self) -> bool {
        self.summary.is_due && !self.uses_directory() && self.all_started()
    }

    /// Begins to write the summary, unless it would let a start skip no more than the last one.
    #[cold]
    pub(crate) fn summarize<'g>(
        &mut self,
        context: &mut Context,
        log: &LogWriter,
        groups: impl Iterator<Item = (u16, &'g Group)>,
    ) {
        let terms = groups.map(|(shard, group)| {
            (ShardId(shard), group.terms_through(self.files[usize::from(shard)].newest()))
        });
        let is_covered = |shard, index| self.is_saved(shard, index);
        let summary = log.summarize(&is_covered, self.summary.written_lsn, terms);
        self.summary.is_due = false;
        let Some(summary) = summary.filter(|_| !self.space.is_low) else { return };
        self.summary.written_lsn = summary.position().lsn;
        (self.summary.unwritten, self.summary.is_being_written) = (Some(summary.encode()), true);
        let create = FileOperation::Create { name: file_name(context.id) };
        context.outputs.push(Output::Log(StorageOperation::Checkpoint(create)));
    }
}

impl SummaryFile {
    pub fn on_operation_done(&mut self, context: &mut Context, result: Result<(), OsError>) {
        match (self.unwritten.take(), result) {
            (Some(buffer), Ok(())) => {
                let write = FileOperation::Write { offset: 0, buffer };
                return context.outputs.push(Output::Log(StorageOperation::Checkpoint(write)));
            }
            (None, Ok(())) => {}
            (_, Err(error)) => {
                self.written_lsn = Lsn(0);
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
