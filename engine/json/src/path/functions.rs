//! The functions of RFC 9535, and RedisJSON's further functions and arithmetic. An argument of the
//! wrong type gives Nothing.

use super::filter::Term;
use super::select::Walk;
use crate::build::{Builder, Packed};
use crate::error::Result;
use crate::value::{Number, Text, Value};

#[derive(Clone, Copy, Debug)]
pub(super) enum Function {
    Length,
    Count,
    Value,
    Match {
        is_whole: bool,
    },
    /// One of `+-*/%`.
    Arithmetic(u8),
    Sign(i64),
    Abs,
    Round(fn(f64) -> f64),
    Aggregate(fn(&[f64]) -> f64),
    /// Without a position, the second argument gives it.
    Index(Option<i64>),
    Concat,
    Keys,
    Append,
}

impl Function {
    pub(super) fn find(name: &str, arguments: usize) -> Option<Function> {
        Some(match (name, arguments) {
            ("length", 1) => Function::Length,
            ("count", 1) => Function::Count,
            ("value", 1) => Function::Value,
            ("match" | "search", 2) => Function::Match { is_whole: name == "match" },
            ("abs", 1) => Function::Abs,
            ("ceiling", 1) => Function::Round(f64::ceil),
            ("floor", 1) => Function::Round(f64::floor),
            ("sum", 1) => Function::Aggregate(|all| all.iter().sum()),
            ("min", 1) => Function::Aggregate(|all| all.iter().copied().fold(f64::MAX, f64::min)),
            ("max", 1) => Function::Aggregate(|all| all.iter().copied().fold(f64::MIN, f64::max)),
            ("avg", 1) => Function::Aggregate(mean),
            ("stddev", 1) => Function::Aggregate(standard_deviation),
            ("first", 1) => Function::Index(Some(0)),
            ("last", 1) => Function::Index(Some(-1)),
            ("index", 2) => Function::Index(None),
            ("concat", 1..) => Function::Concat,
            ("keys", 1) => Function::Keys,
            ("append", 2) => Function::Append,
            _ => return None,
        })
    }
}

impl Walk<'_, '_> {
    /// The parser has checked the number of arguments.
    #[inline(never)]
    pub(super) fn call<'e>(
        &mut self,
        function: Function,
        arguments: &[Term<'_>],
    ) -> Result<Term<'e>> {
        self.budget.spend(4)?;
        let first = &arguments[0];
        let number = |at: usize| arguments[at].single()?.as_number();
        let count = |count: usize| Number::from(count as u64);
        let result = match (function, first) {
            (Function::Count, _) | (Function::Length, Term::List(_)) => {
                Some(count(first.values().count()))
            }
            (Function::Length, _) => self.length(first.single().unwrap_or(Value::Null))?.map(count),
            (Function::Value, _) => {
                let mut values = first.values();
                return self.copy(values.next().filter(|_| values.next().is_none()));
            }
            (Function::Match { is_whole }, _) => {
                return Ok(Term::Logical(match (first.single(), arguments[1].single()) {
                    (Some(Value::String(text)), Some(Value::String(pattern))) => {
                        self.patterns.is_match(pattern, is_whole, text, self.budget)?
                    }
                    _ => false,
                }));
            }
            (Function::Arithmetic(operator), _) => {
                number(0).zip(number(1)).and_then(|(a, b)| calculate(operator, a, b))
            }
            (Function::Sign(sign), _) => {
                number(0).and_then(|it| calculate(b'*', it, Number::Signed(sign)))
            }
            (Function::Abs, _) => number(0).and_then(|number| match number {
                Number::Signed(value) => value.checked_abs().map(Number::Signed),
                _ => Number::from_f64(number.as_f64().abs()),
            }),
            (Function::Round(round), _) => number(0).and_then(|number| match number {
                Number::Signed(_) => Some(number),
                _ => i64::try_from(round(number.as_f64()) as i128).ok().map(Number::Signed),
            }),
            (Function::Aggregate(aggregate), _) => self.aggregate(first, aggregate)?,
            (Function::Index(index), _) => {
                let index = index.or_else(|| Some(number(1)?.as_f64() as i64));
                self.budget.spend(first.single().map_or(0, Value::lookup_steps))?;
                return self.copy(index.and_then(|index| element(first, index)));
            }
            (Function::Concat, _) => return self.concat(arguments),
            (Function::Keys, _) => return self.keys(first),
            (Function::Append, _) => return self.append(first, &arguments[1]),
        };
        Ok(Term::of(result.map(Value::Number)))
    }

    /// Characters, elements or members.
    pub(super) fn length(&mut self, value: Value<'_>) -> Result<Option<usize>> {
        self.budget.spend(value.lookup_steps())?;
        Ok(match value {
            Value::String(text) => {
                self.budget.spend(text.bytes.len() / 32)?;
                Some(text.bytes.iter().filter(|byte| *byte & 0xc0 != 0x80).count())
            }
            Value::Array(array) => Some(array.len()),
            Value::Object(object) => Some(object.len()),
            _ => None,
        })
    }

    fn copy<'e>(&mut self, value: Option<Value<'_>>) -> Result<Term<'e>> {
        let Some(value) = value else { return Ok(Term::of(None)) };
        self.budget.spend_bytes(value.memory_bytes())?;
        self.hold(value.memory_bytes())?;
        let mut builder = Builder::default();
        builder.push(value).map(|()| Term::Owned(builder.finish()))
    }

    fn aggregate(&mut self, term: &Term<'_>, reduce: fn(&[f64]) -> f64) -> Result<Option<Number>> {
        let mut numbers = Vec::new();
        for value in term.sequence() {
            let Some(number) = value.as_number() else { return Ok(None) };
            self.hold(size_of::<f64>())?;
            numbers.push(number.as_f64());
        }
        Ok(if numbers.is_empty() { None } else { Number::from_f64(reduce(&numbers)) })
    }

    fn concat<'e>(&mut self, arguments: &[Term<'_>]) -> Result<Term<'e>> {
        let mut joined = Vec::new();
        for argument in arguments {
            let Some(Value::String(text)) = argument.single() else { return Ok(Term::of(None)) };
            self.hold(text.bytes.len())?;
            joined.extend_from_slice(text.bytes);
        }
        self.copy(Some(Value::String(Text::from_utf8(&joined))))
    }

    fn keys<'e>(&mut self, term: &Term<'_>) -> Result<Term<'e>> {
        let objects = || {
            term.values().filter_map(|it| if let Value::Object(it) = it { Some(it) } else { None })
        };
        if objects().next().is_none() {
            return Ok(Term::of(None));
        }
        self.budget.spend(objects().map(|object| 4 * object.sorted_len()).sum())?;
        let names = objects().flat_map(|object| object.iter()).map(|(name, _)| Value::String(name));
        self.collect(names).map(Term::List)
    }

    fn append<'e>(&mut self, list: &Term<'_>, added: &Term<'_>) -> Result<Term<'e>> {
        let several = match added.single() {
            None if matches!(added, Term::Nodes(it) if it.is_empty()) => return Ok(Term::of(None)),
            None => Some(self.collect(added.values())?),
            Some(_) => None,
        };
        let scalar = list.single().filter(|value| !matches!(value, Value::Array(_)));
        let added = added.single().or(several.as_ref().map(Packed::value));
        self.collect(list.sequence().chain(scalar).chain(added)).map(Term::List)
    }
}

fn element<'a>(term: &'a Term<'_>, index: i64) -> Option<Value<'a>> {
    let resolve_index =
        |len: usize| if index < 0 { len } else { 0 }.checked_add_signed(index as isize);
    match term.single() {
        Some(Value::Array(array)) => array.get(resolve_index(array.len())?),
        _ => term.sequence().nth(resolve_index(term.sequence().count())?),
    }
}

/// Integers become floats if they overflow or are divided.
fn calculate(operator: u8, a: Number, b: Number) -> Option<Number> {
    let exact = |calculate: fn(i64, i64) -> Option<i64>| match (a, b) {
        (Number::Signed(a), Number::Signed(b)) => calculate(a, b),
        _ => None,
    };
    let (x, y) = (a.as_f64(), b.as_f64());
    let (integer, float) = match operator {
        b'+' => (exact(i64::checked_add), x + y),
        b'-' => (exact(i64::checked_sub), x - y),
        b'*' => (exact(i64::checked_mul), x * y),
        b'%' => (exact(i64::checked_rem), x % y),
        _ => (None, x / y),
    };
    integer.map(Number::Signed).or(Number::from_f64(float))
}

fn mean(numbers: &[f64]) -> f64 {
    numbers.iter().sum::<f64>() / numbers.len() as f64
}

fn standard_deviation(numbers: &[f64]) -> f64 {
    let centre = mean(numbers);
    let squares: f64 = numbers.iter().map(|it| (it - centre) * (it - centre)).sum();
    (squares / numbers.len() as f64).sqrt()
}
