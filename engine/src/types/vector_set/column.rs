//! Rows of equal width, numbered from 0, in copy-on-write pages.

use std::sync::Arc;

use crate::defrag::{Defrag, Relocate};
use crate::table::alloc_size;
use crate::types::tree::ARC_HEADER_BYTES;

/// The directory has two levels, so that a change after a snapshot copies little of it.
const GROUP_PAGES: usize = if cfg!(test) { 4 } else { 256 };

type Group<T> = Arc<Vec<Arc<[T]>>>;

/// The first page doubles until it has the size of the others.
#[derive(Clone)]
pub(super) struct Column<T> {
    groups: Arc<Vec<Group<T>>>,
    width: usize,
    /// The binary logarithm of the rows in a page.
    shift: u32,
    len: usize,
}

impl<T: Clone + Default> Column<T> {
    /// A page has at most `page_bytes`, or one row.
    pub(super) fn new(width: usize, page_bytes: usize) -> Column<T> {
        let shift = (page_bytes / (width * size_of::<T>())).max(1).ilog2();
        Column { groups: Arc::default(), width, shift, len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    pub(super) fn row(&self, id: u32) -> &[T] {
        let (page, start) = self.locate(id as usize);
        &self.groups[page / GROUP_PAGES][page % GROUP_PAGES][start..start + self.width]
    }

    pub(super) fn row_mut(&mut self, id: u32) -> &mut [T] {
        let ((page, start), width) = (self.locate(id as usize), self.width);
        &mut Arc::make_mut(&mut self.group_mut(page)[page % GROUP_PAGES])[start..start + width]
    }

    /// Appends a row of default values.
    pub(super) fn push(&mut self) -> &mut [T] {
        let (page, start) = self.locate(self.len);
        if start == 0 {
            if page.is_multiple_of(GROUP_PAGES) {
                Arc::make_mut(&mut self.groups).push(Group::default());
            }
            let len = if page == 0 { self.width } else { self.width << self.shift };
            let group = self.group_mut(page);
            group.reserve_exact(1);
            group.push(std::iter::repeat_n(T::default(), len).collect());
        } else if page == 0 && self.groups[0][0].len() == start {
            let first = &mut self.group_mut(0)[0];
            let added = std::iter::repeat_n(T::default(), start);
            *first = first.iter().cloned().chain(added).collect();
        }
        self.len += 1;
        self.row_mut(self.len as u32 - 1)
    }

    /// Replaces a row with the last one.
    pub(super) fn swap_remove(&mut self, id: u32) {
        let last = Vec::from_iter(self.row_mut(self.len as u32 - 1).iter_mut().map(std::mem::take));
        self.len -= 1;
        if id as usize != self.len {
            self.row_mut(id).clone_from_slice(&last);
        }
        if let (page, 0) = self.locate(self.len) {
            self.group_mut(page).pop();
            Arc::make_mut(&mut self.groups).pop_if(|group| group.is_empty());
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let Some(first) = self.groups.first().map(|group| &group[0]) else { return 0 };
        let page_bytes = alloc_size(ARC_HEADER_BYTES + size_of_val::<[T]>(first));
        let vector_bytes = alloc_size(ARC_HEADER_BYTES + size_of::<Vec<T>>());
        self.len.div_ceil(1 << self.shift) * (page_bytes + size_of::<Arc<[T]>>())
            + (1 + self.groups.len()) * vector_bytes
            + alloc_size(self.groups.capacity() * size_of::<Group<T>>())
    }

    /// Frees about `budget` allocations of a discarded column, and deducts them. True at the end.
    pub(super) fn drain(&mut self, budget: &mut usize) -> bool {
        let page_cost = if std::mem::needs_drop::<T>() { self.width << self.shift } else { 1 };
        let Some(groups) = Arc::get_mut(&mut self.groups) else { return true };
        while let Some(group) = groups.last_mut().filter(|_| *budget > 0) {
            if Arc::get_mut(group).and_then(Vec::pop).is_none() {
                groups.pop();
            }
            *budget = budget.saturating_sub(page_cost);
        }
        groups.is_empty()
    }

    /// A row's page, and its start there.
    #[inline(always)]
    fn locate(&self, id: usize) -> (usize, usize) {
        (id >> self.shift, (id & ((1 << self.shift) - 1)) * self.width)
    }

    fn group_mut(&mut self, page: usize) -> &mut Vec<Arc<[T]>> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.groups)[page / GROUP_PAGES])
    }
}

/// Leaves shared parts where they are, since a copy would double them.
impl<T: Clone + Relocate> Relocate for Column<T> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        let Some(groups) = defrag.unshared(&mut self.groups) else { return true };
        defrag.vector(groups, |group, defrag| {
            defrag.unshared(group).is_none_or(|pages| defrag.vector(pages, relocate_page))
        })
    }
}

fn relocate_page<T: Clone + Relocate>(page: &mut Arc<[T]>, defrag: &mut Defrag) -> bool {
    defrag.unshared_slice(page);
    let owners = Arc::get_mut(page).filter(|_| std::mem::needs_drop::<T>()).unwrap_or_default();
    defrag.each(owners.len(), |defrag, at| owners[at].relocate(defrag))
}
