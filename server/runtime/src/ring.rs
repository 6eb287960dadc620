//! A common interface for asynchronous socket and file I/O over io_uring, or epoll and threads. One
//! per core, created and used on that core's thread only.
//!
//! The rules are the same for both:
//! - An operation completes with its token, once; or, if multishot, once per result, the last time
//!   without [`Completion::more`].
//! - It owns what it points at until its last completion was collected.
//! - A cancelled operation completes too, and so does its cancellation.
//! - A quick send never waits. It yields a completion only if not all bytes were sent.
//! - A receive picks one of the core's own buffers, and its completion names it.
//! - A call on a file for which there is no thread completes with ECANCELED.
//!
//! JUSTIFICATION: forwards calls that lend memory to the kernel.
#![allow(unsafe_code)]

use std::os::fd::{BorrowedFd, RawFd};

use io_uring::types::BufRingEntry;

use super::buffers::Buffers;
use super::config::{Io, Sizes};
use super::epoll::Epoll;
use super::error::RuntimeError;
use super::file::call::FileCall;
use super::timer::Wait;
use super::token::{Completion, Target, Token};
use super::uring::Uring;
use super::wake::Bell;

#[allow(clippy::large_enum_variant)] // There is one a core, and the large one is the usual one.
pub enum Ring {
    Uring(Uring),
    Epoll(Box<Epoll>),
}

/// Dispatches a call to the active backend.
macro_rules! of_either {
    ($ring:expr, $inner:ident => $call:expr) => {
        match $ring {
            Ring::Uring($inner) => $call,
            Ring::Epoll($inner) => $call,
        }
    };
}

impl Ring {
    pub fn new(io: Io, sizes: &Sizes) -> Result<Ring, RuntimeError> {
        Ok(match io {
            Io::Uring => {
                Ring::Uring(Uring::new(sizes.submission_entries, sizes.completion_entries)?)
            }
            Io::Epoll => Ring::Epoll(Box::new(Epoll::new()?)),
        })
    }

    /// For copy-avoiding operations that only io_uring supports.
    pub fn uring(&mut self) -> Option<&mut Uring> {
        if let Ring::Uring(ring) = self { Some(ring) } else { None }
    }

    /// The descriptor to which other rings send wake-ups, where there is one.
    pub fn fd(&self) -> Option<RawFd> {
        match self {
            Ring::Uring(ring) => Some(ring.fd()),
            Ring::Epoll(_) => None,
        }
    }

    /// # Safety
    /// The entries are page-aligned, `count` of them, and freed after this ring.
    pub(crate) unsafe fn register_receive_buffers(
        &self,
        entries: *mut BufRingEntry,
        count: u16,
    ) -> Result<(), RuntimeError> {
        match self {
            // SAFETY: the caller's promise.
            Ring::Uring(ring) => unsafe { ring.register_receive_buffers(entries, count) },
            Ring::Epoll(_) => Ok(()),
        }
    }

    /// Registers write buffers, identified by their index.
    pub(crate) fn register_log_buffers(&self, buffers: &[&[u8]]) -> Result<(), RuntimeError> {
        match self {
            Ring::Uring(ring) if !buffers.is_empty() => ring.register_log_buffers(buffers),
            _ => Ok(()),
        }
    }

    /// Accepts until it fails.
    pub(crate) fn push_accept(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        of_either!(self, ring => ring.push_accept(fd, token))
    }

    /// Receives until that fails or the other side ends.
    pub(crate) fn push_receive(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        of_either!(self, ring => ring.push_receive(fd, token))
    }

    /// Sends all the bytes, or what can be sent at once.
    ///
    /// # Safety
    /// The bytes stay in place, unchanged, until this has completed; of a quick send, until
    /// everything pushed was submitted.
    pub(crate) unsafe fn push_send(
        &mut self,
        fd: BorrowedFd<'_>,
        bytes: &[u8],
        is_quick: bool,
        token: Token,
    ) -> Result<(), RuntimeError> {
        // SAFETY: the caller's promise.
        of_either!(self, ring => unsafe { ring.push_send(fd, bytes, is_quick, token) })
    }

    /// Connects. The time limit completes as well, with a token of its own; if it was reached, the
    /// connect is cancelled.
    ///
    /// # Safety
    /// The target stays in place, unchanged, until both have completed.
    pub(crate) unsafe fn push_connect(
        &mut self,
        fd: BorrowedFd<'_>,
        target: &Target,
        token: Token,
        limit_token: Token,
    ) -> Result<(), RuntimeError> {
        // SAFETY: the caller's promise.
        of_either!(self, ring => unsafe { ring.push_connect(fd, target, token, limit_token) })
    }

    /// # Safety
    /// What the call points at stays in place, unchanged, until it has completed or this ring was
    /// dropped.
    pub(crate) unsafe fn push_file(
        &mut self,
        call: FileCall,
        token: Token,
    ) -> Result<(), RuntimeError> {
        // SAFETY: the caller's promise.
        of_either!(self, ring => unsafe { ring.push_file(call, token) })
    }

    /// Completes once an eventfd was written to.
    pub(crate) fn push_event(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        of_either!(self, ring => ring.push_event(fd, token))
    }

    /// Cancels an operation on a socket or an eventfd; its own completion then says how it ended.
    pub(crate) fn push_cancel(
        &mut self,
        fd: BorrowedFd<'_>,
        target: Token,
    ) -> Result<(), RuntimeError> {
        match self {
            Ring::Uring(ring) => ring.push_cancel(target),
            Ring::Epoll(ring) => {
                ring.cancel(fd, target);
                Ok(())
            }
        }
    }

    /// Wakes the sleeping core that owns `bell`. On failure, `token` completes.
    pub(crate) fn push_wake(&mut self, bell: &Bell, token: Token) -> Result<(), RuntimeError> {
        match self {
            Ring::Uring(ring) => ring.push_wake(bell, token),
            Ring::Epoll(_) => {
                bell.ring_event();
                Ok(())
            }
        }
    }

    /// Deregisters a socket with no operation in flight. Its descriptor may be reused.
    pub fn forget(&mut self, fd: BorrowedFd<'_>) {
        if let Ring::Epoll(ring) = self {
            ring.forget(fd);
        }
    }

    /// Submits all operations and waits for a completion according to `wait`. May return early on a
    /// signal, timeout or kernel memory shortage.
    #[inline]
    pub fn enter(&mut self, wait: Wait, buffers: &mut Buffers) -> Result<(), RuntimeError> {
        match self {
            Ring::Uring(ring) => ring.enter(wait),
            Ring::Epoll(ring) => ring.enter(wait, buffers),
        }
    }

    /// Moves completions into `into`, up to `max` there.
    pub fn collect(&mut self, into: &mut Vec<Completion>, max: usize) {
        of_either!(self, ring => ring.collect(into, max));
    }

    pub(crate) fn has_completions(&mut self) -> bool {
        of_either!(self, ring => ring.has_completions())
    }

    /// Everything pushed was submitted, and every completion so far collected.
    pub(crate) fn is_settled(&mut self) -> bool {
        match self {
            Ring::Uring(ring) => ring.is_settled(),
            // Epoll submits on push.
            Ring::Epoll(ring) => !ring.has_completions(),
        }
    }

    pub(crate) fn has_unsubmitted(&mut self) -> bool {
        self.uring().is_some_and(Uring::has_unsubmitted)
    }

    /// Something has completed or may be ready to, as far as can be seen without a system call.
    pub fn has_work(&mut self) -> bool {
        match self {
            Ring::Uring(ring) => ring.has_work(),
            Ring::Epoll(_) => true,
        }
    }

    /// The kernel may know of events that only a system call would report.
    pub(crate) fn has_unreported_events(&mut self) -> bool {
        match self {
            Ring::Uring(ring) => ring.has_unreported_events(),
            Ring::Epoll(_) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::Kind;

    #[test]
    fn emulated_completions_match_io_uring() {
        let token = Token::new(Kind::Receive, 7, 9);
        let last = Completion::last(token, -5);
        assert_eq!((last.more(), last.buffer(), last.result), (false, None, -5));
        assert_eq!(Token::unpack(last.user_data), Some(token));
        let one = Completion::one(token, 3, Some(511));
        assert_eq!((one.more(), one.buffer(), one.result), (true, Some(511), 3));
        let accepted = Completion::one(token, 3, None);
        assert_eq!((accepted.more(), accepted.buffer()), (true, None));
    }
}
