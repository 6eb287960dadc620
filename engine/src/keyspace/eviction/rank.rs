//! Decides which core evicts next, so that the cores together act like one pool (ADR 7).

use crate::settings::Policy;

/// The credit that a core spends by evicting as many keys as it has.
const TURNOVER: u64 = 1 << 32;
/// A core may get this far ahead of another core with equal candidates.
const CREDIT_GAP_MAX: u64 = TURNOVER / 32;

/// A core's latest eviction candidate. The highest rank goes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rank {
    pub(super) policy: Option<Policy>,
    score: u64,
    /// Breaks ties: cores with equal scores evict in proportion to their keys, as in fair queueing.
    credit: u64,
}

impl Rank {
    pub(super) fn sort_key(&self) -> (u64, u64) {
        (self.score, self.credit)
    }

    /// Whether a core that last received `reported` would soon wait for this core needlessly.
    pub fn needs_report(&self, reported: &Rank, has_yielded: bool) -> bool {
        let is_tied = self.score == reported.score;
        self.policy != reported.policy
            || has_yielded && self.sort_key() < reported.sort_key()
            || is_tied && reported.credit.saturating_sub(self.credit) > CREDIT_GAP_MAX / 2
    }

    /// Records the best candidate among `keys` keys.
    pub(super) fn update(&mut self, score: u64, keys: usize, peer: &Rank) {
        let local_credit = Some(self.credit).filter(|credit| self.score == score && *credit != 0);
        let peer_credit = Some(peer.credit).filter(|credit| peer.score == score && *credit != 0);
        let max_credit = local_credit.max(peer_credit).unwrap_or(u64::MAX);
        let fresh = max_credit.saturating_sub(cost(keys));
        // With more keys an eviction costs less credit, so refund what was overcharged when there
        // were few.
        self.credit = local_credit
            .map_or(fresh, |local_credit| local_credit.max(fresh.saturating_sub(CREDIT_GAP_MAX)));
        self.score = score;
    }

    /// Scores within `tolerance` let both cores evict.
    pub(super) fn yields_to(&self, peer: &Rank, tolerance: u64) -> bool {
        peer.score.saturating_sub(self.score) > tolerance
            || peer.score == self.score && peer.credit.saturating_sub(self.credit) > CREDIT_GAP_MAX
    }

    pub(super) fn on_evicted(&mut self, keys: usize) {
        self.credit = self.credit.saturating_sub(cost(keys));
    }
}

fn cost(keys: usize) -> u64 {
    TURNOVER.div_ceil(keys.max(1) as u64)
}
