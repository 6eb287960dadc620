//! The fate of a command on a shard, by what this core knows of the shard's lead.

use replication::fault::{Fault, is_planted};
use replication::group::NodeId;

use super::limits::LEADER_WAIT_NS_MAX;
use crate::context::Context;
use crate::mesh::lead::Period;
use crate::mesh::spread::{Claim, Here};
use crate::replica::Replication;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Run,
    Wait,
    Moved(NodeId),
    Down,
}

impl Replication {
    #[inline]
    pub fn is_spread(&self) -> bool {
        self.replicas.is_spread
    }

    /// What one core does with another's shard counts only if both are in the same one.
    #[inline]
    pub(crate) fn period(&self) -> Period {
        if self.is_spread() { Period::SPREAD } else { self.replicas.period }
    }

    /// `is_near`: the shard is at home here, or in hand. Otherwise its home checks the lease.
    pub(crate) fn verdict(&self, shard: u16, is_near: bool) -> Verdict {
        let lead = &self.spread.leads[usize::from(shard)];
        let is_leased = self.spread.checked_ns < lead.leased_until_ns;
        match (lead.here, lead.claim) {
            (Here::Serves, _) if is_leased || !is_near => Verdict::Run,
            (Here::Serves | Here::Holds, _)
                if is_planted(Fault::ShardUnleased) && lead.leased_until_ns > 0 =>
            {
                Verdict::Run
            }
            (Here::No, Some(Claim { node, is_over: false, .. }))
                if self.is_heard_by_first(node) =>
            {
                Verdict::Moved(node)
            }
            _ if lead.is_down => Verdict::Down,
            _ => Verdict::Wait,
        }
    }

    /// With each tick: commands do not wait for ever.
    pub(crate) fn time_waits(&mut self, context: &Context) {
        let (now_ns, timeout_ns) = (context.now.mono_ns, context.config.election_timeout_ns());
        for shard in 0..self.spread.leads.len() {
            let verdict = self.verdict(shard as u16, context.is_home(shard));
            let lead = &mut self.spread.leads[shard];
            let waits = matches!(verdict, Verdict::Wait | Verdict::Down);
            lead.waits_since_ns = waits.then(|| lead.waits_since_ns.unwrap_or(now_ns));
            let waited_ns = now_ns.saturating_sub(lead.waits_since_ns.unwrap_or(now_ns));
            lead.is_down = waited_ns > LEADER_WAIT_NS_MAX.max(3 * timeout_ns);
        }
    }

    /// Returns what it was.
    pub(crate) fn set_here(&mut self, shard: u16, here: Here) -> Here {
        let lead = &mut self.spread.leads[usize::from(shard)];
        if here == Here::Serves {
            (lead.waits_since_ns, lead.is_down) = (None, false);
        }
        std::mem::replace(&mut lead.here, here)
    }

    pub(crate) fn on_claims(&mut self, claims: &[(u16, Claim)]) {
        for (shard, claim) in claims {
            let lead = &mut self.spread.leads[usize::from(*shard)];
            (lead.claim, lead.waits_since_ns, lead.is_down) = (Some(*claim), None, false);
        }
        self.spread.has_news = true;
    }
}
