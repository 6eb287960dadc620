//! A round runs the queued scatters (multi-key commands split by key) of all cores as one
//! transaction in the logs (ADR 69).
//!
//! The coordinator (core 0) reserves the shards and learns the indexes of their open entries. Then
//! it sends the round to all owners at once. Nothing runs before that, so a reservation may be
//! refused.

use std::sync::Arc;

use base::limits::{ROUND_BYTES_MAX, ROUND_PARTS_MAX};
use base::placement::ShardSet;
use replication::fault::{Fault, is_injected};
use replication::ids::{Index, ShardId};
use replication::release::{Participant, Transaction};

use super::state::OpenRound;
use super::state::Scatters;
use crate::core::Core;
use crate::dispatch::admission::checks::{Operation, check};
use crate::mesh::message::Message;
use crate::mesh::routing::scatter::{Round, Scatter};
use crate::mesh::routing::trip::{Claim, ClaimKind, Grant};
use crate::routes::trip::claims::send_claims;

pub(crate) fn on_grant(scatters: &mut Scatters, id: u64, grant: &Grant) {
    let round = scatters.round.as_mut().filter(|round| round.id == id);
    let round = round.expect("a trip or round awaits all its claims");
    round.pending_claims -= 1;
    if let Grant::Reserved { shard, index } = *grant {
        round.reserved.push(Participant { shard: ShardId(shard), index: Index(index) });
    }
}

/// Sends the open round once all its claims are answered, and begins the next.
pub(crate) fn drive(core: &mut Core) {
    if let Some(round) = core.scatters.round.take_if(|round| round.pending_claims == 0) {
        send_round(core, round);
    }
    if core.scatters.round.is_some() || core.scatters.round_queue.is_empty() {
        return;
    }
    let shards = union_of_shards(core.context.shard_count(), core.scatters.round_queue.iter());
    let (id, epoch) = (core.trips.next_id(), core.replication.leadership.epoch());
    let claim = Claim { origin: core.context.id, id, epoch, kind: ClaimKind::Reserve };
    send_claims(&mut core.context, claim, &shards);
    let (claimed_scatters, pending_claims) = (core.scatters.round_queue.len(), shards.len());
    core.scatters.round =
        Some(OpenRound { id, epoch, claimed_scatters, pending_claims, reserved: Vec::new() });
}

fn union_of_shards<'a>(
    shard_count: usize,
    scatters: impl Iterator<Item = &'a Arc<Scatter>>,
) -> ShardSet {
    let mut is_used = vec![false; shard_count];
    scatters.flat_map(|it| &it.shards).for_each(|shard| is_used[usize::from(*shard)] = true);
    (0..shard_count as u16).filter(|shard| is_used[usize::from(*shard)]).collect()
}

fn send_round(core: &mut Core, mut open_round: OpenRound) {
    open_round.reserved.sort_unstable_by_key(|participant| participant.shard);
    let scatters = select_scatters(core, &open_round);
    let Core { context, store, .. } = core;
    let owners =
        open_round.reserved.iter().map(|participant| context.owner_of(participant.shard.0));
    let mut receivers: Vec<u16> = owners.chain(scatters.iter().map(|it| it.origin)).collect();
    receivers.sort_unstable();
    receivers.dedup();

    let written =
        union_of_shards(context.shard_count(), scatters.iter().filter(|it| it.has_writes));
    open_round.reserved.retain(|participant| written.binary_search(&participant.shard.0).is_ok());
    let is_linked = written.len() > 1 && store.log.is_some() && !is_injected(Fault::RoundUnlinked);
    let transaction = is_linked.then(|| {
        Arc::new(Transaction {
            id: store.transactions.next_id(),
            participants: open_round.reserved.into(),
        })
    });
    let round = Arc::new(Round {
        epoch: open_round.epoch,
        unix_ms: context.now.unix_ms,
        scatters,
        transaction,
    });
    receivers
        .into_iter()
        .for_each(|to| context.outbox.send(to, Message::Round(Arc::clone(&round))));
}

/// Takes the scatters of a round from the queue. Rejects those that were refused a shard, or whose
/// admission may no longer hold.
fn select_scatters(core: &mut Core, open_round: &OpenRound) -> Vec<Arc<Scatter>> {
    let mut is_reserved = vec![false; core.context.shard_count()];
    if open_round.epoch == core.replication.leadership.epoch() {
        open_round
            .reserved
            .iter()
            .for_each(|participant| is_reserved[usize::from(participant.shard.0)] = true);
    }
    let bytes_max = ROUND_BYTES_MAX.min(core.context.config.entry.closed_bytes);
    let (mut selected, mut parts, mut bytes) = (Vec::new(), 0, 0);
    for (position, scatter) in
        std::mem::take(&mut core.scatters.round_queue).into_iter().enumerate()
    {
        let is_claimed = position < open_round.claimed_scatters;
        let has_shards = scatter.epoch == open_round.epoch
            && scatter.shards.iter().all(|shard| is_reserved[usize::from(*shard)]);
        // A claim (reservation request) is ordered only after commands forwarded before it. A
        // scatter queued later could overtake its client's commands, so it waits a round.
        let is_in_order = is_claimed || !scatter.follows_commands;
        let (total_parts, total_bytes) =
            (parts + scatter.parts.len(), bytes + scatter.args.bytes());
        let fits = parts == 0 || total_parts <= ROUND_PARTS_MAX && total_bytes <= bytes_max;
        let is_admitted =
            check(core, Operation::Scatter(&scatter, (total_bytes, total_parts))).is_ok();
        if is_admitted && has_shards && is_in_order && fits {
            (parts, bytes) = (total_parts, total_bytes);
            selected.push(scatter);
        } else if !is_admitted || is_claimed && !has_shards {
            core.context.outbox.send(scatter.origin, Message::ScatterRejected { id: scatter.id });
        } else {
            core.scatters.round_queue.push(scatter);
        }
    }
    selected
}
