//! Reads of several shards at a follower see each transaction whole or not at all (ADR 65).
//!
//! A follower applies each shard independently. A trip (cross-core gather) that has collected
//! inconsistent shards visits the owners of the lagging ones, which apply just the missing entries.

use base::limits::TUNNEL_PRIMARY_NS_MAX;
use base::machine::io::ConnId;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ADMIN, SHARD_CURSOR};
use engine::error::CommandError;
use replication::ids::{Index, ShardId};

use crate::core::Core;
use crate::jobs::job::{Hand, LongJob};
use crate::mesh::alignment::{Alignment, State};
use crate::mesh::message::{Gather, Message};
use crate::replica::lead::Serving;

const CATCHING_UP: &str = "LOADING This follower is catching up, and cannot read \
                           several shards consistently yet. READWRITE reads at the leader";

/// Whether these shards, which are held here, may be read together.
#[inline]
pub(super) fn are_aligned(core: &Core, shards: &[u16]) -> bool {
    shards.len() < 2 || !core.replication.leadership.applies_shards_apart() || compare(core, shards)
}

#[inline(never)]
fn compare(core: &Core, shards: &[u16]) -> bool {
    if !shards.iter().all(|shard| core.context.is_home((*shard).into())) {
        return shards.iter().all(|shard| core.gatherings.aligned.binary_search(shard).is_ok());
    }
    let mut alignment = Alignment::new(core.context.shard_count());
    shards.iter().for_each(|shard| core.replication.replicas.note_position(*shard, &mut alignment));
    alignment.state() == State::Aligned
}

/// Whether a command runs on shards that could not be aligned. Counts and scans promise no
/// snapshot, and an operator must be able to rescue the data of a node without a leader.
fn is_exempt(core: &Core, spec: &CommandSpec) -> bool {
    spec.has(SHARD_CURSOR)
        || matches!(spec.name, "dbsize" | "randomkey")
        || spec.has(ADMIN) && core.replication.leadership.serving() == Serving::AsReplica(None)
}

/// Whether a client's operation may run with a trip whose shards are not all aligned. If not, it
/// waits for a later trip or is refused.
#[cold]
pub(super) fn admit(core: &mut Core, conn: ConnId, needed: &[u16]) -> bool {
    let spec = core.clients.connections.get_mut(conn).and_then(|it| it.last_command);
    // A script may have asked for more shards than it reads. Each of its calls is checked.
    if are_aligned(core, needed)
        || spec.is_none_or(|spec| spec.is_script() || is_exempt(core, spec))
    {
        return true;
    }
    let now_ns = core.context.now.mono_ns;
    if !core.gatherings.note_unaligned(now_ns) || !core.refuse_waiting(conn, CATCHING_UP) {
        core.gatherings.not_before_ns = now_ns + core.context.config.group_tick_ns();
        core.waiting.for_trip.push_back((conn, needed.into()));
    }
    false
}

/// Like [`admit`], for the long job that started this trip.
#[cold]
pub(super) fn admit_job(core: &mut Core, id: u64) -> bool {
    let fetches = |long: &LongJob| matches!(long.hand, Hand::Fetches { trip, .. } if trip == id);
    let Some(place) = core.jobs.jobs.iter().position(fetches) else { return false };
    let long = &core.jobs.jobs[place];
    if is_exempt(core, long.spec) {
        return true;
    }
    if core.context.now.mono_ns >= long.began_ns + TUNNEL_PRIMARY_NS_MAX
        && let Some(long) = core.jobs.jobs.remove(place)
    {
        core.fail_long_job(long, CommandError::new(CATCHING_UP));
    }
    false
}

/// Takes a trip that has all its shards a step further. Returns it if it goes to its origin now.
#[inline(never)]
pub(super) fn align(core: &mut Core, mut gather: Box<Gather>) -> Option<Box<Gather>> {
    while !gather.is_turned_back
        && let Some(State::Behind { shard, target }) =
            gather.alignment.as_ref().map(|it| it.state())
    {
        let (now_ns, tick_ns) = (core.context.now.mono_ns, core.context.config.group_tick_ns());
        let home = core.context.home_of(shard);
        if home != core.context.id {
            core.context.outbox.send(home, Message::Gather(gather));
            return None;
        }
        if apply_through(core, &mut gather, shard, target) {
            continue;
        }
        // The entries are usually in the next message. Other reads wait for these shards meanwhile.
        if gather.alignment.as_mut().is_some_and(|it| it.may_wait(now_ns, tick_ns)) {
            core.gatherings.aligning.push(gather);
            return None;
        }
    }
    Some(gather)
}

/// Applies released entries to an own shard of a trip. False while the target is not reached.
fn apply_through(core: &mut Core, gather: &mut Gather, shard: u16, target: Index) -> bool {
    let Core { context, store, replication, .. } = core;
    let is_usable = |place: &usize| {
        gather.period == replication.leadership.period()
            && replication.replicas.is_of_this_period(&gather.collected[*place])
    };
    let place = gather.collected.iter().position(|held| held.id() == shard).filter(is_usable);
    let (Some(place), Some(alignment)) = (place, &mut gather.alignment) else {
        gather.is_turned_back = true;
        return true;
    };
    store.shards.put(gather.collected.swap_remove(place));
    let mut is_reached = false;
    replication.with_replica(shard, |this, replica| {
        this.replicas.apply_committed(context, store, (ShardId(shard), target), replica);
        is_reached = replica.applied >= target;
    });
    replication.replicas.note_position(shard, alignment);
    gather.collected.extend(core.take_out(shard));
    is_reached
}
