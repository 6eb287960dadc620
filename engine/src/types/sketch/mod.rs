//! Cuckoo filters, count-min sketches, top-k sketches and t-digests, with Redis's layouts.
//!
//! Each is eight numbers (*fields*) and an array of bytes (*cells*), so all share one edit, which
//! `FORMAT.md` defines. Replay validates only the fields: no content of the cells may cause a
//! panic.
//!
//! The modules have the layout and the RDB form of each type. `command::sketch` has the algorithms.

pub mod count_min;
pub mod cuckoo;
pub mod t_digest;
#[cfg(test)]
mod tests;
pub mod top_k;

use std::ops::RangeBounds;

use super::bitmap::Bitmap;
use super::{Edits, Extension, Object, ValueType};
use crate::codec::{Reader, put_bytes, put_varint};
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::hash::murmur2;
pub(crate) use crate::limits::{BLOOM_PAGE_BYTES as PAGE_BYTES, SKETCH_BYTES_MAX};
use crate::number::{parse_f64, parse_i64};
use crate::rdb::module::ModuleWriter;
use crate::rdb::{self, RdbError};
use crate::reply::Reply;

pub(crate) type Fields = [u64; 8];

/// Cells that grow gradually do so in steps of this size, which divides a page.
const GROWTH_BYTES: u64 = 240;

const MALFORMED: RdbError = RdbError::Malformed("sketch");

/// Invariant: the fields of a stored sketch are valid, and determine the length of its cells.
#[derive(Clone)]
pub(crate) struct Sketch {
    pub(crate) fields: Fields,
    pub(crate) cells: Bitmap,
}

/// The differences between the types that shared code needs.
pub(crate) struct Kind {
    pub(crate) value_type: &'static ValueType,
    /// The length of the cells, which is positive and saturates. `None` for invalid fields.
    pub(crate) cell_bytes: fn(&Fields) -> Option<u64>,
    pub(crate) missing_error: &'static str,
    /// The beginning of the error for an exceeded limit.
    pub(crate) limit_error: &'static str,
}

impl Kind {
    fn apply(
        &self,
        value: &mut Extension,
        edit: &[u8],
        removed: &mut Vec<Extension>,
    ) -> Option<()> {
        let mut reader = Reader::new(edit);
        let (len, mask) = (reader.varint().ok()?, reader.u8().ok()?);
        let mut fields =
            if value.is_blank() { [0; 8] } else { value.as_object::<Sketch>()?.fields };
        for at in (0..fields.len()).filter(|at| mask >> at & 1 == 1) {
            fields[at] = reader.varint().ok()?;
        }
        let empty = self.sketch(fields).ok().filter(|it| it.cells.len() as u64 == len)?;
        let len = len as usize;
        if value.is_blank() {
            *value = Extension::object(self.value_type, empty);
        } else if Sketch::of(value).cells.len() > len + 64 * PAGE_BYTES {
            removed.push(value.snapshot());
        }
        value.with_object(|sketch: &mut Sketch| {
            sketch.fields = fields;
            if len != sketch.cells.len() {
                sketch.cells.resize(len);
            }
            while !reader.is_empty() {
                let (offset, bytes) = (reader.varint().ok()? as usize, reader.bytes().ok()?);
                len.checked_sub(offset)?.checked_sub(bytes.len())?;
                sketch.cells.write(offset, bytes);
            }
            Some(())
        })?
    }

    /// A sketch whose cells are zero. It allocates nothing.
    fn sketch(&self, fields: Fields) -> rdb::Result<Sketch> {
        match (self.cell_bytes)(&fields).ok_or(MALFORMED)? {
            len @ ..=SKETCH_BYTES_MAX => Ok(Sketch { fields, cells: Bitmap::new(len as usize) }),
            _ => Err(RdbError::TooLarge),
        }
    }

    pub(crate) fn check_limit(&self, name: &str, value: u64, max: u64) -> CommandResult {
        let text =
            || format!("{}: {name} would be {value}, and the limit is {max}", self.limit_error);
        if value <= max { Ok(()) } else { Err(CommandError::from_text(text())) }
    }
}

impl Sketch {
    pub(crate) fn of(value: &Extension) -> &Sketch {
        value.as_object().expect("the type was checked")
    }

    fn bytes(&self, offset: usize, len: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.cells.read(offset, len, &mut bytes);
        bytes
    }

    /// Writes cells as a string of an RDB value.
    fn save(&self, offset: usize, len: usize, out: &mut ModuleWriter<'_>) {
        out.string_with(len, |out| self.cells.read(offset, len, out));
    }

    /// Takes cells from a string of an RDB value, which must have `len` bytes.
    fn load(&mut self, offset: usize, len: usize, bytes: &[u8]) -> rdb::Result<()> {
        (bytes.len() == len).then(|| self.cells.write(offset, bytes)).ok_or(MALFORMED)
    }
}

impl Object for Sketch {
    fn snapshot(&self) -> Box<dyn Object> {
        Box::new(self.clone())
    }

    fn memory_bytes(&self) -> usize {
        self.cells.memory_bytes()
    }

    fn drain_slice(&mut self, mut max: usize) -> bool {
        self.cells.drain(&mut max)
    }
}

crate::defrag::relocate_fields!(Sketch: cells);

fn edits(value: &Extension) -> Edits {
    let Sketch { fields, cells } = Sketch::of(value).clone();
    let create = begin_edit(cells.len(), &[0; 8], &fields);
    let writes = (0..cells.len().div_ceil(PAGE_BYTES)).filter_map(move |number| {
        let page = cells.page(number).filter(|page| **page != [0; PAGE_BYTES][..page.len()])?;
        let mut edit = begin_edit(cells.len(), &fields, &fields);
        put_write(&mut edit, number * PAGE_BYTES, page);
        Some(edit)
    });
    Box::new(std::iter::once(create).chain(writes))
}

pub(crate) fn begin_edit(len: usize, old: &Fields, new: &Fields) -> Vec<u8> {
    let (mut edit, changed) = (Vec::with_capacity(96), (0..8).filter(|at| old[*at] != new[*at]));
    put_varint(&mut edit, len as u64);
    edit.push(changed.clone().fold(0, |mask, at| mask | 1 << at));
    changed.for_each(|at| put_varint(&mut edit, new[at]));
    edit
}

pub(crate) fn put_write(edit: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    put_varint(edit, offset as u64);
    put_bytes(edit, bytes);
}

/// The index of an item's counter in each row of a count-min or top-k sketch.
pub(crate) fn positions(item: &[u8], width: u64, depth: u64) -> impl Iterator<Item = usize> {
    (0..depth).map(move |row| (row * width + u64::from(murmur2(item, row as u32)) % width) as usize)
}

/// The first `N` little-endian words.
pub(crate) fn words<const N: usize>(bytes: &[u8]) -> [u32; N] {
    std::array::from_fn(|at| u32::from_le_bytes(bytes.as_chunks().0[at]))
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Writes entries of a map.
pub(crate) fn reply_pairs(reply: &mut Reply<'_>, pairs: &[(&str, u64)]) {
    for (name, value) in pairs {
        reply.simple(name);
        reply.integer(*value as i64);
    }
}

pub(crate) fn integer(word: &[u8], error: &'static str) -> Result<i64, CommandError> {
    parse_i64(word).ok_or(CommandError::new(error))
}

pub(crate) fn within(
    word: &[u8],
    range: impl RangeBounds<u64>,
    error: &'static str,
) -> Result<u64, CommandError> {
    let number = u64::try_from(integer(word, error)?).ok();
    number.filter(|it| range.contains(it)).ok_or(CommandError::new(error))
}

pub(crate) fn double(word: &[u8], error: &'static str) -> Result<f64, CommandError> {
    parse_f64(word).ok_or(CommandError::new(error))
}

pub(crate) fn require(holds: bool, error: &'static str) -> CommandResult {
    if holds { Ok(()) } else { Err(CommandError::new(error)) }
}

pub(crate) fn require_arity(fits: bool, command: &str) -> CommandResult {
    if fits { Ok(()) } else { Err(wrong_arity(command)) }
}
