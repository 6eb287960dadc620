//! `quoring-ctl restore`: restores an archive's cut (restore point) to a new directory or a server.

pub(super) mod cluster;
pub(super) mod delivery;
mod fallback;
mod fence;
mod logins;
mod print;

use std::ffi::OsString;
use std::io::Write;
use std::num::NonZeroU32;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};
use archive::catalogue::{Catalogue, Cut, End};
use archive::plan::{Plan, Target, cuts_at};
use archive::selection::Selection;
use archive::standby::role::{Role, TIERING_RECORD};
use archive::store::ObjectStore;
use base::loading::{ClosedDatabases, unfinished_work};
use clap::builder::{FalseyValueParser, NonEmptyStringValueParser};
use delivery::Delivery;
use engine::command::glob::matches;
use engine::keyspace::{Entry, Shard};
use engine::system::{Records, Section};
use fallback::Bases;
use storage::archive::{Directory, random_hasher};
use storage::new_directory::NewDirectory;

use super::archive::fetcher::Fetcher;
use super::archive::location::Location;
use super::archive::time::Moment;
use super::archive::{distinct_ranges, hold, list, orders, time};
use super::client::{Server, escape_controls};
use super::destination::{self, Destination};
use super::failover::Failover;
use super::import::{Existing, Outcome};
use super::loading::{self, Closes, Loading};
use super::memory::MemoryFlags;
use super::operator::require_consent;
use super::plan::folder::Folder;
use super::server_flags::is_named;
use super::unfinished::is_internal_key;

const NO_MATCH: &str = "No key of that moment matches.";
const RESUMED_AGE_MS_MAX: i64 = 15 * 60 * 1000;

#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("moment").required(true)
    .args(["to", "to_mark", "to_cut", "latest"])))]
#[command(group(clap::ArgGroup::new("goal").required(true).multiple(true)
    .args(["dir", "keys", "all", "cluster", "dry_run"])))]
pub struct Options {
    #[command(flatten)]
    location: Location,
    /// Target time: '5 minutes ago', '2027-01-02 03:04:05Z' (local time without a zone), or
    /// @SECONDS since 1970
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    to: Option<Moment>,
    /// The moment that `archive mark` has named
    #[arg(long, value_name = "NAME")]
    to_mark: Option<String>,
    /// A moment by its number, as another command has printed it
    #[arg(long, value_name = "NUMBER")]
    to_cut: Option<u64>,
    /// The newest moment in the archive
    #[arg(long)]
    latest: bool,
    #[command(flatten)]
    destination: Destination,
    /// Restore matching keys into the running server, overwriting existing ones
    #[arg(long, value_name = "PATTERN", conflicts_with = "dir")]
    keys: Vec<OsString>,
    /// Restore only keys of this database
    #[arg(long, requires = "keys", conflicts_with_all = ["dir", "all"])]
    db: Option<u16>,
    /// With --keys: show the keys and their values as lines of JSON, and change nothing
    #[arg(long, requires = "keys")]
    #[arg(conflicts_with_all = ["dir", "all", "cluster", "dry_run", "only_missing", "ttl"])]
    pub print: bool,
    /// With --keys: put this text before each key's name, so that today's keys stay as they are
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    #[arg(requires = "keys", conflicts_with_all = ["dir", "all", "cluster", "print"])]
    add_prefix: Option<String>,
    /// Restore all keys and libraries into an empty running server or cluster
    #[arg(long, conflicts_with_all = ["dir", "keys"], default_value_if("cluster", "true", "true"))]
    all: bool,
    /// Rebuild a lost cluster on new nodes: form it, and restore settings, users and all data
    #[arg(long, conflicts_with_all = ["dir", "keys", "only_missing"])]
    cluster: bool,
    /// With --cluster: this is a drill or a clone, so leave the old cluster as it is
    #[arg(long, env = "QUORING_DRILL", hide_env = true, value_parser = FalseyValueParser::new())]
    drill: bool,
    /// With --cluster: make the old cluster read-only even if it still writes its archive
    #[arg(long, requires = "cluster")]
    fence: bool,
    /// With --cluster: go on if the old archive cannot be sealed. Keep the old nodes stopped
    #[arg(long, requires = "cluster")]
    allow_unsealed: bool,
    /// Keep the keys and libraries that the server has. With this, --all needs no empty server
    #[arg(long, conflicts_with = "dir")]
    only_missing: bool,
    /// Restore the users and the password of that moment, although that undoes later revocations
    #[arg(long)]
    old_users: bool,
    /// The expiry times of keys and fields
    #[arg(long, value_enum, default_value_t = Ttl::Keep)]
    ttl: Ttl,
    /// Rate limit in megabytes per second
    #[arg(long, value_name = "MB")]
    rate: Option<NonZeroU32>,
    #[command(flatten)]
    memory: MemoryFlags,
    /// Go on despite a warning, such as that the data seems to exceed a disk or the memory
    #[arg(long)]
    yes: bool,
    /// Show what would be restored, and write nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Ttl {
    /// Keep the original expiry times; keys that have expired since are not restored
    Keep,
    /// Restore the TTL that remained at the target time
    Shift,
    /// Nothing expires
    Drop,
}

/// Returns false if the moment is not restorable.
pub fn restore<W: Write>(options: &Options, server: &Server, out: &mut W) -> Result<bool> {
    if options.print {
        return show(options, server, out);
    }
    let (store, catalogue, keys) = options.location.open_with_keys()?;
    let catalogue = options.await_time(catalogue, server)?;
    let opened_at = Instant::now();
    if options.all {
        loading::act_as_loader();
    }
    let mut fetcher = Fetcher { store, cache: None, megabytes_per_second: options.rate };
    let path = options.destination.dir.as_deref();
    let is_online = path.is_none() && !options.dry_run;
    let is_unformed = is_online && options.cluster && cluster::awaits_init(server)?;
    let mut target = (is_online && !is_unformed).then(|| Failover::open(server)).transpose()?;
    let command = options.describe(&catalogue);
    let (has_keys, marked) = delivery::inspect(target.as_mut(), &command)?;
    let work = target.as_mut().map(|it| it.retry(loading::unfinished_work)).transpose()?.flatten();
    let resumed = marked.or(work.filter(|_| has_keys).and_then(|work| cut_of(&work, &command)));
    let mut bases = Bases(catalogue.clone());
    let Some(mut plan) = find_and_print_plan(options, &fetcher, &mut bases, resumed, out)? else {
        return Ok(false);
    };
    resumed.map_or(Ok(()), |_| options.check_resumed_moment(&plan.cut))?;
    if options.latest || options.cluster {
        let is_recovery =
            is_online && options.cluster && !options.drill && resumed.is_none() && !has_keys;
        fence::check_successor(&*fetcher.store, is_recovery.then_some(server), options.yes, out)?;
    }
    path.map_or(Ok(()), NewDirectory::check).map_err(|error| anyhow!("{error}"))?;
    if options.dry_run && options.keys.is_empty() {
        return Ok(true);
    }
    if has_keys && resumed.is_none() {
        check_existing_keys(options)?;
    }
    let mut _hold = (!options.dry_run).then(|| hold(&fetcher.store, &plan.base));
    let directory = path.map(|path| destination::begin(path, &options.location.key)).transpose()?;
    let is_slow = options.location.archive.contains("://") || options.rate.is_some();
    if let Some(directory) = directory.as_ref().filter(|_| is_slow) {
        let cache = open_cache(directory, &plan)?;
        fetcher.cache = Some(keys.as_ref().map_or(Arc::clone(&cache), |keys| keys.around(cache)));
    }
    let shards = loop {
        match load(options, &fetcher, &plan, directory.as_ref().zip(path)) {
            Ok(shards) => break shards,
            Err(error) => plan = bases.fall_back(&*fetcher.store, &plan, error, out)?,
        }
        _hold = (!options.dry_run).then(|| hold(&fetcher.store, &plan.base));
    };
    for flaw in flaws_of_moment(options, shards[0].system.records()) {
        require_consent(options.yes, &flaw)?;
    }
    let mut shards = adjust_ttls(shards, options.ttl, &plan.cut, out)?;
    if (options.cluster || directory.is_some()) && !options.old_users && !options.latest {
        // The cache is for the objects of the restore's own base.
        fetcher.cache = None;
        logins::update(&fetcher, &catalogue, &plan, &mut shards[0], out)?;
    }
    if let Some(directory) = directory.zip(path) {
        return fill_directory(options, directory, shards, &plan, out);
    }
    let entries = || shards.iter().flat_map(|shard| shard.entries());
    let wanted = || entries().filter(|(db, entry)| options.selects(*db, entry.key()));
    if !options.all && !has_live_key(wanted(), out)? {
        return Ok(false);
    } else if options.dry_run {
        return delivery::list_keys(wanted(), options.prefix(), out);
    }
    let (records, cut) = (shards[0].system.records(), plan.cut.point.number);
    if options.cluster {
        cluster::check_password(records, server, options.yes, out)?;
        let old = fence::OldCluster::new(&*fetcher.store, (&catalogue, opened_at), records)?;
        old.fence(options, (cut, server), out)?;
    }
    let form = || cluster::form_for_restore(server, out).and_then(|()| Failover::open(server));
    let target = &mut target.map_or_else(form, Ok)?;
    let fill = |target: &mut Failover, out: &mut W| {
        let closes = if options.only_missing { Closes::OnlyIfClosed } else { Closes::IfEmpty };
        let loading = match options.all {
            true => Loading::begin(target, &name_of_work(&command, cut), closes)?,
            false => Loading::default(),
        };
        let mut send = || {
            // Settings and users precede the marker, so a restore that has one has them already.
            if options.cluster && marked.is_none() {
                target.retry_printing(out, |it, out| cluster::restore_system(records, it, out))?;
            }
            let keeps = options.all || options.only_missing;
            let mut delivery = Delivery {
                target,
                command: command.clone(),
                cut,
                existing: if keeps { Existing::Keep } else { Existing::Overwrite },
                prefix: options.prefix(),
                is_encrypted: keys.is_some(),
                memory: &options.memory,
                ignores_capacity: options.yes,
            };
            let outcome = delivery.send(wanted, options.all.then_some(records), out)?;
            Ok(matches!(outcome, Outcome::Complete | Outcome::SomeKept))
        };
        let is_sent = send();
        if !matches!(is_sent, Ok(true)) {
            loading.abandon(target.server());
            return is_sent;
        }
        loading.end(target)?;
        if !options.cluster {
            return Ok(true);
        }
        Folder::update_for(target.server(), out, |folder| folder.end_recovery())?;
        target.retry_printing(out, cluster::report_archive)
    };
    match options.cluster {
        true => cluster::with_password(records, target, out, fill),
        false => fill(target, out),
    }
}

/// `--print`. Only the keys go to `out`, so that a program can read them.
fn show(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let (store, catalogue) = options.location.open()?;
    let mut bases = Bases(options.await_time(catalogue, server)?);
    let fetcher = Fetcher { store, cache: None, megabytes_per_second: options.rate };
    let notes = &mut std::io::stderr();
    let Some(mut plan) = find_and_print_plan(options, &fetcher, &mut bases, None, notes)? else {
        return Ok(false);
    };
    let shards = loop {
        match load(options, &fetcher, &plan, None) {
            Ok(shards) => break shards,
            Err(error) => plan = bases.fall_back(&*fetcher.store, &plan, error, notes)?,
        }
    };
    for flaw in flaws_of_moment(options, shards[0].system.records()) {
        writeln!(notes, "warning: {flaw}")?;
    }
    let entries = shards.iter().flat_map(|shard| shard.entries());
    let shown = entries.filter(|(db, entry)| {
        was_alive(entry, plan.cut.point.time_ms)
            && options.selects(*db, entry.key())
            && !is_internal_key(entry.key())
    });
    let mut shown = shown.peekable();
    if shown.peek().is_none() {
        writeln!(notes, "{NO_MATCH}")?;
        return Ok(false);
    }
    print::print_keys(shown, out)
}

/// Says why if there is none.
fn has_live_key<'e>(
    keys: impl Iterator<Item = (u16, &'e Entry)>,
    out: &mut impl Write,
) -> Result<bool> {
    let (mut keys, now_ms) = (keys.peekable(), time::now_ms());
    let why = match keys.peek() {
        Some(_) => "All matching keys have expired since. Give --ttl shift or --ttl drop.",
        None => NO_MATCH,
    };
    let has_one = keys.any(|(_, entry)| was_alive(entry, now_ms));
    if !has_one {
        writeln!(out, "{why}")?;
    }
    Ok(has_one)
}

fn was_alive(entry: &Entry, time_ms: i64) -> bool {
    entry.expires_at_ms().is_none_or(|at_ms| at_ms >= time_ms)
}

/// Fails unless the restore may begin at a server that has keys.
fn check_existing_keys(options: &Options) -> Result<()> {
    ensure!(
        !options.cluster,
        "the cluster has keys, and --cluster needs empty nodes. An unfinished restore (see \
         quoring-ctl status) must be repeated with the same flags"
    );
    ensure!(
        !options.all || options.only_missing,
        "the server has keys. --only-missing keeps them, and --keys '*' overwrites them. After a \
         FLUSHALL, use quoring-ctl undo-flush"
    );
    Ok(())
}

/// The reasons why the wanted data of a moment may be partial.
fn flaws_of_moment(options: &Options, records: &Records) -> Vec<String> {
    let mut flaws = Vec::from_iter(unfinished_work(records, false).map(|work| {
        format!("at that moment the database was incomplete: {}", work.escape_ascii())
    }));
    for (db, work) in ClosedDatabases::of(records).0 {
        if options.db.is_none_or(|only| only == db) {
            let work = escape_controls(&work);
            flaws.push(format!("at that moment database {db} was incomplete: {work}"));
        }
    }
    flaws.extend(Role::of(records).unwrap_or_default().standby().map(|standby| {
        format!(
            "at that moment the database was a standby, which may have only part of a transaction. \
             Restore from its primary's archive, {}",
            escape_controls(&standby.source.location)
        )
    }));
    flaws
}

/// Keys of a database in use must not go back much further than `asked_ms` says.
fn flaw_of_resumed_moment(asked_ms: i64, resumed_ms: i64) -> Option<String> {
    (asked_ms - resumed_ms > RESUMED_AGE_MS_MAX).then(|| {
        format!(
            "an interrupted run of this command has restored keys of {}, and this run would \
             continue with that moment. For another moment, give --to an absolute time",
            time::utc(resumed_ms)
        )
    })
}

/// The name includes the cut, so that a repeated command restores the same moment.
fn name_of_work(command: &str, cut: u64) -> String {
    format!("{command}, cut {cut}")
}

/// The cut of an unfinished work, if that work is this command.
fn cut_of(work: &str, command: &str) -> Option<u64> {
    let cut = work.rsplit_once(", cut ")?.1.parse().ok()?;
    (loading::work_name(&name_of_work(command, cut)) == work).then_some(cut)
}

fn load(
    options: &Options,
    fetcher: &Fetcher,
    plan: &Plan,
    directory: Option<(&NewDirectory, &Path)>,
) -> Result<Vec<Box<Shard>>> {
    let space = options.memory.space(directory)?;
    if let Some(selection) = options.selection() {
        return fetcher.restore_only(&space, plan, &random_hasher(), selection);
    }
    space.check_plan(&*fetcher.store, plan, options.all, options.yes)?;
    let shards = fetcher.restore_within(&space, plan, &random_hasher());
    if let (Err(_), Some((directory, _))) = (&shards, directory) {
        // They are of no use to a retry, and may have filled the disk.
        directory.remove_values()?;
    }
    shards
}

fn open_cache(directory: &NewDirectory, plan: &Plan) -> Result<Arc<dyn ObjectStore>> {
    let name = plan.base.name.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
    Ok(Arc::new(Directory::open(&directory.scratch().join(name), true)?))
}

fn fill_directory(
    options: &Options,
    (directory, path): (NewDirectory, &Path),
    mut shards: Vec<Box<Shard>>,
    plan: &Plan,
    out: &mut impl Write,
) -> Result<bool> {
    prepare_system(&mut shards[0], out)?;
    let count = options.destination.shards.map_or(shards.len(), usize::from);
    let parent = format!("{} at {}", options.location.archive, time::utc(plan.cut.point.time_ms));
    destination::finish_with_shards(directory, path, &mut shards, count, &parent, out)?;
    // Freeing each key would take a third of the time, and the process ends soon.
    std::mem::forget(shards);
    writeln!(out, "These are new data: their --archive needs a new prefix.")?;
    writeln!(out, "{}", super::access::SETTINGS_NOTE)?;
    Ok(true)
}

/// A restored database is an open primary, whatever the original was.
fn prepare_system(first: &mut Shard, out: &mut impl Write) -> Result<()> {
    if first.system.records().get(Section::Settings, TIERING_RECORD).is_some() {
        writeln!(out, "The original had tiering. With its maxmemory, give --tiering yes too.")?;
    }
    let records = [archive::standby::role::RECORD, base::loading::RECORD];
    let removal = records.map(|name| (name.into(), None)).into();
    let result = first.edit_system(&Default::default(), Section::Settings, removal);
    result.map_err(|error| anyhow!("{}", error.0.escape_ascii()))
}

impl Options {
    /// Asks the server for a cut if the time is past, and has not reached the archive yet. An idle
    /// server makes only one cut a minute.
    fn await_time(&self, catalogue: Catalogue, server: &Server) -> Result<Catalogue> {
        let is_online = self.destination.dir.is_none() && !self.dry_run && !self.print;
        let is_past = self.to_ms() <= Some(time::now_ms());
        match (is_online || is_named(server)) && self.is_ahead_of(&catalogue) && is_past {
            true => orders::update(&self.location, catalogue, server),
            false => Ok(catalogue),
        }
    }

    /// Whether the time has not reached the archive yet.
    fn is_ahead_of(&self, catalogue: &Catalogue) -> bool {
        let newest = distinct_ranges(catalogue).pop().filter(|range| range.end == End::Open);
        newest.is_some_and(|range| Some(range.last.time_ms) < self.to_ms())
    }

    fn check_resumed_moment(&self, cut: &Cut) -> Result<()> {
        let asked_ms = self.to_ms().or(self.latest.then(time::now_ms)).filter(|_| !self.all);
        let flaw = asked_ms.and_then(|it| flaw_of_resumed_moment(it, cut.point.time_ms));
        flaw.map_or(Ok(()), |flaw| require_consent(self.yes, &flaw))
    }

    fn prefix(&self) -> &[u8] {
        self.add_prefix.as_deref().unwrap_or_default().as_bytes()
    }

    fn to_ms(&self) -> Option<i64> {
        self.to.as_ref().map(|moment| moment.at_ms)
    }

    /// `None` if all keys are wanted.
    fn selection(&self) -> Option<Selection> {
        let wants_all =
            self.keys.is_empty() || self.db.is_none() && self.keys.contains(&"*".into());
        let patterns = self.keys.iter().map(|pattern| pattern.as_bytes());
        (!wants_all).then(|| Selection::of_patterns(patterns, self.db))
    }

    fn selects(&self, db: u16, key: &[u8]) -> bool {
        self.all
            || self.db.is_none_or(|only| only == db)
                && self.keys.iter().any(|pattern| matches(pattern.as_bytes(), key))
    }

    /// The flags that select the keys. They distinguish a rerun from another restore.
    fn describe(&self, catalogue: &Catalogue) -> String {
        let moment = match (&self.to, &self.to_mark) {
            (Some(moment), _) => format!("--to '{}'", moment.name),
            (_, Some(name)) => format!("--to-mark {name}"),
            _ => self.to_cut.map_or("--latest".into(), |number| format!("--to-cut {number}")),
        };
        let keys = self.keys.iter().map(|pattern| format!(" --keys '{}'", pattern.display()));
        let db = self.db.map(|db| format!(" --db {db}"));
        let scope_flag = if self.cluster { " --cluster" } else { " --all" };
        let prefix = self.add_prefix.as_ref().map(|text| format!(" --add-prefix '{text}'"));
        let scope = self.all.then(|| scope_flag.into());
        let goal: String = keys.chain(db).chain(prefix).chain(scope).collect();
        format!("restore {moment}{goal}, of data {}", catalogue.cluster)
    }
}

fn find_and_print_plan(
    options: &Options,
    fetcher: &Fetcher,
    bases: &mut Bases,
    resumed: Option<u64>,
    out: &mut impl Write,
) -> Result<Option<Plan>> {
    let catalogue = &bases.0.clone();
    let target = match (options.to_ms(), &options.to_mark) {
        (Some(at_ms), _) => {
            writeln!(out, "asked for   {}", time::both(at_ms))?;
            let cuts = cuts_at(&*fetcher.store, catalogue, at_ms)?;
            if cuts.len() > 1 && resumed.is_none() {
                writeln!(out, "The leader's clock went back over this time. Choose a moment:")?;
                for Cut { point, keys, .. } in &cuts {
                    let (at, keys) = (time::utc(point.time_ms), keys.iter().sum::<u64>());
                    writeln!(out, "--to-cut {}  {at}, {keys} keys", point.number)?;
                }
                return Ok(None);
            }
            Target::TimeMs(at_ms)
        }
        (_, Some(name)) => Target::Mark(name.clone()),
        _ => options.to_cut.map_or(Target::Latest, Target::Cut),
    };
    if resumed.is_some() {
        writeln!(out, "This restore was interrupted. It goes on with the same moment.")?;
    }
    let target = resumed.map_or(target, Target::Cut);
    let plan = bases.find(&*fetcher.store, &target, out)?;
    match &plan {
        Some(Plan { cut, base, .. }) => {
            let keys = cut.keys.iter().sum::<u64>();
            let objects = (base.first_object..=cut.point.object).count();
            writeln!(out, "state of    {}, {keys} keys", time::both(cut.point.time_ms))?;
            writeln!(
                out,
                "made of     the base of {} and {objects} log objects",
                time::utc(base.from.time_ms)
            )?;
        }
        None => {
            writeln!(out, "The archive does not have this moment. It has:")?;
            list(catalogue, out)?;
            if options.to_ms() > Some(time::now_ms()) {
                writeln!(out, "That time is in the future. A time without a zone is local.")?;
            } else if options.is_ahead_of(catalogue) {
                writeln!(out, "A running server sends it within about a minute. Repeat then.")?;
            }
        }
    }
    out.flush()?;
    Ok(plan)
}

fn adjust_ttls(
    shards: Vec<Box<Shard>>,
    ttl: Ttl,
    cut: &Cut,
    out: &mut impl Write,
) -> Result<Vec<Box<Shard>>> {
    let (now_ms, cut_ms, count) = (time::now_ms(), cut.point.time_ms, cut.indexes.len());
    let shift_ms = (ttl == Ttl::Shift).then_some(now_ms - cut_ms);
    match shift_ms {
        Some(ms) => writeln!(out, "expiry      shifted by {} s", ms / 1000)?,
        None if ttl == Ttl::Drop => writeln!(out, "expiry      dropped")?,
        None => {
            let timed = shards.iter().filter(|shard| shard.has_volatile());
            let times = timed
                .flat_map(|shard| shard.entries())
                .filter_map(|(_, entry)| entry.expires_at_ms());
            let expired = times.filter(|at_ms| (cut_ms..now_ms).contains(at_ms)).count();
            writeln!(out, "expiry      kept: {expired} keys have expired since; see --ttl")?;
            return Ok(shards);
        }
    }
    Ok(shards.into_iter().map(|shard| shard.retime(count, cut_ms, shift_ms)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rerun_on_the_next_day_needs_consent_for_the_old_moment() {
        assert_eq!(flaw_of_resumed_moment(60_000, 0), None);
        let flaw = flaw_of_resumed_moment(86_400_000, 0).unwrap();
        assert!(flaw.contains("keys of 1970-01-01 00:00:00.000Z"), "{flaw}");
    }
}
