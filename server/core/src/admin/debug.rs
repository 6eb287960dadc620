//! Server-level DEBUG subcommands; the engine implements those that inspect data. All require
//! `enable-debug-command`.

use base::config::DebugAccess;
use base::config::memory_text::parse_memory;
use base::limits::DEBUG_SLEEP_NS_MAX;
use engine::args::Args;
use engine::error::{CommandError, NOT_A_FLOAT};
use engine::number::{parse_f64, parse_i64};
use engine::reply::Reply;
use engine::value::limits::LIST_PACKED_THRESHOLD_BYTES;

use crate::connection::Connection;
use crate::context::{COORDINATOR, Context};
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::reassignment::ReassignmentMessage;
use crate::mesh::routing::fan_out::{CoreRequest, DebugSetting};

const DEBUG_NOT_ALLOWED: CommandError = CommandError::new(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you \
     can run it from a local connection, otherwise you need to set this option in the \
     configuration file, and then restart the server.",
);

const THRESHOLD_ERROR: &str =
    "ERR argument must be a memory value bigger than 1 and smaller than 4gb";

const PROTOCOL_ERROR: &str = "ERR Wrong protocol type name. Please use one of the following: \
    string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false";

/// Whether this client may use DEBUG.
pub(crate) fn check_debug_allowed(
    context: &Context,
    connection: &Connection,
) -> Result<(), CommandError> {
    let allowed = match context.config.enable_debug {
        DebugAccess::Yes => true,
        DebugAccess::No => false,
        DebugAccess::Local => connection.peer.ip().is_loopback(),
    };
    if allowed { Ok(()) } else { Err(DEBUG_NOT_ALLOWED) }
}

pub(crate) fn debug_command(
    context: &mut Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
) {
    match subcommand {
        "sleep" | "spin" => block_core(context, connection, subcommand, args.at(2)),
        "active-cores" => request_active_cores(context, connection, args.at(2)),
        "set-active-expire" => {
            let on = parse_i64(args.at(2)).unwrap_or(0) != 0;
            let request = CoreRequest::Debug(DebugSetting::ActiveExpire(on));
            fan_outs.ask(request, ReplyKind::Ok);
        }
        "set-disable-deny-scripts" => {
            fan_outs.ask(
                CoreRequest::Debug(DebugSetting::ScriptsMayDebug(args.at(2) != b"0")),
                ReplyKind::Ok,
            );
        }
        "quicklist-packed-threshold" => {
            let text = String::from_utf8_lossy(args.at(2));
            let bytes = parse_memory(&text).filter(|bytes| *bytes <= u64::from(u32::MAX));
            let Some(bytes) = bytes else {
                return connection.reply(|reply| reply.error(THRESHOLD_ERROR));
            };
            let bytes = if bytes == 0 { LIST_PACKED_THRESHOLD_BYTES } else { bytes as usize };
            let request = CoreRequest::Debug(DebugSetting::ListPackedThreshold(bytes));
            fan_outs.ask(request, ReplyKind::Ok);
        }
        "stringmatch-len" => {
            let matches = engine::command::glob::matches(args.at(2), args.at(3));
            connection.reply(|reply| reply.flag(matches));
        }
        "error" => {
            let text = String::from_utf8_lossy(args.at(2)).into_owned();
            connection.reply(|reply| reply.error(&text));
        }
        "log" => {
            let text = String::from_utf8_lossy(args.at(2));
            tracing::warn!(client = %connection.peer, "DEBUG LOG: {text}");
            connection.reply_ok();
        }
        _ => {
            let kind = args.at(2).to_ascii_lowercase();
            connection.reply(|reply| write_protocol(reply, &kind));
        }
    }
}

/// Makes one attempt, whose result INFO shows. The load may change the number again at any time.
fn request_active_cores(context: &mut Context, connection: &mut Connection, count: &[u8]) {
    let (least, most) = (context.config.cores_at_start(), context.config.cores);
    let count = parse_i64(count).and_then(|count| usize::try_from(count).ok());
    let Some(count) = count.filter(|count| (least..=most).contains(count)) else {
        let error = format!("ERR this server has at least {least} and at most {most} active cores");
        return connection.reply(|reply| reply.error(&error));
    };
    context.outbox.send(COORDINATOR, ReassignmentMessage::Wanted(count).into());
    connection.reply_ok();
}

/// Blocks this core and all its clients, as in Redis. Other cores keep running. In a cluster, SLEEP
/// looks like a hung core, and SPIN like a long command.
fn block_core(context: &Context, connection: &mut Connection, subcommand: &str, seconds: &[u8]) {
    let Some(seconds) = parse_f64(seconds) else {
        return connection.reply(|reply| reply.error(&NOT_A_FLOAT.0));
    };
    let ns = seconds * 1e9;
    if ns > DEBUG_SLEEP_NS_MAX as f64 {
        let limit_s = DEBUG_SLEEP_NS_MAX / 1_000_000_000;
        let name = subcommand.to_ascii_uppercase();
        let error = format!("ERR DEBUG {name} takes at most {limit_s} seconds");
        return connection.reply(|reply| reply.error(&error));
    }
    match subcommand {
        "spin" => context.host.spin_ns(ns.max(0.0) as u64),
        _ => context.host.sleep_ns(ns.max(0.0) as u64),
    }
    connection.reply_ok();
}

pub(crate) fn apply_debug_setting(context: &mut Context, setting: DebugSetting) {
    match setting {
        DebugSetting::ScriptsMayDebug(is_allowed) => context.config.scripts_may_debug = is_allowed,
        DebugSetting::ActiveExpire(on) => context.config.active_expire = on,
        DebugSetting::ListPackedThreshold(bytes) => {
            context.config.encoding.list_packed_threshold_bytes = bytes;
        }
    }
    context.reload_settings();
}

/// DEBUG PROTOCOL: a sample reply of each type, for testing clients.
fn write_protocol(reply: &mut Reply<'_>, kind: &[u8]) {
    let resp3 = reply.is_resp3();
    match kind {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12_345),
        b"double" => reply.double(3_141.0 / 1_000.0),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|n| reply.integer(n));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|n| reply.integer(n));
        }
        b"map" => {
            reply.map(3);
            for n in 0..3 {
                reply.integer(n);
                reply.boolean(n == 1);
            }
        }
        b"attrib" => {
            if resp3 {
                reply.raw(b"|1\r\n");
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if resp3 => {
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            reply.bulk(b"Some real reply following the push reply");
        }
        b"push" => reply.error("ERR RESP2 is not supported by this command"),
        b"verbatim" => reply.verbatim("This is a verbatim\nstring"),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        b"bignum" if resp3 => reply.raw(b"(1234567999999999999999999999999999999\r\n"),
        b"bignum" => reply.bulk(b"1234567999999999999999999999999999999"),
        _ => reply.error(PROTOCOL_ERROR),
    }
}
