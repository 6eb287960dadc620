//! The listed vectors that pass the filter of an approximate query.

use crate::index::matching::Match;
use crate::index::segment::DocId;
use crate::limits::SEGMENT_DOCUMENTS_MAX;

const WORDS: usize = SEGMENT_DOCUMENTS_MAX / 64;

#[derive(Default)]
pub struct Eligible {
    by_slot: Vec<Part>,
    /// By document id.
    bits: Vec<u64>,
    count: usize,
}

enum Part {
    /// All documents before this one.
    Before(usize),
    Matches(Vec<Match>),
}

impl Eligible {
    pub fn count(&self) -> usize {
        self.count
    }

    pub fn is_pending(&self) -> bool {
        !self.by_slot.is_empty()
    }

    /// Slots are added in ascending order.
    pub fn add_segment(&mut self, slot: usize, len: usize, live: usize) {
        self.bits.resize(slot * WORDS, 0);
        self.bits.resize(slot * WORDS + len / 64, u64::MAX);
        self.bits.push((1 << (len % 64)) - 1);
        self.add(slot, live, Part::Before(len));
    }

    pub fn add_matches(&mut self, slot: usize, matches: Vec<Match>) {
        if matches.is_empty() {
            return;
        }
        self.bits.resize((slot + 1) * WORDS, 0);
        let bits = &mut self.bits[slot * WORDS..];
        matches.iter().for_each(|it| bits[usize::from(it.doc / 64)] |= 1 << (it.doc % 64));
        self.add(slot, matches.len(), Part::Matches(matches));
    }

    #[inline]
    pub fn contains(&self, id: DocId) -> bool {
        self.bits.get(id.0 as usize / 64).is_some_and(|word| word >> (id.0 % 64) & 1 == 1)
    }

    /// Ends the selection with these documents, and returns them with their scores.
    pub fn take(&mut self, chosen: Vec<DocId>) -> Vec<(DocId, f32)> {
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
    pub fn take_all(&mut self) -> Vec<(DocId, f32)> {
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
