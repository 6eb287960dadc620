//! Cuckoo filters (Fan and others, 2014): layers of buckets that hold one-byte fingerprints.

use super::{Fields, Kind, MALFORMED, Sketch, little_endian};
use crate::classes::Classes;
use crate::limits::{BLOOM_CHUNK_BYTES, CUCKOO_LAYERS_MAX};
use crate::rdb;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::types::SendCommand;
use crate::types::{Extension, ValueType, bloom};

pub static TYPE: ValueType = ValueType {
    id: 4,
    name: "MBbloomCF",
    module: bloom::TYPE.module,
    category: "cuckoo",
    group: "cf",
    event_class: Classes::MODULE,
    event: Some,
    apply: |value, edit, removed| KIND.apply(value, edit, removed),
    edits: super::edits,
    rdb_versions: &[4],
    read_rdb,
    write_rdb,
    load_commands: Some(load_commands),
    samples: &[
        "CF.RESERVE k 64 EXPANSION 8",
        "CF.ADD k #",
        "CF.ADDNX k a",
        "CF.INSERT k ITEMS b#",
        "CF.INSERTNX k ITEMS c @@",
        "CF.DEL k b#",
        "CF.COMPACT k",
        "CF.LOADCHUNK k 9 #",
    ],
};

pub(crate) static KIND: Kind = Kind {
    value_type: &TYPE,
    cell_bytes,
    missing_error: "ERR not found",
    limit_error: "ERR Insufficient memory",
};

/// The fields, in the order of RDB. `BUCKETS` is that of the first layer.
pub(crate) const LAYERS: usize = 0;
const BUCKETS: usize = 1;
pub(crate) const ITEMS: usize = 2;
pub(crate) const DELETES: usize = 3;
pub(crate) const BUCKET_SIZE: usize = 4;
pub(crate) const KICKS: usize = 5;
pub(crate) const EXPANSION: usize = 6;

/// The fields in the header of SCANDUMP, with their lengths.
const HEADER: [(usize, usize); 7] = [
    (ITEMS, 8),
    (BUCKETS, 8),
    (DELETES, 8),
    (LAYERS, 8),
    (BUCKET_SIZE, 2),
    (KICKS, 2),
    (EXPANSION, 2),
];

#[derive(Clone, Copy)]
pub(crate) struct Layer {
    pub(crate) offset: usize,
    pub(crate) buckets: usize,
    pub(crate) bucket_size: usize,
}

impl Layer {
    /// The fields must be valid, and within the size limit.
    pub(crate) fn nth(fields: &Fields, index: u64) -> Layer {
        let [_, first, _, _, bucket_size, _, expansion, _] = fields.map(|it| it as usize);
        let buckets = first * expansion.pow(index as u32);
        let before = match expansion {
            ..=1 => first * index as usize,
            _ => (buckets - first) / (expansion - 1),
        };
        Layer { offset: before * bucket_size, buckets, bucket_size }
    }

    pub(crate) fn all(fields: Fields) -> impl DoubleEndedIterator<Item = Layer> {
        (0..fields[LAYERS]).map(move |index| Layer::nth(&fields, index))
    }

    pub(crate) fn len(self) -> usize {
        self.buckets * self.bucket_size
    }
}

pub(crate) fn cell_bytes(
    &[layers, buckets, _, _, bucket_size, kicks, expansion, _]: &Fields,
) -> Option<u64> {
    let is_valid = (1..=CUCKOO_LAYERS_MAX).contains(&layers)
        && buckets.is_power_of_two()
        && (1..=255).contains(&bucket_size)
        && (1..=65_535).contains(&kicks)
        && expansion <= 32_768
        && (expansion.is_power_of_two() || (expansion, layers) == (0, 1));
    let first = buckets.saturating_mul(bucket_size);
    is_valid
        .then(|| (0..layers).fold(0, |sum, _| expansion.saturating_mul(sum).saturating_add(first)))
}

/// The next iterator and the chunk that SCANDUMP returns. `None` after the last chunk.
pub(crate) fn chunk(filter: &Sketch, iterator: usize) -> Option<(usize, Vec<u8>)> {
    let Some(offset) = iterator.checked_sub(1) else {
        let parts = HEADER.map(|(at, len)| filter.fields[at].to_le_bytes()[..len].to_vec());
        return Some((1, parts.concat()));
    };
    let len = rest_of_layer(filter.fields, offset)?.min(BLOOM_CHUNK_BYTES);
    Some((iterator + len, filter.bytes(offset, len)))
}

/// The bytes from `offset` to the end of its layer.
pub(crate) fn rest_of_layer(fields: Fields, offset: usize) -> Option<usize> {
    Some(Layer::all(fields).map(|it| it.offset + it.len()).find(|end| *end > offset)? - offset)
}

pub(crate) fn parse_header(mut header: &[u8]) -> Option<Fields> {
    let mut fields = [0; 8];
    for (at, len) in HEADER {
        fields[at] = little_endian(header.split_off(..len)?);
    }
    header.is_empty().then_some(fields)
}

fn load_commands(value: &Extension, key: &[u8], send: SendCommand<'_>) {
    let filter = Sketch::of(value);
    for (iterator, bytes) in std::iter::successors(chunk(filter, 0), |it| chunk(filter, it.0)) {
        send(&[b"CF.LOADCHUNK", key, iterator.to_string().as_bytes(), &bytes]);
    }
}

fn write_rdb(value: &Extension, out: &mut ModuleWriter<'_>) {
    let filter = Sketch::of(value);
    filter.fields[..=EXPANSION].iter().for_each(|field| out.unsigned(*field));
    for layer in Layer::all(filter.fields) {
        out.unsigned(layer.buckets as u64);
        filter.save(layer.offset, layer.len(), out);
    }
}

fn read_rdb(input: &mut ModuleReader<'_, '_>, _: u16) -> rdb::Result<Extension> {
    let mut fields = [0; 8];
    for field in &mut fields[..=EXPANSION] {
        *field = input.unsigned()?;
    }
    let mut filter = KIND.sketch(fields)?;
    for layer in Layer::all(fields) {
        if input.unsigned()? != layer.buckets as u64 {
            return Err(MALFORMED);
        }
        filter.load(layer.offset, layer.len(), &input.string()?)?;
    }
    Ok(Extension::object(&TYPE, filter))
}
