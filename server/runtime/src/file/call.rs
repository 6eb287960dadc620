//! One system call on a file. It runs in io_uring or on a worker thread. If no thread is available,
//! it blocks the core's own thread.
//!
//! JUSTIFICATION: hands memory and names to the kernel by address.
#![allow(unsafe_code)]

use std::ffi::{CString, c_char};
use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::null;

use base::machine::io::OsError;
use io_uring::{opcode, squeue, types};

const MODE: libc::mode_t = 0o640;

/// Paths are relative to `directory`, or absolute, and end with a zero byte.
#[derive(Clone, Copy)]
pub enum FileCall {
    Open {
        directory: RawFd,
        path: *const c_char,
        flags: i32,
    },
    /// `registered`: the buffer's index among the ring's registered buffers.
    Write {
        file: RawFd,
        bytes: *const u8,
        len: u32,
        offset: u64,
        registered: Option<u16>,
    },
    Read {
        file: RawFd,
        bytes: *mut u8,
        len: u32,
        offset: u64,
    },
    Allocate {
        file: RawFd,
        size_bytes: u64,
    },
    Sync {
        file: RawFd,
    },
    /// `fdatasync`.
    SyncData {
        file: RawFd,
    },
    Rename {
        directory: RawFd,
        from: *const c_char,
        to: *const c_char,
    },
    Unlink {
        directory: RawFd,
        path: *const c_char,
    },
}

impl FileCall {
    /// The write of what is left of a buffer's first `len` bytes, which begin at `offset` of the
    /// file.
    pub fn write<B: LogBuffer>(
        file: RawFd,
        offset: u64,
        buffer: &B,
        (done_bytes, len): (u32, u32),
    ) -> FileCall {
        let rest = &buffer.as_ref()[done_bytes as usize..len as usize];
        FileCall::Write {
            file,
            bytes: rest.as_ptr(),
            len: rest.len() as u32,
            offset: offset + u64::from(done_bytes),
            registered: buffer.registered_id(),
        }
    }

    /// A missing path becomes a null pointer, which the kernel rejects.
    pub fn rename(from: Option<&std::ffi::CString>, to: Option<&std::ffi::CString>) -> FileCall {
        let address = |path: Option<&std::ffi::CString>| path.map_or(null(), |path| path.as_ptr());
        FileCall::Rename { directory: libc::AT_FDCWD, from: address(from), to: address(to) }
    }

    pub fn entry(self) -> squeue::Entry {
        match self {
            FileCall::Open { directory, path, flags } => {
                opcode::OpenAt::new(types::Fd(directory), path).flags(flags).mode(MODE).build()
            }
            FileCall::Write { file, bytes, len, offset, registered } => {
                let file = types::Fd(file);
                match registered {
                    Some(id) => {
                        opcode::WriteFixed::new(file, bytes, len, id).offset(offset).build()
                    }
                    None => opcode::Write::new(file, bytes, len).offset(offset).build(),
                }
            }
            FileCall::Allocate { file, size_bytes } => {
                opcode::Fallocate::new(types::Fd(file), size_bytes).build()
            }
            FileCall::Read { file, bytes, len, offset } => {
                opcode::Read::new(types::Fd(file), bytes, len).offset(offset).build()
            }
            FileCall::Sync { file } => opcode::Fsync::new(types::Fd(file)).build(),
            FileCall::SyncData { file } => {
                let flags = types::FsyncFlags::DATASYNC;
                opcode::Fsync::new(types::Fd(file)).flags(flags).build()
            }
            FileCall::Rename { directory, from, to } => {
                let directory = types::Fd(directory);
                opcode::RenameAt::new(directory, from, directory, to).build()
            }
            FileCall::Unlink { directory, path } => {
                opcode::UnlinkAt::new(types::Fd(directory), path).build()
            }
        }
    }

    /// Runs the call synchronously.
    ///
    /// # Safety
    /// All addresses in the call are valid: paths up to their zero bytes, bytes for their
    /// length.
    pub(crate) unsafe fn perform(self) -> Result<u32, OsError> {
        // SAFETY: the caller's promise; descriptors that are closed are refused by the kernel.
        let result = unsafe {
            match self {
                FileCall::Open { directory, path, flags } => {
                    libc::openat(directory, path, flags, MODE) as i64
                }
                FileCall::Write { file, bytes, len, offset, .. } => {
                    libc::pwrite(file, bytes.cast(), len as usize, offset as i64) as i64
                }
                FileCall::Allocate { file, size_bytes } => {
                    libc::fallocate(file, 0, 0, size_bytes as i64).into()
                }
                FileCall::Read { file, bytes, len, offset } => {
                    libc::pread(file, bytes.cast(), len as usize, offset as i64) as i64
                }
                FileCall::Sync { file } => libc::fsync(file).into(),
                FileCall::SyncData { file } => libc::fdatasync(file).into(),
                FileCall::Rename { directory, from, to } => {
                    libc::renameat(directory, from, directory, to).into()
                }
                FileCall::Unlink { directory, path } => libc::unlinkat(directory, path, 0).into(),
            }
        };
        // Lengths and descriptors fit.
        u32::try_from(result)
            .map_err(|_| OsError(io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)))
    }
}

/// Converts a file name, rejecting paths.
pub(super) fn name_for_kernel(name: &str) -> Result<CString, OsError> {
    if matches!(name, "" | "." | "..") || name.contains('/') {
        return Err(OsError(libc::EINVAL));
    }
    CString::new(name).map_err(|_| OsError(libc::EINVAL))
}

pub(crate) fn path_for_kernel(path: &Path) -> Result<CString, OsError> {
    CString::new(path.as_os_str().as_bytes()).map_err(|_| OsError(libc::EINVAL))
}

/// A buffer of a log write.
///
/// # Safety
/// `as_ref` gives the same address and length however often it is called and wherever the value is
/// moved, until it is dropped; nothing changes those bytes meanwhile.
pub unsafe trait LogBuffer: AsRef<[u8]> + 'static {
    /// Its index in `Drives::log_buffers`, if it was listed there.
    fn registered_id(&self) -> Option<u16>;
}

// SAFETY: the bytes lie in a heap allocation that is neither moved nor changed while the buffer is
// owned by the runtime, which has no access but `as_ref`.
unsafe impl LogBuffer for replication::log::BlockBuffer {
    fn registered_id(&self) -> Option<u16> {
        None
    }
}

/// A descriptor the ring just opened.
///
/// # Safety
/// `fd` is the result of an open operation and nothing else owns it.
pub(super) unsafe fn into_owned_fd(fd: u32) -> OwnedFd {
    // SAFETY: the caller's promise.
    unsafe { OwnedFd::from_raw_fd(fd as RawFd) }
}
