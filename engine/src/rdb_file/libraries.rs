//! The payload of FUNCTION DUMP: RDB library records, followed by a version and a checksum.

use std::borrow::Cow;

use super::reader::FUNCTIONS;
use crate::error::CommandError;
use crate::limits::{SYSTEM_BYTES_MAX, SYSTEM_RECORDS_MAX};
use crate::rdb::input::Input;
use crate::rdb::write::{Format, Output};
use crate::rdb::{checked_content, seal};
use crate::system::library::Library;
use crate::system::{Records, Section};

/// The opcode used by release candidates of Redis 7.0.
const EARLY_FUNCTIONS: u8 = 246;

/// Uses the Redis 7.0 format, which every server with functions can read.
pub fn dump(records: &Records) -> Vec<u8> {
    let mut out = Output::new(Format::Redis70);
    write(&mut out, records);
    seal(&mut out.bytes, out.format.version());
    out.bytes
}

pub fn sources(payload: &[u8]) -> Result<Vec<Cow<'_, [u8]>>, CommandError> {
    let (_, content) = checked_content(payload)
        .ok_or(CommandError::new("ERR DUMP payload version or checksum are wrong"))?;
    let (mut input, mut sources) = (Input::new(content, SYSTEM_BYTES_MAX as u64), Vec::new());
    while let Ok(kind) = input.byte() {
        let source = match kind {
            _ if sources.len() == SYSTEM_RECORDS_MAX => {
                Err("ERR The payload has too many libraries")
            }
            FUNCTIONS => input.string().or(Err("ERR Failed loading library payload")),
            EARLY_FUNCTIONS => Err("ERR Pre-GA function format not supported"),
            _ => Err("ERR given type is not a function"),
        };
        sources.push(source.map_err(CommandError::new)?);
    }
    Ok(sources)
}

pub(super) fn write(out: &mut Output, records: &Records) {
    for library in records.table(Section::Libraries).values().filter_map(|it| Library::decode(it)) {
        out.kind(FUNCTIONS).string(library.source);
    }
}
