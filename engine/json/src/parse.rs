//! Parses JSON text straight into the packed encoding. RedisJSON uses `serde_json` too, so both
//! accept the same texts and report the same errors.

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::build::{Builder, Packed};
use crate::error::Error;
use crate::limits::DOCUMENT_BYTES_MAX;
use crate::numbers::Precision;
use crate::packed;
use crate::value::{Number, Text, Value, needs_escape};

/// With a `precision`, arrays of floats are rounded to it.
pub fn parse(text: &[u8], precision: Option<Precision>) -> Result<Packed, Error> {
    let mut builder = Builder::default();
    builder.out = Vec::with_capacity(text.len().min(DOCUMENT_BYTES_MAX) + 16);
    builder.precision = precision;
    builder.push_json(text)?;
    Ok(builder.finish())
}

impl Builder {
    /// Adds the value that `text` describes.
    pub fn push_json(&mut self, text: &[u8]) -> Result<(), Error> {
        // The usual value of a field needs no parser.
        if let [b'"', bytes @ .., b'"'] = text
            && bytes.len() < 64
            && bytes.iter().all(|byte| byte.is_ascii() && !needs_escape(*byte))
        {
            packed::put_text(&mut self.out, Text { bytes, is_plain: true });
            return self.check_size();
        }
        let text = str::from_utf8(text).map_err(|error| not_utf8(&text[..error.valid_up_to()]))?;
        let mut input = serde_json::Deserializer::from_str(text);
        input.disable_recursion_limit();
        let result = Sink(self).deserialize(&mut input).and_then(|()| input.end());
        self.check_size()?;
        result.map_err(|error| Error::Syntax(error.to_string().into()))
    }
}

#[cold]
fn not_utf8(before: &[u8]) -> Error {
    let mut lines = before.rsplit(|byte| *byte == b'\n');
    let (column, line) = (lines.next().map_or(0, <[u8]>::len) + 1, lines.count() + 1);
    Error::Syntax(format!("Couldn't parse as UTF-8 string at line {line} column {column}").into())
}

#[cold]
fn refuse<E: de::Error>(error: Error) -> E {
    match error {
        Error::TooDeep => E::custom("recursion limit exceeded"),
        _ => E::custom(error),
    }
}

struct Sink<'a>(&'a mut Builder);

impl Sink<'_> {
    #[inline]
    fn number<E>(self, number: Number) -> Result<(), E> {
        packed::put_number(&mut self.0.out, number);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Sink<'_> {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        self.0.check_size().map_err(refuse::<D::Error>)?;
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Sink<'_> {
    type Value = ();

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.0.push(Value::Null).map_err(refuse)
    }

    fn visit_bool<E: de::Error>(self, flag: bool) -> Result<(), E> {
        self.0.push(Value::Bool(flag)).map_err(refuse)
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.number(Number::Signed(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.number(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.number(Number::Float(value))
    }

    /// A string can be borrowed from the input only if it has no escapes.
    #[inline]
    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<(), E> {
        packed::put_text(&mut self.0.out, Text { bytes: text.as_bytes(), is_plain: true });
        Ok(())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.0.push(Value::String(Text::new(text))).map_err(refuse)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        let open = self.0.open_array().map_err(refuse::<A::Error>)?;
        while elements.next_element_seed(Sink(self.0))?.is_some() {}
        self.0.close(open).map_err(refuse)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let open = self.0.open_object().map_err(refuse::<A::Error>)?;
        while members.next_key_seed(Sink(self.0))?.is_some() {
            members.next_value_seed(Sink(self.0))?;
        }
        self.0.close(open).map_err(refuse)
    }
}
