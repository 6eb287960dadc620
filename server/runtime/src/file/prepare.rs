//! The state machine that preallocates a log segment. A core's log files drive it, one step at a
//! time; a crash at any of them leaves a temporary file that start-up removes, or the whole
//! segment.
//!
//! JUSTIFICATION: takes over descriptors that the ring opened.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;

use base::machine::io::OsError;
use faults::Fault;

use super::call::{FileCall, into_owned_fd, path_for_kernel};
use crate::config::LogSync;
use crate::disk::{self, AlignedBytes};
use crate::limits::{BLOCK_BYTES, ZERO_SLICE_BYTES};
use crate::newest::NewestFile;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A recycled segment loses its old name first: its header is about to change.
    TakeOld,
    /// Otherwise a power cut could leave the new header under the old name.
    SyncTaken,
    OpenTemporary,
    Allocate,
    /// Zeroes, slice by slice; the first slice carries the header, and is the only one of a
    /// recycled segment.
    Fill {
        offset: u64,
    },
    Sync,
    Rename,
    SyncDirectory,
    /// Updates the newest-segment marker, so that recovery detects the segment's loss.
    Tell,
    /// Reopens the file with the flags for log writes.
    OpenFinal,
    Done,
}

impl Step {
    /// The step that follows a finished one. The simulated disk takes the same steps.
    pub fn next(self, is_recycled: bool) -> Step {
        match self {
            Step::TakeOld if Fault::RecycledNameUnsynced.is_injected() => Step::OpenTemporary,
            Step::TakeOld => Step::SyncTaken,
            Step::SyncTaken => Step::OpenTemporary,
            Step::OpenTemporary if !is_recycled => Step::Allocate,
            Step::OpenTemporary | Step::Allocate => Step::Fill { offset: 0 },
            Step::Fill { .. } => Step::Sync,
            Step::Sync => Step::Rename,
            Step::Rename => Step::SyncDirectory,
            Step::SyncDirectory => Step::Tell,
            Step::Tell => Step::OpenFinal,
            Step::OpenFinal | Step::Done => Step::Done,
        }
    }
}

/// Paces zero-filling against the log's writes, which share the disk.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    size_bytes: u64,
    within_bytes: u64,
    /// Log bytes written before the preparation began.
    written_before: u64,
}

impl Pace {
    pub fn new(request: &PrepareSegment, written_bytes: u64) -> Pace {
        let (size_bytes, within_bytes) = (request.size_bytes, request.within_bytes);
        Pace { size_bytes, within_bytes, written_before: written_bytes }
    }

    /// Whether zero-filling may continue at `offset`.
    fn allows(self, offset: u64, written_bytes: u64) -> bool {
        let written_since = u128::from(written_bytes - self.written_before);
        u128::from(offset) * u128::from(self.within_bytes)
            <= u128::from(self.size_bytes) * written_since
    }
}

pub struct Prepare {
    request: PrepareSegment,
    pace: Pace,
    step: Step,
    slice: AlignedBytes,
    old_path: Option<CString>,
    temporary_path: CString,
    final_path: CString,
    /// The marker's old and new paths.
    marker_paths: Option<(CString, CString)>,
    is_marker_updated: bool,
    direct: bool,
    sync: LogSync,
    temporary: Option<OwnedFd>,
    outcome: Result<OwnedFd, OsError>,
}

impl Prepare {
    pub fn new(
        request: PrepareSegment,
        pace: Pace,
        directory: &Path,
        newest: Option<&NewestFile>,
        direct: bool,
        sync: LogSync,
    ) -> Result<Self, OsError> {
        let fits = request.header.len() as u64 <= request.size_bytes
            && request.header.len() <= ZERO_SLICE_BYTES
            && request.size_bytes > 0
            && request.size_bytes.is_multiple_of(BLOCK_BYTES as u64);
        if !fits {
            return Err(OsError(libc::EINVAL));
        }
        let mut slice = AlignedBytes::zeroed(ZERO_SLICE_BYTES.min(request.size_bytes as usize));
        slice.as_mut()[..request.header.len()].copy_from_slice(&request.header);
        let old_path = match request.recycle {
            Some(old) => Some(path_for_kernel(&disk::segment_path(directory, old))?),
            None => None,
        };
        let marker_paths = match newest.map(|file| file.paths_to(request.number)) {
            Some((from, to)) => Some((path_for_kernel(&from)?, path_for_kernel(&to)?)),
            None => None,
        };
        Ok(Self {
            step: if old_path.is_some() { Step::TakeOld } else { Step::OpenTemporary },
            slice,
            old_path,
            temporary_path: path_for_kernel(&disk::temporary_path(directory, request.number))?,
            final_path: path_for_kernel(&disk::segment_path(directory, request.number))?,
            marker_paths,
            is_marker_updated: false,
            direct,
            sync,
            temporary: None,
            outcome: Err(OsError(libc::EIO)),
            request,
            pace,
        })
    }

    /// Whether pacing allows the next step after `written_bytes` of log writes.
    pub fn may_go_on(&self, written_bytes: u64) -> bool {
        match self.step {
            Step::Fill { offset } => self.pace.allows(offset, written_bytes),
            _ => true,
        }
    }

    pub(crate) fn end_pacing(&mut self) {
        self.pace.within_bytes = 0;
    }

    /// The current step's system call.
    pub fn call(&self, directory: RawFd) -> FileCall {
        let cwd = libc::AT_FDCWD;
        let file = self.temporary.as_ref().map_or(-1, |fd| fd.as_raw_fd());
        match self.step {
            Step::TakeOld => FileCall::rename(self.old_path.as_ref(), Some(&self.temporary_path)),
            Step::OpenTemporary => {
                let mut flags = libc::O_RDWR | libc::O_CLOEXEC;
                if self.direct {
                    flags |= libc::O_DIRECT;
                }
                if self.request.recycle.is_none() {
                    flags |= libc::O_CREAT | libc::O_TRUNC;
                }
                FileCall::Open { directory: cwd, path: self.temporary_path.as_ptr(), flags }
            }
            Step::Allocate => FileCall::Allocate { file, size_bytes: self.request.size_bytes },
            Step::Fill { offset } => {
                let bytes = &self.slice.as_ref()[..self.fill_bytes(offset)];
                let (len, bytes) = (bytes.len() as u32, bytes.as_ptr());
                FileCall::Write { file, bytes, len, offset, registered: None }
            }
            Step::Sync => FileCall::Sync { file },
            Step::Rename => FileCall::rename(Some(&self.temporary_path), Some(&self.final_path)),
            Step::SyncTaken | Step::SyncDirectory => FileCall::Sync { file: directory },
            Step::Tell => {
                let (from, to) = self.marker_paths.as_ref().map(|(from, to)| (from, to)).unzip();
                FileCall::rename(from, to)
            }
            Step::OpenFinal => {
                let flags = disk::writing_flags(self.direct, self.sync);
                FileCall::Open { directory: cwd, path: self.final_path.as_ptr(), flags }
            }
            Step::Done => unreachable!("nothing is due any more"),
        }
    }

    /// Handles the current step's result, and returns the next step.
    pub fn advance(&mut self, result: Result<u32, OsError>) -> Step {
        let value = match (self.step, result) {
            (_, Err(OsError(libc::EINTR | libc::EAGAIN))) => return self.step,
            // Somebody has removed the old segment, so a new file takes its place.
            (Step::TakeOld, Err(OsError(libc::ENOENT))) => {
                self.request.recycle = None;
                0
            }
            // Zero-filling allocates too, with more fragmentation.
            (Step::Allocate, Err(OsError(libc::EOPNOTSUPP))) => 0,
            // A failure only weakens the next recovery's checks.
            (Step::Tell, renamed) => {
                self.is_marker_updated = renamed.is_ok();
                0
            }
            (_, Ok(value)) => value,
            (_, Err(error)) => {
                self.outcome = Err(error);
                self.step = Step::Done;
                return self.step;
            }
        };
        let next = self.step.next(self.request.recycle.is_some());
        self.step = match self.step {
            Step::OpenTemporary => {
                // SAFETY: the ring just opened it for this step.
                self.temporary = Some(unsafe { into_owned_fd(value) });
                next
            }
            Step::Fill { offset } => self.advance_fill(offset, value as usize).unwrap_or(next),
            Step::SyncDirectory if self.marker_paths.is_none() => Step::OpenFinal,
            Step::OpenFinal => {
                // SAFETY: the ring just opened it for this step.
                let file = unsafe { into_owned_fd(value) };
                disk::lock_for_writing(&file);
                self.outcome = Ok(file);
                next
            }
            _ => next,
        };
        self.step
    }

    /// Whether the newest-segment marker was updated.
    pub fn is_told(&self) -> bool {
        self.is_marker_updated
    }

    /// Returns the new segment's number, the recycled number, and the descriptor.
    pub fn finish(self) -> (u64, Option<u64>, Result<OwnedFd, OsError>) {
        if self.outcome.is_err() && self.temporary.is_some() {
            // A failed preparation may leave a file of full size on a full disk. If this fails too,
            // start-up removes it.
            let _ = rustix::fs::unlink(&self.temporary_path);
        }
        (self.request.number, self.request.recycle, self.outcome)
    }

    /// `None` once the segment is filled.
    fn advance_fill(&mut self, offset: u64, written_bytes: usize) -> Option<Step> {
        if written_bytes != self.fill_bytes(offset) {
            self.outcome = Err(OsError(libc::EIO));
            return Some(Step::Done);
        }
        if offset == 0 {
            let header_len = self.request.header.len();
            self.slice.as_mut()[..header_len].fill(0);
        }
        let next = offset + written_bytes as u64;
        let has_more = next < self.request.size_bytes && self.request.recycle.is_none();
        has_more.then_some(Step::Fill { offset: next })
    }

    /// How much is written at `offset`.
    fn fill_bytes(&self, offset: u64) -> usize {
        if self.request.recycle.is_some() {
            return self.request.header.len().next_multiple_of(BLOCK_BYTES).max(BLOCK_BYTES);
        }
        let remaining = self.request.size_bytes - offset;
        self.slice.as_ref().len().min(usize::try_from(remaining).unwrap_or(usize::MAX))
    }
}

/// A segment ready to be written in place: preallocated, every block written once, `header` at its
/// beginning, durable under its name.
pub struct PrepareSegment {
    pub number: u64,
    pub header: Vec<u8>,
    /// A multiple of 4 KiB.
    pub size_bytes: u64,
    /// An obsolete segment of the same size to reuse. Only its header is rewritten; the log's
    /// checksum chain and incarnation (startup number) identify the stale records.
    pub recycle: Option<u64>,
    /// Spreads zero-filling over this many bytes of log writes, to leave them disk bandwidth. 0: no
    /// pacing.
    pub within_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_fill_is_paced_by_log_writes() {
        let request = |within_bytes| PrepareSegment {
            number: 2,
            header: Vec::new(),
            size_bytes: 1000,
            recycle: None,
            within_bytes,
        };
        let pace = Pace::new(&request(500), 70);
        assert!(pace.allows(0, 70), "the first slice has the header and waits for nothing");
        assert!(!pace.allows(1, 70) && pace.allows(200, 170) && !pace.allows(201, 170));
        assert!(pace.allows(1000, 570), "all of it");
        assert!(Pace::new(&request(0), 70).allows(1000, 70), "at once");
    }
}
