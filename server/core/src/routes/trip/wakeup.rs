//! Serves blocked clients whose keys have become ready.
//!
//! A blocked client waits on its own core, registered with the shards of its keys. A push wakes the
//! first waiter. If that client is on another core, the shard is lent to that core at once, so
//! later commands on the key run after it, as on a single thread.

use base::machine::io::ConnId;
use base::placement::ShardSet;
use engine::command::table::find_command;
use engine::keyspace::waiters::Waiter;

use super::state::Purpose;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::dispatch::admission::checks::{Operation, check};
use crate::dispatch::caller::{Outcome, Recipient};
use crate::mesh::message::Message;
use crate::mesh::routing::trip::Gather;
use crate::mesh::routing::trip::Wakeup;
use crate::store::custody::{Holder, Loan};

/// Bounds the recursion through clients that wait for each other's keys.
const PREFERRED_DEPTH_MAX: usize = 8;

impl Core {
    /// Serves the clients that wait for keys which received something, first come first served.
    /// What a served client gives to others (BLMOVE) is served in the same loop.
    pub(crate) fn serve_blocked_clients(&mut self) {
        while let Some(shard) = self.waiting.next_woken_keys() {
            self.serve_ready_keys(shard);
        }
    }

    /// Keys are served in the order of their changes, so one that must wait holds up the others.
    fn serve_ready_keys(&mut self, shard: u16) {
        while let Some(shard_data) = self.store.shards.get_mut(shard.into())
            && let Some((db, key)) = shard_data.waiters.next_ready()
            && self.serve_or_defer(shard, db, &key, 0)
        {}
    }

    fn serve_or_defer(&mut self, shard: u16, db: u16, key: &[u8], depth: usize) -> bool {
        let is_served = self.serve_key(shard, db, key, depth);
        if !is_served && let Some(shard_data) = self.store.shards.get_mut(shard.into()) {
            shard_data.waiters.resume(db, key);
            self.waiting.defer_keys(shard);
        }
        is_served
    }

    /// Takes a ready key of another shard that a waiter would pop from instead of `key`. Shards
    /// have no common order, so that key's own queue goes first.
    fn take_preferred_key(
        &mut self,
        waiter: Waiter,
        db: u16,
        key: &[u8],
    ) -> Option<(u16, Vec<u8>)> {
        let conn =
            self.waiting.holder_of(waiter.ticket).filter(|_| waiter.core == self.context.id)?;
        let Waiting::Key(blocked) = &self.clients.connections.get(conn)?.waiting else {
            return None;
        };
        let earlier = self.store.earlier_ready_key(&self.context, db, blocked, key);
        let shards = &mut self.store.shards;
        let keys = blocked.keys.iter().map(|at| blocked.command.as_args().at(*at));
        keys.take_while(|other| *other != key).chain(earlier).find_map(|other| {
            let shard = Some(shards.shard_of(other)).filter(|it| *it != shards.shard_of(key))?;
            shards
                .get_mut(shard)?
                .waiters
                .take_ready(db, other)
                .then(|| (shard as u16, other.into()))
        })
    }

    /// Returns false if the next waiter cannot be served yet.
    fn serve_key(&mut self, shard: u16, db: u16, key: &[u8], depth: usize) -> bool {
        if self.replication.leadership.has_lost_leadership()
            || self.replication.growth.is_quiesced()
            || self.replication.split.is_quiesced()
            || self.replication.reassignment.is_frozen
            || self.store.is_frozen(shard)
                && !self.replication.has_readable_copy(&self.context, shard)
        {
            return false;
        }
        let mut last_woken = 0;
        while let Some(shard_data) = self.store.shards.get_mut(usize::from(shard))
            && let Some((position, waiter)) =
                shard_data.next_served(db, key, last_woken, self.context.now.unix_ms)
        {
            if depth < PREFERRED_DEPTH_MAX
                && let Some((other_shard, other)) = self.take_preferred_key(waiter, db, key)
            {
                // This shard may leave meanwhile, so its key is queued again first.
                if let Some(shard_data) = self.store.shards.get_mut(shard.into()) {
                    shard_data.waiters.resume(db, key);
                }
                let is_served = self.serve_or_defer(other_shard, db, &other, depth + 1);
                if is_served {
                    self.waiting.wake_keys(&self.store.shards, &[shard]);
                }
                return is_served;
            }
            last_woken = position;
            if self.store.is_reserved(shard) {
                // Serving may move the shard, which is reserved for a cross-core transaction.
                if let Some(shard_data) = self.store.shards.get_mut(shard.into()) {
                    shard_data.waiters.resume(db, key);
                }
                self.suspend_reserved(shard);
                return true;
            } else if self.is_serve_budget_spent() && self.may_lend(shard) {
                self.defer_shard_to_next_turn(shard, db, key);
                return true;
            } else if self.is_serve_budget_spent() && self.trips.is_running() {
                // Continue after the running trip has returned its shards.
                return false;
            } else if waiter.core == self.context.id {
                // A client that has left may still be queued. It does not count as served.
                let blocked_before = self.waiting.blocked_count();
                if !self.wake_blocked_client(waiter.ticket, shard, self.may_lend(shard)) {
                    return false;
                }
                self.context.budget.served +=
                    usize::from(self.waiting.blocked_count() < blocked_before);
            } else if self.may_lend(shard) {
                self.lend_to_waiter(shard, db, key, waiter);
                return true;
            } else {
                return false;
            }
        }
        true
    }

    fn is_serve_budget_spent(&self) -> bool {
        self.context.budget.served >= self.context.clients_per_turn()
    }

    /// Takes the shard out of service until the next event loop iteration serves more blocked
    /// clients, so that no other command overtakes them.
    #[cold]
    fn defer_shard_to_next_turn(&mut self, shard: u16, db: u16, key: &[u8]) {
        let mut loan = self.lend(shard);
        loan.iter_mut().for_each(|lent| lent.waiters.resume(db, key));
        self.store.custody.deposit(Holder::NextTurn, loan);
    }

    /// Retries a local blocked client after a key in `shard` became ready. Returns false if that
    /// needs a trip for other shards, and `may_leave` forbids taking this one along.
    pub(super) fn wake_blocked_client(&mut self, ticket: u64, shard: u16, may_leave: bool) -> bool {
        let Some(conn) = self.waiting.holder_of(ticket) else { return true };
        if !self.admit_woken(conn) {
            return true;
        }
        let Some(connection) = self.clients.connections.get_mut(conn) else { return true };
        let Waiting::Key(blocked) = &mut connection.waiting else { return true };
        let args = blocked.command.as_args();
        let Some(spec) = find_command(args).ok().filter(|_| !blocked.retrying) else { return true };
        let needed = self.store.shards_needed(spec, args);
        if self.store.holds_all(&needed)
            || self.store.can_serve_locally(&self.context, connection.db, blocked)
        {
            self.retry_blocked(conn);
        } else if may_leave {
            blocked.retrying = true;
            self.start_wakeup_trip(conn, needed, shard);
        } else {
            return false;
        }
        true
    }

    /// Checks a woken command again. If it must not run now, its client stops waiting for keys.
    fn admit_woken(&mut self, conn: ConnId) -> bool {
        let Some(mut connection) = self.clients.connections.take(conn) else { return false };
        if let Waiting::Key(blocked) = &connection.waiting
            && !blocked.retrying
            && let args = blocked.command.as_args()
            && let Ok(spec) = find_command(args)
            && let Err(obstacle) = check(self, Operation::Woken(&connection, spec, &args))
            && let Some(command) = self.cancel_wait(&mut connection)
        {
            self.turn_away(&mut connection, spec, command.as_args(), obstacle);
            self.reschedule_connection(connection);
            return false;
        }
        self.clients.connections.put_back(connection);
        true
    }

    /// Runs a blocked client's command again: its shards are held here. Where it finds nothing
    /// again, the client keeps its queue position.
    pub(super) fn retry_blocked(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if let Waiting::Key(blocked) = &mut connection.waiting {
            blocked.retrying = false;
        }
        if let Some(command) = self.store.command_to_retry(&self.context, &connection)
            && let Ok(spec) = find_command(command.as_args())
            && let needed = self.store.shards_needed(spec, command.as_args())
            && self.store.holds_all(&needed)
        {
            if !connection.replies.has_held() && !connection.replies.has_ready() {
                connection.replies.kept.woken_ns = self.context.now.mono_ns;
            }
            if needed.iter().any(|shard| !self.context.owns_shard(usize::from(*shard))) {
                self.trips.hold_next_reply(&mut self.context, &mut connection);
            }
            let chained =
                self.store.chained_move(&self.context, connection.db, spec, command.as_args());
            let to = Recipient::Client(&mut connection);
            match self.run_operation(to, spec, command.as_args(), &needed) {
                Outcome::Answered | Outcome::Rejected => {
                    if let Some((key, cause)) = chained
                        && let Some(shard_data) =
                            self.store.shards.get_mut(self.store.shards.shard_of(key))
                    {
                        shard_data.waiters.record_move(connection.db, key, cause);
                    }
                    if let Waiting::Key(blocked) = self.waiting.leave(&mut connection) {
                        self.waiting.unregister_blocked(
                            &mut self.context,
                            &mut self.store,
                            connection.db,
                            &blocked,
                        );
                    }
                }
                Outcome::Large => crate::routes::job::large::readmit_woken(self, &mut connection),
                Outcome::Blocked(block) => self.waiting.await_samples(
                    &self.context,
                    &mut self.store,
                    &mut connection,
                    *block,
                ),
                Outcome::Shared(_) => {}
            }
        } else if let Waiting::Key(blocked) = &connection.waiting
            && !blocked.readings.is_empty()
            && self.store.command_to_retry(&self.context, &connection).is_none()
        {
            let signalled = self.store.signal_keys(connection.db, blocked);
            self.waiting.wake_keys(&self.store.shards, &signalled);
        }
        self.reschedule_connection(connection);
    }

    /// Whether a shard may be lent to another core's client: not during a trip or a hand-over.
    pub(super) fn may_lend(&self, shard: u16) -> bool {
        let handover = &self.replication.handover;
        self.context.owns_shard(usize::from(shard))
            && !self.trips.is_running()
            // Converting to a cluster waits for trips, which wait for these clients, so keep
            // lending.
            && (!handover.is_draining() || handover.is_growing())
    }

    pub(super) fn lend_to_waiter(&mut self, id: u16, db: u16, key: &[u8], waiter: Waiter) {
        let Some(shard) = self.lend(id).into_message().pop() else { return };
        let (key, epoch) = (key.into(), self.replication.leadership.epoch());
        let message = Box::new(Wakeup { shard, db, key, waiter, epoch });
        self.context.outbox.send(waiter.core, Message::Lend(message));
    }

    /// Serves a blocked client with a shard lent by another core.
    pub(crate) fn on_lent_to_waiter(&mut self, message: Wakeup) {
        let Wakeup { shard, db, key, waiter, epoch } = message;
        let (id, loan) = (shard.id(), Loan::from_message(vec![shard]));
        if epoch != self.replication.leadership.epoch() {
            return self.return_loan(loan);
        }
        self.run_trip(loan, |core, _| {
            core.wake_blocked_client(waiter.ticket, id, true);
            if core.waiting.holder_of(waiter.ticket).is_none()
                && let Some(shard_data) = core.store.shards.get_mut(usize::from(id))
            {
                // The client was served or has left, so wake the next waiter.
                shard_data.waiters.unregister(db, &key, waiter);
                shard_data.waiters.resume(db, &key);
            }
        });
    }

    /// Starts a trip for a woken client that also needs other cores' shards, as BLMOVE does. The
    /// trip keeps `shard`, so that no other client can take the element meanwhile.
    fn start_wakeup_trip(&mut self, conn: ConnId, needed: ShardSet, shard: u16) {
        let wanted: ShardSet = needed.iter().copied().filter(|other| *other != shard).collect();
        let kept = self.lend(shard);
        self.borrow(Purpose::Wakeup { conn, needed }, &wanted, kept);
    }

    /// Runs the command of a woken client, or queues it for an ordinary trip.
    pub(super) fn run_wakeup_trip(
        &mut self,
        loan: Loan,
        gather: &Gather,
        conn: ConnId,
        needed: ShardSet,
    ) {
        if !gather.is_turned_back {
            return self.run_trip(loan, |core, _| core.retry_blocked(conn));
        }
        self.return_loan(loan);
        if gather.epoch == self.replication.leadership.epoch() {
            self.waiting.for_trip.push_back((conn, needed));
        }
    }
}
