//! The expressions of APPLY and FILTER. An operation on a missing property gives null.

use super::functions::{FUNCTIONS, call};
use super::{OVER_BUDGET, Value};
use crate::limits::{COLUMNS_MAX, DEPTH_MAX, QUERY_BYTES_MAX};
use crate::query::Parameters;
use crate::words::{quote, unsupported};
use crate::{Budget, Result};

#[derive(Debug)]
pub(crate) enum Expression {
    Constant(Value),
    Property(usize),
    /// A function or an operator.
    Call(&'static str, Vec<Expression>),
}

const COMPARISON: u8 = 3;

/// Binary operators and their precedence. None is a prefix of a later one.
const OPERATORS: &[(&str, u8)] = &[
    ("||", 1),
    ("&&", 2),
    ("==", COMPARISON),
    ("!=", COMPARISON),
    ("<=", COMPARISON),
    (">=", COMPARISON),
    ("<", COMPARISON),
    (">", COMPARISON),
    ("+", 4),
    ("-", 4),
    ("*", 5),
    ("/", 5),
    ("%", 5),
    ("^", 6),
];

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    parameters: &'a Parameters<'a>,
    resolve: &'a mut dyn FnMut(&str) -> Result<usize>,
    operands: usize,
}

impl Expression {
    /// `resolve` gives the position of a property in the records.
    pub(crate) fn parse(
        text: &str,
        parameters: &Parameters<'_>,
        resolve: &mut dyn FnMut(&str) -> Result<usize>,
    ) -> Result<Expression> {
        let mut parser = Parser { text, rest: text, parameters, resolve, operands: 0 };
        let expression = parser.binary(0, 0)?;
        if parser.rest.trim().is_empty() { Ok(expression) } else { Err(parser.error()) }
    }

    /// Makes each comparison with a missing property false, as an index's FILTER has it.
    pub(crate) fn requiring_operands(self) -> Expression {
        let Expression::Call(name, arguments) = self else { return self };
        let is_comparison = OPERATORS.contains(&(name, COMPARISON));
        let position = |it: &Expression| match it {
            Expression::Property(at) if is_comparison => Some(*at),
            _ => None,
        };
        let properties: Vec<usize> = arguments.iter().filter_map(position).collect();
        let arguments = arguments.into_iter().map(Expression::requiring_operands).collect();
        properties.into_iter().fold(Expression::Call(name, arguments), |test, at| {
            let exists = Expression::Call("exists", vec![Expression::Property(at)]);
            Expression::Call("&&", vec![exists, test])
        })
    }

    pub(crate) fn evaluate(&self, record: &[Value], budget: &mut Budget) -> Result<Value> {
        let mut of = |it: &Expression| it.evaluate(record, budget);
        let value = match self {
            Expression::Constant(value) => value.clone(),
            Expression::Property(at) => record[*at].clone(),
            Expression::Call(name, arguments) => match (*name, &arguments[..]) {
                ("&&", [a, b]) => Value::of_flag(of(a)?.is_true() && of(b)?.is_true()),
                ("||", [a, b]) => Value::of_flag(of(a)?.is_true() || of(b)?.is_true()),
                ("case", [test, a, b]) => {
                    if of(test)?.is_true() {
                        of(a)?
                    } else {
                        of(b)?
                    }
                }
                ("exists", [Expression::Property(at)]) => Value::of_flag(!record[*at].is_null()),
                _ => {
                    let mut bytes = 0;
                    let values =
                        arguments.iter().map(|it| of(it)?.into_operand().counted(&mut bytes));
                    call(name, &values.collect::<Result<Vec<_>>>()?)?
                }
            },
        };
        budget.spend(2 * value.bytes());
        if budget.is_spent() { Err(OVER_BUDGET.into()) } else { Ok(value) }
    }
}

impl<'a> Parser<'a> {
    /// Parses operators that bind tighter than `outer`.
    fn binary(&mut self, outer: u8, depth: usize) -> Result<Expression> {
        let mut left = self.operand(depth + 1)?;
        while let Some(&(name, level)) =
            OPERATORS.iter().find(|it| it.1 > outer && self.accept(it.0))
        {
            left = Expression::Call(
                name,
                vec![left, self.binary(level - u8::from(name == "^"), depth + 1)?],
            );
        }
        Ok(left)
    }

    fn operand(&mut self, depth: usize) -> Result<Expression> {
        self.operands += 1;
        if depth > DEPTH_MAX || self.operands > COLUMNS_MAX || self.text.len() > QUERY_BYTES_MAX {
            return Err(format!(
                "An expression is limited to {COLUMNS_MAX} operands in {DEPTH_MAX} levels"
            ));
        }
        Ok(match ["(", "!", "-", "+", "@", "$", "\"", "'"].into_iter().find(|it| self.accept(it)) {
            Some("(") => {
                let inner = self.binary(0, depth)?;
                self.accept(")").then_some(inner).ok_or_else(|| self.error())?
            }
            Some("!") => Expression::Call("!", vec![self.operand(depth + 1)?]),
            Some(sign @ ("-" | "+")) => Expression::Call(
                sign,
                vec![Expression::Constant(Value::Number(0.0)), self.operand(depth + 1)?],
            ),
            Some("@") => {
                let name = self.word();
                Expression::Property((self.resolve)(name)?)
            }
            Some("$") => {
                let name = self.word();
                match self.parameters.iter().find(|it| it.0 == name.as_bytes()) {
                    Some((_, value)) if value.len() <= 1024 => {
                        Expression::Constant(Value::Text(value.to_vec()))
                    }
                    Some(_) => {
                        return Err(format!(
                            "The parameter `{name}` is too long for an expression"
                        ));
                    }
                    None => return Err(format!("No such parameter `{name}`")),
                }
            }
            Some(mark) => Expression::Constant(Value::Text(self.string(mark)?.into())),
            None => match self.word() {
                "NULL" => Expression::Constant(Value::Null),
                name if self.accept("(") => self.function(name, depth)?,
                number => {
                    Expression::Constant(Value::Number(number.parse().map_err(|_| self.error())?))
                }
            },
        })
    }

    fn function(&mut self, name: &str, depth: usize) -> Result<Expression> {
        let known = FUNCTIONS.iter().find_map(|(names, counts)| {
            Some((names.split(' ').find(|it| it.eq_ignore_ascii_case(name))?, counts))
        });
        let (name, counts) = known.ok_or_else(|| unsupported(&format!("The function `{name}`")))?;
        let mut arguments = Vec::new();
        while !self.accept(")") {
            if !arguments.is_empty() && !self.accept(",") {
                return Err(self.error());
            }
            arguments.push(self.binary(0, depth)?);
        }
        match counts.contains(&arguments.len()) {
            true => Ok(Expression::Call(name, arguments)),
            false => Err(format!("Invalid number of arguments for function '{name}'")),
        }
    }

    fn string(&mut self, mark: &str) -> Result<String> {
        let (mut signs, mut text) = (self.rest.chars(), String::new());
        while let Some(sign) = signs.next() {
            if mark.starts_with(sign) {
                self.rest = signs.as_str();
                return Ok(text);
            }
            text.extend(if sign == '\\' { signs.next() } else { Some(sign) });
        }
        Err(self.error())
    }

    /// A name or a number.
    fn word(&mut self) -> &'a str {
        let text = self.rest;
        let is_exponent = |at: usize| {
            text.starts_with(|it: char| it.is_ascii_digit()) && text[..at].ends_with(['e', 'E'])
        };
        let end = text.char_indices().find(|&(at, sign)| {
            !(sign.is_alphanumeric()
                || "_.".contains(sign)
                || "+-".contains(sign) && is_exponent(at))
        });
        let word;
        (word, self.rest) = text.split_at(end.map_or(text.len(), |(at, _)| at));
        word
    }

    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn error(&self) -> String {
        format!(
            "Syntax error at offset {} near '{}'",
            self.text.len() - self.rest.len(),
            quote(self.rest.as_bytes())
        )
    }
}
