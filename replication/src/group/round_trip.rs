//! The round trip between a leader and a majority, by which nodes space their log writes (ADR 105).
//! The leader times its lease rounds, which wait for no disk, and tells its followers.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::lease::{LeaseLength, lease_ns};
use super::{Group, Role};

/// A leader resigns after this many election timeouts in which its rounds were too slow for a
/// lease. That outlasts the delays behind a long message.
const DISTANT_TIMEOUTS_MAX: usize = 10;

#[derive(Default)]
pub(super) struct RoundTrip {
    /// 0 before the first sample.
    smoothed_ns: u64,
    sample: Option<Sample>,
    /// The ticks since this leader became too distant, and last held its lease.
    distant_ticks: usize,
}

enum Sample {
    /// The start of a lease round that has just been confirmed.
    ConfirmedRound(u64),
    LeadersEstimate(u64),
}

impl Group {
    /// The round trip, if there is a new estimate. It is 0 under a leader of an earlier release.
    /// Call in the same turn as [`Group::poll`], with the clock of [`Group::tick`].
    #[inline]
    pub fn take_round_trip_ns(&mut self, now_ns: u64) -> Option<u64> {
        self.round_trip.update(now_ns)
    }

    /// Whether the leader's leases end before its next ones are confirmed, so that it cannot serve.
    /// The margin is the tick that may pass between a confirmation and its measurement.
    pub fn is_leader_too_distant(&self) -> bool {
        self.round_trip.smoothed_ns + self.config.tick_ns > self.full_lease_ns()
    }

    /// A leader whose answers take an election timeout is deposed before it has measured a round.
    /// So a candidate's wait for its votes counts as a measurement.
    pub(super) fn measure_campaign(&mut self) {
        if self.raft.raft.state == StateRole::Candidate {
            let waited_ns = self.raft.raft.election_elapsed as u64 * self.config.tick_ns;
            if waited_ns + self.config.tick_ns > self.full_lease_ns() {
                self.round_trip.smoothed_ns = self.round_trip.smoothed_ns.max(waited_ns);
            }
        }
    }

    fn full_lease_ns(&self) -> u64 {
        lease_ns(self.lease_timeout_ns(LeaseLength::Full))
    }

    /// Late answers pass the quorum check, so without this a leader that can never serve would keep
    /// its clients waiting. The other nodes may be nearer to each other.
    pub(super) fn resign_if_too_distant(&mut self, now_ns: u64) {
        let is_futile = self.role() == Role::Leader
            && self.is_leader_too_distant()
            && !self.holds_lease(now_ns);
        let ticks = &mut self.round_trip.distant_ticks;
        *ticks = if is_futile { *ticks + 1 } else { 0 };
        if *ticks > DISTANT_TIMEOUTS_MAX * self.config.election_ticks {
            self.stand_aside();
        }
    }
}

impl RoundTrip {
    pub(crate) fn on_round_confirmed(&mut self, began_ns: u64) {
        self.sample = Some(Sample::ConfirmedRound(began_ns));
    }

    /// The `raft` crate reads `priority` only in votes.
    pub(super) fn stamp(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat {
            message.priority = self.smoothed_ns as i64;
        }
    }

    pub(super) fn on_message(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat {
            self.sample = message.priority.try_into().ok().map(Sample::LeadersEstimate);
        }
    }

    /// The estimate falls quickly and rises slowly, since a pause of any node prolongs a round.
    #[inline]
    fn update(&mut self, now_ns: u64) -> Option<u64> {
        let old_ns = self.smoothed_ns;
        self.smoothed_ns = match self.sample.take()? {
            Sample::LeadersEstimate(ns) => ns,
            Sample::ConfirmedRound(began_ns) => match now_ns.saturating_sub(began_ns) {
                ns if ns <= old_ns / 2 || old_ns == 0 => ns,
                ns if ns <= old_ns => ns.midpoint(old_ns),
                ns => old_ns + (ns - old_ns).min(2 * old_ns) / 4,
            },
        };
        Some(self.smoothed_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_hardly_moves_the_estimate_that_followers_get() {
        let (mut leader, mut follower) = (RoundTrip::default(), RoundTrip::default());
        let estimates = [1_000, 900_000, 1_100, 100].map(|ns| {
            leader.on_round_confirmed(5);
            leader.update(5 + ns);
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgHeartbeat);
            leader.stamp(&mut message);
            follower.on_message(&message);
            follower.update(0)
        });
        assert_eq!(estimates, [1_000, 1_500, 1_300, 100].map(Some));
        assert_eq!(follower.update(0), None);
    }
}
