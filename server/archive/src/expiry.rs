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
use crate::limits::{DELETIONS_PER_STEP_MAX, HOLD_MS};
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
    let (Some(oldest), Some(newest)) = (stored.bases.first(), stored.bases.last()) else {
        return Ok(Swept::All);
    };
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
    let older = store.list(LOG_PREFIX, &log_name(oldest.first_object), DELETIONS_PER_STEP_MAX)?;
    let is_older =
        |name: &String| log_number(name).is_some_and(|number| number < oldest.first_object);
    obsolete.extend(older.into_iter().filter(is_older));
    if obsolete.is_empty() {
        let mut needed: BTreeSet<String> = stored.bases.iter().map(Base::manifest_name).collect();
        obsolete = store.list("base/", "", usize::MAX)?;
        for base in &stored.bases {
            match fetch_images(store, base)? {
                Ok(images) => needed.extend(images.into_iter().flat_map(|image| image.parts)),
                // The manifest may be recovered, and may name parts of any earlier base.
                Err(_) => obsolete.retain(|name| first_object_of(name) > Some(base.first_object)),
            }
        }
        obsolete.extend(store.list(crate::backfill::PREFIX, "", usize::MAX)?);
        // Keep uploads in progress, which began after the newest base.
        let is_upload_finished =
            |name: &str| first_object_of(name).is_some_and(|first| first <= newest.first_object);
        obsolete.retain(|name| is_upload_finished(name) && !needed.contains(name));
    }
    obsolete.iter().take(DELETIONS_PER_STEP_MAX).try_for_each(|name| store.delete(name))?;
    Ok(if obsolete.is_empty() { Swept::All } else { Swept::Some })
}

fn parse_hold(name: &str) -> Option<(i64, u64)> {
    let mut parts = name.strip_prefix(HOLDS)?.split('-');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

fn first_object_of(part: &str) -> Option<u64> {
    let (digits, _) = part.split_once('/')?.1.split_once('-')?;
    u64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 16)
}
