//! Rounds: the coordinator's batches of scatters, each one transaction in the logs (ADR 69).
//!
//! The coordinator reserves the shards and learns the indexes of their open entries. Then it sends
//! the round to all owners at once. Nothing runs before that, so a reservation may be refused.

use std::sync::Arc;

use base::limits::{ROUND_BYTES_MAX, ROUND_PARTS_MAX};
use base::placement::ShardSet;
use replication::fault::{Fault, is_planted};
use replication::ids::{Index, ShardId};
use replication::release::{Participant, Transaction};

use crate::core::Core;
use crate::crossing::scatters::OpenRound;
use crate::mesh::claims::{Claim, ClaimKind, Grant};
use crate::mesh::message::Message;
use crate::mesh::scatter::{Round, Scatter};

pub(super) fn on_grant(core: &mut Core, id: u64, grant: &Grant) {
    let round = core.scatters.round.as_mut().filter(|round| round.id == id);
    let round = round.expect("a trip or round awaits all its claims");
    round.awaited -= 1;
    if let Grant::Reserved { shard, index } = *grant {
        round.reserved.push(Participant { shard: ShardId(shard), index: Index(index) });
    }
}

/// Sends a round that has its answers, and begins the next.
pub(super) fn drive(core: &mut Core) {
    if let Some(round) = core.scatters.round.take_if(|round| round.awaited == 0) {
        send(core, round);
    }
    if core.scatters.round.is_some() || core.scatters.queue.is_empty() {
        return;
    }
    let shards = union(core.context.shard_count(), core.scatters.queue.iter());
    core.gatherings.last_id += 1;
    let (id, period) = (core.gatherings.last_id, core.replication.leadership.period());
    core.send_claims(
        Claim { origin: core.context.id, id, period, kind: ClaimKind::Reserve },
        &shards,
    );
    let (claimed, awaited) = (core.scatters.queue.len(), shards.len());
    core.scatters.round = Some(OpenRound { id, period, claimed, awaited, reserved: Vec::new() });
}

fn union<'a>(shard_count: usize, scatters: impl Iterator<Item = &'a Arc<Scatter>>) -> ShardSet {
    let mut is_used = vec![false; shard_count];
    scatters.flat_map(|it| &it.shards).for_each(|shard| is_used[usize::from(*shard)] = true);
    (0..shard_count as u16).filter(|shard| is_used[usize::from(*shard)]).collect()
}

fn send(core: &mut Core, mut open: OpenRound) {
    open.reserved.sort_unstable_by_key(|part| part.shard);
    let scatters = select(core, &open);
    let Core { context, store, .. } = core;
    let owners = open.reserved.iter().map(|part| context.home_of(part.shard.0));
    let mut receivers: Vec<u16> = owners.chain(scatters.iter().map(|it| it.origin)).collect();
    receivers.sort_unstable();
    receivers.dedup();

    let written = union(context.shard_count(), scatters.iter().filter(|it| it.writes));
    open.reserved.retain(|part| written.binary_search(&part.shard.0).is_ok());
    let is_linked = written.len() > 1 && store.log.is_some() && !is_planted(Fault::RoundUnlinked);
    let transaction = is_linked.then(|| {
        Arc::new(Transaction {
            id: store.transactions.next_id(),
            participants: open.reserved.into(),
        })
    });
    let round = Arc::new(Round {
        period: open.period,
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
fn select(core: &mut Core, open: &OpenRound) -> Vec<Arc<Scatter>> {
    let takes_writes = !core.context.pause.freezes()
        && (!core.replication.decides(&core.context) || core.make_room());
    let Core { context, scatters, replication, memory, .. } = core;
    let mut is_reserved = vec![false; context.shard_count()];
    if open.period == replication.leadership.period() {
        open.reserved.iter().for_each(|part| is_reserved[usize::from(part.shard.0)] = true);
    }
    let bytes_max = ROUND_BYTES_MAX.min(context.config.entry.closed_bytes);
    let (mut selected, mut parts, mut bytes) = (Vec::new(), 0, 0);
    for (place, scatter) in std::mem::take(&mut scatters.queue).into_iter().enumerate() {
        let is_claimed = place < open.claimed;
        let has_shards = scatter.period == open.period
            && scatter.shards.iter().all(|shard| is_reserved[usize::from(*shard)]);
        // A reservation follows only the commands that were forwarded before its claim.
        let is_in_order = is_claimed || !scatter.follows_commands;
        let (more_parts, more_bytes) = (parts + scatter.parts.len(), bytes + scatter.words.bytes());
        let fits = parts == 0 || more_parts <= ROUND_PARTS_MAX && more_bytes <= bytes_max;
        let is_admitted = scatter.revision == context.system.released.revision()
            && (takes_writes && memory.has_room_for(more_bytes, more_parts) || !scatter.writes);
        if is_admitted && has_shards && is_in_order && fits {
            (parts, bytes) = (more_parts, more_bytes);
            selected.push(scatter);
        } else if !is_admitted || is_claimed && !has_shards {
            context.outbox.send(scatter.origin, Message::ScatterRejected { id: scatter.id });
        } else {
            scatters.queue.push(scatter);
        }
    }
    selected
}
