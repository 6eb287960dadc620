//! Keeps resident memory near used memory (ADR 71).
//!
//! A core that has been active compares the two once a second. If too much is wasted, it makes a
//! pass over its shards in short slices, and returns its free pages to the system.

use base::machine::host::Heap;
use engine::defrag::{Defrag, DefragCounts};

use crate::context::Context;
use crate::mesh::message::Message;
use crate::metrics::defrag::DefragStats;
use crate::store::Store;

const CHECK_PERIOD_NS: u64 = 1_000_000_000;
/// A core's buffers, stack and partly filled pages, which do not count as waste.
const CORE_OVERHEAD_BYTES: u64 = 10 << 20;
/// The usual slice. After long turns it is longer, to keep the share of time.
const SLICE_NS: u64 = 200_000;
const SLICE_NS_MAX: u64 = 1_000_000;
/// A trim takes up to 3 ms. A check makes at most one for every `TRIMMED_BYTES_MIN` of waste.
const TRIM_PERIOD_NS: u64 = 10_000_000;
const TRIMMED_BYTES_MIN: u64 = 4 << 20;
const STEP_ALLOCATIONS_MAX: usize = 10_000;
/// Waste that a pass could not remove is retried after this many times its duration, so that futile
/// passes cost 0.5 %.
const RETRY_FACTOR: u64 = 200;
/// New waste, or data moved by a pass, is significant from used memory divided by this.
const SIGNIFICANT_DIVISOR: u64 = 32;
const SIGNIFICANT_BYTES_MIN: u64 = 1 << 20;

#[derive(Default)]
pub(crate) struct Defragmenter {
    due_ns: u64,
    /// False while the core is idle and nothing is wasted, so that it sets no timer.
    is_armed: bool,
    /// The most that this core has used since it last reported a decrease.
    peak_bytes: u64,
    /// Calls of [`Heap::trim`] in the current check.
    trims: u64,
    /// The size of the shards that have left, less the pages that this thread has given up since.
    departed_bytes: u64,
    pass: Option<Pass>,
    history: PassHistory,
    totals: DefragStats,
}

struct Pass {
    defrag: Defrag,
    /// The shards left to do; the last is in progress.
    shards: Vec<u16>,
    cpu_percent: u64,
    began_ns: u64,
    last_slice_ns: u64,
    spent_ns: u64,
}

/// Decides whether another pass is worth its cost. Waste may be memory that no pass can move.
#[derive(Default)]
struct PassHistory {
    /// The least waste since the last pass began; 0 if that pass moved much.
    floor_bytes: u64,
    /// The core's count of changes when it began.
    changes: u64,
    retry_ns: u64,
}

impl PassHistory {
    /// When to start the next pass; `None` if there is no reason.
    fn next_pass_ns(&mut self, wasted: u64, used: u64, changes: u64) -> Option<u64> {
        self.floor_bytes = self.floor_bytes.min(wasted);
        match is_significant(wasted - self.floor_bytes, used) {
            true => Some(0),
            false => (changes != self.changes).then_some(self.retry_ns),
        }
    }

    fn on_pass_began(&mut self, wasted: u64, changes: u64) {
        self.floor_bytes = wasted;
        self.changes = changes;
    }

    fn on_pass_ended(&mut self, moved_much: bool, now_ns: u64, spent_ns: u64) {
        if moved_much {
            self.floor_bytes = 0;
        }
        self.retry_ns = now_ns + spent_ns * RETRY_FACTOR;
    }
}

fn is_significant(bytes: u64, used: u64) -> bool {
    bytes >= (used / SIGNIFICANT_DIVISOR).max(SIGNIFICANT_BYTES_MIN)
}

impl Defragmenter {
    /// Ends the current pass at its next step.
    pub(super) fn end_pass(&mut self) {
        self.pass.iter_mut().for_each(|pass| pass.shards.clear());
    }

    /// Gives up as many pages as a departed shard has. Only a page's owner reuses what is freed in
    /// it, so overwriting the shard's keys would otherwise double their memory.
    pub(super) fn give_up(&mut self, bytes: u64) {
        self.departed_bytes += bytes;
        self.due_ns = 0;
    }

    /// Called in every turn.
    #[inline]
    pub(crate) fn is_due(&mut self, now_ns: u64) -> bool {
        self.is_armed = true;
        now_ns >= self.due_ns
    }

    #[inline]
    pub(crate) fn wake_ns(&self) -> u64 {
        if self.is_armed { self.due_ns } else { u64::MAX }
    }

    #[cold]
    pub(crate) fn drive(&mut self, context: &mut Context, store: &mut Store, core_bytes: u64) {
        let Some(heap) = context.host.heap() else { return self.due_ns = u64::MAX };
        heap.note_used(context.id, core_bytes);
        if self.departed_bytes >= SIGNIFICANT_BYTES_MIN {
            self.departed_bytes = match heap.give_up_pages() {
                0 => 0,
                bytes => self.departed_bytes.saturating_sub(bytes),
            };
            return self.due_ns = context.now.mono_ns + SLICE_NS;
        }
        self.departed_bytes = 0;
        self.peak_bytes = self.peak_bytes.max(core_bytes);
        if self.peak_bytes - core_bytes >= SIGNIFICANT_BYTES_MIN {
            // Other cores computed waste from this core's old, higher usage, and may have missed
            // some.
            self.peak_bytes = core_bytes;
            wake_other_cores(context);
        }
        self.due_ns = context.now.mono_ns + CHECK_PERIOD_NS;
        if self.pass.is_none() {
            self.check_waste(context, store, heap);
        }
        let Some(pass) = &mut self.pass else { return };
        if let Some(next_ns) = pass.run_slice(context, store) {
            return self.due_ns = next_ns;
        }
        let moved_much = is_significant(pass.defrag.counts.moved_bytes, core_bytes);
        self.history.on_pass_ended(moved_much, context.now.mono_ns, pass.spent_ns);
        self.totals =
            DefragStats { cpu_percent: 0, current_ms: 0, ..self.stats(context.now.mono_ns) };
        self.pass = None;
        self.due_ns = context.now.mono_ns + CHECK_PERIOD_NS / 2;
    }

    fn check_waste(&mut self, context: &mut Context, store: &Store, heap: &dyn Heap) {
        let (used, resident) = heap.used_and_resident();
        let wasted =
            resident.saturating_sub(used + CORE_OVERHEAD_BYTES * context.config.cores as u64);
        let changes = store.shards.in_use().map(|shard| shard.stats.changes).sum();
        let (settings, now_ns) = (context.config.defrag, context.now.mono_ns);
        let next_ns = self.history.next_pass_ns(wasted, used, changes);
        let percent = settings.effort(wasted, used).filter(|_| settings.is_on);
        // Return free pages even with defragmentation off. Bounded, as a busy core always has more.
        if self.trims * TRIMMED_BYTES_MIN < wasted && heap.trim() {
            self.due_ns = now_ns + TRIM_PERIOD_NS;
            self.trims += 1;
            return;
        }
        // Other threads may still be freeing blocks in this core's pages.
        self.is_armed = wasted >= TRIMMED_BYTES_MIN || percent.is_some() && next_ns.is_some();
        self.trims = 0;
        let Some(percent) = percent.filter(|_| next_ns.is_some_and(|at| at <= now_ns)) else {
            return;
        };
        if next_ns == Some(0) {
            wake_other_cores(context);
        }
        self.history.on_pass_began(wasted, changes);
        self.pass = Some(Pass {
            defrag: Defrag::new(heap.should_move()),
            shards: context.local_shards().collect(),
            cpu_percent: percent,
            began_ns: now_ns,
            last_slice_ns: now_ns,
            spent_ns: 0,
        });
    }

    pub(crate) fn reset_stats(&mut self) {
        self.totals = DefragStats::default();
    }

    pub(crate) fn stats(&self, now_ns: u64) -> DefragStats {
        let mut stats = self.totals;
        if let Some(pass) = &self.pass {
            let DefragCounts { hits, misses, key_hits, key_misses, .. } = pass.defrag.counts;
            let current_ms = now_ns.saturating_sub(pass.began_ns) / 1_000_000;
            stats.add(&DefragStats {
                counts: [hits, misses, key_hits, key_misses],
                cpu_percent: pass.cpu_percent,
                current_ms,
                total_ms: stats.total_ms + current_ms,
            });
        }
        stats
    }
}

impl Pass {
    /// Returns the time of the next slice; `None` at the end.
    fn run_slice(&mut self, context: &Context, store: &mut Store) -> Option<u64> {
        let settings = context.config.defrag;
        let began_ns = context.host.monotonic_ns();
        let earned_ns = began_ns.saturating_sub(self.last_slice_ns) * self.cpu_percent / 100;
        // Deduct a margin for the last step's overrun, or each slice would earn a longer one.
        let allowed_ns = earned_ns.saturating_sub(SLICE_NS).clamp(SLICE_NS, SLICE_NS_MAX);
        let (spent_before_ns, mut spent_ns) = (self.spent_ns, 0);
        while spent_ns < allowed_ns {
            let shard = *self.shards.last().filter(|_| settings.is_on)?;
            let Some(shard_data) = store.shards.get_mut(shard.into()) else { break };
            if self.defrag.step(shard_data, settings.step_allocations.min(STEP_ALLOCATIONS_MAX)) {
                self.shards.pop();
            }
            spent_ns = context.host.monotonic_ns() - began_ns;
            self.spent_ns = spent_before_ns + spent_ns;
        }
        self.last_slice_ns = began_ns;
        Some(began_ns + spent_ns.clamp(SLICE_NS, 2 * SLICE_NS_MAX) * 100 / self.cpu_percent)
    }
}

/// Idle cores may own pages that this core has freed, or data in the pages that it empties.
fn wake_other_cores(context: &mut Context) {
    for core in context.other_cores() {
        context.outbox.send(core, Message::CheckHeap);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waste_that_cannot_be_moved_causes_few_passes() {
        const MB: u64 = 1 << 20;
        let mut history = PassHistory::default();
        assert_eq!(history.next_pass_ns(100 * MB, 320 * MB, 0), Some(0));
        history.on_pass_began(100 * MB, 0);
        history.on_pass_ended(true, 1000, 10);
        assert_eq!(history.next_pass_ns(60 * MB, 320 * MB, 0), Some(0));
        history.on_pass_began(60 * MB, 0);
        history.on_pass_ended(false, 2000, 10);
        assert_eq!(history.next_pass_ns(90 * MB, 320 * MB, 1), Some(0), "deleted behind the pass");
        assert_eq!(history.next_pass_ns(60 * MB, 320 * MB, 0), None);
        assert_eq!(history.next_pass_ns(69 * MB, 320 * MB, 1), Some(4000));
        assert_eq!(history.next_pass_ns(40 * MB, 320 * MB, 0), None);
        assert_eq!(history.next_pass_ns(50 * MB, 320 * MB, 0), Some(0));
    }
}
