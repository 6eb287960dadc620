//! Limits a parser's allocations. Requires the [`Counting`] allocator.
#![allow(unsafe_code)]
// JUSTIFICATION: an allocator has no safe interface.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// This thread's current and peak allocated bytes.
    static BYTES: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

/// Panics if the peak allocation of `read` exceeds `bytes_max`, touched or not.
#[track_caller]
pub fn within<T>(bytes_max: usize, read: impl FnOnce() -> T) -> T {
    BYTES.set((0, 0));
    let result = read();
    let peak = BYTES.get().1;
    assert!(peak <= bytes_max as isize, "it took {peak} bytes, more than {bytes_max}");
    result
}

pub struct Counting;

// SAFETY: every call goes to the system's allocator as it came. The counters allocate nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: the caller's promises are those that `System` needs.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(bytes as isize - layout.size() as isize);
        // SAFETY: as above; the block came from `System`.
        unsafe { System.realloc(block, layout, bytes) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: as above; the block came from `System`.
        unsafe { System.dealloc(block, layout) }
    }
}

fn count(bytes: isize) {
    let (current, peak) = BYTES.get();
    let current = current.saturating_add(bytes);
    BYTES.set((current, peak.max(current)));
}
