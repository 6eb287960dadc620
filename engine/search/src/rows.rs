//! The result of a request on some shards, in the form that travels between cores and nodes.

use crate::index::scoring::Scorer;
use crate::request::Request;

/// Rows are kept in chunks, so that a large result is never copied as it grows.
const CHUNK_BYTES: usize = 256 << 10;

/// The unit of all encodings here: a tag byte, then an `f64`, or a `u32` length and the bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Cell<'a> {
    Missing,
    Null,
    Number(f64),
    Text(&'a [u8]),
}

/// Decodes cells, up to the end or to invalid bytes.
#[derive(Clone)]
pub struct Cells<'a>(pub &'a [u8]);

#[derive(Clone, Debug, Default)]
pub struct Partial {
    /// Counters that are summed over the shards. Their meaning depends on the request.
    pub counts: Vec<f64>,
    /// Each holds a text cell for each item. The first cell in an item tells its kind: text for a
    /// [`Row`], a number for a shard's best score, and null for a group that a shard has reduced.
    pub chunks: Vec<Vec<u8>>,
}

/// A matching document.
#[derive(Clone)]
pub struct Row<'a> {
    /// Compared as bytes, it selects the best rows.
    rank: &'a [u8],
    /// The order of nearest neighbors under SORTBY.
    order: &'a [u8],
    pub key: &'a [u8],
    pub score: f64,
    /// One for each column of the request. Then names and values, if it asks for all fields.
    pub cells: Cells<'a>,
}

impl<'a> Cell<'a> {
    pub fn put(self, out: &mut Vec<u8>) {
        match self {
            Cell::Missing => out.push(0),
            Cell::Null => out.push(1),
            Cell::Number(number) => {
                out.push(2);
                out.extend_from_slice(&number.to_le_bytes());
            }
            Cell::Text(text) => {
                out.push(3);
                out.extend_from_slice(&(text.len() as u32).to_le_bytes());
                out.extend_from_slice(text);
            }
        }
    }

    /// Empty for another kind of cell.
    pub fn text(self) -> &'a [u8] {
        if let Cell::Text(text) = self { text } else { b"" }
    }

    pub fn number(self) -> Option<f64> {
        if let Cell::Number(number) = self { Some(number) } else { None }
    }
}

impl<'a> Iterator for Cells<'a> {
    type Item = Cell<'a>;

    fn next(&mut self) -> Option<Cell<'a>> {
        Some(match self.0.split_off_first()? {
            0 => Cell::Missing,
            1 => Cell::Null,
            2 => Cell::Number(f64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?)),
            3 => {
                let len = u32::from_le_bytes(self.0.split_off(..4)?.try_into().ok()?);
                Cell::Text(self.0.split_off(..len as usize)?)
            }
            _ => return None,
        })
    }
}

impl Partial {
    pub fn push(&mut self, row: &[u8]) {
        if self.chunks.last().is_none_or(|last| last.len() >= CHUNK_BYTES) {
            self.chunks.push(Vec::with_capacity(1024));
        }
        if let Some(last) = self.chunks.last_mut() {
            Cell::Text(row).put(last);
        }
    }

    pub fn count(&self, at: usize) -> f64 {
        self.counts.get(at).copied().unwrap_or(0.0)
    }

    pub fn bytes(&self) -> usize {
        self.chunks.iter().map(Vec::len).sum()
    }

    pub fn merge(&mut self, mut other: Partial) {
        self.counts.resize(self.counts.len().max(other.counts.len()), 0.0);
        self.counts.iter_mut().zip(other.counts).for_each(|(sum, count)| *sum += count);
        self.chunks.append(&mut other.chunks);
    }

    pub fn items(&self) -> impl Iterator<Item = &[u8]> {
        self.chunks.iter().flat_map(|chunk| Cells(chunk)).map(Cell::text)
    }

    pub(crate) fn rows(&self, request: &Request) -> impl Iterator<Item = Row<'_>> + use<'_> {
        let best_scores = self.items().filter_map(|item| Cells(item).next()?.number());
        let best = (request.scorer == Scorer::Bm25ByBest).then(|| best_scores.fold(0.0, f64::max));
        let divisor = best.filter(|it| *it > 0.0).unwrap_or(1.0);
        self.items()
            .filter_map(Row::decode)
            .map(move |row| Row { score: row.score / divisor, ..row })
    }

    /// The number of matches, and the best of them in their final order.
    pub fn best(&self, request: &Request) -> (usize, Vec<Row<'_>>) {
        let mut rows: Vec<_> = self.rows(request).collect();
        keep_best(&mut rows, request);
        (
            if request.query.neighbors().is_some() { rows.len() } else { self.count(0) as usize },
            rows,
        )
    }
}

impl<'a> Row<'a> {
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Row<'a>> {
        let mut cells = Cells(bytes);
        let Cell::Text(rank) = cells.next()? else { return None };
        let [order, key] = [cells.next()?, cells.next()?].map(Cell::text);
        Some(Row { rank, order, key, score: cells.next()?.number()?, cells })
    }

    /// Its place in the final order.
    pub(crate) fn position(&self) -> [&'a [u8]; 3] {
        [self.order, self.rank, self.key]
    }
}

pub(crate) fn keep_best(rows: &mut Vec<Row<'_>>, request: &Request) {
    // A pipeline applies its limit itself.
    let wanted = request.wanted().filter(|_| request.pipeline.wanted.is_none());
    if let Some(wanted) = wanted.filter(|wanted| *wanted < rows.len()) {
        rows.select_nth_unstable_by_key(wanted, |row| (row.rank, row.key));
        rows.truncate(wanted);
    }
    rows.sort_unstable_by_key(Row::position);
}

/// Prints as Redis's search does: integers in full, and others like C's `%.12g`.
pub fn format_number(number: f64) -> String {
    if !number.is_finite() || number.fract() == 0.0 && number.abs() < 9e18 {
        return format!("{:.0}", number + 0.0).to_lowercase();
    }
    let text = format!("{number:.11e}");
    let (digits, exponent) = text.split_once('e').unwrap_or_default();
    match exponent.parse::<i32>().unwrap_or(0) {
        -4..12 => text.parse().unwrap_or(number).to_string(),
        exponent => {
            format!("{}e{exponent:+03}", digits.trim_end_matches('0').trim_end_matches('.'))
        }
    }
}
