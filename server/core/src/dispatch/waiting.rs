//! Resumes waiting clients, and ends waits.
//!
//! A blocked client waits on its own core, registered with the shards of its keys. A push wakes the
//! first waiter. If that client is on another core, the shard is lent to that core at once, so
//! later commands on the key run after it, as on a single thread. A trip is a cross-core gather.

use base::limits::HOUSEKEEPING_PERIOD_NS;
use base::machine::io::ConnId;
use base::placement::ShardSet;
use engine::args::OwnedArgs;
use engine::command::table::find_command;
use engine::keyspace::waiters::Waiter;
use replication::group::NodeId;

use super::caller::{Outcome, Recipient};
use crate::admin::transaction::on_unwatch;
use crate::admin::wait::{end_node_wait, forget_node_wait};
use crate::clients::waiting_room::{Parked, Woken};
use crate::connection::Connection;
use crate::connection::timeout::with_rest;
use crate::connection::tunnel::Until;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::mesh::message::{Gather, Loan, Message};

/// Bounds the recursion through clients that wait for each other's keys.
const PREFERRED_DEPTH_MAX: usize = 8;

impl Core {
    /// Runs a returned shard's queue, until the shard leaves again or the turn's budget is spent.
    pub(crate) fn run_parked(&mut self, shard: u16) {
        let place = usize::from(shard);
        if !super::spread::clear_line(self, shard) {
            return;
        }
        while self.store.shards.holds(place) {
            let has_room = match self.waiting.line(shard).front() {
                Some(Parked::Client(_)) => !self.context.budget.is_spent(),
                Some(Parked::Forwarded { .. } | Parked::Delegated(_)) => {
                    self.context.budget.has_room_for_others()
                }
                _ => true,
            };
            if !has_room {
                if !self.context.budget.parked_left.contains(&shard) {
                    self.context.budget.parked_left.push(shard);
                }
                return;
            }
            match self.waiting.line(shard).pop_front() {
                None => break,
                Some(Parked::Client(conn)) => {
                    self.run_waiting(conn);
                    self.context.spend_commands(1);
                }
                Some(Parked::Forwarded { from, head, command }) => {
                    self.run_forwarded(from, &head, command.as_args());
                    self.context.spend_forwarded(1);
                }
                Some(Parked::Delegated(delegation)) => {
                    super::delegation::run(self, delegation, &[shard])
                }
                Some(Parked::Claim(claim)) => self.waiting.claims.push((shard, claim)),
                Some(Parked::OverdueClaim) => self.grant_claims(Some(shard)),
                Some(Parked::Forget { db, keys, waiter }) => {
                    self.waiting.on_forget(&mut self.store, db, &keys, waiter);
                }
                Some(Parked::Unwatch(keys)) => on_unwatch(&mut self.store, &mut self.waiting, keys),
            }
            self.serve_keys();
        }
    }

    /// Runs the command that a client waits with, if its shards are held here now.
    pub(crate) fn run_waiting(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if matches!(connection.waiting, Waiting::Shard { .. })
            && let Waiting::Shard { command, .. } = self.waiting.leave(&mut connection)
        {
            let args = command.as_args();
            if self.replication.leadership.routes_by_slot() {
                self.run_words(&mut connection, args);
            } else if let Ok(spec) = find_command(args)
                && self.readmit(&mut connection, spec, args)
            {
                self.dispatch(&mut connection, spec, args);
            }
        }
        self.settle(connection);
    }

    /// Runs all woken clients. Called after each command and each input; not reentrant.
    #[inline]
    pub(crate) fn run_ready(&mut self) {
        if self.waiting.has_woken() {
            self.run_woken();
        }
    }

    #[inline(never)]
    fn run_woken(&mut self) {
        loop {
            self.serve_keys();
            match self.waiting.next_woken() {
                Some(Woken::Client(conn)) => self.resume(conn),
                Some(Woken::Line(shard)) => self.run_parked(shard),
                Some(Woken::Trip(gather)) => self.run_gathered(*gather),
                None => return,
            }
        }
    }

    /// Goes on with a client if its reason to wait is gone.
    fn resume(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        match self.may_resume(&mut connection) {
            None => {}
            Some(false) => self.waiting.poll(&mut connection),
            Some(true) => match self.waiting.leave(&mut connection) {
                Waiting::Release { command }
                | Waiting::Lead { command }
                | Waiting::Pause { command }
                | Waiting::Tunnel { command: Some(command), .. } => {
                    self.run_words(&mut connection, command.as_args());
                }
                Waiting::Login { command, .. } => {
                    connection.login.has_waited = true;
                    match connection.is_sentinel {
                        true => self.run_as_sentinel(&mut connection, command.as_args()),
                        false => self.run_words(&mut connection, command.as_args()),
                    }
                }
                Waiting::Publishing(publications) => {
                    self.pubsub.send_publications(&mut self.context, publications)
                }
                _ => {}
            },
        }
        self.settle(connection);
    }

    /// Whether a client goes on now, or in a later turn. `None`: it waits for an event of its own.
    fn may_resume(&self, connection: &mut Connection) -> Option<bool> {
        Some(match connection.waiting {
            Waiting::Login { until_ns, .. } if self.context.now.mono_ns < until_ns => return None,
            Waiting::Login { .. } | Waiting::Pause { .. } | Waiting::Lead { .. } => {
                !self.replication.holds_commands()
            }
            Waiting::Release { .. } => {
                !connection.has_unreleased(&self.store.released)
                    && !self.replication.holds_commands()
            }
            Waiting::Publishing(_) => {
                !connection.has_unreleased(&self.store.released) && !self.pubsub.is_full()
            }
            Waiting::Tunnel { .. } if connection.is_tunnel_ready() => !self.is_core_pressed(),
            Waiting::Tunnel { until: Until::Local, .. } => false,
            Waiting::Tunnel { .. }
            | Waiting::Shard { .. }
            | Waiting::Trip { .. }
            | Waiting::Key(_)
            | Waiting::Nodes(_)
            | Waiting::Scatter { .. }
            | Waiting::Delegation
            | Waiting::Script
            | Waiting::Search(_)
            | Waiting::Answer
            | Waiting::Nothing => return None,
        })
    }

    /// Serves the clients that wait for keys which received something, first come first served.
    /// What a served client gives to others (BLMOVE) is served in the same loop.
    pub(crate) fn serve_keys(&mut self) {
        while let Some(shard) = self.waiting.next_woken_keys() {
            self.serve_shard(shard);
        }
    }

    /// Keys are served in the order of their changes, so one that must wait holds up the others.
    fn serve_shard(&mut self, shard: u16) {
        while let Some(held) = self.store.shards.get_mut(shard.into())
            && let Some((db, key)) = held.waiters.next_ready()
            && self.serve_or_defer(shard, db, &key, 0)
        {}
    }

    fn serve_or_defer(&mut self, shard: u16, db: u16, key: &[u8], depth: usize) -> bool {
        let is_served = self.serve_key(shard, db, key, depth);
        if !is_served && let Some(held) = self.store.shards.get_mut(shard.into()) {
            held.waiters.resume(db, key);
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
        let earlier = self.store.earlier_key(&self.context, db, blocked, key);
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
        if self.replication.leadership.has_left_lead()
            || self.replication.growth.is_at_rest()
            || self.store.is_frozen(shard)
                && !self.replication.has_readable_copy(&self.context, shard)
        {
            return false;
        }
        let mut last_woken = 0;
        while let Some(held) = self.store.shards.get_mut(usize::from(shard))
            && let Some((place, waiter)) =
                held.next_served(db, key, last_woken, self.context.now.unix_ms)
        {
            if depth < PREFERRED_DEPTH_MAX
                && let Some((other_shard, other)) = self.take_preferred_key(waiter, db, key)
            {
                // This shard may leave meanwhile, so its key is queued again first.
                if let Some(held) = self.store.shards.get_mut(shard.into()) {
                    held.waiters.resume(db, key);
                }
                let is_served = self.serve_or_defer(other_shard, db, &other, depth + 1);
                if is_served {
                    self.waiting.wake_keys(&self.store.shards, &[shard]);
                }
                return is_served;
            }
            last_woken = place;
            if self.store.is_reserved(shard) {
                // The client may need the shard elsewhere, so it is served after the round.
                if let Some(held) = self.store.shards.get_mut(shard.into()) {
                    held.waiters.resume(db, key);
                }
                self.suspend(shard);
                return true;
            } else if self.has_served_enough() && self.may_lend(shard) {
                self.rest_shard(shard, db, key);
                return true;
            } else if self.has_served_enough() && self.gatherings.is_running() {
                // The trip ends first.
                return false;
            } else if waiter.core == self.context.id {
                // A departed client stays queued until the shard's commands resume.
                let before = self.waiting.blocked_count();
                if !self.on_wake(waiter.ticket, shard, self.may_lend(shard)) {
                    return false;
                }
                self.context.budget.served += usize::from(self.waiting.blocked_count() < before);
            } else if self.may_lend(shard) {
                self.lend(shard, db, key, waiter);
                return true;
            } else {
                return false;
            }
        }
        true
    }

    fn has_served_enough(&self) -> bool {
        self.context.budget.served >= self.context.served_max()
    }

    /// This turn has served enough clients. The shard is away until the next one serves more, so no
    /// other command comes before them.
    #[cold]
    fn rest_shard(&mut self, shard: u16, db: u16, key: &[u8]) {
        self.close_entry(shard);
        if let Some(mut taken) = self.send_away(shard) {
            taken.waiters.resume(db, key);
            self.waiting.resting.push(taken);
        }
    }

    /// A key of this shard may serve one of our clients. Returns false if the client needs other
    /// shards too, and this one may not leave with it now.
    pub(crate) fn on_wake(&mut self, ticket: u64, shard: u16, may_leave: bool) -> bool {
        let Some(conn) = self.waiting.holder_of(ticket) else { return true };
        let is_limited =
            self.clients.connections.get_mut(conn).is_some_and(|it| it.login.is_limited());
        if is_limited && super::users::refuse_woken(self, conn) {
            return true;
        }
        let Some(connection) = self.clients.connections.get_mut(conn) else { return true };
        let Waiting::Key(blocked) = &mut connection.waiting else { return true };
        let args = blocked.command.as_args();
        let Some(spec) = find_command(args).ok().filter(|_| !blocked.retrying) else { return true };
        let needed = self.store.shards_needed(spec, args);
        if self.store.holds_all(&needed)
            || self.store.suffices(&self.context, connection.db, blocked)
        {
            self.retry_blocked(conn);
        } else if may_leave {
            blocked.retrying = true;
            self.take_along(conn, needed, shard);
        } else {
            return false;
        }
        true
    }

    /// Runs a blocked client's command again: its shards are held here. Where it finds nothing
    /// again, the client keeps its place in line.
    pub(crate) fn retry_blocked(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if let Waiting::Key(blocked) = &mut connection.waiting {
            blocked.retrying = false;
        }
        if let Some(command) = self.store.command_to_retry(&self.context, &connection)
            && let Ok(spec) = find_command(command.as_args())
            && let needed = self.store.shards_needed(spec, command.as_args())
            && self.store.holds_all(&needed)
        {
            if needed.iter().any(|shard| !self.context.is_home(usize::from(*shard))) {
                self.await_homes(&mut connection);
            }
            let chained =
                self.store.chained_move(&self.context, connection.db, spec, command.as_args());
            let to = Recipient::Client(&mut connection);
            match self.run_operation(to, spec, command.as_args(), &needed) {
                Outcome::Answered => {
                    if let Some((key, cause)) = chained
                        && let Some(held) =
                            self.store.shards.get_mut(self.store.shards.shard_of(key))
                    {
                        held.waiters.note_move(connection.db, key, cause);
                    }
                    if let Waiting::Key(blocked) = self.waiting.leave(&mut connection) {
                        self.waiting.forget(
                            &mut self.context,
                            &mut self.store,
                            connection.db,
                            &blocked,
                        );
                    }
                }
                Outcome::Large => super::large::defer_woken(self, &mut connection, spec),
                Outcome::Blocked(_) | Outcome::Shared(_) => {}
            }
        } else if let Waiting::Key(blocked) = &connection.waiting
            && !blocked.readings.is_empty()
            && self.store.command_to_retry(&self.context, &connection).is_none()
        {
            let signalled = self.store.signal_keys(connection.db, blocked);
            self.waiting.wake_keys(&self.store.shards, &signalled);
        }
        self.settle(connection);
    }

    /// Ends a wait with a reply: on timeout, on success, or by CLIENT UNBLOCK.
    pub(crate) fn end_waiting(&mut self, conn: ConnId, error: Option<&str>) -> bool {
        let Core { context, store, replication, clients, waiting, .. } = self;
        let Some(mut connection) = clients.connections.take(conn) else { return false };
        if !connection.waiting.is_blocked() {
            clients.connections.put_back(connection);
            return false;
        }
        match waiting.leave(&mut connection) {
            Waiting::Key(blocked) => {
                waiting.end_key_wait(context, store, &mut connection, &blocked, error)
            }
            Waiting::Nodes(wait) => {
                end_node_wait(context, replication, &mut connection, &wait, error)
            }
            _ => {}
        }
        self.settle(connection);
        true
    }

    /// Ends a wait without a reply. Returns a blocked command, with what is left of its time.
    pub(crate) fn stop_waiting(&mut self, connection: &mut Connection) -> Option<OwnedArgs> {
        let Core { context, store, replication, waiting, .. } = self;
        match waiting.leave(connection) {
            Waiting::Key(blocked) => {
                waiting.forget(context, store, connection.db, &blocked);
                Some(with_rest(blocked.command, blocked.deadline_ns, context.now.mono_ns))
            }
            Waiting::Nodes(wait) => {
                forget_node_wait(context, replication, &wait);
                Some(with_rest(wait.command, wait.deadline_ns, context.now.mono_ns))
            }
            _ => None,
        }
    }

    /// Whether a shard may be lent to another core's client: not during a trip or a hand-over.
    pub(super) fn may_lend(&self, shard: u16) -> bool {
        let handover = &self.replication.handover;
        self.context.is_home(usize::from(shard))
            && !self.gatherings.is_running()
            // Trips wait for these clients, and growth waits for the trips.
            && (!handover.holds_commands() || handover.is_growing())
    }

    pub(super) fn lend(&mut self, id: u16, db: u16, key: &[u8], waiter: Waiter) {
        // Close the open entry, since its effects belong in this core's log.
        self.close_entry(id);
        let Some(shard) = self.send_away(id) else { return };
        let (key, period) = (key.into(), self.replication.leadership.period());
        let loan = Box::new(Loan { shard, db, key, waiter, period });
        self.context.outbox.send(waiter.core, Message::Lend(loan));
    }

    /// Serves a blocked client with a shard lent by another core.
    pub(crate) fn on_loan(&mut self, loan: Loan) {
        let Loan { shard, db, key, waiter, period } = loan;
        if period != self.replication.leadership.period() {
            return self.return_unused(shard);
        }
        let id = shard.id();
        self.store.shards.put(shard);
        let trip = self.gatherings.begin_run();
        self.on_wake(waiter.ticket, id, true);
        if self.waiting.holder_of(waiter.ticket).is_none()
            && let Some(held) = self.store.shards.get_mut(usize::from(id))
        {
            // The client was served or has left, so wake the next waiter.
            held.waiters.unregister(db, &key, waiter);
            held.waiters.resume(db, &key);
        }
        self.serve_keys();
        self.send_home(trip, &[id]);
    }

    /// Starts a trip for a woken client that also needs other cores' shards, as BLMOVE does. The
    /// trip keeps `shard`, so that no other client can take the element meanwhile.
    pub(super) fn take_along(&mut self, conn: ConnId, needed: ShardSet, shard: u16) {
        let taken = match self.context.is_home(usize::from(shard)) {
            true => {
                self.close_entry(shard);
                self.send_away(shard)
            }
            false => self.store.shards.take(usize::from(shard)),
        };
        let wanted = needed.iter().copied().filter(|other| *other != shard).collect();
        let id = self.gatherings.begin_errand(conn, needed);
        let mut gather =
            Gather::new(self.context.id, id, wanted, self.replication.leadership.period());
        gather.collected.extend(taken);
        self.start_trip(gather);
    }

    /// Ends a [`Core::take_along`] trip: runs the command, or returns the shards and requeues it.
    pub(super) fn end_errand(&mut self, conn: ConnId, needed: ShardSet, gather: Gather) {
        if !self.may_run(&gather) {
            let is_over = gather.period != self.replication.leadership.period();
            gather.collected.into_iter().for_each(|shard| self.return_unused(shard));
            if !is_over {
                self.waiting.for_trip.push_back((conn, needed));
            }
            return;
        }
        self.take_in_hand(gather.collected);
        self.retry_blocked(conn);
        self.serve_keys();
        self.send_home(gather.id, &needed);
    }

    pub(crate) fn end_overdue_waits(&mut self) {
        while let Some(ticket) = self.waiting.take_overdue(self.context.now.mono_ns) {
            let Some(conn) = self.waiting.holder_of(ticket) else { continue };
            let retrying = self.clients.connections.get_mut(conn).is_some_and(|connection| {
                matches!(&connection.waiting, Waiting::Key(blocked) if blocked.retrying)
            });
            if retrying {
                // A retry is in flight. The timeout applies only if it finds nothing.
                self.waiting.defer(ticket, self.context.now.mono_ns + HOUSEKEEPING_PERIOD_NS);
                break;
            }
            self.end_waiting(conn, None);
        }
    }

    /// Handles a core's report of additional nodes that satisfy a WAIT or WAITAOF.
    pub(crate) fn on_holders(&mut self, ticket: u64, nodes: &[NodeId], first: bool) {
        let Some(conn) = self.waiting.holder_of(ticket) else { return };
        let (own, has_log) = (NodeId(self.context.node.node), self.store.log.is_some());
        let Some(connection) = self.clients.connections.get_mut(conn) else { return };
        let Waiting::Nodes(wait) = &mut connection.waiting else { return };
        wait.heard.note(nodes, first);
        let (local, others) = wait.heard.count(own, wait.cores);
        let durable = local || !wait.wanted.aof || !has_log;
        if wait.heard.cores == wait.cores && durable && others >= wait.wanted.nodes {
            self.end_waiting(conn, None);
        }
    }

    pub(crate) fn end_pause_if_over(&mut self) {
        if self.context.pause.is_on() && self.context.now.mono_ns >= self.context.pause.until_ns {
            self.end_pause();
        }
    }

    /// The pause is over: its clients go on in the order in which they came.
    pub(crate) fn end_pause(&mut self) {
        self.context.pause.end();
        self.waiting.wake_paused();
    }
}
