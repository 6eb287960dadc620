//! Runs a request on one shard's index, in slices.
//!
//! A scan matches the documents that the index had at its start, and returns their current fields.
//! It leaves out a document that a write has deleted, or changed to no longer match, in between.
//!
//! - `ranking`: keeps the best matches. `loading`: reads their rows. `eligible`: vector filters.
//! - `explanation`: EXPLAINSCORE.

mod eligible;
mod explanation;
mod loading;
mod ranking;

use std::sync::Arc;

use eligible::Eligible;
use loading::Recheck;
pub use ranking::Cutoff;
pub(crate) use ranking::sortable;
use ranking::{Hit, TopHits};

use crate::aggregate::shard::ShardSteps;
use crate::index::matching::{Match, Matcher, Progress};
use crate::index::postings::prefetch_postings;
use crate::index::scoring::{Scorer, Scoring};
use crate::index::segment::{DocId, Snapshot};
use crate::index::{Index, VectorReader};
use crate::limits::RESULT_BYTES_MAX;
use crate::query::Node;
use crate::request::{Command, Origin, Request};
use crate::rows::{Cell, Partial};
use crate::source::Source;
use crate::spelling::Spelling;
use crate::vector::probe::Probe;
use crate::vector::{Buffers, VectorQuery, prefetch};
use crate::{Budget, Result};

/// A query for more rows has no cutoff, since its hits are sorted in one step.
const CUTOFF_ROWS_MAX: usize = 10_000;

/// The cache misses of this many segments or matches overlap.
const BATCH_LEN: usize = 16;

/// One document of 100 words, which has the tag.
const ANY_STATISTICS: [f64; 3] = [1.0, 100.0, 1.0];

/// The positions of the counts that FT.INFO collects.
#[derive(Clone, Copy)]
pub enum IndexStat {
    Documents,
    Failures,
    Bytes,
    VectorBytes,
    VectorBacklog,
    Terms,
    Records,
    /// The shard's owner adds these: its keys, and those that the backfill has yet to read.
    Keys,
    UnreadKeys,
}

/// The shard that a scan reads.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub request: &'a Request,
    pub index: &'a Index,
    pub source: &'a dyn Source,
}

pub struct Scan {
    snapshot: Snapshot,
    /// Slots with their lengths at the start. A pinned segment is not freed.
    segments: Vec<(usize, usize, Arc<()>)>,
    next_segment: usize,
    progress: Progress,
    /// This pass collects statistics.
    is_first_pass: bool,
    scoring: Scoring,
    shard_count: usize,
    /// Matches that are yet to be ranked, with their scores.
    unranked: Vec<(DocId, f32)>,
    /// A probable lower bound on the distance of each of `unranked`, if they come from the probe.
    /// Descending.
    min_distances: Vec<f32>,
    /// The hits of the loaded rows, for [`Cutoff`].
    loaded: Vec<Hit>,
    /// The hits whose documents have changed, and the state of the last one's test.
    stale: Vec<Hit>,
    recheck: Option<Recheck>,
    /// The first steps of a pipeline, if they run here.
    steps: Option<ShardSteps>,
    best_score: f32,
    eligible: Eligible,
    probe: Option<Probe>,
    best: TopHits,
    result: Partial,
    result_bytes: usize,
    buffers: Buffers,
    row: Vec<u8>,
}

impl Scan {
    /// If the request needs `statistics` and they are empty, the scan collects them.
    pub fn new(
        View { request, index, .. }: View<'_>,
        statistics: &[f64],
        shard_count: usize,
        now_ms: i64,
    ) -> Scan {
        let live = index.segments.iter().enumerate().filter(|(_, it)| it.removed < it.len());
        let is_first_pass = request.needs_statistics() && statistics.is_empty();
        let is_spelling = request.command == Command::SpellCheck;
        let mut counts = vec![if is_spelling { index.documents() as f64 } else { 0.0 }];
        if is_first_pass {
            counts = vec![index.documents() as f64, index.total_length];
            counts.resize(2 + request.query.scored_count(), 0.0);
        }
        let statistics = if request.is_ranked_by_one_tag() { &ANY_STATISTICS } else { statistics };
        Scan {
            snapshot: Snapshot { version: index.version, now_ms },
            segments: live.map(|(slot, it)| (slot, it.len(), it.pin.clone())).collect(),
            next_segment: 0,
            progress: Progress::default(),
            is_first_pass,
            scoring: Scoring::new(request.scorer, statistics),
            shard_count,
            unranked: Vec::new(),
            min_distances: Vec::new(),
            loaded: Vec::new(),
            stale: Vec::new(),
            recheck: None,
            steps: None,
            best_score: 0.0,
            eligible: Eligible::default(),
            probe: None,
            best: TopHits::new(request.wanted()),
            result: Partial { counts, chunks: Vec::new() },
            result_bytes: 0,
            buffers: Buffers::default(),
            row: Vec::new(),
        }
    }

    /// Lets the scan sort or reduce its rows.
    pub fn run_first_steps(&mut self, request: &Request) {
        self.steps = ShardSteps::new(request).filter(|_| !self.is_first_pass);
    }

    /// False if the index was rebuilt since the scan began. The scan must then start again.
    pub fn is_valid_for(&self, index: &Index) -> bool {
        self.segments.first().is_none_or(|(slot, _, pin)| {
            index.segments.get(*slot).is_some_and(|it| Arc::ptr_eq(&it.pin, pin))
        })
    }

    /// The size of the emptied segments that cannot be freed until this scan ends.
    pub fn retained_bytes(&self, index: &Index) -> usize {
        let pinned = self.segments.iter().map(|(slot, ..)| &index.segments[*slot]);
        pinned.filter(|it| it.removed == it.len()).map(|it| it.bytes).sum()
    }

    pub fn memory_bytes(&self) -> usize {
        let held_bytes = self.steps.as_ref().map_or(0, ShardSteps::memory_bytes);
        self.result_bytes + self.best.memory_bytes() + held_bytes
    }

    /// `None` if the budget ends first.
    pub fn run(
        &mut self,
        view: View<'_>,
        cutoff: &mut Cutoff,
        budget: &mut Budget,
    ) -> Result<Option<Partial>> {
        if view.request.command == Command::Info {
            return Ok(Some(index_stats(view.index)));
        }
        self.best.limit = cutoff.worst_wanted(view.request).cloned();
        while !budget.is_spent() {
            if let Some(hit) = self.stale.pop() {
                self.recheck(view, hit, budget)?;
            } else if self.is_ranking_due(view.request) {
                self.rank_batch(view, budget)?;
            } else if let Some(&(slot, len, _)) = self.segments.get(self.next_segment) {
                self.prefetch_segments(view);
                self.next_segment +=
                    usize::from(self.read_segment(view, slot, len, budget)?.is_some());
            } else if let Some(query) =
                view.request.query.vector.as_ref().filter(|_| self.eligible.is_pending())
            {
                self.find_candidates(view, query, budget);
            } else if let Some(hit) = self.best.pop() {
                self.load(view, hit, budget)?;
            } else {
                cutoff.add(view.request, &mut self.loaded);
                return Ok(Some(self.finish(view.request, budget)));
            }
            if self.memory_bytes() > RESULT_BYTES_MAX {
                return Err(too_large());
            }
        }
        Ok(None)
    }

    /// A few matches wait for those of the next segments, so that the cache misses of their keys
    /// overlap. They do so only if the order in which they are ranked has no effect.
    fn is_ranking_due(&self, request: &Request) -> bool {
        let may_wait = self.next_segment < self.segments.len()
            && request.query.vector.is_none()
            && self.best.worst().is_some();
        self.unranked.len() >= if may_wait { BATCH_LEN } else { 1 }
    }

    /// The second pass finds in the cache what the first has read, and the lookups in a single
    /// segment have nothing to overlap with.
    fn prefetch_segments(&self, View { request, index, .. }: View<'_>) {
        if self.next_segment.is_multiple_of(BATCH_LEN)
            && self.next_segment + 1 < self.segments.len()
            && (self.is_first_pass || !request.needs_statistics())
        {
            let upcoming = self.segments[self.next_segment..].iter().take(BATCH_LEN);
            prefetch_postings(&request.query, upcoming.map(|it| &index.segments[it.0]));
        }
    }

    fn finish(&mut self, request: &Request, budget: &mut Budget) -> Partial {
        let mut result = std::mem::take(&mut self.result);
        result.counts.extend(self.progress.clause_counts.iter().flatten());
        if let Some(mut steps) = self.steps.take() {
            steps.flush(request, budget, &mut |item| result.push(item));
            result.counts.push(steps.dropped_count as f64);
        }
        if request.scorer == Scorer::Bm25ByBest && !self.is_first_pass {
            let mut item = Vec::new();
            Cell::Number(Hit::new(DocId(0), self.best_score, 0.0).shown_score()).put(&mut item);
            result.push(&item);
        }
        result
    }

    /// `None` if the budget ends first.
    fn read_segment(
        &mut self,
        view: View<'_>,
        slot: usize,
        len: usize,
        budget: &mut Budget,
    ) -> Result<Option<()>> {
        let request = view.request;
        let segment = &view.index.segments[slot];
        let snapshot = self.snapshot;
        let matcher = Matcher::new(view, slot, &self.scoring, &mut self.progress);
        if self.is_first_pass {
            return matcher
                .run(budget, |it| it.count_terms(snapshot, &mut self.result.counts[2..]));
        }
        let mut add = |item: &[u8]| {
            self.result_bytes += item.len();
            self.result.push(item);
        };
        if request.command == Command::TagValues
            && let Origin::Field(field) = request.columns[0].origin
        {
            return matcher.run(budget, |it| it.tag_values(field, snapshot, add));
        }
        if request.command == Command::SpellCheck {
            let visit = |number, word: &[u8], found: &[_]| {
                let term = (number, &request.query.terms[number]);
                Spelling::item(term, (word, found), (segment, snapshot)).inspect(|it| add(it));
            };
            return matcher.run(budget, |it| it.visit_words(visit));
        }
        let vectors =
            request.query.vector.as_ref().map(|it| (it.is_exact, view.index.vectors_of(it.field)));
        if let (Some((false, vectors)), Node::All) = (vectors, &request.query.root)
            && !vectors.has_unlisted(slot)
            && !segment.has_expired(self.snapshot.now_ms)
        {
            self.eligible.add_segment(slot, len, len.saturating_sub(segment.removed));
            return Ok(Some(()));
        }
        let Some(matches) = matcher.run(budget, |it| it.matches(len, snapshot))? else {
            return Ok(None);
        };
        self.select(view, slot, matches);
        Ok(Some(()))
    }

    /// Passes the matches of a segment on to the ranking, or to the approximate vector search.
    fn select(
        &mut self,
        View { request, index, .. }: View<'_>,
        slot: usize,
        mut matches: Vec<Match>,
    ) {
        let vectors =
            request.query.vector.as_ref().map(|it| (it.is_exact, index.vectors_of(it.field)));
        if request.scorer == Scorer::Bm25ByBest {
            self.best_score = matches.iter().fold(self.best_score, |best, it| best.max(it.score));
        }
        let id = |it: &Match| DocId::new(slot, it.doc.into());
        match vectors {
            Some((false, vectors))
                if vectors.are_all_listed(slot) && index.version == self.snapshot.version =>
            {
                self.eligible.add_matches(slot, std::mem::take(&mut matches))
            }
            Some((is_exact, vectors)) => {
                if !is_exact {
                    self.eligible.add_matches(
                        slot,
                        matches.extract_if(.., |it| vectors.is_listed(id(it))).collect(),
                    );
                }
                matches.retain(|it| vectors.has_vector(id(it)));
            }
            None => {
                self.result.counts[0] += matches.len() as f64;
                let segment = &index.segments[slot];
                self.best.preselect(request, segment, &mut matches);
                matches
                    .iter()
                    .take(BATCH_LEN)
                    .for_each(|it| segment.prefetch_document(it.doc.into()));
            }
        }
        self.unranked.extend(matches.iter().map(|it| (id(it), it.score)));
    }

    /// Chooses the clustered vectors that are compared exactly.
    fn find_candidates(
        &mut self,
        View { index, .. }: View<'_>,
        query: &VectorQuery,
        budget: &mut Budget,
    ) {
        let (vectors, eligible) = (index.vectors_of(query.field), &mut self.eligible);
        // An exact distance costs as much as filtering 300 codes.
        if self.probe.is_none() && eligible.count() <= 32 + vectors.listed / 300 {
            self.unranked = eligible.take_all();
            return self
                .unranked
                .retain(|(id, _)| index.segments[id.slot()].is_visible(id.local(), self.snapshot));
        }
        let shards = if index.tagged_keys > 0 { 1 } else { self.shard_count };
        let worst = query.neighbors.and(self.best.worst());
        let radius = worst.map_or(query.radius, Hit::distance) as f32;
        let probe = self.probe.get_or_insert_with(|| {
            Probe::new(vectors, query, (eligible.count(), shards), radius, budget)
        });
        if let Some(found) = probe.run(vectors, query, &mut eligible.set, budget) {
            let (min_distances, ids) = found.into_iter().unzip();
            self.min_distances = min_distances;
            self.unranked = eligible.take(ids);
        }
    }

    fn rank_batch(&mut self, view: View<'_>, budget: &mut Budget) -> Result<()> {
        if let Some(worst) = self.best.worst().filter(|_| view.request.query.neighbors().is_some())
        {
            let far = self.min_distances.partition_point(|it| f64::from(*it) > worst.distance());
            self.min_distances.drain(..far);
            self.unranked.drain(..far);
        }
        let reader = view.request.query.vector.as_ref().map(|query| {
            (
                query,
                VectorReader::new(
                    &view.index.schema,
                    query.field,
                    &view.index.segments,
                    view.source,
                ),
            )
        });
        let batch = self.unranked.iter().rev().take(BATCH_LEN).map(|it| it.0);
        batch.clone().for_each(|id| prefetch(view.index.key(id)));
        reader.iter().for_each(|(_, vectors)| vectors.prefetch(batch.clone()));
        for _ in 0..BATCH_LEN {
            let Some((id, score)) = self.unranked.pop() else { break };
            self.min_distances.pop();
            let mut distance = 0.0;
            if let Some((query, vectors)) = &reader {
                let found = vectors.distance(id, query, &mut self.buffers);
                budget.spend(300 + self.buffers.0.len() + 2 * self.buffers.1.len());
                let Some(found) = found else { continue };
                let mut ranges = view.request.query.ranges.iter().inspect(|_| budget.spend(1000));
                if !ranges.all(|it| view.distance(it, id).is_some()) {
                    continue;
                }
                distance = found;
                self.result.counts[0] += 1.0;
            }
            if let Some(hit) = self.best.offer(view, Hit::new(id, score, distance), budget) {
                self.load(view, hit, budget)?;
            }
            if budget.is_spent() {
                break;
            }
        }
        Ok(())
    }
}

impl View<'_> {
    /// The distance for a position in [`crate::query::Query::further_ranges`].
    fn range_distance(self, at: usize, id: DocId) -> Option<f64> {
        self.distance(self.request.query.further_ranges().nth(at)?, id)
    }

    /// `None` if the document has no vector within the query's radius.
    pub(crate) fn distance(self, query: &VectorQuery, id: DocId) -> Option<f64> {
        VectorReader::new(&self.index.schema, query.field, &self.index.segments, self.source)
            .distance(id, query, &mut Buffers::default())
    }
}

pub fn too_large() -> String {
    format!("The result exceeds {RESULT_BYTES_MAX} bytes: use a smaller LIMIT, or fewer fields")
}

/// The counts of [`IndexStat`], and a row with the last error, its key and its time.
fn index_stats(index: &Index) -> Partial {
    let backlog = index.vectors.iter().map(|(_, it)| it.backlog()).sum();
    let terms = index.segments.iter().map(|it| it.terms.len()).sum();
    let counts = [
        index.documents(),
        index.failures as usize,
        index.memory_bytes(),
        index.vector_bytes(),
        backlog,
        terms,
        index.total_length as usize,
    ];
    let mut partial = Partial { counts: counts.map(|it| it as f64).into(), chunks: Vec::new() };
    if let Some((reason, key, time_us)) = &index.last_failure {
        let mut row = Vec::new();
        for text in [reason.as_bytes(), key] {
            Cell::Text(text).put(&mut row);
        }
        Cell::Number(time_us.unwrap_or(0) as f64).put(&mut row);
        partial.push(&row);
    }
    partial
}
