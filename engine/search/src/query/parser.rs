//! Parses operators and text. `fields` has the clauses of the other field types.
//!
//! A part of a query that has only stop words is `None`.

use super::{ANY, Node, ONE, Options, Pattern, Query, Term};
use crate::Result;
use crate::limits::{CLAUSES_MAX, DEPTH_MAX, PATTERN_BYTES_MAX, QUERY_BYTES_MAX};
use crate::schema::{Flag, Schema};
use crate::tokens::{Token, is_word_byte, lowercase, phonetic_code, stem, take_word, words};
use crate::words::{quote, unsupported};

pub(super) struct Parser<'a> {
    pub schema: &'a Schema,
    pub options: &'a Options<'a>,
    text: &'a [u8],
    pub rest: &'a [u8],
    pub query: Query,
    depth: usize,
    clauses: usize,
    parameter_bytes: usize,
}

impl Query {
    pub(crate) fn parse(schema: &Schema, text: &[u8], options: &Options<'_>) -> Result<Query> {
        if text.len() > QUERY_BYTES_MAX {
            return Err(format!("A query is limited to {QUERY_BYTES_MAX} bytes"));
        }
        let mut parser = Parser {
            schema,
            options,
            text,
            rest: text,
            query: Query::default(),
            depth: 0,
            clauses: 0,
            parameter_bytes: 0,
        };
        let mut root = parser.expression(options.fields, false)?.unwrap_or(Node::NOTHING);
        if root.remove_ranges() < parser.query.ranges.len() {
            return Err(unsupported("VECTOR_RANGE under `|`, `-` or `~`"));
        }
        if parser.accept("=>") {
            parser.nearest_neighbors()?;
        }
        parser.query.vector = parser.query.ranges.pop();
        // These would reject candidates that an approximate search has already counted.
        if let Some(knn) = parser.query.vector.as_mut().filter(|it| it.neighbors.is_some()) {
            knn.is_exact |= !parser.query.ranges.is_empty();
        }
        if parser.peek().is_some() {
            return Err(parser.syntax_error());
        }
        Ok(Query { root: with_proximity(root, options.slop, options.in_order)?, ..parser.query })
    }
}

impl<'a> Parser<'a> {
    /// `is_text` ends the expression before the next field name.
    fn expression(&mut self, fields: u128, is_text: bool) -> Result<Option<Node>> {
        if self.options.dialect == 1 {
            return self.expression_of_dialect_1(fields, is_text);
        }
        let (mut alternatives, mut current) = (None, None);
        while !self.is_at_end(is_text) {
            if self.accept("|") {
                alternatives = join(alternatives, current.take(), Node::or);
            }
            current = join(current, self.clause(fields)?, Node::and);
        }
        Ok(join(alternatives, current, Node::or))
    }

    /// Adjacent plain words bind tightest, then `|`, then the blank between other clauses.
    /// So `@tenant:{x} a b|c` is `@tenant:{x} ((a b)|c)`.
    fn expression_of_dialect_1(&mut self, fields: u128, is_text: bool) -> Result<Option<Node>> {
        let mut all = None;
        while !self.is_at_end(is_text) {
            self.accept("|");
            let mut operands = self.words_or_clause(fields)?;
            if !self.is_at_end(is_text) && self.peek() == Some(b'|') {
                let mut any = operands.drain(..).reduce(Node::and);
                while !self.is_at_end(is_text) && self.accept("|") {
                    let next = self.words_or_clause(fields)?.into_iter().reduce(Node::and);
                    any = join(any, next, Node::or);
                }
                operands.extend(any);
            }
            all = all.into_iter().chain(operands).reduce(Node::and);
        }
        Ok(all)
    }

    /// Adjacent plain words, or one clause of another kind.
    fn words_or_clause(&mut self, fields: u128) -> Result<Vec<Node>> {
        let is_word = self.is_at_plain_word();
        let mut nodes = Vec::from_iter(self.clause(fields)?);
        while is_word && self.is_at_plain_word() {
            nodes.extend(self.clause(fields)?);
        }
        Ok(nodes)
    }

    /// The operand of `-`, `~` or a text field. In dialect 1 it extends over all following text.
    pub fn operand(&mut self, fields: u128) -> Result<Option<Node>> {
        let is_greedy = self.options.dialect == 1 && self.peek().is_some() && !self.is_at_field();
        if is_greedy { self.expression(fields, true) } else { self.clause(fields) }
    }

    fn clause(&mut self, fields: u128) -> Result<Option<Node>> {
        self.depth += 1;
        self.count_clause()?;
        let first_term = self.query.terms.len();
        let mut node = match self.peek() {
            _ if self.accept("-") => self.operand(fields)?.map(|node| Node::Not(node.into())),
            _ if self.accept("~") => self.operand(fields)?.map(|node| Node::Optional(node.into())),
            _ if self.accept("(") => {
                let node = self.expression(fields, false)?;
                self.expect(")")?;
                node
            }
            _ if self.accept("ismissing(") => Some(self.missing()?),
            Some(b'@') => self.field_clause(fields)?,
            Some(b'"' | b'\'') => self.phrase(fields)?,
            _ => self.word(fields)?,
        };
        let (mut slop, mut in_order, mut weight) = (None, false, None);
        let mut phonetic = None;
        for (name, value) in self.attributes()? {
            let invalid = || format!("Invalid value ({}) for `{name}`", quote(value));
            match name.as_str() {
                "slop" => slop = Some(quote(value).parse().map_err(|_| invalid())?),
                "inorder" => {
                    in_order = quote(value).to_lowercase().parse().map_err(|_| invalid())?
                }
                "phonetic" => {
                    phonetic = Some(quote(value).to_lowercase().parse().map_err(|_| invalid())?)
                }
                "weight" => {
                    weight = Some(
                        quote(value)
                            .parse()
                            .ok()
                            .filter(|it| (0.0..=1e9).contains(it))
                            .ok_or_else(invalid)?,
                    )
                }
                _ => return Err(unsupported(&format!("The attribute `{name}`"))),
            }
        }
        if let Some(is_on) = phonetic {
            self.set_phonetic(first_term, is_on)?;
        }
        node = node.map(|node| with_proximity(node, slop, in_order)).transpose()?;
        self.depth -= 1;
        Ok(match weight {
            Some(weight) => node.map(|node| Node::Weight(weight, node.into())),
            None => node,
        })
    }

    fn word(&mut self, fields: u128) -> Result<Option<Node>> {
        let pattern = if let Some(glob) = self.wildcard(lowercase)? {
            glob
        } else {
            let distance = (0..3).take_while(|_| self.accept("%")).count();
            let is_suffix = distance == 0 && self.accept("*");
            let word = match self.rest.first() {
                Some(b'$') => lowercase(self.parameter()?),
                Some(byte) if is_word_byte(*byte) => take_word(&mut self.rest),
                _ if is_suffix => return Ok(Some(Node::All)),
                _ => return Err(self.syntax_error()),
            };
            (0..distance).try_for_each(|_| self.expect("%"))?;
            let is_prefix = self.rest.starts_with(b"*") && self.accept("*");
            // The hyphen in `covid-19` is no negation.
            if let [b'-', b'0'..=b'9', ..] = self.rest {
                self.accept("-");
            }
            if distance > 0 {
                Pattern::Fuzzy(word, distance)
            } else {
                affixed(word, is_suffix, is_prefix)
            }
        };
        Ok(self.add_term(pattern, fields, !self.options.is_verbatim)?.map(Node::Term))
    }

    fn phrase(&mut self, fields: u128) -> Result<Option<Node>> {
        let (text, mut terms) = (self.quoted()?, Vec::new());
        if text.is_empty() {
            self.check_empty(fields)?;
        }
        for word in words(text).chain(text.is_empty().then(Token::new)) {
            self.count_clause()?;
            terms.extend(self.add_term(Pattern::Exact(word), fields, false)?);
        }
        Ok(match terms[..] {
            [] => None,
            [term] => Some(Node::Term(term)),
            _ => Some(Node::Phrase { terms, slop: 0, in_order: true }),
        })
    }

    fn add_term(&mut self, pattern: Pattern, fields: u128, stems: bool) -> Result<Option<usize>> {
        let stem = match &pattern {
            Pattern::Exact(word)
                if self.schema.stopwords.contains(word) && !self.options.keeps_stopwords =>
            {
                return Ok(None);
            }
            Pattern::Exact(word) if stems => Some(stem(word, self.options.language)),
            Pattern::Fuzzy(word, _) if word.len() > PATTERN_BYTES_MAX => {
                return Err(self.error("Pattern too long"));
            }
            _ => None,
        };
        let is_stem_enough = stem.is_some()
            && self.options.language == self.schema.language
            && self.schema.language_field.is_none()
            && fields & self.schema.mask(|it| it.has(Flag::NoStem)) == 0;
        let sound = match &pattern {
            Pattern::Exact(word) if stems && self.is_phonetic(fields) => phonetic_code(word),
            _ => None,
        };
        self.query.terms.push(Term { pattern, fields, stem, is_stem_enough, sound });
        Ok(Some(self.query.terms.len() - 1))
    }

    fn is_phonetic(&self, fields: u128) -> bool {
        fields & self.schema.mask(|it| it.is_phonetic) != 0
    }

    /// The attribute `$phonetic`, for the terms from `first` on.
    fn set_phonetic(&mut self, first: usize, is_on: bool) -> Result<()> {
        if !is_on {
            self.query.terms[first..].iter_mut().for_each(|it| it.sound = None);
        } else if !self.query.terms[first..].iter().all(|it| self.is_phonetic(it.fields)) {
            return Err("field does not support phonetics".into());
        }
        Ok(())
    }

    /// `w'a?b*'`, if that comes next.
    pub fn wildcard(&mut self, normalize: impl Fn(&[u8]) -> Token) -> Result<Option<Pattern>> {
        if !(self.rest.starts_with(b"w'") && self.accept("w")) {
            return Ok(None);
        }
        let text = match self.quoted()? {
            [b'$', name @ ..] => self.look_up(name)?,
            text => text,
        };
        if text.len() > PATTERN_BYTES_MAX {
            return Err(self.error("Pattern too long"));
        }
        let mut bytes = normalize(text).into_iter();
        let glob = std::iter::from_fn(|| match bytes.next()? {
            b'\\' => bytes.next(),
            b'*' => Some(ANY),
            b'?' => Some(ONE),
            byte => Some(byte),
        });
        Ok(Some(Pattern::Glob(glob.collect())))
    }

    /// `=>{$name: value; …}`, if that comes next. Names are in lower case.
    pub fn attributes(&mut self) -> Result<Vec<(String, &'a [u8])>> {
        let (before, mut attributes) = (self.rest, Vec::new());
        if !(self.accept("=>") && self.accept("{")) {
            self.rest = before;
            return Ok(attributes);
        }
        while !self.accept("}") {
            self.expect("$")?;
            let name = quote(self.bare_word()?).to_lowercase();
            self.expect(":")?;
            attributes.push((name, self.value()?));
            self.accept(";");
        }
        Ok(attributes)
    }

    /// A word, a number or a parameter.
    pub fn value(&mut self) -> Result<&'a [u8]> {
        self.rest = self.rest.trim_ascii_start();
        if self.rest.starts_with(b"$") {
            return self.parameter();
        }
        Some(self.take_while(|byte| is_word_byte(byte) || b"+-.".contains(&byte)))
            .filter(|it| !it.is_empty())
            .ok_or_else(|| self.syntax_error())
    }

    pub fn parameter(&mut self) -> Result<&'a [u8]> {
        self.expect("$")?;
        let name = self.bare_word()?;
        self.look_up(name)
    }

    fn look_up(&mut self, name: &[u8]) -> Result<&'a [u8]> {
        let value = self.options.parameter(name)?;
        self.parameter_bytes += value.len();
        if self.parameter_bytes > 2 * QUERY_BYTES_MAX {
            Err(self.error("Parameters too long"))
        } else {
            Ok(value)
        }
    }

    /// Escapes are left in.
    pub fn bare_word(&mut self) -> Result<&'a [u8]> {
        Some(self.take_while(is_word_byte))
            .filter(|it| !it.is_empty())
            .ok_or_else(|| self.syntax_error())
    }

    /// The text between the next byte and its repetition. Escapes are left in.
    pub fn quoted(&mut self) -> Result<&'a [u8]> {
        let mark = self.rest.split_off_first().copied();
        let text = self.take_while(|byte| Some(byte) != mark);
        self.rest.split_off_first().map(|_| text).ok_or_else(|| self.syntax_error())
    }

    /// An escaped byte always passes.
    pub fn take_while(&mut self, passes: impl Fn(u8) -> bool) -> &'a [u8] {
        let mut len = 0;
        while let Some(byte) = self.rest.get(len).filter(|byte| passes(**byte)) {
            len += if *byte == b'\\' { 2 } else { 1 };
        }
        self.rest.split_off(..len.min(self.rest.len())).unwrap_or_default()
    }

    /// Skips blanks, and punctuation that has no meaning.
    pub fn peek(&mut self) -> Option<u8> {
        loop {
            let (&byte, rest) = self.rest.split_first()?;
            if is_word_byte(byte)
                || b"()[]{}|-~@\"*%$:".contains(&byte)
                || self.rest.starts_with(b"=>")
                || byte == b'\'' && self.is_at_quotation()
            {
                return Some(byte);
            }
            self.rest = rest;
        }
    }

    pub fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        let is_next = self
            .rest
            .get(..token.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(token.as_bytes()));
        is_next && self.rest.split_off(..token.len()).is_some()
    }

    pub fn expect(&mut self, token: &str) -> Result<()> {
        if self.accept(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Tells an opening single quote from an apostrophe.
    fn is_at_quotation(&self) -> bool {
        let before = self.text[..self.text.len() - self.rest.len()].last();
        !before.is_some_and(|byte| is_word_byte(*byte)) && self.rest[1..].contains(&b'\'')
    }

    fn is_at_end(&mut self, is_text: bool) -> bool {
        matches!(self.peek(), None | Some(b')' | b'=')) || is_text && self.is_at_field()
    }

    /// Whether a word or a parameter comes next, and is no pattern or function.
    fn is_at_plain_word(&mut self) -> bool {
        self.peek();
        let start = self.rest;
        self.accept("$");
        let word = self.take_while(is_word_byte);
        let is_plain = match std::mem::replace(&mut self.rest, start).first() {
            Some(b'*') => false,
            Some(b'\'') => word != b"w",
            Some(b'(') => !word.eq_ignore_ascii_case(b"ismissing"),
            _ => true,
        };
        is_plain && !word.is_empty()
    }

    fn is_at_field(&self) -> bool {
        self.rest.iter().find(|byte| !b"|-~( \t\n".contains(byte)) == Some(&b'@')
    }

    pub fn count_clause(&mut self) -> Result<()> {
        self.clauses += 1;
        match () {
            () if self.depth > DEPTH_MAX => {
                Err(self.error(&format!("Query nested over {DEPTH_MAX} levels")))
            }
            () if self.clauses > CLAUSES_MAX => {
                Err(self.error(&format!("Query has over {CLAUSES_MAX} clauses")))
            }
            () => Ok(()),
        }
    }

    pub fn check_empty(&self, fields: u128) -> Result<()> {
        match fields & self.schema.mask(|it| it.has(Flag::IndexEmpty)) {
            0 => Err(
                "Use `INDEXEMPTY` in field creation in order to index and query for empty strings"
                    .into(),
            ),
            _ => Ok(()),
        }
    }

    pub fn syntax_error(&self) -> String {
        self.error("Syntax error")
    }

    /// Names the position, and the word before it.
    pub fn error(&self, what: &str) -> String {
        let offset = self.text.len() - self.rest.len();
        let word =
            self.text[..offset].rsplit(|byte| !is_word_byte(*byte)).find(|it| !it.is_empty());
        format!("{what} at offset {offset} near {}", quote(word.unwrap_or(self.rest)))
    }
}

/// A word with wildcards before it, after it, both or neither.
pub(super) fn affixed(word: Token, is_suffix: bool, is_prefix: bool) -> Pattern {
    if !is_suffix && !is_prefix {
        return Pattern::Exact(word);
    }
    Pattern::Glob(
        is_suffix.then_some(ANY).into_iter().chain(word).chain(is_prefix.then_some(ANY)).collect(),
    )
}

fn join(a: Option<Node>, b: Option<Node>, operator: fn(Node, Node) -> Node) -> Option<Node> {
    match (a, b) {
        (Some(a), Some(b)) => Some(operator(a, b)),
        (a, b) => a.or(b),
    }
}

/// Turns the terms of each intersection into a phrase.
fn with_proximity(node: Node, slop: Option<u32>, in_order: bool) -> Result<Node> {
    let each = |all: Vec<Node>| {
        all.into_iter().map(|it| with_proximity(it, slop, in_order)).collect::<Result<Vec<_>>>()
    };
    Ok(match node {
        _ if slop.is_none() && !in_order => node,
        Node::And(mut all) => {
            let mut terms = Vec::new();
            all.retain(|node| {
                if let Node::Term(term) = node {
                    terms.push(*term);
                    false
                } else {
                    true
                }
            });
            let is_term = |it: &Node| matches!(it, Node::Term(_));
            let has_terms = |it: &Node| matches!(it, Node::Or(any) if any.iter().any(is_term));
            if !terms.is_empty() && all.iter().any(has_terms) {
                return Err(unsupported("SLOP or INORDER between a term and a union"));
            }
            if !terms.is_empty() {
                all.push(Node::Phrase { terms, slop: slop.unwrap_or(u32::MAX), in_order });
            }
            Node::And(each(all)?)
        }
        Node::Or(any) => Node::Or(each(any)?),
        Node::Not(node) => Node::Not(with_proximity(*node, slop, in_order)?.into()),
        node => node,
    })
}
