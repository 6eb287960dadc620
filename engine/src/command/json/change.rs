//! Commands that change each match of one type, and answer for each: numbers, booleans, strings
//! and arrays. A match sees the changes made for earlier matches.

use json::{Array, Budget, Builder, Document, Edits, Location, Number, Packed, Path, Step, Value};
use smallvec::SmallVec;

use super::replies::{Format, Output};
use super::write::with_draft;
use super::{NO_ARRAY, NO_KEY, NOT_A_STRING, Result, from_either_end, integer, metered, nearest};
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Missing;
use crate::types::json::TYPE;

const OVERFLOW: CommandError = CommandError::new("ERR numeric overflow");
const NOT_A_NUMBER: CommandError = CommandError::new("ERR result is not a number");
const OUT_OF_BOUNDS: CommandError = CommandError::new("ERR index out of bounds");

pub(crate) fn numincrby(call: &mut Call<'_, '_>) -> CommandResult {
    calculate(call, i128::checked_add, |a, b| a + b)
}

pub(crate) fn nummultby(call: &mut Call<'_, '_>) -> CommandResult {
    calculate(call, i128::checked_mul, |a, b| a * b)
}

pub(crate) fn numpowby(call: &mut Call<'_, '_>) -> CommandResult {
    calculate(call, |a, b| a.checked_pow(b.try_into().ok()?), f64::powf)
}

pub(crate) fn toggle(call: &mut Call<'_, '_>) -> CommandResult {
    let no_match = CommandError::new("ERR Path does not exist or not a bool");
    let plan = Plan::new(call.args.at(2), no_match);
    let is_legacy = plan.is_legacy;
    let plan = Plan { format: if is_legacy { Format::Text } else { plan.format }, ..plan };
    metered(call, |call, budget| {
        plan.run(call, budget, &mut |edits, location, value| {
            let Value::Bool(old) = value else { return Ok(Answer::WrongType) };
            edits.set(location, Value::Bool(!old))?;
            Ok(if is_legacy { Answer::Scalar(Value::Bool(!old)) } else { count((!old).into()) })
        })
    })
}

pub(crate) fn strappend(call: &mut Call<'_, '_>) -> CommandResult {
    let (path, text) = match call.args.get(3) {
        Some(text) => (call.args.at(2), text),
        None => (&b"."[..], call.args.at(2)),
    };
    let plan = Plan::new(path, CommandError::new("ERR Path does not exist or not a string"));
    metered(call, |call, budget| {
        let tail = operand(text);
        plan.run(call, budget, &mut |edits, location, value| {
            let Value::String(head) = value else { return Ok(Answer::WrongType) };
            let Value::String(tail) = tail.as_ref().map_err(Clone::clone)?.value() else {
                return Err(NOT_A_STRING);
            };
            // The string is copied if it must grow, or if a snapshot shares it.
            edits.budget.spend(head.as_bytes().len() / 256)?;
            edits.append(location, tail)?;
            Ok(count(head.as_bytes().len() + tail.as_bytes().len()))
        })
    })
}

pub(crate) fn arrappend(call: &mut Call<'_, '_>) -> CommandResult {
    insert(call, None)
}

pub(crate) fn arrinsert(call: &mut Call<'_, '_>) -> CommandResult {
    insert(call, Some(integer(call.args.at(3))?))
}

pub(crate) fn arrpop(call: &mut Call<'_, '_>) -> CommandResult {
    let (format, at) = match call.args.get(3).filter(|_| call.args.is(2, "format")) {
        Some(word) => (Format::parse(word, "STRINGS", &call.reply)?, 4),
        None => (Format::Text, 2),
    };
    let path = call.args.get(at).unwrap_or(b".");
    let plan = Plan { format, moves_elements: true, ..Plan::new(path, NO_ARRAY) };
    if plan.is_legacy && format != Format::Text {
        return Err(CommandError::new("Legacy paths are supported only with FORMAT STRINGS"));
    }
    let index = call.args.get(at + 1).and_then(|word| integer(word).ok()).unwrap_or(-1);
    metered(call, |call, budget| {
        plan.run(call, budget, &mut |edits, location, value| {
            let Value::Array(array) = value else { return Ok(Answer::WrongType) };
            let index = nearest(index, array.len());
            let Some(element) = array.get(index) else { return Ok(Answer::Null) };
            edits.budget.spend_bytes(element.memory_bytes())?;
            edits.splice(location, index..index + 1, Array::EMPTY)?;
            Ok(Answer::Popped(Document::new(element)))
        })
    })
}

pub(crate) fn arrtrim(call: &mut Call<'_, '_>) -> CommandResult {
    let (start, stop) = (integer(call.args.at(3))?, integer(call.args.at(4))?);
    let plan = Plan { moves_elements: true, ..Plan::new(call.args.at(2), NO_ARRAY) };
    metered(call, |call, budget| {
        plan.run(call, budget, &mut |edits, location, value| {
            let Value::Array(array) = value else { return Ok(Answer::WrongType) };
            let len = array.len();
            let end = len.min(nearest(stop, len) + 1);
            let start = from_either_end(start, len).min(end);
            if end < len {
                edits.splice(location, end..len, Array::EMPTY)?;
            }
            if start > 0 || end == len {
                edits.splice(location, 0..start, Array::EMPTY)?;
            }
            Ok(count(end - start))
        })
    })
}

/// Parses an argument that is not stored as it is. Only for these does Redis add an error code.
pub(crate) fn operand(text: &[u8]) -> Result<Packed> {
    json::parse(text, None).map_err(|error| match error {
        json::Error::Syntax(message) => CommandError::from_text(format!("ERR {message}")),
        _ => error.into(),
    })
}

fn calculate(
    call: &mut Call<'_, '_>,
    integers: fn(i128, i128) -> Option<i128>,
    floats: fn(f64, f64) -> f64,
) -> CommandResult {
    let no_match = CommandError::new("ERR Path does not exist or does not contains a number");
    let plan = Plan::new(call.args.at(2), no_match);
    let plan = match call.reply.is_resp3() {
        true => Plan { is_legacy: false, ..plan },
        false => Plan { format: Format::Text, is_one_text: true, ..plan },
    };
    metered(call, |call, budget| {
        let operand = operand(call.args.at(3))
            .and_then(|it| it.value().as_number().ok_or(CommandError::new("bad input number")));
        plan.run(call, budget, &mut |edits, location, value| {
            let Value::Number(old) = value else { return Ok(Answer::WrongType) };
            // Redis calculates with unsigned 64-bit integers only in arrays.
            let is_element = || matches!(location.split_last(), Some((_, Step::Index(_))));
            let narrow = |it: i128| match i64::try_from(it) {
                Ok(signed) => Some(Number::Signed(signed)),
                Err(_) => u64::try_from(it).ok().filter(|_| is_element()).map(Number::Unsigned),
            };
            let operand = operand.clone()?;
            let exact = [old, operand].map(|it| it.as_integer().filter(|it| narrow(*it).is_some()));
            let new = Value::Number(match exact {
                [Some(a), Some(b)] => integers(a, b).and_then(narrow).ok_or(OVERFLOW)?,
                _ => Number::from_f64(floats(old.as_f64(), operand.as_f64()))
                    .ok_or_else(|| if is_element() { OVERFLOW } else { NOT_A_NUMBER })?,
            });
            edits.set(location, new)?;
            Ok(Answer::Scalar(new))
        })
    })
}

/// Without an index, appends.
fn insert(call: &mut Call<'_, '_>, index: Option<i64>) -> CommandResult {
    let plan = Plan { moves_elements: index.is_some(), ..Plan::new(call.args.at(2), NO_ARRAY) };
    metered(call, |call, budget| {
        let mut texts = call.args.iter_from(if index.is_some() { 4 } else { 3 });
        let (mut builder, added) = (Builder::default(), texts.len());
        let open = builder.open_array()?;
        texts.try_for_each(|text| builder.push_json(text))?;
        builder.close(open)?;
        let inserted = builder.finish();
        plan.run(call, budget, &mut |edits, location, value| {
            let (Value::Array(array), Value::Array(inserted)) = (value, inserted.value()) else {
                return Ok(Answer::WrongType);
            };
            let len = array.len();
            let at = match index {
                Some(index) if index.unsigned_abs() > len as u64 => return Err(OUT_OF_BOUNDS),
                Some(index) => from_either_end(index, len),
                None => len,
            };
            edits.splice(location, at..at, inserted)?;
            Ok(count(len + added))
        })
    })
}

/// The result for one match.
enum Answer {
    WrongType,
    Null,
    Scalar(Value<'static>),
    Popped(Document),
}

fn count(count: usize) -> Answer {
    Answer::Scalar(Value::Number(Number::from(count as u64)))
}

impl Answer {
    fn value(&self) -> Option<Value<'_>> {
        match self {
            Answer::WrongType | Answer::Null => None,
            Answer::Scalar(value) => Some(*value),
            Answer::Popped(document) => Some(document.root()),
        }
    }

    fn write(&self, out: &mut Output<'_, '_>, format: Format) -> CommandResult {
        match self.value() {
            Some(value) => out.value(value, format),
            None => out.value(Value::Null, Format::Expanded),
        }
    }
}

type Change<'a> = &'a mut dyn FnMut(&mut Edits<'_>, &Location, Value<'_>) -> Result<Answer>;

/// The order of a command's changes, and the form of its reply.
struct Plan<'a> {
    path: &'a [u8],
    /// The path has RedisJSON's legacy syntax, so the reply is only the last answer, or else
    /// `no_match`.
    is_legacy: bool,
    no_match: CommandError,
    /// Inner arrays must change first, while their locations still hold.
    moves_elements: bool,
    format: Format,
    /// The answers form one JSON array.
    is_one_text: bool,
}

impl<'a> Plan<'a> {
    fn new(path: &'a [u8], no_match: CommandError) -> Plan<'a> {
        let (is_legacy, format) = (Path::is_legacy_text(path), Format::Expanded);
        Plan { path, is_legacy, no_match, moves_elements: false, format, is_one_text: false }
    }

    /// Writes the reply before it applies the edits, since the reply may exceed a limit.
    fn run(
        self,
        call: &mut Call<'_, '_>,
        budget: &mut Budget,
        change: Change<'_>,
    ) -> CommandResult {
        let done = call.space.edit_extension(call.args.at(1), &TYPE, Missing::Skip, |editor| {
            with_draft(editor, budget, |draft, root| {
                let matches = Path::parse(self.path)?.matches(root, draft.edits.budget)?;
                let mut answers: SmallVec<_, 1> =
                    (0..matches.len()).map(|at| (at, Answer::WrongType)).collect();
                if self.moves_elements {
                    answers
                        .sort_by(|a, b| matches[a.0].location.inner_first(&matches[b.0].location));
                }
                for (position, (at, answer)) in answers.iter_mut().enumerate() {
                    let (found, (root, edits)) = (&matches[*at], draft.current()?);
                    let value =
                        if position == 0 { Some(found.value) } else { root.at(&found.location) };
                    edits.budget.spend(root.lookup_steps())?;
                    *answer = change(edits, &found.location, value.expect("no change moves it"))?;
                }
                self.reply(&mut Output::new(&mut call.reply, draft.edits.budget), &mut answers)
            })
        })?;
        done.ok_or(NO_KEY)
    }

    /// `answers` are in the order of the changes, each with the position of its match.
    fn reply(self, out: &mut Output<'_, '_>, answers: &mut [(usize, Answer)]) -> CommandResult {
        if self.is_legacy {
            let last = answers.iter().rfind(|(_, answer)| !matches!(answer, Answer::WrongType));
            return last.ok_or(self.no_match)?.1.write(out, self.format);
        }
        answers.sort_unstable_by_key(|(at, _)| *at);
        if self.is_one_text {
            let values = answers.iter().map(|(_, answer)| answer.value().unwrap_or(Value::Null));
            return out.text(|printer| printer.array(values));
        }
        out.reply.array(answers.len());
        answers.iter().try_for_each(|(_, answer)| answer.write(out, self.format))
    }
}
