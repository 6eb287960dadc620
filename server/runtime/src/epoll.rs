//! The epoll backend, used without io_uring. The core's thread does socket I/O when an operation is
//! pushed or in `enter`; `files` runs file I/O on a thread pool. One per core, used only on that
//! core's thread.
//!
//! Sockets are registered once, edge-triggered, and [`Socket`] tracks their readiness. A command
//! thus costs one receive and one send, and no other system call per connection.
//!
//! JUSTIFICATION: `rustix` waits for whole milliseconds only, and pending sends refer to their
//! bytes by raw pointer.
#![allow(unsafe_code)]

mod files;

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};

use files::FileThreads;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::{Errno, ioctl_fionbio};

use super::buffers::Buffers;
use super::error::RuntimeError;
use super::file::call::FileCall;
use super::limits::{EVENTS_MAX, TAKES_ENTER};
use super::timer::{self, Wait};
use super::token::{Completion, Kind, Target, Token};

/// The epoll user data for the eventfd of `files`; sockets use their descriptors.
const FILES: u64 = u64::MAX;

pub struct Epoll {
    /// Dropped first: its threads may use the operations' memory.
    files: FileThreads,
    poll: OwnedFd,
    /// By descriptor.
    sockets: Vec<Socket>,
    /// Queue of descriptors that may be readable. Some may have been deregistered since.
    ready: VecDeque<RawFd>,
    connects: Vec<Connect>,
    completions: VecDeque<Completion>,
    events: Vec<libc::epoll_event>,
    /// Whether `epoll_pwait2` is available for sub-millisecond timeouts.
    has_pwait2: bool,
}

/// A socket, a listener or an eventfd.
#[derive(Clone, Copy, Default)]
struct Socket {
    /// Registered with epoll.
    is_registered: bool,
    is_readable: bool,
    /// A hangup or urgent data is pending, so a short read does not mean the socket is drained.
    read_until_eagain: bool,
    is_queued: bool,
    /// The pending accept, receive or event operation.
    pending_read: Option<Token>,
    send: Option<PendingSend>,
}

/// Bytes waiting for socket buffer space. The sender keeps them valid.
#[derive(Clone, Copy)]
struct PendingSend {
    token: Token,
    bytes: *const u8,
    len: u32,
    sent_bytes: u32,
}

struct Connect {
    fd: RawFd,
    token: Token,
    timeout_token: Token,
    deadline_ns: u64,
}

impl Epoll {
    pub fn new() -> Result<Epoll, RuntimeError> {
        let explain = |what| move |error: Errno| RuntimeError::Epoll { what, error: error.into() };
        let poll = epoll::create(CreateFlags::CLOEXEC).map_err(explain("epoll_create1"))?;
        let files = FileThreads::new().map_err(explain("eventfd"))?;
        let (data, flags) = (EventData::new_u64(FILES), EventFlags::IN | EventFlags::ET);
        epoll::add(&poll, files.event(), data, flags).map_err(explain("epoll_ctl"))?;
        let events = vec![libc::epoll_event { events: 0, u64: 0 }; EVENTS_MAX];
        let mut backend = Epoll {
            files,
            poll,
            sockets: Vec::new(),
            ready: VecDeque::new(),
            connects: Vec::new(),
            completions: VecDeque::new(),
            events,
            has_pwait2: true,
        };
        // Linux 5.11 has it; older seccomp filters refuse it.
        backend.has_pwait2 = backend.pwait2(0).is_ok();
        Ok(backend)
    }

    pub(crate) fn push_accept(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        // `accept` has no per-call non-blocking flag.
        match ioctl_fionbio(fd, true) {
            Ok(()) => self.begin_read(fd, token),
            Err(error) => self.completions.push_back(Completion::last(token, negative(error))),
        }
        Ok(())
    }

    pub(crate) fn push_receive(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        self.begin_read(fd, token);
        Ok(())
    }

    /// The eventfd is never read: each write to it is an edge.
    pub(crate) fn push_event(
        &mut self,
        fd: BorrowedFd<'_>,
        token: Token,
    ) -> Result<(), RuntimeError> {
        let registered = self.register(fd);
        registered
            .map_err(|error| RuntimeError::Epoll { what: "epoll_ctl", error: error.into() })?;
        self.begin_read(fd, token);
        Ok(())
    }

    /// # Safety
    /// The bytes stay in place, unchanged, until completion. A quick send ends in this call.
    pub(crate) unsafe fn push_send(
        &mut self,
        fd: BorrowedFd<'_>,
        bytes: &[u8],
        is_quick: bool,
        token: Token,
    ) -> Result<(), RuntimeError> {
        if is_quick {
            let sent = send(fd.as_raw_fd(), bytes);
            if sent != bytes.len() as i32 {
                self.completions.push_back(Completion::last(token, sent));
            }
            return Ok(());
        }
        // Register before sending, so that epoll reports when the socket is writable again.
        if let Err(error) = self.register(fd) {
            self.completions.push_back(Completion::last(token, negative(error)));
            return Ok(());
        }
        let socket = &mut self.sockets[fd.as_raw_fd() as usize];
        assert!(socket.send.is_none(), "one send a socket at a time");
        let (bytes, len) = (bytes.as_ptr(), bytes.len() as u32);
        socket.send = Some(PendingSend { token, bytes, len, sent_bytes: 0 });
        self.continue_send(fd.as_raw_fd());
        Ok(())
    }

    /// # Safety
    /// None is needed: the target is not kept.
    pub(crate) unsafe fn push_connect(
        &mut self,
        fd: BorrowedFd<'_>,
        target: &Target,
        token: Token,
        timeout_token: Token,
    ) -> Result<(), RuntimeError> {
        let (address, len) = target.address();
        let begun = ioctl_fionbio(fd, true).and_then(|()| {
            // SAFETY: the address lives through the call, and has that length.
            match unsafe { libc::connect(fd.as_raw_fd(), address, len) } {
                0 => Ok(()),
                _ => match last_errno() {
                    Errno::INPROGRESS | Errno::INTR => Ok(()),
                    error => Err(error),
                },
            }
        });
        let deadline_ns = timer::monotonic_ns() + target.limit_ns;
        self.connects.push(Connect { fd: fd.as_raw_fd(), token, timeout_token, deadline_ns });
        // Epoll also reports an already connected socket.
        if let Err(error) = begun.and_then(|()| self.register(fd)) {
            self.end_connect(fd.as_raw_fd(), negative(error), -libc::ECANCELED);
        }
        Ok(())
    }

    /// # Safety
    /// What the call points at stays in place, unchanged, until it has completed or this value was
    /// dropped.
    pub(crate) unsafe fn push_file(
        &mut self,
        call: FileCall,
        token: Token,
    ) -> Result<(), RuntimeError> {
        // SAFETY: the caller's promise.
        if !unsafe { self.files.submit(call, token) } {
            self.completions.push_back(Completion::last(token, -libc::ECANCELED));
        }
        Ok(())
    }

    pub fn cancel(&mut self, fd: BorrowedFd<'_>, target: Token) {
        let fd = fd.as_raw_fd();
        if let Some(socket) = self.sockets.get_mut(fd as usize) {
            if socket.pending_read.take_if(|token| *token == target).is_some() {
                self.completions.push_back(Completion::last(target, -libc::ECANCELED));
            }
            if let Some(send) = socket.send.take_if(|send| send.token == target) {
                self.completions.push_back(Completion::last(target, send.result(-libc::ECANCELED)));
            }
        }
        if self.connects.iter().any(|connect| connect.token == target) {
            self.end_connect(fd, -libc::ECANCELED, -libc::ECANCELED);
        }
        let cancel = Token::new(Kind::Cancel, 0, target.index);
        self.completions.push_back(Completion::last(cancel, 0));
    }

    /// Deregisters a socket with no operation in flight. Its descriptor may be reused.
    pub fn forget(&mut self, fd: BorrowedFd<'_>) {
        let Some(socket) = self.sockets.get_mut(fd.as_raw_fd() as usize) else { return };
        assert!(
            socket.pending_read.is_none() && socket.send.is_none(),
            "an operation is under way"
        );
        if std::mem::take(socket).is_registered {
            // The socket may move to another core. Fails only if it is not registered.
            let _ = epoll::delete(&self.poll, fd);
        }
    }

    /// Waits for events according to `wait`, then performs the ready operations.
    #[inline(never)] // It would make `Ring::enter` longer where there is io_uring.
    pub fn enter(&mut self, wait: Wait, buffers: &mut Buffers) -> Result<(), RuntimeError> {
        let is_due = !self.completions.is_empty() || !self.ready.is_empty();
        let wait = if is_due { Wait::No } else { wait };
        let deadline_ns = self.connects.iter().map(|connect| connect.deadline_ns).min();
        let count = match deadline_ns.filter(|_| wait != Wait::No) {
            None => self.wait(wait)?,
            Some(deadline_ns) => {
                let left_ns = deadline_ns.saturating_sub(timer::monotonic_ns());
                self.wait(match wait {
                    Wait::For(ns) => Wait::For(ns.min(left_ns)),
                    Wait::No | Wait::Forever => Wait::For(left_ns),
                })?
            }
        };
        for index in 0..count {
            let libc::epoll_event { events, u64: data } = self.events[index];
            match data {
                FILES => self.files.take_done(&mut self.completions),
                fd => self.on_event(fd as RawFd, EventFlags::from_bits_retain(events)),
            }
        }
        if deadline_ns.is_some() {
            self.expire_connects();
        }
        self.read_ready_sockets(buffers);
        Ok(())
    }

    /// Moves completions into `into`, up to `max` there.
    pub fn collect(&mut self, into: &mut Vec<Completion>, max: usize) {
        let capacity = max.saturating_sub(into.len()).min(self.completions.len());
        into.extend(self.completions.drain(..capacity));
    }

    pub(crate) fn has_completions(&self) -> bool {
        !self.completions.is_empty()
    }

    /// Registers a descriptor with epoll, which reports its current state at once.
    fn register(&mut self, fd: BorrowedFd<'_>) -> Result<(), Errno> {
        let index = fd.as_raw_fd() as usize;
        if self.sockets.len() <= index {
            self.sockets.resize(index + 1, Socket::default());
        }
        if !self.sockets[index].is_registered {
            let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::PRI;
            epoll::add(&self.poll, fd, EventData::new_u64(index as u64), flags | EventFlags::ET)?;
            self.sockets[index].is_registered = true;
        }
        Ok(())
    }

    fn begin_read(&mut self, fd: BorrowedFd<'_>, token: Token) {
        if let Err(error) = self.register(fd) {
            self.completions.push_back(Completion::last(token, negative(error)));
            return;
        }
        let socket = &mut self.sockets[fd.as_raw_fd() as usize];
        assert!(socket.pending_read.is_none(), "one receive a socket at a time");
        socket.pending_read = Some(token);
        self.enqueue_if_ready(fd.as_raw_fd());
    }

    /// Queues a socket if it is readable and has a pending operation.
    fn enqueue_if_ready(&mut self, fd: RawFd) {
        let socket = &mut self.sockets[fd as usize];
        if socket.is_readable && socket.pending_read.is_some() && !socket.is_queued {
            socket.is_queued = true;
            self.ready.push_back(fd);
        }
    }

    fn on_event(&mut self, fd: RawFd, flags: EventFlags) {
        let hangup_flags = EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR;
        let socket = &mut self.sockets[fd as usize];
        socket.is_readable |= flags.intersects(EventFlags::IN | hangup_flags);
        socket.read_until_eagain |= flags.intersects(EventFlags::PRI | hangup_flags);
        let has_send = socket.send.is_some();
        self.enqueue_if_ready(fd);
        if flags.intersects(EventFlags::OUT | EventFlags::HUP | EventFlags::ERR) {
            if has_send {
                self.continue_send(fd);
            } else if !self.connects.is_empty() {
                self.on_connected(fd);
            }
        }
    }

    /// Reads each queued socket once, or more often if there are few, while buffers last.
    fn read_ready_sockets(&mut self, buffers: &mut Buffers) {
        for _ in 0..self.ready.len().max(TAKES_ENTER) {
            let Some(fd) = self.ready.pop_front() else { return };
            let socket = &mut self.sockets[fd as usize];
            socket.is_queued = false;
            let Some(token) = socket.pending_read.filter(|_| socket.is_readable) else { continue };
            match token.kind {
                Kind::Accept => self.accept(fd, token),
                Kind::Event => {
                    socket.is_readable = false;
                    socket.pending_read = None;
                    self.completions.push_back(Completion::last(token, 8));
                }
                _ => {
                    if !self.receive(fd, token, buffers) {
                        // Buffers are returned after the turn.
                        self.sockets[fd as usize].is_queued = true;
                        self.ready.push_front(fd);
                        return;
                    }
                }
            }
            self.enqueue_if_ready(fd);
        }
    }

    fn accept(&mut self, fd: RawFd, token: Token) {
        // SAFETY: both address pointers may be null.
        let accepted = unsafe {
            libc::accept4(fd, std::ptr::null_mut(), std::ptr::null_mut(), libc::SOCK_CLOEXEC)
        };
        if accepted >= 0 {
            self.completions.push_back(Completion::one(token, accepted, None));
        } else {
            self.on_read_failed(fd, token, last_errno());
        }
    }

    /// `false`: there is no buffer.
    fn receive(&mut self, fd: RawFd, token: Token, buffers: &mut Buffers) -> bool {
        let Some((id, buffer)) = buffers.take() else { return false };
        // SAFETY: the kernel writes into the buffer, and no more than its length.
        let count =
            unsafe { libc::recv(fd, buffer.as_mut_ptr().cast(), buffer.len(), libc::MSG_DONTWAIT) };
        let is_full = count == buffer.len() as isize;
        if count > 0 {
            let socket = &mut self.sockets[fd as usize];
            socket.is_readable = is_full || socket.read_until_eagain;
            self.completions.push_back(Completion::one(token, count as i32, Some(id)));
            return true;
        }
        let errno = last_errno();
        buffers.give_back(id);
        if count == 0 {
            self.sockets[fd as usize].pending_read = None;
            self.completions.push_back(Completion::last(token, 0));
        } else {
            self.on_read_failed(fd, token, errno);
        }
        true
    }

    fn on_read_failed(&mut self, fd: RawFd, token: Token, error: Errno) {
        let socket = &mut self.sockets[fd as usize];
        match error {
            Errno::AGAIN => socket.is_readable = false,
            Errno::INTR => {}
            error => {
                socket.pending_read = None;
                self.completions.push_back(Completion::last(token, negative(error)));
            }
        }
    }

    /// Sends until all is sent, or the socket takes no more.
    fn continue_send(&mut self, fd: RawFd) {
        let socket = &mut self.sockets[fd as usize];
        let Some(pending) = &mut socket.send else { return };
        let result = loop {
            let (at, remaining) = (pending.sent_bytes as usize, pending.len - pending.sent_bytes);
            // SAFETY: the caller of `push_send` keeps the bytes valid until completion.
            let rest =
                unsafe { std::slice::from_raw_parts(pending.bytes.add(at), remaining as usize) };
            match send(fd, rest) {
                sent @ 0.. => pending.sent_bytes += sent as u32,
                error if -error == libc::EAGAIN => return,
                error => break pending.result(error),
            }
            if pending.sent_bytes == pending.len {
                break pending.len as i32;
            }
        };
        self.completions.push_back(Completion::last(pending.token, result));
        socket.send = None;
    }

    /// Completes the socket's pending connect, if any, after an epoll event.
    fn on_connected(&mut self, fd: RawFd) {
        if !self.connects.iter().any(|connect| connect.fd == fd) {
            return;
        }
        // SAFETY: the caller of `push_connect` keeps the descriptor open until completion.
        let socket = unsafe { BorrowedFd::borrow_raw(fd) };
        let error = match rustix::net::sockopt::socket_error(socket) {
            Ok(Ok(())) => 0,
            Ok(Err(error)) | Err(error) => negative(error),
        };
        self.end_connect(fd, error, -libc::ECANCELED);
    }

    fn expire_connects(&mut self) {
        let now_ns = timer::monotonic_ns();
        while let Some(expired) = self.connects.iter().find(|connect| connect.deadline_ns <= now_ns)
        {
            self.end_connect(expired.fd, -libc::ECANCELED, -libc::ETIME);
        }
    }

    /// Completes a connect and its timeout.
    fn end_connect(&mut self, fd: RawFd, result: i32, timeout_result: i32) {
        let Some(index) = self.connects.iter().position(|connect| connect.fd == fd) else { return };
        let connect = self.connects.swap_remove(index);
        if result != 0 {
            // SAFETY: as in `on_connected`.
            self.forget(unsafe { BorrowedFd::borrow_raw(fd) });
        }
        self.completions.push_back(Completion::last(connect.token, result));
        self.completions.push_back(Completion::last(connect.timeout_token, timeout_result));
    }

    /// Waits, and returns the number of events.
    fn wait(&mut self, wait: Wait) -> Result<usize, RuntimeError> {
        let milliseconds = match wait {
            Wait::No => 0,
            Wait::Forever => -1,
            Wait::For(ns) if self.has_pwait2 => return map_wait_error(self.pwait2(ns)),
            // Round up: after an early wakeup the caller would only wait again.
            Wait::For(ns) => i32::try_from(ns.div_ceil(1_000_000)).unwrap_or(i32::MAX),
        };
        let (events, capacity) = (self.events.as_mut_ptr(), self.events.len() as i32);
        // SAFETY: the kernel writes no more events than there is room for.
        let count =
            unsafe { libc::epoll_wait(self.poll.as_raw_fd(), events, capacity, milliseconds) };
        map_wait_error(usize::try_from(count).map_err(|_| io::Error::last_os_error()))
    }

    fn pwait2(&mut self, ns: u64) -> io::Result<usize> {
        let (s, ns) = (ns / 1_000_000_000, ns % 1_000_000_000);
        // Two 64-bit numbers, on every architecture.
        let limit = [s, ns];
        // SAFETY: the kernel writes no more events than there is room for, and reads the limit.
        let count = unsafe {
            libc::syscall(
                libc::SYS_epoll_pwait2,
                self.poll.as_raw_fd(),
                self.events.as_mut_ptr(),
                self.events.len(),
                limit.as_ptr(),
                std::ptr::null::<libc::sigset_t>(),
                0usize,
            )
        };
        usize::try_from(count).map_err(|_| io::Error::last_os_error())
    }
}

impl PendingSend {
    /// The number of bytes sent, or the error if there were none.
    fn result(&self, error: i32) -> i32 {
        if self.sent_bytes > 0 { self.sent_bytes as i32 } else { error }
    }
}

/// Returns the number of bytes sent, or a negative errno.
fn send(fd: RawFd, bytes: &[u8]) -> i32 {
    let flags = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
    loop {
        // SAFETY: the bytes live through the call.
        let sent = unsafe { libc::send(fd, bytes.as_ptr().cast(), bytes.len(), flags) };
        match sent {
            0.. => return sent as i32,
            _ => match last_errno() {
                Errno::INTR => {}
                error => return negative(error),
            },
        }
    }
}

fn map_wait_error(count: io::Result<usize>) -> Result<usize, RuntimeError> {
    match count {
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(0),
        other => other.map_err(|error| RuntimeError::Epoll { what: "epoll_wait", error }),
    }
}

fn last_errno() -> Errno {
    Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)
}

/// The negative errno, as in a completion.
fn negative(error: Errno) -> i32 {
    -error.raw_os_error()
}
