//! The cluster's version (`docs/adr/0018`): what this node may emit, what it takes, and how the
//! version is raised. It is part of the roster, so it comes to all groups as other changes of the
//! members do, and holds in each from where it is applied there.
//!
//! Invariant: what needs a version goes to nobody whose program does not apply it. A version comes
//! with the entry, or the checkpoint, that says it, and as soon as a core has one of these its
//! links require that version of the other side.

use replication::fault::{Fault, is_planted};
use replication::group::Work;
use replication::group::payload::needed_version;
use replication::group::roster::Roster;
use replication::ids::ShardId;
use replication::version::{NotApplied, Version};

use crate::context::Context;
use crate::links::Links;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

/// Whether this program applies all that a group wants taken: else the node stops before it has
/// any of it. From now on links require what was said.
pub(crate) fn takes_versions(
    links: &mut Links,
    context: &mut Context,
    shard: ShardId,
    replica: &Replica,
    work: &Work,
) -> bool {
    let installed = work.install.as_ref().map(|base| (base.index, base.members.roster.version));
    let entries = work.entries.iter().map(|entry| (entry.index.0, needed_version(entry)));
    for (index, version) in installed.into_iter().chain(entries) {
        if let Err(error) = NotApplied::check(context.config.applied, version) {
            context.fail_replica(shard, &format!("entry {index} requires {error}"));
            return false;
        }
    }
    links.require(replica.group.said_version());
    true
}

/// A core begins with what its groups have said.
pub(crate) fn begin_versions(links: &mut Links, replicas: &Replicas) {
    let said = replicas.iter().map(|(_, replica)| replica.group.said_version());
    let said = said.max().unwrap_or_default();
    links.require(said);
}

/// The version that the cluster is to be raised to, if all its nodes are known to apply it.
pub(crate) fn check_raise(
    links: &Links,
    context: &Context,
    roster: &Roster,
    asked: Option<Version>,
) -> Result<Version, String> {
    let (now, applied) = (roster.version, context.config.applied);
    let version = asked.unwrap_or(applied.most);
    if version < now {
        return Err(format!("the cluster has version {now}, which cannot be lowered"));
    }
    for node in roster.nodes.iter().map(|known| known.node) {
        match links.applied_by(node) {
            Some(applied) if applied.contains(version) => {}
            Some(applied) => {
                return Err(format!(
                    "the binary of node {} supports versions {applied}, not {version}. Start it \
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

/// What the next entry of a shard's group may be made of.
pub(crate) fn emitted_version(context: &Context, replica: &Replica) -> Version {
    match is_planted(Fault::EmitsUnraised) {
        false => replica.group.version(),
        true => context.config.applied.most,
    }
}

/// Tells a shard that is in hand what its commands may not make yet.
pub(crate) fn follow_version(context: &Context, store: &mut Store, shard: u16, replica: &Replica) {
    if let Some(held) = store.shards.get_mut(usize::from(shard)) {
        held.awaits_version = emitted_version(context, replica) < Version::STREAMS;
        held.system.awaits_version = emitted_version(context, replica) < Version::SYSTEM;
        held.system.awaits_login_rules = emitted_version(context, replica) < Version::CLOSED;
    }
}
