//! Decides which core evicts next, so that the cores together act like one pool (ADR 7).

use crate::settings::Policy;

/// The credit that a core spends by evicting as many keys as it has.
const TURNOVER: u64 = 1 << 32;
/// A core may get this far ahead of a rival with equal candidates.
const LEAD_MAX: u64 = TURNOVER / 32;

/// A core's latest eviction candidate. The highest rank goes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rank {
    pub(super) policy: Option<Policy>,
    score: u64,
    /// Breaks ties: cores with equal scores evict in proportion to their keys, as in fair queueing.
    credit: u64,
}

impl Rank {
    pub(super) fn order(&self) -> (u64, u64) {
        (self.score, self.credit)
    }

    /// Whether a rival that still believes `reported` would soon wait for this core needlessly.
    pub fn outdates(&self, reported: &Rank, has_yielded: bool) -> bool {
        let is_tied = self.score == reported.score;
        self.policy != reported.policy
            || has_yielded && self.order() < reported.order()
            || is_tied && reported.credit.saturating_sub(self.credit) > LEAD_MAX / 2
    }

    /// Records the best candidate among `keys` keys.
    pub(super) fn update(&mut self, score: u64, keys: usize, rival: &Rank) {
        let own = Some(self.credit).filter(|credit| self.score == score && *credit != 0);
        let other = Some(rival.credit).filter(|credit| rival.score == score && *credit != 0);
        let front = own.max(other).unwrap_or(u64::MAX);
        let fresh = front.saturating_sub(cost(keys));
        // A core that has gained keys need not wait as long as it planned.
        self.credit = own.map_or(fresh, |own| own.max(fresh.saturating_sub(LEAD_MAX)));
        self.score = score;
    }

    /// Scores within `tolerance` let both cores evict.
    pub(super) fn yields_to(&self, rival: &Rank, tolerance: u64) -> bool {
        rival.score.saturating_sub(self.score) > tolerance
            || rival.score == self.score && rival.credit.saturating_sub(self.credit) > LEAD_MAX
    }

    pub(super) fn on_evicted(&mut self, keys: usize) {
        self.credit = self.credit.saturating_sub(cost(keys));
    }
}

fn cost(keys: usize) -> u64 {
    TURNOVER.div_ceil(keys.max(1) as u64)
}
