//! A claim asks a shard's owning core to lend the shard for a trip (an operation on borrowed
//! shards), or to reserve it for a round (a cross-core transaction). This file sends and grants
//! claims, and collects a trip's shards (ADR 69).
//!
//! A claim waits for the commands that reached its shard earlier, and is granted at the end of an
//! event loop iteration. So between two claims a shard runs its own commands, expiry and
//! checkpoint.

use base::placement::ShardSet;
use engine::keyspace::Shard;
use engine::system::SYSTEM_SHARD;
use faults::Fault;

use super::alignment;
use crate::clients::waiting_room::QueuedWork;
use crate::context::Context;
use crate::core::Core;
use crate::dispatch::admission::spread;
use crate::mesh::alignment::Alignment;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::Message;
use crate::mesh::routing::trip::Gather;
use crate::mesh::routing::trip::{Claim, ClaimKind, Grant};
use crate::store::custody::{Collected, Holder};

impl Core {
    /// Claims the wanted shards of a trip, and those that it has already.
    pub(super) fn claim_shards(&mut self, mut gather: Box<Gather>, deadline_ns: Option<u64>) {
        let wanted = std::mem::take(&mut gather.wanted);
        let kept: ShardSet = gather.collected.iter().map(|shard| shard.id()).collect();
        let (id, pending_claims) = (gather.id, wanted.len() + kept.len());
        if pending_claims == 0 {
            return self.waiting.wake_trip(gather);
        }
        let kind = ClaimKind::Borrow {
            is_only_shard: pending_claims == 1,
            accepts_copy: gather.accepts_copies,
        };
        let claim = Claim { origin: self.context.id, id, epoch: gather.epoch, kind };
        send_claims(&mut self.context, Claim { kind: ClaimKind::Keep, ..claim }, &kept);
        send_claims(&mut self.context, claim, &wanted);
        self.store.custody.begin_collecting(gather, pending_claims, deadline_ns);
    }

    /// Gives back the shards of trips that wait for a paused core, so that they serve again.
    #[cold]
    pub(crate) fn abandon_overdue_trips(&mut self) {
        while let Some(gather) = self.store.custody.take_overdue(self.context.now.mono_ns) {
            self.trips.on_abandoned(gather.id);
            self.waiting.wake_trip(gather);
        }
    }

    pub(crate) fn on_claim(&mut self, claim: Claim, shards: &[u16]) {
        for &shard in shards {
            if claim.kind == ClaimKind::Keep {
                let is_first = !self.waiting.has_claim(shard);
                send_grant(
                    &mut self.context,
                    claim,
                    if is_first { Grant::Kept } else { Grant::Refused },
                );
            } else if let Some(denial) = self.claim_denial(shard, claim) {
                send_grant(&mut self.context, claim, denial);
            } else if self.waiting.has_line(shard) && !Fault::LineJumped.is_injected() {
                self.waiting.park(shard, QueuedWork::Claim(claim));
            } else {
                self.waiting.claims.push((shard, claim));
            }
        }
    }

    /// Answers the claims that need not wait any longer, of one shard or of all.
    #[inline(never)]
    pub(crate) fn grant_claims(&mut self, only_shard: Option<u16>) {
        let mut claims = std::mem::take(&mut self.waiting.claims);
        // The claimant admits writes by the last report, which must cover the previous borrower's.
        for (shard, _) in &claims {
            self.memory.update_usage(&self.context, &self.store, &[*shard]);
        }
        self.memory.report_memory(&mut self.context);
        claims.retain(|&(shard, claim)| {
            let grant = match self.claim_denial(shard, claim) {
                Some(denial) => denial,
                None if only_shard.is_some_and(|it| it != shard)
                    || !self.store.is_available(shard) =>
                {
                    return true;
                }
                None => self.grant_claim(shard, claim),
            };
            send_grant(&mut self.context, claim, grant);
            false
        });
        self.waiting.claims = claims;
    }

    /// The answer to a claim that must not wait for its shard.
    fn claim_denial(&self, shard: u16, claim: Claim) -> Option<Grant> {
        let is_current_epoch = claim.epoch == self.replication.leadership.epoch();
        let accepts_copy = matches!(claim.kind, ClaimKind::Borrow { accepts_copy: true, .. });
        if is_current_epoch && !spread::is_served(self, shard, accepts_copy) {
            return Some(Grant::Skipped);
        }
        // Refuse rather than wait out a reload or long job, which would tie up the other shards.
        let is_unavailable = self.replication.replicas.is_unloaded(shard)
            || !self.store.shards.holds(shard.into()) && self.jobs.is_occupied(&[shard]);
        // A round may start for scatters of an ended epoch. Only a single leader's shards cannot
        // be replaced while they are reserved.
        let may_be_replaced = claim.kind == ClaimKind::Reserve
            && self.replication.replicas.is_grouped()
            && !self.replication.leadership.is_single_leader();
        (!is_current_epoch || is_unavailable || may_be_replaced).then_some(Grant::Refused)
    }

    fn grant_claim(&mut self, shard: u16, claim: Claim) -> Grant {
        let Core { context, store, replication, .. } = self;
        let mut alignment: Option<Box<Alignment>> = None;
        if replication.leadership.needs_read_alignment()
            && matches!(claim.kind, ClaimKind::Borrow { is_only_shard: false, .. })
        {
            let initial = Box::new(Alignment::new(context.shard_count()));
            replication.replicas.add_position_to(shard, alignment.insert(initial));
        } else if shard == SYSTEM_SHARD && replication.settings.has_submissions() {
            // Store them now: a busy shard may be lent out every time that they are due.
            replication.store_settings(context, store);
        } else if shard == SYSTEM_SHARD && replication.events.is_pending() {
            replication.store_events(context, store);
        }
        let leased_until_ns = match claim.epoch {
            LeaderEpoch::SPREAD if replication.spread.leadership(shard).has_readable_copy => 0,
            LeaderEpoch::SPREAD => replication.spread.leadership(shard).leased_until_ns,
            _ => u64::MAX,
        };
        if claim.kind != ClaimKind::Reserve {
            let lent = |shard| Grant::Lent { shard, leased_until_ns, alignment };
            return self.detach(shard).into_message().pop().map_or(Grant::Refused, lent);
        }
        // The round needs an entry that is in no other transaction.
        self.close_entry(shard);
        match self.store.shards.get(shard.into()).map(Shard::open_index) {
            Some(index) if self.replication.membership.log_shortage(&self.store).is_none() => {
                self.store.custody.reserve(shard);
                Grant::Reserved { shard, index }
            }
            _ => Grant::Refused,
        }
    }

    /// Refuses the claims and delegations of a shard that may be unavailable for long.
    pub(crate) fn reject_queued_claims(&mut self, shard: u16) {
        let pending =
            self.waiting.claims.extract_if(.., |(claimed_shard, _)| *claimed_shard == shard);
        let pending: Vec<_> = pending.map(|(_, claim)| QueuedWork::Claim(claim)).collect();
        for work in pending.into_iter().chain(std::mem::take(self.waiting.line(shard))) {
            match work {
                QueuedWork::Claim(claim) => send_grant(&mut self.context, claim, Grant::Refused),
                QueuedWork::Delegated(it) => {
                    crate::routes::delegation::decline(&mut self.context, it)
                }
                QueuedWork::OverdueClaim => {}
                other => self.waiting.park(shard, other),
            }
        }
    }

    pub(crate) fn on_grant(&mut self, id: u64, grant: Grant) {
        if !self.store.custody.is_collecting(id) {
            return crate::routes::scatter::rounds::on_grant(&mut self.scatters, id, &grant);
        }
        let collected = self.store.custody.collect(id, grant);
        if !self.store.custody.is_collecting(id) {
            self.trips.on_claims_answered(id);
        }
        match collected {
            Collected::Incomplete => {}
            Collected::Complete(gather) => self.on_shards_collected(gather),
            Collected::Unused(loan) => self.return_loan(loan),
        }
    }

    /// Runs a trip that has its shards. At a follower it first visits the owners of lagging ones.
    pub(crate) fn on_shards_collected(&mut self, gather: Box<Gather>) {
        match alignment::align(self, gather) {
            Some(gather) if gather.origin == self.context.id => self.waiting.wake_trip(gather),
            Some(gather) => self.context.outbox.send(gather.origin, Message::Gather(gather)),
            None => {}
        }
    }

    /// Stops commands on a reserved shard until its round has run.
    #[cold]
    pub(crate) fn suspend_reserved(&mut self, shard: u16) {
        let loan = self.detach(shard);
        self.store.custody.deposit(Holder::Round, loan);
    }

    /// Suspends the reserved shards once the clock has moved on. The round has a time after their
    /// reservation, but perhaps before this one, and a shard's time must not go back. Most reads
    /// still run (`scatter::passing`).
    #[inline(never)]
    pub(crate) fn suspend_all_reserved(&mut self) {
        for shard in ShardSet::from(self.store.custody.reserved()) {
            if self.store.shards.holds(shard.into()) && !Fault::ReservedKeysExpire.is_injected() {
                self.suspend_reserved(shard);
            }
        }
    }

    /// Ends all reservations and puts suspended shards back. Returns the reserved shards' IDs.
    pub(crate) fn end_reservations(&mut self) -> ShardSet {
        let suspended = self.store.custody.withdraw(Holder::Round);
        for shard in self.attach(suspended) {
            self.waiting.wake_line(shard);
        }
        self.store.custody.take_reserved()
    }
}

pub(crate) fn send_claims(context: &mut Context, claim: Claim, mut shards: &[u16]) {
    while let Some(owner) = shards.first().map(|shard| context.owner_of(*shard)) {
        let count = shards.partition_point(|shard| context.owner_of(*shard) == owner);
        context.outbox.send(owner, Message::Claim { claim, shards: shards[..count].into() });
        shards = &shards[count..];
    }
}

fn send_grant(context: &mut Context, claim: Claim, grant: Grant) {
    context.outbox.send(claim.origin, Message::Grant { id: claim.id, grant });
}
