//! The server commands whose rows name a [`Handler`], and those that survey all cores.

use engine::args::Args;
use engine::command::handler::Handler;

use crate::connection::Connection;
use crate::core::Core;
use crate::core::loading::loading_command;

pub(super) fn run(core: &mut Core, connection: &mut Connection, handler: Handler, args: Args<'_>) {
    match handler {
        Handler::Loading => loading_command(core, connection, args),
    }
}

/// BGSAVE CANCEL.
pub(super) fn cancel_save(core: &mut Core, connection: &mut Connection) {
    let question = |core: &mut Core| core.checkpoints.cancel_background_save();
    core.survey(connection, question, |reply, were_saving| match were_saving.contains(&true) {
        true => reply.simple("Background saving cancelled"),
        false => reply.error("ERR Background saving is currently not in progress or scheduled"),
    });
}
