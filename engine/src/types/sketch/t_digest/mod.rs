//! Merging t-digests (Dunning and Ertl, 2019): sorted centroids, then a buffer of unmerged ones.

pub(crate) mod estimate;

use std::f64::consts::TAU;

use super::{Fields, GROWTH_BYTES, Kind, MALFORMED, Sketch};
use crate::classes::Classes;
use crate::limits::T_DIGEST_COMPRESSION_MAX;
use crate::rdb;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::types::{Extension, ValueType, bloom};

pub static TYPE: ValueType = ValueType {
    id: 7,
    name: "TDIS-TYPE",
    module: bloom::TYPE.module,
    category: "tdigest",
    group: "tdigest",
    event_class: Classes::MODULE,
    event: Some,
    apply: |value, edit, removed| KIND.apply(value, edit, removed),
    edits: super::edits,
    rdb_versions: &[0],
    read_rdb,
    write_rdb,
    load_commands: None,
    samples: &[
        "TDIGEST.CREATE k COMPRESSION 20",
        "TDIGEST.ADD k # -#.5 0.#1 1e9 7 8 9",
        "TDIGEST.MERGE {k}other 1 k",
        "TDIGEST.RESET {k}other",
        "DEL {k}other",
    ],
};

pub(crate) static KIND: Kind = Kind {
    value_type: &TYPE,
    cell_bytes,
    missing_error: "ERR T-Digest: key does not exist",
    limit_error: "ERR T-Digest: allocation failed",
};

/// The fields. `NODES` and `WEIGHT` include the buffer, and `PASSES` counts its merges.
pub(crate) const COMPRESSION: usize = 0;
pub(crate) const MIN: usize = 1;
pub(crate) const MAX: usize = 2;
pub(crate) const NODES: usize = 3;
pub(crate) const WEIGHT: usize = 4;
pub(crate) const MERGED_NODES: usize = 5;
const MERGED_WEIGHT: usize = 6;
const PASSES: usize = 7;

pub(crate) const NODE_BYTES: usize = 16;
pub(crate) const WEIGHT_MAX: u64 = i64::MAX as u64;

#[derive(Clone, Copy)]
pub(crate) struct Centroid {
    pub(crate) mean: f64,
    pub(crate) weight: f64,
}

impl Centroid {
    pub(crate) fn encode(self) -> [[u8; 8]; 2] {
        [self.mean, self.weight].map(f64::to_le_bytes)
    }
}

pub(crate) fn empty(compression: u64) -> Fields {
    [compression, f64::MAX.to_bits(), f64::MIN.to_bits(), 0, 0, 0, 0, 0]
}

pub(crate) fn capacity(fields: &Fields) -> u64 {
    10 + 6 * fields[COMPRESSION]
}

pub(crate) fn extremes(fields: &Fields) -> [f64; 2] {
    [fields[MIN], fields[MAX]].map(f64::from_bits)
}

pub(crate) fn widen(fields: &mut Fields, [low, high]: [f64; 2]) {
    let [min, max] = extremes(fields);
    fields[MIN] = if low < min { low } else { min }.to_bits();
    fields[MAX] = if high > max { high } else { max }.to_bits();
}

fn cell_bytes(fields: &Fields) -> Option<u64> {
    let is_valid = (1..=T_DIGEST_COMPRESSION_MAX).contains(&fields[COMPRESSION])
        && extremes(fields).iter().all(|it| it.is_finite())
        && [fields[MERGED_NODES], fields[NODES], capacity(fields)].is_sorted()
        && [fields[MERGED_WEIGHT], fields[WEIGHT], WEIGHT_MAX].is_sorted();
    is_valid.then(|| (fields[NODES].max(1) * NODE_BYTES as u64).next_multiple_of(GROWTH_BYTES))
}

/// The result that a merge of the buffer would have.
pub(crate) fn flushed(digest: &Sketch) -> (Fields, Vec<Centroid>) {
    compress(digest.fields, |len| digest.bytes(0, len))
}

pub(crate) fn compress(
    mut fields: Fields,
    read: impl FnOnce(usize) -> Vec<u8>,
) -> (Fields, Vec<Centroid>) {
    let cells = read(fields[NODES] as usize * NODE_BYTES);
    let pairs = cells.as_chunks().0.as_chunks().0.iter().map(|it| it.map(f64::from_le_bytes));
    let mut centroids: Vec<_> = pairs.map(|[mean, weight]| Centroid { mean, weight }).collect();
    if fields[NODES] == fields[MERGED_NODES] {
        return (fields, centroids);
    }
    // Adding 0 makes the two zeros equal.
    centroids.sort_by(|one, other| (one.mean + 0.0).total_cmp(&(other.mean + 0.0)));
    let (total, mut before) = (fields[WEIGHT] as f64, 0.0);
    let scale = fields[COMPRESSION] as f64 / (TAU * total * total.ln());
    centroids.dedup_by(|next, last| {
        let weight = last.weight + next.weight;
        let quantiles = [before / total, (before + weight) / total];
        if quantiles.iter().any(|q| weight * scale > q * (1.0 - q)) {
            before += last.weight;
            return false;
        }
        let mean = last.mean + (next.mean - last.mean) * next.weight / weight;
        *last = match mean.is_finite() {
            true => Centroid { mean: if mean > next.mean { next.mean } else { mean }, weight },
            false => Centroid { mean: blend(last.mean, next.mean, next.weight / weight), weight },
        };
        true
    });
    [fields[NODES], fields[MERGED_NODES]] = [centroids.len() as u64; 2];
    (fields[MERGED_WEIGHT], fields[PASSES]) = (fields[WEIGHT], fields[PASSES].wrapping_add(1));
    (fields, centroids)
}

/// Interpolates without overflow.
fn blend(low: f64, high: f64, share: f64) -> f64 {
    (low * (1.0 - share) + high * share).min(high).max(low)
}

pub(crate) fn encode(centroids: &[Centroid]) -> Vec<u8> {
    centroids.iter().flat_map(|it| it.encode()).flatten().collect()
}

fn write_rdb(value: &Extension, out: &mut ModuleWriter<'_>) {
    let (fields, centroids) = flushed(Sketch::of(value));
    out.double(fields[COMPRESSION] as f64);
    for it in extremes(&fields) {
        out.double(it);
    }
    for it in [capacity(&fields), fields[NODES], 0, fields[PASSES]] {
        out.unsigned(it);
    }
    out.double(fields[WEIGHT] as f64);
    out.double(0.0);
    centroids.iter().for_each(|it| out.double(it.mean));
    centroids.iter().for_each(|it| out.double(it.weight));
}

fn read_rdb(input: &mut ModuleReader<'_, '_>, _: u16) -> rdb::Result<Extension> {
    let compression = input.double()? as u64;
    let min = input.double()?;
    let max = input.double()?;
    let (_capacity, merged) = (input.unsigned()?, input.unsigned()?);
    let (unmerged, passes) = (input.unsigned()?, input.unsigned()?);
    let (total, mut centroids) = (input.double()? + input.double()?, Vec::new());
    for _ in 0..merged {
        centroids.push(Centroid { mean: input.double()?, weight: 0.0 });
    }
    for centroid in &mut centroids {
        centroid.weight = input.double()?;
    }
    // Redis may omit a sole value. Once it has loaded such a dump, it has a node without weight.
    centroids.retain(|it| it.weight != 0.0);
    if (merged, unmerged) == (0, 1) {
        centroids.push(Centroid { mean: min, weight: 1.0 });
    }
    let sum: f64 = centroids.iter().map(|it| it.weight).sum();
    let total = if (sum - total).abs() <= sum * 1e-9 { total } else { sum };
    let is_valid = centroids.is_sorted_by_key(|it| it.mean)
        && centroids.iter().all(|it| (min..=max).contains(&it.mean))
        && centroids.iter().all(|it| it.weight >= 1.0 && it.weight.fract() == 0.0)
        && total <= WEIGHT_MAX as f64
        && sum.is_finite();
    let (nodes, weight) = (centroids.len() as u64, (total.round() as u64).min(WEIGHT_MAX));
    let fields = [compression, min.to_bits(), max.to_bits(), nodes, weight, nodes, weight, passes];
    let mut digest = KIND.sketch(fields)?;
    digest.cells.write(0, &encode(&centroids));
    is_valid.then(|| Extension::object(&TYPE, digest)).ok_or(MALFORMED)
}
