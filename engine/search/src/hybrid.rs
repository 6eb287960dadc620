//! FT.HYBRID: a text query and a vector query, whose rankings are fused before the pipeline.
//!
//! Each shard runs both. Their rows start with an extra cell, which tells them apart: the distance,
//! or nothing for the text query.

use std::collections::BTreeMap;

use crate::Result;
use crate::aggregate::{Pipeline, Record, Value};
use crate::index::scoring::{SCORERS, Scorer};
use crate::limits::RESULTS_MAX;
use crate::query::{Options, Query};
use crate::request::{Column, Command, Origin, Request};
use crate::rows::{Partial, keep_best};
use crate::schema::FieldKind;
use crate::vector::VectorQuery;
use crate::words::{Words, bad, quote};

/// The positions of a document's scores. The first two are also those of the queries.
const TEXT: usize = 0;
const VECTOR: usize = 1;
pub(crate) const COMBINED: usize = 2;

#[derive(Debug)]
pub(crate) struct Hybrid {
    pub queries: [Request; 2],
    fusion: Fusion,
}

#[derive(Debug)]
enum Fusion {
    ReciprocalRank { constant: f64 },
    Linear { weights: [f64; 2] },
}

/// The VSIM clause. It is resolved once PARAMS is known.
#[derive(Default)]
struct Similarity<'a> {
    field: &'a str,
    vector: &'a [u8],
    filter: Option<&'a [u8]>,
    neighbors: Option<usize>,
    radius: Option<f64>,
    effort: Option<usize>,
    is_exact: bool,
}

impl Hybrid {
    pub(crate) fn parse(request: &mut Request, mut args: Words<'_>) -> Result<Hybrid> {
        // The optional count of subqueries.
        args.accept("2");
        let text = expect_clause(&mut args, "SEARCH")?.value("SEARCH")?;
        accept_alias(request, &mut args, TEXT)?;
        if args.accept("SCORER") {
            request.scorer = args.choice("SCORER", SCORERS)?;
        }
        accept_alias(request, &mut args, TEXT)?;
        let similarity = Similarity::parse(request, expect_clause(&mut args, "VSIM")?)?;
        let mut window = similarity.neighbors.unwrap_or(0).max(20);
        let (options, mut steps) = request.parse_options(args)?;
        let mut clauses = Vec::from_iter(steps.extract_if(.., |(name, _)| name == "COMBINE"));
        if clauses.len() > 1 {
            return Err(bad("COMBINE", "It may be given only once"));
        }
        let fusion = Fusion::parse(request, clauses.pop().map(|it| it.1), &mut window)?;
        if !steps.iter().any(|(name, _)| name == "LOAD") {
            request.add_column("__key", Origin::Key)?;
            if !request.columns.iter().any(|it| it.origin == Origin::Fused(COMBINED)) {
                request.add_column("__score", Origin::Fused(COMBINED))?;
            }
        }
        if !steps.iter().any(|(name, _)| name == "LIMIT") {
            steps.push(("LIMIT".into(), Words(&[b"0", b"10"])));
        }
        Pipeline::parse(request, steps, &options.parameters)?;
        let text = subquery(request, text, &options, window)?;
        let mut vector_query =
            subquery(request, similarity.filter.unwrap_or(b"*"), &options, window)?;
        vector_query.query.vector = Some(similarity.resolve(request, &options, window)?);
        vector_query.columns[0].origin = Origin::Distance;
        vector_query.scorer = Scorer::Document;
        Ok(Hybrid { queries: [text, vector_query], fusion })
    }

    /// The documents that either query has found, best first.
    pub(crate) fn fuse<'a>(&self, request: &Request, partial: &'a Partial) -> Vec<Record<'a>> {
        let (mut rankings, mut documents) = ([Vec::new(), Vec::new()], BTreeMap::new());
        for mut row in partial.rows(request) {
            let distance = row.cells.next().and_then(|cell| cell.number());
            if let Some((distance, query)) =
                distance.zip(self.queries[VECTOR].query.vector.as_ref())
            {
                row.score = query.kind.similarity(distance);
            }
            rankings[if distance.is_some() { VECTOR } else { TEXT }].push(row);
        }
        for (query, mut rows) in rankings.into_iter().enumerate() {
            keep_best(&mut rows, &self.queries[query]);
            for (rank, row) in (1..).zip(rows) {
                let score = row.score;
                let (scores, _) = documents.entry(row.key).or_insert(([None; 3], row));
                scores[query] = Some(score);
                *scores[COMBINED].get_or_insert(0.0) += match self.fusion {
                    Fusion::ReciprocalRank { constant } => 1.0 / (constant + f64::from(rank)),
                    Fusion::Linear { weights } => weights[query] * score,
                };
            }
        }
        let mut documents: Vec<_> = documents.into_values().collect();
        documents.sort_by_key(|(scores, _)| scores[COMBINED].map(|it| crate::scan::sortable(-it)));
        let records = documents.into_iter().map(|(scores, row)| {
            let mut record = Record::of(request, row);
            for (column, value) in request.columns.iter().zip(&mut record.values) {
                if let Origin::Fused(at) = column.origin {
                    *value = scores[at].map_or(Value::Missing, Value::Number);
                }
            }
            record
        });
        records.collect()
    }
}

impl Fusion {
    fn parse(
        request: &mut Request,
        mut clause: Option<Words<'_>>,
        window: &mut usize,
    ) -> Result<Fusion> {
        let mut constant = 60.0;
        let mut weights = [None; 2];
        let mut is_linear = false;
        if let Some(args) = &mut clause {
            let mut list;
            (is_linear, list) = fusion_method(args)?;
            while let Some((option, given)) = list.keyword() {
                match (option.as_str(), is_linear) {
                    ("WINDOW", _) => *window = list.number_in(&option, 1, RESULTS_MAX)?,
                    ("CONSTANT", false) => constant = list.number_in(&option, 0.0, 1e9)?,
                    ("ALPHA", true) => weights[TEXT] = Some(list.number_in(&option, -1e9, 1e9)?),
                    ("BETA", true) => weights[VECTOR] = Some(list.number_in(&option, -1e9, 1e9)?),
                    ("YIELD_SCORE_AS", _) => add_alias(request, &mut list, COMBINED)?,
                    _ => return Err(format!("Unknown argument `{given}` in COMBINE")),
                }
            }
            accept_alias(request, args, COMBINED)?;
        }
        let weights = match weights {
            [Some(alpha), Some(beta)] => [alpha, beta],
            [None, None] => [0.3, 0.7],
            [None, _] => return Err("Missing value for ALPHA".into()),
            [_, None] => return Err("Missing value for BETA".into()),
        };
        Ok(if is_linear { Fusion::Linear { weights } } else { Fusion::ReciprocalRank { constant } })
    }
}

impl<'a> Similarity<'a> {
    fn parse(request: &mut Request, args: &mut Words<'a>) -> Result<Similarity<'a>> {
        let (field, vector) = (args.text("VSIM")?.trim_start_matches('@'), args.value("VSIM")?);
        let mut similarity = Similarity { field, vector, ..Similarity::default() };
        if let Some(method) = ["KNN", "RANGE"].into_iter().find(|it| args.accept(it)) {
            similarity.parse_options(request, method, args.list(method)?)?;
            if similarity.neighbors.is_none() && similarity.radius.is_none() {
                return Err(bad(method, "KNN needs K, and RANGE needs RADIUS"));
            }
        }
        accept_alias(request, args, VECTOR)?;
        if args.accept("FILTER") {
            if args.clone().number::<usize>("").is_ok() {
                let mut list = args.list("FILTER")?;
                similarity.filter = Some(list.value("FILTER")?);
                similarity.parse_options(request, "FILTER", list)?;
            } else {
                similarity.filter = Some(args.value("FILTER")?);
            }
        }
        accept_alias(request, args, VECTOR)?;
        Ok(similarity)
    }

    fn parse_options(
        &mut self,
        request: &mut Request,
        clause_name: &str,
        mut list: Words<'_>,
    ) -> Result<()> {
        while let Some((name, given)) = list.keyword() {
            match (clause_name, name.as_str()) {
                ("KNN", "K") => self.neighbors = Some(list.number_in(&name, 1, RESULTS_MAX)?),
                ("RANGE", "RADIUS") => self.radius = Some(list.number_in(&name, 0.0, f64::MAX)?),
                (_, "EF_RUNTIME") => self.effort = Some(list.number_in(&name, 1, RESULTS_MAX)?),
                (_, "EPSILON" | "BATCH_SIZE" | "SHARD_K_RATIO") => {
                    list.number_in(&name, 0.0, 1e9)?;
                }
                (_, "POLICY") => {
                    self.is_exact = list.choice(&name, &[("ADHOC", true), ("BATCHES", false)])?
                }
                (_, "YIELD_SCORE_AS") => add_alias(request, &mut list, VECTOR)?,
                _ => return Err(format!("Unknown argument `{given}` in {clause_name}")),
            }
        }
        Ok(())
    }

    fn resolve(
        &self,
        request: &Request,
        options: &Options<'_>,
        window: usize,
    ) -> Result<VectorQuery> {
        let schema = &request.schema;
        let Some((field, FieldKind::Vector(kind))) =
            schema.position(self.field).map(|at| (at, &schema.fields[at].kind))
        else {
            return Err(format!("`{}` is not a VECTOR field", quote(self.field.as_bytes())));
        };
        let name =
            self.vector.strip_prefix(b"$").ok_or_else(|| bad("VSIM", "Expected a $parameter"))?;
        let mut query = VectorQuery::new(field, kind, options.parameter(name)?)?;
        query.neighbors = self.radius.is_none().then(|| self.neighbors.unwrap_or(10).min(window));
        query.radius = self.radius.unwrap_or(f64::INFINITY);
        query.effort = self.effort.unwrap_or(query.effort);
        query.is_exact |= self.is_exact;
        Ok(query)
    }
}

/// Moves past the arguments of COMBINE.
pub(crate) fn skip_fusion(args: &mut Words<'_>) -> Result<()> {
    fusion_method(args)?;
    if args.accept("YIELD_SCORE_AS") { args.value("YIELD_SCORE_AS").map(drop) } else { Ok(()) }
}

/// Whether the method is LINEAR, and its options.
fn fusion_method<'a>(args: &mut Words<'a>) -> Result<(bool, Words<'a>)> {
    let is_linear = args.choice("COMBINE", &[("RRF", false), ("LINEAR", true)])?;
    let has_list = args.clone().number::<usize>("").is_ok();
    Ok((is_linear, if has_list { args.list("COMBINE")? } else { Words(&[]) }))
}

fn subquery(
    request: &Request,
    text: &[u8],
    options: &Options<'_>,
    limit: usize,
) -> Result<Request> {
    // As in Redis, tags only filter here.
    let query = Query { has_scored_tags: false, ..Query::parse(&request.schema, text, options)? };
    if query.vector.is_some() {
        return Err(
            "Vector expressions are not allowed in the SEARCH or FILTER of FT.HYBRID".into()
        );
    }
    let first = Column { is_hidden: true, ..Column::new("", Origin::Computed) };
    Ok(Request {
        query,
        limit,
        columns: [first].into_iter().chain(request.columns.iter().cloned()).collect(),
        loads_all: request.loads_all,
        scorer: request.scorer,
        tanh_factor: request.tanh_factor,
        payload: request.payload.clone(),
        returns_arrays: request.returns_arrays,
        ..Request::new(request.schema.clone(), Command::Search)
    })
}

fn expect_clause<'w, 'a>(args: &'w mut Words<'a>, name: &str) -> Result<&'w mut Words<'a>> {
    match args.keyword() {
        Some((word, _)) if word == name => Ok(args),
        Some((_, given)) => Err(format!("{name} argument is required, but got `{given}`")),
        None => Err(format!("{name} argument is required")),
    }
}

fn accept_alias(request: &mut Request, args: &mut Words<'_>, score: usize) -> Result<()> {
    if args.accept("YIELD_SCORE_AS") { add_alias(request, args, score) } else { Ok(()) }
}

fn add_alias(request: &mut Request, args: &mut Words<'_>, score: usize) -> Result<()> {
    let name = args.text("YIELD_SCORE_AS")?;
    if request.schema.field(name).is_some() || request.columns.iter().any(|it| it.name == name) {
        return Err(format!("Property `{}` already exists", quote(name.as_bytes())));
    }
    request.add_column(name, Origin::Fused(score)).map(drop)
}
