//! Checks that a base (full backup) and its log objects are still in the store. It reads only the
//! base's manifest, and finds the other objects by listing.

use std::collections::BTreeSet;

use crate::Result;
use crate::catalogue::{Base, Catalogue, Image, LOG_PREFIX, log_name, log_number};
use crate::failure::Loss;
use crate::store::ObjectStore;

/// The writer's periodic check. Each round covers the newest base, and an older one in turn.
#[derive(Default)]
pub struct Inspection {
    pub is_due: bool,
    /// The first missing object of the last base that was found damaged, for the log.
    pub last_fault: Option<String>,
    round: usize,
    /// Base names and whether each is damaged, to be recorded in the catalogue.
    findings: Vec<(String, bool)>,
}

impl Inspection {
    /// Returns whether the catalogue needs a change.
    pub(crate) fn run(&mut self, store: &dyn ObjectStore, stored: &Catalogue) -> Result<bool> {
        let Some(newest) = stored.bases.len().checked_sub(1) else { return Ok(false) };
        self.findings.clear();
        for base_index in self.round.checked_rem(newest).into_iter().chain([newest]) {
            let (name, fault) =
                (&stored.bases[base_index].name, find_missing(store, stored, base_index)?);
            if fault.is_some() != stored.damaged.contains(name) {
                self.findings.push((name.clone(), fault.is_some()));
                self.last_fault = fault.or(self.last_fault.take());
            }
        }
        (self.round, self.is_due) = (self.round + 1, false);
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

/// Describes the first missing object needed to restore from the base at `base_index`.
pub fn find_missing(
    store: &dyn ObjectStore,
    catalogue: &Catalogue,
    base_index: usize,
) -> Result<Option<String>> {
    let base = &catalogue.bases[base_index];
    let parts: Vec<String> = match fetch_images(store, base)? {
        Ok(images) => images.into_iter().flat_map(|image| image.parts).collect(),
        Err(fault) => return Ok(Some(fault)),
    };
    let stored = BTreeSet::from_iter(store.list("base/", "", usize::MAX)?);
    let last =
        catalogue.bases.get(base_index + 1).map_or(catalogue.object, |next| next.from.object);
    let missing = match parts.into_iter().find(|part| !stored.contains(part)) {
        None => find_missing_log(store, base.first_object, last)?,
        part => part,
    };
    Ok(missing.map(|name| Loss::Missing.of_object(&name)))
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

fn find_missing_log(store: &dyn ObjectStore, first: u64, last: u64) -> Result<Option<String>> {
    let (mut found, mut after) = (BTreeSet::new(), log_name(last + 1));
    while after < log_name(first) {
        let mut names = store.list(LOG_PREFIX, &after, (last - first + 1) as usize)?;
        found.extend(names.iter().filter_map(|name| log_number(name)));
        let Some(name) = names.pop().filter(|name| *name > after) else { break };
        after = name;
    }
    Ok((first..=last).find(|number| !found.contains(number)).map(log_name))
}
