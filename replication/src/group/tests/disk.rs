//! The disk of a node of [`super::world`].

use std::collections::VecDeque;

use super::super::terms::TermRuns;
use super::super::*;

/// Entries that are read from a disk at once.
const READ_ENTRIES: usize = 7;

/// A node's durable state and pending writes.
#[derive(Clone, Default)]
pub(super) struct Disk {
    pub base: SnapshotMeta,
    pub vote: Vote,
    pub entries: VecDeque<Entry>,
    /// Entries up to the base that the log still has.
    pub old: VecDeque<Entry>,
    pub under_way: VecDeque<Write>,
}

#[derive(Clone)]
pub(super) struct Write {
    pub number: u64,
    pub vote: Option<Vote>,
    pub install: Option<SnapshotMeta>,
    pub entries: Vec<Entry>,
}

impl Disk {
    /// Completes the oldest write, and returns its number.
    pub(super) fn finish(&mut self) -> Option<u64> {
        let Write { number, vote, install, entries } = self.under_way.pop_front()?;
        self.vote = vote.unwrap_or(self.vote);
        if let Some(base) = install {
            self.entries.clear();
            self.old.clear();
            self.base = base;
        }
        for entry in entries {
            while self.entries.back().is_some_and(|last| last.index >= entry.index) {
                self.entries.pop_back();
            }
            self.entries.push_back(entry);
        }
        Some(number)
    }

    /// Some entries from one on, or none if they are gone.
    pub(super) fn read(&self, from: Index) -> Vec<Entry> {
        let there = self.old.iter().chain(&self.entries).skip_while(|entry| entry.index < from);
        let read: Vec<Entry> = there.take(READ_ENTRIES).cloned().collect();
        if read.first().is_some_and(|first| first.index == from) { read } else { Vec::new() }
    }

    pub(super) fn start(&self) -> GroupStart {
        let mut terms = TermRuns::default();
        self.old.iter().for_each(|entry| terms.note(entry.index, entry.term));
        GroupStart {
            terms,
            lost: Vec::new(),
            base: self.base.clone(),
            applied: Index(self.base.index),
            checkpoint: (self.base.index > 0).then(|| self.base.clone()),
            vote: self.vote,
            committed: Index(0),
            entries: self.entries.iter().cloned().collect(),
        }
    }
}
