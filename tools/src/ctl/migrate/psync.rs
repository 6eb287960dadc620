//! Follows a source as a replica: replays the spooled snapshot, then the spooled stream.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result};
use engine::command::keys::key_positions;
use engine::rdb_file::reader::Record;
use engine::types::vector_set;

use super::dumps::{Dumper, first_cursors};
use super::feed::{Feed, lock};
use super::receiver::Spool;
use super::shard::{self, Shard};
use super::survey::require_supported;
use crate::ctl::client::Link;
use crate::ctl::import::replay::Replay;
use crate::ctl::import::replay::sequence::{Command, Sequence};
use crate::ctl::import::source::{Source, skip_value};
use crate::ctl::import::support::Support;
use crate::ctl::status::bytes;

const STEP_BYTES: usize = 1 << 20;

const FOR_VECTOR_SETS: &str = "copying vector sets, which needs +select +scan +dump +pexpiretime";

/// The source's count of VADD. Redis replicates no VADD that changes an existing element, so the
/// cut-over copies all vector sets again if the count has changed.
#[derive(PartialEq, Eq)]
pub(super) struct VectorAdditions(Option<String>);

impl VectorAdditions {
    /// Call before the snapshot. A right that the cut-over will lack may already show here.
    pub(super) fn watch(shard: &mut Shard) -> Result<VectorAdditions> {
        let mut link = shard.connect()?;
        let additions = VectorAdditions::read(&mut link)?;
        if additions.0.is_some() {
            first_cursors(&mut link).context(FOR_VECTOR_SETS)?;
        }
        Ok(additions)
    }

    fn read(link: &mut Link) -> Result<VectorAdditions> {
        let stats = shard::info(link, "commandstats")?;
        Ok(VectorAdditions(stats.text("cmdstat_VADD").ok().map(String::from)))
    }
}

pub(super) struct Psync {
    shard: Shard,
    spool: Arc<Mutex<Spool>>,
    additions: VectorAdditions,
    support: Support,
    skips_unsupported: bool,
    sequence: Sequence,
    /// A snapshot that waits to be loaded, and its offset.
    checked: Option<(Source, u64)>,
    is_loaded: bool,
    /// A replication id and an offset.
    goal: (Option<String>, u64),
    write_count: u64,
    /// The stream shows an expiry as a deletion, but nothing expires during a pause.
    counts_deletions: bool,
    alias_candidates: BTreeSet<Vec<u8>>,
}

impl Psync {
    pub(super) fn new(
        shard: Shard,
        spool: Arc<Mutex<Spool>>,
        additions: VectorAdditions,
        (support, skips_unsupported): (Support, bool),
        counts_deletions: bool,
    ) -> Psync {
        Psync {
            shard,
            spool,
            additions,
            support,
            skips_unsupported,
            sequence: Sequence::default(),
            checked: None,
            is_loaded: false,
            goal: (None, 0),
            write_count: 0,
            counts_deletions,
            alias_candidates: BTreeSet::new(),
        }
    }

    /// Takes a new snapshot, if there is one. Returns the number of its unsupported parts.
    pub(crate) fn check_snapshot(&mut self, replay: &mut Replay) -> Result<Option<u64>> {
        let mut spool = lock(&self.spool);
        let Some(snapshot) = spool.snapshot.take() else {
            return spool.failure.take().map_or(Ok(None), Err);
        };
        drop(spool);
        let (source, _) = self.checked.insert(snapshot);
        let count = replay.list_unsupported(source, &mut self.support, self.skips_unsupported);
        self.alias_candidates.append(&mut source.search.foreign_names);
        count.map(Some).context("the snapshot")
    }

    fn load(&mut self, mut source: Source, offset: u64, replay: &mut Replay) -> Result<()> {
        if std::mem::replace(&mut self.is_loaded, true) {
            eprintln!("{}: the stream has a gap; loading a new snapshot", self.shard.name());
            self.shard.clear(replay)?;
        }
        self.write_count += 1;
        self.sequence = Sequence::starting_at(offset);
        replay.prepare_for(&self.support).context("the snapshot")?;
        let loaded = source.read("loading", skip_value, |entry| {
            if let Record::Key { name, .. } = &entry.record {
                self.shard.check_key(name)?;
            }
            replay.load(entry)
        });
        loaded.map(drop).context("the snapshot")
    }
}

impl Feed for Psync {
    fn step(&mut self, replay: &mut Replay) -> Result<bool> {
        let mut spool = lock(&self.spool);
        if spool.snapshot.is_some() {
            drop(spool);
            return require_supported(self.check_snapshot(replay)?.unwrap_or(0)).map(|()| true);
        }
        if let Some((source, offset)) = self.checked.take() {
            drop(spool);
            return self.load(source, offset, replay).map(|()| true);
        }
        let window = &mut self.sequence.window;
        let buffered = window.len();
        let (received_at, len) = spool.arrival(self.sequence.offset + buffered as u64);
        replay.received_at = received_at;
        let Some((file, part)) = spool.take(len.min(buffered.max(STEP_BYTES) as u64)) else {
            return spool.failure.take().map_or(Ok(false), Err);
        };
        drop(spool);
        window.resize(buffered + (part.end - part.start) as usize, 0);
        file.read_exact_at(&mut window[buffered..], part.start).context("reading the spool")?;
        let has_all_keys = self.shard.has_all_keys();
        self.sequence.drain(&mut |command| {
            let deletes = ["DEL", "UNLINK", "HDEL"].iter().any(|name| command.args.is(0, name));
            self.write_count += u64::from(!deletes || self.counts_deletions);
            if is_search(command)
                || self.skips_unsupported && self.support.lacks_dictionary(command)
            {
                self.alias_candidates.extend(alias_in(command));
                replay.skip(command);
                Ok(())
            } else if has_all_keys {
                replay.apply(command)
            } else {
                apply(&self.shard, command, replay)
            }
        })?;
        Ok(true)
    }

    fn lag(&self) -> String {
        match &*lock(&self.spool) {
            Spool { snapshot: Some(_), .. } => "the snapshot is there".into(),
            _ if self.checked.is_some() => "the snapshot is checked".into(),
            Spool { is_streaming: true, offset, .. } => {
                format!("lag {}", bytes(offset - self.sequence.offset))
            }
            Spool { snapshot_bytes: 0, .. } => "waiting for the source".into(),
            spool => format!("{} of the snapshot received", bytes(spool.snapshot_bytes)),
        }
    }

    fn follows(&self) -> bool {
        let spool = lock(&self.spool);
        spool.is_streaming && spool.snapshot.is_none() && self.checked.is_none()
    }

    fn set_goal(&mut self, primary: &mut Link) -> Result<()> {
        let info = shard::info(primary, "replication")?;
        self.goal = (Some(info.text("master_replid")?.into()), info.number("master_repl_offset")?);
        Ok(())
    }

    fn has_reached_goal(&self) -> bool {
        let (spool, (id, offset)) = (lock(&self.spool), &self.goal);
        let is_loaded = spool.snapshot.is_none() && self.checked.is_none();
        is_loaded && spool.replication_id == *id && self.sequence.offset >= *offset
    }

    fn write_count(&self) -> u64 {
        self.write_count
    }

    fn take_alias_candidates(&mut self) -> Option<BTreeSet<Vec<u8>>> {
        Some(std::mem::take(&mut self.alias_candidates))
    }

    fn complete(&mut self, replay: &mut Replay) -> Result<()> {
        let mut link = self.shard.connect()?;
        if VectorAdditions::read(&mut link)? == self.additions {
            return Ok(());
        }
        Dumper::new(link)?.copy_all(&vector_set::TYPE, &self.shard, replay).context(FOR_VECTOR_SETS)
    }
}

/// Applies a command of one shard among several.
fn apply(shard: &Shard, command: &Command<'_>, replay: &mut Replay) -> Result<()> {
    let spec = command.spec().context("unsupported")?;
    for at in key_positions(spec, command.args).unwrap_or_default() {
        shard.check_key(command.args.at(at as usize))?;
    }
    match spec.full_name {
        "flushall" => replay.delete_where(|key| shard.owns(key)),
        "flushdb" => replay.delete_in(command.database, |key| shard.owns(key)),
        _ => replay.apply(command),
    }
}

/// Indexes and their synonyms are copied separately. Redis replicates them with internal commands.
fn is_search(command: &Command<'_>) -> bool {
    let name = command.args.at(0).to_ascii_lowercase();
    let is_replayed = name.starts_with(b"ft.sug") || name.starts_with(b"ft.dict");
    !is_replayed && name.strip_prefix(b"_").unwrap_or(&name).starts_with(b"ft.")
}

/// The alias that a search command names, such as FT.ALIASUPDATE or FT._ALIASADDIFNX.
fn alias_in(command: &Command<'_>) -> Option<Vec<u8>> {
    let name = String::from_utf8_lossy(command.args.at(0)).to_lowercase();
    command.args.iter_from(1).next().filter(|_| name.contains("alias")).map(Vec::from)
}
