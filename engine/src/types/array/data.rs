//! An array in memory: a tree of pages.

use super::element::Element;
use super::page::{Page, View};
use crate::defrag::relocate_fields;
use crate::types::tree::Tree;
use crate::types::{Extension, Object};

/// The length is one more than the last index, and must fit 64 bits.
pub(crate) const INDEX_MAX: u64 = u64::MAX - 1;

#[derive(Clone, Default)]
pub struct Array {
    /// A page is responsible for the indexes from its key up to the next key. None is empty.
    pages: Tree<u64, Page>,
    pages_memory_bytes: usize,
    count: u64,
    /// The index at which ARINSERT writes next.
    pub(crate) cursor: u64,
}

impl Array {
    pub fn of(value: &Extension) -> &Array {
        value.as_object().expect("the type was checked")
    }

    /// The number of elements.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// One more than the index of the last element.
    pub(crate) fn len(&self) -> u64 {
        self.pages.last().map_or(0, |(_, page)| page.view().last_index() + 1)
    }

    #[inline]
    pub(crate) fn get(&self, index: u64) -> Option<Element<'_>> {
        self.pages.floor(&index)?.1.view().get(index)
    }

    /// Visits the elements from one index to another, which may be lower, while `visit` is true.
    #[inline]
    pub(crate) fn scan<'a>(
        &'a self,
        (from, to): (u64, u64),
        mut visit: impl FnMut(u64, Element<'a>) -> bool,
    ) {
        let is_descending = from > to;
        self.pages.scan(&from, is_descending, |key, page| {
            let mut elements = page.view().range(from.min(to), from.max(to));
            let visit = |(index, element)| visit(index, element);
            match is_descending {
                true => elements.rev().all(visit) && *key > to,
                false => *key <= to && elements.all(visit),
            }
        });
    }

    /// Folds the elements from `first` to `last`, in no defined order. `None` if one is no integer,
    /// or if `admit` refuses the number of elements of a page.
    #[inline]
    pub(crate) fn fold_integers<T>(
        &self,
        (first, last): (u64, u64),
        initial: T,
        combine: impl Fn(T, i64) -> T,
        mut admit: impl FnMut(usize) -> bool,
    ) -> Option<T> {
        let mut result = Some(initial);
        self.pages.scan(&first, false, |key, page| {
            let view = page.view();
            let before = result.take().filter(|_| admit(view.len()));
            result = before.and_then(|it| view.fold_integers((first, last), it, &combine));
            result.is_some() && *key < last
        });
        result
    }

    /// The index of the first element that [`Array::scan`] would visit.
    pub(crate) fn first_in(&self, range: (u64, u64)) -> Option<u64> {
        let mut first = None;
        self.scan(range, |index, _| first.replace(index).is_some());
        first
    }

    /// Divides the elements from `first` to `last` into parts of at most one page. `visit` gets the
    /// end of each part and its number of elements, while it returns true.
    pub(crate) fn scan_parts(
        &self,
        first: u64,
        last: u64,
        mut visit: impl FnMut(u64, u64) -> bool,
    ) {
        self.pages.scan(&first, false, |key, page| {
            let view = page.view();
            let count = view.count(first, last) as u64;
            *key <= last && (count == 0 || visit(view.last_index().min(last), count))
        });
    }

    /// Writes values at consecutive indexes, which must not exceed [`INDEX_MAX`].
    pub(crate) fn set<'v>(&mut self, mut index: u64, values: impl Iterator<Item = &'v [u8]>) {
        let mut elements = values.map(Element::new);
        let mut next = elements.next();
        while let Some(element) = next {
            let start = index;
            if let Some((_, page, end)) = self.pages.floor_mut(&index) {
                self.pages_memory_bytes -= page.memory_bytes();
                while let Some(element) = next.filter(|_| Some(index) != end)
                    && let Some(is_new) = page.set(index, element)
                {
                    self.count += u64::from(is_new);
                    index += 1;
                    next = elements.next();
                }
                self.pages_memory_bytes += page.memory_bytes();
            }
            if index == start {
                self.set_in_new_page(index, element);
                index += 1;
                next = elements.next();
            }
        }
    }

    /// Removes the elements from `first` to `last`.
    pub(crate) fn remove(&mut self, first: u64, last: u64) {
        let mut from = self.pages.floor(&first).map(|_| first);
        from = from.or_else(|| self.first_in((first, last)));
        while let Some((key, page, end)) = from.and_then(|index| self.pages.floor_mut(&index)) {
            let count = page.view().count(first, last);
            self.count -= count as u64;
            from = end.filter(|end| *end <= last);
            if count == page.view().len() {
                self.replace_page(key, None);
            } else if count > 0 {
                self.pages_memory_bytes -= page.memory_bytes();
                page.remove(first, last);
                self.pages_memory_bytes += page.memory_bytes();
                if page.view().is_hollow() {
                    let old = page.clone();
                    self.pack(key, &elements_of(old.view()));
                }
            }
        }
    }

    /// Writes an element that its page cannot take in place.
    #[cold]
    fn set_in_new_page(&mut self, index: u64, element: Element<'_>) {
        let new = (index, element);
        self.count += u64::from(self.get(index).is_none());
        let Some((key, page)) = self.pages.floor(&index).cloned() else {
            return self.pack(0, &[new]);
        };
        // A full page stays as it is, and the new one gets the whole gap beside it.
        let view = page.view();
        if view.is_half_full() && index > view.last_index() {
            self.pack(view.last_index() + 1, &[new]);
        } else if view.is_half_full() && index < view.first_index() {
            self.replace_page(view.first_index(), Some(page.clone()));
            self.pack(key, &[new]);
        } else {
            let mut elements = elements_of(view);
            match elements.binary_search_by_key(&index, |it| it.0) {
                Ok(at) => elements[at] = new,
                Err(at) => elements.insert(at, new),
            }
            self.pack(key, &elements);
        }
    }

    /// Stores elements in new pages, of which the first has this key.
    fn pack(&mut self, key: u64, elements: &[(u64, Element<'_>)]) {
        let mut pages = Vec::new();
        Page::pack(elements, &mut pages);
        pages[0].0 = key;
        pages.into_iter().for_each(|(key, page)| self.replace_page(key, Some(page)));
    }

    fn replace_page(&mut self, key: u64, page: Option<Page>) {
        self.pages_memory_bytes += page.as_ref().map_or(0, Page::memory_bytes);
        self.pages_memory_bytes -= self.pages.set(key, page).map_or(0, |old| old.memory_bytes());
    }
}

fn elements_of(view: View<'_>) -> Vec<(u64, Element<'_>)> {
    view.range(0, INDEX_MAX).collect()
}

impl Object for Array {
    fn snapshot(&self) -> Box<dyn Object> {
        Box::new(self.clone())
    }

    fn memory_bytes(&self) -> usize {
        self.pages.memory_bytes() + self.pages_memory_bytes
    }

    fn compressed_elements(&self) -> usize {
        self.count as usize / crate::limits::ARRAY_STEPS_PER_ELEMENT
    }

    fn drain_slice(&mut self, mut max: usize) -> bool {
        self.pages.drain(&mut max)
    }
}

relocate_fields!(Array: pages);
