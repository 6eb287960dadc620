//! Salvages a standalone server's data: truncates logs and discards checkpoints until no partial
//! transaction remains.

use std::path::{Path, PathBuf};

use base::directory::identity::Identity;
use replication::checkpoint::catalogue::{file_name as file_name_of, parse_name};
use replication::ids::{Index, ShardId};
use replication::log::Tail;
use replication::log::segment::file_name;
use replication::version::Versions;
use runtime::disk::remove_file;

use super::StartError;
use super::core_log::{CoreLog, Damage, End};
use super::fit::{Steps, Unfit, fit};
use crate::checkpoint_files::{DIRECTORY, inspect_checkpoints_but};
use crate::recovery::{check_released, check_what_is_there};
use crate::replay::Bases;

pub(super) struct Salvage {
    logs: Vec<CoreLog>,
    steps: Vec<Steps>,
    /// Each log's truncation point, if any.
    truncate_at: Vec<Option<End>>,
    /// Each shard's checkpoint index.
    checkpoint_indexes: Vec<Index>,
    bases: Bases,
    /// Checkpoints that have a part of a transaction of which the rest is lost.
    too_new: Vec<String>,
}

impl Salvage {
    /// Changes nothing.
    pub(super) fn plan(
        directory: &Path,
        identity: &Identity,
        cores: &[PathBuf],
    ) -> Result<Salvage, StartError> {
        let mut too_new = Vec::new();
        loop {
            let checkpoints = inspect_checkpoints_but(directory, identity, &too_new)?;
            let checkpoint_indexes: Vec<_> =
                checkpoints.iter().map(|shard| Index(shard.base.index)).collect();
            let bases = checkpoints.into_iter().map(|shard| shard.base);
            let bases = Bases::new(identity, Versions::OWN, bases);
            let (mut logs, mut steps) = (Vec::new(), Vec::new());
            for (core, path) in (0..).zip(cores) {
                let (log, log_steps) = CoreLog::read(
                    path,
                    identity.log(core),
                    &identity.keyring,
                    &checkpoint_indexes,
                )?;
                logs.push(log);
                steps.push(log_steps);
            }
            let tails: Vec<_> = logs.iter().map(|log| log.tail.clone()).collect();
            check_released(&tails, &bases).map_err(|error| explain(error, &too_new))?;
            match fit(&mut steps, &checkpoint_indexes, !identity.is_grouped()) {
                Ok(()) => {
                    check_logs_reach_start(&too_new, &checkpoint_indexes, &steps)?;
                    let truncate_at = logs.iter().zip(&steps).map(|(log, steps)| {
                        let is_intact = log.damage.is_empty() && steps.kept == steps.all.len();
                        (!is_intact).then(|| log.end(steps)).transpose()
                    });
                    let truncate_at = truncate_at.collect::<Result<_, _>>()?;
                    return Ok(Salvage {
                        logs,
                        steps,
                        truncate_at,
                        checkpoint_indexes,
                        bases,
                        too_new,
                    });
                }
                Err(Unfit::Headless { shard, first }) => {
                    return Err(explain(missing_prefix_error(shard, first), &too_new));
                }
                Err(Unfit::TooNew(shards)) => {
                    too_new.extend(shards.iter().map(|shard| {
                        file_name_of(*shard, checkpoint_indexes[usize::from(shard.0)])
                    }))
                }
            }
        }
    }

    pub(super) fn tails(&self) -> Vec<Tail> {
        self.logs.iter().map(|log| log.tail.clone()).collect()
    }

    /// Whether this core's log will be truncated.
    pub(crate) fn will_truncate(&self, core: u16) -> bool {
        self.truncate_at.get(usize::from(core)).is_some_and(Option::is_some)
    }

    /// Describes each loss in a phrase.
    pub(super) fn losses(&self) -> Vec<String> {
        let too_new = self.too_new.iter().map(|name| {
            format!(
                "what {DIRECTORY}/{name} has beyond the one before and the log: it has a part of a \
                 transaction of which the rest is lost"
            )
        });
        let mut losses: Vec<_> = too_new.collect();
        for (core, ((log, steps), end)) in
            self.logs.iter().zip(&self.steps).zip(&self.truncate_at).enumerate()
        {
            let Some(End { segment, offset }) = end else { continue };
            let after = match segment {
                0 => String::new(),
                _ => format!(" after byte {offset} of {}", file_name(*segment)),
            };
            losses.extend(log.damage.iter().map(|damage| match damage {
                Damage::End(why) => format!("what the log of core {core} had{after} ({why})"),
                Damage::Before { file, is_missing: false } => {
                    format!("what {file} of core {core} had that no checkpoint has")
                }
                Damage::Before { file, is_missing: true } => format!(
                    "what {file} of core {core} had that no checkpoint has; or it is not needed, \
                     and the log's last records are lost, which released it"
                ),
            }));
            let count = steps.lost_entry_count(&self.checkpoint_indexes);
            if count > 0 {
                losses.push(format!(
                    "{count} entries that the log of core {core} has{after}, where transactions \
                     lack what is lost"
                ));
            }
        }
        losses
    }

    /// If interrupted, leaves a directory that startup rejects and that can be repaired again.
    pub(super) fn apply(&self, identity: &Identity, directory: &Path) -> Result<(), StartError> {
        for name in &self.too_new {
            remove_file(&directory.join(DIRECTORY).join(name))?;
        }
        let truncations = || {
            self.logs.iter().zip(&self.truncate_at).filter_map(|(log, end)| Some((log, (*end)?)))
        };
        for (log, end) in truncations() {
            log.truncate_at(end)?;
        }
        for (log, _) in truncations() {
            log.renew_release(&self.released())?;
        }
        let cores: Vec<_> = self.logs.iter().map(|log| log.directory.clone()).collect();
        check_what_is_there(&cores, identity, &self.bases).map(drop)
    }

    /// The index up to which each shard needs no log.
    fn released(&self) -> Vec<(ShardId, Index)> {
        let mut released = self.checkpoint_indexes.clone();
        for steps in &self.steps {
            for step in &steps.all[..steps.kept] {
                let shard = &mut released[usize::from(step.shard.0)];
                *shard = (*shard).min(Index(step.index.0.saturating_sub(1)));
            }
        }
        let released = (0..).map(ShardId).zip(released);
        released.filter(|(_, index)| index.0 > 0).collect()
    }
}

/// A shard whose checkpoints are all too new must have everything in the logs.
fn check_logs_reach_start(
    too_new: &[String],
    checkpoint_indexes: &[Index],
    steps: &[Steps],
) -> Result<(), StartError> {
    for (shard, _) in too_new.iter().filter_map(|name| parse_name(name)) {
        let mut all = steps.iter().flat_map(|steps| &steps.all);
        if checkpoint_indexes[usize::from(shard.0)].0 == 0
            && !all.any(|step| step.shard == shard && step.index.0 == 1)
        {
            return Err(explain(missing_prefix_error(shard, Index(2)), too_new));
        }
    }
    Ok(())
}

fn missing_prefix_error(shard: ShardId, first: Index) -> StartError {
    format!(
        "entries 1 to {} of shard {} are in no log and in no valid checkpoint; restore the \
         directory from a backup",
        first.0 - 1,
        shard.0
    )
    .into()
}

fn explain(error: StartError, too_new: &[String]) -> StartError {
    if too_new.is_empty() {
        return error;
    }
    format!(
        "{} cannot be used, for a part of a transaction is there of which the rest is lost, and \
         without: {error}",
        too_new.join(", ")
    )
    .into()
}
