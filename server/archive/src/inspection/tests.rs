//! The cost and the findings of inspections and sweeps, in an archive of 35 days.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::*;
use crate::catalogue::{Point, log_number};
use crate::expiry::{Sweep, Swept};
use crate::store::MemoryStore;

const DAYS: u64 = 35;
/// With `archive-every 1s`.
const OBJECTS_PER_DAY: u64 = 86_400;
const PARTS: usize = 8;

/// Its log objects exist only as numbers. It counts requests as S3 would need them.
#[derive(Default)]
struct AgedStore {
    bases: MemoryStore,
    absent_logs: Mutex<BTreeSet<u64>>,
    unreadable: Mutex<Option<String>>,
    /// The log objects with other contents.
    damaged_logs: MemoryStore,
    request_count: AtomicUsize,
}

impl AgedStore {
    fn log_object(&self, name: &str) -> Vec<u8> {
        self.damaged_logs.require(name).unwrap_or_else(|_| crate::object::seal(name, &(), b"data"))
    }
}

impl ObjectStore for AgedStore {
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        self.bases.create(name, bytes)
    }

    fn get(&self, name: &str, first_bytes: Option<u64>) -> Result<Option<Vec<u8>>> {
        self.request_count.fetch_add(1, Relaxed);
        match self.unreadable.lock().unwrap().as_deref() == Some(name) {
            true => Err(Error::missing(name)),
            false if log_number(name).is_some() => Ok(Some(self.log_object(name))),
            false => self.bases.get(name, first_bytes),
        }
    }

    fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        let absent = self.absent_logs.lock().unwrap();
        let names: Vec<_> = match log_number(after) {
            Some(end) => {
                (0..end).rev().filter(|it| !absent.contains(it)).take(limit).map(log_name).collect()
            }
            None => self.bases.list(prefix, after, limit)?,
        };
        self.request_count.fetch_add(names.len().div_ceil(1000).max(1), Relaxed);
        Ok(names)
    }

    fn list_sizes(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Listed>> {
        let whole_len = crate::object::seal("", &(), b"data").len();
        let damaged = self.damaged_logs.objects();
        let size = |name: &String| Some(damaged.get(name).map_or(whole_len, Vec::len) as u64);
        Ok(self.list(prefix, after, limit)?.iter().map(|name| (name.clone(), size(name))).collect())
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.request_count.fetch_add(1, Relaxed);
        self.absent_logs.lock().unwrap().extend(log_number(name));
        self.bases.delete(name)
    }
}

fn aged_archive() -> (AgedStore, Catalogue) {
    let store = AgedStore::default();
    let base = |day: u64| {
        let first_object = day * OBJECTS_PER_DAY;
        let name = format!("base/{first_object:016x}-0");
        let from = Point { object: first_object, ..Point::default() };
        let parts = Vec::from_iter((0..PARTS).map(|part| format!("{name}/{part}")));
        parts.iter().for_each(|part| {
            _ = store.create(part, &crate::object::seal(part, &(), b"data")).unwrap()
        });
        let base = Base { name, first_object, bytes: 0, from };
        let manifest =
            crate::object::seal(&base.manifest_name(), &[Image { parts, ..Image::default() }], b"");
        store.create(&base.manifest_name(), &manifest).unwrap();
        base
    };
    let bases = (0..DAYS).map(base).collect();
    (store, Catalogue { object: DAYS * OBJECTS_PER_DAY - 1, bases, ..Catalogue::default() })
}

/// Runs rounds until the damaged bases change, and returns the number of rounds.
fn inspect(inspection: &mut Inspection, store: &AgedStore, catalogue: &mut Catalogue) -> usize {
    let has_changed = |_: &usize| {
        store.request_count.store(0, Relaxed);
        inspection.run(store, catalogue).unwrap();
        assert!(store.request_count.load(Relaxed) <= 10 + 2 * (REREADS_PER_ROUND + 1));
        inspection.record_findings(catalogue)
    };
    (1..200).find(has_changed).expect("the inspection finds the change")
}

#[test]
fn rounds_are_bounded_and_find_a_missing_log_object() {
    for (day, rounds_max) in [(DAYS - 1, 44), (1, 88)] {
        let (store, mut catalogue) = aged_archive();
        let lost = day * OBJECTS_PER_DAY + 1;
        store.absent_logs.lock().unwrap().insert(lost);
        let mut inspection = Inspection::default();
        assert!(inspect(&mut inspection, &store, &mut catalogue) <= rounds_max);
        assert_eq!(catalogue.damaged, [catalogue.bases[day as usize].name.clone()]);
        assert_eq!(inspection.last_fault, Some(Error::missing(&log_name(lost))));
    }
}

#[test]
fn listed_part_that_cannot_be_read_damages_its_base_until_it_can() {
    let (store, mut catalogue) = aged_archive();
    catalogue.bases.drain(..DAYS as usize - 1);
    catalogue.object = catalogue.bases[0].first_object;
    *store.unreadable.lock().unwrap() = Some(format!("{}/{}", catalogue.bases[0].name, PARTS - 1));
    assert!(
        inspect(&mut Inspection::default(), &store, &mut catalogue) <= PARTS / PROBES_PER_ROUND
    );
    let mut successor = Inspection::default();
    assert!((0..2 * PARTS).all(|_| !successor.run(&store, &catalogue).unwrap()));
    *store.unreadable.lock().unwrap() = None;
    inspect(&mut successor, &store, &mut catalogue);
    assert!(catalogue.damaged.is_empty());
}

#[test]
fn truncated_part_damages_its_base() {
    let (store, mut catalogue) = aged_archive();
    catalogue.bases.drain(..DAYS as usize - 1);
    catalogue.object = catalogue.bases[0].first_object;
    let part = format!("{}/3", catalogue.bases[0].name);
    let whole = store.require(&part).unwrap();
    for len in [0, 1, whole.len() / 2, whole.len() - 1] {
        store.bases.objects().insert(part.clone(), whole[..len].into());
        catalogue.damaged.clear();
        let mut inspection = Inspection::default();
        inspect(&mut inspection, &store, &mut catalogue);
        let fault = inspection.last_fault.unwrap();
        assert_eq!((fault.kind(), fault.object()), (crate::ErrorKind::Corrupt, Some(&*part)));
    }
}

#[test]
fn damaged_log_object_damages_its_base_until_it_is_put_back() {
    type Damage = fn(&mut Vec<u8>);
    // The rereads do not get as far as the truncated object.
    let cases: [(u64, Damage); 2] =
        [(2_500, |bytes| bytes.truncate(bytes.len() / 2)), (40, |bytes| bytes[50] ^= 1)];
    for (offset, damage) in cases {
        let (store, mut catalogue) = aged_archive();
        catalogue.bases.drain(..DAYS as usize - 1);
        catalogue.object = catalogue.bases[0].first_object + 3_000;
        let mut inspection = Inspection::default();
        assert!((0..2).all(|_| !inspection.run(&store, &catalogue).unwrap()));
        let name = log_name(catalogue.bases[0].first_object + offset);
        let mut bytes = store.log_object(&name);
        damage(&mut bytes);
        store.damaged_logs.create(&name, &bytes).unwrap();
        inspect(&mut inspection, &store, &mut catalogue);
        assert_eq!(catalogue.corrupt, [(catalogue.bases[0].name.clone(), name.clone())]);
        let mut successor = Inspection::default();
        assert!((0..2 * PARTS).all(|_| !successor.run(&store, &catalogue).unwrap()));
        store.damaged_logs.delete(&name).unwrap();
        inspect(&mut successor, &store, &mut catalogue);
        assert!(catalogue.damaged.is_empty() && catalogue.corrupt.is_empty());
    }
}

#[test]
fn sweep_of_an_expired_day_is_bounded_and_outruns_the_writer() {
    let (store, mut catalogue) = aged_archive();
    catalogue.bases.remove(0);
    let mut sweep = Sweep::default();
    let is_done = |_| {
        catalogue.object += 1;
        store.request_count.store(0, Relaxed);
        let swept = sweep.step(&store, &catalogue, 0).unwrap();
        assert!(store.request_count.load(Relaxed) <= 16);
        swept == Swept::All
    };
    assert!((0..OBJECTS_PER_DAY / 8).any(is_done));
    assert_eq!(*store.absent_logs.lock().unwrap(), BTreeSet::from_iter(0..OBJECTS_PER_DAY));
    assert_eq!(store.bases.objects().len(), (DAYS as usize - 1) * (PARTS + 1));
}
