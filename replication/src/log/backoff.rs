//! Rations an optimization that costs time whenever it fails, such as waiting for more records.

use super::limits::SKIPPED_TRIES_MAX;

/// After each failure in a row, twice as many opportunities are skipped.
#[derive(Default)]
pub struct Backoff {
    penalty: u32,
    skips_left: u32,
}

impl Backoff {
    /// Whether to try at this opportunity.
    #[inline]
    pub fn takes_turn(&mut self) -> bool {
        let is_due = self.skips_left == 0;
        self.skips_left = self.skips_left.saturating_sub(1);
        is_due
    }

    pub fn record(&mut self, has_paid: bool) {
        self.skips_left = if has_paid { 0 } else { self.penalty };
        self.penalty =
            if has_paid { self.penalty / 2 } else { (2 * self.penalty + 1).min(SKIPPED_TRIES_MAX) };
    }
}
