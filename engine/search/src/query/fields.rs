//! Parses the clauses that name a field: tags, numbers, places, shapes and vectors.

use super::dialect_1::Binding;
use super::parser::{Parser, affixed, check_empty};
use super::{Node, Pattern};
use crate::Result;
use crate::limits::{RESULTS_MAX, VECTOR_CLAUSES_MAX};
use crate::schema::{FieldKind, Flag};
use crate::shape::{RELATIONS, Shape, ShapeQuery};
use crate::source::Point;
use crate::tokens::{is_word_byte, unescape};
use crate::vector::VectorQuery;
use crate::words::{Words, parse_number, quote, unsupported};

const UNITS: &[(&str, f64)] = &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];

impl Parser<'_> {
    pub(crate) fn field_clause(&mut self, scope: u128) -> Result<Option<Node>> {
        let mut fields = vec![self.field_name()?];
        while self.accept("|") {
            fields.push(self.field_name()?);
        }
        let operator = ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|it| self.accept(it));
        if operator.is_none() {
            self.expect(":")?;
        }
        let node = match (fields[0], operator, self.rest.trim_ascii_start().first()) {
            (Some(field), Some(operator), _) => self.comparison(field, operator)?,
            (Some(field), _, Some(b'{')) if fields.len() == 1 => self.tags(field)?,
            (Some(field), _, Some(b'[')) if fields.len() == 1 => self.range(field)?,
            (None, _, Some(b'{' | b'[')) => {
                self.take_while(|byte| !b"}]".contains(&byte));
                self.rest.split_off_first().ok_or_else(|| self.syntax_error())?;
                Node::NOTHING
            }
            _ => {
                fields.iter().flatten().try_for_each(|field| self.check_type(*field, "TEXT"))?;
                let bits = fields.iter().flatten().map(|field| self.schema.fields[*field].bit());
                return self.operand(scope & bits.fold(0, |a, b| a | b), Binding::Clause);
            }
        };
        Ok(Some(node))
    }

    /// After `ismissing(`.
    pub(super) fn missing(&mut self) -> Result<Node> {
        let field = self.field_name()?.ok_or_else(|| self.error("Unknown field"))?;
        self.expect(")")?;
        match &self.schema.fields[field] {
            it if it.has(Flag::IndexMissing) => Ok(Node::Missing(field)),
            it => Err(format!(
                "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                it.name
            )),
        }
    }

    /// After `=>`.
    pub(crate) fn nearest_neighbors(&mut self) -> Result<()> {
        self.expect("[")?;
        self.expect("KNN")?;
        let count = Words(&[self.value()?]).number_in("KNN", 0, RESULTS_MAX)?;
        let field = self.field_name()?.ok_or_else(|| self.error("Unknown field"))?;
        self.vector(field, Some(count), f64::INFINITY)
    }

    /// The rest of a vector clause, from its parameter on.
    fn vector(&mut self, field: usize, neighbors: Option<usize>, radius: f64) -> Result<()> {
        let definition = &self.schema.fields[field];
        let FieldKind::Vector(kind) = &definition.kind else {
            return Err(self.error("Expected a VECTOR field"));
        };
        let mut query = VectorQuery::new(field, kind, self.parameter()?)?;
        query.neighbors = neighbors;
        query.radius = radius;
        query.alias = neighbors.map(|_| format!("__{}_score", definition.name));
        let mut options = Vec::new();
        while !self.accept("]") {
            options.push((quote(self.bare_word()?).to_lowercase(), self.value()?));
        }
        for (name, value) in options.into_iter().chain(self.attributes()?) {
            let mut value = Words(std::slice::from_ref(&value));
            match name.as_str() {
                "as" | "yield_distance_as" => query.alias = Some(value.text("AS")?.into()),
                "ef_runtime" => query.effort = value.number_in("EF_RUNTIME", 1, RESULTS_MAX)?,
                "hybrid_policy" => {
                    query.is_exact |=
                        value.choice("HYBRID_POLICY", &[("ADHOC_BF", true), ("BATCHES", false)])?
                }
                // These only tune Redis's search for the same result.
                "epsilon" | "batch_size" | "shard_k_ratio" => {
                    _ = value.number_in(&name, 0.0, 1e9)?
                }
                _ => return Err(unsupported(&format!("The vector option `{name}`"))),
            }
        }
        if let Some(field) = query.alias.as_ref().and_then(|alias| self.schema.field(alias)) {
            return Err(format!("Property `{}` already exists in schema", field.name));
        }
        self.query.ranges.push(query);
        if self.query.further_ranges().count() > VECTOR_CLAUSES_MAX {
            Err(self.error("Too many vector clauses"))
        } else {
            Ok(())
        }
    }

    fn tags(&mut self, field: usize) -> Result<Node> {
        self.check_type(field, "TAG")?;
        self.expect("{")?;
        let first = self.query.tags.len();
        while self.query.tags.len() == first || self.accept("|") {
            self.count_clause()?;
            let pattern = self.tag(field)?;
            self.query.tags.push((field, pattern));
        }
        self.expect("}")?;
        self.check_tags_end()?;
        Ok(Node::Tags(first..self.query.tags.len()))
    }

    fn tag(&mut self, field: usize) -> Result<Pattern> {
        let (definition, is_suffix) = (&self.schema.fields[field], self.accept("*"));
        if let Some(glob) = self.wildcard(|text| definition.normalize_tag(text))? {
            return Ok(glob);
        }
        let is_quoted = matches!(self.rest.first(), Some(b'"' | b'\''));
        let tag = if is_quoted { unescape(self.quoted()?) } else { self.unquoted_tag()? };
        let is_prefix = self.accept("*");
        // An empty parameter, as from a blank form field, matches nothing instead.
        if tag.is_empty() && (is_quoted || is_suffix || is_prefix) {
            check_empty(definition.has(Flag::IndexEmpty))?;
        }
        Ok(affixed(definition.normalize_tag(&tag), is_suffix, is_prefix))
    }

    /// Words and parameters. The blanks between them are part of the tag.
    fn unquoted_tag(&mut self) -> Result<Vec<u8>> {
        let mut tag = Vec::new();
        let mut blanks = &[][..];
        let start_len = self.rest.len();
        while self.rest.first().is_some_and(|byte| !b"|{}*".contains(byte)) {
            let name = self.rest.strip_prefix(b"$").unwrap_or_default();
            let name = name.split(|byte| !is_word_byte(*byte)).next().unwrap_or_default();
            // After the first word, a `$` without such a parameter is text.
            let is_parameter = self.rest.starts_with(b"$")
                && (self.rest.len() == start_len || self.options.parameter(name).is_ok());
            let word = match is_parameter {
                true => self.parameter()?,
                false => self.take_while(|it| !b"|{}*".contains(&it) && !it.is_ascii_whitespace()),
            };
            tag.extend_from_slice(blanks);
            tag.extend(unescape(word));
            blanks = self.take_while(|byte| byte.is_ascii_whitespace());
        }
        if self.rest.len() == start_len { Err(self.syntax_error()) } else { Ok(tag) }
    }

    fn range(&mut self, field: usize) -> Result<Node> {
        self.expect("[")?;
        if self.accept("VECTOR_RANGE") {
            let radius = Words(&[self.value()?]).number_in("VECTOR_RANGE", 0.0, f64::INFINITY)?;
            let node = Node::VectorRange(self.query.ranges.len());
            return self.vector(field, None, radius).map(|()| node);
        }
        if let FieldKind::GeoShape { is_flat } = self.schema.fields[field].kind {
            return self.shape(field, is_flat);
        }
        if RELATIONS.iter().any(|it| self.accept(it.0)) {
            return Err(self.error("Expected a GEOSHAPE field"));
        }
        let mut bounds = Vec::new();
        while !self.accept("]") && bounds.len() < 5 {
            bounds.push(self.bound()?);
            self.accept(",");
        }
        let bounds: Vec<&[u8]> = bounds.iter().map(Vec::as_slice).collect();
        self.check_type(field, if bounds.len() == 4 { "GEO" } else { "NUMERIC" })?;
        match bounds[..] {
            [min @ max] | [min, max] => {
                Node::numbers(field, min, max).map_err(|why| self.error(&why))
            }
            [_, _, _, _] => Node::circle(field, &mut Words(&bounds)),
            _ => Err(self.syntax_error()),
        }
    }

    /// After `[`.
    fn shape(&mut self, field: usize, is_flat: bool) -> Result<Node> {
        let relation = RELATIONS.iter().find(|it| self.accept(it.0)).map(|it| it.1);
        let relation =
            relation.ok_or_else(|| self.error("Syntax error: Expecting a geoshape predicate"))?;
        if !self.rest.trim_ascii_start().starts_with(b"$") {
            return Err(self.error("Syntax error: Expecting the shape as a $parameter"));
        }
        let shape = Shape::parse(self.parameter()?, is_flat)
            .map_err(|why| format!("Error querying geoshape index: {why}"))?;
        self.expect("]")?;
        Ok(Node::Shape { field, query: ShapeQuery::new(relation, shape).into() })
    }

    /// A value, which may follow `(` and a sign.
    fn bound(&mut self) -> Result<Vec<u8>> {
        let [is_open, is_negative, _] = ["(", "-", "+"].map(|it| self.accept(it));
        let (sign, digits): (&[u8], _) = match self.value()? {
            [b'-', digits @ ..] if is_negative => (b"", digits),
            [b'+', digits @ ..] if is_negative => (b"-", digits),
            digits => (if is_negative { b"-" } else { b"" }, digits),
        };
        Ok([&b"("[..usize::from(is_open)], sign, digits].concat())
    }

    fn comparison(&mut self, field: usize, operator: &str) -> Result<Node> {
        self.check_type(field, "NUMERIC")?;
        let number = parse_number(&self.bound()?).ok_or_else(|| self.syntax_error())?;
        let (min, max) = match operator {
            ">" if number == f64::INFINITY => return Ok(Node::NOTHING),
            "<" if number == f64::NEG_INFINITY => return Ok(Node::NOTHING),
            ">" => (number.next_up(), f64::INFINITY),
            ">=" => (number, f64::INFINITY),
            "<" => (f64::NEG_INFINITY, number.next_down()),
            "<=" => (f64::NEG_INFINITY, number),
            _ => (number, number),
        };
        let node = Node::Numbers { field, min, max };
        Ok(if operator == "!=" { Node::Not(node.into()) } else { node })
    }

    /// In dialect 1 an unknown field is `None`, and matches nothing.
    fn field_name(&mut self) -> Result<Option<usize>> {
        self.accept("@");
        match self.schema.position(&String::from_utf8_lossy(&unescape(self.bare_word()?))) {
            None if self.options.dialect > 1 => Err(self.error("Unknown field")),
            field => Ok(field),
        }
    }

    fn check_type(&self, field: usize, wanted: &str) -> Result<()> {
        match self.options.dialect == 1 || self.schema.fields[field].type_name() == wanted {
            true => Ok(()),
            false => Err(self.error(&format!("Expected a {wanted} field"))),
        }
    }
}

impl Node {
    /// A bound that starts with `(` is exclusive.
    pub(crate) fn numbers(field: usize, min: &[u8], max: &[u8]) -> Result<Node> {
        let parse = |text: &[u8], inward: fn(f64) -> f64| {
            let number = if let [b'(', rest @ ..] = text {
                parse_number(rest).map(inward)
            } else {
                parse_number(text)
            };
            number.ok_or_else(|| format!("Invalid numeric value ({})", quote(text)))
        };
        let (lowest, highest) = (parse(min, f64::next_up)?, parse(max, f64::next_down)?);
        // No number lies beyond an infinity.
        let excludes =
            |text: &[u8], end: f64| text.strip_prefix(b"(").and_then(parse_number) == Some(end);
        if excludes(min, f64::INFINITY) || excludes(max, f64::NEG_INFINITY) {
            return Ok(Node::NOTHING);
        }
        Ok(Node::Numbers { field, min: lowest, max: highest })
    }

    /// Takes a longitude, a latitude, a radius and its unit.
    pub(crate) fn circle(field: usize, words: &mut Words<'_>) -> Result<Node> {
        let center = Point::new(words.number("<lon>")?, words.number("<lat>")?)
            .ok_or("Invalid GeoFilter lat/lon")?;
        let meters = words.number_in("<radius>", 0.0, f64::INFINITY)?
            * words.choice("The distance unit", UNITS)?;
        Ok(Node::Circle { field, center, meters })
    }
}
