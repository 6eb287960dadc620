//! An RDB file, read through a window that grows to hold its largest record.

use std::borrow::Cow;
use std::fs::File;
use std::io::{BufReader, ErrorKind, Seek};
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};
use engine::rdb::input::Input;
use engine::rdb::template::Templates;
use engine::rdb::walk::{skip_packed, walk};
use engine::rdb::{self, CHECKSUM, Encoding, RdbError, compressed};
use engine::rdb_file::reader::{self, Record, SearchState};
use indicatif::{ProgressBar, ProgressStyle};

use crate::ctl::memory::DataFile;

const READ_BYTES: u64 = 1 << 20;
const END_MARK_BYTES: usize = 40;

/// The file's content is rejected.
#[derive(Debug)]
pub(crate) struct Unreadable {
    offset: u64,
    error: RdbError,
    key: Option<String>,
}

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "refused at offset {}: {}", self.offset, self.error)?;
        self.key.iter().try_for_each(|key| write!(f, ", in the key \"{key}\""))
    }
}

impl std::error::Error for Unreadable {}

/// A record with its offset in the file.
pub struct Entry<'a> {
    pub record: Record<'a>,
    pub offset: u64,
    pub database: u64,
    /// The encoded value of a key, and the size of its compressed parts once expanded.
    pub value: &'a [u8],
    pub expanded_bytes: u64,
}

/// Stays open between the passes, in case the path is replaced.
pub struct Source {
    file: DataFile,
    len: u64,
    /// Commands may follow the snapshot, as in an AOF.
    has_commands: bool,
    snapshot_len: u64,
    /// The outcome of decompression, if the file needed it.
    expansion: Option<rdb::Result<()>>,
    /// Known once the snapshot was read.
    pub(in crate::ctl) search: SearchState,
}

impl Source {
    pub fn open(path: &Path) -> Result<Source> {
        ensure!(path.metadata()?.is_file(), "this is not a regular file, and it is read twice");
        Source::of_file(File::open(path)?)
    }

    pub(crate) fn of_file(file: File) -> Result<Source> {
        Source::of(DataFile::Plain(file))
    }

    pub(in crate::ctl) fn of(file: DataFile) -> Result<Source> {
        Ok(Source {
            len: file.size_bytes()?,
            file,
            has_commands: false,
            snapshot_len: 0,
            expansion: None,
            search: SearchState::default(),
        })
    }

    /// Replaces a compressed file by a plain temporary one. [`Source::read`] reports any damage.
    pub(crate) fn expanded(self, spool: &Path) -> Result<Source> {
        let is_compressed = self.first_bytes()?.starts_with(compressed::MAGIC);
        let (true, DataFile::Plain(file)) = (is_compressed, &self.file) else { return Ok(self) };
        let mut input = BufReader::new(file);
        input.rewind()?;
        let mut expand = || {
            let mut plain = tempfile::tempfile_in(spool)?;
            let expansion = compressed::expand(&mut input, &mut plain)?;
            // The commands of an AOF may follow.
            std::io::copy(&mut input, &mut plain).map(|_| (plain, Some(expansion)))
        };
        let (plain, expansion) = expand().context("cannot decompress into --spool")?;
        Ok(Source { expansion, ..Source::of_file(plain)? })
    }

    pub(crate) fn with_commands(self) -> Source {
        Source { has_commands: true, ..self }
    }

    pub(crate) fn has_snapshot(&self) -> Result<bool> {
        let start = self.first_bytes()?;
        Ok(self.expansion.is_some() || start.starts_with(b"REDIS") || start.starts_with(b"VALKEY"))
    }

    pub(crate) fn property<T: FromStr>(&self, name: &str) -> Result<T> {
        let value = reader::property(&self.first_bytes()?, name).and_then(|text| text.parse().ok());
        value.with_context(|| format!("the snapshot lacks its {name}"))
    }

    /// Known once the snapshot was read.
    pub(crate) fn snapshot_len(&self) -> u64 {
        self.snapshot_len
    }

    /// Extends a window that starts at `offset`. False at the file's end as of opening.
    pub(crate) fn read_behind(&self, offset: u64, window: &mut Vec<u8>) -> Result<bool> {
        self.extend(offset, window, READ_BYTES.max(window.len() as u64))
    }

    fn extend(&self, offset: u64, window: &mut Vec<u8>, bytes_max: u64) -> Result<bool> {
        let buffered = window.len() as u64;
        let more = self.len.saturating_sub(offset + buffered).min(bytes_max);
        window.resize((buffered + more) as usize, 0);
        match self.file.read_exact_at(&mut window[buffered as usize..], offset + buffered) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                bail!("the file became shorter")
            }
            // As text, it is not mistaken for a lost connection.
            Err(error) => bail!("{error}"),
            Ok(()) => Ok(more > 0),
        }
    }

    /// Whether only the EOF mark of a diskless transfer follows, which `redis-cli --rdb -` keeps.
    fn has_end_mark(&self) -> Result<bool> {
        let mut rest = Vec::new();
        self.read_behind(self.snapshot_len, &mut rest)?;
        Ok(rest.len() == END_MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit))
    }

    fn first_bytes(&self) -> Result<Vec<u8>> {
        let mut start = Vec::new();
        self.read_behind(0, &mut start).map(|_| start)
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
        let (mut window, mut digest) = (self.first_bytes()?, CHECKSUM.digest());
        let mut input = Input::new(&window, 0);
        let header = self.expansion.unwrap_or(Ok(())).and_then(|()| reader::header(&mut input));
        let version = header.map_err(|error| Unreadable { offset: 0, error, key: None })?;
        let mut window_offset = 0;
        let mut at = input.offset();
        let mut database = 0;
        let mut templates = Templates::default();
        self.search = SearchState::default();
        loop {
            let mut input = Input::new(&window[at..], u64::MAX);
            let offset = window_offset + at as u64;
            let unread = self.len.saturating_sub(window_offset + window.len() as u64);
            let mut key = None;
            let command_count = self.search.commands.len();
            let record = reader::record_with_search(&mut input, version, &mut self.search);
            let parsed = record.and_then(|mut record| {
                let Record::Key { encoding, name, .. } = &mut record else {
                    return Ok(Some((record, Cow::default(), 0)));
                };
                let read = read_resolved(&mut input, encoding, &templates, &read_value)
                    .inspect_err(|_| key = Some(name.escape_ascii().to_string()))?;
                Ok(read.map(|(value, expanded_bytes)| (record, value, expanded_bytes)))
            });
            let end = at + input.offset();
            let refuse =
                |error| Unreadable { offset: window_offset + end as u64, error, key: None };
            match parsed {
                Err(RdbError::Truncated { missing_bytes }) if missing_bytes <= unread => {
                    self.search.commands.truncate(command_count);
                    digest.update(window.drain(..at).as_slice());
                    let more = READ_BYTES + missing_bytes.max(window.len() as u64);
                    ensure!(self.extend(offset, &mut window, more)?, "the file became shorter");
                    window_offset = offset;
                    at = 0;
                    bar.set_position(offset);
                    continue;
                }
                Err(error) => return Err(Unreadable { key, ..refuse(error) }.into()),
                Ok(Some((Record::End { checksum }, ..))) => {
                    digest.update(&window[..end - checksum.map_or(0, |sum| size_of_val(&sum))]);
                    let sum = digest.finalize();
                    let is_intact = checksum.unwrap_or(sum) == sum || self.expansion.is_some();
                    ensure!(is_intact, refuse(RdbError::Malformed("checksum")));
                    self.snapshot_len = window_offset + end as u64;
                    let at_end = self.has_commands
                        || unread == 0 && end == window.len()
                        || self.has_end_mark()?;
                    ensure!(at_end, refuse(RdbError::Malformed("end: more bytes follow")));
                    return Ok(sum);
                }
                Ok(Some((Record::Database(number), ..))) => database = number,
                Ok(Some((Record::Template { id, names }, ..))) => {
                    templates.add(id, names).map_err(refuse)?
                }
                Ok(Some((record, ref value, expanded_bytes))) => {
                    visit(&Entry { record, offset, database, value, expanded_bytes })?
                }
                Ok(None) => {}
            }
            at = end;
        }
    }
}

/// Reads the value of a key, unless it is empty. Returns it with the size of its compressed parts.
/// A hash gets the field names of its template, so that it needs nothing else from the file.
fn read_resolved<'a>(
    input: &mut Input<'a>,
    encoding: &mut Encoding,
    templates: &Templates,
    read_value: impl Fn(&mut Input<'_>, Encoding) -> rdb::Result<bool>,
) -> rdb::Result<Option<(Cow<'a, [u8]>, u64)>> {
    if let Some(value) = templates.resolve(input, encoding)? {
        let mut input = Input::new(&value, u64::MAX);
        let expanded_bytes = read_value(&mut input, *encoding)?.then(|| input.expanded_bytes());
        return Ok(expanded_bytes.map(|bytes| (value.into(), bytes)));
    }
    let (rest, exists) = (input.rest(), read_value(input, *encoding)?);
    Ok(exists.then(|| (rest[..rest.len() - input.rest().len()].into(), input.expanded_bytes())))
}

/// As [`skip_value`], for a file that was checked before.
pub(crate) fn skip_checked_value(input: &mut Input<'_>, encoding: Encoding) -> rdb::Result<bool> {
    Ok(skip_packed(input, encoding) || skip_value(input, encoding)?)
}

/// Skips a value. Returns whether it has any content.
pub(crate) fn skip_value(input: &mut Input<'_>, encoding: Encoding) -> rdb::Result<bool> {
    let mut exists = false;
    walk(input, encoding, &mut |_| {
        exists = true;
        Ok(())
    })?;
    Ok(exists)
}
