//! Top-k sketches: rows of decaying counters, a heap of k entries, and the names of their items.

use super::{Fields, GROWTH_BYTES, Kind, MALFORMED, Sketch, words};
use crate::classes::Classes;
use crate::hash::murmur2;
use crate::limits::{SKETCH_DEPTH_MAX, TOP_K_MAX};
use crate::rdb;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::types::{Extension, ValueType, bloom};

pub static TYPE: ValueType = ValueType {
    id: 6,
    name: "TopK-TYPE",
    module: bloom::TYPE.module,
    category: "topk",
    group: "topk",
    event_class: Classes::MODULE,
    event: Some,
    apply: |value, edit, removed| KIND.apply(value, edit, removed),
    edits: super::edits,
    rdb_versions: &[0],
    read_rdb,
    write_rdb,
    load_commands: None,
    samples: &["TOPK.RESERVE k 20 12 3 0.9", "TOPK.ADD k #@@ a b c", "TOPK.INCRBY k d#@@ 2"],
};

pub(crate) static KIND: Kind = Kind {
    value_type: &TYPE,
    cell_bytes,
    missing_error: "TopK: key does not exist",
    limit_error: "ERR Insufficient memory to create topk data structure",
};

/// The fields are k, width, depth, decay, and the bytes of names with and without gaps.
pub(crate) const K: usize = 0;
pub(crate) const DECAY: usize = 3;
pub(crate) const NAME_BYTES: usize = 4;
pub(crate) const LIVE_BYTES: usize = 5;

pub(crate) const BUCKET_BYTES: usize = 8;
pub(crate) const ENTRY_BYTES: usize = 16;
const RDB_ENTRY_BYTES: usize = 24;

/// An item in the heap.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) fingerprint: u32,
    pub(crate) count: u32,
    /// The range of its name among the names.
    pub(crate) start: u32,
    pub(crate) len: u32,
}

impl Entry {
    pub(crate) fn decode(bytes: &[u8]) -> Entry {
        let [fingerprint, count, start, len] = words(bytes);
        Entry { fingerprint, count, start, len }
    }

    pub(crate) fn encode(self) -> [[u8; 4]; 4] {
        [self.fingerprint, self.count, self.start, self.len].map(u32::to_le_bytes)
    }

    /// The empty name has a fingerprint other than 0.
    pub(crate) fn is_vacant(self) -> bool {
        (self.fingerprint, self.len) == (0, 0)
    }

    /// The offset and length of the name in the cells. A corrupt range is truncated.
    pub(crate) fn name(self, fields: &Fields) -> (usize, usize) {
        let start = fields[NAME_BYTES].min(self.start.into());
        let len = (fields[NAME_BYTES] - start).min(self.len.into());
        (entry_offset(fields, fields[K] as usize) + start as usize, len as usize)
    }
}

pub(crate) fn entry_offset(&[_, width, depth, ..]: &Fields, index: usize) -> usize {
    (width * depth) as usize * BUCKET_BYTES + index * ENTRY_BYTES
}

/// The whole heap. Even if it is corrupt, its names are no longer in total than their area.
pub(crate) fn entries(fields: &Fields, read: impl FnOnce(usize, usize) -> Vec<u8>) -> Vec<Entry> {
    let heap = read(entry_offset(fields, 0), fields[K] as usize * ENTRY_BYTES);
    let mut rest = fields[NAME_BYTES] as usize;
    let truncate = |entry: Entry| {
        let len = entry.name(fields).1.min(rest);
        rest -= len;
        Entry { len: len as u32, ..entry }
    };
    heap.chunks(ENTRY_BYTES).map(Entry::decode).map(truncate).collect()
}

pub(crate) fn fingerprint(item: &[u8]) -> u32 {
    murmur2(item, 1919)
}

pub(crate) fn is_decay(decay: f64) -> bool {
    decay > 0.0 && decay <= 1.0
}

fn cell_bytes(
    fields @ &[k, width, depth, decay, name_bytes, live_bytes, ..]: &Fields,
) -> Option<u64> {
    let is_valid = (1..=TOP_K_MAX).contains(&k)
        && (1..1 << 32).contains(&width)
        && (1..=SKETCH_DEPTH_MAX).contains(&depth)
        && is_decay(f64::from_bits(decay))
        && name_bytes.max(live_bytes) < 1 << 48;
    let len = || entry_offset(fields, k as usize) as u64 + name_bytes;
    is_valid.then(|| len().next_multiple_of(GROWTH_BYTES))
}

fn write_rdb(value: &Extension, out: &mut ModuleWriter<'_>) {
    let sketch @ Sketch { fields, cells } = Sketch::of(value);
    fields[..DECAY].iter().for_each(|field| out.unsigned(*field));
    out.double(f64::from_bits(fields[DECAY]));
    sketch.save(0, entry_offset(fields, 0), out);
    let heap = entries(fields, |offset, len| sketch.bytes(offset, len));
    let words = heap.iter().flat_map(|it| [it.fingerprint, it.len, 0, 0, it.count, 0]);
    out.string_with(heap.len() * RDB_ENTRY_BYTES, |out| {
        out.extend(words.flat_map(u32::to_le_bytes))
    });
    for (offset, len) in heap.iter().map(|entry| entry.name(fields)) {
        out.string_with(len + 1, |out| {
            cells.read(offset, len, out);
            out.push(0);
        });
    }
}

fn read_rdb(input: &mut ModuleReader<'_, '_>, _: u16) -> rdb::Result<Extension> {
    let k = input.unsigned()?;
    let width = input.unsigned()?;
    let depth = input.unsigned()?;
    let mut sketch = KIND.sketch([k, width, depth, input.double()?.to_bits(), 0, 0, 0, 0])?;
    sketch.load(0, entry_offset(&sketch.fields, 0), &input.string()?)?;
    let (Sketch { fields, cells }, heap) = (&mut sketch, input.string()?);
    if heap.len() != k as usize * RDB_ENTRY_BYTES {
        return Err(MALFORMED);
    }
    for (index, [fingerprint, _, _, _, count]) in
        heap.chunks(RDB_ENTRY_BYTES).map(words).enumerate()
    {
        let text = input.string()?;
        let name = text.strip_suffix(b"\0").ok_or(MALFORMED)?;
        let entry =
            Entry { fingerprint, count, start: fields[NAME_BYTES] as u32, len: name.len() as u32 };
        fields[NAME_BYTES] += name.len() as u64;
        cells.resize(KIND.sketch(*fields)?.cells.len());
        cells.write(entry_offset(fields, index), entry.encode().as_flattened());
        cells.write(entry.name(fields).0, name);
    }
    fields[LIVE_BYTES] = fields[NAME_BYTES];
    Ok(Extension::object(&TYPE, sketch))
}
