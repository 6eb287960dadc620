//! Reloads one shard from its checkpoint and the logs while the server runs. The caller supplies
//! the I/O.
//!
//! An incarnation numbers a start of the server. An entry is decided once it is committed, and the
//! outcome of any cross-shard transaction that it belongs to is known.

use base::directory::error::StartError;
use base::directory::orders::{RebuildOrder, Rebuilt};
use engine::keyspace::{Shard, Shards};
use engine::shared::SharedBytes;
use faults::Fault;
use replication::checkpoint::catalogue::parse_name;
use replication::group::SnapshotMeta;
use replication::group::restart::Restart;
use replication::ids::Index;
use replication::release::resolve::{Content, PositionedRecord};

use super::checkpoints::{CheckpointDirectory, LoadPlan};
use super::replay::{Applier, Decided, EntryStream};

/// As [`load_checkpoint`]. For a new shard that has none yet, `load_children` gets its parent's
/// number. See [`crate::parents::recover_children`].
pub fn load_or_inherit<D: CheckpointDirectory>(
    request: &RebuildOrder,
    directory: &D,
    names: &[(String, u64)],
    load_children: impl FnOnce(&LoadPlan<'_>, usize) -> Result<Option<Shards>, StartError>,
) -> Result<(Box<Shard>, SnapshotMeta), StartError> {
    let RebuildOrder { shard, identity, settings, hasher, through, applied, .. } = request;
    // Skip a checkpoint received from a peer that Raft has not installed yet.
    let reached = |(name, _): &&(String, u64)| {
        parse_name(name).is_some_and(|(_, index)| index <= *through)
            || Fault::UnheardRead.is_injected()
    };
    let names: Vec<_> = names.iter().filter(reached).cloned().collect();
    let names = &names;
    let plan = LoadPlan { identity, settings, hasher, names, applied: *applied };
    let loaded = plan.load(directory, *shard)?;
    let data = match (loaded.shard, identity.online_splits.unsettled()) {
        (None, Some(split)) => load_children(&plan, split.parent_of(shard.0))?
            .and_then(|mut it| it.take(shard.0.into())),
        (data, _) => data,
    };
    Ok((crate::parents::initial_shard(&plan, shard.0, data)?, loaded.base))
}

/// Applies the shard's entries after the checkpoint, up to the requested index. Returns the shard
/// and the number of entries.
pub fn apply_logs<L: EntryStream>(
    request: &RebuildOrder,
    loaded: (Box<Shard>, SnapshotMeta),
    logs: &mut [L],
) -> Result<(Rebuilt, u64), StartError> {
    apply_logs_sharing(request, loaded, logs, |_| None)
}

/// As [`apply_logs`]. A large string keeps the block that `block_of` gives for its entry.
pub(crate) fn apply_logs_sharing<L: EntryStream>(
    request: &RebuildOrder,
    (shard, base): (Box<Shard>, SnapshotMeta),
    logs: &mut [L],
    block_of: fn(&L::Payload) -> Option<SharedBytes>,
) -> Result<(Rebuilt, u64), StartError> {
    let RebuildOrder { shard: id, through, identity, settings, hasher, .. } = request;
    let shard_index = usize::from(id.0);
    let mut shards = Shards::new(identity.shards, hasher.clone());
    shards.put(shard);
    let mut bases = vec![SnapshotMeta::default(); identity.shards];
    bases[shard_index] = base;
    let mut restart = Restart::new(bases, request.applied);
    let mut applier = Applier::new(shards, settings);
    let mut entry_count = 0;
    let mut apply = |shard, index: Index, payload: L::Payload| {
        entry_count += 1;
        let block = block_of(&payload);
        applier.apply_sharing(&[Decided { order: entry_count, shard, index, payload }], block);
        Ok::<(), StartError>(())
    };
    let mut is_in_range = true;
    while let Some(incarnation) = logs.iter_mut().filter_map(|log| log.peek()).min() {
        for log in &mut *logs {
            while log.peek() == Some(incarnation)
                && let Some(mut entry) = log.next()
            {
                // The log keeps growing: ignore commits and received checkpoints beyond `through`.
                is_in_range &=
                    entry.shard != *id || entry.index <= *through || !is_installed(&entry);
                if entry.shard == *id && is_in_range {
                    entry.decided = entry.decided.min(*through);
                    restart.take(entry, &mut apply)?;
                }
            }
        }
    }
    let reached = restart.decide(*id, *through, &mut apply)?;
    let (mut shards, failed) = applier.finish();
    if let Some(failed) = failed {
        return Err(failed.message.into());
    }
    if reached != *through {
        let (actual, expected) = (reached.0, through.0);
        return Err(
            format!("its log ends with entry {actual}, but has had entry {expected}").into()
        );
    }
    let mut shard = shards.take(shard_index).ok_or("the shard went away")?;
    shard.resume_after(through.0);
    Ok((Rebuilt { shard, ended: restart.ended(*id) }, entry_count))
}

/// Whether a record marks the installation of a peer's checkpoint.
fn is_installed<P>(placed: &PositionedRecord<P>) -> bool {
    matches!(placed.content, Content::Members { installed: true, .. })
}
