//! Bounds the memory that a job (a script or transaction that can be rolled back) uses outside of
//! Lua (ADR 73).

use engine::args::Args;
use engine::error::CommandError;
use engine::limits::UNCHECKED_BYTES_MAX;
use engine::settings::NO_MEMORY;

use super::Halt;
use super::JobSlice;
use crate::long_jobs::job::COMMANDS_PER_MEASUREMENT;

/// A script or transaction may take this multiple of `maxmemory`, and at least the bytes below. New
/// data counts twice, since the log entry has a copy.
const MAXMEMORY_FACTOR: u64 = 4;
const ALLOWED_BYTES_MIN: u64 = 256 << 20;

impl JobSlice<'_> {
    /// Call before each command. The engine checks a command that allocates much by itself.
    #[inline]
    pub(super) fn check_memory(&mut self, args: Args<'_>) -> Result<(), Halt> {
        self.job.unmeasured_commands += 1;
        let buffered_bytes = args.span_bytes() + self.job.replies.len();
        match self.job.unmeasured_commands < COMMANDS_PER_MEASUREMENT
            && buffered_bytes < UNCHECKED_BYTES_MAX
        {
            true => Ok(()),
            false => self.measure_memory(buffered_bytes).map_err(Halt::Failed),
        }
    }

    #[cold]
    fn measure_memory(&mut self, buffered_bytes: usize) -> Result<(), CommandError> {
        let (job, context, shards) =
            (&mut *self.job, &self.core.context, &mut self.core.store.shards);
        // This keeps the cost per command independent of the number of shards.
        if job.unmeasured_commands * COMMANDS_PER_MEASUREMENT < job.touched.len()
            && buffered_bytes < UNCHECKED_BYTES_MAX
        {
            return Ok(());
        }
        let growth = job
            .touched
            .iter()
            .filter_map(|shard| Some(shards.get_mut((*shard).into())?.growth_bytes()));
        let bytes = growth.sum::<usize>() + buffered_bytes + job.published_bytes;
        let allowed_bytes = context.config.maxmemory_bytes.saturating_mul(MAXMEMORY_FACTOR);
        if allowed_bytes != 0 && bytes as u64 > allowed_bytes.max(ALLOWED_BYTES_MIN) {
            return Err(CommandError::new(NO_MEMORY));
        }
        context.settings.check_growth(job.memory_bytes, bytes)?;
        (job.unmeasured_commands, job.memory_bytes) = (0, bytes.max(job.memory_bytes));
        Ok(())
    }
}
