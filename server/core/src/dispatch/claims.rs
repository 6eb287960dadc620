//! A claim asks a shard's owning core to lend the shard for a trip (an operation on borrowed
//! shards), or to reserve it for a round (a cross-core transaction). This file sends and grants
//! claims, and collects a trip's shards (ADR 69).
//!
//! A claim waits for the commands that reached its shard earlier, and is granted at the end of an
//! event loop iteration. So between two claims a shard runs its own commands, expiry and
//! checkpoint.

use base::placement::{ShardSet, add_shard};
use engine::keyspace::Shard;
use engine::system::SYSTEM_SHARD;
use replication::fault::{Fault, is_injected};

use super::{alignment, spread};
use crate::clients::waiting_room::QueuedWork;
use crate::core::Core;
use crate::crossing::gatherings::PendingGrants;
use crate::mesh::alignment::Alignment;
use crate::mesh::claims::{Claim, ClaimKind, Grant};
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::{Gather, Message};
use crate::store::lent::ShardSummary;

impl Core {
    /// Claims the wanted shards of a trip, and those that it has already.
    pub(crate) fn start_trip(&mut self, mut gather: Box<Gather>) {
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
        let claim = Claim { origin: self.context.id, id, epoch: gather.period, kind };
        self.send_claims(Claim { kind: ClaimKind::Keep, ..claim }, &kept);
        self.send_claims(claim, &wanted);
        self.gatherings
            .awaiting_grants
            .insert(id, PendingGrants { gather: Some(gather), pending_claims });
    }

    pub(super) fn send_claims(&mut self, claim: Claim, mut shards: &[u16]) {
        while let Some(owner) = shards.first().map(|shard| self.context.owner_of(*shard)) {
            let count = shards.partition_point(|shard| self.context.owner_of(*shard) == owner);
            self.context
                .outbox
                .send(owner, Message::Claim { claim, shards: shards[..count].into() });
            shards = &shards[count..];
        }
    }

    pub(crate) fn on_claim(&mut self, claim: Claim, shards: &[u16]) {
        for &shard in shards {
            if claim.kind == ClaimKind::Keep {
                let is_first = !self.waiting.has_claim(shard);
                self.send_grant(claim, if is_first { Grant::Kept } else { Grant::Refused });
            } else if let Some(denial) = self.claim_denial(shard, claim) {
                self.send_grant(claim, denial);
            } else if self.waiting.has_line(shard) && !is_injected(Fault::LineJumped) {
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
            self.send_grant(claim, grant);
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
        (!is_current_epoch || is_unavailable).then_some(Grant::Refused)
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
        // The open entry belongs in this core's log, and may be part of a transaction.
        self.close_entry(shard);
        if claim.kind != ClaimKind::Reserve {
            let lent = |shard| Grant::Lent { shard, leased_until_ns, alignment };
            return self.detach_shard(shard).map_or(Grant::Refused, lent);
        }
        match self.store.shards.get(shard.into()).map(Shard::open_index) {
            Some(index) if self.replication.membership.log_shortage(&self.store).is_none() => {
                add_shard(&mut self.store.reserved.shards, shard);
                Grant::Reserved { shard, index }
            }
            _ => Grant::Refused,
        }
    }

    fn send_grant(&mut self, claim: Claim, grant: Grant) {
        self.context.outbox.send(claim.origin, Message::Grant { id: claim.id, grant });
    }

    /// Refuses the claims and delegations of a shard that may be unavailable for long.
    pub(crate) fn reject_queued_claims(&mut self, shard: u16) {
        let pending =
            self.waiting.claims.extract_if(.., |(claimed_shard, _)| *claimed_shard == shard);
        let pending: Vec<_> = pending.map(|(_, claim)| QueuedWork::Claim(claim)).collect();
        for work in pending.into_iter().chain(std::mem::take(self.waiting.line(shard))) {
            match work {
                QueuedWork::Claim(claim) => self.send_grant(claim, Grant::Refused),
                QueuedWork::Delegated(it) => super::delegation::decline(self, it),
                QueuedWork::OverdueClaim => {}
                other => self.waiting.park(shard, other),
            }
        }
    }

    pub(crate) fn on_grant(&mut self, id: u64, grant: Grant) {
        let Some(trip) = self.gatherings.awaiting_grants.get_mut(&id) else {
            return super::rounds::on_grant(self, id, &grant);
        };
        trip.pending_claims -= 1;
        let (is_complete, mut unused) = (trip.pending_claims == 0, None);
        match (grant, &mut trip.gather) {
            (Grant::Lent { shard, .. }, None) => unused = Some(shard),
            (Grant::Lent { shard, leased_until_ns, alignment }, Some(gather)) => {
                match leased_until_ns {
                    0 => gather.copies.push(shard.id()),
                    _ => gather.leased_until_ns = gather.leased_until_ns.min(leased_until_ns),
                }
                gather.collected.push(shard);
                match (&mut gather.alignment, alignment) {
                    (Some(merged), Some(granted)) => merged.merge(&granted),
                    (merged @ None, granted) => *merged = granted,
                    (Some(_), None) => {}
                }
            }
            (Grant::Skipped, Some(gather)) => gather.has_skipped = true,
            (Grant::Refused, Some(gather)) => gather.is_turned_back = true,
            _ => {}
        }
        // A refused trip frees its shards at once.
        if let Some(mut gather) = trip.gather.take_if(|it| is_complete || it.is_turned_back) {
            gather.collected.sort_unstable_by_key(|shard| shard.id());
            self.on_shards_collected(gather);
        }
        if is_complete {
            self.gatherings.awaiting_grants.remove(&id);
        }
        unused.into_iter().for_each(|shard| self.return_shard(shard));
    }

    /// Runs a trip that has its shards. At a follower it first visits the owners of lagging ones.
    pub(crate) fn on_shards_collected(&mut self, gather: Box<Gather>) {
        match alignment::align(self, gather) {
            Some(gather) if gather.origin == self.context.id => self.waiting.wake_trip(gather),
            Some(gather) => self.context.outbox.send(gather.origin, Message::Gather(gather)),
            None => {}
        }
    }

    /// Lends out a local shard without a claim. A pending claim is granted when the shard returns.
    pub(crate) fn lend_shard(&mut self, shard: u16) -> Option<Box<Shard>> {
        debug_assert!(!self.store.is_reserved(shard));
        if self.waiting.claims.iter().any(|(claimed_shard, _)| *claimed_shard == shard)
            && !matches!(self.waiting.line(shard).front(), Some(QueuedWork::OverdueClaim))
        {
            self.waiting.line(shard).push_front(QueuedWork::OverdueClaim);
        }
        self.detach_shard(shard)
    }

    /// Stops commands on a reserved shard until its round has run.
    #[cold]
    pub(crate) fn suspend_reserved(&mut self, shard: u16) {
        self.close_entry(shard);
        let detached = self.detach_shard(shard);
        self.store.reserved.suspended.extend(detached);
    }

    /// Ends all reservations and puts suspended shards back. Returns the reserved shards' IDs.
    pub(crate) fn end_reservations(&mut self) -> ShardSet {
        for mut shard in std::mem::take(&mut self.store.reserved.suspended) {
            shard.release_up_to(self.store.released[usize::from(shard.id())]);
            self.replication.replicas.set_borrowed(shard.id(), false);
            self.waiting.wake_line(shard.id());
            self.store.shards.put(shard);
        }
        std::mem::take(&mut self.store.reserved.shards)
    }

    /// Removes one of this core's shards from the store.
    pub(super) fn detach_shard(&mut self, shard: u16) -> Option<Box<Shard>> {
        let index = usize::from(shard);
        let mut detached = self.store.shards.take(index)?;
        debug_assert!(
            self.replication.replicas.is_grouped()
                || detached.released() >= self.store.released[index],
            "a shard has missed a release"
        );
        self.collect_notices(&mut detached);
        if detached.system.records().revision() > self.context.system.released.revision() {
            self.replication.system.offer(detached.released_records());
        }
        if self.store.away.summaries.len() <= index {
            self.store.away.summaries.resize_with(index + 1, ShardSummary::default);
        }
        self.store.away.summaries[index] = ShardSummary::of(&detached);
        self.store.away.recalled.retain(|other| *other != shard);
        self.replication.replicas.set_borrowed(shard, true);
        Some(detached)
    }
}
