//! Checkpoints: snapshots of a shard at one log index, written incrementally while the shard keeps
//! changing. `FORMAT.md` has the format.
//!
//! Call order: [`Shard::begin_checkpoint`] between two log entries; [`Shard::walk_checkpoint`] and
//! [`Shard::take_checkpoint_block`] until done and empty; [`Shard::finish_checkpoint`]. The walk
//! (iteration) state lives in the shard, which may move between cores meanwhile.
//!
//! - [`walker`]: the walk; [`text`]: long strings in it; [`output`]: records become blocks.
//! - [`record`], [`contents`]: the format. [`load`], [`parts`]: reading it back.
//! - [`export`]: the same walk for a client, which reads it with [`values`].
//! - [`references`]: replaces references to value files by the values. [`extractor`]: the reverse.
//! - [`packer`]: checkpoints for a new directory.

pub mod contents;
pub mod export;
pub mod extractor;
pub mod load;
pub mod output;
pub mod packer;
pub mod parts;
pub mod record;
pub mod references;
#[cfg(test)]
mod tests;
pub mod text;
pub mod values;
pub(crate) mod walker;

use std::ops::Range;

pub use contents::Contents;
pub use load::Loader;
pub use walker::Progress;
use walker::Walker;

use crate::keyspace::Shard;
use crate::keyspace::entry::{Value, ValueRef};
use crate::value::limits::EncodingLimits;

impl Shard {
    /// Begins a checkpoint as of the last closed log entry. Returns its index and the key counts.
    ///
    /// The output may be used only once that index is released (durable and final): until then the
    /// entry, or an earlier one, may still be aborted.
    ///
    /// # Panics
    ///
    /// If a checkpoint is in progress, the shard is divided, or it has changes in its open entry.
    pub fn begin_checkpoint(&mut self) -> (u64, Contents) {
        assert!(self.walker.is_none(), "one checkpoint of a shard is under way at a time");
        assert!(self.effects.is_empty(), "a checkpoint begins between two entries");
        let mut walker =
            Walker::begin(self.open_index() - 1, &mut self.databases, &self.system.records);
        walker.stored.writes_references = self.has_value_files();
        if let Some(position) = &self.upstream {
            walker.output().put(|out| record::put_upstream(out, position));
        }
        let begun = (walker.index(), walker.contents().clone());
        self.walker = Some(Box::new(walker));
        begun
    }

    /// The log index of the checkpoint in progress.
    pub fn checkpoint_under_way(&self) -> Option<u64> {
        self.walker.as_ref().map(|walker| walker.index())
    }

    /// Keys that the current checkpoint has visited.
    pub fn checkpoint_keys_taken(&self) -> Option<u64> {
        self.walker.as_ref().map(|walker| walker.keys_taken())
    }

    /// Advances the checkpoint by about `budget_bytes` of work.
    pub fn walk_checkpoint(&mut self, limits: &EncodingLimits, budget_bytes: usize) -> Progress {
        let Some(mut walker) = self.walker.take() else { return Progress::Done };
        let mut garbage = Vec::new();
        let progress = walker.slice(&mut self.databases, limits, budget_bytes, &mut garbage);
        self.walker = Some(walker);
        self.discard_leftovers(garbage);
        progress
    }

    /// Bytes of checkpoint work that writes have forced outside slices since the last call.
    pub fn take_checkpoint_forced_bytes(&mut self) -> usize {
        self.walker.as_mut().map_or(0, |walker| walker.take_forced_bytes())
    }

    /// Takes the next complete block.
    pub fn take_checkpoint_block(&mut self) -> Option<Vec<u8>> {
        self.walker.as_mut()?.output().take()
    }

    /// Bytes of buffered checkpoint output.
    pub fn checkpoint_waiting_bytes(&mut self) -> usize {
        self.walker.as_mut().map_or(0, |walker| walker.output().waiting_bytes())
    }

    /// The value files that the checkpoint refers to. The caller holds them until it has its name.
    pub fn checkpoint_value_files(&self) -> Vec<std::sync::Arc<crate::tier::ValueFile>> {
        self.walker.iter().flat_map(|walker| walker.stored.files.values().cloned()).collect()
    }

    /// Ends or aborts the checkpoint. Returns true if all keys were written and all blocks taken.
    pub fn finish_checkpoint(&mut self, limits: &EncodingLimits) -> bool {
        let Some(mut walker) = self.walker.take() else { return false };
        if self.is_exporting() {
            self.export = None;
        }
        let is_complete = walker.is_sound() && walker.output().waiting_bytes() == 0;
        let garbage = walker.end(&mut self.databases, limits);
        self.discard_leftovers(garbage);
        is_complete
    }

    // Hooks for the mutators.

    /// Call before part of a string is overwritten in place.
    pub(crate) fn before_patch(&mut self, db: u16, hash: u64, key: &[u8], range: Range<usize>) {
        self.before_change(db, hash, key);
        let Some(walker) = &mut self.walker else { return };
        let database = &self.databases[db];
        if let Some(ValueRef::Raw(text)) =
            database.table.get(hash, key).and_then(|it| it.resident())
        {
            walker.before_patch(database, key, text, range);
        }
    }

    /// Call before reinserting a removed key under a new name.
    pub(crate) fn before_rename(&mut self, db: u16, from: &[u8], to: &[u8]) {
        if let Some(walker) = &mut self.walker {
            walker.rename(&self.databases[db], from, to);
        }
    }

    /// Call before a removed value moves to another database or shard.
    pub(crate) fn before_move(
        &mut self,
        db: u16,
        key: &[u8],
        value: &mut Value,
        limits: &EncodingLimits,
    ) {
        if let Some(walker) = &mut self.walker {
            walker.settle(&self.databases[db], key, value, limits);
        }
    }
}
