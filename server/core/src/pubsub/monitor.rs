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
use crate::mesh::news::Body;
use crate::metrics::redact::is_secret;

/// The sender of a command.
#[derive(Clone, Copy)]
pub enum Origin {
    Client(SocketAddr),
    Lua,
}

impl Pubsub {
    pub(crate) fn monitor(
        &mut self,
        context: &mut Context,
        shards: &mut Shards,
        connection: &mut Connection,
        in_exec: bool,
    ) {
        if in_exec {
            let refusal = "ERR MONITOR isn't allowed for DENY BLOCKING client";
            return connection.reply(|reply| reply.error(refusal));
        }
        self.change_listener(context, shards, connection, |listener| listener.monitors = true);
        connection.reply_ok();
    }

    /// Shows a command that is about to run to all monitors. Administrative ones are left out.
    #[inline]
    pub fn feed_monitors(
        &mut self,
        context: &Context,
        origin: Origin,
        db: u16,
        spec: &CommandSpec,
        args: Args<'_>,
    ) {
        if !self.listeners.monitors.is_empty() && !spec.has(ADMIN) {
            write_line(&mut self.monitored, context.now.unix_us, origin, db, spec, args);
            self.want_stage();
        }
    }

    /// `feed_monitors` for a command of this core's client.
    #[inline]
    pub(crate) fn show_command(
        &mut self,
        context: &Context,
        of: &Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) {
        self.feed_monitors(context, Origin::Client(of.peer), of.db, spec, args);
    }

    /// Queues the buffered lines for the current monitors.
    pub(super) fn push_commands(&mut self) {
        if self.monitored.is_empty() {
            return;
        }
        let lines: Arc<[u8]> = std::mem::take(&mut self.monitored).into();
        for monitor in &self.listeners.monitors {
            self.pushes.add(*monitor, Body::Commands(Arc::clone(&lines)), lines.len());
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
    // Redis shows SELECT in the database that it chooses.
    let db = match spec.run {
        Run::Server(ServerCommand::Select) => parse::database(args.at(1)).unwrap_or(db),
        _ => db,
    };
    let origin: &dyn std::fmt::Display = match &origin {
        Origin::Client(peer) => peer,
        Origin::Lua => &"lua",
    };
    let (seconds, micros) = (unix_us / 1_000_000, unix_us % 1_000_000);
    out.extend(format!("+{seconds}.{micros:06} [{db} {origin}]").bytes());
    let mut room = MONITORED_BYTES_MAX;
    for at in 0..args.len() {
        if room == 0 {
            out.extend(format!(" \"... ({} more arguments)\"", args.len() - at).bytes());
            break;
        }
        let word = if is_secret(spec, args, at) { b"(redacted)" } else { args.at(at) };
        out.extend_from_slice(b" \"");
        word.iter().take(room).for_each(|byte| write_escaped(out, *byte));
        if word.len() > room {
            out.extend(format!("... ({} more bytes)", word.len() - room).bytes());
        }
        out.push(b'"');
        room = room.saturating_sub(word.len().max(1));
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
