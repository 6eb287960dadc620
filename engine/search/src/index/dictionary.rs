//! The terms or tags of a segment, each with its posting list.

use std::cell::OnceCell;

use indexmap::IndexMap;
use smallvec::SmallVec;

use crate::Budget;
use crate::query::Pattern;
use crate::tokens::Token;

/// A pattern is compared with up to this many words that are not sorted yet.
const UNSORTED_MAX: usize = 512;

#[derive(Default)]
pub struct Dictionary<T> {
    /// In the order of insertion, so nothing depends on the hash.
    pub entries: IndexMap<Token, T>,
    /// The positions of the older entries, by word. The first pattern sorts them.
    sorted: OnceCell<Vec<u32>>,
}

impl<T: Default> Dictionary<T> {
    /// The position of a word, which is added if it is new. Adds the growth to `bytes`.
    pub fn intern(&mut self, word: &[u8], bytes: &mut usize) -> usize {
        self.entries.get_index_of(word).unwrap_or_else(|| {
            let (word, before) = (Token::from_slice(word), self.entries.capacity());
            *bytes += heap_bytes(&word);
            let (at, _) = self.entries.insert_full(word, T::default());
            // An entry also has a hash, a slot and a sorted position.
            *bytes += (self.entries.capacity() - before) * (size_of::<(Token, T)>() + 22);
            if self.sorted.get().is_some_and(|sorted| at > sorted.len() + UNSORTED_MAX) {
                self.sorted.take();
            }
            at
        })
    }

    /// Visits the entries that match, until the budget is spent.
    pub fn find<'a>(
        &'a self,
        pattern: &Pattern,
        budget: &mut Budget,
        mut visit: impl FnMut(&'a T),
    ) {
        budget.spend(300);
        if let Pattern::Exact(word) = pattern {
            return self.entries.get(word).into_iter().for_each(visit);
        }
        let ((prefix, rest), len) = (pattern.split(), self.entries.len() as u32);
        let word = |at: &u32| self.entries.get_index(*at as usize).map_or(&[][..], |it| it.0);
        let sort = || {
            budget.spend(100 * self.entries.len());
            let mut all: Vec<_> = (0..len).collect();
            all.sort_unstable_by_key(word);
            all
        };
        let sorted = if prefix.is_empty() { &[][..] } else { self.sorted.get_or_init(sort) };
        let range = sorted[sorted.partition_point(|it| word(it) < prefix)..].iter().copied();
        for at in
            range.take_while(|it| word(it).starts_with(prefix)).chain(sorted.len() as u32..len)
        {
            budget.spend(10 + word(&at).len() * rest.len());
            if budget.is_spent() {
                return;
            }
            if pattern.matches(word(&at)) {
                visit(&self.entries[at as usize]);
            }
        }
    }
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
