//! A scalable Bloom filter: when its last layer is full, it adds one with half the error rate.

use crate::defrag::relocate_fields;
use crate::hash::murmur64a;
use crate::limits::{BLOOM_BYTES_MAX, BLOOM_HASHES_MAX, BLOOM_LAYERS_MAX};
use crate::table::alloc_size;
use crate::types::bitmap::Bitmap;
use crate::types::{Extension, Object};

/// Option bits. Without `EXACT_SIZE`, as in old dumps, layers are rounded up to a power of two.
pub(crate) const EXACT_SIZE: u32 = 1;
pub(crate) const HASH_64: u32 = 4;
pub(crate) const NON_SCALING: u32 = 8;

const SEED: u64 = 0xc6a4_a793_5bd1_e995;

#[expect(clippy::approx_constant, reason = "sizes must equal those of Redis, which has 15 digits")]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// Invariant: a stored filter has at least one layer.
#[derive(Clone)]
pub(crate) struct Filter {
    pub options: u32,
    /// The ratio of a layer's capacity to that of the layer before.
    pub expansion: u32,
    pub layers: Vec<Layer>,
    bitmaps_memory_bytes: usize,
}

#[derive(Clone)]
pub(crate) struct Layer {
    pub shape: Shape,
    pub bitmap: Bitmap,
}

/// The parameters and the item count of a layer.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub capacity: u64,
    pub error_rate: f64,
    pub bits_per_item: f64,
    pub hashes: u64,
    pub bits: u64,
    /// Unless 0, only the first 2^`log_bits` bits are used.
    pub log_bits: u64,
    pub items: u64,
}

/// The two hashes from which all bit positions of an item follow.
#[derive(Clone, Copy)]
pub(crate) struct ItemHash(u64, u64);

impl ItemHash {
    pub(crate) fn of(item: &[u8]) -> ItemHash {
        let first = murmur64a(item, SEED);
        ItemHash(first, murmur64a(item, first))
    }
}

impl Filter {
    /// A filter without layers. `None` for unsupported options.
    pub(crate) fn new(options: u32, expansion: u32) -> Option<Filter> {
        let filter = Filter { options, expansion, layers: Vec::new(), bitmaps_memory_bytes: 0 };
        (options & !(EXACT_SIZE | NON_SCALING) == HASH_64).then_some(filter)
    }

    pub(crate) fn of(value: &Extension) -> &Filter {
        value.as_object().expect("the type was checked")
    }

    pub(crate) fn scales(&self) -> bool {
        self.options & NON_SCALING == 0
    }

    pub(crate) fn last(&self) -> &Layer {
        self.layers.last().expect("a filter has a layer")
    }

    pub(crate) fn sum(&self, of: fn(&Shape) -> u64) -> u64 {
        self.layers.iter().map(|layer| of(&layer.shape)).sum()
    }

    pub(crate) fn contains(&self, hash: ItemHash) -> bool {
        self.layers.iter().rev().any(|layer| layer.unset_bits(hash).next().is_none())
    }

    /// The layer to add when the last is full.
    pub(crate) fn next_shape(&self) -> Shape {
        let Shape { capacity, error_rate, .. } = self.last().shape;
        Shape::new(capacity.saturating_mul(self.expansion.into()), error_rate / 2.0, self.options)
    }

    pub(crate) fn accepts(&self, shape: &Shape) -> bool {
        shape.is_valid()
            && self.layers.len() < BLOOM_LAYERS_MAX
            && self.sum(Shape::bytes) + shape.bytes() <= BLOOM_BYTES_MAX
    }

    /// Adds a layer of zeros. `None` if it is invalid or exceeds a limit.
    pub(crate) fn push(&mut self, shape: Shape) -> Option<&mut Layer> {
        let bitmap = self.accepts(&shape).then(|| Bitmap::new(shape.bytes() as usize))?;
        self.bitmaps_memory_bytes += bitmap.memory_bytes();
        self.layers.reserve_exact(1);
        self.layers.push(Layer { shape, bitmap });
        self.layers.last_mut()
    }

    /// Maps an offset in the concatenated bitmaps to a layer's index and the offset in its bitmap.
    pub(crate) fn locate(&self, mut offset: usize) -> Option<(usize, usize)> {
        for (index, layer) in self.layers.iter().enumerate() {
            match offset.checked_sub(layer.bitmap.len()) {
                Some(rest) => offset = rest,
                None => return Some((index, offset)),
            }
        }
        None
    }
}

impl Layer {
    /// The bits that adding an item would set.
    pub(crate) fn unset_bits(&self, ItemHash(first, step): ItemHash) -> impl Iterator<Item = u64> {
        let Shape { hashes, bits, log_bits, .. } = self.shape;
        let modulus = if log_bits == 0 { bits } else { 1 << log_bits };
        let all = (0..hashes).map(move |nth| first.wrapping_add(nth.wrapping_mul(step)) % modulus);
        all.filter(|bit| !self.bitmap.get(*bit as usize))
    }
}

impl Shape {
    /// The result may be too large or invalid: see [`Filter::accepts`].
    pub(crate) fn new(mut capacity: u64, error_rate: f64, options: u32) -> Shape {
        let bits_per_item = -error_rate.ln() / LN_2_SQUARED;
        let needed = capacity as f64 * bits_per_item;
        let (mut bits, mut log_bits) = ((needed as u64).clamp(1, 1 << 62), 0);
        if options & EXACT_SIZE == 0 {
            log_bits = u64::from(bits.ilog2()) + 1;
            bits = 1 << log_bits;
            let spare_items = (bits as f64 - needed).trunc() / bits_per_item;
            capacity = capacity.saturating_add(spare_items as u64);
        }
        let (bits, hashes) = (bits.next_multiple_of(64), hashes_for(bits_per_item));
        Shape { capacity, error_rate, bits_per_item, hashes, bits, log_bits, items: 0 }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bits / 8
    }

    pub(crate) fn is_full(&self) -> bool {
        self.items >= self.capacity
    }

    fn is_valid(&self) -> bool {
        // Sums over all layers must fit an integer reply.
        const COUNT_MAX: u64 = i64::MAX as u64 / BLOOM_LAYERS_MAX as u64;
        self.error_rate > 0.0
            && self.error_rate < 1.0
            && (1..=COUNT_MAX).contains(&self.capacity)
            && self.items <= COUNT_MAX
            && (1..=BLOOM_HASHES_MAX).contains(&self.hashes)
            && self.hashes == hashes_for(self.bits_per_item)
            && self.bits.is_multiple_of(8)
            && self.bits.checked_ilog2().is_some_and(|log| self.log_bits <= log.into())
    }
}

fn hashes_for(bits_per_item: f64) -> u64 {
    (LN_2 * bits_per_item).ceil() as u64
}

impl Object for Filter {
    fn snapshot(&self) -> Box<dyn Object> {
        Box::new(self.clone())
    }

    fn memory_bytes(&self) -> usize {
        alloc_size(size_of_val(&self.layers[..])) + self.bitmaps_memory_bytes
    }

    fn drain_slice(&mut self, mut max: usize) -> bool {
        self.layers.iter_mut().all(|layer| layer.bitmap.drain(&mut max))
    }
}

relocate_fields!(Filter: layers);
relocate_fields!(Layer: bitmap);
