//! Notices when a core shares its processor with other work (ADR 86). The core then does not poll,
//! and gives up its pinning, so that the kernel can move it to an idle processor.

use std::fs::File;
use std::os::unix::fs::FileExt;

use super::limits::{CONTENTION_DEMAND_NS_MIN, CONTENTION_MEMORY_NS, CONTENTION_PERIOD_NS};
use super::{placement, processors};

pub(crate) struct Contention {
    /// The core's own processor, if it has one.
    pinned_to: Option<usize>,
    /// The thread's scheduler statistics. `None` without `/proc`, or if the kernel keeps none.
    statistics: Option<File>,
    next_sample_ns: u64,
    /// The totals at the last sample that counted.
    last: Times,
    /// `None` while the core has its processor to itself.
    shared_until_ns: Option<u64>,
}

/// The time that a thread has run, and the time that it has waited for a processor.
#[derive(Clone, Copy, Default)]
struct Times {
    running_ns: u64,
    waiting_ns: u64,
}

impl Contention {
    /// Must be used on the core's thread.
    pub(crate) fn new(pinned_to: Option<usize>) -> Contention {
        Contention {
            pinned_to,
            statistics: File::open("/proc/thread-self/schedstat").ok(),
            next_sample_ns: 0,
            last: Times::default(),
            shared_until_ns: None,
        }
    }

    /// Also true as long as the kernel has given no figures.
    pub(crate) fn is_shared(&self) -> bool {
        self.shared_until_ns.is_some() || self.last.running_ns == 0
    }

    /// The time that the thread has waited for a processor, or 0 if the kernel does not say.
    pub(crate) fn waiting_ns(&self) -> u64 {
        self.statistics.as_ref().and_then(Times::read).map_or(0, |times| times.waiting_ns)
    }

    #[inline]
    pub(crate) fn on_turn(&mut self, now_ns: u64) {
        if now_ns >= self.next_sample_ns {
            self.sample(now_ns);
        }
    }

    #[cold]
    fn sample(&mut self, now_ns: u64) {
        self.next_sample_ns = now_ns + CONTENTION_PERIOD_NS;
        let Some(times) = self.statistics.as_ref().and_then(Times::read) else { return };
        let was_shared = self.shared_until_ns.is_some();
        self.judge(now_ns, times);
        let is_allowed = |it| processors::allowed().is_ok_and(|all| all.contains(&it));
        // This fails only if the process has lost the processor meanwhile.
        let _ = match (self.pinned_to, was_shared, self.shared_until_ns.is_some()) {
            (Some(own), false, true) => processors::restrict_thread(&placement::fallback_cpus(own)),
            // An operator may have excluded the processor since.
            (Some(processor), true, false) if is_allowed(processor) => {
                processors::pin_thread(processor)
            }
            _ => Ok(()),
        };
    }

    fn judge(&mut self, now_ns: u64, times: Times) {
        self.shared_until_ns.take_if(|until_ns| now_ns >= *until_ns);
        let running_ns = times.running_ns.saturating_sub(self.last.running_ns);
        let waiting_ns = times.waiting_ns.saturating_sub(self.last.waiting_ns);
        if running_ns + waiting_ns < CONTENTION_DEMAND_NS_MIN {
            return;
        }
        self.last = times;
        // Interrupts and the kernel's workers cause a twentieth; a busy neighbor, a half or more.
        if waiting_ns > running_ns / 4 {
            self.shared_until_ns = Some(now_ns + CONTENTION_MEMORY_NS);
        }
    }
}

impl Times {
    fn read(statistics: &File) -> Option<Times> {
        // Three numbers of at most twenty digits.
        let mut buffer = [0; 64];
        let len = statistics.read_at(&mut buffer, 0).ok()?;
        let text = std::str::from_utf8(&buffer[..len]).ok()?;
        let mut numbers = text.split(' ').map(|word| word.parse().ok());
        Some(Times { running_ns: numbers.next()??, waiting_ns: numbers.next()?? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_processor_is_shared_from_a_long_wait_until_a_quiet_time_has_passed() {
        const MS: u64 = 1_000_000;
        let (mut contention, mut total) = (Contention::new(None), Times::default());
        let mut is_shared_after = |now_ns, running_ms: u64, waiting_ms: u64| {
            total.running_ns += running_ms * MS;
            total.waiting_ns += waiting_ms * MS;
            contention.judge(now_ns, total);
            contention.is_shared()
        };
        assert!(!is_shared_after(0, 40, 3));
        assert!(!is_shared_after(MS, 1, 2), "too little to judge by");
        assert!(is_shared_after(2 * MS, 20, 12));
        assert!(is_shared_after(CONTENTION_MEMORY_NS, 40, 0));
        assert!(!is_shared_after(CONTENTION_MEMORY_NS + 2 * MS, 0, 0));
    }
}
