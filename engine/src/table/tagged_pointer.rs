//! A tagged pointer. The 16-bit tag (the *note*) uses the top address bits, which are zero.

use std::num::NonZero;
use std::ptr::NonNull;

/// Linux gives a process higher addresses only if it asks for them.
const ADDRESS_BITS: u32 = 48;
pub(super) const ADDRESS_MASK: usize = (1 << ADDRESS_BITS) - 1;

/// Eight bytes, with a niche for `Option`. It owns nothing.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(crate) struct Noted(NonNull<u8>);

impl Noted {
    /// The note is 0.
    #[inline]
    pub(crate) fn new(pointer: NonNull<u8>) -> Self {
        assert!(pointer.addr().get() <= ADDRESS_MASK, "an address has 48 bits");
        Self(pointer)
    }

    /// The pointer without its tag.
    #[inline]
    pub(crate) fn as_ptr(self) -> *mut u8 {
        self.0.as_ptr().map_addr(|address| address & ADDRESS_MASK)
    }

    #[inline]
    pub(crate) fn note(self) -> u16 {
        (self.0.addr().get() >> ADDRESS_BITS) as u16
    }

    #[inline]
    pub(crate) fn with_note(self, note: u16) -> Self {
        let word = self.as_ptr().addr() | usize::from(note) << ADDRESS_BITS;
        Self(self.0.with_addr(NonZero::new(word).expect("the address is not null")))
    }
}
