//! A batch of reads and writes that a shard hands to a thread. It refers to nothing in the shard,
//! which may change or disappear meanwhile.

use super::offload::WriteBatch;
use super::upkeep::Pass;
use crate::keyspace::Shard;

pub struct Task {
    pub(super) shard: u16,
    /// Tells the shard from one that has replaced it.
    pub(super) tier_id: u64,
    pub(super) work: Work,
    pub report: TaskReport,
}

pub(super) enum Work {
    Write(WriteBatch),
    Upkeep(Box<Pass>),
    External(Box<dyn FnMut() + Send + Sync>),
}

#[derive(Debug, Default)]
pub struct TaskReport {
    pub written_bytes: u64,
    pub scrubbed_bytes: u64,
    pub write_error: Option<String>,
    pub read_errors: Vec<String>,
}

impl Task {
    /// Work on value files for a shard that is not in memory yet. It keeps its own result.
    pub fn external(shard: u16, run: impl FnMut() + Send + Sync + 'static) -> Task {
        Task {
            shard,
            tier_id: 0,
            work: Work::External(Box::new(run)),
            report: TaskReport::default(),
        }
    }

    pub fn is_upkeep(&self) -> bool {
        matches!(self.work, Work::Upkeep(_))
    }

    pub fn is_external(&self) -> bool {
        matches!(self.work, Work::External(_))
    }

    pub fn shard(&self) -> u16 {
        self.shard
    }

    /// Blocks.
    pub fn run(&mut self) {
        let written = match &mut self.work {
            Work::External(run) => return run(),
            Work::Write(batch) => batch.write(),
            Work::Upkeep(pass) => pass.run_batch(&mut self.report),
        };
        match written {
            Ok(bytes) => self.report.written_bytes = bytes,
            Err(error) => self.report.write_error = Some(error),
        }
    }
}

impl Shard {
    /// Applies the results of a task to the values that have not changed since it began.
    pub fn finish_task(&mut self, task: Task) {
        let is_written = task.report.write_error.is_none();
        self.with_tier(|shard, tier| match task.work {
            _ if tier.id != task.tier_id => {}
            Work::External(_) => {}
            Work::Write(batch) => shard.finish_write(tier, batch, is_written),
            Work::Upkeep(pass) => shard.finish_upkeep(tier, pass, is_written),
        });
    }
}
