//! The commands of suggestions, with the replies and errors of Redis 8.

use crate::args::Args;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::keyspace::Missing;
use crate::limits::{STRING_ELEMENT_BYTES, SUGGESTION_PAYLOAD_BYTES_MAX};
use crate::number::{parse_f64, parse_i64};
use crate::types::suggestions::TYPE;
use crate::types::suggestions::completion::complete;
use crate::types::suggestions::encoding::{DELETE, set_edit};
use crate::types::suggestions::tree::{Suggestion, Tree, character_count};

const INVALID_SCORE: CommandError = CommandError::new("ERR invalid score");

/// As in Redis.
const PREFIX_CHARACTERS_MAX: usize = 100;

/// TRIM drops the suggestions whose scores are this many times below the best.
const TRIM_FACTOR: f32 = 10.0;

#[derive(Default)]
struct GetOptions {
    count: usize,
    is_fuzzy: bool,
    trims: bool,
    has_scores: bool,
    has_payloads: bool,
}

/// As in Redis, an empty or long text is ignored, and a payload stays until it is replaced.
pub(super) fn add(call: &mut Call<'_, '_>) -> CommandResult {
    let (text, (increments, payload)) = (call.args.at(2), parse_add(call.args)?);
    let score = parse_f64(call.args.at(3)).ok_or(INVALID_SCORE)? as f32;
    let len = call.space.edit_extension(call.args.at(1), &TYPE, Missing::Create, |editor| {
        let old = editor.as_object::<Tree>().and_then(|tree| tree.get(text));
        let score = score + old.filter(|_| increments).map_or(-0.0, Suggestion::score);
        if score.is_nan() {
            return Err(INVALID_SCORE);
        }
        let payload = old.filter(|_| payload.is_empty()).map_or(payload, Suggestion::payload);
        if let Some(edit) = Suggestion::new(text, score, payload).map(set_edit) {
            editor.check_room(edit.len())?;
            editor.edit(&edit);
        }
        Ok(editor.as_object().map_or(0, Tree::len))
    });
    call.reply.count(len?.unwrap_or(0));
    Ok(())
}

/// Returns whether INCR is given, and the payload.
fn parse_add(args: Args<'_>) -> Result<(bool, &[u8]), CommandError> {
    if args.len() > 7 {
        return Err(wrong_arity("ft.sugadd"));
    }
    let mut words = args.iter_from(4);
    let mut increments = false;
    let mut payload = &[][..];
    while let Some(word) = words.next() {
        if word.eq_ignore_ascii_case(b"incr") {
            increments = true;
        } else if word.eq_ignore_ascii_case(b"payload") {
            let error = "Invalid payload: Expected an argument, but none provided";
            payload = words.next().ok_or(CommandError::new(error))?;
        } else {
            return Err(CommandError::from_text(format!("Unknown argument `{}`", quote(word))));
        }
    }
    match payload.len() <= SUGGESTION_PAYLOAD_BYTES_MAX {
        true => Ok((increments, payload)),
        false => Err(CommandError::from_text(format!(
            "Payload too large: the limit is {SUGGESTION_PAYLOAD_BYTES_MAX} bytes"
        ))),
    }
}

pub(super) fn delete(call: &mut Call<'_, '_>) -> CommandResult {
    let text = call.args.at(2);
    let deleted = call.space.edit_extension(call.args.at(1), &TYPE, Missing::Skip, |editor| {
        let exists = Tree::of(editor).get(text).is_some();
        if exists {
            editor.edit(&[&[DELETE], text].concat());
        }
        Ok(exists)
    });
    call.reply.flag(deleted? == Some(true));
    Ok(())
}

pub(super) fn len(call: &mut Call<'_, '_>) -> CommandResult {
    let tree = call.space.extension(call.args.at(1), &TYPE)?.map(Tree::of);
    call.reply.count(tree.map_or(0, Tree::len));
    Ok(())
}

pub(super) fn get(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let (prefix, options) = (args.at(2), parse_get(*args)?);
    if prefix.len() > 4 * PREFIX_CHARACTERS_MAX || character_count(prefix) > PREFIX_CHARACTERS_MAX {
        return Err(CommandError::new("Invalid query length"));
    }
    let mut found = Vec::new();
    if let Some(tree) = space.extension(args.at(1), &TYPE)?.map(Tree::of) {
        match complete(tree, prefix, (options.count, options.is_fuzzy), bound.elements_max) {
            Some(best) => found = best,
            None => return bound.admit(usize::MAX),
        }
    }
    if let Some(&(_, best)) = found.first().filter(|it| options.trims && it.1 > 0.0) {
        found.retain(|(_, score)| *score >= best / TRIM_FACTOR);
    }
    let payload_bytes: usize = found.iter().map(|(it, _)| it.payload().len()).sum();
    bound.admit(usize::from(options.has_payloads) * payload_bytes / STRING_ELEMENT_BYTES)?;
    reply.array(
        found.len() * (1 + usize::from(options.has_scores) + usize::from(options.has_payloads)),
    );
    for (suggestion, score) in found {
        reply.bulk(suggestion.text());
        if options.has_scores {
            reply.double(score.into());
        }
        if options.has_payloads {
            reply.bulk_or_null(Some(suggestion.payload()).filter(|it| !it.is_empty()));
        }
    }
    Ok(())
}

fn parse_get(args: Args<'_>) -> Result<GetOptions, CommandError> {
    let mut options = GetOptions { count: 5, ..GetOptions::default() };
    let mut words = args.iter_from(3);
    while let Some(word) = words.next() {
        match &word[..word.len().min(16)].to_ascii_lowercase()[..] {
            b"fuzzy" => options.is_fuzzy = true,
            b"trim" => options.trims = true,
            b"withscores" => options.has_scores = true,
            b"withpayloads" => options.has_payloads = true,
            b"optimize" => {}
            b"max" => {
                options.count = match words.next().map(parse_i64) {
                    Some(Some(count @ 1..)) => Ok(count as usize),
                    Some(Some(_)) => Err("MAX: Value is outside acceptable bounds"),
                    Some(None) => Err("MAX: Could not convert argument to expected type"),
                    None => Err("MAX: Expected an argument, but none provided"),
                }
                .map_err(CommandError::new)?
            }
            _ => {
                return Err(CommandError::from_text(format!(
                    "Unrecognized argument: {}",
                    quote(word)
                )));
            }
        }
    }
    Ok(options)
}

fn quote(word: &[u8]) -> impl std::fmt::Display {
    word[..word.len().min(128)].escape_ascii()
}
