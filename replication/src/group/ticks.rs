//! A group's timers: elections, heartbeats, and lease renewal, whose requests double as heartbeats.
//!
//! Most ticks only advance counters, and with many groups they dominate the cost. So the host may
//! skip such ticks ([`Group::counting_ticks`]) and report them in bulk ([`Group::pass`]), before
//! any other call on the group.

use raft::StateRole;

use super::lease::Length;
use super::{Group, LEASE_ROUND, NodeId, Role, SHORT_LEASE_ROUND, context};
use crate::buggify::{Point, is_taken};

/// Timeout before a lease round is retried.
const LEASE_RETRY_TICKS: u64 = 2;

/// Pre-vote retry interval after the link to the leader has closed.
const PREVOTE_RETRY_TICKS: usize = 2;

/// Election timeouts for which a leader's silence is excused at most: a gigabyte at 1 Gbit/s.
const EXCUSED_TIMEOUTS: usize = 30;

impl Group {
    /// Advances one tick. The host must not replay ticks missed during a pause, or a message would
    /// seem older than it is.
    pub fn tick(&mut self, now_ns: u64) {
        if self.installing.is_some() {
            return;
        }
        self.promise.tick();
        let checks = self.raft.raft.election_elapsed + 1 >= self.config.election_ticks;
        match self.role() == Role::Leader && !checks {
            // The crate would send heartbeats of its own.
            true => self.raft.raft.election_elapsed += 1,
            false => _ = self.raft.tick(),
        }
        if self.raft.raft.election_elapsed == 0 {
            self.draw_election_timeout();
        }
        let promised = self.promise.holds();
        if !promised && self.role() == Role::Follower && is_taken(Point::StandsUncalled) {
            let _ = self.campaign();
        }
        self.hurried_ticks = self.hurried_ticks.saturating_sub(1);
        if self.hurried_ticks > 0
            && self.raft.raft.state == StateRole::PreCandidate
            && self.raft.raft.election_elapsed.is_multiple_of(PREVOTE_RETRY_TICKS)
            && self.raft.raft.election_elapsed > 0
        {
            // Peers' promises expire at different times, and a repeated pre-vote is harmless.
            let _ = self.campaign();
        }
        let handed_over = self.raft.raft.lead_transferee.is_some();
        if self.role() == Role::Leader && self.lease.is_given_up() && !handed_over {
            // The transfer failed, and a leader without a lease cannot serve.
            self.take_back();
        }
        self.round_ticks += 1;
        let is_due = self.round_ticks >= self.config.heartbeat_ticks;
        let is_fresh = self.lease.fresh_ns(now_ns) > 0;
        let asked = (is_due || !is_fresh) && self.renew_lease(now_ns);
        if is_due && (!asked || self.votes_alone()) {
            self.round_ticks = 0;
            self.raft.ping();
        }
        self.settle();
    }

    /// This follower has no link with its leader: it waits only until the lease has expired. All
    /// followers of a killed leader notice at once, so they campaign in the order of their ids.
    pub fn on_leader_unlinked(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.role() == Role::Follower) else { return };
        self.raft.raft.election_elapsed += self.promise.shorten();
        self.hurried_ticks = 2 * self.config.election_ticks;
        let own = self.raft.raft.id;
        let ahead = self.members.voters.iter().filter(|voter| voter.0 < own && **voter != leader);
        // The promise of another node may end a tick later. An election gets two.
        self.set_election_timeout((1 + 2 * ahead.count()).min(self.config.election_ticks - 1));
        self.settle();
    }

    /// Call before a tick while a long message from the leader's node delays its heartbeats. That
    /// message may be for another group, so the grace period is limited.
    pub fn excuse_leader(&mut self) {
        if self.excuses < EXCUSED_TIMEOUTS * self.config.election_ticks {
            self.excuses += self.raft.raft.election_elapsed.max(1);
            self.raft.raft.election_elapsed = 0;
            self.promise.renew(None);
        }
    }

    /// Call before a leader's tick: nodes receiving a long message count as active for the quorum
    /// check, but not for the lease.
    pub fn excuse_voters(&mut self, mut is_excused: impl FnMut(NodeId) -> bool) {
        for (node, progress) in self.raft.raft.mut_prs().iter_mut() {
            progress.recent_active |= is_excused(NodeId(*node));
        }
    }

    /// Whether this follower may campaign: its promise has expired, and the leader is unknown or
    /// has been silent for an election timeout.
    pub fn lacks_leader(&self) -> bool {
        self.role() == Role::Follower
            && !self.promise.holds()
            && (self.leader().is_none()
                || self.raft.raft.election_elapsed >= self.config.election_ticks)
    }

    /// How many upcoming ticks only advance counters.
    pub fn counting_ticks(&self, now_ns: u64) -> usize {
        let (config, raft) = (&self.config, &self.raft.raft);
        if self.installing.is_some() {
            return 0;
        }
        match self.role() {
            Role::Candidate => 0,
            Role::Follower if raft.leader_id == 0 => 0,
            // A follower does not campaign before its promise expires.
            Role::Follower => {
                let until_election = before(config.election_ticks, raft.election_elapsed);
                self.promise.counting_ticks().min(until_election)
            }
            Role::Leader if self.lease.is_given_up() || raft.lead_transferee.is_some() => 0,
            Role::Leader if self.lease.is_asking() => 0,
            Role::Leader => {
                let fresh_ns = self.lease.fresh_ns(now_ns);
                let until_round = before(config.heartbeat_ticks, self.round_ticks);
                let until_check = before(config.election_ticks, raft.election_elapsed);
                until_round.min(until_check).min((fresh_ns / config.tick_ns) as usize)
            }
        }
    }

    /// Applies ticks skipped under `counting_ticks`.
    pub fn pass(&mut self, ticks: usize) {
        self.promise.pass(ticks);
        self.raft.raft.election_elapsed += ticks;
        self.round_ticks += ticks;
        self.hurried_ticks = self.hurried_ticks.saturating_sub(ticks);
    }

    /// How long followers withhold votes, not counting the partial first tick.
    pub(super) fn lease_timeout_ns(&self, length: Length) -> u64 {
        (length.ticks(self.config.election_ticks) as u64 - 1) * self.config.tick_ns
    }

    /// Returns whether a lease round began.
    pub(super) fn renew_lease(&mut self, now_ns: u64) -> bool {
        // A leader knows the commit index only after committing an entry of its own term.
        if self.role() != Role::Leader
            || !self.raft.raft.commit_to_current_term()
            || is_taken(Point::LeaseAskedLate)
        {
            return false;
        }
        let retry_ns = self.config.tick_ns * LEASE_RETRY_TICKS;
        let Some(round) = self.lease.begin_round(now_ns, retry_ns) else { return false };
        if !self.votes_alone() {
            self.round_ticks = 0;
        }
        let kind = if round.length == Length::Full { LEASE_ROUND } else { SHORT_LEASE_ROUND };
        self.raft.read_index(context(kind, round.number));
        true
    }

    /// Whether this node is the sole voter. Learners then need plain heartbeats.
    fn votes_alone(&self) -> bool {
        matches!(self.members.voters[..], [voter] if voter.0 == self.raft.raft.id)
    }
}

/// Ticks before the one with which a count comes to `end`.
fn before(end: usize, count: usize) -> usize {
    end.saturating_sub(count + 1)
}
