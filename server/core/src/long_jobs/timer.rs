//! Times a script: when its time slice ends, and when it has stalled its core for too long.

use base::limits::SCRIPT_SLICE_QUESTIONS_MAX;
use lua::Pace;
use replication::buggify::{self, Point};

use crate::context::Context;

pub(crate) struct Timer {
    slice_ns: u64,
    /// Set at the first `pace` call, so that most scripts finish without reading the clock.
    deadline_ns: Option<u64>,
    checks_left: u32,
    /// When the script first failed to pause: monotonic time, and this thread's CPU time.
    overdue_since: Option<(u64, u64)>,
}

impl Timer {
    pub(crate) fn new(slice_ns: u64) -> Timer {
        let checks_left = buggify::limit(Point::ScriptSliceShort, SCRIPT_SLICE_QUESTIONS_MAX, 1);
        Timer { slice_ns, deadline_ns: None, checks_left, overdue_since: None }
    }

    /// Whether the script has been unable to pause for a whole further slice.
    pub(crate) fn has_overrun(&self, context: &Context) -> bool {
        self.overdue_since
            .is_some_and(|(since_ns, _)| context.host.monotonic_ns() > since_ns + self.slice_ns)
    }

    /// Decides whether the script continues, pauses, or is stopped for stalling the core.
    pub(crate) fn pace(&mut self, context: &Context, can_pause: bool) -> Pace {
        let now_ns = context.host.monotonic_ns();
        self.checks_left = self.checks_left.saturating_sub(1);
        if self.checks_left > 0 && now_ns < *self.deadline_ns.get_or_insert(now_ns + self.slice_ns)
        {
            return Pace::Go;
        }
        if can_pause {
            return Pace::Pause;
        }
        let (since_ns, cpu_ns) =
            *self.overdue_since.get_or_insert_with(|| (now_ns, context.host.thread_cpu_ns()));
        let limit_ns = context.config.script_stall_limit_ms.saturating_mul(1_000_000);
        // Check CPU time too, so that an overloaded host does not get the script stopped.
        let is_stalled = now_ns.saturating_sub(since_ns) > limit_ns
            && context.host.thread_cpu_ns() - cpu_ns > limit_ns;
        if is_stalled { Pace::Stop } else { Pace::Pause }
    }
}
