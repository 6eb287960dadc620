//! Brings a cluster that an earlier release has stored up to [`Version::OLDEST_SERVED`]
//! (`docs/adr/0018`). Only the kind of a pending split also depends on an older version.
//!
//! The leader of a group logs the raise before it serves, and a follower serves no client before it
//! has applied the raise. Links require that version of every peer, so the majority that commits
//! the raise supports it.
//!
//! Invariant: this binary logs no write in a group below that version.

use faults::Fault;
use replication::group::roster::Roster;
use replication::version::Version;

use super::Replication;
use super::members::peers::roster_of;
use super::shard::Replica;
use crate::context::Context;

/// Why a follower serves no client. A leader of release 0.6.0 does not raise the version by itself.
pub(crate) const NOT_RAISED: &str = "the cluster's version is below 11. A leader of this release \
    raises it, once a majority is up. If release 0.6.0 leads, run quoring-ctl raise-version at \
    that leader";

/// The cluster version that added settings for the whole cluster.
const CLUSTER_SETTINGS: Version = Version(8);

impl Replication {
    /// Whether this node has yet to learn that shard 0 was raised.
    #[inline]
    pub(crate) fn awaits_raise(&self) -> bool {
        self.roster().version < Version::OLDEST_SERVED
    }

    /// Proposes the raise in each of this core's groups that needs it. Returns whether any does.
    pub(crate) fn raise_groups(&mut self, context: &Context) -> bool {
        let outdated = self.replicas.iter().filter(|(_, replica)| replica.needs_raise());
        let outdated = Vec::from_iter(outdated.map(|(shard, _)| shard));
        for &shard in &outdated {
            self.with_replica(shard, |_, replica| _ = replica.propose_raise(context, shard));
        }
        !outdated.is_empty()
    }
}

impl Replica {
    pub(crate) fn needs_raise(&self) -> bool {
        self.group.version() < Version::OLDEST_SERVED && !Fault::ServesUnraised.is_injected()
    }

    /// Returns whether the group has accepted the proposal. Otherwise its next leader repeats it.
    pub(crate) fn propose_raise(&mut self, context: &Context, shard: u16) -> bool {
        let (members, from) = (self.group.members().clone(), self.group.version());
        let roster = Roster { version: Version::OLDEST_SERVED, ..roster_of(context, self) };
        let is_proposed = self.group.can_change()
            && self.group.step_to(&members.voters, &members.learners, &roster).is_ok();
        if is_proposed {
            tracing::info!(shard, %from, to = %roster.version, "raising the cluster version");
        }
        is_proposed
    }
}

/// Whether the cluster began before it could share settings, so that the nodes' own ones count.
pub(crate) fn had_only_local_settings(context: &Context) -> bool {
    context.config.cluster.iter().any(|cluster| cluster.founded < CLUSTER_SETTINGS)
}
