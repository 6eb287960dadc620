//! The encodings of `FORMAT.md`: edits, the header and chunks of SCANDUMP, and RDB.

use super::TYPE;
use super::filter::{Filter, Layer, Shape};
use crate::codec::{Reader, put_varint};
use crate::limits::{BLOOM_BYTES_MAX, BLOOM_CHUNK_BYTES, BLOOM_PAGE_BYTES};
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::rdb::{self, RdbError};
use crate::types::{Edits, Extension, SendCommand};

/// The first byte of an edit.
pub(crate) const CREATE: u8 = 1;
pub(crate) const GROW: u8 = 2;
pub(crate) const ADD: u8 = 3;
const WRITE: u8 = 4;

pub(crate) fn apply(value: &mut Extension, edit: &[u8], _: &mut Vec<Extension>) -> Option<()> {
    let (&code, arguments) = edit.split_first()?;
    if code == CREATE && value.is_blank() {
        *value = Extension::object(&TYPE, parse_header(arguments)?);
        return Some(());
    }
    let mut reader = Reader::new(arguments);
    value.with_object(|filter: &mut Filter| match code {
        GROW => filter.push(read_shape(&mut reader).filter(|_| reader.is_empty())?).map(drop),
        ADD => {
            let layer = filter.layers.last_mut().filter(|layer| !layer.shape.is_full())?;
            while !reader.is_empty() {
                let bit = reader.varint().ok().filter(|bit| *bit < layer.shape.bits)?;
                layer.bitmap.set(bit as usize);
            }
            layer.shape.items += 1;
            Some(())
        }
        WRITE => {
            let bitmap = &mut filter.layers.get_mut(reader.varint().ok()? as usize)?.bitmap;
            let (offset, bytes) = (reader.varint().ok()? as usize, reader.rest());
            (bytes.len() <= bitmap.len().checked_sub(offset)?).then(|| bitmap.write(offset, bytes))
        }
        _ => None,
    })?
}

pub(crate) fn edits(value: &Extension) -> Edits {
    let filter = Filter::of(value).clone();
    let create = [&[CREATE][..], &header(&filter)].concat();
    let writes = filter.layers.into_iter().enumerate().flat_map(|(index, Layer { bitmap, .. })| {
        (0..bitmap.len().div_ceil(BLOOM_PAGE_BYTES)).filter_map(move |number| {
            Some(write_edit(index, number * BLOOM_PAGE_BYTES, bitmap.page(number)?))
        })
    });
    Box::new(std::iter::once(create).chain(writes))
}

pub(crate) fn write_edit(layer: usize, offset: usize, bytes: &[u8]) -> Vec<u8> {
    let mut edit = vec![WRITE];
    put_varint(&mut edit, layer as u64);
    put_varint(&mut edit, offset as u64);
    edit.extend_from_slice(bytes);
    edit
}

pub(crate) fn header(filter: &Filter) -> Vec<u8> {
    let mut out = filter.sum(|shape| shape.items).to_le_bytes().to_vec();
    let fields = [filter.layers.len() as u32, filter.options, filter.expansion];
    out.extend(fields.into_iter().flat_map(u32::to_le_bytes));
    filter.layers.iter().for_each(|layer| put_shape(&mut out, &layer.shape));
    out
}

/// The filter of a header, with all bits zero.
pub(crate) fn parse_header(header: &[u8]) -> Option<Filter> {
    let reader = &mut Reader::new(header);
    let (items, count) = (unsigned(reader, 8)?, unsigned(reader, 4)?);
    let mut filter = Filter::new(unsigned(reader, 4)? as u32, unsigned(reader, 4)? as u32)?;
    for _ in 0..count {
        filter.push(read_shape(reader)?)?;
    }
    (count > 0 && reader.is_empty() && items == filter.sum(|shape| shape.items)).then_some(filter)
}

pub(crate) fn put_shape(out: &mut Vec<u8>, shape: &Shape) {
    out.extend([shape.bytes(), shape.bits, shape.items].into_iter().flat_map(u64::to_le_bytes));
    out.extend([shape.error_rate, shape.bits_per_item].into_iter().flat_map(f64::to_le_bytes));
    out.extend((shape.hashes as u32).to_le_bytes());
    out.extend(shape.capacity.to_le_bytes());
    out.push(shape.log_bits as u8);
}

fn read_shape(reader: &mut Reader<'_>) -> Option<Shape> {
    let bytes = unsigned(reader, 8)?;
    let shape = Shape {
        bits: unsigned(reader, 8)?,
        items: unsigned(reader, 8)?,
        error_rate: f64::from_bits(unsigned(reader, 8)?),
        bits_per_item: f64::from_bits(unsigned(reader, 8)?),
        hashes: unsigned(reader, 4)?,
        capacity: unsigned(reader, 8)?,
        log_bits: unsigned(reader, 1)?,
    };
    (bytes == shape.bytes()).then_some(shape)
}

/// A little-endian integer of `len` bytes.
fn unsigned(reader: &mut Reader<'_>, len: u32) -> Option<u64> {
    (0..len).try_fold(0, |value, nth| Some(value | u64::from(reader.u8().ok()?) << (8 * nth)))
}

/// The next iterator and the chunk that SCANDUMP returns. `None` after the last chunk.
pub(crate) fn chunk(filter: &Filter, iterator: i64) -> Option<(i64, Vec<u8>)> {
    if iterator == 0 {
        return Some((1, header(filter)));
    }
    let (index, offset) = filter.locate(usize::try_from(iterator).ok()? - 1)?;
    let (bitmap, mut bytes) = (&filter.layers[index].bitmap, Vec::new());
    bitmap.read(offset, BLOOM_CHUNK_BYTES.min(bitmap.len() - offset), &mut bytes);
    Some((iterator + bytes.len() as i64, bytes))
}

pub(crate) fn load_commands(value: &Extension, key: &[u8], send: SendCommand<'_>) {
    let filter = Filter::of(value);
    for (iterator, bytes) in std::iter::successors(chunk(filter, 0), |it| chunk(filter, it.0)) {
        send(&[b"BF.LOADCHUNK", key, iterator.to_string().as_bytes(), &bytes]);
    }
}

pub(crate) fn write_rdb(value: &Extension, out: &mut ModuleWriter<'_>) {
    let filter = Filter::of(value);
    out.unsigned(filter.sum(|shape| shape.items));
    out.unsigned(filter.layers.len() as u64);
    out.unsigned(filter.options.into());
    out.unsigned(filter.expansion.into());
    for Layer { shape, bitmap } in &filter.layers {
        out.unsigned(shape.capacity);
        out.double(shape.error_rate);
        out.unsigned(shape.hashes);
        out.double(shape.bits_per_item);
        out.unsigned(shape.bits);
        out.unsigned(shape.log_bits);
        out.string_with(bitmap.len(), |out| bitmap.read(0, bitmap.len(), out));
        out.unsigned(shape.items);
    }
}

pub(crate) fn read_rdb(input: &mut ModuleReader<'_, '_>, version: u16) -> rdb::Result<Extension> {
    const INVALID: RdbError = RdbError::Malformed("Bloom filter");
    let narrow = |number: u64| u32::try_from(number).map_err(|_| INVALID);
    let items = input.unsigned()?;
    let count = input.unsigned()?;
    let options = input.unsigned()?;
    let expansion = if version < 4 { 2 } else { narrow(input.unsigned()?)? };
    let mut filter = Filter::new(narrow(options)?, expansion).ok_or(INVALID)?;
    for _ in 0..count {
        let shape = Shape {
            capacity: input.unsigned()?,
            error_rate: input.double()?,
            hashes: input.unsigned()?,
            bits_per_item: input.double()?,
            bits: input.unsigned()?,
            log_bits: input.unsigned()?,
            items: 0,
        };
        if filter.sum(Shape::bytes) + shape.bytes() > BLOOM_BYTES_MAX {
            return Err(RdbError::TooLarge);
        }
        let (bytes, items) = (input.string()?, input.unsigned()?);
        // Old writers recorded no bit count for a power of two.
        let bits = if shape.log_bits == 0 { shape.bits } else { 8 * bytes.len() as u64 };
        let layer = filter.push(Shape { items, bits, ..shape });
        layer.filter(|it| it.bitmap.len() == bytes.len()).ok_or(INVALID)?.bitmap.write(0, &bytes);
    }
    let is_complete = count > 0 && items == filter.sum(|shape| shape.items);
    is_complete.then(|| Extension::object(&TYPE, filter)).ok_or(INVALID)
}
