//! Parses operators and text. `fields` has the clauses of the other field types, and `dialect_1`
//! the operators of the default dialect.
//!
//! A part of a query that has only stop words is `None`.

use super::dialect_1::Binding;
use super::proximity::with_proximity;
use super::{ANY, Expansions, Node, ONE, Options, Pattern, Query, Term};
use crate::Result;
use crate::limits::{CLAUSES_MAX, DEPTH_MAX, PATTERN_BYTES_MAX, QUERY_BYTES_MAX};
use crate::schema::{Flag, Schema};
use crate::tokens::{
    Token, is_word_byte, lowercase, phonetic_code, query_stem, stem, take_word, unescape, words,
};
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
        parser.query.root = parser.expression(options.fields, None)?.unwrap_or(Node::NOTHING);
        parser.query.sort_ranges();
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
        let root = with_proximity(parser.query.root, options.slop, options.in_order)?;
        Ok(Query { has_scored_tags: root.has_positive_tags(), root, ..parser.query })
    }
}

impl<'a> Parser<'a> {
    /// `first` is a clause that is parsed already.
    fn expression(&mut self, fields: u128, first: Option<Option<Node>>) -> Result<Option<Node>> {
        if self.options.dialect == 1 {
            return self.bound_expression(fields, Binding::Loosest, first);
        }
        let (mut alternatives, mut current) = (None, first.flatten());
        while !self.is_at_end() {
            if self.accept("|") {
                alternatives = join(alternatives, current.take(), Node::or);
            }
            current = join(current, self.clause(fields)?, Node::and);
        }
        Ok(join(alternatives, current, Node::or))
    }

    /// The operand of `-`, `~` or a text field. It may be several clauses.
    pub(super) fn operand(&mut self, fields: u128, operator: Binding) -> Result<Option<Node>> {
        if self.options.dialect == 1 {
            return self.bound_expression(fields, operator, None);
        }
        let mut all = self.clause(fields)?;
        while self.is_at_tight_clause() {
            all = join(all, self.clause(fields)?, Node::and);
        }
        Ok(all)
    }

    /// In Redis, numbers, patterns and parameters bind to the clause before them, and do so tighter
    /// than operators. So `-a b*` negates both.
    fn is_at_tight_clause(&mut self) -> bool {
        let (next, start) = (self.peek(), self.rest);
        let number_len = self.number_len();
        let has_text = match next {
            Some(b'"' | b'\'') => self.quoted().is_ok(),
            _ => !self.take_while(is_word_byte).is_empty(),
        };
        let is_prefix = std::mem::replace(&mut self.rest, start).starts_with(b"*") && has_text;
        is_prefix
            || number_len > 0
            || start.starts_with(b"w'")
            || matches!(start, [b'$' | b'%', ..] | [b'*', _, ..])
    }

    /// The length of the number that comes next, or 0 if a longer word or anything else does.
    /// As in Redis, `-7` and `3.5` are one term each, which only escaped text has.
    pub(crate) fn number_len(&self) -> usize {
        let (text, has_plus) = (self.rest, self.options.dialect > 1);
        let is = |at: usize, bytes: &[u8]| text.get(at).is_some_and(|it| bytes.contains(it));
        let after_sign = |at| at + usize::from(is(at, b"-") || has_plus && is(at, b"+"));
        let after_digits = |at: usize| {
            let count = text.iter().skip(at).take_while(|it| it.is_ascii_digit()).count();
            (count > 0).then_some(at + count)
        };
        let ends_word = |at: usize| !text.get(at).is_some_and(|it| is_word_byte(*it));
        let start = after_sign(0);
        let Some(end) = after_digits(start) else {
            let is_infinity = text[start..].starts_with(b"inf") && ends_word(start + 3);
            return if is_infinity { start + 3 } else { 0 };
        };
        let end = after_digits(end + 1).filter(|_| is(end, b".")).unwrap_or(end);
        let end = after_digits(after_sign(end + 1)).filter(|_| is(end, b"eE")).unwrap_or(end);
        if ends_word(end) || !text[..end].iter().all(|it| is_word_byte(*it)) { end } else { 0 }
    }

    /// Takes a word or a number, in lower case.
    fn take_term(&mut self) -> Token {
        match self.number_len() {
            0 => take_word(&mut self.rest),
            len => lowercase(self.rest.split_off(..len).unwrap_or_default()),
        }
    }

    /// The terms of a phrase. Only dialect 1 has numbers there.
    fn terms_of(&mut self, text: &'a [u8]) -> Vec<Token> {
        if self.options.dialect > 1 {
            return words(text).collect();
        }
        let (outer, mut terms) = (std::mem::replace(&mut self.rest, text), Vec::new());
        while let [byte, rest @ ..] = self.rest {
            match is_word_byte(*byte) || self.number_len() > 0 {
                true => terms.extend(Some(self.take_term()).filter(|it| !it.is_empty())),
                false => self.rest = rest,
            }
        }
        self.rest = outer;
        terms
    }

    pub(super) fn clause(&mut self, fields: u128) -> Result<Option<Node>> {
        self.depth += 1;
        self.count_clause()?;
        let first_term = self.query.terms.len();
        let node = match self.peek() {
            _ if self.number_len() == 0 && self.accept("-") => {
                self.operand(fields, Binding::Not)?.map(|node| Node::Not(node.into()))
            }
            _ if self.accept("~") => {
                self.operand(fields, Binding::Optional)?.map(|node| Node::Optional(node.into()))
            }
            Some(b'(') => self.parenthesized(fields)?,
            _ if self.accept("ismissing(") => Some(self.missing()?),
            Some(b'@') => self.field_clause(fields)?,
            Some(b'"' | b'\'') => self.phrase(fields, false)?,
            _ if self.options.dialect == 1 => self.adjacent_words(fields)?,
            _ => self.word(fields)?,
        };
        self.depth -= 1;
        self.with_attributes(node, first_term)
    }

    /// Query builders nest a pair of parentheses for each operand, as in `((a|b)|c)`. Such a chain
    /// is read in a loop, and only the depth of its result is limited.
    fn parenthesized(&mut self, fields: u128) -> Result<Option<Node>> {
        let mut open = 0;
        let mut first = None;
        let first_term = self.query.terms.len();
        while self.peek() == Some(b'(') && self.accept("(") {
            self.count_clause()?;
            open += 1;
        }
        let outer_depth = self.depth;
        for level in (0..open).rev() {
            let node = self.expression(fields, first)?;
            self.expect(")")?;
            if self.depth + node.as_ref().map_or(0, Node::leftmost_depth) > DEPTH_MAX {
                return Err(self.too_deep());
            }
            let rest_len = self.rest.len();
            first = Some(if level > 0 { self.with_attributes(node, first_term)? } else { node });
            // Attributes visit all that came before, so they count as a level.
            self.depth += usize::from(self.rest.len() < rest_len);
        }
        self.depth = outer_depth;
        // Chains in the operands of a chain add up. Other levels have up to four nodes each.
        match first.flatten() {
            Some(node) if open > 1 && node.depth() > 4 * DEPTH_MAX => Err(self.too_deep()),
            node => Ok(node),
        }
    }

    /// Applies `=>{…}`, if that comes next, to a clause with the terms from `first_term` on.
    fn with_attributes(&mut self, node: Option<Node>, first_term: usize) -> Result<Option<Node>> {
        let mut slop = None;
        let mut in_order = false;
        let mut weight = None;
        let mut phonetic = None;
        for (name, value) in self.attributes()? {
            let invalid = || format!("Invalid value ({}) for `{name}`", quote(value));
            match name.as_str() {
                "slop" if value == b"-1" => slop = None,
                "slop" => slop = Some(quote(value).parse().map_err(|_| invalid())?),
                "inorder" => in_order = parse_flag(value).ok_or_else(invalid)?,
                "phonetic" => phonetic = Some(parse_flag(value).ok_or_else(invalid)?),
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
        let node = node.map(|node| with_proximity(node, slop, in_order)).transpose()?;
        Ok(node.map(|node| match (weight, node) {
            // As in Redis, a clause has one weight: the outermost.
            (Some(weight), Node::Weight(_, node)) => Node::Weight(weight, node),
            (Some(weight), node) => Node::Weight(weight, node.into()),
            (None, node) => node,
        }))
    }

    pub(super) fn word(&mut self, fields: u128) -> Result<Option<Node>> {
        let glob = if self.options.dialect > 1 { self.wildcard(lowercase)? } else { None };
        let pattern = if let Some(glob) = glob {
            glob
        } else {
            let distance = (0..3).take_while(|_| self.accept("%")).count();
            let is_suffix = distance == 0 && self.accept("*");
            let word = match self.rest.first() {
                Some(b'$') => lowercase(&unescape(self.parameter()?)),
                Some(b'"' | b'\'') if is_suffix && self.options.dialect > 1 => {
                    return self.phrase(fields, true);
                }
                Some(byte) if is_word_byte(*byte) || self.number_len() > 0 => self.take_term(),
                _ if is_suffix => return Ok(Some(Node::All)),
                _ => return Err(self.syntax_error()),
            };
            (0..distance).try_for_each(|_| self.expect("%"))?;
            let is_prefix = self.rest.starts_with(b"*") && self.accept("*");
            if distance > 0 {
                Pattern::Fuzzy(word, distance)
            } else {
                affixed(word, is_suffix, is_prefix)
            }
        };
        Ok(self.add_term(pattern, fields, self.options.expansions)?.map(Node::Term))
    }

    /// Quoted text with a `*` before or after it is one pattern.
    fn phrase(&mut self, fields: u128, is_suffix: bool) -> Result<Option<Node>> {
        let (text, mut terms) = (self.quoted()?, Vec::new());
        let is_prefix = self.options.dialect > 1 && self.rest.starts_with(b"*") && self.accept("*");
        if is_prefix || is_suffix {
            let pattern = affixed(lowercase(&unescape(text)), is_suffix, is_prefix);
            return Ok(self.add_term(pattern, fields, Expansions::NONE)?.map(Node::Term));
        }
        if text.is_empty() && fields != u128::MAX {
            check_empty(fields & self.schema.mask(|it| it.has(Flag::IndexEmpty)) != 0)?;
        }
        for word in self.terms_of(text).into_iter().chain(text.is_empty().then(Token::new)) {
            self.count_clause()?;
            terms.extend(self.add_term(Pattern::Exact(word), fields, Expansions::NONE)?);
        }
        Ok(match terms[..] {
            [] => None,
            [term] => Some(Node::Term(term)),
            _ => {
                let slots = terms.into_iter().map(|term| vec![term]).collect();
                Some(Node::Phrase { slots, slop: 0, in_order: true })
            }
        })
    }

    fn add_term(
        &mut self,
        pattern: Pattern,
        fields: u128,
        Expansions { stems, sounds, synonyms: takes_synonyms }: Expansions,
    ) -> Result<Option<usize>> {
        let (language, mut is_stem_indexed) = (self.options.language, false);
        let stem = match &pattern {
            Pattern::Exact(word) if self.is_stopword(word) => return Ok(None),
            Pattern::Exact(word) if stems => {
                let wanted = query_stem(word, language);
                is_stem_indexed = wanted == stem(word, language);
                Some(wanted)
            }
            Pattern::Fuzzy(word, _) if word.len() > PATTERN_BYTES_MAX => {
                return Err(self.error("Pattern too long"));
            }
            _ => None,
        };
        let is_stem_enough = is_stem_indexed
            && language == self.schema.language
            && self.schema.language_field.is_none()
            && fields & self.schema.mask(|it| it.has(Flag::NoStem)) == 0;
        let sound = match &pattern {
            Pattern::Exact(word) if sounds && self.is_phonetic(fields) => phonetic_code(word),
            _ => None,
        };
        self.query.terms.push(Term {
            pattern,
            fields,
            stem,
            is_stem_enough,
            sound,
            takes_synonyms,
            synonyms: Vec::new(),
        });
        Ok(Some(self.query.terms.len() - 1))
    }

    pub(crate) fn is_stopword(&self, word: &[u8]) -> bool {
        !self.options.keeps_stopwords && self.schema.stopwords.contains(word)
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
    pub(super) fn wildcard(
        &mut self,
        normalize: impl Fn(&[u8]) -> Token,
    ) -> Result<Option<Pattern>> {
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
    pub(super) fn attributes(&mut self) -> Result<Vec<(String, &'a [u8])>> {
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
    pub(super) fn value(&mut self) -> Result<&'a [u8]> {
        self.rest = self.rest.trim_ascii_start();
        if self.rest.starts_with(b"$") {
            return self.parameter();
        }
        Some(self.take_while(|byte| is_word_byte(byte) || b"+-.".contains(&byte)))
            .filter(|it| !it.is_empty())
            .ok_or_else(|| self.syntax_error())
    }

    pub(super) fn parameter(&mut self) -> Result<&'a [u8]> {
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
    pub(crate) fn bare_word(&mut self) -> Result<&'a [u8]> {
        Some(self.take_while(is_word_byte))
            .filter(|it| !it.is_empty())
            .ok_or_else(|| self.syntax_error())
    }

    /// The text between the next byte and its repetition. Escapes are left in.
    pub(super) fn quoted(&mut self) -> Result<&'a [u8]> {
        let mark = self.rest.split_off_first().copied();
        let text = self.take_while(|byte| Some(byte) != mark);
        self.rest.split_off_first().map(|_| text).ok_or_else(|| self.syntax_error())
    }

    /// An escaped byte always passes.
    pub(super) fn take_while(&mut self, passes: impl Fn(u8) -> bool) -> &'a [u8] {
        let mut len = 0;
        while let Some(byte) = self.rest.get(len).filter(|byte| passes(**byte)) {
            len += if *byte == b'\\' { 2 } else { 1 };
        }
        self.rest.split_off(..len.min(self.rest.len())).unwrap_or_default()
    }

    /// Skips blanks, and punctuation that has no meaning.
    pub(super) fn peek(&mut self) -> Option<u8> {
        loop {
            let (&byte, rest) = self.rest.split_first()?;
            if is_word_byte(byte)
                || b"()[]{}|-~@\"*%$:".contains(&byte)
                || self.rest.starts_with(b"=>")
                || byte == b'+' && self.number_len() > 0
                || byte == b'\'' && self.options.dialect > 1 && self.is_at_quotation()
            {
                return Some(byte);
            }
            self.rest = rest;
        }
    }

    pub(super) fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        let is_next = self
            .rest
            .get(..token.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(token.as_bytes()));
        is_next && self.rest.split_off(..token.len()).is_some()
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<()> {
        if self.accept(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Tells an opening single quote from an apostrophe.
    fn is_at_quotation(&self) -> bool {
        let before = self.text[..self.text.len() - self.rest.len()].last();
        !before.is_some_and(|byte| is_word_byte(*byte)) && self.rest[1..].contains(&b'\'')
    }

    pub(super) fn is_at_end(&mut self) -> bool {
        matches!(self.peek(), None | Some(b')' | b'='))
    }

    fn too_deep(&self) -> String {
        self.error(&format!("Query nested over {DEPTH_MAX} levels"))
    }

    pub(crate) fn count_clause(&mut self) -> Result<()> {
        self.clauses += 1;
        match () {
            () if self.depth > DEPTH_MAX => Err(self.too_deep()),
            () if self.clauses > CLAUSES_MAX => {
                Err(self.error(&format!("Query has over {CLAUSES_MAX} clauses")))
            }
            () => Ok(()),
        }
    }

    pub(crate) fn syntax_error(&self) -> String {
        self.error("Syntax error")
    }

    /// Names the position, and the word before it.
    pub(super) fn error(&self, what: &str) -> String {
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

/// Fails for the empty string unless its field has INDEXEMPTY.
pub(super) fn check_empty(is_indexed: bool) -> Result<()> {
    let error = "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";
    if is_indexed { Ok(()) } else { Err(error.into()) }
}

fn parse_flag(value: &[u8]) -> Option<bool> {
    match &value.to_ascii_lowercase()[..] {
        b"true" | b"1" => Some(true),
        b"false" | b"0" => Some(false),
        _ => None,
    }
}

pub(super) fn join(
    a: Option<Node>,
    b: Option<Node>,
    operator: fn(Node, Node) -> Node,
) -> Option<Node> {
    match (a, b) {
        (Some(a), Some(b)) => Some(operator(a, b)),
        (a, b) => a.or(b),
    }
}
