//! The hash table of keyspaces and of large collections: extendible hashing over bounded segments.
//!
//! Lives on the core that owns the shard. No I/O, no clock, no randomness of its own.
//!
//! ```text
//! hash   [ directory index | 32-bit fraction: home chunk ...   | tag ]
//!           top bits         the bits after the prefix           low 8 bits
//! directory: 2^depth indices → segments → chunks of 64 bytes {7 tags, overflow | 7 entries}
//! ```
//!
//! - Entries are thin owned pointers. The table uses 9 to 13 bytes per entry, about 11 on average.
//! - Order follows the hash everywhere, so a SCAN cursor is a lower bound of the hash: growth,
//!   splits and merges between two calls neither lose nor repeat an entry that stayed.
//! - An insert moves at most one segment's entries (at most 824, some 15 µs). Every doubling of
//!   the directory also copies it: 4 bytes per roughly 500 entries, so 1 MiB at 100 M entries.
//!   Only hashes that collide on purpose, which the keyed hash prevents, make a segment larger.
//!
//! # Layout
//! `chunk` one cache line · `segment` chunks of one prefix · `slab` where segments are kept ·
//! `entry` find-or-vacant · `scan` cursors, views · `random` random choice · `walk` snapshot
//! iteration · `hint` hash bits that avoid rehashing the key · `tagged_pointer` tagged pointers
//! that carry them · `prefetch` · `memory`

mod chunk;
mod entry;
mod hint;
mod memory;
mod prefetch;
mod random;
mod scan;
mod segment;
mod slab;
mod tagged_pointer;
#[cfg(test)]
mod tests;
mod walk;

pub use entry::{Occupied, Probe, Vacant};
pub use memory::alloc_size;
pub(crate) use prefetch::prefetch_slice;
pub(crate) use scan::SegmentView;
pub(crate) use scan::{STOP_STEP, scan_together};
use segment::{SPLIT_CHUNKS, Segment};
use slab::Slab;
use smallvec::SmallVec;
pub(crate) use tagged_pointer::Noted;

use crate::defrag::{Defrag, Relocate};
use crate::hash::Hasher64;
use crate::limits::{PREFETCHED_KEYS_MAX, PREFETCHED_TABLE_LEN_MIN};

/// A table element: an 8-byte owned pointer, with a niche for `Option`, to data that includes its
/// key. The key must not change while the entry is in a table.
pub trait Entry {
    fn key(&self) -> &[u8];

    /// The last value passed to [`Entry::set_hint`], or 0. Must not dereference the entry.
    fn hint(&self) -> u16 {
        0
    }

    /// Keeps some bits of the key's hash in the pointer, if that has room.
    fn set_hint(&mut self, _hint: u16) {}
}

/// Bits of a scan cursor: Redis clients and the cluster's cursors leave the top 16 free.
pub(crate) const CURSOR_BITS: u32 = 48;

/// The deadline of a segment in which nothing expires.
pub(crate) const NO_DEADLINE: i64 = i64::MAX;

/// No prefix grows beyond this; it is far more than memory holds.
const DEPTH_MAX: u8 = 28;

/// The directory doubles only if each slot would still cover this many entries, so that skewed
/// hashes cannot inflate it.
const ENTRIES_PER_INDEX_MIN: usize = 64;

/// Target segment length when presizing. The standard deviation is about 26, so nearly all segments
/// fill without splitting.
const SEGMENT_LEN_TARGET: usize = 700;

/// An extendible hash table of owned thin pointers. See the module docs.
pub struct Table<E> {
    /// Indexed by the top `depth` bits of a hash.
    directory: Vec<u32>,
    segments: Slab<Segment<E>>,
    hasher: Hasher64,
    len: usize,
    /// Memory used by all chunks.
    chunk_bytes: usize,
    /// The table's own memory use, updated on every structural change.
    memory_bytes: usize,
    /// Segments whose own depth is `depth`.
    deepest_count: usize,
    /// No segment has more entries. Only skewed hashes raise it.
    segment_len_max: u32,
    depth: u8,
    /// A snapshot iteration is in progress (`walk.rs`).
    walking: bool,
}

impl<E: Entry> Table<E> {
    pub fn new(hasher: Hasher64) -> Self {
        const { assert!(size_of::<Option<E>>() == 8, "an entry is a thin pointer with a niche") };
        let mut table = Self {
            directory: vec![0],
            segments: Slab::with_one(Segment::new()),
            hasher,
            len: 0,
            chunk_bytes: 0,
            memory_bytes: 0,
            deepest_count: 1,
            segment_len_max: segment::capacity(SPLIT_CHUNKS) as u32,
            depth: 0,
            walking: false,
        };
        table.count_memory();
        table
    }

    /// An empty table presized for `len` entries.
    pub(crate) fn with_room(hasher: Hasher64, len: usize) -> Self {
        let mut table = Self::new(hasher);
        let mut depth = 0;
        while len >> depth > SEGMENT_LEN_TARGET && depth < DEPTH_MAX {
            depth += 1;
        }
        if len >> depth == 0 {
            return table;
        }
        table.directory = (0..1 << depth).collect();
        table.segments.pop();
        for index in 0..1_u64 << depth {
            let segment = Segment::with_capacity(index, depth, len >> depth);
            table.chunk_bytes += segment.memory_bytes();
            table.segments.push(segment);
        }
        table.depth = depth;
        table.deepest_count = 1 << depth;
        table.count_memory();
        table
    }

    pub fn hasher(&self) -> &Hasher64 {
        &self.hasher
    }

    /// The hash to pass with `key` to the other methods.
    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash(key)
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub fn get(&self, hash: u64, key: &[u8]) -> Option<&E> {
        let segment = self.segment(hash);
        segment.find(hash, key).map(|position| segment.at(position))
    }

    /// The caller must not change the entry's key.
    #[inline]
    pub fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<&mut E> {
        let segment = self.segment_mut(hash);
        let position = segment.find(hash, key)?;
        Some(segment.at_mut(position))
    }

    /// Adds an entry whose key the caller knows to be absent.
    pub fn insert(&mut self, hash: u64, entry: E) {
        debug_assert_eq!(hash, self.hash(entry.key()));
        debug_assert!(self.get(hash, entry.key()).is_none());
        self.reserve_one(hash);
        self.segment_mut(hash).insert(hash, entry);
        self.len += 1;
    }

    /// Inserts an entry and returns the previous one with that key, if any.
    pub fn replace(&mut self, hash: u64, entry: E) -> Option<E> {
        match self.get_mut(hash, entry.key()) {
            Some(old) => Some(std::mem::replace(old, entry)),
            None => {
                self.insert(hash, entry);
                None
            }
        }
    }

    pub fn remove(&mut self, hash: u64, key: &[u8]) -> Option<E> {
        let segment = self.segment_mut(hash);
        let position = segment.find(hash, key)?;
        let entry = segment.take(hash, position);
        self.on_removed(hash);
        Some(entry)
    }

    pub fn iter(&self) -> impl Iterator<Item = &E> {
        self.segments.iter().flat_map(Segment::iter_prefetched)
    }

    /// Removes the entries of one segment. `None` if the table is empty. `turn` counts the calls,
    /// which are spread evenly over the hashes: a table that is filled in hash order cannot split.
    pub(crate) fn take_segment(&mut self, turn: &mut u64) -> Option<Vec<E>> {
        assert!(!self.walking, "a snapshot would miss these entries");
        if self.is_empty() {
            return None;
        }
        *turn += 1;
        let (hash, index) = (turn.reverse_bits(), self.index(turn.reverse_bits()));
        let segment = &mut self.segments[index];
        self.chunk_bytes -= segment.memory_bytes();
        let entries = segment.take_all();
        self.chunk_bytes += segment.memory_bytes();
        self.len -= entries.len();
        self.shrink(hash);
        Some(entries)
    }

    /// Frees everything at once; `drain_slice` does it in parts.
    pub fn clear(&mut self) {
        *self = Self::new(self.hasher.clone());
    }

    /// Passes about `max` entries, rounded up to whole segments, to `free`. Returns true once
    /// empty. Between the first call and then, no other method may be used.
    pub fn drain_slice(&mut self, max: usize, mut free: impl FnMut(E)) -> bool {
        self.directory = vec![0];
        self.depth = 0;
        let mut work = 0;
        while work < max.max(1) {
            let Some(mut segment) = self.segments.pop() else { break };
            work += segment.len() + 1;
            self.len -= segment.len();
            self.chunk_bytes -= segment.memory_bytes();
            segment.drain().for_each(&mut free);
        }
        self.count_memory();
        let done = self.segments.len() == 0;
        if done {
            self.clear();
        }
        done
    }

    /// Memory used by the table, excluding the entries' allocations.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn count_memory(&mut self) {
        let directory = alloc_size(self.directory.capacity() * size_of::<u32>());
        self.memory_bytes = self.chunk_bytes + self.segments.memory_bytes() + directory;
    }

    /// Prefetches the segment for `hash`. A batch prefetches all segments first, then all chunks.
    #[inline]
    pub(crate) fn prefetch_segment(&self, hash: u64) {
        prefetch::prefetch_ends(self.segment(hash));
    }

    /// Prefetches the home chunk. Call some time after `prefetch_segment`.
    #[inline]
    pub(crate) fn prefetch_chunk(&self, hash: u64) {
        self.segment(hash).prefetch_chunk(hash);
    }

    /// As [`prefetch_lookups`], if the table is too large for the processor's caches.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        if self.len >= PREFETCHED_TABLE_LEN_MIN {
            prefetch_lookups(keys.take(PREFETCHED_KEYS_MAX).map(|key| (self, self.hash(key))));
        }
    }

    /// Records that an entry expires at `at_ms`. A segment's deadline is a lower bound on its
    /// expiry times; removing an entry does not raise it.
    #[inline]
    pub(crate) fn lower_deadline(&mut self, hash: u64, at_ms: i64) {
        let segment = self.segment_mut(hash);
        segment.deadline_ms = segment.deadline_ms.min(at_ms);
    }

    /// No entry of this hash expires earlier.
    #[inline]
    pub fn deadline_ms(&self, hash: u64) -> i64 {
        self.segment(hash).deadline_ms
    }

    /// Sets the deadline of a segment whose entries the caller has just looked through.
    pub(crate) fn set_deadline(&mut self, hash: u64, at_ms: i64) {
        self.segment_mut(hash).deadline_ms = at_ms;
    }

    #[inline]
    fn index(&self, hash: u64) -> usize {
        self.directory[((hash >> 1) >> (63 - u32::from(self.depth))) as usize] as usize
    }

    #[inline]
    fn segment(&self, hash: u64) -> &Segment<E> {
        &self.segments[self.index(hash)]
    }

    #[inline]
    fn segment_mut(&mut self, hash: u64) -> &mut Segment<E> {
        let index = self.index(hash);
        &mut self.segments[index]
    }

    #[inline]
    fn reserve_one(&mut self, hash: u64) {
        if !self.segment(hash).has_capacity() {
            self.grow(hash);
        }
    }

    /// Gives the segment of `hash` room for one more entry.
    #[cold]
    fn grow(&mut self, hash: u64) {
        let index = self.index(hash);
        let segment = &self.segments[index];
        assert!(!self.walking || segment.walked, "a snapshot must visit a segment before it grows");
        let deepens = segment.depth == self.depth;
        let may_double = (ENTRIES_PER_INDEX_MIN << (self.depth + 1)) <= self.len;
        let may_split = segment.depth < DEPTH_MAX && (!deepens || may_double);
        self.chunk_bytes -= segment.memory_bytes();
        if segment.chunk_count() < SPLIT_CHUNKS || !may_split {
            self.segments[index].grow(&self.hasher);
            self.chunk_bytes += self.segments[index].memory_bytes();
            self.note_capacity(self.segments[index].chunk_count());
            return self.count_memory();
        }
        if deepens {
            self.double_directory();
        }
        let upper = self.segments[index].split(&self.hasher);
        self.chunk_bytes += self.segments[index].memory_bytes() + upper.memory_bytes();
        self.note_capacity(self.segments[index].chunk_count().max(upper.chunk_count()));
        if upper.depth == self.depth {
            self.deepest_count += 2;
        }
        self.segments.push(upper);
        self.point_to(self.segments.len() - 1);
        self.count_memory();
        assert!(self.segment(hash).has_capacity());
    }

    fn note_capacity(&mut self, chunks: usize) {
        self.segment_len_max = self.segment_len_max.max(segment::capacity(chunks) as u32);
    }

    fn double_directory(&mut self) {
        self.directory = self.directory.iter().flat_map(|&index| [index, index]).collect();
        self.depth += 1;
        self.deepest_count = 0;
    }

    /// Points all directory slots with the segment's prefix at it.
    fn point_to(&mut self, index: usize) {
        let segment = &self.segments[index];
        let start = ((segment.prefix >> 1) >> (63 - u32::from(self.depth))) as usize;
        let count = 1 << (self.depth - segment.depth);
        self.directory[start..start + count].fill(index as u32);
    }

    /// Shrinks the segment if a removal has left it sparse.
    #[inline]
    fn on_removed(&mut self, hash: u64) {
        self.len -= 1;
        if self.segment(hash).is_sparse() {
            self.shrink(hash);
        }
    }

    #[cold]
    fn shrink(&mut self, hash: u64) {
        while self.segment(hash).is_sparse() {
            let index = self.index(hash);
            let segment = &self.segments[index];
            if self.walking && !segment.walked {
                // The walk will shrink this segment after visiting it.
                return;
            }
            let buddy_bit = match segment.depth {
                0 => 0,
                depth => 1 << (64 - u32::from(depth)),
            };
            let buddy = self.index(segment.prefix ^ buddy_bit);
            let merges = buddy != index && segment.may_merge(&self.segments[buddy], self.walking);
            if !merges {
                self.chunk_bytes -= self.segments[index].memory_bytes();
                self.segments[index].shrink(&self.hasher);
                self.chunk_bytes += self.segments[index].memory_bytes();
                break;
            }
            self.merge(index, buddy);
        }
        self.count_memory();
    }

    fn merge(&mut self, index: usize, buddy: usize) {
        if self.segments[index].depth == self.depth {
            self.deepest_count -= 2;
        }
        let taken = self.segments.swap_remove(buddy);
        // The last segment may have moved to the buddy's place, and may be this very one.
        let index = if index == self.segments.len() { buddy } else { index };
        self.chunk_bytes -= self.segments[index].memory_bytes() + taken.memory_bytes();
        self.segments[index].merge(taken, &self.hasher);
        self.chunk_bytes += self.segments[index].memory_bytes();
        if self.segments[index].depth == self.depth {
            self.deepest_count += 1;
        }
        self.point_to(index);
        if buddy < self.segments.len() {
            self.point_to(buddy);
        }
        while self.deepest_count == 0 && self.depth > 0 {
            self.halve_directory();
        }
    }

    fn halve_directory(&mut self) {
        self.directory = self.directory.iter().copied().step_by(2).collect();
        self.depth -= 1;
        self.deepest_count =
            self.segments.iter().filter(|segment| segment.depth == self.depth).count();
    }
}

/// Prefetches for a batch of lookups, so that their cache misses overlap. Each round reads the
/// memory that the previous round prefetched.
#[inline]
pub(crate) fn prefetch_lookups<'t, E: Entry + 't>(
    lookups: impl Iterator<Item = (&'t Table<E>, u64)>,
) {
    let mut pending: SmallVec<(&Segment<E>, u64), PREFETCHED_KEYS_MAX> = SmallVec::new();
    for (table, hash) in lookups {
        let segment = table.segment(hash);
        prefetch::prefetch_ends(segment);
        pending.push((segment, hash));
    }
    let pending = pending.as_mut_slice();
    pending.iter().for_each(|(segment, hash)| segment.prefetch_chunk(*hash));
    let mut displaced = 0;
    for at in 0..pending.len() {
        let (segment, hash) = pending[at];
        pending[displaced] = (segment, hash);
        displaced += usize::from(segment.prefetch_entry(hash));
    }
    pending[..displaced].iter().for_each(|(segment, hash)| segment.prefetch_displaced(*hash));
}

impl<E: Relocate> Relocate for Table<E> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        defrag.buffer(&mut self.directory);
        self.segments.relocate(defrag)
    }
}
