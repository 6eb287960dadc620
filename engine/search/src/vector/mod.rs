//! Vector fields, and exact distances.
//!
//! FLAT compares a query with every vector. HNSW is served without a graph (ADR 83): `lists`
//! clusters the vectors, `codes` keeps one bit per dimension, `directory` finds the nearest lists,
//! and `probe` scans them for candidates, which are then compared exactly. `kernels` has the SIMD
//! loops, which vector sets use too.

mod codes;
mod directory;
pub mod kernels;
pub(crate) mod lists;
pub(crate) mod probe;

use std::sync::{Arc, OnceLock};

pub(crate) use kernels::prefetch;
use kernels::{dot, squared_distance};

use crate::Result;
use crate::limits::{DIMENSIONS_MAX, RESULTS_MAX};
use crate::source::Document;
use crate::words::{Words, unsupported};

#[derive(Clone, Copy, Debug)]
pub struct VectorField {
    pub is_approximate: bool,
    element: Element,
    pub dimensions: usize,
    metric: Metric,
    /// EF_RUNTIME.
    pub effort: usize,
    /// These two describe a graph. They are only reported.
    pub m: usize,
    pub ef_construction: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Element {
    F32,
    F64,
    F16,
    Bf16,
    I8,
    U8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    L2,
    InnerProduct,
    Cosine,
}

/// Both are in the order of their enums.
const ELEMENTS: &[(&str, Element)] = &[
    ("FLOAT32", Element::F32),
    ("FLOAT64", Element::F64),
    ("FLOAT16", Element::F16),
    ("BFLOAT16", Element::Bf16),
    ("INT8", Element::I8),
    ("UINT8", Element::U8),
];
const METRICS: &[(&str, Metric)] =
    &[("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

/// Room for a document's vectors, in either precision.
pub(crate) type Buffers = (Vec<f32>, Vec<f64>);

/// A KNN or VECTOR_RANGE clause.
#[derive(Debug)]
pub(crate) struct VectorQuery {
    pub field: usize,
    pub kind: VectorField,
    values: Vec<f32>,
    /// Empty unless the field is FLOAT64. `values` then serves only for estimates.
    doubles: Vec<f64>,
    squared_norm: f64,
    /// It serves all shards whose index has no offset.
    target: OnceLock<Arc<codes::Target>>,
    pub neighbors: Option<usize>,
    pub radius: f64,
    pub alias: Option<String>,
    pub effort: usize,
    pub is_exact: bool,
}

impl VectorField {
    /// A score that is 1 for equal unit vectors, and falls with the distance.
    pub(crate) fn similarity(&self, distance: f64) -> f64 {
        match self.metric {
            Metric::L2 => 1.0 / (1.0 + distance),
            Metric::InnerProduct | Metric::Cosine => 1.0 - distance / 2.0,
        }
    }

    pub fn element_name(&self) -> &'static str {
        ELEMENTS[self.element as usize].0
    }

    pub fn metric_name(&self) -> &'static str {
        METRICS[self.metric as usize].0
    }

    /// Appends a vector from its little-endian bytes. False if their length is wrong.
    pub fn decode(&self, blob: &[u8], out: &mut Vec<f32>) -> bool {
        let halves = blob.as_chunks().0.iter().map(|it| u16::from_le_bytes(*it));
        match self.element {
            _ if blob.len() != self.blob_bytes() => return false,
            Element::F32 => out.extend(blob.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it))),
            Element::F64 => {
                out.extend(blob.as_chunks().0.iter().map(|it| f64::from_le_bytes(*it) as f32))
            }
            Element::F16 => out.extend(halves.map(from_f16)),
            Element::Bf16 => out.extend(halves.map(from_bf16)),
            Element::I8 => out.extend(blob.iter().map(|it| f32::from(it.cast_signed()))),
            Element::U8 => out.extend(blob.iter().map(|it| f32::from(*it))),
        }
        true
    }

    /// As [`VectorField::decode`] in double precision. False unless the field is FLOAT64.
    pub fn decode_doubles(&self, blob: &[u8], out: &mut Vec<f64>) -> bool {
        let is_valid = self.element == Element::F64 && blob.len() == self.blob_bytes();
        if is_valid {
            out.extend(blob.as_chunks().0.iter().map(|it| f64::from_le_bytes(*it)));
        }
        is_valid
    }

    /// Appends a document's vectors. False if one is invalid. A valid FLOAT64 value may become
    /// infinite here, which keeps its vector out of the lists.
    pub(crate) fn extract(
        &self,
        document: &dyn Document,
        identifier: &str,
        out: &mut Vec<f32>,
    ) -> bool {
        let start = out.len();
        let has_finite_doubles = || {
            let mut doubles = Vec::new();
            self.element == Element::F64
                && document.doubles(identifier, self, &mut doubles)
                && double_product(&doubles, &doubles).is_finite()
        };
        document.vectors(identifier, self, out)
            && (product(&out[start..], &out[start..]).is_finite() || has_finite_doubles())
    }

    /// Gives numbers from JSON the precision that they would have in a blob.
    pub fn round(&self, values: &mut [f32]) {
        let dropped = match self.element {
            Element::F16 => 13,
            Element::Bf16 => 16,
            _ => return,
        };
        for value in values {
            let bits = value.to_bits();
            *value = f32::from_bits(
                (bits + (1 << (dropped - 1)) - 1 + (bits >> dropped & 1)) >> dropped << dropped,
            );
        }
    }

    pub(crate) fn parse(words: &mut Words<'_>) -> Result<VectorField> {
        let algorithm =
            words.choice("The vector algorithm", &[("FLAT", "FLAT"), ("HNSW", "HNSW")])?;
        let mut list = words.list("vector similarity")?;
        let mut element = None;
        let mut dimensions = None;
        let mut metric = None;
        let mut effort = probe::EFFORT_DEFAULT;
        let mut m = 16;
        let mut ef_construction = 200;
        while let Some((option, given)) = list.keyword() {
            match option.as_str() {
                "TYPE" => element = Some(list.choice(&option, ELEMENTS)?),
                "DIM" => dimensions = Some(list.number_in(&option, 1, DIMENSIONS_MAX)?),
                "DISTANCE_METRIC" => metric = Some(list.choice(&option, METRICS)?),
                "EF_RUNTIME" => effort = list.number_in(&option, 1, RESULTS_MAX)?,
                "M" => m = list.number_in(&option, 1, RESULTS_MAX)?,
                "EF_CONSTRUCTION" => ef_construction = list.number_in(&option, 1, RESULTS_MAX)?,
                "INITIAL_CAP" | "BLOCK_SIZE" | "EPSILON" => {
                    _ = list.number_in(&option, 0.0, 1e18)?
                }
                _ => return Err(unsupported(&format!("The vector attribute `{given}`"))),
            }
        }
        let missing = |name| {
            format!(
                "Missing mandatory parameter: cannot create {algorithm} index without specifying \
                 {name} argument"
            )
        };
        Ok(VectorField {
            is_approximate: algorithm == "HNSW",
            element: element.ok_or_else(|| missing("TYPE"))?,
            dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
            metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
            effort,
            m,
            ef_construction,
        })
    }

    fn blob_bytes(&self) -> usize {
        self.dimensions
            * match self.element {
                Element::F64 => 8,
                Element::F32 => 4,
                Element::F16 | Element::Bf16 => 2,
                Element::I8 | Element::U8 => 1,
            }
    }
}

impl VectorQuery {
    pub(crate) fn new(field: usize, kind: &VectorField, blob: &[u8]) -> Result<VectorQuery> {
        const START: &str = "Error parsing vector similarity query: query vector";
        let mut values = Vec::new();
        if !kind.decode(blob, &mut values) {
            let (given, wanted) = (blob.len(), kind.blob_bytes());
            return Err(format!(
                "{START} blob size ({given}) does not match index's expected size ({wanted})."
            ));
        }
        let mut doubles = Vec::new();
        let squared_norm = match kind.decode_doubles(blob, &mut doubles) {
            true => double_product(&doubles, &doubles),
            false => product(&values, &values),
        };
        if !squared_norm.is_finite() {
            return Err(format!("{START} has NaN or infinite values."));
        }
        Ok(VectorQuery {
            field,
            kind: *kind,
            squared_norm,
            doubles,
            is_exact: !kind.is_approximate || !is_moderate(&values),
            values,
            target: OnceLock::new(),
            neighbors: None,
            radius: f64::INFINITY,
            alias: None,
            effort: kind.effort,
        })
    }

    /// The distance to the nearest of a document's vectors, if that is within the radius.
    pub(crate) fn distance(
        &self,
        (document, identifier): (&dyn Document, &str),
        (floats, doubles): &mut Buffers,
    ) -> Option<f64> {
        if self.kind.element == Element::F64 {
            doubles.clear();
            document.doubles(identifier, &self.kind, doubles).then_some(())?;
            let distances = doubles.chunks_exact(self.doubles.len()).map(|other| {
                let square =
                    || self.doubles.iter().zip(other).map(|(a, b)| (a - b) * (a - b)).sum();
                self.measure([&self.doubles, other], square, double_product)
            });
            return distances.reduce(f64::min).filter(|it| *it <= self.radius);
        }
        floats.clear();
        document.vectors(identifier, &self.kind, floats).then_some(())?;
        let distances = floats.chunks_exact(self.values.len()).map(|other| {
            let square = || squared_distance(&self.values, other).into();
            self.measure([&self.values, other], square, product) as f32
        });
        distances.reduce(f32::min).filter(|it| *it <= self.radius as f32).map(f64::from)
    }

    /// L2 is squared, as in Redis.
    fn measure<T>(
        &self,
        [own, other]: [&[T]; 2],
        square: impl Fn() -> f64,
        product: impl Fn(&[T], &[T]) -> f64,
    ) -> f64 {
        match self.kind.metric {
            Metric::L2 => square(),
            Metric::InnerProduct => 1.0 - product(own, other),
            Metric::Cosine => {
                let other_square = product(other, other);
                // One root gives equal vectors the distance 0 exactly.
                let norms = match self.squared_norm * other_square {
                    both if both.is_normal() => both.sqrt(),
                    _ => self.squared_norm.sqrt() * other_square.sqrt(),
                };
                (1.0 - product(own, other) / norms.max(f64::MIN_POSITIVE)).clamp(0.0, 2.0)
            }
        }
    }
}

/// Falls back to double precision where single precision is out of range.
fn product(a: &[f32], b: &[f32]) -> f64 {
    match dot(a, b) {
        sum if sum.is_normal() => sum.into(),
        _ => a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum(),
    }
}

fn double_product(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

/// Whether estimates for these values cannot overflow.
fn is_moderate(values: &[f32]) -> bool {
    dot(values, values) < 1e36
}

#[inline(always)]
fn from_bf16(bits: u16) -> f32 {
    f32::from_bits(u32::from(bits) << 16)
}

/// The multiplication corrects the exponent's bias, also of subnormal numbers.
fn from_f16(bits: u16) -> f32 {
    let shifted = f32::from_bits(u32::from(bits & 0x8000) << 16 | u32::from(bits & 0x7fff) << 13);
    if bits & 0x7c00 == 0x7c00 { f32::NAN } else { shifted * f32::from_bits(0x7780_0000) }
}
