//! Commands that read documents.

use std::collections::BTreeSet;

use json::{Budget, Number, Packed, Path, Printer, Style, Text, Value};
use smallvec::SmallVec;

use super::replies::{Format, Output};
use super::{
    NO_ARRAY, NO_KEY, NO_PATH, NOT_A_STRING, Result, from_either_end, integer, metered, nearest,
    path_at,
};
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::keyspace::Space;
use crate::types::json::{TYPE, root};

const NO_OBJECT: CommandError = CommandError::new("ERR Path does not exist or not an object");

pub(crate) fn get(call: &mut Call<'_, '_>) -> CommandResult {
    metered(call, |call, budget| {
        let (mut paths, mut args) = (SmallVec::<&[u8], 2>::new(), call.args.iter_from(2));
        let (mut style, mut format) = (None::<Style<'_>>, Format::Text);
        while let Some(word) = args.next() {
            let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
            let mut value = || args.next().ok_or_else(|| wrong_arity("json.get"));
            match word {
                [b'$' | b'.', ..] => paths.push(word),
                _ if is("indent") => style.get_or_insert_default().indent = value()?,
                _ if is("newline") => style.get_or_insert_default().newline = value()?,
                _ if is("space") => style.get_or_insert_default().space = value()?,
                _ if is("format") => format = Format::parse(value()?, "STRING", &call.reply)?,
                _ if is("noescape") => {}
                _ => paths.push(word),
            }
        }
        if paths.is_empty() {
            paths.push(b".");
        }
        let Some(root) = read_root(&mut call.space, call.args.at(1), budget)? else {
            call.reply.null();
            return Ok(());
        };
        let out = &mut Output { reply: &mut call.reply, budget, style: style.as_ref() };
        match (format, &paths[..]) {
            (Format::Text, [path]) => get_one(out, root, &Path::parse(path)?),
            (Format::Text, _) => get_several(out, root, &paths),
            _ => {
                out.reply.array(paths.len());
                paths.iter().try_for_each(|path| {
                    Selection::new(&Path::parse(path)?, root, out.budget)?.write(out, format)
                })
            }
        }
    })
}

pub(crate) fn mget(call: &mut Call<'_, '_>) -> CommandResult {
    metered(call, |call, budget| {
        let last = call.args.len() - 1;
        let path = path_at(call.args, last);
        call.reply.array(last - 1);
        for key in call.args.head(last).iter_from(1) {
            let result = match (read_root(&mut call.space, key, budget), &path) {
                (Ok(Some(root)), Ok(path)) => {
                    get_one(&mut Output::new(&mut call.reply, budget), root, path)
                }
                _ => Err(NO_PATH),
            };
            if result == Err(NO_PATH) { call.reply.null() } else { result? }
        }
        Ok(())
    })
}

pub(crate) fn resp(call: &mut Call<'_, '_>) -> CommandResult {
    metered(call, |call, budget| {
        let Some(root) = read_root(&mut call.space, call.args.at(1), budget)? else {
            call.reply.null();
            return Ok(());
        };
        let (path, out) = (path_at(call.args, 2)?, &mut Output::new(&mut call.reply, budget));
        match Selection::new(&path, root, out.budget)? {
            Selection::Values(values) if path.is_legacy() => {
                out.value(*values.first().ok_or(NO_PATH)?, Format::Tagged)
            }
            selection => selection.write(out, Format::Tagged),
        }
    })
}

pub(crate) fn kind(call: &mut Call<'_, '_>) -> CommandResult {
    if call.reply.is_resp3() {
        call.reply.array(1);
    }
    let failures = Failures { no_key: [None, None], no_match: None, wrong_type: NO_PATH };
    metered(call, |call, budget| {
        answer_each(call, budget, failures, |out, value| {
            out.reply.bulk(match value {
                Value::Null => b"null",
                Value::Bool(_) => b"boolean",
                Value::Number(Number::Float(_)) => b"number",
                Value::Number(_) => b"integer",
                Value::String(_) => b"string",
                Value::Array(_) => b"array",
                Value::Object(_) => b"object",
            });
            Ok(true)
        })
    })
}

pub(crate) fn strlen(call: &mut Call<'_, '_>) -> CommandResult {
    length(call, Failures::standard(NOT_A_STRING), |value| match value {
        Value::String(text) => Some(text.as_bytes().len()),
        _ => None,
    })
}

pub(crate) fn arrlen(call: &mut Call<'_, '_>) -> CommandResult {
    let failures = Failures::standard(NO_ARRAY);
    length(call, failures, |value| if let Value::Array(it) = value { Some(it.len()) } else { None })
}

pub(crate) fn objlen(call: &mut Call<'_, '_>) -> CommandResult {
    let wrong_type = CommandError::new("WRONGTYPE wrong type of path value - expected object");
    let failures = Failures { no_key: [Some(NO_OBJECT), None], no_match: None, wrong_type };
    length(call, failures, |it| if let Value::Object(it) = it { Some(it.len()) } else { None })
}

pub(crate) fn objkeys(call: &mut Call<'_, '_>) -> CommandResult {
    let failures = Failures { no_match: None, ..Failures::standard(NO_OBJECT) };
    metered(call, |call, budget| {
        answer_each(call, budget, failures, |out, value| {
            let Value::Object(object) = value else { return Ok(false) };
            out.reply.array(object.len());
            object.iter_within(out.budget)?.try_for_each(|(name, _)| out.string(name))?;
            Ok(true)
        })
    })
}

pub(crate) fn arrindex(call: &mut Call<'_, '_>) -> CommandResult {
    let bound = |at| call.args.get(at).map_or(Ok(0), integer);
    let (start, end) = (bound(4)?, bound(5)?);
    if call.args.len() > 6 {
        return Err(wrong_arity("json.arrindex"));
    }
    let wrong_type = CommandError::new("WRONGTYPE wrong type of path value - expected array");
    let failures =
        Failures { no_key: [Some(NO_PATH), Some(NO_PATH)], ..Failures::standard(wrong_type) };
    metered(call, |call, budget| {
        let wanted = super::change::operand(call.args.at(3))?.to_document();
        answer_each(call, budget, failures, |out, value| {
            let Value::Array(array) = value else { return Ok(false) };
            let (len, mut found) = (array.len(), -1);
            let range = nearest(start, len)..if end == 0 { len } else { from_either_end(end, len) };
            for (element, index) in array.iter_from(range.start).zip(range) {
                if element.equals(wanted.root(), true, out.budget)? {
                    found = index as i64;
                    break;
                }
            }
            out.reply.integer(found);
            Ok(true)
        })
    })
}

pub(crate) fn debug_memory(call: &mut Call<'_, '_>) -> CommandResult {
    metered(call, |call, budget| {
        let root = read_root(&mut call.space, call.args.at(2), budget)?;
        let path = path_at(call.args, 3)?;
        let values = root.map(|root| path.values(root, budget)).transpose()?.unwrap_or_default();
        let mut sizes = values.iter().map(|value| value.memory_bytes());
        if path.is_legacy() {
            call.reply.count(if root.is_some() { sizes.next().ok_or(NO_PATH)? } else { 0 });
        } else {
            call.reply.array(sizes.len());
            sizes.for_each(|bytes| call.reply.count(bytes));
        }
        Ok(())
    })
}

pub(crate) fn debug_help(call: &mut Call<'_, '_>) -> CommandResult {
    call.reply.array(2);
    call.reply.bulk(b"MEMORY <key> [path] - reports memory usage");
    call.reply.bulk(b"HELP                - this message");
    Ok(())
}

#[inline]
fn read_root<'s>(
    space: &'s mut Space<'_>,
    key: &[u8],
    budget: &mut Budget,
) -> Result<Option<Value<'s>>> {
    Ok(space.extension(key, &TYPE)?.map(root).inspect(|root| budget.allow(root.memory_bytes())))
}

#[inline]
fn get_one(out: &mut Output<'_, '_>, root: Value<'_>, path: &Path) -> CommandResult {
    if let Some(value) = path.as_location().and_then(|location| root.at(location)) {
        out.budget.spend(root.lookup_steps())?;
        return out.text(|printer| match path.is_legacy() {
            true => printer.value(value),
            false => printer.array(std::iter::once(value)),
        });
    }
    let selection = Selection::new(path, root, out.budget)?;
    if path.is_legacy() && selection.is_empty() {
        return Err(NO_PATH);
    }
    out.text(|printer| selection.print(printer, path.is_legacy()))
}

/// Replies with an object that has a member for each path. As in Redis, an invalid path has none.
fn get_several(out: &mut Output<'_, '_>, root: Value<'_>, paths: &[&[u8]]) -> CommandResult {
    let is_legacy = paths.iter().all(|path| Path::is_legacy_text(path));
    let (mut seen, mut has_unmatched_path) = (BTreeSet::new(), false);
    let members = paths
        .iter()
        .filter(|path| seen.insert(**path))
        .filter_map(|path| Some((Text::new(str::from_utf8(path).ok()?), Path::parse(path).ok()?)));
    out.text(|printer| {
        printer.object(members, |printer, path| {
            let selection = Selection::new(&path, root, printer.budget)?;
            has_unmatched_path |= selection.is_empty();
            selection.print(printer, is_legacy)
        })
    })?;
    if is_legacy && has_unmatched_path { Err(NO_PATH) } else { Ok(()) }
}

/// The result of a path that may be an expression.
enum Selection<'a> {
    Values(SmallVec<Value<'a>, 1>),
    Computed(Packed),
}

type JsonResult<T> = std::result::Result<T, json::Error>;

impl<'a> Selection<'a> {
    fn new(path: &Path, root: Value<'a>, budget: &mut Budget) -> JsonResult<Self> {
        match path.compute(root, budget)? {
            Some(results) => Ok(Selection::Computed(results)),
            None => path.values(root, budget).map(Selection::Values),
        }
    }

    fn is_empty(&self) -> bool {
        matches!(self, Selection::Values(values) if values.is_empty())
    }

    fn print(&self, printer: &mut Printer<'_>, is_legacy: bool) -> JsonResult<()> {
        match self {
            Selection::Values(values) if is_legacy && !values.is_empty() => {
                printer.value(values[0])
            }
            Selection::Values(values) => printer.array(values.iter().copied()),
            Selection::Computed(results) => printer.value(results.value()),
        }
    }

    fn write(&self, out: &mut Output<'_, '_>, format: Format) -> CommandResult {
        match self {
            Selection::Values(values) => {
                out.reply.array(values.len());
                values.iter().try_for_each(|value| out.value(*value, format))
            }
            Selection::Computed(results) => {
                let Value::Array(array) = results.value() else { unreachable!("it is an array") };
                out.reply.array(array.len());
                array.iter().try_for_each(|value| out.value(value, format))
            }
        }
    }
}

/// RedisJSON's errors, which differ from command to command. `None` is a null reply.
struct Failures {
    /// With JSONPath, and with a legacy path.
    no_key: [Option<CommandError>; 2],
    /// These two concern only legacy paths.
    no_match: Option<CommandError>,
    wrong_type: CommandError,
}

impl Failures {
    fn standard(wrong_type: CommandError) -> Failures {
        Failures { no_key: [Some(NO_KEY), None], no_match: Some(NO_PATH), wrong_type }
    }
}

fn length(
    call: &mut Call<'_, '_>,
    failures: Failures,
    len_of: fn(Value<'_>) -> Option<usize>,
) -> CommandResult {
    metered(call, |call, budget| {
        answer_each(call, budget, failures, |out, value| {
            Ok(len_of(value).map(|len| out.reply.count(len)).is_some())
        })
    })
}

/// Answers for each match, or for the first of a legacy path. `answer` returns false, and writes
/// nothing, for a value of the wrong type.
fn answer_each(
    call: &mut Call<'_, '_>,
    budget: &mut Budget,
    failures: Failures,
    mut answer: impl FnMut(&mut Output<'_, '_>, Value<'_>) -> Result<bool>,
) -> CommandResult {
    let is_legacy = call.args.get(2).is_none_or(Path::is_legacy_text);
    let out = &mut Output::new(&mut call.reply, budget);
    let fail = |out: &mut Output<'_, '_>, error: &Option<CommandError>| {
        out.reply.null();
        error.clone().map_or(Ok(()), Err)
    };
    let Some(root) = read_root(&mut call.space, call.args.at(1), out.budget)? else {
        return fail(out, &failures.no_key[usize::from(is_legacy)]);
    };
    let values = match path_at(call.args, 2) {
        Err(_) if is_legacy && failures.no_match.is_none() => SmallVec::new(),
        path => path?.values(root, out.budget)?,
    };
    if is_legacy {
        let Some(first) = values.first() else { return fail(out, &failures.no_match) };
        return answer(out, *first)?.then_some(()).ok_or(failures.wrong_type);
    }
    out.reply.array(values.len());
    for value in values {
        out.budget.spend(value.lookup_steps())?;
        if !answer(out, value)? {
            out.reply.null();
        }
    }
    Ok(())
}
