//! The commands that close the database for a restore or a copy, and open it again (ADR 109).
//! With numbers, they close and open only those databases (ADR 133).

use base::loading::{ClosedDatabases, RECORD, unfinished_work};
use engine::args::Args;
use engine::command::parse;
use engine::error::{CommandError, CommandResult};
use engine::system::Section;
use engine::system::databases::CLOSED_RECORD;
use replication::version::Version;

use super::{Core, system};
use crate::connection::Connection;
use crate::mesh::events::EventKind;
use crate::replica::lead::serving::READ_ONLY;

/// INFO and the event history show the name of the work.
const WORK_BYTES_MAX: usize = 1024;

/// LOADING BEGIN and LOADING END.
pub(crate) fn loading_command(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    let work = args.is(1, "begin").then(|| args.at(2));
    let numbers = args.iter_from(2 + usize::from(work.is_some()));
    let databases = numbers.map(|it| parse::database(it, core.context.settings.databases));
    let result =
        databases.collect::<Result<Vec<_>, _>>().and_then(|databases| match databases[..] {
            [] => store_work(core, work),
            _ => store_closed(core, work, &databases),
        });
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

/// Closes databases for a work or, without one, opens them.
fn store_closed(core: &mut Core, work: Option<&[u8]>, databases: &[u16]) -> CommandResult {
    work.map_or(Ok(()), |work| check_beginning(core, work))?;
    let before = ClosedDatabases::of(core.context.system.records());
    let (mut closed, work) = (before.clone(), work.map(String::from_utf8_lossy));
    for db in databases {
        let Some(work) = &work else {
            closed.0.remove(db);
            continue;
        };
        let holder = closed.0.entry(*db).or_insert_with(|| work.to_string());
        if holder != work {
            return Err(CommandError::from_text(format!(
                "ERR Database {db} is closed for {holder}"
            )));
        }
    }
    if closed == before {
        return Ok(());
    } else if core.context.lacks_version(Version::DATABASES) {
        return Err(CommandError::new(
            "ERR Closing single databases needs cluster version 12. See quoring-ctl raise-version",
        ));
    }
    let edit = (CLOSED_RECORD.into(), Some(closed.encode().into()));
    system::edit(core, Section::Settings, vec![edit])?;
    let subject = match databases {
        [db] => format!("database {db}"),
        _ => format!("{} databases", databases.len()),
    };
    let action = match work {
        Some(work) => format!("closed {subject} for {work}"),
        None => format!("opened {subject} to applications"),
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
