//! Gives INFO and LASTSAVE in a script the statistics of all cores.

use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;

use super::Halt;
use super::JobSlice;
use crate::admin::info::requested_sections;
use crate::connection::Connection;
use crate::long_jobs::job::CoreStatsRequest;
use crate::mesh::routing::fan_out::CoreRequest;

/// Sections that every core can write alone.
const LOCAL_SECTIONS: [&str; 5] = ["server", "tls", "cpu", "modules", "cluster"];

impl JobSlice<'_> {
    /// Pauses the script until the other cores have answered. To count keys it takes all shards
    /// instead, as DBSIZE does, so that the count includes its own writes.
    #[cold]
    pub(super) fn collect_core_stats(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        can_pause: bool,
    ) -> Result<(), Halt> {
        let mut sections = if matches!(spec.run, Run::Server(ServerCommand::Info)) {
            requested_sections(args)
        } else {
            vec!["persistence".into()]
        };
        sections.retain(|section| !LOCAL_SECTIONS.contains(&section.as_str()));
        if !self.core.replication.leadership.routes_by_slot()
            && !self.client.connection().is_some_and(Connection::is_at_core_port)
            && sections.pop_if(|section| section == "keyspace").is_some()
        {
            self.enlist_shards(&self.core.store.all_shards(), can_pause)?;
        }
        let context = &mut self.core.context;
        if sections.is_empty() || context.config.cores == 1 {
            return Ok(());
        }
        if let Some(collected) = self.job.stats_request.take() {
            self.core.fan_outs.prefetched = collected.responses;
            return Ok(());
        }
        if self.job.is_long {
            let (ticket, pending_cores) = (context.next_ticket(), context.config.cores - 1);
            context.request_from_other_cores(ticket, &CoreRequest::Snapshot);
            self.job.stats_request =
                Some(Box::new(CoreStatsRequest { ticket, pending_cores, responses: Vec::new() }));
        }
        Err(if can_pause { Halt::OutOfTime } else { Halt::restart() })
    }
}
