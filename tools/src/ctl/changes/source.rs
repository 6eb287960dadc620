//! Reads an archive for the feed and the mirror: retries the store, observes a seal, and explains
//! gaps.
//!
//! It reads cut by cut; a cut is consistent across all shards. A seal is the cut at which a
//! promoted standby took over.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use archive::catalogue::{Catalogue, Cut, Point};
use archive::plan::{Plan, Target};
use archive::reader::{Cursor, Entry, Reader};
use archive::seal::Seal;
use archive::split::{FIRST_INDEX, WERE_SPLIT};
use archive::standby::role::{RECORD, Role};
use archive::store::ObjectStore;
use archive::{Error, ErrorKind};
use engine::effect::decode::{Change, Decoder};
use engine::system::{SYSTEM_SHARD, Section};

use crate::ctl::archive::time::utc;

/// The interval between polls for the next log object.
pub(crate) const POLL: Duration = Duration::from_millis(200);
pub(crate) const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Source {
    pub store: Arc<dyn ObjectStore>,
    /// The id of the data.
    pub data_id: String,
    /// Failed requests are repeated without limit.
    pub retries: bool,
    pub ignores_seal: bool,
}

pub(crate) struct Tail {
    source: Source,
    reader: Reader,
    /// The last cut whose entries were all read.
    pub point: Point,
    seal: Option<Seal>,
    /// The seal was last fetched after this log object.
    checked_object: Option<u64>,
}

pub(crate) enum Next {
    Cut(Cut),
    Idle,
    /// The tail is at the seal's cut, or beyond it.
    Sealed(Seal),
}

/// A lost object is a gap only once [`Source::request`] has confirmed it.
pub(crate) fn is_gap(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref().map(Error::kind), Some(ErrorKind::Gap | ErrorKind::Split))
}

/// Whether a reader has stopped at a split.
pub(crate) fn is_split(error: &anyhow::Error) -> bool {
    error.downcast_ref().map(Error::kind) == Some(ErrorKind::Split)
}

pub(crate) fn describe_seal(seal: Seal) -> String {
    format!(
        "the archive is sealed: a standby took over at {} (cut {}), and lacks all later writes",
        utc(seal.time_ms),
        seal.cut
    )
}

/// The archive of the database that has replaced this one, after an entry. `before` is the same
/// before the entry. A database that was created as a standby has replaced nobody.
pub(crate) fn successor_after(entry: &Entry, before: Option<String>) -> Result<Option<String>> {
    if entry.shard != SYSTEM_SHARD {
        return Ok(before);
    }
    Decoder::new(&entry.effects).try_fold(before, |before, effect| {
        let effect = effect?;
        let is_role = effect.db == Section::Settings as u16 && effect.key == RECORD;
        let (true, Change::System(Some(record))) = (is_role, effect.change) else {
            return Ok(before);
        };
        let role = Role::decode(record);
        Ok(role.standby().and_then(|standby| {
            let is_demotion = standby.handover.is_some() && standby.since == role.revision;
            if is_demotion { Some(standby.source.location.clone()) } else { before }
        }))
    })
}

pub(crate) fn describe_ranges(catalogue: &Catalogue) -> String {
    let ranges = catalogue.restorable().into_iter();
    let ranges = ranges.map(|it| format!("{} .. {}", utc(it.first.time_ms), utc(it.last.time_ms)));
    let ranges = ranges.reduce(|all, next| all + ", " + &next);
    format!("The archive has {}", ranges.unwrap_or("no usable base backup yet".into()))
}

impl Source {
    pub(crate) fn request<T>(
        &self,
        mut call: impl FnMut(&dyn ObjectStore) -> archive::Result<T>,
    ) -> Result<T> {
        let (mut pause, mut reported) = (POLL, None);
        loop {
            let error = match call(&*self.store) {
                Ok(value) => return Ok(value),
                // An unmounted directory lacks all objects, which is no gap.
                Err(gap) if gap.is_gap() => match Catalogue::newest_number(&*self.store) {
                    Ok(Some(_)) if gap.is_loss() => bail!(Error::new(ErrorKind::Gap, gap)),
                    Ok(Some(_)) => bail!(gap),
                    other => other.err().unwrap_or("the archive has no objects".into()),
                },
                Err(error) => error,
            };
            if !self.retries {
                return Err(error.into());
            } else if reported.as_ref() != Some(&error) {
                eprintln!("warning: cannot read the archive, retrying: {error}");
            }
            std::thread::sleep(pause);
            pause = RETRY_PAUSE_MAX.min(pause * 2);
            reported = Some(error);
        }
    }

    pub(crate) fn catalogue(&self) -> Result<Catalogue> {
        self.request(|store| {
            let matching = Catalogue::fetch(store)?.filter(|it| it.cluster == self.data_id);
            matching.ok_or("the archive is empty, or belongs to other data".into())
        })
    }

    pub(crate) fn plan(&self, catalogue: &Catalogue, target: &Target) -> Result<Plan> {
        let plan = self.request(|store| Plan::find(store, catalogue, target));
        let oldest_ms = catalogue.restorable().first().map_or(0, |range| range.first.time_ms);
        let plan = plan.map_err(|error| self.explain_gap(error, oldest_ms))?;
        plan.ok_or_else(|| {
            let wanted = match target {
                Target::Latest => "restore point".into(),
                Target::TimeMs(at_ms) => format!("cut at {}", utc(*at_ms)),
                Target::Mark(name) => format!("mark {name:?}"),
                Target::Cut(number) => format!("cut {number}"),
            };
            anyhow!("there is no {wanted}. {}", describe_ranges(catalogue))
        })
    }

    pub(crate) fn tail(&self, catalogue: &Catalogue, after: &Cut) -> Result<Tail> {
        let cursor = self.request(|store| Cursor::after(store, catalogue, after));
        let cursor = cursor.map_err(|error| self.explain_gap(error, after.point.time_ms))?;
        let reader = Reader::new(&self.data_id, cursor, after.indexes.clone());
        let (source, point) = (self.clone(), after.point);
        Ok(Tail { source, reader, point, seal: None, checked_object: None })
    }

    /// Adds the times to a gap.
    pub(crate) fn explain_gap(&self, error: anyhow::Error, after_ms: i64) -> anyhow::Error {
        let Some(gap) = error.downcast_ref::<Error>().filter(|_| is_gap(&error)) else {
            return error;
        };
        let ranges = self.catalogue().map_or_else(|it| it.to_string(), |it| describe_ranges(&it));
        let text =
            format!("changes after {} are lost or expired: {error}. {ranges}", utc(after_ms));
        Error::new(gap.kind(), text).into()
    }
}

impl Tail {
    /// Returns the same cut until it is read.
    pub(crate) fn peek(&mut self) -> Result<Next> {
        let cut = self.source.request(|store| self.reader.next_cut(store).map(|it| it.cloned()));
        let object = cut.as_ref().ok().and_then(|cut| Some(cut.as_ref()?.point.object));
        if !self.source.ignores_seal && (object.is_none() || object != self.checked_object) {
            self.seal = self.source.request(Seal::fetch)?;
            self.checked_object = object;
        }
        if let Some(seal) = self.seal.filter(|seal| seal.cut <= self.point.number) {
            return Ok(Next::Sealed(seal));
        }
        let cut = cut.map_err(|error| self.source.explain_gap(error, self.point.time_ms))?;
        Ok(cut.map_or(Next::Idle, Next::Cut))
    }

    /// Like [`Tail::peek`], for a caller that keeps no state by shard. Goes on after a split.
    pub(crate) fn peek_across_splits(&mut self) -> Result<Next> {
        let error = match self.peek() {
            Err(error) if is_split(&error) => error,
            other => return other,
        };
        let (catalogue, last) = (self.source.catalogue()?, self.point.number);
        if let Some(split) = catalogue.split_after(last) {
            let indexes = vec![split.index; split.shards.into()];
            self.reader = Reader::new(&self.source.data_id, split.cursor(), indexes);
            return self.peek();
        }
        if catalogue.last_cut.as_ref().is_some_and(|cut| cut.point.number == last) {
            // This is not the end of the writes: later ones wait behind the base backup.
            let pending = || anyhow!("{WERE_SPLIT}, and the archive still lacks the writes since");
            return self.source.retries.then_some(Next::Idle).ok_or_else(pending);
        }
        let base = catalogue.base_after_split(last).ok_or(error)?;
        let indexes = vec![FIRST_INDEX; self.source.request(|it| base.fetch_images(it))?.len()];
        self.reader = Reader::new(&self.source.data_id, Cursor::from_base(base), indexes);
        self.peek()
    }

    /// Reads on from `cut`, since a switch may have been undone or reversed. Returns the successor
    /// at the end of the archive.
    pub(crate) fn confirm_successor(
        &self,
        cut: &Cut,
        mut successor: Option<String>,
    ) -> Result<Option<String>> {
        if successor.is_none() {
            return Ok(None);
        }
        let mut ahead = self.source.tail(&self.source.catalogue()?, cut)?;
        while successor.is_some()
            && let Next::Cut(cut) = ahead.peek_across_splits()?
        {
            ahead.read(&cut, |entry| {
                successor = successor_after(entry, successor.take())?;
                Ok(())
            })?;
        }
        Ok(successor)
    }

    /// Visits the entries of the cut that [`Tail::peek`] returned.
    pub(crate) fn read(
        &mut self,
        cut: &Cut,
        mut visit: impl FnMut(&Entry) -> Result<()>,
    ) -> Result<()> {
        while let Some(entries) = (self.source.request(|store| self.reader.next_entries(store)))
            .map_err(|error| self.source.explain_gap(error, self.point.time_ms))?
        {
            entries.iter().try_for_each(&mut visit)?;
        }
        self.point = cut.point;
        Ok(())
    }
}
