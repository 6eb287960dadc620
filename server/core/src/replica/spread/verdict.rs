//! With per-shard leaders: decides whether a command runs, waits, or gets MOVED or CLUSTERDOWN.

use replication::fault::{Fault, is_planted};
use replication::group::NodeId;

use super::Spread;
use super::limits::{CLAIM_SPREADS_NS, LEADER_WAIT_NS_MAX, LOGGED_SHARDS_MAX, TIMED_PER_TICK_MAX};
use crate::context::Context;
use crate::mesh::spread::{Claim, LocalLeadState};
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::replica::members::Membership;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Run,
    Wait,
    Moved(NodeId),
    Down,
}

impl Replication {
    /// `is_near`: this core owns or holds the shard. Otherwise the owning core checks the lease.
    pub(crate) fn verdict(&self, shard: u16, is_near: bool) -> Verdict {
        let lead = &self.spread.leads[usize::from(shard)];
        let is_leased = self.spread.checked_ns < lead.leased_until_ns;
        match (lead.here, lead.claim) {
            (LocalLeadState::Serves, _) if is_leased || !is_near => Verdict::Run,
            (LocalLeadState::Serves | LocalLeadState::Holds, _)
                if is_planted(Fault::ShardUnleased) && lead.leased_until_ns > 0 =>
            {
                Verdict::Run
            }
            (LocalLeadState::No, Some(Claim { node, is_over: false, .. }))
                if self.membership.can_name(node) =>
            {
                Verdict::Moved(node)
            }
            _ if lead.is_down => Verdict::Down,
            _ => Verdict::Wait,
        }
    }

    /// Whether no other node can have led an own shard since the last input came.
    pub(crate) fn is_leased(&self, shard: u16) -> bool {
        let replica = self.replicas.get(shard).filter(|replica| replica.executes());
        replica.is_some_and(|replica| self.spread.checked_ns < replica.group.leased_until_ns())
    }

    /// On each tick, marks shards as down that have been leaderless for too long.
    pub(crate) fn time_waits(&mut self, context: &Context) {
        let (now_ns, timeout_ns) = (context.now.mono_ns, context.config.election_timeout_ns());
        let (count, spread) = (self.spread.leads.len(), &mut self.spread);
        let first = spread.next_timed;
        let end = count.min(first + TIMED_PER_TICK_MAX);
        spread.next_timed = end % count;
        for shard in first..end {
            let verdict = self.verdict(shard as u16, context.is_home(shard));
            let lead = &mut self.spread.leads[shard];
            let waits = matches!(verdict, Verdict::Wait | Verdict::Down);
            lead.waits_since_ns = waits.then(|| lead.waits_since_ns.unwrap_or(now_ns));
            let waited_ns = now_ns.saturating_sub(lead.waits_since_ns.unwrap_or(now_ns));
            lead.is_down = waited_ns > LEADER_WAIT_NS_MAX.max(3 * timeout_ns);
        }
        if context.is_coordinator() && end == count {
            self.log_shards_down();
        }
    }

    /// Shards whose commands get CLUSTERDOWN.
    pub(crate) fn shards_down(&self) -> impl Iterator<Item = u16> {
        let is_down = |shard: &u16| {
            self.leadership.mode() == Mode::PerShard
                && self.spread.leads[usize::from(*shard)].is_down
        };
        (0..self.spread.leads.len() as u16).filter(is_down)
    }

    /// Whether any shard has a leader, here or elsewhere.
    pub(crate) fn is_any_led(&self) -> bool {
        let is_led = |shard| matches!(self.verdict(shard, false), Verdict::Run | Verdict::Moved(_));
        self.leadership.mode() == Mode::PerShard && (0..self.spread.leads.len() as u16).any(is_led)
    }

    /// The number of shares into which `maxmemory` is divided; 0 with a single leader.
    pub(crate) fn held_max(&self) -> u16 {
        if self.leadership.mode() == Mode::PerShard {
            self.membership.around.outlook.held_max
        } else {
            0
        }
    }

    fn log_shards_down(&mut self) {
        let count = self.shards_down().count();
        match (std::mem::replace(&mut self.spread.logged_down, count), count) {
            (1.., 0) => tracing::info!("every shard has a leader again"),
            (before, _) if before < count => {
                let shards: Vec<u16> = self.shards_down().take(LOGGED_SHARDS_MAX).collect();
                tracing::warn!(count, ?shards, "shards have no leader: see quoring-ctl shards");
            }
            _ => {}
        }
    }
}

impl Spread {
    /// A node that has just started knows no leaders yet.
    pub(crate) fn awaits_claims(&self) -> bool {
        self.leads.iter().any(|lead| lead.claim.is_none() && !lead.is_down)
    }

    /// Takes the shards whose subscribers are now due to be notified of lost leadership.
    pub(crate) fn take_left_shards(&mut self, now_ns: u64) -> Vec<u16> {
        let due = self.left.extract_if(.., |(_, at_ns)| now_ns >= *at_ns);
        due.map(|(shard, _)| shard).collect()
    }

    /// Returns the previous state.
    pub(crate) fn set_here(&mut self, shard: u16, here: LocalLeadState) -> LocalLeadState {
        let lead = &mut self.leads[usize::from(shard)];
        if here == LocalLeadState::Serves {
            (lead.waits_since_ns, lead.is_down) = (None, false);
        }
        std::mem::replace(&mut lead.here, here)
    }

    pub(crate) fn on_claims(&mut self, claims: &[(u16, Claim)], now_ns: u64) {
        for (shard, claim) in claims {
            let lead = &mut self.leads[usize::from(*shard)];
            (lead.claim, lead.waits_since_ns, lead.is_down) = (Some(*claim), None, false);
            for left in self.left.iter_mut().filter(|it| it.0 == *shard && !claim.is_over) {
                left.1 = left.1.min(now_ns + CLAIM_SPREADS_NS);
            }
        }
        self.has_news = true;
    }

    /// Subscribers of a shard that has left are notified once its next leader is known.
    pub(crate) fn schedule_unsubscribe(&mut self, context: &Context, shard: u16) {
        let is_known =
            self.lead(shard).claim.is_some_and(|it| it.node.0 != context.node.node && !it.is_over);
        let wait_ns = if is_known { CLAIM_SPREADS_NS } else { LEADER_WAIT_NS_MAX };
        self.left.push((shard, context.now.mono_ns + wait_ns));
    }

    /// Returns whether a notification was scheduled.
    pub(crate) fn cancel_unsubscribe(&mut self, shard: u16) -> bool {
        self.left.extract_if(.., |it| it.0 == shard).count() > 0
    }
}

impl Membership {
    /// Whether clients can be redirected to a node. A removed node gets no gossip, so it redirects
    /// without checking liveness.
    fn can_name(&self, node: NodeId) -> bool {
        (self.is_heard_by_first(node) || self.takes_no_part())
            && self.around.outlook.announcements.contains_key(&node)
    }
}
