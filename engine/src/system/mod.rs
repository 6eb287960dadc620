//! The system keyspace: replicated users, libraries, settings, events and indexes (ADR 42).
//!
//! It is stored in shard 0's log and checkpoints. Key commands cannot access it.

pub mod databases;
pub mod library;
mod map;
mod records;
#[cfg(test)]
mod tests;
pub mod tombstones;

use std::collections::VecDeque;

pub(crate) use map::SharedMap;
pub use records::{Bytes, Records, Section, Table};

use crate::effect::EFFECT_BYTES;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Shard;
use crate::limits::{SYSTEM_BYTES_MAX, SYSTEM_RECORD_BYTES_MAX, SYSTEM_RECORDS_MAX};
use crate::settings::Settings;

pub const SYSTEM_SHARD: u16 = 0;

/// A name with its new value, or `None` to remove it.
pub type Edit = (Bytes, Option<Bytes>);

#[derive(Clone, Default)]
pub struct System {
    pub(crate) records: Records,
    /// For each unreleased (not yet final) log entry with edits, its index and the prior records.
    unreleased: VecDeque<(u64, Records)>,
}

impl System {
    /// The newest state, released or not.
    pub fn records(&self) -> &Records {
        &self.records
    }
}

impl Shard {
    /// The records as of the last released entry.
    pub fn released_records(&mut self) -> &Records {
        let released = self.released();
        let System { records, unreleased, .. } = &mut self.system;
        unreleased.retain(|(index, _)| *index > released);
        unreleased.front().map_or(records, |(_, before)| before)
    }

    /// Applies the edits atomically. No-op edits are not logged.
    pub fn edit_system(
        &mut self,
        settings: &Settings,
        section: Section,
        mut edits: Vec<Edit>,
    ) -> CommandResult {
        assert_eq!(self.id(), SYSTEM_SHARD);
        let mut records = self.system.records.clone();
        edits.retain(|(name, value)| records.edit(section, name.clone(), value.clone()));
        if edits.is_empty() {
            return Ok(());
        }

        let sizes =
            edits.iter().map(|(name, value)| name.len() + value.as_deref().map_or(0, <[u8]>::len));
        check_bound("bytes each", sizes.clone().max().unwrap_or(0), SYSTEM_RECORD_BYTES_MAX)?;
        check_bound("bytes in all", records.bytes(), SYSTEM_BYTES_MAX)?;
        check_bound("names", records.table(section).len(), SYSTEM_RECORDS_MAX)?;
        let effect_bytes = sizes.sum::<usize>() + edits.len() * EFFECT_BYTES;
        settings.entry.check_copied(self.effects.len(), effect_bytes)?;

        self.save_system();
        for (name, value) in &edits {
            self.effects.edit_system(section, name, value.as_deref());
        }
        let before = std::mem::replace(&mut self.system.records, records);
        self.save_prior_records(before);
        self.stats.changes += 1;
        Ok(())
    }

    /// Keeps the records from before the open entry until it is released.
    pub(crate) fn save_prior_records(&mut self, before: Records) {
        let index = self.open_index();
        if self.system.unreleased.back().is_none_or(|(last, _)| *last != index) {
            self.system.unreleased.push_back((index, before));
        }
    }
}

fn check_bound(unit: &str, wanted: usize, limit: usize) -> CommandResult {
    match wanted <= limit {
        true => Ok(()),
        false => Err(CommandError::from_text(format!(
            "ERR Users and libraries are limited to {limit} {unit}, and this needs {wanted}"
        ))),
    }
}
