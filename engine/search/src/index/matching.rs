//! Finds and scores the documents of one segment that match a query.
//!
//! A matcher returns `None` if its time slice ends. The next one repeats the same calls, and each
//! loop resumes from [`Progress`]. Results may be wrong about documents that were added in between.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::occurrences::{by_document, has_window, occurrences_in};
use super::segment::{Occurrence, Postings, Segment, Snapshot};
use crate::limits::{SEGMENT_DOCUMENTS_MAX, SEGMENT_NS_MAX};
use crate::query::{ANY, Node, Pattern};
use crate::request::{Request, Scorer};
use crate::schema::Flag;
use crate::vector::prefetch;
use crate::{Budget, Result};

/// The usual parameters of BM25.
const K1: f32 = 1.2;
const B: f32 = 0.75;

/// A step of a phrase covers this many documents.
const PHRASE_DOCUMENTS: usize = SEGMENT_DOCUMENTS_MAX / 8;

/// Lists of matches are in the order of the documents.
#[derive(Clone, Copy)]
pub struct Match {
    pub doc: u16,
    pub score: f32,
}

/// The factors of scores that depend on all shards.
#[derive(Default)]
pub struct Scoring {
    /// The inverse document frequency of each term. Empty if no score is needed.
    idfs: Vec<f32>,
    mean_length: f32,
}

pub struct Matcher<'a> {
    request: &'a Request,
    segment: &'a Segment,
    scoring: &'a Scoring,
    /// Once it is spent, results are incomplete.
    allowance: Budget,
    /// The slice ends once the allowance has fallen to this.
    pause_ns: usize,
    progress: &'a mut Progress,
}

/// The state of a matcher between slices. It is empty again once there is a result.
#[derive(Default)]
pub struct Progress {
    spent_ns: usize,
    /// The next step and the matches of each interrupted loop, outermost last.
    loops: Vec<(usize, Vec<Match>)>,
    /// The occurrences of the terms of an interrupted phrase.
    phrase: Vec<Vec<Occurrence>>,
}

/// If given, only these documents are of interest. A result may be wrong about the others.
type Candidates<'a> = Option<&'a [Match]>;

/// How a posting list matches a term.
#[derive(Clone, Copy, PartialEq)]
enum Relation {
    Word,
    Stem,
    Sound,
}

impl Scoring {
    /// `statistics` counts the documents, their total length, and the documents of each term.
    pub fn new(scorer: Scorer, statistics: &[f64]) -> Scoring {
        let &[documents, length, ref counts @ ..] = statistics else { return Scoring::default() };
        let idf = |count: &f64| match scorer {
            Scorer::Bm25 => ((documents + 1.0) / (count + 0.5)).ln().max(0.0) as f32,
            _ => (1.0 + (documents + 1.0) / count.max(1.0)).log2().floor() as f32,
        };
        Scoring {
            idfs: counts.iter().map(idf).collect(),
            mean_length: (length / documents).max(1e-9) as f32,
        }
    }
}

impl<'a> Matcher<'a> {
    pub fn new(
        request: &'a Request,
        segment: &'a Segment,
        scoring: &'a Scoring,
        progress: &'a mut Progress,
    ) -> Matcher<'a> {
        let allowance = Budget(SEGMENT_NS_MAX - progress.spent_ns);
        Matcher { request, segment, scoring, allowance, pause_ns: 0, progress }
    }

    /// Runs a slice of one of the methods below.
    pub fn run<T>(
        mut self,
        budget: &mut Budget,
        work: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Result<Option<T>> {
        let before = self.allowance.0;
        self.pause_ns = before.saturating_sub(budget.0);
        let result = work(&mut self);
        budget.spend(before - self.allowance.0);
        self.progress.spent_ns =
            if result.is_some() { 0 } else { SEGMENT_NS_MAX - self.allowance.0 };
        match self.allowance.is_spent() {
            true => Err("The query is too complex: use fewer or narrower clauses".into()),
            false => Ok(result),
        }
    }

    /// The visible matches among the first `len` documents.
    pub fn matches(
        &mut self,
        len: usize,
        candidates: Candidates<'_>,
        at: Snapshot,
    ) -> Option<Vec<Match>> {
        let (segment, schema) = (self.segment, &self.request.schema);
        let mut matches = self.evaluate(&self.request.query.root, candidates)?;
        matches.truncate(matches.partition_point(|it| usize::from(it.doc) < len));
        if segment.removed > 0 || segment.has_expired(at.now_ms) {
            matches.retain(|it| segment.is_visible(it.doc.into(), at));
        }
        let is_scored = !self.scoring.idfs.is_empty();
        for Match { doc, score } in &mut matches {
            let document_score = if schema.score_field.is_some() {
                segment.norms[usize::from(*doc)].score
            } else {
                schema.score
            };
            *score = if is_scored { *score * document_score } else { document_score };
        }
        Some(matches)
    }

    /// Adds the number of documents that have each term.
    pub fn count_terms(&mut self, at: Snapshot, counts: &mut [f64]) -> Option<()> {
        let (segment, at) = (self.segment, Snapshot { now_ms: i64::MIN, ..at });
        let is_visible = |doc: u16| segment.removed == 0 || segment.is_visible(doc.into(), at);
        let step = |this: &mut Self, term: usize, _: &mut _| {
            counts[term] += match this.is_word(term).then(|| this.occurrences(term, 0)) {
                None => this.match_pattern(term)?.iter().filter(|it| is_visible(it.doc)).count(),
                Some((all, Some(document_count))) if segment.removed == 0 => {
                    // The second pass reads these.
                    prefetch(&all[..all.len().min(64)]);
                    document_count.into()
                }
                Some((all, _)) => by_document(&all).filter(|it| is_visible(it[0].doc)).count(),
            } as f64;
            Some(())
        };
        self.resumable_loop(self.request.query.terms.len(), step).map(drop)
    }

    /// Visits the tags of the visible documents.
    pub fn tag_values(
        &mut self,
        field: usize,
        at: Snapshot,
        mut visit: impl FnMut(&[u8]),
    ) -> Option<()> {
        let (segment, all) = (self.segment, Pattern::Glob([ANY][..].into()));
        let tags = &segment.columns[field].tags;
        let step = |this: &mut Self, page, _: &mut _| {
            tags.find(&all, page, &mut this.allowance, |tag, docs| {
                if docs.iter().any(|doc| segment.is_visible((*doc).into(), at)) {
                    visit(tag);
                }
            });
            Some(())
        };
        self.resumable_loop(tags.page_count(&all), step).map(drop)
    }

    /// A loop that builds a list of matches, and can be interrupted between or within its steps.
    fn resumable_loop(
        &mut self,
        count: usize,
        mut step: impl FnMut(&mut Self, usize, &mut Vec<Match>) -> Option<()>,
    ) -> Option<Vec<Match>> {
        let (first, mut matches) = self.progress.loops.pop().unwrap_or_default();
        for at in first..count {
            if at > first && self.allowance.0 <= self.pause_ns
                || step(self, at, &mut matches).is_none()
            {
                self.progress.loops.push((at, matches));
                return None;
            }
        }
        Some(matches)
    }

    /// The union of `count` lists.
    fn union_of(
        &mut self,
        count: usize,
        mut list: impl FnMut(&mut Self, usize) -> Option<Vec<Match>>,
    ) -> Option<Vec<Match>> {
        let step = |this: &mut Self, at, all: &mut Vec<Match>| {
            let more = list(this, at)?;
            if all.is_empty() {
                *all = more
            } else {
                all.extend(more)
            }
            if all.len() > 2 * SEGMENT_DOCUMENTS_MAX {
                *all = union(std::mem::take(all));
            }
            Some(())
        };
        self.resumable_loop(count, step).map(union)
    }

    fn evaluate(&mut self, node: &Node, candidates: Candidates<'_>) -> Option<Vec<Match>> {
        let segment = self.segment;
        let matches = match node {
            Node::All | Node::VectorRange => self.match_all(candidates),
            Node::And(all) => self.intersection(all, candidates)?,
            Node::Or(any) => {
                self.union_of(any.len(), |this, at| this.evaluate(&any[at], candidates))?
            }
            Node::Not(node) => {
                let other = self.evaluate(node, candidates)?;
                combine(self.match_all(candidates), &other, |score| score.is_none().then_some(0.0))
            }
            Node::Optional(node) => {
                let other = self.evaluate(node, candidates)?;
                combine(self.match_all(candidates), &other, |score| score.or(Some(0.0)))
            }
            Node::Weight(weight, node) => self
                .evaluate(node, candidates)?
                .into_iter()
                .map(|it| Match { score: it.score * weight, ..it })
                .collect(),
            Node::Term(term) if self.is_word(*term) => self.match_word(*term, candidates),
            Node::Term(term) => self.match_pattern(*term)?,
            Node::Phrase { slots, slop, in_order } => self.phrase(slots, *slop, *in_order)?,
            Node::Tags { field, patterns } => match &patterns[..] {
                [tag @ Pattern::Exact(_)] => self.match_tags(*field, tag, 0, candidates),
                _ => self.union_of(patterns.len(), |this, at| {
                    let pages = segment.columns[*field].tags.page_count(&patterns[at]);
                    this.union_of(pages, |this, page| {
                        Some(this.match_tags(*field, &patterns[at], page, candidates))
                    })
                })?,
            },
            Node::Numbers { field, min, max } => self.match_numbers(*field, *min, *max, candidates),
            Node::Circle { field, center, meters } => {
                let points = &segment.columns[*field].points;
                self.allowance.spend(30 * candidates.map_or(points.len(), <[_]>::len));
                let degrees = meters / 111_000.0;
                self.scan(*field, candidates, |at| {
                    points.get(at).is_some_and(|it| {
                        (it.latitude - center.latitude).abs() <= degrees
                            && center.meters_to(*it) <= *meters
                    })
                })
            }
            Node::Missing(field) => unscored(segment.columns[*field].missing.iter().copied()),
            Node::Keys(keys) => {
                let mut all = self.match_all(candidates);
                self.allowance.spend(50 * all.len());
                all.retain(|it| {
                    keys.binary_search_by(|key| key[..].cmp(segment.key(it.doc.into()))).is_ok()
                });
                all
            }
        };
        self.allowance.spend(50 + 10 * matches.len());
        Some(matches)
    }

    fn match_all(&self, candidates: Candidates<'_>) -> Vec<Match> {
        candidates.map_or_else(
            || unscored(0..self.segment.len() as u16),
            |all| unscored(all.iter().map(|it| it.doc)),
        )
    }

    /// Clauses with posting lists come first, and narrow the work of the others.
    fn intersection(&mut self, all: &[Node], candidates: Candidates<'_>) -> Option<Vec<Match>> {
        let mut ordered: SmallVec<[&Node; 8]> = all.iter().collect();
        ordered.sort_by_key(|node| match node {
            Node::Term(_) | Node::Phrase { .. } => 0,
            Node::Numbers { .. } => 2,
            Node::All | Node::Not(_) | Node::Optional(_) | Node::Circle { .. } | Node::Keys(_) => 3,
            _ => 1,
        });
        self.resumable_loop(ordered.len(), |this, at, matches| {
            if at == 0 {
                *matches = this.evaluate(ordered[0], candidates)?;
            } else if !matches.is_empty() {
                let other = this.evaluate(ordered[at], Some(matches))?;
                *matches = combine(std::mem::take(matches), &other, |score| score);
            }
            Some(())
        })
    }

    fn is_word(&self, term: usize) -> bool {
        matches!(self.request.query.terms[term].pattern, Pattern::Exact(_))
    }

    fn page_count(&self, term: usize) -> usize {
        self.segment.terms.page_count(&self.request.query.terms[term].pattern)
    }

    /// The occurrences of a term in its fields. Also the number of their documents, if that is
    /// known without counting. For a pattern, they are those of one page, and not sorted.
    fn occurrences(&mut self, term: usize, page: usize) -> (Cow<'a, [Occurrence]>, Option<u16>) {
        let is_word = self.is_word(term);
        let (terms, term) = (&self.segment.terms, &self.request.query.terms[term]);
        let mut lists = SmallVec::<[(&Postings, Relation); 4]>::new();
        for (word, relation) in [(&term.stem, Relation::Stem), (&term.sound, Relation::Sound)] {
            if let Some(list) = word.as_ref().and_then(|it| terms.get(it)) {
                lists.push((list, relation));
            }
        }
        if !term.is_stem_enough {
            terms.find(&term.pattern, page, &mut self.allowance, |_, list| {
                lists.push((list, Relation::Word))
            });
        }
        let count: usize = lists.iter().map(|it| it.0.occurrences.len()).sum();
        self.allowance.spend(300 + count * if lists.len() > 1 { 20 } else { 2 });
        match lists[..] {
            _ if self.allowance.is_spent() => Default::default(),
            [(list, relation)]
                if term.fields == u128::MAX
                    && (term.is_stem_enough || relation == Relation::Word && !list.has_derived) =>
            {
                (list.occurrences[..].into(), Some(list.documents))
            }
            _ => {
                let (mut all, fields) = (Vec::with_capacity(count), &self.request.schema.fields);
                for (list, relation) in &lists {
                    let counts = |it: &&Occurrence| match relation {
                        Relation::Word => !it.is_derived(),
                        // Without a field name, the stem is also sought as a word in all fields.
                        Relation::Stem => {
                            term.fields == u128::MAX || !fields[it.field()].has(Flag::NoStem)
                        }
                        Relation::Sound => true,
                    };
                    all.extend(
                        list.occurrences
                            .iter()
                            .filter(|it| term.fields >> it.field() & 1 == 1)
                            .filter(counts),
                    );
                }
                if is_word && lists.len() > 1 {
                    all.sort_by_key(|it: &Occurrence| (it.doc, it.global_position()));
                    all.dedup_by_key(|it| (it.doc, it.global_position()));
                }
                (all.into(), None)
            }
        }
    }

    fn match_word(&mut self, term: usize, candidates: Candidates<'_>) -> Vec<Match> {
        let (occurrences, _) = self.occurrences(term, 0);
        match candidates.filter(|it| it.len() * 4 < occurrences.len()) {
            Some(candidates) => candidates
                .iter()
                .filter_map(|it| occurrences_in(&occurrences, it.doc))
                .map(|it| Match { doc: it[0].doc, score: self.score(term, it) })
                .collect(),
            None => {
                let mut matches = Vec::with_capacity(occurrences.len());
                for found in by_document(&occurrences) {
                    matches.push(Match { doc: found[0].doc, score: self.score(term, found) });
                }
                matches
            }
        }
    }

    /// All words that match count as one term.
    fn match_pattern(&mut self, term: usize) -> Option<Vec<Match>> {
        let mut matches = self.union_of(self.page_count(term), |this, page| {
            let (all, _) = this.occurrences(term, page);
            Some(
                by_document(&all)
                    .map(|it| Match { doc: it[0].doc, score: this.frequency(it) })
                    .collect(),
            )
        })?;
        matches.iter_mut().for_each(|it| it.score = self.weigh(term, it.score, it.doc, 0));
        Some(matches)
    }

    #[inline(always)]
    fn frequency(&self, found: &[Occurrence]) -> f32 {
        found.iter().map(|it| self.request.schema.fields[it.field()].weight()).sum()
    }

    #[inline(always)]
    fn score(&self, term: usize, found: &[Occurrence]) -> f32 {
        self.weigh(term, self.frequency(found), found[0].doc, found[0].length)
    }

    #[inline(always)]
    fn weigh(&self, term: usize, frequency: f32, doc: u16, length: u16) -> f32 {
        let Some(idf) = self.scoring.idfs.get(term) else { return 0.0 };
        let (doc, length) = (usize::from(doc), self.segment.length(doc, length));
        match self.request.scorer {
            Scorer::Bm25 => {
                idf * frequency * (K1 + 1.0)
                    / (frequency + K1 * (1.0 - B + B * length / self.scoring.mean_length))
            }
            Scorer::TfIdf => idf * frequency / self.segment.norms[doc].top_frequency.max(1.0),
            Scorer::TfIdfByLength => idf * frequency / length.max(1.0),
            Scorer::Frequency | Scorer::Document => frequency,
        }
    }

    /// Takes a step to read each slot, and then one for each range of documents.
    fn phrase(&mut self, slots: &[Vec<usize>], slop: u32, in_order: bool) -> Option<Vec<Match>> {
        let mut lists: SmallVec<[_; 4]> = self.progress.phrase.drain(..).map(Cow::from).collect();
        lists.resize(slots.len(), Cow::default());
        let count = slots.len() + self.segment.len().div_ceil(PHRASE_DOCUMENTS);
        let matches = self.resumable_loop(count, |this, at, matches| {
            match slots.get(at).map(Vec::as_slice) {
                _ if at > 0 && lists[at.min(slots.len()) - 1].is_empty() => {}
                Some(&[term]) if this.is_word(term) => lists[at] = this.occurrences(term, 0).0,
                Some(terms) => this.collect_occurrences(terms, lists[at].to_mut())?,
                None => this.match_phrase_range(
                    (slots, slop, in_order),
                    &lists,
                    at - slots.len(),
                    matches,
                ),
            }
            Some(())
        });
        if matches.is_none() {
            self.progress.phrase = lists.into_iter().map(Cow::into_owned).collect();
        }
        matches
    }

    /// Adds the occurrences of these terms to `all`, and sorts them.
    fn collect_occurrences(&mut self, terms: &[usize], all: &mut Vec<Occurrence>) -> Option<()> {
        self.resumable_loop(terms.len(), |this, at, _| {
            let pages = if this.is_word(terms[at]) { 1 } else { this.page_count(terms[at]) };
            let step = |this: &mut Self, page, _: &mut _| {
                all.extend_from_slice(&this.occurrences(terms[at], page).0);
                Some(())
            };
            this.resumable_loop(pages, step).map(drop)
        })?;
        all.sort_by_key(|it| (it.doc, it.global_position()));
        Some(())
    }

    fn match_phrase_range(
        &mut self,
        (slots, slop, in_order): (&[Vec<usize>], u32, bool),
        lists: &[Cow<'_, [Occurrence]>],
        range: usize,
        matches: &mut Vec<Match>,
    ) {
        let rarest = lists.iter().min_by_key(|it| it.len()).map_or(&[][..], |it| it);
        let start =
            |range| rarest.partition_point(|it| usize::from(it.doc) < range * PHRASE_DOCUMENTS);
        for doc in by_document(&rarest[start(range)..start(range + 1)]).map(|it| it[0].doc) {
            let mut found: SmallVec<[_; 4]> =
                lists.iter().map_while(|list| occurrences_in(list, doc)).collect();
            self.allowance.spend(found.iter().map(|it| 30 + it.len() * found.len()).sum());
            if self.allowance.is_spent() {
                break;
            }
            if found.len() == slots.len() {
                let score =
                    slots.iter().zip(&found).map(|(slot, it)| self.score(slot[0], it)).sum();
                if has_window(&mut found, u64::from(slop) + slots.len() as u64, in_order) {
                    matches.push(Match { doc, score });
                }
            }
        }
    }

    fn match_tags(
        &mut self,
        field: usize,
        pattern: &Pattern,
        page: usize,
        candidates: Candidates<'_>,
    ) -> Vec<Match> {
        let tags = &self.segment.columns[field].tags;
        let mut matches = Vec::new();
        tags.find(pattern, page, &mut self.allowance, |_, docs| {
            prefetch(&docs[..docs.len().min(256)]);
            match candidates.filter(|it| it.len() * 8 < docs.len()) {
                Some(candidates) => matches.extend(
                    candidates
                        .iter()
                        .filter(|it| docs.binary_search(&it.doc).is_ok())
                        .map(|it| Match { score: 0.0, ..*it }),
                ),
                None => matches.extend(docs.iter().map(|&doc| Match { doc, score: 0.0 })),
            }
        });
        self.allowance.spend(10 * matches.len());
        matches
    }

    fn match_numbers(
        &mut self,
        field: usize,
        min: f64,
        max: f64,
        candidates: Candidates<'_>,
    ) -> Vec<Match> {
        let column = &self.segment.columns[field];
        let value = |at: &u16| column.numbers[usize::from(*at)];
        let passes = |at| column.numbers.get(at).is_some_and(|it| (min..=max).contains(it));
        if candidates.is_none() && column.numbers.len() <= 2 * SEGMENT_DOCUMENTS_MAX {
            let sorted = column.by_value.get_or_init(|| {
                self.allowance.spend(40 * column.numbers.len());
                let mut all: Vec<u16> = (0..column.numbers.len() as u16).collect();
                all.sort_by_cached_key(|at| crate::scan::sortable(value(at)));
                all
            });
            let found = &sorted[sorted.partition_point(|it| value(it) < min)..];
            let found = &found[..found.partition_point(|it| value(it) <= max)];
            if found.len() * 8 < sorted.len() {
                let newer = (sorted.len()..column.numbers.len()).filter(|at| passes(*at));
                let all = found.iter().map(|at| usize::from(*at)).chain(newer);
                return union(unscored(all.map(|at| column.docs[at])));
            }
        }
        self.scan(field, candidates, passes)
    }

    /// The documents that have a value whose position passes a test.
    fn scan(
        &mut self,
        field: usize,
        candidates: Candidates<'_>,
        passes: impl Fn(usize) -> bool,
    ) -> Vec<Match> {
        let column = &self.segment.columns[field];
        self.allowance.spend(2 * column.docs.len());
        match candidates {
            Some(candidates) => unscored(
                candidates.iter().map(|it| it.doc).filter(|doc| column.range_of(*doc).any(&passes)),
            ),
            None => union(unscored(
                (0..column.docs.len()).filter(|at| passes(*at)).map(|at| column.docs[at]),
            )),
        }
    }
}

fn unscored(docs: impl Iterator<Item = u16>) -> Vec<Match> {
    docs.map(|doc| Match { doc, score: 0.0 }).collect()
}

/// Sorts concatenated lists, and adds up the scores of each document.
fn union(mut matches: Vec<Match>) -> Vec<Match> {
    if matches.is_sorted_by(|a, b| a.doc < b.doc) {
        return matches;
    }
    matches.sort_by_key(|it| it.doc);
    matches.dedup_by(|next, kept| {
        if next.doc == kept.doc {
            kept.score += next.score;
        }
        next.doc == kept.doc
    });
    matches
}

/// `rule` maps a document's score in `other`, if it is there, to its gain, if it stays.
fn combine(
    mut matches: Vec<Match>,
    mut other: &[Match],
    rule: impl Fn(Option<f32>) -> Option<f32>,
) -> Vec<Match> {
    matches.retain_mut(|current| {
        other = &other[other.iter().take_while(|it| it.doc < current.doc).count()..];
        rule(other.first().filter(|it| it.doc == current.doc).map(|it| it.score))
            .map(|gain| current.score += gain)
            .is_some()
    });
    matches
}
