//! The writer of one node where leaders are spread (`docs/adr/0058`). All nodes continue the same
//! sequence of log objects, each with the entries of the shards that it leads.
//!
//! Invariant: an object's catalogue is the previous catalogue plus this object's additions. So a
//! writer that finds its name taken keeps its entries, and rebuilds only the header.
//!
//! Spread leaders means a leader per shard. A cut is a consistent restore point across all shards.
//!
//! A mark is a named cut, and a base is a full backup. The draft holds this node's unwritten
//! entries.

use std::collections::VecDeque;

use engine::replay::cut::CutEffect;

use crate::Result;
use crate::archiver::{Archiver, Need};
use crate::catalogue::{Catalogue, Cut, End, Head, Point, Request, log_name};
use crate::draft::Draft;
use crate::joint_base::{JointBase, Preparation};
use crate::limits::{OBJECT_CUTS_MAX, WAITING_CUTS_MAX};
use crate::node::{NodeFiles, Share, StepInput};
use crate::store::ObjectStore;

#[derive(Default)]
pub struct Spread {
    /// The shards of which the draft has seen every record.
    shards: Vec<usize>,
    /// Write a log object if anything has changed.
    is_due: bool,
    base: Option<JointBase>,
    preparation: Option<Preparation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MadeCut {
    pub effect: CutEffect,
    /// The time of the previous cut, if known. After an interruption in cuts it is this cut's own
    /// time, which marks a gap.
    pub since_ms: Option<i64>,
}

/// Cuts that the archive lacks. Every node keeps them, and the first shard's leader stores them.
#[derive(Default)]
pub struct WaitingCuts(VecDeque<MadeCut>);

impl WaitingCuts {
    pub fn push(&mut self, cut: MadeCut) {
        if self.0.len() >= WAITING_CUTS_MAX {
            self.thin_out();
        }
        self.0.push_back(cut);
    }

    /// Drops every second cut during a store outage. Keeps marks and both ends of a gap.
    fn thin_out(&mut self) {
        let mut all = std::mem::take(&mut self.0);
        while let Some(cut) = all.pop_front() {
            let follows = |next: &mut MadeCut| next.since_ms == Some(cut.effect.time_ms);
            let can_drop = cut.effect.mark.is_empty() && cut.since_ms != Some(cut.effect.time_ms);
            match all.front_mut().is_some_and(follows).then(|| all.pop_front()).flatten() {
                Some(next) if can_drop => {
                    self.0.push_back(MadeCut { since_ms: cut.since_ms, ..next })
                }
                next => self.0.extend([cut].into_iter().chain(next)),
            }
        }
        self.0.drain(..self.0.len().saturating_sub(WAITING_CUTS_MAX - 1));
    }

    /// Drops the cuts up to and including `last`.
    fn drop_through(&mut self, last: &Cut) {
        let is_stored = |it: &MadeCut| {
            reaches(&last.indexes, &it.effect.indexes) && it.effect.time_ms <= last.point.time_ms
        };
        self.0.drain(..self.0.iter().take_while(|it| is_stored(it)).count());
    }

    pub fn take_from(&mut self, later: &mut WaitingCuts) {
        later.0.drain(..).for_each(|cut| self.push(cut));
    }
}

impl Archiver {
    pub(crate) fn step_multi_leader(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        input: &StepInput,
        share: Share,
    ) -> Result<(Need, bool)> {
        if !self.is_current {
            self.fetch(store, input)?;
            self.spread.is_due = true;
            return Ok((Need::Nothing, true));
        }
        self.spread.is_due |= share.is_due;
        self.cuts.0.retain(|cut| cut.effect.indexes.len() >= input.shard_count);
        let shards: Vec<usize> = input.decided_indexes().map(|(shard, _)| shard).collect();
        let has_no_new_shards =
            shards.iter().all(|shard| self.spread.shards.binary_search(shard).is_ok());
        self.spread.shards = shards;
        // Create the draft before the refresh. A newer catalogue could be ahead of the log
        // positions in `input`, which would look like a diverged log.
        let has_unread_cuts =
            |it: &Draft| it.logged_cuts.has_overflowed && it.logged_cuts.cuts.is_empty();
        let draft = self.draft.take().filter(|it| has_no_new_shards && !has_unread_cuts(it));
        self.draft = Some(
            draft.unwrap_or_else(|| self.split_positions.new_draft(self.stored.as_ref(), input)),
        );
        self.refresh(store, input)?;
        let Some(draft) = &mut self.draft else { return Ok((Need::Nothing, true)) };
        self.stored.iter().for_each(|stored| draft.skip_stored(stored));
        draft.logged_cuts.skip_stored(self.stored.as_ref());
        let peers = self.peers.to_ask(self.stored.as_ref(), input);
        draft.fill(store, files, input, self.incarnation, peers)?;
        let is_full = draft.is_full(input);
        self.spread.is_due |= is_full || draft.has_gap || self.wants_base;
        if self.spread.is_due {
            self.spread.is_due = !self.append(store, input, share.is_first)?;
        }
        if input.ending_split().is_some() {
            return Ok((Need::Nothing, is_full || self.spread.is_due));
        }
        let need = self.step_base(store, files, input, share.is_first)?;
        let has_more = is_full || self.spread.is_due || need == Need::Step;
        if !share.is_first {
            // Only the first shard's leader inspects, so earlier findings are out of date.
            let is_due = std::mem::take(&mut self.inspection).is_due;
            if input.is_confirmed {
                store.maintain(is_due)?;
            }
        } else if !has_more {
            self.spread.is_due = self.maintain(store, input)?;
        }
        Ok((need, has_more || self.spread.is_due))
    }

    /// Fetches the newest catalogue. Drops the draft if the store has lost objects.
    fn refresh(&mut self, store: &dyn ObjectStore, input: &StepInput) -> Result<()> {
        let stored_number = self.stored.as_ref().map(|stored| stored.object);
        match Catalogue::newest_number(store)? {
            newest if newest == stored_number => {}
            Some(number) if Some(number) > stored_number => {
                let newest = Catalogue::fetch_newest(store, number)?.continued_by(input)?;
                let has_other_shards = newest.shards.len() != input.shard_count;
                // A replaced (remounted) store may lack entries that the draft has skipped.
                let mut before = self.stored.iter().flat_map(|it| &it.shards).zip(&newest.shards);
                let is_replaced = before.any(|(before, new)| new.index < before.index);
                // The draft of an empty archive has skipped entries that this one needs.
                let has_begun = self.stored.is_none() && newest.is_whole();
                match has_other_shards || is_replaced || has_begun {
                    true => self.reset(),
                    false => self.set_stored(newest),
                }
            }
            _ => self.reset(),
        }
        Ok(())
    }

    /// Writes the next log object. Returns false if another node took its name.
    fn append(
        &mut self,
        store: &dyn ObjectStore,
        input: &StepInput,
        leads_first_shard: bool,
    ) -> Result<bool> {
        let Some(mut head) = self.next_head() else { return Ok(true) };
        self.inspection.record_findings(&mut head.catalogue);
        let [cut_count, logged_count] =
            if leads_first_shard { self.add_cuts(&mut head) } else { [0, 0] };
        let unstored_logged = self.draft.as_ref().map_or(0, |it| it.logged_cuts.cuts.len());
        let next = &mut head.catalogue;
        if [self.cuts.0.len(), unstored_logged] == [cut_count, logged_count]
            && self.cuts_overdue_at_ms.is_some_and(|it| lacks_cut(next, it))
        {
            next.begin_gap();
        }
        let needs_base = next.request.is_none() && next.is_base_due(input.policy.base_every_ms);
        if self.wants_base || leads_first_shard && needs_base && next.extensible_base().is_none() {
            let indexes = next.shards.iter().map(|position| position.index).collect();
            next.request = Some(Request { first_object: next.object, nonce: input.nonce, indexes });
        } else if leads_first_shard && needs_base {
            let preparation = self.spread.preparation.as_ref().filter(|it| it.extends(next));
            next.request = preparation.and_then(Preparation::finished).cloned();
        }
        if leads_first_shard {
            next.window_ms = input.policy.window_ms;
            next.expire(input.policy.window_ms);
        }
        let is_same =
            |stored: &Catalogue| Catalogue { object: next.object, ..stored.clone() } == *next;
        let draft = self.draft.as_mut().expect("the head was built from the draft");
        let has_changed = !self.stored.as_ref().is_some_and(is_same);
        if has_changed {
            let name = log_name(next.object);
            let bytes = draft.seal(&name, &head);
            if !store.create(&name, &bytes)? {
                return self.on_name_conflict(store, head.catalogue.object).map(|()| false);
            }
            self.inspection.sizes.set(head.catalogue.object, store.listed_size(bytes.len() as u64));
            self.written.record(&draft.body, &bytes);
        }
        draft.body = Vec::new();
        draft.has_gap = false;
        draft.head.catalogue.flushes.pending.clear();
        draft.logged_cuts.cuts.drain(..logged_count);
        if has_changed {
            self.set_stored(head.catalogue);
        }
        self.cuts.0.drain(..cut_count);
        if let Some(last) =
            self.stored.iter().flat_map(Catalogue::current_cut).find(|_| !leads_first_shard)
        {
            self.cuts.drop_through(last);
        }
        self.wants_base = false;
        Ok(true)
    }

    /// The newest catalogue, with the entries of the draft.
    fn next_head(&self) -> Option<Head> {
        let draft = self.draft.as_ref()?;
        let mut catalogue = match &self.stored {
            Some(stored) => Catalogue { object: stored.object + 1, ..stored.clone() },
            None => draft.head.catalogue.clone(),
        };
        for entry @ &(shard, index, _) in &draft.head.catalogue.flushes.pending {
            if catalogue.shards.get(usize::from(shard)).is_some_and(|it| index > it.index) {
                catalogue.flushes.add(entry.clone());
            }
        }
        catalogue.advance_to(&draft.head.catalogue);
        if draft.has_gap {
            catalogue.end_range(End::Gap);
            catalogue.request = None;
        }
        Some(Head { cuts: Vec::new(), catalogue })
    }

    /// Returns the numbers of cuts consumed from memory and from the log.
    fn add_cuts(&self, Head { cuts, catalogue }: &mut Head) -> [usize; 2] {
        let positions: Vec<u64> = catalogue.shards.iter().map(|position| position.index).collect();
        let waiting = self.draft.iter().flat_map(|draft| draft.logged_cuts.merged(&self.cuts.0));
        let covered = waiting.take_while(|(cut, _)| reaches(&positions, &cut.effect.indexes));
        let mut count = [0, 0];
        for (MadeCut { effect, since_ms }, taken) in covered.take(OBJECT_CUTS_MAX) {
            count = taken;
            let cut = Cut { is_spread: true, ..catalogue.next_cut(effect.clone()) };
            let is_requested =
                |base: &&JointBase| catalogue.request.as_ref() == Some(&base.request);
            let base = self.spread.base.as_ref().filter(is_requested);
            let base = base.and_then(|base| base.finished_before(&cut));
            if is_new_cut(catalogue, &cut, base.is_some()) {
                catalogue.request.take_if(|_| base.is_some());
                let has_missing_cuts = |last: &Cut| {
                    last.indexes != cut.indexes && *since_ms > Some(last.point.time_ms)
                };
                if catalogue.last_cut.as_ref().is_some_and(has_missing_cuts) {
                    catalogue.resume_at(cut.point);
                }
                catalogue.add_cut(&cut, base);
                cuts.push(cut);
            }
        }
        count
    }

    fn step_base(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        input: &StepInput,
        leads_first_shard: bool,
    ) -> Result<Need> {
        let Some(stored) = &self.stored else { return Ok(Need::Nothing) };
        let request = stored.request.as_ref();
        self.spread.base.take_if(|base| request != Some(&base.request));
        let prepares = leads_first_shard
            && request.is_none()
            && stored.extensible_base().is_some()
            && stored.is_base_due(input.policy.base_every_ms);
        self.spread.preparation.take_if(|it| !prepares || !it.extends(stored));
        if prepares {
            let preparation = match &mut self.spread.preparation {
                Some(preparation) => preparation,
                none => none.insert(Preparation::new(store, stored, input.nonce)?),
            };
            preparation.step(store, input)?;
            self.spread.is_due |= preparation.finished().is_some();
            return Ok(Need::Step);
        }
        let Some(request) = request else { return Ok(Need::Nothing) };
        let base = self.spread.base.get_or_insert_with(|| JointBase::new(request));
        base.step(store, files, input, leads_first_shard)
    }
}

/// Whether the last cut is older than `time_ms`, and the data has changed since.
fn lacks_cut(catalogue: &Catalogue, time_ms: i64) -> bool {
    catalogue.current_cut().is_some_and(|cut| {
        let mut shards = catalogue.shards.iter().zip(&cut.indexes);
        cut.point.time_ms < time_ms && shards.any(|(shard, index)| shard.last.0 > *index)
    })
}

fn reaches(indexes: &[u64], wanted: &[u64]) -> bool {
    indexes.iter().zip(wanted).all(|(index, wanted)| index >= wanted)
}

/// False for a cut superseded by another leader, or stored by a write whose reply was lost.
fn is_new_cut(catalogue: &Catalogue, cut: &Cut, has_base: bool) -> bool {
    let Some(last) = catalogue.current_cut() else { return true };
    let is_stored =
        |(name, point): &(String, Point)| (name, point.time_ms) == (&cut.mark, cut.point.time_ms);
    let is_new_mark = !cut.mark.is_empty() && !catalogue.marks.iter().any(is_stored);
    let is_later = cut.indexes != last.indexes || cut.point.time_ms > last.point.time_ms;
    reaches(&cut.indexes, &last.indexes) && (is_later || is_new_mark || has_base)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_that_wait_thin_out_and_keep_marks_gaps_and_the_newest() {
        let (mut cuts, count) = (WaitingCuts::default(), 5 * WAITING_CUTS_MAX as i64);
        for time_ms in 0..count {
            let mark = if time_ms == 4 { "kept" } else { "" }.into();
            let effect = CutEffect { mark, time_ms, indexes: Vec::new(), keys: Vec::new() };
            cuts.push(MadeCut { effect, since_ms: Some(time_ms - i64::from(time_ms != 9)) });
        }
        assert!((WAITING_CUTS_MAX / 2..=WAITING_CUTS_MAX).contains(&cuts.0.len()));
        let pairs = cuts.0.iter().zip(cuts.0.iter().skip(1));
        let gaps = pairs.filter(|(one, next)| next.since_ms != Some(one.effect.time_ms));
        assert!(gaps.map(|(one, next)| (one.effect.time_ms, next.effect.time_ms)).eq([(8, 9)]));
        assert!(cuts.0.iter().any(|cut| cut.effect.mark == "kept"));
        assert_eq!(cuts.0.back().unwrap().effect.time_ms, count - 1);
    }
}
