//! Recovers the new shards of an online split from their parents, until each has a checkpoint of
//! its own (ADR 95). The caller supplies the I/O.

use std::ops::Range;

use base::directory::error::StartError;
use base::directory::identity::Identity;
use engine::keyspace::{Shard, Shards};
use replication::group::SnapshotMeta;
use replication::group::restart::Restart;
use replication::ids::{Index, ShardId};

use crate::checkpoints::{CheckpointDirectory, LoadPlan};
use crate::replay::{Applier, Decided, EntryStream};

/// The directory as it was before its last split, while that is still needed.
pub fn identity_before_split(identity: &Identity) -> Option<Identity> {
    Some(Identity { shards: identity.online_splits.unsettled()?.counts().0, ..identity.clone() })
}

/// The state of a shard that has no valid checkpoint: as its parent left it, or else empty.
pub fn initial_shard(
    plan: &LoadPlan<'_>,
    id: u16,
    inherited: Option<Box<Shard>>,
) -> Result<Box<Shard>, StartError> {
    let is_original = plan.identity.online_splits.indexes_of(plan.identity.shards).start == 0;
    let shard =
        inherited.or_else(|| is_original.then(|| Box::new(Shard::new(id, plan.hasher.clone()))));
    shard.ok_or_else(|| {
        format!(
            "shard {id} began with a split, and has no valid checkpoint. Nothing was changed. \
             Restore a standalone server from a backup. In a cluster, never do that: remove the \
             node (remove-node), and join an empty one"
        )
        .into()
    })
}

/// Replays these parents up to the split, and returns their children. `plan` and `logs` are those
/// of [`identity_before_split`].
pub fn recover_children<D: CheckpointDirectory, L: EntryStream>(
    plan: &LoadPlan<'_>,
    directory: &D,
    logs: &mut [L],
    parents: Range<usize>,
) -> Result<Shards, StartError> {
    let split = plan.identity.online_splits.unsettled().ok_or("no split is under way")?;
    let mut shards = Shards::new(split.counts().0, plan.hasher.clone());
    let mut bases = vec![SnapshotMeta::default(); shards.count()];
    // By parent: the last entry to replay, if any is needed.
    let mut ends = vec![None; shards.count()];
    for parent in parents {
        if split.is_vacant_at(parent, plan.identity.node) {
            shards.put(Box::new(Shard::new(parent as u16, plan.hasher.clone())));
            continue;
        }
        let loaded = plan.load(directory, ShardId(parent as u16))?;
        shards.put(initial_shard(plan, parent as u16, loaded.shard)?);
        ends[parent] =
            Some(Index(split.point.parents[parent].0)).filter(|it| it.0 > loaded.base.index);
        bases[parent] = loaded.base;
    }
    let mut shards = replay(
        Applier::new(shards, plan.settings),
        Restart::new(bases, plan.applied),
        logs,
        &ends,
    )?;
    let mut children = Shards::new(split.point.shards, plan.hasher.clone());
    for parent in (0..shards.count()).filter_map(|parent| shards.take(parent)) {
        for it in parent.split(split.counts(), split.point.index) {
            children.put(it);
        }
    }
    Ok(children)
}

fn replay<L: EntryStream>(
    mut applier: Applier<'_>,
    mut restart: Restart<L::Payload>,
    logs: &mut [L],
    ends: &[Option<Index>],
) -> Result<Shards, StartError> {
    let mut apply = |shard, index, payload| {
        applier.apply(&[Decided { order: 0, shard, index, payload }]);
        Ok::<(), StartError>(())
    };
    while let Some(incarnation) = logs.iter_mut().filter_map(|log| log.peek()).min() {
        for log in &mut *logs {
            while log.peek() == Some(incarnation)
                && let Some(entry) = log.next()
            {
                if Some(&Some(entry.index)) <= ends.get(usize::from(entry.shard.0)) {
                    restart.take(entry, &mut apply)?;
                }
            }
        }
    }
    for (parent, end) in (0..).zip(ends).filter_map(|(parent, end)| Some((parent, (*end)?))) {
        let Index(reached) = restart.decide(ShardId(parent), end, &mut apply)?;
        if reached != end.0 {
            return Err(format!(
                "shard {parent} was split at entry {}, but its log ends with {reached}",
                end.0
            )
            .into());
        }
    }
    let (shards, failed) = applier.finish();
    failed.map_or(Ok(shards), |failed| Err(failed.message.into()))
}
