//! The commands that close the database for a restore or a copy, and open it again (ADR 109).

use base::loading::{RECORD, unfinished_work};
use engine::args::Args;
use engine::error::{CommandError, CommandResult};
use engine::system::Section;

use super::{Core, system};
use crate::connection::Connection;
use crate::mesh::events::EventKind;
use crate::replica::lead::serving::READ_ONLY;

/// INFO and the event history show the name of the work.
const WORK_BYTES_MAX: usize = 1024;

/// LOADING BEGIN and LOADING END.
pub(crate) fn loading_command(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    let result = store_work(core, args.get(2));
    connection.reply(|reply| match result {
        Ok(()) => reply.simple("OK"),
        Err(CommandError(text)) => reply.error(text),
    });
}

fn store_work(core: &mut Core, work: Option<&[u8]>) -> CommandResult {
    let current =
        unfinished_work(core.context.system.records(), core.context.config.awaits_restore);
    if current == work {
        return Ok(());
    }
    if let Some(work) = work {
        check_beginning(core, work)?;
    }
    let edit = (RECORD.into(), Some(work.unwrap_or_default().into()));
    system::edit(core, Section::Settings, vec![edit])?;
    let action = match work {
        Some(work) => format!("closed the database for {}", String::from_utf8_lossy(work)),
        None => "opened the database to applications".into(),
    };
    core.replication.events.record(&mut core.context, EventKind::Archive, &action);
    Ok(())
}

fn check_beginning(core: &Core, work: &[u8]) -> CommandResult {
    let is_printable = work.iter().all(|byte| (b' '..=b'~').contains(byte));
    if !(1..=WORK_BYTES_MAX).contains(&work.len()) || !is_printable {
        Err(CommandError::new("ERR The work must be named by 1 to 1024 printable characters"))
    } else if core.context.pause.is_read_only() {
        Err(CommandError::new(READ_ONLY))
    } else {
        Ok(())
    }
}
