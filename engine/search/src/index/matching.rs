//! Finds and scores the documents of one segment that match a query.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::segment::{Occurrence, Postings, Segment, Snapshot};
use crate::limits::SEGMENT_NS_MAX;
use crate::query::{Node, Pattern};
use crate::request::{Request, Scorer};
use crate::schema::Flag;
use crate::{Budget, Result};

/// The usual parameters of BM25.
const K1: f32 = 1.2;
const B: f32 = 0.75;

/// Lists of matches are in the order of the documents.
#[derive(Clone, Copy)]
pub struct Match {
    pub doc: u16,
    pub score: f32,
}

/// The factors of scores that depend on all shards.
#[derive(Default)]
pub struct Scoring {
    /// By term. Empty if no score is needed.
    rarities: Vec<f32>,
    mean_length: f32,
}

pub struct Matcher<'a> {
    request: &'a Request,
    segment: &'a Segment,
    scoring: &'a Scoring,
    /// Once it is spent, results are incomplete.
    allowance: Budget,
}

/// If given, only these documents are of interest. A result may be wrong about the others.
type Among<'a> = Option<&'a [Match]>;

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
        let rarity = |count: &f64| match scorer {
            Scorer::Bm25 => ((documents + 1.0) / (count + 0.5)).ln().max(0.0) as f32,
            _ => (1.0 + (documents + 1.0) / count.max(1.0)).log2().floor() as f32,
        };
        Scoring {
            rarities: counts.iter().map(rarity).collect(),
            mean_length: (length / documents).max(1e-9) as f32,
        }
    }
}

impl<'a> Matcher<'a> {
    pub fn new(request: &'a Request, segment: &'a Segment, scoring: &'a Scoring) -> Matcher<'a> {
        Matcher { request, segment, scoring, allowance: Budget(SEGMENT_NS_MAX) }
    }

    /// The visible matches among the first `len` documents.
    pub fn run(mut self, len: usize, at: Snapshot, budget: &mut Budget) -> Result<Vec<Match>> {
        let (segment, schema) = (self.segment, &self.request.schema);
        let mut matches = self.evaluate(&self.request.query.root, None);
        matches.truncate(matches.partition_point(|it| usize::from(it.doc) < len));
        if segment.removed > 0 || segment.has_expired(at.now_ms) {
            matches.retain(|it| segment.is_visible(it.doc.into(), at));
        }
        let is_scored = !self.scoring.rarities.is_empty();
        for Match { doc, score } in &mut matches {
            let own = if schema.score_field.is_some() {
                segment.norms[usize::from(*doc)].score
            } else {
                schema.score
            };
            *score = if is_scored { *score * own } else { own };
        }
        self.finish(budget).map(|()| matches)
    }

    /// Adds the number of documents that have each term.
    pub fn count_terms(
        mut self,
        at: Snapshot,
        counts: &mut [f64],
        budget: &mut Budget,
    ) -> Result<()> {
        let (segment, at) = (self.segment, Snapshot { now_ms: i64::MIN, ..at });
        for (term, count) in counts.iter_mut().enumerate() {
            let (occurrences, known) = self.occurrences(term);
            if let Some(known) = known.filter(|_| segment.removed == 0) {
                *count += f64::from(known);
                continue;
            }
            *count += by_document(&occurrences)
                .filter(|it| segment.removed == 0 || segment.is_visible(it[0].doc.into(), at))
                .count() as f64;
        }
        self.finish(budget)
    }

    fn finish(self, budget: &mut Budget) -> Result<()> {
        budget.spend(SEGMENT_NS_MAX - self.allowance.0);
        match self.allowance.is_spent() {
            true => Err("The query is too complex: use fewer or narrower clauses".into()),
            false => Ok(()),
        }
    }

    fn evaluate(&mut self, node: &Node, among: Among<'_>) -> Vec<Match> {
        let segment = self.segment;
        let matches = match node {
            _ if self.allowance.is_spent() => Vec::new(),
            Node::All | Node::VectorRange => self.everything(among),
            Node::And(all) => self.intersection(all, among),
            Node::Or(any) => union(any.iter().flat_map(|it| self.evaluate(it, among)).collect()),
            Node::Not(node) => {
                combine(self.everything(among), &self.evaluate(node, among), |score| {
                    score.is_none().then_some(0.0)
                })
            }
            Node::Optional(node) => {
                combine(self.everything(among), &self.evaluate(node, among), |score| {
                    score.or(Some(0.0))
                })
            }
            Node::Weight(weight, node) => self
                .evaluate(node, among)
                .into_iter()
                .map(|it| Match { score: it.score * weight, ..it })
                .collect(),
            Node::Term(term) => self.term(*term, among),
            Node::Phrase { terms, slop, in_order } => self.phrase(terms, *slop, *in_order),
            Node::Tags { field, patterns } => self.tags(*field, patterns, among),
            Node::Numbers { field, min, max } => self.numbers(*field, *min, *max, among),
            Node::Circle { field, center, meters } => {
                let points = &segment.columns[*field].points;
                self.allowance.spend(30 * among.map_or(points.len(), <[_]>::len));
                let degrees = meters / 111_000.0;
                self.scan(*field, among, |at| {
                    points.get(at).is_some_and(|it| {
                        (it.latitude - center.latitude).abs() <= degrees
                            && center.meters_to(*it) <= *meters
                    })
                })
            }
            Node::Missing(field) => unscored(segment.columns[*field].missing.iter().copied()),
            Node::Keys(keys) => {
                let mut all = self.everything(among);
                self.allowance.spend(50 * all.len());
                all.retain(|it| {
                    keys.binary_search_by(|key| key[..].cmp(segment.key(it.doc.into()))).is_ok()
                });
                all
            }
        };
        self.allowance.spend(50 + 10 * matches.len());
        matches
    }

    fn everything(&self, among: Among<'_>) -> Vec<Match> {
        among.map_or_else(
            || unscored(0..self.segment.len() as u16),
            |all| unscored(all.iter().map(|it| it.doc)),
        )
    }

    /// Clauses with posting lists come first, and narrow the work of the others.
    fn intersection(&mut self, all: &[Node], among: Among<'_>) -> Vec<Match> {
        let mut ordered: SmallVec<[&Node; 8]> = all.iter().collect();
        ordered.sort_by_key(|node| match node {
            Node::Term(_) | Node::Phrase { .. } => 0,
            Node::Numbers { .. } => 2,
            Node::All | Node::Not(_) | Node::Optional(_) | Node::Circle { .. } | Node::Keys(_) => 3,
            _ => 1,
        });
        let mut matches = self.evaluate(ordered[0], among);
        for node in &ordered[1..] {
            if matches.is_empty() {
                break;
            }
            let other = self.evaluate(node, Some(&matches));
            matches = combine(matches, &other, |score| score);
        }
        matches
    }

    /// The occurrences of all words that a term stands for, in its fields. Also the number of their
    /// documents, if that is known without counting.
    fn occurrences(&mut self, term: usize) -> (Cow<'a, [Occurrence]>, Option<u16>) {
        let (terms, term) = (&self.segment.terms, &self.request.query.terms[term]);
        let mut lists = SmallVec::<[(&Postings, Relation); 4]>::new();
        lists.extend(
            term.stem.iter().filter_map(|stem| Some((terms.entries.get(stem)?, Relation::Stem))),
        );
        lists.extend(
            term.sound.iter().filter_map(|it| Some((terms.entries.get(it)?, Relation::Sound))),
        );
        if !term.is_stem_enough {
            terms.find(&term.pattern, &mut self.allowance, |list| {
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
                        Relation::Stem => !fields[it.field()].has(Flag::NoStem),
                        Relation::Sound => true,
                    };
                    all.extend(
                        list.occurrences
                            .iter()
                            .filter(|it| term.fields >> it.field() & 1 == 1)
                            .filter(counts),
                    );
                }
                if lists.len() > 1 {
                    all.sort_by_key(|it: &Occurrence| (it.doc, it.place()));
                    all.dedup_by_key(|it| (it.doc, it.place()));
                }
                (all.into(), None)
            }
        }
    }

    fn term(&mut self, term: usize, among: Among<'_>) -> Vec<Match> {
        let (occurrences, _) = self.occurrences(term);
        let to_match =
            |found: &[Occurrence]| Match { doc: found[0].doc, score: self.score(term, found) };
        match among.filter(|it| it.len() * 4 < occurrences.len()) {
            Some(among) => among
                .iter()
                .filter_map(|it| of_document(&occurrences, it.doc))
                .map(to_match)
                .collect(),
            None => {
                let mut matches = Vec::with_capacity(occurrences.len());
                matches.extend(by_document(&occurrences).map(to_match));
                matches
            }
        }
    }

    #[inline(always)]
    fn score(&self, term: usize, found: &[Occurrence]) -> f32 {
        let Some(rarity) = self.scoring.rarities.get(term) else { return 0.0 };
        let frequency: f32 =
            found.iter().map(|it| self.request.schema.fields[it.field()].weight()).sum();
        let (doc, length) = (usize::from(found[0].doc), found[0].length());
        match self.request.scorer {
            Scorer::Bm25 => {
                rarity * frequency * (K1 + 1.0)
                    / (frequency + K1 * (1.0 - B + B * length / self.scoring.mean_length))
            }
            Scorer::TfIdf => rarity * frequency / self.segment.norms[doc].top_frequency.max(1.0),
            Scorer::TfIdfByLength => rarity * frequency / length.max(1.0),
            Scorer::Frequency | Scorer::Document => frequency,
        }
    }

    fn phrase(&mut self, terms: &[usize], slop: u32, in_order: bool) -> Vec<Match> {
        let lists: Option<SmallVec<[_; 4]>> = terms
            .iter()
            .map(|term| Some(self.occurrences(*term).0).filter(|it| !it.is_empty()))
            .collect();
        let (lists, mut matches) = (lists.unwrap_or_default(), Vec::new());
        for doc in lists
            .iter()
            .min_by_key(|it| it.len())
            .into_iter()
            .flat_map(|it| by_document(it))
            .map(|it| it[0].doc)
        {
            let found: Option<SmallVec<[_; 4]>> =
                lists.iter().map(|list| of_document(list, doc)).collect();
            let Some(mut found) = found else { continue };
            self.allowance.spend(found.iter().map(|it| 30 + it.len() * found.len()).sum());
            if self.allowance.is_spent() {
                break;
            }
            let score = terms.iter().zip(&found).map(|(term, it)| self.score(*term, it)).sum();
            if has_window(&mut found, u64::from(slop) + terms.len() as u64, in_order) {
                matches.push(Match { doc, score });
            }
        }
        matches
    }

    fn tags(&mut self, field: usize, patterns: &[Pattern], among: Among<'_>) -> Vec<Match> {
        let mut matches = Vec::new();
        for pattern in patterns {
            let before = matches.len();
            self.segment.columns[field].tags.find(pattern, &mut self.allowance, |docs| match among
                .filter(|it| it.len() * 8 < docs.len())
            {
                Some(among) => matches.extend(
                    among
                        .iter()
                        .filter(|it| docs.binary_search(&it.doc).is_ok())
                        .map(|it| Match { score: 0.0, ..*it }),
                ),
                None => matches.extend(docs.iter().map(|&doc| Match { doc, score: 0.0 })),
            });
            self.allowance.spend(10 * (matches.len() - before));
            if self.allowance.is_spent() {
                break;
            }
        }
        if let [Pattern::Exact(_)] = patterns { matches } else { union(matches) }
    }

    fn numbers(&mut self, field: usize, min: f64, max: f64, among: Among<'_>) -> Vec<Match> {
        let column = &self.segment.columns[field];
        let (numbers, value) = (&column.numbers, |at: &u32| column.numbers[*at as usize]);
        if among.is_none() && self.segment.is_full() {
            let sorted = column.by_value.get_or_init(|| {
                self.allowance.spend(40 * numbers.len());
                let mut all: Vec<u32> = (0..numbers.len() as u32).collect();
                all.sort_unstable_by(|a, b| value(a).total_cmp(&value(b)));
                all
            });
            let found = &sorted[sorted.partition_point(|it| value(it) < min)..];
            let found = &found[..found.partition_point(|it| value(it) <= max)];
            if found.len() * 8 < sorted.len() {
                return union(unscored(found.iter().map(|at| column.docs[*at as usize])));
            }
        }
        self.scan(field, among, |at| numbers.get(at).is_some_and(|it| (min..=max).contains(it)))
    }

    /// The documents that have a value whose position passes a test.
    fn scan(
        &mut self,
        field: usize,
        among: Among<'_>,
        passes: impl Fn(usize) -> bool,
    ) -> Vec<Match> {
        let column = &self.segment.columns[field];
        self.allowance.spend(2 * column.docs.len());
        match among {
            Some(among) => unscored(
                among.iter().map(|it| it.doc).filter(|doc| column.range_of(*doc).any(&passes)),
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
    matches.retain_mut(|own| {
        other = &other[other.iter().take_while(|it| it.doc < own.doc).count()..];
        rule(other.first().filter(|it| it.doc == own.doc).map(|it| it.score))
            .map(|gain| own.score += gain)
            .is_some()
    });
    matches
}

fn by_document(all: &[Occurrence]) -> impl Iterator<Item = &[Occurrence]> {
    all.chunk_by(|a, b| a.doc == b.doc)
}

fn of_document(all: &[Occurrence], doc: u16) -> Option<&[Occurrence]> {
    by_document(&all[all.partition_point(|it| it.doc < doc)..]).next().filter(|it| it[0].doc == doc)
}

/// Whether `width` consecutive words include an occurrence from each list.
fn has_window(lists: &mut [&[Occurrence]], width: u64, in_order: bool) -> bool {
    loop {
        let head = |at: &usize| lists[*at][0].place();
        let lagging = match (1..lists.len()).find(|at| in_order && head(at) <= head(&(at - 1))) {
            Some(at) => at,
            None => {
                let first = (0..lists.len()).min_by_key(head).unwrap_or(0);
                if (0..lists.len()).all(|at| head(&at) - head(&first) < width) {
                    return true;
                }
                first
            }
        };
        lists[lagging] = &lists[lagging][1..];
        if lists[lagging].is_empty() {
            return false;
        }
    }
}
