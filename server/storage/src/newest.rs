//! Checks that no log has lost segments or records, and that checkpoints and logs belong together.
//! A log without its newest segments looks complete, so the check uses marker files: see
//! [`NewestFiles`].

use std::path::Path;

use base::directory::error::StartError;
use base::directory::identity::Identity;
use faults::Fault;
use replication::checkpoint::catalogue::file_name as file_name_of;
use replication::ids::{Incarnation, Index, Lsn, ShardId};
use replication::log::Tail;
use replication::log::segment::file_name;
use runtime::newest::{NewestFiles, may_lack};

use super::checkpoint_files::DIRECTORY;

/// The markers of each core's newest log segment, as of one startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Newest {
    /// The number of the startup that wrote the markers.
    pub incarnation: u64,
    /// Core and segment.
    pub segments: Vec<(u16, u64)>,
    /// Each shard's last index in removed logs. Not recorded for a cluster node, which may receive
    /// checkpoints.
    pub ends: Option<Vec<(ShardId, Index)>>,
    /// Core, and a record that its log has reached.
    pub reached: Vec<(u16, Lsn)>,
    /// Markers from different times coexist.
    pub mixed: bool,
    /// Later incarnations stem from changes of the active cores, not from other startups.
    pub is_onward: bool,
}

impl Newest {
    pub fn load(directory: &Path) -> Result<Newest, StartError> {
        let markers = NewestFiles::load(directory);
        let markers =
            markers.map_err(|error| marker_error("read", directory, &error))?.unwrap_or_default();
        let NewestFiles { incarnation, segments, ends, reached, mixed, is_onward, .. } = markers;
        let end = |(shard, index)| (ShardId(shard), Index(index));
        let ends = ends.map(|ends| ends.into_iter().map(end).collect());
        let reached = reached.into_iter().map(|(core, record)| (core, Lsn(record))).collect();
        Ok(Newest { incarnation, segments, ends, reached, mixed, is_onward })
    }

    /// A server that became a cluster since its last startup may have received checkpoints. The
    /// shards of an online split begin at an index that no log has.
    pub fn for_node(mut self, identity: &Identity) -> Newest {
        if let Some((ends, split)) = self.ends.as_mut().zip(identity.online_splits.last.as_ref()) {
            ends.extend(
                (0..identity.shards as u16).map(|id| (ShardId(id), Index(split.point.index))),
            );
        }
        Newest { ends: self.ends.filter(|_| !identity.grown), ..self }
    }

    /// Rejects a backup copied over its source directory: shards would be from different times.
    pub(crate) fn check_unmixed(&self, directory: &Path) -> Result<(), StartError> {
        if !self.mixed {
            return Ok(());
        }
        Err(format!(
            "{} has files of different times: was a backup copied over what was there? Nothing \
             was changed. Copy the backup into an empty directory. If there is none any more, \
             `quoring-ctl repair` keeps the remaining data",
            directory.display()
        )
        .into())
    }

    /// Describes a missing segment, if any. `newest` gives each core's last fully created segment.
    pub fn missing(&self, newest: impl Fn(u16) -> u64) -> Option<String> {
        let is_missing = |(core, segment): &&(u16, u64)| newest(*core) < *segment;
        let (core, segment) = self.segments.iter().find(is_missing)?;
        let file = file_name(*segment);
        Some(format!(
            "core-{core}/{file} is missing, or empty, and the log of core {core} had \
             acknowledged writes in it. Nothing was changed. Restore the file; if this is a \
             copy, was it made while the server ran? A standalone server starts without the lost \
             writes after `quoring-ctl repair`; in a cluster, remove the node (remove-node), and \
             join an empty one"
        ))
    }

    /// Checks recovered logs for missing segments and records.
    pub fn check(&self, tails: &[Tail]) -> Result<(), String> {
        if Fault::SegmentsUnmissed.is_injected() {
            return Ok(());
        }
        if !self.lost(tails).is_empty() {
            return self.missing(|core| newest_segment(tails, core)).map_or(Ok(()), Err);
        }
        let Some((core, record)) = self.shortened(tails).first().copied() else { return Ok(()) };
        let tail = &tails[usize::from(core)];
        Err(format!(
            "core-{core}/{} is stale or damaged: the log of core {core} had reached record {}, and \
             ends with record {}. Acknowledged writes are missing. Has the disk failed, or was an \
             older file copied over a newer one? Nothing was changed. Restore the right \
             file, or copy the whole backup into an empty directory. A standalone server starts \
             without the lost writes after `quoring-ctl repair`; in a cluster, remove the node \
             (remove-node), and join an empty one",
            file_name(tail.segment),
            record.0,
            tail.last_lsn.0
        ))
    }

    /// Whether a startup that has not renewed the markers has written to these logs.
    fn is_outdated(&self, tails: &[Tail]) -> bool {
        !self.is_onward && tails.iter().any(|tail| tail.incarnation.0 > self.incarnation)
    }

    /// Cores whose logs end before a record that they once reached, and that record.
    pub(crate) fn shortened(&self, tails: &[Tail]) -> Vec<(u16, Lsn)> {
        let is_short = |(core, record): &&(u16, Lsn)| {
            tails.get(usize::from(*core)).is_some_and(|tail| tail.last_lsn < *record)
        };
        match self.is_outdated(tails) || Fault::ReachForgotten.is_injected() {
            true => Vec::new(),
            false => self.reached.iter().filter(is_short).copied().collect(),
        }
    }

    /// Rejects checkpoints that are newer than the logs: shards would be from different times.
    /// `covered`: each shard's checkpoint index.
    pub fn check_checkpoints(&self, tails: &[Tail], covered: &[Index]) -> Result<(), String> {
        let Some(shard) = self.shards_beyond(tails, covered).first().copied() else {
            return Ok(());
        };
        let index = covered[usize::from(shard.0)];
        let last_logged = last_logged_indexes(tails, covered.len());
        Err(format!(
            "{DIRECTORY}/{} and the logs are of different times: it has shard {} up to entry {}, \
             and the logs never went further than entry {}. Was a backup copied over what was \
             there, or restored partially? Nothing was changed. Copy the backup into an empty \
             directory, whole. If there is none any more, `quoring-ctl repair` keeps the \
             remaining data",
            file_name_of(shard, index),
            shard.0,
            index.0,
            last_logged[usize::from(shard.0)].0
        ))
    }

    /// Shards whose checkpoints are ahead of anything ever logged.
    pub(crate) fn shards_beyond(&self, tails: &[Tail], covered: &[Index]) -> Vec<ShardId> {
        let Some(ends) = self.ends.as_ref().filter(|_| !self.is_outdated(tails)) else {
            return Vec::new();
        };
        if Fault::TimesUnchecked.is_injected() {
            return Vec::new();
        }
        let beyond = beyond_logs(tails, covered).into_iter();
        beyond.filter(|end| !ends.contains(end)).map(|(shard, _)| shard).collect()
    }

    /// The core and number of each missing newest segment. Empty if a version without markers has
    /// run since, which may have removed obsolete segments.
    pub fn lost(&self, tails: &[Tail]) -> Vec<(u16, u64)> {
        let is_missing = |(core, segment): &&(u16, u64)| newest_segment(tails, *core) < *segment;
        match self.is_outdated(tails) {
            true => Vec::new(),
            false => self.segments.iter().filter(is_missing).copied().collect(),
        }
    }

    /// The markers for a startup after these logs. `covered`: each shard's checkpoint index, for a
    /// standalone server.
    pub fn of(tails: &[Tail], covered: Option<&[Index]>) -> Newest {
        let active_logs = (0..).zip(tails).filter(|(_, tail)| tail.newest > 0);
        let segments = active_logs.map(|(core, tail)| (core, tail.newest)).collect();
        let ends = covered.map(|covered| beyond_logs(tails, covered));
        let active_logs = (0..).zip(tails).filter(|(_, tail)| tail.newest > 0);
        let reached = active_logs.map(|(core, tail)| (core, tail.last_content())).collect();
        let incarnation = next_incarnation(tails).0;
        Newest { incarnation, segments, ends, reached, mixed: false, is_onward: true }
    }

    /// Stores the markers for the next startup. They may be skipped on a full disk.
    pub fn keep(&self, directory: &Path) -> Result<(), StartError> {
        let before = NewestFiles::load(directory);
        let ends = self.ends.as_ref().map(|ends| {
            ends.iter().map(|(ShardId(shard), Index(index))| (*shard, *index)).collect::<Vec<_>>()
        });
        let renewed = before.and_then(|before| {
            let (incarnation, segments) = (self.incarnation, &self.segments);
            let reached = self.reached.iter().map(|(core, Lsn(record))| (*core, *record));
            let reached: Vec<_> = reached.collect();
            NewestFiles::renew(before, directory, incarnation, segments, ends.as_deref(), &reached)
        });
        // The markers of an earlier startup must not be applied to the logs of this one.
        let kept = renewed.or_else(|error| match may_lack(&error) {
            true => NewestFiles::disown(directory),
            false => Err(error),
        });
        kept.map_err(|error| marker_error("write", directory, &error))
    }
}

/// Shards whose checkpoints go further than these logs, and how far.
fn beyond_logs(tails: &[Tail], covered: &[Index]) -> Vec<(ShardId, Index)> {
    let last_indexes = last_logged_indexes(tails, covered.len());
    let ends = (0..).map(ShardId).zip(covered.iter().copied());
    ends.filter(|(shard, end)| *end > last_indexes[usize::from(shard.0)]).collect()
}

/// Each shard's last index in these logs, including removed entries. Skips retired logs.
fn last_logged_indexes(tails: &[Tail], shards: usize) -> Vec<Index> {
    let mut last_indexes = vec![Index(0); shards];
    for tail in tails.iter().filter(|tail| tail.newest > 0) {
        let in_segments = tail.uses.iter().flat_map(|segment| &segment.lasts);
        for (shard, last) in in_segments.chain(&tail.released) {
            if let Some(highest) = last_indexes.get_mut(usize::from(shard.0)) {
                *highest = last.max(highest).to_owned();
            }
        }
    }
    last_indexes
}

fn newest_segment(tails: &[Tail], core: u16) -> u64 {
    tails.get(usize::from(core)).map_or(0, |tail| tail.newest)
}

fn marker_error(what: &str, directory: &Path, error: &std::io::Error) -> StartError {
    format!("cannot {what} newest-* in {}: {error}", directory.display()).into()
}

/// The incarnation (startup number) that follows these logs.
pub fn next_incarnation(tails: &[Tail]) -> Incarnation {
    let highest = tails.iter().map(|tail| tail.incarnation).max().unwrap_or_default();
    let kept = highest.0 > 0 && Fault::IncarnationKept.is_injected();
    Incarnation(highest.0 + u64::from(!kept))
}
