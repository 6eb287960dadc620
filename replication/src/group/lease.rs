//! The leader's lease: until when no other node can have become leader, by the leader's own
//! monotonic clock.
//!
//! A round asks every member to confirm, and notes the time *before* it asks. Once a majority has
//! confirmed, each of them has received this leader's message after that time, and grants no vote
//! for an election timeout. Clocks may drift by [`DRIFT_PER_MILLE`]; the tick in progress at
//! arrival does not count.
//!
//! Rounds overlap if the round trip is longer than their interval, and each answer counts.
//!
//! While rounds begin on time and are confirmed quickly, they ask for a short lease. Followers that
//! lose their link with the leader then vote sooner (`docs/adr/0051`).

use faults::Fault;

use std::collections::VecDeque;

/// The tolerated difference between two nodes' clock rates.
pub(crate) const DRIFT_PER_MILLE: u64 = 50;

/// Full-lease rounds after a late or slow round: about five seconds by default.
const FULL_ROUNDS: u32 = 64;

/// The rounds of about eight election timeouts. An answer after one timeout gives no lease, but it
/// still measures the round trip.
const ROUNDS_IN_FLIGHT_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseLength {
    Full,
    Short,
}

impl LeaseLength {
    /// For how many ticks a follower that confirms such a lease must not vote.
    pub fn ticks(self, election_ticks: usize) -> usize {
        match self {
            LeaseLength::Full => election_ticks,
            LeaseLength::Short => election_ticks * 3 / 4,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRound {
    pub number: u64,
    pub length: LeaseLength,
}

#[derive(Debug, Default)]
pub struct Lease {
    /// The rounds in flight with their start times, oldest first.
    ///
    /// Invariant: only the first may be short. The answer to a round also confirms the earlier
    /// ones, so it must not promise less than they ask for.
    in_flight: VecDeque<(LeaseRound, u64)>,
    last_round: u64,
    /// The lease expires at this time.
    until_ns: u64,
    /// Renewal is due at this time.
    renewal_ns: u64,
    full_rounds_left: u32,
    /// A leadership transfer has begun: no lease for the rest of the term.
    given_up: bool,
}

impl Lease {
    /// Begins a round, unless the last one has been in flight for less than `retry_ns`.
    pub(crate) fn begin_round(&mut self, now_ns: u64, retry_ns: u64) -> Option<LeaseRound> {
        let is_pending =
            self.in_flight.back().is_some_and(|(_, since_ns)| now_ns < since_ns + retry_ns);
        if is_pending || self.given_up {
            return None;
        }
        let is_late = self.until_ns > 0 && now_ns > self.renewal_ns + retry_ns;
        self.full_rounds_left = match is_late || self.is_asking() {
            true => FULL_ROUNDS,
            false => self.full_rounds_left.saturating_sub(1),
        };
        self.last_round += 1;
        let length = if self.full_rounds_left > 0 { LeaseLength::Full } else { LeaseLength::Short };
        let round = LeaseRound { number: self.last_round, length };
        if self.in_flight.len() == ROUNDS_IN_FLIGHT_MAX
            || Fault::LateLeaseAnswerIgnored.is_injected()
        {
            self.in_flight.pop_front();
        }
        self.in_flight.push_back((round, now_ns));
        Some(round)
    }

    /// A majority has confirmed this round, and does not vote within `timeout_ns`.
    pub(crate) fn on_confirmed(&mut self, round: LeaseRound, timeout_ns: u64) {
        if let Some(since_ns) = self.start_of(round) {
            self.in_flight.retain(|(pending, _)| pending.number > round.number);
            let lease_ns = lease_ns(timeout_ns);
            self.until_ns = self.until_ns.max(since_ns + lease_ns);
            // For either length, this is about one heartbeat interval.
            let renew_after_ns =
                if round.length == LeaseLength::Full { lease_ns / 3 } else { lease_ns / 2 };
            self.renewal_ns = since_ns + renew_after_ns;
        }
    }

    /// `None` unless this round is in flight.
    pub(super) fn start_of(&self, round: LeaseRound) -> Option<u64> {
        self.in_flight.iter().find(|(pending, _)| *pending == round).map(|(_, since_ns)| *since_ns)
    }

    pub(super) fn inherit(&mut self, until_ns: u64) {
        self.until_ns = until_ns;
    }

    pub fn holds(&self, now_ns: u64) -> bool {
        now_ns < self.until_ns
    }

    /// Time until renewal is due.
    pub(crate) fn fresh_ns(&self, now_ns: u64) -> u64 {
        self.renewal_ns.saturating_sub(now_ns)
    }

    /// Whether a round is in flight, and so may need a retry.
    pub fn is_asking(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub fn until_ns(&self) -> u64 {
        self.until_ns
    }

    /// Call before a leadership transfer, since the successor does not wait for the timeout.
    pub fn give_up(&mut self) {
        self.until_ns = 0;
        self.renewal_ns = 0;
        self.given_up = true;
        self.in_flight.clear();
    }

    pub(crate) fn is_given_up(&self) -> bool {
        self.given_up
    }

    /// Call on a new term or role. Earlier rounds no longer count.
    pub fn reset(&mut self) {
        *self = Lease { last_round: self.last_round, ..Lease::default() };
    }
}

/// How long a lease lasts if nobody votes within `timeout_ns`.
pub fn lease_ns(timeout_ns: u64) -> u64 {
    timeout_ns - timeout_ns * 2 * DRIFT_PER_MILLE / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_runs_from_the_request_not_the_response() {
        let mut lease = Lease::default();
        let round = lease.begin_round(1_000, 100).unwrap();
        lease.on_confirmed(round, 10_000);
        assert!(lease.holds(1_000 + lease_ns(10_000) - 1));
        assert!(!lease.holds(1_000 + lease_ns(10_000)));
    }

    #[test]
    fn overlapping_rounds_each_count_from_their_own_start() {
        let mut lease = Lease::default();
        let old = lease.begin_round(0, 100).unwrap();
        assert_eq!(lease.begin_round(99, 100), None);
        let new = lease.begin_round(100, 100).unwrap();
        assert_eq!(new.length, LeaseLength::Full);
        lease.on_confirmed(old, 10_000);
        assert_eq!((lease.until_ns(), lease.is_asking()), (lease_ns(10_000), true));
        lease.on_confirmed(new, 10_000);
        assert_eq!((lease.until_ns(), lease.is_asking()), (100 + lease_ns(10_000), false));
    }

    #[test]
    fn lease_is_short_unless_a_recent_round_was_late_or_slow() {
        let (mut lease, mut now_ns) = (Lease::default(), 0);
        let mut ask = |after_ns, is_confirmed| {
            now_ns += after_ns;
            let round = lease.begin_round(now_ns, 100).unwrap();
            if is_confirmed {
                lease.on_confirmed(round, 1_000);
            }
            round.length
        };
        assert_eq!([ask(0, true), ask(300, false)], [LeaseLength::Short; 2]);
        // First a retried round, then a late one.
        for after_ns in [100, 600] {
            assert_eq!(ask(after_ns, true), LeaseLength::Full);
            (1..FULL_ROUNDS).for_each(|_| assert_eq!(ask(300, true), LeaseLength::Full));
            assert_eq!(ask(300, true), LeaseLength::Short);
        }
    }

    #[test]
    fn lease_given_up_for_a_transfer_returns_after_reset() {
        let mut lease = Lease::default();
        let round = lease.begin_round(0, 100).unwrap();
        lease.give_up();
        lease.on_confirmed(round, 10_000);
        assert!(!lease.holds(1));
        assert_eq!(lease.begin_round(200, 100), None);
        lease.reset();
        let next = lease.begin_round(300, 100).unwrap();
        assert_ne!(next, round);
    }
}
