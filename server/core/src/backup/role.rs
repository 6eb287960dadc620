//! The role of the database, primary or standby, and the commands that it allows (ADR 84).
//!
//! The role is a replicated record in shard 0. A *seal* is the object that a promoted standby
//! writes into the old primary's archive, to fence its writes.
//!
//! Invariant: a promoted database takes writes only when no node can apply a batch any more.

use archive::standby::progress::Progress;
use archive::standby::role::{Mode, Role};
use base::loading::LOADER_NAME;
use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ADMIN, READONLY, WRITE};
use engine::error::{CommandError, CommandResult};
use engine::reply::Reply;
use engine::system::{SYSTEM_SHARD, Section};
use faults::Fault;

use super::standby;
use crate::admin::bars::LOADING_ERROR;
use crate::connection::Connection;
use crate::core::{Core, system};
use crate::fan_outs::ReplyKind;
use crate::mesh::events::EventKind;
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse};
use crate::mesh::standby::StandbyMessage;
use crate::replica::lead::serving::READ_ONLY;

const SEALED: &str =
    "MASTERDOWN This database is sealed, because another has replaced it. Move the clients there";

impl Core {
    /// As STANDBY SET, without a client.
    pub fn set_role(&mut self, requested: &Role) {
        let role = self.context.system.role.next(requested.mode.clone());
        if role.revision == requested.revision {
            store_role(self, &role);
        }
    }
}

/// Applies the committed role and the seal to this core.
pub(crate) fn refresh(core: &mut Core) {
    let Core { context, standby, .. } = core;
    let standby_of = &context.config.archive.standby.location;
    let initial = || (!standby_of.is_empty()).then(|| Role::initial(standby_of));
    let role = Role::of(&context.system.released).or_else(initial).unwrap_or_default();
    let is_too_early = role.awaits_nodes() && !Fault::PromotedWritesEarly.is_injected();
    context.pause.set_read_only(role.mode != Mode::Primary || is_too_early || standby.is_sealed);
    context.system.is_sealed =
        role.mode == Mode::Sealed || role.mode == Mode::Primary && standby.is_sealed;
    if role == context.system.role {
        return;
    }
    let previous = std::mem::replace(&mut context.system.role, role);
    let role = &context.system.role;
    if context.is_coordinator() && (describe(&previous) != describe(role) || previous.revision == 0)
    {
        tracing::info!("this database is {}", describe(role));
        if !standby_of.is_empty()
            && role.standby().is_some_and(|it| it.source.location != *standby_of)
        {
            tracing::warn!(
                "ignoring --standby-of: the stored role applies. See `quoring-ctl follow`"
            );
        }
    }
    standby.on_role_changed();
}

fn describe(role: &Role) -> String {
    match &role.mode {
        Mode::Primary => "a primary".into(),
        Mode::Sealed => "read-only, because its standby was promoted".into(),
        Mode::Standby(standby) => format!("a standby of {}", standby.source.location),
    }
}

/// Notifies all cores if the archiver found that the seal appeared or disappeared.
pub(super) fn broadcast_seal_change(core: &mut Core) {
    let is_sealed =
        core.checkpoints.archiving.figures.is_sealed && !Fault::SealIgnored.is_injected();
    if is_sealed != core.standby.is_sealed {
        let cores = 0..core.context.config.cores as u16;
        cores.for_each(|to| standby::send_to_core(core, to, StandbyMessage::Sealed(is_sealed)));
    }
}

/// Updates the role record, if this node leads shard 0. Returns whether a change is outstanding.
pub(super) fn update_role_record(core: &mut Core) -> bool {
    let Core { context, store, standby, .. } = core;
    let (role, system) = (&context.system.role, &context.system);
    let upstream = store.shards.get(SYSTEM_SHARD.into()).and_then(|it| it.upstream.as_deref());
    let wanted = match role.mode {
        Mode::Primary if standby.is_sealed => role.next(Mode::Sealed),
        _ if role.revision == 0 && standby.is_source_checked => role.next(role.mode.clone()),
        _ if role.revision == 0 => return false,
        _ => Role {
            is_confirmed: role.is_confirmed
                || system.currency.confirmed >= system.released.revision(),
            is_loading: upstream.map_or(role.is_loading, Progress::encodes_loading),
            ..role.clone()
        },
    };
    if wanted == *role {
        return !role.is_confirmed;
    }
    store_role(core, &wanted);
    true
}

/// Replaces the committed role, if this core may edit it and no other change is under way.
fn store_role(core: &mut Core, role: &Role) {
    let Core { context, store, replication, .. } = core;
    if replication.may_edit_system(context, store)
        && !replication.handover.holds_writes_for_final_cut()
        && store.log_full_error().is_none()
        && let Some(shard_data) = store.shards.get_mut(SYSTEM_SHARD.into())
        && Role::of(shard_data.system.records()) == Role::of(&context.system.released)
        && shard_data.edit_system(&context.settings, Section::Settings, vec![role.edit()]).is_ok()
    {
        store.touch_changed(context, &[SYSTEM_SHARD]);
        record_role_change(core, role);
    }
}

fn record_role_change(Core { context, replication, .. }: &mut Core, role: &Role) {
    if describe(role) != describe(&context.system.role) {
        let action = format!("made the database {}", describe(role));
        replication.events.record(context, EventKind::Archive, &action);
    }
}

/// STANDBY STATUS and STANDBY SET.
pub(crate) fn standby_command(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    let Some(json) = args.get(2) else {
        return core.fan_outs.ask(CoreRequest::Standby, ReplyKind::Text);
    };
    let result = standby_set(core, json);
    connection.reply(|reply| match result {
        Ok(()) => reply.simple("OK"),
        Err(CommandError(text)) => reply.error(text),
    });
}

fn standby_set(core: &mut Core, json: &[u8]) -> CommandResult {
    let requested: Role = serde_json::from_slice(json)
        .map_err(|_| CommandError::new("ERR Invalid role. Use quoring-ctl promote or follow"))?;
    let stored = Role::of(core.context.system.records());
    let role = stored.as_ref().unwrap_or(&core.context.system.role).next(requested.mode);
    if role.revision != requested.revision {
        return Err(CommandError::new("TRYAGAIN The role has changed meanwhile"));
    }
    system::edit(core, Section::Settings, vec![role.edit()])?;
    record_role_change(core, &role);
    Ok(())
}

pub(crate) fn status_response(core: &Core) -> CoreResponse {
    match core.context.is_coordinator() {
        true => {
            CoreResponse::Text(serde_json::json!(core.see().standby_stats().status).to_string())
        }
        false => CoreResponse::Done,
    }
}

/// The error for a write to a read-only database.
#[cold]
pub(crate) fn read_only_error(core: &Core, spec: &CommandSpec) -> Option<CommandError> {
    let changes_role =
        matches!(spec.run, Run::Server(ServerCommand::Standby | ServerCommand::Loading));
    match changes_role {
        true => core.store.log_full_error().map(CommandError::new),
        false => Some(CommandError::new(READ_ONLY)),
    }
}

/// Refuses a read at a replaced primary, unless the client has accepted stale data by READONLY.
/// Refuses a message too, since its subscribers move away, and libraries repeat the pipeline.
/// Exports and other commands of operators still work.
#[cold]
pub(crate) fn check_sealed(connection: &Connection, spec: &CommandSpec) -> CommandResult {
    let is_read = |spec: &CommandSpec| {
        !spec.has(ADMIN | WRITE)
            && (spec.needs_primary() && spec.has(READONLY)
                || spec.is_script()
                || matches!(spec.run, Run::Server(ServerCommand::Search | ServerCommand::Publish)))
    };
    let reads = match (&connection.transaction, spec.run) {
        (Some(queued), Run::Server(ServerCommand::Exec)) => {
            queued.specs.iter().any(|it| is_read(it))
        }
        _ => is_read(spec),
    };
    match reads && !connection.reads_replica && connection.name != LOADER_NAME.as_bytes() {
        true => Err(CommandError::new(SEALED)),
        false => Ok(()),
    }
}

/// Writes an error if the database is read-only, and the command changes data or reads a shard
/// that is loading.
#[inline(never)]
pub(crate) fn reject_on_standby(
    core: &mut Core,
    spec: &'static CommandSpec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> bool {
    let Core { context, store, .. } = core;
    let is_loading = |shard: &u16| {
        store.shards.get((*shard).into()).is_some_and(|it| context.system.is_loading(it))
    };
    let error = match () {
        _ if !context.pause.is_read_only() => return false,
        _ if spec.is(Property::ReloadsData) => READ_ONLY,
        _ if store.shards_needed(spec, args).iter().any(is_loading) => LOADING_ERROR,
        _ => return false,
    };
    context.count_rejected(spec, error.as_bytes());
    reply.error(error);
    true
}
