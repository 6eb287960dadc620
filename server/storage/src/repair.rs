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

use base::limits::SEGMENT_BYTES_LEAST;
use replication::checkpoint::catalogue::file_name as file_name_of;
use replication::cipher::Keyring;
use replication::ids::ShardId;
use replication::log::Tail;
use replication::log::limits::{BLOCK_BYTES, WRITE_BUFFER_BYTES};
use replication::log::segment::{SegmentHeader, file_name};
use replication::version::Versions;
use runtime::disk::{DataLock, FileReader, SegmentFile, list_segments, remove_file};
use runtime::newest::NewestFiles;
use salvage::Salvage;

use super::checkpoint_files::{DIRECTORY, inspect_checkpoints_but};
use super::error::StartError;
use super::identity::Identity;
use super::newest::Newest;
use super::recovery::check_what_is_there;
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
    let cores = core_directories(directory)?;
    let short = find_short(&cores)?;
    let done = short.iter().try_for_each(|file| file.resize(file.whole_bytes));
    let damaged = Damaged { directory, identity: &identity, cores: &cores, short: &short };
    let repaired = done.map_err(RepairError::Refused).and_then(|()| damaged.repair(accepts_loss));
    if let Err(RepairError::Refused(_)) = repaired {
        for file in &short {
            file.resize(file.there_bytes)?;
        }
    }
    drop(lock);
    repaired
}

/// A directory whose files have their full length.
struct Damaged<'a> {
    directory: &'a Path,
    identity: &'a Identity,
    cores: &'a [PathBuf],
    short: &'a [Short],
}

impl Damaged<'_> {
    fn repair(&self, accepts_loss: bool) -> Result<Repaired, RepairError> {
        let Damaged { directory, identity, cores, .. } = self;
        let newest = Newest::load(directory)?.for_node(identity);
        let of_another_time = self.find_of_another_time(&newest)?;
        let bases = self.bases_without(&of_another_time)?;
        let is_member = identity.is_member();
        let cannot = |error| StartError::from(format!("this cannot be repaired: {error}"));
        let found = check_what_is_there(cores, identity, &bases).map(|(_, tails)| tails);
        let mut salvage = None;
        let tails = match found {
            Ok(tails) => tails,
            Err(error) if is_member => return Err(cannot(error).into()),
            Err(error) => {
                let planned = Salvage::plan(directory, identity, cores).map_err(cannot)?;
                if planned.costs().is_empty() {
                    return Err(cannot(error).into());
                }
                salvage.insert(planned).tails()
            }
        };
        let (mut costs, unneeded) = self.find_losses(&newest, &tails, salvage.as_ref())?;
        if !costs.is_empty() && !is_member && salvage.is_none() {
            // Checkpoints may hold parts of lost transactions.
            salvage = Some(Salvage::plan(directory, identity, cores).map_err(cannot)?);
        }
        costs.extend(salvage.iter().flat_map(Salvage::costs));
        costs.extend(of_another_time.iter().map(|name| {
            format!("what {DIRECTORY}/{name} has beyond the logs, which are of another time")
        }));
        if newest.mixed || !newest.shards_beyond(&tails, &bases.indexes()).is_empty() {
            costs.push("inconsistent data: files of different times are there".into());
        }
        if costs.is_empty() && lacks_logs(directory, cores)? {
            costs.push("what was written since the checkpoints: there is no log".into());
        }
        check_accepted(&costs, is_member, accepts_loss)?;
        let repaired = || -> Result<(), StartError> {
            for name in &of_another_time {
                remove_file(&directory.join(DIRECTORY).join(name))?;
            }
            if let Some(salvage) = &salvage {
                salvage.apply(identity, directory)?;
            }
            if lacks_logs(directory, cores)? {
                // Startup requires at least one segment.
                create_first_segment(directory, identity.log(0), SEGMENT_BYTES_LEAST)?;
            }
            if !costs.is_empty() || !unneeded.is_empty() {
                let forgotten = NewestFiles::forget(directory);
                forgotten
                    .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
            }
            Ok(())
        };
        repaired().map_err(RepairError::Stopped)?;
        let lengthened = self.short.iter().map(|file| file.path.clone());
        let lengthened = lengthened.filter(|path| path.exists()).collect();
        Ok(Repaired { lengthened, unneeded, costs })
    }

    /// Finds checkpoints ahead of the logs, provided that the data is consistent without them.
    fn find_of_another_time(&self, newest: &Newest) -> Result<Vec<String>, StartError> {
        let mut absent = Vec::new();
        while self.short.is_empty() {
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
        let (mut costs, mut unneeded) = (Vec::new(), Vec::new());
        for file in self.short {
            if file.may_have_ended_later(tails)? {
                costs.push(format!(
                    "what was written after byte {} of {}",
                    file.there_bytes,
                    file.path.display()
                ));
            }
        }
        for (core, segment) in newest.lost(tails) {
            let file = file_name(segment);
            if salvage.is_some_and(|salvage| salvage.is_cut(core)) {
                // The salvage reports this loss.
                continue;
            }
            if tails.get(usize::from(core)).is_some_and(|tail| is_before(tail, segment)) {
                unneeded.push(format!("core-{core}/{file}"));
            } else {
                costs.push(format!("what the log of core {core} had from {file} on"));
            }
        }
        for (core, _) in newest.shortened(tails) {
            if !salvage.is_some_and(|salvage| salvage.is_cut(core)) {
                let last = tails[usize::from(core)].last_lsn.0;
                costs.push(format!("what the log of core {core} had after record {last}"));
            }
        }
        Ok((costs, unneeded))
    }
}

/// Whether the log never reached this segment. It advances only when a write does not fit.
fn is_before(tail: &Tail, segment: u64) -> bool {
    let fits = tail.offset + WRITE_BUFFER_BYTES as u64 <= tail.segment_bytes;
    segment == tail.segment + 1 && tail.last_lsn.0 > 0 && (fits || tail.sealed)
}

fn check_accepted(costs: &[String], is_member: bool, accepts_loss: bool) -> Result<(), StartError> {
    let whole = costs.join(", and ");
    if !costs.is_empty() && is_member {
        return Err(format!(
            "{whole} is lost: the node may have acknowledged it to peers, so it cannot be \
             repaired. Remove the node (quoring-ctl remove-node), and start it with an empty \
             directory and --join"
        )
        .into());
    }
    if !costs.is_empty() && !accepts_loss {
        return Err(format!(
            "a repair loses {whole}: acknowledged writes may be among it. If neither the files \
             nor a better backup exist, pass --yes-i-accept-losing-acknowledged-writes"
        )
        .into());
    }
    Ok(())
}

/// A truncated segment.
struct Short {
    core: usize,
    number: u64,
    path: PathBuf,
    there_bytes: u64,
    whole_bytes: u64,
}

fn find_short(cores: &[PathBuf]) -> Result<Vec<Short>, StartError> {
    let mut short = Vec::new();
    for (core, directory) in cores.iter().enumerate() {
        for SegmentFile { number, size_bytes: there_bytes, path } in list_segments(directory)? {
            if there_bytes < BLOCK_BYTES as u64 {
                continue;
            }
            let mut block = vec![0; BLOCK_BYTES];
            FileReader::open(&path)?.read_at(0, &mut block)?;
            // The log reader reports a bad header.
            let Ok(header) = SegmentHeader::decode(&block) else { continue };
            let whole_bytes = header.size_bytes;
            if there_bytes < whole_bytes {
                short.push(Short { core, number, path, there_bytes, whole_bytes });
            }
        }
    }
    Ok(short)
}

impl Short {
    fn resize(&self, bytes: u64) -> Result<(), StartError> {
        let file = OpenOptions::new().write(true).open(&self.path);
        let resized = file.and_then(|file| {
            file.set_len(bytes)?;
            file.sync_all()
        });
        resized.map_err(|error| format!("cannot write {}: {error}", self.path.display()).into())
    }

    /// Records are contiguous, so a zero block after the last one proves that nothing was lost.
    fn may_have_ended_later(&self, tails: &[Tail]) -> Result<bool, StartError> {
        let Some(tail) = tails.get(self.core) else { return Ok(true) };
        let next = match self.number.cmp(&tail.segment) {
            // The log continues intact in a later segment.
            Ordering::Less => return Ok(false),
            Ordering::Equal => tail.offset,
            // Preallocated, or all records are lost: check the block after the header.
            Ordering::Greater => BLOCK_BYTES as u64,
        };
        if next + BLOCK_BYTES as u64 > self.there_bytes {
            return Ok(true);
        }
        let mut block = vec![0; BLOCK_BYTES];
        FileReader::open(&self.path)?.read_at(next, &mut block)?;
        Ok(block.iter().any(|byte| *byte != 0))
    }
}
