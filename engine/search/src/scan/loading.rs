//! Reads the fields of a match into a row.

use std::sync::Arc;

use super::explanation::explain;
use super::ranking::Hit;
use super::{CUTOFF_ROWS_MAX, Scan, View};
use crate::index::matching::{Matcher, Progress};
use crate::index::scoring::{Scorer, Scoring};
use crate::index::segment::{DocId, LIVE, Snapshot};
use crate::limits::ROW_BYTES_MAX;
use crate::request::{Column, Command, Origin, Request};
use crate::rows::{Cell, format_number};
use crate::source::Document;
use crate::words::parse_number;
use crate::{Budget, Result};

/// The test of a changed document, which a slice has interrupted.
pub(super) struct Recheck {
    id: DocId,
    /// It keeps the id from being used again.
    _pin: Arc<()>,
    progress: Progress,
}

impl Scan {
    /// The index must be current, so that a changed document is noticed.
    pub(super) fn load(&mut self, view: View<'_>, hit: Hit, budget: &mut Budget) -> Result<()> {
        let is_stale = view.index.version != self.snapshot.version
            && view.index.segments[hit.id.slot()].states[hit.id.local()].removed_at != LIVE;
        if !is_stale {
            return self.write_row(view, hit, budget);
        }
        self.stale.push(hit);
        Ok(())
    }

    /// Loads a document that has changed since it matched, if it still matches.
    pub(super) fn recheck(&mut self, view: View<'_>, hit: Hit, budget: &mut Budget) -> Result<()> {
        let (index, interrupted) = (view.index, self.recheck.take());
        let now = Snapshot { version: index.version, ..self.snapshot };
        let id = index.find(&hit.key);
        let Some(id) = id.filter(|id| index.segments[id.slot()].is_visible(id.local(), now)) else {
            self.result.counts[0] -= 1.0;
            return Ok(());
        };
        // A document that changes in every slice would never be done, so it gets one long step.
        let has_changed_again = interrupted.as_ref().is_some_and(|it| it.id != id);
        let slice_ns = if has_changed_again { usize::MAX } else { budget.0 };
        let mut progress =
            interrupted.filter(|it| it.id == id).map(|it| it.progress).unwrap_or_default();
        let (mut slice, root) = (Budget(slice_ns), &view.request.query.root);
        let score = Matcher::new(view, id.slot(), &Scoring::default(), &mut progress)
            .run(&mut slice, |it| it.score_of(root, id.local() as u16))?;
        budget.spend(slice_ns - slice.0);
        match score {
            Some(Some(_)) => return self.write_row(view, hit, budget),
            Some(None) => self.result.counts[0] -= 1.0,
            None => {
                let pin = index.segments[id.slot()].pin.clone();
                self.recheck = Some(Recheck { id, _pin: pin, progress });
                self.stale.push(hit);
            }
        }
        Ok(())
    }

    fn write_row(&mut self, view: View<'_>, hit: Hit, budget: &mut Budget) -> Result<()> {
        let View { request, index, source } = view;
        let is_sorted_later = request.query.neighbors().and(request.sort).is_some();
        let order = is_sorted_later.then(|| hit.sort_rank(view, budget).to_bytes());
        let explanation = request.explanation.map(|_| explain(view, &self.scoring, &hit, budget));
        let (explanation, row) = (explanation.transpose()?.unwrap_or_default(), &mut self.row);
        row.clear();
        for text in [&hit.rank.to_bytes()[..], &order.unwrap_or_default(), &hit.key] {
            Cell::Text(text).put(row);
        }
        // Ranks keep the raw score, since large ones would all become 1.
        Cell::Number(match request.scorer {
            Scorer::Bm25Tanh => (hit.shown_score() / request.tanh_factor).tanh(),
            scorer if request.shape.has_score || scorer == Scorer::Bm25ByBest => hit.shown_score(),
            _ => hit.score(),
        })
        .put(row);
        let is_stored = |it: &Column| matches!(it.origin, Origin::Field(_) | Origin::Identifier(_));
        if request.loads_all || request.columns.iter().any(is_stored) {
            source.read(&hit.key, index.schema.key_type, &mut |document| {
                write_fields(view, (&hit, &explanation), Some(document), row)
            });
        } else {
            write_fields(view, (&hit, &explanation), None, row);
        }
        if row.len() > ROW_BYTES_MAX {
            return Err(format!("A document exceeds {ROW_BYTES_MAX} bytes: return fewer fields"));
        }
        budget.spend(500 + 200 * request.columns.len() + 4 * row.len());
        let mut send = |item: &[u8]| {
            self.result_bytes += item.len();
            self.result.push(item);
        };
        match &mut self.steps {
            Some(steps) => steps.add(request, row, budget, &mut send),
            None => send(row),
        }
        if request.wanted().is_some_and(|it| it <= CUTOFF_ROWS_MAX) {
            self.loaded.push(hit);
        }
        Ok(())
    }
}

fn write_fields(
    view: View<'_>,
    (hit, explanation): (&Hit, &[u8]),
    document: Option<&dyn Document>,
    row: &mut Vec<u8>,
) {
    let request = view.request;
    // A hash may lack the field to sort by, and have another one of its alias's name.
    let mut absent_sort_column = None;
    for (at, column) in request.columns.iter().enumerate() {
        let start = row.len();
        let mut render = |identifier| {
            if let Some(it) = document {
                write_stored(request, column, it, identifier, row);
            }
        };
        match &column.origin {
            _ if start > ROW_BYTES_MAX => return,
            Origin::Field(field) => render(&request.schema.fields[*field].identifier),
            Origin::Identifier(identifier) => render(identifier),
            Origin::Key => Cell::Text(&hit.key).put(row),
            Origin::Score => Cell::Number(hit.shown_score()).put(row),
            Origin::Explanation => Cell::Text(explanation).put(row),
            Origin::Distance => Cell::Number(hit.distance()).put(row),
            Origin::Range(at) => {
                view.range_distance(*at, hit.id).map_or(Cell::Missing, Cell::Number).put(row)
            }
            Origin::Computed | Origin::Fused(_) => {}
        }
        if row.len() == start {
            Cell::Missing.put(row);
            if request.command == Command::Search && request.sort.is_some_and(|it| it.0 == at) {
                absent_sort_column = Some(&column.name);
            }
        }
    }
    let Some(document) = document.filter(|_| request.loads_all) else { return };
    let names = request.columns.iter().map(|it| &it.name);
    let excluded_names =
        names.filter(|it| Some(*it) != absent_sort_column).chain(request.schema.special_fields());
    document.render_all(request.returns_arrays, &mut |name, value| {
        if row.len() <= ROW_BYTES_MAX && !excluded_names.clone().any(|it| it.as_bytes() == name) {
            Cell::Text(name).put(row);
            Cell::Text(value).put(row);
        }
    });
}

/// Pipelines get JSON's numbers and booleans as numbers. RETURN prints a number as they do, unless
/// that would drop digits.
fn write_stored(
    request: &Request,
    column: &Column,
    document: &dyn Document,
    identifier: &str,
    row: &mut Vec<u8>,
) {
    let is_search = request.command == Command::Search;
    let may_convert = !request.prints_arrays() && (!is_search || column.is_loaded);
    let typed = may_convert.then(|| document.number(identifier)).flatten();
    if let Some(number) = typed.filter(|_| !is_search) {
        return Cell::Number(number).put(row);
    }
    let is_number = is_search && may_convert && (typed.is_some() || request.is_numeric(column));
    document.render(identifier, request.returns_arrays, &mut |text| {
        let is_exact = |it: &f64| it.abs() < 1e15 && format_number(*it).parse() == Ok(*it);
        match text.filter(|_| is_number).and_then(parse_number).filter(is_exact) {
            Some(number) => Cell::Number(number).put(row),
            None => text.map_or(Cell::Null, Cell::Text).put(row),
        }
    });
}
