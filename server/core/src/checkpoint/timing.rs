//! Measures the duration of a core's saves, for INFO. A save is one checkpoint, or all checkpoints
//! that were requested together.

use crate::metrics::counters::{Counter, Counters};

#[derive(Default)]
pub(super) struct Timing {
    pub began_ns: Option<u64>,
    last_duration_ns: Option<u64>,
    /// The number of failed checkpoints since the last successful one.
    pub failures_in_row: u64,
}

impl Timing {
    pub(super) fn end(&mut self, now_ns: u64) {
        self.last_duration_ns = self.began_ns.take().map(|ns| now_ns.saturating_sub(ns));
    }

    /// BGSAVE and BGREWRITEAOF are the same operation, so their fields report the same values.
    pub(super) fn report(&self, counters: &mut Counters, is_requested: bool, now_ns: u64) {
        let Timing { began_ns, last_duration_ns, failures_in_row } = *self;
        // A requested save may still wait for its first checkpoint.
        let current_ns = began_ns.map(|ns| now_ns.saturating_sub(ns)).or(is_requested.then_some(0));
        counters.set_seconds(Counter::CurrentSave, current_ns);
        counters.set_seconds(Counter::CurrentRewrite, current_ns);
        counters.set_seconds(Counter::LastSave, last_duration_ns);
        counters.set_seconds(Counter::LastRewrite, last_duration_ns);
        counters.set(Counter::FailuresInRow, failures_in_row);
    }
}
