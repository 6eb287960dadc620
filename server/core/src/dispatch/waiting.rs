//! Resumes waiting clients, and ends waits.

use base::limits::HOUSEKEEPING_PERIOD_NS;
use base::machine::io::ConnId;
use engine::args::OwnedArgs;
use engine::command::table::find_command;
use replication::group::NodeId;

use crate::admin::transaction::on_unwatch;
use crate::admin::wait::{cancel_node_wait, end_node_wait};
use crate::clients::waiting_room::{QueuedWork, ReadyWork};
use crate::connection::Connection;
use crate::connection::timeout::with_rest;
use crate::connection::tunnel::TunnelWait;
use crate::connection::waiting::Waiting;
use crate::core::Core;

impl Core {
    /// Runs a returned shard's queue, until the shard leaves again or the turn's budget is spent.
    pub(crate) fn run_shard_queue(&mut self, shard: u16) {
        let index = usize::from(shard);
        if !super::admission::spread::reject_unservable(self, shard) {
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
                    self.run_forwarded(from, &header, command.as_args());
                    self.context.spend_forwarded(1);
                }
                Some(QueuedWork::Delegated(delegation)) => {
                    crate::routes::delegation::run(self, delegation, &[shard])
                }
                Some(QueuedWork::OrderCheck(check)) => self.confirm_order(check),
                Some(QueuedWork::Messages) => self.log_submissions(),
                Some(QueuedWork::Claim(claim)) => self.waiting.claims.push((shard, claim)),
                Some(work @ QueuedWork::ApplyThrough(index)) => {
                    if !crate::routes::follower_read::shards::advance(self, shard, index) {
                        return self.waiting.line(shard).push_front(work);
                    }
                }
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
    pub(super) fn run_waiting_command(&mut self, conn: ConnId) {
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
                | Waiting::Load { command }
                | Waiting::Pause { command }
                | Waiting::Rate { command, .. }
                | Waiting::Tunnel { command: Some(command), .. } => {
                    self.check_and_admit(&mut connection, command.as_args());
                }
                Waiting::Order { command, .. } => {
                    self.check_and_admit(&mut connection, command.as_args());
                    connection.replies.order.has_other_shard_ahead = false;
                }
                Waiting::Login { command, .. } => {
                    connection.login.has_waited = true;
                    match connection.is_sentinel {
                        true => self.run_as_sentinel(&mut connection, command.as_args()),
                        false => self.check_and_admit(&mut connection, command.as_args()),
                    }
                }
                _ => {}
            },
        }
        self.reschedule_connection(connection);
    }

    /// Whether a client resumes now, or in a later turn. `None`: it waits for an event of its own.
    fn may_resume(&self, connection: &mut Connection) -> Option<bool> {
        // What has arrived during a delay belongs to the delayed pipeline.
        if matches!(connection.waiting, Waiting::Rate { .. }) {
            connection.meter.booked_bytes_in = connection.bytes_in;
        }
        Some(match connection.waiting {
            Waiting::Login { until_ns, .. } if self.context.now.mono_ns < until_ns => return None,
            Waiting::Rate { until_ns, rate, .. }
                if self.context.now.mono_ns < until_ns
                    && rate == connection.meter.limits.rate_max =>
            {
                return None;
            }
            Waiting::Order { .. } if connection.replies.order.forwarded_shard.is_some() => {
                return None;
            }
            Waiting::Login { .. }
            | Waiting::Rate { .. }
            | Waiting::Order { .. }
            | Waiting::Pause { .. }
            | Waiting::Lead { .. }
            | Waiting::Load { .. } => !self.replication.are_commands_paused(),
            Waiting::Release { .. } => {
                !connection.has_unreleased(&self.store.released)
                    && connection.messages.is_empty()
                    && !self.replication.are_commands_paused()
            }
            Waiting::Publishing => {
                connection.messages.is_empty() && !self.pubsub.delays_publisher(connection)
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
                match engine::command::series::read::without_block(blocked.command.as_args()) {
                    Some(command) if error.is_none() => {
                        waiting.unregister_blocked(context, store, connection.db, &blocked);
                        waiting.enter(&mut connection, Waiting::Release { command });
                    }
                    _ => waiting.end_key_wait(context, store, &mut connection, &blocked, error),
                }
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
            Waiting::Rate { rate, .. } => {
                connection.login.account.refund(rate);
                None
            }
            _ => None,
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
        if !self.context.pause.is_on() {
            return;
        }
        let now_ns = self.context.now.mono_ns;
        if self.context.pause.ends_ns().is_some_and(|until_ns| now_ns >= until_ns) {
            self.end_pause();
        }
        self.expire_final_cut(now_ns);
    }

    /// CLIENT PAUSE is over: its clients resume in the order in which they came.
    pub(crate) fn end_pause(&mut self) {
        self.context.pause.end();
        self.readmit_waiting();
    }
}
