//! An RDB file, read through a window that grows to hold its largest record.

use std::fs::File;
use std::io::{Read, Seek};
use std::path::Path;

use anyhow::{Result, ensure};
use engine::rdb::file::{self, Record};
use engine::rdb::input::Input;
use engine::rdb::walk::walk;
use engine::rdb::{self, CHECKSUM, Encoding, RdbError};
use indicatif::{ProgressBar, ProgressStyle};

const READ_BYTES: u64 = 1 << 20;

/// The content of the file is refused.
#[derive(Debug)]
pub struct Unreadable {
    offset: u64,
    error: RdbError,
}

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "refused at offset {}: {}", self.offset, self.error)
    }
}

impl std::error::Error for Unreadable {}

/// A record with its place in the file.
pub struct Entry<'a> {
    pub record: Record<'a>,
    pub offset: u64,
    pub database: u64,
    /// The encoded value of a key, and the size of its compressed parts once expanded.
    pub value: &'a [u8],
    pub expanded_bytes: u64,
}

/// It stays open between the passes, so a newer file of the same name does not get in.
pub struct Source {
    file: File,
    len: u64,
}

impl Source {
    pub fn open(path: &Path) -> Result<Source> {
        ensure!(path.metadata()?.is_file(), "this is no regular file, and it is read twice");
        let file = File::open(path)?;
        Ok(Source { len: file.metadata()?.len(), file })
    }

    /// Visits all records and returns the file's checksum. `read_value` may run again for the same
    /// value. It returns false for an empty collection, which is left out as Redis leaves it out.
    pub fn read(
        &mut self,
        activity: &'static str,
        read_value: impl Fn(&mut Input<'_>, Encoding) -> rdb::Result<bool>,
        mut visit: impl FnMut(&Entry<'_>) -> Result<()>,
    ) -> Result<u64> {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {bytes}/{total_bytes} {eta}")?;
        let bar = ProgressBar::new(self.len).with_style(style).with_message(activity);
        let (mut window, mut digest) = (Vec::new(), CHECKSUM.digest());
        self.file.rewind()?;
        (&self.file).take(READ_BYTES).read_to_end(&mut window)?;
        let mut input = Input::new(&window, 0);
        let version = file::header(&mut input).map_err(|error| Unreadable { offset: 0, error })?;
        let (mut window_offset, mut at, mut database) = (0, input.offset(), 0);
        loop {
            let (mut input, offset) =
                (Input::new(&window[at..], u64::MAX), window_offset + at as u64);
            let unread = self.len.saturating_sub(window_offset + window.len() as u64);
            let parsed = file::record(&mut input, version).and_then(|record| {
                let (rest, mut exists) = (input.rest(), true);
                if let Record::Key { encoding, .. } = record {
                    exists = read_value(&mut input, encoding)?;
                }
                Ok(exists.then_some((record, &rest[..rest.len() - input.rest().len()])))
            });
            let (end, expanded_bytes) = (at + input.offset(), input.expanded_bytes());
            let refuse = |error| Unreadable { offset: window_offset + end as u64, error };
            match parsed {
                Err(RdbError::Truncated { missing_bytes }) if missing_bytes <= unread => {
                    digest.update(window.drain(..at).as_slice());
                    let more = READ_BYTES + missing_bytes.max(window.len() as u64);
                    let read = (&self.file).take(more).read_to_end(&mut window)?;
                    ensure!(read > 0, "the file became shorter");
                    (window_offset, at) = (offset, 0);
                    bar.set_position(offset);
                    continue;
                }
                Err(error) => return Err(refuse(error).into()),
                Ok(Some((Record::End { checksum }, _))) => {
                    digest.update(&window[..end - checksum.map_or(0, |sum| size_of_val(&sum))]);
                    let sum = digest.finalize();
                    ensure!(
                        checksum.unwrap_or(sum) == sum,
                        refuse(RdbError::Malformed("checksum"))
                    );
                    let at_end = unread == 0 && end == window.len();
                    ensure!(at_end, refuse(RdbError::Malformed("end: more bytes follow")));
                    return Ok(sum);
                }
                Ok(Some((Record::Database(number), _))) => database = number,
                Ok(Some((record, value))) => {
                    visit(&Entry { record, offset, database, value, expanded_bytes })?
                }
                Ok(None) => {}
            }
            at = end;
        }
    }
}

/// Passes a value. Returns whether it has any content.
pub fn skip_value(input: &mut Input<'_>, encoding: Encoding) -> rdb::Result<bool> {
    let mut exists = false;
    walk(input, encoding, &mut |_| {
        exists = true;
        Ok(())
    })?;
    Ok(exists)
}
