//! Collects the edits of one command and checks all limits, without changing the document.
//!
//! Invariant: the edits of a finished draft apply to its document without error.

use crate::document::{Document, Garbage};
use crate::edit::{APPEND, REMOVE, SET, SPLICE};
use crate::error::{Budget, Error, Result};
use crate::limits::{DEPTH_MAX, DOCUMENT_BYTES_MAX, FLAT_BYTES_MAX};
use crate::location::{Location, Step};
use crate::packed::{self, OBJECT};
use crate::value::{Array, Object, Text, Value};

/// Finding a leaf and rewriting it.
const EDIT_STEPS: usize = 64;

pub struct Draft<'a> {
    base: Value<'a>,
    /// A snapshot with the first `applied_bytes` of the edits. Made only when it is needed.
    copy: Option<Document>,
    applied_bytes: usize,
    pub edits: Edits<'a>,
}

/// Each location must be valid after the edits before it.
pub struct Edits<'a> {
    bytes: Vec<u8>,
    count: usize,
    pub budget: &'a mut Budget,
}

impl<'a> Draft<'a> {
    #[inline]
    pub fn new(base: Value<'a>, budget: &'a mut Budget) -> Draft<'a> {
        let edits = Edits { bytes: Vec::with_capacity(128), count: 0, budget };
        Draft { base, copy: None, applied_bytes: 0, edits }
    }

    /// The document with all edits so far.
    pub fn current(&mut self) -> Result<(Value<'_>, &mut Edits<'a>)> {
        if self.applied_bytes < self.edits.bytes.len() {
            let copy = self.copy.get_or_insert_with(|| Document::new(self.base));
            copy.apply(&self.edits.bytes[self.applied_bytes..], &mut Garbage::default())?;
            self.applied_bytes = self.edits.bytes.len();
        }
        Ok((self.copy.as_ref().map_or(self.base, Document::root), &mut self.edits))
    }

    /// The encoded edits, or `None` if there was no write. An empty merge is a write without bytes.
    #[inline]
    pub fn finish(mut self) -> Result<Option<Vec<u8>>> {
        // At worst, each edit turns unboxed numbers of two bytes into boxed ones of nine.
        let growth_max = 8 * (self.edits.bytes.len() + self.edits.count * FLAT_BYTES_MAX);
        let before = self.base.memory_bytes();
        if before + growth_max > DOCUMENT_BYTES_MAX
            && self.current()?.0.memory_bytes() > DOCUMENT_BYTES_MAX.max(before)
        {
            return Err(Error::TooLarge);
        }
        Ok((self.edits.count > 0).then_some(self.edits.bytes))
    }
}

impl Edits<'_> {
    /// Replaces a value, or adds a member to an existing object.
    #[inline]
    pub fn set(&mut self, location: &Location, value: Value<'_>) -> Result {
        self.begin(location, SET, value)?;
        value.pack(&mut self.bytes);
        Ok(())
    }

    pub fn remove(&mut self, location: &Location) -> Result {
        self.begin(location, REMOVE, Value::Null)
    }

    /// Replaces a range of an array with the elements of `inserted`.
    pub fn splice(
        &mut self,
        location: &Location,
        range: std::ops::Range<usize>,
        inserted: Array<'_>,
    ) -> Result {
        self.begin(location, SPLICE, Value::Array(inserted))?;
        packed::put_count(&mut self.bytes, range.start);
        packed::put_count(&mut self.bytes, range.len());
        Value::Array(inserted).pack(&mut self.bytes);
        Ok(())
    }

    pub fn append(&mut self, location: &Location, text: Text<'_>) -> Result {
        self.begin(location, APPEND, Value::String(text))?;
        packed::put_text(&mut self.bytes, text);
        Ok(())
    }

    /// Merges `patch` into `target`, the value at `location` (RFC 7396).
    pub fn merge(
        &mut self,
        location: &mut Location,
        target: Value<'_>,
        patch: Value<'_>,
    ) -> Result {
        let Value::Object(members) = patch else { return self.set(location, patch) };
        let Value::Object(object) = target else {
            self.begin(location, SET, patch)?;
            pack_without_nulls(members, &mut self.bytes);
            return Ok(());
        };
        self.count += 1;
        let len = location.0.len();
        for (name, patch) in members.iter() {
            self.budget.spend(target.lookup_steps() + name.bytes.len() / 64)?;
            location.push(Step::Name(name.bytes));
            match (object.get(name.bytes), patch) {
                (None, Value::Null) => {}
                (Some(_), Value::Null) => self.remove(location)?,
                (old, _) => self.merge(location, old.unwrap_or(Value::Null), patch)?,
            }
            location.0.truncate(len);
        }
        Ok(())
    }

    #[inline]
    fn begin(&mut self, location: &Location, operation: u8, operand: Value<'_>) -> Result {
        let bytes = location.0.len() + operand.memory_bytes();
        self.budget.spend(EDIT_STEPS)?;
        self.budget.spend_bytes(bytes)?;
        if self.bytes.len() + bytes > DOCUMENT_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        // The edits, their copy in the log, and the changed document.
        self.budget.hold(3 * (self.bytes.len() + bytes))?;
        // Each level takes at least one byte.
        if bytes > DEPTH_MAX && location.steps().count() + operand.depth() > DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        self.count += 1;
        self.bytes.extend_from_slice(&location.0);
        self.bytes.push(operation);
        Ok(())
    }
}

fn pack_without_nulls(object: Object<'_>, out: &mut Vec<u8>) {
    let at = packed::open(out, OBJECT);
    for (name, value) in object.iter().filter(|(_, value)| !matches!(value, Value::Null)) {
        packed::put_text(out, name);
        match value {
            Value::Object(inner) => pack_without_nulls(inner, out),
            _ => value.pack(out),
        }
    }
    packed::close(out, at);
}
