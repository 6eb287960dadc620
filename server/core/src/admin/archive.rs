//! ARCHIVE and its subcommands: request a new base backup, a mark (named restore point), or a
//! rehearsal (test restore).

use base::limits::MARK_BYTES_MAX;
use engine::args::Args;

use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::archive::ArchiveCommand;
use crate::mesh::routing::fan_out::CoreRequest;

pub(crate) fn archive_command(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
) {
    let is_valid_name =
        |name: &str| (1..=MARK_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    let request = match args.get(2).map(std::str::from_utf8) {
        _ if !context.config.archive.is_on() && context.config.cluster.is_some() => {
            Err("ERR This node or its leader runs without --archive".into())
        }
        _ if !context.config.archive.is_on() => {
            Err("ERR This server runs without --archive".into())
        }
        None if args.is(1, "rehearse") => Ok(ArchiveCommand::Rehearse),
        None => Ok(ArchiveCommand::Base),
        Some(Ok(name)) if is_valid_name(name) => Ok(ArchiveCommand::Mark(name.into())),
        Some(_) => Err(format!("ERR The name of a mark is text of 1 to {MARK_BYTES_MAX} bytes")),
    };
    match request {
        Ok(request) => fan_outs.ask(CoreRequest::Archive(request), ReplyKind::Outcome),
        Err(text) => connection.reply(|reply| reply.error(text)),
    }
}
