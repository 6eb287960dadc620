//! Replays the entries of several logs into shards. Independent of I/O and threading.
//!
//! A shard's base is the log position of its checkpoint. An entry is decided once nothing can undo
//! it; a merely committed one may belong to a cross-shard transaction that still aborts.

use std::ops::Deref;

use base::directory::error::StartError;
use base::directory::identity::Identity;
use engine::hash::Hasher64;
use engine::keyspace::{Shard, Shards};
use engine::replay::apply::replay_batch;
use engine::settings::Settings;
use engine::shared::SharedBytes;
use replication::group::restart::Restart;
use replication::group::{GroupStart, SnapshotMeta};
use replication::ids::{Incarnation, Index, ShardId};
use replication::log::recovery::Entry;
use replication::release::resolve::{PositionedRecord, Resolver, ShardLogEnd};
use replication::version::Versions;

/// A log's entries and voids (discarded ranges), in order.
pub trait EntryStream {
    type Payload: Deref<Target = [u8]>;

    /// The incarnation (startup number) of the next entry.
    fn peek(&mut self) -> Option<Incarnation>;

    fn next(&mut self) -> Option<PositionedRecord<Self::Payload>>;
}

/// The results of replay, other than the shards.
#[derive(Debug, Default)]
pub struct Replayed {
    /// Entries read that no checkpoint has.
    pub entries: u64,
    /// Where each shard resumes.
    pub endings: Vec<ShardLogEnd>,
    /// Bytes of each shard's entries after its checkpoint.
    pub bytes: Vec<u64>,
    /// Each Raft group's restart state, except its vote. Empty for a standalone server.
    pub groups: Vec<GroupStart>,
}

impl Replayed {
    /// Counts entries discarded because of incomplete transactions.
    pub fn entries_cut(&self) -> u64 {
        let discarded =
            |ending: &ShardLogEnd| ending.void_from.map_or(0, |from| ending.used.0 + 1 - from.0);
        self.endings.iter().map(discarded).sum()
    }

    /// Makes each shard continue after its last logged index.
    pub fn resume(&self, shards: &mut Shards) {
        for (shard_index, ending) in self.endings.iter().enumerate() {
            if let Some(shard) = shards.get_mut(shard_index) {
                shard.resume_after(resumes_after(ending).0);
            }
        }
    }
}

/// Converts an entry for replay. `keep` turns its borrowed payload into an owned one.
pub fn place<P>(entry: Entry<'_>, keep: impl FnOnce(&[u8]) -> P) -> PositionedRecord<P> {
    let Entry { incarnation, shard, index, term, decided, content } = entry;
    PositionedRecord { incarnation, shard, index, term, decided, content: content.map(keep) }
}

pub fn empty_shards(shard_count: usize, hasher: Hasher64) -> Shards {
    let mut shards = Shards::new(shard_count, hasher.clone());
    for id in 0..shard_count as u16 {
        shards.put(Box::new(Shard::new(id, hasher.clone())));
    }
    shards
}

/// Each shard's checkpoint position, after which replay starts.
#[derive(Clone, Debug)]
pub enum Bases {
    /// For a standalone server.
    Alone(Vec<Index>),
    /// For a cluster node, with the cluster versions that this binary supports.
    Grouped(Vec<SnapshotMeta>, Versions),
    /// For a cluster node before a split: all logged entries are decided.
    Final(Vec<SnapshotMeta>, Versions),
}

impl Bases {
    pub fn new(
        identity: &Identity,
        supported: Versions,
        bases: impl Iterator<Item = SnapshotMeta>,
    ) -> Bases {
        if identity.decided_split().is_some() {
            Bases::Final(bases.collect(), supported)
        } else if identity.is_grouped() {
            Bases::Grouped(bases.collect(), supported)
        } else {
            Bases::Alone(bases.map(|base| Index(base.index)).collect())
        }
    }

    pub fn count(&self) -> usize {
        match self {
            Bases::Alone(bases) => bases.len(),
            Bases::Grouped(bases, _) | Bases::Final(bases, _) => bases.len(),
        }
    }

    /// Each shard's checkpoint index.
    pub fn indexes(&self) -> Vec<Index> {
        (0..self.count() as u16).map(|shard| self.index(ShardId(shard))).collect()
    }

    /// 0 for an unknown shard.
    pub fn index(&self, shard: ShardId) -> Index {
        let shard_index = usize::from(shard.0);
        match self {
            Bases::Alone(bases) => bases.get(shard_index).copied().unwrap_or_default(),
            Bases::Grouped(bases, _) | Bases::Final(bases, _) => {
                bases.get(shard_index).map_or(Index(0), |base| Index(base.index))
            }
        }
    }
}

/// The bases of a standalone server.
#[cfg(test)]
pub(crate) fn bases_of(shards: &Shards) -> Bases {
    Bases::Alone(shards.held().map(|shard| Index(shard.released())).collect())
}

/// Applies the entries of the logs after those that the shards have already, if their transactions
/// are complete: all in one thread.
pub fn apply_in_order<L: EntryStream>(
    logs: &mut [L],
    bases: &Bases,
    shards: Shards,
    settings: &Settings,
) -> Result<(Shards, Replayed), StartError> {
    let mut applier = Applier::new(shards, settings);
    let mut order = 0;
    let decided = take_in_order(logs, bases, |shard, index, payload| {
        applier.apply(&[Decided { order, shard, index, payload }]);
        order += 1;
        Ok(())
    });
    let (mut shards, failed) = applier.finish();
    if let Some(failed) = failed {
        return Err(failed.message.into());
    }
    let replayed = decided?;
    replayed.resume(&mut shards);
    Ok((shards, replayed))
}

/// An entry that is to take effect.
pub struct Decided<P> {
    /// The position in replay order.
    pub order: u64,
    pub shard: ShardId,
    pub index: Index,
    pub payload: P,
}

/// When a batch removes this much data, as a flush does, the memory is returned to the system.
const PURGED_BYTES_MIN: usize = 8 << 20;

/// Some shards to which entries are applied, each shard's in order.
pub struct Applier<'s> {
    shards: Shards,
    settings: &'s Settings,
    failed: Option<Failed>,
}

/// An entry that could not be applied.
pub struct Failed {
    /// The position in replay order.
    pub order: u64,
    pub message: String,
}

impl<'s> Applier<'s> {
    pub fn new(shards: Shards, settings: &'s Settings) -> Applier<'s> {
        Applier { shards, settings, failed: None }
    }

    /// Nothing more is applied once an entry has failed.
    pub fn apply<P: Deref<Target = [u8]>>(&mut self, entries: &[Decided<P>]) {
        if self.failed.is_some() {
            return;
        }
        let payloads = entries.iter().map(|entry| (usize::from(entry.shard.0), &*entry.payload));
        let (payloads, bytes_before) = (Vec::from_iter(payloads), self.data_bytes());
        if let Err((at, error)) = replay_batch(&mut self.shards, self.settings, &payloads) {
            let Decided { order, shard, index, .. } = &entries[at];
            let message = format!("entry {} of shard {}: {error}", index.0, shard.0);
            self.failed = Some(Failed { order: *order, message });
        }
        // The allocator would keep these pages for a while, and put new data beside them.
        if self.data_bytes() + PURGED_BYTES_MIN <= bytes_before {
            runtime::process::give_back();
        }
    }

    /// As [`Applier::apply`]. A string that fills most of `block` keeps it instead of a copy.
    pub(crate) fn apply_sharing<P: Deref<Target = [u8]>>(
        &mut self,
        entries: &[Decided<P>],
        block: Option<SharedBytes>,
    ) {
        self.shards.received = block;
        self.apply(entries);
        self.shards.received = None;
    }

    fn data_bytes(&self) -> usize {
        self.shards.held().map(|shard| shard.data_bytes()).sum()
    }

    pub fn finish(self) -> (Shards, Option<Failed>) {
        (self.shards, self.failed)
    }
}

/// Bytes taken from one log before switching to the next, and the overhead counted per entry. Keeps
/// all readers busy.
const LOG_SLICE_BYTES: usize = 1 << 20;
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Which entries take effect.
enum ReplayMode<P> {
    /// Standalone server: a transaction takes effect if it is complete in the logs.
    Standalone(Resolver<P>),
    /// Cluster node: undecided entries are left to the Raft groups.
    Cluster(Restart<P>),
}

/// Merges the logs, earlier incarnations first. Passes the entries after each shard's base that
/// take effect to `take_effect`, in order per shard. The interleaving depends only on the logs.
pub(crate) fn take_in_order<L: EntryStream>(
    logs: &mut [L],
    bases: &Bases,
    mut take_effect: impl FnMut(ShardId, Index, L::Payload) -> Result<(), StartError>,
) -> Result<Replayed, StartError> {
    let mut mode = match bases {
        Bases::Alone(bases) => ReplayMode::Standalone(Resolver::new(bases)),
        Bases::Grouped(bases, supported) | Bases::Final(bases, supported) => {
            ReplayMode::Cluster(Restart::new(bases.clone(), *supported))
        }
    };
    let mut bytes = vec![0; bases.count()];
    let mut take_effect = |shard: ShardId, index: Index, payload: L::Payload| {
        bytes[usize::from(shard.0)] += payload.len() as u64;
        take_effect(shard, index, payload)
    };
    let mut entries = 0;
    while let Some(incarnation) = logs.iter_mut().filter_map(|log| log.peek()).min() {
        for (core, log) in logs.iter_mut().enumerate() {
            let mut slice_bytes = 0;
            while slice_bytes < LOG_SLICE_BYTES
                && log.peek() == Some(incarnation)
                && let Some(entry) = log.next()
            {
                let shard = entry.shard;
                if usize::from(shard.0) >= bases.count() {
                    let (id, reason) = (shard.0, "which this directory does not have");
                    return Err(format!("the log of core {core} has a shard {id}, {reason}").into());
                }
                slice_bytes += ENTRY_OVERHEAD_BYTES + payload_bytes(&entry);
                entries += 1;
                let in_log = |error: StartError| format!("the log of core {core}: {error}");
                match &mut mode {
                    // Already covered by a checkpoint.
                    ReplayMode::Standalone(_) if entry.index <= bases.index(shard) => entries -= 1,
                    ReplayMode::Standalone(resolver) => resolver.take(entry, &mut take_effect)?,
                    ReplayMode::Cluster(restart) => {
                        restart.take(entry, &mut take_effect).map_err(in_log)?;
                    }
                }
            }
        }
    }
    match mode {
        ReplayMode::Standalone(resolver) => {
            let endings = resolver.finish(&mut take_effect)?;
            Ok(Replayed { entries, endings, bytes, groups: Vec::new() })
        }
        ReplayMode::Cluster(mut restart) => {
            for shard in (0..bases.count() as u16).filter(|_| matches!(bases, Bases::Final(..))) {
                restart.decide(ShardId(shard), Index(u64::MAX), &mut take_effect)?;
            }
            let groups = restart.finish();
            let ending = |group: &GroupStart| {
                let last = group.applied;
                ShardLogEnd { last, used: last, void_from: None }
            };
            let endings = groups.iter().map(ending).collect();
            Ok(Replayed { entries, endings, bytes, groups })
        }
    }
}

fn payload_bytes<P: Deref<Target = [u8]>>(entry: &PositionedRecord<P>) -> usize {
    entry.content.payload().map_or(0, |payload| payload.len())
}

/// The last index that is used once a shard's void, if it needs one, is written.
pub(crate) fn resumes_after(ending: &ShardLogEnd) -> Index {
    Index(ending.used.0 + u64::from(ending.void_from.is_some()))
}
