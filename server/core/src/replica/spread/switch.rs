//! Switches between one leader for all shards (together) and one leader per shard (spread).
//!
//! ```text
//! together ─ NODES SPREAD → spreading ─ the leader ends its epoch, settles transactions → spread
//! spread ─ NODES TOGETHER; all nodes have all shards → together: cores drain, one node takes over
//! ```

use base::config::cluster::NODES_MAX;
use base::limits::GROUP_ELECTION_TICKS;
use replication::group::roster::{Duty, Layout, Leaders};
use replication::group::{Members, NodeId, Role};
use replication::version::Version;

use super::Spread;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::replica::members::Membership;
use crate::replica::shard::Replica;

const AWAITS_VERSION: &str =
    "this needs version 6 of the cluster. Upgrade all nodes, then run quoring-ctl raise-version";
const NEEDS_PROTOCOL: &str =
    "only cluster clients can use spread leaders. Start all nodes with --cluster-enabled yes";

impl Replication {
    /// Proposes spread mode. This node must lead all shards, drained, with no open transaction.
    pub(crate) fn propose_spread(&mut self) -> bool {
        let mut is_proposed = false;
        self.with_replica(0, |_, first| {
            let Members { voters, learners, mut roster, .. } = first.group.members().clone();
            (roster.layout.leaders, roster.layout.revision) =
                (Leaders::Spread, roster.layout.revision + 1);
            is_proposed = first.group.can_change()
                && first.group.step_to(&voters, &learners, &roster).is_ok();
        });
        is_proposed
    }

    /// Records the return to a single leader in each shard's log, as required before serving.
    pub(crate) fn unspread_groups(&mut self) {
        let revision = self.roster().layout.revision;
        let is_due = |(_, replica): &(u16, &Replica)| {
            let own = replica.group.members().roster.layout;
            own.is_spread()
                && own.revision < revision
                && replica.group.role() == Role::Leader
                && replica.group.can_change()
        };
        let due: Vec<u16> = self.replicas.iter().filter(is_due).map(|(shard, _)| shard).collect();
        for shard in due.into_iter().filter(|_| !self.spread.is_wanted).collect::<Vec<_>>() {
            self.with_replica(shard, |this, replica| _ = this.renew_roster(replica));
        }
    }

    /// Switches this core's mode. None of its shards may be serving.
    pub(crate) fn set_mode(&mut self, mode: Mode) {
        self.leadership.set_mode(mode);
        self.membership.changed = true;
        self.spread.moves.clear();
        self.for_each_replica(|_, shard, replica| {
            let goes_first = mode == Mode::PerShard || shard.0 == 0;
            replica.group.set_patience(if goes_first { 0 } else { GROUP_ELECTION_TICKS });
        });
    }
}

impl Spread {
    /// The layout that `NODES TOGETHER` asks for.
    pub(crate) fn check_together(&self, members: &Members) -> Result<Layout, String> {
        let (before, count) = (members.roster.layout, members.roster.nodes.len());
        if !before.is_spread() {
            return Ok(Layout { leaders: Leaders::Together, ..before });
        }
        if count > NODES_MAX {
            return Err(format!(
                "leaders can be together on {NODES_MAX} nodes at most. Remove some first"
            ));
        }
        if usize::from(before.replicas) < count {
            return Err(format!(
                "every node has to hold every shard first. Run quoring-ctl leaders spread \
                 --replicas {count}"
            ));
        }
        if members.roster.nodes.iter().any(|known| known.duty == Duty::Leaving) {
            return Err("a node is being removed; ask again in a moment".into());
        }
        // This roster revision invalidates earlier goals, and later goals remove no replica.
        let is_everywhere = |shard| {
            self.report_of(shard).is_some_and(|report| {
                report.revision == before.revision
                    && report.learners.is_empty()
                    && report.voters.iter().eq(members.roster.nodes.iter().map(|it| &it.node))
            })
        };
        match (0..self.known.len() as u16).find(|shard| !is_everywhere(*shard)) {
            Some(shard) => {
                Err(format!("shard {shard} is not on every node yet; ask again in a moment"))
            }
            None => Ok(Layout { leaders: Leaders::Together, ..before }),
        }
    }
}

impl Membership {
    /// The layout that `NODES SPREAD` asks for. 0 keeps the number of replicas.
    pub(crate) fn check_spread(
        &self,
        context: &Context,
        members: &Members,
        replicas: u8,
    ) -> Result<Layout, String> {
        let before = members.roster.layout;
        if usize::from(replicas) > NODES_MAX {
            return Err(format!("a shard has 1 to {NODES_MAX} replicas"));
        }
        let kept = if before.is_spread() { before.replicas } else { 3 };
        let replicas = if replicas == 0 { kept } else { replicas };
        if before.leaders != Leaders::Together {
            return Ok(Layout { replicas, ..before });
        }
        let speaks = |node: NodeId| match node.0 == context.node.node {
            true => context.config.discovery.cluster_enabled,
            false => self.endpoint(context, node).is_some_and(|it| it.cluster_enabled && it.is_up),
        };
        let mute = members.roster.nodes.iter().find(|known| !speaks(known.node));
        Err(match mute {
            _ if members.roster.version < Version::SPREAD => AWAITS_VERSION.into(),
            _ if context.shard_count() == 1 => "the cluster has only one shard".into(),
            _ if !members.learners.is_empty() => "a node is joining; ask again in a moment".into(),
            Some(_) if !context.config.discovery.cluster_enabled => NEEDS_PROTOCOL.into(),
            Some(known) => format!("node {} is down, or lacks --cluster-enabled yes", known.node.0),
            None => {
                return Ok(Layout {
                    leaders: Leaders::Spreading,
                    replicas,
                    is_balanced: true,
                    ..before
                });
            }
        })
    }
}
