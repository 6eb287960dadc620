//! What the server must know about the commands of all extension types.

use crate::args::Args;
use crate::command::spec::CommandSpec;
use crate::command::spec::flag::FAST;

/// Whether this is a command of an extension type that may take long even on small values.
#[inline]
pub fn may_take_long(spec: &CommandSpec, args: Args<'_>) -> bool {
    match spec.group {
        "timeseries" => !spec.has(FAST),
        "json" => crate::command::json::may_be_large(spec, args),
        _ => false,
    }
}
