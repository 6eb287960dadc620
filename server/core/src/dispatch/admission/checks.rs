//! The one check that an operation passes before it takes effect, whatever its route.
//!
//! To make commands wait for a new reason, add a condition to [`must_wait`], and call
//! [`Core::readmit_waiting`] on each core when it ends. It holds every operation that has not
//! begun, on any route. Those that have begun complete, since a wait would reorder or starve them.

use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::error::CommandError;

use crate::admin::pause::is_paused;
use crate::admin::permissions::{CheckSite, check_permissions};
use crate::connection::Connection;
use crate::core::Core;
use crate::long_jobs::job::LongJob;
use crate::mesh::routing::delegation::Delegation;
use crate::mesh::routing::forward::ForwardedHead;
use crate::mesh::routing::scatter::Scatter;

/// An operation, as its route knows it. All except the first have passed as the first before.
#[derive(Clone, Copy)]
pub(crate) enum Operation<'a> {
    /// A command of this core's client, on arrival and again after a wait for shards.
    Command(&'a Connection, &'static CommandSpec, &'a Args<'a>),
    /// A blocked command whose key is ready.
    Woken(&'a Connection, &'static CommandSpec, &'a Args<'a>),
    /// A long job before each slice, or before its thread. A forwarded one has no connection.
    Job(&'a LongJob, Option<&'a Connection>),
    /// Commands of a pipeline that are about to be scattered or delegated.
    Departure {
        writes: bool,
    },
    Forwarded(&'a ForwardedHead),
    Delegated(&'a Delegation),
    /// At an owner, or in a round that has this many bytes and parts with it.
    Scatter(&'a Scatter, (usize, usize)),
}

/// The reason why an operation does not run now.
pub(crate) enum Obstacle {
    /// The client gets this error.
    Denied(CommandError),
    /// It waits at its client's core until [`Core::readmit_waiting`].
    Wait,
    /// Users, leadership or free space have changed. The client's core decides again.
    Outdated,
}

#[inline(always)]
pub(crate) fn check(core: &mut Core, operation: Operation<'_>) -> Result<(), Obstacle> {
    check_rights(core, operation)?;
    if !has_leadership(core, operation) {
        return Err(Obstacle::Outdated);
    }
    let is_held = match operation {
        // The reply to CLIENT PAUSE follows these.
        Operation::Forwarded(_) | Operation::Woken(..) | Operation::Job(_, None) => false,
        // Only a pause undoes a job, since it promises that no data changes.
        Operation::Job(..) => is_held_by_pause(core, operation),
        _ => must_wait(core, operation),
    };
    if is_held {
        return Err(Obstacle::Wait);
    }
    if has_capacity(core, operation) { Ok(()) } else { Err(Obstacle::Outdated) }
}

#[inline(always)]
fn check_rights(Core { context, .. }: &mut Core, operation: Operation<'_>) -> Result<(), Obstacle> {
    let revision = match operation {
        Operation::Command(connection, spec, args) | Operation::Woken(connection, spec, args) => {
            if context.system.is_sealed {
                crate::backup::role::check_sealed(connection, spec).map_err(Obstacle::Denied)?;
            }
            // The test here saves most commands a copy of their arguments.
            if !connection.login.is_limited() {
                return Ok(());
            }
            return check_permissions(context, connection, spec, *args, CheckSite::Direct)
                .map_err(Obstacle::Denied);
        }
        Operation::Delegated(delegation) => delegation.acl_revision,
        Operation::Scatter(scatter, _) => scatter.acl_revision,
        Operation::Departure { .. } if context.system.is_sealed => return Err(Obstacle::Outdated),
        // These were checked on arrival, and a script checks each of its calls.
        Operation::Departure { .. } | Operation::Forwarded(_) | Operation::Job(..) => return Ok(()),
    };
    if revision == context.system.released.revision() { Ok(()) } else { Err(Obstacle::Outdated) }
}

#[inline(always)]
fn has_leadership(core: &Core, operation: Operation<'_>) -> bool {
    let Core { context, replication, .. } = core;
    match operation {
        // `Leadership::admission` chooses a command's node. A change of leader ends waits and jobs.
        Operation::Command(..) | Operation::Woken(..) | Operation::Job(..) => true,
        Operation::Departure { .. } => !replication.leadership.has_lost_leadership(),
        Operation::Forwarded(head) => !replication.must_refuse(context, head),
        Operation::Delegated(delegation) => can_serve(core, &delegation.head),
        Operation::Scatter(scatter, _) => scatter.epoch == replication.leadership.epoch(),
    }
}

/// Whether this node has led a delegation's shard since it was sent.
pub(crate) fn can_serve(core: &Core, head: &ForwardedHead) -> bool {
    head.epoch == core.replication.leadership.epoch()
        && !core.replication.must_refuse(&core.context, head)
}

/// All reasons for which an operation that has not begun waits.
#[inline(always)]
fn must_wait(core: &Core, operation: Operation<'_>) -> bool {
    is_held_by_pause(core, operation)
}

/// CLIENT PAUSE, and the barrier of a final cut or of arriving subscribers.
#[inline(always)]
fn is_held_by_pause(Core { context, scripts, .. }: &Core, operation: Operation<'_>) -> bool {
    context.pause.is_on()
        && match operation {
            Operation::Command(connection, spec, args) => {
                is_paused(context, scripts, connection, spec, *args)
            }
            Operation::Job(job, Some(connection)) => {
                job.may_write()
                    || is_paused(context, scripts, connection, job.spec, job.command.as_args())
            }
            Operation::Scatter(scatter, _) => scatter.has_writes,
            // Without the connection it is unknown whether the pause applies.
            _ => true,
        }
}

/// Memory and disk, for operations that cannot be refused once they run. May evict.
#[inline(always)]
fn has_capacity(core: &mut Core, operation: Operation<'_>) -> bool {
    match operation {
        // `Core::call_engine` and EXEC refuse these, with the error that fits.
        Operation::Command(..) | Operation::Woken(..) | Operation::Forwarded(_) => true,
        // The disk may have filled up meanwhile. MIGRATE finds that out when it deletes.
        Operation::Job(job, _) => {
            let is_checked =
                matches!(job.spec.run, Run::Engine(_) | Run::Server(ServerCommand::Search))
                    || core.context.pause.is_read_only();
            job.has_slices() || !is_checked || core.log_write_error(job.spec).is_none()
        }
        Operation::Departure { writes: false } => true,
        Operation::Departure { writes: true } => {
            core.checkpoints.check_log_exists(&mut core.context, &mut core.store, true);
            core.replication.membership.log_shortage(&core.store).is_none()
                && core.evict_if_needed()
        }
        Operation::Delegated(delegation) => {
            delegation.transaction.as_ref().is_none_or(|it| core.exec_error(it).is_none())
        }
        Operation::Scatter(scatter, (bytes, parts)) => {
            !scatter.has_writes
                || !core.context.pause.is_data_frozen()
                    && (!core.replication.may_expire_and_evict(&core.context)
                        || core.evict_if_needed())
                    && core.memory.has_capacity_for(bytes, parts)
                    && !may_meet_cold_value(core, scatter)
        }
    }
}

/// A round's parts cannot wait. Its shards are reserved by now, so no value of theirs becomes cold.
fn may_meet_cold_value(core: &Core, scatter: &Scatter) -> bool {
    core.context.settings.tiering.may_have_cold_values()
        && scatter.parts.iter().any(|it| {
            engine::command::needs::needs_values(
                it.spec,
                scatter.args.get(it.args_ref.0, it.args_ref.1),
            )
        })
}
