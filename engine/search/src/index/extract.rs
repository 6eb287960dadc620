//! Reads and validates the indexed values of a document, before the index changes.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::aggregate::Value;
use crate::limits::{DOCUMENT_BYTES_MAX, SEGMENT_NS_MAX};
use crate::rows::Cell;
use crate::schema::{Field, FieldKind, Flag, KeyType, Schema};
use crate::shape::Shape;
use crate::source::{Document, Point, Scalar};
use crate::tokens::{LANGUAGES, Language};
use crate::words::{Words, parse_number, quote};
use crate::{Budget, Result};

#[derive(Default)]
pub(super) struct Extract {
    /// For each field its values, and then `Missing`. A null or a vector is `Null`.
    pub cells: Vec<u8>,
    pub floats: Vec<f32>,
    /// The part of `floats` of each vector field.
    pub vectors: Vec<Range<usize>>,
    pub score: f32,
    pub language: Option<Language>,
    pub expires_at_ms: i64,
    pub field_expires_at_ms: Option<i64>,
    /// A hash of all the above, except the expiries.
    pub fingerprint: u64,
}

impl Extract {
    /// False if the index's FILTER rejects the document.
    pub(super) fn fill(
        &mut self,
        schema: &Schema,
        key: &[u8],
        document: &dyn Document,
    ) -> Result<bool> {
        if let Some(filter) = &schema.filter {
            let of = |name: &String| match schema.field(name) {
                Some(field) => property(document, &field.identifier),
                None if name == "__key" => Value::Text(key.into()),
                None => property(document, name),
            };
            let mut bytes = 0;
            let record: Vec<_> = filter
                .properties
                .iter()
                .map(|it| of(it).counted(&mut bytes))
                .collect::<Result<_>>()?;
            if !filter.expression.evaluate(&record, &mut Budget(SEGMENT_NS_MAX))?.is_true() {
                return Ok(false);
            }
        }
        for field in &schema.fields {
            self.add_field(field, schema.key_type, document)?;
            Cell::Missing.put(&mut self.cells);
        }
        let score = schema.score_field.as_ref().and_then(|it| property(document, it).number());
        self.score = score.map_or(schema.score, |it| it.clamp(0.0, 1e9) as f32);
        let language = schema.language_field.as_ref().map(|it| property(document, it));
        self.language = language.and_then(|it| Words(&[&it.text()?]).choice("", LANGUAGES).ok());
        self.expires_at_ms = document.expires_at_ms().unwrap_or(i64::MAX);
        self.field_expires_at_ms = document.field_expires_at_ms();
        let seed =
            u64::from(self.score.to_bits()) << 8 | self.language.map_or(0, |it| it as u64 + 1);
        self.fingerprint = xxh3_64_with_seed(
            &self.cells,
            xxh3_64_with_seed(bytemuck::cast_slice(&self.floats), seed),
        );
        Ok(true)
    }

    /// Estimates the bytes that the document takes in a segment. Text grows about four times.
    pub(super) fn size(&self, key: &[u8]) -> usize {
        48 + key.len() + 4 * self.cells.len()
    }

    /// Keeps the buffers, unless they are large.
    pub(super) fn recycled(mut self) -> Extract {
        self.cells.clear();
        self.floats.clear();
        self.vectors.clear();
        if self.cells.capacity() + self.floats.capacity() > 8192 {
            Extract::default()
        } else {
            self
        }
    }

    fn add_field(
        &mut self,
        field: &Field,
        key_type: KeyType,
        document: &dyn Document,
    ) -> Result<()> {
        let (start, mut result) = (self.floats.len(), Ok(()));
        if let FieldKind::Vector(kind) = &field.kind {
            if !kind.extract(document, &field.identifier, &mut self.floats) {
                return Err(format!(
                    "Field `{}` is not a vector of {} finite {} values",
                    field.name,
                    kind.dimensions,
                    kind.element_name()
                ));
            }
            self.vectors.push(start..self.floats.len());
            if self.floats.len() > start {
                Cell::Null.put(&mut self.cells);
            }
        } else if !field.has(Flag::NoIndex) {
            document.values(&field.identifier, &mut |value| {
                if result.is_ok() {
                    result = self.add_value(field, key_type, value);
                }
            });
        }
        result
    }

    fn add_value(&mut self, field: &Field, key_type: KeyType, value: Scalar<'_>) -> Result<()> {
        let cell = match (&field.kind, value) {
            (_, Scalar::Null) => Cell::Null,
            (FieldKind::Tag { .. }, Scalar::Boolean(flag)) => {
                Cell::Text(if flag { b"true" } else { b"false" })
            }
            (FieldKind::Numeric, Scalar::Number(number)) => Cell::Number(number),
            (FieldKind::Numeric, Scalar::Text(text)) if key_type == KeyType::Hash => Cell::Number(
                parse_number(text)
                    .ok_or_else(|| format!("Invalid numeric value: '{}'", quote(text)))?,
            ),
            (FieldKind::Geo, Scalar::Text(text)) if Point::parse(text).is_none() => {
                return Err(format!("Invalid geo string: '{}'", quote(text)));
            }
            (FieldKind::GeoShape { is_flat }, Scalar::Text(text)) => {
                Shape::parse(text, *is_flat).map(|_| Cell::Text(text))?
            }
            (
                FieldKind::Text { .. } | FieldKind::Tag { .. } | FieldKind::Geo,
                Scalar::Text(text),
            ) => Cell::Text(text),
            _ => {
                return Err(format!(
                    "Invalid JSON type for the {} field `{}`",
                    field.type_name(),
                    field.name
                ));
            }
        };
        if self.cells.len() + cell.text().len() > DOCUMENT_BYTES_MAX {
            return Err(format!("The indexed fields exceed {DOCUMENT_BYTES_MAX} bytes"));
        }
        cell.put(&mut self.cells);
        Ok(())
    }
}

fn property(document: &dyn Document, identifier: &str) -> Value {
    if let Some(number) = document.number(identifier) {
        return Value::Number(number);
    }
    let mut value = Value::Missing;
    document.render(identifier, false, &mut |text| {
        value = text.map_or(Value::Null, |it| Value::Text(it.into()))
    });
    value
}
