//! Checks that a base (full backup) and its log objects are still in the store, and readable.
//!
//! The writer's check runs between two uploads. So each of its rounds makes a bounded number of
//! requests, whatever the size and age of the archive, and the next round continues from there.
//! It lists the objects, compares the sizes of log objects, and slowly reads all objects again.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use crate::catalogue::{Base, Catalogue, Image, LOG_PREFIX, log_name, log_number};
use crate::limits::{
    LISTING_NAMES_MAX, LISTINGS_PER_ROUND, PROBES_PER_ROUND, REREAD_BYTES_PER_ROUND,
    REREADS_PER_ROUND,
};
use crate::object::{check_end, check_whole};
use crate::store::{Listed, ObjectStore};
use crate::{Error, Result};

/// The writer's periodic check. Each round works on the newest base, and on an older one in turn.
#[derive(Default)]
pub struct Inspection {
    pub is_due: bool,
    /// The first lost object of the last base that was found damaged, for the log.
    pub last_fault: Option<Error>,
    /// The number of finished passes over older bases.
    older_passes: usize,
    older: Inspector,
    newest: Inspector,
    older_reader: Rereader,
    newest_reader: Rereader,
    pub(crate) sizes: LogSizes,
    /// Base names and their new states, to be recorded in the catalogue. `None` if a base is whole.
    findings: Vec<(String, Option<Fault>)>,
}

#[derive(Clone)]
struct Fault {
    error: Error,
    /// An object that is listed, and whose contents are wrong.
    corrupt: Option<String>,
}

impl From<Error> for Fault {
    fn from(error: Error) -> Fault {
        Fault { error, corrupt: None }
    }
}

/// The sizes of log objects, as they were written or first listed. A size that differs only causes
/// the object to be read. Each takes four bytes, since an archive can have millions.
#[derive(Default)]
pub(crate) struct LogSizes(BTreeMap<u64, Box<[Option<NonZeroU32>; SIZES_PER_PAGE]>>);

const SIZES_PER_PAGE: usize = 1024;

impl LogSizes {
    fn slot(&mut self, number: u64) -> &mut Option<NonZeroU32> {
        let page = self.0.entry(number / SIZES_PER_PAGE as u64);
        &mut page.or_insert_with(|| Box::new([None; _]))[number as usize % SIZES_PER_PAGE]
    }

    pub(crate) fn set(&mut self, number: u64, bytes: u64) {
        *self.slot(number) = NonZeroU32::new(bytes as u32);
    }

    /// Reads a listed log object if its size is not the known one.
    fn compare(&mut self, store: &dyn ObjectStore, (name, size): &Listed) -> Result<Option<Fault>> {
        let Some((number, size)) = log_number(name).zip(*size) else { return Ok(None) };
        let is_expected = self.slot(number).map_or(size > 0, |known| known.get() == size as u32);
        if !is_expected && let Err(fault) = reread(store, name)? {
            return Ok(Some(fault));
        }
        self.set(number, size);
        Ok(None)
    }
}

/// Reads the objects of one base after another.
#[derive(Default)]
struct Rereader {
    pass: Option<Pass>,
    passes: usize,
    /// Bytes that earlier rounds have read beyond their share.
    debt_bytes: u64,
}

#[derive(Default)]
struct Inspector {
    pass: Option<Pass>,
    /// It outlasts the passes, so that they read all parts in turn.
    next_probe: usize,
}

/// One check of a base.
struct Pass {
    base: String,
    /// Sorted. The first `listed_count` have been found.
    parts: Vec<String>,
    listed_count: usize,
    /// The log objects that have not been found yet.
    logs: std::ops::Range<u64>,
    probed_count: usize,
}

enum Progress {
    Unfinished,
    Whole,
    Damaged(Fault),
}

impl Inspection {
    /// Begins anew, since another writer may have changed the archive. The sizes stay true.
    pub(crate) fn restarted(&mut self) -> Inspection {
        Inspection { sizes: std::mem::take(&mut self.sizes), ..Inspection::default() }
    }

    /// Returns whether the catalogue needs a change.
    pub(crate) fn run(&mut self, store: &dyn ObjectStore, stored: &Catalogue) -> Result<bool> {
        let Some(newest) = stored.bases.len().checked_sub(1) else { return Ok(false) };
        self.findings.clear();
        let first_page = stored.bases[0].first_object / SIZES_PER_PAGE as u64;
        self.sizes.0.retain(|page, _| *page >= first_page);
        for index in self.older_passes.checked_rem(newest).into_iter().chain([newest]) {
            let inspector = if index == newest { &mut self.newest } else { &mut self.older };
            let fault = match inspector.advance(store, stored, index, &mut self.sizes)? {
                Progress::Unfinished => continue,
                Progress::Whole => None,
                Progress::Damaged(fault) => Some(fault),
            };
            inspector.pass = None;
            self.older_passes += usize::from(index != newest);
            self.note(stored, index, fault);
        }
        for index in self.older_reader.passes.checked_rem(newest).into_iter().chain([newest]) {
            let reader =
                if index == newest { &mut self.newest_reader } else { &mut self.older_reader };
            // The other requests of a step report an outage, and the next round tries again.
            if let Ok(fault @ Some(_)) = reader.advance(store, stored, index) {
                self.note(stored, index, fault);
            }
        }
        self.is_due = false;
        Ok(!self.findings.is_empty())
    }

    fn note(&mut self, stored: &Catalogue, base_index: usize, fault: Option<Fault>) {
        let name = &stored.bases[base_index].name;
        if fault.is_some() != stored.damaged.contains(name) {
            self.last_fault = fault.clone().map(|it| it.error).or(self.last_fault.take());
            self.findings.push((name.clone(), fault));
        }
    }

    /// Records the findings. Returns whether they change the catalogue.
    pub(crate) fn record_findings(&self, catalogue: &mut Catalogue) -> bool {
        let is_damaged = |name: &String| {
            let found = self.findings.iter().find(|(base, _)| base == name);
            found.map_or(catalogue.damaged.contains(name), |(_, fault)| fault.is_some())
        };
        let names = catalogue.bases.iter().map(|base| base.name.clone());
        let damaged: Vec<_> = names.filter(is_damaged).collect();
        for (base, fault) in self.findings.iter().filter(|it| !catalogue.damaged.contains(&it.0)) {
            let object = fault.as_ref().and_then(|fault| fault.corrupt.clone());
            catalogue.corrupt.extend(object.map(|object| (base.clone(), object)));
        }
        catalogue.corrupt.retain(|(base, _)| damaged.contains(base));
        std::mem::replace(&mut catalogue.damaged, damaged) != catalogue.damaged
    }
}

impl Rereader {
    fn advance(
        &mut self,
        store: &dyn ObjectStore,
        catalogue: &Catalogue,
        base_index: usize,
    ) -> Result<Option<Fault>> {
        let name = &catalogue.bases[base_index].name;
        self.debt_bytes = self.debt_bytes.saturating_sub(REREAD_BYTES_PER_ROUND);
        self.pass.take_if(|pass| pass.base != *name);
        if self.pass.is_none() && !catalogue.damaged.contains(name) {
            self.pass = Pass::begin(store, catalogue, base_index)?.ok();
        }
        for _ in 0..REREADS_PER_ROUND {
            if self.debt_bytes >= REREAD_BYTES_PER_ROUND {
                break;
            }
            let next =
                |pass: &mut Pass| pass.parts.pop().or_else(|| pass.logs.next().map(log_name));
            let outcome = self.pass.as_mut().and_then(next).map(|name| reread(store, &name));
            match outcome.transpose()? {
                Some(Ok(bytes)) => self.debt_bytes += bytes,
                end => {
                    self.pass = None;
                    self.passes += 1;
                    return Ok(end.and_then(|outcome| outcome.err()));
                }
            }
        }
        Ok(None)
    }
}

/// Returns the object's length. The outer error may be transient.
fn reread(store: &dyn ObjectStore, name: &str) -> Result<Result<u64, Fault>> {
    let outcome = lasting(check_whole(store, name))?;
    Ok(outcome.map_err(|error| Fault { error, corrupt: Some(name.into()) }))
}

impl Inspector {
    fn advance(
        &mut self,
        store: &dyn ObjectStore,
        catalogue: &Catalogue,
        base_index: usize,
        sizes: &mut LogSizes,
    ) -> Result<Progress> {
        let name = &catalogue.bases[base_index].name;
        self.pass.take_if(|pass| pass.base != *name);
        let pass = match &mut self.pass {
            Some(pass) => pass,
            none => match Pass::begin(store, catalogue, base_index)? {
                Ok(pass) => none.insert(pass),
                Err(fault) => return Ok(Progress::Damaged(fault.into())),
            },
        };
        for _ in 0..LISTINGS_PER_ROUND {
            if let Some(fault) = pass.list_next(store, sizes)? {
                return Ok(Progress::Damaged(fault));
            }
        }
        // A listing also shows objects that are truncated, or in a cold storage class.
        let is_newest = base_index + 1 == catalogue.bases.len();
        let probe_count = if is_newest { PROBES_PER_ROUND } else { 1 };
        for _ in 0..probe_count.min(pass.parts.len() - pass.probed_count) {
            let part = &pass.parts[self.next_probe % pass.parts.len()];
            if let Err(fault) = lasting(check_end(store, part))? {
                return Ok(Progress::Damaged(fault.into()));
            }
            self.next_probe += 1;
            pass.probed_count += 1;
        }
        // A damaged base is whole again only if all its parts can be read.
        let has_probed = pass.probed_count == pass.parts.len() || !catalogue.damaged.contains(name);
        if !pass.is_listed() || !has_probed {
            return Ok(Progress::Unfinished);
        }
        for (_, object) in catalogue.corrupt.iter().filter(|(base, _)| base == name) {
            if let Err(fault) = reread(store, object)? {
                return Ok(Progress::Damaged(fault));
            }
        }
        Ok(Progress::Whole)
    }
}

impl Pass {
    fn begin(
        store: &dyn ObjectStore,
        catalogue: &Catalogue,
        base_index: usize,
    ) -> Result<Result<Pass>> {
        let (base, next) = (&catalogue.bases[base_index], catalogue.bases.get(base_index + 1));
        let last = next.map_or(catalogue.object, |next| next.from.object);
        Ok(fetch_images(store, base)?.map(|images| {
            let parts = BTreeSet::from_iter(images.into_iter().flat_map(|image| image.parts));
            Pass {
                base: base.name.clone(),
                parts: parts.into_iter().collect(),
                listed_count: 0,
                logs: base.first_object..last + 1,
                probed_count: 0,
            }
        }))
    }

    fn is_listed(&self) -> bool {
        self.listed_count == self.parts.len() && self.logs.is_empty()
    }

    /// Lists one page, unless all objects have been found. Describes a lost one.
    fn list_next(
        &mut self,
        store: &dyn ObjectStore,
        sizes: &mut LogSizes,
    ) -> Result<Option<Fault>> {
        let fault = match self.parts.get(self.listed_count) {
            Some(first) => {
                let mut before = first.clone();
                before.pop();
                let wanted = self.parts[self.listed_count..].iter().cloned();
                let (count, fault) = find_in_page(store, "base/", &before, wanted, sizes)?;
                self.listed_count += count;
                fault
            }
            None if self.logs.is_empty() => None,
            None => {
                let wanted = self.logs.clone().rev().map(log_name);
                let (count, fault) =
                    find_in_page(store, LOG_PREFIX, &log_name(self.logs.end), wanted, sizes)?;
                self.logs.end -= count as u64;
                fault
            }
        };
        Ok(fault)
    }
}

/// Lists the names that follow `after`. Returns how many of the sorted `wanted` names are among
/// them, and the fault of the next one if it is lost.
fn find_in_page(
    store: &dyn ObjectStore,
    prefix: &str,
    after: &str,
    wanted: impl Iterator<Item = String>,
    sizes: &mut LogSizes,
) -> Result<(usize, Option<Fault>)> {
    let mut wanted = wanted.peekable();
    let (mut after, mut count) = (after.to_owned(), 0);
    // A page of other names must not end the round, since the next one would list them again.
    while count == 0 {
        let limit = match prefix {
            LOG_PREFIX => wanted.size_hint().0.clamp(1, LISTING_NAMES_MAX),
            _ => LISTING_NAMES_MAX,
        };
        let page = store.list_sizes(prefix, &after, limit)?;
        let end =
            page.last().map(|(name, _)| name).filter(|last| page.len() == limit && **last > after);
        while let Some(name) = wanted.next_if(|name| end.is_none_or(|end| name <= end)) {
            let fault = match page.binary_search_by_key(&&name, |(listed, _)| listed) {
                Ok(at) => sizes.compare(store, &page[at])?,
                Err(_) => Some(Error::missing(&name).into()),
            };
            if fault.is_some() {
                return Ok((count, fault));
            }
            count += 1;
        }
        let Some(end) = end else { break };
        after.clone_from(end);
    }
    Ok((count, None))
}

/// Describes the first missing object needed to restore from the base at `base_index`.
pub fn find_missing(
    store: &dyn ObjectStore,
    catalogue: &Catalogue,
    base_index: usize,
) -> Result<Option<Error>> {
    let mut pass = match Pass::begin(store, catalogue, base_index)? {
        Ok(pass) => pass,
        Err(fault) => return Ok(Some(fault)),
    };
    while !pass.is_listed() {
        if let Some(fault) = pass.list_next(store, &mut LogSizes::default())? {
            return Ok(Some(fault.error));
        }
    }
    Ok(None)
}

/// The inner error means a missing or corrupt manifest. The outer error may be transient.
pub(crate) fn fetch_images(store: &dyn ObjectStore, base: &Base) -> Result<Result<Vec<Image>>> {
    lasting(base.fetch_images(store))
}

/// Moves the error of a missing or corrupt object inside. Any other may be transient.
pub(crate) fn lasting<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(error) if !error.is_loss() => Err(error),
        result => Ok(result),
    }
}

#[cfg(test)]
mod tests;
