//! Appends records to a file of its own, and begins another when that is full. It blocks.
//!
//! Invariant: no page is written twice. So a torn write damages no earlier record, and no nonce
//! repeats.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::record;
use super::reference::{Reference, Summary};
use super::store::{PAGE_BYTES, ValueFile, ValueStore};
use crate::image;
use crate::keyspace::ValueRef;
use crate::limits::{TIER_BATCH_BYTES, VALUE_FILE_BYTES_MAX};

/// After this many incompressible values in a row, only one in as many is tried.
const COMPRESSION_SAMPLE: usize = 16;

pub struct Appender {
    pub(super) store: Arc<ValueStore>,
    pub(super) file: Option<Arc<ValueFile>>,
    pub(super) file_bytes_max: u64,
    buffer: Vec<u8>,
    incompressible_count: usize,
    /// The length of the last record, as an estimate of the next.
    last_len: usize,
}

impl Appender {
    pub fn new(store: Arc<ValueStore>) -> Appender {
        Appender {
            store,
            file: None,
            file_bytes_max: VALUE_FILE_BYTES_MAX,
            buffer: Vec::new(),
            incompressible_count: 0,
            last_len: 0,
        }
    }

    /// Buffers a value. The reference is valid once [`Appender::flush`] has succeeded.
    pub(crate) fn add_value(&mut self, value: ValueRef<'_>) -> Result<Reference, String> {
        let (mut image, (value, form)) = (Vec::new(), record::stored_form(value));
        image::write(value, &mut image);
        self.add_image(Summary::of(value), form, &image)
    }

    pub(super) fn add_image(
        &mut self,
        mut summary: Summary,
        form: u8,
        image: &[u8],
    ) -> Result<Reference, String> {
        summary.digest = record::digest(image).expect("it is the image of a value");
        let (failures, mut is_compressed) = (self.incompressible_count, false);
        let should_compress =
            failures < COMPRESSION_SAMPLE || failures.is_multiple_of(COMPRESSION_SAMPLE);
        let added = self.add(summary, |out| {
            is_compressed = record::put_content(form, image, should_compress, out)
        });
        self.incompressible_count = if is_compressed { 0 } else { failures + 1 };
        added
    }

    pub(super) fn add(
        &mut self,
        summary: Summary,
        write_content: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Reference, String> {
        if self.buffer.is_empty()
            && self.file.as_ref().is_some_and(|it| self.store.has_outdated_key(&it.name))
        {
            self.close();
        }
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(self.store.create(self.store.next_id())?),
        };
        file.is_open.store(true, Relaxed);
        let start = padded(self.buffer.len(), self.last_len);
        self.buffer.resize(start, 0);
        let offset = u32::try_from(file.size_bytes.load(Relaxed) + start as u64)
            .expect("files and batches are bounded");
        record::seal(file, offset, &mut self.buffer, write_content);
        self.last_len = self.buffer.len() - start;
        Ok(Reference { file: Arc::clone(file), offset, len: self.last_len as u32, summary })
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Writes the buffered records to stable storage, and returns their size.
    pub fn flush(&mut self) -> Result<u64, String> {
        let mut bytes = std::mem::take(&mut self.buffer);
        let Some(file) = self.file.as_ref().filter(|_| !bytes.is_empty()) else { return Ok(0) };
        bytes.resize(bytes.len().next_multiple_of(PAGE_BYTES), 0);
        let (offset, len) = (file.size_bytes.load(Relaxed), bytes.len() as u64);
        let result = file
            .raw
            .write(offset, &bytes)
            .map_err(|error| format!("cannot write the value file {}: {error}", file.name));
        file.size_bytes.store(offset + len, Relaxed);
        if result.is_err() || offset + len >= self.file_bytes_max {
            self.close();
        }
        bytes.clear();
        bytes.shrink_to(2 * TIER_BATCH_BYTES);
        self.buffer = bytes;
        result.map(|()| len)
    }

    pub(super) fn free_buffer(&mut self) {
        self.buffer.shrink_to_fit();
    }

    /// Ends the current file. Does not block.
    pub(super) fn close(&mut self) {
        if let Some(file) = self.file.take() {
            file.is_open.store(false, Relaxed);
        }
    }
}

/// Where a record of `len` bytes begins after `end`: on the next page, if that saves reading one
/// and wastes little.
fn padded(end: usize, len: usize) -> usize {
    let next_page = end.next_multiple_of(PAGE_BYTES);
    let saves_page = (end % PAGE_BYTES + len).div_ceil(PAGE_BYTES) > len.div_ceil(PAGE_BYTES);
    if saves_page && next_page - end <= len / 16 { next_page } else { end }
}

impl Drop for Appender {
    fn drop(&mut self) {
        self.close();
    }
}
