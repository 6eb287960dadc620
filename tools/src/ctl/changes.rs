//! `quoring-ctl changes`: prints an archive's committed changes as JSON lines.
//!
//! - `source`: reads cut by cut. `position`: the saved position.
//! - `operation`: effects as JSON, with `document` for edits of JSON values.
//!
//! Invariant: the saved position is never ahead of the flushed output.
//!
//! The feed advances by cuts: points that are consistent across all shards. A mark is a named cut.
//! A seal is the cut at which a promoted standby took over.

mod document;
pub(super) mod operation;
mod position;
pub(super) mod source;

use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use archive::catalogue::{Catalogue, Cut};
use archive::plan::Target;
use archive::reader::Entry;
use archive::seal::Seal;
use engine::command::glob::matches;
use engine::effect::decode::{Change, Decoder, Effect};
use engine::limits::DATABASES_MAX;
use engine::slot::first_slot_of;
use position::PositionFile;
use serde_json::Value as Json;
use source::{Next, POLL, Source, Tail, describe_seal, is_gap};

use super::archive::location::Location;
use super::archive::time;

/// While the feed catches up, a crash repeats about this much of its output.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    location: Location,
    /// Start at 'oldest', 'now', or a time such as '2027-01-02 03:04:05Z'
    #[arg(long, value_name = "TIME", default_value = "oldest", value_parser = parse_start)]
    from: Start,
    /// Start after this mark
    #[arg(long, value_name = "NAME", conflicts_with = "from")]
    from_mark: Option<String>,
    /// Print what a sealed archive holds after a forced promotion
    #[arg(long, conflicts_with_all = ["from", "from_mark"])]
    surplus: bool,
    /// End with the last cut at or before this time
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    to: Option<i64>,
    /// End at this mark
    #[arg(long, value_name = "NAME", conflicts_with = "to")]
    to_mark: Option<String>,
    /// Save the position in this file; if it exists, resume there instead of at --from
    #[arg(long, value_name = "FILE")]
    position: Option<PathBuf>,
    /// Wait for new changes, and retry while the store is unavailable
    #[arg(long)]
    follow: bool,
    /// Only keys that match this pattern; may be repeated
    #[arg(long, value_name = "PATTERN")]
    keys: Vec<std::ffi::OsString>,
    /// Only these databases
    #[arg(long, value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u64).range(..DATABASES_MAX as u64))]
    db: Vec<u64>,
    /// Only these operations
    #[arg(long, value_delimiter = ',', ignore_case = true)]
    #[arg(value_parser = operation::names())]
    op: Vec<String>,
}

#[derive(Clone, Copy)]
enum Start {
    Oldest,
    Now,
    TimeMs(i64),
}

/// The fields are a stable interface: see `docs/reference/changes.md`.
#[derive(serde::Serialize)]
struct Line {
    time_ms: i64,
    cut: u64,
    shard: u16,
    index: u64,
    ordinal: usize,
    db: Option<u16>,
    key: Option<Json>,
    op: &'static str,
    args: Json,
}

/// Returns false if a seal, a planned switch or the archive's end comes before the requested end.
pub fn run(options: &Options, out: &mut impl Write) -> Result<bool> {
    feed(options, out).map_err(|error| match is_gap(&error) {
        true => anyhow!(
            "{error}. Reload the consumer from a later point with quoring-ctl restore, then \
             continue with --from at that time and a new position file"
        ),
        false => error,
    })
}

/// As `changes --surplus`.
pub(super) fn write_surplus(location: &Location, out: &mut impl Write) -> Result<()> {
    let options = Options {
        location: location.clone(),
        from: Start::Oldest,
        from_mark: None,
        surplus: true,
        to: None,
        to_mark: None,
        position: None,
        follow: false,
        keys: Vec::new(),
        db: Vec::new(),
        op: Vec::new(),
    };
    ensure!(feed(&options, out)?, "the archive ends early");
    Ok(())
}

fn feed(options: &Options, out: &mut impl Write) -> Result<bool> {
    let mut file = options.position.as_deref().map(PositionFile::lock).transpose()?;
    let (store, catalogue) = options.location.open()?;
    let data = catalogue.cluster.clone();
    let source =
        Source { store, data_id: data, retries: options.follow, ignores_seal: options.surplus };
    let saved = file.as_ref().map_or(Ok(None), |file| file.load(&source, &catalogue))?;
    let mut tail = source.tail(&catalogue, &options.start(&source, &catalogue, saved)?)?;
    let mut save = |tail: &Tail, out: &mut dyn Write| {
        out.flush()?;
        file.as_mut().map_or(Ok(()), |file| file.save(&source, tail.point))
    };
    let outcome = options.print_cuts(&catalogue, &mut tail, &mut save, out);
    if outcome.as_ref().err().is_none_or(is_gap) {
        save(&tail, out)?;
    }
    outcome
}

fn parse_start(text: &str) -> Result<Start> {
    match text {
        "oldest" => Ok(Start::Oldest),
        "now" => Ok(Start::Now),
        _ => time::parse(text).map(Start::TimeMs),
    }
}

impl Options {
    /// The cut after which the output begins.
    fn start(&self, source: &Source, catalogue: &Catalogue, saved: Option<Cut>) -> Result<Cut> {
        let seal = || source.request(Seal::fetch)?.context("--surplus: the archive is not sealed");
        let sealed = self.surplus.then(seal).transpose()?.map(|seal| seal.cut);
        if let Some(cut) = saved {
            ensure!(Some(cut.point.number) >= sealed, "--surplus needs its own position file");
            return Ok(cut);
        }
        let ranges = catalogue.restorable();
        let newest_ms = ranges.last().map_or(0, |range| range.last.time_ms);
        let target = match (sealed, &self.from_mark, self.from) {
            (Some(cut), ..) => Target::Cut(cut),
            (_, Some(name), _) => Target::Mark(name.clone()),
            (.., Start::Oldest) => {
                ranges.first().map_or(Target::Latest, |range| Target::Cut(range.first.number))
            }
            (.., Start::TimeMs(at_ms)) if !(newest_ms..=time::now_ms()).contains(&at_ms) => {
                Target::TimeMs(at_ms)
            }
            _ => Target::Latest,
        };
        Ok(source.plan(catalogue, &target)?.cut)
    }

    fn print_cuts(
        &self,
        catalogue: &Catalogue,
        tail: &mut Tail,
        save: &mut impl FnMut(&Tail, &mut dyn Write) -> Result<()>,
        out: &mut impl Write,
    ) -> Result<bool> {
        let is_end = |name: &String| !name.is_empty() && Some(name) == self.to_mark.as_ref();
        let mut last = catalogue.marks.iter().find(|it| is_end(&it.0)).map(|it| it.1.number);
        ensure!(self.follow || last.is_some() || self.to_mark.is_none(), "--to-mark: no such mark");
        let is_after_end = |time_ms| self.to.is_some_and(|to_ms| time_ms > to_ms);
        let is_reversed =
            is_after_end(tail.point.time_ms) || last.is_some_and(|it| it < tail.point.number);
        ensure!(!is_reversed, "the end is before the start, {}", time::utc(tail.point.time_ms));
        save(tail, out)?;
        let mut saved_at = Instant::now();
        while last != Some(tail.point.number) {
            let is_at_end = self.to == Some(tail.point.time_ms);
            match tail.peek_across_splits() {
                Ok(Next::Cut(cut)) if is_after_end(cut.point.time_ms) => break,
                Ok(Next::Cut(cut)) if self.follow || cut.point.object <= catalogue.object => {
                    let (before, mut successor) = (tail.point, None);
                    tail.read(&cut, |entry| {
                        successor = source::successor_after(entry, successor.take())?;
                        self.print_entry(&cut, entry, out)
                    })?;
                    if let Some(successor) = tail.confirm_successor(&cut, successor)? {
                        // The position stays before the switch, so that a restart stops here too.
                        tail.point = before;
                        eprintln!(
                            "the database has become a standby of {successor}. Continue with that \
                             archive, a new position file and --from {}",
                            before.time_ms
                        );
                        return Ok(false);
                    }
                    last = last.or(is_end(&cut.mark).then_some(cut.point.number));
                }
                Err(error) if !(is_at_end && is_gap(&error)) => return Err(error),
                _ if is_at_end => break,
                Ok(Next::Sealed(seal)) => {
                    eprintln!("{}. --surplus prints them", describe_seal(seal));
                    if tail.point.number > seal.cut {
                        eprintln!("This feed has passed the seal, up to cut {}", tail.point.number);
                    }
                    return Ok(false);
                }
                _ if self.follow => save(tail, out).and_then(|()| await_poll())?,
                _ if self.to.is_none() && self.to_mark.is_none() => break,
                _ => {
                    let end = time::utc(tail.point.time_ms);
                    eprintln!("the archive ends at {end}; --follow waits for the rest");
                    return Ok(false);
                }
            }
            // Flush now, since the next read of the store may block.
            out.flush()?;
            if saved_at.elapsed() > SAVE_INTERVAL {
                save(tail, out)?;
                saved_at = Instant::now();
            }
        }
        Ok(true)
    }

    fn print_entry(&self, cut: &Cut, entry: &Entry, out: &mut impl Write) -> Result<()> {
        let Entry { shard, index, .. } = *entry;
        let unreadable = || format!("cannot decode entry {index} of shard {shard}");
        let first_slot = |shard: u16| first_slot_of(shard.into(), cut.indexes.len());
        let slots = [first_slot(shard), first_slot(shard + 1) - 1];
        let (time_ms, cut) = (cut.point.time_ms, cut.point.number);
        let mut next_ordinal = 0;
        for effect in Decoder::new(&entry.effects) {
            let effect = effect.with_context(unreadable)?;
            let first_ordinal = next_ordinal;
            next_ordinal += operation::place_count(&effect);
            if !self.selects(&effect) {
                continue;
            }
            let operations = operation::from_effect(&effect, slots).with_context(unreadable)?;
            let is_wanted = |op: &str| {
                self.op.is_empty() || self.op.iter().any(|it| it.eq_ignore_ascii_case(op))
            };
            for (ordinal, (op, args)) in
                (first_ordinal..).zip(operations).filter(|it| is_wanted(it.1.0))
            {
                let (db, key) = match effect.change {
                    Change::System(_) => (None, None),
                    Change::FlushDatabase | Change::SwapDatabases { .. } => (Some(effect.db), None),
                    _ => (Some(effect.db), Some(operation::text(effect.key))),
                };
                let line = Line { time_ms, cut, shard, index, ordinal, db, key, op, args };
                out.write_all((escape_c1(serde_json::to_string(&line)?) + "\n").as_bytes())?;
            }
        }
        Ok(())
    }

    /// Whether the effect may change a selected key.
    fn selects(&self, effect: &Effect<'_>) -> bool {
        let has_db = |db| self.db.is_empty() || self.db.contains(&db);
        let has_key = |key| {
            self.keys.is_empty() || self.keys.iter().any(|it| matches(it.as_encoded_bytes(), key))
        };
        let db = effect.db.into();
        match effect.change {
            Change::System(_) => self.db.is_empty() && self.keys.is_empty(),
            Change::FlushDatabase => has_db(db),
            Change::SwapDatabases { other } => has_db(db) || has_db(other),
            Change::Rename { to } => has_db(db) && (has_key(effect.key) || has_key(to)),
            _ => has_db(db) && has_key(effect.key),
        }
    }
}

/// Pauses, and fails like a write if the output's reader has gone.
fn await_poll() -> Result<()> {
    use rustix::event::{PollFd, PollFlags, poll};
    let stdout = std::io::stdout();
    match poll(&mut [PollFd::new(&stdout, PollFlags::empty())], Some(&POLL.try_into()?)) {
        Ok(1) => Err(std::io::Error::from(std::io::ErrorKind::BrokenPipe).into()),
        _ => Ok(()),
    }
}

/// JSON leaves DEL and the C1 controls as they are, and a terminal would obey them.
fn escape_c1(json: String) -> String {
    if !json.contains(char::is_control) {
        return json;
    }
    let escape =
        |it: char| if it.is_control() { format!("\\u{:04x}", u32::from(it)) } else { it.into() };
    json.chars().map(escape).collect()
}
