//! The terms or tags of a segment, each with its posting list.

use std::cell::OnceCell;
use std::ops::{Index, IndexMut};

use indexmap::IndexMap;
use smallvec::SmallVec;

use crate::Budget;
use crate::query::Pattern;
use crate::tokens::Token;

/// A pattern is compared with one page of words in a step. A page is sorted in 0.3 ms.
const PAGE_LEN: usize = if cfg!(test) { 32 } else { 4096 };

/// The page of a pattern that is slow to compare.
const SHORT_PAGE_LEN: usize = PAGE_LEN / 16;

/// A table is then full. Growing a larger one would take several milliseconds.
const TABLE_LEN: usize = 7 * PAGE_LEN;

#[derive(Default)]
pub struct Dictionary<T> {
    /// In the order of insertion, so nothing depends on the hash.
    tables: SmallVec<[IndexMap<Token, T>; 1]>,
    /// For each page, the positions of its older entries, by word. The first pattern sorts them.
    sorted: Vec<OnceCell<Vec<u16>>>,
}

impl<T: Default> Dictionary<T> {
    pub fn len(&self) -> usize {
        self.tables.iter().map(IndexMap::len).sum()
    }

    pub fn get(&self, word: &[u8]) -> Option<&T> {
        self.tables.iter().find_map(|table| table.get(word))
    }

    /// The position of a word, which is added if it is new. Adds the growth to `bytes`.
    pub fn intern(&mut self, word: &[u8], bytes: &mut usize) -> usize {
        let mut tables = self.tables.iter().zip((0..).step_by(TABLE_LEN));
        tables.find_map(|(it, start)| Some(start + it.get_index_of(word)?)).unwrap_or_else(|| {
            let (word, at) = (Token::from_slice(word), self.len());
            self.tables.resize_with(at / TABLE_LEN + 1, IndexMap::default);
            self.sorted.resize_with(at / PAGE_LEN + 1, OnceCell::new);
            let table = &mut self.tables[at / TABLE_LEN];
            let before = table.capacity();
            *bytes += heap_bytes(&word);
            table.insert(word, T::default());
            // An entry also has a hash, a slot and a sorted position.
            *bytes += (table.capacity() - before) * (size_of::<(Token, T)>() + 20);
            if (at + 1) % SHORT_PAGE_LEN == 0 {
                self.sorted[at / PAGE_LEN].take();
            }
            at
        })
    }

    /// Frees an entry of a dictionary that is no longer used. False if it is empty.
    pub fn pop(&mut self) -> bool {
        if self.tables.last_mut().is_some_and(|last| last.pop().is_none()) {
            self.tables.pop();
        }
        !self.tables.is_empty()
    }

    pub fn page_count(&self, pattern: &Pattern) -> usize {
        match pattern {
            Pattern::Exact(_) => 1,
            _ => self.len().div_ceil(page_len(pattern)),
        }
    }

    /// Visits the entries of a page that match, until the budget is spent.
    pub fn find<'a>(
        &'a self,
        pattern: &Pattern,
        page: usize,
        budget: &mut Budget,
        mut visit: impl FnMut(&[u8], &'a T),
    ) {
        budget.spend(300);
        if let Pattern::Exact(word) = pattern {
            return self.get(word).into_iter().for_each(|it| visit(word, it));
        }
        let ((prefix, rest), start) = (pattern.split(), page * page_len(pattern));
        let entries = &self.tables[start / TABLE_LEN][start % TABLE_LEN..];
        let len = entries.len().min(page_len(pattern)) as u16;
        let word = |at: &u16| entries.get_index((*at).into()).map_or(&[][..], |it| it.0);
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
            if pattern.matches(word(&at)) {
                budget.spend(50);
                visit(word(&at), &entries[usize::from(at)]);
            }
        }
    }
}

impl<T> Index<usize> for Dictionary<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        &self.tables[at / TABLE_LEN][at % TABLE_LEN]
    }
}

impl<T> IndexMut<usize> for Dictionary<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        &mut self.tables[at / TABLE_LEN][at % TABLE_LEN]
    }
}

/// The first bytes of a text, as a number that compares as they do.
pub fn head(text: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| text.get(at).copied().unwrap_or(0)))
}

/// Appends to a posting list, and returns the growth in bytes.
pub fn post<T, const N: usize>(list: &mut SmallVec<[T; N]>, item: T) -> usize {
    let before = heap_bytes(list);
    list.push(item);
    heap_bytes(list) - before
}

fn heap_bytes<T, const N: usize>(list: &SmallVec<[T; N]>) -> usize {
    usize::from(list.spilled()) * list.capacity() * size_of::<T>()
}

fn page_len(pattern: &Pattern) -> usize {
    let (prefix, rest) = pattern.split();
    if prefix.is_empty() || rest.len() > 16 { SHORT_PAGE_LEN } else { PAGE_LEN }
}
