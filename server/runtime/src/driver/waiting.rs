//! How a core waits between two turns: it sleeps, or polls first (ADR 86).

use super::{Driver, Drives};
use crate::error::RuntimeError;
use crate::limits::{AWAITED_POLL_NS, OUTBOX_RETRY_NS};
use crate::timer::{self, Wait};

impl<M: Drives> Driver<M> {
    pub(super) fn wait(&mut self) -> Result<(), RuntimeError> {
        let mut wait = self.choose_wait();
        if wait == Wait::No {
            return self.enter(Wait::No);
        }
        if self.poll_ns > 0 || self.should_poll() {
            let limit_ns = if self.poll_ns > 0 { self.poll_ns } else { AWAITED_POLL_NS };
            let has_work = self.busy_poll(limit_ns)?;
            self.poll_backoff.record(has_work);
            if has_work {
                return Ok(());
            }
            wait = self.choose_wait();
        }
        if self.shared.bells.len() == 1 && !self.mesh.has_incoming() {
            return self.enter(wait);
        }
        self.bell().set_sleeping();
        let wait = if self.mesh.has_incoming() { Wait::No } else { wait };
        let result = self.enter(wait);
        self.bell().set_awake();
        result
    }

    #[inline]
    fn choose_wait(&self) -> Wait {
        // If not settled, the machine may be waiting for a finished send before closing.
        let busy = !self.completions.is_empty() || !self.done.is_empty() || self.dials.has_failed();
        if !self.settled || busy {
            return Wait::No;
        }
        let mut next_retry_ns =
            [self.listeners.retry_ns(), self.jobs.retry_ns()].into_iter().flatten().min();
        if self.deadline_ns.is_none() && next_retry_ns.is_none() && !self.mesh.has_waiting() {
            return Wait::Forever;
        }
        let now_ns = timer::monotonic_ns();
        if self.mesh.has_waiting() {
            let retry_ns = now_ns + OUTBOX_RETRY_NS;
            next_retry_ns = Some(next_retry_ns.map_or(retry_ns, |at| at.min(retry_ns)));
        }
        timer::wait_until(now_ns, self.deadline_ns, next_retry_ns)
    }

    /// Whether an event is near, no other thread needs the processor, and polling has paid lately.
    fn should_poll(&mut self) -> bool {
        !self.contention.is_shared()
            && self.machine.awaits_prompt_event()
            && self.poll_backoff.takes_turn()
    }

    /// Spins for work. `true` if there is some, or the machine's deadline has passed.
    fn busy_poll(&mut self, limit_ns: u64) -> Result<bool, RuntimeError> {
        self.enter(Wait::No)?;
        let begin_ns = timer::monotonic_ns();
        loop {
            if self.ring.has_completions() || self.mesh.has_incoming() {
                return Ok(true);
            }
            if self.ring.has_work() {
                self.enter(Wait::No)?;
                if self.ring.has_completions() {
                    return Ok(true);
                }
            }
            let now_ns = timer::monotonic_ns();
            if self.deadline_ns.is_some_and(|at| at <= now_ns) {
                return Ok(true);
            }
            if now_ns - begin_ns >= limit_ns {
                return Ok(false);
            }
            std::hint::spin_loop();
        }
    }
}
