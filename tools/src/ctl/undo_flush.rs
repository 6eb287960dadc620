//! `quoring-ctl undo-flush`: restores what FLUSHALL or FLUSHDB has removed (ADR 62).
//!
//! Invariant: it only creates keys. A key that the archive shows as written since the flush is left
//! out, and the server refuses any other that exists. Event streams are merged instead.
//!
//! Invariant: it fails if a flushed value stays lost because its key was written since, or if
//! a key that it has restored may have been deleted since.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use archive::catalogue::{Catalogue, End, Head, log_name};
use archive::flushes::Flush;
use archive::plan::{Plan, Target};
use archive::undo::Undo;
use engine::keyspace::Shards;
use engine::system::Records;
use storage::archive::random_hasher;

use super::archive::fetcher::Fetcher;
use super::archive::location::Location;
use super::archive::{hold, orders, print_flush, time};
use super::client::Server;
use super::failover::Failover;
use super::import::{Existing, Outcome};
use super::memory::{MemoryFlags, Space};
use super::restore::delivery::{Delivery, inspect, list_keys};
use super::{indexes, parallel};

/// After a longer download the archive is brought up to date once more.
const MARK_AGE_MAX: Duration = Duration::from_secs(2);

const UNCHANGED: &str = "nothing was changed";

/// Keys that are named in the report.
const SHOWN_KEYS_MAX: usize = 20;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    location: Location,
    /// The flush, by its number in `archive describe` [default: the last one]
    #[arg(long, value_name = "NUMBER")]
    flush: Option<u64>,
    /// Only the keys of this database, and by default its last flush
    #[arg(long)]
    db: Option<u16>,
    /// Go on even if the data seems to exceed a disk, or the server's memory
    #[arg(long)]
    yes: bool,
    /// List the keys by what the archive has so far, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    memory: MemoryFlags,
}

/// Returns false if the archive has no such flush, or if some flushed values do not come back.
pub fn run(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let (memory, space) = (&options.memory, &options.memory.space(None)?);
    let mut target = (!options.dry_run).then(|| Failover::open(server)).transpose()?;
    let command = options.describe();
    let (_, resumed) = inspect(target.as_mut(), &command)?;
    await_archive_current(options, target.as_mut(), out).context(UNCHANGED)?;
    let marked_at = Instant::now();
    let (store, mut catalogue, keys) = options.location.open_with_keys()?;
    let fetcher = Fetcher { store, cache: None, megabytes_per_second: None };
    let is_wanted = |flush: &&Flush| {
        resumed.or(options.flush).is_none_or(|number| number == flush.before)
            && options.db.is_none_or(|db| flush.databases.contains(db))
    };
    let Some(flush) = catalogue.flushes.listed.iter().rfind(is_wanted).cloned() else {
        writeln!(out, "The archive lists no such flush: see quoring-ctl archive describe.")?;
        if options.dry_run {
            writeln!(out, "The archive is some seconds behind. After a recent flush, try again.")?;
        }
        writeln!(out, "Any other moment comes back by restore --to TIME --all --only-missing.")?;
        return Ok(false);
    };
    print_flush(&flush, out)?;
    if let Some(earlier) = catalogue.flushes.listed.iter().rfind(|it| it.before < flush.before) {
        let (at, number) = (time::utc(earlier.time_ms), earlier.before);
        writeln!(out, "The flush before it, at {at}, is not undone: see --flush {number}.")?;
    }
    out.flush()?;
    let [before, after] = [flush.before, flush.after].map(|number| {
        let plan = Plan::find(&*fetcher.store, &catalogue, &Target::Cut(number));
        plan?.context("the time of this flush is not restorable")
    });
    let (before, after) = (before?, after?);
    space.check_plan(&*fetcher.store, &before, false, options.yes)?;
    let _hold = (!options.dry_run).then(|| hold(&fetcher.store, &before.base));
    let (mut undos, records) = load(&fetcher, space, &catalogue, &before, after)?;
    let mut catch_up = |target: Option<&mut Failover>, undos: &mut [Undo], out: &mut _| {
        await_archive_current(options, target, out)?;
        let previous = std::mem::replace(&mut catalogue, options.location.open()?.1);
        ensure!(previous.shards.len() == catalogue.shards.len(), "the shards were split meanwhile");
        replay(&fetcher, space, previous.object + 1, &catalogue, undos)
    };
    if marked_at.elapsed() > MARK_AGE_MAX {
        catch_up(target.as_mut(), &mut undos, out).context(UNCHANGED)?;
    }
    let displaced_count = report_displaced(options, &undos, out)?;
    let lost = || undos.iter().flat_map(Undo::lost_entries).filter(|(db, _)| options.covers(*db));
    let has_lost = lost().next().is_some();
    let Some(target) = &mut target else {
        report_unknown_deletions(&catalogue, &flush, &undos[0], out)?;
        return list_keys(lost(), b"", out);
    };
    let (cut, is_encrypted) = (flush.before, keys.is_some());
    let (existing, ignores_capacity) = (Existing::Keep, options.yes);
    let mut delivery = Delivery {
        target,
        command,
        cut,
        existing,
        prefix: b"",
        is_encrypted,
        memory,
        ignores_capacity,
    };
    let outcome = delivery.send(lost, None, out)?;
    if flush.databases.contains(0) && options.covers(0) {
        target.retry_printing(out, |server, out| {
            indexes::restore_except(&records, |name| undos[0].is_redefined(name), server, out)
        })?;
    }
    let mut are_deletions_kept = true;
    if has_lost {
        let left_out = overridden(options, &undos);
        catch_up(Some(target), &mut undos, out)
            .context("the keys are restored, but some may have been deleted meanwhile")?;
        let overtaken = Vec::from_iter(
            overridden(options, &undos).into_iter().filter(|it| !left_out.contains(it)),
        );
        are_deletions_kept = !report_overtaken(&overtaken, out)?
            & !report_unknown_deletions(&catalogue, &flush, &undos[0], out)?;
    }
    let has_displaced = displaced_count > 0 || outcome == Outcome::SomeKept;
    if has_displaced {
        writeln!(
            out,
            "INCOMPLETE: the keys that were written after the flush lack their old values, such as \
             earlier jobs or counts. To get those values into a new directory, run\n\
             quoring-ctl restore {} --to-cut {cut} --dir NEW",
            options.location.archive
        )?;
    }
    Ok(outcome == Outcome::Complete && !has_displaced && are_deletions_kept)
}

impl Options {
    fn covers(&self, db: u16) -> bool {
        self.db.is_none_or(|only| only == db)
    }

    fn describe(&self) -> String {
        let flush = self.flush.map(|number| format!(" --flush {number}")).unwrap_or_default();
        let db = self.db.map(|db| format!(" --db {db}")).unwrap_or_default();
        format!("undo-flush{flush}{db}")
    }
}

/// Creates a mark (named restore point) and waits until it is archived. That also proves that the
/// archive is this server's.
fn await_archive_current(
    options: &Options,
    target: Option<&mut Failover>,
    out: &mut impl Write,
) -> Result<()> {
    let Some(target) = target else { return Ok(()) };
    let is_current = target.retry_printing(out, |server, out| {
        let name = format!("before-undo-flush-{}", time::now_ms());
        orders::mark(&options.location, &name, server, out)
    })?;
    ensure!(is_current, "the archive lacks the server's latest writes");
    Ok(())
}

/// Restores the shards and system records from before the flush, and replays all later entries.
fn load(
    fetcher: &Fetcher,
    space: &Space,
    catalogue: &Catalogue,
    before: &Plan,
    after: Plan,
) -> Result<(Vec<Undo>, Records)> {
    let hasher = random_hasher();
    // The last cut before the flush may be that of a split.
    let split = catalogue.split_after(before.cut.point.number);
    let indexes = split.map_or(before.cut.indexes.clone(), |it| vec![it.index; it.shards.into()]);
    ensure!(
        indexes.len() == catalogue.shards.len(),
        "the shards were split since. Use restore --to '{}' --all --only-missing",
        time::utc(before.cut.point.time_ms)
    );
    let mut shards = fetcher.restore_within(space, before, &hasher)?;
    if split.is_some() {
        let counts = (shards.len(), indexes.len());
        shards = shards.into_iter().flat_map(|shard| shard.split(counts, 0)).collect();
    }
    let records = shards[0].system.records().clone();
    let spans = indexes.iter().copied().zip(after.cut.indexes);
    let begin = |(shard, span)| {
        Undo::new(Shards::new(indexes.len(), hasher.clone()), shard, span).with_event_streams()
    };
    let mut undos: Vec<Undo> = shards.into_iter().zip(spans).map(begin).collect();
    let first_object = match split {
        Some(split) => split.cursor().entry_object,
        None => first_object_after(fetcher, before)?,
    };
    replay(fetcher, space, first_object, catalogue, &mut undos)?;
    Ok((undos, records))
}

/// Entries after a cut (restore point) may be in earlier objects than the cut itself.
fn first_object_after(fetcher: &Fetcher, Plan { cut, base, .. }: &Plan) -> Result<u64> {
    for number in (base.first_object..cut.point.object).rev() {
        let stored = Head::fetch(&*fetcher.store, number)?.catalogue.shards;
        if stored.iter().zip(&cut.indexes).all(|(stored, cut)| stored.index <= *cut) {
            return Ok(number + 1);
        }
    }
    Ok(base.first_object)
}

fn replay(
    fetcher: &Fetcher,
    space: &Space,
    first: u64,
    newest: &Catalogue,
    undos: &mut [Undo],
) -> Result<()> {
    let names = (first..=newest.object).map(log_name);
    fetcher.read_within(space, "reading later writes", names, |objects| {
        let bodies = objects.into_iter().collect::<Result<Vec<_>, _>>()?;
        let apply = |undo: &mut Undo| {
            bodies.iter().try_for_each(|body| undo.apply_object_within(body, &space.settings))
        };
        parallel::map(undos.iter_mut(), parallel::processors(), apply).collect()
    })
}

/// Returns the number of keys whose old values stay lost.
fn report_displaced(options: &Options, undos: &[Undo], out: &mut impl Write) -> Result<usize> {
    let is_covered = |(db, _): &(u16, &[u8])| options.covers(*db);
    let count = undos.iter().flat_map(Undo::superseded).filter(is_covered).count();
    writeln!(
        out,
        "{count} flushed keys were written, deleted or restored since, and stay as they are"
    )?;
    let now_ms = time::now_ms();
    let keys = || undos.iter().flat_map(|undo| undo.displaced(now_ms)).filter(is_covered);
    for (db, key) in keys().take(if options.dry_run { usize::MAX } else { SHOWN_KEYS_MAX }) {
        writeln!(out, "displaced   db{db} \"{}\"", key.escape_ascii())?;
    }
    if let more @ 1.. = keys().skip(SHOWN_KEYS_MAX).count()
        && !options.dry_run
    {
        writeln!(out, "displaced   {more} more; --dry-run lists all")?;
    }
    Ok(keys().count())
}

/// The flushed keys that clients have deleted or replaced since.
fn overridden(options: &Options, undos: &[Undo]) -> BTreeSet<(u16, Vec<u8>)> {
    let now_ms = time::now_ms();
    let keys = undos.iter().flat_map(|undo| undo.deleted(now_ms).chain(undo.displaced(now_ms)));
    keys.filter(|(db, _)| options.covers(*db)).map(|(db, key)| (db, key.into())).collect()
}

/// Lists the keys that clients have changed after they were chosen, and before they arrived.
/// Returns whether there are any.
fn report_overtaken(keys: &[(u16, Vec<u8>)], out: &mut impl Write) -> Result<bool> {
    for (db, key) in keys {
        writeln!(out, "overtaken   db{db} \"{}\"", key.escape_ascii())?;
    }
    if !keys.is_empty() {
        writeln!(
            out,
            "CHECK: clients deleted or wrote the overtaken keys while this command ran. Delete \
             again those that are back with their old values"
        )?;
    }
    Ok(!keys.is_empty())
}

/// Returns whether the archive may lack deletions since the flush.
fn report_unknown_deletions(
    catalogue: &Catalogue,
    flush: &Flush,
    first: &Undo,
    out: &mut impl Write,
) -> Result<bool> {
    let has_gap =
        catalogue.ranges.iter().any(|it| it.end == End::Gap && it.last.number >= flush.after);
    let newest_ms = catalogue.last_cut.as_ref().map_or(flush.time_ms, |cut| cut.point.time_ms);
    let cause = match first.tombstones_until_ms() {
        _ if has_gap => "the archive has a gap since the flush".into(),
        until_ms if until_ms < flush.time_ms => {
            "the server did not log deletions of missing keys after this flush".into()
        }
        until_ms if until_ms < newest_ms => {
            format!("deletions of missing keys were logged only until {}", time::utc(until_ms))
        }
        _ => return Ok(false),
    };
    writeln!(
        out,
        "CHECK: {cause}, so keys that clients have deleted, such as sessions, may return"
    )?;
    Ok(true)
}
