//! Processes the output of a Raft group (like raft-rs's `Ready`): records for the core's log,
//! messages for other nodes, and committed entries for the shard's memory.
//!
//! A follower applies an entry's effects (logged changes) once it is released: committed, with its
//! cross-shard transaction, if any, decided. A void entry aborts the entries of incomplete
//! transactions.

use std::sync::Arc;

use base::limits::APPLIED_BYTES_PER_TURN_MAX;
use bytes::Bytes;
use engine::effect::outcome::for_each_outcome;
use engine::keyspace::Shard;
use engine::replay::apply::{apply_with_outcomes, implied_elements};
use engine::tier::Residency;
use faults::Fault;
use replication::buggify::{self, Point};
use replication::group::payload::{content, decided, to_record};
use replication::group::{Entry, Envelope, Work};
use replication::ids::{Index, ShardId};
use replication::invariant;
use replication::release::ReleaseTracker;
use replication::release::resolve::Content;

use super::Replication;
use super::catchup::CatchUp;
use super::replicas::Replicas;
use super::shard::{Replica, entry_bytes};
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::OF_GROUP;
use crate::replica::members::versions::accept_versions;
use crate::store::Store;

/// An element of a rewritten chunk counts as so many applied bytes: about 100 chunks a turn.
const REWRITTEN_ELEMENT_BYTES: usize = 100;

impl Replication {
    pub(crate) fn process_raft_work(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        replica: &mut Replica,
        work: &mut Work,
    ) {
        if !accept_versions(&mut self.links, context, shard, replica, work) {
            return;
        }
        if let Some(base) = &work.install {
            self.install_checkpoint(context, store, checkpoints, shard, replica, base);
            self.floors.on_checkpoint_loaded(context, replica);
        }
        self.membership.members_changed |= !work.members.is_empty() || work.install.is_some();
        self.append_work_to_log(context, store, checkpoints, shard, replica, work);
        for envelope in work.messages.drain(..) {
            send_envelope(&mut self.links, &mut self.catch_up, context, shard, replica, envelope);
        }
        // Log membership changes before any record that marks their entries as decided.
        for (term, index, members) in &work.members {
            if let Some(log) = &mut store.log {
                log.append_members(shard, (*term, *index), members, false);
            }
        }
        if Fault::AppliesUncommitted.is_injected() {
            self.handle_committed(context, store, shard, replica, &mut work.entries);
        }
        self.handle_committed(context, store, shard, replica, &mut work.committed);
    }

    fn append_work_to_log(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        replica: &mut Replica,
        work: &Work,
    ) {
        let Some(log) = &mut store.log else { return };
        if let Some(vote) = work.vote {
            log.append_vote(shard, vote);
        }
        let decided = store.release.point(shard);
        for entry in &work.entries {
            let decided = match Fault::DecidedAhead.is_injected() {
                false => decided,
                true => Index(entry.index.0 - 1),
            };
            invariant!(
                decided <= replica.group.committed(),
                "{decided:?} of {shard:?} is logged as decided before it is committed"
            );
            let Some(record) = to_record(entry, shard, decided) else {
                return context.fail_replica(shard, "an entry of another node is malformed");
            };
            let min_bytes = context.config.checkpoint_log_bytes;
            checkpoints.note_logged(shard.0, record.payload.len(), min_bytes);
            match context.is_long_entry(record.payload.len()) {
                true => log.append_shared_group_entry(record, &entry.payload),
                false => log.append_group_entry(record),
            };
        }
        if work.must_write() {
            replica.unsynced_writes.push_back((log.appended(), work.number));
            self.replicas.mark_writing(shard.0);
        }
    }

    /// Processes newly committed entries, and releases those that are decided.
    pub(crate) fn handle_committed(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        shard: ShardId,
        replica: &mut Replica,
        committed: &mut Vec<Entry>,
    ) {
        let Some(last) = committed.last().map(|entry| entry.index) else { return };
        replica.check_committed(shard, last);
        let is_executing = replica.is_executing();
        let mut decided_through = Index(0);
        if !is_executing {
            let applied = replica.applied;
            for entry in committed.drain(..).filter(|entry| entry.index > applied) {
                decided_through = decided_through.max(decided(&entry));
                if !queue_for_apply(store, shard, replica, entry) {
                    return context.fail_replica(shard, "a committed entry is malformed");
                }
            }
        }
        store.release.commit(shard, last);
        store.release.note_marked(shard, decided_through);
        if decided_through > store.release.point(shard) {
            store.release.decide_through(shard, decided_through);
        }
        self.release_decided(context, store);
        if is_executing {
            replica.applied = store.release.point(shard);
        }
    }
}

impl Replicas {
    /// Applies released entries, within a per-turn budget shared by all shards. Each shard may
    /// apply at least one entry per turn, so none starves.
    pub(crate) fn apply_committed(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        shard: ShardId,
        through: Index,
        replica: &mut Replica,
    ) {
        if replica.pending.is_empty() {
            return;
        }
        let released = store.release.point(shard).min(through).min(replica.limit.current);
        let position = usize::from(shard.0);
        let bytes_max = buggify::limit(Point::AppliesLittle, APPLIED_BYTES_PER_TURN_MAX, 1);
        invariant!(
            store.shards.get(position).is_none_or(|it| it.open_index() <= replica.applied.0 + 1),
            "{shard:?} follows, but has changes beyond its applied {:?}",
            replica.applied
        );
        let mut is_waiting = false;
        while !is_waiting
            && (self.apply_budget.has_room(bytes_max, || context.host.monotonic_ns())
                || replica.applied_ns != context.now.mono_ns)
            && store.shards.holds(position)
            && let Some(next) = replica.pending.front().filter(|entry| entry.index <= released)
        {
            let effects = effects_of(next, shard).unwrap_or_default();
            let is_long = context.is_large_entry(effects);
            let data = store.shards.get(position).filter(|_| !is_long);
            let rewritten = data.map_or(0, |data| implied_elements(data, effects));
            let is_large = is_long || context.is_large_work(rewritten);
            let residency = if store.shards.may_have_cold_values && !is_large {
                load_values(context, store, shard, replica)
            } else {
                Residency::Unneeded
            };
            is_waiting = residency == Residency::Loading;
            if is_waiting {
                break;
            } else if is_large || residency >= Residency::Cold {
                self.large_entry_shards.push(shard.0);
                break;
            }
            let Some(entry) = replica.pending.pop_front() else { break };
            invariant!(
                entry.index.0 == replica.applied.0 + 1
                    || matches!(content(&entry, shard), Some(Content::Void { .. })),
                "{:?} of {shard:?} is applied after {:?}",
                entry.index,
                replica.applied
            );
            self.apply_budget.spend(entry_bytes(&entry) + rewritten * REWRITTEN_ELEMENT_BYTES);
            replica.applied_ns = context.now.mono_ns;
            replica.pending_bytes -= entry_bytes(&entry);
            if let Err(message) = apply_entry(context, store, shard, &entry) {
                return context.fail_replica(shard, &message);
            }
            replica.applied = entry.index;
        }
        if let Some(data) = store.shards.get_mut(position) {
            data.resume_after(replica.applied.0);
            store.released[position] = replica.applied.0;
        }
        let has_more = replica.pending.front().is_some_and(|entry| entry.index <= released);
        if has_more && !is_waiting && store.shards.holds(position) {
            context.housekeeping.set_backlog(true);
        }
    }

    /// Call when an obstacle to applying entries has gone.
    pub(crate) fn wake_if_pending(&mut self, shard: u16) {
        if self.get(shard).is_some_and(|replica| !replica.pending.is_empty()) {
            self.wake(shard);
        }
    }

    /// The index and effects of a shard's next released entry. It stays pending until
    /// [`Self::mark_applied`], so that this node does not appear caught up too early.
    pub(crate) fn next_released(&self, store: &Store, shard: u16) -> Option<(Index, Bytes)> {
        let released = store.release.point(ShardId(shard));
        let next = self.get(shard)?.pending.front().filter(|it| it.index <= released)?;
        Some((next.index, next.payload.slice_ref(effects_of(next, ShardId(shard))?)))
    }

    /// Records that a worker thread applied an entry, just before the shard returns to this core.
    pub(crate) fn mark_applied(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        shard: &mut Shard,
        index: Index,
    ) {
        // If a checkpoint arrived meanwhile, this copy of the shard is discarded.
        if self.is_unloaded(shard.id()) || Fault::LargeEntryRepeated.is_injected() {
            return;
        }
        let Some(replica) = self.get_mut(shard.id()) else { return };
        let entry = replica.pending.front().filter(|entry| entry.index == index);
        let entry = entry.expect("the thread has applied the first pending entry");
        let effects = effects_of(entry, ShardId(shard.id())).unwrap_or_default();
        for_each_outcome(effects, |outcome| context.outcomes.collect(context.node.node, outcome));
        replica.drop_pending_through(index);
        replica.applied = index;
        shard.resume_after(index.0);
        store.released[usize::from(shard.id())] = index.0;
    }
}

/// Requests the cold values that the next entries edit, once. Returns the state of those of the
/// first. If one has left memory again or is unreadable, a thread applies that entry.
#[inline(never)]
fn load_values(
    context: &Context,
    store: &mut Store,
    shard: ShardId,
    replica: &mut Replica,
) -> Residency {
    const ENTRIES_AHEAD_MAX: usize = 64;
    const BYTES_AHEAD_MAX: usize = 1 << 20;
    let (Some(data), Some(next)) = (store.shards.get_mut(shard.0.into()), replica.pending.front())
    else {
        return Residency::Unneeded;
    };
    let residency = |data: &Shard| {
        effects_of(next, shard).map_or(Residency::Unneeded, |it| data.residency_for(it))
    };
    if next.index > replica.loaded_through {
        let mut bytes = 0;
        for entry in replica.pending.iter().take(ENTRIES_AHEAD_MAX) {
            let effects = effects_of(entry, shard).unwrap_or_default();
            if bytes > BYTES_AHEAD_MAX || context.is_large_entry(effects) {
                break;
            }
            bytes += effects.len() + data.want_values_for(effects);
            replica.loaded_through = entry.index;
        }
    }
    residency(data)
}

fn send_envelope(
    links: &mut Links,
    catch_up: &mut CatchUp,
    context: &mut Context,
    shard: ShardId,
    replica: &mut Replica,
    Envelope { to, mut bytes, long_entry, is_heartbeat, checkpoint }: Envelope,
) {
    if let Some(index) = checkpoint {
        return catch_up.send_checkpoint(context, shard, replica, to, index, bytes);
    }
    if long_entry.is_some() || context.is_long_entry(bytes.len()) {
        let end = Bytes::from_static(&[OF_GROUP]);
        links.send_pieces(to, shard, &[bytes.into(), long_entry.unwrap_or_default(), end]);
        return;
    }
    bytes.push(OF_GROUP);
    match is_heartbeat {
        true => links.send_unordered(to, shard, &bytes),
        false => links.send(to, shard, &bytes),
    };
}

pub(super) fn effects_of(entry: &Entry, shard: ShardId) -> Option<&[u8]> {
    if let Content::Entry { payload, .. } = content(entry, shard)? { Some(payload) } else { None }
}

/// Queues a committed entry that was not executed here, to be applied once it is released. Returns
/// false if it is malformed.
fn queue_for_apply(store: &mut Store, shard: ShardId, replica: &mut Replica, entry: Entry) -> bool {
    let Some(decoded) = content(&entry, shard) else { return false };
    track_epoch_boundary(&mut store.release, shard, &entry);
    if replica.doubt.is_some_and(|(term, _)| entry.term > term) {
        replica.lose_entries_from(entry.index);
    }
    match decoded {
        Content::Entry { transaction: Some(transaction), .. } => {
            let transaction = Arc::new(transaction);
            replica.dependencies.push(replica.applied, entry.index, Arc::clone(&transaction));
            store.release.begin(shard, entry.index, transaction);
        }
        Content::Void { from } if from > store.release.point(shard) => {
            store.release.void(shard, from, entry.index);
            replica.dependencies.truncate(from);
            replica.abort_count += 1;
            if !Fault::AbortedEntriesSurvive.is_injected() {
                replica.lose_entries_from(from);
            }
            if let Some(aside) = &mut replica.aside {
                aside.void(from);
            }
            while replica.pending.back().is_some_and(|last| last.index >= from)
                && let Some(last) = replica.pending.pop_back()
            {
                replica.pending_bytes -= entry_bytes(&last);
            }
        }
        Content::Void { .. } => return false,
        Content::Entry { transaction: None, .. }
        | Content::Change { .. }
        | Content::Members { .. }
        | Content::Marker => {}
    }
    replica.pending_bytes += entry_bytes(&entry);
    replica.pending.push_back(entry);
    true
}

fn apply_entry(
    context: &mut Context,
    store: &mut Store,
    shard: ShardId,
    entry: &Entry,
) -> Result<(), String> {
    let Index(index) = entry.index;
    match content(entry, shard) {
        Some(Content::Entry { payload, .. }) => {
            let Context { settings, outcomes, node, .. } = context;
            let collect = |outcome: &[u8]| outcomes.collect(node.node, outcome);
            apply_with_outcomes(&mut store.shards, shard.0.into(), settings, payload, collect)
                .map_err(|error| format!("entry {index}: {error}"))
        }
        Some(
            Content::Change { .. }
            | Content::Members { .. }
            | Content::Marker
            // The voided entries were dropped when this entry was committed.
            | Content::Void { .. },
        ) => Ok(()),
        None => Err(format!("entry {index} is malformed")),
    }
}

/// Updates the shard's `ended` index, from which its log has no valid transaction parts. A void or
/// a new leader's first entry sets it. A marker, the entry with which a leader starts serving,
/// clears it, and so does a later part.
pub(crate) fn track_epoch_boundary(release: &mut ReleaseTracker, shard: ShardId, entry: &Entry) {
    match content(entry, shard) {
        Some(decoded) if decoded.shows_serving_leader() => release.note_served(shard),
        Some(Content::Void { from }) => release.note_ended(shard, from),
        Some(decoded) if decoded.begins_term() && !Fault::FirstEntryIgnored.is_injected() => {
            release.note_ended(shard, entry.index);
        }
        _ => {}
    }
}
