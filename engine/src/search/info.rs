//! The reply of FT.INFO. Clients read some parts by position, so they have Redis's order.
//! Figures about structures that only Redis has are 0.

use search::rows::{Cell, Cells, Partial};
use search::scan::IndexStat;
use search::schema::{Field, FieldKind, KeyType, Schema};

use crate::reply::Reply;

pub(super) enum Item<'a> {
    Text(&'a [u8]),
    Count(usize),
    Double(f64),
    List(Vec<Item<'a>>),
    Map(Vec<(&'static str, Item<'a>)>),
}

use Item::{Count, Double, List, Map, Text};

const OTHER_SIZES: &str = "offset_vectors_sz_mb doc_table_size_mb sortable_values_size_mb \
                           key_table_size_mb tag_overhead_sz_mb text_overhead_sz_mb";
const GC_STATS: &str = "bytes_collected total_ms_run total_cycles average_cycle_time_ms \
                        last_run_time_ms gc_numeric_trees_missed gc_blocks_denied";

/// The position of the counts of [`cursor_counts`], after those of the shards.
const CURSOR_COUNTS: usize = IndexStat::UnreadKeys as usize + 1;

/// One core's part of the result: its open cursors, its limit for an index, and those of this one.
pub fn cursor_counts(total: usize, index_capacity: usize, index_total: usize) -> Partial {
    let counts = [0; CURSOR_COUNTS].into_iter().chain([total, index_capacity, index_total]);
    Partial { counts: counts.map(|it| it as f64).collect(), chunks: Vec::new() }
}

pub(super) fn write(reply: &mut Reply<'_>, schema: &Schema, partial: &Partial) {
    let stat = |it: IndexStat| partial.count(it as usize);
    let count = |it| Count(stat(it) as usize);
    let megabytes = |it| Double(stat(it) / f64::from(1 << 20));
    let per = |sum: f64, count| Double(sum / stat(count).max(1.0));
    let unread = stat(IndexStat::UnreadKeys);
    let zeros = |names: &'static str| names.split(' ').map(|name| (name, Double(0.0)));
    let text_bytes = stat(IndexStat::Bytes) - stat(IndexStat::VectorBytes);
    let attributes = schema.fields.iter().map(|it| attribute(it, reply.is_resp3()));
    let mut all = vec![
        ("index_name", Text(&schema.name)),
        ("index_options", texts(&schema.options)),
        ("index_definition", definition(schema)),
        ("attributes", List(attributes.collect())),
        ("num_docs", count(IndexStat::Documents)),
        ("max_doc_id", count(IndexStat::Documents)),
        ("num_terms", count(IndexStat::Terms)),
        ("num_records", count(IndexStat::Records)),
        ("inverted_sz_mb", Double(text_bytes / f64::from(1 << 20))),
        ("vector_index_sz_mb", megabytes(IndexStat::VectorBytes)),
        ("total_inverted_index_blocks", Count(0)),
    ];
    all.extend(zeros(OTHER_SIZES));
    all.extend([
        ("total_index_memory_sz_mb", megabytes(IndexStat::Bytes)),
        ("geoshapes_sz_mb", Double(0.0)),
        ("records_per_doc_avg", per(stat(IndexStat::Records), IndexStat::Documents)),
        ("bytes_per_record_avg", per(text_bytes, IndexStat::Records)),
        ("offsets_per_term_avg", Double(0.0)),
        ("offset_bits_per_record_avg", Double(0.0)),
        ("hash_indexing_failures", count(IndexStat::Failures)),
        ("total_indexing_time", Double(0.0)),
        ("indexing", Count((unread > 0.0).into())),
        ("percent_indexed", Double(1.0 - unread / stat(IndexStat::Keys).max(unread).max(1.0))),
        ("number_of_uses", Count(0)),
        ("cleaning", Count(0)),
        ("gc_stats", Map(zeros(GC_STATS).collect())),
        ("cursor_stats", cursor_stats(partial)),
    ]);
    all.extend(schema.has_custom_stopwords.then(|| ("stopwords_list", texts(&schema.stopwords))));
    let time_us = |row| Cells(row).nth(2).and_then(Cell::number).unwrap_or(0.0) as i64;
    let last_failure = partial.items().max_by_key(|row| (time_us(row), *row)).unwrap_or_default();
    all.extend([
        ("dialect_stats", zero_counts("dialect_1 dialect_2 dialect_3 dialect_4")),
        ("Index Errors", errors(count(IndexStat::Failures), last_failure)),
        ("field statistics", List(schema.fields.iter().map(field_statistics).collect())),
        ("vector_backlog", count(IndexStat::VectorBacklog)),
    ]);
    Map(all).write(reply);
}

/// A cursor is read in one step, so all are idle.
fn cursor_stats(partial: &Partial) -> Item<'static> {
    let names =
        [("global_idle", 0), ("global_total", 0), ("index_capacity", 1), ("index_total", 2)];
    Map(names.map(|(name, at)| (name, Count(partial.count(CURSOR_COUNTS + at) as usize))).into())
}

fn zero_counts(names: &'static str) -> Item<'static> {
    Map(names.split(' ').map(|name| (name, Count(0))).collect())
}

/// `last` has the cells of an error and its key, or none.
fn errors<'a>(count: Item<'a>, last: &'a [u8]) -> Item<'a> {
    let mut cells = Cells(last).map(Cell::text);
    let [error, key] = [(); 2].map(|()| Text(cells.next().unwrap_or(b"N/A")));
    Map(vec![
        ("indexing failures", count),
        ("last indexing error", error),
        ("last indexing error key", key),
    ])
}

fn field_statistics(field: &Field) -> Item<'_> {
    Map(vec![
        ("identifier", text(&field.identifier)),
        ("attribute", text(&field.name)),
        ("Index Errors", errors(Count(0), b"")),
    ])
}

fn definition(schema: &Schema) -> Item<'_> {
    let all = [
        ("key_type", Some(text(if schema.key_type == KeyType::Hash { "HASH" } else { "JSON" }))),
        ("prefixes", Some(texts(&schema.prefixes))),
        ("filter", schema.filter.as_ref().map(|it| text(&it.text))),
        ("default_language", schema.language_name().map(text)),
        ("language_field", schema.language_field.as_deref().map(text)),
        ("default_score", Some(decimal(schema.score))),
        ("score_field", schema.score_field.as_deref().map(text)),
        ("payload_field", schema.payload_field.as_deref().map(text)),
    ];
    Map(all.into_iter().filter_map(|(name, item)| Some((name, item?))).collect())
}

fn attribute(field: &Field, is_resp3: bool) -> Item<'_> {
    let mut pairs = vec![
        ("identifier", text(&field.identifier)),
        ("attribute", text(&field.name)),
        ("type", text(field.type_name())),
    ];
    match &field.kind {
        FieldKind::Text { weight } => pairs.push(("WEIGHT", decimal(*weight))),
        FieldKind::Tag { separator } => pairs.push(("SEPARATOR", Text(separator.as_slice()))),
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::GeoShape { is_flat } => {
            pairs.push(("coord_system", text(if *is_flat { "FLAT" } else { "SPHERICAL" })))
        }
        FieldKind::Vector(it) => {
            pairs.extend([
                ("algorithm", text(if it.is_approximate { "HNSW" } else { "FLAT" })),
                ("data_type", text(it.element_name())),
                ("dim", Count(it.dimensions)),
                ("distance_metric", text(it.metric_name())),
            ]);
            if it.is_approximate {
                pairs.extend([
                    ("M", Count(it.m)),
                    ("ef_construction", Count(it.ef_construction)),
                    ("ef_runtime", Count(it.effort)),
                ]);
            }
        }
    }
    let flags = field.flag_names().into_iter().map(text);
    if !is_resp3 {
        return List(
            pairs.into_iter().flat_map(|(name, item)| [text(name), item]).chain(flags).collect(),
        );
    }
    pairs.push(("flags", List(flags.collect())));
    Map(pairs)
}

fn text(text: &str) -> Item<'_> {
    Text(text.as_bytes())
}

fn texts<'a, T: AsRef<[u8]> + 'a>(all: impl IntoIterator<Item = &'a T>) -> Item<'a> {
    List(all.into_iter().map(|it| Text(it.as_ref())).collect())
}

/// Widens via decimal text, so that 0.1 does not become 0.10000000149.
fn decimal(number: f32) -> Item<'static> {
    Double(number.to_string().parse().unwrap_or_default())
}

impl Item<'_> {
    pub(super) fn write(&self, reply: &mut Reply<'_>) {
        match self {
            Text(text) => reply.bulk(text),
            Count(count) => reply.count(*count),
            Double(number) => reply.double(*number),
            List(all) => {
                reply.array(all.len());
                all.iter().for_each(|it| it.write(reply));
            }
            Map(pairs) => {
                reply.map(pairs.len());
                for (name, item) in pairs {
                    reply.simple(name);
                    item.write(reply);
                }
            }
        }
    }
}
