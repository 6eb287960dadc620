//! Applies settings changed by CONFIG or by the cluster to a core's components (ADR 60).

use archive::standby::role::{Role, TIERING_RECORD};
use base::config::Durability;
use base::config::archive::{EVERY_MS_DEFAULT, EVERY_RECORD};
use base::config::settings::PASSWORD;
use base::config::shared::{Order, RECORD, display_value};
use base::machine::io::Output;
use base::machine::logging;
use engine::limits::DATABASES_MIN;
use engine::system::{SYSTEM_SHARD, Section};
use engine::tier::Mode;

use super::Core;
use crate::checkpoint::archiving::copies::{COPY_RECORD, CopyRecord};
use crate::context::Context;
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester};
use crate::mesh::system::SettingsChange;
use crate::replica::settings::{REPORT_INTERVAL_NS, settings_edits};

/// Applies values validated by CONFIG SET. Cluster-wide settings take precedence.
pub(crate) fn apply_values(core: &mut Core, values: &[(String, Vec<u8>)]) {
    let old_keepalive_s = core.context.config.tcp_keepalive_s;
    set_config_values(core, values);
    apply_shared_values(core, old_keepalive_s);
}

fn apply_shared_values(core: &mut Core, old_keepalive_s: u32) {
    let context = &mut core.context;
    for (name, value) in context.system.settings.apply(&mut context.config) {
        if context.is_coordinator() {
            tracing::info!(name, value, "applied a stored setting");
        }
    }
    inherit_tiering(context);
    context.system.settings.apply_password(&mut context.config, &mut context.auth.users);
    reconfigure_components(core, old_keepalive_s);
    crate::routes::cold::on_settings(core);
}

/// Handles a cluster-wide change. Core 0 responds once it is in effect on every node.
pub(crate) fn on_change_request(
    core: &mut Core,
    change: &SettingsChange,
    requester: Requester,
) -> CoreResponse {
    if !core.context.config.has_port_for_nodes() {
        return change_standalone(core, change, requester);
    }
    if requester.core == core.context.id && !change.previewed.is_empty() {
        let old_keepalive_s = core.context.config.tcp_keepalive_s;
        set_config_values(core, &change.previewed);
        reconfigure_components(core, old_keepalive_s);
    }
    if !core.context.is_coordinator() {
        return CoreResponse::Done;
    }
    core.replication.request_settings_change(&mut core.context, change.clone(), requester);
    CoreResponse::Later
}

/// A standalone server needs no agreement, so each core applies the change at once. Core 0 responds
/// when it is stored.
fn change_standalone(
    core: &mut Core,
    change: &SettingsChange,
    requester: Requester,
) -> CoreResponse {
    let old_keepalive_s = core.context.config.tcp_keepalive_s;
    set_config_values(core, &change.local);
    decide_alone(core, &change.cluster);
    apply_shared_values(core, old_keepalive_s);
    if !core.context.is_coordinator() || core.context.config.durability == Durability::None {
        return CoreResponse::Done;
    }
    core.replication.settings.unstored.push(requester);
    CoreResponse::Later
}

/// CONFIG REWRITE has changed the node's file.
pub(crate) fn on_rewritten(core: &mut Core) {
    core.context.system.settings.on_rewritten(&core.context.config);
    if !core.context.config.has_port_for_nodes() {
        decide_alone(core, &Order::new());
    }
}

fn decide_alone(Core { context, replication, .. }: &mut Core, order: &Order) {
    let password_changes = context.auth.users.password_changes(&context.system.released);
    let node = context.node.node;
    context.system.settings.decide_alone(&context.config, node, order, password_changes);
    replication.system.wake_by(0);
}

/// On core 0 of a standalone server: stores its settings, and responds to the clients that wait.
pub(super) fn store_standalone(core: &mut Core) {
    let config = &core.context.config;
    let progress = match config.has_port_for_nodes() || config.durability == Durability::None {
        true => Ok(true),
        false => write_standalone_records(core),
    };
    match progress {
        Ok(true) => {}
        Ok(false) => return core.replication.system.wake_by(0),
        Err(_) => core.replication.system.wake_by(core.context.now.mono_ns + REPORT_INTERVAL_NS),
    }
    let result = progress.map(drop).map_err(|why| {
        format!("The change is in effect, but a restart would undo it until it is stored: {why}")
    });
    for requester in std::mem::take(&mut core.replication.settings.unstored) {
        core.send_response(requester, CoreResponse::Outcome(result.clone()));
    }
}

/// Returns whether the committed records have the settings.
fn write_standalone_records(core: &mut Core) -> Result<bool, String> {
    let Core { context, store, replication, .. } = core;
    let (settings, released) = (&context.system.settings, &context.system.released);
    let may_edit = replication.may_edit_system(context, store)
        && !replication.handover.holds_writes_for_final_cut();
    let full_error = store.log_full_error();
    let Some(shard) = store.shards.get_mut(SYSTEM_SHARD.into()) else {
        let is_awaited = !replication.settings.unstored.is_empty();
        is_awaited.then(|| store.custody.recall(SYSTEM_SHARD));
        return Ok(false);
    };
    let has_record = shard.system.records().get(Section::Settings, RECORD).is_some();
    let has_more_databases = context.config.database_count > DATABASES_MIN;
    if !has_record && !has_more_databases && !settings.are_worth_storing() {
        return Ok(true);
    }
    let edits = settings_edits(context, shard, &settings.cluster);
    let records = shard.system.records();
    if edits.iter().all(|(name, value)| records.get(Section::Settings, name) == value.as_ref()) {
        return Ok(records.revision() == released.revision());
    } else if let Some(error) = full_error {
        return Err(error.into());
    } else if may_edit {
        let result = shard.edit_system(&context.settings, Section::Settings, edits);
        result.map_err(|error| error.0.escape_ascii().to_string())?;
        store.touch_changed(context, &[SYSTEM_SHARD]);
    }
    Ok(false)
}

/// Applies the stored settings in newly committed system records.
pub(super) fn on_system_records(core: &mut Core) {
    let context = &mut core.context;
    let previous = context.system.settings.cluster.clone();
    let (public_id, node) = (context.public_id(), context.node.node);
    context.system.settings.load(&mut context.config, &context.system.released, public_id, node);
    context.config.raise_database_count(&context.system.released);
    context.settings.databases.count = context.config.database_count;
    if inherit_tiering(&mut core.context) {
        apply_values(core, &[]);
    }
    let context = &mut core.context;
    let cluster_settings = &context.system.settings.cluster;
    if previous == *cluster_settings {
        return;
    }
    if context.is_coordinator() {
        let local_report = context.system.settings.report(&context.config, false);
        let known_drift = previous.drift(&local_report);
        for name in cluster_settings
            .drift(&local_report)
            .into_iter()
            .filter(|name| !known_drift.contains(name))
        {
            let file = display_value(name, local_report.file_value(name));
            let cluster = display_value(name, cluster_settings.value(name).unwrap_or_default());
            let advice = match context.config.has_port_for_nodes() {
                true => {
                    "this node's configuration differs from the cluster's. See `quoring-ctl status`"
                }
                false => {
                    "the stored value stays in effect. To drop it, send CONFIG RESET with its name"
                }
            };
            tracing::warn!(name, file, cluster, "{advice}");
        }
    }
    apply_values(core, &[]);
}

/// On core 0: responds to finished change requests, and submits the next one.
pub(super) fn drive(core: &mut Core) {
    core.replication.confirm_settings_changes(&mut core.context);
    while let Some((request, result)) =
        core.replication.settings.take_finished_request(&core.context)
    {
        let values = result.map(|()| request.change.local).unwrap_or_default();
        values.iter().for_each(|(name, value)| core.context.host.note_setting(name, value));
        apply_values(core, &values);
        core.context.broadcast_to_cores(&CoreRequest::Settings(values));
        core.send_response(request.requester, CoreResponse::Outcome(result.map_err(Into::into)));
    }
    update_copy_record(core);
    let Core { context, store, checkpoints, replication, .. } = core;
    if context.config.has_port_for_nodes() {
        replication.report_settings(context, checkpoints.archiving.is_unusable());
        replication.store_settings(context, store);
        replication.drive_events(context, store, &checkpoints.archiving.figures);
        replication.set_unfit_for_setting(context, !replication.settings.are_all_met());
    }
}

/// Whether the data says that it is tiered.
pub(crate) fn has_tiering_record(context: &Context) -> bool {
    context.system.released.get(Section::Settings, TIERING_RECORD).is_some()
}

/// At a primary's leader: records whether it has tiering, for standbys and restores.
pub(crate) fn update_tiering_record(core: &mut Core) {
    let (config, is_recorded) = (&core.context.config, has_tiering_record(&core.context));
    let is_wanted = config.tiering.mode != Mode::No
        && (is_recorded || config.archive.is_on() && config.maxmemory_bytes > 0);
    update_record(core, TIERING_RECORD, is_wanted.then_some(b"yes"));
}

/// At a primary's leader: records a long `archive-every`, for tools that wait for an upload.
pub(crate) fn update_period_record(core: &mut Core) {
    let every_ms = core.context.config.archive.every_ms;
    let period = (every_ms > EVERY_MS_DEFAULT).then(|| every_ms.to_string());
    update_record(core, EVERY_RECORD, period.as_ref().map(String::as_bytes));
}

/// At the only node of a cluster: records that its directory is a copy, for the nodes that join.
pub(super) fn update_copy_record(core: &mut Core) {
    let Core { context, replication, .. } = &*core;
    if context.config.cluster.is_none() || replication.membership.other_nodes().next().is_some() {
        return;
    }
    let (recorded, own_id) = (CopyRecord::of(context), &context.config.archive.policy.copy_id);
    if recorded.as_ref().map_or(!own_id.is_empty(), |it| it.is_outdated(context)) {
        let record = (!own_id.is_empty()).then(|| CopyRecord::encode(context));
        update_record(core, COPY_RECORD, record.as_ref().map(String::as_bytes));
    }
}

fn update_record(core: &mut Core, name: &[u8], value: Option<&[u8]>) {
    let Core { context, store, replication, .. } = core;
    let edit = || vec![(name.into(), value.map(Into::into))];
    if context.system.released.get(Section::Settings, name).map(|it| &it[..]) != value
        && context.is_coordinator()
        && !context.pause.is_data_frozen()
        && replication.may_edit_system(context, store)
        && store.log_full_error().is_none()
        && let Some(shard) = store.shards.get_mut(SYSTEM_SHARD.into())
        && Role::of(shard.system.records()).is_none_or(|role| role.standby().is_none())
        && shard.edit_system(&context.settings, Section::Settings, edit()).is_ok()
    {
        store.touch_changed(context, &[SYSTEM_SHARD]);
    }
}

fn inherit_tiering(context: &mut Context) -> bool {
    let system = &mut context.system;
    let has_changed = system.settings.inherit_tiering(&mut context.config, &system.released);
    if has_changed && context.is_coordinator() {
        tracing::info!("turning tiering on, since the source of this data has it");
    }
    has_changed
}

fn set_config_values(Core { context, .. }: &mut Core, values: &[(String, Vec<u8>)]) {
    for (name, value) in values {
        // The client's core has validated the value.
        let _ = context.config.set_bytes(name, value);
        if name == PASSWORD {
            context.auth.users.set_requirepass(context.config.requirepass.as_deref());
        } else if name == base::proxy::SETTING {
            context.shared.set_proxy_networks(&context.config.proxy_networks);
        } else if name.starts_with("log") {
            context.host.change_logging(context.config.logging, name == logging::LEVEL);
        }
    }
}

fn reconfigure_components(
    Core { context, store, memory, pubsub, .. }: &mut Core,
    old_keepalive_s: u32,
) {
    let seconds = context.config.tcp_keepalive_s;
    if seconds != old_keepalive_s {
        context.outputs.push(Output::Keepalive { seconds });
    }
    context.reload_settings();
    memory.account.set_limit(context.config.maxmemory_bytes);
    context.measures.configure(&context.config);
    pubsub.configure(context, &mut store.shards);
}
