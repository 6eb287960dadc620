//! The JSON commands. This file has what they share: errors, arguments and the budget of work.
//!
//! - `read`, `write`: the commands. `change`: those that answer for each changed match.
//! - `replies`: values as text and as RESP.

pub(super) mod change;
pub(super) mod read;
mod replies;
pub(super) mod write;

use json::{Budget, Path};

use crate::args::Args;
use crate::command::call::Call;
use crate::command::spec::CommandSpec;
use crate::error::{CommandError, CommandResult, WRONG_TYPE};
use crate::limits::{JSON_SHORT_COMMAND_BYTES_MAX, JSON_STEPS_PER_ELEMENT};
use crate::settings::NO_MEMORY;

pub(super) type Result<T> = std::result::Result<T, CommandError>;

pub(super) const NOT_JSON: CommandError = CommandError::new("Existing key has wrong Redis type");
pub(super) const NO_KEY: CommandError =
    CommandError::new("ERR could not perform this operation on a key that doesn't exist");
pub(super) const NO_PATH: CommandError = CommandError::new("ERR Path does not exist");
pub(super) const NO_ARRAY: CommandError =
    CommandError::new("ERR Path does not exist or not an array");
pub(super) const NOT_A_STRING: CommandError =
    CommandError::new("WRONGTYPE wrong type of path value - expected string");

/// Whether a JSON command may take long even on small documents.
pub(super) fn may_be_large(spec: &CommandSpec, args: Args<'_>) -> bool {
    let (first, stride) = match spec.name {
        "json.get" => (2, 1),
        "json.mset" => (2, 3),
        "json.mget" => (args.len() - 1, 1),
        "memory" => (3, args.len()),
        _ => (2, args.len()),
    };
    args.span_bytes() > JSON_SHORT_COMMAND_BYTES_MAX
        || (first..args.len()).step_by(stride).any(|at| !Path::is_fixed(args.at(at)))
}

impl From<json::Error> for CommandError {
    #[cold]
    fn from(error: json::Error) -> CommandError {
        match error {
            json::Error::NoMemory => CommandError::new(NO_MEMORY),
            _ => CommandError::from_text(error.to_string()),
        }
    }
}

/// Runs a command within a work budget. On the event loop the budget is small, and a command that
/// exhausts it runs again on a background thread. So a command must spend all steps before its
/// first change.
#[inline]
pub(super) fn metered(
    call: &mut Call<'_, '_>,
    run: impl FnOnce(&mut Call<'_, '_>, &mut Budget) -> CommandResult,
) -> CommandResult {
    let steps_max = call.bound.elements_max.saturating_mul(JSON_STEPS_PER_ELEMENT);
    let mut budget =
        Budget::for_command(steps_max, call.reply.position(), call.space.settings.can_spare);
    let bytes = call.args.span_bytes();
    budget.allow(bytes);
    let result = match budget.spend_bytes(bytes).and_then(|()| budget.hold(2 * bytes)) {
        Ok(()) => run(call, &mut budget),
        Err(error) => Err(error.into()),
    };
    if budget.is_exhausted() {
        call.bound.admit(usize::MAX)?;
    }
    result.map_err(|error| if error == WRONG_TYPE { NOT_JSON } else { error })
}

/// A missing path is the legacy root.
#[inline]
pub(super) fn path_at(args: Args<'_>, at: usize) -> std::result::Result<Path, json::Error> {
    Path::parse(args.get(at).unwrap_or(b"."))
}

pub(super) fn integer(text: &[u8]) -> Result<i64> {
    crate::command::parse::integer(text).or(Err(CommandError::new("Couldn't parse as integer")))
}

/// The nearest index of an element, or 0 in an empty array. Negative indexes count from the end.
pub(super) fn nearest(index: i64, len: usize) -> usize {
    from_either_end(index, len).min(len.saturating_sub(1))
}

pub(super) fn from_either_end(index: i64, len: usize) -> usize {
    if index < 0 { len } else { 0 }.saturating_add_signed(index as isize)
}
