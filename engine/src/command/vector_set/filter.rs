//! The expressions of FILTER, compiled to postfix order. Redis's parser defines the syntax: it
//! checks only that each operator finds its operands.

use std::borrow::Cow;

use search::Budget;

use super::attributes::{Json, is_space};
use crate::error::{CommandError, c_text};
use crate::limits::FILTER_BYTES_MAX;
use crate::number::parse_f64_leniently;

/// A longer text is no number.
pub(super) const NUMBER_BYTES_MAX: usize = 255;

/// The time of one step or one item of a list, in estimated nanoseconds. A byte takes one.
const STEP_NS: usize = 8;

pub(super) struct Filter<'a> {
    steps: Vec<Token<'a>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    /// A list in the expression.
    Tuple(&'a [Value<'a>]),
    /// A valid array in the attributes.
    Array(&'a [u8]),
}

enum Token<'a> {
    Literal(Value<'a>),
    Tuple(Vec<Value<'a>>),
    Field(&'a [u8]),
    Open,
    Close,
    Operator(Operator),
}

#[derive(Clone, Copy)]
struct Operator {
    precedence: u8,
    action: Action,
}

#[derive(Clone, Copy)]
enum Action {
    Not,
    Numeric(fn(f64, f64) -> f64),
    Logical(fn(bool, bool) -> bool),
    /// Whether the operands must be equal, or must differ.
    Equals(bool),
    In,
}

/// The only operator that groups from the right.
const POWER_PRECEDENCE: u8 = 5;

/// A name comes before the names that are its prefixes.
const OPERATORS: &[(&[&str], u8, Action)] = &[
    (&["!="], 2, Action::Equals(false)),
    (&["!", "not"], 6, Action::Not),
    (&["**"], POWER_PRECEDENCE, Action::Numeric(f64::powf)),
    (&["*"], 4, Action::Numeric(|a, b| a * b)),
    (&["/"], 4, Action::Numeric(|a, b| a / b)),
    (&["%"], 4, Action::Numeric(|a, b| a % b)),
    (&["+"], 3, Action::Numeric(|a, b| a + b)),
    (&["-"], 3, Action::Numeric(|a, b| a - b)),
    (&[">="], 2, Action::Numeric(|a, b| (a >= b).into())),
    (&[">"], 2, Action::Numeric(|a, b| (a > b).into())),
    (&["<="], 2, Action::Numeric(|a, b| (a <= b).into())),
    (&["<"], 2, Action::Numeric(|a, b| (a < b).into())),
    (&["=="], 2, Action::Equals(true)),
    (&["in"], 2, Action::In),
    (&["and", "&&"], 1, Action::Logical(|a, b| a && b)),
    (&["or", "||"], 0, Action::Logical(|a, b| a || b)),
];

impl<'a> Filter<'a> {
    pub(super) fn compile(source: &'a [u8]) -> Result<Filter<'a>, CommandError> {
        if source.len() > FILTER_BYTES_MAX {
            let text = format!("ERR the FILTER expression is longer than {FILTER_BYTES_MAX} bytes");
            return Err(CommandError::from_text(text));
        }
        let text = c_text(source);
        let error = |near: &[u8]| {
            CommandError::from_text(
                [b"ERR syntax error in FILTER expression near: ", near].concat(),
            )
        };
        let (mut lexer, mut tokens) = (Lexer(text), Vec::new());
        while lexer.skip_spaces().is_some() {
            let expects_value =
                matches!(tokens.last(), None | Some(Token::Open | Token::Operator(_)));
            match lexer.token(expects_value) {
                Some(token) => tokens.push(token),
                None if lexer.0.is_empty() && text == source => return Err(error(text)),
                None => return Err(error(lexer.0)),
            }
        }
        to_postfix(tokens).map(|steps| Filter { steps }).ok_or_else(|| error(text))
    }

    /// False if a field is missing, or once the budget is spent. `stack` is reused between calls.
    pub(super) fn accepts<'v>(
        &'v self,
        attributes: &'v [u8],
        stack: &mut Vec<Value<'v>>,
        budget: &mut Budget,
    ) -> bool {
        stack.clear();
        let run = |step: &'v Token<'a>| {
            let value = match step {
                Token::Literal(Value::Text(text)) => Value::Text(Cow::Borrowed(text)),
                Token::Literal(value) => value.clone(),
                Token::Tuple(items) => Value::Tuple(items),
                Token::Field(name) => {
                    budget.spend(attributes.len());
                    Json(attributes).field(name)?
                }
                Token::Operator(operator) => Value::Number(operator.action.apply(stack, budget)?),
                Token::Open | Token::Close => return None,
            };
            stack.push(value);
            budget.spend(STEP_NS);
            (!budget.is_spent()).then_some(())
        };
        self.steps.iter().try_for_each(run).is_some() && stack.last().is_some_and(Value::is_true)
    }
}

/// The shunting-yard algorithm.
fn to_postfix(tokens: Vec<Token<'_>>) -> Option<Vec<Token<'_>>> {
    let (mut steps, mut waiting) = (Vec::new(), Vec::new());
    for token in tokens {
        let precedence_min = match token {
            Token::Operator(it) => it.precedence + u8::from(it.precedence == POWER_PRECEDENCE),
            Token::Close => 0,
            _ => u8::MAX,
        };
        let comes_first =
            |it: &mut _| matches!(it, Token::Operator(it) if it.precedence >= precedence_min);
        steps.extend(std::iter::from_fn(|| waiting.pop_if(comes_first)));
        match token {
            Token::Open | Token::Operator(_) => waiting.push(token),
            Token::Close => _ = waiting.pop()?,
            value => steps.push(value),
        }
    }
    steps.extend(waiting.into_iter().rev());
    let depth = steps.iter().try_fold(0_usize, |depth, step| match step {
        Token::Open => None,
        Token::Operator(Operator { action: Action::Not, .. }) => (depth > 0).then_some(depth),
        Token::Operator(_) => (depth > 1).then(|| depth - 1),
        _ => Some(depth + 1),
    });
    (depth == Some(1)).then_some(steps)
}

impl Action {
    fn apply(self, stack: &mut Vec<Value<'_>>, budget: &mut Budget) -> Option<f64> {
        let right = stack.pop()?;
        let is_true = match self {
            Action::Not => !right.is_true(),
            Action::Numeric(compute) => {
                return Some(compute(stack.pop()?.number(), right.number()));
            }
            Action::Logical(combine) => combine(stack.pop()?.is_true(), right.is_true()),
            Action::Equals(expected) => stack.pop()?.equals(&right) == expected,
            Action::In => right.contains(&stack.pop()?, budget),
        };
        Some(is_true.into())
    }
}

impl Value<'_> {
    fn is_true(&self) -> bool {
        match self {
            Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::Tuple(_) | Value::Array(_) => true,
        }
    }

    fn number(&self) -> f64 {
        match self {
            Value::Number(number) => *number,
            Value::Text(text) if text.eq_ignore_ascii_case(b"nan") => f64::NAN,
            Value::Text(text) => parse_number(text).unwrap_or(0.0),
            Value::Null | Value::Tuple(_) | Value::Array(_) => 0.0,
        }
    }

    fn equals(&self, other: &Value<'_>) -> bool {
        match (self, other) {
            (Value::Text(a), Value::Text(b)) => a == b,
            (Value::Null, it) | (it, Value::Null) => matches!(it, Value::Null),
            _ => self.number() == other.number(),
        }
    }

    fn contains(&self, part: &Value<'_>, budget: &mut Budget) -> bool {
        let mut is_found = false;
        let mut visit = |item: &Value<'_>| {
            budget.spend(STEP_NS);
            is_found = is_found || part.equals(item);
        };
        match (self, part) {
            (Value::Tuple(items), _) => items.iter().for_each(visit),
            (Value::Array(json), _) => _ = Json(json).items(0, &mut visit),
            (Value::Text(text), Value::Text(part)) => {
                budget.spend(text.len());
                return memchr::memmem::find(text, part).is_some();
            }
            _ => {}
        }
        is_found
    }
}

pub(super) fn parse_number(text: &[u8]) -> Option<f64> {
    (text.len() <= NUMBER_BYTES_MAX).then(|| parse_f64_leniently(text))?.map(|(number, _)| number)
}

/// The rest of an expression. After a failure, it begins where Redis reports the error.
struct Lexer<'a>(&'a [u8]);

impl<'a> Lexer<'a> {
    /// Returns the next byte.
    fn skip_spaces(&mut self) -> Option<u8> {
        self.take_while(|_, byte| is_space(byte));
        self.0.first().copied()
    }

    fn take_while(&mut self, belongs: impl Fn(usize, u8) -> bool) -> &'a [u8] {
        let len = self.0.iter().enumerate().take_while(|(at, byte)| belongs(*at, **byte)).count();
        self.0.split_off(..len).unwrap_or_default()
    }

    fn token(&mut self, expects_value: bool) -> Option<Token<'a>> {
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        match self.0 {
            [b'0'..=b'9' | b'"' | b'\'', ..] => self.literal().map(Token::Literal),
            [b'-', b'0'..=b'9', ..] if expects_value => self.literal().map(Token::Literal),
            [b'.', rest @ ..] if rest.first().is_none_or(|byte| is_name(*byte)) => {
                Some(Token::Field(&self.take_while(|at, byte| at == 0 || is_name(byte))[1..]))
            }
            [b'[', ..] => self.tuple().map(Token::Tuple),
            _ => self.word(),
        }
    }

    fn word(&mut self) -> Option<Token<'a>> {
        let belongs = |byte: u8| byte.is_ascii_alphabetic() || b"+-*%/!()<>=|&".contains(&byte);
        if self.0.get(4).is_none_or(|byte| !belongs(*byte)) && self.skip("null") {
            return Some(Token::Literal(Value::Null));
        }
        for (names, precedence, action) in OPERATORS.iter().copied() {
            if names.iter().any(|name| self.skip(name)) {
                return Some(Token::Operator(Operator { precedence, action }));
            }
        }
        let bracket =
            [("(", Token::Open), (")", Token::Close)].into_iter().find(|it| self.skip(it.0));
        bracket.map(|(_, token)| token).or_else(|| {
            self.take_while(|_, byte| belongs(byte));
            None
        })
    }

    fn skip(&mut self, text: &str) -> bool {
        self.0.strip_prefix(text.as_bytes()).inspect(|rest| self.0 = rest).is_some()
    }

    /// A number, or a string. A backslash keeps a quote from ending it, but stays in the text.
    fn literal(&mut self) -> Option<Value<'a>> {
        match *self.0.first()? {
            quote @ (b'"' | b'\'') => {
                let mut rest = Json(self.0);
                let text = rest.quoted(quote);
                self.0 = rest.0;
                text.map(|text| Value::Text(text.into()))
            }
            b'-' | b'0'..=b'9' => {
                let is_part = |byte: &u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E');
                let text =
                    self.take_while(|at, it| at == 0 || at < NUMBER_BYTES_MAX && is_part(&it));
                let is_whole = !self.0.first().is_some_and(is_part);
                parse_number(text).filter(|_| is_whole).map(Value::Number)
            }
            _ => None,
        }
    }

    fn tuple(&mut self) -> Option<Vec<Value<'a>>> {
        let mut items = Vec::new();
        self.skip("[");
        while self.skip_spaces()? != b']' {
            items.push(self.literal()?);
            if self.skip_spaces()? != b']' && !self.skip(",") {
                return None;
            }
        }
        self.skip("]");
        Some(items)
    }
}
