//! Side files, such as checkpoints: a core writes one at a time, in a directory shared by all
//! cores. The core's log files drive it, one operation at a time; each is one system call, except
//! after a short write.
//!
//! JUSTIFICATION: takes over descriptors that the ring opened.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::path::PathBuf;

use base::machine::io::OsError;

use super::call::{FileCall, LogBuffer, into_owned_fd, name_for_kernel};
use crate::limits::BLOCK_BYTES;

/// A side file request: one file at a time in `LogConfig::side_directory`, one operation at a time.
/// Names have no directory in them. An operation that failed leaves the file closed or as it was:
/// `Remove` is always possible.
pub enum SideOperation<B> {
    /// Closes the previous file, then creates or truncates this one, with O_DIRECT if supported.
    Create { name: String },
    /// The first `len` bytes of `buffer` to `offset` of the open file. Offset, length and, with
    /// O_DIRECT, the buffer's address are multiples of 4 KiB.
    Write { offset: u64, buffer: B, len: u32 },
    /// Syncs the open file's data and length.
    Sync,
    /// Closes the open file.
    Rename { from: String, to: String },
    /// Makes the directory's entries durable.
    SyncDirectory,
    /// Closes the open file. A missing name is not an error.
    Remove { name: String },
}

/// An operation in flight. Owns the memory that its call references.
pub(super) enum SidePending<B> {
    Create { name: CString },
    Write { file: RawFd, offset: u64, buffer: B, len: u32, done_bytes: u32 },
    Sync { file: RawFd },
    Rename { from: CString, to: CString },
    SyncDirectory,
    Remove { name: CString },
}

pub(super) struct SideFile {
    path: PathBuf,
    directory: OwnedFd,
    direct: bool,
    file: Option<OwnedFd>,
    /// Invariant: `file` changes only while this is false or by `advance`, so that no call
    /// finds its descriptor closed.
    in_flight: bool,
}

impl SideFile {
    pub(super) fn new(path: PathBuf, directory: OwnedFd, direct: bool) -> Self {
        Self { path, directory, direct, file: None, in_flight: false }
    }

    /// Makes the directory again if somebody has removed it. Otherwise no file could be created.
    fn replace_removed_directory(&mut self) -> std::io::Result<()> {
        if rustix::fs::fstat(&self.directory)?.st_nlink == 0 {
            // Another core may have made it already.
            let _ = std::fs::create_dir(&self.path);
            File::open(self.path.join(".."))?.sync_all()?;
            self.directory = File::open(&self.path)?.into();
        }
        Ok(())
    }

    /// Starts an operation, or fails at once.
    pub(super) fn begin<B: LogBuffer>(
        &mut self,
        operation: SideOperation<B>,
    ) -> Result<SidePending<B>, OsError> {
        assert!(!self.in_flight, "one side operation at a time");
        let open = self.file.as_ref().map(AsRawFd::as_raw_fd).ok_or(OsError(libc::EBADF));
        let pending = match operation {
            SideOperation::Create { name } => {
                self.file = None;
                // If this fails, so does the creation.
                let _ = self.replace_removed_directory();
                SidePending::Create { name: name_for_kernel(&name)? }
            }
            SideOperation::Write { offset, buffer, len } => {
                let bytes = buffer.as_ref();
                let length = len as usize;
                assert!(length > 0 && length <= bytes.len() && length.is_multiple_of(BLOCK_BYTES));
                assert!(offset.is_multiple_of(BLOCK_BYTES as u64));
                assert!(!self.direct || (bytes.as_ptr() as usize).is_multiple_of(BLOCK_BYTES));
                SidePending::Write { file: open?, offset, buffer, len, done_bytes: 0 }
            }
            SideOperation::Sync => SidePending::Sync { file: open? },
            SideOperation::Rename { from, to } => {
                SidePending::Rename { from: name_for_kernel(&from)?, to: name_for_kernel(&to)? }
            }
            SideOperation::SyncDirectory => SidePending::SyncDirectory,
            SideOperation::Remove { name } => {
                // Close first, so that the blocks are freed outside the event loop.
                self.file = None;
                let name = name_for_kernel(&name)?;
                super::shrink::free_gradually(self.directory.as_fd(), &name);
                SidePending::Remove { name }
            }
        };
        self.in_flight = true;
        Ok(pending)
    }

    /// The operation's next system call.
    pub(super) fn call<B: LogBuffer>(&self, pending: &SidePending<B>) -> FileCall {
        let directory = self.directory.as_raw_fd();
        match pending {
            SidePending::Create { name } => {
                let mut flags = libc::O_WRONLY | libc::O_CREAT | libc::O_TRUNC | libc::O_CLOEXEC;
                if self.direct {
                    flags |= libc::O_DIRECT;
                }
                FileCall::Open { directory, path: name.as_ptr(), flags }
            }
            SidePending::Write { file, offset, buffer, len, done_bytes } => {
                FileCall::write(*file, *offset, buffer, (*done_bytes, *len))
            }
            SidePending::Sync { file } => FileCall::Sync { file: *file },
            SidePending::Rename { from, to } => {
                FileCall::Rename { directory, from: from.as_ptr(), to: to.as_ptr() }
            }
            SidePending::SyncDirectory => FileCall::Sync { file: directory },
            SidePending::Remove { name } => FileCall::Unlink { directory, path: name.as_ptr() },
        }
    }

    /// Handles a call's result. `None` if the operation needs another call.
    pub(super) fn advance<B>(
        &mut self,
        pending: &mut SidePending<B>,
        result: Result<u32, OsError>,
    ) -> Option<Result<(), OsError>> {
        let is_sync = matches!(pending, SidePending::Sync { .. } | SidePending::SyncDirectory);
        // Never retry a sync: the kernel reports an error only once, so a retry may falsely
        // succeed.
        if matches!(result, Err(OsError(libc::EINTR | libc::EAGAIN))) && !is_sync {
            return None;
        }
        let outcome = match (&mut *pending, result) {
            (SidePending::Create { .. }, Ok(fd)) => {
                // SAFETY: the ring just opened it for this operation.
                self.file = Some(unsafe { into_owned_fd(fd) });
                Ok(())
            }
            (SidePending::Write { len, done_bytes, .. }, Ok(bytes)) => {
                *done_bytes += bytes;
                assert!(*done_bytes <= *len);
                if *done_bytes < *len {
                    // O_DIRECT can resume only at a block boundary.
                    let aligned = (*done_bytes as usize).is_multiple_of(BLOCK_BYTES);
                    if bytes > 0 && (aligned || !self.direct) {
                        return None;
                    }
                    // A write of a partial block, or of nothing, cannot be continued.
                    Err(OsError(libc::EIO))
                } else {
                    Ok(())
                }
            }
            (SidePending::Remove { .. }, Err(OsError(libc::ENOENT))) => Ok(()),
            (_, result) => result.map(drop),
        };
        if matches!(pending, SidePending::Rename { .. }) {
            self.file = None;
        }
        self.in_flight = false;
        Some(outcome)
    }
}
