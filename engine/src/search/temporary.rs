//! The idle timers of TEMPORARY indexes, and the deletion of an idle index (ADR 87).
//!
//! Only a leader has timers. Each shard knows when it last served a query or a write of an index,
//! so a timer that is due is checked against all shards before anything is deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use search::Budget;
use search::schema::Schema;

use super::catalog::{Catalog, record_of, removal};
use crate::keyspace::Space;
use crate::system::{Bytes, SYSTEM_SHARD, Section};

/// A step deletes about this many documents, or keys of this size, while all shards wait.
const STEP_DOCUMENTS_MAX: usize = if cfg!(test) { 4 } else { 1000 };
const STEP_KEY_BYTES_MAX: usize = 256 << 10;

/// The time of a step for the changes that are not indexed yet.
const STEP_INDEXING_NS: usize = 2_000_000;

/// By the name of the index.
#[derive(Default)]
pub struct IdleTimers(BTreeMap<Vec<u8>, Timer>);

struct Timer {
    /// Its address differs from that of an equal definition that replaces it.
    record: Bytes,
    schema: Arc<Schema>,
    /// The last use that is known.
    used_ms: i64,
    /// Documents were deleted, so no use can save the index.
    is_dropping: bool,
}

impl IdleTimers {
    /// Starts the timers of new and altered indexes, and removes those of dropped ones.
    pub fn follow(&mut self, catalog: &Catalog, now_ms: i64) {
        let mut old = std::mem::take(&mut self.0);
        for schema in catalog.schemas().filter(|it| it.idle_ms.is_some()) {
            let Some(record) = record_of(&catalog.table, &schema.name).cloned() else { continue };
            let kept = old.remove(&schema.name).filter(|it| Arc::ptr_eq(&it.record, &record));
            let new = Timer { record, schema: schema.clone(), used_ms: now_ms, is_dropping: false };
            self.0.insert(schema.name.clone(), kept.unwrap_or(new));
        }
    }

    /// Records a use that no shard sees, such as a read of a cursor.
    pub fn note_use(&mut self, name: &[u8], now_ms: i64) {
        if let Some(timer) = self.0.get_mut(name).filter(|it| !it.is_dropping) {
            timer.used_ms = timer.used_ms.max(now_ms);
        }
    }

    /// The Unix time at which [`IdleTimers::expire`] has work.
    pub fn due_ms(&self) -> Option<i64> {
        self.0.values().map(Timer::due_ms).min()
    }

    /// Takes a step of deleting one idle index. `space` must hold all shards, in database 0, and
    /// the timers must follow the definitions in its first shard.
    /// Returns the name of an index that is now dropped.
    pub fn expire(&mut self, space: &mut Space<'_>) -> Option<Vec<u8>> {
        let name = self.0.iter_mut().find_map(|(name, it)| it.is_idle(space).then_some(name))?;
        let name = name.clone();
        let timer = self.0.get_mut(&name)?;
        let (count, is_complete) = delete_documents(space, &timer.schema);
        timer.is_dropping |= count > 0;
        if !is_complete {
            return None;
        }
        let first = space.shards.get_mut(SYSTEM_SHARD.into())?;
        let edits = removal(first.system.records().table(Section::Indexes), &name);
        first.edit_system(space.settings, Section::Indexes, edits).ok()?;
        self.0.remove(&name).map(|_| name)
    }
}

impl Timer {
    fn due_ms(&self) -> i64 {
        self.used_ms + self.schema.idle_ms.unwrap_or(0)
    }

    fn is_idle(&mut self, space: &Space<'_>) -> bool {
        let now_ms = space.now_ms();
        if self.due_ms() > now_ms {
            return false;
        }
        let uses = space.shards.held().map(|it| it.index_used_ms(&self.schema).unwrap_or(now_ms));
        self.used_ms = uses.filter(|_| !self.is_dropping).fold(self.used_ms, i64::max);
        self.due_ms() <= now_ms
    }
}

/// Returns their number, and whether none is left.
fn delete_documents(space: &mut Space<'_>, schema: &Schema) -> (usize, bool) {
    if schema.spares_documents {
        return (0, true);
    }
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut is_complete = true;
    let (mut budget, now_ms) = (Budget(STEP_INDEXING_NS), space.now_ms());
    for shard in space.shards.held_mut() {
        shard.set_index_time(now_ms);
        shard.index_changes(&space.settings.catalog, &mut budget);
        let indexed = shard.indexed_keys(schema);
        is_complete &= indexed.is_some();
        for key in indexed.into_iter().flatten() {
            if keys.len() == STEP_DOCUMENTS_MAX || bytes >= STEP_KEY_BYTES_MAX {
                is_complete = false;
                break;
            }
            bytes += key.len();
            keys.push(key.to_vec());
        }
    }
    keys.iter().for_each(|key| _ = space.delete(key));
    (keys.len(), is_complete)
}
