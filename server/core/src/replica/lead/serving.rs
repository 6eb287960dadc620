//! The service for clients on this node: everything where it leads and holds the lease, reads of
//! what it has applied where it follows and they have asked for that, nothing for the moment in
//! between.

use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{READONLY, WRITE};
use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::group::{NodeId, Role};

use super::Serving;
use crate::connection::Connection;
use crate::context::Context;
use crate::mesh::lead::Lead;
use crate::mesh::members::Out;
use crate::mesh::message::ForwardedHead;
use crate::mesh::spread::Here;
use crate::replica::Replication;
use crate::replica::shard::Standing;
use crate::replica::spread::verdict::Verdict;
use base::limits::UNCOMMITTED_BYTES_MAX;

/// Why a write is refused where another node leads.
pub const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

impl Replication {
    pub(crate) fn serving_at(&self, context: &Context, now_ns: u64) -> Serving {
        if self.replicas.period.is_primary() {
            let overall = self.replicas.overall();
            let holds = self.replicas.is_open
                && !self.replicas.handed_over
                && now_ns < self.others_leased_until_ns(context)
                && now_ns < overall.leased_until_ns
                && overall.serves;
            return if holds { Serving::Everything } else { Serving::Waits };
        }
        let lead = match context.is_coordinator() {
            true => self.first_lead(),
            false => self.replicas.lead,
        };
        match lead.leader {
            _ if self.is_spread() && self.spread.here(0) == Here::Serves => Serving::Everything,
            _ if self.is_spread() && self.spread.here(0) == Here::Holds => Serving::Waits,
            _ if lead.is_own => Serving::Waits,
            None if self.handover.awaits_leader() => Serving::Waits,
            leader => Serving::AsReplica(leader),
        }
    }

    /// Until when the other cores hold their leases.
    fn others_leased_until_ns(&self, context: &Context) -> u64 {
        match context.is_coordinator() {
            true => self.replicas.coordinator.others_leased_until_ns(self.replicas.period),
            false => self.replicas.others_leased_until_ns,
        }
    }

    /// Of the first shard, whose core this is: whose lead of it is the lead of all, if not now then
    /// soon.
    pub(crate) fn first_lead(&self) -> Lead {
        let Some((_, first)) = self.replicas.iter().next() else { return Lead::default() };
        let elected = matches!(first.standing, Standing::Elected { .. });
        Lead {
            leader: first.group.leader(),
            is_own: elected || first.group.role() == Role::Leader,
            ..Lead::default()
        }
    }

    /// Commands wait: whether this node may act as leader is not known now, or too much of what it
    /// has done is not committed.
    pub(crate) fn waits_for_group(&self) -> bool {
        self.replicas.serving == Serving::Waits && !self.is_spread()
            || is_taken(Point::UncommittedFull)
            || self.replicas.overall().uncommitted_bytes > UNCOMMITTED_BYTES_MAX
    }

    /// Whether commands wait for the groups, or for a hand-over.
    #[inline]
    pub(crate) fn holds_commands(&self) -> bool {
        self.replicas.is_grouped() && self.waits_for_group() || self.handover.holds_commands()
    }

    /// Whether replies must stay: what they tell was true while the lease held, and that is known
    /// only if it still holds now.
    pub(crate) fn withholds_replies(&self, context: &Context) -> bool {
        self.replicas.is_grouped()
            && !self.is_spread()
            && !is_planted(Fault::RepliesUnleased)
            && matches!(self.replicas.serving, Serving::Everything | Serving::Waits)
            && {
                let passed_ns = context.host.monotonic_ns().saturating_sub(context.now.mono_ns);
                self.serving_at(context, context.lease_now_ns() + passed_ns) == Serving::Waits
            }
    }

    /// Why clients are not served at this node now, if they are not.
    pub(crate) fn why_not_ready(&self, context: &Context) -> Option<&'static str> {
        if context.draining {
            return Some("this node stops");
        }
        if let Some(why) = self.membership.out {
            return Some(why.refusal().trim_start_matches("READONLY "));
        }
        if self.membership.removed {
            return Some("this node was removed from the cluster");
        }
        match self.replicas.serving {
            // Without the first shard the others are still served.
            _ if self.is_any_led() => None,
            Serving::AsReplica(None) => Some("no node leads"),
            Serving::Waits => Some("this node cannot tell whether it still leads"),
            Serving::Everything | Serving::AsReplica(Some(_)) => None,
        }
    }

    /// Whether this node decides what expires and what is evicted. Where leaders are spread it
    /// does so in the shards that are not frozen.
    pub(crate) fn decides(&self, context: &Context) -> bool {
        let serves = self.replicas.serving == Serving::Everything || self.is_spread();
        // Of a core that stops, what it began now might never be committed.
        let stops = context.draining && !is_planted(Fault::ExpiresStopping);
        serves && !self.handover.holds_commands() && !stops
    }

    /// Whether a command that another core has sent must not run here: this core's shards are not
    /// the primary's, or not in the period in which it was sent.
    #[inline]
    pub(crate) fn must_refuse(&self, head: &ForwardedHead) -> bool {
        self.replicas.is_grouped() && {
            if self.is_spread() {
                return self.verdict(head.shard, true) != Verdict::Run;
            }
            let same = head.period == self.replicas.period && self.replicas.period.is_primary();
            let reads = head.reads_replica && head.spec.has(READONLY) && !head.spec.has(WRITE);
            !same && !reads && !is_planted(Fault::FollowerAnswers)
        }
    }

    /// What this node has is not the cluster's any more, nor ever will be.
    pub(crate) fn takes_no_part(&self) -> bool {
        self.membership.removed
    }

    pub(crate) fn why_no_part(&self) -> &'static str {
        self.membership.out.map_or("READONLY This node was removed from the cluster", Out::refusal)
    }

    /// Why a command cannot run where another node leads and this one stops: its clients have to
    /// go elsewhere.
    pub(crate) fn refuse_as_replica(
        &self,
        connection: &Connection,
        spec: &CommandSpec,
    ) -> Option<String> {
        let Serving::AsReplica(leader) = self.replicas.serving else { return None };
        let acts = matches!(spec.run, Run::Engine(_) | Run::Server(ServerCommand::Nodes))
            || spec.needs_primary();
        if self.takes_no_part() && acts {
            return Some(self.why_no_part().into());
        }
        if spec.has(WRITE) {
            return Some(READ_ONLY.into());
        }
        if !spec.needs_primary() || connection.reads_replica || is_planted(Fault::FollowerAnswers) {
            return None;
        }
        Some(match leader {
            Some(NodeId(node)) => format!(
                "READONLY This node follows node {node}. Ask that one, or send READONLY first to \
                 read what this one has"
            ),
            None => "READONLY This node knows of no leader. Send READONLY first to read what it \
                     has"
            .into(),
        })
    }

    pub(crate) fn leads(&self) -> bool {
        !matches!(self.replicas.serving, Serving::AsReplica(_)) || self.is_spread()
    }

    /// Whether nothing more may be executed here: the lead is lost, or handed over. Where leaders
    /// are spread that is asked of each shard instead.
    pub(crate) fn has_left_lead(&self) -> bool {
        let replicas = &self.replicas;
        replicas.is_grouped()
            && !replicas.is_spread
            && (!replicas.period.is_primary() || replicas.handed_over)
    }

    /// Who leads, if that is known.
    pub(crate) fn leader(&self, context: &Context) -> Option<NodeId> {
        match self.replicas.serving {
            Serving::AsReplica(leader) => leader,
            Serving::Everything => Some(NodeId(context.node.node)),
            Serving::Waits => self.replicas.lead.leader,
        }
    }
}
