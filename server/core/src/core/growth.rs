//! Converts a standalone server into a cluster node. See [`crate::replica::lead::growth`].

use base::machine::founding::Prepared;
use replication::fault::{Fault, is_planted};
use replication::ids::ShardId;

use super::Core;
use crate::mesh::growth::GrowthStep;
use crate::mesh::question::Answer;
use crate::replica::lead::growth::tell_others;

/// On the coordinator: handles the result of the background preparation.
#[cold]
pub(super) fn on_prepared(core: &mut Core, prepared: Result<Prepared, String>) {
    let Core { context, replication, .. } = core;
    match prepared.and_then(|prepared| replication.growth.on_growth_prepared(context, prepared)) {
        Ok(Some(step)) => step_all(core, step),
        outcome => answer(core, outcome.map(drop)),
    }
}

#[cold]
pub(super) fn on_step(core: &mut Core, step: GrowthStep) {
    if matches!(step, GrowthStep::Founded(_)) {
        assert!(is_released(core), "groups begin behind entries that are all released");
        // No other node has led in between, so a MIGRATE goes on.
        for migration in core.clients.migrations.by_client.values_mut() {
            migration.begun_at.1 = core.replication.leadership.period().next();
        }
    }
    core.replication.on_growth_step(&mut core.context, &core.store, step);
    core.refresh_serving();
}

/// Ends a turn in which commands are held.
#[cold]
pub(super) fn end_turn(core: &mut Core) {
    let mut is_idle = is_released(core) && !core.has_operations();
    let is_ended = core.replication.growth.has_last_entries(&core.store);
    if is_idle && !is_ended && !is_planted(Fault::GrowsUndecided) {
        is_idle = append_last_entries(core) && is_released(core);
    }
    if let Some(outcome) = core.replication.drive_growth(&mut core.context, is_idle) {
        step_all(core, outcome.clone().map_or(GrowthStep::Resume, GrowthStep::Founded));
        answer(core, outcome.map(drop));
    }
}

/// Appends an empty entry per shard to mark earlier ones as decided. False if that is refused.
fn append_last_entries(core: &mut Core) -> bool {
    if core.store.refuse_entries().is_some() || core.context.lifecycle.is_draining() {
        return false;
    }
    for shard in (0..core.store.shards.count()).filter(|shard| core.context.is_home(*shard)) {
        core.checkpoints.add_empty_entry(&mut core.store, shard as u16);
    }
    core.close_entries();
    core.store.push_log_operations(&mut core.context);
    core.replication.growth.note_last_entries(&core.store);
    true
}

/// Whether all own shards are here, with nothing that is undecided.
fn is_released(Core { context, store, .. }: &Core) -> bool {
    let mut own = (0..store.shards.count()).filter(|shard| context.is_home(*shard));
    store.touched.is_empty() && own.all(|shard| !store.is_ahead(ShardId(shard as u16)))
}

fn step_all(core: &mut Core, step: GrowthStep) {
    tell_others(&mut core.context, step);
    on_step(core, step);
}

fn answer(core: &mut Core, outcome: Result<(), String>) {
    if let Some(asker) = core.replication.growth.take_asker() {
        core.tell_asker(asker, Answer::Members(outcome));
    }
}
