//! A frozen core passes on the shards that it no longer owns, and takes over its new ones.
//!
//! Invariant: all records of a shard in one incarnation are in one log. So every log begins a new
//! incarnation, and the change looks to all readers like a restart with another number of cores.

use base::placement::ActiveCores;
use faults::Fault;
use replication::group::Vote;
use replication::ids::ShardId;
use replication::release::MovedPoint;

use crate::backup::cuts;
use crate::checkpoint::moving::MovedFiles;
use crate::core::Core;
use crate::mesh::cuts::DeclineReason;
use crate::mesh::reassignment::{ReassignmentMessage, Transfer};
use crate::pubsub::tracked::TrackingTable;
use crate::replica::reassignment::MovedReplica;
use crate::routes::cold::state::ShardSchedule;
use crate::store::custody::Loan;

/// What the parts of a core know about one of its shards.
struct ShardState {
    released: u64,
    point: MovedPoint,
    vote: Option<Vote>,
    files: MovedFiles,
    replica: Option<MovedReplica>,
    readers: Option<TrackingTable>,
    schedule: Option<ShardSchedule>,
}

/// Sends the leaving shards. Returns the number of shards that have yet to arrive.
pub(super) fn begin(core: &mut Core, target: ActiveCores) -> usize {
    cuts::decline(core, DeclineReason::LeadEnds);
    core.restart_fence();
    let Core { context, store, memory, checkpoints, replication, .. } = core;
    memory.update_all_usage(context, store, core.clients.connections.bytes());
    replication.forget_core_reports(store);
    let before = context.local_shards();
    context.set_active_cores(target);
    let after = context.local_shards();
    checkpoints.on_cores_changed(context, store);
    let mut by_owner: Vec<Vec<Transfer>> = Vec::new();
    by_owner.resize_with(context.config.cores, Vec::new);
    for id in before.clone().filter(|shard| !after.contains(shard)) {
        let shard = store.give_away(id);
        memory.remove_shard(&shard);
        let state = ShardState {
            released: store.released[usize::from(id)],
            point: store.release.take(ShardId(id)),
            vote: store.log.as_mut().and_then(|log| log.take_vote(ShardId(id))),
            files: checkpoints.take_shard(id),
            replica: replication.take_replica(store, id),
            readers: core
                .pubsub
                .tables
                .take(id)
                .filter(|_| !Fault::ReadersLeftBehind.is_injected()),
            schedule: core.cold.shards.remove(&id),
        };
        let transfer = Transfer { shard, state: Box::new(state) };
        by_owner[usize::from(context.owner_of(id))].push(transfer);
    }
    if let Some(log) = store.log.as_mut().filter(|_| !Fault::IncarnationShared.is_injected()) {
        log.begin_incarnation(checkpoints.current_incarnation(context));
    }
    for (owner, transfers) in (0..).zip(by_owner).filter(|(_, it)| !it.is_empty()) {
        context.outbox.send(owner, ReassignmentMessage::Shards(transfers).into());
    }
    let arriving = after.filter(|shard| !before.contains(shard));
    arriving.clone().for_each(|shard| store.await_shard(shard));
    arriving.count()
}

pub(super) fn on_shards(core: &mut Core, transfers: Vec<Transfer>) {
    for Transfer { shard, state } in transfers {
        let Core { store, checkpoints, replication, .. } = core;
        let id = shard.id();
        let ShardState { released, point, vote, files, replica, readers, schedule } =
            *state.downcast().expect("a transfer has the state of its shard");
        store.released[usize::from(id)] = released;
        store.release.put(ShardId(id), point);
        if let Some((log, vote)) = store.log.as_mut().zip(vote) {
            log.append_vote(ShardId(id), vote);
        }
        checkpoints.add_shard(store, id, files);
        if let Some(replica) = replica {
            replication.add_replica(id, replica);
        }
        readers.into_iter().for_each(|table| core.pubsub.tables.put(id, table));
        core.cold.shards.extend(schedule.map(|schedule| (id, schedule)));
        core.on_returned(Loan::from_message(vec![shard]), core.context.id, None, None);
        core.memory.add_shard(&core.context, &core.store, id);
    }
}

/// Runs when all new shards are here.
pub(super) fn complete(core: &mut Core) {
    let Core { context, store, memory, checkpoints, .. } = core;
    if let Some(log) = &store.log {
        store.start_lsn = log.appended();
    }
    memory.on_cores_changed(context, store, core.clients.connections.bytes());
    checkpoints.check_space(context, store);
}
