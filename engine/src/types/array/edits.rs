//! The edits of `FORMAT.md`, and the commands that have the same effects.

use smallvec::SmallVec;

use super::TYPE;
use super::data::{Array, INDEX_MAX};
use crate::codec::{Reader, put_bytes, put_varint, varint_bytes};
use crate::limits::CHECKPOINT_PIECE_BYTES;
use crate::types::{Edits, Extension, SendCommand};

/// The first byte of an edit.
pub(crate) const SET: u8 = 1;
pub(crate) const INSERT: u8 = 2;
pub(crate) const DELETE: u8 = 3;
pub(crate) const SEEK: u8 = 4;

/// An image ends an edit at this size.
const RUN_BYTES: usize = CHECKPOINT_PIECE_BYTES / 4;

/// A valid edit.
pub enum Edit<'a> {
    /// Writes values from `index` on, and may move the cursor behind them.
    Set {
        index: u64,
        values: Values<'a>,
        cursor: Option<u64>,
    },
    Delete {
        first: u64,
        last: u64,
    },
    Seek {
        cursor: u64,
    },
}

#[derive(Clone)]
pub struct Values<'a>(Reader<'a>);

impl<'a> Edit<'a> {
    pub fn parse(edit: &'a [u8]) -> Option<Edit<'a>> {
        let mut reader = Reader::new(edit);
        let (code, index) = (reader.u8().ok()?, reader.varint().ok()?);
        let edit = match code {
            SET | INSERT => {
                let (values, mut end) = (Values(reader.clone()), index);
                while end == index || !reader.is_empty() {
                    reader.bytes().ok()?;
                    end = end.checked_add(1)?;
                }
                Edit::Set { index, values, cursor: (code == INSERT).then_some(end) }
            }
            DELETE => {
                let last =
                    index.checked_add(reader.varint().ok()?).filter(|it| *it <= INDEX_MAX)?;
                Edit::Delete { first: index, last }
            }
            SEEK => Edit::Seek { cursor: index },
            _ => return None,
        };
        reader.is_empty().then_some(edit)
    }

    /// Sends the commands that make this change to `key`.
    pub fn send_commands(self, key: &[u8], send: SendCommand<'_>) {
        let text = |number: u64| number.to_string().into_bytes();
        match self {
            Edit::Set { index, values, cursor } => {
                let index = text(index);
                let mut words = vec![b"ARSET", key, &index];
                values.for_each(|value| words.push(value));
                send(&words);
                cursor.into_iter().for_each(|cursor| send(&[b"ARSEEK", key, &text(cursor)]));
            }
            Edit::Delete { first, last } => send(&[b"ARDELRANGE", key, &text(first), &text(last)]),
            Edit::Seek { cursor } => send(&[b"ARSEEK", key, &text(cursor)]),
        }
    }
}

impl<'a> Iterator for Values<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.0.bytes().ok()
    }
}

/// The start of an edit: its first byte and its numbers.
#[inline]
pub(crate) fn encode(code: u8, numbers: &[u64]) -> SmallVec<u8, 32> {
    let mut edit = SmallVec::new();
    edit.push(code);
    numbers.iter().flat_map(|number| varint_bytes(*number)).for_each(|byte| edit.push(byte));
    edit
}

pub(super) fn apply(value: &mut Extension, edit: &[u8], _: &mut Vec<Extension>) -> Option<()> {
    match Edit::parse(edit)? {
        Edit::Set { index, values, cursor } => set(value, index, values, cursor),
        Edit::Delete { first, last } => {
            value.with_object(|array: &mut Array| array.remove(first, last))?;
            if Array::of(value).count() == 0 {
                *value = Extension::default();
            }
            Some(())
        }
        Edit::Seek { cursor } => value.with_object(|array: &mut Array| array.cursor = cursor),
    }
}

/// Applies a Set or an Insert.
#[inline]
pub(crate) fn set<'v>(
    value: &mut Extension,
    index: u64,
    values: impl Iterator<Item = &'v [u8]>,
    cursor: Option<u64>,
) -> Option<()> {
    if value.is_blank() {
        *value = Extension::object(&TYPE, Array::default());
    }
    value.with_object(|array: &mut Array| {
        array.set(index, values);
        array.cursor = cursor.unwrap_or(array.cursor);
    })
}

pub(super) fn edits(value: &Extension) -> Edits {
    let array = Array::of(value).clone();
    let seek = (array.cursor > 0).then(|| encode(SEEK, &[array.cursor]).to_vec());
    Box::new(copy_range(array, (0, INDEX_MAX), 0).chain(seek))
}

/// The edits that write the elements from `first` to `last` again, from the index `target` on.
pub(crate) fn copy_range(
    array: Array,
    (first, last): (u64, u64),
    target: u64,
) -> impl Iterator<Item = Vec<u8>> {
    let mut from = Some(first);
    std::iter::from_fn(move || {
        let (mut edit, mut expected) = (Vec::new(), 0);
        array.scan((from.take()?, last), |index, element| {
            if edit.is_empty() {
                edit.push(SET);
                put_varint(&mut edit, index - first + target);
            } else if index != expected || edit.len() + element.text_len() > RUN_BYTES {
                from = Some(index);
                return false;
            }
            element.with_text(|text| put_bytes(&mut edit, text));
            expected = index + 1;
            true
        });
        Some(edit).filter(|edit| !edit.is_empty())
    })
}

pub(super) fn load_commands(value: &Extension, key: &[u8], send: SendCommand<'_>) {
    for edit in edits(value) {
        Edit::parse(&edit).expect("an image has valid edits").send_commands(key, send);
    }
}
