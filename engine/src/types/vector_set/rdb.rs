//! The RDB encoding of `FORMAT.md`. It contains the graph, so neither side has to rebuild it.

use std::collections::HashMap;

use super::TYPE;
use super::data::{LEVEL_COUNT, VectorSet};
use super::edits::Element;
use super::shape::Shape;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::rdb::{RdbError, Result, require};
use crate::types::Extension;

const HAS_PROJECTION: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;

/// Early releases of Redis store no M.
const M_UNSTORED: u64 = 16;

const INVALID_HEAD: &str = "head of a vector set";
const INVALID_ELEMENT: &str = "element of a vector set";
const INVALID_LINKS: &str = "links of a vector set";

/// The graph while it is read.
#[derive(Default)]
struct Graph {
    /// The id here for each id of the payload.
    ids: HashMap<u64, u32>,
    /// A hash of each link is added at its first end, and subtracted at its second.
    balance: u64,
}

pub(super) fn write(value: &Extension, out: &mut ModuleWriter<'_>) {
    let set = VectorSet::of(value);
    let [quantization, m, dimensions, input_dimensions] = set.shape.numbers();
    let head = [dimensions, set.count() as u64, quantization | m << 8];
    head.into_iter().for_each(|number| out.unsigned(number));
    if out.is_for_digest() {
        return write_digest(set, out);
    }
    let has_attributes = set.attribute_count() > 0;
    let flags = [(input_dimensions > 0, HAS_PROJECTION), (has_attributes, HAS_ATTRIBUTES)];
    out.unsigned(flags.into_iter().map(|(is_set, flag)| u64::from(is_set) * flag).sum());
    if input_dimensions > 0 {
        out.unsigned(input_dimensions);
        out.string_with(4 * set.shape.projection_entries(), |out| out.extend(matrix(set.shape)));
    }
    let mut numbers = Vec::new();
    for id in 0..set.count() as u32 {
        out.string(set.name(id));
        if has_attributes {
            out.string(set.attributes(id).unwrap_or_default());
        }
        let (range, norm, components) = set.shape.parts_of(set.row(id));
        out.string(components);
        numbers.extend([u64::from(id) + 1, set.level(id) as u64]);
        for level in 0..=set.level(id) {
            let (links, usual_room) = (set.links(id, level), m << u32::from(level == 0));
            numbers.extend([links.len() as u64, usual_room.max(links.len() as u64)]);
            numbers.extend(links.iter().map(|other| u64::from(*other) + 1));
        }
        numbers.push(u64::from(range.to_bits()) << 32 | u64::from(norm.to_bits()));
        out.unsigned(numbers.len() as u64);
        numbers.drain(..).for_each(|number| out.unsigned(number));
    }
}

/// Omits the ids, links and scales, which differ in a copy that was made with VADD.
fn write_digest(set: &VectorSet, out: &mut ModuleWriter<'_>) {
    out.unsigned(set.shape.input_dimensions as u64);
    set.scan_names(&[], |name, id| {
        let (_, _, components) = set.shape.parts_of(set.row(id));
        let parts = [name, set.attributes(id).unwrap_or_default(), components];
        parts.into_iter().for_each(|part| out.string(part));
        true
    });
}

fn matrix(shape: Shape) -> impl Iterator<Item = u8> {
    let (entry, width) = (shape.projection(), shape.input_dimensions);
    (0..shape.projection_entries()).flat_map(move |at| entry(at / width, at % width).to_le_bytes())
}

pub(super) fn read(reader: &mut ModuleReader<'_, '_>, _: u16) -> Result<Extension> {
    let (dimensions, count) = (reader.unsigned()?, reader.unsigned()?);
    let (settings, flags) = (reader.unsigned()?, reader.unsigned()?);
    let has_projection = flags & HAS_PROJECTION != 0;
    let input_dimensions = if has_projection { reader.unsigned()? } else { 0 };
    let m = if settings >> 8 == 0 { M_UNSTORED } else { settings >> 8 };
    let shape = Shape::from_numbers([settings & 0xff, m, dimensions, input_dimensions]);
    let shape = shape.filter(|_| count > 0).ok_or(RdbError::Malformed(INVALID_HEAD))?;
    if has_projection {
        let is_known = reader.string()?.iter().copied().eq(matrix(shape));
        require(is_known, "projection of a vector set")?;
    }
    let (mut set, mut graph) = (VectorSet::new(shape), Graph::default());
    for _ in 0..count {
        // With a large M, an element takes far more memory than input.
        reader.untagged().expand(4 * shape.links_max(0) as u64)?;
        let name = &reader.string()?;
        let attributes = (flags & HAS_ATTRIBUTES != 0).then(|| reader.string()).transpose()?;
        let attributes = attributes.as_deref().filter(|it| !it.is_empty());
        let components = reader.string()?;
        let (links, scales) = graph.read_element(reader, shape)?;
        let row = &[&scales.rotate_left(32).to_le_bytes(), &components[..]].concat();
        let element = Element { name, attributes, shape, row, links };
        require(set.add(&element).is_some(), INVALID_ELEMENT)?;
    }
    require(graph.balance == 0, INVALID_LINKS)?;
    Ok(Extension::object(&TYPE, set))
}

impl Graph {
    /// Returns the links to earlier elements, and the bits of the range and the norm.
    fn read_element(
        &mut self,
        reader: &mut ModuleReader<'_, '_>,
        shape: Shape,
    ) -> Result<(Vec<Vec<u32>>, u64)> {
        let mut remaining = reader.unsigned()?;
        let mut next = || {
            remaining = remaining.checked_sub(1).ok_or(RdbError::Malformed(INVALID_ELEMENT))?;
            reader.unsigned()
        };
        let (id, word) = (next()?, next()?);
        let (top, version) = ((word & 0xff) as usize, word >> 24);
        require(top < LEVEL_COUNT && version <= 1, INVALID_ELEMENT)?;
        let mut levels = vec![Vec::new(); 1 + top];
        for (level, earlier) in levels.iter_mut().enumerate() {
            let (count, _room) = (next()?, next()?);
            require(count <= shape.links_max(level) as u64, INVALID_LINKS)?;
            for _ in 0..count {
                let other = next()?;
                let link = [id.min(other), id.max(other), level as u64];
                let hash = xxhash_rust::xxh3::xxh3_64(bytemuck::cast_slice(&link));
                let known = self.ids.get(&other).inspect(|known| earlier.push(**known));
                let change = if known.is_some() { hash.wrapping_neg() } else { hash };
                self.balance = self.balance.wrapping_add(change);
            }
            earlier.sort_unstable();
            if version == 1 {
                let _longest_link = next()?;
            }
        }
        let (scales, new_id) = (next()?, self.ids.len() as u32);
        require(remaining == 0 && self.ids.insert(id, new_id).is_none(), INVALID_ELEMENT)?;
        Ok((levels, scales))
    }
}
