//! `redis`, also called `server`. Source: redis.io, "Redis Lua API reference".

use engine::command::table::find_command;
use engine::number::with_double_text;
use engine::reply::Protocol;
use sha1::{Digest, Sha1};

use super::arguments::{Functions, Results};
use crate::host::Pace;
use crate::limits::{BYTES_PER_TICK, TICKS_PER_COMMAND};
use crate::replies::{push_reply, push_wrapped, trim_line_ends};
use crate::stack::Value;
use crate::state::{Exit, Frame};

pub(crate) static FUNCTIONS: Functions = &[
    (c"call", call),
    (c"pcall", pcall),
    (c"error_reply", error_reply),
    (c"status_reply", status_reply),
    (c"log", log),
    (c"setresp", setresp),
    (c"sha1hex", sha1hex),
    (c"set_repl", set_repl),
    (c"acl_check_cmd", acl_check_cmd),
    // A no-op: effects replication is always on.
    (c"replicate_commands", |frame| frame.return_value(Value::Boolean(true))),
    // As in Redis outside its debugger.
    (c"breakpoint", |frame| frame.return_value(Value::Boolean(false))),
    (c"debug", |_| Ok(0)),
];

/// A SHA-1 digest in lower-case hexadecimal digits.
pub type Sha = [u8; 40];

pub fn sha_of(bytes: &[u8]) -> Sha {
    let digest = Sha1::digest(bytes);
    std::array::from_fn(|at| {
        b"0123456789abcdef"[usize::from(digest[at / 2] >> (4 - at % 2 * 4) & 15)]
    })
}

/// Raises an error table like that of a failed command.
fn raise(frame: &mut Frame<'_>, text: &str) -> Exit {
    push_wrapped(&mut frame.stack, c"err", Value::Bytes(format!("ERR {text}").as_bytes()));
    Exit::Raise
}

fn call(frame: &mut Frame<'_>) -> Results {
    if frame.session.paused_reply.is_none() {
        run_command(frame)?;
    }
    let reply = std::mem::take(&mut frame.session.reply);
    let pushed = push_reply(frame, &mut &reply[..], frame.can_pause);
    frame.session.reply = reply;
    pushed?;
    if frame.session.reply[0] == b'-' { Err(Exit::Raise) } else { Ok(1) }
}

fn run_command(frame: &mut Frame<'_>) -> Result<(), Exit> {
    collect_args(frame)?;
    let mut reply = std::mem::take(&mut frame.session.reply);
    reply.clear();
    let (args, protocol) = (frame.session.args.as_args(), frame.session.protocol);
    let pace = frame.host.call(args, protocol, &mut reply, frame.can_pause);
    frame.spend(TICKS_PER_COMMAND + ((args.span_bytes() + reply.len()) / BYTES_PER_TICK) as i32);
    frame.session.reply = reply;
    match pace {
        Pace::Go => Ok(()),
        Pace::Pause => Err(Exit::Pause),
        Pace::Stop => Err(Exit::Stop),
    }
}

fn pcall(frame: &mut Frame<'_>) -> Results {
    match call(frame) {
        Err(Exit::Raise) => Ok(1),
        other => other,
    }
}

fn collect_args(frame: &mut Frame<'_>) -> Result<(), Exit> {
    if frame.stack.arguments() == 0 {
        return Err(raise(frame, "Please specify at least one argument for this redis lib call"));
    }
    frame.session.args.clear();
    for at in 1..=frame.stack.arguments() {
        let args = &mut frame.session.args;
        match frame.stack.argument(at) {
            Value::Bytes(arg) => {
                let before = args.bytes();
                frame.check_buffer(before, before + arg.len())?;
                frame.session.args.push(arg);
            }
            Value::Number(number)
                if number.abs() <= (1u64 << 62) as f64 && number as i64 as f64 == number =>
            {
                args.push(itoa::Buffer::new().format(number as i64).as_bytes());
            }
            Value::Number(number) => with_double_text(number, |text| args.push(text.as_bytes())),
            _ => {
                return Err(raise(
                    frame,
                    "Lua redis lib command arguments must be strings or integers",
                ));
            }
        }
    }
    Ok(())
}

/// The one argument of a function that makes a reply. Without it, the reply is an error.
fn reply_text<'a>(frame: &mut Frame<'a>) -> Option<&'a [u8]> {
    if let (1, Value::Bytes(text)) = (frame.stack.arguments(), frame.stack.argument(1)) {
        return Some(text);
    }
    raise(frame, "wrong number or type of arguments");
    None
}

fn error_reply(frame: &mut Frame<'_>) -> Results {
    let Some(text) = reply_text(frame) else { return Ok(1) };
    frame.check_room(text.len())?;
    let text = trim_line_ends(text.strip_prefix(b"-").unwrap_or(text));
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    push_wrapped(&mut frame.stack, c"err", Value::Bytes(&[code, text].concat()));
    Ok(1)
}

fn status_reply(frame: &mut Frame<'_>) -> Results {
    let Some(text) = reply_text(frame) else { return Ok(1) };
    frame.check_room(0)?;
    push_wrapped(&mut frame.stack, c"ok", Value::Bytes(text));
    Ok(1)
}

fn log(frame: &mut Frame<'_>) -> Results {
    const LINE_BYTES_MAX: usize = 1024;
    if frame.stack.arguments() < 2 {
        return Err(raise(frame, "redis.log() requires two arguments or more."));
    }
    let level = match frame.stack.to_number(1).map(|level| level as i64) {
        Some(level @ 0..=3) => level as u8,
        Some(_) => return Err(raise(frame, "Invalid log level.")),
        None => return Err(raise(frame, "First argument must be a number (log level).")),
    };
    let args = (2..=frame.stack.arguments()).filter_map(|at| frame.stack.coerce_to_bytes(at));
    let line: Vec<u8> =
        args.flat_map(|arg| b" ".iter().chain(arg)).skip(1).take(LINE_BYTES_MAX).copied().collect();
    frame.host.log(level, &line);
    Ok(0)
}

fn setresp(frame: &mut Frame<'_>) -> Results {
    frame.session.protocol = match (frame.stack.arguments(), frame.stack.to_number(1)) {
        (1, Some(2.0)) => Protocol::Resp2,
        (1, Some(3.0)) => Protocol::Resp3,
        (1, _) => return Err(raise(frame, "RESP version must be 2 or 3.")),
        _ => return Err(raise(frame, "redis.setresp() requires one argument.")),
    };
    Ok(0)
}

fn sha1hex(frame: &mut Frame<'_>) -> Results {
    if frame.stack.arguments() != 1 {
        return Err(raise(frame, "wrong number of arguments"));
    }
    let sha = sha_of(frame.bytes(1).unwrap_or_default());
    frame.return_value(Value::Bytes(&sha))
}

/// Validates as Redis does, but has no effect: every write is logged and replicated.
fn set_repl(frame: &mut Frame<'_>) -> Results {
    match (frame.stack.arguments(), frame.stack.to_number(1).unwrap_or(0.0) as i64) {
        (1, 0..=3) => Ok(0),
        (1, _) => Err(raise(
            frame,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
        _ => Err(raise(frame, "redis.set_repl() requires one argument.")),
    }
}

fn acl_check_cmd(frame: &mut Frame<'_>) -> Results {
    collect_args(frame)?;
    let args = frame.session.args.as_args();
    match find_command(args) {
        Ok(spec) if spec.arity_fits(args.len()) => {
            let may_run = frame.host.may_run(spec, args);
            frame.return_value(Value::Boolean(may_run))
        }
        Ok(_) => Err(raise(frame, "Wrong number of args for redis.acl_check_cmd()")),
        Err(_) => Err(raise(frame, "Invalid command passed to redis.acl_check_cmd()")),
    }
}
