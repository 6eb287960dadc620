//! Merges the shards' results into the reply of a query.

use std::collections::BTreeSet;

use search::Budget;
use search::aggregate::{Pipeline, Record, Value};
use search::highlight::Highlighter;
use search::meter::Meter;
use search::request::{Command, Request};
use search::rows::{Cell, Cells, Partial, Row, format_number};
use search::spelling::{Correction, Spelling};

use super::profile::{self, Stage};
use crate::reply::{Protocol, Reply};

/// The headers and part names around one result, in RESP3.
const RESULT_FRAME_BYTES: usize = 64;

/// The encoded records of FT.AGGREGATE, which FT.CURSOR returns in parts.
#[derive(Debug)]
pub struct Cursor {
    pub protocol: Protocol,
    bytes: Vec<u8>,
    /// The start of each record, and the end of the last.
    starts: Vec<usize>,
    next: usize,
}

/// Writes the reply from the shards' combined results. With WITHCURSOR, returns the records instead
/// and writes nothing. A failed call writes nothing either, so it can be repeated.
pub fn write_result(
    reply: &mut Reply<'_>,
    request: &Request,
    partial: &Partial,
    elapsed_ns: u64,
    budget: &mut Budget,
) -> search::Result<Option<Cursor>> {
    if let Some(query) = request.payload::<crate::command::series::query::Query>() {
        return query.merge(reply, (request, partial), budget).map(|()| None);
    }
    let mut stages = Vec::new();
    let Some(profile) = &request.profile else {
        return write_merged(reply, request, partial, elapsed_ns, &mut stages, budget);
    };
    let (is_map, start) = (reply.is_resp3(), reply.position());
    reply.raw(if is_map { b"%2\r\n+Results\r\n" } else { b"*2\r\n" });
    write_merged(reply, request, partial, elapsed_ns, &mut stages, budget)
        .inspect_err(|_| reply.truncate(start))?;
    reply.raw(if is_map { b"+Profile\r\n" } else { b"" });
    profile::write(reply, profile, partial, (&stages, elapsed_ns));
    Ok(None)
}

fn write_merged(
    reply: &mut Reply<'_>,
    request: &Request,
    partial: &Partial,
    elapsed_ns: u64,
    stages: &mut Vec<Stage>,
    budget: &mut Budget,
) -> search::Result<Option<Cursor>> {
    match request.command {
        Command::Labels => unreachable!("its payload writes the reply"),
        Command::Search | Command::Profile => {
            *stages = write_page(reply, request, partial, &mut Meter::new(request, budget))?.into()
        }
        Command::SpellCheck => {
            let meter = &mut Meter::new(request, budget);
            write_corrections(reply, &Spelling::corrections(request, partial, meter)?)
        }
        Command::Info => super::info::write(reply, &request.schema, partial),
        Command::TagValues => {
            let set_bytes = 2 * size_of::<&[u8]>() * partial.items().count();
            Meter::new(request, budget).reserve(set_bytes + partial.bytes())?;
            let tags: BTreeSet<_> = partial.items().collect();
            reply.set(tags.len());
            for tag in tags {
                reply.bulk(tag);
            }
        }
        Command::Hybrid => {
            let (total, records, names) = run_pipeline(request, partial, stages, budget)?;
            reply.map(4);
            reply.simple("total_results");
            reply.count(total);
            reply.simple("results");
            reply.array(records.len());
            records.iter().for_each(|it| write_properties(reply, &names, it));
            reply.raw(b"+warnings\r\n*0\r\n+execution_time\r\n");
            reply.double(elapsed_ns as f64 / 1e6);
        }
        Command::Aggregate => {
            let (total, records, names) = run_pipeline(request, partial, stages, budget)?;
            if request.cursor.is_some() {
                return Ok(Some(Cursor::new(reply.protocol(), &names, &records)));
            }
            write_results(reply, total, records.len(), 1, |reply| {
                records.iter().for_each(|it| write_record(reply, &names, it))
            });
        }
    }
    Ok(None)
}

/// Also returns the names of the properties, and reserves the memory of the encoded records.
fn run_pipeline<'a>(
    request: &'a Request,
    partial: &'a Partial,
    stages: &mut Vec<Stage>,
    budget: &mut Budget,
) -> search::Result<(usize, Vec<Record<'a>>, Vec<&'a str>)> {
    *stages = vec![("Index", partial.count(0) as usize), ("Loader", partial.items().count())];
    let observe = &mut |name, count| stages.push((name, count));
    let (total, records) = Pipeline::run_observed(request, partial, budget, observe)?;
    let names = Pipeline::names(request);
    let record_bytes = |Record { values, rest }: &Record<'_>| {
        let shown = names.iter().zip(values).filter(|(_, value)| !matches!(value, Value::Missing));
        let shown_bytes: usize = shown.map(|(name, value)| name.len() + value.bytes()).sum();
        RESULT_FRAME_BYTES + shown_bytes + rest.0.len()
    };
    Meter::new(request, budget).reserve(records.iter().map(record_bytes).sum())?;
    Ok((total, records, names))
}

impl Cursor {
    fn new(protocol: Protocol, names: &[&str], records: &[Record<'_>]) -> Cursor {
        let (mut bytes, mut starts) = (Vec::new(), vec![0]);
        for record in records {
            write_record(&mut Reply::new(&mut bytes, protocol), names, record);
            starts.push(bytes.len());
        }
        Cursor { protocol, bytes, starts, next: 0 }
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&self.starts[..])
    }

    /// Writes up to `count` records, and about a megabyte at most. Returns whether more remain.
    pub fn read(&mut self, reply: &mut Reply<'_>, id: i64, count: usize) -> bool {
        let rest = &self.starts[self.next..];
        let count =
            count.min(rest.len() - 1).min(rest.partition_point(|start| start - rest[0] < 1 << 20));
        let has_more = count + 1 < rest.len();
        reply.array(2);
        write_results(reply, self.starts.len() - 1, count, 1, |reply| {
            reply.raw(&self.bytes[rest[0]..rest[count]])
        });
        reply.integer(if has_more { id } else { 0 });
        self.next += count;
        has_more
    }
}

/// In RESP2, each of the `count` results has `parts` elements.
fn write_results(
    reply: &mut Reply<'_>,
    total: usize,
    count: usize,
    parts: usize,
    write: impl FnOnce(&mut Reply<'_>),
) {
    if !reply.is_resp3() {
        reply.array(1 + count * parts);
        reply.count(total);
        return write(reply);
    }
    reply.raw(b"%5\r\n+attributes\r\n*0\r\n+total_results\r\n");
    reply.count(total);
    reply.raw(b"+format\r\n+STRING\r\n+results\r\n");
    reply.array(count);
    write(reply);
    reply.raw(b"+warning\r\n*0\r\n");
}

/// Writes one result: a map of its named parts in RESP3, and only their values in RESP2.
fn write_parts(reply: &mut Reply<'_>, names: &[&str], mut write: impl FnMut(&mut Reply<'_>, &str)) {
    if !reply.is_resp3() {
        return names.iter().for_each(|name| write(reply, name));
    }
    reply.map(names.len() + 1);
    for name in names {
        reply.simple(name);
        write(reply, name);
    }
    reply.raw(b"+values\r\n*0\r\n");
}

fn write_page(
    reply: &mut Reply<'_>,
    request: &Request,
    partial: &Partial,
    meter: &mut Meter<'_>,
) -> search::Result<[Stage; 3]> {
    let loaded_count = partial.items().count();
    meter.reserve(loaded_count * size_of::<Row<'_>>())?;
    let ((total, rows), shape) = (partial.best(request), &request.shape);
    let page = rows.iter().skip(request.offset).take(request.limit);
    // Every row repeats the names of its fields, which the client has chosen.
    let names_bytes: usize = request.columns.iter().map(|it| it.name.len()).sum();
    let row_bytes =
        |row: &Row<'_>| RESULT_FRAME_BYTES + names_bytes + row.key.len() + row.cells.0.len();
    meter.reserve(page.clone().map(row_bytes).sum())?;
    let mut rewritten = Vec::new();
    if let Some(mut highlighter) = Highlighter::new(request) {
        let all = page.clone().map(|row| highlighter.rewrite(row.cells.clone(), meter));
        rewritten = all.collect::<search::Result<_>>()?;
    }
    let stages = [("Index", total), ("Loader", loaded_count), ("Sorter", page.len())];
    let parts = [
        ("id", true),
        ("score", shape.has_score),
        ("payload", shape.payload.is_some()),
        ("sortkey", shape.has_sort_key),
        ("extra_attributes", !shape.omits_content),
    ];
    let parts: Vec<_> =
        parts.into_iter().filter_map(|(name, is_wanted)| is_wanted.then_some(name)).collect();
    write_results(reply, total, page.len(), parts.len(), |reply| {
        for (at, row) in page.enumerate() {
            let cells = rewritten.get(at).map_or(row.cells.clone(), |it| Cells(it));
            write_parts(reply, &parts, |reply, part| match part {
                "id" => reply.bulk(row.key),
                "score" => write_score(reply, request, row),
                "payload" => write_cell(
                    reply,
                    shape.payload.and_then(|at| row.cells.clone().nth(at)).unwrap_or(Cell::Null),
                ),
                "sortkey" => reply.bulk_or_null(sort_key(request, row).as_deref()),
                _ => write_fields(reply, request, cells.clone()),
            });
        }
    });
    Ok(stages)
}

fn write_score(reply: &mut Reply<'_>, request: &Request, row: &Row<'_>) {
    let Some(lines) = request.explanation.and_then(|at| row.cells.clone().nth(at)) else {
        return reply.double(row.score);
    };
    reply.array(2);
    reply.double(row.score);
    // A line with children is a pair of its text and their array.
    let mut cells = Cells(lines.text());
    while let Some((text, Some(count))) = cells.next().zip(cells.next().map(Cell::number)) {
        if count > 0.0 {
            reply.array(2);
        }
        reply.bulk(text.text());
        if count > 0.0 {
            reply.array(count as usize);
        }
    }
}

fn write_corrections(reply: &mut Reply<'_>, corrections: &[Correction<'_>]) {
    let is_map = reply.is_resp3();
    if is_map {
        reply.raw(b"%1\r\n+results\r\n");
        reply.map(corrections.len());
    } else {
        reply.array(corrections.len());
    }
    for Correction { word, suggestions, .. } in corrections {
        reply.raw(if is_map { b"" } else { b"*3\r\n+TERM\r\n" });
        reply.bulk(word);
        reply.array(suggestions.len());
        for (suggestion, score) in suggestions {
            reply.map(1);
            if is_map {
                reply.bulk(suggestion);
                reply.double(*score);
            } else {
                reply.double(*score);
                reply.bulk(suggestion);
            }
        }
    }
}

fn sort_key(request: &Request, row: &Row<'_>) -> Option<Vec<u8>> {
    let (column, _) = request.sort?;
    match row.cells.clone().nth(column)? {
        Cell::Number(number) => Some(format!("#{number}").into()),
        Cell::Text(text) => Some(
            [if request.is_numeric(&request.columns[column]) { b"#" } else { b"$" }, text].concat(),
        ),
        Cell::Missing | Cell::Null => None,
    }
}

fn write_fields(reply: &mut Reply<'_>, request: &Request, cells: Cells<'_>) {
    let shown = request
        .columns
        .iter()
        .zip(cells.clone())
        .filter(|(column, cell)| !column.is_hidden && *cell != Cell::Missing);
    let all = shown
        .flat_map(|(column, cell)| [Cell::Text(column.name.as_bytes()), cell])
        .chain(cells.skip(request.columns.len()));
    reply.map(all.clone().count() / 2);
    all.for_each(|cell| write_cell(reply, cell));
}

fn write_cell(reply: &mut Reply<'_>, cell: Cell<'_>) {
    match cell {
        Cell::Missing | Cell::Null => reply.null(),
        Cell::Number(number) => reply.bulk(format_number(number).as_bytes()),
        Cell::Text(text) => reply.bulk(text),
    }
}

fn write_record(reply: &mut Reply<'_>, names: &[&str], record: &Record<'_>) {
    write_parts(reply, &["extra_attributes"], |reply, _| write_properties(reply, names, record));
}

fn write_properties(reply: &mut Reply<'_>, names: &[&str], Record { values, rest }: &Record<'_>) {
    let shown = names.iter().zip(values).filter(|(_, value)| !matches!(value, Value::Missing));
    reply.map(shown.clone().count() + rest.clone().count() / 2);
    for (name, value) in shown {
        reply.bulk(name.as_bytes());
        write_value(reply, value);
    }
    rest.clone().for_each(|cell| write_cell(reply, cell));
}

fn write_value(reply: &mut Reply<'_>, value: &Value) {
    let Value::List(all) = value else { return reply.bulk_or_null(value.text().as_deref()) };
    reply.array(all.len());
    all.iter().for_each(|it| write_value(reply, it));
}
