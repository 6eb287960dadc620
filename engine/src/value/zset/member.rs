//! A member and its score in one reference-counted allocation, shared by the table and the tree.
//!
//! ```text
//! [f64 score][u32: handles in the top 2 bits, length in the others][bytes ...]
//! ```
//!
//! The count makes every handle safe to use whatever the table and the tree do. A member has at
//! most three: the table's, a leaf's, and one as a separator of the tree.
//!
//! JUSTIFICATION for `unsafe` here: `Rc` would add 16 bytes of counts and a second word for the
//! length to every member.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;

use super::super::alloc_size;
use crate::defrag::{Defrag, relocate_fields};
use crate::table::{Entry, Noted};

const WORD_AT: usize = size_of::<f64>();
const BYTES_AT: usize = WORD_AT + size_of::<u32>();
const LEN_BITS: u32 = 30;
const LEN_MASK: u32 = (1 << LEN_BITS) - 1;
const REF_COUNT_MAX: u32 = u32::MAX >> LEN_BITS;

/// A handle to a member. The pointer can carry a 16-bit tag. Its low alignment lets an
/// item of the tree take twelve bytes.
///
/// Invariant: `block` was allocated with `layout(len)`, is fully initialised, and lives while its
/// count, which is the number of handles, is not 0.
#[repr(C, packed(4))]
pub(super) struct Member {
    block: Noted,
}

// SAFETY: all handles to a block are in one sorted set, which moves between threads as a whole; no
// handle escapes it. There is no `Sync`: cloning writes the count.
unsafe impl Send for Member {}

impl Member {
    /// # Panics
    /// When the bytes are 1 GiB or more.
    pub(super) fn new(score: f64, bytes: &[u8]) -> Self {
        assert!(bytes.len() <= LEN_MASK as usize, "a member stays below 1 GiB");
        let layout = Self::layout(bytes.len());
        // SAFETY: the layout is not empty, and the three writes lie within it: the score at 0, the
        // word after it, both aligned, and the bytes to the end.
        unsafe {
            let Some(block) = NonNull::new(alloc(layout)) else { handle_alloc_error(layout) };
            block.cast::<f64>().write(score);
            block.add(WORD_AT).cast::<u32>().write(bytes.len() as u32);
            block.add(BYTES_AT).copy_from_nonoverlapping(NonNull::from(bytes).cast(), bytes.len());
            let member = Self { block: Noted::new(block) };
            member.set_ref_count(1);
            member
        }
    }

    #[inline]
    pub(super) fn score(&self) -> f64 {
        // SAFETY: the block begins with the score (invariant).
        unsafe { self.block.as_ptr().cast::<f64>().read() }
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: `len` bytes are initialised (invariant), and never written again.
        unsafe { std::slice::from_raw_parts(self.block.as_ptr().add(BYTES_AT), self.len()) }
    }

    /// Sets the score, copying the member first if other handles share it.
    pub(super) fn set_score(&mut self, score: f64) {
        if self.ref_count() == 1 {
            // SAFETY: the block begins with the score, and no one else has a handle.
            unsafe { self.block.as_ptr().cast::<f64>().write(score) };
        } else {
            *self = Self::new(score, self.bytes());
        }
    }

    /// 0 in a new handle.
    #[inline]
    pub(super) fn tag(&self) -> u16 {
        self.block.note()
    }

    #[inline]
    pub(super) fn set_tag(&mut self, tag: u16) {
        self.block = self.block.with_note(tag);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        alloc_size(BYTES_AT + self.len())
    }

    fn len(&self) -> usize {
        (self.word() & LEN_MASK) as usize
    }

    fn ref_count(&self) -> u32 {
        self.word() >> LEN_BITS
    }

    #[inline]
    fn word(&self) -> u32 {
        // SAFETY: the word follows the score (invariant), aligned to 4.
        unsafe { self.block.as_ptr().add(WORD_AT).cast::<u32>().read() }
    }

    fn set_ref_count(&self, ref_count: u32) {
        let word = ref_count << LEN_BITS | self.word() & LEN_MASK;
        // SAFETY: the word follows the score, aligned to 4; no reference to it is ever made, and
        // all handles are on one thread.
        unsafe { self.block.as_ptr().add(WORD_AT).cast::<u32>().write(word) };
    }

    fn layout(len: usize) -> Layout {
        Layout::from_size_align(BYTES_AT + len, align_of::<f64>())
            .expect("a length of 30 bits makes a valid layout")
    }

    /// A copy in a new allocation, if this one should move. It keeps the tag.
    pub(super) fn relocated(&self, defrag: &mut Defrag) -> Option<Member> {
        // SAFETY: the block is live, and has this size (invariant).
        unsafe { defrag.selects(self.block.as_ptr(), BYTES_AT + self.len()) }.then(|| {
            let mut copy = Member::new(self.score(), self.bytes());
            copy.set_tag(self.tag());
            copy
        })
    }
}

impl Clone for Member {
    fn clone(&self) -> Self {
        let ref_count = self.ref_count();
        assert!(ref_count < REF_COUNT_MAX, "table, leaf and one separator hold a member");
        self.set_ref_count(ref_count + 1);
        Self { block: self.block.with_note(0) }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let ref_count = self.ref_count();
        if ref_count > 1 {
            self.set_ref_count(ref_count - 1);
        } else {
            // SAFETY: the last handle; the block was allocated with this layout (invariant).
            unsafe { dealloc(self.block.as_ptr(), Self::layout(self.len())) };
        }
    }
}

impl Entry for Member {
    #[inline]
    fn key(&self) -> &[u8] {
        self.bytes()
    }

    #[inline]
    fn hint(&self) -> u16 {
        self.tag()
    }

    #[inline]
    fn set_hint(&mut self, hint: u16) {
        self.set_tag(hint);
    }
}

// A member has several handles, so the tree moves it: see `Member::relocated`.
relocate_fields!(Member);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_share_until_the_score_changes() {
        assert_eq!(size_of::<Option<Member>>(), 8);
        let mut one = Member::new(1.5, b"member");
        one.set_score(2.5);
        let two = one.clone();
        assert_eq!((two.score(), two.bytes()), (2.5, &b"member"[..]));
        one.set_score(3.5);
        assert_eq!((one.score(), two.score()), (3.5, 2.5));
        drop(one);
        assert_eq!(two.bytes(), b"member");
        assert_eq!(Member::new(0.0, b"").bytes(), b"");
        assert_eq!(Member::new(0.0, &[0; 17]).memory_bytes(), 32);
    }
}
