//! A group's timers: elections, heartbeats, and lease renewal, whose requests double as heartbeats.
//!
//! Most ticks only advance counters, and with many groups they dominate the cost. So the host may
//! skip such ticks ([`Group::counting_ticks`]) and report them in bulk ([`Group::pass`]), before
//! any other call on the group.
//!
//! The host is the core that drives the group. A follower's promise is the time after a leader's
//! message during which it grants no vote; the leader's lease depends on it.

use faults::Fault;
use raft::StateRole;
use raft::eraftpb::Message;

use super::lease::LeaseLength;
use super::{Group, LEASE_ROUND, NodeId, Role, SHORT_LEASE_ROUND, read_index_context};
use crate::buggify::{Point, takes_rare_path};

/// Timeout before a lease round is retried.
const LEASE_RETRY_TICKS: u64 = 2;

/// Pre-vote retry interval after the leader was lost.
const PREVOTE_RETRY_TICKS: usize = 2;

/// Election timeouts for which a leader's silence is excused at most: a gigabyte at 1 Gbit/s.
const GRACE_TIMEOUTS_MAX: usize = 30;

impl Group {
    /// Advances one tick. The host must not replay ticks missed during a pause, or a message would
    /// seem older than it is.
    pub fn tick(&mut self, now_ns: u64) {
        if self.installing.is_some() {
            return;
        }
        self.promise.tick();
        if self.survey.is_some() {
            self.tick_survey();
        }
        self.measure_campaign();
        self.resign_if_too_distant(now_ns);
        if self.must_sync_before_campaign() {
            return;
        }
        if self.raft.raft.election_elapsed + 1 == self.config.election_ticks {
            self.hasten_election();
        }
        let is_quorum_check_due = self.raft.raft.election_elapsed + 1 >= self.config.election_ticks;
        if self.role() == Role::Leader && is_quorum_check_due {
            let active = self.raft.raft.prs().iter().filter(|(_, it)| it.recent_active);
            self.last_quorum_check = (self.term(), active.map(|(node, _)| *node).collect());
        }
        match self.role() == Role::Leader && !is_quorum_check_due {
            // The crate would send heartbeats of its own.
            true => self.raft.raft.election_elapsed += 1,
            false => _ = self.raft.tick(),
        }
        if self.raft.raft.election_elapsed == 0 {
            self.randomize_election_timeout();
        }
        let is_promised = self.promise.is_active();
        if !is_promised && self.role() == Role::Follower && takes_rare_path(Point::StandsUncalled) {
            let _ = self.campaign();
        }
        self.fast_election_ticks = self.fast_election_ticks.saturating_sub(1);
        if self.fast_election_ticks > 0
            && self.raft.raft.state == StateRole::PreCandidate
            && self.raft.raft.election_elapsed.is_multiple_of(PREVOTE_RETRY_TICKS)
            && self.raft.raft.election_elapsed > 0
        {
            // Peers' promises expire at different times, and a repeated pre-vote is harmless.
            let _ = self.campaign();
        }
        let is_transferring = self.raft.raft.lead_transferee.is_some();
        if self.role() == Role::Leader && self.lease.is_given_up() && !is_transferring {
            // The transfer failed, and a leader without a lease cannot serve.
            self.take_back();
        }
        self.heartbeat_elapsed += 1;
        let is_due = self.heartbeat_elapsed >= self.config.heartbeat_ticks;
        let is_fresh = self.lease.fresh_ns(now_ns) > 0;
        let began_round = (is_due || !is_fresh) && self.renew_lease(now_ns);
        if is_due && (!began_round || self.is_sole_voter()) {
            self.heartbeat_elapsed = 0;
            self.raft.ping();
        }
        self.sync_after_step();
    }

    /// This follower has no link with its leader: it waits only until the lease has expired.
    pub fn on_leader_unlinked(&mut self) {
        if self.role() == Role::Follower && self.leader().is_some() {
            self.raft.raft.election_elapsed += self.promise.shorten();
            self.hasten_election();
        }
    }

    /// All followers of a lost leader notice its loss at about the same time. So they campaign in
    /// the order of their ids instead of waiting for a random time.
    fn hasten_election(&mut self) {
        if self.role() == Role::Follower && self.leader().is_some() {
            self.fast_election_ticks = 2 * self.config.election_ticks;
            self.set_election_timeout(self.campaign_delay_ticks());
            self.sync_after_step();
        }
    }

    /// One tick for other nodes' promises to expire, and two for each earlier candidate.
    fn campaign_delay_ticks(&self) -> usize {
        let (local_id, leader) = (self.raft.raft.id, self.leader());
        let is_earlier = |voter: &&NodeId| voter.0 < local_id && Some(**voter) != leader;
        let earlier_count = self.members.voters.iter().filter(is_earlier).count();
        (1 + 2 * earlier_count).min(self.config.election_ticks - 1)
    }

    /// A patient follower leaves the election to another node. It stops waiting once that node
    /// turns out to lack entries, and so cannot get its vote. So does one that has just started.
    pub(super) fn on_pre_vote_request(&mut self, request: &Message) {
        let raft = &self.raft.raft;
        if (self.config.patience_ticks > 0 || self.survey.is_some())
            && !self.is_reluctant
            && self.role() == Role::Follower
            && !raft.raft_log.is_up_to_date(request.index, request.log_term)
        {
            let due_ticks = raft.election_elapsed + self.campaign_delay_ticks();
            self.election_timeout =
                self.election_timeout.min(due_ticks.max(self.config.election_ticks));
        }
    }

    /// Call before a tick while a long message or a long turn delays the leader's heartbeats. The
    /// delay may concern only another group, so the grace period is limited.
    pub fn excuse_leader(&mut self) {
        if self.grace_ticks_used < GRACE_TIMEOUTS_MAX * self.config.election_ticks {
            self.grace_ticks_used += self.raft.raft.election_elapsed.max(1);
            self.raft.raft.election_elapsed = 0;
            self.promise.renew(None);
        }
    }

    /// Whether a follower may leave out a tick, because its own node holds back the leader's
    /// messages. That counts against the same grace period.
    pub fn excuse_tick(&mut self) -> bool {
        self.grace_ticks_used += 1;
        self.grace_ticks_used <= GRACE_TIMEOUTS_MAX * self.config.election_ticks
    }

    /// Call before a leader's tick: nodes that a long message or a long turn delays count as active
    /// for the quorum check, but not for the lease.
    pub fn excuse_voters(&mut self, mut is_excused: impl FnMut(NodeId) -> bool) {
        for (node, progress) in self.raft.raft.mut_prs().iter_mut() {
            progress.recent_active |= is_excused(NodeId(*node));
        }
    }

    /// Whether a member answers this leader. The quorum check clears the crate's flag, so its
    /// result stands until heartbeats can have been answered. Otherwise one of many idle groups
    /// would miss the member at any moment.
    pub(super) fn is_active(&self, node: NodeId) -> bool {
        let (raft, (term, active)) = (&self.raft.raft, &self.last_quorum_check);
        raft.prs().get(node.0).is_some_and(|progress| progress.recent_active)
            || raft.election_elapsed <= 2 * self.config.heartbeat_ticks
                && *term == self.term()
                && active.contains(&node.0)
    }

    /// Whether this follower may campaign: its promise has expired, and the leader is unknown or
    /// has been silent for an election timeout.
    pub fn lacks_leader(&self) -> bool {
        self.role() == Role::Follower
            && !self.promise.is_active()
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
                let until_election = ticks_before(config.election_ticks, raft.election_elapsed);
                self.promise.skippable_ticks().min(until_election)
            }
            Role::Leader if self.lease.is_given_up() || raft.lead_transferee.is_some() => 0,
            Role::Leader if self.lease.is_asking() => 0,
            Role::Leader => {
                let fresh_ns = self.lease.fresh_ns(now_ns);
                let until_round = ticks_before(config.heartbeat_ticks, self.heartbeat_elapsed);
                let until_check = ticks_before(config.election_ticks, raft.election_elapsed);
                until_round.min(until_check).min((fresh_ns / config.tick_ns) as usize)
            }
        }
    }

    /// Applies ticks skipped under `counting_ticks`.
    pub fn pass(&mut self, ticks: usize) {
        self.promise.advance(ticks);
        self.raft.raft.election_elapsed += ticks;
        self.heartbeat_elapsed += ticks;
        self.fast_election_ticks = self.fast_election_ticks.saturating_sub(ticks);
    }

    /// How long followers withhold votes, not counting the partial first tick.
    pub(super) fn lease_timeout_ns(&self, length: LeaseLength) -> u64 {
        (length.ticks(self.config.election_ticks) as u64 - 1) * self.config.tick_ns
    }

    /// Returns whether a lease round began.
    pub(super) fn renew_lease(&mut self, now_ns: u64) -> bool {
        // A leader knows the commit index only after committing an entry of its own term.
        if self.role() != Role::Leader
            || !self.raft.raft.commit_to_current_term()
            || takes_rare_path(Point::LeaseAskedLate)
        {
            return false;
        }
        let retry_ns = self.config.tick_ns * LEASE_RETRY_TICKS;
        let Some(round) = self.lease.begin_round(now_ns, retry_ns) else { return false };
        if !self.is_sole_voter() {
            self.heartbeat_elapsed = 0;
        }
        let kind = if round.length == LeaseLength::Full { LEASE_ROUND } else { SHORT_LEASE_ROUND };
        self.raft.read_index(read_index_context(kind, round.number));
        true
    }

    /// A sole voter wins its election at once, and the crate panics if the winner's log is not
    /// durable. Other candidates are safe, because their requests for votes wait for the disk.
    #[inline]
    pub(super) fn must_sync_before_campaign(&self) -> bool {
        let log = &self.raft.raft.raft_log;
        self.role() != Role::Leader
            && self.is_sole_voter()
            && log.persisted < log.last_index()
            && !Fault::SoleVoterCampaignsEarly.is_injected()
    }

    /// Whether this node is the sole voter. Learners then need plain heartbeats.
    fn is_sole_voter(&self) -> bool {
        matches!(self.members.voters[..], [voter] if voter.0 == self.raft.raft.id)
    }
}

/// Ticks before the one with which a count comes to `end`.
fn ticks_before(end: usize, count: usize) -> usize {
    end.saturating_sub(count + 1)
}
