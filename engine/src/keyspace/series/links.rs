//! Tells every core which shards a command on a series may need because of compaction rules.
//!
//! The table only grows until a restart. A superfluous shard costs time, and changes no result.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Release;
use std::sync::{Arc, OnceLock};

use crate::args::Args;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::{Entry, Shards};
use crate::slot::{SLOT_COUNT, slot_of};
use crate::types::series::data::Series;

pub(crate) const SLOTS_PER_BIT: u16 = (SLOT_COUNT / u64::BITS) as u16;

const OTHER_SHARD: &str = "CROSSSLOT TSDB: a compaction rule connects this series with another \
    shard, and leaders are spread. Delete it with TS.DELETERULE, or bring the leaders together";
const NEW_RULE: &str = "ERR TSDB: a compaction rule was created while this command waited";

/// For each slot, the ranges of slots that its rules lead to. All cores of a node share it.
#[derive(Debug, Default)]
pub struct LinkTable(pub(crate) OnceLock<Box<[AtomicU64]>>);

/// A shard's access to the table.
#[derive(Default)]
pub(crate) struct ShardLinks {
    table: Option<Arc<LinkTable>>,
    /// The links that were found before the shard reached a core.
    unpublished: BTreeMap<u16, u64>,
    pub(crate) has_seen_series: bool,
}

impl LinkTable {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.get().is_none()
    }
}

/// The source and destination of each compaction rule that an entry takes part in.
pub fn rules_of(entry: &Entry) -> impl Iterator<Item = [&[u8]; 2]> {
    let details = entry.resident().and_then(Series::in_value).map(Series::details);
    details.into_iter().flat_map(|details| {
        let outgoing = details.rules.iter().map(|rule| [entry.key(), &*rule.destination]);
        outgoing.chain(details.source.as_deref().map(|source| [source, entry.key()]))
    })
}

pub fn wants_latest(args: Args<'_>) -> bool {
    (1..args.len()).any(|at| args.is(at, "latest"))
}

impl ShardLinks {
    #[inline]
    pub(crate) fn attach(&mut self, table: &Arc<LinkTable>) {
        if self.table.is_none() {
            self.table = Some(table.clone());
            self.publish();
        }
    }

    pub(crate) fn add(&mut self, key: &[u8], series: &Series) {
        self.has_seen_series = true;
        for other in series.details().linked_keys().map(slot_of).filter(|it| *it != slot_of(key)) {
            // The other series may be restored later, in a transaction that also writes to it.
            for (from, to) in [(slot_of(key), other), (other, slot_of(key))] {
                *self.unpublished.entry(from).or_default() |= 1 << (to / SLOTS_PER_BIT);
            }
        }
        self.publish();
    }

    pub(crate) fn for_child(&self) -> ShardLinks {
        ShardLinks { table: self.table.clone(), unpublished: self.unpublished.clone(), ..*self }
    }

    fn publish(&mut self) {
        let Some(table) = &self.table else { return };
        for (slot, mask) in std::mem::take(&mut self.unpublished) {
            let masks = table.0.get_or_init(|| (0..SLOT_COUNT).map(|_| 0.into()).collect());
            masks[usize::from(slot)].fetch_or(mask, Release);
        }
    }
}

impl Shards {
    pub fn mark_operation(&mut self, shards: &[u16]) {
        shards.clone_into(&mut self.operation);
    }

    #[inline]
    pub fn unmark_operation(&mut self) {
        self.operation.clear();
    }

    /// Fails unless the running operation, which has the shard of `key`, also has that of `other`.
    pub(crate) fn check_link(&self, key: &[u8], other: &[u8]) -> CommandResult {
        let shard = self.shard_of(other);
        // Outside a server, every operation has all shards.
        let is_included = |it: &crate::keyspace::Shard| {
            self.operation.contains(&it.id()) || it.undo.is_on || it.links.table.is_none()
        };
        match () {
            () if shard == self.shard_of(key) => Ok(()),
            () if self.are_spread() => Err(CommandError::new(OTHER_SHARD)),
            () if self.get(shard).is_some_and(is_included) => Ok(()),
            () => Err(CommandError::new(NEW_RULE)),
        }
    }
}
