//! A core's thread pool for file I/O under epoll. It grows when no thread is idle and never
//! shrinks, so calls block each other no more than with io_uring. Used only from the core's thread;
//! must be dropped before any memory that calls point at.
//!
//! JUSTIFICATION: calls refer to memory by raw pointer.
#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};

use base::machine::io::OsError;
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;

use crate::file::call::FileCall;
use crate::limits::FILE_STACK_BYTES;
use crate::processors;
use crate::token::{Completion, Token};

pub(super) struct FileThreads {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    calls: Mutex<CallQueue>,
    /// Signals a queued call, or shutdown.
    work_available: Condvar,
    done: Mutex<Vec<Completion>>,
    /// Signalled when `done` becomes non-empty.
    event: OwnedFd,
}

#[derive(Default)]
struct CallQueue {
    waiting: VecDeque<Request>,
    /// Threads that are idle or still starting.
    idle_threads: usize,
    is_shutting_down: bool,
}

struct Request {
    call: FileCall,
    token: Token,
}

// SAFETY: what the call points at stays in place, unchanged, until its completion was taken, and
// only the call itself uses it meanwhile.
unsafe impl Send for Request {}

impl FileThreads {
    pub(super) fn new() -> Result<FileThreads, Errno> {
        let shared = Shared {
            calls: Mutex::default(),
            work_available: Condvar::new(),
            done: Mutex::default(),
            event: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
        };
        Ok(FileThreads { shared: Arc::new(shared), threads: Vec::new() })
    }

    /// The eventfd that signals results. It need not be read.
    pub(super) fn event(&self) -> BorrowedFd<'_> {
        self.shared.event.as_fd()
    }

    /// Queues a call. `false` if no thread exists and none can be spawned.
    ///
    /// # Safety
    /// What the call points at stays in place, unchanged, until its completion was taken
    /// or this value was dropped.
    pub(super) unsafe fn submit(&mut self, call: FileCall, token: Token) -> bool {
        let mut calls = lock(&self.shared.calls);
        calls.waiting.push_back(Request { call, token });
        let has_thread = calls.waiting.len() <= calls.idle_threads;
        drop(calls);
        if has_thread {
            self.shared.work_available.notify_one();
            return true;
        }
        if let Err(error) = self.add_thread() {
            if self.threads.is_empty() {
                lock(&self.shared.calls).waiting.pop_back();
                return false;
            }
            // The next idle thread runs the call.
            tracing::debug!("cannot start a file I/O thread: {error}");
        }
        true
    }

    pub(crate) fn take_done(&self, into: &mut VecDeque<Completion>) {
        into.extend(lock(&self.shared.done).drain(..));
    }

    fn add_thread(&mut self) -> io::Result<()> {
        let shared = self.shared.clone();
        let core = std::thread::current();
        lock(&self.shared.calls).idle_threads += 1;
        let spawned = Builder::new()
            .name(format!("{}-file", core.name().unwrap_or("core")))
            .stack_size(FILE_STACK_BYTES)
            .spawn(move || shared.run_worker());
        match spawned {
            Ok(thread) => self.threads.push(thread),
            Err(error) => {
                lock(&self.shared.calls).idle_threads -= 1;
                return Err(error);
            }
        }
        Ok(())
    }
}

impl Drop for FileThreads {
    fn drop(&mut self) {
        lock(&self.shared.calls).is_shutting_down = true;
        self.shared.work_available.notify_all();
        for thread in self.threads.drain(..) {
            // Workers do not panic.
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// A worker thread's main loop.
    fn run_worker(&self) {
        // Do not compete with the core for its CPU.
        let _ = processors::unpin_thread();
        while let Some(Request { call, token }) = self.next_call() {
            // SAFETY: guaranteed by the caller of `submit`.
            let result = match unsafe { call.perform() } {
                Ok(result) => result as i32,
                Err(OsError(errno)) => -errno,
            };
            // Count as idle before notifying the core, so that its next call spawns no thread.
            lock(&self.calls).idle_threads += 1;
            let mut done = lock(&self.done);
            done.push(Completion::last(token, result));
            let is_first = done.len() == 1;
            drop(done);
            if is_first {
                // Fails only if the counter is full, so the core is already notified.
                let _ = rustix::io::write(&self.event, &1u64.to_ne_bytes());
            }
        }
    }

    /// `None` at shutdown.
    fn next_call(&self) -> Option<Request> {
        let mut calls = lock(&self.calls);
        loop {
            if calls.is_shutting_down {
                return None;
            }
            if let Some(request) = calls.waiting.pop_front() {
                calls.idle_threads -= 1;
                return Some(request);
            }
            calls = self.work_available.wait(calls).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
