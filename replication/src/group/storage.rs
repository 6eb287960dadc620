//! The `raft` crate's view of a group's log: entries in memory, older entries only on disk, and the
//! base (snapshot position) before them.
//!
//! Disk reads are asynchronous (`fetch`); meanwhile the crate sees the entries as temporarily
//! unavailable. Their terms are always in memory.
//!
//! Invariant: indexes are consecutive; `on_disk` covers `base.index + 1` to `last_evicted`, and
//! `entries` starts at `last_evicted + 1`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::NodeId;
use super::entry::SnapshotMeta;
use super::terms::TermRuns;
use crate::ids::{Index, Term};

pub(super) struct EntryStore {
    base: SnapshotMeta,
    on_disk: TermRuns,
    /// The entry before those in memory.
    last_evicted: u64,
    entries: VecDeque<Entry>,
    /// Memory used by `entries`.
    bytes: usize,
    /// By node: the consecutive entries last read from disk.
    fetched: BTreeMap<NodeId, Vec<Entry>>,
    /// Start indexes of pending disk reads. The crate requests them through `&self`.
    pending_reads: RefCell<BTreeSet<u64>>,
    /// Read by the crate only at startup.
    hard_state: HardState,
    /// The checkpoint available to lagging members.
    offered: Option<SnapshotMeta>,
    /// Nodes that need a checkpoint.
    needs_checkpoint: RefCell<BTreeSet<NodeId>>,
}

impl EntryStore {
    /// `base`: the entry before those in memory. `on_disk`: the terms of any logged entries up to
    /// it.
    pub(super) fn new(
        mut base: SnapshotMeta,
        mut on_disk: TermRuns,
        entries: VecDeque<Entry>,
        hard_state: HardState,
        offered: Option<SnapshotMeta>,
    ) -> EntryStore {
        let last_evicted = base.index;
        // The first entry becomes the base: its term is needed, but it is never sent.
        let usable = on_disk.last() == Some(Index(last_evicted))
            && on_disk.get(Index(last_evicted)) == Some(Term(base.term));
        match on_disk.first().filter(|_| usable) {
            Some(first) => {
                base.index = first.0;
                base.term = on_disk.get(first).map_or(0, |term| term.0);
                on_disk.cut_before(Index(first.0 + 1));
            }
            None => on_disk.clear(),
        }
        let bytes = entries.iter().map(entry_bytes).sum();
        EntryStore {
            base,
            on_disk,
            last_evicted,
            entries,
            bytes,
            fetched: BTreeMap::new(),
            pending_reads: RefCell::default(),
            hard_state,
            offered,
            needs_checkpoint: RefCell::default(),
        }
    }

    /// An entry with an existing index replaces that entry and all later ones.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.last_evicted, "entry {} is on disk, and decided", first.index);
        let keep = first.index - (self.last_evicted + 1);
        assert!(keep <= self.entries.len() as u64, "a gap before entry {}", first.index);
        let replaced = self.entries.drain(keep as usize..);
        self.bytes -= replaced.map(|entry| entry_bytes(&entry)).sum::<usize>();
        self.bytes += entries.iter().map(entry_bytes).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
    }

    pub(super) fn entries(&self) -> &VecDeque<Entry> {
        &self.entries
    }

    /// The entry before those in memory.
    pub(super) fn last_evicted(&self) -> u64 {
        self.last_evicted
    }

    /// Drops entries up to `index`, both in memory and on disk.
    pub(super) fn compact(&mut self, index: u64) {
        self.evict(0, index);
        self.mark_unavailable(index);
    }

    /// Evicts the oldest entries from memory, down to `bytes_max`, but none after `index`.
    pub(super) fn evict(&mut self, bytes_max: usize, index: u64) {
        while self.bytes > bytes_max
            && let Some(first) = self.entries.front().filter(|first| first.index <= index)
        {
            self.last_evicted = first.index;
            self.on_disk.note(Index(first.index), Term(first.term));
            self.bytes -= entry_bytes(first);
            self.entries.pop_front();
        }
    }

    /// Marks evicted entries up to `index` as unavailable on disk too.
    pub(super) fn mark_unavailable(&mut self, index: u64) {
        let index = index.min(self.last_evicted);
        if index > self.base.index {
            let term = self.on_disk.get(Index(index));
            self.base.term = term.expect("all entries after the base have a term").0;
            self.base.index = index;
            self.on_disk.cut_before(Index(index + 1));
        }
    }

    /// Replaces the log with an installed checkpoint.
    pub(super) fn reset(&mut self, base: SnapshotMeta) {
        self.offered = Some(base.clone());
        self.last_evicted = base.index;
        self.base = base;
        self.on_disk.clear();
        self.entries.clear();
        self.fetched.clear();
        self.bytes = 0;
    }

    #[inline]
    pub(super) fn has_catch_up_work(&mut self) -> bool {
        !self.pending_reads.get_mut().is_empty()
            || !self.fetched.is_empty()
            || !self.needs_checkpoint.get_mut().is_empty()
    }

    /// Takes the start indexes of the pending disk reads.
    pub(super) fn take_pending_reads(&mut self) -> BTreeSet<u64> {
        std::mem::take(self.pending_reads.get_mut())
    }

    /// Stores entries read for a node, replacing its previous batch.
    pub(super) fn set_fetched(&mut self, to: NodeId, entries: Vec<Entry>) {
        assert!(
            entries.windows(2).all(|pair| pair[0].index + 1 == pair[1].index),
            "fetched entries must be consecutive"
        );
        self.fetched.insert(to, entries);
    }

    /// Drops the fetched entries of nodes that no longer need them.
    pub(super) fn retain_fetched(&mut self, is_needed: impl Fn(NodeId) -> bool) {
        self.fetched.retain(|node, _| is_needed(*node));
    }

    pub(super) fn offer(&mut self, checkpoint: SnapshotMeta) {
        self.offered = Some(checkpoint);
    }

    pub(super) fn withdraw(&mut self, index: Index) {
        self.offered.take_if(|base| base.index == index.0);
    }

    pub(super) fn take_checkpoint_requests(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(self.needs_checkpoint.get_mut())
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn last(&self) -> u64 {
        self.last_evicted + self.entries.len() as u64
    }

    /// Entries from the disk, if they are here by now.
    fn fetched(&self, low: u64, high: u64, bytes_max: u64) -> Option<Vec<Entry>> {
        let batches = self.fetched.values();
        let mut found = batches.filter_map(|batch| {
            let from = low.checked_sub(batch.first()?.index)? as usize;
            batch.get(from..).filter(|rest| !rest.is_empty())
        });
        // Entries still in memory may yet be overwritten, so ignore their disk copies.
        let until = high.min(self.last_evicted + 1);
        let rest = found.next()?.iter().take_while(|entry| entry.index < until);
        Some(limit_size(rest, bytes_max))
    }
}

fn entry_bytes(entry: &Entry) -> usize {
    entry.data.len() + size_of::<Entry>()
}

/// The first of these entries, and as many more as fit.
fn limit_size<'e>(entries: impl Iterator<Item = &'e Entry>, bytes_max: u64) -> Vec<Entry> {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        let first = bytes == 0;
        bytes += entry_bytes(entry) as u64;
        first || bytes <= bytes_max
    };
    entries.take_while(fits).cloned().collect()
}

impl Storage for EntryStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), ConfState::from(&self.base.members)))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base.index {
            return Err(StorageError::Compacted.into());
        }
        assert!(high <= self.last() + 1, "entries to {high} of {}", self.last());
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        if low > self.last_evicted {
            let range =
                (low - self.last_evicted - 1) as usize..(high - self.last_evicted - 1) as usize;
            return Ok(limit_size(self.entries.range(range), bytes_max));
        }
        // The crate reads synchronously only unapplied entries, which are in memory.
        assert!(context.can_async(), "synchronous read of evicted entry {low}");
        self.fetched(low, high, bytes_max).ok_or_else(|| {
            self.pending_reads.borrow_mut().insert(low);
            StorageError::LogTemporarilyUnavailable.into()
        })
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.base.index {
            return Ok(self.base.term);
        }
        if index < self.base.index {
            return Err(StorageError::Compacted.into());
        }
        let term = match index.checked_sub(self.last_evicted + 1) {
            Some(offset) => self.entries.get(offset as usize).map(|entry| entry.term),
            None => self.on_disk.get(Index(index)).map(|term| term.0),
        };
        term.ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// The checkpoint must reach `request_index` and include `to` as a member. Otherwise the crate
    /// retries later.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let offered = self.offered.as_ref().filter(|base| base.index >= request_index);
        let fits = |base: &&SnapshotMeta| {
            base.index >= self.base.index && base.members.contains(NodeId(to))
        };
        let Some(base) = offered.filter(fits) else {
            self.needs_checkpoint.borrow_mut().insert(NodeId(to));
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        };
        Ok(base.to_snapshot())
    }
}
