//! A core's ring of receive buffers, from which io_uring or the epoll backend picks. A buffer
//! belongs to the kernel from `give_back` until a completion names it. The event loop then owns it
//! until it has delivered the bytes and given it back.
//!
//! JUSTIFICATION: the kernel reads the ring of entries and writes the buffers by address; there is
//! no safe interface for shared memory of that kind.
#![allow(unsafe_code)]

use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::types::BufRingEntry;

use super::error::RuntimeError;
use super::limits::{
    RECEIVE_BUFFER_STAGGER_BYTES, RECEIVE_BUFFERS_MIN, RECEIVE_BUFFERS_PER_CONNECTION,
};
use super::ring::Ring;

pub struct Buffers {
    entries: Pages<BufRingEntry>,
    memory: Pages<u8>,
    count: u16,
    /// The buffers with lower ids circulate. The ring hands them out in turn, so each of them
    /// becomes resident, and pushes the others out of the processor's caches.
    used_count: u16,
    size_bytes: usize,
    stride_bytes: usize,
    /// Entries written so far, modulo 2^16; the kernel sees them at `publish`.
    tail: u16,
    /// Entries consumed by `take` (epoll only), modulo 2^16.
    head: u16,
}

impl Buffers {
    /// Makes `count` (a power of two) buffers and registers them with `ring`.
    ///
    /// # Safety
    /// The result must be dropped after `ring`.
    pub unsafe fn new(ring: &Ring, count: u16, size_bytes: usize) -> Result<Self, RuntimeError> {
        assert!(count.is_power_of_two() && count <= 1 << 15, "the kernel's rule for buffer rings");
        assert!((1..=1 << 24).contains(&size_bytes));
        let stride_bytes = size_bytes.next_multiple_of(64) + RECEIVE_BUFFER_STAGGER_BYTES;
        let mut buffers = Self {
            entries: Pages::map(count.into())?,
            memory: Pages::map(usize::from(count) * stride_bytes)?,
            count,
            used_count: 0,
            size_bytes,
            stride_bytes,
            tail: 0,
            head: 0,
        };
        buffers.provide_for(0);
        // SAFETY: the entries are `count` long, page-aligned, and outlive the ring by this
        // function's contract.
        unsafe { ring.register_receive_buffers(buffers.entries.as_ptr(), count)? };
        buffers.publish();
        Ok(buffers)
    }

    /// Lets enough buffers circulate for this many connections, from the next `publish` on.
    pub(crate) fn provide_for(&mut self, connections: usize) {
        let wanted = RECEIVE_BUFFERS_MIN + connections * RECEIVE_BUFFERS_PER_CONNECTION;
        while usize::from(self.used_count) < wanted.min(self.count.into()) {
            self.give_back(self.used_count);
            self.used_count += 1;
        }
    }

    /// Takes the next free buffer, as the kernel does with io_uring. `None` if all are in use.
    pub fn take(&mut self) -> Option<(u16, &mut [u8])> {
        if self.head == self.tail {
            return None;
        }
        let slot = usize::from(self.head & (self.count - 1));
        self.head = self.head.wrapping_add(1);
        // SAFETY: `slot` is below `count`, and the entries before `tail` are written to.
        let id = unsafe { &*self.entries.as_ptr().add(slot) }.bid();
        // SAFETY: in bounds, as `give_back` asserts of each id; zeroed at first; nobody else has
        // the buffer until it is given back.
        let bytes = unsafe {
            let start = self.memory.as_ptr().add(usize::from(id) * self.stride_bytes);
            std::slice::from_raw_parts_mut(start, self.size_bytes)
        };
        Some((id, bytes))
    }

    /// The received bytes in a completion's buffer.
    pub fn bytes(&self, id: u16, len: usize) -> &[u8] {
        assert!(id < self.count && len <= self.size_bytes, "the kernel names its own buffers");
        // SAFETY: in bounds by the assertion; zeroed at first; the kernel does not write to it
        // until it is given back, which needs `&mut self`.
        unsafe {
            std::slice::from_raw_parts(
                self.memory.as_ptr().add(usize::from(id) * self.stride_bytes),
                len,
            )
        }
    }

    /// Puts buffer `id` at the end of the ring; the kernel has it after the next `publish`.
    pub fn give_back(&mut self, id: u16) {
        assert!(id < self.count);
        let slot = usize::from(self.tail & (self.count - 1));
        // SAFETY: `slot` is below `count`. The kernel does not read this entry before `publish`:
        // no more than `count` buffers exist, so the entry it had here has been consumed. The
        // fields are set one by one because the first entry's spare bytes are the ring's tail.
        unsafe {
            let entry = &mut *self.entries.as_ptr().add(slot);
            entry.set_addr(self.memory.as_ptr().add(usize::from(id) * self.stride_bytes) as u64);
            entry.set_len(self.size_bytes as u32);
            entry.set_bid(id);
        }
        self.tail = self.tail.wrapping_add(1);
    }

    /// Lets the kernel see all buffers given back.
    pub fn publish(&self) {
        // SAFETY: the tail lies in the first entry, initialised and alive; the kernel only reads
        // it, and an aligned u16 can be accessed as an atomic.
        let tail = unsafe { &*BufRingEntry::tail(self.entries.as_ptr()).cast::<AtomicU16>() };
        tail.store(self.tail, Ordering::Release);
    }
}

/// Zeroed memory that becomes resident as it is used. It begins at a page of whatever size the
/// kernel has, which io_uring requires of the entries.
struct Pages<T> {
    start: *mut T,
    bytes: usize,
}

impl<T> Pages<T> {
    fn map(count: usize) -> Result<Pages<T>, RuntimeError> {
        let bytes = count * size_of::<T>();
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: the kernel chooses the address, so no other mapping is replaced.
        match unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, flags, -1, 0) } {
            libc::MAP_FAILED => {
                let error = std::io::Error::last_os_error();
                Err(RuntimeError::Ring { what: "receive buffers", error })
            }
            start => Ok(Pages { start: start.cast(), bytes }),
        }
    }

    fn as_ptr(&self) -> *mut T {
        self.start
    }
}

impl<T> Drop for Pages<T> {
    fn drop(&mut self) {
        // SAFETY: this is the whole mapping, which is unmapped once. The ring that knew it is gone
        // by the contract of `Buffers::new`.
        unsafe { libc::munmap(self.start.cast(), self.bytes) };
    }
}
