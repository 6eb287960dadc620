//! The commands that change an array.

use super::{INVALID_INDEX, parse_cursor, parse_index};
use crate::args::Args;
use crate::codec::{put_bytes, put_varint};
use crate::command::call::{Call, WorkBound};
use crate::effect::EFFECT_BYTES;
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::keyspace::Missing;
use crate::keyspace::editor::Editor;
use crate::limits::{ARRAY_PART_ELEMENTS, EXTENSION_ELEMENT_BYTES};
use crate::number::parse_i64;
use crate::settings::Settings;
use crate::types::Object;
use crate::types::array::data::INDEX_MAX;
use crate::types::array::edits::{self, DELETE, INSERT, SEEK, SET, copy_range, encode};
use crate::types::array::{Array, TYPE};

pub(crate) fn set(call: &mut Call<'_, '_>) -> CommandResult {
    let (index, values) = (parse_index(call.args.at(2))?, call.args.tail(3));
    if index.checked_add(values.len() as u64).is_none() {
        return Err(CommandError::new("ERR array index overflow"));
    }
    update(call, Missing::Create, |editor, _| {
        let before = count(editor);
        put(editor, SET, index, values);
        Ok(count(editor) - before)
    })
}

pub(crate) fn set_many(call: &mut Call<'_, '_>) -> CommandResult {
    let pairs = call.args.tail(2);
    if !pairs.len().is_multiple_of(2) {
        return Err(wrong_arity("armset"));
    }
    check_indexes(pairs, 2)?;
    update(call, Missing::Create, |editor, _| {
        let before = count(editor);
        for at in (0..pairs.len()).step_by(2) {
            put(editor, SET, parse_index(pairs.at(at))?, pairs.tail(at + 1).head(1));
        }
        Ok(count(editor) - before)
    })
}

pub(crate) fn insert(call: &mut Call<'_, '_>) -> CommandResult {
    let values = call.args.tail(2);
    update(call, Missing::Create, |editor, _| {
        let index = cursor(editor);
        let end = index.checked_add(values.len() as u64);
        let end = end.ok_or(CommandError::new("ERR insert index overflow"))?;
        put(editor, INSERT, index, values);
        Ok(end - 1)
    })
}

pub(crate) fn seek(call: &mut Call<'_, '_>) -> CommandResult {
    let cursor = parse_cursor(call.args.at(2)).ok_or(INVALID_INDEX)?;
    update(call, Missing::Skip, |editor, _| {
        editor.edit(&encode(SEEK, &[cursor]));
        Ok(1)
    })
}

pub(crate) fn ring(call: &mut Call<'_, '_>) -> CommandResult {
    let size = match parse_i64(call.args.at(2)).ok_or(CommandError::new("ERR invalid size"))? {
        size @ 1.. => size as u64,
        _ => return Err(CommandError::new("ERR size must be positive")),
    };
    let (mut values, settings) = (call.args.tail(3), call.space.settings);
    update(call, Missing::Create, |editor, bound| {
        let kept = resize_ring(editor, size, bound, settings)?;
        let written = kept.map(|kept| size.min(kept + values.len() as u64));
        let mut next = kept.unwrap_or_else(|| cursor(editor));
        while !values.is_empty() {
            let index = next % size;
            let len = values.len().min((size - index) as usize);
            put(editor, INSERT, index, values.head(len));
            (next, values) = (index + len as u64, values.tail(len));
        }
        // This comes last, since an array that is empty between two edits would lose its TTL.
        written.into_iter().for_each(|written| remove_range(editor, written, INDEX_MAX));
        Ok(next - 1)
    })
}

pub(crate) fn delete(call: &mut Call<'_, '_>) -> CommandResult {
    let indexes = call.args.tail(2);
    check_indexes(indexes, 1)?;
    update(call, Missing::Skip, |editor, _| {
        let before = count(editor);
        for index in indexes.iter_from(0).flat_map(parse_index) {
            if editor.as_object::<Array>().is_some_and(|array| array.get(index).is_some()) {
                editor.edit(&encode(DELETE, &[index, 0]));
            }
        }
        Ok(before - count(editor))
    })
}

pub(crate) fn delete_ranges(call: &mut Call<'_, '_>) -> CommandResult {
    let ends = call.args.tail(2);
    if !ends.len().is_multiple_of(2) {
        return Err(wrong_arity("ardelrange"));
    }
    check_indexes(ends, 1)?;
    let indexes = |skipped| ends.iter_from(skipped).step_by(2).flat_map(parse_index);
    let ranges = || indexes(0).zip(indexes(1)).map(|(a, b)| (a.min(b), a.max(b)));
    update(call, Missing::Skip, |editor, bound| {
        let before = count(editor);
        let part_count = admit_removal(Array::of(editor), ranges(), bound)?;
        editor.check_room(part_count * EFFECT_BYTES)?;
        ranges().for_each(|(first, last)| remove_range(editor, first, last));
        Ok(before - count(editor))
    })
}

/// Replies with the result of `change`, or with 0 if the key is missing and stays so.
#[inline]
fn update(
    call: &mut Call<'_, '_>,
    missing: Missing,
    change: impl FnOnce(&mut Editor<'_, '_>, &mut WorkBound) -> Result<u64, CommandError>,
) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let result =
        space.edit_extension(args.at(1), &TYPE, missing, |editor| change(editor, bound))?;
    reply.unsigned(result.unwrap_or(0));
    Ok(())
}

fn check_indexes(args: Args<'_>, step: usize) -> CommandResult {
    args.iter_from(0).step_by(step).try_for_each(|text| parse_index(text).map(drop))
}

fn count(editor: &Editor<'_, '_>) -> u64 {
    editor.as_object().map_or(0, Array::count)
}

fn cursor(editor: &Editor<'_, '_>) -> u64 {
    editor.as_object::<Array>().map_or(0, |array| array.cursor)
}

/// Makes a Set or an Insert. A single value goes into the log without another copy.
#[inline]
fn put(editor: &mut Editor<'_, '_>, code: u8, index: u64, values: Args<'_>) {
    let head = encode(code, &[index, values.at(0).len() as u64]);
    let (mut middle, mut last) = (Vec::new(), values.at(0));
    if values.len() > 1 {
        middle.reserve(values.span_bytes());
        middle.extend_from_slice(last);
        values.head(values.len() - 1).iter_from(1).for_each(|it| put_bytes(&mut middle, it));
        last = values.at(values.len() - 1);
        put_varint(&mut middle, last.len() as u64);
    }
    let cursor = (code == INSERT).then(|| index + values.len() as u64);
    let apply = |value: &mut _, _: &mut _| edits::set(value, index, values.iter_from(0), cursor);
    editor.edit_with(&[&head, &middle, last], apply).expect("the type was checked");
}

/// If `size` changes the ring, writes its newest elements to the indexes from 0 on, and returns
/// their number. The caller removes the others.
fn resize_ring(
    editor: &mut Editor<'_, '_>,
    size: u64,
    bound: &mut WorkBound,
    settings: &Settings,
) -> Result<Option<u64>, CommandError> {
    let Some(array) = editor.as_object::<Array>() else { return Ok(None) };
    let len = array.len();
    let has_wrapped = (1..len).contains(&array.cursor);
    if size == len || size > len && !has_wrapped {
        return Ok(None);
    }
    bound.admit(array.compressed_elements() + array.memory_bytes() / EXTENSION_ELEMENT_BYTES)?;
    settings.check_growth(0, array.memory_bytes())?;
    let newest = array.cursor.checked_sub(1).map_or(len - 1, |index| index % len);
    let newer_count = run_length(array, newest, size.min(newest + 1));
    let older_count = match newer_count > newest {
        true => run_length(array, len - 1, size.min(len) - newer_count),
        false => 0,
    };
    let copy = |last: u64, count: u64, target| {
        let range = (count > 0).then(|| (last + 1 - count, last));
        range.into_iter().flat_map(move |range| copy_range(array.clone(), range, target))
    };
    let edits = copy(len - 1, older_count, 0).chain(copy(newest, newer_count, older_count));
    let edits = Vec::from_iter(edits);
    let part_count = admit_removal(array, [(0, INDEX_MAX)].into_iter(), bound)?;
    let edit_bytes: usize = edits.iter().map(|edit| edit.len() + EFFECT_BYTES).sum();
    editor.check_room(edit_bytes + part_count * EFFECT_BYTES)?;
    edits.into_iter().for_each(|edit| editor.edit(&edit));
    Ok(Some(older_count + newer_count))
}

/// The number of elements from `last` down to the first hole, up to `max`.
fn run_length(array: &Array, last: u64, max: u64) -> u64 {
    let mut count = 0;
    array.scan((last, 0), |index, _| {
        let continues = count < max && index + count == last;
        count += u64::from(continues);
        continues
    });
    count
}

/// Returns an upper bound on the edits that remove these ranges.
fn admit_removal(
    array: &Array,
    ranges: impl Iterator<Item = (u64, u64)>,
    bound: &mut WorkBound,
) -> Result<usize, CommandError> {
    // Ranges may overlap, but each edit removes an element.
    let count_max = (array.count() as usize).min(bound.elements_max);
    let mut count = 0;
    for (first, last) in ranges {
        array.scan_parts(first, last, |_, _| {
            count += 1;
            count < count_max
        });
    }
    bound.admit(count.saturating_mul(ARRAY_PART_ELEMENTS)).map(|()| count)
}

/// Makes an edit for each page, so that a follower sees the work in the size of the log entry.
fn remove_range(editor: &mut Editor<'_, '_>, mut first: u64, last: u64) {
    while let Some(array) = editor.as_object::<Array>().filter(|_| first <= last) {
        let mut part_end = None;
        array.scan_parts(first, last, |end, _| part_end.replace(end).is_some());
        let Some(end) = part_end else { break };
        editor.edit(&encode(DELETE, &[first, end - first]));
        first = end + 1;
    }
}
