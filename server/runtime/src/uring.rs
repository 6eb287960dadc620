//! The io_uring backend. One ring per core, created and used on that core's thread only. Neither
//! submissions nor completions are lost when their queue is full.
//!
//! A quick send never waits, and yields a completion only if not all bytes were sent. A bell is a
//! core's wakeup handle.
//!
//! JUSTIFICATION: submissions carry addresses and `io_uring_enter` takes them on trust; the crate's
//! own `submit` cannot pass NO_IOWAIT and GETEVENTS at once with a registered ring descriptor.
#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};

use io_uring::types::{self, BufRingEntry};
use io_uring::{IoUring, opcode, squeue};

use super::error::RuntimeError;
use super::file::call::FileCall;
use super::probe;
use super::timer::Wait;
use super::token::{Completion, Kind, Target, Token};
use super::wake::Bell;

const ENTER_GETEVENTS: u32 = 1;
const ENTER_EXT_ARG: u32 = 1 << 3;
const ENTER_REGISTERED_RING: u32 = 1 << 4;
const ENTER_NO_IOWAIT: u32 = 1 << 7;
const REGISTER_RING_FDS: u32 = 20;

/// The only buffer group of a ring.
const BUFFER_GROUP: u16 = 0;

pub struct Uring {
    ring: IoUring,
    /// The descriptor for `enter`: the registered index, if any.
    enter_fd: RawFd,
    enter_flags: u32,
    /// Submissions that found the queue full, in order.
    overflow: VecDeque<Queued>,
    /// Where the kernel puts an eventfd's counter, which nobody reads. Freed after the ring.
    event_count: Box<u64>,
}

/// An operation, with its timeout if any: the two must be submitted together.
enum Queued {
    One(squeue::Entry),
    Pair([squeue::Entry; 2]),
}

impl Queued {
    fn entries(&self) -> &[squeue::Entry] {
        match self {
            Self::One(entry) => std::slice::from_ref(entry),
            Self::Pair(entries) => entries,
        }
    }
}

/// `struct io_uring_getevents_arg` of the kernel's interface.
#[repr(C)]
struct GetEvents {
    sigmask: u64,
    sigmask_sz: u32,
    min_wait_usec: u32,
    timespec: u64,
}

/// `struct io_uring_rsrc_update` of the kernel's interface.
#[repr(C)]
struct ResourceUpdate {
    offset: u32,
    reserved: u32,
    data: u64,
}

impl Uring {
    pub fn new(submission_entries: u32, completion_entries: u32) -> Result<Self, RuntimeError> {
        let ring: IoUring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_coop_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_cqsize(completion_entries)
            .build(submission_entries)
            .map_err(probe::explain_setup)?;
        probe::check(&ring)?;
        let mut enter_flags = ENTER_GETEVENTS | ENTER_EXT_ARG;
        if ring.params().is_feature_no_iowait() {
            enter_flags |= ENTER_NO_IOWAIT;
        }
        let (enter_fd, registered) = match register_ring(ring.as_raw_fd()) {
            Some(index) => (index, ENTER_REGISTERED_RING),
            None => (ring.as_raw_fd(), 0),
        };
        Ok(Self {
            ring,
            enter_fd,
            enter_flags: enter_flags | registered,
            overflow: VecDeque::new(),
            event_count: Box::new(0),
        })
    }

    /// The descriptor other rings send wake-ups to.
    pub fn fd(&self) -> RawFd {
        self.ring.as_raw_fd()
    }

    /// # Safety
    /// The entries are page-aligned, `count` of them, and freed after this ring.
    pub(crate) unsafe fn register_receive_buffers(
        &self,
        entries: *mut BufRingEntry,
        count: u16,
    ) -> Result<(), RuntimeError> {
        // SAFETY: the caller's promise is what the kernel asks for.
        let registered = unsafe {
            self.ring.submitter().register_buf_ring_with_flags(
                entries as u64,
                count,
                BUFFER_GROUP,
                0,
            )
        };
        registered
            .map_err(|error| RuntimeError::Ring { what: "registering receive buffers", error })
    }

    /// Registers write buffers, identified by their index.
    pub(crate) fn register_log_buffers(&self, buffers: &[&[u8]]) -> Result<(), RuntimeError> {
        let iovecs = buffers.iter().map(|bytes| libc::iovec {
            iov_base: bytes.as_ptr().cast_mut().cast(),
            iov_len: bytes.len(),
        });
        // SAFETY: the kernel pins the pages, so they outlive even their owner; writes only read
        // from them, and each write owns its buffer until completion.
        unsafe { self.ring.submitter().register_buffers(&iovecs.collect::<Vec<_>>()) }
            .map_err(|error| RuntimeError::Ring { what: "registering log buffers", error })
    }

    pub(crate) fn push_accept(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        let accept = opcode::AcceptMulti::new(types::Fd(fd.as_raw_fd())).flags(libc::SOCK_CLOEXEC);
        // SAFETY: the entry holds no pointer.
        unsafe { self.push(accept.build().user_data(token.pack())) }
    }

    pub(crate) fn push_receive(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        let receive = opcode::RecvMulti::new(types::Fd(fd.as_raw_fd()), BUFFER_GROUP);
        // SAFETY: the entry holds no pointer: the kernel picks a registered buffer.
        unsafe { self.push(receive.build().user_data(token.pack())) }
    }

    /// As [`Uring::push_receive`], for one buffer.
    pub(crate) fn push_single_receive(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        let receive = opcode::Recv::new(types::Fd(fd.as_raw_fd()), std::ptr::null_mut(), 0);
        let entry = receive.buf_group(BUFFER_GROUP).build().flags(squeue::Flags::BUFFER_SELECT);
        // SAFETY: the entry holds no pointer: the kernel picks a registered buffer.
        unsafe { self.push(entry.user_data(token.pack())) }
    }

    /// Receives once, into `buffer`. `wait_all`: until that is full, unless the connection ends or
    /// this is cancelled.
    ///
    /// # Safety
    /// As [`Uring::push`], for the buffer.
    pub(crate) unsafe fn push_fill(
        &mut self,
        fd: BorrowedFd<'_>,
        buffer: &mut [MaybeUninit<u8>],
        wait_all: bool,
        token: Token,
    ) -> Result<(), RuntimeError> {
        let fd = types::Fd(fd.as_raw_fd());
        let receive = opcode::Recv::new(fd, buffer.as_mut_ptr().cast(), buffer.len() as u32)
            .flags(if wait_all { libc::MSG_WAITALL } else { 0 });
        // SAFETY: the caller's promise.
        unsafe { self.push(receive.build().user_data(token.pack())) }
    }

    /// # Safety
    /// As [`Uring::push`], for the message and its parts.
    pub(crate) unsafe fn push_message(
        &mut self,
        fd: BorrowedFd<'_>,
        message: &libc::msghdr,
        is_quick: bool,
        token: Token,
    ) -> Result<(), RuntimeError> {
        let (flags, entry_flags) = send_flags(is_quick);
        let send = opcode::SendMsg::new(types::Fd(fd.as_raw_fd()), message).flags(flags as u32);
        // SAFETY: the caller's promise.
        unsafe { self.push(send.build().flags(entry_flags).user_data(token.pack())) }
    }

    /// # Safety
    /// As [`Uring::push`], for the bytes.
    pub(crate) unsafe fn push_send(
        &mut self,
        fd: BorrowedFd<'_>,
        bytes: &[u8],
        is_quick: bool,
        token: Token,
    ) -> Result<(), RuntimeError> {
        let (flags, entry_flags) = send_flags(is_quick);
        let fd = types::Fd(fd.as_raw_fd());
        let send = opcode::Send::new(fd, bytes.as_ptr(), bytes.len() as u32).flags(flags).build();
        // SAFETY: the caller's promise.
        unsafe { self.push(send.flags(entry_flags).user_data(token.pack())) }
    }

    /// # Safety
    /// As [`Uring::push`], for the target and both completions.
    pub(crate) unsafe fn push_connect(
        &mut self,
        fd: BorrowedFd<'_>,
        target: &Target,
        token: Token,
        timeout_token: Token,
    ) -> Result<(), RuntimeError> {
        let (address, len) = target.address();
        let connect = opcode::Connect::new(types::Fd(fd.as_raw_fd()), address, len).build();
        let timeout = opcode::LinkTimeout::new(&raw const target.limit).build();
        // SAFETY: the caller's promise.
        unsafe {
            self.push_with_timeout(
                connect.user_data(token.pack()),
                timeout.user_data(timeout_token.pack()),
            )
        }
    }

    /// # Safety
    /// As [`Uring::push`], for what the call points at.
    pub(crate) unsafe fn push_file(
        &mut self,
        call: FileCall,
        token: Token,
    ) -> Result<(), RuntimeError> {
        // SAFETY: the caller's promise.
        unsafe { self.push(call.entry().user_data(token.pack())) }
    }

    pub(crate) fn push_event(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        let count = (&raw mut *self.event_count).cast();
        let read = opcode::Read::new(types::Fd(fd.as_raw_fd()), count, 8).build();
        // SAFETY: the counter is on the heap, read by no one, and freed after the ring.
        unsafe { self.push(read.user_data(token.pack())) }
    }

    pub(crate) fn push_cancel(&mut self, target: Token) -> Result<(), RuntimeError> {
        let cancel = Token::new(Kind::Cancel, 0, target.index);
        let entry = opcode::AsyncCancel::new(target.pack()).build().user_data(cancel.pack());
        // SAFETY: a cancellation refers to no memory.
        unsafe { self.push(entry) }
    }

    /// Puts a completion with `token` into the bell's ring, waking its core.
    pub(crate) fn push_wake(&mut self, bell: &Bell, token: Token) -> Result<(), RuntimeError> {
        let entry = opcode::MsgRingData::new(types::Fd(bell.ring()), 0, token.pack(), None)
            .build()
            .flags(squeue::Flags::SKIP_SUCCESS)
            .user_data(token.pack());
        // SAFETY: the message is in the entry itself.
        unsafe { self.push(entry) }
    }

    /// Submits all operations and waits for a completion according to `wait`. May return early on a
    /// signal, timeout or kernel memory shortage.
    pub fn enter(&mut self, wait: Wait) -> Result<(), RuntimeError> {
        if !self.overflow.is_empty() {
            self.submit_overflow()?;
        }
        // Do not sleep with unsubmitted entries.
        let wait = if self.overflow.is_empty() { wait } else { Wait::No };
        self.enter_once(wait)
    }

    /// Moves up to `max` completions into `into`.
    pub fn collect(&mut self, into: &mut Vec<Completion>, max: usize) {
        let capacity = max.saturating_sub(into.len());
        for entry in self.ring.completion().take(capacity) {
            let (result, flags) = (entry.result(), entry.flags());
            into.push(Completion { user_data: entry.user_data(), result, flags });
        }
    }

    pub(crate) fn has_completions(&mut self) -> bool {
        !self.ring.completion().is_empty()
    }

    /// Everything pushed has been taken by the kernel, and every completion so far collected.
    pub(crate) fn is_settled(&mut self) -> bool {
        if !self.overflow.is_empty() {
            return false;
        }
        let submission = self.ring.submission();
        let taken = submission.is_empty() && !submission.cq_overflow();
        drop(submission);
        taken && self.ring.completion().is_empty()
    }

    pub(crate) fn has_unsubmitted(&mut self) -> bool {
        !self.overflow.is_empty() || !self.ring.submission().is_empty()
    }

    /// Something has completed or is ready to, as far as can be seen without a system call.
    pub fn has_work(&mut self) -> bool {
        self.has_unreported_events() || !self.ring.completion().is_empty()
    }

    /// The kernel has completions that it posts only at the next system call.
    pub(crate) fn has_unreported_events(&mut self) -> bool {
        let submission = self.ring.submission();
        submission.taskrun() || submission.cq_overflow()
    }

    /// Queues an operation. If the queue is full, what it holds is submitted first.
    ///
    /// # Safety
    /// Everything `entry` points at stays valid, and if the kernel writes to it, untouched, until
    /// the operation's last completion has been collected or this ring is dropped.
    unsafe fn push(&mut self, entry: squeue::Entry) -> Result<(), RuntimeError> {
        if !self.overflow.is_empty() {
            self.overflow.push_back(Queued::One(entry));
            return Ok(());
        }
        // SAFETY: the caller's promise is exactly what `push` asks for.
        if unsafe { self.ring.submission().push(&entry) }.is_ok() {
            return Ok(());
        }
        self.overflow.push_back(Queued::One(entry));
        self.submit_overflow()
    }

    /// Queues an operation and, linked to it, its time limit.
    ///
    /// # Safety
    /// As [`Uring::push`], for both.
    unsafe fn push_with_timeout(
        &mut self,
        operation: squeue::Entry,
        timeout: squeue::Entry,
    ) -> Result<(), RuntimeError> {
        let pair = [operation.flags(squeue::Flags::IO_LINK), timeout];
        if self.overflow.is_empty() {
            // SAFETY: the caller's promise is exactly what `push_multiple` asks for.
            let pushed = unsafe { self.ring.submission().push_multiple(&pair) };
            if pushed.is_ok() {
                return Ok(());
            }
        }
        self.overflow.push_back(Queued::Pair(pair));
        self.submit_overflow()
    }

    fn submit_overflow(&mut self) -> Result<(), RuntimeError> {
        while !self.overflow.is_empty() {
            self.enter_once(Wait::No)?;
            let mut queue = self.ring.submission();
            let mut moved = false;
            while let Some(queued) = self.overflow.front() {
                // SAFETY: the promise given to `push` for these entries still holds.
                if unsafe { queue.push_multiple(queued.entries()) }.is_err() {
                    break;
                }
                moved = true;
                self.overflow.pop_front();
            }
            if !moved {
                // The kernel takes nothing until completions are collected.
                break;
            }
        }
        Ok(())
    }

    fn enter_once(&mut self, wait: Wait) -> Result<(), RuntimeError> {
        let to_submit = self.ring.submission().len() as u32;
        let timespec = match wait {
            Wait::For(ns) => {
                types::Timespec::new().sec(ns / 1_000_000_000).nsec((ns % 1_000_000_000) as u32)
            }
            Wait::No | Wait::Forever => types::Timespec::new(),
        };
        let argument = GetEvents {
            sigmask: 0,
            sigmask_sz: 0,
            min_wait_usec: 0,
            timespec: match wait {
                Wait::For(_) => &raw const timespec as u64,
                Wait::No | Wait::Forever => 0,
            },
        };
        let complete_min: u32 = if wait == Wait::No { 0 } else { 1 };
        // SAFETY: `argument` and the timespec it points to outlive the call; the submissions' own
        // memory is vouched for by whoever pushed them.
        let result = unsafe {
            libc::syscall(
                libc::SYS_io_uring_enter,
                self.enter_fd,
                to_submit,
                complete_min,
                self.enter_flags,
                &raw const argument,
                size_of::<GetEvents>(),
            )
        };
        if result >= 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::ETIME | libc::EINTR | libc::EAGAIN | libc::EBUSY) => Ok(()),
            _ => Err(RuntimeError::Ring { what: "io_uring_enter", error }),
        }
    }
}

/// WAITALL makes the kernel resume a partial send. With DONTWAIT it makes a partial send fail,
/// which yields a completion despite SKIP_SUCCESS.
fn send_flags(is_quick: bool) -> (i32, squeue::Flags) {
    let flags = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;
    match is_quick {
        true => (flags | libc::MSG_DONTWAIT, squeue::Flags::SKIP_SUCCESS),
        false => (flags, squeue::Flags::empty()),
    }
}

/// The ring's own descriptor as a registered one, which spares a look-up at each `enter`. `None` if
/// the kernel refuses: the plain descriptor works too.
fn register_ring(fd: RawFd) -> Option<RawFd> {
    let mut update = ResourceUpdate { offset: u32::MAX, reserved: 0, data: fd as u64 };
    // SAFETY: one valid update is passed, as the count says, and outlives the call.
    let result = unsafe {
        libc::syscall(libc::SYS_io_uring_register, fd, REGISTER_RING_FDS, &raw mut update, 1)
    };
    (result == 1).then_some(update.offset as RawFd)
}
