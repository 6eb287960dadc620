//! Handles shutdown signals on a dedicated thread, and ignores signals that must not end the
//! process.
//!
//! Process 1 of a container receives only signals that it handles, so handling starts before
//! recovery or joining a cluster.
//!
//! JUSTIFICATION: `std` and `rustix` set no signal's disposition, and read none from a descriptor.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{FromRawFd, OwnedFd};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};

use super::error::RuntimeError;
use super::shared::Shared;
use super::supervisor;

/// `timeout`, npm and other wrappers signal their child and then its group: a further signal within
/// this time of the first is the same request.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(1);

/// SIGTERM and SIGINT, handled from [`Signals::listen`] on.
#[derive(Clone, Debug)]
pub struct Signals {
    /// The cores to stop, once there are any.
    cores: Arc<OnceLock<Arc<Shared>>>,
    /// Held from the reading of a signal until it has had its effect.
    reading: Arc<Mutex<()>>,
}

impl Signals {
    /// SIGTERM and SIGINT end the process at once until there are cores, which stop in good order.
    /// SIGHUP is ignored, as Redis does. Must be called before any other thread exists, so that all
    /// inherit the mask.
    pub fn listen() -> Result<Signals, RuntimeError> {
        ignore(libc::SIGHUP)?;
        let signals = block_signals()?;
        let listening = Signals { cores: Arc::default(), reading: Arc::default() };
        let thread_state = listening.clone();
        std::thread::Builder::new()
            .name("signals".into())
            .spawn(move || handle_signals(&signals, &thread_state))
            .map_err(|error| RuntimeError::Signals { error })?;
        Ok(listening)
    }

    /// Leaves further signals pending for the next `exec`. Returns whether shutdown was already
    /// requested.
    pub fn leave_pending(&self) -> bool {
        std::mem::forget(self.reading.lock());
        self.cores.get().is_some_and(|cores| cores.shutdown.load(Ordering::Acquire))
    }

    /// Routes shutdown signals to these cores.
    pub(super) fn route_to(&self, cores: &Arc<Shared>) {
        // Only one runtime per process can receive signals.
        let first = self.cores.set(cores.clone()).is_ok();
        assert!(first, "signals were taken by two runtimes");
    }
}

/// Sends SIGTERM to the whole process.
pub fn ask_for_end() {
    // Cannot fail for our own process.
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM);
}

/// Makes writes beyond RLIMIT_FSIZE fail with EFBIG instead of killing the process, so the server
/// can report the file.
pub fn outlive_file_size_limit() -> Result<(), RuntimeError> {
    ignore(libc::SIGXFSZ)
}

fn ignore(signal: libc::c_int) -> Result<(), RuntimeError> {
    // SAFETY: no handler is installed, so no code of ours runs in a signal's context.
    let before = unsafe { libc::signal(signal, libc::SIG_IGN) };
    if before == libc::SIG_ERR {
        return Err(RuntimeError::Signals { error: io::Error::last_os_error() });
    }
    Ok(())
}

/// The signal thread's main loop.
fn handle_signals(signals: &OwnedFd, Signals { cores, reading }: &Signals) {
    let mut first_signal_at: Option<Instant> = None;
    loop {
        let ready = poll(&mut [PollFd::new(signals, PollFlags::IN)], None);
        let _reading = reading.lock();
        // One `signalfd_siginfo`.
        match ready.and_then(|_| rustix::io::read(signals, &mut [0u8; 128])) {
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => continue,
            Err(error) => {
                tracing::error!("signal handling failed; use SHUTDOWN to stop the server: {error}");
                return;
            }
        }
        let Some(cores) = cores.get() else {
            tracing::info!("shutdown requested during startup: exiting immediately");
            exit_immediately(0);
        };
        match first_signal_at {
            None => {
                first_signal_at = Some(Instant::now());
                supervisor::tell_stopping();
                cores.shutdown.store(true, Ordering::Release);
                cores.ring_all();
            }
            Some(first) if first.elapsed() < DUPLICATE_SIGNAL_WINDOW => {}
            Some(_) => {
                tracing::warn!("second shutdown signal: exiting immediately");
                exit_immediately(1);
            }
        }
    }
}

/// Exits without cleanup, since other threads are running. All files are crash-safe.
fn exit_immediately(status: libc::c_int) -> ! {
    // SAFETY: `_exit` runs no more code of this process.
    unsafe { libc::_exit(status) }
}

/// Blocks SIGTERM and SIGINT for this thread and those it will start; they are read from the
/// result.
fn block_signals() -> Result<OwnedFd, RuntimeError> {
    // SAFETY: the set is initialised by `sigemptyset` before use and lives through the calls; the
    // descriptor is new and owned by no one else.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGTERM);
        libc::sigaddset(&raw mut set, libc::SIGINT);
        let errno = libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut());
        if errno != 0 {
            return Err(RuntimeError::Signals { error: io::Error::from_raw_os_error(errno) });
        }
        let fd = libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC);
        if fd < 0 {
            return Err(RuntimeError::Signals { error: io::Error::last_os_error() });
        }
        Ok(OwnedFd::from_raw_fd(fd))
    }
}
