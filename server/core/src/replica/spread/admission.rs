//! With per-shard leaders: decides whether a command runs, waits, or gets MOVED or CLUSTERDOWN.
//!
//! A claim is a node's announcement that it leads a shard in some term.

use faults::Fault;
use replication::group::NodeId;

use super::Spread;
use super::limits::{CLAIM_SPREADS_NS, LEADER_WAIT_NS_MAX, LOGGED_SHARDS_MAX, TIMED_PER_TICK_MAX};
use crate::context::Context;
use crate::mesh::spread::{LeaderClaim, LocalLeadState};
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::replica::members::Membership;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoutingDecision {
    Run,
    Wait,
    Moved(NodeId),
    Down,
}

impl Replication {
    /// `is_local`: this core owns or holds the shard. Otherwise the owning core checks the lease.
    pub(crate) fn routing_decision(&self, shard: u16, is_local: bool) -> RoutingDecision {
        let leadership = &self.spread.leaderships[usize::from(shard)];
        let is_leased = self.spread.lease_check_ns < leadership.leased_until_ns;
        match (leadership.here, leadership.claim) {
            (LocalLeadState::Serves, _) if is_leased || !is_local => RoutingDecision::Run,
            (LocalLeadState::Serves | LocalLeadState::Holds, _)
                if Fault::ShardUnleased.is_injected() && leadership.leased_until_ns > 0 =>
            {
                RoutingDecision::Run
            }
            (LocalLeadState::No, Some(LeaderClaim { node, is_over: false, .. }))
                if self.membership.can_redirect_to(node) =>
            {
                RoutingDecision::Moved(node)
            }
            _ if leadership.is_down => RoutingDecision::Down,
            _ => RoutingDecision::Wait,
        }
    }

    /// Whether no other node can have led a local shard since the last input came.
    pub(crate) fn is_leased(&self, shard: u16) -> bool {
        let replica = self.replicas.get(shard).filter(|replica| replica.is_executing());
        replica.is_some_and(|replica| self.spread.lease_check_ns < replica.group.leased_until_ns())
    }

    /// On each tick, marks shards as down that have been leaderless for too long.
    pub(crate) fn check_leader_timeouts(&mut self, context: &Context) {
        let (now_ns, timeout_ns) = (context.now.mono_ns, context.config.election_timeout_ns());
        let (count, spread) = (self.spread.leaderships.len(), &mut self.spread);
        let first = spread.timeout_cursor;
        let end = count.min(first + TIMED_PER_TICK_MAX);
        spread.timeout_cursor = end % count;
        for shard in first..end {
            let decision = self.routing_decision(shard as u16, context.owns_shard(shard));
            let leadership = &mut self.spread.leaderships[shard];
            let is_waiting = matches!(decision, RoutingDecision::Wait | RoutingDecision::Down);
            leadership.waiting_since_ns =
                is_waiting.then(|| leadership.waiting_since_ns.unwrap_or(now_ns));
            let waited_ns = now_ns.saturating_sub(leadership.waiting_since_ns.unwrap_or(now_ns));
            leadership.is_down = waited_ns > LEADER_WAIT_NS_MAX.max(3 * timeout_ns);
        }
        if context.is_coordinator() && end == count {
            self.log_shards_down();
        }
    }

    /// Shards whose commands get CLUSTERDOWN.
    pub(crate) fn shards_down(&self) -> impl Iterator<Item = u16> {
        let is_down = |shard: &u16| {
            self.leadership.mode() == Mode::PerShard
                && self.spread.leaderships[usize::from(*shard)].is_down
        };
        (0..self.spread.leaderships.len() as u16).filter(is_down)
    }

    /// Whether any shard has a leader, here or elsewhere.
    pub(crate) fn has_any_shard_leader(&self) -> bool {
        let has_leader = |shard| {
            matches!(
                self.routing_decision(shard, false),
                RoutingDecision::Run | RoutingDecision::Moved(_)
            )
        };
        self.leadership.mode() == Mode::PerShard
            && (0..self.spread.leaderships.len() as u16).any(has_leader)
    }

    /// The number of shares into which `maxmemory` is divided; 0 with a single leader.
    pub(crate) fn max_shards_per_node(&self) -> u16 {
        if self.leadership.mode() == Mode::PerShard {
            self.membership.view.discovery.max_shards_per_node
        } else {
            0
        }
    }

    fn log_shards_down(&mut self) {
        let count = self.shards_down().count();
        match (std::mem::replace(&mut self.spread.logged_down_count, count), count) {
            (1.., 0) => tracing::info!("every shard has a leader again"),
            (previous, _) if previous < count => {
                let shards: Vec<u16> = self.shards_down().take(LOGGED_SHARDS_MAX).collect();
                tracing::warn!(count, ?shards, "shards have no leader: see quoring-ctl shards");
            }
            _ => {}
        }
    }
}

impl Spread {
    /// Whether some shard has no known leader and is not yet marked down, as just after startup.
    pub(crate) fn has_unknown_leaders(&self) -> bool {
        self.leaderships.iter().any(|leadership| leadership.claim.is_none() && !leadership.is_down)
    }

    /// Takes the shards whose subscribers are now due to be notified of lost leadership.
    pub(crate) fn take_due_unsubscribes(&mut self, now_ns: u64) -> Vec<u16> {
        let due = self.lost_shards.extract_if(.., |(_, at_ns)| now_ns >= *at_ns);
        due.map(|(shard, _)| shard).collect()
    }

    /// Returns the previous state.
    pub(crate) fn set_local_state(&mut self, shard: u16, state: LocalLeadState) -> LocalLeadState {
        let leadership = &mut self.leaderships[usize::from(shard)];
        if state == LocalLeadState::Serves {
            leadership.waiting_since_ns = None;
            leadership.is_down = false;
        }
        std::mem::replace(&mut leadership.here, state)
    }

    pub(crate) fn on_leader_claims(&mut self, claims: &[(u16, LeaderClaim)], now_ns: u64) {
        for (shard, claim) in claims {
            let leadership = &mut self.leaderships[usize::from(*shard)];
            leadership.claim = Some(*claim);
            leadership.waiting_since_ns = None;
            leadership.is_down = false;
            for lost in self.lost_shards.iter_mut().filter(|it| it.0 == *shard && !claim.is_over) {
                lost.1 = lost.1.min(now_ns + CLAIM_SPREADS_NS);
            }
        }
        self.leaders_changed = true;
    }

    /// This node no longer leads the shard. Schedules the notice to its subscribers for when the
    /// next leader is known.
    pub(crate) fn schedule_unsubscribe(&mut self, context: &Context, shard: u16) {
        let is_leader_known = self
            .leadership(shard)
            .claim
            .is_some_and(|it| it.node.0 != context.node.node && !it.is_over);
        let wait_ns = if is_leader_known { CLAIM_SPREADS_NS } else { LEADER_WAIT_NS_MAX };
        self.lost_shards.push((shard, context.now.mono_ns + wait_ns));
    }

    /// Returns whether a notification was scheduled.
    pub(crate) fn cancel_unsubscribe(&mut self, shard: u16) -> bool {
        self.lost_shards.extract_if(.., |it| it.0 == shard).count() > 0
    }
}

impl Membership {
    /// Whether clients can be redirected to a node. A removed node gets no gossip, so it redirects
    /// without checking liveness.
    fn can_redirect_to(&self, node: NodeId) -> bool {
        (self.is_peer_responsive(node) || self.is_excluded())
            && self.view.discovery.announcements.contains_key(&node)
    }
}
