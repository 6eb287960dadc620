//! CPU affinity: lists the CPUs that this process may use, and pins threads to them.
//!
//! JUSTIFICATION: `rustix` has masks of 1024 processors at most, and Linux refuses a mask that is
//! shorter than its own.
#![allow(unsafe_code)]

use std::io;

use super::error::RuntimeError;
use super::limits::PROCESSORS_MAX;

/// A word of the kernel's masks.
type Word = libc::c_ulong;
const WORD_BITS: usize = Word::BITS as usize;

/// In ascending order.
pub fn allowed() -> Result<Vec<usize>, RuntimeError> {
    let mut mask = [0 as Word; PROCESSORS_MAX / WORD_BITS];
    // SAFETY: the kernel writes no more than the size that it is told, which is the mask's.
    let result = unsafe {
        libc::sched_getaffinity(0, size_of_val(&mask), mask.as_mut_ptr().cast::<libc::cpu_set_t>())
    };
    if result != 0 {
        return Err(RuntimeError::Affinity { error: io::Error::last_os_error() });
    }
    Ok(processors_in(&mask))
}

/// Pins the calling thread to a CPU.
pub fn pin_thread(processor: usize) -> io::Result<()> {
    let mut mask = vec![0 as Word; processor / WORD_BITS + 1];
    mask[processor / WORD_BITS] = 1 << (processor % WORD_BITS);
    let bytes = size_of_val(&mask[..]);
    // SAFETY: the kernel reads no more than the size that it is told, and takes a shorter mask than
    // its own for one that ends with zeros.
    let result =
        unsafe { libc::sched_setaffinity(0, bytes, mask.as_ptr().cast::<libc::cpu_set_t>()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Lets the calling thread run wherever the process's first thread may.
pub fn unpin_thread() -> io::Result<()> {
    let mut mask = [0 as Word; PROCESSORS_MAX / WORD_BITS];
    let bytes = size_of_val(&mask);
    // SAFETY: the kernel writes no more than the size that it is told, which is the mask's, and
    // then reads as much.
    let result = unsafe {
        match libc::sched_getaffinity(libc::getpid(), bytes, mask.as_mut_ptr().cast()) {
            0 => libc::sched_setaffinity(0, bytes, mask.as_ptr().cast()),
            failed => failed,
        }
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn processors_in(mask: &[Word]) -> Vec<usize> {
    let is_set =
        |processor: &usize| mask[processor / WORD_BITS] >> (processor % WORD_BITS) & 1 == 1;
    (0..mask.len() * WORD_BITS).filter(is_set).collect()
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
