//! The reply of FT.INFO. Clients read some parts by position, so they have Redis's order.

use search::rows::{Cell, Cells, Partial};
use search::scan::IndexStat;
use search::schema::{Field, FieldKind, KeyType, Schema};

use crate::reply::Reply;

enum Item<'a> {
    Text(&'a [u8]),
    Count(usize),
    Double(f64),
    List(Vec<Item<'a>>),
    Map(Vec<(&'static str, Item<'a>)>),
}

use Item::{Count, Double, List, Map, Text};

pub fn write(reply: &mut Reply<'_>, schema: &Schema, partial: &Partial) {
    let stat = |it: IndexStat| partial.count(it as usize);
    let (count, megabytes) =
        (|it| Count(stat(it) as usize), |it| Double(stat(it) / f64::from(1 << 20)));
    let mut failure = Cells(partial.items().min().unwrap_or_default()).map(Cell::text);
    let [error, key] = [(); 2].map(|()| Text(failure.next().unwrap_or(b"N/A")));
    let unread = stat(IndexStat::UnreadKeys);
    let mut all = vec![
        ("index_name", Text(&schema.name)),
        ("index_options", texts(&schema.options)),
        ("index_definition", definition(schema)),
        (
            "attributes",
            List(schema.fields.iter().map(|it| attribute(it, reply.is_resp3())).collect()),
        ),
        ("num_docs", count(IndexStat::Documents)),
        ("max_doc_id", count(IndexStat::Documents)),
        ("num_terms", count(IndexStat::Terms)),
        ("num_records", count(IndexStat::Records)),
        (
            "inverted_sz_mb",
            Double((stat(IndexStat::Bytes) - stat(IndexStat::VectorBytes)) / f64::from(1 << 20)),
        ),
        ("vector_index_sz_mb", megabytes(IndexStat::VectorBytes)),
        ("total_index_memory_sz_mb", megabytes(IndexStat::Bytes)),
        ("hash_indexing_failures", count(IndexStat::Failures)),
        ("indexing", Count((unread > 0.0).into())),
        ("percent_indexed", Double(1.0 - unread / stat(IndexStat::Keys).max(unread).max(1.0))),
        ("vector_backlog", count(IndexStat::VectorBacklog)),
        (
            "Index Errors",
            Map(vec![
                ("indexing failures", count(IndexStat::Failures)),
                ("last indexing error", error),
                ("last indexing error key", key),
            ]),
        ),
    ];
    all.extend(schema.has_custom_stopwords.then(|| ("stopwords_list", texts(&schema.stopwords))));
    Map(all).write(reply);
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
    fn write(&self, reply: &mut Reply<'_>) {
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
