//! Wake-ups of sleeping cores; a busy one is left alone. Shared by all cores.
//!
//! The rule, on both sides a store, a full fence, a load (Dekker's): a sender pushes its messages,
//! fences, then reads `sleeping`; a core sets `sleeping`, fences, then checks its inbox once
//! more. At least one of them sees the other, so no wakeup is lost.
//!
//! The wakeup is a message between rings (MSG_RING), or an eventfd without io_uring. Both wake a
//! parked core in about 6.4 µs (the `wake` benchmark). MSG_RING is preferred because it is
//! submitted with the loop's `enter`, while an eventfd costs a system call for each woken core.

use std::any::Any;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering, fence};
use std::sync::{Mutex, PoisonError};

use rustix::event::{EventfdFlags, eventfd};

/// A core's wakeup state. Aligned to two cache lines: others read `sleeping` at each batch they
/// send.
#[derive(Debug)]
#[repr(align(128))]
pub struct Bell {
    sleeping: AtomicBool,
    /// Descriptor of the core's ring, -1 until it has one, and where there is no io_uring.
    ring_fd: AtomicI32,
    /// The core's clients, including those being handed over to it.
    pub clients: AtomicU32,
    /// For signals and shutdown, and for cores without io_uring.
    event: OwnedFd,
    /// Messages from background threads, read only after `event` fires.
    messages: Mutex<Vec<Box<dyn Any + Send>>>,
}

impl Bell {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            sleeping: AtomicBool::new(false),
            ring_fd: AtomicI32::new(-1),
            clients: AtomicU32::new(0),
            event: eventfd(0, EventfdFlags::CLOEXEC)?,
            messages: Mutex::default(),
        })
    }

    pub(crate) fn set_ring(&self, fd: RawFd) {
        self.ring_fd.store(fd, Ordering::Release);
    }

    pub fn event(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }

    /// The owner is about to sleep. It must look for work once more after this.
    pub(crate) fn set_sleeping(&self) {
        self.sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    pub(crate) fn set_awake(&self) {
        self.sleeping.store(false, Ordering::Relaxed);
    }

    /// A hint only. [`Bell::take_sleeper`] decides.
    #[inline]
    pub(crate) fn is_sleeping(&self) -> bool {
        self.sleeping.load(Ordering::Relaxed)
    }

    /// Call after publishing work. Returns whether the caller must wake the owner.
    pub(crate) fn take_sleeper(&self) -> bool {
        fence(Ordering::SeqCst);
        self.sleeping.load(Ordering::Relaxed) && self.sleeping.swap(false, Ordering::AcqRel)
    }

    /// The ring to send a wake-up to.
    pub fn ring(&self) -> RawFd {
        let fd = self.ring_fd.load(Ordering::Acquire);
        assert!(fd >= 0, "a core sleeps only after it has published its ring");
        fd
    }

    /// Queues a background thread's message, and wakes the core.
    pub fn post(&self, message: Box<dyn Any + Send>) {
        self.messages.lock().unwrap_or_else(PoisonError::into_inner).push(message);
        self.ring_event();
    }

    /// Drains the messages queued by `post`.
    pub(crate) fn take_letters(&self) -> Vec<Box<dyn Any + Send>> {
        std::mem::take(&mut self.messages.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Wakes the owner by a system call, asleep or not: from a thread without a ring.
    pub(crate) fn ring_event(&self) {
        // A full counter (no EAGAIN on a blocking eventfd below 2^64) is already signalled.
        let _ = rustix::io::write(&self.event, &1u64.to_ne_bytes());
    }
}
