//! Gives INFO and LASTSAVE in a script the statistics of all cores.

use engine::args::Args;
use engine::command::spec::CommandSpec;

use super::{Halt, Slice};
use crate::admin::info::sections_of;
use crate::jobs::job::Survey;
use crate::mesh::question::Question;

/// Sections that every core can write alone.
const LOCAL_SECTIONS: [&str; 5] = ["server", "tls", "cpu", "modules", "cluster"];

impl Slice<'_> {
    /// Pauses the script until the other cores have answered. To count keys it takes all shards
    /// instead, as DBSIZE does, so that the count includes its own writes.
    #[cold]
    pub(super) fn survey(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        can_pause: bool,
    ) -> Result<(), Halt> {
        let mut sections =
            if spec.name == "info" { sections_of(args) } else { vec!["persistence".into()] };
        sections.retain(|section| !LOCAL_SECTIONS.contains(&section.as_str()));
        if !self.core.replication.leadership.routes_by_slot()
            && !self.connection.is_at_core_port()
            && sections.pop_if(|section| section == "keyspace").is_some()
        {
            self.touch(&self.core.store.all_shards(), can_pause)?;
        }
        let context = &mut self.core.context;
        if sections.is_empty() || context.config.cores == 1 {
            return Ok(());
        }
        if let Some(survey) = self.job.survey.take() {
            self.core.inquiries.prefetched = survey.answers;
            return Ok(());
        }
        if self.job.is_long {
            let (ticket, missing) = (context.next_ticket(), context.config.cores - 1);
            context.ask_others(ticket, &Question::Snapshot);
            self.job.survey = Some(Box::new(Survey { ticket, missing, answers: Vec::new() }));
        }
        Err(if can_pause { Halt::Long } else { Halt::restart() })
    }
}
