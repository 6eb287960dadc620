//! Each core's work in an online split (ADR 95): it divides its shards' keys in slices, becomes
//! idle for a pause, and then switches to the new shards (`switch`).
//!
//! The coordinator directs this; see `replica::members::online_split`.

mod switch;

use archive::standby::progress::Progress;
use replication::buggify::{self, Point};
use replication::ids::ShardId;
pub(super) use switch::{on_message_during_switch, untag};

use super::{Core, spread};
use crate::context::COORDINATOR;
use crate::mesh::split::{CoreStatus, Goal, Order, Parent, ShardEnd, SplitMessage};
use crate::replica::lead::barrier::Reason;

/// A slice moves this many keys, in about 0.3 ms. Slices leave most of the time to clients.
const SLICE_KEYS: usize = 1500;
const SLICE_PERIOD_NS: u64 = 1_000_000;

/// The estimated time that a turn gives to the new shards' search indexes.
const INDEXING_NS: usize = 500_000;

/// The period of votes and timeouts, while there is no other work.
const IDLE_PERIOD_NS: u64 = 20_000_000;

/// Resumes what a restart has interrupted.
pub(super) fn initialize(Core { context, checkpoints, replication, .. }: &mut Core) {
    checkpoints.resume_split(context);
    let state = &mut replication.split;
    state.is_bound = context.splits.promised.is_some();
    state.node.history = context.splits.clone();
    if state.is_bound || context.splits.needs_parents {
        state.wake();
    }
}

/// Runs in every turn during a split, after entries are committed.
#[cold]
#[inline(never)]
pub(super) fn drive(core: &mut Core) {
    core.replication.split.wake_ns = None;
    let is_dividing = divide_shards(core);
    report_status(core);
    answer_poll(core);
    let Core { context, store, checkpoints, replication, .. } = core;
    // A split waits for the end of a change of the active cores.
    let is_leading = context.is_coordinator()
        && (replication.reassignment.is_directing
            || replication.drive_online_split(context, store, &checkpoints.archiving));
    let state = &mut replication.split;
    let period_ns = match () {
        () if is_dividing || state.goal.is_some() || !state.stale_cores.is_empty() => {
            SLICE_PERIOD_NS
        }
        () if is_leading || state.target.is_some() || context.splits.needs_parents => {
            IDLE_PERIOD_NS
        }
        () => return,
    };
    state.wake_ns.get_or_insert(context.now.mono_ns + period_ns);
}

#[cold]
pub(super) fn on_step(core: &mut Core, step: SplitMessage) {
    let Core { context, checkpoints, replication, .. } = core;
    let state = &mut replication.split;
    state.wake();
    match step {
        SplitMessage::Order(Order::Divide(target)) => {
            state.target = target;
            state.percents = context.local_shards().map(|it| (it, 0)).collect();
        }
        SplitMessage::Order(Order::Poll(poll, goal)) => {
            state.was_busy |= state.goal.replace(goal).is_none();
            state.poll = Some(poll);
            replication.handover.barrier.hold(Reason::Split);
        }
        SplitMessage::Order(Order::Resume { is_bound }) => {
            state.is_bound = is_bound;
            resume(core);
        }
        SplitMessage::Order(Order::Switch(split, parents)) => {
            switch::run(core, &split, &parents);
            resume(core);
        }
        SplitMessage::Order(Order::Settle) => {
            context.splits.needs_parents = false;
            checkpoints.release_parents();
        }
        SplitMessage::Status(from, status) => _ = state.node.statuses.insert(from, status),
        SplitMessage::Idle { poll, was_busy, parents } => {
            replication.on_core_idle(context, poll, was_busy, parents)
        }
        SplitMessage::Decided(count) => replication.on_online_split_decided(context, count),
        SplitMessage::Children { from, shards } => switch::on_children(core, from, shards),
    }
}

fn resume(core: &mut Core) {
    core.replication.split.goal = None;
    core.replication.split.poll = None;
    core.release_barrier(Reason::Split);
    for shard in core.context.local_shards() {
        if core.replication.is_spread() {
            spread::broadcast_leader_state(core, shard, core.replication.local_lead_state(shard).0);
        }
        core.waiting.wake_keys(&core.store.shards, &[shard]);
    }
    core.refresh_serving();
}

/// Does a slice of dividing, or of undoing that. Returns whether work is left.
fn divide_shards(Core { context, store, checkpoints, replication, .. }: &mut Core) -> bool {
    let (state, now_ns) = (&mut replication.split, context.now.mono_ns);
    let is_due = now_ns >= state.next_slice_ns || state.goal.is_some();
    if is_due {
        state.next_slice_ns = now_ns + SLICE_PERIOD_NS;
    }
    let mut keys = if is_due { buggify::limit(Point::TurnShort, SLICE_KEYS, 1) } else { 0 };
    let mut indexing = search::Budget(INDEXING_NS);
    let counts = state.target.map(|count| (context.shard_count(), usize::from(count)));
    for (&id, percent) in &mut state.percents {
        let Some(shard) = store.shards.get_mut(id.into()) else { continue };
        // Someone waits for such a checkpoint or export, so it goes first.
        let must_yield =
            (checkpoints.is_requested(id) || shard.has_export()) && state.goal.is_none();
        let wanted = counts.filter(|_| !must_yield && !context.lifecycle.is_draining());
        shard.divide_slice(wanted, &mut keys);
        shard.index_children(&context.settings.catalog, &mut indexing);
        *percent = match wanted.map(|counts| shard.undivided_keys(counts)) {
            None if counts.is_none() && !shard.is_divided() => 100,
            None => 0,
            Some(left) => {
                let passes = if shard.index_bytes() > 0 { 2 } else { 1 };
                100 - (100 * left as u64).div_ceil(passes * shard.key_count().max(1)).min(100) as u8
            }
        };
    }
    checkpoints.defers_due = state.target.is_some();
    state.percents.values().any(|percent| *percent < 100)
}

fn report_status(Core { context, store, checkpoints, replication, jobs, memory, .. }: &mut Core) {
    let state = &mut replication.split;
    let sum: usize = state.percents.values().map(|percent| usize::from(*percent)).sum();
    let is_occupied = jobs.has_occupations() || checkpoints.active.is_some();
    let index_bytes: usize = store.shards.in_use().map(|shard| shard.index_bytes()).sum();
    let spare_bytes = memory.account.free_bytes().saturating_add(memory.account.limit_bytes() / 5);
    let owner_count = context.shard_count().min(context.active_cores().count());
    let has_checkpoint = |shard| {
        let valid = context.splits.first_index()..=store.release.point(ShardId(shard)).0;
        valid.contains(&checkpoints.files_of(shard).newest().0)
            && !replication.replicas.is_unloaded(shard)
    };
    let status = CoreStatus {
        counts: (context.shard_count(), state.target),
        percent: sum
            .checked_div(state.percents.len())
            .unwrap_or(100)
            .min(100 - usize::from(is_occupied)) as u8,
        objection: match () {
            () if checkpoints.space.is_low => Some("its disk is nearly full"),
            () if (index_bytes * owner_count) as u64 > spare_bytes => {
                Some("maxmemory has no room to build the search indexes again")
            }
            () => None,
        },
        has_checkpoints: store.log.is_none() || context.local_shards().all(has_checkpoint),
    };
    if state.reported.as_ref() != Some(&status) {
        state.reported = Some(status.clone());
        context.outbox.send(COORDINATOR, SplitMessage::Status(context.id, status).into());
    }
}

fn answer_poll(core: &mut Core) {
    let Some(goal) = core.replication.split.goal.clone() else { return };
    let Core { context, store, replication, .. } = core;
    if context.local_shards().any(|it| {
        replication.replicas.get(it).is_some_and(|it| it.is_executing())
            && store.release.lacks_marker(ShardId(it))
    }) {
        replication.propose_due_markers(store);
        replication.split.wake_ns = Some(context.now.mono_ns + SLICE_PERIOD_NS / 20);
    }
    if !core.has_no_shard_work()
        || core.checkpoints.uses_directory()
        || !core.context.local_shards().all(|shard| is_ready(core, shard, &goal))
    {
        return core.replication.split.was_busy = true;
    }
    let Some(poll) = core.replication.split.poll.take() else { return };
    let parents = core.context.local_shards().map(|shard| describe(core, shard)).collect();
    let was_busy = std::mem::take(&mut core.replication.split.was_busy);
    core.context.outbox.send(COORDINATOR, SplitMessage::Idle { poll, was_busy, parents }.into());
    if was_busy && matches!(goal, Goal::Drained) {
        core.replication.for_each_replica(|_, _, replica| replica.group.send_heartbeats());
    }
}

fn is_ready(Core { context, store, replication, .. }: &Core, id: u16, goal: &Goal) -> bool {
    let Some(shard) = store.shards.get(id.into()) else { return false };
    replication.split.target.is_some()
        && replication.split.percents.get(&id) == Some(&100)
        && shard.checkpoint_under_way().is_none()
        && replication.is_at_goal(context, store, id, goal)
}

fn describe(Core { context, store, checkpoints, replication, .. }: &Core, id: u16) -> Parent {
    let group = replication.replicas.get(id).map(|replica| &replica.group);
    let shard = store.shards.get(id.into()).filter(|_| replication.replicas.is_executing(id));
    let end = shard.map(|shard| ShardEnd {
        shard: id,
        index: store.release.point(ShardId(id)).0,
        term: group.map_or(1, |group| group.term().0),
        keys: shard.key_count(),
        voters: group.iter().flat_map(|it| &it.members().voters).map(|node| node.0).collect(),
        source: context
            .system
            .role
            .standby()
            .and(shard.upstream.as_deref())
            .and_then(Progress::decode)
            .map(|it| it.history),
    });
    let leased_until_ns = group.map_or(0, |group| group.leased_until_ns());
    Parent { shard: id, end, leased_until_ns, files: checkpoints.files_of(id).clone() }
}
