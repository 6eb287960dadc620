//! The cut for a time or a mark, and the objects that restore it.
//!
//! A cut is a point in time at which all shards are consistent, and a mark is a named cut.
//! A base is a full backup with one image per shard. A restore replays the log on top of one.

use faults::Fault;

use crate::Result;
use crate::catalogue::{Base, Catalogue, Cut, Head, Image, Point, Range, log_name};
use crate::limits::CUT_DISTANCE_MS_MAX;
use crate::online_split::ArchivedSplit;
use crate::store::ObjectStore;

#[derive(Clone, Debug)]
pub enum Target {
    Latest,
    /// The last cut at or before this time. Of several [`cuts_at`] it, the last one.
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
            return Err(format!("{} has other shards than its cuts", base.name).into());
        }
        Ok(Some(Plan { cut, base, images, splits }))
    }

    /// The names of the log objects, in order. They follow the parts of the images.
    pub fn log_objects(&self) -> impl Iterator<Item = String> + use<> {
        (self.base.first_object..=self.cut.point.object).map(log_name)
    }
}

impl Range {
    pub(crate) fn has_time(&self, time_ms: i64) -> bool {
        (self.first.time_ms..=self.last.time_ms).contains(&time_ms)
    }

    pub fn has_cut(&self, number: u64) -> bool {
        (self.first.number..=self.last.number).contains(&number)
    }
}

/// The cuts that were the newest while the leader's clock may have shown this time, oldest first.
///
/// There are several only if the clock went back over the time. One of its passes was wrong then,
/// and a pass that has leapt over the time does not count (ADR 120).
pub fn cuts_at(store: &dyn ObjectStore, catalogue: &Catalogue, time_ms: i64) -> Result<Vec<Cut>> {
    let went_back =
        |pair: &[Range]| (pair[1].first.time_ms..=pair[0].last.time_ms).contains(&time_ms);
    let is_disputed =
        catalogue.ranges.windows(2).any(went_back) && !Fault::LeapClaimsTimes.is_injected();
    let mut cuts = Vec::new();
    for range in catalogue.ranges.iter().filter(|range| range.has_time(time_ms)) {
        let find = |target| search(store, catalogue, (range.first, range.last), &target);
        let cut = find(Target::TimeMs(time_ms))?;
        if is_disputed && cut.point.time_ms < time_ms {
            let next = find(Target::Cut(cut.point.number + 1))?;
            if next.point.time_ms - cut.point.time_ms > CUT_DISTANCE_MS_MAX {
                continue;
            }
        }
        cuts.push(cut);
    }
    cuts.dedup_by_key(|cut| cut.point.number);
    Ok(cuts)
}

fn find_cut(
    store: &dyn ObjectStore,
    catalogue: &Catalogue,
    target: &Target,
) -> Result<Option<Cut>> {
    let mut ranges = catalogue.ranges.iter().rev();
    let bounds = match target {
        Target::TimeMs(at_ms) => return Ok(cuts_at(store, catalogue, *at_ms)?.pop()),
        Target::Latest => ranges.next().map(|range| (range.last, range.last)),
        Target::Mark(name) => {
            catalogue.marks.iter().find(|mark| mark.0 == *name).map(|mark| (mark.1, mark.1))
        }
        Target::Cut(number) => {
            ranges.find(|range| range.has_cut(*number)).map(|range| (range.first, range.last))
        }
    };
    bounds.map(|bounds| search(store, catalogue, bounds, target)).transpose()
}

/// The last cut between two points that is not after the target.
fn search(
    store: &dyn ObjectStore,
    catalogue: &Catalogue,
    (first, last): (Point, Point),
    target: &Target,
) -> Result<Cut> {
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
    best.ok_or_else(|| "the catalogue names a cut that its objects lack".into())
}

#[cfg(test)]
mod tests {
    use engine::replay::cut::CutEffect;

    use super::*;
    use crate::object::seal;
    use crate::store::MemoryStore;

    /// The numbers of the cuts at a second, in an archive whose cuts have these seconds.
    fn numbers_at(second: i64, seconds: &[i64]) -> Vec<u64> {
        let (store, mut catalogue) = (MemoryStore::default(), Catalogue::default());
        for (object, second) in (0..).zip(seconds) {
            catalogue.object = object;
            let (mark, time_ms) = (String::new(), second * 1000);
            let cut =
                catalogue.next_cut(CutEffect { mark, time_ms, indexes: vec![], keys: vec![] });
            let base = Base { name: "base".into(), first_object: 0, bytes: 0, from: cut.point };
            catalogue.add_cut(&cut, (object == 0).then_some(base));
            let name = log_name(object);
            let head = Head { cuts: vec![cut], catalogue: catalogue.clone() };
            store.create(&name, &seal(&name, &head, b"")).unwrap();
        }
        let cuts = cuts_at(&store, &catalogue, second * 1000).unwrap();
        cuts.iter().map(|cut| cut.point.number).collect()
    }

    #[test]
    fn a_clock_that_steps_away_and_back_hides_no_second() {
        let behind = [5000, 5010, 5020, 1420, 1422, 5024, 5030];
        assert_eq!(numbers_at(5012, &behind), [2]);
        assert_eq!(numbers_at(5025, &behind), [6]);
        assert_eq!(numbers_at(3000, &behind), [0; 0], "the archive began later");
        let ahead = [5000, 5010, 8620, 8622, 5024, 5030];
        assert_eq!(numbers_at(5012, &ahead), [2]);
        assert_eq!(numbers_at(5025, &ahead), [5]);
        assert_eq!(numbers_at(6000, &ahead), [0; 0], "that time has not come yet");
    }

    #[test]
    fn a_time_that_was_shown_twice_has_two_cuts_and_an_outage_has_the_one_before() {
        assert_eq!(numbers_at(15, &[10, 20, 12, 22]), [1, 3]);
        assert_eq!(numbers_at(3000, &[10, 20, 5000]), [2]);
    }
}
