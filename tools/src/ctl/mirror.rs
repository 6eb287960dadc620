//! `quoring-ctl mirror`: keeps a Redis or Valkey equal to the archived database.
//!
//! The mirror holds the data in memory. Each new connection begins with a *resync*, which rewrites
//! the keys that differ. So no command is ever repeated, and no position has to survive a crash.
//!
//! - `shadow`: the data in memory. `edits`: effects as commands. `indexes`: search definitions.
//! - `resync`: compares and repairs. `support`: what the target can store.
//! - `target`: the connection, with transactions that a marker key fences.
//!
//! The archive is read by cuts: points that are consistent across all shards. A mark is a named
//! cut. A seal is the cut at which a promoted standby took over.

mod edits;
mod indexes;
mod resync;
mod shadow;
mod support;
mod target;

use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use archive::limits::CUTS_AFTER_MARK;
use archive::plan::Target as Moment;
use archive::seal::Seal;
use archive::standby::role::Role;
use engine::effect::decode::{Change, Decoder};
use engine::system::Section;
use engine::value::stream::Edit;
use indexes::Indexes;
use shadow::Shadow;
use storage::archive::random_hasher;
use target::Target;

use super::archive::fetcher::Fetcher;
use super::archive::hold;
use super::archive::location::Location;
use super::archive::time::{now_ms, utc};
use super::changes::source::{
    Next, POLL, RETRY_PAUSE_MAX, Source, Tail, describe_seal, is_gap, is_split,
};
use super::client::{Refusal, Server, is_transient};
use super::operator::require_consent;
use super::restore::cluster::upload_period;

const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// A source that takes writes uploads within this time, unless its `archive-every` is longer.
const SILENCE_MIN: Duration = Duration::from_secs(12);

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    location: Location,
    /// Finish at this mark; create it with `archive mark` once the clients have stopped
    #[arg(long, value_name = "NAME", default_value = "mirror-cut-over")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cut_over_mark: String,
    /// Finish at the end of the archive, for a source that is stopped or lost
    #[arg(long, conflicts_with = "cut_over_mark")]
    source_is_down: bool,
    #[command(flatten)]
    waivers: Waivers,
    /// Leave out the types, hash field TTLs, databases, libraries and indexes that the target
    /// cannot store
    #[arg(long)]
    skip_unsupported: bool,
}

#[derive(clap::Args)]
struct Waivers {
    /// Do not compare all keys at the cut-over
    #[arg(long)]
    no_verify: bool,
    /// Cut over even if the archive is sealed, and so lacks the writes of its successor
    #[arg(long)]
    yes: bool,
}

impl Options {
    /// The final error for a write that follows the cut-over's moment.
    fn explain_write(&self, cause: anyhow::Error) -> anyhow::Error {
        match self.source_is_down {
            true => anyhow!(
                "the source is not down: its archive has grown. Stop its clients, and cut over \
                 with a mark: {cause:#}"
            ),
            false => anyhow!(
                "no cut-over at the mark {}: {cause:#}. Run this again with a new \
                 --cut-over-mark, and stop all clients before creating it",
                self.cut_over_mark
            ),
        }
    }
}

struct Mirror<'a> {
    options: &'a Options,
    server: &'a Server,
    source: Source,
    target: Target,
    indexes: Indexes,
    /// Only a base of this cut or a later one avoids the last gap.
    base_cut_min: u64,
    /// The cut-over mark has been applied.
    has_reached_mark: bool,
    /// The mark was there at the last load, so the clients may have resumed since.
    is_mark_old: bool,
    /// The number of the archive's newest cut at the start of this program, and that moment.
    first_seen: (u64, Instant),
    accepts_seal: bool,
    out: &'a mut dyn Write,
}

/// Returns true after the cut-over, and false at a seal.
pub fn run(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    // Flattened, because a broken pipe must not end the mirror with the exit code of a cut-over.
    mirror(options, server, out).map_err(|error| anyhow!("{error:#}"))
}

fn mirror(options: &Options, server: &Server, out: &mut dyn Write) -> Result<bool> {
    let (store, catalogue) = options.location.open()?;
    let first_seen = (catalogue.last_cut.as_ref().map_or(0, |it| it.point.number), Instant::now());
    let target = Target::connect(server, &catalogue.cluster, options.skip_unsupported)?;
    let retries = !options.source_is_down;
    let source = Source { store, data_id: catalogue.cluster, retries, ignores_seal: false };
    let mut mirror = Mirror {
        options,
        server,
        source,
        target,
        indexes: Indexes::new(options.skip_unsupported),
        base_cut_min: 0,
        has_reached_mark: false,
        is_mark_old: false,
        first_seen,
        accepts_seal: options.waivers.yes,
        out,
    };
    loop {
        match mirror.load().and_then(|(shadow, tail)| mirror.serve(shadow, tail)) {
            Ok(Some(is_finished)) => return Ok(is_finished),
            Ok(None) => {
                mirror.report("the archive was sealed at an earlier cut; going back to it")?
            }
            Err(error) if is_split(&error) && retries => {
                mirror.report(
                    "the source's shards were split. Comparing again from its next base backup",
                )?;
                std::thread::sleep(POLL);
            }
            Err(error) if is_gap(&error) && retries => {
                mirror.report(&format!("gap: {error}. Copying again from a later base backup"))?;
                std::thread::sleep(POLL);
            }
            Err(error) => return Err(error),
        }
    }
}

impl Mirror<'_> {
    /// Restores the newest cut in memory, or the seal's.
    fn load(&mut self) -> Result<(Shadow, Tail)> {
        let mut pause = POLL;
        let (catalogue, seal) = loop {
            let (seal, all) = (self.source.request(Seal::fetch)?, self.source.catalogue()?);
            let has_base = all.bases.last().is_some_and(|it| it.from.number >= self.base_cut_min);
            if has_base || seal.is_some() || self.options.source_is_down {
                break (all, seal);
            } else if pause == POLL {
                self.report("waiting for the next base backup")?;
            }
            std::thread::sleep(pause);
            pause = RETRY_PAUSE_MAX.min(pause * 2);
        };
        if let Some(seal) = seal.filter(|_| self.options.source_is_down) {
            self.check_seal(seal)?;
        }
        let has_mark = catalogue.marks.iter().any(|mark| mark.0 == self.options.cut_over_mark);
        self.has_reached_mark = has_mark && seal.is_none() && !self.options.source_is_down;
        self.is_mark_old = self.has_reached_mark;
        self.check_mark(0)?;
        self.base_cut_min = catalogue.bases.last().map_or(0, |base| base.from.number + 1);
        // A gap is normally bridged by a later base backup. That cannot restore the seal's cut, so
        // with a seal the error is final.
        let make_fatal = |error| if seal.is_some() { anyhow!("{error:#}") } else { error };
        let moment = seal.map_or(Moment::Latest, |seal| Moment::Cut(seal.cut));
        let plan = self.source.plan(&catalogue, &moment).map_err(make_fatal)?;
        self.report(&format!("loading the state of {}", utc(plan.cut.point.time_ms)))?;
        let (store, hasher) = (Arc::clone(&self.source.store), random_hasher());
        let _hold = hold(&store, &plan.base);
        let fetcher = Fetcher { store, cache: None, megabytes_per_second: None };
        let restore = || fetcher.restore_with(&plan, &hasher);
        let shards = self.source.request(|_| restore()).map_err(make_fatal)?;
        Ok((
            Shadow::new(shards, hasher),
            self.source.tail(&catalogue, &plan.cut).map_err(make_fatal)?,
        ))
    }

    /// Resyncs and follows, again after each failure of the target. `None` beyond a seal.
    fn serve(&mut self, mut shadow: Shadow, mut tail: Tail) -> Result<Option<bool>> {
        let mut pause = POLL;
        loop {
            let error = match self.resync(&mut shadow, &tail) {
                Err(error) if is_transient(&error) => error,
                Err(error) => return Err(error),
                Ok(()) => match self.follow(&mut shadow, &mut tail) {
                    // Another writer may have caused a refusal. A lasting one fails the resync.
                    Err(error) if is_transient(&error) || error.is::<Refusal>() => {
                        pause = POLL;
                        error
                    }
                    outcome => return outcome,
                },
            };
            self.report(&format!("reconnecting to the target: {error:#}"))?;
            std::thread::sleep(pause);
            pause = RETRY_PAUSE_MAX.min(pause * 2);
        }
    }

    fn resync(&mut self, shadow: &mut Shadow, tail: &Tail) -> Result<()> {
        self.check_role(shadow)?;
        self.target.reconnect(self.server)?;
        shadow
            .entries()
            .try_for_each(|(db, it)| self.target.support.should_copy(db, it).map(drop))?;
        self.check_indexes(shadow)?;
        self.target.commit(None)?;
        self.report("comparing and copying")?;
        let count = resync::run(shadow, &mut self.target)?;
        self.target.commit(Some(tail.point))?;
        let Options { location, cut_over_mark, source_is_down, .. } = self.options;
        self.report(&format!("{count} keys copied or deleted"))?;
        if !source_is_down && !self.has_reached_mark {
            let command = format!("quoring-ctl archive mark {} {cut_over_mark}", location.archive);
            self.report(&format!("following; to cut over, stop the clients and run: {command}"))?;
        }
        Ok(())
    }

    fn follow(&mut self, shadow: &mut Shadow, tail: &mut Tail) -> Result<Option<bool>> {
        let (mut commit_at, mut report_at) = (Instant::now(), Instant::now());
        while !self.has_reached_mark {
            self.check_down(tail)?;
            let next = tail.peek()?;
            if let Next::Cut(cut) = &next {
                tail.read(cut, |entry| shadow.apply(entry, &mut self.target))?;
                shadow.check_counts(cut)?;
                self.check_role(shadow)?;
                self.has_reached_mark =
                    !self.options.source_is_down && cut.mark == self.options.cut_over_mark;
                // During a backlog, rewrite dirty keys once for several cuts, so that rewrites take
                // at most half of the time.
                if cut.mark.is_empty() && Instant::now() < commit_at {
                    continue;
                }
            }
            let began = Instant::now();
            shadow.write_dirty(&mut self.target)?;
            self.target.commit(Some(tail.point))?;
            self.check_indexes(shadow)?;
            commit_at = Instant::now() + began.elapsed();
            if began >= report_at {
                let time_ms = tail.point.time_ms;
                let lag_s = (now_ms() - time_ms) as f64 / 1000.0;
                let state = if matches!(next, Next::Idle) { ", the newest cut" } else { "" };
                self.report(&format!("at {}{state}: lag {lag_s:.1} s", utc(time_ms)))?;
                report_at = began + REPORT_INTERVAL;
            }
            match next {
                Next::Cut(_) => {}
                Next::Sealed(seal) if seal.cut < tail.point.number => return Ok(None),
                Next::Sealed(seal) => {
                    self.report(&format!("{}. The target has that state", describe_seal(seal)))?;
                    if !self.options.source_is_down {
                        return Ok(Some(false));
                    }
                    break;
                }
                Next::Idle if self.options.source_is_down => {
                    self.report("checking that the source has stopped")?;
                    break;
                }
                Next::Idle => std::thread::sleep(POLL),
            }
        }
        self.finish(shadow, tail).map(|()| Some(true))
    }

    fn finish(&mut self, shadow: &mut Shadow, tail: &mut Tail) -> Result<()> {
        if !self.options.waivers.no_verify {
            let count = resync::run(shadow, &mut self.target)?;
            ensure!(
                count == 0 || resync::run(shadow, &mut self.target)? == 0,
                "the target still differs after a repair. Stop its other writers, then retry"
            );
            self.report(&format!("verified all keys; {count} needed repair"))?;
        }
        self.check_mark(CUTS_AFTER_MARK)?;
        let silence = self.required_silence(shadow, tail)?;
        if silence > SILENCE_MIN {
            self.report(&format!("watching the archive for {} s", silence.as_secs()))?;
        }
        self.apply_late_deletions(shadow, tail, silence)?;
        let definitions = shadow.records().cloned().unwrap_or_default();
        self.indexes.create(&definitions, &mut self.target.link, self.out)?;
        // Building indexes may take minutes, in which a forgotten client can write.
        let outcome = self.apply_late_deletions(shadow, tail, Duration::ZERO).and_then(|()| {
            let current = shadow.records().unwrap_or(&definitions);
            indexes::check_kept(&definitions, current).map_err(|it| self.options.explain_write(it))
        });
        if outcome.as_ref().is_err_and(|error| !is_transient(error)) {
            self.indexes.drop_created(&mut self.target.link);
        }
        outcome?;
        self.target.release()?;
        if self.options.source_is_down {
            self.report(&format!(
                "no new cut was seen in {} s. An idle source makes only one a minute, so make \
                 sure that it is stopped",
                self.first_seen.1.elapsed().as_secs()
            ))?;
        }
        self.report(&format!(
            "the target has the state of {}; move the clients",
            utc(tail.point.time_ms)
        ))
    }

    /// Follows the archive to its end, and for at least `wait`. Fails at any write other than a
    /// deletion, which may be an expiry or an eviction.
    fn apply_late_deletions(
        &mut self,
        shadow: &mut Shadow,
        tail: &mut Tail,
        wait: Duration,
    ) -> Result<()> {
        let began = Instant::now();
        loop {
            let is_waiting = began.elapsed() < wait;
            match tail.peek()? {
                Next::Cut(cut) => {
                    tail.read(&cut, |entry| {
                        let checked = check_no_writes(&entry.effects);
                        checked.map_err(|cause| self.options.explain_write(cause))?;
                        shadow.apply(entry, &mut self.target)
                    })?;
                    self.check_down(tail)?;
                    shadow.check_counts(&cut)?;
                    self.check_role(shadow)?;
                }
                Next::Idle if is_waiting => std::thread::sleep(POLL),
                Next::Idle => break,
                Next::Sealed(seal) => break self.check_seal(seal)?,
            }
        }
        shadow.write_dirty(&mut self.target)?;
        self.target.commit(Some(tail.point))
    }

    /// Only a running source makes a cut, even an empty one. Numbers do not depend on clocks.
    fn check_down(&self, tail: &Tail) -> Result<()> {
        if self.options.source_is_down && tail.point.number > self.first_seen.0 {
            let cause = anyhow!("cut {} was made after this start", tail.point.number);
            return Err(self.options.explain_write(cause));
        }
        Ok(())
    }

    fn check_seal(&mut self, seal: Seal) -> Result<()> {
        let harm = format!(
            "another cluster took over at {}, so this archive lacks later writes. They are in \
             that cluster's archive",
            utc(seal.time_ms)
        );
        require_consent(self.accepts_seal, &harm).map(|()| self.accepts_seal = true)
    }

    fn check_indexes(&mut self, shadow: &mut Shadow) -> Result<()> {
        if let Some(records) = shadow.records().filter(|_| shadow.has_unchecked_indexes) {
            self.indexes.check(records, &mut self.target.link)?;
        }
        shadow.has_unchecked_indexes = false;
        Ok(())
    }

    /// A standby's archive lacks the primary's last writes, whatever its marks say.
    fn check_role(&self, shadow: &Shadow) -> Result<()> {
        let role = shadow.records().and_then(Role::of).unwrap_or_default();
        match role.standby().filter(|_| !self.options.source_is_down) {
            Some(standby) => bail!(
                "this is the archive of a standby. Mirror that of its primary, {}, into an empty \
                 target",
                standby.source.location
            ),
            None => Ok(()),
        }
    }

    /// How long the archive must stay without writes, unless the mirror saw the mark arrive.
    fn required_silence(&self, shadow: &Shadow, tail: &Tail) -> Result<Duration> {
        let period = shadow.records().map(upload_period).transpose()?.unwrap_or_default();
        let silence = SILENCE_MIN.max(2 * period);
        let age_ms = u64::try_from(now_ms() - tail.point.time_ms).unwrap_or(0);
        Ok(if self.options.source_is_down {
            // The clocks may differ, so the source always gets the time for one upload.
            silence.saturating_sub(Duration::from_millis(age_ms)).max(period)
        } else if self.is_mark_old {
            silence
        } else {
            Duration::ZERO
        })
    }

    /// Fails if the archive has writes after the cut-over mark, other than deletions. Waits until
    /// it has `cuts_min` cuts after the mark.
    fn check_mark(&mut self, cuts_min: u64) -> Result<()> {
        if !self.has_reached_mark {
            return Ok(());
        } else if cuts_min > 0 {
            self.report(
                "checking that the clients have stopped. If the source was killed, use \
                 --source-is-down",
            )?;
        }
        let (name, catalogue) = (&self.options.cut_over_mark, self.source.catalogue()?);
        let check = || {
            let plan = self.source.plan(&catalogue, &Moment::Mark(name.clone()))?;
            let mut tail = self.source.tail(&catalogue, &plan.cut)?;
            loop {
                match tail.peek_across_splits()? {
                    Next::Cut(cut) => tail.read(&cut, |entry| check_no_writes(&entry.effects))?,
                    Next::Idle if tail.point.number < plan.cut.point.number + cuts_min => {
                        std::thread::sleep(POLL)
                    }
                    _ => return anyhow::Ok(()),
                }
            }
        };
        check().map_err(|error| self.options.explain_write(error))
    }

    fn report(&mut self, line: &str) -> Result<()> {
        writeln!(self.out, "{line}")?;
        Ok(self.out.flush()?)
    }
}

fn check_no_writes(effects: &[u8]) -> Result<()> {
    for effect in Decoder::new(effects) {
        let effect = effect?;
        match effect.change {
            Change::Delete | Change::HashDelete(_) | Change::Cut { .. } => {}
            Change::System(Some(_)) if effect.db == Section::Indexes as u16 => {
                bail!("a search index, alias, synonym or dictionary was changed after it")
            }
            Change::System(_) if effect.db == Section::Libraries as u16 => {
                bail!("a function library was changed after it")
            }
            Change::System(_) => {}
            Change::FlushDatabase | Change::SwapDatabases { .. } => {
                bail!("database {} was flushed or swapped after it", effect.db)
            }
            Change::Stream(edit) if matches!(edit.unpack(), Edit::Forget { .. }) => {}
            _ => bail!("\"{}\" was written after it", effect.key.escape_ascii()),
        }
    }
    Ok(())
}
