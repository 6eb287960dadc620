//! CPU affinity: lists the CPUs that this process may use, and pins threads to them. Also
//! reads the CPU time of other threads.
//!
//! JUSTIFICATION: `rustix` has masks of 1024 processors at most, and Linux refuses a mask that is
//! shorter than its own. It has no call for the clock of another thread.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::RawFd;

use super::error::RuntimeError;
use super::limits::PROCESSORS_MAX;

/// A word of the kernel's masks.
type Word = libc::c_ulong;
const WORD_BITS: usize = Word::BITS as usize;

/// In ascending order.
pub fn allowed() -> Result<Vec<usize>, RuntimeError> {
    affinity_of(0).map_err(|error| RuntimeError::Affinity { error })
}

/// Pins the calling thread to a CPU.
pub fn pin_thread(processor: usize) -> io::Result<()> {
    set_affinity(&[processor])
}

/// Lets the calling thread run wherever the process's first thread may.
pub(crate) fn unpin_thread() -> io::Result<()> {
    restrict_thread(&[])
}

/// Confines the calling thread to those of `processors` that the process's first thread may use,
/// which an operator can change at any time. If there are none, unpins it.
pub(crate) fn restrict_thread(processors: &[usize]) -> io::Result<()> {
    let all = affinity_of(std::process::id() as libc::pid_t)?;
    let wanted: Vec<usize> = all.iter().copied().filter(|it| processors.contains(it)).collect();
    set_affinity(if wanted.is_empty() { &all } else { &wanted })
}

/// The CPU clock of one thread, which any other thread may read.
#[derive(Clone, Copy)]
pub(crate) struct CpuClock(libc::clockid_t);

impl CpuClock {
    pub(crate) fn of_this_thread() -> Option<CpuClock> {
        let mut clock = 0;
        // SAFETY: the calling thread exists, and the call writes only to `clock`.
        let result = unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &mut clock) };
        (result == 0).then_some(CpuClock(clock))
    }

    /// `None` once the thread has ended.
    pub(crate) fn read_ns(self) -> Option<u64> {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: the call writes only to `time`, and refuses a clock that no longer exists.
        let result = unsafe { libc::clock_gettime(self.0, &mut time) };
        (result == 0).then(|| time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
    }
}

/// 0 stands for the calling thread.
fn affinity_of(thread: libc::pid_t) -> io::Result<Vec<usize>> {
    let mut mask = [0 as Word; PROCESSORS_MAX / WORD_BITS];
    // SAFETY: the kernel writes no more than the size that it is told, which is the mask's.
    let result =
        unsafe { libc::sched_getaffinity(thread, size_of_val(&mask), mask.as_mut_ptr().cast()) };
    if result == 0 { Ok(processors_in(&mask)) } else { Err(io::Error::last_os_error()) }
}

fn set_affinity(processors: &[usize]) -> io::Result<()> {
    let mask = mask_of(processors);
    // SAFETY: the kernel reads no more than the size that it is told.
    let result =
        unsafe { libc::sched_setaffinity(0, size_of_val(&mask[..]), mask.as_ptr().cast()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Confines the kernel workers (io-wq) of the calling thread, which owns `ring`.
pub(crate) fn restrict_ring_workers(ring: RawFd, processors: &[usize]) -> io::Result<()> {
    const REGISTER_IOWQ_AFF: u32 = 17;
    let mask = mask_of(processors);
    let bytes = size_of_val(&mask[..]);
    // SAFETY: the kernel reads no more than the size that it is told.
    let result = unsafe {
        libc::syscall(libc::SYS_io_uring_register, ring, REGISTER_IOWQ_AFF, mask.as_ptr(), bytes)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The kernel extends a short mask with zeros.
fn mask_of(processors: &[usize]) -> Vec<Word> {
    let mut mask = vec![0; processors.iter().max().unwrap_or(&0) / WORD_BITS + 1];
    processors.iter().for_each(|it| mask[it / WORD_BITS] |= 1 << (it % WORD_BITS));
    mask
}

fn processors_in(mask: &[Word]) -> Vec<usize> {
    let is_set =
        |processor: &usize| mask[processor / WORD_BITS] >> (processor % WORD_BITS) & 1 == 1;
    let words = mask.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
    (0..words * WORD_BITS).filter(is_set).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_are_bound_to_processors_that_are_allowed() {
        let before = allowed().unwrap();
        let last = *before.last().unwrap();
        let of_thread = std::thread::spawn(move || {
            pin_thread(last).unwrap();
            let bound = allowed().unwrap();
            unpin_thread().unwrap();
            (bound, allowed().unwrap())
        });
        assert_eq!(of_thread.join().unwrap(), (vec![last], before.clone()));
        assert_eq!(allowed().unwrap(), before);
    }

    #[test]
    fn masks_may_name_more_than_1024_processors() {
        let mut mask = [0 as Word; 64];
        mask[0] = 0b101;
        mask[40] = 1 << 63;
        assert_eq!(processors_in(&mask), [0, 2, 40 * 64 + 63]);
    }
}
