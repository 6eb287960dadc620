//! Count-min sketches (Cormode and Muthukrishnan, 2005): rows of 32-bit counters.

use super::{Fields, Kind, MALFORMED, Sketch, little_endian};
use crate::classes::Classes;
use crate::limits::SKETCH_DEPTH_MAX;
use crate::rdb;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::types::{Extension, ValueType, bloom};

pub static TYPE: ValueType = ValueType {
    id: 5,
    name: "CMSk-TYPE",
    module: bloom::TYPE.module,
    category: "cms",
    group: "cms",
    event_class: Classes::MODULE,
    event: Some,
    apply: |value, edit, removed| KIND.apply(value, edit, removed),
    edits: super::edits,
    rdb_versions: &[0, 1],
    read_rdb,
    write_rdb,
    load_commands: None,
    samples: &[
        "CMS.INITBYDIM k 20 9",
        "CMS.INCRBY k # 1 a# 300 b# 70000 @@ #",
        "CMS.MERGE k 1 k WEIGHTS 2",
        "CMS.INITBYPROB {k}other 0.5 0.5",
        "DEL {k}other",
    ],
};

pub(crate) static KIND: Kind = Kind {
    value_type: &TYPE,
    cell_bytes,
    missing_error: "CMS: key does not exist",
    limit_error: "CMS: Insufficient memory to create the key",
};

/// The field after width and depth: the sum of all increments.
pub(crate) const TOTAL: usize = 2;
pub(crate) const COUNTER_BYTES: usize = 4;

fn cell_bytes(&[width, depth, ..]: &Fields) -> Option<u64> {
    (width > 0 && (1..=SKETCH_DEPTH_MAX).contains(&depth))
        .then(|| width.saturating_mul(depth * COUNTER_BYTES as u64))
}

/// `None` if a count is out of range.
pub(crate) fn encode_counters(counts: impl Iterator<Item: TryInto<u32>>) -> Option<Vec<u8>> {
    let counters = counts.map(|count| count.try_into().ok().map(u32::to_le_bytes));
    counters.collect::<Option<Vec<_>>>().map(Vec::into_flattened)
}

fn write_rdb(value: &Extension, out: &mut ModuleWriter<'_>) {
    let sketch = Sketch::of(value);
    sketch.fields[..=TOTAL].iter().for_each(|field| out.unsigned(*field));
    sketch.save(0, sketch.cells.len(), out);
}

fn read_rdb(input: &mut ModuleReader<'_, '_>, version: u16) -> rdb::Result<Extension> {
    let width = input.unsigned()?;
    let depth = input.unsigned()?;
    let total = input.unsigned()?;
    let mut sketch = KIND.sketch([width, depth, total, 0, 0, 0, 0, 0])?;
    let size = if version == 0 { COUNTER_BYTES } else { input.unsigned()? as usize };
    let mut bytes = input.string()?;
    if !matches!(size, 1 | 2 | 4 | 8) || bytes.len() != (width * depth) as usize * size {
        return Err(MALFORMED);
    }
    if size != COUNTER_BYTES {
        let counters = encode_counters(bytes.chunks(size).map(little_endian));
        bytes = counters.ok_or(rdb::RdbError::TooLarge)?.into();
    }
    sketch.cells.write(0, &bytes);
    Ok(Extension::object(&TYPE, sketch))
}
