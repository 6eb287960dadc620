//! FT.EXPLAIN: prints a query as an indented tree.

use super::{Node, Pattern, Query, Term};
use crate::schema::Schema;

impl Query {
    pub fn explain(&self, schema: &Schema) -> Vec<String> {
        self.ranges.iter().chain(&self.vector).fold(
            self.lines(schema, &self.root),
            |lines, vector| {
                let bound = vector
                    .neighbors
                    .map_or(format!("radius {}", vector.radius), |k| format!("K={k}"));
                block(&format!("VECTOR @{} {bound} ", schema.fields[vector.field].name), lines)
            },
        )
    }

    fn lines(&self, schema: &Schema, node: &Node) -> Vec<String> {
        let name = |field: &usize| &schema.fields[*field].name;
        let lines = |it| self.lines(schema, it);
        let term = |term: &usize| describe_term(schema, &self.terms[*term]);
        match node {
            Node::All => vec!["<WILDCARD>".into()],
            Node::Counted(_, node) => lines(node),
            Node::VectorRange(at) => {
                let range = &self.nested_ranges[*at];
                vec![format!("VECTOR @{} radius {}", name(&range.field), range.radius)]
            }
            Node::Shape { field, query } => {
                vec![format!("GEOSHAPE @{} {:?}", name(field), query.relation)]
            }
            Node::And(all) => block("INTERSECT ", all.iter().flat_map(lines)),
            Node::Or(any) if any.is_empty() => vec!["<empty>".into()],
            Node::Or(any) => block("UNION ", any.iter().flat_map(lines)),
            Node::Not(node) => block("NOT", lines(node)),
            Node::Optional(node) => block("OPTIONAL", lines(node)),
            Node::Weight(weight, node) => block(&format!("WEIGHT {weight} "), lines(node)),
            Node::Term(number) => term(number),
            Node::Phrase { slots, slop: 0, in_order: true } => {
                block("EXACT ", slots.iter().flatten().flat_map(term))
            }
            Node::Phrase { slots, slop, in_order } => block(
                &format!("INTERSECT slop={slop} inorder={in_order} "),
                slots.iter().flatten().flat_map(term),
            ),
            Node::Tags(tags) => {
                let tags = &self.tags[tags.clone()];
                block(&format!("TAG:@{} ", name(&tags[0].0)), tags.iter().map(|it| describe(&it.1)))
            }
            Node::Numbers { field, min, max } => {
                vec![format!("NUMERIC {{{min:?} <= @{} <= {max:?}}}", name(field))]
            }
            Node::Circle { field, center, meters } => vec![format!(
                "GEO {}:{{{},{} --> {meters} m}}",
                name(field),
                center.longitude,
                center.latitude
            )],
            Node::Missing(field) => vec![format!("ISMISSING{{{}}}", name(field))],
            Node::Keys(keys) => {
                block("IDS ", keys.iter().map(|key| key.escape_ascii().to_string()))
            }
        }
    }
}

fn describe_term(schema: &Schema, Term { pattern, fields, stem, .. }: &Term) -> Vec<String> {
    let names = schema.fields.iter().filter(|field| fields & field.bit() != 0);
    let names: Vec<&str> = names.map(|field| field.name.as_str()).collect();
    let scope = if *fields == u128::MAX { String::new() } else { format!("@{}:", names.join("|")) };
    let word = format!("{scope}{}", describe(pattern));
    let Some(stem) = stem else { return vec![word] };
    block(
        &format!("{scope}UNION "),
        [word, format!("{scope}+{}(expanded)", String::from_utf8_lossy(stem))],
    )
}

fn describe(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Exact(_) => pattern.text(),
        Pattern::Glob(_) => format!("WILDCARD{{{}}}", pattern.text()),
        Pattern::Fuzzy(..) => format!("FUZZY{{{}}}", pattern.text()),
    }
}

fn block(title: &str, lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let lines = lines.into_iter().map(|line| format!("  {line}"));
    [format!("{title}{{")].into_iter().chain(lines).chain(["}".into()]).collect()
}
