//! ARCHIVE and its subcommands.

use base::limits::MARK_BYTES_MAX;
use engine::args::Args;

use crate::connection::Connection;
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::archive::ArchiveOrder;
use crate::mesh::question::Question;

pub(crate) fn archive_command(
    context: &Context,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    args: Args<'_>,
) {
    let is_name =
        |name: &str| (1..=MARK_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    let order = match args.get(2).map(std::str::from_utf8) {
        _ if !context.config.archive.is_on() && context.config.cluster.is_some() => {
            Err("ERR This node or its leader runs without --archive".into())
        }
        _ if !context.config.archive.is_on() => {
            Err("ERR This server runs without --archive".into())
        }
        None if args.is(1, "rehearse") => Ok(ArchiveOrder::Rehearse),
        None => Ok(ArchiveOrder::Base),
        Some(Ok(name)) if is_name(name) => Ok(ArchiveOrder::Mark(name.into())),
        Some(_) => Err(format!("ERR The name of a mark is text of 1 to {MARK_BYTES_MAX} bytes")),
    };
    match order {
        Ok(order) => inquiries.ask(Question::Archive(order), Purpose::Members),
        Err(text) => connection.reply(|reply| reply.error(text)),
    }
}
