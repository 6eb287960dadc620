//! A shard's cache of PFCOUNT results. Each change of a key removes its count.
//!
//! A key is known by its database and hash. The hash is keyed, so clients cannot force collisions.

use crate::limits::CACHED_COUNTS;

type Slot = Option<(u16, u64, i64)>;

/// Direct-mapped, and empty until its first use.
#[derive(Default)]
pub(crate) struct Counts(Vec<Slot>);

impl Counts {
    pub(crate) fn get(&self, db: u16, hash: u64) -> Option<i64> {
        let (known_db, known_hash, count) = (*self.0.get(hash as usize % CACHED_COUNTS)?)?;
        ((known_db, known_hash) == (db, hash)).then_some(count)
    }

    pub(crate) fn insert(&mut self, db: u16, hash: u64, count: i64) {
        self.0.resize(CACHED_COUNTS, None);
        self.0[hash as usize % CACHED_COUNTS] = Some((db, hash, count));
    }

    #[inline]
    pub(crate) fn forget(&mut self, hash: u64) {
        if let Some(slot) = self.0.get_mut(hash as usize % CACHED_COUNTS) {
            slot.take_if(|(_, known, _)| *known == hash);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0 = Vec::new();
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.capacity() * size_of::<Slot>()
    }
}
