//! A round runs the queued scatters (multi-key commands split by key) of all cores as one
//! transaction in the logs (ADR 69).
//!
//! The coordinator (core 0) reserves the shards and learns the indexes of their open entries. Then
//! it sends the round to all owners at once. Nothing runs before that, so a reservation may be
//! refused. A round also links the shards of delegated operations (`delegation::link`).

use std::sync::Arc;

use base::limits::{ROUND_BYTES_MAX, ROUND_PARTS_MAX};
use base::placement::{ShardSet, add_shard};
use faults::Fault;
use replication::ids::{Index, ShardId};
use replication::release::{Participant, Transaction};

use super::state::OpenRound;
use super::state::Scatters;
use crate::core::Core;
use crate::dispatch::admission::checks::{Operation, check};
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::Message;
use crate::mesh::routing::delegation::LinkRequest;
use crate::mesh::routing::scatter::{Round, Scatter};
use crate::mesh::routing::trip::{Claim, ClaimKind, Grant};
use crate::routes::delegation::link;
use crate::routes::trip::claims::send_claims;

pub(crate) fn on_grant(scatters: &mut Scatters, id: u64, grant: &Grant) {
    let round = scatters.round.as_mut().filter(|round| round.id == id);
    let round = round.expect("a trip or round awaits all its claims");
    round.pending_claims -= 1;
    if let Grant::Reserved { shard, index } = *grant {
        round.reserved.push(Participant { shard: ShardId(shard), index: Index(index) });
    }
}

/// Sends the open round once all its claims are answered, and opens the next round.
pub(crate) fn drive(core: &mut Core) {
    if let Some(round) = core.scatters.round.take_if(|round| round.pending_claims == 0) {
        send_round(core, round);
    }
    let Scatters { round, round_queue, link_queue, .. } = &core.scatters;
    if round.is_some() || round_queue.is_empty() && link_queue.is_empty() {
        return;
    }
    let shards = union_of_shards(round_queue.iter(), link_queue);
    let (id, epoch) = (core.trips.next_id(), core.replication.leadership.epoch());
    let claim = Claim { origin: core.context.id, id, epoch, kind: ClaimKind::Reserve };
    send_claims(&mut core.context, claim, &shards);
    core.scatters.round = Some(OpenRound {
        id,
        epoch,
        claimed_scatters: round_queue.len(),
        claimed_links: link_queue.len(),
        pending_claims: shards.len(),
        reserved: Vec::with_capacity(shards.len()),
    });
}

fn union_of_shards<'a>(
    scatters: impl Iterator<Item = &'a Arc<Scatter>>,
    links: &'a [LinkRequest],
) -> ShardSet {
    let linked = links.iter().map(|it| &it.delegation.needed_shards);
    let mut union = ShardSet::new();
    for shards in scatters.map(|it| &it.shards).chain(linked) {
        shards.iter().for_each(|shard| add_shard(&mut union, *shard));
    }
    union
}

fn send_round(core: &mut Core, mut open_round: OpenRound) {
    open_round.reserved.sort_unstable_by_key(|participant| participant.shard);
    let (scatters, links) = (select_scatters(core, &open_round), select_links(core, &open_round));
    let Core { context, store, .. } = core;
    let owners =
        open_round.reserved.iter().map(|participant| context.owner_of(participant.shard.0));
    let mut receivers: ShardSet = owners.chain(scatters.iter().map(|it| it.origin)).collect();
    receivers.sort_unstable();
    receivers.dedup();

    let ordering_links = if Fault::DelegationUnordered.is_injected() { &[][..] } else { &links };
    let written = union_of_shards(scatters.iter().filter(|it| it.has_writes), ordering_links);
    let is_linked = written.len() > 1 && store.log.is_some() && !Fault::RoundUnlinked.is_injected();
    let transaction = is_linked.then(|| {
        let is_written = |it: &Participant| written.binary_search(&it.shard.0).is_ok();
        let participants = open_round.reserved.iter().copied().filter(is_written).collect();
        Arc::new(Transaction { id: store.transactions.next_id(), participants })
    });
    let round = Arc::new(Round {
        epoch: open_round.epoch,
        unix_ms: context.now.unix_ms,
        scatters,
        transaction,
    });
    for to in receivers {
        context.outbox.send(to, Message::Round(Arc::clone(&round)));
    }
    for request in links {
        let shard = request.delegation.head.shard;
        let index = round.transaction.as_ref().and_then(|it| it.index_in(ShardId(shard)));
        let message = Message::Linked(Box::new(request), index.unwrap_or_default());
        context.outbox.send(context.owner_of(shard), message);
    }
}

/// Whether a round has reserved these shards for work of this epoch.
fn has_reserved(core: &Core, open_round: &OpenRound, epoch: LeaderEpoch, shards: &[u16]) -> bool {
    let is_reserved =
        |shard| open_round.reserved.binary_search_by_key(shard, |it| it.shard.0).is_ok();
    epoch == open_round.epoch
        && epoch == core.replication.leadership.epoch()
        && shards.iter().all(is_reserved)
}

/// Takes the delegations of a round from their queue, by the rules of [`select_scatters`].
/// Admission is checked later, by the owner of the shard.
fn select_links(core: &mut Core, open_round: &OpenRound) -> Vec<LinkRequest> {
    let mut selected = Vec::new();
    for (position, request) in std::mem::take(&mut core.scatters.link_queue).into_iter().enumerate()
    {
        let (is_claimed, delegation) = (position < open_round.claimed_links, &request.delegation);
        let has_shards =
            has_reserved(core, open_round, delegation.head.epoch, &delegation.needed_shards);
        if has_shards && (is_claimed || !delegation.follows_commands) {
            selected.push(request);
        } else if is_claimed {
            link::decline(&mut core.context, request);
        } else {
            core.scatters.link_queue.push(request);
        }
    }
    selected
}

/// Takes the scatters of a round from the queue. Rejects a scatter if one of its shards could not
/// be reserved, or if it no longer passes admission.
fn select_scatters(core: &mut Core, open_round: &OpenRound) -> Vec<Arc<Scatter>> {
    let bytes_max = ROUND_BYTES_MAX.min(core.context.config.entry.closed_bytes);
    let mut selected = Vec::new();
    let mut parts = 0;
    let mut bytes = 0;
    for (position, scatter) in
        std::mem::take(&mut core.scatters.round_queue).into_iter().enumerate()
    {
        let is_claimed = position < open_round.claimed_scatters;
        let has_shards = has_reserved(core, open_round, scatter.epoch, &scatter.shards);
        // A claim (reservation request) is ordered only after commands forwarded before it. A
        // scatter queued later could overtake its client's commands, so it waits a round.
        let is_in_order = is_claimed || !scatter.follows_commands;
        let total_parts = parts + scatter.parts.len();
        let total_bytes = bytes + scatter.args.bytes();
        let fits = parts == 0 || total_parts <= ROUND_PARTS_MAX && total_bytes <= bytes_max;
        let is_admitted =
            check(core, Operation::Scatter(&scatter, (total_bytes, total_parts))).is_ok();
        if is_admitted && has_shards && is_in_order && fits {
            parts = total_parts;
            bytes = total_bytes;
            selected.push(scatter);
        } else if !is_admitted || is_claimed && !has_shards {
            core.context.outbox.send(scatter.origin, Message::ScatterRejected { id: scatter.id });
        } else {
            core.scatters.round_queue.push(scatter);
        }
    }
    selected
}
