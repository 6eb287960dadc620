//! The thread that gives free memory back to the system. Left to itself the allocator does that in
//! any thread that frees something, a gigabyte at once, which takes a core about 100 ms.
#![allow(unsafe_code)]
// JUSTIFICATION: the allocator's controls have no safe interface.

use std::ffi::c_long;
use std::time::{Duration, Instant};

use allocator::ffi::{mi_collect, mi_option_set, mi_option_t};

use super::placement::move_to_background;

/// `mi_option_arena_purge_mult`, which the bindings lack: the time for which free segments are
/// kept, in units of 10 ms.
const PURGE_DELAY_OPTION: mi_option_t = 24;
/// An hour, so that this thread always purges first.
const PURGE_DELAY: c_long = 360_000;

const PAUSE_MIN: Duration = Duration::from_millis(500);
/// Pause as a multiple of a purge's duration. Bounds CPU use: purges also scan dead threads' heaps.
const PAUSE_FACTOR: u32 = 20;

/// Call after blocking signals. If the spawn fails, the allocator keeps its default behaviour.
pub fn start() {
    let _ = std::thread::Builder::new().name("purger".into()).spawn(run);
    // The caller may have loaded data, and only waits from now on.
    allocator::abandon();
}

fn run() {
    move_to_background();
    // The allocator does nothing for a thread that has not used it.
    drop(std::hint::black_box(Box::new(0u8)));
    // SAFETY: an option is one word, and either of its values is good for a thread that reads it.
    unsafe { mi_option_set(PURGE_DELAY_OPTION, PURGE_DELAY) };
    loop {
        let began = Instant::now();
        // SAFETY: no condition; it touches only this thread's heap and what no thread owns.
        unsafe { mi_collect(true) };
        std::thread::sleep(PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR));
    }
}

#[cfg(test)]
mod tests {
    use allocator::ffi::mi_option_get;

    use super::*;

    /// A new version of the allocator may number its options anew.
    #[test]
    fn the_option_and_its_neighbours_have_their_defaults() {
        // SAFETY: nothing sets an option in this program.
        let values = [-1, 0, 1].map(|step| unsafe { mi_option_get(PURGE_DELAY_OPTION + step) });
        assert_eq!(values, [1 << 20, 10, 1]);
    }
}
