//! The next log object, filled from the logs of all cores.
//!
//! Invariant: a cut (restore point) is added only after all entries that it covers.
//!
//! Only decided entries are added: those that no failover or aborted transaction can undo. With a
//! single leader, a cut is an entry of shard 0 that names one log index per shard.

use std::collections::BTreeSet;

use crc32c::crc32c;
use engine::replay::cut::CutEffect;
use faults::Fault;

use crate::backfill::{Answer, Backfill, Peers};
use crate::base::Bases;
use crate::catalogue::{Catalogue, End, Head, Position};
use crate::decided::Entries;
use crate::earlier::EarlierStarts;
use crate::limits::OBJECT_CUTS_MAX;
use crate::logged_cuts::LoggedCuts;
use crate::node::{CoreView, NodeFiles, StepInput};
use crate::object::{self, Kind, Record};
use crate::split::FIRST_INDEX;
use crate::store::ObjectStore;
use crate::tail::Tail;
use crate::{Error, ErrorKind, Result};

/// The error of a node whose log contradicts the archive.
pub const OTHER_HISTORY: &str = "the archive has writes that this server lacks, as after a repair, \
    a forced quorum or a start from a copy. Give --archive a new prefix";

pub(crate) struct Draft {
    pub head: Head,
    pub body: Vec<u8>,
    /// The catalogue changed, so write the object even without entries.
    pub is_catalogue_dirty: bool,
    /// Entries were skipped. With spread leaders, the next header must record the gap.
    pub has_gap: bool,
    pub bases: Bases,
    pub(crate) tails: Vec<Tail>,
    pub(crate) logged_cuts: LoggedCuts,
    /// Created by the first `fill`.
    earlier: Option<EarlierStarts>,
    entries: Vec<Entries>,
    /// The next cut in shard 0, waiting for the other shards' entries up to it.
    pending_cut: Option<CutEffect>,
    has_diverged: bool,
    /// Shards whose next entry is in no local log. Reading stops until they are resolved.
    holes: BTreeSet<usize>,
    backfill: Option<Backfill>,
}

impl Draft {
    pub(crate) fn new(stored: Option<&Catalogue>, input: &StepInput) -> Draft {
        let catalogue = match stored {
            Some(stored) => {
                Catalogue { object: stored.object + 1, request: None, ..stored.clone() }
            }
            None => Catalogue {
                cluster: format!("{:032x}", input.cluster),
                parent: input.policy.parent.clone(),
                copy_id: input.policy.copy_id.clone(),
                shards: vec![Position::default(); input.shard_count],
                ..Catalogue::default()
            },
        };
        let mut draft = Draft {
            // A leader's log is never behind its own archive.
            has_diverged: input
                .decided_indexes()
                .any(|(shard, decided_index)| decided_index < catalogue.shards[shard].index),
            head: Head { cuts: Vec::new(), catalogue },
            body: Vec::new(),
            is_catalogue_dirty: stored.is_some_and(Catalogue::is_at_split),
            has_gap: false,
            bases: Bases::default(),
            tails: input.cores.iter().map(|view| Tail::new(view, &input.keyring)).collect(),
            logged_cuts: LoggedCuts::default(),
            earlier: None,
            entries: (0..input.shard_count).map(|_| Entries::default()).collect(),
            pending_cut: None,
            holes: BTreeSet::new(),
            backfill: None,
        };
        if stored.is_none() {
            draft.skip_to_present(input);
        }
        draft
    }

    pub(crate) fn is_full(&self, input: &StepInput) -> bool {
        self.body.len() >= input.policy.object_bytes || self.head.cuts.len() >= OBJECT_CUTS_MAX
    }

    /// Encodes the entries as the log object that has this head.
    pub(crate) fn seal(&self, name: &str, head: &Head) -> Vec<u8> {
        let Catalogue { object, shards, .. } = &head.catalogue;
        let (mut rest, mut last_indexes) = (&self.body[..], vec![0; shards.len()]);
        while let Some(Record { shard, index, .. }) = Record::take(&mut rest) {
            let shard = usize::from(shard);
            assert!(index > last_indexes[shard], "a shard's entries ascend");
            assert!(index <= shards[shard].index, "the head accounts for every entry");
            last_indexes[shard] = index;
        }
        for (number, cut) in (head.cuts.first().map_or(0, |it| it.point.number)..).zip(&head.cuts) {
            assert_eq!(
                (cut.point.number, cut.point.object),
                (number, *object),
                "cuts are consecutive"
            );
            // The first shard's index is unchecked, since its entry may come from a backfill.
            let mut others = cut.indexes.iter().zip(shards).skip(1);
            assert!(
                others.all(|(index, shard)| *index <= shard.index),
                "a cut follows its entries"
            );
        }
        object::seal(name, head, &self.body)
    }

    /// Entries that other nodes have stored are left out.
    pub(crate) fn skip_stored(&mut self, stored: &Catalogue) {
        // Another node may have stored the skipped entries, or recorded their gap itself.
        let mut positions = self.head.catalogue.shards.iter().zip(&stored.shards);
        self.has_gap &= positions.any(|(own, stored)| own.index > stored.index);
        self.head.catalogue.advance_to(stored);
        // A backfill request is named after it, and is deleted if it precedes the newest base.
        self.head.catalogue.object = stored.object + 1;
    }

    /// Reads until the object is full, the logs end, or an entry is awaited from `peers`. Without
    /// them, a missing entry is a gap. `incarnation` numbers the node's current start.
    pub(crate) fn fill(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        input: &StepInput,
        incarnation: u64,
        mut peers: Option<&Peers>,
    ) -> Result<()> {
        for (tail, view) in self.tails.iter_mut().zip(&input.cores) {
            tail.refresh(files, view)?;
        }
        loop {
            self.retry_holes(input);
            self.read_logs(files, input, incarnation)?;
            let Some(&shard) = self.holes.first().filter(|_| !self.is_full(input)) else {
                return Ok(());
            };
            let next = &self.head.catalogue;
            let missing = (shard as u16, next.shards[shard].index + 1);
            let answer = match (peers, &mut self.backfill) {
                (None, _) => Answer::Unavailable,
                (Some(peers), Some(backfill)) => backfill.poll(store, missing, peers)?,
                (Some(peers), None) => {
                    self.backfill = Some(Backfill::request(store, next, missing.0, input, peers)?);
                    Answer::Pending
                }
            };
            match answer {
                Answer::Pending => return Ok(()),
                Answer::Obsolete => self.backfill = None,
                Answer::Entries(entries) => {
                    let queue = &mut self.entries[shard].decided;
                    entries.into_iter().rev().for_each(|entry| queue.push_front(entry));
                }
                Answer::Unavailable => {
                    peers = None;
                    self.backfill = None;
                    self.skip_to_present(input);
                }
            }
        }
    }

    /// Adds the entries that waited behind holes. A hole that remains is found again.
    fn retry_holes(&mut self, input: &StepInput) {
        for shard in std::mem::take(&mut self.holes) {
            if input.decided_indexes().all(|(led, _)| led != shard) {
                self.entries[shard] = Entries::default();
            }
            self.add_decided(shard, input);
            self.add_cut_if_covered(input);
        }
    }

    fn can_read(&self, input: &StepInput) -> bool {
        !self.is_full(input) && !self.has_diverged && self.holes.is_empty()
    }

    /// Logs that the next cut needs come first.
    fn read_logs(
        &mut self,
        files: &mut dyn NodeFiles,
        input: &StepInput,
        incarnation: u64,
    ) -> Result<()> {
        let mut earlier = match self.earlier.take() {
            Some(earlier) => earlier,
            None => EarlierStarts::new(files, input, incarnation)?,
        };
        earlier.advance_to(incarnation);
        let result = self.read_earlier_starts(&mut earlier, files, input);
        let incomplete_through = earlier.incomplete_through(input, &self.tails);
        self.earlier = Some(earlier);
        result?;
        let mut unread: Vec<&CoreView> =
            input.cores.iter().filter(|it| !it.points.is_empty()).collect();
        while self.can_read(input) {
            let is_wanted = |view: &&CoreView| {
                let lags = |&(shard, _): &(u16, u64)| self.is_behind_cut(shard.into());
                self.pending_cut.is_none() || view.points.iter().any(lags)
            };
            let Some(at) = unread.iter().position(is_wanted) else { break };
            if !self.read_record(files, unread[at], input, incomplete_through)? {
                unread.remove(at);
            }
            self.add_cut_if_covered(input);
        }
        if self.has_diverged { Err(Error::new(ErrorKind::Diverged, OTHER_HISTORY)) } else { Ok(()) }
    }

    fn read_earlier_starts(
        &mut self,
        earlier: &mut EarlierStarts,
        files: &mut dyn NodeFiles,
        input: &StepInput,
    ) -> Result<()> {
        while self.can_read(input) {
            let awaited = (0..input.shard_count).filter(|shard| match self.pending_cut {
                Some(_) => *shard > 0 && self.is_behind_cut(*shard),
                None => *shard == 0,
            });
            let Some(log) = earlier.next_log(awaited) else { break };
            let shard =
                earlier.read_record(files, input, (log, &mut self.tails), &mut self.entries);
            if let Some(shard) = shard? {
                self.add_decided(shard, input);
            }
            self.add_cut_if_covered(input);
        }
        Ok(())
    }

    fn add_cut_if_covered(&mut self, input: &StepInput) {
        if !(1..input.shard_count).any(|shard| self.is_behind_cut(shard)) {
            self.pending_cut = None;
            self.add_decided(0, input);
        }
    }

    fn is_behind_cut(&self, shard: usize) -> bool {
        let wanted = self.pending_cut.as_ref().and_then(|cut| cut.indexes.get(shard));
        wanted.is_some_and(|index| self.head.catalogue.shards[shard].index < *index)
    }

    /// False at the end of this core's log.
    fn read_record(
        &mut self,
        files: &mut dyn NodeFiles,
        view: &CoreView,
        input: &StepInput,
        incomplete_through: u64,
    ) -> Result<bool> {
        let led_shards =
            view.points.iter().map(|&(shard, decided_index)| (usize::from(shard), decided_index));
        let tail = &mut self.tails[usize::from(view.log.core)];
        let record = tail.next(files, view)?;
        let is_past_split = record
            .as_ref()
            .zip(input.ending_split())
            .is_some_and(|(it, split)| !it.follows_hole && it.header.index.0 >= split.index);
        let Some(record) = record.filter(|_| !is_past_split) else {
            let has_all = is_past_split || tail.lsn() >= view.appended;
            for (shard, decided_index) in led_shards.filter(|_| has_all) {
                self.entries[shard].decide(decided_index);
                self.add_decided(shard, input);
                if self.entries[shard].decided.is_empty()
                    && self.head.catalogue.shards[shard].index < decided_index
                {
                    self.holes.insert(shard);
                }
            }
            return Ok(false);
        };
        if record.follows_hole {
            led_shards.clone().for_each(|(shard, _)| self.entries[shard].on_hole());
        }
        if let Some(shard) = record.shard().filter(|_| input.covers(&record.header))
            && led_shards.into_iter().any(|(led, _)| led == shard)
        {
            self.entries[shard].add_record(&record.header, record.payload, incomplete_through)?;
            self.add_decided(shard, input);
        }
        Ok(true)
    }

    fn add_decided(&mut self, shard: usize, input: &StepInput) {
        while (shard > 0 || self.pending_cut.is_none())
            && let Some((index, effects)) = self.entries[shard].decided.pop_front()
        {
            if index > self.head.catalogue.shards[shard].index + 1 {
                self.holes.insert(shard);
                return self.entries[shard].decided.push_front((index, effects));
            }
            let mut has_changes = !effects.is_empty();
            if shard == 0 && input.share.is_some() {
                has_changes = self.logged_cuts.collect(index, &effects, input.shard_count);
            }
            if index <= self.head.catalogue.shards[shard].index {
                self.has_diverged |= self.contradicts(shard, index, &effects);
                continue;
            }
            // With spread leaders, ignore cuts logged before the switch.
            if let Some((cut, has_more)) =
                CutEffect::of_entry(&effects).filter(|_| input.share.is_none())
            {
                self.pending_cut = Some(cut.clone());
                has_changes = has_more;
                if (1..input.shard_count).any(|other| self.is_behind_cut(other)) {
                    return self.entries[shard].decided.push_front((index, effects));
                }
                self.add_cut(cut);
            }
            let position = &mut self.head.catalogue.shards[shard];
            assert_eq!(index, position.index + 1, "only a recorded gap skips entries");
            position.index = index;
            if has_changes {
                position.last = (index, crc32c(&effects));
                let record =
                    Record { kind: Kind::Entry, shard: shard as u16, index, bytes: &effects };
                record.put(&mut self.body);
                self.head.catalogue.flushes.on_entry(record.shard, index, &effects);
            }
        }
    }

    /// Whether the archive has another entry at this index.
    fn contradicts(&self, shard: usize, index: u64, effects: &[u8]) -> bool {
        let (last_index, checksum) = self.head.catalogue.shards[shard].last;
        let cut = self.head.catalogue.current_cut().filter(|cut| {
            shard == 0 && !cut.is_spread && cut.indexes.first() == Some(&(index - 1))
        });
        let logged_time_ms = || CutEffect::of_entry(effects).map(|(logged, _)| logged.time_ms);
        index == last_index && crc32c(effects) != checksum
            || cut.is_some_and(|cut| logged_time_ms() != Some(cut.point.time_ms))
    }

    fn add_cut(&mut self, effect: CutEffect) {
        let catalogue = &mut self.head.catalogue;
        let cut = catalogue.next_cut(effect);
        let begins_at_split = catalogue.is_after_split() && self.bases.ends_at(FIRST_INDEX);
        let base = self.bases.take_finished(&cut);
        let is_seamless = begins_at_split && base.is_some();
        catalogue.add_cut(&cut, base);
        if is_seamless {
            catalogue.join_across_split();
        }
        self.head.cuts.push(cut);
        self.pending_cut = None;
        self.is_catalogue_dirty = true;
    }

    /// Skips entries that no node supplies. Later cuts are restorable only with a new base.
    fn skip_to_present(&mut self, input: &StepInput) {
        for (shard, decided_index) in input.decided_indexes() {
            let position = &mut self.head.catalogue.shards[shard];
            let queued = self.entries[shard].decided.front().map_or(0, |(index, _)| index - 1);
            position.index = position.index.max(decided_index).max(queued);
        }
        if !Fault::GapUnrecorded.is_injected() {
            self.head.catalogue.end_range(End::Gap);
            self.has_gap = true;
        }
        self.bases = Bases::default();
        self.pending_cut = None;
        self.is_catalogue_dirty = true;
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::backfill::PREFIX;
    use crate::node::Policy;
    use crate::store::MemoryStore;

    pub(crate) fn input() -> StepInput {
        let (parent, copy_id) = Default::default();
        StepInput {
            cluster: 1,
            shard_count: 1,
            is_grouped: true,
            is_confirmed: true,
            cores: Vec::new(),
            share: None,
            keyring: Default::default(),
            values: None,
            policy: Policy { window_ms: 1, base_every_ms: 1, object_bytes: 1, parent, copy_id },
            unix_ms: 0,
            nonce: 0,
            split: None,
        }
    }

    #[test]
    fn skipped_entries_are_a_gap_only_if_no_other_node_has_stored_them() {
        let has_gap = |index| {
            let mut draft = Draft::new(None, &input());
            draft.head.catalogue.shards[0].index = 7;
            let shards = vec![Position { index, ..Position::default() }];
            draft.skip_stored(&Catalogue { shards, ..Catalogue::default() });
            draft.has_gap
        };
        assert_eq!([6, 7, 8].map(has_gap), [true, false, false]);
    }

    #[test]
    fn backfill_request_of_an_old_draft_follows_the_newest_object() {
        let input = input();
        let (mut draft, store) = (Draft::new(None, &input), MemoryStore::default());
        draft.skip_stored(&Catalogue { object: 8, ..draft.head.catalogue.clone() });
        Backfill::request(&store, &draft.head.catalogue, 0, &input, &Peers::default()).unwrap();
        let names = store.list(PREFIX, "", usize::MAX).unwrap();
        assert!(names[0].starts_with("backfill/0000000000000009-"), "{names:?}");
    }
}
