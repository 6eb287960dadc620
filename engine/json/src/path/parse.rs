//! The parser of paths. It never backtracks, so its time is linear.

use super::functions::Function;
use super::{Expression, Form, Relation, Segment, Selector};
use crate::build::Builder;
use crate::error::{Error, Result};
use crate::limits::{PATH_BYTES_MAX, PATH_NESTING_MAX};
use crate::location::{Location, Step};
use crate::value::{Number, Text, Value};

/// Each with whether it is negated. An operator comes before its prefixes.
const RELATIONS: [(&str, Relation, bool); 15] = [
    ("==", Relation::Equal, false),
    ("!=", Relation::Equal, true),
    ("<=", Relation::LessOrEqual, false),
    ("<", Relation::Less, false),
    (">=", Relation::GreaterOrEqual, false),
    (">", Relation::Greater, false),
    ("=~", Relation::Matches, false),
    ("in", Relation::In, false),
    ("nin", Relation::In, true),
    ("subsetof", Relation::SubsetOf, false),
    ("anyof", Relation::AnyOf, false),
    ("noneof", Relation::AnyOf, true),
    ("sizeof", Relation::Size, false),
    ("size", Relation::Size, false),
    ("empty", Relation::Empty, false),
];

/// The bytes of a name without quotes.
static IN_NAME: [bool; 256] = {
    let (mut table, mut at) = ([true; 256], 0_u8);
    while at < 128 {
        table[at as usize] = at.is_ascii_alphanumeric()
            || matches!(at, b'-' | b'_' | b'`' | b'+' | b'#' | b'%' | b'$' | b'^' | b'/' | b':');
        at += 1;
    }
    table
};

#[inline]
pub(super) fn is_legacy(text: &[u8]) -> bool {
    let is_rooted =
        |text: &[u8]| matches!(text, [b'$'] | [b'$', b'.' | b'[' | b'~', ..] | [b'(', ..]);
    match text {
        _ if is_rooted(text) => false,
        [b'-' | b'+', rest @ ..] => !is_rooted(rest.trim_ascii_start()),
        _ => !is_call(text),
    }
}

/// The fast path for `$.name[1].name` in ASCII.
#[inline]
pub(super) fn fixed(text: &[u8], is_legacy: bool) -> Option<Location> {
    let mut location = Location::default();
    let mut rest = match text {
        b"$" | b"." => return Some(location),
        _ if text.is_empty() || text.len() > PATH_BYTES_MAX => return None,
        _ if is_legacy => text,
        _ => text.strip_prefix(b"$")?,
    };
    while let Some((&first, after)) = rest.split_first() {
        if first == b'[' {
            let (digits, after) = after.split_at(span(after, |byte| byte.is_ascii_digit()));
            if !matches!(digits, [_] | [b'1'..=b'9', ..]) || digits.len() > 9 {
                return None;
            }
            let index = digits.iter().fold(0, |high, digit| high * 10 + (digit - b'0') as usize);
            location.push(Step::Index(index));
            rest = after.strip_prefix(b"]")?;
            continue;
        }
        match first {
            b'.' => rest = after,
            _ if rest.len() < text.len() => return None,
            _ => {}
        }
        let len = span(rest, |byte| byte.is_ascii() && IN_NAME[byte as usize]);
        location.push(Step::Name(rest.split_off(..len).filter(|_| len > 0)?));
    }
    Some(location)
}

pub(super) fn general(text: &[u8], is_legacy: bool) -> Result<Form> {
    if text.len() > PATH_BYTES_MAX {
        return Err(Error::Syntax(format!("ERR a path has {PATH_BYTES_MAX} bytes at most").into()));
    }
    let text = str::from_utf8(text).map_err(|error| expected(error.valid_up_to(), "UTF-8"))?;
    let prefix = match is_legacy {
        true if text.starts_with('.') => "$",
        true => "$.",
        false => "",
    };
    let whole = [prefix, text].concat();
    let mut parser = Parser { rest: &whole, len: text.len(), depth: 0, deepest: 0 };
    let expression = parser.sum()?;
    if parser.peek().is_some() {
        return Err(parser.expected("one of the following: '.', '[', the end of the path"));
    }
    Ok(match expression {
        Expression::Query { is_absolute: true, segments } if segments.is_empty() => {
            Form::Fixed(Location::default())
        }
        Expression::Query { is_absolute: true, segments } => Form::Query(segments),
        _ => Form::Computed(Box::new(expression)),
    })
}

struct Parser<'a> {
    rest: &'a str,
    /// Of the client's text.
    len: usize,
    depth: usize,
    /// The greatest depth in the current operand. An operator or method that wraps it adds one.
    deepest: usize,
}

impl<'a> Parser<'a> {
    fn segments(&mut self) -> Result<Vec<Segment>> {
        let mut segments = Vec::new();
        // `@name` is short for `@.name`.
        let is_operator = RELATIONS.iter().any(|(word, ..)| self.is_at(word));
        if !is_operator && self.rest.starts_with(|it: char| it.is_ascii_alphanumeric() || it == '_')
        {
            segments.push(Segment { descends: false, selectors: vec![self.name()?] });
        }
        while matches!(self.peek(), Some(b'.' | b'[')) && !self.is_at_method() {
            let descends = self.eat("..");
            if !descends {
                self.eat(".");
            }
            let selectors = if self.eat("[") {
                let selectors = self.list(",", Parser::selector)?;
                self.expect("]")?;
                selectors
            } else if self.eat("*") {
                vec![Selector::Wildcard]
            } else {
                vec![self.name()?]
            };
            segments.push(Segment { descends, selectors });
        }
        Ok(segments)
    }

    fn name(&mut self) -> Result<Selector> {
        match self.take_while(|byte| IN_NAME[byte as usize]) {
            "" => Err(self.expected("a name, '*' or '['")),
            name => Ok(Selector::Name(name.into())),
        }
    }

    fn selector(&mut self) -> Result<Selector> {
        if self.eat("*") {
            return Ok(Selector::Wildcard);
        }
        if self.eat("?") {
            return self.nested(Parser::condition).map(Selector::Filter);
        }
        if matches!(self.peek(), Some(b'"' | b'\'')) {
            return self.string().map(Selector::Name);
        }
        let start = self.integer()?;
        if !self.eat(":") {
            let index = start.map(Selector::Index);
            return index.ok_or_else(|| self.expected("a string, an index, a slice, '*' or '?'"));
        }
        let end = self.integer()?;
        let step = if self.eat(":") { self.integer()? } else { None };
        Ok(Selector::Slice { start, end, step: step.unwrap_or(1) })
    }

    /// Saturates.
    fn integer(&mut self) -> Result<Option<i64>> {
        let sign = if self.eat("-") { -1 } else { 1 };
        let digits = self.take_while(|byte| byte.is_ascii_digit());
        match digits.as_bytes() {
            [] if sign > 0 => Ok(None),
            [] | [b'0', _, ..] => Err(self.expected("an integer without leading zeros")),
            _ => Ok(Some(sign * digits.parse().unwrap_or(i64::MAX))),
        }
    }

    fn condition(&mut self) -> Result<Expression> {
        let join = |mut operands: Vec<Expression>, join: fn(_) -> _| match operands.len() {
            1 => operands.swap_remove(0),
            _ => join(operands),
        };
        let all = |this: &mut Self| Ok(join(this.list("&&", Parser::test)?, Expression::All));
        Ok(join(self.list("||", all)?, Expression::Any))
    }

    fn test(&mut self) -> Result<Expression> {
        if self.eat("!") {
            return Ok(Expression::Not(Box::new(self.nested(Parser::test)?)));
        }
        let left = self.sum()?;
        let Some((_, relation, is_negated)) = RELATIONS.iter().find(|it| self.eat(it.0)) else {
            return Ok(left);
        };
        let test = Expression::Compare(*relation, Box::new([left, self.sum()?]));
        Ok(if *is_negated { Expression::Not(Box::new(test)) } else { test })
    }

    fn sum(&mut self) -> Result<Expression> {
        self.chain(&["+", "-"], |this| this.chain(&["*", "/", "%"], Parser::factor))
    }

    fn chain(
        &mut self,
        operators: &[&str],
        operand: fn(&mut Self) -> Result<Expression>,
    ) -> Result<Expression> {
        let outer = std::mem::replace(&mut self.deepest, self.depth);
        let mut left = operand(self)?;
        while let Some(operator) = operators.iter().find(|it| self.eat(it)) {
            let operands = vec![left, operand(self)?];
            left = self.wrap(Function::Arithmetic(operator.as_bytes()[0]), operands)?;
        }
        self.deepest = self.deepest.max(outer);
        Ok(left)
    }

    fn factor(&mut self) -> Result<Expression> {
        self.peek();
        let is_number = matches!(self.rest.as_bytes(), [b'-', b'0'..=b'9', ..]);
        let sign = [("-", -1), ("+", 1)].into_iter().find(|it| !is_number && self.eat(it.0));
        let mut operand = self.primary()?;
        if self.eat("~") {
            operand = self.wrap(Function::Keys, vec![operand])?;
        } else {
            while self.is_at_method() {
                self.eat(".");
                operand = self.call(vec![operand])?;
            }
        }
        match sign {
            Some((_, sign)) => self.wrap(Function::Sign(sign), vec![operand]),
            None => Ok(operand),
        }
    }

    fn primary(&mut self) -> Result<Expression> {
        let is_absolute = self.eat("$");
        if is_absolute || self.eat("@") {
            Ok(Expression::Query { is_absolute, segments: self.segments()? })
        } else if self.eat("(") {
            let inner = self.nested(Parser::condition)?;
            self.expect(")").map(|()| inner)
        } else if is_call(self.rest.as_bytes()) {
            self.call(Vec::new())
        } else {
            let mut builder = Builder::default();
            self.literal(&mut builder)?;
            Ok(Expression::Literal(builder.finish()))
        }
    }

    /// `arguments` has the receiver of a method.
    fn call(&mut self, mut arguments: Vec<Expression>) -> Result<Expression> {
        let name = self.take_while(is_in_word);
        self.expect("(")?;
        if !self.eat(")") {
            arguments.extend(self.nested(|this| this.list(",", Parser::sum))?);
            self.expect(")")?;
        }
        let function = Function::find(name, arguments.len())
            .ok_or_else(|| self.expected("a known function with its number of arguments"))?;
        self.wrap(function, arguments)
    }

    fn literal(&mut self, builder: &mut Builder) -> Result {
        let is_object = self.eat("{");
        if is_object || self.eat("[") {
            let open = if is_object { builder.open_object() } else { builder.open_array() }?;
            let item = |this: &mut Self| {
                if is_object {
                    builder.push(Value::String(Text::new(&this.string()?)))?;
                    this.expect(":")?;
                }
                this.nested(|this| this.literal(builder))
            };
            if !matches!(self.peek(), Some(b'}' | b']')) {
                self.list(",", item)?;
            }
            self.expect(if is_object { "}" } else { "]" })?;
            return builder.close(open);
        }
        match self.peek() {
            Some(b'"' | b'\'') => builder.push(Value::String(Text::new(&self.string()?))),
            _ if self.eat("true") => builder.push(Value::Bool(true)),
            _ if self.eat("false") => builder.push(Value::Bool(false)),
            _ if self.eat("null") => builder.push(Value::Null),
            _ => builder.push(Value::Number(self.number()?)),
        }
    }

    fn number(&mut self) -> Result<Number> {
        let bytes = self.rest.as_bytes();
        let continues = |at: usize| match bytes[at] {
            b'+' | b'-' => at == 0 || matches!(bytes[at - 1], b'e' | b'E'),
            b'.' | b'e' | b'E' => matches!(bytes.get(at + 1), Some(b'0'..=b'9' | b'+' | b'-')),
            byte => byte.is_ascii_digit(),
        };
        let len = (0..bytes.len()).take_while(|at| continues(*at)).count();
        let number = crate::parse(&bytes[..len], None).ok().and_then(|it| it.value().as_number());
        let number = number.ok_or_else(|| self.expected("'@', '$', a literal or a function"))?;
        self.rest = &self.rest[len..];
        Ok(number)
    }

    fn string(&mut self) -> Result<String> {
        let Some(quote @ (b'"' | b'\'')) = self.peek() else {
            return Err(self.expected("a string"));
        };
        self.rest = &self.rest[1..];
        let mut text = String::new();
        loop {
            text.push_str(self.take_while(|byte| byte != quote && byte != b'\\'));
            let (len, unescaped) = match self.rest.as_bytes() {
                [] | [b'\\'] => return Err(self.expected("a closing quote")),
                [b'\\', next, ..] if *next == quote => (2, Some(quote as char)),
                [b'\\', b'"', ..] => (2, None),
                [b'\\', b'u', b'd' | b'D', b'8'..=b'f', ..] => (12, self.unescape(12)),
                [b'\\', b'u', ..] => (6, self.unescape(6)),
                [b'\\', ..] => (2, self.unescape(2)),
                _ => break,
            };
            text.push(unescaped.ok_or_else(|| self.expected("a valid escape"))?);
            self.rest = &self.rest[len..];
        }
        self.rest = &self.rest[1..];
        Ok(text)
    }

    /// The character of the JSON escape in the next `len` bytes.
    fn unescape(&self, len: usize) -> Option<char> {
        serde_json::from_str(&["\"", self.rest.get(..len)?, "\""].concat()).ok()
    }

    fn list<T>(
        &mut self,
        separator: &str,
        mut item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.depth += 1;
        self.reach(self.depth)?;
        let result = parse(self);
        self.depth -= 1;
        result
    }

    fn wrap(&mut self, function: Function, arguments: Vec<Expression>) -> Result<Expression> {
        self.reach(self.deepest + 1).map(|()| Expression::Call(function, arguments))
    }

    fn reach(&mut self, depth: usize) -> Result {
        self.deepest = self.deepest.max(depth);
        match depth > PATH_NESTING_MAX {
            true => Err(self.expected(&format!("at most {PATH_NESTING_MAX} levels of nesting"))),
            false => Ok(()),
        }
    }

    /// Skips white space.
    fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.bytes().next()
    }

    fn is_at_method(&mut self) -> bool {
        self.peek() == Some(b'.') && is_call(&self.rest.as_bytes()[1..])
    }

    /// A word must be whole.
    fn is_at(&self, token: &str) -> bool {
        let is_word = |text: &str| text.bytes().next().is_some_and(is_in_word);
        self.rest.strip_prefix(token).is_some_and(|after| !is_word(token) || !is_word(after))
    }

    fn eat(&mut self, token: &str) -> bool {
        let is_found = self.peek() == token.bytes().next() && self.is_at(token);
        if is_found {
            self.rest = &self.rest[token.len()..];
        }
        is_found
    }

    fn expect(&mut self, token: &str) -> Result {
        if self.eat(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    /// `accepts` must treat all bytes beyond ASCII alike.
    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(span(self.rest.as_bytes(), accepts));
        self.rest = rest;
        taken
    }

    fn expected(&self, what: &str) -> Error {
        expected(self.len.saturating_sub(self.rest.len()), what)
    }
}

#[cold]
fn expected(position: usize, what: &str) -> Error {
    Error::Syntax(format!("Error occurred at position {position}, expected {what}").into())
}

fn is_call(text: &[u8]) -> bool {
    text.first().is_some_and(u8::is_ascii_alphabetic)
        && text[span(text, is_in_word)..].trim_ascii_start().starts_with(b"(")
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

#[inline]
fn span(text: &[u8], accepts: impl Fn(u8) -> bool) -> usize {
    text.iter().position(|byte| !accepts(*byte)).unwrap_or(text.len())
}
