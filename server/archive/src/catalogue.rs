//! Headers of log objects, and manifests. `FORMAT.md` describes the fields.
//!
//! Each header holds the catalogue: the archive's list of bases (snapshots) and restorable ranges.
//! A cut is a consistent restore point across all shards, and a mark is a named cut.

use std::cmp::Ordering;

use engine::replay::cut::CutEffect;
use faults::Fault;
use serde::{Deserialize, Serialize};

use crate::flushes::Flushes;
use crate::limits::{AGE_STEP_MS_MAX, MARKS_MAX, NEARBY_OBJECTS, NUMBER_MAX};
use crate::node::Owner;
use crate::object::fetch_head;
use crate::store::ObjectStore;
use crate::{ErrorKind, Result};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Head {
    pub cuts: Vec<Cut>,
    pub catalogue: Catalogue,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalogue {
    pub cluster: String,
    pub parent: String,
    pub object: u64,
    pub window_ms: u64,
    pub shards: Vec<Position>,
    pub last_cut: Option<Cut>,
    pub ranges: Vec<Range>,
    pub bases: Vec<Base>,
    pub marks: Vec<(String, Point)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<Request>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub copy_id: String,
    /// Bases that cannot be restored because an object is missing or corrupt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<String>,
    /// Pairs of such a base and a corrupt object, which a listing would show as present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub corrupt: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "Flushes::is_empty")]
    pub flushes: Flushes,
    /// Online splits, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub splits: Vec<crate::online_split::ArchivedSplit>,
}

/// A base that the leaders of a spread cluster are to upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub first_object: u64,
    pub nonce: u64,
    /// By shard: the least index of its image.
    pub indexes: Vec<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub index: u64,
    /// Index and checksum of the last entry with changes, to detect a diverged log.
    pub last: (u64, u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    pub point: Point,
    pub indexes: Vec<u64>,
    pub keys: Vec<u64>,
    pub mark: String,
    /// Made with spread leaders, so not recorded in any shard's log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_spread: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub number: u64,
    pub object: u64,
    pub time_ms: i64,
    /// The archive's age at this cut. Unlike `time_ms` it never goes back, so retention uses it.
    pub age_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub first: Point,
    pub last: Point,
    pub end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum End {
    Open,
    Gap,
    Clock,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    pub name: String,
    pub first_object: u64,
    pub bytes: u64,
    pub from: Point,
}

/// One shard in a manifest.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Image {
    pub parts: Vec<String>,
    pub payload_bytes: u64,
    pub increment_bytes: u64,
    pub index: u64,
}

pub const LOG_PREFIX: &str = "log/";

/// The number is inverted, so that an ascending listing begins with the newest object.
pub fn log_name(number: u64) -> String {
    format!("{LOG_PREFIX}{:016x}", !number)
}

pub fn log_number(name: &str) -> Option<u64> {
    let number = !u64::from_str_radix(name.strip_prefix(LOG_PREFIX)?, 16).ok()?;
    (log_name(number) == name).then_some(number)
}

impl Head {
    pub fn fetch(store: &dyn ObjectStore, number: u64) -> Result<Head> {
        fetch_head::<Head>(store, &log_name(number))?.checked(number)
    }

    pub(crate) fn checked(self, number: u64) -> Result<Head> {
        match self.catalogue.object == number && self.is_valid() {
            true => Ok(self),
            false => Err(format!("invalid numbers in the header of {}", log_name(number)).into()),
        }
    }

    /// Validates the numbers, which drive readers' loops, the writer's arithmetic and deletions.
    fn is_valid(&self) -> bool {
        let Catalogue { object, shards, last_cut, ranges, bases, marks, request, .. } =
            &self.catalogue;
        let is_in_bounds = |point: Point| {
            let largest = point.number.max(point.age_ms).max(point.time_ms.unsigned_abs());
            point.object <= *object && largest <= NUMBER_MAX
        };
        *object <= NUMBER_MAX
            && self.catalogue.splits.iter().all(|split| split.is_valid())
            && shards.iter().all(|shard| shard.index <= NUMBER_MAX)
            && self.cuts.iter().chain(last_cut).all(|cut| is_in_bounds(cut.point))
            && ranges.iter().all(|range| is_in_bounds(range.first) && is_in_bounds(range.last))
            && request
                .iter()
                .all(|it| it.first_object <= *object && it.indexes.len() == shards.len())
            && marks.iter().all(|(_, point)| is_in_bounds(*point))
            && bases.is_sorted_by_key(|base| base.from.number)
            && bases
                .iter()
                .all(|base| is_in_bounds(base.from) && base.first_object <= base.from.object)
    }
}

impl Request {
    pub(crate) fn base_name(&self) -> String {
        base_name(self.first_object, self.nonce)
    }
}

fn base_name(first_object: u64, nonce: u64) -> String {
    format!("base/{first_object:016x}-{nonce:016x}")
}

impl Base {
    pub fn manifest_name(&self) -> String {
        format!("{}/manifest", self.name)
    }

    pub fn fetch_images(&self, store: &dyn ObjectStore) -> Result<Vec<Image>> {
        fetch_head(store, &self.manifest_name())
    }
}

impl Catalogue {
    /// Fetches the newest catalogue. `None` for an empty archive.
    pub fn fetch(store: &dyn ObjectStore) -> Result<Option<Catalogue>> {
        let newest = Catalogue::newest_number(store)?;
        newest.map(|number| Catalogue::fetch_newest(store, number)).transpose()
    }

    /// The number of the newest log object. No object is read.
    pub fn newest_number(store: &dyn ObjectStore) -> Result<Option<u64>> {
        let mut after = String::new();
        // Skip files left by other programs.
        while let Some(name) = store.list(LOG_PREFIX, &after, 1)?.pop().filter(|name| *name > after)
        {
            match log_number(&name) {
                Some(number) => return Ok(Some(number)),
                None => after = name,
            }
        }
        Ok(None)
    }

    /// As [`Catalogue::newest_number`], but cheap in a directory of any size. It can be misled by
    /// missing objects after `known`, so a writer must not use it.
    pub(crate) fn newest_number_near(
        store: &dyn ObjectStore,
        known: Option<u64>,
    ) -> Result<Option<u64>> {
        let Some(known) = known else { return Catalogue::newest_number(store) };
        let end = known + NEARBY_OBJECTS;
        let found = store.list(LOG_PREFIX, &log_name(end), 1)?.pop().and_then(|it| log_number(&it));
        match found.filter(|number| (known..end - 1).contains(number)) {
            None => Catalogue::newest_number(store),
            newest => Ok(newest),
        }
    }

    /// Never falls back to an older catalogue, which would silently lose the latest cuts.
    pub(crate) fn fetch_newest(store: &dyn ObjectStore, number: u64) -> Result<Catalogue> {
        Head::fetch(store, number).map(|head| head.catalogue).map_err(|error| match error.kind() {
            ErrorKind::Corrupt => {
                error.suffixed(". It is the newest. Move it away to use the cuts before it")
            }
            _ => error,
        })
    }

    /// Whether the next cut can be restored without a new base.
    pub fn is_whole(&self) -> bool {
        self.ranges.last().is_some_and(|range| range.end == End::Open)
            && !self.bases.last().is_some_and(|base| self.damaged.contains(&base.name))
    }

    /// Whether a shard's entry of the transaction that has logged the last cut is still missing. A
    /// restore does not need those entries, which follow the cut.
    pub fn lacks_part_of_cut(&self) -> bool {
        let cut = self.current_cut().filter(|cut| !cut.is_spread);
        cut.is_some_and(|cut| cut.indexes.iter().zip(&self.shards).any(|(at, it)| it.index <= *at))
    }

    /// The ranges, without the cuts of damaged bases.
    pub fn restorable(&self) -> Vec<Range> {
        let mut ranges = self.ranges.clone();
        for (from, until) in self.damaged_spans() {
            // The catalogue does not list the last cut before a base. That cut serves all times up
            // to the base's, so the range ends 1 ms before the base.
            let last = Point { time_ms: from.time_ms - 1, ..from };
            let split = |range: Range| {
                let before = match range.last.number < from.number {
                    true => Some(range),
                    false => (range.first.number < from.number).then_some(Range {
                        last,
                        end: End::Gap,
                        ..range
                    }),
                };
                let after =
                    until.filter(|until| until.number <= range.last.number).map(|until| Range {
                        first: std::cmp::max_by_key(until, range.first, |it| it.number),
                        ..range
                    });
                before.into_iter().chain(after)
            };
            ranges = ranges.into_iter().flat_map(split).collect();
        }
        ranges
    }

    /// For each damaged base its first cut, and that of the next base.
    pub fn damaged_spans(&self) -> impl Iterator<Item = (Point, Option<Point>)> {
        let damaged = (1..).zip(&self.bases).filter(|(_, base)| self.damaged.contains(&base.name));
        damaged.map(|(next, base)| (base.from, self.bases.get(next).map(|it: &Base| it.from)))
    }

    pub fn age_ms(&self) -> u64 {
        self.last_cut.as_ref().map_or(0, |cut| cut.point.age_ms)
    }

    pub fn check_owner(&self, owner: &Owner) -> Result<()> {
        if self.cluster != format!("{:032x}", owner.cluster) {
            return Err("the archive belongs to other data. Give --archive a new prefix".into());
        }
        let is_of_original = !owner.copy_id.is_empty() && owner.copy_id != self.copy_id;
        if is_of_original && !Fault::CopyContinuesArchive.is_injected() {
            return Err("the data directory is a copy, and the archive belongs to its original. \
                        Give --archive a new prefix. If the original is gone for good, stop this \
                        server and run quoring-ctl moved"
                .into());
        }
        let (archived, own) = (self.shards.len(), owner.shard_count);
        match archived.cmp(&own) {
            Ordering::Equal => Ok(()),
            Ordering::Greater => Err(format!(
                "the archive has {archived} shards, and this node has not completed that split. A \
                 cluster node does so by itself: leave --archive as it is"
            )
            .into()),
            Ordering::Less => Err(format!(
                "the archive has {archived} shards, and lacks the split into {own}. Wait if that \
                 has just run. If it ran without this archive, give --archive a new prefix"
            )
            .into()),
        }
    }

    pub(crate) fn is_base_due(&self, every_ms: u64) -> bool {
        let is_young = |base: &Base| self.age_ms().saturating_sub(base.from.age_ms) < every_ms;
        self.extensible_base().is_none() || !self.bases.last().is_some_and(is_young)
    }

    /// Advances each shard's position to `other`'s, if that is ahead.
    pub(crate) fn advance_to(&mut self, other: &Catalogue) {
        for (position, other) in self.shards.iter_mut().zip(&other.shards) {
            if other.index > position.index {
                *position = *other;
            }
        }
    }

    pub(crate) fn next_cut(&self, CutEffect { mark, time_ms, indexes, keys }: CutEffect) -> Cut {
        let last = self.last_cut.as_ref().map_or(Point::default(), |cut| cut.point);
        let age_ms = last.age_ms + (time_ms - last.time_ms).clamp(0, AGE_STEP_MS_MAX) as u64;
        let point = Point { number: last.number + 1, object: self.object, time_ms, age_ms };
        Cut { point, indexes, keys, mark, is_spread: false }
    }

    /// Adds a restore point. `base` is usable from this cut on.
    pub(crate) fn add_cut(&mut self, cut: &Cut, base: Option<Base>) {
        let point = cut.point;
        self.last_cut = Some(cut.clone());
        let is_restorable = self.is_whole();
        self.flushes.on_cut(
            (point.number, point.time_ms),
            (&cut.indexes, &cut.keys),
            cut.is_spread,
            is_restorable,
        );
        if !is_restorable && base.is_none() {
            return;
        }
        self.bases.extend(base.map(|base| Base { from: point, ..base }));
        let clock_went_back =
            self.ranges.last().is_some_and(|range| point.time_ms < range.last.time_ms);
        if clock_went_back && !Fault::TimeGoesBack.is_injected() {
            self.end_range(End::Clock);
        }
        let is_in_gap = self.is_in_gap();
        match self.ranges.last_mut().filter(|range| range.end == End::Open) {
            Some(range) if is_in_gap => (range.first, range.last) = (point, point),
            Some(range) => range.last = point,
            None => self.ranges.push(Range { first: point, last: point, end: End::Open }),
        }
        if !cut.mark.is_empty() {
            self.marks.retain(|(name, _)| *name != cut.mark);
            self.marks.push((cut.mark.clone(), point));
            self.marks.drain(..self.marks.len().saturating_sub(MARKS_MAX));
        }
    }

    /// Starts a range after lost cuts. No entries were lost, so no new base is needed.
    pub(crate) fn resume_at(&mut self, point: Point) {
        if self.is_whole() && !self.is_in_gap() {
            self.end_range(End::Gap);
            self.ranges.push(Range { first: point, last: point, end: End::Open });
        }
    }

    /// Records that cuts are being lost, so that the writer of the next cut need not know it.
    pub(crate) fn begin_gap(&mut self) {
        if let Some(range) = self.ranges.last() {
            self.resume_at(range.last);
        }
    }

    /// During a gap, the open range only repeats the last cut before it.
    fn is_in_gap(&self) -> bool {
        matches!(&self.ranges[..], [.., before, open] if before.last == open.last)
    }

    pub(crate) fn end_range(&mut self, end: End) {
        if let Some(range) = self.ranges.last_mut().filter(|range| range.end == End::Open) {
            range.end = end;
        }
    }
}
