//! A value in a pipeline.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::limits::DOCUMENT_BYTES_MAX;
use crate::rows::{Cell, format_number};
use crate::words::parse_number;

#[derive(Clone, Debug)]
pub enum Value {
    /// The document lacks the property.
    Missing,
    Null,
    Number(f64),
    Text(Vec<u8>),
    List(Vec<Value>),
}

impl Value {
    pub(crate) fn of(cell: Cell<'_>, is_numeric: bool) -> Value {
        match cell {
            Cell::Missing => Value::Missing,
            Cell::Null => Value::Null,
            Cell::Number(number) => Value::Number(number),
            Cell::Text(text) => is_numeric
                .then(|| parse_number(text))
                .flatten()
                .map_or_else(|| Value::Text(text.into()), Value::Number),
        }
    }

    pub(super) fn of_flag(flag: bool) -> Value {
        Value::Number(u8::from(flag).into())
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Value::Missing | Value::Null)
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            _ => !self.elements().is_empty(),
        }
    }

    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Text(text) => parse_number(text),
            _ => None,
        }
    }

    pub fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Value::Number(number) => Some(format_number(*number).into_bytes().into()),
            Value::Text(text) => Some(text.into()),
            _ => None,
        }
    }

    /// A scalar is a list of one.
    pub(super) fn elements(&self) -> &[Value] {
        match self {
            Value::Missing | Value::Null => &[],
            Value::List(all) => all,
            _ => std::slice::from_ref(self),
        }
    }

    /// The memory that the value takes.
    pub fn bytes(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Text(text) => text.len(),
                Value::List(all) => all.iter().map(Value::bytes).sum(),
                _ => 0,
            }
    }

    /// Bounds the operands that an expression holds at once. `total` is their size so far.
    pub(crate) fn counted(self, total: &mut usize) -> crate::Result<Value> {
        *total += self.bytes();
        if *total <= DOCUMENT_BYTES_MAX {
            Ok(self)
        } else {
            Err(format!("The operands of an expression exceed {DOCUMENT_BYTES_MAX} bytes"))
        }
    }
}

/// Compares two records. Nulls come last in both directions.
pub(super) fn compare_by(keys: &[(usize, bool)], a: &[Value], b: &[Value]) -> Ordering {
    let mut orders = keys.iter().map(|&(at, descends)| {
        let (a, b) = (&a[at], &b[at]);
        a.is_null().cmp(&b.is_null()).then(if descends { b.cmp(a) } else { a.cmp(b) })
    });
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        let class = |value: &Value| match value {
            Value::Missing | Value::Null => 0,
            Value::Number(_) => 1,
            Value::Text(_) => 2,
            Value::List(_) => 3,
        };
        match (self, other) {
            (Value::Number(a), Value::Number(b)) => (a + 0.0).total_cmp(&(b + 0.0)),
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::List(a), Value::List(b)) => a.cmp(b),
            _ => class(self).cmp(&class(other)),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}
