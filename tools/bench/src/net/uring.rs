//! The io_uring backend: one system call sends for all clients and receives for all.
//!
//! JUSTIFICATION: the kernel reads and writes buffers while operations are in flight.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::types::{BufRingEntry, Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, opcode, squeue};
use rustix::net::{Shutdown, shutdown};

use super::process::now_ns;
use super::{CLOSED, Net, OnEvent, append, insert};

/// One page of entries.
const BUFFERS: u16 = 256;
const BUFFER_BYTES: usize = 32 << 10;

/// Completions beyond eight times as many wait in the kernel.
const ENTRIES: u32 = 512;

#[repr(C, align(65536))]
struct Entries([[u64; 2]; BUFFERS as usize]);

pub(super) struct Uring {
    ring: IoUring,
    /// Neither is ever freed: the kernel tears a ring down after its close has returned.
    entries: *mut BufRingEntry,
    buffers: *mut u8,
    tail: u16,
    sockets: Vec<Option<Socket>>,
    free: Vec<usize>,
    completions: Vec<cqueue::Entry>,
}

/// Kept until its operations have completed.
struct Socket {
    fd: OwnedFd,
    /// `None` once it is closed.
    owner: Option<usize>,
    is_receiving: bool,
    /// Not empty while a send is in flight, and untouched meanwhile.
    sending: Vec<u8>,
    sent: usize,
    waiting: Vec<u8>,
}

impl Uring {
    pub(super) fn new() -> io::Result<Uring> {
        let mut builder = IoUring::builder();
        builder.setup_single_issuer().setup_defer_taskrun().setup_submit_all();
        let ring = builder.setup_cqsize(ENTRIES * 8).build(ENTRIES)?;
        let entries = Box::into_raw(Box::new(Entries([[0; 2]; BUFFERS as usize]))).cast();
        let buffers = vec![0_u8; usize::from(BUFFERS) * BUFFER_BYTES].leak().as_mut_ptr();
        // SAFETY: the entries begin at a page, and are never freed.
        unsafe { ring.submitter().register_buf_ring_with_flags(entries as u64, BUFFERS, 0, 0)? };
        let (sockets, free, completions) = Default::default();
        let mut uring = Uring { ring, entries, buffers, tail: 0, sockets, free, completions };
        (0..BUFFERS).for_each(|buffer| uring.provide(buffer));
        Ok(uring)
    }

    /// Gives a buffer to the kernel.
    fn provide(&mut self, buffer: u16) {
        // SAFETY: both pointers lie within their allocations. The kernel reads this entry only once
        // the tail has passed it. The tail is an aligned field that the setters leave alone.
        unsafe {
            let entry = &mut *self.entries.add(usize::from(self.tail % BUFFERS));
            entry.set_addr(self.buffers.add(usize::from(buffer) * BUFFER_BYTES) as u64);
            entry.set_len(BUFFER_BYTES as u32);
            entry.set_bid(buffer);
            self.tail = self.tail.wrapping_add(1);
            let tail = AtomicU16::from_ptr(BufRingEntry::tail(self.entries).cast_mut());
            tail.store(self.tail, Ordering::Release);
        }
    }

    /// Starts a socket's missing operations, or frees the socket.
    fn drive(&mut self, index: usize) -> io::Result<()> {
        let Some(socket) = &mut self.sockets[index] else { return Ok(()) };
        if socket.owner.is_none() {
            if !socket.is_receiving && socket.sending.is_empty() {
                self.sockets[index] = None;
                self.free.push(index);
            }
            return Ok(());
        }
        if !std::mem::replace(&mut socket.is_receiving, true) {
            let receive = opcode::RecvMulti::new(Fd(socket.fd.as_raw_fd()), 0).build();
            push(&mut self.ring, &receive.user_data(index as u64 * 2))?;
        }
        if socket.sending.is_empty() && !socket.waiting.is_empty() {
            std::mem::swap(&mut socket.sending, &mut socket.waiting);
            socket.sent = 0;
            push(&mut self.ring, &socket.send_rest(index))?;
        }
        Ok(())
    }

    fn on_completion(
        &mut self,
        done: &cqueue::Entry,
        on_event: &mut OnEvent<'_>,
    ) -> io::Result<()> {
        let (index, result) = ((done.user_data() / 2) as usize, done.result());
        let Some(socket) = &mut self.sockets[index] else { return Ok(()) };
        let mut notify = |event: Result<&[u8], &str>| socket.owner.map(|it| on_event(it, event));
        if result == 0 {
            notify(Err(CLOSED));
        } else if result < 0 && result != -libc::ENOBUFS {
            notify(Err(&io::Error::from_raw_os_error(-result).to_string()));
        }
        if done.user_data() % 2 == 1 {
            socket.sent += result.max(0) as usize;
            if result > 0 && socket.owner.is_some() && socket.sent < socket.sending.len() {
                return push(&mut self.ring, &socket.send_rest(index));
            }
            socket.sending.clear();
        } else {
            socket.is_receiving = cqueue::more(done.flags());
            if let Some(buffer) = cqueue::buffer_select(done.flags()) {
                // SAFETY: the kernel has written this many bytes there, and leaves the buffer alone
                // until it is provided again.
                let bytes = unsafe {
                    let begin = self.buffers.add(usize::from(buffer) * BUFFER_BYTES);
                    std::slice::from_raw_parts(begin, result.max(0) as usize)
                };
                notify(Ok(bytes));
                self.provide(buffer);
            }
        }
        self.drive(index)
    }
}

impl Net for Uring {
    fn open(&mut self, fd: OwnedFd, owner: usize) -> io::Result<usize> {
        // The ring waits where the socket would block.
        rustix::io::ioctl_fionbio(&fd, false)?;
        let sending = Vec::new();
        let waiting = Vec::new();
        let owner = Some(owner);
        let socket = Socket { fd, owner, is_receiving: false, sending, sent: 0, waiting };
        Ok(insert(&mut self.sockets, &mut self.free, socket))
    }

    fn send(&mut self, index: usize, bytes: &mut Vec<u8>) -> io::Result<()> {
        if let Some(socket) = &mut self.sockets[index] {
            append(&mut socket.waiting, bytes);
        }
        self.drive(index)
    }

    fn close(&mut self, index: usize) {
        if let Some(socket) = &mut self.sockets[index] {
            socket.owner = None;
            // Ends pending operations. Fails if the connection is already closed.
            let _ = shutdown(&socket.fd, Shutdown::Both);
        }
        // A closed socket begins nothing that could fail.
        let _ = self.drive(index);
    }

    fn wait(&mut self, until_ns: u64, on_event: &mut OnEvent<'_>) -> io::Result<()> {
        let timeout = std::time::Duration::from_nanos(until_ns.saturating_sub(now_ns()));
        let timeout = Timespec::from(timeout);
        if let Err(error) =
            self.ring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&timeout))
            && !matches!(error.raw_os_error(), Some(libc::ETIME | libc::EINTR | libc::EBUSY))
        {
            return Err(error);
        }
        let mut completions = std::mem::take(&mut self.completions);
        completions.extend(self.ring.completion());
        completions.drain(..).try_for_each(|done| self.on_completion(&done, on_event))?;
        self.completions = completions;
        Ok(())
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        for socket in self.sockets.iter_mut().flatten() {
            let _ = shutdown(&socket.fd, Shutdown::Both);
            // A send may still read it.
            std::mem::take(&mut socket.sending).leak();
        }
    }
}

impl Socket {
    fn send_rest(&self, index: usize) -> squeue::Entry {
        let rest = &self.sending[self.sent..];
        let length = rest.len().min(1 << 30) as u32;
        let send = opcode::Send::new(Fd(self.fd.as_raw_fd()), rest.as_ptr(), length);
        send.flags(libc::MSG_NOSIGNAL).build().user_data(index as u64 * 2 + 1)
    }
}

fn push(ring: &mut IoUring, entry: &squeue::Entry) -> io::Result<()> {
    // SAFETY: a socket keeps its descriptor and the bytes of its send until the operation has
    // completed, and the buffers of receives are never freed.
    while unsafe { ring.submission().push(entry) }.is_err() {
        ring.submit()?;
    }
    Ok(())
}
