//! `quoring-ctl archive`: lists, verifies and expires an archive.
//!
//! - [`location`]: flags. [`fetcher`]: downloads. [`time`]: time formats.
//! - [`orders`]: asks a server for marks, base backups and test restores.

pub(crate) mod fetcher;
pub mod location;
pub mod orders;
pub mod time;

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Arc;

use anyhow::{Error, Result, bail, ensure};
use archive::ErrorKind;
use archive::catalogue::{Base, Catalogue, End, Head, Range, log_name};
use archive::expiry::{Swept, sweep};
use archive::flushes::Flush;
use archive::object;
use archive::plan::{Plan, Target};
use archive::store::ObjectStore;
use base::config::archive::duration_text;
use fetcher::Fetcher;
use location::Location;
use storage::archive::{Hold, random_hasher};
use time::utc;

use super::memory::MemoryFlags;

/// Expiry appends a log object, and must retry if the server takes that object's name first.
const EXPIRE_ATTEMPTS: usize = 10;

/// Returns false if nothing is restorable, or the newest range ends in a gap.
pub fn list(catalogue: &Catalogue, out: &mut impl Write) -> Result<bool> {
    let ranges = distinct_ranges(catalogue);
    for range in &ranges {
        writeln!(out, "restorable  {} .. {}", utc(range.first.time_ms), utc(range.last.time_ms))?;
        match range.end {
            End::Open => {}
            End::Gap => {
                writeln!(out, "gap         no moment from here to the next range is restorable")?
            }
            End::Clock => writeln!(out, "clock       the leader's clock went back")?,
        }
    }
    for (from, until) in catalogue.damaged_spans() {
        let until = until.map_or("the next base".into(), |point| utc(point.time_ms));
        writeln!(
            out,
            "damaged     {} .. {until}: objects are missing or corrupt",
            utc(from.time_ms)
        )?;
    }
    if catalogue.ranges.is_empty() {
        writeln!(out, "nothing is restorable until the first base is whole")?;
    }
    for (name, point) in &catalogue.marks {
        writeln!(out, "mark        {}  {}", utc(point.time_ms), name.escape_debug())?;
    }
    Ok(catalogue.is_whole() && ranges.last().is_some_and(|range| range.end == End::Open))
}

/// The restorable ranges, without those that only repeat the last cut before a gap.
pub(super) fn distinct_ranges(catalogue: &Catalogue) -> Vec<Range> {
    let mut ranges = catalogue.restorable();
    ranges.dedup_by_key(|range| range.last);
    ranges
}

pub fn describe(catalogue: &Catalogue, out: &mut impl Write) -> Result<bool> {
    writeln!(
        out,
        "data        {}, {} shards",
        catalogue.cluster.escape_debug(),
        catalogue.shards.len()
    )?;
    if !catalogue.parent.is_empty() {
        writeln!(out, "parent      {}", catalogue.parent.escape_debug())?;
    }
    writeln!(out, "window      {}", duration_text(catalogue.window_ms))?;
    for Base { name, bytes, from, .. } in &catalogue.bases {
        writeln!(
            out,
            "base        {}  {bytes} new bytes  {}",
            utc(from.time_ms),
            name.escape_debug()
        )?;
    }
    let first = catalogue.bases.first().map_or(0, |base| base.first_object);
    writeln!(out, "log         objects {first} to {}", catalogue.object)?;
    if let Some(cut) = &catalogue.last_cut {
        let keys = cut.keys.iter().sum::<u64>();
        let age_s = (time::now_ms() - cut.point.time_ms) / 1000;
        writeln!(out, "newest cut  {}, {age_s} s ago, {keys} keys", time::both(cut.point.time_ms))?;
    }
    catalogue.flushes.listed.iter().try_for_each(|flush| print_flush(flush, out))?;
    list(catalogue, out)
}

pub(super) fn print_flush(flush: &Flush, out: &mut impl Write) -> Result<()> {
    let databases: String = flush.databases.iter().map(|db| format!(" db{db}")).collect();
    Ok(writeln!(out, "flush       {}  number {} {databases}", utc(flush.time_ms), flush.before)?)
}

/// Reads every object, and restores the newest cut (restore point) in memory.
pub fn verify(location: &Location, out: &mut impl Write) -> Result<bool> {
    verify_within(location, &MemoryFlags::default(), out)
}

/// As [`verify`], within a memory limit.
pub fn verify_within(
    location: &Location,
    memory: &MemoryFlags,
    out: &mut impl Write,
) -> Result<bool> {
    let ((store, catalogue), space) = (location.open()?, memory.space(None)?);
    let is_restorable = list(&catalogue, out)?;
    let Some(oldest) = catalogue.bases.first() else { return Ok(false) };
    let _hold = hold(&store, oldest);
    let mut parts = BTreeSet::new();
    let mut errors = Vec::new();
    for base in &catalogue.bases {
        match base.fetch_images(&*store) {
            Ok(images) => parts.extend(images.into_iter().flat_map(|image| image.parts)),
            Err(fault) => errors.push(fault),
        }
    }
    let names = parts.into_iter().chain((oldest.first_object..=catalogue.object).map(log_name));
    let fetcher = Fetcher { store, cache: None, megabytes_per_second: None };
    fetcher.read_within(&space, "reading", names, |objects| {
        errors.extend(objects.into_iter().filter_map(Result::err));
        Ok(())
    })?;
    let plan = Plan::find(&*fetcher.store, &catalogue, &Target::Latest).map_err(Error::from);
    let restore = |plan| fetcher.restore_within(&space, &plan, &random_hasher());
    match plan.and_then(|plan| plan.map_or(Ok(Vec::new()), restore)) {
        Ok(shards) => writeln!(
            out,
            "the newest cut restores with {} keys",
            shards.iter().map(|shard| shard.key_count()).sum::<u64>()
        )?,
        Err(error) if space.check_not_full().is_err() => return Err(error),
        Err(error) => {
            let error = error.downcast().unwrap_or_else(archive::Error::other);
            errors.push(error.prefixed("the newest cut does not restore: "));
        }
    }
    print_errors(&errors, is_restorable, out)?;
    Ok(is_restorable && errors.is_empty())
}

/// A missing encryption key is reported once, and not as corruption.
fn print_errors(
    errors: &[archive::Error],
    is_restorable: bool,
    out: &mut impl Write,
) -> Result<()> {
    let (mut causes, mut is_damaged) = (BTreeSet::new(), false);
    for fault in errors {
        let cause = fault.decryption_failure();
        is_damaged |= fault.kind() != ErrorKind::WrongKey;
        if cause.is_none_or(|cause| causes.insert(cause)) {
            writeln!(out, "{fault}")?;
        }
    }
    let verdict = match errors {
        [] if is_restorable => "sound",
        [] => "INCOMPLETE: no object is damaged, but the newest writes are not restorable",
        _ if is_damaged => "DAMAGED",
        _ => "NOT VERIFIED: some objects need another key",
    };
    Ok(writeln!(out, "{verdict}")?)
}

pub fn expire(
    location: &Location,
    window_ms: Option<u64>,
    force: bool,
    out: &mut impl Write,
) -> Result<bool> {
    for _ in 0..EXPIRE_ATTEMPTS {
        let (store, mut catalogue) = location.open()?;
        let window_ms = window_ms.unwrap_or(catalogue.window_ms);
        ensure!(
            window_ms >= catalogue.window_ms || force,
            "the archive's window is {}. --force permanently deletes the rest of it",
            duration_text(catalogue.window_ms)
        );
        let count = catalogue.expire(window_ms);
        if count > 0 {
            catalogue.object += 1;
            let name = log_name(catalogue.object);
            let head = Head { cuts: Vec::new(), catalogue: catalogue.clone() };
            if !object::create(&*store, &name, &object::seal(&name, &head, &[]))? {
                continue;
            }
        }
        writeln!(out, "{count} bases have expired")?;
        loop {
            match sweep(&*store, &catalogue, time::now_ms())? {
                Swept::Some => continue,
                Swept::Held => writeln!(out, "their objects stay while a restore reads them")?,
                Swept::All => {}
            }
            return list(&catalogue, out).map(|_| true);
        }
    }
    bail!("conflict with the server's uploads; try again")
}

/// Protects a base backup from expiry while it is read. A reader without write permission continues
/// without that.
pub fn hold(store: &Arc<dyn ObjectStore>, base: &Base) -> Option<Hold> {
    Hold::take(store, base)
        .inspect_err(|error| {
            eprintln!("warning: cannot protect the base backup from expiry: {error}")
        })
        .ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn archive_that_ends_in_a_gap_is_not_called_sound() {
        let mut out = Vec::new();
        super::print_errors(&[], false, &mut out).unwrap();
        assert!(out.starts_with(b"INCOMPLETE"));
    }
}
