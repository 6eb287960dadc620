//! Reads the intact part of a damaged core log, and truncates the log for a repair.
//!
//! A step is a record's metadata without its payload; see `fit`.

use std::cmp::Ordering;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use replication::cipher::Keyring;
use replication::ids::{Index, ShardId};
use replication::log::envelope::Encryptor;
use replication::log::limits::{BLOCK_BYTES, RECORD_BYTES_MAX};
use replication::log::record::{RecordHeader, RecordKind};
use replication::log::recovery::{Entry, read_chain};
use replication::log::segment::{SegmentHeader, number_of};
use replication::log::uses::encode_release;
use replication::log::{BlockBuffer, LogIdentity, RecoveryError, Tail, recover};
use runtime::disk::{FileReader, SegmentFile, create_segment, list_segments, remove_file};

use super::StartError;
use super::fit::{Step, Steps};
use crate::segments::SegmentFiles;

/// The position at which a log is truncated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct End {
    pub segment: u64,
    pub offset: u64,
}

#[derive(Debug)]
pub(super) struct CoreLog {
    pub directory: PathBuf,
    identity: LogIdentity,
    keyring: Keyring,
    /// The readable segments.
    files: Vec<SegmentFile>,
    pub tail: Tail,
    /// Why startup would reject this log.
    pub damage: Vec<Damage>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Damage {
    /// Why the log is unreadable from here on.
    End(String),
    /// A segment before the readable ones is missing or unusable.
    Before { file: String, is_missing: bool },
}

impl CoreLog {
    /// `bases`: each shard's checkpoint index.
    pub(super) fn read(
        directory: &Path,
        identity: LogIdentity,
        keyring: &Keyring,
        bases: &[Index],
    ) -> Result<(CoreLog, Steps), StartError> {
        let (directory, keyring) = (directory.to_owned(), keyring.clone());
        let files = list_segments(&directory)?;
        let mut steps = Vec::new();
        let mut source = SegmentFiles::of(files.clone());
        let read = recover(&mut source, identity, &keyring, &mut |entry| {
            record_step(&entry, bases, &mut steps)
        });
        let broken = match read {
            Ok(tail) => {
                let log = CoreLog { directory, identity, keyring, files, tail, damage: Vec::new() };
                return Ok((log, Steps::new(steps)));
            }
            Err(error) => {
                BrokenSegment::of(error).map_err(|e| format!("{}/{e}", directory.display()))?
            }
        };
        let mut runs = find_contiguous_runs(&files, identity, broken.number)?;
        while let Some(files) = runs.pop() {
            steps.clear();
            let mut source = SegmentFiles::of(files.clone());
            let read = &mut |entry: Entry<'_>| record_step(&entry, bases, &mut steps);
            let tail = read_chain(&mut source, identity, &keyring, read);
            let tail = tail.map_err(|error| format!("{}/{error}", directory.display()))?;
            if !runs.is_empty() && !follows_checkpoints(&steps, bases) {
                continue;
            }
            let mut damage = vec![Damage::End(broken.describe())];
            if broken.number < files[0].number {
                // Segments covered by checkpoints are not required.
                let BrokenSegment { file, is_missing, .. } = broken;
                damage = vec![Damage::Before { file, is_missing }];
                if let Err(error @ RecoveryError::Corrupt { .. }) =
                    recover(&mut source, identity, &keyring, &mut |_| Ok(()))
                {
                    damage.push(Damage::End(BrokenSegment::of(error)?.describe()));
                }
            }
            return Ok((
                CoreLog { directory, identity, keyring, files, tail, damage },
                Steps::new(steps),
            ));
        }
        let files = Vec::new();
        let tail = Tail::default();
        let damage = vec![Damage::End(broken.describe())];
        Ok((CoreLog { directory, identity, keyring, files, tail, damage }, Steps::new(Vec::new())))
    }

    /// The log position after the kept steps.
    pub(super) fn end(&self, steps: &Steps) -> Result<End, StartError> {
        if steps.kept == steps.all.len() {
            return Ok(End { segment: self.tail.segment, offset: self.tail.last_end });
        }
        let mut remaining = steps.kept;
        let mut source = SegmentFiles::of(self.files.clone());
        let read = read_chain(&mut source, self.identity, &self.keyring, &mut |entry| {
            let is_step = Step::of(&entry).is_some();
            if is_step && remaining == 0 {
                return Err(String::new());
            }
            remaining -= usize::from(is_step);
            Ok(())
        });
        match read {
            Err(RecoveryError::Refused { file, offset, .. }) => {
                let segment = number_of(&file).ok_or("a segment without a number")?;
                Ok(End { segment, offset })
            }
            Err(error) => Err(format!("{}/{error}", self.directory.display()).into()),
            Ok(_) => Err(format!("{} changed meanwhile", self.directory.display()).into()),
        }
    }

    /// Removes the data after `end`, and the segments before the readable ones.
    pub(crate) fn truncate_at(&self, end: End) -> Result<(), StartError> {
        let first = self.files.first().map_or(0, |file| file.number);
        for file in list_segments(&self.directory)?.iter().filter(|file| file.number < first) {
            remove_file(&file.path)?;
        }
        for file in list_segments(&self.directory)?.iter().rev() {
            let path = &file.path;
            match file.number.cmp(&end.segment) {
                Ordering::Greater => remove_file(path)?,
                Ordering::Equal => truncate(path, end.offset, file.size_bytes)
                    .map_err(|error| format!("cannot write {}: {error}", path.display()))?,
                Ordering::Less => {}
            }
        }
        let synced = File::open(&self.directory).and_then(|directory| directory.sync_all());
        synced.map_err(|error| format!("cannot sync {}: {error}", self.directory.display()).into())
    }

    /// Rewrites a lost release record, which marks old segments obsolete, in a new segment.
    /// `released`: the index up to which each shard needs no log.
    pub(crate) fn renew_release(&self, released: &[(ShardId, Index)]) -> Result<(), StartError> {
        let mut source = SegmentFiles::list(&self.directory)?;
        match recover(&mut source, self.identity, &self.keyring, &mut |_| Ok(())) {
            Ok(_) => return Ok(()),
            Err(RecoveryError::Missing { .. }) => {}
            Err(error) => return Err(format!("{}/{error}", self.directory.display()).into()),
        }
        let tail = read_chain(&mut source, self.identity, &self.keyring, &mut |_| Ok(()))?;
        let first = tail.uses.first().ok_or("a log without a segment")?.number;
        let (number, size_bytes) = (tail.newest + 1, tail.segment_bytes);
        let payload = encode_release(first, released);
        let record = RecordHeader {
            payload_len: payload.len() as u32,
            ..RecordHeader::after(
                tail.last_lsn,
                tail.last_crc,
                RecordKind::Release,
                tail.incarnation,
            )
        };
        let header = SegmentHeader { identity: self.identity, number, size_bytes }.encode();
        let mut blocks = BlockBuffer::with_capacity(BLOCK_BYTES + RECORD_BYTES_MAX);
        blocks.extend(header.bytes());
        Encryptor::new(self.identity, &self.keyring).write(&record, [&[], &payload], &mut blocks);
        Ok(create_segment(&self.directory, number, blocks.bytes(), size_bytes)?)
    }
}

/// A segment at which recovery fails.
struct BrokenSegment {
    file: String,
    number: u64,
    is_missing: bool,
    offset: u64,
}

impl BrokenSegment {
    /// Returns errors that cannot be repaired unchanged.
    fn of(error: RecoveryError) -> Result<BrokenSegment, RecoveryError> {
        let (file, offset, is_missing) = match error {
            RecoveryError::Corrupt { file, offset, .. } => (file, offset, false),
            RecoveryError::DamagedHeader { file } => (file, 0, false),
            RecoveryError::Missing { file } => (file, 0, true),
            error => return Err(error),
        };
        let number = number_of(&file).unwrap_or_default();
        Ok(BrokenSegment { file, number, is_missing, offset })
    }

    fn describe(&self) -> String {
        match self.offset {
            _ if self.is_missing => format!("{} is missing", self.file),
            0 => format!("{} is empty or corrupt", self.file),
            offset => format!("{} is corrupt at offset {offset}", self.file),
        }
    }
}

fn record_step(entry: &Entry<'_>, bases: &[Index], steps: &mut Vec<Step>) -> Result<(), String> {
    if usize::from(entry.shard.0) >= bases.len() {
        return Err(format!("there is no shard {} in this directory", entry.shard.0));
    }
    steps.extend(Step::of(entry));
    Ok(())
}

/// Whether the first entry of each shard follows its checkpoint.
fn follows_checkpoints(steps: &[Step], bases: &[Index]) -> bool {
    let mut seen = vec![false; bases.len()];
    steps.iter().all(|step| {
        let shard = usize::from(step.shard.0);
        std::mem::replace(&mut seen[shard], true) || step.index.0 <= bases[shard].0 + 1
    })
}

/// Groups readable segments into contiguous runs; the `broken` one ends its run. Omits preallocated
/// segments after the last written one, which are empty or hold stale records.
fn find_contiguous_runs(
    files: &[SegmentFile],
    identity: LogIdentity,
    broken: u64,
) -> Result<Vec<Vec<SegmentFile>>, StartError> {
    let mut readable = Vec::new();
    for file in files.iter().filter(|file| file.size_bytes > BLOCK_BYTES as u64) {
        let reader = FileReader::open(&file.path)?;
        let len = file.size_bytes.min((BLOCK_BYTES + RECORD_BYTES_MAX) as u64);
        let mut bytes = vec![0; len as usize];
        reader.read_at(0, &mut bytes)?;
        let (block, records) = bytes.split_at(BLOCK_BYTES);
        if SegmentHeader::decode(block).is_ok_and(|header| header.size_bytes == file.size_bytes) {
            let first = RecordHeader::read(records, identity.checksum_start());
            readable.push((file, first.ok().map(|(header, ..)| header.lsn)));
        }
    }
    let last = readable.iter().filter_map(|(_, lsn)| *lsn).max();
    let end = readable.iter().rposition(|(_, lsn)| lsn.is_some() && *lsn == last);
    readable.truncate(end.map_or(0, |end| end + 1));
    let mut runs: Vec<Vec<SegmentFile>> = Vec::new();
    for (file, _) in readable {
        match runs.last_mut() {
            Some(run)
                if run.last().is_some_and(|last| {
                    last.number + 1 == file.number && last.number != broken
                }) =>
            {
                run.push(file.clone());
            }
            _ => runs.push(vec![file.clone()]),
        }
    }
    Ok(runs)
}

/// The file keeps its length, with zeros after the offset.
fn truncate(path: &Path, offset: u64, size_bytes: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    file.set_len(offset)?;
    file.set_len(size_bytes)?;
    file.sync_all()
}

#[cfg(test)]
mod tests;
