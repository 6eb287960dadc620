//! Keeps a deposed leader's in-memory shard, which has uncommitted entries, instead of dropping it.
//! This node or the next leader often commits those entries after all, and reloading a large shard
//! from disk takes seconds.
//!
//! An entry is decided once it is committed and its cross-shard transaction, if any, is known to be
//! complete.

use base::limits::ASIDE_NS_MAX;
use engine::effect::outcome::for_each_outcome;
use faults::Fault;
use replication::ids::{Index, Lsn, ShardId, Term};

use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::shard::{Aside, Replica, ReplicaState};
use crate::replica::work::effects_of;
use crate::store::Store;

impl Replication {
    /// Sets aside a shard that was led in `term`. Returns false if it has changes not in the log.
    pub(crate) fn set_aside(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        id: ShardId,
        replica: &mut Replica,
        term: Term,
    ) -> bool {
        let index = usize::from(id.0);
        let Some(current) = store.shards.get(index) else { return false };
        let last = Index(current.open_index() - 1);
        if !current.effects.is_empty() || replica.group.term_of(last) != Some(term) {
            return false;
        }
        let Some(mut shard) = self.replicas.detach_shard(store, checkpoints, id, replica.applied)
        else {
            return false;
        };
        shard.leave_clients(&context.settings.encoding);
        let deadline_ns = context.now.mono_ns + ASIDE_NS_MAX;
        replica.aside = Some(Box::new(Aside {
            shard,
            last_index: last,
            term,
            has_aborted_entries: false,
            deadline_ns,
        }));
        replica.enter(ReplicaState::Aside);
        true
    }
}

/// Restores a set-aside shard once all its entries are decided. Discards it if some never will be,
/// or on timeout. Returns whether it was restored.
pub(crate) fn try_restore_aside(
    context: &mut Context,
    store: &mut Store,
    id: ShardId,
    replica: &mut Replica,
) -> bool {
    let Some(aside) = replica.aside.take() else { return false };
    let is_in_log = replica.group.term_of(aside.last_index) == Some(aside.term);
    let may_commit = is_in_log && !aside.has_aborted_entries || Fault::AsideUnchecked.is_injected();
    let is_decided = store.release.point(id) >= aside.last_index;
    // Nothing commits until a follower gets a checkpoint, and this shard cannot provide one because
    // it contains uncommitted entries.
    let is_stuck = replica.checkpoint_needed_ns.is_some()
        && !replica.group.would_commit(&replica.group.members().voters);
    let must_give_up = is_stuck || context.now.mono_ns >= aside.deadline_ns;
    if !may_commit || !is_decided && must_give_up {
        store.discard_shard(context, aside.shard);
        let after = store.log.as_ref().map_or(Lsn(0), |log| log.appended());
        replica.enter(ReplicaState::Rebuilding { after, ordered: false });
        return false;
    }
    if !is_decided {
        replica.aside = Some(aside);
        return false;
    }
    let Aside { mut shard, last_index: last, .. } = *aside;
    for entry in replica.pending.iter().take_while(|entry| entry.index <= last) {
        let effects = effects_of(entry, id).unwrap_or_default();
        for_each_outcome(effects, |outcome| context.outcomes.collect(context.node.node, outcome));
    }
    replica.drop_pending_through(last);
    replica.applied = last;
    replica.enter(ReplicaState::Following);
    shard.resume_after(last.0);
    store.released[usize::from(id.0)] = last.0;
    store.load_shard(shard);
    // Wake the READONLY clients that wait for the shard.
    context.budget.parked_left.push(id.0);
    true
}
