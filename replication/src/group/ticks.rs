//! Timers of a group: elections, heartbeats, and the renewal of a lease, which is asked for by
//! messages that are heartbeats too.
//!
//! Most ticks only count. With many groups it costs more to look at each than all else that they
//! do, so a host may keep count of such ticks itself ([`Group::counting_ticks`]) and say later, but
//! before anything else happens to the group, how many there were ([`Group::pass`]).

use raft::StateRole;

use super::lease::Length;
use super::{Group, LEASE_ROUND, NodeId, Role, SHORT_LEASE_ROUND, context};
use crate::buggify::{Point, is_taken};

/// Ticks that an answer to a question for a lease is awaited before it is asked again.
const LEASE_RETRY_TICKS: u64 = 2;

/// Ticks after which a follower of a dead leader asks again whether it would be elected.
const PREVOTE_RETRY_TICKS: usize = 2;

/// Election timeouts for which a leader's silence is excused at most: a gigabyte at 1 Gbit/s.
const EXCUSED_TIMEOUTS: usize = 30;

impl Group {
    /// A tick of the host's clock has passed. Time in which the host did not run is none: ticks
    /// that it missed are not made up for, or a message would count as older than it is.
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
            // The others' promises end at other times. Asking again disturbs nobody.
            let _ = self.campaign();
        }
        let handed_over = self.raft.raft.lead_transferee.is_some();
        if self.role() == Role::Leader && self.lease.is_given_up() && !handed_over {
            // Nobody took the lead, and without a lease it is of no use.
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

    /// This follower has no link with its leader: it waits only until that one's lease has ended.
    /// All followers of a killed leader notice at once, so they stand in the order of their ids.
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

    /// Before a tick: the leader's node is sending something long, so its heartbeats are late. That
    /// may be for another group, so the excuse runs out.
    pub fn excuse_leader(&mut self) {
        if self.excuses < EXCUSED_TIMEOUTS * self.config.election_ticks {
            self.excuses += self.raft.raft.election_elapsed.max(1);
            self.raft.raft.election_elapsed = 0;
            self.promise.renew(None);
        }
    }

    /// Before a tick of a leader: these nodes are taking something long, and count as heard. No
    /// lease rests on that.
    pub fn excuse_voters(&mut self, mut is_excused: impl FnMut(NodeId) -> bool) {
        for (node, progress) in self.raft.raft.mut_prs().iter_mut() {
            progress.recent_active |= is_excused(NodeId(*node));
        }
    }

    /// Whether nobody leads, or nothing was heard of who does for so long that others would vote
    /// for this node, and it may for itself.
    pub fn lacks_leader(&self) -> bool {
        self.role() == Role::Follower
            && !self.promise.holds()
            && (self.leader().is_none()
                || self.raft.raft.election_elapsed >= self.config.election_ticks)
    }

    /// How many ticks from now on do nothing but count.
    pub fn counting_ticks(&self, now_ns: u64) -> usize {
        let (config, raft) = (&self.config, &self.raft.raft);
        if self.installing.is_some() {
            return 0;
        }
        match self.role() {
            Role::Candidate => 0,
            Role::Follower if raft.leader_id == 0 => 0,
            // Before it ends nobody stands for election.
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

    /// So many ticks have passed that did nothing but count.
    pub fn pass(&mut self, ticks: usize) {
        self.promise.pass(ticks);
        self.raft.raft.election_elapsed += ticks;
        self.round_ticks += ticks;
        self.hurried_ticks = self.hurried_ticks.saturating_sub(ticks);
    }

    /// Nobody votes within so long: a tick that was under way counts as none.
    pub(super) fn lease_timeout_ns(&self, length: Length) -> u64 {
        (length.ticks(self.config.election_ticks) as u64 - 1) * self.config.tick_ns
    }

    /// Whether a round of asking for it has begun.
    pub(super) fn renew_lease(&mut self, now_ns: u64) -> bool {
        // Before an entry of its own term is committed a leader does not know what is.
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

    /// Whether there is nobody to ask for a lease. Learners hear of this node by heartbeats then.
    fn votes_alone(&self) -> bool {
        matches!(self.members.voters[..], [voter] if voter.0 == self.raft.raft.id)
    }
}

/// Ticks before the one with which a count comes to `end`.
fn before(end: usize, count: usize) -> usize {
    end.saturating_sub(count + 1)
}
