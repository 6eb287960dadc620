//! Decides from the result of the archiver's step when the next one starts.

use archive::archiver::{Need, Written};
use archive::catalogue::Catalogue;
use base::directory::orders::ArchiveStep;

use super::{Archiving, short_pause_ns};
use crate::context::Context;

impl Archiving {
    /// Handles a finished step. Returns what the base backup in progress needs next.
    pub fn on_step(&mut self, context: &Context, step: Box<ArchiveStep>) -> Need {
        (self.is_step_running, self.due_ns) = (false, 0);
        if std::mem::take(&mut self.is_step_obsolete) {
            return Need::Nothing;
        }
        if step.situation.shard_count != context.shard_count() {
            self.last_step = Some(step);
            return Need::Nothing;
        }
        let stored = step.archiver.stored.as_ref();
        self.failed_steps = if step.has_access { 0 } else { self.failed_steps + 1 };
        self.empty_steps = if stored.is_none() { self.empty_steps + 1 } else { 0 };
        let is_healthy = step.result.is_ok() && stored.is_some_and(Catalogue::is_whole);
        let (need, has_more) = step.result.clone().unwrap_or_default();
        let object_bytes = step.situation.policy.object_bytes as u64;
        // Entries go first, and so does a base without which nothing can be restored.
        let may_yield = is_healthy
            && !has_filled_object(self.figures.written, step.archiver.written, object_bytes);
        let pause_ns = match need {
            Need::Step if has_more => {
                let free_ns = context.charge_background_io(object_bytes);
                if may_yield { free_ns - context.now.mono_ns } else { 0 }
            }
            _ if has_more => 0,
            Need::Checkpoint(_) if need != self.backup_need => short_pause_ns(context),
            Need::Checkpoint(_) => 10 * short_pause_ns(context),
            _ if !is_healthy => step.settings.every_ms * 1_000_000,
            Need::Nothing | Need::Step | Need::Cut => u64::MAX,
        };
        self.next_step_ns = self.next_step_ns.min(context.now.mono_ns.saturating_add(pause_ns));
        self.backup_need = need;
        self.record_step_result(&step);
        self.last_step = Some(step);
        need
    }
}

/// Whether more entries may be waiting. Under steady writes, every step stores a few.
fn has_filled_object(before: Written, after: Written, object_bytes: u64) -> bool {
    after.entry_bytes.saturating_sub(before.entry_bytes) >= object_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_log_object_exempts_a_base_from_yielding() {
        let before = Written { objects: 7, entry_bytes: 5_000, stored_bytes: 0 };
        let after = |bytes: u64| Written { objects: 8, entry_bytes: 5_000 + bytes, ..before };
        assert!(!has_filled_object(before, after(999), 1_000));
        assert!(has_filled_object(before, after(1_000), 1_000));
    }
}
