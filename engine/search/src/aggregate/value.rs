//! A value in a pipeline.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::limits::OPERAND_BYTES_MAX;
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
    /// Steps compute with the value, and the reply shows the text.
    Shown(Box<Value>, Vec<u8>),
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

    /// The first value among the matches of a JSON path, which are printed as an array.
    /// Also whether it is one of a list: of several matches, or of an array.
    pub(crate) fn first_match(text: &[u8]) -> (Value, bool) {
        let parsed = json::parse(text, None).ok();
        let Some(json::Value::Array(matches)) = parsed.as_ref().map(|it| it.value()) else {
            return (Value::Null, false);
        };
        match matches.get(0) {
            Some(json::Value::Array(all)) => (Value::of_json(all.get(0)), !all.is_empty()),
            first => (Value::of_json(first), matches.len() > 1),
        }
    }

    fn of_json(value: Option<json::Value<'_>>) -> Value {
        match value {
            None | Some(json::Value::Null) => Value::Null,
            Some(json::Value::Bool(flag)) => Value::of_flag(flag),
            Some(json::Value::Number(number)) => Value::Number(number.as_f64()),
            Some(json::Value::String(text)) => Value::Text(text.as_bytes().into()),
            Some(container) => {
                let mut text = Vec::new();
                container.print(&mut text);
                Value::Text(text)
            }
        }
    }

    /// The value that steps compute with.
    pub(crate) fn operand(&self) -> &Value {
        if let Value::Shown(value, _) = self { value } else { self }
    }

    pub(super) fn into_operand(self) -> Value {
        if let Value::Shown(value, _) = self { *value } else { self }
    }

    pub(super) fn of_flag(flag: bool) -> Value {
        Value::Number(u8::from(flag).into())
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self.operand(), Value::Missing | Value::Null)
    }

    pub(crate) fn is_true(&self) -> bool {
        match self.operand() {
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            _ => !self.elements().is_empty(),
        }
    }

    pub(crate) fn number(&self) -> Option<f64> {
        match self.operand() {
            Value::Number(number) => Some(*number),
            Value::Text(text) => parse_number(text),
            _ => None,
        }
    }

    /// The form in a reply.
    pub fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Value::Number(number) => Some(format_number(*number).into_bytes().into()),
            Value::Text(text) | Value::Shown(_, text) => Some(text.into()),
            _ => None,
        }
    }

    /// A scalar is a list of one.
    pub(super) fn elements(&self) -> &[Value] {
        match self.operand() {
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
                Value::Shown(value, text) => value.bytes() + text.len(),
                _ => 0,
            }
    }

    /// Bounds the operands that an expression holds at once. `total` is their size so far.
    pub(crate) fn counted(self, total: &mut usize) -> crate::Result<Value> {
        *total += self.bytes();
        if *total <= OPERAND_BYTES_MAX {
            Ok(self)
        } else {
            Err(format!("The operands of an expression exceed {OPERAND_BYTES_MAX} bytes"))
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
            Value::List(_) | Value::Shown(..) => 3,
        };
        match (self.operand(), other.operand()) {
            (Value::Number(a), Value::Number(b)) => (a + 0.0).total_cmp(&(b + 0.0)),
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::List(a), Value::List(b)) => a.cmp(b),
            (a, b) => class(a).cmp(&class(b)),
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
