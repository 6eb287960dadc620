//! Pooled trips: core 0 borrows shards once for the delegated operations of all cores' clients.
//!
//! Gain: in the model, many cores run more such scripts, with fewer messages (ADR 89).

use base::placement::{ShardSet, add_shard};

use super::state::Delegations;
use super::{decline, run};
use crate::core::Core;
use crate::mesh::routing::trip::Gather;
use crate::routes::trip::state::Purpose;
use crate::routes::trip::state::Trips;
use crate::store::custody::Loan;

/// Whether pooled operations wait, and no trip is under way for them.
pub(crate) fn needs_trip(delegations: &Delegations, trips: &Trips) -> bool {
    !delegations.pooled.is_empty()
        && !trips.has_abandoned()
        && !trips.has_request(|it| matches!(it, Purpose::Pool { .. }))
}

pub(crate) fn start_trip(core: &mut Core) {
    if !needs_trip(&core.delegations, &core.trips) {
        return;
    }
    let mut wanted = ShardSet::new();
    for delegation in &core.delegations.pooled {
        if wanted.len() == core.context.shard_count() {
            break;
        }
        delegation.needed_shards.iter().for_each(|shard| add_shard(&mut wanted, *shard));
    }
    core.borrow(Purpose::Pool { claimed: core.delegations.pooled.len() }, &wanted, Loan::default());
}

/// Runs the pooled operations. The first `claimed` were queued when the trip began.
pub(crate) fn run_pooled(core: &mut Core, loan: Loan, gather: &Gather, claimed: usize) {
    let pooled = std::mem::take(&mut core.delegations.pooled);
    if gather.is_turned_back || gather.has_skipped {
        core.return_loan(loan);
        return pooled.into_iter().for_each(|delegation| decline(&mut core.context, delegation));
    }
    core.run_trip(loan, |core, held| {
        let mut may_continue = !core.store.has_ready_waiters(held);
        for (index, delegation) in pooled.into_iter().enumerate() {
            let has_shards = || {
                held.len() == core.context.shard_count()
                    || delegation.needed_shards.iter().all(|it| held.binary_search(it).is_ok())
            };
            if may_continue && (index < claimed || !delegation.follows_commands) && has_shards() {
                run(core, delegation, held);
                core.serve_blocked_clients();
                may_continue = core.context.budget.has_room_for_others()
                    && !core.waiting.has_deferred_keys()
                    && !core.store.has_large_entry(&core.context, held);
            } else {
                core.delegations.pooled.push(delegation);
            }
        }
    });
}
