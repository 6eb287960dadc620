//! How a core waits between two turns: it stands in for sleeping cores, polls, and then sleeps
//! (ADRs 86 and 107).

use super::{Driver, Drives};
use crate::error::RuntimeError;
use crate::limits::OUTBOX_RETRY_NS;
use crate::timer::{self, Wait};

impl<M: Drives> Driver<M> {
    pub(super) fn wait(&mut self) -> Result<(), RuntimeError> {
        if self.stand_ins.has_candidates() {
            self.stand_in()?;
        }
        if self.state.mesh.has_incoming() {
            let needs_kernel = self.ring.has_unsubmitted() || self.ring.has_unreported_events();
            return if needs_kernel { self.enter(Wait::No) } else { Ok(()) };
        }
        let mut wait = self.choose_wait();
        if wait == Wait::No {
            return self.enter(Wait::No);
        }
        if self.poll_ns > 0 || self.may_poll && !self.contention.is_shared() {
            match self.poll()? {
                Some(true) => return Ok(()),
                Some(false) => wait = self.choose_wait(),
                None => {}
            }
        }
        if self.shared.bells.len() == 1 {
            return self.enter(wait);
        }
        self.sleep(wait)
    }

    /// Runs the turns of the sleeping cores that the last turn has sent light messages to.
    #[inline(never)]
    fn stand_in(&mut self) -> Result<(), RuntimeError> {
        let Driver { ring, buffers, stand_ins, shared, cells, core, .. } = self;
        // This core's own writes and replies must not wait.
        if ring.has_unsubmitted() {
            ring.enter(Wait::No, buffers)?;
        }
        let began_ns = timer::monotonic_ns();
        while stand_ins.has_candidates() {
            stand_ins.run_next(shared, cells, *core, began_ns);
            if stand_ins.push_wakes(shared, ring)? && ring.has_unsubmitted() {
                ring.enter(Wait::No, buffers)?;
            }
        }
        Ok(())
    }

    /// Sleeps until a completion, a message or the end of `wait`.
    fn sleep(&mut self, wait: Wait) -> Result<(), RuntimeError> {
        let Driver { ring, buffers, state, shared, cells, core, .. } = self;
        if !state.prepare_sleep(self.connections.has_quick_sends()) {
            return ring.enter(Wait::No, buffers);
        }
        let (bell, cell) = (&shared.bells[usize::from(core.0)], &cells[usize::from(core.0)]);
        bell.set_sleeping();
        let result = match self.as_sleeper {
            _ if state.mesh.has_incoming() => ring.enter(Wait::No, buffers),
            Some(as_sleeper) => cell.lend(as_sleeper(state), || ring.enter(wait, buffers)),
            None => ring.enter(wait, buffers),
        };
        bell.set_awake();
        result
    }

    #[inline]
    fn choose_wait(&self) -> Wait {
        // If not settled, the machine may be waiting for a finished send before closing.
        let busy = !self.completions.is_empty() || !self.done.is_empty() || self.dials.has_failed();
        if !self.settled || busy {
            return Wait::No;
        }
        let retries_ns = [self.listeners.retry_ns(), self.jobs.retry_ns()];
        let has_waiting = self.state.mesh.has_waiting();
        if retries_ns == [None; 2] && !has_waiting {
            let until = |at_ns| timer::wait_until(timer::monotonic_ns(), Some(at_ns), None);
            return self.state.deadline_ns.map_or(Wait::Forever, until);
        }
        let now_ns = timer::monotonic_ns();
        let outbox_retry_ns = has_waiting.then_some(now_ns + OUTBOX_RETRY_NS);
        let next_retry_ns = retries_ns.into_iter().flatten().chain(outbox_retry_ns).min();
        timer::wait_until(now_ns, self.state.deadline_ns, next_retry_ns)
    }

    /// Polls if the machine expects an event soon, or `poll-us` is set. Returns whether one came,
    /// or `None` if this core has not polled.
    fn poll(&mut self) -> Result<Option<bool>, RuntimeError> {
        let machine = &self.state.machine;
        let awaited_ns = machine.awaited_poll_ns();
        let is_awaited = awaited_ns > 0 && self.poll_backoff.takes_turn();
        let mut limit_ns = match self.poll_ns {
            0 if is_awaited => awaited_ns,
            poll_ns => poll_ns,
        };
        if let Some(until_ns) = machine.next_request_due_ns().filter(|_| self.poll_ns == 0) {
            limit_ns = limit_ns.max(until_ns.saturating_sub(timer::monotonic_ns()));
        }
        if limit_ns == 0 {
            return Ok(None);
        }
        let has_work = self.busy_poll(limit_ns)?;
        if is_awaited {
            self.poll_backoff.record(has_work);
        }
        Ok(Some(has_work))
    }

    /// Spins for work. `true` if there is some, or the machine's deadline has passed.
    fn busy_poll(&mut self, limit_ns: u64) -> Result<bool, RuntimeError> {
        self.enter(Wait::No)?;
        let begin_ns = timer::monotonic_ns();
        let mut checked_ns = begin_ns;
        loop {
            if self.ring.has_completions() || self.state.mesh.has_incoming() {
                return Ok(true);
            }
            if self.ring.has_work() {
                self.enter(Wait::No)?;
                if self.ring.has_completions() {
                    return Ok(true);
                }
            }
            let now_ns = timer::monotonic_ns();
            self.load.on_polled(now_ns - std::mem::replace(&mut checked_ns, now_ns));
            if self.state.deadline_ns.is_some_and(|at| at <= now_ns) {
                return Ok(true);
            }
            if now_ns - begin_ns >= limit_ns {
                return Ok(false);
            }
            // The awaited event may need this processor: a client, or the kernel's worker that
            // completes a write. The time that they take also reveals the contention.
            std::thread::yield_now();
        }
    }
}
