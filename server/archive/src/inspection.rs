//! Checks that a base (full backup) and its log objects are still in the store, and readable.
//!
//! The writer's check runs between two uploads. So each of its rounds makes a bounded number of
//! requests, whatever the size and age of the archive, and the next round continues from there.

use std::collections::BTreeSet;

use crate::Result;
use crate::catalogue::{Base, Catalogue, Image, LOG_PREFIX, log_name};
use crate::failure::Loss;
use crate::limits::{LISTING_NAMES_MAX, LISTINGS_PER_ROUND, PROBES_PER_ROUND};
use crate::object::check_end;
use crate::store::ObjectStore;

/// The writer's periodic check. Each round works on the newest base, and on an older one in turn.
#[derive(Default)]
pub struct Inspection {
    pub is_due: bool,
    /// The first missing object of the last base that was found damaged, for the log.
    pub last_fault: Option<String>,
    /// The number of finished passes over older bases.
    older_passes: usize,
    older: Inspector,
    newest: Inspector,
    /// Base names and whether each is damaged, to be recorded in the catalogue.
    findings: Vec<(String, bool)>,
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
    Damaged(String),
}

impl Inspection {
    /// Returns whether the catalogue needs a change.
    pub(crate) fn run(&mut self, store: &dyn ObjectStore, stored: &Catalogue) -> Result<bool> {
        let Some(newest) = stored.bases.len().checked_sub(1) else { return Ok(false) };
        self.findings.clear();
        for index in self.older_passes.checked_rem(newest).into_iter().chain([newest]) {
            let inspector = if index == newest { &mut self.newest } else { &mut self.older };
            let fault = match inspector.advance(store, stored, index)? {
                Progress::Unfinished => continue,
                Progress::Whole => None,
                Progress::Damaged(fault) => Some(fault),
            };
            inspector.pass = None;
            self.older_passes += usize::from(index != newest);
            let name = &stored.bases[index].name;
            if fault.is_some() != stored.damaged.contains(name) {
                self.findings.push((name.clone(), fault.is_some()));
                self.last_fault = fault.or(self.last_fault.take());
            }
        }
        self.is_due = false;
        Ok(!self.findings.is_empty())
    }

    /// Records the findings. Returns whether they change the catalogue.
    pub(crate) fn record_findings(&self, catalogue: &mut Catalogue) -> bool {
        let is_damaged = |name: &String| {
            let found = self.findings.iter().find(|(base, _)| base == name);
            found.map_or(catalogue.damaged.contains(name), |(_, is_damaged)| *is_damaged)
        };
        let names = catalogue.bases.iter().map(|base| base.name.clone());
        let damaged = names.filter(is_damaged).collect();
        std::mem::replace(&mut catalogue.damaged, damaged) != catalogue.damaged
    }
}

impl Inspector {
    fn advance(
        &mut self,
        store: &dyn ObjectStore,
        catalogue: &Catalogue,
        base_index: usize,
    ) -> Result<Progress> {
        let name = &catalogue.bases[base_index].name;
        self.pass.take_if(|pass| pass.base != *name);
        let pass = match &mut self.pass {
            Some(pass) => pass,
            none => match Pass::begin(store, catalogue, base_index)? {
                Ok(pass) => none.insert(pass),
                Err(fault) => return Ok(Progress::Damaged(fault)),
            },
        };
        for _ in 0..LISTINGS_PER_ROUND {
            if let Some(fault) = pass.list_next(store)? {
                return Ok(Progress::Damaged(fault));
            }
        }
        // A listing also shows objects that are truncated, or in a cold storage class.
        let is_newest = base_index + 1 == catalogue.bases.len();
        let probe_count = if is_newest { PROBES_PER_ROUND } else { 1 };
        for _ in 0..probe_count.min(pass.parts.len() - pass.probed_count) {
            let part = &pass.parts[self.next_probe % pass.parts.len()];
            if let Err(fault) = lasting(check_end(store, part))? {
                return Ok(Progress::Damaged(fault));
            }
            self.next_probe += 1;
            pass.probed_count += 1;
        }
        // A damaged base is whole again only if all its parts can be read.
        let has_probed = pass.probed_count == pass.parts.len() || !catalogue.damaged.contains(name);
        Ok(if pass.is_listed() && has_probed { Progress::Whole } else { Progress::Unfinished })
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

    /// Lists one page, unless all objects have been found. Describes a missing one.
    fn list_next(&mut self, store: &dyn ObjectStore) -> Result<Option<String>> {
        let missing = match self.parts.get(self.listed_count) {
            Some(first) => {
                let mut before = first.clone();
                before.pop();
                let wanted = self.parts[self.listed_count..].iter().cloned();
                let (count, missing) = find_in_page(store, "base/", &before, wanted)?;
                self.listed_count += count;
                missing
            }
            None if self.logs.is_empty() => None,
            None => {
                let wanted = self.logs.clone().rev().map(log_name);
                let (count, missing) =
                    find_in_page(store, LOG_PREFIX, &log_name(self.logs.end), wanted)?;
                self.logs.end -= count as u64;
                missing
            }
        };
        Ok(missing.map(|name| Loss::Missing.of_object(&name)))
    }
}

/// Lists the names that follow `after`. Returns how many of the sorted `wanted` names are among
/// them, and the next one if it is missing.
fn find_in_page(
    store: &dyn ObjectStore,
    prefix: &str,
    after: &str,
    wanted: impl Iterator<Item = String>,
) -> Result<(usize, Option<String>)> {
    let mut wanted = wanted.peekable();
    let (mut after, mut count) = (after.to_owned(), 0);
    // A page of other names must not end the round, since the next one would list them again.
    while count == 0 {
        let limit = match prefix {
            LOG_PREFIX => wanted.size_hint().0.clamp(1, LISTING_NAMES_MAX),
            _ => LISTING_NAMES_MAX,
        };
        let page = store.list(prefix, &after, limit)?;
        let end = page.last().filter(|last| page.len() == limit && **last > after);
        while let Some(name) = wanted.next_if(|name| end.is_none_or(|end| name <= end)) {
            if page.binary_search(&name).is_err() {
                return Ok((count, Some(name)));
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
) -> Result<Option<String>> {
    let mut pass = match Pass::begin(store, catalogue, base_index)? {
        Ok(pass) => pass,
        Err(fault) => return Ok(Some(fault)),
    };
    while !pass.is_listed() {
        if let Some(fault) = pass.list_next(store)? {
            return Ok(Some(fault));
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
        Err(error) if Loss::reported_by(&error).is_none() => Err(error),
        result => Ok(result),
    }
}

#[cfg(test)]
mod tests;
