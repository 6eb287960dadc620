//! Applies settings changed by CONFIG or by the cluster to a core's components (ADR 60).

use base::config::settings::PASSWORD;
use base::config::shared::{ClusterSettings, RECORD, shown};
use base::machine::io::Output;
use engine::system::Section;

use super::Core;
use crate::mesh::question::{Answer, Asker, Question};
use crate::mesh::system::SettingsChange;

/// Applies values that a CONFIG SET has checked. Those of the cluster take precedence.
pub(crate) fn change(core: &mut Core, values: &[(String, Vec<u8>)]) {
    let keepalive_s = core.context.config.tcp_keepalive_s;
    set(core, values);
    let context = &mut core.context;
    for (name, value) in context.system.settings.apply(&mut context.config) {
        if context.is_coordinator() {
            tracing::info!(name, value, "applied a cluster setting");
        }
    }
    context.system.settings.apply_password(&mut context.config, &mut context.auth.users);
    configure_parts(core, keepalive_s);
}

/// A change for the whole cluster. The coordinator answers once it holds everywhere.
pub(crate) fn on_order(core: &mut Core, change: &SettingsChange, asker: Asker) -> Answer {
    if asker.core == core.context.id && !change.previewed.is_empty() {
        let keepalive_s = core.context.config.tcp_keepalive_s;
        set(core, &change.previewed);
        configure_parts(core, keepalive_s);
    }
    if !core.context.is_coordinator() {
        return Answer::Done;
    }
    core.replication.order_settings(&mut core.context, change.clone(), asker);
    Answer::Later
}

/// Applies the cluster settings in newly released system records.
pub(super) fn on_records(core: &mut Core) {
    let context = &mut core.context;
    let record = context.system.released.get(Section::Settings, RECORD);
    let Some(record) = record.filter(|_| context.config.has_port_for_nodes()) else { return };
    let shared = ClusterSettings::decode(Some(record), context.public_id());
    let before = std::mem::replace(&mut context.system.settings.cluster, shared);
    let shared = &context.system.settings.cluster;
    if before == *shared {
        return;
    }
    if context.is_coordinator() {
        let own = context.system.settings.report(&context.config, false);
        let known = before.drift(&own);
        for name in shared.drift(&own).into_iter().filter(|name| !known.contains(name)) {
            let file = shown(name, own.file_value(name));
            let cluster = shown(name, shared.value(name).unwrap_or_default());
            tracing::warn!(
                name,
                file,
                cluster,
                "this node's configuration differs from the cluster's"
            );
        }
    }
    change(core, &[]);
}

/// The coordinator answers the orders that have ended, and passes on the next one.
pub(super) fn drive(core: &mut Core) {
    core.replication.confirm_orders(&mut core.context);
    while let Some((request, result)) = core.replication.settings.take_settled_order(&core.context)
    {
        let values = result.map(|()| request.change.local).unwrap_or_default();
        values.iter().for_each(|(name, value)| core.context.host.note_setting(name, value));
        change(core, &values);
        core.context.tell_others_of(&Question::Settings(values));
        core.tell_asker(request.asker, Answer::Members(result.map_err(Into::into)));
    }
    let Core { context, store, checkpoints, replication, .. } = core;
    if replication.shares_settings(context) {
        replication.report_settings(context, checkpoints.archiving.is_unusable());
        replication.store_settings(context, store);
        replication.drive_events(context, store, &checkpoints.archiving.figures);
        replication.set_unfit_for_setting(context, !replication.settings.are_met());
    }
}

fn set(Core { context, .. }: &mut Core, values: &[(String, Vec<u8>)]) {
    for (name, value) in values {
        // The core of the client has checked it.
        let _ = context.config.set_bytes(name, value);
        if name == PASSWORD {
            context.auth.users.set_requirepass(context.config.requirepass.as_deref());
        }
    }
}

fn configure_parts(Core { context, store, memory, pubsub, .. }: &mut Core, keepalive_s: u32) {
    let seconds = context.config.tcp_keepalive_s;
    if seconds != keepalive_s {
        context.outputs.push(Output::Keepalive { seconds });
    }
    context.reload_settings();
    memory.account.set_limit(context.config.maxmemory_bytes);
    context.measures.configure(&context.config);
    pubsub.configure(context, &mut store.shards);
}
