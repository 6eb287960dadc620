//! Clocks, limits and signals of this process.
//!
//! JUSTIFICATION: only the C library installs a handler of signals.
#![allow(unsafe_code)]

use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity, set_current_timer_slack};
use rustix::time::{ClockId, clock_gettime};

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

pub(crate) fn now_ns() -> u64 {
    read(ClockId::Monotonic)
}

/// The processor time of all threads.
pub(crate) fn cpu_ns() -> u64 {
    read(ClockId::ProcessCPUTime)
}

/// Raises the limit of open files. The first Ctrl-C only ends the run early.
pub(crate) fn prepare() {
    extern "C" fn on_signal(signal: libc::c_int) {
        INTERRUPTED.store(true, Ordering::Relaxed);
        // SAFETY: `signal` may be called in a handler.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
    let handler: extern "C" fn(libc::c_int) = on_signal;
    // SAFETY: the handler has the right signature and is async-signal-safe.
    unsafe { libc::signal(libc::SIGINT, handler as libc::sighandler_t) };
    let limit = getrlimit(Resource::Nofile);
    // If the limit stays too low, connecting reports the error.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

pub(crate) fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Makes the calling thread wake up on time, and pins it if each processor has one thread.
pub(crate) fn prepare_thread(thread_index: usize, threads: usize) {
    // Where either is refused, the measurement is a little less steady.
    let _ = set_current_timer_slack(std::num::NonZeroU64::new(1));
    let allowed = sched_getaffinity(None).unwrap_or_else(|_| CpuSet::new());
    let allowed: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|it| allowed.is_set(*it)).collect();
    if allowed.len() == threads {
        let mut affinity = CpuSet::new();
        affinity.set(allowed[thread_index]);
        let _ = sched_setaffinity(None, &affinity);
    }
}

fn read(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
