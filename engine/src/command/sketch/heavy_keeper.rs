//! HeavyKeeper (Gong and others, 2018). A bucket counts one item, and other items wear it down.

use super::draft::{Draft, STEP_BYTES};
use crate::error::{CommandError, CommandResult};
use crate::rng::Rng;
use crate::types::sketch::top_k::{
    BUCKET_BYTES, DECAY, ENTRY_BYTES, Entry, K, KIND, LIVE_BYTES, NAME_BYTES, entries,
    entry_offset, fingerprint,
};
use crate::types::sketch::{positions, words};

/// Counts an item. Returns the name of the item that it displaces from the heap.
pub(super) fn add(
    draft: &mut Draft<'_>,
    rng: &mut Rng,
    item: &[u8],
    increment: u32,
) -> Result<Option<Vec<u8>>, CommandError> {
    let (fingerprint, mut estimate) = (fingerprint(item), 0);
    for offset in buckets(draft, item)? {
        let old @ [mut owner, mut count] = words(&draft.get::<BUCKET_BYTES>(offset));
        let rest = match owner == fingerprint || count == 0 {
            true => Some(increment),
            false => decay(draft, rng, &mut count, increment)?,
        };
        if let Some(rest) = rest {
            owner = fingerprint;
            count = count.saturating_add(rest);
            estimate = estimate.max(count);
        }
        if [owner, count] != old {
            draft.set(offset, [owner, count].map(u32::to_le_bytes).as_flattened());
        }
    }
    let least = entry(draft, 0);
    if estimate < least.count {
        return Ok(None);
    }
    if let Some(index) = find(draft, item)? {
        return sink(draft, index, Entry { count: estimate, ..entry(draft, index) }).map(|()| None);
    }
    let displaced = name(draft, least)?;
    replace_least(draft, Entry { fingerprint, count: estimate, ..least }, item)?;
    Ok((!least.is_vacant()).then_some(displaced))
}

pub(super) fn count(draft: &mut Draft<'_>, item: &[u8]) -> Result<u32, CommandError> {
    // As in Redis, an item in the heap ignores buckets that are below all counts in the heap.
    let (floor, own) = (find(draft, item)?.map_or(0, |_| entry(draft, 0).count), fingerprint(item));
    let buckets = buckets(draft, item)?.map(|offset| words(&draft.get::<BUCKET_BYTES>(offset)));
    let counts = buckets.filter_map(|[owner, count]| (owner == own).then_some(count));
    Ok(counts.max().filter(|count| *count >= floor).unwrap_or(0))
}

/// The item's index in the heap.
pub(super) fn find(draft: &mut Draft<'_>, item: &[u8]) -> Result<Option<usize>, CommandError> {
    let (len, own) = (draft.fields[K] as usize * ENTRY_BYTES, fingerprint(item));
    draft.spend(1 + (len / 4 + item.len()) / STEP_BYTES)?;
    let heap = draft.bytes(entry_offset(&draft.fields, 0), len);
    for (index, entry) in
        heap.as_chunks::<ENTRY_BYTES>().0.iter().map(|it| Entry::decode(it)).enumerate()
    {
        if entry.fingerprint == own && name(draft, entry)? == item {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

pub(super) fn name(draft: &mut Draft<'_>, entry: Entry) -> Result<Vec<u8>, CommandError> {
    let (offset, len) = entry.name(&draft.fields);
    draft.spend(1 + len / STEP_BYTES)?;
    Ok(draft.bytes(offset, len))
}

pub(super) fn heap(draft: &mut Draft<'_>) -> Result<Vec<Entry>, CommandError> {
    draft.spend(draft.fields[K] as usize)?;
    Ok(entries(&draft.fields, |offset, len| draft.bytes(offset, len)))
}

/// The offsets of an item's buckets.
fn buckets<'i>(
    draft: &mut Draft<'_>,
    item: &'i [u8],
) -> Result<impl Iterator<Item = usize> + use<'i>, CommandError> {
    let [_, width, depth, ..] = draft.fields;
    draft.spend(depth as usize * (1 + item.len() / STEP_BYTES))?;
    Ok(positions(item, width, depth).map(|at| at * BUCKET_BYTES))
}

/// Each trial decrements `count` with the probability decay^count. If it reaches 0, returns the
/// remaining trials, including the last successful one.
fn decay(
    draft: &mut Draft<'_>,
    rng: &mut Rng,
    count: &mut u32,
    mut trials: u32,
) -> Result<Option<u32>, CommandError> {
    while trials > 0 {
        draft.spend(1)?;
        let chance = f64::from_bits(draft.fields[DECAY]).powf((*count).into());
        let uniform = (1 + rng.below(1 << 52)) as f64 / (2 + (1_u64 << 52)) as f64;
        // The failures before a success have a geometric distribution, so one draw skips them.
        let failures = (uniform.ln() / (-chance).ln_1p()) as u32;
        if failures >= trials {
            break;
        }
        *count -= 1;
        trials = trials - failures - 1;
        if *count == 0 {
            return Ok(Some(trials + 1));
        }
    }
    Ok(None)
}

/// Replaces the heap's root. `new` has the range of the old name, which is reused if `item` fits.
fn replace_least(draft: &mut Draft<'_>, mut new: Entry, item: &[u8]) -> CommandResult {
    let fields = &mut draft.fields;
    let (old_len, len) = (new.name(fields).1 as u64, item.len() as u64);
    fields[LIVE_BYTES] = fields[LIVE_BYTES].saturating_sub(old_len) + len;
    if len > old_len {
        new.start = fields[NAME_BYTES] as u32;
        fields[NAME_BYTES] += len;
        draft.checked_len(&KIND)?;
    }
    new.len = len as u32;
    draft.spend_bytes(item.len())?;
    draft.set(new.name(&draft.fields).0, item);
    sink(draft, 0, new)?;
    let [k, _, _, _, name_bytes, live_bytes, ..] = draft.fields;
    if name_bytes > 2 * live_bytes + k * ENTRY_BYTES as u64 { close_gaps(draft) } else { Ok(()) }
}

fn close_gaps(draft: &mut Draft<'_>) -> CommandResult {
    draft.spend_bytes(draft.fields[LIVE_BYTES] as usize)?;
    let mut names = Vec::new();
    for (index, entry) in heap(draft)?.into_iter().enumerate() {
        set_entry(draft, index, Entry { start: names.len() as u32, ..entry });
        names.append(&mut name(draft, entry)?);
    }
    draft.set(entry_offset(&draft.fields, draft.fields[K] as usize), &names);
    draft.fields[NAME_BYTES..=LIVE_BYTES].fill(names.len() as u64);
    Ok(())
}

/// Stores an entry at `start` or below. Clients can see how ties are broken: as in Redis, the entry
/// passes an equal count only on its first step.
fn sink(draft: &mut Draft<'_>, start: usize, new: Entry) -> CommandResult {
    let (k, mut index) = (draft.fields[K] as usize, start);
    let children = |index: usize| 2 * index + 1..k.min(2 * index + 3);
    while let Some((at, child)) =
        children(index).map(|at| (at, entry(draft, at))).min_by_key(|it| it.1.count)
        && (child.count < new.count || child.count == new.count && index == start)
    {
        draft.spend(3)?;
        set_entry(draft, index, child);
        index = at;
    }
    set_entry(draft, index, new);
    Ok(())
}

fn entry(draft: &Draft<'_>, index: usize) -> Entry {
    Entry::decode(&draft.get::<ENTRY_BYTES>(entry_offset(&draft.fields, index)))
}

fn set_entry(draft: &mut Draft<'_>, index: usize, entry: Entry) {
    draft.set(entry_offset(&draft.fields, index), entry.encode().as_flattened());
}
