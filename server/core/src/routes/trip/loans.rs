//! The life of a [`Loan`]: shards are borrowed or lent, used, and given back to their owners.
//!
//! A *trip* runs operations on borrowed shards, as on a single-threaded server. Its replies wait
//! until every owner has released the entries that they show.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::placement::ShardSet;
use engine::keyspace::Shard;
use faults::Fault;
use replication::ids::ShardId;
use replication::release::Transaction;

use super::state::{Purpose, UnreleasedTrip};
use crate::clients::waiting_room::QueuedWork;
use crate::core::Core;
use crate::mesh::message::Message;
use crate::mesh::routing::trip::Gather;
use crate::mesh::spread::SpreadMessage;
use crate::replica::members::versions::apply_cluster_version;
use crate::store::custody::Loan;
use crate::store::entries::Fences;
use crate::store::gate::Waiter;

/// What the owners must know of a trip that has run.
#[derive(Default)]
struct Changes {
    trip: u64,
    /// The owners whose releases the trip's replies wait for.
    awaited_owners: Vec<u16>,
    transaction: Option<Arc<Transaction>>,
}

impl Core {
    /// Claims shards from their owners. [`Core::on_borrowed`] gets them, with those of `kept`.
    pub(crate) fn borrow(&mut self, purpose: Purpose, wanted: &[u16], kept: Loan) -> u64 {
        let epoch = self.replication.leadership.epoch();
        let accepts_copies = match purpose {
            // Each operation is admitted again when the shards have arrived.
            Purpose::Clients { .. } => true,
            Purpose::Job { accepts_copies } => accepts_copies,
            _ => false,
        };
        let deadline_ns = matches!(purpose, Purpose::Clients { .. } | Purpose::Pool { .. })
            .then(|| self.context.now.mono_ns + self.trips.patience_ns());
        let id = self.trips.request(purpose);
        let mut gather = Gather::new(self.context.id, id, wanted.to_vec(), epoch);
        gather.collected = kept.into_message();
        gather.accepts_copies = accepts_copies;
        self.claim_shards(gather, deadline_ns);
        id
    }

    /// Passes the result of [`Core::borrow`] to its purpose. With `Gather::is_turned_back` the
    /// loan is of no use: a claim was refused, or leadership has changed.
    pub(crate) fn on_borrowed(&mut self, mut gather: Gather) {
        let loan = Loan::from_message(std::mem::take(&mut gather.collected));
        gather.is_turned_back |= gather.epoch != self.replication.leadership.epoch()
            || !loan.iter().all(|shard| self.replication.replicas.is_from_current_epoch(shard));
        match self.trips.take_purpose(gather.id) {
            Purpose::Clients { needed, queued } => {
                self.run_queued_operations(loan, &gather, &needed, queued)
            }
            Purpose::Pool { claimed } => {
                crate::routes::delegation::pool::run_pooled(self, loan, &gather, claimed)
            }
            Purpose::Wakeup { conn, needed } => self.run_wakeup_trip(loan, &gather, conn, needed),
            Purpose::Job { .. } => self.on_job_shards(loan, &gather),
            Purpose::IdleIndexes => crate::routes::search::idle::on_shards(self, loan, &gather),
            Purpose::Cut => crate::backup::archive::on_cut_shards(self, loan, &gather),
        }
    }

    /// Lends a held shard without a claim. A pending claim is granted when the shard returns.
    pub(crate) fn lend(&mut self, shard: u16) -> Loan {
        if !self.context.owns_shard(shard.into()) {
            return self.store.close_loan([shard]);
        }
        debug_assert!(!self.store.is_reserved(shard));
        if self.waiting.claims.iter().any(|(claimed_shard, _)| *claimed_shard == shard)
            && !matches!(self.waiting.line(shard).front(), Some(QueuedWork::OverdueClaim))
        {
            self.waiting.line(shard).push_front(QueuedWork::OverdueClaim);
        }
        self.detach(shard)
    }

    /// Begins the loan of one of this core's shards.
    pub(super) fn detach(&mut self, shard: u16) -> Loan {
        // The open entry belongs in this core's log, and may be part of a transaction.
        self.close_entry(shard);
        let mut loan = self.store.begin_loan(shard);
        for lent in loan.iter_mut() {
            debug_assert!(
                self.replication.replicas.is_grouped()
                    || lent.released() >= self.store.released[usize::from(shard)],
                "a shard has missed a release"
            );
            self.collect_notices(lent);
            if lent.system.records().revision() > self.context.system.released.revision() {
                self.replication.system.offer(lent.released_records());
            }
            self.replication.replicas.wake(shard);
        }
        loan
    }

    /// Puts a loan's shards into the store, where those of this core stay. Returns their IDs.
    pub(crate) fn attach(&mut self, loan: Loan) -> ShardSet {
        let shards = loan.ids();
        self.store.end_loan(&self.context, loan);
        if !self.cold.finished_reads.is_empty() {
            crate::routes::cold::reads::install_finished(self);
        }
        for &shard in shards.iter().filter(|shard| self.context.owns_shard((**shard).into())) {
            if let Some(replica) = self.replication.replicas.get_mut(shard) {
                apply_cluster_version(&mut self.store, shard, replica);
            }
        }
        shards
    }

    /// Calls `run` with a loan's shards in the store, and gives them back.
    pub(crate) fn run_trip(&mut self, loan: Loan, run: impl FnOnce(&mut Core, &[u16])) {
        let (held, trip) = (self.attach(loan), self.trips.begin_run());
        self.memory.record_borrowed_size(&self.context, &self.store);
        self.trips.held.clone_from(&held);
        run(self, &held);
        self.serve_blocked_clients();
        self.finish_trip(trip, &held);
    }

    fn finish_trip(&mut self, trip: u64, held: &[u16]) {
        let Core { context, store, trips, .. } = self;
        let fences = std::mem::take(&mut trips.borrowed_fences);
        let transaction = store.links_borrowed_shard(context).then(|| store.seal_linked(context));
        let is_local = |shard: &u16| context.owns_shard((*shard).into());
        let loan = store.close_loan(held.iter().copied().filter(|shard| !is_local(shard)));
        let fenced = loan.iter().map(Shard::id).filter(|shard| fences.contains_key(shard));
        let mut awaited_owners: Vec<u16> = fenced.map(|shard| context.owner_of(shard)).collect();
        awaited_owners.sort_unstable();
        awaited_owners.dedup();
        let held_replies = std::mem::take(&mut trips.held_replies);
        let remote_replies = std::mem::take(&mut trips.remote_replies);
        let pending_owners = awaited_owners.len()
            + usize::from(!remote_replies.is_empty() && self.await_local_release(trip, &fences));
        let unreleased = UnreleasedTrip { pending_owners, remote_replies, held_replies };
        self.give_back(loan, Changes { trip, awaited_owners, transaction: transaction.flatten() });
        match pending_owners {
            0 => unreleased.send_replies(&mut self.context, &mut self.clients),
            _ => _ = self.trips.unreleased.insert(trip, unreleased),
        }
        self.trips.running = false;
        self.memory.record_borrowed_size(&self.context, &self.store);
        self.waiting.wake_deferred_keys(&self.store.shards);
        for &shard in held.iter().filter(|shard| self.context.owns_shard((**shard).into())) {
            self.waiting.wake_keys(&self.store.shards, &[shard]);
            self.waiting.wake_line(shard);
        }
    }

    /// Makes a trip that ran for other cores' clients wait for this core's entries too. False if
    /// there are none to wait for.
    fn await_local_release(&mut self, id: u64, used: &BTreeMap<u16, u64>) -> bool {
        let local_fences =
            used.range(self.context.local_shards()).map(|(shard, index)| (*shard, *index));
        let fences: Vec<(u16, u64)> = local_fences.collect();
        let is_open = |(shard, index): &(u16, u64)| {
            self.store.shards.get((*shard).into()).is_some_and(|held| held.open_index() == *index)
        };
        let needs_open_entry = fences.iter().any(is_open);
        let waiter = Waiter::Trip { core: self.context.id, id };
        !fences.is_empty() && self.store.gate.wait(waiter, &fences, needs_open_entry).is_ok()
    }

    /// Returns a loan for which no reply waits.
    pub(crate) fn return_loan(&mut self, loan: Loan) {
        self.give_back(loan, Changes::default());
    }

    /// Sends each shard of a loan to its owner.
    fn give_back(&mut self, loan: Loan, changes: Changes) {
        let mut by_owner = BTreeMap::<u16, Vec<_>>::new();
        for shard in loan.into_message() {
            by_owner.entry(self.context.owner_of(shard.id())).or_default().push(shard);
        }
        for (owner, shards) in by_owner {
            let trip = changes.awaited_owners.binary_search(&owner).ok().map(|_| changes.trip);
            let (origin, transaction) = (self.context.id, changes.transaction.clone());
            self.deliver(owner, Message::ShardsReturned { shards, origin, trip, transaction });
        }
    }

    /// Takes back this core's shards, and schedules the borrower's changes for the log. If `trip`
    /// is set, core `origin` waits for their release.
    pub(crate) fn on_returned(
        &mut self,
        mut loan: Loan,
        origin: u16,
        mut trip: Option<u64>,
        transaction: Option<Arc<Transaction>>,
    ) {
        loan.iter().for_each(|shard| self.waiting.wake_line(shard.id()));
        let stale = loan.split_off(|it| !self.replication.replicas.is_from_current_epoch(it));
        if !stale.is_empty() {
            if let Some(trip) = trip.take() {
                self.context.send_spread_update(origin, SpreadMessage::InDoubt { trip });
            }
            let Core { context, store, checkpoints, replication, .. } = self;
            replication.receive_stale_shards(context, store, checkpoints, stale);
        }
        let (mut fences, mut needs_open_entry) = (Fences::new(), false);
        for shard in loan.iter_mut() {
            let id = shard.id();
            if Fault::NoticesLeftAbroad.is_injected() {
                shard.notices.clear();
            }
            shard.release_up_to(self.store.released[usize::from(id)]);
            self.collect_notices(shard);
            if Fault::HomeForgets.is_injected() {
                shard.effects.clear();
            }
            let transaction = transaction.as_ref().filter(|it| it.index_in(ShardId(id)).is_some());
            let is_changed = !shard.effects.is_empty() || transaction.is_some();
            let last_index = shard.open_index() - u64::from(!is_changed);
            if last_index > self.store.released[usize::from(id)] {
                fences.push((id, last_index));
            }
            if let Some(transaction) = transaction {
                self.store.transactions.put(id, Arc::clone(transaction));
            }
            if is_changed {
                self.store.mark_touched(id);
            }
            needs_open_entry |= is_changed;
        }
        let returned = self.attach(loan);
        if let Some(id) = trip {
            let waiter = Waiter::Trip { core: origin, id };
            if fences.is_empty() || self.store.gate.wait(waiter, &fences, needs_open_entry).is_err()
            {
                self.context.outbox.send(origin, Message::Released { trip: id });
            }
        }
        self.close_large_entries(&returned);
        self.waiting.wake_keys(&self.store.shards, &returned);
        for shard in returned {
            self.expire_returned_shard(shard);
        }
    }

    /// Collects pending notifications when one of this core's shards leaves or returns.
    #[inline]
    fn collect_notices(&mut self, shard: &mut Shard) {
        if !shard.notices.is_empty() {
            let Core { context, store, pubsub, .. } = self;
            let is_copy = store.shards.is_hidden(shard.id().into());
            pubsub.drain_shard_notices(context, shard, &store.shards.hasher(), is_copy);
        }
    }
}
