//! Background work on a shard's value files: cleaning, scrubbing, and loading once tiering is off.
//!
//! Records have no keys. So each *pass* selects some files, sweeps the shard for the keys that
//! refer to them, and has a thread read their records in file order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::appender::Appender;
use super::read::{Read, read_sorted};
use super::reference::{Flag, Reference};
use super::state::{Cursor, KeyArena, KeySpan, Tier};
use super::store::ValueFile;
use super::task::{Task, TaskReport, Work};
use super::{Mode, Tiering};
use crate::hash::Hasher64;
use crate::keyspace::{Entry, Shard};
use crate::limits::{TIER_BATCH_BYTES, TIER_BATCH_VALUES, TIER_SLICE_SEGMENTS};
use crate::settings::Settings;
use crate::value::limits::EncodingLimits;

/// Cleaning begins when this part of the files is garbage.
const GARBAGE_DIVISOR: u64 = 3;
const LOW_SPACE_GARBAGE_DIVISOR: u64 = 12;
/// With this much garbage, each write waits for some batches of cleaning. That bounds the disk
/// space.
const GARBAGE_PERCENT_MAX: u64 = 40;
const BATCHES_PER_WRITE: u8 = 2;
/// A pass takes about this part of the live records, which bounds the memory of its keys.
const PASS_DIVISOR: u64 = 16;
const PASS_KEY_BYTES_MAX: usize = 256 << 20;
/// A shard without values to offload is examined again after this many reviews.
const EXHAUSTION_REVIEWS: u64 = 64;

#[derive(Default)]
pub(super) struct Upkeep {
    pass: Option<Box<Pass>>,
    is_on_thread: bool,
    /// While writes wait for cleaning: its batches since the last write.
    lead_batches: Option<u8>,
    /// Survivors of cleaning tend to live long, so they get files of their own.
    appender: Option<Appender>,
    /// The files of the last passes, each with its live bytes then. Another pass would achieve
    /// nothing until those change: the rest is unreadable, or belongs to another shard.
    settled: BTreeMap<u64, u64>,
    /// Whether the sweep in progress, or the last one, may have left a cold value.
    pub has_seen_cold: bool,
    /// When each file was last scrubbed, and its count of damage reports then.
    last_scrubs: BTreeMap<u64, (u64, u64)>,
    next_scrub_ms: Option<u64>,
    reviews: u64,
    /// As of the last review.
    is_space_low: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Clean,
    Scrub,
    Load { keeps_references: bool },
}

pub(super) struct Pass {
    purpose: Purpose,
    _cleaning_token: Option<Arc<()>>,
    /// Ascending.
    files: Vec<u64>,
    /// `None` once the sweep has ended.
    cursor: Option<Cursor>,
    keys: KeyArena,
    records: Vec<(Reference, KeySpan)>,
    is_sorted: bool,
    appender: Appender,
    decoding: (EncodingLimits, Hasher64),
    /// The results of the last batch.
    reads: Vec<Read>,
    moves: Vec<(KeySpan, Reference, Reference)>,
}

impl Shard {
    /// Releases empty files, and begins a pass if one is due. Call several times a second. Cleaning
    /// copies at most `spare_disk_bytes`. Returns whether two checkpoints should follow.
    pub fn review_value_files(
        &mut self,
        settings: &Settings,
        now_ms: u64,
        spare_disk_bytes: u64,
    ) -> bool {
        let Some(tier) = &mut self.tier else { return false };
        let (tiering, is_off) = (&settings.tiering, settings.tiering.writable_store().is_none());
        tier.release_files(tiering);
        tier.offload.on_review();
        tier.upkeep.reviews += 1;
        tier.upkeep.is_space_low = tier.is_space_low(spare_disk_bytes);
        if tier.upkeep.reviews.is_multiple_of(EXHAUSTION_REVIEWS) {
            tier.offload.forget_exhaustion();
            tier.upkeep.settled.clear();
        }
        let is_idle = tier.upkeep.pass.is_none() && !tier.upkeep.is_on_thread;
        if is_off
            && is_idle
            && tier.files.is_empty()
            && tier.wanted.is_empty()
            && !tier.offload.is_busy()
            && self.walker.is_none()
        {
            return self.tier.take().is_some();
        }
        if is_idle
            && let Some((purpose, mut files)) = tier.select(tiering, now_ms, spare_disk_bytes)
        {
            files.sort_unstable();
            let appender = tier.upkeep.appender.take();
            let decoding = (settings.encoding, self.databases[0].table.hasher().clone());
            let appender = tier.prepare_appender(appender, tiering);
            let cursor = Some(Cursor::default());
            let (keys, records, is_sorted, reads, moves) = Default::default();
            tier.upkeep.pass = Some(Box::new(Pass {
                purpose,
                _cleaning_token: (purpose == Purpose::Clean)
                    .then(|| Arc::clone(&tier.store.cleaning_token)),
                files,
                cursor,
                keys,
                records,
                is_sorted,
                appender,
                decoding,
                reads,
                moves,
            }));
            tier.upkeep.has_seen_cold = false;
        }
        let is_due = tier.reclaimable_bytes
            > (tier.usage().live_bytes / 8).max(tiering.file_bytes_min / 2)
            || tier.reclaimable_bytes > 0
                && tier.upkeep.pass.is_none()
                && !tier.upkeep.is_on_thread
                && tier.is_space_low(spare_disk_bytes);
        is_due && std::mem::take(&mut tier.reclaimable_bytes) > 0
    }

    /// Whether writes wait for cleaning, or disk space is low.
    pub fn is_upkeep_urgent(&self) -> bool {
        self.tier
            .as_ref()
            .is_some_and(|it| it.upkeep.lead_batches.is_some() || it.upkeep.is_space_low)
    }

    /// Advances the pass. Returns its next task, and whether another slice would make progress.
    pub fn upkeep_slice(&mut self) -> (Option<Task>, bool) {
        let slice = |shard: &mut Shard, tier: &mut Tier| {
            let Some(mut pass) = tier.upkeep.pass.take_if(|_| !shard.is_divided()) else {
                return (None, false);
            };
            (0..TIER_SLICE_SEGMENTS).for_each(|_| shard.collect_segment(tier, &mut pass));
            if pass.cursor.is_some() {
                tier.upkeep.pass = Some(pass);
                return (None, true);
            }
            let usage = tier.usage();
            let is_behind = pass.purpose == Purpose::Clean
                && !pass.records.is_empty()
                && 100 * usage.garbage_bytes() > GARBAGE_PERCENT_MAX * usage.file_bytes;
            tier.upkeep.lead_batches =
                is_behind.then(|| tier.upkeep.lead_batches.unwrap_or(0).saturating_add(1));
            if !pass.records.is_empty() {
                tier.upkeep.is_on_thread = true;
                return (Some(tier.task(shard, Work::Upkeep(pass))), false);
            }
            let files = pass
                .files
                .iter()
                .filter_map(|id| tier.files.get(id))
                .filter(|_| pass.purpose != Purpose::Scrub);
            tier.upkeep.settled.extend(files.map(|file| (file.id, file.live_bytes.load(Relaxed))));
            tier.cold_token.take_if(|_| !tier.upkeep.has_seen_cold);
            pass.appender.free_buffer();
            tier.upkeep.appender = Some(pass.appender);
            (None, false)
        };
        self.with_tier(slice).unwrap_or_default()
    }

    fn collect_segment(&mut self, tier: &mut Tier, pass: &mut Pass) {
        let Some(cursor) = &mut pass.cursor else { return };
        let mut released = Vec::new();
        let is_end = cursor.step(self, |db, entry| {
            tier.upkeep.has_seen_cold |= entry.is_cold();
            let slot = entry.slot().filter(|it| {
                it.id().is_some_and(|(file, _)| pass.files.binary_search(&file).is_ok())
            });
            let Some(slot) = slot
                .filter(|it| !it.has(Flag::Unreadable) && pass.keys.bytes() < PASS_KEY_BYTES_MAX)
            else {
                return;
            };
            match pass.purpose {
                Purpose::Load { keeps_references: true } if !entry.is_cold() => {}
                Purpose::Load { .. } if !entry.is_cold() => {
                    released.push((db, pass.keys.push(entry.key())))
                }
                _ => pass
                    .records
                    .extend(slot.reference().map(|it| (it, pass.keys.push(entry.key())))),
            }
        });
        for (db, key) in released {
            self.relocate_value(db, pass.keys.get(key), Entry::clear_slot);
        }
        pass.cursor.take_if(|_| is_end);
    }

    pub(super) fn finish_upkeep(&mut self, tier: &mut Tier, mut pass: Box<Pass>, is_written: bool) {
        for read in pass.reads.drain(..) {
            let (key, id) = (read.key.clone(), read.reference.id());
            self.install(tier, read, true);
            if pass.purpose == (Purpose::Load { keeps_references: false })
                && let Some((db, ..)) = self.find_slot(&key, |slot| slot.id() == Some(id))
            {
                self.relocate_value(db, &key, Entry::clear_slot);
            }
        }
        for (key, old, new) in pass.moves.drain(..).filter(|_| is_written) {
            let key = pass.keys.get(key);
            let Some((db, entry, slot)) = self.find_slot(key, |slot| slot.id() == Some(old.id()))
            else {
                continue;
            };
            let was_loading = slot.has(Flag::Loading) || slot.has(Flag::Unreadable);
            let slot = tier.slot(new, entry.is_cold());
            // The result of a read of the old record will be dropped.
            tier.wanted.extend(self.relocate_value(db, key, |entry| {
                entry.set_slot(slot);
                was_loading.then(|| entry.begin_load()).flatten()
            }));
        }
        if !is_written {
            pass.records.clear();
        }
        tier.upkeep.pass = Some(pass);
        tier.upkeep.is_on_thread = false;
    }
}

impl Upkeep {
    /// Whether a write may begin now.
    pub(crate) fn admit_write(&mut self) -> bool {
        let is_admitted = self.lead_batches.is_none_or(|count| count >= BATCHES_PER_WRITE);
        self.lead_batches = self.lead_batches.map(|count| if is_admitted { 0 } else { count });
        is_admitted
    }
}

impl Tier {
    /// The kept checkpoints refer to a damaged record or a missing file.
    pub(super) fn require_checkpoints(&mut self) {
        self.reclaimable_bytes = u64::MAX / 2;
    }

    fn release_files(&mut self, tiering: &Tiering) {
        let is_off = tiering.writable_store().is_none();
        for appender in
            [&mut self.offload.appender, &mut self.upkeep.appender].into_iter().flatten()
        {
            let should_end = |file: &Arc<ValueFile>| {
                file.is_missing.load(Relaxed)
                    || file.size_bytes.load(Relaxed)
                        > tiering.file_bytes_min / 4 + 2 * file.live_bytes.load(Relaxed)
            };
            if is_off || appender.file.as_ref().is_some_and(should_end) {
                appender.close();
            }
        }
        let mut has_replaced_missing = false;
        self.files.retain(|_, file| {
            let is_used = file.is_open.load(Relaxed) || file.live_bytes.load(Relaxed) > 0;
            self.reclaimable_bytes += if is_used { 0 } else { file.size_bytes.load(Relaxed) };
            has_replaced_missing |= !is_used && file.is_missing.load(Relaxed);
            is_used
        });
        if has_replaced_missing {
            self.require_checkpoints();
        }
        self.upkeep.settled.retain(|id, live| {
            self.files.get(id).is_some_and(|it| it.live_bytes.load(Relaxed) == *live)
        });
        self.upkeep.last_scrubs.retain(|id, _| self.files.contains_key(id));
    }

    /// The purpose and the files of the next pass.
    fn select(
        &mut self,
        tiering: &Tiering,
        now_ms: u64,
        spare_disk_bytes: u64,
    ) -> Option<(Purpose, Vec<u64>)> {
        let usage = self.usage();
        let pass_bytes = (usage.live_bytes / PASS_DIVISOR).max(tiering.file_bytes_min);
        let keeps_references = tiering.has_incremental_checkpoints;

        if tiering.mode == Mode::No && (self.cold_token.is_some() || !keeps_references) {
            let (files, _) = take_files(
                self.unsettled_files()
                    .filter(|it| !keeps_references || it.cold_count.load(Relaxed) > 0),
                2 * pass_bytes,
            );
            // A pass without files proves that nothing is cold.
            if !files.is_empty() || usage.cold_count == 0 && self.cold_token.is_some() {
                return Some((Purpose::Load { keeps_references }, files));
            }
        }
        let missing = self
            .unsettled_files()
            .filter(|it| it.is_missing.load(Relaxed) && !it.is_open.load(Relaxed));
        if let (files, 1..) = take_files(missing, pass_bytes) {
            return Some((Purpose::Clean, files));
        }
        if let Some(files) = self.select_for_scrub(tiering, now_ms, pass_bytes) {
            return Some((Purpose::Scrub, files));
        }
        Some((Purpose::Clean, self.select_for_cleaning(tiering, pass_bytes, spare_disk_bytes)?))
    }

    fn select_for_cleaning(
        &self,
        tiering: &Tiering,
        pass_bytes: u64,
        spare_disk_bytes: u64,
    ) -> Option<Vec<u64>> {
        let usage = self.usage();
        let divisor = if self.is_space_low(spare_disk_bytes) {
            LOW_SPACE_GARBAGE_DIVISOR
        } else {
            GARBAGE_DIVISOR
        };
        if tiering.writable_store().is_none()
            || usage.garbage_bytes() < (usage.file_bytes / divisor).max(tiering.file_bytes_min / 4)
        {
            return None;
        }
        // However many shards clean at once, their shares add up to less than twice the spare
        // space.
        let share_bytes =
            spare_disk_bytes / (Arc::strong_count(&self.store.cleaning_token) as u64).pow(2);
        let live_percent = |file: &ValueFile| {
            100 * file.live_bytes.load(Relaxed) / file.size_bytes.load(Relaxed).max(1)
        };
        let is_worthwhile = |file: &&Arc<ValueFile>| {
            !file.is_open.load(Relaxed) && live_percent(file) < 100 - 100 / divisor
        };
        let mut files = Vec::from_iter(self.unsettled_files().filter(is_worthwhile));
        let mut left_bytes = share_bytes;
        files.sort_by_cached_key(|file| live_percent(file));
        files.retain(|file| {
            left_bytes
                .checked_sub(file.live_bytes.load(Relaxed))
                .map(|rest| left_bytes = rest)
                .is_some()
        });
        Some(take_files(files.into_iter(), pass_bytes).0).filter(|it| !it.is_empty())
    }

    fn is_space_low(&self, spare_disk_bytes: u64) -> bool {
        let usage = self.store.usage();
        spare_disk_bytes < usage.reserve_bytes() + usage.file_bytes / 16
    }

    fn unsettled_files(&self) -> impl Iterator<Item = &Arc<ValueFile>> {
        self.files.values().filter(|file| !self.upkeep.settled.contains_key(&file.id))
    }

    fn select_for_scrub(
        &mut self,
        tiering: &Tiering,
        now_ms: u64,
        pass_bytes: u64,
    ) -> Option<Vec<u64>> {
        let live_bytes = self.usage().live_bytes;
        let Upkeep { last_scrubs, next_scrub_ms, .. } = &mut self.upkeep;
        let period_ms = tiering.scrub_period_s * 1000;
        let due_ms = next_scrub_ms.get_or_insert(now_ms + period_ms / PASS_DIVISOR);
        *due_ms = (*due_ms).min(now_ms + period_ms);
        let last_scrub = |file: &ValueFile| last_scrubs.get(&file.id).copied().unwrap_or_default();
        let is_due = period_ms > 0 && now_ms >= *due_ms;
        let mut files = Vec::from_iter(
            self.files
                .values()
                .filter(|file| is_due || file.damage_reports.load(Relaxed) > last_scrub(file).1),
        );
        // Each process starts elsewhere, so that frequent restarts starve no file.
        files.sort_by_key(|file| (last_scrub(file).0, (file.id ^ self.id).reverse_bits()));
        let (files, bytes) = take_files(files.into_iter(), pass_bytes);
        last_scrubs.extend(
            files.iter().map(|id| (*id, (now_ms, self.files[id].damage_reports.load(Relaxed)))),
        );
        if is_due {
            *due_ms = now_ms
                + (u128::from(period_ms) * u128::from(bytes) / u128::from(live_bytes.max(1)))
                    as u64;
        }
        if !is_due && !files.is_empty() {
            // The damaged record may be one that only checkpoints still refer to.
            self.require_checkpoints();
        }
        (bytes > 0).then_some(files)
    }
}

/// The first files that have `bytes` of live records, and their actual sum.
fn take_files<'a>(
    mut files: impl Iterator<Item = &'a Arc<ValueFile>>,
    bytes: u64,
) -> (Vec<u64>, u64) {
    let (mut ids, mut sum) = (Vec::new(), 0);
    while sum < bytes
        && let Some(file) = files.next()
    {
        ids.push(file.id);
        sum += file.live_bytes.load(Relaxed);
    }
    (ids, sum)
}

impl Pass {
    /// Blocks. Returns the bytes written.
    pub(crate) fn run_batch(&mut self, report: &mut TaskReport) -> Result<u64, String> {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.records.sort_unstable_by_key(|(reference, _)| std::cmp::Reverse(reference.id()));
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut error = None;
        while bytes < TIER_BATCH_BYTES
            && batch.len() < TIER_BATCH_VALUES
            && let Some(record) = self.records.pop()
        {
            bytes += record.0.value_bytes();
            batch.push(record);
        }
        let references = Vec::from_iter(batch.iter().map(|(reference, _)| reference));
        read_sorted(&Arc::clone(&self.appender.store), &references, |at, content| {
            let ((reference, key), (limits, hasher)) = (&batch[at], &self.decoding);
            match (content, self.purpose) {
                (Ok(_), Purpose::Scrub) => report.scrubbed_bytes += u64::from(reference.len),
                (Ok(_), Purpose::Clean) if error.is_some() => {}
                (Ok(content), Purpose::Clean) => match self
                    .appender
                    .add(reference.summary, |out| out.extend_from_slice(&content))
                {
                    Ok(new) => self.moves.push((*key, reference.clone(), new)),
                    Err(cause) => error = Some(cause),
                },
                (content, _) => {
                    let mut read = Read::new(self.keys.get(*key), reference.clone());
                    read.result =
                        content.and_then(|it| reference.entry_of(&read.key, &it, limits, hasher));
                    report.read_errors.extend(read.result.as_ref().err().cloned());
                    self.reads.push(read);
                }
            }
        });
        error.map_or_else(|| self.appender.flush(), Err)
    }
}
