//! Converts a standalone server into a cluster node. See [`crate::replica::lead::growth`].
//!
//! Commands pause until every log entry is released: durable, and decided (all entries of its
//! transaction are durable too). The Raft groups then start after those entries.

use base::machine::founding::Prepared;
use faults::Fault;
use replication::ids::ShardId;

use super::Core;
use crate::mesh::growth::GrowthStep;
use crate::mesh::routing::fan_out::CoreResponse;
use crate::replica::lead::growth::notify_other_cores;

/// On core 0: handles the result of the background preparation.
#[cold]
pub(super) fn on_prepared(core: &mut Core, prepared: Result<Prepared, String>) {
    let Core { context, replication, .. } = core;
    match prepared.and_then(|prepared| replication.growth.on_growth_prepared(context, prepared)) {
        Ok(Some(step)) => broadcast_step(core, step),
        outcome => reply_to_requester(core, outcome.map(drop)),
    }
}

#[cold]
pub(super) fn on_step(core: &mut Core, step: GrowthStep) {
    if matches!(step, GrowthStep::Founded(_)) {
        assert!(is_all_released(core), "Raft groups start only after all entries are released");
        // No other node has led in between, so a running MIGRATE stays valid.
        for migration in core.clients.migrations.by_client.values_mut() {
            migration.begun_at.1 = core.replication.leadership.epoch().next();
        }
    }
    core.replication.on_growth_step(&mut core.context, &core.store, step);
    core.refresh_serving();
}

/// Advances the conversion, at the end of each event loop iteration while commands are paused.
#[cold]
pub(crate) fn end_turn(core: &mut Core) {
    let mut is_idle = is_all_released(core) && core.is_drained();
    let has_last_entries = core.replication.growth.has_final_entries(&core.store);
    if is_idle && !has_last_entries && !Fault::GrowsUndecided.is_injected() {
        is_idle = append_last_entries(core) && is_all_released(core);
    }
    if let Some(outcome) = core.replication.drive_growth(&mut core.context, is_idle) {
        broadcast_step(core, outcome.clone().map_or(GrowthStep::Resume, GrowthStep::Founded));
        reply_to_requester(core, outcome.map(drop));
    }
}

/// Appends an empty entry per shard, whose header records that all earlier ones are decided.
/// Returns false if the log is full or the core is shutting down.
fn append_last_entries(core: &mut Core) -> bool {
    if core.store.log_full_error().is_some() || core.context.lifecycle.is_draining() {
        return false;
    }
    for shard in (0..core.store.shards.count()).filter(|shard| core.context.owns_shard(*shard)) {
        core.checkpoints.add_empty_entry(&mut core.store, shard as u16);
    }
    core.close_entries();
    core.store.push_log_operations(&mut core.context);
    core.replication.growth.mark_final_entries(&core.store);
    true
}

/// Whether no local shard is lent out or has unreleased changes.
fn is_all_released(Core { context, store, .. }: &Core) -> bool {
    let mut local_shards = (0..store.shards.count()).filter(|shard| context.owns_shard(*shard));
    store.touched.is_empty()
        && local_shards.all(|shard| !store.has_unreleased_changes(ShardId(shard as u16)))
}

fn broadcast_step(core: &mut Core, step: GrowthStep) {
    notify_other_cores(&mut core.context, step);
    on_step(core, step);
}

fn reply_to_requester(core: &mut Core, outcome: Result<(), String>) {
    if let Some(requester) = core.replication.growth.take_requester() {
        core.send_response(requester, CoreResponse::Outcome(outcome));
    }
}
