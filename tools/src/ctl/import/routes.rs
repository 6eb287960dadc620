//! The connections of an import: one, or one to each leader if each shard has its own.

use std::num::NonZeroU32;

use anyhow::Result;

use super::pipeline::Pipeline;
use crate::ctl::masters::Masters;

pub(super) struct Routes {
    masters: Masters,
    /// By master.
    pipelines: Vec<Pipeline>,
    /// The pipeline of the newest key.
    current: usize,
}

impl Routes {
    /// The rate holds for all connections together.
    pub(super) fn open(
        masters: Masters,
        rate: Option<NonZeroU32>,
        key_offset: u64,
    ) -> Result<Routes> {
        let pipeline_count = masters.servers.len() as u32;
        let open = |server| Pipeline::open(server, rate, pipeline_count, key_offset);
        let pipelines = masters.servers.iter().map(open).collect::<Result<_>>()?;
        Ok(Routes { masters, pipelines, current: 0 })
    }

    /// Returns the pipeline for the key's commands.
    pub(crate) fn begin_key(
        &mut self,
        offset: u64,
        database: u64,
        name: &[u8],
    ) -> Result<&mut Pipeline> {
        self.current = self.masters.place_of_key(name);
        let pipeline = &mut self.pipelines[self.current];
        pipeline.begin_key(offset, database, name)?;
        Ok(pipeline)
    }

    /// All keys before this offset are acknowledged.
    pub(crate) fn done_offset(&self) -> u64 {
        let unanswered = self.pipelines.iter().filter_map(Pipeline::unanswered_offset);
        unanswered.fold(self.pipelines[self.current].done_offset(), u64::min)
    }

    pub(crate) fn existing_count(&self) -> u64 {
        self.pipelines.iter().map(|pipeline| pipeline.existing_count).sum()
    }

    /// Waits for all replies.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.pipelines.iter_mut().try_for_each(Pipeline::finish)
    }

    /// Waits until no sent command can still run, or it would interleave with its retry.
    /// False after a timeout.
    pub(crate) fn close(self) -> bool {
        self.pipelines.into_iter().all(Pipeline::close)
    }
}
