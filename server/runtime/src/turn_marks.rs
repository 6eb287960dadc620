//! Shows another thread which turn each core is in, and how much CPU time the core has used.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use base::machine::busy::TurnSample;

use super::processors::CpuClock;
use super::timer;

/// Written by one core in each turn, so it has cache lines of its own.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct TurnMark {
    /// 0 between turns.
    began_ns: AtomicU64,
    clock: OnceLock<CpuClock>,
}

impl TurnMark {
    /// Called once, on the core's thread.
    pub(crate) fn attach_thread(&self) {
        if let Some(clock) = CpuClock::of_this_thread() {
            self.clock.get_or_init(|| clock);
        }
    }

    #[inline]
    pub(crate) fn begin(&self, now_ns: u64) {
        self.began_ns.store(now_ns, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn end(&self) {
        self.began_ns.store(0, Ordering::Relaxed);
    }

    fn sample(&self) -> TurnSample {
        let began_ns = Some(self.began_ns.load(Ordering::Relaxed)).filter(|it| *it > 0)?;
        Some((began_ns, self.clock.get()?.read_ns()?))
    }
}

/// The marks of all cores.
pub struct TurnMarks(pub(crate) Weak<[Arc<TurnMark>]>);

impl TurnMarks {
    /// The monotonic time, and a sample of each core. Returns `None` once the cores have ended.
    pub fn sample(&self) -> Option<(u64, Vec<TurnSample>)> {
        let samples = self.0.upgrade()?.iter().map(|mark| mark.sample()).collect();
        Some((timer::monotonic_ns(), samples))
    }
}
