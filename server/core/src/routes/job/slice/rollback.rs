//! Rolls back a script or transaction that asked for it, after an error in it (ADR 98).
//!
//! Invariant: the error may show data that the job has read, so it waits like the reply of a read.

use base::placement::ShardSet;
use base::refusal::rollback_prefix;
use engine::reply::Reply;
use faults::Fault;

use super::{Halt, JobSlice};
use crate::long_jobs::job::Rollback;

impl JobSlice<'_> {
    /// Marks the job for a rollback if the reply of its current command is, or contains, an error.
    #[cold]
    pub(super) fn check_for_failure(&mut self) {
        let start = self.job.ends.last().copied().unwrap_or(0);
        if let Some(text) = first_error(&self.job.replies[start..]) {
            let (error, shards) = (text.trim_ascii_end().to_vec(), self.job.touched.clone());
            let command_number = self.job.ends.len() + 1;
            self.job.rollback = Some(Box::new(Rollback { error, shards, command_number }));
        }
    }

    /// Undoes the job, which then ends with the error as its only reply.
    #[cold]
    pub(super) fn roll_back(&mut self, is_transaction: bool, db: u16) -> Result<(), Halt> {
        let Some(rollback) = self.job.rollback.clone() else { return Ok(()) };
        let huge = self.core.context.config.large.huge_elements();
        let shards =
            self.job.touched.iter().filter_map(|it| self.core.store.shards.get((*it).into()));
        if (1..=shards.map(|shard| shard.undo_elements(huge)).sum()).contains(&huge) {
            // A thread undoes it. The job keeps its error, and returns here with the shards.
            return Err(Halt::NeedsShards { shards: ShardSet::new(), can_resume: false });
        }
        if Fault::RollbackSkipped.is_injected() {
            self.core.drop_undo_logs(&self.job.touched);
        }
        self.core.undo_job(self.job, db);
        self.enlist_shards(&rollback.shards, true)?;
        for shard in rollback.shards.iter().filter(|_| !Fault::RollbackUnfenced.is_injected()) {
            self.core
                .store
                .shards
                .get_mut((*shard).into())
                .into_iter()
                .for_each(|it| it.observe_all());
        }
        let prefix = rollback_prefix(rollback.command_number);
        let prefix = if is_transaction { prefix.as_bytes() } else { b"" };
        Reply::new(&mut self.job.replies, self.client.protocol())
            .error([prefix, &rollback.error].concat());
        Ok(())
    }
}

/// The text of the first error in a reply, at any depth.
fn first_error(mut reply: &[u8]) -> Option<&[u8]> {
    loop {
        let line = reply.split_off(..=reply.iter().position(|byte| *byte == b'\n')?)?;
        match line.trim_ascii_end() {
            [b'-', text @ ..] => return Some(text),
            [b'$' | b'=', len @ ..] => {
                if let Ok(len) = usize::try_from(engine::number::parse_i64(len)?) {
                    reply = reply.get(len + 2..)?;
                }
            }
            _ => {}
        }
    }
}
