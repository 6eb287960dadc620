//! A borrowed view of a value, the same for packed bytes and for trees.

use std::cmp::Ordering;

use crate::error::{Budget, Result};
use crate::location::{Location, Step};
use crate::numbers::{self, Numbers};
use crate::packed::{self, ARRAY, FALSE, NULL, NUMBERS, OBJECT, TRUE};
use crate::tree::Tree;

#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(Text<'a>),
    Array(Array<'a>),
    Object(Object<'a>),
}

/// `==` distinguishes `1` from `1.0`; [`Number::compare`] does not.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    Signed(i64),
    /// Greater than `i64::MAX`.
    Unsigned(u64),
    /// Finite.
    Float(f64),
}

/// A string in UTF-8.
#[derive(Clone, Copy, Debug)]
pub struct Text<'a> {
    pub(crate) bytes: &'a [u8],
    /// The string is known to print without escapes.
    pub(crate) is_plain: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Array<'a>(pub(crate) Container<'a>);

#[derive(Clone, Copy, Debug)]
pub struct Object<'a>(pub(crate) Container<'a>);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Container<'a> {
    /// The whole value, with its tag.
    Packed(&'a [u8]),
    Tree(&'a Tree),
}

impl<'a> Value<'a> {
    /// Views the first value in bytes that this crate has packed or checked.
    #[inline(always)]
    pub fn from_packed(mut bytes: &'a [u8]) -> Value<'a> {
        match bytes[0] {
            _ if packed::is_string(bytes) => Value::String(packed::text(bytes)),
            OBJECT.. => Value::Object(Object(Container::Packed(packed::take(&mut bytes)))),
            NUMBERS.. => Value::Array(Array(Container::Packed(packed::take(&mut bytes)))),
            tag @ (FALSE | TRUE) => Value::Bool(tag == TRUE),
            _ => packed::number(bytes).map_or(Value::Null, Value::Number),
        }
    }

    #[inline]
    pub fn at(self, location: &Location) -> Option<Value<'a>> {
        location.steps().try_fold(self, Value::child)
    }

    #[inline]
    pub fn child(self, step: Step<'_>) -> Option<Value<'a>> {
        match (self, step) {
            (Value::Object(object), Step::Name(name)) => object.get(name),
            (Value::Array(array), Step::Index(index)) => array.get(index),
            _ => None,
        }
    }

    pub fn as_number(self) -> Option<Number> {
        if let Value::Number(number) = self { Some(number) } else { None }
    }

    /// The memory that the value takes in its document; approximate for scalars.
    #[inline]
    pub fn memory_bytes(self) -> usize {
        match self {
            Value::Null | Value::Bool(_) => 1,
            Value::Number(_) => 8,
            Value::String(text) => 1 + text.bytes.len(),
            Value::Array(Array(container)) | Value::Object(Object(container)) => match container {
                Container::Packed(bytes) => bytes.len(),
                Container::Tree(tree) => tree.root.bytes,
            },
        }
    }

    /// The steps that counting the children, or finding one, may take.
    #[inline]
    pub fn lookup_steps(self) -> usize {
        match self {
            Value::Array(Array(container)) | Value::Object(Object(container)) => match container {
                Container::Packed(bytes) if bytes[0] >= ARRAY => 1 + bytes.len() / 32,
                Container::Packed(_) => 1,
                Container::Tree(_) => 16,
            },
            _ => 1,
        }
    }

    /// Deep equality, in which the order of members does not count. If `is_strict`, an integer
    /// never equals a float.
    pub fn equals(self, other: Value<'_>, is_strict: bool, budget: &mut Budget) -> Result<bool> {
        budget.spend(self.lookup_steps().max(other.lookup_steps()))?;
        Ok(match (self, other) {
            (Value::Null, Value::Null) => true,
            (Value::Bool(a), Value::Bool(b)) => a == b,
            (Value::Number(a), Value::Number(b)) => a == b || !is_strict && a.compare(b).is_eq(),
            (Value::String(a), Value::String(b)) => a.compare(b, budget)?.is_eq(),
            (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
                for (a, b) in a.iter().zip(b.iter()) {
                    if !a.equals(b, is_strict, budget)? {
                        return Ok(false);
                    }
                }
                true
            }
            (Value::Object(a), Value::Object(b)) if a.len() == b.len() => {
                for (name, b) in b.iter_within(budget)? {
                    budget.spend(self.lookup_steps() + name.bytes.len() / 64)?;
                    let Some(a) = a.get(name.bytes) else { return Ok(false) };
                    if !a.equals(b, is_strict, budget)? {
                        return Ok(false);
                    }
                }
                true
            }
            _ => false,
        })
    }

    /// The levels of arrays and objects.
    pub(crate) fn depth(self) -> usize {
        match self {
            Value::Array(array) if array.numbers().is_some() => 1,
            Value::Array(array) => 1 + array.iter().map(Value::depth).max().unwrap_or(0),
            Value::Object(object) => 1 + object.iter().map(|it| it.1.depth()).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// Appends the packed encoding.
    pub(crate) fn pack(self, out: &mut Vec<u8>) {
        match self {
            Value::Null => out.push(NULL),
            Value::Bool(flag) => out.push(if flag { TRUE } else { FALSE }),
            Value::Number(number) => packed::put_number(out, number),
            Value::String(text) => packed::put_text(out, text),
            Value::Array(Array(Container::Packed(bytes)))
            | Value::Object(Object(Container::Packed(bytes))) => out.extend_from_slice(bytes),
            Value::Array(array) => {
                let at = packed::open(out, ARRAY);
                array.iter().for_each(|item| item.pack(out));
                numbers::close_array(out, at);
            }
            Value::Object(object) => {
                let at = packed::open(out, OBJECT);
                for (name, value) in object.iter() {
                    packed::put_text(out, name);
                    value.pack(out);
                }
                packed::close(out, at);
            }
        }
    }
}

impl Number {
    pub fn from_f64(value: f64) -> Option<Number> {
        value.is_finite().then_some(Number::Float(value))
    }

    #[inline]
    pub fn as_f64(self) -> f64 {
        match self {
            Number::Signed(value) => value as f64,
            Number::Unsigned(value) => value as f64,
            Number::Float(value) => value,
        }
    }

    pub fn as_integer(self) -> Option<i128> {
        match self {
            Number::Signed(value) => Some(value.into()),
            Number::Unsigned(value) => Some(value.into()),
            Number::Float(_) => None,
        }
    }

    pub fn compare(self, other: Number) -> Ordering {
        match (self.as_integer(), other.as_integer()) {
            (Some(a), Some(b)) => a.cmp(&b),
            _ => self.as_f64().partial_cmp(&other.as_f64()).unwrap_or(Ordering::Equal),
        }
    }
}

impl From<u64> for Number {
    #[inline]
    fn from(value: u64) -> Number {
        i64::try_from(value).map_or(Number::Unsigned(value), Number::Signed)
    }
}

impl<'a> Text<'a> {
    pub fn new(text: &'a str) -> Text<'a> {
        Text::from_utf8(text.as_bytes())
    }

    pub fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    pub(crate) fn from_utf8(bytes: &'a [u8]) -> Text<'a> {
        Text { bytes, is_plain: bytes.iter().fold(true, |all, byte| all & !needs_escape(*byte)) }
    }

    pub(crate) fn compare(self, other: Text<'_>, budget: &mut Budget) -> Result<Ordering> {
        budget.spend(self.bytes.len().min(other.bytes.len()) / 64)?;
        Ok(self.bytes.cmp(other.bytes))
    }
}

#[inline]
pub(crate) fn needs_escape(byte: u8) -> bool {
    (byte < b' ') | (byte == b'"') | (byte == b'\\')
}

impl<'a> Array<'a> {
    pub const EMPTY: Array<'static> = Array(Container::Packed(&[ARRAY, 0]));

    pub fn len(self) -> usize {
        match (self.0, self.numbers()) {
            (_, Some(numbers)) => numbers.len(),
            (Container::Packed(bytes), _) => packed::items(packed::body(bytes)).count(),
            (Container::Tree(tree), _) => tree.root.count,
        }
    }

    pub fn is_empty(self) -> bool {
        self.get(0).is_none()
    }

    pub fn get(self, index: usize) -> Option<Value<'a>> {
        self.iter_from(index).next()
    }

    pub fn iter(self) -> impl Iterator<Item = Value<'a>> {
        self.iter_from(0)
    }

    pub fn iter_from(self, mut index: usize) -> impl Iterator<Item = Value<'a>> {
        let mut run = match self.0 {
            Container::Packed(bytes) => Elements::new(bytes, index),
            Container::Tree(_) => Elements::Boxed(&[]),
        };
        std::iter::from_fn(move || {
            index = index.saturating_add(1);
            run.next().or_else(|| {
                let Container::Tree(tree) = self.0 else { return None };
                run = tree.elements_from(index - 1)?;
                run.next()
            })
        })
    }

    /// Appends the elements as a vector. Returns false at the first that is not a number.
    pub fn read_floats(self, out: &mut Vec<f32>) -> bool {
        if let Some(numbers) = self.numbers() {
            out.extend(numbers.floats());
            return true;
        }
        self.iter().all(|item| item.as_number().map(|it| out.push(it.as_f64() as f32)).is_some())
    }

    pub(crate) fn numbers(self) -> Option<Numbers<'a>> {
        let Container::Packed(bytes) = self.0 else { return None };
        (packed::kind(bytes) == NUMBERS).then(|| Numbers(packed::body(bytes)))
    }
}

/// The remaining elements of a packed array or of one leaf.
pub(crate) enum Elements<'a> {
    Boxed(&'a [u8]),
    Unboxed(Numbers<'a>, usize),
    One(Option<Value<'a>>),
}

impl<'a> Elements<'a> {
    pub(crate) fn new(array: &'a [u8], index: usize) -> Elements<'a> {
        let body = packed::body(array);
        match packed::kind(array) {
            NUMBERS => Elements::Unboxed(Numbers(body), index),
            _ => Elements::Boxed(&body[packed::skip(body, index).unwrap_or(body.len())..]),
        }
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Value<'a>;

    #[inline]
    fn next(&mut self) -> Option<Value<'a>> {
        match self {
            Elements::Boxed([]) => None,
            Elements::Boxed(rest) => Some(Value::from_packed(packed::take(rest))),
            Elements::Unboxed(numbers, index) => {
                numbers.get(*index).inspect(|_| *index += 1).map(Value::Number)
            }
            Elements::One(value) => value.take(),
        }
    }
}

impl<'a> Object<'a> {
    pub const EMPTY: Object<'static> = Object(Container::Packed(&[OBJECT, 0]));

    pub fn len(self) -> usize {
        match self.0 {
            Container::Packed(bytes) => packed::members(packed::body(bytes)).count(),
            Container::Tree(tree) => tree.root.count,
        }
    }

    pub fn is_empty(self) -> bool {
        matches!(self.0, Container::Packed(bytes) if packed::body(bytes).is_empty())
    }

    #[inline]
    pub fn get(self, name: &[u8]) -> Option<Value<'a>> {
        match self.0 {
            Container::Packed(bytes) => {
                let body = packed::body(bytes);
                packed::find(body, name).map(|(_, at)| Value::from_packed(&body[at..]))
            }
            Container::Tree(tree) => tree.member(name),
        }
    }

    /// The members in the order of insertion. A large object sorts them first.
    pub fn iter(self) -> impl Iterator<Item = (Text<'a>, Value<'a>)> {
        let (body, sorted) = match self.0 {
            Container::Packed(bytes) => (packed::body(bytes), Vec::new()),
            Container::Tree(tree) => (&[][..], tree.members()),
        };
        let members = packed::members(body);
        (members.map(|(name, value)| (packed::text(name), Value::from_packed(value))))
            .chain(sorted.into_iter().map(|(_, member)| member.view()))
    }

    /// As [`Object::iter`], and pays for the sort.
    pub fn iter_within(
        self,
        budget: &mut Budget,
    ) -> Result<impl Iterator<Item = (Text<'a>, Value<'a>)> + use<'a>> {
        budget.spend(4 * self.sorted_len())?;
        Ok(self.iter())
    }

    /// The members that [`Object::iter`] sorts.
    pub(crate) fn sorted_len(self) -> usize {
        if let Container::Tree(tree) = self.0 { tree.root.count } else { 0 }
    }
}
