//! The terms or tags of a segment, each with its posting list.

use std::cell::OnceCell;
use std::hash::{BuildHasher, RandomState};
use std::ops::{Index, IndexMut};
use std::sync::LazyLock;

use hashbrown::HashTable;
use smallvec::SmallVec;

use super::segment::push;
use crate::Budget;
use crate::query::Pattern;
use crate::tokens::Token;
use crate::vector::prefetch;

/// A pattern is compared with one page of words in a step. A page is sorted in 0.3 ms.
const PAGE_LEN: usize = if cfg!(test) { 32 } else { 4096 };

/// The page of a pattern that is slow to compare, and the unit of allocation.
const SHORT_PAGE_LEN: usize = PAGE_LEN / 16;

/// A table is then full. Growing a larger one could take a millisecond.
const TABLE_LEN: usize = 7 * PAGE_LEN;

/// The processor prefetches the rest of a posting list by itself.
const PREFETCHED_BYTES_MAX: usize = 512;

/// Its keys are secret, so that clients cannot make words collide.
static HASHER: LazyLock<ahash::RandomState> = LazyLock::new(|| {
    let [a, b, c, d] = [0, 1, 2, 3].map(|it| RandomState::new().hash_one(it));
    ahash::RandomState::with_seeds(a, b, c, d)
});

#[derive(Default)]
pub(crate) struct Dictionary<T> {
    /// Short pages in the order of insertion, so nothing depends on the hash.
    entries: Vec<Vec<(Token, T)>>,
    len: usize,
    /// The hash and position of each entry.
    tables: SmallVec<HashTable<(u32, u32)>, 1>,
    /// For each page, the positions of its older entries, by word. The first pattern sorts them.
    sorted: Vec<OnceCell<Vec<u16>>>,
}

impl<T: Default> Dictionary<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, word: &[u8]) -> Option<&T> {
        self.position(hash(word), word).map(|at| &self[at])
    }

    /// Prefetches the entries of words, and the start of their posting lists. Each stage takes all
    /// lookups one pointer further, so that their cache misses overlap.
    pub(super) fn prefetch<'a, P>(
        dictionaries: impl Iterator<Item = &'a Self>,
        words: impl Iterator<Item = &'a Token>,
        list_of: impl Fn(&T) -> &[P],
    ) where
        T: 'a,
    {
        let hashes: SmallVec<_, 8> = words.map(|word| widen(hash(word))).collect();
        let mut slots = SmallVec::<_, 128>::new();
        for dictionary in dictionaries {
            for table in &dictionary.tables {
                for slot in hashes.iter().filter_map(|hash| table.iter_hash(*hash).next()) {
                    prefetch(std::slice::from_ref(slot));
                    slots.push((dictionary, slot));
                }
            }
        }
        let entries = slots.iter().map(|(dictionary, slot)| dictionary.entry(slot.1 as usize));
        entries.clone().for_each(|entry| prefetch(std::slice::from_ref(entry)));
        for list in entries.map(|entry| list_of(&entry.1)) {
            prefetch(&list[..list.len().min(PREFETCHED_BYTES_MAX / size_of::<P>())]);
        }
    }

    /// The position of a word, which is added if it is new. Adds the growth to `bytes`.
    pub(crate) fn intern(&mut self, word: &[u8], bytes: &mut usize) -> usize {
        let hash = hash(word);
        self.position(hash, word).unwrap_or_else(|| {
            let (word, at) = (Token::from(word), self.len);
            self.entries.resize_with(at / SHORT_PAGE_LEN + 1, Vec::new);
            self.tables.resize_with(at / TABLE_LEN + 1, HashTable::new);
            self.sorted.resize_with(at / PAGE_LEN + 1, OnceCell::new);
            let table = &mut self.tables[at / TABLE_LEN];
            let before = table.capacity();
            table.insert_unique(widen(hash), (hash, at as u32), |it| widen(it.0));
            // A slot also stands for a control byte, spare slots and a sorted position.
            *bytes += (table.capacity() - before) * 12 + heap_bytes(&word);
            *bytes += push(&mut self.entries[at / SHORT_PAGE_LEN], (word, T::default()));
            self.len += 1;
            if self.len.is_multiple_of(SHORT_PAGE_LEN) {
                self.sorted[at / PAGE_LEN].take();
            }
            at
        })
    }

    fn position(&self, hash: u32, word: &[u8]) -> Option<usize> {
        let is_equal = |it: &(u32, u32)| it.0 == hash && *self.entry(it.1 as usize).0 == *word;
        self.tables.iter().find_map(|table| Some(table.find(widen(hash), is_equal)?.1 as usize))
    }

    fn entry(&self, at: usize) -> &(Token, T) {
        &self.entries[at / SHORT_PAGE_LEN][at % SHORT_PAGE_LEN]
    }

    /// Frees an entry of a dictionary that is no longer used. False if it is empty.
    pub(crate) fn pop(&mut self) -> bool {
        (self.tables, self.len) = Default::default();
        self.entries.pop_if(|last| last.pop().is_none());
        !self.entries.is_empty()
    }

    pub(crate) fn page_count(&self, pattern: &Pattern) -> usize {
        match pattern {
            Pattern::Exact(_) => 1,
            _ => self.len.div_ceil(page_len(pattern)),
        }
    }

    /// Visits the entries of a page that match, until the budget is spent.
    pub(crate) fn find<'a>(
        &'a self,
        pattern: &Pattern,
        page: usize,
        budget: &mut Budget,
        mut visit: impl FnMut(&[u8], &'a T),
    ) {
        self.visit_candidates(pattern, page, budget, |word, item| {
            pattern.matches(word).then(|| visit(word, item)).is_some()
        });
    }

    /// As [`Dictionary::find`] for all entries with the pattern's prefix. `visit` returns whether
    /// the entry matches.
    pub(crate) fn visit_candidates<'a>(
        &'a self,
        pattern: &Pattern,
        page: usize,
        budget: &mut Budget,
        mut visit: impl FnMut(&[u8], &'a T) -> bool,
    ) {
        budget.spend(300);
        if let Pattern::Exact(word) = pattern {
            return self.get(word).into_iter().for_each(|it| _ = visit(word, it));
        }
        let ((prefix, rest), start) = (pattern.split(), page * page_len(pattern));
        let len = (self.len - start).min(page_len(pattern)) as u16;
        let word = |at: &u16| &self.entry(start + usize::from(*at)).0[..];
        let sort = || {
            budget.spend(100 * usize::from(len));
            let mut all: Vec<_> = (0..len).collect();
            all.sort_by_cached_key(|at| (head(word(at)), word(at)));
            all
        };
        let is_sorted = page_len(pattern) == PAGE_LEN;
        let sorted = if is_sorted { self.sorted[page].get_or_init(sort) } else { &[][..] };
        let range = sorted[sorted.partition_point(|it| word(it) < prefix)..].iter().copied();
        for at in
            range.take_while(|it| word(it).starts_with(prefix)).chain(sorted.len() as u16..len)
        {
            budget.spend(10 + word(&at).len() * rest.len());
            if budget.is_spent() {
                return;
            }
            if visit(word(&at), &self[start + usize::from(at)]) {
                budget.spend(50);
            }
        }
    }
}

impl<T: Default> Index<usize> for Dictionary<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        &self.entry(at).1
    }
}

impl<T: Default> IndexMut<usize> for Dictionary<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut self.entries[at / SHORT_PAGE_LEN][at % SHORT_PAGE_LEN].1
    }
}

fn hash(word: &[u8]) -> u32 {
    HASHER.hash_one(word) as u32
}

/// A table uses both the lowest and the highest bits of a hash.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

/// The first bytes of a text, as a number that compares as they do.
pub(super) fn head(text: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| text.get(at).copied().unwrap_or(0)))
}

/// Appends to a posting list, and returns the growth in bytes.
pub(super) fn post<T, const N: usize>(list: &mut SmallVec<T, N>, item: T) -> usize {
    let before = heap_bytes(list);
    list.push(item);
    heap_bytes(list) - before
}

fn heap_bytes<T, const N: usize>(list: &SmallVec<T, N>) -> usize {
    usize::from(list.spilled()) * list.capacity() * size_of::<T>()
}

fn page_len(pattern: &Pattern) -> usize {
    let (prefix, rest) = pattern.split();
    if prefix.is_empty() || rest.len() > 16 { SHORT_PAGE_LEN } else { PAGE_LEN }
}
