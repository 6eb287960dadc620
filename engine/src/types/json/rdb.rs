//! RedisJSON's encodings in RDB files and DUMP payloads: a tree of nodes (0), text (2 and 3), and
//! CBOR (4). Encoding 3 is written, since Valkey reads no later one.

use json::{Builder, Number, Text, Value};

use super::stored;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::rdb::{RdbError, Result};
use crate::types::Extension;

const INVALID: RdbError = RdbError::Malformed("JSON document");

// The nodes of encoding 0.
const NULL: u64 = 1;
const STRING: u64 = 2;
const DOUBLE: u64 = 4;
const INTEGER: u64 = 8;
const BOOLEAN: u64 = 16;
const OBJECT: u64 = 32;
const ARRAY: u64 = 64;
const MEMBER: u64 = 128;

pub(super) fn write(value: &Extension, out: &mut ModuleWriter<'_>) {
    let mut text = Vec::new();
    stored::root(value).print(&mut text);
    out.string(&text);
}

pub(super) fn read(input: &mut ModuleReader<'_, '_>, version: u16) -> Result<Extension> {
    let packed = match version {
        0 => {
            let mut builder = Builder::default();
            read_node(input, &mut builder)?;
            builder.finish()
        }
        4 => json::parse_cbor(&input.string()?)?,
        _ => json::parse(&input.string()?, None)?,
    };
    // Two names of an index feature that RedisJSON has removed.
    if version == 2 && input.unsigned()? > 0 {
        input.string()?;
        input.string()?;
    }
    Ok(stored::from_packed(&packed))
}

fn read_node(input: &mut ModuleReader<'_, '_>, builder: &mut Builder) -> Result<()> {
    let value = match input.unsigned()? {
        NULL => Value::Null,
        STRING => return read_string(input, builder),
        DOUBLE => Value::Number(Number::from_f64(input.double()?).ok_or(INVALID)?),
        INTEGER => Value::Number(Number::Signed(input.unsigned()? as i64)),
        BOOLEAN => Value::Bool(input.string()?.starts_with(b"1")),
        node @ (OBJECT | ARRAY) => {
            let open = if node == OBJECT { builder.open_object() } else { builder.open_array() }?;
            for _ in 0..input.unsigned()? {
                if node == OBJECT {
                    (input.unsigned()? == MEMBER).then_some(()).ok_or(INVALID)?;
                    read_string(input, builder)?;
                }
                read_node(input, builder)?;
            }
            return Ok(builder.close(open)?);
        }
        _ => return Err(INVALID),
    };
    Ok(builder.push(value)?)
}

fn read_string(input: &mut ModuleReader<'_, '_>, builder: &mut Builder) -> Result<()> {
    let bytes = input.string()?;
    Ok(builder.push(Value::String(Text::new(str::from_utf8(&bytes).or(Err(INVALID))?)))?)
}

impl From<json::Error> for RdbError {
    fn from(error: json::Error) -> RdbError {
        if error == json::Error::TooLarge { RdbError::TooLarge } else { INVALID }
    }
}
