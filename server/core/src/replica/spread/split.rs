//! Spread leaders at an online split: each new shard has the leader and members of its parent.

use base::machine::online_split::OnlineSplit;
use replication::group::NodeId;

use super::Spread;
use crate::mesh::spread::{LeaderClaim, LocalLeadState};

impl Spread {
    /// On the coordinator: whether no shard is moving, and all have this revision of the roster.
    pub(crate) fn is_at_rest(&self, revision: u64) -> bool {
        let mut reports = self.latest_reports.iter().map(Option::as_ref);
        self.moves.is_empty()
            && reports
                .all(|it| it.is_some_and(|it| it.revision == revision && it.learners.is_empty()))
    }

    /// `lease_of` has a value for the new shards that this node leads.
    pub(crate) fn split(
        &mut self,
        split: &OnlineSplit,
        is_spread: bool,
        lease_of: impl Fn(u16) -> Option<u64>,
    ) {
        let mut new = Spread::new(split.point.shards);
        for (child, leadership) in (0..).zip(&mut new.leaderships).filter(|_| is_spread) {
            let parent = split.parent_of(child);
            let (node, lease) = (NodeId(split.groups[parent].0), lease_of(child));
            leadership.claim = Some(LeaderClaim { node, term: split.term, is_over: false });
            leadership.here = lease.map_or(LocalLeadState::No, |_| LocalLeadState::Serves);
            leadership.leased_until_ns = lease.unwrap_or(0);
            leadership.has_readable_copy = self.leaderships[parent].has_readable_copy;
            new.voters.extend(self.voters.get(parent).cloned());
            let lost = self.lost_shards.iter().filter(|(shard, _)| usize::from(*shard) == parent);
            new.lost_shards.extend(lost.map(|(_, at_ns)| (child, *at_ns)));
        }
        let Spread {
            is_configured,
            lease_check_ns,
            publications,

            statuses,
            max_shards_per_node,
            ..
        } = std::mem::take(self);
        *self = Spread {
            is_configured,
            lease_check_ns,
            publications,

            statuses,
            max_shards_per_node,
            leaders_changed: true,
            ..new
        };
    }
}
