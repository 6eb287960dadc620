//! Recovers shards from checkpoints and logs. One thread per log reads and validates it. Entries of
//! all logs are merged to decide which take effect, so the number of cores may change between runs.
//! Applier threads then apply them to the shards.
//!
//! A shard's base is the log position of its checkpoint. An incarnation numbers a startup.

use std::fs::File;
use std::path::{Path, PathBuf};

use base::directory::catalogue::Files;
use base::directory::error::StartError;
use base::directory::identity::Identity;
use engine::hash::Hasher64;
use engine::keyspace::Shards;
use engine::settings::Settings;
use replication::log::Tail;
use runtime::disk::{
    await_writes, flush, list_segments, remove_file, remove_leftovers, segment_path,
};

use super::appliers::apply_sharing;
use super::checkpoint_files::{DIRECTORY, Loaded, load_checkpoints};
use super::newest::Newest;
use super::readers::{Payload, Reading, read_logs, read_summarized_logs};
use super::replay::{Bases, Replayed, take_in_order};
use super::segments::{core_directories, lacks_logs, prefetch_during, read_summaries};

pub struct Recovered {
    pub shards: Shards,
    /// The end of each core's log.
    pub tails: Vec<Tail>,
    pub replayed: Replayed,
    /// Checkpoint files by shard.
    pub files: Vec<Files>,
}

/// Makes the names in a locked data directory durable. The previous process may have ended between
/// a rename and the sync of its directory.
pub fn sync_directories(directory: &Path) -> Result<(), StartError> {
    let sync = |path: &Path| File::open(path)?.sync_all();
    // The parent need not be readable.
    let _ = sync(&directory.join(".."));
    // Recovery reports a missing log. An interrupted split may leave such a gap.
    let mut paths = core_directories(directory).unwrap_or_default();
    paths.extend([DIRECTORY, crate::values::DIRECTORY, "."].map(|name| directory.join(name)));
    for path in paths.iter().filter(|path| path.is_dir()) {
        sync(path).map_err(|error| format!("cannot sync {}: {error}", path.display()))?;
    }
    Ok(())
}

pub fn recover_directory(
    directory: &Path,
    identity: &Identity,
    settings: &Settings,
    hasher: Hasher64,
) -> Result<Recovered, StartError> {
    // A damaged checkpoint is reported before a missing log.
    let found = core_directories(directory).unwrap_or_default();
    await_writes(&found)?;
    let summaries = read_summaries(directory, found.len());
    let load = || load_checkpoints(directory, identity, settings, hasher);
    let Loaded { mut shards, files, bases, outdated } = prefetch_during(&found, &summaries, load)?;
    let directories = core_directories(directory)?;
    for directory in &directories {
        remove_leftovers(directory)?;
    }
    let (replayed, tails) =
        read_and_check_complete(directory, identity, &directories, &bases, || {
            let mode = Reading::ToRecover;
            read_summarized_logs(&directories, summaries, identity, &bases, mode, |logs| {
                let threads_max = runtime::placement::recovery_workers(shards.count());
                apply_sharing(&mut shards, settings, threads_max, Payload::own_block, |apply| {
                    take_in_order(logs, &bases, apply)
                })
            })
        })?;
    replayed.resume(&mut shards);
    check_released(&tails, &bases)?;
    outdated.iter().try_for_each(|path| remove_file(path))?;
    for (directory, tail) in directories.iter().zip(&tails) {
        make_durable(directory, tail)?;
        for number in &tail.leftovers {
            remove_file(&segment_path(directory, *number))?;
        }
    }
    Ok(Recovered { shards, tails, replayed, files })
}

/// Replays the logs after these checkpoints as a dry run, to find incomplete transactions.
pub fn check_transactions(
    directory: &Path,
    identity: &Identity,
    bases: &Bases,
) -> Result<Replayed, StartError> {
    let directories = core_directories(directory)?;
    let read = || check_what_is_there(&directories, identity, bases);
    Ok(read_and_check_complete(directory, identity, &directories, bases, read)?.0)
}

/// Like `check_transactions`, but tolerates missing log tails.
pub(crate) fn check_what_is_there(
    cores: &[PathBuf],
    identity: &Identity,
    bases: &Bases,
) -> Result<(Replayed, Vec<Tail>), StartError> {
    let (replayed, tails) = read_logs(cores, identity, bases, Reading::ToRecover, |logs| {
        take_in_order(logs, bases, |_, _, _| Ok(()))
    })?;
    check_released(&tails, bases)?;
    Ok((replayed, tails))
}

/// Rejects stale logs, missing logs and missing newest segments. Such a loss is reported in
/// preference to the transaction error that it causes.
fn read_and_check_complete(
    directory: &Path,
    identity: &Identity,
    cores: &[PathBuf],
    bases: &Bases,
    read: impl FnOnce() -> Result<(Replayed, Vec<Tail>), StartError>,
) -> Result<(Replayed, Vec<Tail>), StartError> {
    let newest = Newest::load(directory)?.for_node(identity);
    newest.check_unmixed(directory)?;
    check_logs_exist(directory, cores)?;
    match read() {
        Ok((replayed, tails)) => {
            newest.check(&tails)?;
            newest.check_checkpoints(&tails, &bases.indexes())?;
            Ok((replayed, tails))
        }
        Err(error) => {
            let segments = cores.iter().map(|core| list_segments(core));
            let segments = segments.collect::<Result<Vec<_>, _>>()?;
            let last = |core: u16| {
                let last_nonempty =
                    segments.get(usize::from(core))?.iter().rfind(|file| file.size_bytes > 0);
                last_nonempty.map(|file| file.number)
            };
            match newest.missing(|core| last(core).unwrap_or_default()) {
                Some(missing) => Err(format!("{missing} ({error})").into()),
                None => Err(error),
            }
        }
    }
}

/// Every server has logs before it has a checkpoint.
fn check_logs_exist(directory: &Path, cores: &[PathBuf]) -> Result<(), StartError> {
    if !lacks_logs(directory, cores)? {
        return Ok(());
    }
    Err(format!(
        "{} has checkpoints, and no log (core-*/*.log): it is missing, with what was written \
         since the checkpoints. Nothing was changed. Restore the files; if this is a copy, were \
         they left out? A standalone server starts without them after `quoring-ctl repair`; in a \
         cluster, remove the node (remove-node), and join an empty one",
        directory.display()
    )
    .into())
}

/// Checks that checkpoints cover all entries removed from the logs.
pub fn check_released(tails: &[Tail], bases: &Bases) -> Result<(), StartError> {
    for (shard, last) in tails.iter().flat_map(|tail| &tail.released) {
        let base = bases.index(*shard);
        if base < *last {
            return Err(format!(
                "entries {} to {} of shard {} are in no log any more, and no valid checkpoint \
                 has them; restore a standalone server from a backup. In a cluster, never do \
                 that: remove the node (remove-node), and join an empty one",
                base.0 + 1,
                last.0,
                shard.0
            )
            .into());
        }
    }
    Ok(())
}

/// Syncs the log's tail before its data is served: the previous process's last write may still be
/// only in the drive's cache.
fn make_durable(directory: &Path, tail: &Tail) -> Result<(), StartError> {
    for number in tail.segment.saturating_sub(1)..=tail.segment {
        let path = segment_path(directory, number);
        if path.exists() {
            flush(&path)?;
        }
    }
    Ok(())
}

/// Whether the logs may have been copied during writes. Ignores logs that the last run, with fewer
/// cores, did not use.
pub fn may_be_torn(tails: &[Tail]) -> bool {
    let last = tails.iter().map(|tail| tail.incarnation).max();
    let used = |tail: &&Tail| tail.last_lsn.0 > 0 && Some(tail.incarnation) == last;
    tails.len() > 1 && tails.iter().filter(used).any(|tail| !tail.sealed)
}
