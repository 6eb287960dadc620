//! Keeps a shard's best matches. Keys break ties, so that every node gives the same order.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use smallvec::SmallVec;

use super::View;
use crate::Budget;
use crate::index::matching::Match;
use crate::index::segment::{DocId, Segment};
use crate::request::{Origin, Request};
use crate::schema::{FieldKind, Flag};
use crate::tokens::fold_case;
use crate::words::parse_number;

/// Texts are ordered by their first bytes.
const SORTED_BYTES_MAX: usize = 512;

/// Smaller is better.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    number: u64,
    /// Not an empty vector, whose dangling pointer makes `memcmp` slow.
    text: Option<Vec<u8>>,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Hit {
    pub rank: Rank,
    ordinal: u64,
    pub key: SmallVec<u8, 32>,
    pub id: DocId,
    score_bits: u32,
    distance_bits: u64,
}

pub(super) struct TopHits {
    /// `None`: all matches are wanted, and none is kept here.
    capacity: Option<usize>,
    hits: BinaryHeap<Hit>,
    /// From [`Cutoff`].
    pub limit: Option<Hit>,
}

/// The best hits of a query in a core's finished shards. The next shards skip what cannot beat
/// them. FT.HYBRID has one list for its text query, and one for its vector query.
///
/// Invariant: the result of each shard that has added hits is used, or the query starts again.
#[derive(Default)]
pub struct Cutoff([Vec<Hit>; 2]);

impl Cutoff {
    /// The worst hit that is still wanted.
    pub(super) fn worst_wanted(&self, request: &Request) -> Option<&Hit> {
        self.0[usize::from(request.query.vector.is_some())].get(request.wanted()?.checked_sub(1)?)
    }

    pub(super) fn add(&mut self, request: &Request, hits: &mut Vec<Hit>) {
        let all = &mut self.0[usize::from(request.query.vector.is_some())];
        all.extend(hits.drain(..).rev());
        all.sort();
        all.truncate(request.wanted().unwrap_or(0));
    }
}

impl Rank {
    const LAST: Rank = Rank::of(u64::MAX);

    const fn of(number: u64) -> Rank {
        Rank { number, text: None }
    }

    /// Compares as the rank does.
    pub(super) fn to_bytes(&self) -> SmallVec<u8, 16> {
        let mut bytes = SmallVec::from(self.number.to_be_bytes());
        bytes.extend(self.text.as_deref().unwrap_or_default());
        bytes
    }
}

impl Hit {
    pub(super) fn new(id: DocId, score: f32, distance: f64) -> Hit {
        Hit { id, score_bits: score.to_bits(), distance_bits: distance.to_bits(), ..Hit::default() }
    }

    pub(super) fn score(&self) -> f64 {
        f32::from_bits(self.score_bits).into()
    }

    /// The shortest decimal of the score: 0.2, not 0.20000000298.
    pub(crate) fn shown_score(&self) -> f64 {
        f32::from_bits(self.score_bits).to_string().parse().unwrap_or(self.score())
    }

    pub(super) fn distance(&self) -> f64 {
        f64::from_bits(self.distance_bits)
    }

    /// The rank under SORTBY, or else by distance or score.
    pub(crate) fn sort_rank(&self, view: View<'_>, budget: &mut Budget) -> Rank {
        let View { request, index, source } = view;
        let matched = Match { doc: self.id.local() as u16, score: self.score() as f32 };
        let (origin, descends) = match request.sort {
            Some((column, descends)) => (&request.columns[column].origin, descends),
            None if request.query.vector.is_some() => (&Origin::Distance, false),
            None => (&Origin::Score, true),
        };
        let (key, mut rank) = (index.key(self.id), Rank::LAST);
        match (origin, indexed_sort_field(request)) {
            (Origin::Distance, _) => rank = Rank::of(directed(self.distance(), descends)),
            (Origin::Range(at), _) => {
                let distance = view.range_distance(*at, self.id);
                rank = distance.map_or(Rank::LAST, |it| Rank::of(directed(it, descends)));
            }
            (Origin::Score, sort_field) | (_, sort_field @ Some(_)) => {
                rank = Rank::of(quick_rank(&index.segments[self.id.slot()], sort_field, &matched))
            }
            (Origin::Field(field), _) => source.read(key, index.schema.key_type, &mut |document| {
                let is_folded = index.schema.is_sorted_folded(*field);
                let field = &index.schema.fields[*field];
                budget.spend(700);
                document.render(&field.identifier, false, &mut |text| {
                    rank = match text.map(|it| &it[..it.len().min(SORTED_BYTES_MAX)]) {
                        None => Rank::LAST,
                        Some(text) if matches!(field.kind, FieldKind::Numeric) => {
                            parse_number(text)
                                .map_or(Rank::LAST, |it| Rank::of(directed(it, descends)))
                        }
                        Some(text) if is_folded => text_rank(&fold_case(text), descends),
                        Some(text) => text_rank(text, descends),
                    }
                });
            }),
            _ => rank = text_rank(key, descends),
        }
        rank
    }
}

impl TopHits {
    pub(super) fn new(capacity: Option<usize>) -> TopHits {
        TopHits { capacity, hits: BinaryHeap::new(), limit: None }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.hits.capacity() * size_of::<Hit>()
    }

    pub(super) fn pop(&mut self) -> Option<Hit> {
        self.hits.pop()
    }

    /// Drops the matches that cannot be among the best, if the index alone can tell.
    pub(crate) fn preselect(&self, request: &Request, segment: &Segment, matches: &mut Vec<Match>) {
        let sort_field = indexed_sort_field(request);
        let count = match self.capacity {
            Some(0) => return matches.clear(),
            Some(count) if request.sort.is_none() || sort_field.is_some() => count,
            _ => return,
        };
        let order = |it: &Match| {
            (quick_rank(segment, sort_field, it), segment.ordinals[usize::from(it.doc)])
        };
        if let Some(worst) = self.worst() {
            // Reading an ordinal is usually a cache miss.
            let may_win_ties = |it: &Match| segment.min_ordinal(it.doc) <= worst.ordinal;
            if sort_field.is_none() {
                // Most matches fail this cheaper test.
                let (min_score, mut kept) = (worst.score() as f32, 0);
                for at in 0..matches.len() {
                    let it = matches[at];
                    matches[kept] = it;
                    let loses =
                        (it.score < min_score) | ((it.score == min_score) & !may_win_ties(&it));
                    kept += usize::from(!loses);
                }
                matches.truncate(kept);
            }
            matches.retain(|it| {
                match quick_rank(segment, sort_field, it).cmp(&worst.rank.number) {
                    Ordering::Equal => may_win_ties(it) && order(it).1 <= worst.ordinal,
                    other => other.is_lt(),
                }
            });
        }
        if matches.len() > 2 * count {
            let key = |it: &Match| segment.key(it.doc.into());
            matches.select_nth_unstable_by(count, |a, b| {
                order(a).cmp(&order(b)).then_with(|| key(a).cmp(key(b)))
            });
            matches.truncate(count);
        }
    }

    /// Returns the hit if all are wanted.
    pub(super) fn offer(
        &mut self,
        view: View<'_>,
        mut hit: Hit,
        budget: &mut Budget,
    ) -> Option<Hit> {
        budget.spend(150);
        hit.rank = match view.request.query.neighbors() {
            Some(_) => Rank::of(sortable(hit.distance())),
            None => hit.sort_rank(view, budget),
        };
        if self.worst().is_some_and(|worst| worst.rank < hit.rank) {
            return None;
        }
        hit.ordinal = view.index.segments[hit.id.slot()].ordinals[hit.id.local()];
        hit.key = view.index.key(hit.id).into();
        match self.capacity {
            None => return Some(hit),
            Some(count) if self.hits.len() < count => self.hits.push(hit),
            Some(_) => {
                let mut worst = self.hits.peek_mut().filter(|worst| hit < **worst)?;
                *worst = hit;
            }
        }
        None
    }

    /// The hit that a new one must beat. `None` while any hit is accepted.
    pub(super) fn worst(&self) -> Option<&Hit> {
        let local_worst = self.hits.peek().filter(|_| Some(self.hits.len()) == self.capacity);
        local_worst.into_iter().chain(&self.limit).min()
    }
}

/// Bits that compare as the numbers do.
#[inline]
pub(crate) fn sortable(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

#[inline]
fn directed(number: f64, descends: bool) -> u64 {
    sortable(if descends { -number } else { number })
}

fn text_rank(text: &[u8], descends: bool) -> Rank {
    Rank {
        number: 0,
        text: Some(if descends {
            text.iter().chain(&[0]).map(|byte| !byte).collect()
        } else {
            text.into()
        }),
    }
}

/// The field and direction of SORTBY, if the field's numbers are in the index.
fn indexed_sort_field(request: &Request) -> Option<(usize, bool)> {
    let (column, descends) = request.sort?;
    let Origin::Field(field) = request.columns[column].origin else { return None };
    (request.is_numeric(&request.columns[column])
        && !request.schema.fields[field].has(Flag::NoIndex))
    .then_some((field, descends))
}

#[inline]
fn quick_rank(segment: &Segment, sort_field: Option<(usize, bool)>, found: &Match) -> u64 {
    let Some((field, descends)) = sort_field else { return directed(found.score.into(), true) };
    let column = &segment.columns[field];
    column.range_of(found.doc).next().map_or(u64::MAX, |at| directed(column.numbers[at], descends))
}
