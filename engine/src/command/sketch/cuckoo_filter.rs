//! Placement of fingerprints. Every choice equals Redis's, so equal commands give equal dumps.

use super::draft::{Draft, STEP_BYTES};
use crate::error::{CommandError, CommandResult};
use crate::hash::murmur64a;
use crate::limits::CUCKOO_LAYERS_MAX;
use crate::types::sketch::cuckoo::{
    BUCKET_SIZE, DELETES, EXPANSION, ITEMS, KICKS, KIND, LAYERS, Layer,
};

const EMPTY: u8 = 0;

/// A fingerprint, and a hash that selects the first of its two buckets in each layer.
#[derive(Clone, Copy)]
pub(super) struct Item {
    fingerprint: u8,
    hash: usize,
}

impl Item {
    pub(super) fn of(bytes: &[u8]) -> Item {
        let hash = murmur64a(bytes, 0);
        Item { fingerprint: 1 + (hash % 255) as u8, hash: hash as usize }
    }

    /// The same item with its buckets exchanged.
    fn flipped(self) -> Item {
        Item { hash: self.hash ^ (0x5bd1_e995 * usize::from(self.fingerprint)), ..self }
    }

    fn bucket_offset(self, layer: Layer) -> usize {
        layer.offset + (self.hash & (layer.buckets - 1)) * layer.bucket_size
    }

    /// The offsets of the cells in its first bucket that hold `wanted`.
    fn matches(
        self,
        draft: &Draft<'_>,
        layer: Layer,
        wanted: u8,
    ) -> impl Iterator<Item = usize> + use<> {
        let (mut bucket, offset) = ([0; 255], self.bucket_offset(layer));
        draft.copy_to(offset, &mut bucket[..layer.bucket_size]);
        (offset..offset + layer.bucket_size).filter(move |at| bucket[at - offset] == wanted)
    }

    /// Replaces the first `old` in the item's buckets. Returns whether there was one.
    fn replace(
        self,
        draft: &mut Draft<'_>,
        mut layers: impl Iterator<Item = Layer>,
        old: u8,
        new: u8,
    ) -> Result<bool, CommandError> {
        spend_buckets(draft, 2 * draft.fields[LAYERS])?;
        let both = [self, self.flipped()];
        let cell = layers
            .find_map(|layer| both.iter().find_map(|it| it.matches(draft, layer, old).next()));
        Ok(cell.inspect(|at| draft.set(*at, &[new])).is_some())
    }
}

pub(super) fn count(draft: &mut Draft<'_>, item: Item) -> Result<usize, CommandError> {
    spend_buckets(draft, 2 * draft.fields[LAYERS])?;
    let count = |item: Item, layer| item.matches(draft, layer, item.fingerprint).count();
    Ok(Layer::all(draft.fields).map(|it| count(item, it) + count(item.flipped(), it)).sum())
}

/// Returns false if there is no room, and the filter does not expand.
pub(super) fn insert(draft: &mut Draft<'_>, item: Item) -> Result<bool, CommandError> {
    while !item.replace(draft, Layer::all(draft.fields).rev(), EMPTY, item.fingerprint)?
        && !kick(draft, item)?
    {
        if draft.fields[EXPANSION] == 0 {
            return Ok(false);
        }
        draft.fields[LAYERS] += 1;
        KIND.check_limit("the number of layers", draft.fields[LAYERS], CUCKOO_LAYERS_MAX)?;
        draft.checked_len(&KIND)?;
    }
    draft.fields[ITEMS] = draft.fields[ITEMS].saturating_add(1);
    Ok(true)
}

/// Inserts into the last layer by moving a chain of items to their other buckets, if that succeeds.
fn kick(draft: &mut Draft<'_>, mut item: Item) -> Result<bool, CommandError> {
    let (layer, mut chain) = (Layer::nth(&draft.fields, draft.fields[LAYERS] - 1), Vec::new());
    for slot in (0..layer.bucket_size).cycle().take(draft.fields[KICKS] as usize) {
        spend_buckets(draft, 4)?;
        let at = item.bucket_offset(layer) + slot;
        let [fingerprint] = draft.get(at);
        chain.push((at, fingerprint));
        draft.set(at, &[item.fingerprint]);
        item = Item { fingerprint, ..item }.flipped();
        if let Some(free) = item.matches(draft, layer, EMPTY).next() {
            draft.set(free, &[fingerprint]);
            return Ok(true);
        }
    }
    chain.into_iter().rev().for_each(|(at, fingerprint)| draft.set(at, &[fingerprint]));
    Ok(false)
}

/// Returns whether the item was found. Compacts once the deletions exceed a tenth of the items.
pub(super) fn delete(draft: &mut Draft<'_>, item: Item) -> Result<bool, CommandError> {
    if !item.replace(draft, Layer::all(draft.fields).rev(), item.fingerprint, EMPTY)? {
        return Ok(false);
    }
    let fields = &mut draft.fields;
    fields[ITEMS] = fields[ITEMS].saturating_sub(1);
    fields[DELETES] = fields[DELETES].saturating_add(1);
    if fields[LAYERS] > 1 && fields[DELETES] > fields[ITEMS] / 10 {
        compact(draft, false)?;
    }
    Ok(true)
}

/// Drains layers, last first, and drops empty ones at the end. Stops at the first layer that
/// remains, unless `is_thorough`.
pub(super) fn compact(draft: &mut Draft<'_>, is_thorough: bool) -> CommandResult {
    draft.fields[DELETES] = 0;
    for index in (1..draft.fields[LAYERS]).rev() {
        if drain(draft, index)? && index + 1 == draft.fields[LAYERS] {
            draft.fields[LAYERS] = index;
        } else if !is_thorough {
            break;
        }
    }
    Ok(())
}

/// Moves a layer's items to free cells of earlier layers. Returns whether all found one.
fn drain(draft: &mut Draft<'_>, index: u64) -> Result<bool, CommandError> {
    let (layer, mut is_empty) = (Layer::nth(&draft.fields, index), true);
    draft.spend(layer.len() / STEP_BYTES)?;
    for start in (0..layer.len()).step_by(STEP_BYTES) {
        let cells = (start..layer.len()).zip(draft.get::<STEP_BYTES>(layer.offset + start));
        for (at, fingerprint) in cells.filter(|it| it.1 != EMPTY) {
            // The bucket counts of earlier layers divide this one's, so the index serves as hash.
            let item = Item { fingerprint, hash: at / layer.bucket_size };
            let earlier = Layer::all(draft.fields).take(index as usize);
            match item.replace(draft, earlier, EMPTY, fingerprint)? {
                true => draft.set(layer.offset + at, &[EMPTY]),
                false => is_empty = false,
            }
        }
    }
    Ok(is_empty)
}

fn spend_buckets(draft: &mut Draft<'_>, count: u64) -> CommandResult {
    draft.spend(count as usize * (draft.fields[BUCKET_SIZE] as usize).div_ceil(STEP_BYTES))
}
