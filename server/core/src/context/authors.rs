//! A leader's record of which of its own clients have written which entries (ADR 113). If the
//! leader is deposed, the entries that survive then show which commands have taken effect.
//!
//! Invariant: an operation that changes data has a record, unless it ran before `forgotten_ns`.

use base::limits::{AUTHOR_RECORDS_MAX, AUTHOR_RECORDS_MIN};
use base::machine::io::ConnId;

use crate::mesh::routing::deposition::Author;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Record {
    /// This entry holds the changes of an operation, whose client is on core `origin`.
    Wrote { origin: u16, author: Author, shard: u16, index: u64 },
    /// A scatter from this core includes the commands of `conn` up to `number`.
    Joined { scatter: u64, conn: ConnId, number: u64 },
}

/// Two generations of records. The older one is dropped once its entries are released.
#[derive(Default)]
pub(crate) struct Authors {
    newer: Vec<Record>,
    older: Vec<Record>,
    /// When the older generation ended, and the commit gate's batch that was open then.
    older_end: (u64, u64),
    /// Records from this time or earlier may be missing.
    pub forgotten_ns: u64,
}

impl Authors {
    #[inline]
    pub(crate) fn push(&mut self, record: Record) {
        self.newer.push(record);
    }

    #[inline]
    pub(crate) fn has_full_generation(&self) -> bool {
        self.newer.len() >= AUTHOR_RECORDS_MIN
    }

    /// Drops the older generation if it is released, or if the newer one has reached its limit. The
    /// pair has the numbers of the commit gate's oldest unreleased batch and its open batch.
    #[inline(never)]
    pub(crate) fn begin_generation(&mut self, now_ns: u64, (oldest_batch, open_batch): (u64, u64)) {
        let (end_ns, last_batch) = self.older_end;
        let is_released = oldest_batch > last_batch || oldest_batch == open_batch;
        if is_released || self.newer.len() >= AUTHOR_RECORDS_MAX {
            self.forgotten_ns = end_ns;
            self.older_end = (now_ns, open_batch);
            std::mem::swap(&mut self.older, &mut self.newer);
            self.newer.clear();
            self.newer.shrink_to(4 * AUTHOR_RECORDS_MIN);
        }
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        self.older.iter().chain(&self.newer)
    }
}
