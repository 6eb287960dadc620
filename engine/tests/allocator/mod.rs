//! Allocator statistics for memory accounting tests. Each test needs its own binary, or other
//! tests' allocations would be counted.
#![allow(unsafe_code)]
// JUSTIFICATION: the allocator's own figures have no safe interface.

use std::ffi::c_void;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator::new();

/// The total size of the live blocks in this thread's heap, including size class padding.
pub(crate) fn allocated_bytes() -> usize {
    unsafe extern "C" fn add(
        _: *const allocator::ffi::mi_heap_t,
        area: *const allocator::ffi::mi_heap_area_t,
        _: *mut c_void,
        _: usize,
        sum: *mut c_void,
    ) -> bool {
        // SAFETY: the allocator passes an area that is valid during the call, and `sum` is the
        // counter given below, which nothing else uses meanwhile.
        unsafe { *sum.cast::<usize>() += (*area).used * (*area).full_block_size };
        true
    }
    let mut sum = 0_usize;
    // SAFETY: the default heap is this thread's; `add` retains no pointers.
    unsafe {
        let heap = allocator::ffi::mi_heap_get_default();
        allocator::ffi::mi_heap_visit_blocks(heap, false, Some(add), (&raw mut sum).cast());
    }
    sum
}
