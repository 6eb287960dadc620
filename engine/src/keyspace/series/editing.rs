//! Changes the samples of a series in the keyspace, and logs each change as an edit.

use crate::keyspace::editor::Editor;
use crate::types::series::data::Series;
use crate::types::series::edits::{DELETE, MERGE, PUT, expiry};
use crate::types::series::stats::Sample;
use crate::value::stream::Element;

pub(crate) fn put(editor: &mut Editor<'_, '_>, sample: Sample) {
    let mut edit = [PUT; 1 + Sample::BYTES];
    edit[1..].copy_from_slice(&sample.to_bytes());
    editor.edit_with(&[&edit], |value, _| value.with_object(|it: &mut Series| it.put(sample)));
}

/// Puts samples in ascending order. They are one edit, which rewrites each chunk once.
pub(crate) fn put_all(editor: &mut Editor<'_, '_>, samples: &[Sample]) {
    if samples.len() < 2 {
        return samples.iter().for_each(|sample| put(editor, *sample));
    }
    let bytes = Vec::from_iter(samples.iter().flat_map(|sample| sample.to_bytes()));
    editor.edit_with(&[&[MERGE], &bytes], |value, _| {
        value.with_object(|it: &mut Series| it.merge(samples))
    });
}

pub(crate) fn delete(editor: &mut Editor<'_, '_>, (from, to): (i64, i64)) {
    let mut edit = vec![DELETE];
    for time in [from, to] {
        (time as u64).put(&mut edit);
    }
    editor.edit(&edit);
}

/// Deletes what retention hides. Call before a change that would reveal it.
/// With `records_expiry`, a series with rules remembers up to when its samples have expired.
pub(crate) fn delete_expired(editor: &mut Editor<'_, '_>, records_expiry: bool) {
    let series = Series::of(editor);
    let horizon = series.horizon();
    if records_expiry
        && !series.details().rules.is_empty()
        && let Some(last) = series.last_expired()
    {
        editor.edit(&expiry(last.time + 1));
    } else if horizon > 0 {
        delete(editor, (0, horizon - 1));
    }
}
