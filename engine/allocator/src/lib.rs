//! mimalloc with size classes in steps of 8 bytes instead of 16, which saves 8 bytes on many small
//! keys and values. Rust states the alignment that it needs, so nothing relies on 16.
//!
//! `engine/src/table/memory.rs` assumes these classes, and `engine/tests/accounting.rs` checks it.
//!
//! JUSTIFICATION for `unsafe` here: these are the bindings of mimalloc and `pages.c`.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};

pub use libmimalloc_sys as ffi;

/// Every block has this alignment: `MI_MAX_ALIGN_SIZE` in `build.rs`.
const BLOCK_ALIGN: usize = 8;

/// The global allocator: mimalloc, with a faster path for ordinary alignments.
#[derive(Default)]
pub struct Allocator;

impl Allocator {
    pub const fn new() -> Allocator {
        Allocator
    }
}

// SAFETY: mimalloc returns blocks of the given size and alignment, which `mi_free` takes back.
unsafe impl GlobalAlloc for Allocator {
    /// The call with an alignment takes twice the instructions.
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: a layout's alignment is a power of two.
        unsafe {
            match layout.align() <= BLOCK_ALIGN {
                true => ffi::mi_malloc(layout.size()).cast(),
                false => ffi::mi_malloc_aligned(layout.size(), layout.align()).cast(),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: a layout's alignment is a power of two.
        unsafe { ffi::mi_zalloc_aligned(layout.size(), layout.align()).cast() }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe { ffi::mi_free(block.cast()) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe { ffi::mi_realloc_aligned(block.cast(), bytes, layout.align()).cast() }
    }
}

unsafe extern "C" {
    fn quoring_should_move(block: *const u8, bytes: usize) -> bool;

    /// Returns the free pages in one of the calling thread's 32 MiB segments to the system. False
    /// if there were none. `mi_collect` would visit the whole heap at once.
    #[link_name = "quoring_trim"]
    pub safe fn trim() -> bool;

    /// Gives up the calling thread's pages, as if it had ended. Only a page's owner can reuse what
    /// others free in it, so a thread calls this before it sleeps for good.
    #[link_name = "quoring_abandon"]
    pub safe fn abandon();

    /// As [`abandon`], for one segment. Returns its size, or 0 if there is none.
    #[link_name = "quoring_abandon_segment"]
    pub safe fn abandon_segment() -> usize;

    /// Lets the calling thread take over the pages of ended threads. It must trim them or end:
    /// a sleeping owner would keep them resident after their data is deleted.
    #[link_name = "quoring_allow_adoption"]
    pub safe fn allow_adoption();

    /// Takes over the pages of the ended threads that made this call with the same number. The
    /// calling thread can then reuse the memory of their data that it frees.
    #[link_name = "quoring_continue_as"]
    pub safe fn continue_as(worker: u16);

    /// Declares the calling thread's NUMA node. Threads of other nodes do not take over its pages.
    #[link_name = "quoring_set_numa_node"]
    pub safe fn set_numa_node(node: u16);
}

/// Whether an allocation lies in a sparse page or an oversized block. One that is too large to move
/// has the unused remainder of its page returned to the system instead.
///
/// # Safety
/// A live allocation of mimalloc ends `bytes` after `block`.
pub unsafe fn should_move(block: *const u8, bytes: usize) -> bool {
    // SAFETY: the caller's promise.
    unsafe { quoring_should_move(block, bytes) }
}

/// Whether mimalloc is the program's global allocator.
pub fn is_global() -> bool {
    let probe = std::hint::black_box(Box::new(0u8));
    // SAFETY: any address may be passed.
    unsafe { ffi::mi_is_in_heap_region(std::ptr::from_ref(&*probe).cast()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Leaks 100 MiB in a new thread. Returns the 32 MiB segments that it used.
    fn segments_used_on(node: u16) -> Vec<usize> {
        let allocate = move || {
            set_numa_node(node);
            allow_adoption();
            // SAFETY: allocating has no condition.
            (0..100).map(|_| unsafe { ffi::mi_malloc(1 << 20) } as usize >> 25).collect()
        };
        std::thread::spawn(allocate).join().unwrap()
    }

    #[test]
    fn successor_reuses_the_blocks_that_it_frees() {
        const BYTES: usize = 2000;
        // SAFETY: allocating has no condition.
        let allocate = || unsafe { ffi::mi_malloc(BYTES) } as usize;
        let load = move || {
            continue_as(7);
            Vec::from_iter((0..10_000).map(|_| allocate()))
        };
        let blocks = std::thread::spawn(load).join().unwrap();
        let overwrite = move || {
            continue_as(7);
            // SAFETY: each block is live, and is freed once.
            blocks.iter().step_by(2).for_each(|block| unsafe { ffi::mi_free(*block as _) });
            (0..5_000).filter(|_| blocks.contains(&allocate())).count()
        };
        assert!(std::thread::spawn(overwrite).join().unwrap() > 4_500);
    }

    #[test]
    fn large_block_that_another_thread_frees_is_reused_at_once() {
        let pass_on = |_| {
            // SAFETY: allocating has no condition.
            let block = unsafe { ffi::mi_malloc(1 << 20) } as usize;
            // SAFETY: the block is live, and is freed once.
            std::thread::spawn(move || unsafe { ffi::mi_free(block as _) }).join().unwrap();
            block
        };
        let blocks = std::collections::BTreeSet::from_iter((0..50).map(pass_on));
        assert!(blocks.len() <= 2, "{} blocks", blocks.len());
    }

    #[test]
    fn only_threads_of_the_same_numa_node_adopt_a_segment() {
        let first = segments_used_on(0);
        assert!(!segments_used_on(1).iter().any(|segment| first.contains(segment)));
        assert!(segments_used_on(0).iter().any(|segment| first.contains(segment)));
    }
}
