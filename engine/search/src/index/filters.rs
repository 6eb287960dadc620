//! Matches tags, and the clauses that give no score: numbers, places, shapes and vector ranges.

use super::candidates::among;
use super::matching::{Candidates, Match, Matcher, union, unscored};
use super::segment::DocId;
use crate::limits::SEGMENT_DOCUMENTS_MAX;
use crate::query::Pattern;
use crate::shape::ShapeQuery;
use crate::source::Point;
use crate::vector::{VectorQuery, prefetch};

impl Matcher<'_> {
    /// All tags that match a pattern count as one.
    pub(super) fn match_tag(
        &mut self,
        tag: usize,
        candidates: Candidates<'_>,
    ) -> Option<Vec<Match>> {
        let query = &self.view.request.query;
        let (field, pattern) = &query.tags[tag];
        let mut matches = match pattern {
            Pattern::Exact(_) => self.match_tag_page(*field, pattern, 0, candidates),
            _ => {
                let pages = self.segment.columns[*field].tags.page_count(pattern);
                self.union_of(pages, |this, page| {
                    Some(this.match_tag_page(*field, pattern, page, candidates))
                })?
            }
        };
        let term = query.terms.len() + tag;
        if term < self.scoring.idfs.len() {
            // Each score costs a cache miss, so overlap the misses.
            for it in &matches {
                prefetch(&self.segment.lengths[it.doc.into()..][..1]);
            }
            let weigh = self.scoring.weigher(term, self.segment);
            matches.iter_mut().for_each(|it| it.score = weigh(1.0, it.doc, 0));
        }
        Some(matches)
    }

    pub(super) fn count_tag(&mut self, tag: usize, is_live: impl Fn(u16) -> bool) -> Option<usize> {
        match &self.view.request.query.tags[tag] {
            (field, Pattern::Exact(word)) if self.segment.removed == 0 => {
                self.allowance.spend(300);
                Some(self.segment.columns[*field].tags.get(word).map_or(0, |docs| docs.len()))
            }
            _ => Some(self.match_tag(tag, None)?.iter().filter(|it| is_live(it.doc)).count()),
        }
    }

    fn match_tag_page(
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
            let docs = among(docs, candidates);
            matches.extend(docs.iter().map(|&doc| Match { doc, score: 0.0 }));
        });
        self.allowance.spend(10 * matches.len());
        matches
    }

    pub(super) fn match_numbers(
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
                let all = ascending(found, sorted.len()).chain(newer);
                return union(unscored(all.map(|at| column.docs[at])));
            }
        }
        self.scan(field, candidates, passes)
    }

    pub(super) fn match_circle(
        &mut self,
        field: usize,
        center: Point,
        meters: f64,
        candidates: Candidates<'_>,
    ) -> Vec<Match> {
        let points = &self.segment.columns[field].points;
        self.allowance.spend(30 * candidates.map_or(points.len(), <[_]>::len));
        let degrees = meters / 111_000.0;
        self.scan(field, candidates, |at| {
            points.get(at).is_some_and(|it| {
                (it.latitude - center.latitude).abs() <= degrees && center.meters_to(*it) <= meters
            })
        })
    }

    pub(super) fn match_shapes(
        &mut self,
        field: usize,
        query: &ShapeQuery,
        candidates: Candidates<'_>,
    ) -> Option<Vec<Match>> {
        let column = &self.segment.columns[field];
        self.scan_in_slices(candidates, |doc, ns| {
            let mut shapes = column.range_of(doc).filter_map(|at| column.shapes.get(at));
            shapes.any(|shape| query.matches(shape, ns))
        })
    }

    /// Compares exactly, since the lists serve only a clause that every match must satisfy.
    pub(super) fn match_range(
        &mut self,
        query: &VectorQuery,
        candidates: Candidates<'_>,
    ) -> Option<Vec<Match>> {
        let (view, slot) = (self.view, self.slot);
        self.scan_in_slices(candidates, |doc, ns| {
            *ns += 300 + query.kind.dimensions;
            view.distance(query, DocId::new(slot, doc.into())).is_some()
        })
    }

    /// The documents that pass a slow test, which adds its time to its second argument.
    fn scan_in_slices(
        &mut self,
        candidates: Candidates<'_>,
        passes: impl Fn(u16, &mut usize) -> bool,
    ) -> Option<Vec<Match>> {
        self.resumable_loop(
            candidates.map_or(self.segment.len(), <[_]>::len),
            |this, at, matches| {
                let doc = candidates.map_or(at as u16, |all| all[at].doc);
                matches
                    .extend(passes(doc, &mut this.sliced_ns).then_some(Match { doc, score: 0.0 }));
                Some(())
            },
        )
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

/// Sorts distinct positions below `end` through a bitmap, which is faster than comparing them.
fn ascending(positions: &[u16], end: usize) -> impl Iterator<Item = usize> {
    let mut words = vec![0_u64; if positions.is_empty() { 0 } else { end.div_ceil(64) }];
    positions.iter().for_each(|at| words[usize::from(at / 64)] |= 1 << (at % 64));
    words.into_iter().enumerate().flat_map(|(index, word)| {
        let rests = std::iter::successors(Some(word), |rest| Some(rest & rest.wrapping_sub(1)));
        rests
            .take_while(|rest| *rest != 0)
            .map(move |rest| 64 * index + rest.trailing_zeros() as usize)
    })
}
