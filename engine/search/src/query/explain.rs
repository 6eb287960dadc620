//! FT.EXPLAIN: prints a query as an indented tree.

use super::{ANY, Node, ONE, Pattern, Query, Term};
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
        let (name, lines) =
            (|field: &usize| &schema.fields[*field].name, |it| self.lines(schema, it));
        let term = |term: &usize| describe_term(schema, &self.terms[*term]);
        match node {
            Node::All | Node::VectorRange => vec!["<WILDCARD>".into()],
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
            Node::Tags { field, patterns } => {
                block(&format!("TAG:@{} ", name(field)), patterns.iter().map(describe))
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
    let names = schema.fields.iter().enumerate().filter(|(bit, _)| fields >> bit & 1 == 1);
    let names: Vec<&str> = names.map(|(_, field)| field.name.as_str()).collect();
    let scope = if *fields == u128::MAX { String::new() } else { format!("@{}:", names.join("|")) };
    let word = format!("{scope}{}", describe(pattern));
    let Some(stem) = stem else { return vec![word] };
    block(
        &format!("{scope}UNION "),
        [word, format!("{scope}+{}(expanded)", String::from_utf8_lossy(stem))],
    )
}

fn describe(pattern: &Pattern) -> String {
    let text = |bytes: &[u8]| {
        let shown = bytes.iter().map(|byte| match *byte {
            ANY => b'*',
            ONE => b'?',
            byte => byte,
        });
        String::from_utf8_lossy(&shown.collect::<Vec<_>>()).into_owned()
    };
    match pattern {
        Pattern::Exact(word) => text(word),
        Pattern::Glob(glob) => format!("WILDCARD{{{}}}", text(glob)),
        Pattern::Fuzzy(word, _) => format!("FUZZY{{{}}}", text(word)),
    }
}

fn block(title: &str, lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let lines = lines.into_iter().map(|line| format!("  {line}"));
    [format!("{title}{{")].into_iter().chain(lines).chain(["}".into()]).collect()
}
