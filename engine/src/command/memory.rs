//! MEMORY USAGE. The figures are exact, since every value tracks its own memory. A cold value
//! counts with about the memory that it would take.

use super::call::Call;
use super::parse::integer;
use crate::error::{CommandResult, SYNTAX};
use crate::keyspace::Entry;

/// Average hash table overhead per entry (see `table`).
const TABLE_BYTES_PER_ENTRY: usize = 11;

/// SAMPLES is validated but ignored, since nothing is sampled.
pub fn usage(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let mut at = 3;
    while at < args.len() {
        if !args.is(at, "samples") || at + 1 == args.len() {
            return Err(SYNTAX);
        }
        if integer(args.at(at + 1))? < 0 {
            return Err(SYNTAX);
        }
        at += 2;
    }
    match call.space.peek(args.at(2)).map(entry_bytes) {
        Some(bytes) => call.reply.count(bytes),
        None => call.reply.null(),
    }
    Ok(())
}

fn entry_bytes(entry: &Entry) -> usize {
    let cold_bytes = entry.begin_read().map_or(0, |read| read.reference.value_bytes());
    TABLE_BYTES_PER_ENTRY + entry.memory_bytes() + cold_bytes
}
