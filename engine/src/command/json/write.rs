//! Commands that set, merge and remove values. Each drafts all its edits before it applies any.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use json::{
    Array, Budget, Document, Draft, Edits, Garbage, Matches, Number, Object, Packed, Path,
    Precision, Step, Value,
};

use super::{NO_KEY, Result, metered, path_at};
use crate::args::Args;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult, SYNTAX, wrong_arity};
use crate::keyspace::Missing;
use crate::keyspace::editor::Editor;
use crate::types::json::{TYPE, root, stored};

const NOT_AT_ROOT: CommandError = CommandError::new("ERR new objects must be created at the root");

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Always,
    IfAbsent,
    IfPresent,
    Merge,
}

pub(crate) fn set(call: &mut Call<'_, '_>) -> CommandResult {
    store(call, Mode::Always)
}

pub(crate) fn merge(call: &mut Call<'_, '_>) -> CommandResult {
    store(call, Mode::Merge)
}

/// Each triple sees the earlier ones. An error leaves all keys unchanged.
pub(crate) fn mset(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.len() % 3 != 1 {
        return Err(wrong_arity("json.mset"));
    }
    metered(call, |call, budget| {
        let mut snapshots = BTreeMap::<&[u8], Option<Document>>::new();
        let mut changes = Vec::new();
        for at in (1..call.args.len()).step_by(3) {
            let key = call.args.at(at);
            let snapshot = match snapshots.entry(key) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let snapshot = call.space.peek_extension(key, &TYPE)?.map(stored::snapshot);
                    budget.allow(snapshot.as_ref().map_or(0, Document::memory_bytes));
                    entry.insert(snapshot)
                }
            };
            let path = path_at(call.args, at + 1);
            if snapshot.is_none() && !path.as_ref().is_ok_and(Path::is_root) {
                return Err(NOT_AT_ROOT);
            }
            let (path, value) = (path?, json::parse(call.args.at(at + 2), None)?);
            let document = snapshot.get_or_insert_default();
            let mut draft = Draft::new(document.root(), budget);
            draft_store(&mut draft, document.root(), &path, value.value(), Mode::Always)?;
            if let Some(edits) = draft.finish()? {
                document.apply(&edits, &mut Garbage::default())?;
                // Check the running total: the keys may share a shard, and so one log entry.
                let earlier_bytes = changes.last().map_or(0, |(_, _, bytes)| *bytes);
                let total_bytes = earlier_bytes + key.len() + edits.len() + 32;
                call.space.check_room(key, total_bytes)?;
                budget.hold(3 * total_bytes)?;
                changes.push((key, edits, total_bytes));
            }
        }
        drop(snapshots);
        for (key, edits, _) in &changes {
            call.space.edit_extension(key, &TYPE, Missing::Create, |editor| {
                commit(editor, edits);
                Ok(())
            })?;
        }
        if changes.len() == call.args.len() / 3 {
            call.reply.ok()
        } else {
            call.reply.null()
        }
        Ok(())
    })
}

/// As in Redis, removing the last member or element of the root removes the key.
pub(crate) fn del(call: &mut Call<'_, '_>) -> CommandResult {
    metered(call, |call, budget| {
        let (key, path) = (call.args.at(1), path_at(call.args, 2));
        let is_root = path.as_ref().is_ok_and(|path| path.is_root());
        let outcome = call.space.edit_extension(key, &TYPE, Missing::Skip, |editor| {
            let path = path?;
            if is_root {
                return Ok((1, true));
            }
            let count = with_draft(editor, budget, |draft, root| {
                let matches = outermost(path.matches(root, draft.edits.budget)?);
                matches.iter().rev().try_for_each(|it| draft.edits.remove(&it.location))?;
                Ok(matches.len())
            })?;
            Ok((count, count > 0 && cleared(root(editor)).is_none()))
        })?;
        let (count, removes_key) = outcome.unwrap_or((0, is_root));
        if removes_key {
            call.space.delete(key);
        }
        call.reply.count(count);
        Ok(())
    })
}

pub(crate) fn clear(call: &mut Call<'_, '_>) -> CommandResult {
    if call.args.len() > 3 {
        return Err(wrong_arity("json.clear"));
    }
    metered(call, |call, budget| {
        let count = call.space.edit_extension(call.args.at(1), &TYPE, Missing::Skip, |editor| {
            with_draft(editor, budget, |draft, root| {
                let mut count = 0;
                for found in outermost(path_at(call.args, 2)?.matches(root, draft.edits.budget)?) {
                    if let Some(empty) = cleared(found.value) {
                        draft.edits.set(&found.location, empty)?;
                        count += 1;
                    }
                }
                Ok(count)
            })
        })?;
        call.reply.count(count.ok_or(NO_KEY)?);
        Ok(())
    })
}

/// Lets `plan` draft edits for the document, then applies and logs them, unless it fails.
#[inline]
pub(crate) fn with_draft<T>(
    editor: &mut Editor<'_, '_>,
    budget: &mut Budget,
    plan: impl FnOnce(&mut Draft<'_>, Value<'_>) -> Result<T>,
) -> Result<T> {
    let root = root(editor);
    budget.allow(root.memory_bytes());
    let mut draft = Draft::new(root, budget);
    let result = plan(&mut draft, root)?;
    if let Some(edits) = draft.finish()? {
        editor.check_room(edits.len())?;
        commit(editor, &edits);
    }
    Ok(result)
}

fn commit(editor: &mut Editor<'_, '_>, edits: &[u8]) {
    editor
        .edit_with(&[edits], |value, removed| stored::apply_checked(value, edits, removed))
        .expect("drafted edits fit their document");
}

fn store(call: &mut Call<'_, '_>, mode: Mode) -> CommandResult {
    let (mode, precision) = store_options(call.args, mode)?;
    metered(call, |call, budget| {
        let key = call.args.at(1);
        let text = call.args.at(3);
        let path = path_at(call.args, 2);
        let is_root = path.as_ref().is_ok_and(Path::is_root);
        let missing =
            if is_root && mode != Mode::IfPresent { Missing::Create } else { Missing::Skip };
        let is_stored = call.space.edit_extension(key, &TYPE, missing, |editor| {
            let value = json::parse(text, precision)?;
            match mode {
                _ if editor.is_blank() => replace(editor, &value).map(|()| true),
                Mode::IfAbsent if is_root => Ok(false),
                Mode::Always if path.as_ref().is_ok_and(|path| set_field(editor, path, &value)) => {
                    Ok(true)
                }
                Mode::Always | Mode::IfPresent if is_root => replace(editor, &value).map(|()| true),
                _ => with_draft(editor, budget, |draft, root| {
                    let path = path.as_ref().map_err(json::Error::clone)?;
                    draft_store(draft, root, path, value.value(), mode)
                }),
            }
        })?;
        if is_stored.is_none() {
            json::parse(text, precision)?;
            (mode == Mode::IfPresent).then_some(()).ok_or(NOT_AT_ROOT)?;
        }
        if is_stored == Some(true) {
            call.reply.ok()
        } else {
            call.reply.null()
        }
        Ok(())
    })
}

fn store_options(args: Args<'_>, mut mode: Mode) -> Result<(Mode, Option<Precision>)> {
    let name = if mode == Mode::Merge { "json.merge" } else { "json.set" };
    let (mut options, mut precision) = (args.iter_from(4), None);
    while let Some(word) = options.next() {
        let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        let mut value = || options.next().ok_or_else(|| wrong_arity(name));
        match mode {
            Mode::Always if is("nx") => mode = Mode::IfAbsent,
            Mode::Always if is("xx") => mode = Mode::IfPresent,
            _ if is("format") => match value()? {
                b"JSON" | b"STRING" => {}
                b"BSON" => return Err(CommandError::new("ERR FORMAT BSON is not supported")),
                _ => return Err(CommandError::new("ERR wrong format")),
            },
            _ if is("fpha") && mode != Mode::Merge => {
                precision = Some(match &value()?.to_ascii_uppercase()[..] {
                    b"FP16" => Precision::F16,
                    b"BF16" => Precision::Bf16,
                    b"FP32" => Precision::F32,
                    b"FP64" => Precision::F64,
                    _ => return Err(CommandError::new("ERR invalid FPHA type")),
                });
            }
            _ => return Err(SYNTAX),
        }
    }
    Ok((mode, precision))
}

fn replace(editor: &mut Editor<'_, '_>, value: &Packed) -> CommandResult {
    editor.check_room(value.as_bytes().len())?;
    let new = stored::from_packed(value);
    if root(&new).memory_bytes() > json::limits::DOCUMENT_BYTES_MAX {
        return Err(json::Error::TooLarge.into());
    }
    editor.replace(&[json::SET_ROOT, value.as_bytes()], new);
    Ok(())
}

/// The most frequent write: one field of a small document. Returns false if it needs a draft.
#[inline]
fn set_field(editor: &mut Editor<'_, '_>, path: &Path, value: &Packed) -> bool {
    let (Some(document), Some(location)) = (editor.as_packed(), path.as_location()) else {
        return false;
    };
    let Some((edit, new)) = json::set_packed(document, location, value) else { return false };
    editor.edit_with(&edit, |value, _| stored::overwrite(value, &new));
    true
}

/// Returns whether the path led to a write.
fn draft_store(
    draft: &mut Draft<'_>,
    root: Value<'_>,
    path: &Path,
    value: Value<'_>,
    mode: Mode,
) -> Result<bool> {
    if let (Mode::Always | Mode::IfPresent, Some(location)) = (mode, path.as_location())
        && root.at(location).is_some()
    {
        draft.edits.set(location, value)?;
        return Ok(true);
    }
    let matches = path.matches(root, draft.edits.budget)?;
    match mode {
        Mode::IfPresent if matches.is_empty() => return Ok(false),
        _ if matches.is_empty() || mode == Mode::IfAbsent => {
            return add_member(&mut draft.edits, root, path, matches.is_empty().then_some(value));
        }
        Mode::Merge => {
            for mut found in matches {
                let (root, edits) = draft.current()?;
                if let Some(target) = root.at(&found.location) {
                    edits.merge(&mut found.location, target, value)?;
                }
            }
        }
        _ => outermost(matches).iter().try_for_each(|it| draft.edits.set(&it.location, value))?,
    }
    Ok(true)
}

/// Without a value, only checks that the path could name a new member.
fn add_member(
    edits: &mut Edits<'_>,
    root: Value<'_>,
    path: &Path,
    value: Option<Value<'_>>,
) -> Result<bool> {
    let (parent, name) = path.split_last().ok_or(CommandError::new("Err wrong static path"))?;
    let Some(value) = value else { return Ok(false) };
    let name = name.ok_or(CommandError::new("ERR array index out of range"))?;
    let parent = parent.matches(root, edits.budget)?.pop();
    let Some(mut parent) = parent.filter(|it| matches!(it.value, Value::Object(_))) else {
        return Ok(false);
    };
    parent.location.push(Step::Name(name));
    edits.set(&parent.location, value)?;
    Ok(true)
}

/// Sorts matches, and drops those that repeat another or lie inside it.
fn outermost(mut matches: Matches<'_>) -> Matches<'_> {
    matches.sort_unstable_by(|a, b| a.location.cmp(&b.location));
    matches.dedup_by(|later, kept| kept.location.contains(&later.location));
    matches
}

/// The result of JSON.CLEAR, if it changes the value.
fn cleared(value: Value<'_>) -> Option<Value<'static>> {
    match value {
        Value::Array(array) if !array.is_empty() => Some(Value::Array(Array::EMPTY)),
        Value::Object(object) if !object.is_empty() => Some(Value::Object(Object::EMPTY)),
        Value::Number(number) if number.as_f64() != 0.0 => Some(Value::Number(Number::Signed(0))),
        _ => None,
    }
}
