//! The address of a record, and the part of a key's allocation that holds it.
//!
//! A slot counts itself in its file while it exists. So no path can leak disk space, whether it is
//! a deletion, an undo log, a split or a discarded shard.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::store::ValueFile;
use crate::image;
use crate::keyspace::ValueRef;
use crate::types::ValueType;

/// A file's ID, and an offset in it.
pub type RecordId = (u64, u32);

const ENCODED_BYTES: usize = 23;
/// Type codes from this one on stand for extension types.
const FIRST_EXTENSION: u8 = 128;

/// What is known of a value without reading it.
#[derive(Clone, Copy, Default)]
#[repr(C, packed)]
pub(super) struct Summary {
    /// Equal for equal values on all nodes, so that a copy from elsewhere can be verified.
    pub digest: u32,
    /// The value's size in memory, as the upper half of an `f32`.
    size: u16,
    type_code: u8,
}

#[derive(Clone)]
pub struct Reference {
    pub(super) file: Arc<ValueFile>,
    pub(super) offset: u32,
    pub(super) len: u32,
    pub(super) summary: Summary,
}

/// Without a file, `offset` and `len` hold the ticket of a write in progress, or 0.
#[derive(Default)]
pub(crate) struct Slot {
    file: Option<Arc<ValueFile>>,
    offset: u32,
    len: u32,
    summary: Summary,
    flags: Cell<u8>,
}

const _: () = assert!(size_of::<Slot>() == 24);

#[derive(Clone, Copy)]
pub(crate) enum Flag {
    /// Fixed when the slot is created.
    Cold = 1,
    /// A read is in progress, whose result is to stay in memory.
    Loading = 2,
    /// The value was loaded and not used yet. The next sweep spares it.
    Fresh = 4,
    Unreadable = 8,

    /// Unreadable, and replay has skipped an edit. Even the key and its expiry may be outdated.
    Stale = 16,
    /// A sweep has spared the fresh value. Later ones take it last.
    Spared = 32,
}

impl Summary {
    /// Without the digest.
    pub(super) fn of(value: ValueRef<'_>) -> Summary {
        let type_code = match value {
            ValueRef::Extension(value) => FIRST_EXTENSION + value.kind().id,
            other => image::kind_of(other),
        };
        Summary {
            digest: 0,
            size: ((value.plain_bytes() as f32).to_bits() >> 16) as u16,
            type_code,
        }
    }

    fn value_bytes(self) -> usize {
        f32::from_bits(u32::from(self.size) << 16) as u32 as usize
    }

    fn type_name(self) -> Option<&'static str> {
        match self.type_code.checked_sub(FIRST_EXTENSION) {
            Some(id) => ValueType::by_id(id).map(|kind| kind.name),
            None => ["string", "list", "set", "hash", "zset"]
                .get(usize::from(self.type_code).checked_sub(1)?)
                .copied(),
        }
    }
}

impl Reference {
    pub fn id(&self) -> RecordId {
        (self.file.id, self.offset)
    }

    pub fn file(&self) -> &Arc<ValueFile> {
        &self.file
    }

    /// About the memory that the value takes, and at least the size of its record.
    pub fn value_bytes(&self) -> usize {
        self.summary.value_bytes().max(self.len as usize)
    }

    pub(crate) fn encode(&self) -> [u8; ENCODED_BYTES] {
        let (mut bytes, Summary { digest, size, type_code }) = ([0; ENCODED_BYTES], self.summary);
        bytes[0] = type_code;
        bytes[1..3].copy_from_slice(&size.to_le_bytes());
        bytes[3..7].copy_from_slice(&self.len.to_le_bytes());
        bytes[7..15].copy_from_slice(&self.file.id.to_be_bytes());
        bytes[15..19].copy_from_slice(&self.offset.to_le_bytes());
        bytes[19..].copy_from_slice(&digest.to_le_bytes());
        bytes
    }

    /// The ID of the file in an encoded reference.
    pub(crate) fn file_id(bytes: &[u8]) -> Option<u64> {
        bytes.get(7..)?.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// The record's place in that file. It is empty for a value that was given up.
    pub(crate) fn extent(bytes: &[u8]) -> Option<Range<u32>> {
        let field = |at| bytes.get(at..)?.first_chunk().copied().map(u32::from_le_bytes);
        let (len, offset) = (field(3)?, field(15)?);
        Some(if len == 1 { 0..0 } else { offset..offset.saturating_add(len) })
    }

    pub(crate) fn decode(
        bytes: &[u8],
        find: impl FnOnce(u64) -> Option<Arc<ValueFile>>,
    ) -> Result<Reference, String> {
        const MALFORMED: &str = "a reference to a value file is malformed";
        let id =
            Reference::file_id(bytes).filter(|_| bytes.len() == ENCODED_BYTES).ok_or(MALFORMED)?;
        let [len, offset, digest] =
            [3, 15, 19].map(|at| u32::from_le_bytes(std::array::from_fn(|byte| bytes[at + byte])));
        let summary =
            Summary { digest, size: u16::from_le_bytes([bytes[1], bytes[2]]), type_code: bytes[0] };
        summary
            .type_name()
            .filter(|_| (1..=super::record::BYTES_MAX).contains(&(len as usize)))
            .ok_or(MALFORMED)?;
        let file =
            find(id).ok_or_else(|| format!("the value file {id:016x}*.values is missing"))?;
        if Reference::extent(bytes).is_some_and(|it| file.is_truncated_before(it.end)) {
            return Err(format!("the value file {} is truncated", file.name));
        }
        Ok(Reference { file, offset, len, summary })
    }
}

impl Slot {
    pub(crate) fn new(Reference { file, offset, len, summary }: Reference, is_cold: bool) -> Slot {
        let slot = Slot { file: Some(file), offset, len, summary, flags: Cell::new(0) };
        slot.set(Flag::Cold, is_cold);
        slot.count(1);
        slot
    }

    /// Marks a value as being written. A change of the value removes the mark.
    pub(crate) fn writing(ticket: u64) -> Slot {
        let mut slot = Slot::default();
        slot.offset = ticket as u32;
        slot.len = (ticket >> 32) as u32;
        slot
    }

    pub(crate) fn ticket(&self) -> u64 {
        if self.file.is_some() { 0 } else { u64::from(self.len) << 32 | u64::from(self.offset) }
    }

    pub(crate) fn id(&self) -> Option<RecordId> {
        Some((self.file.as_ref()?.id, self.offset))
    }

    pub(crate) fn reference(&self) -> Option<Reference> {
        Some(Reference {
            file: self.file.clone()?,
            offset: self.offset,
            len: self.len,
            summary: self.summary,
        })
    }

    pub(crate) fn type_name(&self) -> &'static str {
        self.summary.type_name().expect("a reference has a known type")
    }

    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.get() & flag as u8 != 0
    }

    /// Returns the previous state.
    pub(crate) fn set(&self, flag: Flag, is_set: bool) -> bool {
        let others = self.flags.get() & !(flag as u8);
        self.flags.replace(if is_set { others | flag as u8 } else { others }) & flag as u8 != 0
    }

    fn count(&self, sign: i64) {
        let Some(file) = &self.file else { return };
        file.live_bytes.fetch_add((sign * i64::from(self.len)) as u64, Relaxed);
        if self.has(Flag::Cold) {
            file.cold_count.fetch_add(sign as u64, Relaxed);
            file.cold_bytes.fetch_add((sign * self.summary.value_bytes() as i64) as u64, Relaxed);
        }
    }
}

impl Clone for Slot {
    fn clone(&self) -> Slot {
        let slot = Slot { file: self.file.clone(), flags: self.flags.clone(), ..*self };
        slot.count(1);
        slot
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.count(-1);
    }
}
