//! Disk operations that a log asks of its caller, and their outcomes.

use super::super::buffer::BlockBuffer;
#[cfg(doc)]
use super::LogWriter;

/// errno of a full disk or quota, and of a process or a machine without descriptors.
const ENOSPC: i32 = 28;
const EDQUOT: i32 = 122;
const EMFILE: i32 = 24;
const ENFILE: i32 = 23;
const ENOENT: i32 = 2;

/// A resource that the log temporarily lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    Space,
    Descriptors,
    /// The current segment's file or its directory was removed.
    File,
}

impl Shortage {
    pub(crate) fn from_result(result: Result<(), i32>) -> Option<Shortage> {
        match result {
            Err(ENOSPC | EDQUOT) => Some(Shortage::Space),
            Err(EMFILE | ENFILE) => Some(Shortage::Descriptors),
            Err(ENOENT) => Some(Shortage::File),
            _ => None,
        }
    }
}

/// An I/O request for the caller to perform.
#[derive(Debug)]
pub enum LogOperation {
    /// Write the buffer's bytes at `offset` of the segment, onto stable storage; then
    /// [`LogWriter::on_write_done`].
    Write { id: u64, segment: u64, offset: u64, buffer: BlockBuffer },
    /// Create a zero-filled segment of `size_bytes` with this header, sync it and its name, then
    /// call [`LogWriter::on_segment_ready`]. `recycle` names a released segment of that size to
    /// reuse, with only its header rewritten. Zero-filling may be paced over the next
    /// `within_bytes` of log writes; 0 means full speed.
    PrepareSegment {
        number: u64,
        header: BlockBuffer,
        size_bytes: u64,
        recycle: Option<u64>,
        within_bytes: u64,
    },
    /// Remove a segment that is not needed any more; then [`LogWriter::on_segment_removed`].
    RemoveSegment { number: u64 },
}

/// A fatal log error: no later append becomes durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogFailed {
    Write { segment: u64, offset: u64, errno: i32 },
    PrepareSegment { number: u64, errno: i32 },
}

impl std::fmt::Display for LogFailed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (what, errno) = match self {
            LogFailed::Write { segment, offset, errno } => {
                (format!("writing segment {segment} at offset {offset}"), *errno)
            }
            LogFailed::PrepareSegment { number, errno } => {
                (format!("preparing segment {number}"), *errno)
            }
        };
        write!(f, "{what} failed: {}", std::io::Error::from_raw_os_error(errno))
    }
}

impl std::error::Error for LogFailed {}
