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

use super::admission::checks::{Operation, check};
use super::caller::{Outcome, Recipient};
use crate::admin::transaction::on_unwatch;
use crate::admin::wait::{cancel_node_wait, end_node_wait};
use crate::clients::waiting_room::{QueuedWork, ReadyWork};
use crate::connection::Connection;
use crate::connection::timeout::with_rest;
use crate::connection::tunnel::TunnelWait;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::crossing::gatherings::Purpose;
use crate::mesh::message::{self, Gather, Message};
use crate::store::custody::{Holder, Loan};

/// Bounds the recursion through clients that wait for each other's keys.
const PREFERRED_DEPTH_MAX: usize = 8;

impl Core {
    /// Runs a returned shard's queue, until the shard leaves again or the turn's budget is spent.
    pub(crate) fn run_shard_queue(&mut self, shard: u16) {
        let index = usize::from(shard);
        if !super::spread::reject_unservable(self, shard) {
            return;
        }
        while self.store.shards.holds(index) {
            let has_budget = match self.waiting.line(shard).front() {
                Some(QueuedWork::Client(_)) => !self.context.budget.is_spent(),
                Some(QueuedWork::Forwarded { .. } | QueuedWork::Delegated(_)) => {
                    self.context.budget.has_room_for_others()
                }
                _ => true,
            };
            if !has_budget {
                if !self.context.budget.parked_left.contains(&shard) {
                    self.context.budget.parked_left.push(shard);
                }
                return;
            }
            match self.waiting.line(shard).pop_front() {
                None => break,
                Some(QueuedWork::Client(conn)) => {
                    self.run_waiting_command(conn);
                    self.context.spend_commands(1);
                }
                Some(QueuedWork::Forwarded { from, head: header, command }) => {
                    if !self.run_forwarded(from, &header, command.as_args()) {
                        let work = QueuedWork::Forwarded { from, head: header, command };
                        return self.waiting.line(shard).push_front(work);
                    }
                    self.context.spend_forwarded(1);
                }
                Some(QueuedWork::Delegated(delegation)) => {
                    super::delegation::run(self, delegation, &[shard])
                }
                Some(QueuedWork::Claim(claim)) => self.waiting.claims.push((shard, claim)),
                Some(QueuedWork::OverdueClaim) => self.grant_claims(Some(shard)),
                Some(QueuedWork::Forget { db, keys, waiter }) => {
                    self.waiting.unregister_waiter(&mut self.store, db, &keys, waiter);
                }
                Some(QueuedWork::Unwatch(keys)) => {
                    on_unwatch(&mut self.store, &mut self.waiting, keys)
                }
            }
            self.serve_blocked_clients();
        }
    }

    /// Runs the command that a client waits with, if its shards are held here now.
    pub(crate) fn run_waiting_command(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if matches!(connection.waiting, Waiting::Shard { .. })
            && let Waiting::Shard { command, .. } = self.waiting.leave(&mut connection)
        {
            let args = command.as_args();
            if self.replication.leadership.routes_by_slot() {
                self.check_and_admit(&mut connection, args);
            } else if let Ok(spec) = find_command(args)
                && self.recheck_admission(&mut connection, spec, args)
            {
                self.dispatch(&mut connection, spec, args);
            }
        }
        self.reschedule_connection(connection);
    }

    /// Runs all woken clients. Called after each command and each input; not reentrant.
    #[inline]
    pub(crate) fn run_ready(&mut self) {
        if self.waiting.has_woken() {
            self.drain_ready_queue();
        }
    }

    #[inline(never)]
    fn drain_ready_queue(&mut self) {
        loop {
            self.serve_blocked_clients();
            match self.waiting.next_woken() {
                Some(ReadyWork::Client(conn)) => self.resume_client(conn),
                Some(ReadyWork::Line(shard)) => self.run_shard_queue(shard),
                Some(ReadyWork::Trip(gather)) => self.on_borrowed(*gather),
                None => return,
            }
        }
    }

    /// Resumes a client if its reason to wait is gone.
    fn resume_client(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        match self.may_resume(&mut connection) {
            None => {}
            Some(false) => self.waiting.poll(&mut connection),
            Some(true) => match self.waiting.leave(&mut connection) {
                Waiting::Release { command }
                | Waiting::Lead { command }
                | Waiting::Pause { command }
                | Waiting::Tunnel { command: Some(command), .. } => {
                    self.check_and_admit(&mut connection, command.as_args());
                }
                Waiting::Login { command, .. } => {
                    connection.login.has_waited = true;
                    match connection.is_sentinel {
                        true => self.run_as_sentinel(&mut connection, command.as_args()),
                        false => self.check_and_admit(&mut connection, command.as_args()),
                    }
                }
                Waiting::Publishing(publications) => {
                    self.pubsub.send_publications(&mut self.context, publications)
                }
                _ => {}
            },
        }
        self.reschedule_connection(connection);
    }

    /// Whether a client resumes now, or in a later turn. `None`: it waits for an event of its own.
    fn may_resume(&self, connection: &mut Connection) -> Option<bool> {
        Some(match connection.waiting {
            Waiting::Login { until_ns, .. } if self.context.now.mono_ns < until_ns => return None,
            Waiting::Login { .. } | Waiting::Pause { .. } | Waiting::Lead { .. } => {
                !self.replication.are_commands_paused()
            }
            Waiting::Release { .. } => {
                !connection.has_unreleased(&self.store.released)
                    && !self.replication.are_commands_paused()
            }
            Waiting::Publishing(_) => {
                !connection.has_unreleased(&self.store.released) && !self.pubsub.is_full()
            }
            Waiting::Tunnel { .. } if connection.is_tunnel_ready() => !self.has_core_backpressure(),
            Waiting::Tunnel { until: TunnelWait::Local, .. } => false,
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
            } else if self.is_serve_budget_spent() && self.gatherings.is_running() {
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
    pub(crate) fn wake_blocked_client(&mut self, ticket: u64, shard: u16, may_leave: bool) -> bool {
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
            && let Err(obstacle) = check(self, Operation::Woken(&connection, spec, args))
            && let Some(command) = self.cancel_wait(&mut connection)
        {
            self.turn_away(&mut connection, (spec, command.as_args()), obstacle);
            self.reschedule_connection(connection);
            return false;
        }
        self.clients.connections.put_back(connection);
        true
    }

    /// Runs a blocked client's command again: its shards are held here. Where it finds nothing
    /// again, the client keeps its queue position.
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
            if needed.iter().any(|shard| !self.context.owns_shard(usize::from(*shard))) {
                self.hold_reply_for_owners(&mut connection);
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
                Outcome::Large => super::large::readmit_woken(self, &mut connection),
                Outcome::Blocked(_) | Outcome::Shared(_) => {}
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

    /// Ends a wait with a reply: on timeout, on success, or by CLIENT UNBLOCK.
    pub(crate) fn unblock_with_reply(&mut self, conn: ConnId, error: Option<&str>) -> bool {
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
        self.reschedule_connection(connection);
        true
    }

    /// Ends a wait without a reply. Returns a blocked command, with what is left of its time.
    pub(crate) fn cancel_wait(&mut self, connection: &mut Connection) -> Option<OwnedArgs> {
        let Core { context, store, replication, waiting, .. } = self;
        match waiting.leave(connection) {
            Waiting::Key(blocked) => {
                waiting.unregister_blocked(context, store, connection.db, &blocked);
                Some(with_rest(blocked.command, blocked.deadline_ns, context.now.mono_ns))
            }
            Waiting::Nodes(wait) => {
                cancel_node_wait(context, replication, &wait);
                Some(with_rest(wait.command, wait.deadline_ns, context.now.mono_ns))
            }
            _ => None,
        }
    }

    /// Whether a shard may be lent to another core's client: not during a trip or a hand-over.
    pub(super) fn may_lend(&self, shard: u16) -> bool {
        let handover = &self.replication.handover;
        self.context.owns_shard(usize::from(shard))
            && !self.gatherings.is_running()
            // Converting to a cluster waits for trips, which wait for these clients, so keep
            // lending.
            && (!handover.holds_commands() || handover.is_growing())
    }

    pub(super) fn lend_to_waiter(&mut self, id: u16, db: u16, key: &[u8], waiter: Waiter) {
        let Some(shard) = self.lend(id).into_message().pop() else { return };
        let (key, period) = (key.into(), self.replication.leadership.epoch());
        let message = Box::new(message::Loan { shard, db, key, waiter, period });
        self.context.outbox.send(waiter.core, Message::Lend(message));
    }

    /// Serves a blocked client with a shard lent by another core.
    pub(crate) fn on_lent_to_waiter(&mut self, message: message::Loan) {
        let message::Loan { shard, db, key, waiter, period } = message;
        let (id, loan) = (shard.id(), Loan::from_message(vec![shard]));
        if period != self.replication.leadership.epoch() {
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
        if gather.period == self.replication.leadership.epoch() {
            self.waiting.for_trip.push_back((conn, needed));
        }
    }

    pub(crate) fn expire_wait_timeouts(&mut self) {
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
            self.unblock_with_reply(conn, None);
        }
    }

    /// Handles a core's report of additional nodes that satisfy a WAIT or WAITAOF.
    pub(crate) fn on_wait_progress(
        &mut self,
        ticket: u64,
        nodes: &[NodeId],
        is_first_report: bool,
    ) {
        let Some(conn) = self.waiting.holder_of(ticket) else { return };
        let (local_node, has_log) = (NodeId(self.context.node.node), self.store.log.is_some());
        let Some(connection) = self.clients.connections.get_mut(conn) else { return };
        let Waiting::Nodes(wait) = &mut connection.waiting else { return };
        wait.acks.record(nodes, is_first_report);
        let (is_local_done, other_nodes) = wait.acks.count(local_node, wait.cores);
        let durable = is_local_done || !wait.args.aof || !has_log;
        if wait.acks.cores == wait.cores && durable && other_nodes >= wait.args.nodes {
            self.unblock_with_reply(conn, None);
        }
    }

    pub(crate) fn end_pause_if_over(&mut self) {
        if self.context.pause.is_on() && self.context.now.mono_ns >= self.context.pause.until_ns {
            self.end_pause();
        }
    }

    /// The pause is over: its clients resume in the order in which they came.
    pub(crate) fn end_pause(&mut self) {
        self.context.pause.end();
        self.readmit_waiting();
    }
}
