//! Types and key attributes that Quoring lacks. They are skipped, so that a reader can go on and
//! list all such keys.

use super::input::Input;
use super::walk::read_counted;
use super::{Encoding, REDIS_8_12, RdbError, Result, VALKEY_9, kind};
use crate::limits::STRING_BYTES_MAX;

/// Opcodes of Redis that may precede a type byte.
const NO_EVICTION: u8 = 241;
const MODULE_METADATA: u8 = 243;

/// Skips and describes a value that Quoring cannot hold. Reads nothing of any other.
pub fn skip_value(input: &mut Input<'_>, encoding: Encoding) -> Result<Option<&'static str>> {
    let string = |input: &mut Input<'_>| input.skip_string().map(drop);
    let numbered_string = |input: &mut Input<'_>| input.length().and_then(|_| string(input));
    let (skipped, description) = match encoding.kind {
        kind::PATH_HASH if encoding.version > VALKEY_9 => {
            let field = |input: &mut Input<'_>| string(input).and_then(|()| string(input));
            let path =
                |input: &mut Input<'_>| string(input).and_then(|()| read_counted(input, field));
            (read_counted(input, path), "a Path Hash")
        }
        _ if !encoding.is_since(REDIS_8_12) => return Ok(None),
        kind::RATE_LIMITER => (input.length().map(drop), "a rate limiter"),
        kind::BITMAP if input.clone().length()? > STRING_BYTES_MAX as u64 => {
            (numbered_string(input), "a bitmap of more than 512 MiB")
        }
        _ => return Ok(None),
    };
    skipped.map(|()| Some(description))
}

/// Skips the flag of BLESS, and what modules have attached to a key.
pub(crate) fn skip_attributes(input: &mut Input<'_>, version: u16) -> Result<()> {
    while version < VALKEY_9 && matches!(input.rest(), [NO_EVICTION | MODULE_METADATA, ..]) {
        if input.byte()? == MODULE_METADATA {
            read_counted(input, skip_metadata)?;
        }
    }
    Ok(())
}

/// Four bytes name its class. Items follow, tagged as in the value of a module.
fn skip_metadata(input: &mut Input<'_>) -> Result<()> {
    input.take(4)?;
    loop {
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => _ = input.length()?,
            3 => _ = input.take(4)?,
            4 => _ = input.take(8)?,
            5 => _ = input.skip_string()?,
            _ => return Err(RdbError::Malformed("metadata of a key")),
        }
    }
}
