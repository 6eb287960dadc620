//! CPU cache prefetching. The only file of the table with `unsafe`.
//!
//! A prefetch never faults and never changes what a program computes.
#![allow(unsafe_code)]

use super::tagged_pointer::ADDRESS_MASK;

/// Prefetches the cache line of `target` into L1.
#[inline]
pub(super) fn prefetch_line<T>(target: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch is a hint; any address may be given, mapped or not.
    // JUSTIFICATION: no safe form exists; a batch of lookups waits for memory once, not n times
    // (Valkey gains three times over on MGET by the same means).
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(target.cast());
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = target;
}

/// Prefetches an item that spans at most two cache lines.
#[inline]
pub(super) fn prefetch_ends<T>(item: *const T) {
    prefetch_line(item);
    prefetch_line(item.cast::<u8>().wrapping_add(size_of::<T>() - 1));
}

/// Prefetches the first cache line of an entry's target. Entries are 8-byte pointers, possibly
/// tagged in the low three or top 16 bits.
#[inline]
pub(super) fn prefetch_entry_target<E>(entry: &E) {
    prefetch_line(target_of(entry));
}

/// As [`prefetch_entry_target`], and the line after it: for entries that will be read whole, most
/// of which are longer than a line.
#[inline]
pub(super) fn prefetch_entry_whole<E>(entry: &E) {
    let target = target_of(entry);
    prefetch_line(target);
    prefetch_line(target.wrapping_add(LINE_BYTES));
}

/// Prefetches a whole slice, so that a search does not miss the cache at each step.
#[inline]
pub(crate) fn prefetch_slice<T>(items: &[T]) {
    let start = items.as_ptr().cast::<u8>();
    (0..size_of_val(items))
        .step_by(LINE_BYTES)
        .for_each(|at| prefetch_line(start.wrapping_add(at)));
}

const LINE_BYTES: usize = 64;

fn target_of<E>(entry: &E) -> *const u8 {
    const { assert!(size_of::<E>() == size_of::<*const u8>()) };
    // SAFETY: `E` is a thin owned pointer (the table's contract; its size was just checked), so
    // its bytes are initialised and valid as a pointer. The pointer is only a hint's operand.
    // JUSTIFICATION: asking the entry for its address would be one more duty of every entry type.
    let address = unsafe { std::mem::transmute_copy::<E, *const u8>(entry) };
    address.map_addr(|address| address & ADDRESS_MASK & !7)
}
