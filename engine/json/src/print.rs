//! Prints values as JSON text, byte for byte as RedisJSON does.

use crate::error::{Budget, Error, Result};
use crate::limits::{STEP_BYTES, TEXT_BYTES_MAX};
use crate::numbers::Numbers;
use crate::packed::{self, FALSE, NUMBERS, OBJECT, TRUE};
use crate::value::{Array, Container, Number, Object, Text, Value, needs_escape};

/// The options of JSON.GET.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style<'a> {
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    pub space: &'a [u8],
}

/// Appends text to a buffer. After an error the buffer has a partial text.
pub struct Printer<'a> {
    out: &'a mut Vec<u8>,
    style: Option<&'a Style<'a>>,
    depth: usize,
    /// The length of `out` at which the text is too long.
    end: usize,
    pub budget: &'a mut Budget,
}

impl Value<'_> {
    /// Appends the compact text, however long it is.
    pub fn print(self, out: &mut Vec<u8>) {
        let budget = &mut Budget::new(usize::MAX);
        let mut printer = Printer { out, style: None, depth: 0, end: usize::MAX, budget };
        printer.value(self).expect("nothing limits the printer");
    }
}

impl<'a> Printer<'a> {
    #[inline]
    pub fn new(out: &'a mut Vec<u8>, style: Option<&'a Style<'a>>, budget: &'a mut Budget) -> Self {
        Printer { end: out.len() + TEXT_BYTES_MAX, out, style, depth: 0, budget }
    }

    #[inline]
    pub fn value(&mut self, value: Value<'_>) -> Result {
        match value {
            Value::Null => self.out.extend_from_slice(b"null"),
            Value::Bool(flag) => self.out.extend_from_slice(if flag { b"true" } else { b"false" }),
            Value::Number(number) => put_number(self.out, number),
            Value::String(text) => return self.text(text),
            Value::Array(_) | Value::Object(_) => return self.container(value),
        }
        self.pay(2 * STEP_BYTES)
    }

    #[inline]
    pub fn array<'v>(&mut self, values: impl Iterator<Item = Value<'v>>) -> Result {
        self.list(*b"[]", values, Printer::value)
    }

    /// Prints an object, and lets `print` print the value of each member.
    pub fn object<'n, T>(
        &mut self,
        members: impl Iterator<Item = (Text<'n>, T)>,
        mut print: impl FnMut(&mut Self, T) -> Result,
    ) -> Result {
        self.list(*b"{}", members, |this, (name, value)| {
            this.text(name)?;
            this.out.push(b':');
            if let Some(style) = this.style {
                this.pad(style.space, 1)?;
            }
            print(this, value)
        })
    }

    fn container(&mut self, value: Value<'_>) -> Result {
        match value {
            Value::Array(Array(Container::Packed(bytes)))
            | Value::Object(Object(Container::Packed(bytes)))
                if self.style.is_none() && packed::is_small(bytes) =>
            {
                let start = self.out.len();
                self.out.reserve(bytes.len() * 3 / 2);
                put_container(self.out, bytes);
                self.pay(self.out.len() - start)
            }
            Value::Array(array) => self.array(array.iter()),
            Value::Object(object) => {
                let members = object.iter_within(self.budget)?;
                self.object(members, Printer::value)
            }
            _ => unreachable!("the value is a container"),
        }
    }

    #[inline]
    fn list<T>(
        &mut self,
        brackets: [u8; 2],
        items: impl Iterator<Item = T>,
        mut print: impl FnMut(&mut Self, T) -> Result,
    ) -> Result {
        self.out.push(brackets[0]);
        self.depth += 1;
        let mut has_items = false;
        for item in items {
            if std::mem::replace(&mut has_items, true) {
                self.out.push(b',');
            }
            self.break_line()?;
            print(self, item)?;
        }
        self.depth -= 1;
        if has_items {
            self.break_line()?;
        }
        self.out.push(brackets[1]);
        Ok(())
    }

    #[inline]
    fn text(&mut self, text: Text<'_>) -> Result {
        self.pay(text.bytes.len())?;
        put_text(self.out, text);
        Ok(())
    }

    #[inline]
    fn break_line(&mut self) -> Result {
        let Some(style) = self.style else { return Ok(()) };
        self.pad(style.newline, 1)?;
        self.pad(style.indent, self.depth)
    }

    fn pad(&mut self, padding: &[u8], times: usize) -> Result {
        self.pay(padding.len().max(1) * times)?;
        (0..times).for_each(|_| self.out.extend_from_slice(padding));
        Ok(())
    }

    #[inline]
    fn pay(&mut self, bytes: usize) -> Result {
        if self.out.len() + bytes > self.end {
            return Err(Error::TextTooLong);
        }
        self.budget.spend_bytes(bytes)?;
        self.budget.hold(self.out.len() + bytes)
    }
}

/// Prints the first value of `bytes`, then `separator`. Returns the value's packed length.
#[inline(always)]
fn put_packed(out: &mut Vec<u8>, bytes: &[u8], separator: u8) -> usize {
    // Most items are short plain strings. A copy of fixed length avoids a call for each.
    if let Some(block @ [..30, ..]) = bytes.first_chunk::<32>() {
        let (start, len) = (out.len(), block[0] as usize);
        out.extend_from_slice(block);
        let copy = &mut out[start..start + 32];
        (copy[0], copy[len + 1], copy[len + 2]) = (b'"', b'"', separator);
        out.truncate(start + len + 3);
        return 1 + len;
    }
    match bytes[0] {
        _ if packed::is_string(bytes) => put_text(out, packed::text(bytes)),
        NUMBERS.. => put_container(out, bytes),
        TRUE => out.extend_from_slice(b"true"),
        FALSE => out.extend_from_slice(b"false"),
        _ => match packed::number(bytes) {
            Some(number) => put_number(out, number),
            None => out.extend_from_slice(b"null"),
        },
    }
    out.push(separator);
    packed::extent(bytes).1
}

fn put_container(out: &mut Vec<u8>, bytes: &[u8]) {
    let (kind, (mut at, end)) = (packed::kind(bytes), packed::extent(bytes));
    out.push(if kind == OBJECT { b'{' } else { b'[' });
    if kind == NUMBERS {
        put_numbers(out, Numbers(&bytes[at..end]));
        at = end;
    }
    while at < end {
        if kind == OBJECT {
            at += put_packed(out, &bytes[at..], b':');
        }
        at += put_packed(out, &bytes[at..], b',');
    }
    out.pop_if(|last| *last == b',');
    out.push(if kind == OBJECT { b'}' } else { b']' });
}

#[inline(never)]
fn put_numbers(out: &mut Vec<u8>, numbers: Numbers<'_>) {
    for element in numbers.elements() {
        let float = numbers.are_shortest().then(|| f32::from_le_bytes(packed::chunk(element)));
        // In this range an f32 prints as the f64 of its shortest decimal does.
        match float.filter(|float| (1e-4..1.0).contains(&float.abs())) {
            Some(float) => {
                out.extend_from_slice(zmij::Buffer::new().format_finite(float).as_bytes())
            }
            None => put_number(out, numbers.decode(element)),
        }
        out.push(b',');
    }
}

#[inline]
fn put_number(out: &mut Vec<u8>, number: Number) {
    let mut put = |text: &str| out.extend_from_slice(text.as_bytes());
    match number {
        Number::Signed(value) => put(itoa::Buffer::new().format(value)),
        Number::Unsigned(value) => put(itoa::Buffer::new().format(value)),
        Number::Float(value) if value.abs() < 1e15 => put(zmij::Buffer::new().format_finite(value)),
        // Redis prints no sign before a positive exponent.
        Number::Float(value) => zmij::Buffer::new().format_finite(value).split('+').for_each(put),
    }
}

#[inline(always)]
fn put_text(out: &mut Vec<u8>, text: Text<'_>) {
    out.push(b'"');
    match text.is_plain {
        true => out.extend_from_slice(text.bytes),
        false => put_escaped(out, text.bytes),
    }
    out.push(b'"');
}

fn put_escaped(out: &mut Vec<u8>, mut rest: &[u8]) {
    let hex = |digit: u8| b"0123456789abcdef"[digit as usize];
    while let Some(at) = rest.iter().position(|byte| needs_escape(*byte)) {
        out.extend_from_slice(&rest[..at]);
        out.push(b'\\');
        match rest[at] {
            8 => out.push(b'b'),
            12 => out.push(b'f'),
            b'\t' => out.push(b't'),
            b'\n' => out.push(b'n'),
            b'\r' => out.push(b'r'),
            byte @ (b'"' | b'\\') => out.push(byte),
            byte => out.extend_from_slice(&[b'u', b'0', b'0', hex(byte / 16), hex(byte % 16)]),
        }
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
}
