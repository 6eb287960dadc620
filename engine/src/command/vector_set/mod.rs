//! The commands of vector sets, with the replies and errors of Redis 8.8.
//!
//! - `write`, `read`: changes and lookups. `similar`: VSIM.
//! - `filter`: the expressions of FILTER. `attributes`: the JSON fields that they read.

mod attributes;
mod filter;
pub(super) mod read;
pub(super) mod similar;
pub(super) mod write;

use crate::args::Args;
use crate::command::call::WorkBound;
use crate::error::{CommandError, CommandResult, c_text};
use crate::keyspace::Space;
use crate::limits::{VECTOR_DIMENSIONS_MAX, VECTOR_EFFORT_MAX, VECTOR_NS_PER_ELEMENT};
use crate::number::{parse_f64, parse_i64};
use crate::types::vector_set::shape::Shape;
use crate::types::vector_set::{TYPE, VectorSet};

const INVALID_VECTOR: CommandError = CommandError::new("ERR invalid vector specification");

/// The remaining arguments of a command.
struct Words<'a>(Args<'a>);

impl<'a> Words<'a> {
    fn next(&mut self) -> Option<&'a [u8]> {
        self.0.get(0).inspect(|_| self.0 = self.0.tail(1))
    }

    /// Skips the next word if it is this keyword, and `value_count` words follow it.
    fn take(&mut self, keyword: &str, value_count: usize) -> bool {
        self.0.len() > value_count && is(self.0.at(0), keyword) && self.next().is_some()
    }

    /// A number from 1 to `max`.
    fn positive(&mut self, max: usize) -> Option<usize> {
        let number = usize::try_from(parse_i64(self.next()?)?).ok()?;
        Some(number).filter(|it| (1..=max).contains(it))
    }

    fn effort(&mut self) -> Result<usize, CommandError> {
        self.positive(VECTOR_EFFORT_MAX).ok_or(CommandError::new("ERR invalid EF"))
    }

    /// `FP32 blob` or `VALUES count value...`.
    fn vector(&mut self) -> Option<Vec<f32>> {
        if self.take("VALUES", 1) {
            let count = self.positive(VECTOR_DIMENSIONS_MAX)?;
            return (0..count).map(|_| parse_f64(self.next()?).map(|it| it as f32)).collect();
        }
        let (floats, rest) = self.take("FP32", 1).then(|| self.next())??.as_chunks();
        (rest.is_empty() && (1..=VECTOR_DIMENSIONS_MAX).contains(&floats.len()))
            .then(|| floats.iter().map(|it| f32::from_le_bytes(*it)).collect())
    }
}

fn is(word: &[u8], keyword: &str) -> bool {
    c_text(word).eq_ignore_ascii_case(keyword.as_bytes())
}

fn set_of<'s>(
    space: &'s mut Space<'_>,
    args: Args<'_>,
) -> Result<Option<&'s VectorSet>, CommandError> {
    Ok(space.extension(args.at(1), &TYPE)?.map(VectorSet::of))
}

fn admit_ns(bound: &mut WorkBound, ns: usize) -> CommandResult {
    bound.admit(ns / VECTOR_NS_PER_ELEMENT)
}

fn wrong_dimensions(given: usize, shape: &Shape) -> CommandError {
    let stored = shape.dimensions;
    CommandError::from_text(format!(
        "ERR Vector dimension mismatch - got {given} but set has {stored}"
    ))
}

/// Applies the projection of a set that has one.
fn project(values: &[f32], shape: &Shape, bound: &mut WorkBound) -> Result<Vec<f32>, CommandError> {
    let (given, expected) = (values.len(), shape.input_dimensions);
    if given != expected {
        return Err(CommandError::from_text(format!(
            "ERR Input dimension mismatch for projection - got {given} but projection expects \
             {expected}"
        )));
    }
    admit_ns(bound, shape.projection_entries()).map(|()| shape.project(values))
}

/// A score from 0, for opposite directions, to 1.
fn similarity(distance: f32) -> f64 {
    1.0 - f64::from(distance) / 2.0
}
