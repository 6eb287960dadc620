//! Switches between one leader for all shards (together) and one leader per shard (spread).
//!
//! ```text
//! together ─ NODES SPREAD → spreading ─ the leader ends its epoch, settles transactions → spread
//! spread ─ NODES TOGETHER; all nodes have all shards → together: cores drain, one node takes over
//! ```
//!
//! The mode is part of the roster (the replicated member list), so a switch is a membership change.

use base::config::cluster::NODES_MAX;
use base::limits::GROUP_ELECTION_TICKS;
use base::refusal::RefusalKind;
use replication::group::roster::{Duty, Layout, Leaders};
use replication::group::{Members, NodeId, Role};

use super::Spread;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::replica::members::Membership;
use crate::replica::shard::Replica;

const CLUSTER_DISABLED_ERROR: &str =
    "only cluster clients can use spread leaders. Start all nodes with --cluster-enabled yes";

impl Replication {
    /// Proposes spread mode. This node must lead all shards, drained, with no open transaction.
    pub(crate) fn propose_spread(&mut self) -> bool {
        let mut is_proposed = false;
        self.with_replica(0, |_, first_replica| {
            let Members { voters, learners, mut roster, .. } =
                first_replica.group.members().clone();
            roster.layout.leaders = Leaders::Spread;
            roster.layout.revision += 1;
            is_proposed = first_replica.group.can_change()
                && first_replica.group.step_to(&voters, &learners, &roster).is_ok();
        });
        is_proposed
    }

    /// Records the return to a single leader in each shard's log, as required before serving.
    pub(crate) fn propose_single_leader(&mut self) {
        let revision = self.roster().layout.revision;
        let is_due = |(_, replica): &(u16, &Replica)| {
            let layout = replica.group.members().roster.layout;
            layout.is_spread()
                && layout.revision < revision
                && replica.group.role() == Role::Leader
                && replica.group.can_change()
        };
        let due: Vec<u16> = self.replicas.iter().filter(is_due).map(|(shard, _)| shard).collect();
        for shard in due.into_iter().filter(|_| !self.spread.is_configured).collect::<Vec<_>>() {
            self.with_replica(shard, |this, replica| _ = this.propose_current_roster(replica));
        }
    }

    /// Switches this core's mode. None of its shards may be serving.
    pub(crate) fn set_mode(&mut self, mode: Mode) {
        self.leadership.set_mode(mode);
        self.membership.members_changed = true;
        self.spread.moves.clear();
        self.for_each_replica(|_, shard, replica| {
            let campaigns_at_once = mode == Mode::PerShard || shard.0 == 0;
            replica.group.set_patience(if campaigns_at_once { 0 } else { GROUP_ELECTION_TICKS });
        });
    }
}

impl Spread {
    /// The layout that `NODES TOGETHER` asks for.
    pub(crate) fn check_together(&self, members: &Members) -> Result<Layout, String> {
        let (current, node_count) = (members.roster.layout, members.roster.nodes.len());
        if !current.is_spread() {
            return Ok(Layout { leaders: Leaders::Together, ..current });
        }
        if node_count > NODES_MAX {
            return Err(format!(
                "leaders can be together on {NODES_MAX} nodes at most. Remove some first"
            ));
        }
        if usize::from(current.replicas) < node_count {
            return Err(format!(
                "every node has to hold every shard first. Run quoring-ctl leaders spread \
                 --replicas {node_count}"
            ));
        }
        if members.roster.nodes.iter().any(|member| member.duty == Duty::Leaving) {
            return Err(RefusalKind::Busy.because("a node is being removed"));
        }
        // A shard at this roster revision stays on all nodes: it ignores earlier balancer moves,
        // and later ones remove no replica.
        let is_on_all_nodes = |shard| {
            self.report_of(shard).is_some_and(|report| {
                report.revision == current.revision
                    && report.learners.is_empty()
                    && report.voters.iter().eq(members.roster.nodes.iter().map(|it| &it.node))
            })
        };
        match (0..self.latest_reports.len() as u16).find(|shard| !is_on_all_nodes(*shard)) {
            Some(shard) => {
                Err(RefusalKind::Busy.because(format!("shard {shard} is not on every node yet")))
            }
            None => Ok(Layout { leaders: Leaders::Together, ..current }),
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
        let current = members.roster.layout;
        if usize::from(replicas) > NODES_MAX {
            return Err(format!("a shard has 1 to {NODES_MAX} replicas"));
        }
        let default_replicas = if current.is_spread() { current.replicas } else { 3 };
        let replicas = if replicas == 0 { default_replicas } else { replicas };
        if current.leaders != Leaders::Together {
            return Ok(Layout { replicas, ..current });
        }
        let is_cluster_enabled = |node: NodeId| match node.0 == context.node.node {
            true => context.config.discovery.cluster_enabled,
            false => self.endpoint(context, node).is_some_and(|it| it.cluster_enabled && it.is_up),
        };
        let unsupported =
            members.roster.nodes.iter().find(|member| !is_cluster_enabled(member.node));
        Err(match unsupported {
            _ if context.shard_count() == 1 => "the cluster has only one shard".into(),
            _ if members.roster.read_replicas().next().is_some() => {
                "read replicas need a single leader: promote or remove them".into()
            }
            _ if !members.learners.is_empty() => RefusalKind::Busy.because("a node is joining"),
            Some(_) if !context.config.discovery.cluster_enabled => CLUSTER_DISABLED_ERROR.into(),
            Some(member) => {
                format!("node {} is down, or lacks --cluster-enabled yes", member.node.0)
            }
            None => {
                return Ok(Layout {
                    leaders: Leaders::Spreading,
                    replicas,
                    is_balanced: true,
                    ..current
                });
            }
        })
    }
}
