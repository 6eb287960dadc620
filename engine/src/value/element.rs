//! An element of a large set or hash: bytes of a fixed length behind one pointer.
//!
//! The pointer's tag is the length, so the block has no header. From [`LONG`] bytes on, the length
//! is the block's first word instead.
//!
//! JUSTIFICATION for `unsafe` here: `Box<[u8]>` would take 8 more bytes in each slot of a table.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use super::alloc_size;
use crate::defrag::{Defrag, Relocate};
use crate::table::Noted;

const LONG: u16 = u16::MAX;

/// Invariant: the block is this value's own, was allocated with `layout(len)`, and has `len`
/// initialised bytes at `header_bytes(len)`.
pub(super) struct Element(Noted);

// SAFETY: an element owns its block alone.
unsafe impl Send for Element {}
// SAFETY: a shared element is only read.
unsafe impl Sync for Element {}

impl Element {
    #[inline]
    pub(super) fn from_parts(parts: &[&[u8]]) -> Element {
        let len = parts.iter().map(|part| part.len()).sum();
        let layout = layout(len);
        // SAFETY: the layout is not empty, is aligned for the header, and has room for the header
        // and all parts.
        unsafe {
            let Some(block) = NonNull::new(alloc(layout)) else { handle_alloc_error(layout) };
            if header_bytes(len) > 0 {
                block.cast::<usize>().write(len);
            }
            let mut to = block.as_ptr().add(header_bytes(len));
            for part in parts {
                to.copy_from_nonoverlapping(part.as_ptr(), part.len());
                to = to.add(part.len());
            }
            Element(Noted::new(block).with_note(u16::try_from(len).unwrap_or(LONG)))
        }
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        layout(self.len()).size()
    }

    #[inline]
    fn data(&self) -> (*mut u8, usize) {
        let block = self.0.as_ptr();
        match self.0.note() {
            // SAFETY: with this tag, the block begins with the length, and the bytes follow.
            LONG => unsafe { (block.add(size_of::<usize>()), block.cast::<usize>().read()) },
            len => (block, len.into()),
        }
    }
}

#[inline]
fn header_bytes(len: usize) -> usize {
    if len < LONG.into() { 0 } else { size_of::<usize>() }
}

#[inline]
fn layout(len: usize) -> Layout {
    Layout::from_size_align(alloc_size(header_bytes(len) + len.max(1)), align_of::<usize>())
        .expect("the parts exist in memory")
}

impl Deref for Element {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let (data, len) = self.data();
        // SAFETY: these bytes are initialised (invariant), and borrowed as long as `self` is.
        unsafe { std::slice::from_raw_parts(data, len) }
    }
}

impl DerefMut for Element {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        let (data, len) = self.data();
        // SAFETY: these bytes are initialised and this value's own (invariant).
        unsafe { std::slice::from_raw_parts_mut(data, len) }
    }
}

impl Drop for Element {
    fn drop(&mut self) {
        // SAFETY: the block is this value's own, and was allocated with this layout (invariant).
        unsafe { dealloc(self.0.as_ptr(), layout(self.len())) };
    }
}

impl Relocate for Element {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        let block = NonNull::new(self.0.as_ptr()).expect("an element has a block");
        // SAFETY: the block is this value's own, and was allocated with this layout (invariant).
        let block = unsafe { defrag.block(block, layout(self.len())) };
        self.0 = Noted::new(block).with_note(self.0.note());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_bytes_of_any_length_and_adds_no_header_to_short_ones() {
        for (len, block_bytes) in
            [(0, 8), (16, 16), (17, 24), (65_534, 65_536), (65_535, 69_632), (65_536, 69_632)]
        {
            let mut bytes = Vec::from_iter((0..len).map(|at| (at % 251) as u8));
            let mut element = Element::from_parts(&[&bytes[..len / 3], &bytes[len / 3..]]);
            assert!(*element == *bytes && element.memory_bytes() == block_bytes, "{len}");
            element.reverse();
            bytes.reverse();
            assert!(*element == *bytes, "{len}");
        }
    }
}
