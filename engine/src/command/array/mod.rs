//! The commands of arrays, with the replies and errors of Redis 8.8.
//!
//! - `write`, `read`: changes and lookups. `aggregate`: AROP.
//! - `grep`: ARGREP. `regex`: its regular expressions.

pub(super) mod aggregate;
pub(super) mod grep;
pub(super) mod read;
mod regex;
pub(super) mod write;

use super::call::WorkBound;
use crate::args::Args;
use crate::error::{CommandError, CommandResult, c_text};
use crate::keyspace::Space;
use crate::limits::{ARRAY_STEP_BYTES, ARRAY_STEPS_PER_ELEMENT};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::types::array::data::INDEX_MAX;
use crate::types::array::element::Element;
use crate::types::array::{Array, TYPE};

const INVALID_INDEX: CommandError = CommandError::new("ERR invalid array index");

/// Counts the steps of a read, whose work shows only as it goes.
struct Meter<'b> {
    bound: &'b mut WorkBound,
    steps: usize,
}

impl Meter<'_> {
    fn new(bound: &mut WorkBound) -> Meter<'_> {
        Meter { bound, steps: 0 }
    }

    /// False once the command is too large for this thread.
    #[inline]
    fn spend(&mut self, steps: usize) -> bool {
        self.steps = self.steps.saturating_add(steps);
        self.steps / ARRAY_STEPS_PER_ELEMENT <= self.bound.elements_max
    }

    /// As [`Meter::spend`], for comparing or copying an element.
    #[inline]
    fn spend_on(&mut self, element: Element<'_>) -> bool {
        self.spend(1 + element.text_len() / ARRAY_STEP_BYTES)
    }

    fn finish(self) -> CommandResult {
        self.bound.admit(self.steps / ARRAY_STEPS_PER_ELEMENT)
    }
}

fn array_of<'s>(
    space: &'s mut Space<'_>,
    args: Args<'_>,
) -> Result<Option<&'s Array>, CommandError> {
    Ok(space.extension(args.at(1), &TYPE)?.map(Array::of))
}

#[inline]
fn parse_index(text: &[u8]) -> Result<u64, CommandError> {
    parse_cursor(text).filter(|index| *index <= INDEX_MAX).ok_or(INVALID_INDEX)
}

/// The two indexes after the key.
fn parse_range(args: Args<'_>) -> Result<(u64, u64), CommandError> {
    Ok((parse_index(args.at(2))?, parse_index(args.at(3))?))
}

#[inline]
fn parse_cursor(text: &[u8]) -> Option<u64> {
    parse_i64(text).map_or_else(|| parse_unusual_cursor(text), |it| it.try_into().ok())
}

/// Redis falls back to C's `strtoull`, which takes spaces, signs and leading zeros.
#[cold]
fn parse_unusual_cursor(text: &[u8]) -> Option<u64> {
    let text = c_text(text);
    if let Some(integer) = parse_i64(text) {
        return integer.try_into().ok();
    }
    let signed = &text[text.iter().position(|byte| !matches!(byte, b' ' | b'\t'..=b'\r'))?..];
    match str::from_utf8(signed).ok()?.split_at_checked(1)? {
        ("-", digits) if !digits.starts_with('+') => digits.parse().ok().map(u64::wrapping_neg),
        _ => str::from_utf8(signed).ok()?.parse().ok(),
    }
}

fn parse_limit(text: &[u8]) -> Result<usize, CommandError> {
    match super::parse::integer(text)? {
        limit @ 1.. => Ok(limit as usize),
        _ => Err(CommandError::new("ERR LIMIT must be positive")),
    }
}

#[inline]
fn write_element(reply: &mut Reply<'_>, element: Option<Element<'_>>) {
    match element {
        Some(element) => element.with_text(|text| reply.bulk(text)),
        None => reply.null(),
    }
}

fn write_pair(reply: &mut Reply<'_>, index: u64, element: Element<'_>) {
    reply.array(2);
    reply.unsigned(index);
    write_element(reply, Some(element));
}
