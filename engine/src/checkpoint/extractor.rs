//! Moves the values in checkpoint blocks to value files, and leaves references in their place.
//! It is the inverse of [`super::references`]. It blocks.

use std::sync::Arc;

use super::record::{self, Record};
use crate::codec::Reader;
use crate::hash::Hasher64;
use crate::image;
use crate::keyspace::Entry;
use crate::limits::TIER_BATCH_BYTES;
use crate::settings::Settings;
use crate::tier::{Appender, Mode, ValueFile};

pub struct Extractor {
    settings: Settings,
    hasher: Hasher64,
    appender: Appender,
    /// Holding them keeps them from being removed before a checkpoint refers to them.
    files: Vec<Arc<ValueFile>>,
    written_bytes: u64,
}

impl Extractor {
    /// `None` without tiering.
    pub fn new(settings: &Settings, hasher: Hasher64) -> Option<Extractor> {
        let store = settings.tiering.store.clone().filter(|_| settings.tiering.mode != Mode::No)?;
        Some(Extractor {
            settings: settings.clone(),
            hasher,
            appender: Appender::new(store),
            files: Vec::new(),
            written_bytes: 0,
        })
    }

    /// Appends a block's records to `out`. Their references are valid after [`Extractor::flush`].
    pub fn add_block(&mut self, block: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        let mut reader = Reader::new(block);
        while !reader.is_empty() {
            let start = reader.offset();
            let record = record::read(&mut reader).map_err(|error| error.to_string())?;
            if let Record::Whole { head, kind, content } = record
                && let Some(entry) = self.decode(kind, content)
                && let Some(value) = entry.resident()
                && self.settings.tiering.admits(head.key, value)
            {
                let reference = self.appender.add_value(value)?;
                if self.files.last().is_none_or(|file| !Arc::ptr_eq(file, reference.file())) {
                    self.files.push(Arc::clone(reference.file()));
                }
                record::put_whole(out, record::REFERENCE, head, &reference.encode());
            } else {
                out.extend_from_slice(&block[start..reader.offset()]);
            }
        }
        if self.appender.buffered_bytes() >= TIER_BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    pub fn flush(&mut self) -> Result<(), String> {
        self.appender.scale_files(self.written_bytes, &self.settings.tiering);
        self.written_bytes += self.appender.flush()?;
        Ok(())
    }

    /// Gives a value the encoding that loading would. The loader reports a malformed one.
    fn decode(&self, kind: u8, content: &[u8]) -> Option<Entry> {
        if kind == image::STRING {
            return Some(Entry::string(b"", content, None));
        }
        let value =
            image::read_content(kind, Reader::new(content), &self.settings.encoding, &self.hasher);
        Some(Entry::new(b"", value.ok()?, None))
    }
}
