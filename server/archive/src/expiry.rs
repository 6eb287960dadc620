//! Retention: removes old bases and log objects from the catalogue, then from the store.
//!
//! Invariant: a restore writes its hold (a pin on a base), then reads the catalogue. A sweep reads
//! the holds after its catalogue is stored. So at least one sees the other.
//!
//! A base is a full backup, a cut is a restorable point in time, and a mark is a named cut.

use std::collections::BTreeSet;

use crate::Result;
use crate::catalogue::{Base, Catalogue, LOG_PREFIX, log_name, log_number};
use crate::inspection::fetch_images;
use crate::limits::{DELETIONS_PER_STEP_MAX, HOLD_MS, SWEEP_REQUESTS_MIN};
use crate::store::ObjectStore;

const HOLDS: &str = "holds/";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Swept {
    All,
    Some,
    /// A restore has pinned the expired objects.
    Held,
}

impl Catalogue {
    /// Drops the bases that no cut within the window needs. Returns their number.
    pub fn expire(&mut self, window_ms: u64) -> usize {
        let is_old = |base: &Base| self.age_ms().saturating_sub(base.from.age_ms) >= window_ms;
        let Some(count @ 1..) = self.bases.iter().rposition(is_old) else { return 0 };
        self.bases.drain(..count);
        let first = self.bases[0].from;
        assert!(
            self.age_ms().saturating_sub(first.age_ms) >= window_ms,
            "a base precedes the window"
        );
        self.marks.retain(|(_, point)| point.number >= first.number);
        self.flushes.listed.retain(|flush| flush.before >= first.number);
        self.damaged.retain(|name| self.bases.iter().any(|base| base.name == *name));
        self.ranges.retain(|range| range.last.number >= first.number);
        self.ranges.iter_mut().take(1).for_each(|range| range.first = first);
        count
    }
}

/// Pins a base and all later objects for [`HOLD_MS`]. Returns the hold's name.
///
/// The first hold of a restore counts only if a catalogue that is fetched afterwards has the base.
pub fn hold(store: &dyn ObjectStore, base: &Base, unix_ms: i64, nonce: u64) -> Result<String> {
    let name = format!("{HOLDS}{}-{}-{nonce:016x}", unix_ms + HOLD_MS, base.first_object);
    store.create(&name, b"").map(|_| name)
}

/// Deletes some of the objects that a stored catalogue does not need.
pub fn sweep(store: &dyn ObjectStore, stored: &Catalogue, unix_ms: i64) -> Result<Swept> {
    Sweep::default().step_within(store, stored, unix_ms, DELETIONS_PER_STEP_MAX, usize::MAX)
}

/// The writer's deletion of expired objects, in steps that delay no upload for long.
#[derive(Default)]
pub(crate) struct Sweep {
    /// The newest log object at the last step.
    seen_object: u64,
    /// The last log object that was deleted. The next listing begins there.
    deleted_log: Option<String>,
    bases: Vec<Base>,
    /// The number of `bases` whose manifests have been read, and the objects that these name.
    read_count: usize,
    needed: BTreeSet<String>,
    /// The first object of the newest base whose manifest is lost.
    lost_manifest: Option<u64>,
}

impl Sweep {
    /// Deletes more objects than have been written since the last step, so that it catches up.
    pub(crate) fn step(
        &mut self,
        store: &dyn ObjectStore,
        stored: &Catalogue,
        unix_ms: i64,
    ) -> Result<Swept> {
        let is_continued = self.bases == stored.bases;
        let written = if is_continued { stored.object.saturating_sub(self.seen_object) } else { 0 };
        let deletions = (SWEEP_REQUESTS_MIN + 2 * written as usize).min(DELETIONS_PER_STEP_MAX);
        let swept = self.step_within(store, stored, unix_ms, deletions, SWEEP_REQUESTS_MIN)?;
        self.seen_object = stored.object;
        if swept == Swept::All {
            *self = Sweep::default();
        }
        Ok(swept)
    }

    fn step_within(
        &mut self,
        store: &dyn ObjectStore,
        stored: &Catalogue,
        unix_ms: i64,
        deletions_max: usize,
        manifests_max: usize,
    ) -> Result<Swept> {
        let (Some(oldest), Some(newest)) = (stored.bases.first(), stored.bases.last()) else {
            return Ok(Swept::All);
        };
        if self.bases != stored.bases {
            *self = Sweep { bases: stored.bases.clone(), ..Sweep::default() };
        }
        let mut obsolete = Vec::new();
        for name in store.list(HOLDS, "", usize::MAX)? {
            match parse_hold(&name) {
                Some((end_ms, _)) if end_ms < unix_ms => obsolete.push(name),
                Some((_, first_object)) if first_object < oldest.first_object => {
                    return Ok(Swept::Held);
                }
                _ => {}
            }
        }
        // The manifests are read only after the last expired log object is gone.
        if self.read_count == 0 {
            let after = self.deleted_log.clone().unwrap_or_else(|| log_name(oldest.first_object));
            let is_older =
                |name: &String| log_number(name).is_some_and(|number| number < oldest.first_object);
            obsolete.extend(
                store.list(LOG_PREFIX, &after, deletions_max)?.into_iter().filter(is_older),
            );
        }
        if obsolete.is_empty() {
            let read_count = self.read_manifests(store, manifests_max)?;
            // The listings and deletions get a step of their own after many reads.
            if self.read_count < self.bases.len() || read_count > manifests_max / 2 {
                return Ok(Swept::Some);
            }
            obsolete = self.unneeded_parts(store, newest)?;
        }
        for name in obsolete.iter().take(deletions_max) {
            assert!(
                log_number(name) < Some(oldest.first_object),
                "no base needs a deleted log object"
            );
            store.delete(name)?;
            if log_number(name).is_some() {
                self.deleted_log = Some(name.clone());
            }
        }
        Ok(if obsolete.is_empty() { Swept::All } else { Swept::Some })
    }

    /// Returns the number of manifests that it has read.
    fn read_manifests(&mut self, store: &dyn ObjectStore, count_max: usize) -> Result<usize> {
        let before = self.read_count;
        for base in self.bases[before..].iter().take(count_max) {
            match fetch_images(store, base)? {
                Ok(images) => self.needed.extend(images.into_iter().flat_map(|image| image.parts)),
                Err(_) => self.lost_manifest = self.lost_manifest.max(Some(base.first_object)),
            }
            self.needed.insert(base.manifest_name());
            self.read_count += 1;
        }
        Ok(self.read_count - before)
    }

    fn unneeded_parts(&self, store: &dyn ObjectStore, newest: &Base) -> Result<Vec<String>> {
        assert_eq!(self.read_count, self.bases.len(), "every manifest has named its parts");
        let mut names = store.list("base/", "", usize::MAX)?;
        // A lost manifest may be recovered, and may name parts of any earlier base.
        names.retain(|name| first_object_of(name) > self.lost_manifest);
        names.extend(store.list(crate::backfill::PREFIX, "", usize::MAX)?);
        // Keep uploads in progress, which began after the newest base.
        let is_upload_finished =
            |name: &str| first_object_of(name).is_some_and(|first| first <= newest.first_object);
        names.retain(|name| is_upload_finished(name) && !self.needed.contains(name));
        Ok(names)
    }
}

fn parse_hold(name: &str) -> Option<(i64, u64)> {
    let mut parts = name.strip_prefix(HOLDS)?.split('-');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

fn first_object_of(part: &str) -> Option<u64> {
    let (digits, _) = part.split_once('/')?.1.split_once('-')?;
    u64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 16)
}
