//! `quoring-ctl migrate`: follows a running Redis or Valkey, then cuts over (ADR 46).
//!
//! One thread writes to the target, for all shards of the source in turn.
//!
//! - `options`: the flags. `shard`: the source's primaries. `feed`: a way to follow one.
//! - `psync`, with `receiver`: as a replica. `scan`, with `events` and `dumps`: as a client.
//! - `survey`: the unsupported keys of a source without a snapshot.
//! - `indexes`, with `definition`: search indexes. `settings`: those that applications notice.
//! - `users`: for a target that is in use.

mod definition;
mod dumps;
mod events;
mod feed;
mod indexes;
mod options;
mod psync;
mod receiver;
mod scan;
mod settings;
mod shard;
mod survey;
mod users;

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use engine::rdb_file::reader::Record;
use feed::Feed;
use indexes::Indexes;
pub use options::Options;
use psync::{Psync, VectorAdditions};
use scan::Scan;
use shard::Shard;
use survey::{require_supported, require_waiver};
use users::Users;

use super::client::{self, Link, Server};
use super::event_streams::count_existing;
use super::failover::Failover;
use super::import::libraries::Libraries;
use super::import::replay::{HOLD_MS_DEFAULT, Replay};
use super::import::support::Support;
use super::import::{has_keys_in, source::skip_value, stores::spool_file};
use super::loading::{self, Closes, Loading, work_name};
use super::masters::require_together;
use super::operator::Interrupt;
use super::status::Info;
use super::unfinished;

const WORK: &str = "a migration, which migrate --flush-target starts over";

const IDLE_WAIT: Duration = Duration::from_millis(5);
const REPORT_EVERY: Duration = Duration::from_secs(2);
const SNAPSHOT_WAIT: Duration = Duration::from_millis(500);

/// The source is paused only after the target has caught up with it within this time.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// A cut-over is aborted if the remaining writes take longer.
const DRAIN_MAX: Duration = Duration::from_secs(30);
/// Without a pause, the source must see no writes for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// A year, so that the source acknowledges no write of a client that was never moved.
const PAUSE_MS: &str = "31536000000";

struct Migration<'a, W> {
    options: &'a Options,
    indexes: Indexes,
    shards: Vec<Shard>,
    feeds: Vec<Box<dyn Feed>>,
    /// During a cut-over, a connection to each shard.
    primaries: Vec<Link>,
    paused_at: Option<Instant>,
    /// The write count at the start of the quiet period, or once the pause has taken effect.
    quiet_write_count: u64,
    /// Caught only during a cut-over, which must not leave the source paused.
    interrupt: Interrupt,
    reported_at: Instant,
    /// `None` until the target's data begins to change.
    loading: Option<Loading>,
    out: W,
}

pub fn migrate(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    // Flatten the error, so that a broken pipe is not treated as success.
    run(options, server, out).map_err(|error| anyhow!("{error:#}"))
}

fn run(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    loading::act_as_loader();
    let mut shards = check(options, server)?;
    // The keys of an unfinished migration belong to no application.
    let (map, has_keys) = (&options.map, has_keys_in(server, options.map.targets().as_deref())?);
    let is_empty = !map.is_given() && (!has_keys || unfinished::has_migration(server)?);
    let mut differences =
        settings::compare(&mut shards[0].connect()?, &mut Link::open(server)?, is_empty)?;
    for difference in differences.extract_if(.., |it| it.precedes_data()) {
        let _ = writeln!(out, "{}", difference.copy(server).map_err(anyhow::Error::msg)?);
    }
    let start = |shard: &Shard| Scan::start(shard.clone(), options.trust_events);
    let scans = shards.iter().filter(|_| options.scan).map(start).collect::<Result<_>>()?;
    let closes = if options.flush_target { Closes::Always } else { Closes::IfEmpty };
    let mut target = Failover::open(server)?.allowing_lossy_restarts();
    // Existing data stays in service until the source's snapshots are checked.
    let mut loading = None;
    if !has_keys {
        loading = Some(Loading::begin_in(map, &mut target, &work_of(options), closes)?);
    }
    let mut replay =
        match Replay::open(server, map, options.hold.unwrap_or(HOLD_MS_DEFAULT), options.rate) {
            Ok(replay) => replay,
            Err(error) => return loading.unwrap_or_default().conclude(&mut target, Err(error)),
        };
    let feeds = Vec::new();
    let primaries = Vec::new();
    let reported_at = Instant::now();
    let mut migration = Migration {
        options,
        indexes: Default::default(),
        shards,
        feeds,
        primaries,
        paused_at: None,
        quiet_write_count: 0,
        interrupt: Interrupt::default(),
        reported_at,
        loading,
        out,
    };
    differences.iter().for_each(|difference| migration.report(&difference.describe()));
    let outcome = migration.start(scans, &mut replay).and_then(|()| migration.follow(&mut replay));
    let outcome = outcome.inspect_err(|_| migration.unpause());
    let last = replay.failover().server().clone();
    let loading = migration.loading.take().unwrap_or_default();
    if let Err(error) = loading.conclude(&mut target, replay.end(outcome)) {
        migration.unpause();
        return Err(anyhow!("{error:#}\nThere was no cut-over. Clients stay at the source."));
    }
    if let Some(since) = migration.paused_at {
        let ms = since.elapsed().as_millis();
        migration.report(&format!("writes at the source have waited {ms} ms, and stay paused"));
    }
    let is_lost = last.address() != server.address() && Link::open(server).is_err();
    let server = if is_lost { &last } else { server };
    let results = Vec::from_iter(differences.iter().map(|difference| difference.copy(server)));
    results.iter().for_each(|(Ok(line) | Err(line))| migration.report(line));
    migration.report(&format!("cut over: move the clients to {}:{}", server.host, server.port));
    Ok(results.iter().all(Result::is_ok))
}

/// The name under which the target shows this migration. Several with a map may run at once.
fn work_of(options: &Options) -> String {
    match options.map.is_given() {
        true => format!("migrate --from {} {}", options.source.from, options.map.flag()),
        false => WORK.into(),
    }
}

/// Finds the shards, and the mistakes that would show only at the cut-over.
fn check(options: &Options, server: &Server) -> Result<Vec<Shard>> {
    require_together(server, "a live migration")?;
    let file = &options.cut_over_file;
    ensure!(options.cut_over || !file.exists(), "{} exists already: remove it", file.display());
    let map = &options.map;
    let has_keys = has_keys_in(server, map.targets().as_deref())?;
    if let Some(db) =
        loading::database_in_use(server, map)?.filter(|_| !options.yes_delete_live_data)
    {
        bail!("database {db} of the target has keys, and --map-db needs an empty one");
    }
    let target = Info::parse(&client::command(server, &["INFO"])?);
    let closed = target.closed_databases();
    for db in map.targets().unwrap_or_default() {
        if let Some(work) = closed.get(&db).filter(|it| **it != work_name(&work_of(options))) {
            bail!("database {db} of the target is closed for another command: {work}");
        }
    }
    ensure!(
        !has_keys || options.flush_target,
        "the target has keys: --flush-target deletes {}",
        if map.is_given() { "those of the mapped databases" } else { "all of them. See --map-db" }
    );
    if !options.scan || !options.snapshot.is_empty() {
        spool_file(&options.stores.spool)?;
    }
    ensure!(target.text("quoring_version").is_ok(), "--at does not name a Quoring server");
    let (support, mut refused_count) = (Support::of(Some(server), map)?, 0);
    let mut source_users = std::collections::BTreeSet::new();
    let mut check_shard = |shard: &mut Shard| {
        let mut link = shard.connect()?;
        let info = shard::info(&mut link, "default")?;
        ensure!(info.data_id().ok() != Some(target.data_id()?), "the source is the target");
        let is_quoring = info.text("quoring_version").is_ok();
        ensure!(info.unfinished_work().is_none(), "the source's database is incomplete");
        ensure!(options.scan || !is_quoring, "Quoring serves no PSYNC: use --scan");
        if !options.no_pause {
            let paused = link.ask(&["CLIENT", "PAUSE", "0", "WRITE"]);
            paused.context("CLIENT PAUSE fails (see --no-pause)")?;
        }
        for db in info.databases().filter(|_| map.is_given()) {
            ensure!(map.target_of(db).is_some(), "database {db} has keys, and --map-db lacks it");
        }
        survey::check_series_settings(&mut link)?;
        source_users.extend(users_of(&mut link)?.into_iter().flatten());
        refused_count += survey::run(options, &mut link, &info, &support)?;
        Ok(())
    };
    let found = shard::discover(&options.source.server()?);
    let mut shards = found.with_context(|| format!("the source {}", options.source.from))?;
    shards.iter_mut().try_for_each(|shard| check_shard(shard).context(shard.name()))?;
    ensure!(
        !has_keys
            || options.yes_delete_live_data
            || map.is_given()
            || unfinished::has_migration(server)?,
        "the target's keys are not those of an unfinished migration. After a cut-over they \
         include writes that the source lacks. To delete them anyway, add --yes-delete-live-data"
    );
    require_supported(refused_count)?;
    if map.is_given() {
        // An earlier run has created the indexes that the flush will drop.
        if map.keeps_indexes() && !options.flush_target {
            let indexes = Indexes::read(&mut shards[0].connect()?, Some(Default::default()))?;
            require_waiver(options, &indexes.clashes(server)?)?;
        }
        read_shared(options, &mut shards, server)?;
    } else if let Some(target_users) = users_of(&mut Link::open(server)?)? {
        for user in source_users.iter().filter(|it| !target_users.contains(it)) {
            eprintln!("warning: users are not copied, and the target lacks {user:?}");
        }
    }
    check_omissions(options, &mut shards, support).map(|()| shards)
}

/// The users and libraries that a target in use lacks. Fails if some clash with its own, unless the
/// operator has waived them.
fn read_shared(
    options: &Options,
    shards: &mut [Shard],
    target: &Server,
) -> Result<(Users, Libraries)> {
    let mut users = Users::default();
    for shard in shards.iter_mut() {
        users.read(&mut shard.connect()?, &options.map).context(shard.name())?;
    }
    users.take_clashes(target)?;
    let mut libraries = Libraries::of(&mut shards[0].connect()?).context("FUNCTION DUMP")?;
    require_waiver(options, &[libraries.take_clashes(target)?, users.omissions.clone()].concat())?;
    Ok((users, libraries))
}

/// `None` if the server does not tell.
fn users_of(link: &mut Link) -> Result<Option<Vec<String>>> {
    link.send(&["ACL", "USERS"])?;
    Ok(link.read()?.items().ok().map(|names| names.into_iter().flat_map(|it| it.text()).collect()))
}

/// Looks for what cannot be copied, other than keys.
fn check_omissions(options: &Options, shards: &mut [Shard], target: Support) -> Result<()> {
    let mut source = shards[0].connect()?;
    // PSYNC finds the aliases later, in the snapshot.
    let candidates = (!options.scan).then(Default::default);
    let indexes = Indexes::read(&mut source, candidates).context("search indexes")?;
    if options.scan && !indexes.is_empty() && survey::has_command(&mut source, "FT.SYNDUMP")? {
        eprintln!(
            "warning: --scan cannot list spelling dictionaries, or the aliases of Redis. If you \
             have any, create them at the target"
        );
    }
    let mut omissions = indexes.check(target);
    for shard in shards.iter_mut().filter(|_| options.scan) {
        omissions.extend(survey::beyond_dump(shard.connect()?).context(shard.name())?);
    }
    require_waiver(options, &omissions)
}

fn target_support(options: &Options, replay: &mut Replay) -> Result<Support> {
    replay.failover().retry(|server| Support::of(Some(server), &options.map))
}

impl<W: Write> Migration<'_, W> {
    fn start(&mut self, mut scans: Vec<Scan>, replay: &mut Replay) -> Result<()> {
        let Options { psync_command, stores, .. } = self.options;
        if self.options.skip_unsupported {
            replay.omissions.limit = Some(target_support(self.options, replay)?.pieces);
        }
        if self.options.scan {
            self.load_snapshots(&mut scans, replay)?;
            self.feeds.extend(scans.into_iter().map(|scan| Box::new(scan) as Box<dyn Feed>));
            return Ok(());
        }
        let receive = |shard: &Shard| {
            (
                shard.clone(),
                receiver::start(shard.clone(), psync_command.clone(), stores.spool.clone()),
            )
        };
        let mut refused_count = 0;
        let count = |shard: &mut Shard| VectorAdditions::watch(shard).context(shard.name());
        let additions = self.shards.iter_mut().map(count).collect::<Result<Vec<_>>>()?;
        // All shards send their snapshots at once.
        let spools = Vec::from_iter(self.shards.iter().map(receive));
        for ((shard, spool), additions) in spools.into_iter().zip(additions) {
            let target = (target_support(self.options, replay)?, self.options.skip_unsupported);
            let name = shard.name();
            let mut feed = Psync::new(shard, spool, additions, target, !self.options.no_pause);
            refused_count += loop {
                if let Some(count) = feed.check_snapshot(replay).with_context(|| name.clone())? {
                    break count;
                }
                replay.settle()?;
                std::thread::sleep(IDLE_WAIT);
                if self.reported_at.elapsed() > REPORT_EVERY {
                    self.reported_at = Instant::now();
                    self.report(&format!("{name}: {}", feed.lag()));
                }
            };
            self.feeds.push(Box::new(feed));
        }
        self.begin_changes(refused_count, replay)
    }

    /// The target's data stays as it is until all snapshots are checked.
    fn begin_changes(&mut self, refused_count: u64, replay: &mut Replay) -> Result<()> {
        require_supported(refused_count)?;
        if self.loading.is_none() {
            let (map, work) = (&self.options.map, work_of(self.options));
            self.loading = Some(Loading::begin_in(map, replay.failover(), &work, Closes::Always)?);
        }
        if self.options.flush_target {
            replay.clear()?;
        }
        Ok(())
    }

    fn load_snapshots(&mut self, scans: &mut [Scan], replay: &mut Replay) -> Result<()> {
        let Options { snapshot, stores, .. } = self.options;
        let subscribed_at_s = scans.iter().map(|scan| scan.subscribed_at_s).max();
        if !snapshot.is_empty() {
            // A snapshot's timestamp has one-second resolution.
            std::thread::sleep(Duration::from_secs(1));
            self.report("changes are being recorded: take the snapshot now");
        }
        for path in snapshot {
            self.report(&format!("waiting for {}", path.display()));
            while !stores.exists(path)? {
                replay.settle()?;
                std::thread::sleep(SNAPSHOT_WAIT);
            }
        }
        // Download all files before loading any key: no expiry time is deferred during a download,
        // so loaded keys could expire.
        let mut sources = snapshot.iter().map(|it| stores.open(it)).collect::<Result<Vec<_>>>()?;
        let (mut support, mut refused_count) = (target_support(self.options, replay)?, 0);
        for (source, path) in sources.iter_mut().zip(snapshot) {
            let name = path.display().to_string();
            ensure!(
                Some(source.property("ctime").context(name.clone())?) > subscribed_at_s,
                "{name} is not a snapshot from after this start, so changes would be missing"
            );
            let count =
                replay.list_unsupported(source, &mut support, self.options.skip_unsupported);
            refused_count += count.context(name)?;
        }
        self.begin_changes(refused_count, replay)?;
        replay.prepare_for(&support)?;
        for (mut source, path) in sources.into_iter().zip(snapshot) {
            let loaded = source.read("loading", skip_value, |entry| {
                scans.iter_mut().for_each(|scan| scan.on_loaded(entry));
                if let Record::Functions(_) = entry.record { Ok(()) } else { replay.load(entry) }
            });
            loaded.with_context(|| path.display().to_string())?;
        }
        Ok(())
    }

    fn follow(&mut self, replay: &mut Replay) -> Result<()> {
        let Options { cut_over, cut_over_file, .. } = self.options;
        while !self.is_following() {
            self.step(replay)?;
        }
        self.copy_indexes(replay)?;
        if !cut_over {
            self.report(&format!("following; to cut over: touch {}", cut_over_file.display()));
        }
        let mut is_checked = false;
        loop {
            self.step(replay)?;
            if !self.is_following() || !(*cut_over || cut_over_file.exists()) {
                continue;
            }
            if !std::mem::replace(&mut is_checked, true) {
                replay.settle()?;
                check_omissions(
                    self.options,
                    &mut self.shards,
                    target_support(self.options, replay)?,
                )?;
                if self.options.map.is_given() {
                    replay
                        .failover()
                        .retry(|it| read_shared(self.options, &mut self.shards, it))?;
                }
                for shard in self.shards.iter_mut().filter(|_| self.options.scan) {
                    events::prove_hidden_setting(shard).with_context(|| shard.name())?;
                }
            }
            if self.is_ready(replay)? {
                return self.cut_over(replay);
            }
        }
    }

    fn copy_indexes(&mut self, replay: &mut Replay) -> Result<()> {
        replay.settle()?;
        let mut candidates = self.feeds[0].take_alias_candidates();
        if let Some(names) = &mut candidates {
            names.extend(self.indexes.alias_names());
        }
        let source = &mut self.shards[0].connect()?;
        let indexes = Indexes::read(source, candidates).context("search indexes")?;
        if !self.options.map.keeps_indexes() {
            return require_waiver(
                self.options,
                &indexes.check(target_support(self.options, replay)?),
            );
        }
        let omissions = replay.failover().retry(|target| indexes.copy(&self.indexes, target));
        indexes.changes(&self.indexes).iter().for_each(|it| self.report(&format!("index: {it}")));
        self.indexes = indexes;
        require_waiver(self.options, &omissions.context("search indexes")?)
    }

    fn is_following(&self) -> bool {
        self.feeds.iter().all(|feed| feed.follows())
    }

    /// Whether the lag is short and, if no pause is to come, the source's writes have ended.
    fn is_ready(&mut self, replay: &mut Replay) -> Result<bool> {
        let connect = |shard: &mut Shard| shard.connect().context(shard.name());
        self.primaries = self.shards.iter_mut().map(connect).collect::<Result<_>>()?;
        if !self.catch_up(CATCH_UP_MAX, replay)? {
            self.report("the cut-over waits for a shorter lag");
            return Ok(false);
        }
        if !self.options.no_pause {
            return Ok(true);
        }
        self.quiet_write_count = self.write_count();
        std::thread::sleep(QUIET_PERIOD);
        let is_quiet = self.catch_up(DRAIN_MAX, replay)? && self.is_quiet();
        if !is_quiet {
            self.report("the cut-over waits for the source's clients to stop writing");
        }
        Ok(is_quiet)
    }

    fn cut_over(&mut self, replay: &mut Replay) -> Result<()> {
        if !self.options.no_pause {
            self.interrupt = Interrupt::catch()?;
            self.report("pausing the source's writes; CLIENT UNPAUSE there ends the pause");
            self.paused_at = Some(Instant::now());
            self.pause()?;
        }
        let changes_at_pause = self.source_changes()?;
        ensure!(self.catch_up(DRAIN_MAX, replay)?, "timeout waiting for the source's last writes");
        if !self.options.no_pause {
            self.quiet_write_count = self.write_count();
        }
        self.feeds.iter_mut().try_for_each(|feed| feed.complete(replay))?;
        self.copy_indexes(replay)?;
        let mut expected = 0;
        for (shard, primary) in self.shards.iter().zip(&mut self.primaries) {
            shard.check_primary(primary).context(shard.name())?;
            let info = shard::info(primary, "keyspace")?;
            let mut left_out = count_existing(primary, &info, &replay.event_streams)?;
            for (database, key) in replay.omissions.keys.iter().filter(|it| shard.owns(&it.1)) {
                primary.ask(&["SELECT", &database.to_string()])?;
                left_out += u64::from(primary.ask(&[&b"PTTL"[..], key])?.number()? == -1);
            }
            expected += info.lasting_keys()?.saturating_sub(left_out);
        }
        let found = replay.await_lasting_keys(|found| found == expected)?;
        ensure!(
            found == expected,
            "the source has {expected} keys without a deadline, and the target {found}"
        );
        self.check_no_late_writes(changes_at_pause, replay)?;
        ensure!(!self.interrupt.has_come(), "interrupted");
        if self.options.map.is_given() { self.copy_shared(replay) } else { Ok(()) }
    }

    /// Comes last, so that a migration that fails leaves no user with rights to its databases.
    fn copy_shared(&mut self, replay: &mut Replay) -> Result<()> {
        let target = replay.failover();
        let (users, libraries) =
            target.retry(|it| read_shared(self.options, &mut self.shards, it))?;
        target.retry(|server| libraries.copy(server))?;
        target.retry(|server| users.copy(server))?.iter().for_each(|line| self.report(line));
        Ok(())
    }

    fn pause(&mut self) -> Result<()> {
        let pause = |primary: &mut Link| primary.ask(&["CLIENT", "PAUSE", PAUSE_MS, "WRITE"]);
        self.primaries.iter_mut().try_for_each(|it| pause(it).map(drop)).context("CLIENT PAUSE")
    }

    fn check_no_late_writes(
        &mut self,
        changes_before: Vec<u64>,
        replay: &mut Replay,
    ) -> Result<()> {
        let mut is_unchanged = true;
        let mut cause = "a client still writes there";
        if !self.options.no_pause {
            // Somebody may have ended the pause. No write may follow this check.
            self.pause()?;
            let mut changes = self.source_changes()?.into_iter().zip(changes_before);
            is_unchanged = changes.all(|(now, before)| now <= before);
            cause = "its pause was ended";
        }
        ensure!(
            is_unchanged && self.catch_up(DRAIN_MAX, replay)? && self.is_quiet(),
            "the source has taken writes, so {cause}"
        );
        Ok(())
    }

    /// Each primary's changes since its last snapshot. Only a write raises that count, even one
    /// without a keyspace event. A snapshot resets it, so it cannot prove the absence of writes.
    fn source_changes(&mut self) -> Result<Vec<u64>> {
        let changes = |primary| {
            let info = shard::info(primary, "persistence")?;
            Ok(info.number("rdb_changes_since_last_save").unwrap_or(0))
        };
        self.primaries.iter_mut().map(changes).collect()
    }

    /// Whether all writes that the source has accepted so far were forwarded in time.
    fn catch_up(&mut self, within: Duration, replay: &mut Replay) -> Result<bool> {
        let began = Instant::now();
        for (feed, primary) in self.feeds.iter_mut().zip(&mut self.primaries) {
            feed.set_goal(primary).context("the source")?;
        }
        while !self.feeds.iter().all(|feed| feed.has_reached_goal()) {
            if began.elapsed() > within {
                return Ok(false);
            }
            self.step(replay)?;
        }
        Ok(true)
    }

    fn is_quiet(&self) -> bool {
        self.write_count() == self.quiet_write_count
    }

    fn write_count(&self) -> u64 {
        self.feeds.iter().map(|feed| feed.write_count()).sum()
    }

    fn step(&mut self, replay: &mut Replay) -> Result<()> {
        ensure!(!self.interrupt.has_come(), "interrupted");
        let mut is_busy = false;
        for (feed, shard) in self.feeds.iter_mut().zip(&self.shards) {
            is_busy |= feed.step(replay).with_context(|| shard.name())?;
        }
        if !is_busy {
            replay.settle()?;
            std::thread::sleep(IDLE_WAIT);
        }
        if self.reported_at.elapsed() > REPORT_EVERY {
            replay.settle()?;
            self.reported_at = Instant::now();
            for at in 0..self.feeds.len() {
                self.report(&format!("{}: {}", self.shards[at].name(), self.feeds[at].lag()));
            }
        }
        Ok(())
    }

    fn unpause(&mut self) {
        if self.paused_at.take().is_none() {
            return;
        }
        for (shard, primary) in self.shards.iter_mut().zip(&mut self.primaries) {
            let args = ["CLIENT", "UNPAUSE"];
            if let Err(error) = primary.ask(&args).or_else(|_| shard.connect()?.ask(&args)) {
                eprintln!("{}: {error:#}; send it CLIENT UNPAUSE yourself", shard.name());
            }
        }
    }

    /// The migration continues if its output is closed.
    fn report(&mut self, line: &str) {
        let _ = writeln!(self.out, "{line}").and_then(|()| self.out.flush());
    }
}
