//! Claims on shards: sending them, granting them, and collecting the shards of a trip (ADR 69).
//!
//! A claim waits for the commands that reached its shard earlier, and is granted at the end of a
//! turn. So between two claims a shard runs its own commands, expiry and checkpoint.

use base::placement::{ShardSet, add_shard};
use engine::keyspace::Shard;
use engine::system::SYSTEM_SHARD;
use replication::fault::{Fault, is_planted};

use super::{alignment, spread};
use crate::clients::waiting_room::Parked;
use crate::core::Core;
use crate::crossing::gatherings::Collecting;
use crate::mesh::alignment::Alignment;
use crate::mesh::claims::{Claim, ClaimKind, Grant};
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::{Gather, Message};
use crate::store::away::Figures;

impl Core {
    /// Claims the wanted shards of a trip, and those that it has already.
    pub(crate) fn start_trip(&mut self, mut gather: Box<Gather>) {
        let wanted = std::mem::take(&mut gather.wanted);
        let kept: ShardSet = gather.collected.iter().map(|shard| shard.id()).collect();
        let (id, awaited) = (gather.id, wanted.len() + kept.len());
        if awaited == 0 {
            return self.waiting.wake_trip(gather);
        }
        let kind =
            ClaimKind::Borrow { is_alone: awaited == 1, accepts_copy: gather.accepts_copies };
        let claim = Claim { origin: self.context.id, id, period: gather.period, kind };
        self.send_claims(Claim { kind: ClaimKind::Keep, ..claim }, &kept);
        self.send_claims(claim, &wanted);
        self.gatherings.claimed.insert(id, Collecting { gather: Some(gather), awaited });
    }

    pub(super) fn send_claims(&mut self, claim: Claim, mut shards: &[u16]) {
        while let Some(home) = shards.first().map(|shard| self.context.home_of(*shard)) {
            let count = shards.partition_point(|shard| self.context.home_of(*shard) == home);
            self.context
                .outbox
                .send(home, Message::Claim { claim, shards: shards[..count].into() });
            shards = &shards[count..];
        }
    }

    pub(crate) fn on_claim(&mut self, claim: Claim, shards: &[u16]) {
        for &shard in shards {
            if claim.kind == ClaimKind::Keep {
                let is_first = !self.waiting.has_claim(shard);
                self.answer_claim(claim, if is_first { Grant::Kept } else { Grant::Refused });
            } else if let Some(denial) = self.deny_claim(shard, claim) {
                self.answer_claim(claim, denial);
            } else if self.waiting.has_line(shard) && !is_planted(Fault::LineJumped) {
                self.waiting.park(shard, Parked::Claim(claim));
            } else {
                self.waiting.claims.push((shard, claim));
            }
        }
    }

    /// Answers the claims that need not wait any longer, of one shard or of all.
    #[inline(never)]
    pub(crate) fn grant_claims(&mut self, only: Option<u16>) {
        let mut claims = std::mem::take(&mut self.waiting.claims);
        claims.retain(|&(shard, claim)| {
            let grant = match self.deny_claim(shard, claim) {
                Some(denial) => denial,
                None if only.is_some_and(|it| it != shard) || !self.store.is_free(shard) => {
                    return true;
                }
                None => self.grant(shard, claim),
            };
            self.answer_claim(claim, grant);
            false
        });
        self.waiting.claims = claims;
    }

    /// The answer to a claim that must not wait for its shard.
    fn deny_claim(&self, shard: u16, claim: Claim) -> Option<Grant> {
        let is_now = claim.period == self.replication.leadership.period();
        let accepts_copy = matches!(claim.kind, ClaimKind::Borrow { accepts_copy: true, .. });
        if is_now && !spread::is_served(self, shard, accepts_copy) {
            return Some(Grant::Skipped);
        }
        // The claim's other shards would wait as long.
        let is_gone = self.replication.replicas.lacks_memory(shard)
            || !self.store.shards.holds(shard.into()) && self.jobs.is_occupied(&[shard]);
        (!is_now || is_gone).then_some(Grant::Refused)
    }

    fn grant(&mut self, shard: u16, claim: Claim) -> Grant {
        let Core { context, store, replication, .. } = self;
        let mut alignment: Option<Box<Alignment>> = None;
        if replication.leadership.applies_shards_apart()
            && matches!(claim.kind, ClaimKind::Borrow { is_alone: false, .. })
        {
            let new = Box::new(Alignment::new(context.shard_count()));
            replication.replicas.note_position(shard, alignment.insert(new));
        } else if shard == SYSTEM_SHARD && replication.settings.has_submissions() {
            // The shard may be away whenever the settings are due.
            replication.store_settings(context, store);
        } else if shard == SYSTEM_SHARD && replication.events.is_pending() {
            replication.store_events(context, store);
        }
        let leased_until_ns = match claim.period {
            LeaderEpoch::SPREAD if replication.spread.lead(shard).has_copy => 0,
            LeaderEpoch::SPREAD => replication.spread.lead(shard).leased_until_ns,
            _ => u64::MAX,
        };
        // The open entry belongs in this core's log, and may be part of a transaction.
        self.close_entry(shard);
        if claim.kind != ClaimKind::Reserve {
            let lent = |shard| Grant::Lent { shard, leased_until_ns, alignment };
            return self.take_out(shard).map_or(Grant::Refused, lent);
        }
        match self.store.shards.get(shard.into()).map(Shard::open_index) {
            Some(index) if self.replication.membership.lack_of_log(&self.store).is_none() => {
                add_shard(&mut self.store.reserved.shards, shard);
                Grant::Reserved { shard, index }
            }
            _ => Grant::Refused,
        }
    }

    fn answer_claim(&mut self, claim: Claim, grant: Grant) {
        self.context.outbox.send(claim.origin, Message::Grant { id: claim.id, grant });
    }

    /// Refuses the claims and delegations of a shard that may be unavailable for long.
    pub(crate) fn turn_back_parked(&mut self, shard: u16) {
        let due = self.waiting.claims.extract_if(.., |(of, _)| *of == shard);
        let due: Vec<_> = due.map(|(_, claim)| Parked::Claim(claim)).collect();
        for parked in due.into_iter().chain(std::mem::take(self.waiting.line(shard))) {
            match parked {
                Parked::Claim(claim) => self.answer_claim(claim, Grant::Refused),
                Parked::Delegated(it) => super::delegation::decline(self, it),
                Parked::OverdueClaim => {}
                other => self.waiting.park(shard, other),
            }
        }
    }

    pub(crate) fn on_grant(&mut self, id: u64, grant: Grant) {
        let Some(trip) = self.gatherings.claimed.get_mut(&id) else {
            return super::rounds::on_grant(self, id, &grant);
        };
        trip.awaited -= 1;
        let (is_complete, mut unused) = (trip.awaited == 0, None);
        match (grant, &mut trip.gather) {
            (Grant::Lent { shard, .. }, None) => unused = Some(shard),
            (Grant::Lent { shard, leased_until_ns, alignment }, Some(gather)) => {
                match leased_until_ns {
                    0 => gather.copies.push(shard.id()),
                    _ => gather.leased_until_ns = gather.leased_until_ns.min(leased_until_ns),
                }
                gather.collected.push(shard);
                match (&mut gather.alignment, alignment) {
                    (Some(all), Some(one)) => all.merge(&one),
                    (all @ None, one) => *all = one,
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
            self.on_gather(gather);
        }
        if is_complete {
            self.gatherings.claimed.remove(&id);
        }
        unused.into_iter().for_each(|shard| self.return_unused(shard));
    }

    /// Runs a trip that has its shards. At a follower it first visits the owners of lagging ones.
    pub(crate) fn on_gather(&mut self, gather: Box<Gather>) {
        match alignment::align(self, gather) {
            Some(gather) if gather.origin == self.context.id => self.waiting.wake_trip(gather),
            Some(gather) => self.context.outbox.send(gather.origin, Message::Gather(gather)),
            None => {}
        }
    }

    /// Lends out an own shard without a claim. One that waits is granted when the shard returns.
    pub(crate) fn send_away(&mut self, shard: u16) -> Option<Box<Shard>> {
        debug_assert!(!self.store.is_reserved(shard));
        if self.waiting.claims.iter().any(|(of, _)| *of == shard)
            && !matches!(self.waiting.line(shard).front(), Some(Parked::OverdueClaim))
        {
            self.waiting.line(shard).push_front(Parked::OverdueClaim);
        }
        self.take_out(shard)
    }

    /// Stops commands on a reserved shard until its round has run.
    #[cold]
    pub(crate) fn suspend(&mut self, shard: u16) {
        self.close_entry(shard);
        let taken = self.take_out(shard);
        self.store.reserved.suspended.extend(taken);
    }

    /// Returns the shards that were reserved. All of them are in the store again.
    pub(crate) fn end_reservations(&mut self) -> ShardSet {
        for mut shard in std::mem::take(&mut self.store.reserved.suspended) {
            shard.release_up_to(self.store.released[usize::from(shard.id())]);
            self.replication.replicas.note_out(shard.id(), false);
            self.waiting.wake_line(shard.id());
            self.store.shards.put(shard);
        }
        std::mem::take(&mut self.store.reserved.shards)
    }

    /// Removes one of this core's shards from the store.
    pub(super) fn take_out(&mut self, shard: u16) -> Option<Box<Shard>> {
        let place = usize::from(shard);
        let mut taken = self.store.shards.take(place)?;
        debug_assert!(
            self.replication.replicas.is_grouped()
                || taken.released() >= self.store.released[place],
            "a shard has missed a release"
        );
        self.collect_notices(&mut taken);
        if taken.system.records().revision() > self.context.system.released.revision() {
            self.replication.system.offer(taken.released_records());
        }
        if self.store.away.figures.len() <= place {
            self.store.away.figures.resize_with(place + 1, Figures::default);
        }
        self.store.away.figures[place] = Figures::of(&taken);
        self.store.away.recalled.retain(|other| *other != shard);
        self.replication.replicas.note_out(shard, true);
        Some(taken)
    }
}
