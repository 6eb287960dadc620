//! A core's read of a few pages from a file that its machine holds open.

use std::io;
use std::ops::Range;
use std::os::fd::RawFd;

use base::machine::io::OsError;

use super::call::FileCall;
use crate::disk::AlignedBytes;
use crate::jobs::JobDone;

type Finish = Box<dyn FnOnce(io::Result<&[u8]>) -> JobDone + Send>;

pub struct FileRead {
    file: RawFd,
    offset: u64,
    buffer: AlignedBytes,
    finish: Finish,
}

impl FileRead {
    /// `range` is whole pages. `finish` runs on the core, with fewer bytes at the file's end.
    pub fn new(
        file: RawFd,
        range: Range<u64>,
        finish: impl FnOnce(io::Result<&[u8]>) -> JobDone + Send + 'static,
    ) -> FileRead {
        let buffer = AlignedBytes::zeroed((range.end - range.start) as usize);
        FileRead { file, offset: range.start, buffer, finish: Box::new(finish) }
    }

    pub(super) fn call(&self) -> FileCall {
        FileCall::Read {
            file: self.file,
            bytes: self.buffer.address(),
            len: self.buffer.as_ref().len() as u32,
            offset: self.offset,
        }
    }

    pub(super) fn finish(self, result: Result<u32, OsError>) -> JobDone {
        let bytes = result.map(|len| &self.buffer.as_ref()[..len as usize]);
        (self.finish)(bytes.map_err(|OsError(errno)| io::Error::from_raw_os_error(errno)))
    }
}
