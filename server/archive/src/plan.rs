//! The cut for a time or a mark, and the objects that restore it.
//!
//! A cut is a point in time at which all shards are consistent, and a mark is a named cut.
//! A base is a full backup with one image per shard. A restore replays the log on top of one.

use crate::Result;
use crate::catalogue::{Base, Catalogue, Cut, Head, Image, Point, Range, log_name};
use crate::online_split::ArchivedSplit;
use crate::store::ObjectStore;

#[derive(Clone, Debug)]
pub enum Target {
    Latest,
    /// The last cut at or before this time. If the clock went back, the later match wins.
    TimeMs(i64),
    Mark(String),
    /// A cut by its number.
    Cut(u64),
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub cut: Cut,
    pub base: Base,
    pub images: Vec<Image>,
    /// The online splits between the base and the cut.
    pub splits: Vec<ArchivedSplit>,
}

impl Plan {
    /// `None` if the target is in no restorable range.
    pub fn find(
        store: &dyn ObjectStore,
        catalogue: &Catalogue,
        target: &Target,
    ) -> Result<Option<Plan>> {
        let Some(cut) = find_cut(store, catalogue, target)? else { return Ok(None) };
        let base = catalogue.bases.iter().rfind(|base| base.from.number <= cut.point.number);
        let base = base.ok_or("the catalogue has a range without a base")?.clone();
        let images = base.fetch_images(store)?;
        let mut splits = catalogue.splits.clone();
        splits.retain(|split| (base.from.number..cut.point.number).contains(&split.cut));
        let count = splits.iter().try_fold(images.len(), |count, split| {
            (count == usize::from(split.from)).then_some(split.shards.into())
        });
        if !matches!(u16::try_from(images.len()), Ok(1..))
            || [cut.indexes.len(), cut.keys.len()].map(Some) != [count; 2]
        {
            return Err(format!("{} has other shards than its cuts", base.name));
        }
        Ok(Some(Plan { cut, base, images, splits }))
    }

    /// The names of the log objects, in order. They follow the parts of the images.
    pub fn log_objects(&self) -> impl Iterator<Item = String> + use<> {
        (self.base.first_object..=self.cut.point.object).map(log_name)
    }
}

impl Range {
    pub fn has_time(&self, time_ms: i64) -> bool {
        (self.first.time_ms..=self.last.time_ms).contains(&time_ms)
    }

    pub fn has_cut(&self, number: u64) -> bool {
        (self.first.number..=self.last.number).contains(&number)
    }
}

fn find_cut(
    store: &dyn ObjectStore,
    catalogue: &Catalogue,
    target: &Target,
) -> Result<Option<Cut>> {
    let mut ranges = catalogue.ranges.iter().rev().map(|range| (range, (range.first, range.last)));
    let bounds = match target {
        Target::Latest => ranges.next().map(|(range, _)| (range.last, range.last)),
        Target::Mark(name) => {
            catalogue.marks.iter().find(|mark| mark.0 == *name).map(|mark| (mark.1, mark.1))
        }
        Target::TimeMs(at_ms) => {
            ranges.find_map(|(range, ends)| range.has_time(*at_ms).then_some(ends))
        }
        Target::Cut(number) => {
            ranges.find_map(|(range, ends)| range.has_cut(*number).then_some(ends))
        }
    };
    let Some((first, last)) = bounds else { return Ok(None) };
    let fits = |&Point { number, time_ms, .. }: &Point| {
        (first.number..=last.number).contains(&number)
            && match *target {
                Target::TimeMs(at_ms) => time_ms <= at_ms,
                Target::Cut(wanted) => number <= wanted,
                Target::Latest | Target::Mark(_) => true,
            }
    };
    // Objects before the target's base are not needed, and may be missing or corrupt.
    let start = catalogue.bases.iter().map(|base| base.from).rfind(fits).unwrap_or(first);
    let (mut objects, mut best) = (start.object..last.object.saturating_add(1), None);
    while !objects.is_empty() {
        let middle = objects.start.midpoint(objects.end);
        let Head { cuts, catalogue } = Head::fetch(store, middle)?;
        match cuts.into_iter().chain(catalogue.last_cut).rfind(|cut| fits(&cut.point)) {
            Some(cut) => (best, objects.start) = (Some(cut), middle + 1),
            None => objects.end = middle,
        }
    }
    best.map(Some).ok_or_else(|| "the catalogue names a cut that its objects lack".into())
}
