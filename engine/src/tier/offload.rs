//! Writes dirty values to value files, and frees the memory of the least recently used ones.
//!
//! Most keys may be cold, so random samples would find few values. A sweep takes the table segment
//! by segment instead, and selects the idler half of the values in each.

use std::ops::Range;

use super::appender::Appender;
use super::fixed::FixedCount;
use super::reference::{Flag, Reference, Slot, Summary};
use super::reservation::Pins;
use super::state::{Cursor, KeyArena, KeySpan, Tier};
use super::task::{Task, Work};
use super::{Blocking, Mode, Tiering, record};
use crate::image;
use crate::keyspace::access::{AccessClock, UNKNOWN};
use crate::keyspace::{Entry, Shard, ValueRef};
use crate::limits::{
    TIER_BATCH_BYTES, TIER_BATCH_VALUES, TIER_SLICE_SEGMENTS, TIERED_COLLECTION_BYTES_MAX,
    TIERED_KEY_BYTES_MAX, TIERED_STRING_BYTES_MAX,
};
use crate::settings::Settings;
use crate::shared::SharedBytes;
use crate::types::series::Series;
use crate::types::value::{collections, expiring, strings};

/// Sweeping stops when values take less than this part of a shard's memory.
const EXHAUSTED_DIVISOR: usize = 50;

#[derive(Default)]
pub(super) struct Offload {
    cursor: Cursor,
    pub fixed: FixedCount,
    pub pins: Pins,
    /// The size and number of the values that this sweep has left in memory.
    spared: (usize, usize),
    /// The shard's size and activity when this sweep began.
    sweep_start: Option<(usize, u64)>,
    /// The same for the last sweep, if it has left almost nothing.
    exhausted_at: Option<(usize, u64)>,
    /// Sweeps may follow each other at once. So only the first after a review ends the
    /// protection of loaded values, whose commands may be on their way.
    ages_values: bool,
    has_fresh_values: bool,
    has_unpinned: bool,
    /// The values that threads have read since the shard was last at its core.
    pub thread_loads: super::load::ThreadLoads,
    pub loads: u64,
    pub thread_misses: u64,
    /// The buffer of the last batch. A new one would cost a page fault for each page.
    spare_images: Vec<u8>,
    flush: Flush,
    batch: WriteBatch,
    pub appender: Option<Appender>,
    is_writing: bool,
    /// The last write's ticket, and the last one whose task has finished.
    last_ticket: u64,
    finished_ticket: u64,
    /// The memory that unfinished writes will free.
    leaving_bytes: usize,
    /// The shard's size after values were last written while it was being loaded.
    loading_floor_bytes: usize,
}

/// The writing of all dirty values before a checkpoint.
#[derive(Clone, Copy, Default)]
enum Flush {
    #[default]
    Idle,
    Sweeping(Cursor),
    AwaitingTicket(u64),
}

#[derive(Default)]
pub(super) struct WriteBatch {
    appender: Option<Appender>,
    keys: KeyArena,
    images: Vec<u8>,
    items: Vec<Item>,
    bytes: usize,
    leaving_bytes: usize,
    references: Vec<Reference>,
}

struct Item {
    key: KeySpan,
    ticket: u64,
    summary: Summary,
    form: u8,
    image: Range<usize>,
    /// A long string, which the core does not copy. It replaces the image.
    shared: Option<SharedBytes>,
    leaves_memory: bool,
}

/// Streams and values with deadlines have timers, so they stay in memory.
pub fn can_store(value: ValueRef<'_>) -> bool {
    match value {
        // Queries and rules find these without a key, also right after a restart.
        _ if Series::in_value(value).is_some_and(Series::has_labels_or_rules) => false,
        strings!() => value.plain_bytes() <= TIERED_STRING_BYTES_MAX,
        ValueRef::Stream(_) => false,
        _ if value.has_deadlines() => false,
        collections!() | expiring!() | ValueRef::Extension(_) => {
            value.plain_bytes() <= TIERED_COLLECTION_BYTES_MAX
        }
    }
}

impl Tiering {
    /// The memory that an entry takes with its value, and the part of that which can move to disk.
    pub fn footprint(&self, entry: &Entry) -> (usize, usize) {
        let bytes = entry.memory_bytes();
        match (entry.resident(), entry.slot().and_then(Slot::reference)) {
            (Some(value), _) if self.admits(entry.key(), value) => {
                (bytes, value.plain_bytes().min(bytes))
            }
            (None, Some(cold)) => (bytes + cold.value_bytes(), cold.value_bytes()),
            _ => (bytes, 0),
        }
    }

    pub(crate) fn admits(&self, key: &[u8], value: ValueRef<'_>) -> bool {
        value.plain_bytes() >= self.value_bytes_min
            && key.len() <= TIERED_KEY_BYTES_MAX
            && can_store(value)
    }
}

impl Shard {
    /// Whether memory can be freed, or is about to be.
    pub fn can_offload(&self, mode: Mode) -> bool {
        self.tier
            .as_ref()
            .is_some_and(|tier| tier.offload.is_busy() || !tier.offload.is_exhausted(self, mode))
    }

    /// Call when values may be written again.
    pub fn retry_offloading(&mut self) {
        if let Some(tier) = &mut self.tier {
            tier.offload.forget_exhaustion();
        }
    }

    /// The memory that writes in progress will free.
    pub fn offloading_bytes(&self) -> usize {
        self.tier.as_ref().map_or(0, |tier| tier.offload.leaving_bytes)
    }

    /// Frees about `wanted_bytes`, at once or after a write, and subtracts them. Returns whether
    /// another slice would make progress.
    pub fn offload_slice(
        &mut self,
        settings: &Settings,
        now_ms: i64,
        wanted_bytes: &mut usize,
        may_write: bool,
    ) -> bool {
        let slice = |shard: &mut Shard, tier: &mut Tier| {
            let bytes_max = tier.offload.batch.bytes + TIER_BATCH_BYTES / 8;
            for _ in 0..TIER_SLICE_SEGMENTS {
                if *wanted_bytes == 0
                    || tier.offload.batch.is_full()
                    || tier.offload.is_exhausted(shard, settings.tiering.mode)
                {
                    return false;
                }
                let is_end = shard.offload_segment(tier, settings, now_ms, wanted_bytes, may_write);
                if is_end || tier.offload.batch.bytes > bytes_max {
                    break;
                }
            }
            true
        };
        self.with_tier(slice).unwrap_or(false)
    }

    /// Advances the sweep without moving a value, so that the count of fixed memory follows the
    /// data while memory is plentiful. Call several times a second.
    pub fn count_fixed_slice(&mut self, settings: &Settings, now_ms: i64) {
        self.with_tier(|shard, tier| {
            let Offload { fixed, sweep_start, .. } = &tier.offload;
            if sweep_start.is_some() || fixed.changes != Some(shard.stats.changes) {
                _ = (0..TIER_SLICE_SEGMENTS / 4)
                    .any(|_| shard.offload_segment(tier, settings, now_ms, &mut 0, true));
            }
        });
    }

    /// Call after an eviction has freed this much.
    pub(crate) fn on_evicted(&mut self, bytes: usize) {
        if let Some(Offload { fixed, exhausted_at, .. }) =
            self.tier.as_mut().map(|it| &mut it.offload)
        {
            fixed.on_evicted(bytes);
            if let Some((size, _)) = exhausted_at {
                *size = size.saturating_sub(bytes);
            }
        }
    }

    /// Returns true at the end of a sweep.
    fn offload_segment(
        &mut self,
        tier: &mut Tier,
        settings: &Settings,
        now_ms: i64,
        wanted_bytes: &mut usize,
        may_write: bool,
    ) -> bool {
        let clock = AccessClock::new(now_ms, &settings.eviction);
        let takes_all = settings.tiering.mode == Mode::Always;
        let mut keys = KeyArena::default();
        let mut candidates = Vec::new();
        let offload = &mut tier.offload;
        if offload.sweep_start.is_none() {
            offload.sweep_start = Some((self.data_bytes, self.stats.changes + offload.loads));
            offload.fixed.changes = Some(self.stats.changes);
        }
        let is_backfilling = self.is_backfilling();
        let mut cursor = offload.cursor;
        let is_end = cursor.step(self, |db, entry| {
            offload.fixed.partial_bytes += entry.memory_bytes();
            let Some(value) =
                entry.resident().filter(|it| settings.tiering.admits(entry.key(), *it))
            else {
                return;
            };
            if is_backfilling || db != 0 || !self.is_indexed(entry) {
                offload.fixed.partial_bytes -= value.memory_bytes();
            }
            if self.must_stay(&offload.pins, db, entry)
                || !offload.may_take(entry, may_write, takes_all)
            {
                return;
            } else if *wanted_bytes == 0 {
                return offload.spare(value.memory_bytes());
            }
            let idleness = offload.idleness(entry, clock, takes_all);
            candidates.push((
                idleness,
                db,
                keys.push(entry.key()),
                value.memory_bytes(),
                entry.access(),
            ));
        });
        offload.cursor = cursor;
        candidates.sort_by_key(|it| std::cmp::Reverse(it.0));
        let count = if takes_all { candidates.len() } else { candidates.len().div_ceil(2) };
        for (rank, (idleness, db, key, bytes, access)) in candidates.into_iter().enumerate() {
            if rank < count
                && idleness.is_some()
                && *wanted_bytes > 0
                && !tier.offload.batch.is_full()
            {
                self.offload_value(tier, db, keys.get(key), true);
                *wanted_bytes = wanted_bytes.saturating_sub(bytes);
                continue;
            }
            tier.offload.spare(bytes);
            if access == UNKNOWN {
                // Replay records no time, so the value was written since the last sweep.
                self.relocate_value(db, keys.get(key), |entry| entry.set_access(clock.fresh()));
            }
        }
        if is_end {
            tier.offload.fixed.end_sweep(self.structure_bytes(is_backfilling));
            tier.offload.end_sweep(self.data_bytes, takes_all);
        }
        is_end
    }

    /// Large loads, indexes, blocked clients and checkpoints of large values need these.
    pub(super) fn must_stay(&self, pins: &Pins, db: u16, entry: &Entry) -> bool {
        pins.contains(self, entry.key())
            || self.waiters.has_queue(db, entry.key())
            || db == 0 && self.is_indexed(entry)
            || self
                .walker
                .as_ref()
                .is_some_and(|walker| walker.is_writing(self.database(db), entry.key()))
    }

    pub(super) fn offload_value(
        &mut self,
        tier: &mut Tier,
        db: u16,
        key: &[u8],
        leaves_memory: bool,
    ) {
        let freed =
            self.relocate_value(db, key, |entry| match entry.slot().and_then(Slot::reference) {
                Some(reference) => {
                    leaves_memory.then(|| entry.make_cold(tier.slot(reference, true)))
                }
                None => {
                    tier.offload.add(entry, leaves_memory);
                    None
                }
            });
        if let Some(old) = freed {
            self.garbage.add_entry(old);
        }
    }

    /// Whether the dirty values have been written since the first of these calls, which begins
    /// that.
    pub fn flush_values(&mut self) -> bool {
        let Some(Offload { flush, finished_ticket, .. }) =
            self.tier.as_mut().map(|it| &mut it.offload)
        else {
            return true;
        };
        *flush = match *flush {
            Flush::Idle => Flush::Sweeping(Cursor::default()),
            Flush::AwaitingTicket(ticket) if ticket <= *finished_ticket => Flush::Idle,
            unfinished => unfinished,
        };
        matches!(flush, Flush::Idle)
    }

    /// Advances [`Shard::flush_values`]. Returns whether another slice would make progress.
    pub fn flush_slice(&mut self, tiering: &Tiering) -> bool {
        self.with_tier(|shard, tier| shard.sweep_all(tier, tiering, false)).unwrap_or(false)
    }

    fn sweep_all(&mut self, tier: &mut Tier, tiering: &Tiering, leaves_memory: bool) -> bool {
        let bytes_max = tier.offload.batch.bytes + TIER_BATCH_BYTES / 8;
        for _ in 0..TIER_SLICE_SEGMENTS {
            let Flush::Sweeping(mut cursor) = tier.offload.flush else { return false };
            let (mut keys, mut selected) = (KeyArena::default(), Vec::new());
            let is_end = cursor.step(self, |db, entry| {
                let is_done = |slot: &Slot| {
                    slot.ticket() > tier.offload.finished_ticket
                        || !leaves_memory && slot.id().is_some()
                };
                if entry.resident().is_some_and(|it| tiering.admits(entry.key(), it))
                    && !entry.slot().is_some_and(is_done)
                {
                    selected.push((db, keys.push(entry.key())));
                }
            });
            // A segment is begun again after each batch, but only if its values are large.
            // Otherwise clients could keep it dirty for ever.
            if tier.offload.batch.is_full() || tier.offload.batch.bytes > bytes_max {
                return !tier.offload.batch.is_full();
            }
            for (db, key) in selected {
                if tier.offload.batch.bytes > 2 * TIER_BATCH_BYTES {
                    return false;
                }
                self.offload_value(tier, db, keys.get(key), leaves_memory);
            }
            tier.offload.flush = if is_end {
                Flush::AwaitingTicket(tier.offload.last_ticket)
            } else {
                Flush::Sweeping(cursor)
            };
        }
        true
    }

    /// The next write, unless one is in progress. With `awaits_more`, only a full batch.
    pub fn take_write_task(&mut self, tiering: &Tiering, awaits_more: bool) -> Option<Task> {
        self.with_tier(|shard, tier| {
            let Offload { batch, is_writing, appender, .. } = &mut tier.offload;
            if *is_writing
                || batch.items.is_empty()
                || awaits_more && batch.bytes < TIER_BATCH_BYTES / 2
                || !shard.is_divided() && !tier.upkeep.admit_write()
            {
                return None;
            }
            *is_writing = true;
            let (batch, appender) = (std::mem::take(batch), appender.take());
            tier.offload.batch.images = std::mem::take(&mut tier.offload.spare_images);
            Some(tier.task(
                shard,
                Work::Write(WriteBatch {
                    appender: Some(tier.prepare_appender(appender, tiering)),
                    ..batch
                }),
            ))
        })?
    }

    pub(super) fn finish_write(&mut self, tier: &mut Tier, batch: WriteBatch, is_written: bool) {
        let offload = &mut tier.offload;
        offload.is_writing = false;
        offload.appender = batch.appender;
        offload.spare_images = batch.images;
        offload.finished_ticket = batch.items.last().map_or(0, |item| item.ticket);
        offload.leaving_bytes -= batch.leaving_bytes;
        if !is_written {
            // The checkpoint will hold the values itself.
            offload.flush = Flush::AwaitingTicket(0);
            offload.exhausted_at = None;
            offload.sweep_start = None;
            return;
        }
        for (item, reference) in batch.items.iter().zip(batch.references) {
            let key = batch.keys.get(item.key);
            let Some((db, entry, _)) = self.find_slot(key, |slot| slot.ticket() == item.ticket)
            else {
                continue;
            };
            if item.leaves_memory && !self.must_stay(&tier.offload.pins, db, entry) {
                let old = self
                    .relocate_value(db, key, |entry| entry.make_cold(tier.slot(reference, true)));
                self.garbage.add_entry(old);
            } else {
                self.relocate_value(db, key, |entry| entry.set_slot(tier.slot(reference, false)));
                tier.offload.on_unpinned();
            }
        }
    }

    /// A shard that is being loaded may take half its share of `maxmemory`, or a little more than
    /// its keys.
    pub(super) fn loading_bytes_max(&self, settings: &Settings, shard_count: usize) -> usize {
        let floor_bytes = self.tier.as_ref().map_or(0, |tier| tier.offload.loading_floor_bytes);
        settings
            .loading_bytes_max()
            .map_or(usize::MAX, |bytes| (bytes / shard_count).max(floor_bytes + floor_bytes / 4))
    }

    /// Keeps a shard within that size. Blocks. If the disk is full, the values stay in memory.
    pub(crate) fn offload_while_loading(&mut self, settings: &Settings, shard_count: usize) {
        let (tiering, before) = (&settings.tiering, self.data_bytes);
        if before <= self.loading_bytes_max(settings, shard_count) {
            return;
        }
        self.enable_value_files(tiering);
        while !self.flush_values() {
            let has_more = self.with_tier(|shard, tier| shard.sweep_all(tier, tiering, true));
            if let Some(mut task) = self.take_write_task(tiering, has_more == Some(true)) {
                task.run();
                self.finish_task(task);
            }
        }
        self.free_slice(usize::MAX);
        self.with_tier(|shard, tier| {
            tier.offload.loading_floor_bytes = shard.data_bytes;
            tier.offload.on_review(); // Otherwise each shard would keep its buffers.
            // The log or the last checkpoint has these values too.
            tier.reclaimable_bytes += before.saturating_sub(shard.data_bytes) as u64;
        });
    }
}

impl Settings {
    /// The memory for shards that are being loaded, if they are to write their values to disk.
    #[inline]
    pub(crate) fn loading_bytes_max(&self) -> Option<usize> {
        match self.tiering.mode {
            Mode::No => None,
            _ if self.tiering.blocking != Blocking::ToReadAndWrite => None,
            Mode::Yes => Some(self.maxmemory_bytes as usize / 2).filter(|bytes| *bytes > 0),
            Mode::Always => Some(0),
        }
    }
}

impl Offload {
    /// Tickets go on, since keys may still carry old ones.
    pub(super) fn successor(&self) -> Offload {
        Offload {
            last_ticket: self.last_ticket,
            finished_ticket: self.last_ticket,
            ..Offload::default()
        }
    }

    pub(crate) fn on_review(&mut self) {
        if std::mem::take(&mut self.has_fresh_values) {
            self.ages_values = true;
            self.exhausted_at = None;
        }
        if !self.is_busy() {
            (self.spare_images, self.batch) = Default::default();
            self.appender.iter_mut().for_each(Appender::free_buffer);
        }
    }

    /// Call when values that a load or a write has kept in memory may leave.
    pub(crate) fn on_unpinned(&mut self) {
        self.exhausted_at = None;
        self.has_unpinned = self.sweep_start.is_some();
    }

    pub(super) fn is_busy(&self) -> bool {
        self.last_ticket > self.finished_ticket
    }

    /// Values may leave again for reasons that no counter shows, such as a dropped index.
    pub(crate) fn forget_exhaustion(&mut self) {
        self.exhausted_at = None;
        self.fixed.changes = None;
    }

    /// False for a value that is being written, or that no further sweep could move at present.
    fn may_take(&mut self, entry: &Entry, may_write: bool, takes_all: bool) -> bool {
        let Some(slot) = entry.slot() else { return may_write };
        if takes_all && slot.has(Flag::Fresh) {
            self.age(slot);
            return false;
        }
        // A sweep that waited for a write would keep its batch from being submitted.
        slot.ticket() <= self.finished_ticket && (may_write || slot.id().is_some())
    }

    /// The highest goes first. `None` if this sweep spares the value.
    fn idleness(&mut self, entry: &Entry, clock: AccessClock, takes_all: bool) -> Option<u32> {
        if let Some(slot) = entry.slot() {
            let was_spared = slot.set(Flag::Spared, slot.has(Flag::Fresh));
            if slot.has(Flag::Fresh) {
                // Its time of access is old, although a command is about to use it.
                if was_spared {
                    self.age(slot);
                }
                return was_spared.then_some(0);
            }
        }
        match clock.frequency(entry.access()) {
            _ if entry.access() == UNKNOWN && !takes_all => None,
            Some(frequency) => Some(u32::MAX - frequency),
            None => Some(clock.idle_s(entry.access()).saturating_add(1)),
        }
    }

    fn age(&mut self, fresh: &Slot) {
        fresh.set(Flag::Fresh, !self.ages_values);
        self.has_fresh_values = true;
    }

    fn spare(&mut self, bytes: usize) {
        self.spared = (self.spared.0 + bytes, self.spared.1 + 1);
    }

    fn end_sweep(&mut self, data_bytes: usize, takes_all: bool) {
        self.ages_values = false;
        let (bytes, count) = std::mem::take(&mut self.spared);
        let is_exhausted = count == 0 || !takes_all && bytes < data_bytes / EXHAUSTED_DIVISOR;
        // The sweep may have passed values that have become free to leave since.
        let is_exhausted = is_exhausted && !std::mem::take(&mut self.has_unpinned);
        let remaining_bytes = data_bytes.saturating_sub(self.leaving_bytes);
        let start = self.sweep_start.take().filter(|_| is_exhausted);
        self.exhausted_at = start.map(|(size, activity)| (size.min(remaining_bytes), activity));
    }

    fn is_exhausted(&self, shard: &Shard, mode: Mode) -> bool {
        self.exhausted_at.is_some_and(|(size, activity)| {
            let changes_max = if mode == Mode::Always { 0 } else { shard.key_count() / 8 };
            (shard.stats.changes + self.loads).abs_diff(activity) <= changes_max
                && shard.data_bytes.saturating_sub(self.leaving_bytes)
                    <= size + size / EXHAUSTED_DIVISOR
        })
    }

    fn add(&mut self, entry: &mut Entry, leaves_memory: bool) {
        let batch = &mut self.batch;
        let value = entry.resident().expect("a value without a reference is in memory");
        let shared = if let ValueRef::Raw(text) = value { text.shared().cloned() } else { None };
        let (start, (stored, form)) = (batch.images.len(), record::stored_form(value));
        if shared.is_none() {
            image::write(stored, &mut batch.images);
        }
        let image = start..batch.images.len();
        let leaving_bytes = if leaves_memory { value.memory_bytes() } else { 0 };
        batch.bytes += entry.key().len() + shared.as_ref().map_or(image.len(), |it| it.len());
        batch.leaving_bytes += leaving_bytes;
        self.leaving_bytes += leaving_bytes;
        self.last_ticket += 1;
        let (key, summary) = (batch.keys.push(entry.key()), Summary::of(stored));
        batch.items.push(Item {
            key,
            ticket: self.last_ticket,
            summary,
            form,
            image,
            shared,
            leaves_memory,
        });
        entry.set_slot(Slot::writing(self.last_ticket));
    }
}

impl WriteBatch {
    fn is_full(&self) -> bool {
        self.bytes >= TIER_BATCH_BYTES || self.items.len() >= TIER_BATCH_VALUES
    }

    /// Blocks.
    pub(super) fn write(&mut self) -> Result<u64, String> {
        let appender = self.appender.as_mut().expect("a task has the appender");
        let images = std::mem::take(&mut self.images);
        for item in &mut self.items {
            let long = item.shared.take().map(|text| [&[image::STRING], &text[..]].concat());
            self.references.push(appender.add_image(
                item.summary,
                item.form,
                long.as_deref().unwrap_or(&images[item.image.clone()]),
            )?);
        }
        self.images = images;
        self.images.clear();
        appender.flush()
    }
}
