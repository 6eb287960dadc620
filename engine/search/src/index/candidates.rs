//! Narrows a posting list to the documents that are still of interest.
//!
//! Merging two lists mispredicts a branch for most of their entries. A bitmap does not.

use std::borrow::Cow;

use super::matching::Match;
use super::segment::Occurrence;
use crate::limits::SEGMENT_DOCUMENTS_MAX;

/// Searching a list for one document costs as much as testing this many of its entries.
const ENTRIES_PER_SEARCH: usize = 12;

/// Marking more candidates than these for each entry costs more than scoring the entries.
const CANDIDATES_PER_ENTRY_MAX: usize = 8;

const WORDS: usize = SEGMENT_DOCUMENTS_MAX / 64;

/// An entry of a list that is in the order of the documents.
pub(super) trait Posting: Copy {
    fn doc(&self) -> u16;
}

/// A set of a segment's documents.
pub(super) struct DocBits([u64; WORDS]);

impl DocBits {
    pub(super) const EMPTY: DocBits = DocBits([0; WORDS]);

    #[inline]
    pub(super) fn insert_if(&mut self, doc: u16, condition: bool) {
        self.0[usize::from(doc) / 64 % WORDS] |= u64::from(condition) << (doc % 64);
    }

    #[inline]
    pub(super) fn contains(&self, doc: u16) -> bool {
        self.0[usize::from(doc) / 64 % WORDS] >> (doc % 64) & 1 == 1
    }
}

impl Posting for u16 {
    fn doc(&self) -> u16 {
        *self
    }
}

impl Posting for Match {
    fn doc(&self) -> u16 {
        self.doc
    }
}

impl Posting for Occurrence {
    fn doc(&self) -> u16 {
        self.doc
    }
}

/// The entries of a list whose documents are candidates. It returns the whole list if there are so
/// many candidates that this is faster.
pub(super) fn among<'a, T: Posting>(
    list: &'a [T],
    candidates: Option<&[impl Posting]>,
) -> Cow<'a, [T]> {
    let Some(candidates) =
        candidates.filter(|it| it.len() <= CANDIDATES_PER_ENTRY_MAX * list.len())
    else {
        return list.into();
    };
    let filter = || {
        let mut wanted = DocBits::EMPTY;
        candidates.iter().for_each(|it| wanted.insert_if(it.doc(), true));
        list.iter().copied().filter(|it| wanted.contains(it.doc())).collect()
    };
    searched(list, candidates).unwrap_or_else(filter).into()
}

/// As [`among`], by binary search. `None` if reading the whole list is faster.
pub(super) fn searched<T: Posting>(list: &[T], candidates: &[impl Posting]) -> Option<Vec<T>> {
    (candidates.len() * ENTRIES_PER_SEARCH < list.len()).then(|| {
        let mut found = Vec::new();
        for doc in candidates.chunk_by(|a, b| a.doc() == b.doc()).map(|it| it[0].doc()) {
            let rest = &list[list.partition_point(|it| it.doc() < doc)..];
            found.extend(rest.iter().take_while(|it| it.doc() == doc));
        }
        found
    })
}
