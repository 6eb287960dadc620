//! Reloads one shard from its checkpoint and the logs while the server runs. The caller supplies
//! the I/O.

use engine::keyspace::{Shard, Shards};
use replication::checkpoint::catalogue::parse_name;
use replication::fault::{Fault, is_planted};
use replication::group::Base;
use replication::group::restart::Restart;
use replication::ids::Index;
use replication::release::resolve::{Content, Placed};

use super::checkpoints::{CheckpointDirectory, LoadPlan};
use super::error::StartError;
use super::orders::{RebuildOrder, Rebuilt};
use super::replay::{Applier, Decided, EntryStream};

/// Loads the shard's newest valid checkpoint, with its log position.
pub fn load_checkpoint<D: CheckpointDirectory>(
    order: &RebuildOrder,
    directory: &D,
    names: &[(String, u64)],
) -> Result<(Box<Shard>, Base), StartError> {
    let RebuildOrder { shard, identity, settings, hasher, through, applied, .. } = order;
    // Skip a checkpoint received from a peer that Raft has not installed yet.
    let reached = |(name, _): &&(String, u64)| {
        parse_name(name).is_some_and(|(_, index)| index <= *through)
            || is_planted(Fault::UnheardRead)
    };
    let names: Vec<_> = names.iter().filter(reached).cloned().collect();
    let names = &names;
    let plan = LoadPlan { identity, settings, hasher, names, applied: *applied };
    let loaded = plan.load(directory, *shard)?;
    let empty = || Box::new(Shard::new(shard.0, hasher.clone()));
    Ok((loaded.shard.unwrap_or_else(empty), loaded.base))
}

/// Applies the shard's entries after the checkpoint, up to the requested index. Returns the shard
/// and the number of entries.
pub fn apply_logs<L: EntryStream>(
    order: &RebuildOrder,
    (shard, base): (Box<Shard>, Base),
    logs: &mut [L],
) -> Result<(Rebuilt, u64), StartError> {
    let RebuildOrder { shard: id, through, identity, settings, hasher, .. } = order;
    let place = usize::from(id.0);
    let mut shards = Shards::new(identity.shards, hasher.clone());
    shards.put(shard);
    let mut bases = vec![Base::default(); identity.shards];
    bases[place] = base;
    let mut restart = Restart::new(bases, order.applied);
    let mut applier = Applier::new(shards, settings);
    let mut number = 0;
    let mut apply = |shard, index: Index, payload: L::Payload| {
        number += 1;
        applier.apply(&[Decided { order: number, shard, index, payload }]);
        Ok::<(), StartError>(())
    };
    let mut counts = true;
    while let Some(start) = logs.iter_mut().filter_map(|log| log.peek()).min() {
        for log in &mut *logs {
            while log.peek() == Some(start)
                && let Some(mut entry) = log.next()
            {
                // The log keeps growing: ignore commits and received checkpoints beyond `through`.
                counts &= entry.shard != *id || entry.index <= *through || !is_installed(&entry);
                if entry.shard == *id && counts {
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
        let (has, wants) = (reached.0, through.0);
        return Err(format!("its log ends with entry {has}, but has had entry {wants}").into());
    }
    let mut shard = shards.take(place).ok_or("the shard went away")?;
    shard.resume_after(through.0);
    Ok((Rebuilt { shard, ended: restart.ended(*id) }, number))
}

/// Whether a record marks the installation of a peer's checkpoint.
fn is_installed<P>(placed: &Placed<P>) -> bool {
    matches!(placed.content, Content::Members { installed: true, .. })
}
