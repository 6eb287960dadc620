//! Reads the fields of a match into a row.

use super::ranking::Hit;
use super::{Scan, View};
use crate::index::matching::{Match, Matcher, Progress, Scoring};
use crate::index::segment::{LIVE, Snapshot};
use crate::limits::ROW_BYTES_MAX;
use crate::request::{Column, Command, Origin, Request};
use crate::rows::{Cell, format_number};
use crate::source::Document;
use crate::words::parse_number;
use crate::{Budget, Result};

impl Scan {
    /// The index must be current, so that a changed document is noticed. False if it is left out.
    pub(super) fn load(&mut self, view: View<'_>, hit: &Hit, budget: &mut Budget) -> Result<bool> {
        let View { request, index, source } = view;
        let is_stale = index.version != self.snapshot.version
            && index.segments[hit.id.slot()].states[hit.id.local()].removed_at != LIVE;
        if is_stale && !self.still_matches(view, &hit.key, budget)? {
            self.result.counts[0] -= 1.0;
            return Ok(false);
        }
        let order = request
            .query
            .neighbors()
            .and(request.sort)
            .map(|_| hit.sort_rank(view, budget).to_bytes());
        let row = &mut self.row;
        row.clear();
        for text in [&hit.rank.to_bytes()[..], &order.unwrap_or_default(), &hit.key] {
            Cell::Text(text).put(row);
        }
        Cell::Number(hit.score()).put(row);
        if request.loads_all
            || request
                .columns
                .iter()
                .any(|it| matches!(it.origin, Origin::Field(_) | Origin::Identifier(_)))
        {
            source.read(&hit.key, index.schema.key_type, &mut |document| {
                write_fields(view, hit, Some(document), row)
            });
        } else {
            write_fields(view, hit, None, row);
        }
        if row.len() > ROW_BYTES_MAX {
            return Err(format!("A document exceeds {ROW_BYTES_MAX} bytes: return fewer fields"));
        }
        budget.spend(500 + 200 * request.columns.len() + 4 * row.len());
        self.result_bytes += row.len();
        self.result.push(row);
        Ok(true)
    }

    fn still_matches(
        &self,
        View { request, index, .. }: View<'_>,
        key: &[u8],
        budget: &mut Budget,
    ) -> Result<bool> {
        let Some(id) = index.find(key) else { return Ok(false) };
        let now = Snapshot { version: index.version, ..self.snapshot };
        let (candidate, mut unlimited) =
            ([Match { doc: id.local() as u16, score: 0.0 }], Budget(usize::MAX));
        // It cannot pause, since the document might change again.
        let matches = Matcher::new(
            request,
            &index.segments[id.slot()],
            &Scoring::default(),
            &mut Progress::default(),
        )
        .run(&mut unlimited, |it| it.matches(id.local() + 1, Some(&candidate), now))?;
        budget.spend(usize::MAX - unlimited.0);
        Ok(matches.unwrap_or_default().last().is_some_and(|it| it.doc == candidate[0].doc))
    }
}

fn write_fields(view: View<'_>, hit: &Hit, document: Option<&dyn Document>, row: &mut Vec<u8>) {
    let request = view.request;
    for column in &request.columns {
        let start = row.len();
        let mut render = |identifier| {
            document
                .into_iter()
                .for_each(|it| write_stored(request, column, (it, identifier), row));
        };
        match &column.origin {
            _ if start > ROW_BYTES_MAX => return,
            Origin::Field(field) => render(&request.schema.fields[*field].identifier),
            Origin::Identifier(identifier) => render(identifier),
            Origin::Key => Cell::Text(&hit.key).put(row),
            Origin::Score => Cell::Number(hit.score()).put(row),
            Origin::Distance => Cell::Number(hit.distance()).put(row),
            Origin::Range(at) => view
                .distance(&request.query.ranges[*at], hit.id)
                .map_or(Cell::Missing, |it| Cell::Number(it.into()))
                .put(row),
            Origin::Computed | Origin::Fused(_) => {}
        }
        if row.len() == start {
            Cell::Missing.put(row);
        }
    }
    let Some(document) = document.filter(|_| request.loads_all) else { return };
    let excluded_names =
        request.columns.iter().map(|it| &it.name).chain(request.schema.special_fields());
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
    (document, identifier): (&dyn Document, &str),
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
