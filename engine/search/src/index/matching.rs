//! Finds and scores the documents of one segment that match a query.
//!
//! A matcher returns `None` if its time slice ends. The next one repeats the same calls, and each
//! loop resumes from [`Progress`]. Results may be wrong about documents that were added in between.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::candidates::{DocBits, among, searched};
use super::occurrences::{by_document, has_window, skip_to};
use super::scoring::{OTHER_FORM_WEIGHT, Scorer, Scoring, hamming_score};
use super::segment::{Occurrence, Segment, Snapshot};
use crate::limits::{SEGMENT_DOCUMENTS_MAX, SEGMENT_NS_MAX};
use crate::query::{ANY, Node, Pattern};
use crate::request::Request;
use crate::scan::View;
use crate::{Budget, Result};

/// A phrase is matched in so many steps. Each covers an equal share of the occurrences of its
/// rarest word, unless those are few.
const PHRASE_STEPS: usize = 8;
const PHRASE_OCCURRENCES_MIN: usize = SEGMENT_DOCUMENTS_MAX / PHRASE_STEPS;

/// A shorter list is scored in less time than it takes to look for a rarer clause.
const NARROWED_POSTINGS_MIN: usize = if cfg!(test) { 2 } else { 16 };
const NARROWING_CLAUSES_MAX: usize = 8;

/// Lists of matches are in the order of the documents.
#[derive(Clone, Copy)]
pub(crate) struct Match {
    pub doc: u16,
    pub score: f32,
}

pub(crate) struct Matcher<'a> {
    pub(super) view: View<'a>,
    request: &'a Request,
    pub(super) slot: usize,
    pub(super) segment: &'a Segment,
    pub(super) scoring: &'a Scoring,
    /// Once it is spent, results are incomplete.
    pub(super) allowance: Budget,
    /// The time of this slice in loops of short steps. The allowance does not limit those.
    pub(super) sliced_ns: usize,
    /// The length of this slice.
    slice_ns: usize,
    progress: &'a mut Progress,
}

/// The state of a matcher between slices. Its loops are empty again once there is a result.
#[derive(Default)]
pub(crate) struct Progress {
    spent_ns: usize,
    /// The next step and the matches of each interrupted loop, outermost last.
    loops: Vec<(usize, Vec<Match>)>,
    /// The occurrences of the terms of an interrupted phrase.
    phrase: Vec<Vec<Occurrence>>,
    /// For each clause of FT.PROFILE: its matches, and its estimated nanoseconds.
    pub clause_counts: Vec<[f64; 2]>,
}

/// If given, only these documents are of interest. A result may be wrong about the others.
pub(super) type Candidates<'a> = Option<&'a [Match]>;

impl<'a> Matcher<'a> {
    pub(crate) fn new(
        view: View<'a>,
        slot: usize,
        scoring: &'a Scoring,
        progress: &'a mut Progress,
    ) -> Matcher<'a> {
        Matcher {
            view,
            request: view.request,
            slot,
            segment: &view.index.segments[slot],
            scoring,
            allowance: Budget(SEGMENT_NS_MAX - progress.spent_ns),
            sliced_ns: 0,
            slice_ns: 0,
            progress,
        }
    }

    /// Runs a slice of one of the methods below.
    pub(crate) fn run<T>(
        mut self,
        budget: &mut Budget,
        work: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Result<Option<T>> {
        self.slice_ns = budget.0;
        let result = work(&mut self);
        budget.spend(self.elapsed_ns());
        self.progress.spent_ns =
            if result.is_some() { 0 } else { SEGMENT_NS_MAX - self.allowance.0 };
        match self.allowance.is_spent() {
            true => Err("The query is too complex: use fewer or narrower clauses".into()),
            false => Ok(result),
        }
    }

    /// The visible matches among the first `len` documents.
    pub(crate) fn matches(&mut self, len: usize, at: Snapshot) -> Option<Vec<Match>> {
        let segment = self.segment;
        let mut matches = self.evaluate(&self.request.query.root, None)?;
        matches.truncate(matches.partition_point(|it| usize::from(it.doc) < len));
        if segment.removed > 0 || segment.has_expired(at.now_ms) {
            matches.retain(|it| segment.is_visible(it.doc.into(), at));
        }
        let schema = &*self.request.schema;
        if self.scoring.idfs.is_empty() {
            matches
                .iter_mut()
                .for_each(|it| it.score = self.scoring.without_terms(segment, it.doc));
        }
        if schema.score_field.is_some() {
            matches.iter_mut().for_each(|it| it.score *= segment.norms[usize::from(it.doc)].score);
        } else if schema.score != 1.0 {
            matches.iter_mut().for_each(|it| it.score *= schema.score);
        }
        if self.scoring.scorer == Scorer::Hamming {
            matches.iter_mut().for_each(|it| it.score = self.payload_score(it.doc));
        }
        Some(matches)
    }

    /// The score that a clause gives a document, even a removed one. The inner `None`: no match.
    pub(crate) fn score_of(&mut self, node: &Node, doc: u16) -> Option<Option<f32>> {
        let matches = self.evaluate(node, Some(&[Match { doc, score: 0.0 }]))?;
        Some(matches.iter().find(|it| it.doc == doc).map(|it| it.score))
    }

    /// Visits each term with each word that it matches, and the occurrences of that word.
    pub(crate) fn visit_words(
        &mut self,
        mut visit: impl FnMut(usize, &[u8], &[Occurrence]),
    ) -> Option<()> {
        let (terms, words) = (&self.request.query.terms, &self.segment.terms);
        let all_pages = |this: &mut Self, term: usize, _: &mut _| {
            let one_page = |this: &mut Self, page, _: &mut _| {
                let mut unlimited = Budget(usize::MAX);
                words.find(&terms[term].pattern, page, &mut unlimited, |word, list| {
                    this.sliced_ns += 5 * list.occurrences.len();
                    visit(term, word, &list.occurrences);
                });
                this.sliced_ns += usize::MAX - unlimited.0;
                Some(())
            };
            this.resumable_loop(this.page_count(term), one_page).map(drop)
        };
        self.resumable_loop(terms.len(), all_pages).map(drop)
    }

    /// Adds the number of documents that have each term, and each tag that scores.
    pub(crate) fn count_terms(&mut self, at: Snapshot, counts: &mut [f64]) -> Option<()> {
        let (segment, at) = (self.segment, Snapshot { now_ms: i64::MIN, ..at });
        let is_visible = |doc: u16| segment.removed == 0 || segment.is_visible(doc.into(), at);
        let step = |this: &mut Self, term: usize, _: &mut _| {
            if let Some(tag) = term.checked_sub(this.request.query.terms.len()) {
                counts[term] += this.count_tag(tag, is_visible)? as f64;
                return Some(());
            }
            counts[term] += match this.is_word(term).then(|| this.occurrences(term, 0, false)) {
                None => this.match_pattern(term)?.iter().filter(|it| is_visible(it.doc)).count(),
                Some((_, Some(document_count))) if segment.removed == 0 => document_count.into(),
                Some((all, _)) => by_document(&all).filter(|it| is_visible(it[0].doc)).count(),
            } as f64;
            Some(())
        };
        self.resumable_loop(self.request.query.scored_count(), step).map(drop)
    }

    /// Visits the tags of the visible documents.
    pub(crate) fn tag_values(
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

    /// The time of this slice so far.
    fn elapsed_ns(&self) -> usize {
        SEGMENT_NS_MAX - self.progress.spent_ns - self.allowance.0 + self.sliced_ns
    }

    fn payload_score(&mut self, doc: u16) -> f32 {
        let (Request { schema, payload, .. }, mut score) = (self.request, 0.0);
        let Some(field) = &schema.payload_field else { return score };
        self.allowance.spend(300 + payload.len());
        self.view.source.read(self.segment.key(doc.into()), schema.key_type, &mut |document| {
            document.render(field, false, &mut |text| {
                score = hamming_score(payload, text.unwrap_or_default())
            })
        });
        score
    }

    /// A loop that builds a list of matches, and can be interrupted between or within its steps.
    pub(super) fn resumable_loop(
        &mut self,
        count: usize,
        mut step: impl FnMut(&mut Self, usize, &mut Vec<Match>) -> Option<()>,
    ) -> Option<Vec<Match>> {
        let (first, mut matches) = self.progress.loops.pop().unwrap_or_default();
        for at in first..count {
            let is_over = self.elapsed_ns() >= self.slice_ns || self.allowance.is_spent();
            if at > first && is_over || step(self, at, &mut matches).is_none() {
                self.progress.loops.push((at, matches));
                return None;
            }
        }
        Some(matches)
    }

    /// The union of `count` lists.
    pub(super) fn union_of(
        &mut self,
        count: usize,
        list: impl FnMut(&mut Self, usize) -> Option<Vec<Match>>,
    ) -> Option<Vec<Match>> {
        self.merge_lists(count, union, list)
    }

    /// The union of a query's alternatives. DISMAX scores only the best of them.
    fn any_of(
        &mut self,
        count: usize,
        list: impl FnMut(&mut Self, usize) -> Option<Vec<Match>>,
    ) -> Option<Vec<Match>> {
        let is_dismax = self.scoring.scorer == Scorer::Frequency;
        self.merge_lists(count, if is_dismax { |all| merge(all, f32::max) } else { union }, list)
    }

    fn merge_lists(
        &mut self,
        count: usize,
        union: fn(Vec<Match>) -> Vec<Match>,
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
            Node::All => self.match_all(candidates),
            Node::Counted(clause, node) => return self.evaluate_counted(*clause, node, candidates),
            Node::And(all) => self.intersection(all, candidates)?,
            Node::Or(any) => {
                self.any_of(any.len(), |this, at| this.evaluate(&any[at], candidates))?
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
            Node::Tags(tags) if tags.len() == 1 => self.match_tag(tags.start, candidates)?,
            Node::Tags(tags) => {
                self.any_of(tags.len(), |this, at| this.match_tag(tags.start + at, candidates))?
            }
            Node::Numbers { field, min, max } => self.match_numbers(*field, *min, *max, candidates),
            Node::Circle { field, center, meters } => {
                self.match_circle(*field, *center, *meters, candidates)
            }
            Node::Shape { field, query } => self.match_shapes(*field, query, candidates)?,
            Node::VectorRange(at) => {
                self.match_range(&self.request.query.nested_ranges[*at], candidates)?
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

    fn evaluate_counted(
        &mut self,
        clause: usize,
        node: &Node,
        candidates: Candidates<'_>,
    ) -> Option<Vec<Match>> {
        let began_ns = self.elapsed_ns();
        let matches = self.evaluate(node, candidates);
        let (ns, counts) = (self.elapsed_ns() - began_ns, &mut self.progress.clause_counts);
        counts.resize(counts.len().max(clause + 1), [0.0; 2]);
        counts[clause][0] += matches.as_ref().map_or(0, Vec::len) as f64;
        counts[clause][1] += ns as f64;
        matches
    }

    fn match_all(&self, candidates: Candidates<'_>) -> Vec<Match> {
        candidates.map_or_else(
            || unscored(0..self.segment.len() as u16),
            |all| unscored(all.iter().map(|it| it.doc)),
        )
    }

    /// Clauses with posting lists come first, and narrow the work of the others.
    fn intersection(&mut self, all: &[Node], candidates: Candidates<'_>) -> Option<Vec<Match>> {
        let mut ordered: SmallVec<&Node, 8> = all.iter().collect();
        ordered.sort_by_key(|node| match node.uncounted() {
            Node::Term(_) | Node::Phrase { .. } => 0,
            Node::Numbers { .. } => 2,
            Node::All | Node::Not(_) | Node::Optional(_) | Node::Circle { .. } | Node::Keys(_) => 3,
            Node::Shape { .. } | Node::VectorRange(_) => 4,
            _ => 1,
        });
        self.resumable_loop(ordered.len(), |this, at, matches| {
            if at == 0 {
                let narrowed = match this.rarer_clause(&ordered) {
                    Some(rarer) => Some(this.evaluate(rarer, candidates)?),
                    None => None,
                };
                *matches = this.evaluate(ordered[0], narrowed.as_deref().or(candidates))?;
            } else if !matches.is_empty() {
                let other = this.evaluate(ordered[at], Some(matches))?;
                *matches = combine(std::mem::take(matches), &other, |score| score);
            }
            Some(())
        })
    }

    /// The rarest word or tag of an intersection, if its documents narrow the first clause enough.
    /// The clauses keep their order, since the sum of their scores depends on it.
    fn rarer_clause<'n>(&mut self, ordered: &[&'n Node]) -> Option<&'n Node> {
        let first = self.posting_count(ordered[0]).filter(|it| *it > NARROWED_POSTINGS_MIN)?;
        let others = ordered[1..].iter().take(NARROWING_CLAUSES_MAX);
        let counted = others.filter_map(|node| Some((self.posting_count(node)?, *node)));
        let (count, rarest) = counted.min_by_key(|it| it.0)?;
        (2 * count < first).then_some(rarest)
    }

    pub(super) fn is_word(&self, term: usize) -> bool {
        matches!(self.request.query.terms[term].pattern, Pattern::Exact(_))
    }

    fn page_count(&self, term: usize) -> usize {
        self.segment.terms.page_count(&self.request.query.terms[term].pattern)
    }

    fn match_word(&mut self, term: usize, candidates: Candidates<'_>) -> Vec<Match> {
        let (all, _) = self.occurrences(term, 0, false);
        let found = among(&all, candidates);
        let mut matches = vec![Match { doc: 0, score: 0.0 }; found.len()];
        let (score, mut count) = (self.scorer_of(term), 0);
        for (found, it) in by_document(&found).zip(&mut matches) {
            *it = Match { doc: found[0].doc, score: score(found) };
            count += 1;
        }
        matches.truncate(count);
        let is_scored = !self.scoring.idfs.is_empty() && self.scoring.scorer != Scorer::Frequency;
        if is_scored && !matches.is_empty() {
            self.lower_other_forms(term, &all, &mut matches);
        }
        matches
    }

    /// Lowers the scores of the documents that lack the word as it was typed.
    fn lower_other_forms(&mut self, term: usize, found: &[Occurrence], matches: &mut [Match]) {
        let Some(word) = self.request.query.terms[term].pattern.word() else { return };
        let list = self.segment.terms.get(word);
        let exact = list.map_or(&[][..], |it| &it.occurrences);
        if std::ptr::eq(exact, found) && list.is_some_and(|it| !it.has_derived) {
            return;
        }
        self.allowance.spend(2 * exact.len());
        let mut typed = DocBits::EMPTY;
        for it in searched(exact, matches).as_deref().unwrap_or(exact) {
            typed.insert_if(it.doc, !it.is_derived());
        }
        for Match { doc, score } in matches {
            *score *= [OTHER_FORM_WEIGHT, 1.0][usize::from(typed.contains(*doc))];
        }
    }

    /// All words that match count as one term.
    fn match_pattern(&mut self, term: usize) -> Option<Vec<Match>> {
        let fields = &self.request.schema.text_fields;
        let mut matches = self.union_of(self.page_count(term), |this, page| {
            let (all, _) = this.occurrences(term, page, false);
            Some(
                by_document(&all)
                    .map(|it| Match { doc: it[0].doc, score: frequency(fields, it) })
                    .collect(),
            )
        })?;
        let weigh = self.scoring.weigher(term, self.segment);
        matches.iter_mut().for_each(|it| it.score = weigh(it.score, it.doc, 0));
        Some(matches)
    }

    /// Scores a term by its occurrences in one document.
    #[inline(always)]
    fn scorer_of(&self, term: usize) -> impl Fn(&[Occurrence]) -> f32 + use<'a> {
        let weigh = self.scoring.weigher(term, self.segment);
        let fields = &self.request.schema.text_fields[..];
        move |found| weigh(frequency(fields, found), found[0].doc, found[0].length)
    }

    /// Takes a step to read each slot, and then one for each range of documents.
    fn phrase(&mut self, slots: &[Vec<usize>], slop: u32, in_order: bool) -> Option<Vec<Match>> {
        let mut lists: SmallVec<_, 4> = self.progress.phrase.drain(..).map(Cow::from).collect();
        lists.resize(slots.len(), Cow::default());
        let matches = self.resumable_loop(slots.len() + PHRASE_STEPS, |this, at, matches| {
            match slots.get(at).map(Vec::as_slice) {
                _ if at > 0 && lists[at.min(slots.len()) - 1].is_empty() => {}
                Some(&[term]) if this.is_word(term) => {
                    lists[at] = this.occurrences(term, 0, true).0
                }
                Some(terms) => this.collect_occurrences(terms, lists[at].to_mut())?,
                None => this.match_phrase_range(
                    slots,
                    slop,
                    in_order,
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
                all.extend_from_slice(&this.occurrences(terms[at], page, true).0);
                Some(())
            };
            this.resumable_loop(pages, step).map(drop)
        })?;
        all.sort_by_key(|it| (it.doc, it.position()));
        Some(())
    }

    fn match_phrase_range(
        &mut self,
        slots: &[Vec<usize>],
        slop: u32,
        in_order: bool,
        lists: &[Cow<'_, [Occurrence]>],
        range: usize,
        matches: &mut Vec<Match>,
    ) {
        let by_len = |at: &usize| lists[*at].len();
        let Some(first) = (0..lists.len()).min_by_key(by_len) else { return };
        let rarest = &lists[first][..];
        let share = rarest.len().div_ceil(PHRASE_STEPS).max(PHRASE_OCCURRENCES_MIN);
        let from =
            |range: usize| rarest.get(range * share).map_or(0, |it| skip_to(rarest, it.doc).len());
        let in_range = &rarest[rarest.len() - from(range)..rarest.len() - from(range + 1)];
        if in_range.is_empty() {
            return;
        }
        // The second list is no shorter than the range, so it keeps only documents of the range.
        let second = (0..lists.len()).filter(|at| *at != first).min_by_key(by_len).unwrap_or(first);
        let shared = among(&lists[second], Some(in_range));
        self.allowance.spend(10 * in_range.len());
        let mut rests: SmallVec<_, 4> = lists.iter().map(|it| &it[..]).collect();
        let mut found = SmallVec::<_, 4>::new();
        for doc in by_document(&shared).map(|it| it[0].doc) {
            found.clear();
            for rest in &mut rests {
                *rest = skip_to(rest, doc);
                match rest.iter().take_while(|it| it.doc == doc).count() {
                    0 => break,
                    count => found.push(&rest[..count]),
                }
            }
            self.allowance.spend(found.iter().map(|it| 30 + it.len() * found.len()).sum());
            if self.allowance.is_spent() {
                break;
            }
            if found.len() == slots.len() {
                let score =
                    slots.iter().zip(&found).map(|(slot, it)| self.scorer_of(slot[0])(it)).sum();
                if has_window(&mut found, slop, in_order) {
                    matches.push(Match { doc, score });
                }
            }
        }
    }
}

/// The weighted number of a term's occurrences in one document.
#[inline(always)]
fn frequency(text_fields: &[(usize, f32)], found: &[Occurrence]) -> f32 {
    found.iter().map(|it| text_fields[it.field()].1).sum()
}

pub(super) fn unscored(docs: impl Iterator<Item = u16>) -> Vec<Match> {
    docs.map(|doc| Match { doc, score: 0.0 }).collect()
}

/// Sorts concatenated lists, and adds up the scores of each document.
pub(super) fn union(matches: Vec<Match>) -> Vec<Match> {
    merge(matches, |a, b| a + b)
}

fn merge(mut matches: Vec<Match>, score: impl Fn(f32, f32) -> f32) -> Vec<Match> {
    if matches.is_sorted_by(|a, b| a.doc < b.doc) {
        return matches;
    }
    matches.sort_by_key(|it| it.doc);
    matches.dedup_by(|next, kept| {
        if next.doc == kept.doc {
            kept.score = score(kept.score, next.score);
        }
        next.doc == kept.doc
    });
    matches
}

/// `rule` maps a document's score in `other`, if it is there, to its gain, if it stays.
pub(super) fn combine(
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
