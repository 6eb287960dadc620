//! An incomplete database serves no application (ADR 109).
//!
//! The state is a system record, so it survives restarts and failovers. It bars every login. A
//! barred login takes the path of a restricted user, so the check holds on every route, and costs a
//! complete database nothing.

use base::loading::{LOADER_NAME, unfinished_work};
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ADMIN, LOADING};
use faults::Fault;

use crate::connection::Connection;
use crate::context::Context;

pub(crate) const LOADING_ERROR: &str = "LOADING Redis is loading the dataset in memory";

/// The restore or copy that has not ended, as of the committed records.
pub(crate) fn unfinished(context: &Context) -> Option<&[u8]> {
    unfinished_work(&context.system.released, context.config.awaits_restore)
        .filter(|_| !Fault::IncompleteDatabaseServes.is_injected())
}

/// Whether this client gets LOADING for a command. Redis's commands that run during loading are
/// allowed, and so are those of operators, unless they read the data.
#[inline]
pub(super) fn is_barred(connection: &Connection, spec: &CommandSpec) -> bool {
    let reads_data =
        || spec.is(Property::ExportsShards) || matches!(spec.run, Run::Server(ServerCommand::Sync));
    is_kept_out(connection) && (!spec.has(LOADING | ADMIN) || reads_data())
}

/// Whether the database is incomplete, and this client is an application.
#[inline]
pub(crate) fn is_kept_out(connection: &Connection) -> bool {
    connection.login.is_barred()
        && !connection.is_sentinel
        && connection.name != LOADER_NAME.as_bytes()
}
