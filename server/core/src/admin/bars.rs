//! The commands that no user may run: disabled ones (ADR 134), and those on an incomplete database
//! (ADR 109) or a closed one (ADR 133).
//!
//! The states of databases are system records, so they survive restarts and failovers.

use std::sync::Arc;

use base::acl::check::Request;
use base::loading::{ClosedDatabases, LOADER_NAME, unfinished_work};
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ADMIN, LOADING};
use engine::command::table::unknown_command;
use engine::error::CommandError;
use faults::Fault;

use crate::connection::Connection;
use crate::connection::login::Bars;
use crate::context::Context;

pub(crate) const LOADING_ERROR: &str = "LOADING Redis is loading the dataset in memory";

/// The restore or copy that has not ended, as of the committed records.
pub(crate) fn unfinished(context: &Context) -> Option<&[u8]> {
    unfinished_work(&context.system.released, context.config.awaits_restore)
        .filter(|_| !Fault::IncompleteDatabaseServes.is_injected())
}

/// The bars that follow from the committed records and the settings. `None` if nothing is barred.
pub(super) fn current(context: &Context) -> Option<Arc<Bars>> {
    let is_incomplete = unfinished(context).is_some();
    let closed = ClosedDatabases::of(&context.system.released);
    let bars = Bars { is_incomplete, closed, disabled: context.config.disabled_commands.clone() };
    (bars != Bars::default()).then(|| bars.into())
}

/// The error of a command that this client may not run, whatever its user.
pub(super) fn error_of(connection: &Connection, request: Request<'_>) -> Option<CommandError> {
    let bars = connection.login.bars()?;
    if bars.disabled.has(request.spec) {
        return Some(unknown_command(request.args));
    } else if !is_application(connection) {
        return None;
    } else if bars.is_incomplete && !runs_while_loading(request.spec) {
        return Some(CommandError::new(LOADING_ERROR));
    }
    // The client's later commands may run, so the error must not invite a retry (ADR 122).
    let db = bars.closed_database(request)?;
    let text = format!("ERR Database {db} is closed until an import or a migration has filled it");
    Some(CommandError::from_text(text))
}

/// Whether the database is incomplete, and this client is an application.
#[inline]
pub(crate) fn is_kept_out(connection: &Connection) -> bool {
    connection.login.bars().is_some_and(|bars| bars.is_incomplete) && is_application(connection)
}

fn is_application(connection: &Connection) -> bool {
    !connection.is_sentinel && connection.name != LOADER_NAME.as_bytes()
}

/// Redis's commands that run during loading, and those of operators, unless they read the data.
fn runs_while_loading(spec: &CommandSpec) -> bool {
    let reads_data =
        spec.is(Property::ExportsShards) || matches!(spec.run, Run::Server(ServerCommand::Sync));
    spec.has(LOADING | ADMIN) && !reads_data
}
