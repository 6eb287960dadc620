//! `quoring-ctl repair`: makes a directory with truncated or damaged logs usable again. Lossless
//! fixes are automatic; dropping acknowledged writes needs the operator's consent. A directory that
//! still would not start is left unchanged.
//!
//! - [`core_log`]: reads and truncates one log. [`fit`]: finds consistent prefixes of all logs.
//!   [`salvage`]: combines both with the checkpoints.

mod core_log;
mod fit;
mod salvage;

use std::cmp::Ordering;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};

use base::directory::error::StartError;
use base::directory::identity::Identity;
use base::limits::SEGMENT_BYTES_LEAST;
use replication::checkpoint::catalogue::file_name as file_name_of;
use replication::cipher::Keyring;
use replication::ids::ShardId;
use replication::log::Tail;
use replication::log::limits::{BLOCK_BYTES, WRITE_BUFFER_BYTES};
use replication::log::segment::{SegmentHeader, file_name};
use replication::version::Versions;
use runtime::disk::{DataLock, FileReader, SegmentFile, await_writes, list_segments, remove_file};
use runtime::newest::NewestFiles;
use salvage::Salvage;

use super::checkpoint_files::{DIRECTORY, inspect_checkpoints_but};
use super::journal;
use super::newest::Newest;
use super::recovery::{check_what_is_there, sync_directories};
use super::replay::Bases;
use super::segments::{core_directories, create_first_segment, lacks_logs};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Repaired {
    /// Files extended to their full length.
    pub lengthened: Vec<PathBuf>,
    /// Files that are missing and held nothing.
    pub unneeded: Vec<String>,
    /// Descriptions of permanently lost data.
    pub costs: Vec<String>,
}

/// Why a directory is not repaired.
#[derive(Debug)]
pub enum RepairError {
    /// The directory is unchanged.
    Refused(StartError),
    /// The repair stopped midway, and can be repeated.
    Stopped(StartError),
}

impl std::fmt::Display for RepairError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RepairError::Refused(error) => write!(f, "nothing was changed: {error}"),
            RepairError::Stopped(error) => {
                write!(f, "the repair was stopped half way; run it again: {error}")
            }
        }
    }
}

impl std::error::Error for RepairError {}

impl From<StartError> for RepairError {
    fn from(error: StartError) -> RepairError {
        RepairError::Refused(error)
    }
}

/// The server must be stopped: the directory is locked meanwhile.
pub fn repair(
    directory: &Path,
    keyring: Keyring,
    accepts_loss: bool,
) -> Result<Repaired, RepairError> {
    let lock = DataLock::acquire(directory).map_err(StartError::from)?;
    let identity = Identity { keyring, ..Identity::load(directory).map_err(StartError::from)? };
    // Otherwise their checkpoints would count as damaged, and be removed.
    crate::values::check::require_files(directory, &identity.keyring)?;
    let cores = core_directories(directory)?;
    sync_directories(directory)?;
    await_writes(&cores).map_err(StartError::from)?;
    let truncated = find_truncated(&cores)?;
    let done = truncated.iter().try_for_each(|file| file.resize(file.expected_bytes));
    let done = done.and_then(|()| journal::copy_to_logs(directory));
    let damaged =
        DamagedDirectory { directory, identity: &identity, cores: &cores, truncated: &truncated };
    let repaired = done.map_err(RepairError::Refused).and_then(|()| damaged.repair(accepts_loss));
    if let Err(RepairError::Refused(_)) = repaired {
        for file in &truncated {
            file.resize(file.actual_bytes)?;
        }
    }
    drop(lock);
    repaired
}

/// A directory whose files have their full length.
struct DamagedDirectory<'a> {
    directory: &'a Path,
    identity: &'a Identity,
    cores: &'a [PathBuf],
    truncated: &'a [TruncatedSegment],
}

impl DamagedDirectory<'_> {
    fn repair(&self, accepts_loss: bool) -> Result<Repaired, RepairError> {
        let DamagedDirectory { directory, identity, cores, .. } = self;
        let newest = Newest::load(directory)?.for_node(identity);
        let ahead_of_logs = self.find_checkpoints_ahead(&newest)?;
        let bases = self.bases_without(&ahead_of_logs)?;
        let is_member = identity.is_member();
        let unrepairable = |error| StartError::from(format!("this cannot be repaired: {error}"));
        let checked = check_what_is_there(cores, identity, &bases).map(|(_, tails)| tails);
        let mut salvage = None;
        let tails = match checked {
            Ok(tails) => tails,
            Err(error) if is_member => return Err(unrepairable(error).into()),
            Err(error) => {
                let planned = Salvage::plan(directory, identity, cores).map_err(unrepairable)?;
                if planned.losses().is_empty() {
                    return Err(unrepairable(error).into());
                }
                salvage.insert(planned).tails()
            }
        };
        let (mut losses, unneeded) = self.find_losses(&newest, &tails, salvage.as_ref())?;
        if !losses.is_empty() && !is_member && salvage.is_none() {
            // Checkpoints may hold parts of lost transactions.
            salvage = Some(Salvage::plan(directory, identity, cores).map_err(unrepairable)?);
        }
        losses.extend(salvage.iter().flat_map(Salvage::losses));
        losses.extend(ahead_of_logs.iter().map(|name| {
            format!("what {DIRECTORY}/{name} has beyond the logs, which are of another time")
        }));
        if newest.mixed || !newest.shards_beyond(&tails, &bases.indexes()).is_empty() {
            losses.push("inconsistent data: files of different times are there".into());
        }
        if losses.is_empty() && lacks_logs(directory, cores)? {
            losses.push("what was written since the checkpoints: there is no log".into());
        }
        if journal::check(directory).is_err() {
            losses.push("what only the corrupt or missing journal had".into());
        }
        check_loss_accepted(&losses, is_member, accepts_loss)?;
        let repaired = || -> Result<(), StartError> {
            journal::remove(directory)?;
            for name in &ahead_of_logs {
                remove_file(&directory.join(DIRECTORY).join(name))?;
            }
            if let Some(salvage) = &salvage {
                salvage.apply(identity, directory)?;
            }
            if lacks_logs(directory, cores)? {
                // Startup requires at least one segment.
                create_first_segment(directory, identity.log(0), SEGMENT_BYTES_LEAST)?;
            }
            if !losses.is_empty() || !unneeded.is_empty() {
                let removed = NewestFiles::forget(directory);
                removed
                    .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
            }
            Ok(())
        };
        repaired().map_err(RepairError::Stopped)?;
        let lengthened = self.truncated.iter().map(|file| file.path.clone());
        let lengthened = lengthened.filter(|path| path.exists()).collect();
        Ok(Repaired { lengthened, unneeded, costs: losses })
    }

    /// Finds checkpoints ahead of the logs, provided that the data is consistent without them.
    fn find_checkpoints_ahead(&self, newest: &Newest) -> Result<Vec<String>, StartError> {
        let mut absent = Vec::new();
        while self.truncated.is_empty() {
            let bases = self.bases_without(&absent)?;
            let Ok((_, tails)) = check_what_is_there(self.cores, self.identity, &bases) else {
                break;
            };
            if !newest.lost(&tails).is_empty() || !newest.shortened(&tails).is_empty() {
                // Checkpoints may have what the logs have lost.
                break;
            }
            let covered = bases.indexes();
            let beyond = newest.shards_beyond(&tails, &covered);
            if beyond.is_empty() {
                return Ok(absent);
            }
            let name = |shard: ShardId| file_name_of(shard, covered[usize::from(shard.0)]);
            absent.extend(beyond.into_iter().map(name));
        }
        Ok(Vec::new())
    }

    /// Each shard's checkpoint position, ignoring the `absent` files.
    fn bases_without(&self, absent: &[String]) -> Result<Bases, StartError> {
        let checkpoints = inspect_checkpoints_but(self.directory, self.identity, absent)?;
        let bases = checkpoints.into_iter().map(|shard| shard.base);
        Ok(Bases::new(self.identity, Versions::OWN, bases))
    }

    /// Returns the losses past the logs' ends, and the missing files that held no data.
    fn find_losses(
        &self,
        newest: &Newest,
        tails: &[Tail],
        salvage: Option<&Salvage>,
    ) -> Result<(Vec<String>, Vec<String>), StartError> {
        let (mut losses, mut unneeded) = (Vec::new(), Vec::new());
        for file in self.truncated {
            if file.may_have_lost_records(tails)? {
                losses.push(format!(
                    "what was written after byte {} of {}",
                    file.actual_bytes,
                    file.path.display()
                ));
            }
        }
        for (core, segment) in newest.lost(tails) {
            let file = file_name(segment);
            if salvage.is_some_and(|salvage| salvage.will_truncate(core)) {
                // The salvage reports this loss.
                continue;
            }
            if tails.get(usize::from(core)).is_some_and(|tail| never_reached(tail, segment)) {
                unneeded.push(format!("core-{core}/{file}"));
            } else {
                losses.push(format!("what the log of core {core} had from {file} on"));
            }
        }
        for (core, _) in newest.shortened(tails) {
            if !salvage.is_some_and(|salvage| salvage.will_truncate(core)) {
                let last = tails[usize::from(core)].last_lsn.0;
                losses.push(format!("what the log of core {core} had after record {last}"));
            }
        }
        Ok((losses, unneeded))
    }
}

/// Whether the log never reached this segment. It advances only when a write does not fit.
fn never_reached(tail: &Tail, segment: u64) -> bool {
    let fits = tail.offset + WRITE_BUFFER_BYTES as u64 <= tail.segment_bytes;
    segment == tail.segment + 1 && tail.last_lsn.0 > 0 && (fits || tail.sealed)
}

fn check_loss_accepted(
    losses: &[String],
    is_member: bool,
    accepts_loss: bool,
) -> Result<(), StartError> {
    let description = losses.join(", and ");
    if !losses.is_empty() && is_member {
        return Err(format!(
            "{description} is lost: the node may have acknowledged it to peers, so it cannot be \
             repaired. Remove the node (quoring-ctl remove-node), and start it with an empty \
             directory and --join"
        )
        .into());
    }
    if !losses.is_empty() && !accepts_loss {
        return Err(format!(
            "a repair loses {description}: acknowledged writes may be among it. If neither the \
             files nor a better backup exist, pass --yes-i-accept-losing-acknowledged-writes"
        )
        .into());
    }
    Ok(())
}

/// A truncated segment.
struct TruncatedSegment {
    core: usize,
    number: u64,
    path: PathBuf,
    actual_bytes: u64,
    expected_bytes: u64,
}

fn find_truncated(cores: &[PathBuf]) -> Result<Vec<TruncatedSegment>, StartError> {
    let mut truncated = Vec::new();
    for (core, directory) in cores.iter().enumerate() {
        for SegmentFile { number, size_bytes: actual_bytes, path } in list_segments(directory)? {
            if actual_bytes < BLOCK_BYTES as u64 {
                continue;
            }
            let mut block = vec![0; BLOCK_BYTES];
            FileReader::open(&path)?.read_at(0, &mut block)?;
            // The log reader reports a bad header.
            let Ok(header) = SegmentHeader::decode(&block) else { continue };
            let expected_bytes = header.size_bytes;
            if actual_bytes < expected_bytes {
                truncated.push(TruncatedSegment {
                    core,
                    number,
                    path,
                    actual_bytes,
                    expected_bytes,
                });
            }
        }
    }
    Ok(truncated)
}

impl TruncatedSegment {
    fn resize(&self, bytes: u64) -> Result<(), StartError> {
        let file = OpenOptions::new().write(true).open(&self.path);
        let resized = file.and_then(|file| {
            file.set_len(bytes)?;
            file.sync_all()
        });
        resized.map_err(|error| format!("cannot write {}: {error}", self.path.display()).into())
    }

    /// Records are contiguous, so a zero block after the last one proves that nothing was lost.
    fn may_have_lost_records(&self, tails: &[Tail]) -> Result<bool, StartError> {
        let Some(tail) = tails.get(self.core) else { return Ok(true) };
        let next = match self.number.cmp(&tail.segment) {
            // The log continues intact in a later segment.
            Ordering::Less => return Ok(false),
            Ordering::Equal => tail.offset,
            // Preallocated, or all records are lost: check the block after the header.
            Ordering::Greater => BLOCK_BYTES as u64,
        };
        if next + BLOCK_BYTES as u64 > self.actual_bytes {
            return Ok(true);
        }
        let mut block = vec![0; BLOCK_BYTES];
        FileReader::open(&self.path)?.read_at(next, &mut block)?;
        Ok(block.iter().any(|byte| *byte != 0))
    }
}
