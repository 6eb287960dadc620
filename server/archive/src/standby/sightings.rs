//! Delays the cuts whose time lies in the future, because the primary's clock was ahead. Their
//! delay counts from the moment when this standby first saw them.

use std::collections::VecDeque;

/// Limits the requests to the store. A cut may be applied later by this part of the delay.
const SIGHTINGS_PER_DELAY: i64 = 16;
const PERIOD_MS_MIN: i64 = 1_000;

#[derive(Default)]
pub(super) struct Sightings {
    /// Local times, each with the source's newest cut at that time.
    pending: VecDeque<(i64, u64)>,
    /// The newest cut that is known to be older than the delay.
    due_cut: Option<u64>,
}

impl Sightings {
    pub(super) fn is_due(&self, cut: u64) -> bool {
        Some(cut) <= self.due_cut
    }

    /// The cuts that were seen up to `until_ms` become due.
    pub(super) fn advance(&mut self, until_ms: i64) {
        while let Some((_, cut)) = self.pending.front().filter(|(at_ms, _)| *at_ms <= until_ms) {
            self.due_cut = Some(*cut);
            self.pending.pop_front();
        }
    }

    pub(crate) fn wants_another(&self, now_ms: i64, until_ms: i64) -> bool {
        let period_ms = ((now_ms - until_ms) / SIGHTINGS_PER_DELAY).max(PERIOD_MS_MIN);
        self.pending.back().is_none_or(|(at_ms, _)| now_ms >= at_ms + period_ms)
    }

    pub(super) fn record(&mut self, now_ms: i64, newest_cut: u64) {
        self.pending.push_back((now_ms, newest_cut));
    }
}
