//! One segment: the entries whose hashes share a prefix, in chunks whose order follows the hash.
//!
//! Home chunk = (the hash after the prefix, as a fraction of one) × chunks. It grows with the hash
//! whatever the number of chunks is: so a segment need not double, and a position in hash order (a
//! cursor) stays meaningful when it is resized, split or merged.
//!
//! Invariant: an entry lies in its home chunk or beyond it (wrapping around), and every chunk it
//! probed past counts it in its overflow counter.

use super::chunk::{Chunk, SLOTS, tag_of};
use super::prefetch::{prefetch_entry_target, prefetch_entry_whole, prefetch_line};
use super::walk::Marks;
use super::{CURSOR_BITS, Entry, NO_DEADLINE, alloc_size, hint};
use crate::defrag::{Defrag, Relocate};
use crate::hash::Hasher64;

/// Segment sizes in chunks, all allocator size classes. Three steps per doubling keep the mean load
/// at 80 %, at a cost of about five moved entries per insert.
const SIZES: [usize; 18] = [1, 2, 3, 4, 5, 6, 8, 10, 12, 16, 20, 24, 32, 40, 48, 64, 80, 96];

/// A full segment of this many chunks splits into two.
pub(super) const SPLIT_CHUNKS: usize = 128;

/// Sibling segments with at most this many entries in total merge: 70 % of 64 chunks.
const MERGE_LEN_MAX: usize = 320;

/// The prefetch distance of an iteration or a scan, in chunks.
pub(super) const WALK_AHEAD: usize = 3;

/// The prefetch distance of a rebuild, in chunks.
const REBUILD_AHEAD: usize = 2;

/// Chunks prefetched after a full home chunk. Most lookups end within them.
const OVERFLOW_AHEAD: usize = 3;

pub(super) struct Segment<E> {
    pub(super) chunks: Box<[Chunk<E>]>,
    /// The lowest hash that belongs here.
    pub(super) prefix: u64,
    pub(super) deadline_ms: i64,
    /// Slots already visited by the current walk (snapshot iteration, `walk.rs`). Allocated on
    /// demand.
    pub(super) marks: Option<Box<Marks>>,
    len: u32,
    /// Bits of the prefix.
    pub(super) depth: u8,
    /// The current walk has visited the whole segment.
    pub(super) walked: bool,
}

/// An entry's position in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlotPosition {
    pub(super) chunk: usize,
    pub(super) slot: usize,
}

/// Entries that `chunks` chunks may hold: 92 %, but all seven slots of a single one.
pub(super) fn capacity(chunks: usize) -> usize {
    if chunks == 1 { SLOTS } else { chunks * SLOTS * 92 / 100 }
}

/// The smallest size with room for `len` entries.
fn chunks_for(len: usize) -> usize {
    if len == 0 {
        return 0;
    }
    let regular = SIZES.into_iter().chain([SPLIT_CHUNKS]);
    regular.into_iter().find(|&size| capacity(size) >= len).unwrap_or_else(|| {
        // Reached only with heavily colliding hashes.
        (len * 5 / 4 / SLOTS + 1).next_multiple_of(SPLIT_CHUNKS)
    })
}

fn new_chunks<E>(count: usize) -> Box<[Chunk<E>]> {
    (0..count).map(|_| Chunk::default()).collect()
}

impl<E: Entry> Segment<E> {
    pub(super) fn new() -> Self {
        Self {
            chunks: Box::default(),
            prefix: 0,
            deadline_ms: NO_DEADLINE,
            marks: None,
            len: 0,
            depth: 0,
            walked: false,
        }
    }

    #[cfg(test)]
    pub(super) fn with_capacity_for(len: usize) -> Self {
        Self { chunks: new_chunks(chunks_for(len)), ..Self::new() }
    }

    /// Segment `number` of 2^depth, presized for about `len` entries.
    pub(super) fn with_capacity(number: u64, depth: u8, len: usize) -> Self {
        let padded_len = len + 2 * len.isqrt();
        let prefix = if depth == 0 { 0 } else { number << (64 - u32::from(depth)) };
        let chunks = new_chunks(chunks_for(padded_len).min(SPLIT_CHUNKS));
        Self { chunks, prefix, depth, ..Self::new() }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    #[inline]
    pub(super) fn has_capacity(&self) -> bool {
        self.len() < capacity(self.chunks.len())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        alloc_size(size_of_val(&*self.chunks))
    }

    /// The home chunk of a hash. Depends only on the bits that a cursor has.
    #[inline]
    pub(super) fn home_chunk(&self, hash: u64) -> usize {
        let cursor_bits = hash & (u64::MAX << (64 - CURSOR_BITS));
        let fraction = (cursor_bits << self.depth) >> 32;
        ((fraction * self.chunks.len() as u64) >> 32) as usize
    }

    /// The first cursor whose home is after `chunk`; at most 2^48.
    pub(super) fn cursor_after(&self, chunk: usize) -> u64 {
        let start = self.prefix >> (64 - CURSOR_BITS);
        let width_bits = CURSOR_BITS - u32::from(self.depth);
        if chunk + 1 >= self.chunks.len() {
            return start + (1 << width_bits);
        }
        let fraction = ((chunk as u64 + 1) << 32).div_ceil(self.chunks.len() as u64);
        let offset = match width_bits.checked_sub(32) {
            Some(shift) => fraction << shift,
            None => fraction.div_ceil(1 << (32 - width_bits)),
        };
        start + offset
    }

    #[inline]
    pub(super) fn find(&self, hash: u64, key: &[u8]) -> Option<SlotPosition> {
        let tag = tag_of(hash);
        let mut chunk = self.home_chunk(hash);
        for _ in 0..self.chunks.len() {
            let line = &self.chunks[chunk];
            for slot in line.matches(tag) {
                if line.get(slot).is_some_and(|entry| entry.key() == key) {
                    return Some(SlotPosition { chunk, slot });
                }
            }
            if !line.overflowed() {
                return None;
            }
            chunk = self.next_chunk(chunk);
        }
        None
    }

    #[inline]
    pub(super) fn at(&self, position: SlotPosition) -> &E {
        self.chunks[position.chunk].get(position.slot).expect("the slot is occupied")
    }

    #[inline]
    pub(super) fn at_mut(&mut self, position: SlotPosition) -> &mut E {
        self.chunks[position.chunk].get_mut(position.slot).expect("the slot is occupied")
    }

    /// Adds an entry. The caller must ensure that there is room.
    #[inline]
    pub(super) fn insert(&mut self, hash: u64, mut entry: E) -> SlotPosition {
        entry.set_hint(hint::of(hash, self.depth));
        self.put(hash, entry)
    }

    /// Only the hash's tag and the bits that select its home chunk need be correct.
    #[inline]
    fn put(&mut self, hash: u64, entry: E) -> SlotPosition {
        let mut chunk = self.home_chunk(hash);
        loop {
            if let Some(slot) = self.chunks[chunk].empty_slot() {
                self.chunks[chunk].put(slot, tag_of(hash), entry);
                self.len += 1;
                return SlotPosition { chunk, slot };
            }
            self.chunks[chunk].overflow_up();
            chunk = self.next_chunk(chunk);
        }
    }

    /// Where `insert` would put an entry of this hash; there is room.
    pub(super) fn vacant_position(&self, hash: u64) -> SlotPosition {
        let mut chunk = self.home_chunk(hash);
        loop {
            if let Some(slot) = self.chunks[chunk].empty_slot() {
                return SlotPosition { chunk, slot };
            }
            chunk = self.next_chunk(chunk);
        }
    }

    pub(super) fn take(&mut self, hash: u64, position: SlotPosition) -> E {
        let mut passed = self.home_chunk(hash);
        while passed != position.chunk {
            self.chunks[passed].overflow_down();
            passed = self.next_chunk(passed);
        }
        self.len -= 1;
        self.chunks[position.chunk].take(position.slot).expect("the slot is occupied")
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &E> {
        self.chunks.iter().flat_map(Chunk::iter)
    }

    /// As [`Segment::iter`], for a caller that reads the entries.
    pub(super) fn iter_prefetched(&self) -> impl Iterator<Item = &E> {
        (0..WALK_AHEAD).for_each(|chunk| self.prefetch_entries(chunk));
        self.chunks.iter().enumerate().flat_map(|(index, chunk)| {
            self.prefetch_entries(index + WALK_AHEAD);
            chunk.iter()
        })
    }

    /// Prefetches the entries of a chunk, if the segment has it.
    #[inline]
    pub(super) fn prefetch_entries(&self, chunk: usize) {
        if let Some(chunk) = self.chunks.get(chunk) {
            chunk.iter().for_each(prefetch_entry_target);
        }
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = E> {
        self.len = 0;
        self.chunks.iter_mut().flat_map(Chunk::drain).map(|(_, entry)| entry)
    }

    /// Unlike `drain`, this leaves a segment that can be used again.
    pub(super) fn take_all(&mut self) -> Vec<E> {
        let entries = self.drain().inspect(prefetch_entry_target).collect();
        *self = Self { prefix: self.prefix, depth: self.depth, ..Self::new() };
        entries
    }

    /// Visits entries from a segment-wide slot index, wrapping around, until `visit` returns true.
    pub(super) fn visit_from(&self, position: usize, mut visit: impl FnMut(&E) -> bool) {
        let (before, after) = self.chunks.split_at(position / SLOTS);
        let (first, slot) = (&after[0], position % SLOTS);
        let others = after[1..].iter().chain(before).map(|chunk| (chunk, 0..SLOTS));
        let chunks = [(first, slot..SLOTS)].into_iter().chain(others).chain([(first, 0..slot)]);
        for (chunk, slots) in chunks {
            let mut entries = slots.filter_map(|slot| chunk.get(slot));
            entries.clone().for_each(prefetch_entry_target);
            if entries.any(&mut visit) {
                return;
            }
        }
    }

    /// The entry at a segment-wide slot index.
    pub(super) fn at_slot_index(&self, position: usize) -> Option<&E> {
        self.chunks[position / SLOTS].get(position % SLOTS)
    }

    pub(super) fn slot_count(&self) -> usize {
        self.chunks.len() * SLOTS
    }

    /// Calls `visit` with each entry whose home chunk is `home`, and its hash.
    pub(super) fn visit_home<'a>(
        &'a self,
        home: usize,
        hasher: &Hasher64,
        mut visit: impl FnMut(u64, &'a E),
    ) {
        let mut chunk = home;
        for _ in 0..self.chunks.len() {
            for entry in self.chunks[chunk].iter() {
                let hash = hasher.hash(entry.key());
                if self.home_chunk(hash) == home {
                    visit(hash, entry);
                }
            }
            if !self.chunks[chunk].overflowed() {
                return;
            }
            chunk = self.next_chunk(chunk);
        }
    }

    #[inline]
    pub(super) fn prefetch_chunk(&self, hash: u64) {
        let home = self.home_chunk(hash);
        if let Some(chunk) = self.chunks.get(home) {
            prefetch_line(chunk);
        }
        if let Some(marks) = &self.marks {
            prefetch_line(&marks[home % SPLIT_CHUNKS]);
        }
    }

    /// Prefetches the entry if its tag is in the home chunk. If probing must continue, prefetches
    /// the next chunks instead and returns true.
    #[inline]
    pub(super) fn prefetch_entry(&self, hash: u64) -> bool {
        let mut at = self.home_chunk(hash);
        let Some(chunk) = self.chunks.get(at) else { return false };
        if prefetch_match(chunk, hash) || !chunk.is_passed() {
            return false;
        }
        for _ in 0..OVERFLOW_AHEAD {
            at = self.next_chunk(at);
            prefetch_line(&self.chunks[at]);
        }
        true
    }

    /// Prefetches an entry that overflowed its home chunk.
    #[inline]
    pub(super) fn prefetch_displaced(&self, hash: u64) {
        let mut at = self.home_chunk(hash);
        for _ in 1..self.chunks.len() {
            at = self.next_chunk(at);
            if prefetch_match(&self.chunks[at], hash) || !self.chunks[at].is_passed() {
                return;
            }
        }
    }

    pub(super) fn grow(&mut self, hasher: &Hasher64) {
        self.rebuild(chunks_for(capacity(self.chunks.len()).max(self.len()) + 1), hasher);
    }

    /// Whether resizing would free more than half. Also true when empty, to allow a merge.
    #[inline]
    pub(super) fn is_sparse(&self) -> bool {
        self.len() * 20 <= self.slot_count() * 7
    }

    pub(super) fn shrink(&mut self, hasher: &Hasher64) {
        let wanted = chunks_for(self.len() * 9 / 8);
        if wanted < self.chunks.len() {
            self.rebuild(wanted, hasher);
        }
    }

    /// Whether two sibling segments may merge. During a walk, both must have been visited.
    pub(super) fn may_merge(&self, buddy: &Self, walking: bool) -> bool {
        self.depth == buddy.depth
            && self.len() + buddy.len() <= MERGE_LEN_MAX
            && (!walking || self.walked && buddy.walked)
    }

    /// Absorbs the sibling segment, shortening the prefix by one bit.
    pub(super) fn merge(&mut self, mut buddy: Self, hasher: &Hasher64) {
        assert_eq!(self.depth, buddy.depth);
        let mut entries = self.take_hashed(hasher);
        entries.append(&mut buddy.take_hashed(hasher));
        self.deadline_ms = self.deadline_ms.min(buddy.deadline_ms);
        self.prefix = self.prefix.min(buddy.prefix);
        self.depth -= 1;
        self.fill(chunks_for(entries.len() * 9 / 8), entries, hasher);
    }

    /// Keeps the lower half and returns the upper. Both have room for one more.
    pub(super) fn split(&mut self, hasher: &Hasher64) -> Self {
        let mut entries = self.take_hashed(hasher);
        self.depth += 1;
        let bit = 1_u64 << (64 - u32::from(self.depth));
        let upper_len = entries.iter().filter(|(hash, _)| hash & bit != 0).count();
        let lower_len = entries.len() - upper_len;
        let mut upper = Self {
            chunks: new_chunks(chunks_for(upper_len + 1)),
            prefix: self.prefix | bit,
            deadline_ms: self.deadline_ms,
            marks: None,
            len: 0,
            depth: self.depth,
            walked: self.walked,
        };
        self.chunks = new_chunks(chunks_for(lower_len + 1));
        let home =
            |hash| if hash & bit != 0 { upper.home_chunk(hash) } else { self.home_chunk(hash) };
        complete_hashes(&mut entries, self.depth, hasher, home);
        for (hash, entry) in entries {
            let half = if hash & bit != 0 { &mut upper } else { &mut *self };
            half.put(hash, entry);
        }
        upper
    }

    fn rebuild(&mut self, chunks: usize, hasher: &Hasher64) {
        let entries = self.take_hashed(hasher);
        self.fill(chunks, entries, hasher);
    }

    /// Removes all entries and returns them with their hashes. If an entry's hint (hash bits cached
    /// in its pointer) extends the prefix, the hash is partial: only those top bits and the tag.
    fn take_hashed(&mut self, hasher: &Hasher64) -> Vec<(u64, E)> {
        let (prefix, depth) = (self.prefix, self.depth);
        let top_bits = |entry: &E| hint::top_bits(entry.hint(), prefix, depth);
        // Entries are scattered in memory, so prefetch ahead.
        let prefetch = |chunk: &Chunk<E>| {
            chunk.iter().filter(|entry| top_bits(entry).is_none()).for_each(prefetch_entry_target);
        };
        let mut entries = Vec::with_capacity(self.len());
        self.chunks.iter().take(REBUILD_AHEAD).for_each(prefetch);
        for index in 0..self.chunks.len() {
            self.chunks.get(index + REBUILD_AHEAD).into_iter().for_each(prefetch);
            for (tag, mut entry) in self.chunks[index].drain() {
                let hash = match top_bits(&entry) {
                    Some(top) => top | u64::from(tag),
                    None => rehash(&mut entry, depth, hasher),
                };
                entries.push((hash, entry));
            }
        }
        self.len = 0;
        entries
    }

    /// Inserts the result of `take_hashed` into `chunks` new chunks.
    fn fill(&mut self, chunks: usize, mut entries: Vec<(u64, E)>, hasher: &Hasher64) {
        self.chunks = new_chunks(chunks);
        complete_hashes(&mut entries, self.depth, hasher, |hash| self.home_chunk(hash));
        for (hash, entry) in entries {
            self.put(hash, entry);
        }
    }

    #[inline]
    fn next_chunk(&self, chunk: usize) -> usize {
        if chunk + 1 == self.chunks.len() { 0 } else { chunk + 1 }
    }
}

/// Prefetches the entries with the tag of this hash. Returns whether there are any.
#[inline]
fn prefetch_match<E>(chunk: &Chunk<E>, hash: u64) -> bool {
    let mut matches = chunk.matches(tag_of(hash));
    matches.filter_map(|slot| chunk.get(slot)).for_each(prefetch_entry_whole);
    matches.next().is_some()
}

/// Rehashes the keys whose hints do not determine the home chunk.
fn complete_hashes<E: Entry>(
    entries: &mut [(u64, E)],
    depth: u8,
    hasher: &Hasher64,
    home: impl Fn(u64) -> usize,
) {
    let mut undecided = Vec::new();
    for (hash, entry) in entries.iter_mut().filter(|(_, entry)| entry.hint() != 0) {
        let unknown = hint::unknown_bits(entry.hint());
        if home(*hash & !unknown) == home(*hash | unknown) {
            debug_assert_eq!(home(*hash), home(hasher.hash(entry.key())));
        } else {
            prefetch_entry_target(entry);
            undecided.push((hash, entry));
        }
    }
    for (hash, entry) in undecided {
        *hash = rehash(entry, depth, hasher);
    }
}

#[inline]
fn rehash<E: Entry>(entry: &mut E, depth: u8, hasher: &Hasher64) -> u64 {
    let hash = hasher.hash(entry.key());
    entry.set_hint(hint::of(hash, depth));
    hash
}

impl<E: Relocate> Relocate for Segment<E> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        let mut chunks = Vec::from(std::mem::take(&mut self.chunks));
        let is_done = chunks.relocate(defrag);
        self.chunks = chunks.into();
        is_done
    }
}
