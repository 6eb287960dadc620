//! The form of a set's vectors, and the arithmetic on them.
//!
//! A *row* is a stored vector, in words: the range, the norm, and the components of the unit
//! vector. Invariant: every operation has a fixed order, so that all processors agree. Rows and
//! projections have the same bits as in Redis.

use bytemuck::{cast_slice, cast_slice_mut};
use search::vector::kernels::{dot, dot_bytes, hamming_distance};

use crate::limits::{PROJECTION_ENTRIES_MAX, VECTOR_DIMENSIONS_MAX, VECTOR_M};

/// The words of a row before its components.
const HEAD_WORDS: usize = 2;

/// The magnitude of the largest component in [`Quantization::Bytes`].
const BYTE_RANGE: f32 = 127.0;

/// The numbers are those of the RDB format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quantization {
    None = 0,
    Bytes = 1,
    Signs = 2,
}

/// What the first element fixes for a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub quantization: Quantization,
    /// The links that a new element gets on each level.
    pub m: usize,
    pub dimensions: usize,
    /// The dimensions before the projection of REDUCE, or 0 without one.
    pub input_dimensions: usize,
}

impl Quantization {
    pub(crate) fn name(self) -> &'static str {
        ["f32", "int8", "bin"][self as usize]
    }
}

impl Shape {
    /// `None` if a number is out of its range.
    pub(crate) fn from_numbers(numbers: [u64; 4]) -> Option<Shape> {
        let [quantization, m, dimensions, input_dimensions] = numbers.map(|it| it as usize);
        let quantizations = [Quantization::None, Quantization::Bytes, Quantization::Signs];
        let quantization = *quantizations.get(quantization)?;
        let shape = Shape { quantization, m, dimensions, input_dimensions };
        shape.is_valid().then_some(shape)
    }

    pub(crate) fn numbers(&self) -> [u64; 4] {
        [self.quantization as usize, self.m, self.dimensions, self.input_dimensions]
            .map(|it| it as u64)
    }

    pub(crate) fn is_valid(&self) -> bool {
        let inputs = self.dimensions..=VECTOR_DIMENSIONS_MAX;
        VECTOR_M.contains(&self.m)
            && (1..=VECTOR_DIMENSIONS_MAX).contains(&self.dimensions)
            && (self.input_dimensions == 0 || inputs.contains(&self.input_dimensions))
            && self.projection_entries() <= PROJECTION_ENTRIES_MAX
    }

    /// The most links that an element may have on a level, as in Redis.
    pub(super) fn links_max(&self, level: usize) -> usize {
        self.m * if level == 0 { 3 } else { 2 }
    }

    pub(super) fn component_bytes(&self) -> usize {
        match self.quantization {
            Quantization::None => 4 * self.dimensions,
            Quantization::Bytes => self.dimensions,
            Quantization::Signs => 8 * self.dimensions.div_ceil(64),
        }
    }

    /// The bytes of a row without its padding.
    pub(super) fn row_bytes(&self) -> usize {
        4 * HEAD_WORDS + self.component_bytes()
    }

    pub(super) fn row_words(&self) -> usize {
        self.row_bytes().div_ceil(4)
    }

    pub(super) fn bytes_of<'r>(&self, row: &'r [u32]) -> &'r [u8] {
        &cast_slice(row)[..self.row_bytes()]
    }

    /// The range, the norm and the components of a row.
    pub(crate) fn parts_of<'r>(&self, row: &'r [u32]) -> (f32, f32, &'r [u8]) {
        (f32::from_bits(row[0]), f32::from_bits(row[1]), &self.bytes_of(row)[4 * HEAD_WORDS..])
    }

    /// The byte -128 is invalid, since processors disagree about its products.
    pub(super) fn is_valid_row(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.row_bytes()
            && (self.quantization != Quantization::Bytes
                || memchr::memchr(0x80, &bytes[4 * HEAD_WORDS..]).is_none())
    }

    /// Normalizes and quantizes a vector.
    pub(crate) fn row_of(&self, mut values: Vec<f32>) -> Vec<u32> {
        let (fours, rest) = values.as_chunks::<4>();
        let squares = fours.iter().map(|[a, b, c, d]| a * a + b * b + c * c + d * d);
        let sum = squares.chain(rest.iter().map(|it| it * it)).fold(0.0, |sum, it| sum + it);
        let norm = if sum == 0.0 { 1.0 } else { f32::sqrt(sum) };
        values.iter_mut().for_each(|value| *value /= norm);
        let mut row = vec![0; self.row_words()];
        let (head, components) = row.split_at_mut(HEAD_WORDS);
        head[1] = norm.to_bits();
        match self.quantization {
            Quantization::None => components.copy_from_slice(cast_slice(&values)),
            Quantization::Bytes => {
                let range = values.iter().fold(0.0, |range, it| f32::max(range, it.abs()));
                let scale = BYTE_RANGE / range;
                head[0] = range.to_bits();
                for (byte, value) in cast_slice_mut::<_, i8>(components).iter_mut().zip(values) {
                    let scaled = value * scale;
                    *byte = if scaled.is_finite() { scaled.round() as i8 } else { 0 };
                }
            }
            Quantization::Signs => {
                for (at, value) in values.into_iter().enumerate() {
                    components[at / 32] |= u32::from(value > 0.0) << (at % 32);
                }
            }
        }
        row
    }

    /// The vector that a row stands for. Signs have lost their norm.
    pub(crate) fn values_of(&self, row: &[u32]) -> Vec<f32> {
        let ((range, norm, bytes), words) = (self.parts_of(row), &row[HEAD_WORDS..]);
        let value = |at: usize| match self.quantization {
            Quantization::None => f32::from_bits(words[at]) * norm,
            Quantization::Bytes => f32::from(bytes[at].cast_signed()) * range / BYTE_RANGE * norm,
            Quantization::Signs => [-1.0, 1.0][(words[at / 32] >> (at % 32) & 1) as usize],
        };
        (0..self.dimensions).map(value).collect()
    }

    /// The cosine distance: 0 for equal directions, and 2 for opposite ones.
    #[inline(always)]
    pub(crate) fn distance(&self, a: &[u32], b: &[u32]) -> f32 {
        let (left, right) = (&a[HEAD_WORDS..], &b[HEAD_WORDS..]);
        match self.quantization {
            Quantization::None => 1.0 - dot(cast_slice(left), cast_slice(right)),
            Quantization::Bytes => {
                let step = |row: &[u32]| f32::from_bits(row[0]) / BYTE_RANGE;
                let product = dot_bytes(cast_slice(left), cast_slice(right)) as f32;
                (1.0 - product * (step(a) * step(b))).clamp(0.0, 2.0)
            }
            Quantization::Signs => {
                hamming_distance(cast_slice(left), cast_slice(right)) as f32 * 2.0
                    / self.dimensions as f32
            }
        }
    }

    /// The time of one distance with the cache misses of a search, in estimated nanoseconds.
    pub(crate) fn distance_ns(&self) -> usize {
        16 + self.row_bytes() / 16
    }

    pub(crate) fn projection_entries(&self) -> usize {
        self.dimensions * self.input_dimensions
    }

    /// The projection is the top left corner of a Hadamard matrix, so it is never stored.
    pub(super) fn projection(&self) -> impl Fn(usize, usize) -> f32 + use<> {
        let magnitude = ((1.0 / (self.input_dimensions as f64).sqrt()) as f32).to_bits();
        move |output, input| f32::from_bits(magnitude | (output & input).count_ones() << 31)
    }

    pub(crate) fn project(&self, values: &[f32]) -> Vec<f32> {
        let (mut sums, entry) = (vec![0.0; self.dimensions], self.projection());
        for (input, value) in values.iter().enumerate() {
            for (output, sum) in sums.iter_mut().enumerate() {
                *sum += entry(output, input) * value;
            }
        }
        sums
    }
}
