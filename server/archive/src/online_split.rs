//! An archive follows an online split of its database's shards (ADR 95).
//!
//! The archiver first reads the old shards' logs to their end, and stores a last cut there. All
//! later objects have the new shards, whose indexes lie above all old ones. No entry is missing in
//! between, so a restore can divide its shards at that cut, and so can a standby.

use engine::replay::cut::CutEffect;
use faults::Fault;
use replication::log::record::RecordHeader;
use serde::{Deserialize, Serialize};

use crate::archiver::{Archiver, Need};
use crate::catalogue::{Catalogue, Cut, Head, Position, log_name};
use crate::draft::Draft;
use crate::node::{NodeFiles, Share, StepInput};
use crate::reader::Cursor;
use crate::store::ObjectStore;
use crate::tail::{Tail, TailPosition};
use crate::{Result, object};

/// The moment of a split, on which all nodes agree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitPoint {
    /// The new number of shards, and the index after which each of their logs begins.
    pub shards: usize,
    pub index: u64,
    pub time_ms: i64,
    /// By old shard: its last index, and its number of keys.
    pub parents: Vec<(u64, u64)>,
}

/// A node's last split, as its archiver needs it.
#[derive(Clone, Debug, Default)]
pub struct LoggedSplit {
    pub point: SplitPoint,
    /// The index after which the old shards' logs begin.
    pub previous_index: u64,
    /// The core that would own each old shard.
    pub owners: Vec<u16>,
}

/// A split in the catalogue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedSplit {
    /// The last cut of the old shards, and its log object.
    pub cut: u64,
    pub object: u64,
    pub from: u16,
    pub shards: u16,
    pub index: u64,
}

impl ArchivedSplit {
    /// The position from which the new shards are read.
    pub fn cursor(&self) -> Cursor {
        Cursor { cut: self.cut, cut_object: self.object + 1, entry_object: self.object + 1 }
    }

    pub(crate) fn is_valid(&self) -> bool {
        let is_in_bounds = self.index.max(self.object) <= crate::limits::NUMBER_MAX
            && u32::from(self.shards) <= engine::slot::SLOT_COUNT;
        is_in_bounds && self.shards > self.from && self.shards.is_multiple_of(self.from)
    }
}

impl Catalogue {
    /// The split that directly follows a cut.
    pub fn split_after(&self, cut: u64) -> Option<ArchivedSplit> {
        self.splits.iter().find(|split| split.cut == cut).copied()
    }

    /// Whether the last cut has this many shards, so that the archive is past their split.
    pub fn has_cut_of(&self, shard_count: usize) -> bool {
        self.current_cut().is_some_and(|cut| cut.indexes.len() == shard_count)
    }

    /// Begins the new shards, if this is the catalogue of a split's last cut.
    pub(crate) fn begin_new_shards(&mut self) {
        if let Some(split) = self.splits.last().filter(|split| split.object == self.object) {
            self.shards = vec![Position { index: split.index, last: (0, 0) }; split.shards.into()];
        }
    }
}

impl StepInput {
    /// The split at which the shards of this step end.
    pub(crate) fn ending_split(&self) -> Option<&SplitPoint> {
        self.split.as_ref().map(|it| &it.point).filter(|point| point.shards != self.shard_count)
    }

    /// Whether a record belongs to the shards of this step. Old and new ones share their numbers.
    pub(crate) fn covers(&self, header: &RecordHeader) -> bool {
        let (Some(split), true) = (&self.split, header.kind.has_index()) else { return true };
        match self.ending_split().map(|point| point.parents.get(usize::from(header.shard.0))) {
            None => header.index.0 >= split.point.index,
            Some(parent) => {
                parent.is_some_and(|it| (split.previous_index..=it.0).contains(&header.index.0))
            }
        }
    }

    /// The same node before its split, if `stored` ends there. The leader of an old shard's first
    /// child completes that shard.
    pub(crate) fn before_split(&self, stored: &Catalogue) -> Option<StepInput> {
        let is_due =
            |it: &&LoggedSplit| it.owners.len() == stored.shards.len() && !self.cores.is_empty();
        let LoggedSplit { point, owners, .. } = self.split.as_ref().filter(is_due)?;
        let share = self.share.map(|share| Share { is_due: true, ..share });
        let mut old = StepInput { shard_count: owners.len(), share, ..self.clone() };
        old.cores.iter_mut().for_each(|view| view.points.clear());
        let factor = self.shard_count / owners.len();
        for (child, _) in self.decided_indexes().filter(|(child, _)| child % factor == 0) {
            let (last, archived) = (point.parents[child / factor].0, stored.shards[child / factor]);
            // Entries without changes may follow the split point.
            let last = if archived.last.0 <= last { last.max(archived.index) } else { last };
            old.cores[usize::from(owners[child / factor])]
                .points
                .push(((child / factor) as u16, last));
        }
        Some(old)
    }
}

/// How far each core's log had been read at the last split. The new shards have no earlier records,
/// and reading gigabytes again would delay the archive.
#[derive(Default)]
pub(crate) struct SplitPositions(Vec<TailPosition>);

impl SplitPositions {
    pub(crate) fn new_draft(&self, stored: Option<&Catalogue>, input: &StepInput) -> Draft {
        let mut draft = Draft::new(stored, input);
        if input.ending_split().is_none() {
            draft.tails.iter_mut().zip(&self.0).for_each(|(tail, position)| tail.seek(*position));
        }
        draft
    }
}

impl Archiver {
    /// Call before the first step after the node has split.
    pub fn on_split(&mut self, input: &StepInput) {
        let tails = self.draft.iter().flat_map(|draft| &draft.tails);
        self.split_positions = SplitPositions(tails.map(Tail::position).collect());
        if self.stored.as_ref().and_then(|stored| input.before_split(stored)).is_none() {
            self.reset();
        }
    }

    /// Archives the old shards' entries and, once the archive has them all, the split.
    pub(crate) fn step_to_split(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        input: &StepInput,
    ) -> Result<(Need, bool)> {
        let is_skipped = Fault::SplitTailUnarchived.is_injected();
        let has_more = !is_skipped && self.step_current_shards(store, files, input)?.1;
        let next = match (&self.draft, input.share) {
            (Some(draft), None) => Some(draft.head.catalogue.clone()),
            _ => self.stored.clone().map(|it| Catalogue { object: it.object + 1, ..it }),
        };
        let is_due = !has_more && input.share.is_none_or(|share| share.is_first);
        let (Some(mut catalogue), Some(point), true) = (next, input.ending_split(), is_due) else {
            return Ok((Need::Nothing, has_more));
        };
        let indexes = Vec::from_iter(catalogue.shards.iter().map(|position| position.index));
        if indexes.iter().zip(&point.parents).any(|(index, last)| *index < last.0) && !is_skipped {
            return Ok((Need::Nothing, false));
        }
        // Spread leaders may take a cut while they wait for the decision.
        let is_final = |cut: &&Cut| {
            cut.indexes.iter().zip(&point.parents).all(|(index, last)| *index >= last.0)
        };
        let time_ms = catalogue
            .last_cut
            .iter()
            .filter(is_final)
            .fold(point.time_ms, |ms, cut| ms.max(cut.point.time_ms));
        let keys = point.parents.iter().map(|it| it.1).collect();
        let effect = CutEffect { mark: String::new(), time_ms, indexes, keys };
        let cut = Cut { is_spread: input.share.is_some(), ..catalogue.next_cut(effect) };
        catalogue.add_cut(&cut, None);
        catalogue.request = None;
        catalogue.splits.push(ArchivedSplit {
            cut: cut.point.number,
            object: catalogue.object,
            from: input.shard_count as u16,
            shards: point.shards as u16,
            index: point.index,
        });
        let (number, name) = (catalogue.object, log_name(catalogue.object));
        self.reset();
        if !store.create(&name, &object::seal(&name, &Head { cuts: vec![cut], catalogue }, &[]))? {
            self.on_name_conflict(store, number)?;
        }
        Ok((Need::Nothing, true))
    }
}
