//! Memory of a leader that has lost its term, ahead of what is committed. It is put aside, as what
//! it has may still be committed: by this node, which often leads again, or by the next leader. To
//! read it again from the disk takes seconds with much data.

use base::limits::ASIDE_NS_MAX;
use replication::fault::{Fault, is_planted};
use replication::ids::{Index, Lsn, ShardId, Term};

use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::shard::{Aside, Replica, Standing};
use crate::store::Store;

impl Replication {
    /// Puts the memory of a shard aside that was led in that term. False if it has what the log
    /// does not.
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

/// Takes memory back once all that it has is decided, and throws it away if some of that will
/// never be, or is not for long. Returns whether it is back.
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
    // What a majority lacks is a checkpoint of less than this.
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
    // Clients that sent READONLY have waited for it.
    context.budget.parked_left.push(id.0);
    true
}
