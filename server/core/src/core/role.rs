//! Whether the database is a primary or a standby: the record, its commands, and what clients may
//! do under it (ADR 84).

use archive::standby::progress::Progress;
use archive::standby::role::{Mode, Role};
use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::error::{CommandError, CommandResult};
use engine::reply::Reply;
use engine::system::{SYSTEM_SHARD, Section};
use replication::fault::{Fault, is_planted};
use replication::version::Version;

use super::{Core, standby, system};
use crate::connection::Connection;
use crate::crossing::inquiries::Purpose;
use crate::mesh::events::EventKind;
use crate::mesh::question::{Answer, Question};
use crate::mesh::standby::StandbyNews;
use crate::replica::lead::serving::READ_ONLY;

pub(crate) const LOADING: &str = "LOADING Redis is loading the dataset in memory";

impl Core {
    /// As STANDBY SET, without a client.
    pub fn order_role(&mut self, order: &Role) {
        let role = self.context.system.role.next(order.mode.clone());
        if role.revision == order.revision {
            store_role(self, &role);
        }
    }
}

/// Applies the released record and the seal to this core.
pub(super) fn refresh(core: &mut Core) {
    let Core { context, standby, .. } = core;
    let flag = &context.config.archive.standby.location;
    let initial = || (!flag.is_empty()).then(|| Role::initial(flag));
    let role = Role::of(&context.system.released).or_else(initial).unwrap_or_default();
    context.pause.set_read_only(role.mode != Mode::Primary || standby.is_sealed);
    if role == context.system.role {
        return;
    }
    let before = std::mem::replace(&mut context.system.role, role);
    let role = &context.system.role;
    if context.is_coordinator() && (describe(&before) != describe(role) || before.revision == 0) {
        tracing::info!("this database is {}", describe(role));
        if !flag.is_empty() && role.standby().is_none_or(|it| it.source.location != *flag) {
            tracing::warn!(
                "--standby-of only sets up a new standby; quoring-ctl follow changes its source"
            );
        }
    }
    standby.on_role();
}

fn describe(role: &Role) -> String {
    match &role.mode {
        Mode::Primary => "a primary".into(),
        Mode::Sealed => "read-only, because its standby was promoted".into(),
        Mode::Standby(standby) => format!("a standby of {}", standby.source.location),
    }
}

/// After a step of the archiver.
pub(super) fn follow_seal(core: &mut Core) {
    let is_sealed = core.checkpoints.archiving.figures.is_sealed && !is_planted(Fault::SealIgnored);
    if is_sealed != core.standby.is_sealed {
        let cores = 0..core.context.config.cores as u16;
        cores.for_each(|to| standby::tell(core, to, StandbyNews::Sealed(is_sealed)));
    }
}

/// The first shard's leader keeps the record current. Returns whether a change is outstanding.
pub(super) fn maintain(core: &mut Core) -> bool {
    let Core { context, store, standby, .. } = core;
    let (role, system) = (&context.system.role, &context.system);
    let upstream = store.shards.get(SYSTEM_SHARD.into()).and_then(|it| it.upstream.as_deref());
    let wanted = match role.mode {
        Mode::Primary if standby.is_sealed => role.next(Mode::Sealed),
        _ if role.revision == 0 && standby.is_checked => role.next(role.mode.clone()),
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

/// Replaces the released record, if this core may edit it and no other change is under way.
fn store_role(core: &mut Core, role: &Role) {
    let Core { context, store, replication, .. } = core;
    if replication.may_edit_system(context, store)
        && store.refuse_entries().is_none()
        && let Some(held) = store.shards.get_mut(SYSTEM_SHARD.into())
        && held.cluster_version >= Version::SETTINGS.0
        && Role::of(held.system.records()) == Role::of(&context.system.released)
        && held.edit_system(&context.settings, Section::Settings, vec![role.edit()]).is_ok()
    {
        store.touch_changed(context, &[SYSTEM_SHARD]);
        note_event(core, role);
    }
}

fn note_event(Core { context, replication, .. }: &mut Core, role: &Role) {
    if describe(role) != describe(&context.system.role) {
        let action = format!("made the database {}", describe(role));
        replication.events.note(context, EventKind::Archive, &action);
    }
}

/// STANDBY STATUS and STANDBY SET.
pub(crate) fn command(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    let Some(json) = args.get(2) else {
        return core.inquiries.ask(Question::Standby, Purpose::Text);
    };
    let result = set(core, json);
    connection.reply(|reply| match result {
        Ok(()) => reply.simple("OK"),
        Err(CommandError(text)) => reply.error(text),
    });
}

fn set(core: &mut Core, json: &[u8]) -> CommandResult {
    let order: Role = serde_json::from_slice(json)
        .map_err(|_| CommandError::new("ERR Invalid role. Use quoring-ctl promote or follow"))?;
    let stored = Role::of(core.context.system.records());
    let role = stored.as_ref().unwrap_or(&core.context.system.role).next(order.mode);
    let version = core.store.shards.get(SYSTEM_SHARD.into()).map(|held| held.cluster_version);
    if version < Some(Version::SETTINGS.0) {
        return Err(CommandError::new(
            "ERR A standby needs version 8 of the cluster. Run quoring-ctl raise-version",
        ));
    } else if role.revision != order.revision {
        return Err(CommandError::new("TRYAGAIN The role has changed meanwhile"));
    }
    system::edit(core, Section::Settings, vec![role.edit()])?;
    note_event(core, &role);
    Ok(())
}

pub(crate) fn answer_status(core: &Core) -> Answer {
    match core.context.is_coordinator() {
        true => Answer::Text(serde_json::json!(core.see().standby().status).to_string()),
        false => Answer::Done,
    }
}

/// The error for a write to a read-only database.
#[cold]
pub(crate) fn refuse_write(core: &Core, spec: &CommandSpec) -> Option<CommandError> {
    match spec.run {
        Run::Server(ServerCommand::Standby) => core.store.refuse_entries().map(CommandError::new),
        _ => Some(CommandError::new(READ_ONLY)),
    }
}

/// Writes an error if the database is read-only, and the command changes data or reads a shard
/// that is loading.
#[inline(never)]
pub(crate) fn refuses_read(
    core: &mut Core,
    spec: &'static CommandSpec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> bool {
    let Core { context, store, .. } = core;
    let loads = |shard: &u16| {
        store.shards.get((*shard).into()).is_some_and(|it| context.system.is_loading(it))
    };
    let refusal = match spec.full_name {
        _ if !context.pause.is_read_only() => return false,
        "debug|reload" | "debug|loadaof" => READ_ONLY,
        _ if store.shards_needed(spec, args).iter().any(loads) => LOADING,
        _ => return false,
    };
    context.count_refused(spec, refusal.as_bytes());
    reply.error(refusal);
    true
}
