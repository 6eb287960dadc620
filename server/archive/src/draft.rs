//! The next log object, filled from the logs of all cores.
//!
//! Invariant: a cut (restore point) is added only after all entries that it covers.

use crc32c::crc32c;
use engine::effect::cut::CutEffect;
use replication::fault::{Fault, is_planted};
use replication::log::record::RecordKind;

use crate::Result;
use crate::base::Bases;
use crate::catalogue::{Catalogue, End, Head, Position};
use crate::decided::Entries;
use crate::limits::OBJECT_CUTS_MAX;
use crate::node::{CoreView, NodeFiles, StepInput};
use crate::object::{Kind, Record};
use crate::tail::{Found, Tail};

/// The error of a node whose log contradicts the archive.
pub const OTHER_HISTORY: &str = "the archive has writes that this server lacks, as after a repair, \
    a forced quorum or a start from a copy. Give --archive a new prefix";

pub struct Draft {
    pub head: Head,
    pub body: Vec<u8>,
    /// The catalogue changed, so write the object even without entries.
    pub has_news: bool,
    /// Entries were skipped. With spread leaders, the next header must record the gap.
    pub has_gap: bool,
    pub bases: Bases,
    tails: Vec<Tail>,
    entries: Vec<Entries>,
    /// The next cut in shard 0, waiting for the other shards' entries up to it.
    awaited: Option<CutEffect>,
    has_other_history: bool,
}

impl Draft {
    pub fn new(stored: Option<&Catalogue>, now: &StepInput) -> Draft {
        let catalogue = match stored {
            Some(stored) => {
                Catalogue { object: stored.object + 1, request: None, ..stored.clone() }
            }
            None => Catalogue {
                cluster: format!("{:032x}", now.cluster),
                parent: now.policy.parent.clone(),
                copy_id: now.policy.copy_id.clone(),
                shards: vec![Position::default(); now.shard_count],
                ..Catalogue::default()
            },
        };
        let mut draft = Draft {
            // A leader's log is never behind its own archive.
            has_other_history: now
                .points()
                .any(|(shard, point)| point < catalogue.shards[shard].index),
            head: Head { cuts: Vec::new(), catalogue },
            body: Vec::new(),
            has_news: false,
            has_gap: false,
            bases: Bases::default(),
            tails: now.cores.iter().map(|view| Tail::new(view, &now.keyring)).collect(),
            entries: (0..now.shard_count).map(|_| Entries::default()).collect(),
            awaited: None,
        };
        if stored.is_none() {
            draft.skip_to_present(now);
        }
        draft
    }

    pub fn is_full(&self, now: &StepInput) -> bool {
        self.body.len() >= now.policy.object_bytes || self.head.cuts.len() >= OBJECT_CUTS_MAX
    }

    /// Entries that other nodes have stored are left out.
    pub fn skip_stored(&mut self, stored: &Catalogue) {
        self.head.catalogue.advance_to(stored);
    }

    /// Reads until the object is full or the logs end. Logs that the next cut needs come first.
    pub fn fill(&mut self, files: &mut dyn NodeFiles, now: &StepInput) -> Result<()> {
        for (tail, view) in self.tails.iter_mut().zip(&now.cores) {
            tail.refresh(files, view)?;
        }
        let mut unread: Vec<&CoreView> =
            now.cores.iter().filter(|it| !it.points.is_empty()).collect();
        while !self.is_full(now) && !self.has_other_history {
            let is_wanted = |view: &&CoreView| {
                let lags = |&(shard, _): &(u16, u64)| self.lags(shard.into());
                self.awaited.is_none() || view.points.iter().any(lags)
            };
            let Some(at) = unread.iter().position(is_wanted) else { break };
            if !self.read_record(files, unread[at], now)? {
                unread.remove(at);
            }
            if !(1..now.shard_count).any(|shard| self.lags(shard)) {
                self.awaited = None;
                self.add_decided(0, now);
            }
        }
        if self.has_other_history { Err(OTHER_HISTORY.into()) } else { Ok(()) }
    }

    fn lags(&self, shard: usize) -> bool {
        let wanted = self.awaited.as_ref().and_then(|cut| cut.indexes.get(shard));
        wanted.is_some_and(|index| self.head.catalogue.shards[shard].index < *index)
    }

    /// False at the end of this core's log.
    fn read_record(
        &mut self,
        files: &mut dyn NodeFiles,
        view: &CoreView,
        now: &StepInput,
    ) -> Result<bool> {
        let own = view.points.iter().map(|&(shard, point)| (usize::from(shard), point));
        let tail = &mut self.tails[usize::from(view.log.core)];
        let Some(Found { header, payload, follows_hole }) = tail.next(files, view)? else {
            let has_all = tail.lsn() >= view.appended;
            for (shard, point) in own.filter(|_| has_all) {
                self.entries[shard].decide(point);
                self.add_decided(shard, now);
                if self.entries[shard].decided.is_empty()
                    && self.head.catalogue.shards[shard].index < point
                {
                    self.skip_to_present(now);
                }
            }
            return Ok(false);
        };
        if follows_hole {
            own.clone().for_each(|(shard, _)| self.entries[shard].forget_open());
        }
        let shard = usize::from(header.shard.0);
        let is_of_shard = header.kind.has_index() || header.kind == RecordKind::Vote;
        if is_of_shard && own.into_iter().any(|(one, _)| one == shard) {
            self.entries[shard].take(&header, payload, now.is_grouped)?;
            self.add_decided(shard, now);
        }
        Ok(true)
    }

    fn add_decided(&mut self, shard: usize, now: &StepInput) {
        while (shard > 0 || self.awaited.is_none())
            && let Some((index, effects)) = self.entries[shard].decided.pop_front()
        {
            if index > self.head.catalogue.shards[shard].index + 1 {
                self.skip_to_present(now);
            }
            if index <= self.head.catalogue.shards[shard].index {
                self.has_other_history |= self.contradicts(shard, index, &effects);
                continue;
            }
            let mut changes = !effects.is_empty();
            // With spread leaders, ignore cuts logged before the switch.
            if let Some((cut, has_more)) =
                CutEffect::of_entry(&effects).filter(|_| now.share.is_none())
            {
                (self.awaited, changes) = (Some(cut.clone()), has_more);
                if (1..now.shard_count).any(|other| self.lags(other)) {
                    return self.entries[shard].decided.push_front((index, effects));
                }
                self.add_cut(cut);
            }
            let position = &mut self.head.catalogue.shards[shard];
            position.index = index;
            if changes {
                position.last = (index, crc32c(&effects));
                let record =
                    Record { kind: Kind::Entry, shard: shard as u16, index, bytes: &effects };
                record.put(&mut self.body);
                self.bases.note_entry(record);
                self.head.catalogue.flushes.on_entry(record.shard, index, &effects);
            }
        }
    }

    /// Whether the archive has another entry at this index.
    fn contradicts(&self, shard: usize, index: u64, effects: &[u8]) -> bool {
        let Catalogue { shards, last_cut, .. } = &self.head.catalogue;
        let (last_index, checksum) = shards[shard].last;
        let cut = last_cut.as_ref().filter(|cut| {
            shard == 0 && !cut.is_spread && cut.indexes.first() == Some(&(index - 1))
        });
        let own_time_ms = || CutEffect::of_entry(effects).map(|(own, _)| own.time_ms);
        index == last_index && crc32c(effects) != checksum
            || cut.is_some_and(|cut| own_time_ms() != Some(cut.point.time_ms))
    }

    fn add_cut(&mut self, effect: CutEffect) {
        let catalogue = &mut self.head.catalogue;
        let cut = catalogue.next_cut(effect);
        catalogue.add_cut(&cut, self.bases.take_finished(&cut));
        self.head.cuts.push(cut);
        (self.awaited, self.has_news) = (None, true);
    }

    /// Skips entries that no local log has. Later cuts are restorable only with a new base.
    fn skip_to_present(&mut self, now: &StepInput) {
        for (shard, point) in now.points() {
            let position = &mut self.head.catalogue.shards[shard];
            position.index = position.index.max(point);
        }
        if !is_planted(Fault::GapUnrecorded) {
            self.head.catalogue.end_range(End::Gap);
            self.has_gap = true;
        }
        (self.bases, self.awaited, self.has_news) = (Bases::default(), None, true);
    }
}
