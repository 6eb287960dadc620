//! Edits as the log holds them, and their effect on packed values. An edit is a location, an
//! operation and its operands (`FORMAT.md`).

use crate::build::Packed;
use crate::error::{Error, Result};
use crate::limits::{DEPTH_MAX, FLAT_BYTES_MAX};
use crate::location::{Location, Step, Steps};
use crate::numbers::{self, Numbers};
use crate::packed::{self, ARRAY, NUMBERS, OBJECT, require};
use crate::value::{Elements, Text, Value};

pub(crate) const SET: u8 = 0xf0;
/// Followed by a packed value, this edit replaces or creates a document.
pub const SET_ROOT: &[u8] = &[SET];
pub(crate) const REMOVE: u8 = 0xf1;
pub(crate) const SPLICE: u8 = 0xf2;
pub(crate) const APPEND: u8 = 0xf3;

#[derive(Clone, Copy)]
pub(crate) struct Edit<'a> {
    pub steps: Steps<'a>,
    pub operation: Operation<'a>,
}

/// The byte strings are packed values.
#[derive(Clone, Copy)]
pub(crate) enum Operation<'a> {
    /// Replaces a value, or adds a member.
    Set(&'a [u8]),
    /// Removes a member or an element.
    Remove,
    /// Replaces `removed` elements of an array with those of `inserted`.
    Splice { index: usize, removed: usize, inserted: &'a [u8] },
    /// Extends a string.
    Append(&'a [u8]),
}

/// Checks edits that come from a disk or a peer, without regard to a document.
pub fn check_edits(mut edits: &[u8]) -> Result {
    while !edits.is_empty() {
        let Edit { steps, operation } = Edit::take(&mut edits)?;
        let depth = DEPTH_MAX.checked_sub(steps.count()).ok_or(Error::Damaged)?;
        if let Some(Step::Name(name)) = steps.last() {
            require(str::from_utf8(name).is_ok())?;
        }
        let (value, has_right_type) = match operation {
            Operation::Remove => continue,
            Operation::Set(value) => (value, true),
            Operation::Append(text) => (text, packed::is_string(text)),
            Operation::Splice { inserted, .. } => {
                (inserted, matches!(packed::kind(inserted), ARRAY | NUMBERS))
            }
        };
        require(has_right_type)?;
        packed::check(value, depth)?;
    }
    Ok(())
}

/// The fast path for one checked edit of a packed or missing document that stays small. Returns
/// the new document. Otherwise the edits need a [`crate::Document`].
#[inline]
pub fn edit_packed<'a>(
    document: Option<&[u8]>,
    mut edits: &'a [u8],
    buffer: &'a mut Vec<u8>,
) -> Result<Option<&'a [u8]>> {
    let (bytes, edit) = (edits.len(), Edit::take(&mut edits)?);
    if !edits.is_empty() || bytes > 2 * FLAT_BYTES_MAX {
        return Ok(None);
    }
    let new = match (edit.arrived(), document) {
        (Some(Operation::Set(new)), _) => new,
        (_, None) => return Err(Error::Damaged),
        (_, Some(document)) => {
            buffer.reserve(document.len() + bytes + 16);
            edit.rewrite(document, buffer)?;
            &buffer[..]
        }
    };
    Ok(packed::is_small(new).then_some(new))
}

/// The fast path for setting a short value in a packed document, without a [`crate::Draft`].
/// Returns the parts of the edit and the new document, unless the location has no parent or a limit
/// could apply.
#[inline]
pub fn set_packed<'a>(
    document: &[u8],
    location: &'a Location,
    value: &'a Packed,
) -> Option<([&'a [u8]; 3], Vec<u8>)> {
    // Each level takes at least one byte.
    if location.0.len() + value.0.len() > DEPTH_MAX {
        return None;
    }
    let mut new = Vec::with_capacity(document.len() + 2 * DEPTH_MAX);
    let edit = Edit { steps: location.steps(), operation: Operation::Set(&value.0) };
    edit.rewrite(document, &mut new).ok()?;
    packed::is_small(&new).then_some(([&location.0[..], SET_ROOT, &value.0], new))
}

impl<'a> Edit<'a> {
    #[inline]
    pub(crate) fn take(bytes: &mut &'a [u8]) -> Result<Edit<'a>> {
        let mut rest = Steps(bytes);
        while rest.next().is_some() {}
        let steps = Steps(&bytes[..bytes.len() - rest.0.len()]);
        *bytes = rest.0;
        let operation = match bytes.split_off_first() {
            Some(&SET) => Operation::Set(packed::take_bounded(bytes)?),
            Some(&REMOVE) => Operation::Remove,
            Some(&SPLICE) => Operation::Splice {
                index: packed::take_count(bytes)?,
                removed: packed::take_count(bytes)?,
                inserted: packed::take_bounded(bytes)?,
            },
            Some(&APPEND) => Operation::Append(packed::take_bounded(bytes)?),
            _ => return Err(Error::Damaged),
        };
        Ok(Edit { steps, operation })
    }

    /// The operation, once no step remains.
    pub(crate) fn arrived(self) -> Option<Operation<'a>> {
        self.steps.0.is_empty().then_some(self.operation)
    }

    /// Appends the edited `value` to `out`.
    pub(crate) fn rewrite(mut self, value: &[u8], out: &mut Vec<u8>) -> Result {
        if let Some(step) = self.steps.next() {
            return self.rewrite_child(value, step, out).map(drop);
        }
        match self.operation {
            Operation::Set(new) => out.extend_from_slice(new),
            Operation::Splice { index, removed, inserted } => {
                splice(value, index, removed, inserted, out)?;
            }
            Operation::Append(tail) if packed::is_string(value) => {
                let (head, tail) = (packed::text(value), packed::text(tail));
                let is_plain = head.is_plain && tail.is_plain;
                packed::put_text(out, Text { bytes: &[head.bytes, tail.bytes].concat(), is_plain });
            }
            Operation::Append(_) | Operation::Remove => return Err(Error::Damaged),
        }
        Ok(())
    }

    /// Appends `container` to `out`, with the edit applied to its child at `step`. Returns the
    /// change in the number of children.
    pub(crate) fn rewrite_child(
        self,
        container: &[u8],
        step: Step<'_>,
        out: &mut Vec<u8>,
    ) -> Result<i8> {
        let (kind, body) = (packed::kind(container), packed::body(container));
        let found = match (kind, step, self.arrived()) {
            (_, Step::Index(index), Some(Operation::Remove)) => {
                return splice(container, index, 1, &[ARRAY, 0], out).map(|()| -1);
            }
            (NUMBERS, Step::Index(index), Some(Operation::Set(value))) => {
                let inserted = || Elements::Boxed(value);
                return splice_numbers(Numbers(body), index, 1, inserted, out).map(|()| 0);
            }
            (ARRAY, Step::Index(index), _) => {
                packed::skip(body, index).filter(|at| *at < body.len()).map(|at| (at, at))
            }
            (OBJECT, Step::Name(name), _) => packed::find(body, name),
            _ => return Err(Error::Damaged),
        };
        let head = packed::open(out, kind);
        let change = match (found, step, self.arrived()) {
            (Some((start, at)), _, operation) => {
                let is_removed = matches!(operation, Some(Operation::Remove));
                let mut rest = &body[at..];
                let child = packed::take(&mut rest);
                out.extend_from_slice(&body[..if is_removed { start } else { at }]);
                if !is_removed {
                    self.rewrite(child, out)?;
                }
                out.extend_from_slice(rest);
                -i8::from(is_removed)
            }
            (None, Step::Name(name), Some(Operation::Set(value))) => {
                out.extend_from_slice(body);
                packed::put_text(out, Text::from_utf8(name));
                out.extend_from_slice(value);
                1
            }
            _ => return Err(Error::Damaged),
        };
        packed::close(out, head);
        Ok(change)
    }
}

/// Appends `array` to `out`, with `removed` elements replaced by those of `inserted`.
pub(crate) fn splice(
    array: &[u8],
    index: usize,
    removed: usize,
    inserted: &[u8],
    out: &mut Vec<u8>,
) -> Result {
    let (body, inserted) = (packed::body(array), || Elements::new(inserted, 0));
    if packed::kind(array) == NUMBERS {
        return splice_numbers(Numbers(body), index, removed, inserted, out);
    }
    require(packed::kind(array) == ARRAY)?;
    let (before, rest) = body.split_at(packed::skip(body, index).ok_or(Error::Damaged)?);
    let after = &rest[packed::skip(rest, removed).ok_or(Error::Damaged)?..];
    let head = packed::open(out, ARRAY);
    out.extend_from_slice(before);
    inserted().for_each(|item| item.pack(out));
    out.extend_from_slice(after);
    numbers::close_array(out, head);
    Ok(())
}

fn splice_numbers<'a>(
    numbers: Numbers<'_>,
    index: usize,
    removed: usize,
    inserted: impl Fn() -> Elements<'a>,
    out: &mut Vec<u8>,
) -> Result {
    require(index + removed <= numbers.len())?;
    let head = packed::open(out, NUMBERS);
    out.extend_from_slice(&numbers.0[..1 + index * numbers.width()]);
    if numbers::put_all(out, numbers.0[0], inserted().map(Value::as_number)) {
        out.extend_from_slice(&numbers.0[1 + (index + removed) * numbers.width()..]);
        packed::close(out, head);
        return Ok(());
    }
    out.truncate(head);
    packed::open(out, ARRAY);
    let before = Elements::Unboxed(numbers, 0).take(index);
    before.for_each(|item| item.pack(out));
    inserted().for_each(|item| item.pack(out));
    Elements::Unboxed(numbers, index + removed).for_each(|item| item.pack(out));
    numbers::close_array(out, head);
    Ok(())
}
