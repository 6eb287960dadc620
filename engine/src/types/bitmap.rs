//! An array of bits or bytes, as a copy-on-write tree of pages.
//!
//! Pages are allocated at their first write, so creating and cloning take constant time.

use std::sync::Arc;

use crate::defrag::{Defrag, Relocate};
use crate::limits::BLOOM_PAGE_BYTES as PAGE_BYTES;
use crate::table::alloc_size;

/// A write after a snapshot copies one branch of each level, so branches are small.
const FANOUT: usize = 16;
const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();

#[derive(Clone)]
pub(crate) struct Bitmap {
    root: Node,
    len: usize,
    /// The levels of branches above the pages.
    depth: u32,
}

#[derive(Clone, Default)]
enum Node {
    #[default]
    Zeros,
    Page(Arc<[u8]>),
    Branch(Arc<[Node; FANOUT]>),
}

impl Bitmap {
    /// `len` counts bytes, and is not 0.
    pub(crate) fn new(len: usize) -> Bitmap {
        let depth = ((len - 1) / PAGE_BYTES).checked_ilog(FANOUT).map_or(0, |log| log + 1);
        Bitmap { root: Node::Zeros, len, depth }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Truncates, or appends zeros. `len` is not 0.
    pub(crate) fn resize(&mut self, len: usize) {
        let (depth, last) = (Bitmap::new(len).depth, (len.min(self.len) - 1) / PAGE_BYTES);
        self.len = len;
        let (page_len, mut node) = (self.page_len(last), &mut self.root);
        for index in path(self.depth, last) {
            if let Node::Branch(children) = node {
                let children = Arc::make_mut(children);
                children[index + 1..].fill(Node::Zeros);
                node = &mut children[index];
            }
        }
        if let Node::Page(page) = node {
            let mut bytes = [0; PAGE_BYTES];
            bytes[..page.len()].copy_from_slice(page);
            *page = bytes[..page_len].into();
        }
        for _ in depth..self.depth {
            if let Node::Branch(children) = &self.root {
                self.root = children[0].clone();
            }
        }
        for _ in self.depth..depth {
            let mut children = <[Node; FANOUT]>::default();
            children[0] = std::mem::take(&mut self.root);
            self.root = Node::Branch(Arc::new(children));
        }
        self.depth = depth;
    }

    /// The memory once all pages are allocated. Counting it from the start reserves it.
    pub(crate) fn memory_bytes(&self) -> usize {
        let pages = self.len.div_ceil(PAGE_BYTES);
        let branches: usize = (1..=self.depth).map(|level| pages.div_ceil(FANOUT.pow(level))).sum();
        (pages - 1) * alloc_size(ARC_HEADER_BYTES + PAGE_BYTES)
            + alloc_size(ARC_HEADER_BYTES + self.page_len(pages - 1))
            + branches * alloc_size(ARC_HEADER_BYTES + FANOUT * size_of::<Node>())
    }

    pub(crate) fn get(&self, bit: usize) -> bool {
        let page = self.page(bit / 8 / PAGE_BYTES);
        page.is_some_and(|page| page[bit / 8 % PAGE_BYTES] >> (bit % 8) & 1 == 1)
    }

    pub(crate) fn set(&mut self, bit: usize) {
        self.page_mut(bit / 8 / PAGE_BYTES)[bit / 8 % PAGE_BYTES] |= 1 << (bit % 8);
    }

    /// Appends `len` bytes from `offset` on.
    pub(crate) fn read(&self, offset: usize, len: usize, out: &mut Vec<u8>) {
        out.reserve(len);
        for (number, start, len) in spans(offset, len) {
            match self.page(number) {
                Some(page) => out.extend_from_slice(&page[start..][..len]),
                None => out.resize(out.len() + len, 0),
            }
        }
    }

    /// Fills `out` with the bytes from `offset` on, and with zeros beyond the end.
    pub(crate) fn copy_to(&self, offset: usize, out: &mut [u8]) {
        out.fill(0);
        let mut at = 0;
        for (number, start, len) in spans(offset, out.len().min(self.len.saturating_sub(offset))) {
            if let Some(page) = self.page(number).filter(|_| len > 0) {
                out[at..][..len].copy_from_slice(&page[start..][..len]);
            }
            at += len;
        }
    }

    pub(crate) fn write(&mut self, offset: usize, mut bytes: &[u8]) {
        for (number, start, len) in spans(offset, bytes.len()) {
            let (part, rest) = bytes.split_at(len);
            if self.page(number).is_some() || part != &[0; PAGE_BYTES][..len] {
                self.page_mut(number)[start..][..len].copy_from_slice(part);
            }
            bytes = rest;
        }
    }

    /// `None` if the page was never written.
    pub(crate) fn page(&self, number: usize) -> Option<&[u8]> {
        let mut node = &self.root;
        for index in path(self.depth, number) {
            let Node::Branch(children) = node else { return None };
            node = &children[index];
        }
        if let Node::Page(page) = node { Some(page) } else { None }
    }

    /// Frees up to `budget` nodes, and deducts them. Returns true once all are gone.
    pub(crate) fn drain(&mut self, budget: &mut usize) -> bool {
        self.root.drain(budget)
    }

    fn page_mut(&mut self, number: usize) -> &mut [u8] {
        let len = self.page_len(number);
        let mut node = &mut self.root;
        for index in path(self.depth, number) {
            if let Node::Zeros = node {
                *node = Node::Branch(Arc::default());
            }
            let Node::Branch(children) = node else { unreachable!("pages are on the last level") };
            node = &mut Arc::make_mut(children)[index];
        }
        if let Node::Zeros = node {
            *node = Node::Page([0; PAGE_BYTES][..len].into());
        }
        let Node::Page(page) = node else { unreachable!("the last level has no branches") };
        Arc::make_mut(page)
    }

    fn page_len(&self, number: usize) -> usize {
        (self.len - number * PAGE_BYTES).min(PAGE_BYTES)
    }
}

/// The child to take in each branch, from the root to a page.
fn path(depth: u32, number: usize) -> impl Iterator<Item = usize> {
    (0..depth).rev().map(move |level| (number >> (level * FANOUT.ilog2())) % FANOUT)
}

/// Splits a range of bytes by page: the page's number, the start within it, and the length.
fn spans(offset: usize, len: usize) -> impl Iterator<Item = (usize, usize, usize)> {
    (offset / PAGE_BYTES..(offset + len).div_ceil(PAGE_BYTES)).map(move |number| {
        let start = offset.saturating_sub(number * PAGE_BYTES);
        (number, start, (offset + len - number * PAGE_BYTES).min(PAGE_BYTES) - start)
    })
}

impl Node {
    fn drain(&mut self, budget: &mut usize) -> bool {
        match self {
            Node::Zeros => return true,
            _ if *budget == 0 => return false,
            Node::Page(_) => {}
            Node::Branch(children) if Arc::strong_count(children) > 1 => {}
            Node::Branch(children) => {
                if !Arc::make_mut(children).iter_mut().all(|child| child.drain(budget)) {
                    return false;
                }
            }
        }
        *self = Node::Zeros;
        *budget = budget.saturating_sub(1);
        true
    }
}

crate::defrag::relocate_fields!(Bitmap: root);

impl Relocate for Node {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        match self {
            Node::Zeros => true,
            Node::Page(page) => Arc::strong_count(page) > 1 || page.relocate(defrag),
            Node::Branch(children) => defrag.unshared(children).is_none_or(|children| {
                defrag.each(FANOUT, |defrag, at| children[at].relocate(defrag))
            }),
        }
    }
}
