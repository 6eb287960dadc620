//! The listed vectors that pass the filter of an approximate query.

use crate::index::matching::Match;
use crate::index::segment::DocId;
use crate::limits::SEGMENT_DOCUMENTS_MAX;
use crate::vector::probe::DocSet;

const WORDS: usize = SEGMENT_DOCUMENTS_MAX / 64;

#[derive(Default)]
pub(super) struct Eligible {
    by_slot: Vec<Part>,
    /// The probe removes its candidates.
    pub set: DocSet,
    count: usize,
}

enum Part {
    /// All documents before this one.
    Before(usize),
    Matches(Vec<Match>),
}

impl Eligible {
    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn is_pending(&self) -> bool {
        !self.by_slot.is_empty()
    }

    /// Slots are added in ascending order.
    pub(crate) fn add_segment(&mut self, slot: usize, len: usize, live: usize) {
        self.set.0.resize(slot * WORDS, 0);
        self.set.0.resize(slot * WORDS + len / 64, u64::MAX);
        self.set.0.push((1 << (len % 64)) - 1);
        self.add(slot, live, Part::Before(len));
    }

    pub(crate) fn add_matches(&mut self, slot: usize, matches: Vec<Match>) {
        if matches.is_empty() {
            return;
        }
        self.set.0.resize((slot + 1) * WORDS, 0);
        let bits = &mut self.set.0[slot * WORDS..];
        // Matches ascend, so each word is built in a register and never read back.
        let (mut at, mut word) = (0, 0);
        for Match { doc, .. } in &matches {
            word = if doc / 64 == at { word } else { 0 } | 1 << (doc % 64);
            at = doc / 64;
            bits[usize::from(at)] = word;
        }
        self.add(slot, matches.len(), Part::Matches(matches));
    }

    /// Ends the selection with these documents, and returns them with their scores.
    pub(super) fn take(&mut self, chosen: Vec<DocId>) -> Vec<(DocId, f32)> {
        let parts = std::mem::take(&mut self.by_slot);
        let score = |id: DocId| match &parts[id.slot()] {
            Part::Before(_) => 1.0,
            Part::Matches(all) => {
                all[all.partition_point(|it| usize::from(it.doc) < id.local())].score
            }
        };
        chosen.into_iter().map(|id| (id, score(id))).collect()
    }

    /// May include removed documents.
    pub(super) fn take_all(&mut self) -> Vec<(DocId, f32)> {
        let mut all = Vec::new();
        for (slot, part) in self.by_slot.iter().enumerate() {
            match part {
                Part::Before(end) => all.extend((0..*end).map(|doc| DocId::new(slot, doc))),
                Part::Matches(matches) => {
                    all.extend(matches.iter().map(|it| DocId::new(slot, it.doc.into())))
                }
            }
        }
        self.take(all)
    }

    fn add(&mut self, slot: usize, count: usize, part: Part) {
        self.by_slot.resize_with(slot, || Part::Before(0));
        self.by_slot.push(part);
        self.count += count;
    }
}
