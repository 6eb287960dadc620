//! The way out of the waiting room: woken clients go on, and waits end.
//!
//! A blocked client waits on its own core, registered with the shards of its keys. A push wakes the
//! first in line. If that is a client of another core, the shard is lent to that core at once:
//! whoever wants the key next stands behind that client, as on a single thread.

use engine::args::OwnedArgs;
use engine::command::table::find_command;
use engine::keyspace::waiters::Waiter;
use replication::group::NodeId;

use super::caller::{Outcome, Recipient};
use crate::admin::transaction::on_unwatch;
use crate::admin::wait::{end_node_wait, forget_node_wait};
use crate::clients::waiting_room::{Parked, Woken};
use crate::connection::Connection;
use crate::connection::patience::with_rest;
use crate::connection::tunnel::Until;
use crate::connection::waiting::Waiting;
use crate::context::pause::Pause;
use crate::core::Core;
use crate::limits::HOUSEKEEPING_PERIOD_NS;
use crate::machine::io::ConnId;
use crate::mesh::message::{Gather, Loan, Message};
use crate::placement::ShardSet;

impl Core {
    /// Runs what waited for a shard that came home, until it leaves again, or the turn has no room
    /// for more: then the next one goes on.
    pub(crate) fn run_parked(&mut self, shard: u16) {
        let place = usize::from(shard);
        if self.replication.is_spread() && !super::spread::clear_line(self, shard) {
            return;
        }
        while self.store.shards.holds(place) {
            let has_room = match self.waiting.line(shard).front() {
                Some(Parked::Client(_)) => !self.context.budget.is_spent(),
                Some(Parked::Forwarded { .. }) => self.context.budget.has_room_for_others(),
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
                Some(Parked::Gather(gather)) => self.collect(gather, Some(shard)),
                Some(Parked::Forget { db, keys, waiter }) => {
                    self.waiting.on_forget(&mut self.store, db, &keys, waiter);
                }
                Some(Parked::Unwatch(keys)) => on_unwatch(&mut self.store, &mut self.waiting, keys),
            }
            self.serve_keys();
        }
    }

    /// Runs the command that a client waits with, if its shards are in hand now.
    pub(crate) fn run_waiting(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if matches!(connection.waiting, Waiting::Shard { .. })
            && let Waiting::Shard { command, .. } = self.waiting.leave(&mut connection)
        {
            let args = command.as_args();
            if self.replication.is_spread() {
                self.run_words(&mut connection, args);
            } else if let Ok(spec) = find_command(args) {
                self.dispatch(&mut connection, spec, args);
            }
        }
        self.settle(connection);
    }

    /// Empties the way out of the waiting room. Called after each command and each input, and by
    /// nothing that this may call.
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
            | Waiting::Script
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

    fn serve_shard(&mut self, shard: u16) {
        let place = usize::from(shard);
        let mut left = Vec::new();
        while let Some(held) = self.store.shards.get_mut(place)
            && let Some((db, key)) = held.waiters.next_ready()
        {
            if !self.serve_key(shard, db, &key) {
                left.push((db, key));
                if self.has_served_enough() {
                    break;
                }
            }
        }
        if let Some(held) = self.store.shards.get_mut(place).filter(|_| !left.is_empty()) {
            left.iter().for_each(|(db, key)| held.waiters.resume(*db, key));
            self.waiting.defer_keys(shard);
        }
    }

    /// False if whoever is next cannot be served yet.
    fn serve_key(&mut self, shard: u16, db: u16, key: &[u8]) -> bool {
        if self.replication.has_left_lead()
            || self.replication.growth.is_at_rest
            || self.store.is_frozen(shard)
        {
            return false;
        }
        let mut last_woken = 0;
        while let Some(held) = self.store.shards.get_mut(usize::from(shard))
            && let Some((place, waiter)) =
                held.next_served(db, key, last_woken, self.context.now.unix_ms)
        {
            last_woken = place;
            if self.has_served_enough() && self.may_lend(shard) {
                self.rest_shard(shard, db, key);
                return true;
            } else if self.has_served_enough() && self.gatherings.is_running() {
                // The trip ends first.
                return false;
            } else if waiter.core == self.context.id {
                // One that has left stays in line until the shard's commands go on.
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

    /// Runs a blocked client's command again: its shards are in hand. Where it finds nothing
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
            let to = Recipient::Client(&mut connection);
            match self.run_operation(to, spec, command.as_args(), &needed) {
                Outcome::Answered => {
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

    /// Ends a wait with a reply: its time is over, what it was for is there, or CLIENT UNBLOCK.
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

    /// Whether a shard may leave for a client of another core. While an operation over several
    /// cores runs here it goes home first; while the lead is handed over nothing new begins.
    pub(super) fn may_lend(&self, shard: u16) -> bool {
        let handover = &self.replication.handover;
        self.context.is_home(usize::from(shard))
            && !self.gatherings.is_running()
            // Trips wait for these clients, and growth waits for the trips.
            && (!handover.holds_commands() || handover.is_growing())
    }

    pub(super) fn lend(&mut self, id: u16, db: u16, key: &[u8], waiter: Waiter) {
        // What was done here so far belongs to this core's log.
        self.close_entry(id);
        let Some(shard) = self.send_away(id) else { return };
        let (key, period) = (key.into(), self.replication.period());
        let loan = Box::new(Loan { shard, db, key, waiter, period });
        self.context.outbox.send(waiter.core, Message::Lend(loan));
    }

    /// A shard is here for one of our clients.
    pub(crate) fn on_loan(&mut self, loan: Loan) {
        let Loan { shard, db, key, waiter, period } = loan;
        if period != self.replication.period() {
            return self.return_unused(shard);
        }
        let id = shard.id();
        self.store.shards.put(shard);
        let trip = self.gatherings.begin_run();
        self.on_wake(waiter.ticket, id, true);
        self.serve_keys();
        if self.waiting.holder_of(waiter.ticket).is_none()
            && let Some(held) = self.store.shards.get_mut(usize::from(id))
        {
            // It was served, or had left: the next one is in line.
            held.waiters.unregister(db, &key, waiter);
            held.waiters.resume(db, &key);
        }
        self.send_home(trip, &[id]);
    }

    /// A client is next in line for what a key of `shard` holds, and needs shards of other cores
    /// too, as BLMOVE does: this one goes along while those are collected, so that nobody else has
    /// the key meanwhile.
    pub(super) fn take_along(&mut self, conn: ConnId, needed: ShardSet, shard: u16) {
        let is_away = |other: &u16| {
            let other = usize::from(*other);
            self.context.is_home(other) && !self.store.shards.holds(other)
        };
        if needed.iter().any(|other| other < &shard && is_away(other)) {
            return self.waiting.for_trip.push_back((conn, needed));
        }
        let taken = match self.context.is_home(usize::from(shard)) {
            true => {
                self.close_entry(shard);
                self.send_away(shard)
            }
            false => self.store.shards.take(usize::from(shard)),
        };
        let wanted = needed.iter().copied().filter(|other| *other != shard).collect();
        let id = self.gatherings.begin_errand(conn, needed);
        let mut gather = Gather::new(self.context.id, id, wanted, self.replication.period());
        gather.collected.extend(taken);
        self.on_gather(gather);
    }

    /// It has all that it needs, or has to come again: behind others, with nothing in hand.
    pub(super) fn end_errand(&mut self, conn: ConnId, needed: ShardSet, gather: Gather) {
        if !self.may_run(&gather) {
            let is_over = gather.period != self.replication.period();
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
                // Its command is on the way to the shards; should it find nothing, time is up.
                self.waiting.defer(ticket, self.context.now.mono_ns + HOUSEKEEPING_PERIOD_NS);
                break;
            }
            self.end_waiting(conn, None);
        }
    }

    /// A core says which nodes have, besides those that it has named, what a client waits for.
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
        self.context.pause = Pause::default();
        self.waiting.wake_paused();
    }
}
