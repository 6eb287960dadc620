//! MONITOR: each core formats its clients' commands, and sends the lines once per event loop pass.

use std::net::SocketAddr;
use std::sync::Arc;

use base::limits::MONITORED_BYTES_MAX;
use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::parse;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::ADMIN;
use engine::keyspace::Shards;

use super::Pubsub;
use crate::connection::Connection;
use crate::context::Context;
use crate::mesh::notifications::PushBody;
use crate::metrics::redact::is_secret;

/// The sender of a command.
#[derive(Clone, Copy)]
pub enum Origin {
    Client(SocketAddr),
    Lua,
}

impl Pubsub {
    pub(crate) fn monitor_command(
        &mut self,
        context: &mut Context,
        shards: &mut Shards,
        connection: &mut Connection,
        in_exec: bool,
    ) {
        if in_exec {
            let error = "ERR MONITOR isn't allowed for DENY BLOCKING client";
            return connection.reply(|reply| reply.error(error));
        }
        self.update_observer(context, shards, connection, |listener| listener.monitors = true);
        connection.reply_ok();
    }

    /// Shows a command that is about to run to all monitors. Administrative ones are left out.
    #[inline]
    pub(crate) fn feed_monitors(
        &mut self,
        context: &Context,
        origin: Origin,
        db: u16,
        spec: &CommandSpec,
        args: Args<'_>,
    ) {
        if !self.listeners.monitors.is_empty() && !spec.has(ADMIN) {
            // Redis shows SELECT in the database that it chooses.
            let selects = matches!(spec.run, Run::Server(ServerCommand::Select));
            let chosen = selects.then(|| parse::database(args.at(1), context.settings.databases));
            let db = chosen.and_then(Result::ok).unwrap_or(db);
            write_line(&mut self.monitor_lines, context.now.unix_us, origin, db, spec, args);
            self.schedule_notices();
        }
    }

    /// `feed_monitors` for a command of this core's client.
    #[inline]
    pub(crate) fn feed_client_command(
        &mut self,
        context: &Context,
        connection: &Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) {
        self.feed_monitors(context, Origin::Client(connection.peer), connection.db, spec, args);
    }

    /// Queues the buffered lines for the current monitors.
    pub(super) fn flush_monitor_lines(&mut self) {
        if self.monitor_lines.is_empty() {
            return;
        }
        let lines: Arc<[u8]> = std::mem::take(&mut self.monitor_lines).into();
        for monitor in &self.listeners.monitors {
            self.pushes.add(*monitor, PushBody::Commands(Arc::clone(&lines)), lines.len());
        }
    }
}

#[cold]
fn write_line(
    out: &mut Vec<u8>,
    unix_us: i64,
    origin: Origin,
    db: u16,
    spec: &CommandSpec,
    args: Args<'_>,
) {
    let origin: &dyn std::fmt::Display = match &origin {
        Origin::Client(peer) => peer,
        Origin::Lua => &"lua",
    };
    let (seconds, micros) = (unix_us / 1_000_000, unix_us % 1_000_000);
    out.extend(format!("+{seconds}.{micros:06} [{db} {origin}]").bytes());
    let mut remaining_bytes = MONITORED_BYTES_MAX;
    for index in 0..args.len() {
        if remaining_bytes == 0 {
            out.extend(format!(" \"... ({} more arguments)\"", args.len() - index).bytes());
            break;
        }
        let arg = if is_secret(spec, args, index) { b"(redacted)" } else { args.at(index) };
        out.extend_from_slice(b" \"");
        arg.iter().take(remaining_bytes).for_each(|byte| write_escaped(out, *byte));
        if arg.len() > remaining_bytes {
            out.extend(format!("... ({} more bytes)", arg.len() - remaining_bytes).bytes());
        }
        out.push(b'"');
        remaining_bytes = remaining_bytes.saturating_sub(arg.len().max(1));
    }
    out.extend_from_slice(b"\r\n");
}

fn write_escaped(out: &mut Vec<u8>, byte: u8) {
    match byte {
        0x07 => out.extend_from_slice(b"\\a"),
        0x08 => out.extend_from_slice(b"\\b"),
        b'\'' => out.push(byte),
        _ => out.extend(byte.escape_ascii()),
    }
}
