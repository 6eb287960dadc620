//! DUMP and RESTORE: a value as a payload that Redis and Valkey read and write too.

use super::call::Call;
use super::parse::{TimeForm, integer};
use crate::args::Args;
use crate::error::{CommandError, CommandResult, STRING_TOO_LONG, SYNTAX, invalid_expire};
use crate::keyspace::Value;
use crate::keyspace::access::Usage;
use crate::rdb::input::Input;
use crate::rdb::{self, RdbError};

#[derive(Default)]
struct Options {
    replace: bool,
    absolute: bool,
    usage: Option<Usage>,
}

pub fn dump(call: &mut Call<'_, '_>) -> CommandResult {
    let value = call.space.read(call.args.at(1)).map(|entry| entry.try_value()).transpose()?;
    call.bound.admit(value.map_or(0, |value| value.elements()))?;
    let payload = value.map(rdb::dump);
    call.reply.bulk_or_null(payload.as_deref());
    Ok(())
}

pub fn restore(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, key) = (call.args, call.args.at(1));
    let Options { replace, absolute, usage } = parse_options(args.tail(4))?;
    if !replace && call.space.contains(key) {
        return Err(CommandError::new("BUSYKEY Target key name already exists."));
    }
    let expires_at_ms = match integer(args.at(2))? {
        ..0 => return Err(CommandError::new("ERR Invalid TTL value, must be >= 0")),
        0 => None,
        ms => {
            let at_ms = TimeForm { seconds: false, absolute }.at_ms(ms, call.space.now_ms());
            Some(at_ms.ok_or_else(|| invalid_expire("restore"))?)
        }
    };
    call.bound.admit(args.at(3).len() / crate::limits::ELEMENT_BYTES_USUAL)?;
    let value = read_payload(call, args.at(3))?;
    call.space.check_room_for(key, value.view())?;
    call.space.put(key, value, expires_at_ms);
    if let Some(usage) = usage {
        call.space.set_usage(key, usage);
    }
    call.reply.ok();
    Ok(())
}

fn parse_options(mut args: Args<'_>) -> Result<Options, CommandError> {
    const IDLE_RANGE: CommandError = CommandError::new("ERR Invalid IDLETIME value, must be >= 0");
    const FREQ_RANGE: CommandError =
        CommandError::new("ERR Invalid FREQ value, must be >= 0 and <= 255");
    let mut options = Options::default();
    while !args.is_empty() {
        match (args.get(1), options.usage) {
            _ if args.is(0, "replace") => options.replace = true,
            _ if args.is(0, "absttl") => options.absolute = true,
            (Some(word), None | Some(Usage::IdleSeconds(_))) if args.is(0, "idletime") => {
                let seconds = integer(word)?.try_into().map_err(|_| IDLE_RANGE)?;
                options.usage = Some(Usage::IdleSeconds(seconds));
                args = args.tail(1);
            }
            (Some(word), None | Some(Usage::Frequency(_))) if args.is(0, "freq") => {
                let counter = integer(word)?.try_into().map_err(|_| FREQ_RANGE)?;
                options.usage = Some(Usage::Frequency(counter));
                args = args.tail(1);
            }
            _ => return Err(SYNTAX),
        }
        args = args.tail(1);
    }
    Ok(options)
}

fn read_payload(call: &mut Call<'_, '_>, payload: &[u8]) -> Result<Value, CommandError> {
    let Some((encoding, bytes)) = rdb::unseal(payload) else {
        return Err(CommandError::new("ERR DUMP payload version or checksum are wrong"));
    };
    let (space, settings) = (&call.space, call.space.settings);
    if let Some(len) = encoding.bitmap_bytes(bytes) {
        if len > settings.string_bytes_max {
            return Err(STRING_TOO_LONG);
        }
        call.bound.admit(len / crate::limits::ELEMENT_BYTES_USUAL)?;
        // The value, and a copy while it is built or logged.
        settings.check_growth(0, 2 * len)?;
    }
    let mut input = Input::new(bytes, settings.entry.copied_bytes_max as u64);
    match rdb::build(&mut input, encoding, &settings.encoding, &space.shards.hasher()) {
        Ok(Some(Value::Raw(text))) if text.len() > settings.string_bytes_max => {
            return Err(STRING_TOO_LONG);
        }
        Ok(Some(value)) if input.rest().is_empty() => return Ok(value),
        Err(RdbError::TooLarge) => {
            settings.entry.check_copied(0, input.expanded_bytes() as usize)?
        }
        _ => {}
    }
    Err(CommandError::new("ERR Bad data format"))
}
