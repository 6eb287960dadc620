//! Keeps a deposed leader's in-memory shard, which has uncommitted entries, instead of dropping it.
//! This node or the next leader often commits those entries after all, and reloading a large shard
//! from disk takes seconds.

use base::limits::ASIDE_NS_MAX;
use replication::fault::{Fault, is_planted};
use replication::ids::{Index, Lsn, ShardId, Term};

use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::shard::{Aside, Replica, Standing};
use crate::store::Store;

impl Replication {
    /// Sets aside a shard that was led in `term`. Returns false if it has changes not in the log.
    pub(crate) fn put_aside(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        id: ShardId,
        replica: &mut Replica,
        term: Term,
    ) -> bool {
        let place = usize::from(id.0);
        let Some(held) = store.shards.get(place) else { return false };
        let last = Index(held.open_index() - 1);
        if !held.effects.is_empty() || replica.group.term_of(last) != Some(term) {
            return false;
        }
        let Some(mut shard) = self.replicas.take_memory(store, checkpoints, id, replica.applied)
        else {
            return false;
        };
        shard.leave_clients(&context.settings.encoding);
        let until_ns = context.now.mono_ns + ASIDE_NS_MAX;
        replica.aside = Some(Box::new(Aside { shard, last, term, is_voided: false, until_ns }));
        replica.standing = Standing::Aside;
        true
    }
}

/// Restores a set-aside shard once all its entries are decided. Discards it if some never will be,
/// or on timeout. Returns whether it was restored.
pub(crate) fn look_at_aside(
    context: &mut Context,
    store: &mut Store,
    id: ShardId,
    replica: &mut Replica,
) -> bool {
    let Some(aside) = replica.aside.take() else { return false };
    let is_in_log = replica.group.term_of(aside.last) == Some(aside.term);
    let may_come = is_in_log && !aside.is_voided || is_planted(Fault::AsideUnchecked);
    let is_decided = store.release.point(id) >= aside.last;
    // A quorum needs a checkpoint of an earlier state than this one.
    let is_stuck = replica.checkpoint_lacked_ns.is_some()
        && !replica.group.would_commit(&replica.group.members().voters);
    let is_over = is_stuck || context.now.mono_ns >= aside.until_ns;
    if !may_come || !is_decided && is_over {
        store.bury(context, aside.shard);
        let after = store.log.as_ref().map_or(Lsn(0), |log| log.appended());
        replica.standing = Standing::Rebuilding { after, ordered: false };
        return false;
    }
    if !is_decided {
        replica.aside = Some(aside);
        return false;
    }
    let Aside { mut shard, last, .. } = *aside;
    replica.drop_pending_through(last);
    replica.applied = last;
    replica.standing = Standing::Following;
    shard.resume_after(last.0);
    store.released[usize::from(id.0)] = last.0;
    store.shards.put(shard);
    // Wake the READONLY clients that wait for the shard.
    context.budget.parked_left.push(id.0);
    true
}
