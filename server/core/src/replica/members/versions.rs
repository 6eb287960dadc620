//! The cluster version (`docs/adr/0018`): which formats this node may emit and accept, and how the
//! version is raised. It is part of the roster (the replicated member list), so it reaches each
//! group as a membership change and takes effect where that is applied.
//!
//! Invariant: data is never sent to a node that does not support its version. As soon as a core has
//! an entry or checkpoint that declares a version, its links require that version of peers.

use replication::group::Work;
use replication::group::payload::said_version;
use replication::group::roster::Roster;
use replication::ids::ShardId;
use replication::version::{UnsupportedVersion, Version};

use crate::context::Context;
use crate::links::Links;
use crate::mesh::members::MembershipChange;
use crate::metrics::groups::VersionRaise;
use crate::replica::Replication;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    /// On each tick of the coordinator: notes since when all members run this release, and raises
    /// the version if that is due and this node leads (ADR 117).
    pub(super) fn drive_version_raise(&mut self, context: &Context, store: &mut Store) {
        let newest = context.config.applied.most;
        if self.roster().version >= newest {
            return self.upgraded_at_ns = None;
        }
        let members = self.roster().nodes.iter();
        let supported = Vec::from_iter(members.map(|member| self.links.applied_by(member.node)));
        // A member that is down neither starts nor ends the period.
        if supported.iter().flatten().any(|it| it.most < newest) {
            self.upgraded_at_ns = None;
        } else if supported.iter().all(Option::is_some) {
            self.upgraded_at_ns.get_or_insert(context.now.mono_ns);
            if self.version_raise(context) == VersionRaise::InSeconds(0)
                && self.membership.deferred_change.is_none()
                && self.obey_members(context, store, MembershipChange::Raise(None)).is_ok()
                // A deferred change is judged anew, since an operator may hold it meanwhile.
                && self.membership.deferred_change.take().is_none()
            {
                tracing::info!(%newest, "raising the cluster version by itself");
            }
        }
    }

    /// What becomes of the cluster version, in the coordinator's view.
    pub(crate) fn version_raise(&self, context: &Context) -> VersionRaise {
        let Some(since_ns) = self.upgraded_at_ns else { return VersionRaise::None };
        let Some(delay_ms) = context.config.healing().version_raise_delay_ms else {
            return VersionRaise::Held;
        };
        // Standbys leave no trace in the archive, so any archive may have one of an older release.
        if context.config.archive.is_on() || context.system.settings.cluster.archive().is_some() {
            return VersionRaise::Manual;
        }
        let waited_ms = context.now.mono_ns.saturating_sub(since_ns) / 1_000_000;
        VersionRaise::InSeconds(delay_ms.saturating_sub(waited_ms).div_ceil(1000))
    }
}

/// Whether this binary supports every version in `work`. If not, the node stops before storing any
/// of it. Otherwise links require the declared version from now on.
pub(crate) fn accept_versions(
    links: &mut Links,
    context: &mut Context,
    shard: ShardId,
    replica: &Replica,
    work: &Work,
) -> bool {
    let installed = work.install.as_ref().map(|base| (base.index, base.members.roster.version));
    let entries = work.entries.iter().map(|entry| (entry.index.0, said_version(entry)));
    for (index, version) in installed.into_iter().chain(entries) {
        if let Err(error) = UnsupportedVersion::check(context.config.applied, version) {
            context.fail_replica(shard, &format!("entry {index} requires {error}"));
            return false;
        }
    }
    links.require(replica.group.said_version());
    true
}

/// At startup, makes links require the highest version declared in this core's groups.
pub(crate) fn init_required_version(links: &mut Links, replicas: &Replicas) {
    let declared = replicas.iter().map(|(_, replica)| replica.group.said_version());
    let declared = declared.max().unwrap_or_default();
    links.require(declared);
}

/// The version that the cluster is to be raised to, if all its nodes are known to support it.
pub(crate) fn check_version_raise(
    links: &Links,
    context: &Context,
    roster: &Roster,
    requested: Option<Version>,
) -> Result<Version, String> {
    let (current, supported) = (roster.version, context.config.applied);
    let version = requested.unwrap_or(supported.most);
    if version < current {
        return Err(format!("the cluster has version {current}, which cannot be lowered"));
    }
    for node in roster.nodes.iter().map(|member| member.node) {
        match links.applied_by(node) {
            Some(supported) if supported.contains(version) => {}
            Some(supported) => {
                return Err(format!(
                    "the binary of node {} supports versions {supported}, not {version}. Start it \
                     with a newer binary first",
                    node.0
                ));
            }
            None => {
                return Err(format!(
                    "node {} is not connected, so its supported versions are unknown. Start it \
                     first, or remove it (remove-node)",
                    node.0
                ));
            }
        }
    }
    Ok(version)
}

/// Tells a shard that is held here which formats it may write.
pub(crate) fn apply_cluster_version(store: &mut Store, shard: u16, replica: &Replica) {
    if let Some(data) = store.shards.get_mut(usize::from(shard)) {
        data.cluster_version = replica.group.version().0;
    }
}
