//! Times a script: when its time slice ends, and when it has stalled its core for too long.

use base::limits::SCRIPT_SLICE_QUESTIONS_MAX;
use lua::Pace;
use replication::buggify::{self, Point};

use crate::context::Context;

pub struct Timer {
    slice_ns: u64,
    /// Set at the first `pace` call, so that most scripts finish without reading the clock.
    ends_ns: Option<u64>,
    questions_left: u32,
    /// When the script first failed to pause: monotonic time, and this thread's CPU time.
    overdue: Option<(u64, u64)>,
}

impl Timer {
    pub fn new(slice_ns: u64) -> Timer {
        let questions_left = buggify::limit(Point::ScriptSliceShort, SCRIPT_SLICE_QUESTIONS_MAX, 1);
        Timer { slice_ns, ends_ns: None, questions_left, overdue: None }
    }

    /// Whether the script has been unable to pause for a whole further slice.
    pub fn has_overrun(&self, context: &Context) -> bool {
        self.overdue
            .is_some_and(|(since_ns, _)| context.host.monotonic_ns() > since_ns + self.slice_ns)
    }

    pub fn pace(&mut self, context: &Context, can_pause: bool) -> Pace {
        let now_ns = context.host.monotonic_ns();
        self.questions_left = self.questions_left.saturating_sub(1);
        if self.questions_left > 0 && now_ns < *self.ends_ns.get_or_insert(now_ns + self.slice_ns) {
            return Pace::Go;
        }
        if can_pause {
            return Pace::Pause;
        }
        let (since_ns, cpu_ns) =
            *self.overdue.get_or_insert_with(|| (now_ns, context.host.thread_cpu_ns()));
        let limit_ns = context.config.script_stall_limit_ms.saturating_mul(1_000_000);
        // Check CPU time too, so that an overloaded host does not get the script stopped.
        let stalls =
            now_ns - since_ns > limit_ns && context.host.thread_cpu_ns() - cpu_ns > limit_ns;
        if stalls { Pace::Stop } else { Pace::Pause }
    }
}
