//! A forwarded read of a cold value takes effect on arrival, and its reply is computed later.
//!
//! Later commands of its client may already be on their way, so it cannot wait in a queue without
//! holding up the shard (ADR 2). But a record never changes, so its reference is a snapshot.

use engine::args::{Args, OwnedArgs};
use engine::command::call::{self, Call, Run, WorkBound};
use engine::command::needs::needs_values;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::WRITE;
use engine::keyspace::{Entry, Shard, Shards, Space};
use engine::reply::Reply;
use engine::tier::{Read, UNREADABLE};
use faults::Fault;

use super::state::{Fence, Waiter};
use crate::connection::{Connection, CostClass};
use crate::context::counting::LoggedClient;
use crate::core::Core;
use crate::dispatch::caller::Caller;
use crate::failover::lead::IN_DOUBT;
use crate::mesh::routing::forward::ForwardedHead;
use crate::store::keys::single_key_position;

/// Whether a command may be forwarded although its values may be cold. A reply that is computed
/// later could not enter the log before the next write of its client does (ADR 112).
#[inline(never)]
pub(crate) fn may_forward(connection: &Connection, spec: &CommandSpec, args: Args<'_>) -> bool {
    !needs_values(spec, args)
        || !connection.listening.tracks_reads
            && !connection.replies.origin.keeps_replies
            && only_key(spec, args).is_some()
}

/// The key of a command that depends on nothing except one value, and costs no more than its size.
fn only_key<'a>(spec: &CommandSpec, args: Args<'a>) -> Option<&'a [u8]> {
    // Subcommands of OBJECT and DEBUG show or keep the time of access.
    let is_plain_read = !spec.has(WRITE)
        && !spec.is_subcommand()
        && !engine::command::keys::needs_all_shards(spec, args)
        && CostClass::of(spec, args) != CostClass::Unknown;
    args.get(single_key_position(spec).filter(|_| is_plain_read)?)
}

/// Returns false if the command is no such read.
pub(crate) fn begin(core: &mut Core, from: u16, head: &ForwardedHead, args: Args<'_>) -> bool {
    let is_cold = |key: &&[u8]| {
        core.store
            .shards
            .entry(head.db, key)
            .is_some_and(|it| it.is_cold() && super::is_alive(it, core.context.now.unix_ms))
    };
    let Some(key) = only_key(head.spec, args).filter(|key| !head.is_tracked && is_cold(key)) else {
        return false;
    };
    core.begin_operation(&[head.shard]);
    let keeps_expired = core.keeps_expired(Caller::of_head(head));
    let Core { context, store, cold, .. } = core;
    let mut space = Space::new(&mut store.shards, &context.settings, head.db, context.now.unix_ms);
    space.notes_access = !head.no_touch;
    space.keeps_expired = keeps_expired;
    let read = space.read(key).and_then(Entry::begin_load);
    let fence = store.fence_of(context, head.shard);
    let Some(read) = read else { return false };
    let ticket = cold.enqueue_for(
        Waiter::Forwarded { from, head: *head, command: OwnedArgs::copy_of(args) },
        vec![read],
    );
    if let Some((index, _)) = fence.filter(|_| !Fault::ColdReadUnfenced.is_injected()) {
        cold.fences.insert(ticket, Fence { from, head: *head, index, reply: None });
    }
    cold.stats.misses += 1;
    true
}

/// Runs the command on the value that has been read.
pub(super) fn finish(
    core: &mut Core,
    ticket: u64,
    (from, head): (u16, ForwardedHead),
    args: Args<'_>,
    read: &mut Read,
) {
    let Core { context, store, cold, .. } = core;
    let started = context.start_command(head.spec, args);
    let mut out = Vec::new();
    let mut shared = None;
    let mut reply = Reply::new(&mut out, head.protocol);
    if let (Ok(entry), Run::Engine(handler)) =
        (std::mem::replace(&mut read.result, Err(String::new())), head.spec.run)
    {
        let scratch = cold.scratch.get_or_insert_with(|| {
            let mut shards = Shards::new(1, store.shards.hasher());
            shards.put(Box::new(Shard::new(0, store.shards.hasher())));
            shards
        });
        scratch.insert_scratch(entry);
        let space = Space::new(scratch, &context.settings, 0, context.now.unix_ms);
        let bound =
            WorkBound { shared_bytes_min: context.settings.shared_bytes_min, ..WorkBound::NONE };
        let mut call =
            Call { args, space, reply, rng: &mut context.rng, block: None, bound, shared: None };
        call::run(handler, true, &mut call);
        shared = call.shared;
        read.result = Ok(scratch.remove_scratch(&read.key).expect("a read removes no key"));
        read.is_used = true;
    } else {
        reply.error(UNREADABLE);
    }
    if let Some(text) = out.strip_prefix(b"-") {
        context.count_failed(head.spec, text.trim_ascii_end());
    }
    context.complete_command(
        started,
        head.spec,
        args,
        out.len(),
        LoggedClient::remote(from, &head),
    );
    match cold.fences.get_mut(&ticket) {
        Some(fence) => fence.reply = Some((out, shared)),
        None => context.outbox.add_answer(from, &head, (&out, shared.as_deref())),
    }
}

/// Sends the replies whose entries are released. Call in every turn, so that no loss of leadership
/// goes unnoticed.
pub(super) fn release(core: &mut Core) {
    for (ticket, fence) in std::mem::take(&mut core.cold.fences) {
        let (Fence { from, head, index, reply }, replicas) = (&fence, &core.replication.replicas);
        if replicas.is_grouped() && !replicas.is_executing(head.shard) {
            core.cold.waiters.remove(&ticket);
            core.refuse_forwarded(*from, head, IN_DOUBT.as_bytes());
        } else if core.store.released[usize::from(head.shard)] < *index {
            core.cold.fences.insert(ticket, fence);
        } else if let Some((out, shared)) = reply {
            core.context.outbox.add_answer(*from, head, (out, shared.as_deref()));
        }
    }
}
