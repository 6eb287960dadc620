//! Reads of several shards at a follower see each transaction whole or not at all (ADR 65).
//!
//! A follower applies each shard independently. A trip that has collected
//! inconsistent shards visits the owners of the lagging ones, which apply just the missing entries.

use base::limits::TUNNEL_PRIMARY_NS_MAX;
use base::machine::io::ConnId;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ADMIN, SHARD_CURSOR};
use engine::error::CommandError;
use replication::ids::{Index, ShardId};

use crate::core::Core;
use crate::mesh::alignment::{Alignment, AlignmentState};
use crate::mesh::message::Message;
use crate::mesh::routing::trip::Gather;
use crate::replica::lead::Serving;
use crate::store::custody::Loan;

const CATCHING_UP: &str = "LOADING This follower is catching up, and cannot read \
                           several shards consistently yet. READWRITE reads at the leader";

/// Whether these shards, which are held here, may be read together.
#[inline]
pub(crate) fn are_aligned(core: &Core, shards: &[u16]) -> bool {
    shards.len() < 2
        || !core.replication.leadership.needs_read_alignment()
        || compare_positions(core, shards)
}

#[inline(never)]
fn compare_positions(core: &Core, shards: &[u16]) -> bool {
    if !shards.iter().all(|shard| core.context.owns_shard((*shard).into())) {
        return shards.iter().all(|shard| core.trips.aligned.binary_search(shard).is_ok());
    }
    let mut alignment = Alignment::new(core.context.shard_count());
    shards
        .iter()
        .for_each(|shard| core.replication.replicas.add_position_to(*shard, &mut alignment));
    alignment.state() == AlignmentState::Aligned
}

/// Whether a command runs on shards that could not be aligned. Counts and scans promise no
/// snapshot, and an operator must be able to rescue the data of a node without a leader.
fn is_exempt(core: &Core, spec: &CommandSpec) -> bool {
    spec.has(SHARD_CURSOR)
        || spec.is(Property::Approximate)
        || spec.has(ADMIN) && core.replication.leadership.serving() == Serving::AsReplica(None)
}

/// Whether a client's operation may run with a trip whose shards are not all aligned. If not, it
/// waits for a later trip or is refused.
#[cold]
pub(super) fn admit_unaligned(core: &mut Core, conn: ConnId, needed: &[u16]) -> bool {
    let spec = core.clients.connections.get_mut(conn).and_then(|it| it.last_command);
    // A script may have asked for more shards than it reads. Each of its calls is checked.
    if are_aligned(core, needed)
        || spec.is_none_or(|spec| spec.is_script() || is_exempt(core, spec))
    {
        return true;
    }
    let now_ns = core.context.now.mono_ns;
    if !core.trips.record_unaligned(now_ns) || !core.reject_waiting_command(conn, CATCHING_UP) {
        core.trips.not_before_ns = now_ns + core.context.config.group_tick_ns();
        core.waiting.for_trip.push_back((conn, needed.into()));
    }
    false
}

/// Like [`admit_unaligned`], for the long job that started this trip.
#[cold]
pub(crate) fn admit_unaligned_job(core: &mut Core, trip_id: u64) -> bool {
    let Some(index) = core.jobs.borrower(trip_id) else { return false };
    let job = &core.jobs.jobs[index];
    if is_exempt(core, job.spec) {
        return true;
    }
    if core.context.now.mono_ns >= job.began_ns + TUNNEL_PRIMARY_NS_MAX
        && let Some(job) = core.jobs.jobs.remove(index)
    {
        core.fail_long_job(job, CommandError::new(CATCHING_UP));
    }
    false
}

/// Catches up a trip's lagging shards. Returns the trip if it can go to its origin core now.
#[inline(never)]
pub(super) fn align(core: &mut Core, mut gather: Box<Gather>) -> Option<Box<Gather>> {
    while !gather.is_turned_back
        && let Some(AlignmentState::Behind { shard, target }) =
            gather.alignment.as_ref().map(|it| it.state())
    {
        let (now_ns, tick_ns) = (core.context.now.mono_ns, core.context.config.group_tick_ns());
        let owner = core.context.owner_of(shard);
        if owner != core.context.id {
            core.context.outbox.send(owner, Message::Gather(gather));
            return None;
        }
        if apply_through(core, &mut gather, shard, target) {
            continue;
        }
        // The entries are usually in the next message. Other reads wait for these shards meanwhile.
        if gather.alignment.as_mut().is_some_and(|it| it.may_wait(now_ns, tick_ns)) {
            core.store.custody.keep_aligning(gather);
            return None;
        }
    }
    Some(gather)
}

/// Applies fully committed entries to a trip's local shard. False until `target` is reached.
fn apply_through(core: &mut Core, gather: &mut Gather, shard: u16, target: Index) -> bool {
    let Core { context, store, replication, .. } = core;
    let is_usable = |index: &usize| {
        gather.epoch == replication.leadership.epoch()
            && replication.replicas.is_from_current_epoch(&gather.collected[*index])
    };
    let index = gather.collected.iter().position(|held| held.id() == shard).filter(is_usable);
    let (Some(index), Some(alignment)) = (index, &mut gather.alignment) else {
        gather.is_turned_back = true;
        return true;
    };
    store.open_loan(Loan::from_message(vec![gather.collected.swap_remove(index)]));
    let mut is_reached = false;
    replication.with_replica(shard, |this, replica| {
        this.replicas.apply_committed(context, store, ShardId(shard), target, replica);
        is_reached = replica.applied >= target;
    });
    replication.replicas.add_position_to(shard, alignment);
    gather.collected.extend(core.detach(shard).into_message());
    is_reached
}
