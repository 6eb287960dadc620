//! Applies settings changed by CONFIG or by the cluster to a core's components (ADR 60).

use archive::standby::role::{Role, TIERING_RECORD};
use base::config::archive::{EVERY_MS_DEFAULT, EVERY_RECORD};
use base::config::settings::PASSWORD;
use base::config::shared::{ClusterSettings, RECORD, display_value};
use base::machine::io::Output;
use engine::system::{SYSTEM_SHARD, Section};
use engine::tier::Mode;
use replication::version::Version;

use super::Core;
use crate::checkpoint::archiving::copies::{COPY_RECORD, CopyRecord};
use crate::context::Context;
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester};
use crate::mesh::system::SettingsChange;

/// Applies values validated by CONFIG SET. Cluster-wide settings take precedence.
pub(crate) fn apply_values(core: &mut Core, values: &[(String, Vec<u8>)]) {
    let old_keepalive_s = core.context.config.tcp_keepalive_s;
    set_config_values(core, values);
    let context = &mut core.context;
    for (name, value) in context.system.settings.apply(&mut context.config) {
        if context.is_coordinator() {
            tracing::info!(name, value, "applied a cluster setting");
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

/// Applies the cluster settings in newly committed system records.
pub(super) fn on_system_records(core: &mut Core) {
    if inherit_tiering(&mut core.context) {
        apply_values(core, &[]);
    }
    let context = &mut core.context;
    let record = context.system.released.get(Section::Settings, RECORD);
    let Some(record) = record.filter(|_| context.config.has_port_for_nodes()) else { return };
    let cluster_settings = ClusterSettings::decode(Some(record), context.public_id());
    let previous = std::mem::replace(&mut context.system.settings.cluster, cluster_settings);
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
            tracing::warn!(
                name,
                file,
                cluster,
                "this node's configuration differs from the cluster's. See `quoring-ctl status`"
            );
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
        core.send_response(request.requester, CoreResponse::outcome(result.map_err(Into::into)));
    }
    update_copy_record(core);
    let Core { context, store, checkpoints, replication, .. } = core;
    if replication.shares_settings(context) {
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
pub(super) fn update_period_record(core: &mut Core) {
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
        && shard.cluster_version >= Version::VALUE_FILES.0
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
