//! FT.CREATE, FT.ALTER, FT.DROPINDEX and the alias commands, which edit the system keyspace.

use engine::args::Args;
use engine::search::definition_edits;
use engine::system::{SYSTEM_SHARD, Section};

use crate::connection::Connection;
use crate::core::{Core, system};

pub(crate) fn define(core: &mut Core, connection: &mut Connection, command: &str, args: Args<'_>) {
    let first = core.store.shards.get(SYSTEM_SHARD.into()).expect("the flag has brought the shard");
    match definition_edits(first, connection.db, command, args)
        .and_then(|edits| system::edit(core, Section::Indexes, edits))
    {
        Ok(()) => connection.reply_ok(),
        Err(error) => connection.reply(|reply| reply.error(error.0)),
    }
}
