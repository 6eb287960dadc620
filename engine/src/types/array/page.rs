//! Neighboring elements of an array in one copy-on-write allocation.
//!
//! ```text
//! head  payloads →   free   ← slots
//! ```
//! A slot has an element's kind and the offset of its payload, or is a hole. A *dense* page has a
//! slot of 2 bytes for each index from its first on. In a *sparse* page, each slot also has its
//! index.
//!
//! Invariant: the last slot is no hole. A page exceeds [`bytes_max`] only with a single slot.

use std::ops::Range;
use std::sync::Arc;

use super::element::Element;
use crate::defrag::{Defrag, Relocate};
use crate::table::alloc_size;
use crate::types::tree::ARC_HEADER_BYTES;

const HEAD_BYTES: usize = 16;
const DENSE_SLOT_BYTES: usize = 2;
const SPARSE_SLOT_BYTES: usize = DENSE_SLOT_BYTES + size_of::<u64>();

/// A slot has the kind above the offset.
const OFFSET_BITS: u32 = 14;
const HOLE: u16 = 0;
const INTEGER: u16 = 1;
const DOUBLE: u16 = 2;
const TEXT: u16 = 3;

/// A page is built dense up to this many indexes for each element, where both forms are equal.
const DENSE_SPAN_MAX: u64 = (SPARSE_SLOT_BYTES / DENSE_SLOT_BYTES) as u64;

/// A page with more slots for each element is rebuilt. The margin keeps that rare.
const SLOTS_PER_ELEMENT_MAX: usize = 8;

/// A page with a few long elements may be larger, so that it wastes less of its allocation.
const BYTES_MAX: usize = if cfg!(test) { 128 } else { 1024 };
const FEW_SLOTS: usize = if cfg!(test) { 3 } else { 16 };
const FEW_SLOTS_BYTES_MAX: usize = 4 * BYTES_MAX;

#[derive(Clone)]
pub(super) struct Page(Arc<[u8]>);

/// A page with its head decoded.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    bytes: &'a [u8],
    head: Head,
}

#[derive(Clone, Copy)]
struct Head {
    /// The index of the first slot of a dense page.
    first: u64,
    payload_bytes: usize,
    slot_count: usize,
    element_count: usize,
    is_sparse: bool,
}

impl Page {
    /// Packs elements with ascending indexes into pages, each with its first index.
    pub(super) fn pack(elements: &[(u64, Element<'_>)], pages: &mut Vec<(u64, Page)>) {
        let (first, last) = (elements[0].0, elements[elements.len() - 1].0);
        let is_sparse = !is_dense(first, last, elements.len());
        let mut head = Head {
            first,
            payload_bytes: elements.iter().map(|it| encode(it.1, &mut [0; 8]).1.len()).sum(),
            slot_count: if is_sparse { elements.len() } else { (last - first) as usize + 1 },
            element_count: elements.len(),
            is_sparse,
        };
        if elements.len() > 1 && head.used_bytes() > bytes_max(head.slot_count) {
            let (low, high) = elements.split_at(elements.len() / 2);
            return [low, high].into_iter().for_each(|half| Page::pack(half, pages));
        }
        let mut page = Page::zeroed(head.used_bytes());
        let bytes = Arc::make_mut(&mut page.0);
        (head.payload_bytes, head.slot_count) = (0, 0);
        for &(index, element) in elements {
            let at = if is_sparse { head.slot_count } else { (index - first) as usize };
            head.open_slots(bytes, head.slot_count, at + 1 - head.slot_count, index);
            head.replace(bytes, at..at + 1, encode(element, &mut [0; 8]));
        }
        head.write(bytes);
        pages.push((first, page));
    }

    #[inline]
    pub(super) fn view(&self) -> View<'_> {
        View { bytes: &self.0, head: Head::read(&self.0) }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        ARC_HEADER_BYTES + self.0.len()
    }

    /// Returns whether the index was empty, or `None` if the page must be rebuilt to take it.
    pub(super) fn set(&mut self, index: u64, element: Element<'_>) -> Option<bool> {
        let (view, buffer) = (self.view(), &mut [0; 8]);
        let (mut head, encoded) = (view.head, encode(element, buffer));
        let mut at = view.rank(index);
        let has_slot = at < head.slot_count && view.index(at) == index;
        let is_new = !has_slot || view.kind(at) == HOLE;
        let added_slots = if has_slot { 0 } else { view.missing_slots(index)? };
        let old_bytes = if has_slot { view.payload(at).len() } else { 0 };
        let used_bytes =
            head.used_bytes() + added_slots * head.slot_bytes() + encoded.1.len() - old_bytes;
        if used_bytes > bytes_max(head.slot_count + added_slots) || view.is_oversized() {
            return None;
        }
        let bytes = self.writable(used_bytes);
        if !has_slot {
            head.open_slots(bytes, at, added_slots, index);
            head.first = head.first.min(index);
            at = if head.is_sparse { at } else { (index - head.first) as usize };
        }
        head.replace(bytes, at..at + 1, encoded);
        head.element_count += usize::from(is_new);
        head.write(bytes);
        self.shrink(head);
        Some(is_new)
    }

    /// Removes the elements from `first` to `last`, which must leave one.
    pub(super) fn remove(&mut self, first: u64, last: u64) {
        let view = self.view();
        let (mut head, slots) = (view.head, view.slots(first, last));
        head.element_count -= view.count(first, last);
        let is_kept = |at: &usize| !slots.contains(at) && view.kind(*at) != HOLE;
        let last_kept = (0..head.slot_count).rfind(is_kept).expect("an element is left");
        let bytes = Arc::make_mut(&mut self.0);
        head.replace(bytes, slots, (HOLE, &[]));
        head.slot_count = last_kept + 1;
        head.write(bytes);
        self.shrink(head);
    }

    /// The allocation fills its size class.
    fn zeroed(used_bytes: usize) -> Page {
        let len = alloc_size(ARC_HEADER_BYTES + used_bytes) - ARC_HEADER_BYTES;
        Page(std::iter::repeat_n(0, len).collect())
    }

    #[inline]
    fn writable(&mut self, used_bytes: usize) -> &mut [u8] {
        if used_bytes > self.0.len() {
            self.reallocate(used_bytes);
        }
        Arc::make_mut(&mut self.0)
    }

    #[inline]
    fn shrink(&mut self, head: Head) {
        if 2 * head.used_bytes() < self.0.len() {
            self.reallocate(head.used_bytes());
        }
    }

    #[cold]
    fn reallocate(&mut self, used_bytes: usize) {
        let old = std::mem::replace(self, Page::zeroed(used_bytes));
        let (View { bytes: from, head }, to) = (old.view(), Arc::make_mut(&mut self.0));
        let front_bytes = HEAD_BYTES + head.payload_bytes;
        let (old_slots, new_slots) =
            [from.len(), to.len()].map(|len| head.slot_range(len, 0..head.slot_count)).into();
        to[..front_bytes].copy_from_slice(&from[..front_bytes]);
        to[new_slots].copy_from_slice(&from[old_slots]);
    }
}

impl<'a> View<'a> {
    #[inline]
    pub(super) fn get(self, index: u64) -> Option<Element<'a>> {
        let at = self.rank(index);
        (at < self.head.slot_count && self.index(at) == index).then(|| self.element(at))?
    }

    /// The elements from `first` to `last`, with their indexes.
    #[inline]
    pub(super) fn range(
        self,
        first: u64,
        last: u64,
    ) -> impl DoubleEndedIterator<Item = (u64, Element<'a>)> {
        self.slots(first, last).filter_map(move |at| Some((self.index(at), self.element(at)?)))
    }

    /// Folds the elements from `first` to `last`, in no defined order. `None` if one is no integer.
    #[inline]
    pub(super) fn fold_integers<T>(
        self,
        (first, last): (u64, u64),
        mut result: T,
        combine: impl Fn(T, i64) -> T,
    ) -> Option<T> {
        let slots = self.slots(first, last);
        let mut end = self.payload_offset(slots.end);
        let slots = &self.bytes[self.head.slot_range(self.bytes.len(), slots)];
        for slot in slots.chunks_exact(self.head.slot_bytes()) {
            let slot = u16::from_le_bytes([slot[0], slot[1]]);
            let start = usize::from(slot % (1 << OFFSET_BITS));
            match slot >> OFFSET_BITS {
                INTEGER => {
                    let (bits, unused) = self.number(HEAD_BYTES + start..HEAD_BYTES + end);
                    result = combine(result, bits as i64 >> unused);
                }
                HOLE => {}
                _ => return None,
            }
            end = start;
        }
        Some(result)
    }

    /// The number of elements from `first` to `last`.
    pub(super) fn count(self, first: u64, last: u64) -> usize {
        match self.slots(first, last) {
            slots if slots.len() == self.head.slot_count => self.len(),
            slots => slots.filter(|at| self.kind(*at) != HOLE).count(),
        }
    }

    pub(super) fn len(self) -> usize {
        self.head.element_count
    }

    /// The index of the first slot, which may be a hole.
    pub(super) fn first_index(self) -> u64 {
        self.index(0)
    }

    pub(super) fn last_index(self) -> u64 {
        self.index(self.head.slot_count - 1)
    }

    pub(super) fn is_half_full(self) -> bool {
        2 * (ARC_HEADER_BYTES + self.head.used_bytes()) >= BYTES_MAX
    }

    /// Whether so many slots are holes that the page should be rebuilt.
    pub(super) fn is_hollow(self) -> bool {
        self.head.slot_count > SLOTS_PER_ELEMENT_MAX * self.len()
    }

    fn is_oversized(self) -> bool {
        self.bytes.len() > FEW_SLOTS_BYTES_MAX
    }

    /// The number of slots with a lower index.
    #[inline]
    fn rank(self, index: u64) -> usize {
        let Head { first, slot_count, is_sparse, .. } = self.head;
        if !is_sparse {
            return index.saturating_sub(first).min(slot_count as u64) as usize;
        }
        let slots = &self.bytes[self.head.slot_range(self.bytes.len(), 0..slot_count)];
        let slots = slots.as_chunks::<SPARSE_SLOT_BYTES>().0;
        slot_count - slots.partition_point(|slot| read_u64(slot, DENSE_SLOT_BYTES) >= index)
    }

    #[inline]
    fn slots(self, first: u64, last: u64) -> Range<usize> {
        self.rank(first)..self.rank(last.saturating_add(1))
    }

    /// The slots to add for an index that has none. `None` if the page should change its form.
    fn missing_slots(self, index: u64) -> Option<usize> {
        let (first, last) = (self.first_index().min(index), self.last_index().max(index));
        if self.head.is_sparse {
            return (!is_dense(first, last, self.len() + 1)).then_some(1);
        }
        let slot_count = usize::try_from(last - first).ok()?.checked_add(1)?;
        (slot_count <= SLOTS_PER_ELEMENT_MAX * (self.len() + 1))
            .then(|| slot_count - self.head.slot_count)
    }

    #[inline]
    fn index(self, at: usize) -> u64 {
        match self.head.is_sparse {
            true => read_u64(self.bytes, self.slot_offset(at) + DENSE_SLOT_BYTES),
            false => self.head.first + at as u64,
        }
    }

    #[inline]
    fn element(self, at: usize) -> Option<Element<'a>> {
        let payload = self.payload(at);
        let number = || self.number(payload.clone());
        match self.kind(at) {
            HOLE => None,
            INTEGER => Some(number()).map(|(bits, unused)| Element::Integer(bits as i64 >> unused)),
            DOUBLE => {
                Some(number()).map(|(bits, unused)| Element::Double(bits >> unused << unused))
            }
            _ => Some(Element::Text(&self.bytes[payload])),
        }
    }

    /// A word that has the payload in its high bytes, and the number of the other bits.
    #[inline]
    fn number(self, Range { start, end }: Range<usize>) -> (u64, u32) {
        // The head lets a read of eight bytes end with any payload.
        (read_u64(self.bytes, end - 8), 64 - 8 * (end - start) as u32)
    }

    #[inline]
    fn kind(self, at: usize) -> u16 {
        self.slot(at) >> OFFSET_BITS
    }

    #[inline]
    fn payload(self, at: usize) -> Range<usize> {
        HEAD_BYTES + self.payload_offset(at)..HEAD_BYTES + self.payload_offset(at + 1)
    }

    /// `at` may be the position after the last slot.
    #[inline]
    fn payload_offset(self, at: usize) -> usize {
        match at < self.head.slot_count {
            true => usize::from(self.slot(at) % (1 << OFFSET_BITS)),
            false => self.head.payload_bytes,
        }
    }

    #[inline]
    fn slot(self, at: usize) -> u16 {
        let offset = self.slot_offset(at);
        u16::from_le_bytes([self.bytes[offset], self.bytes[offset + 1]])
    }

    #[inline]
    fn slot_offset(self, at: usize) -> usize {
        self.bytes.len() - (at + 1) * self.head.slot_bytes()
    }
}

impl Head {
    #[inline]
    fn read(bytes: &[u8]) -> Head {
        let counts = read_u64(bytes, 8);
        Head {
            first: read_u64(bytes, 0),
            payload_bytes: counts as u32 as usize,
            slot_count: usize::from((counts >> 32) as u16),
            element_count: (counts >> 49) as usize,
            is_sparse: counts >> 48 & 1 == 1,
        }
    }

    #[inline]
    fn write(self, bytes: &mut [u8]) {
        let counts = self.payload_bytes as u64
            | (self.slot_count as u64) << 32
            | u64::from(self.is_sparse) << 48
            | (self.element_count as u64) << 49;
        bytes[..8].copy_from_slice(&self.first.to_le_bytes());
        bytes[8..HEAD_BYTES].copy_from_slice(&counts.to_le_bytes());
    }

    #[inline]
    fn slot_bytes(self) -> usize {
        if self.is_sparse { SPARSE_SLOT_BYTES } else { DENSE_SLOT_BYTES }
    }

    #[inline]
    fn used_bytes(self) -> usize {
        HEAD_BYTES + self.payload_bytes + self.slot_count * self.slot_bytes()
    }

    /// The bytes of these slots in a page of `page_bytes`.
    #[inline]
    fn slot_range(self, page_bytes: usize, slots: Range<usize>) -> Range<usize> {
        page_bytes - slots.end * self.slot_bytes()..page_bytes - slots.start * self.slot_bytes()
    }

    /// Inserts holes before the slot `at`. A sparse page gets one, for `index`.
    #[inline]
    fn open_slots(&mut self, bytes: &mut [u8], at: usize, count: usize, index: u64) {
        let offset = View { bytes, head: *self }.payload_offset(at) as u16;
        let later = self.slot_range(bytes.len(), at..self.slot_count);
        if !later.is_empty() {
            bytes.copy_within(later.clone(), later.start - count * self.slot_bytes());
        }
        let opened = self.slot_range(bytes.len(), at..at + count);
        bytes[opened.clone()].as_chunks_mut().0.fill(offset.to_le_bytes());
        if self.is_sparse {
            bytes[opened][DENSE_SLOT_BYTES..].copy_from_slice(&index.to_le_bytes());
        }
        self.slot_count += count;
    }

    /// Puts an element into one slot, or holes into several.
    #[inline]
    fn replace(&mut self, bytes: &mut [u8], slots: Range<usize>, (kind, payload): (u16, &[u8])) {
        let view = View { bytes, head: *self };
        let (start, end) = (view.payload_offset(slots.start), view.payload_offset(slots.end));
        let (new_end, page_bytes) = (start + payload.len(), bytes.len());
        if new_end != end && slots.end < self.slot_count {
            bytes[HEAD_BYTES..].copy_within(end..self.payload_bytes, new_end);
            let later = &mut bytes[self.slot_range(page_bytes, slots.end..self.slot_count)];
            let delta = new_end.wrapping_sub(end) as u16;
            match self.is_sparse {
                true => shift_offsets::<SPARSE_SLOT_BYTES>(later, delta),
                false => shift_offsets::<DENSE_SLOT_BYTES>(later, delta),
            }
        }
        bytes[HEAD_BYTES..][start..new_end].copy_from_slice(payload);
        self.payload_bytes = self.payload_bytes + new_end - end;
        for at in slots {
            let offset = self.slot_range(page_bytes, at..at + 1).start;
            let slot = kind << OFFSET_BITS | start as u16;
            bytes[offset..][..DENSE_SLOT_BYTES].copy_from_slice(&slot.to_le_bytes());
        }
    }
}

/// The limit of [`Head::used_bytes`].
fn bytes_max(slot_count: usize) -> usize {
    const { assert!(FEW_SLOTS_BYTES_MAX <= 1 << OFFSET_BITS) };
    (if slot_count > FEW_SLOTS { BYTES_MAX } else { FEW_SLOTS_BYTES_MAX }) - ARC_HEADER_BYTES
}

fn is_dense(first: u64, last: u64, element_count: usize) -> bool {
    last - first < DENSE_SPAN_MAX * element_count as u64
}

/// The kind and the payload. An integer omits its high bytes where it can, and a double its low.
#[inline]
fn encode<'a>(element: Element<'a>, buffer: &'a mut [u8; 8]) -> (u16, &'a [u8]) {
    match element {
        Element::Integer(integer) => {
            *buffer = integer.to_le_bytes();
            let sign_bits = (integer ^ integer >> 63).leading_zeros() as usize;
            (INTEGER, &buffer[..8 - (sign_bits - 1) / 8])
        }
        Element::Double(bits) => {
            *buffer = bits.to_le_bytes();
            (DOUBLE, &buffer[bits.trailing_zeros().min(56) as usize / 8..])
        }
        Element::Text(text) => (TEXT, text),
    }
}

fn shift_offsets<const SLOT_BYTES: usize>(slots: &mut [u8], delta: u16) {
    for slot in slots.as_chunks_mut::<SLOT_BYTES>().0 {
        let shifted = u16::from_le_bytes([slot[0], slot[1]]).wrapping_add(delta);
        slot[..DENSE_SLOT_BYTES].copy_from_slice(&shifted.to_le_bytes());
    }
}

#[inline]
fn read_u64(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(*bytes[offset..].first_chunk().expect("a page has its head and slots"))
}

impl Relocate for Page {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        defrag.unshared_slice(&mut self.0);
        true
    }
}
