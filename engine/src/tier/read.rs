//! Reads of records: one at a time for a core, or many in the order of their files.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::OnceLock;

use super::record;
use super::reference::Reference;
use super::store::{PAGE_BYTES, ValueStore};
use crate::hash::Hasher64;
use crate::keyspace::Entry;
use crate::limits::{TIER_BATCH_BYTES, TIER_DECODED_BYTES_MAX};
use crate::value::limits::EncodingLimits;

/// Records that are closer than this share a read.
const GAP_BYTES_MAX: u64 = 16 << 10;
/// A blocking read is tried this often.
const ATTEMPTS: usize = 3;
const MALFORMED: &str = "the value cannot be decoded";

/// The read of one key's value, and then its result.
pub struct Read {
    pub key: Box<[u8]>,
    pub reference: Reference,
    /// The key with its value, and without an expiry.
    pub result: Result<Entry, String>,
    /// The command that needed the value has run already.
    pub is_used: bool,
}

impl Read {
    pub(crate) fn new(key: &[u8], reference: Reference) -> Read {
        Read { key: key.into(), reference, result: Err(String::new()), is_used: false }
    }

    /// The descriptor and the bytes to read, if decoding them is quick enough for a core.
    pub fn direct_range(&self) -> Option<(i32, Range<u64>)> {
        let is_small = self.reference.value_bytes() <= TIER_DECODED_BYTES_MAX;
        Some((self.reference.file.raw.descriptor().filter(|_| is_small)?, self.reference.pages()))
    }

    /// Takes the bytes of [`Read::direct_range`].
    pub fn complete(
        &mut self,
        pages: Result<&[u8], String>,
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) {
        let Read { key, reference, result, .. } = self;
        let pages = pages.map_err(|error| reference.explain(&error));
        let content = pages.and_then(|pages| reference.content_in(reference.pages().start, pages));
        *result = content.and_then(|content| reference.entry_of(key, &content, limits, hasher));
    }

    /// Blocks.
    pub fn run(&mut self, limits: &EncodingLimits, hasher: &Hasher64) {
        self.result = self.reference.read_entry(&self.key, limits, hasher);
    }
}

impl Reference {
    /// Blocks.
    pub(crate) fn read_entry(
        &self,
        key: &[u8],
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> Result<Entry, String> {
        self.entry_of(key, &self.read_content()?, limits, hasher)
    }

    pub(super) fn entry_of(
        &self,
        key: &[u8],
        content: &[u8],
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> Result<Entry, String> {
        record::entry_of(key, content, limits, hasher).ok_or_else(|| self.explain(MALFORMED))
    }

    pub(crate) fn image_of<'a>(&self, content: &'a [u8]) -> Result<Cow<'a, [u8]>, String> {
        record::image_of(content).filter(|it| !it.is_empty()).ok_or_else(|| self.explain(MALFORMED))
    }

    fn read_content(&self) -> Result<Vec<u8>, String> {
        let Range { start, end } = self.pages();
        let attempt = || match self.file.raw.read(start, (end - start) as usize) {
            Ok(pages) => self.content_in(start, &pages).map(Cow::into_owned),
            Err(error) => Err(self.explain(&error.to_string())),
        };
        (1..ATTEMPTS).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)
    }

    fn pages(&self) -> Range<u64> {
        let (offset, page) = (u64::from(self.offset), PAGE_BYTES as u64);
        offset / page * page..(offset + u64::from(self.len)).next_multiple_of(page)
    }

    fn content_in<'a>(&self, start: u64, pages: &'a [u8]) -> Result<Cow<'a, [u8]>, String> {
        let at = (u64::from(self.offset) - start) as usize;
        let record = pages
            .get(at..at + self.len as usize)
            .ok_or_else(|| self.explain("the file is too short"))?;
        record::unseal(&self.file, self.offset, record)
            .ok_or_else(|| self.explain("checksum mismatch"))
    }

    fn explain(&self, cause: &str) -> String {
        format!("cannot read the value file {} at byte {}: {cause}", self.file.name, self.offset)
    }
}

/// Passes the position and verified content of each record to `visit`, in order. Blocks, and holds
/// all records in memory. Neighbours share a read if the references are sorted by ID.
pub fn read_sorted(
    store: &ValueStore,
    references: &[&Reference],
    mut visit: impl FnMut(usize, Result<Cow<'_, [u8]>, String>),
) {
    let mut runs: Vec<(Range<usize>, Range<u64>)> = Vec::new();
    for (at, reference) in references.iter().enumerate() {
        let pages = reference.pages();
        match runs.last_mut() {
            Some((members, run))
                if references[members.start].file.id == reference.file.id
                    && (run.start..run.end + GAP_BYTES_MAX).contains(&pages.start)
                    && pages.end - run.start <= TIER_BATCH_BYTES as u64 =>
            {
                (members.end, run.end) = (at + 1, run.end.max(pages.end))
            }
            _ => runs.push((at..at + 1, pages)),
        }
    }
    let buffers = vec![OnceLock::new(); runs.len()];
    store.volume.overlap(runs.len(), &|at| {
        let (members, run) = &runs[at];
        let read =
            references[members.start].file.raw.read(run.start, (run.end - run.start) as usize);
        _ = buffers[at].set(read.unwrap_or_default());
    });
    for ((members, run), pages) in runs.into_iter().zip(buffers) {
        let pages = pages.into_inner().unwrap_or_default();
        for at in members {
            // A bad sector fails only its own records.
            let alone = |_| references[at].read_content().map(Cow::Owned);
            visit(at, references[at].content_in(run.start, &pages).or_else(alone));
        }
    }
}
