//! FT.PROFILE. Each clause of the query is wrapped in a node that counts its matches and its
//! estimated time. The counts follow the number of results in a shard's [`Partial`].

use crate::Result;
use crate::query::{Node, Query};
use crate::request::{Command, Request};
use crate::rows::Partial;
use crate::words::{Words, unsupported};

#[derive(Debug)]
pub struct Profile {
    pub root: Clause,
}

#[derive(Debug)]
pub struct Clause {
    /// Redis's name for the kind of iterator.
    pub kind: &'static str,
    pub term: Option<String>,
    pub children: Vec<Clause>,
    /// `None` for the vector clause, which yields the results themselves.
    number: Option<usize>,
}

impl Profile {
    pub(crate) fn parse(outer: Request, mut words: Words<'_>) -> Result<Request> {
        let command = match words.keyword().unwrap_or_default().0.as_str() {
            "SEARCH" => Command::Search,
            "AGGREGATE" => Command::Aggregate,
            "HYBRID" => return Err(unsupported("FT.PROFILE of FT.HYBRID")),
            _ => return Err("No `SEARCH` or `AGGREGATE` provided".into()),
        };
        // It would hide the words that a pattern matches, which are never listed here.
        words.accept("LIMITED");
        if !words.accept("QUERY") {
            return Err("The QUERY keyword is expected".into());
        }
        let mut request = Request::parse_in(outer.defaults, outer.schema, command, words.0)?;
        if request.cursor.is_some() {
            return Err("FT.PROFILE does not support cursor".into());
        }
        let (mut root, query) = (std::mem::take(&mut request.query.root), &request.query);
        let has_filter = !matches!(root, Node::All);
        let mut wrap = || Clause::wrap(&mut root, query, &mut 0);
        let clause = match &query.vector {
            None => wrap(),
            Some(_) => {
                let children = Vec::from_iter(has_filter.then(wrap));
                Clause { kind: "VECTOR", term: None, children, number: None }
            }
        };
        request.query.root = root;
        request.profile = Some(Profile { root: clause });
        Ok(request)
    }
}

impl Clause {
    /// The documents that the clause has yielded, and its estimated milliseconds.
    pub fn counts(&self, partial: &Partial, result_count: usize) -> (usize, f64) {
        let Some(number) = self.number else {
            let filter_ms = self.children.first().map_or(0.0, |it| it.counts(partial, 0).1);
            return (result_count, filter_ms);
        };
        (partial.count(1 + 2 * number) as usize, partial.count(2 + 2 * number) / 1e6)
    }

    /// Makes a node and all below it count their work. `count` is the number of clauses so far.
    fn wrap(node: &mut Node, query: &Query, count: &mut usize) -> Clause {
        if let Node::Weight(_, inner) = node {
            return Clause::wrap(inner, query, count);
        }
        let (number, (kind, term)) = (*count, describe(node, query));
        *count += 1;
        let children = node.children_mut().iter_mut().map(|it| Clause::wrap(it, query, count));
        let clause = Clause { kind, term, children: children.collect(), number: Some(number) };
        *node = Node::Counted(number, std::mem::take(node).into());
        clause
    }
}

fn describe(node: &Node, query: &Query) -> (&'static str, Option<String>) {
    let word = |term: &usize| query.terms[*term].pattern.text();
    match node {
        Node::All => ("WILDCARD", None),
        Node::And(_) => ("INTERSECT", None),
        Node::Or(any) => (if any.is_empty() { "EMPTY" } else { "UNION" }, None),
        Node::Not(_) => ("NOT", None),
        Node::Optional(_) => ("OPTIONAL", None),
        Node::Weight(_, node) | Node::Counted(_, node) => describe(node, query),
        Node::Term(term) => ("TEXT", Some(word(term))),
        Node::Phrase { slots, .. } => {
            ("TEXT", Some(Vec::from_iter(slots.iter().flatten().map(word)).join(" ")))
        }
        Node::Tags(tags) => {
            ("TAG", Some(Vec::from_iter(tags.clone().map(|at| query.tags[at].1.text())).join("|")))
        }
        Node::Numbers { min, max, .. } => ("NUMERIC", Some(format!("{min:?} - {max:?}"))),
        Node::Circle { .. } => ("GEO", None),
        Node::Shape { .. } => ("GEO-SHAPE", None),
        Node::Missing(_) => ("MISSING", None),
        Node::Keys(_) => ("ID-LIST", None),
        Node::VectorRange(_) => ("METRIC - VECTOR DISTANCE", None),
    }
}
