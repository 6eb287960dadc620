//! The thread's processor time, at the price of the monotonic clock.
//!
//! The exact clock is a system call. It is read only after a gap long enough to hide a preemption.

use std::cell::RefCell;

use rustix::time::{ClockId, clock_gettime};

const GAP_NS_MAX: u64 = 20_000;

thread_local! {
    static CLOCK: RefCell<Clock> = RefCell::new(Clock::new());
}

/// Processor time since the first call.
pub(crate) fn used_ns() -> u64 {
    CLOCK.with_borrow_mut(Clock::read)
}

/// Runs a turn that begins at a virtual time, and returns its processor time.
pub(crate) fn time_turn(virtual_ns: u64, turn: impl FnOnce()) -> u64 {
    CLOCK.with_borrow_mut(|clock| {
        (clock.turn_virtual_ns, clock.turn_used_ns) = (virtual_ns, clock.read())
    });
    turn();
    CLOCK.with_borrow_mut(|clock| (clock.read() - clock.turn_used_ns).saturating_sub(clock.read_ns))
}

/// The virtual time within the current turn.
pub(crate) fn virtual_ns() -> u64 {
    CLOCK.with_borrow_mut(|clock| clock.read() - clock.turn_used_ns + clock.turn_virtual_ns)
}

#[derive(Default)]
struct Clock {
    used_ns: u64,
    /// The last reading of the monotonic clock.
    wall_ns: u64,
    /// The monotonic clock's lead over the exact one, at the last comparison.
    lead_ns: u64,
    /// The cost of a reading.
    read_ns: u64,
    /// The start of the current turn.
    turn_virtual_ns: u64,
    turn_used_ns: u64,
}

impl Clock {
    fn new() -> Clock {
        let mut clock = Clock::default();
        clock.compare();
        let mut costs: [u64; 101] = std::array::from_fn(|_| clock.read().abs_diff(clock.read()));
        clock.read_ns = *costs.select_nth_unstable(50).1;
        clock
    }

    fn read(&mut self) -> u64 {
        let wall_ns = nanoseconds(ClockId::Monotonic);
        let gap_ns = wall_ns - std::mem::replace(&mut self.wall_ns, wall_ns);
        let lost_ns = if gap_ns > GAP_NS_MAX { self.compare() } else { 0 };
        self.used_ns += gap_ns.saturating_sub(lost_ns);
        self.used_ns
    }

    /// Returns the time off the processor between the last comparison and the last reading.
    fn compare(&mut self) -> u64 {
        let (old_lead_ns, mut lost_ns) = (self.lead_ns, None);
        // The system call often ends the time slice. That pause belongs to no gap.
        loop {
            let before_ns = self.wall_ns;
            self.lead_ns = before_ns.saturating_sub(nanoseconds(ClockId::ThreadCPUTime));
            self.wall_ns = nanoseconds(ClockId::Monotonic);
            let lost_ns = *lost_ns.get_or_insert(self.lead_ns.saturating_sub(old_lead_ns));
            if self.wall_ns - before_ns <= GAP_NS_MAX {
                return lost_ns;
            }
        }
    }
}

fn nanoseconds(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
