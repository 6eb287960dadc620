//! Client connection handling: accept, receive, backpressure, send and disconnect.
//!
//! A tunnelled client is one that a follower proxies to this node. An upstream is this node's proxy
//! connection to the leader. A turn is one event loop iteration.

use base::config::output_limits::ClientClass;
use base::limits::{
    COMMANDS_AHEAD_MAX, COMMANDS_PER_CLIENT_AND_TURN_MAX, LOG_QUEUED_BYTES_MAX,
    SCATTER_LEADING_COMMANDS_MAX, UNSENT_REPLY_BYTES_MAX, WAITING_QUERY_BYTES_MAX,
};
use base::machine::io::{ConnId, Output};
use base::placement::ShardSet;
use base::resp::parser::ProtocolError;
use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::table::find_command;
use engine::reply::Reply;
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::log::LogWriter;

use super::oversized::{EARLY_REFUSAL_BYTES_MIN, skip_refused};
use crate::admin::permissions::is_permitted;
use crate::admin::transaction::unwatch_keys;
use crate::clients::note_received;
use crate::clients::read_ahead::{Next, ReadAhead, read_ahead, with_inline_args};
use crate::clients::unread::{UNAUTHENTICATED_LIMIT, exceeds_output_limit};
use crate::connection::departure::Departure;
use crate::connection::tunnel::TunnelWait;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::mesh::routing::fan_out::CoreRequest;
use crate::metrics::counters::Counter;
use crate::pubsub::log::expect_subscribers;
use crate::routes::tunnel::upstream::half_close_upstream;

impl Core {
    pub(crate) fn on_received(&mut self, conn: ConnId, bytes: &[u8]) {
        let Some(mut connection) = self.clients.connections.take(conn) else {
            return self.on_upstream_received(conn, bytes);
        };
        if connection.bytes_in == 0 {
            self.clients.refuse_tls_hello(&self.context, &mut connection, bytes);
        }
        note_received(&mut self.context, &mut connection, bytes.len());
        if connection.closing || connection.ended || connection.sync.is_running {
            return self.clients.connections.put_back(connection);
        }
        if self.replication.leadership.is_single_leader() && !connection.is_tunnelled() {
            let bytes_max = self.context.kept_input_bytes_max();
            connection.keep_for_deposition(bytes, bytes_max, self.context.now.mono_ns);
        }
        let threshold = self.context.config.client_move_threshold;
        if connection.replies.affinity.is_due(threshold, connection.commands_total) {
            crate::routes::client_move::offer(self, &mut connection, bytes);
        }
        let has_no_backlog = connection.query.is_empty() && !self.context.budget.crowded;
        if has_no_backlog && connection.may_run() && !self.has_backpressure(&connection) {
            let used_bytes = self.run_commands(&mut connection, bytes);
            if used_bytes < bytes.len() {
                connection.keep(&bytes[used_bytes..]);
            }
        } else {
            connection.keep(bytes);
        }
        self.clients.enforce_query_limit(&mut self.context, &mut connection);
        self.reschedule_connection(connection);
    }

    /// The runtime has received `count` bytes into a client's own buffer.
    pub(crate) fn on_buffer_filled(&mut self, conn: ConnId, buffer: Vec<u8>, count: usize) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        note_received(&mut self.context, &mut connection, count);
        let bytes_max = self.context.kept_input_bytes_max();
        connection.replies.kept.append(&buffer[buffer.len() - count..], bytes_max);
        connection.query.take_back(buffer);
        self.clients.enforce_query_limit(&mut self.context, &mut connection);
        self.reschedule_connection(connection);
    }

    /// Runs what a connection has already sent, as far as it may now.
    pub(super) fn run_buffered_input(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        connection.runnable = false;
        if connection.pieces.is_some() {
            self.run_piece(&mut connection);
        } else if connection.may_run() && !self.has_backpressure(&connection) {
            let mut query = std::mem::take(&mut connection.query);
            if let Some(since_ns) = connection.queued_ns.take() {
                self.context.begin_delayed_commands(since_ns);
            }
            if query.len() >= self.context.settings.shared_bytes_min {
                query.run_shared(|block| {
                    self.store.shards.received = Some(block.clone());
                    let used_bytes = self.run_commands(&mut connection, block);
                    self.store.shards.received = None;
                    used_bytes
                });
            } else {
                query.consume(self.run_commands(&mut connection, query.as_slice()));
            }
            self.context.measures.end_waited();
            // The commands must not have added input, which restoring the buffer would overwrite.
            debug_assert!(connection.query.is_empty());
            connection.query = query;
        }
        self.reschedule_connection(connection);
    }

    /// Returns a connection to the table, and schedules its pending commands, replies or close.
    pub(crate) fn reschedule_connection(&mut self, mut connection: Box<Connection>) {
        let conn = connection.id;
        if connection.departure == Departure::AtBoundary {
            connection.cut_at_boundary(self.context.settings.shared_bytes_min);
        }
        let has_input = !connection.query.is_empty() && !connection.closing;
        let has_commands = has_input && connection.may_run() && !connection.needs_bytes;
        self.update_receive_pause(&mut connection, has_commands);
        // Time spent waiting for the client to read does not count as queueing.
        connection.queued_ns = (has_commands && !connection.must_read())
            .then(|| connection.queued_ns.unwrap_or(self.context.now.mono_ns));
        if connection.ended {
            self.handle_end_of_input(&mut connection, has_commands);
        }
        let should_send =
            !connection.dirty && (connection.replies.has_ready() || connection.closing);
        if should_send {
            connection.dirty = true;
        }
        let should_run = !connection.runnable
            && (has_commands && !self.has_backpressure(&connection) || connection.has_piece());
        if should_run {
            connection.runnable = true;
        }
        self.clients.connections.put_back(connection);
        if should_send {
            self.clients.dirty.push(conn);
        }
        if should_run {
            self.clients.runnable.push_back(conn);
        }
    }

    /// Applies backpressure to a client's socket. `has_commands`: some are ready to run.
    ///
    /// Receiving continues for a client that has unread replies or is blocked: it may write
    /// everything before reading, and a disconnect must be noticed. `client-query-buffer-limit`
    /// bounds the buffer.
    fn update_receive_pause(&mut self, connection: &mut Connection, has_commands: bool) {
        let conn = connection.id;
        let is_stalled = self.has_backpressure(connection) || !connection.may_run();
        // Complete commands are already queued, so receiving more would only use memory. One long
        // command that has just arrived is no backlog.
        let has_backlog = has_commands
            && connection.query.len() > WAITING_QUERY_BYTES_MAX + connection.parser.bytes_wanted();
        let kept_bytes_max = match self.context.auth.is_unauthenticated(connection) {
            true => WAITING_QUERY_BYTES_MAX,
            false => UNSENT_REPLY_BYTES_MAX,
        };
        let is_full = has_backlog || is_stalled && connection.query.len() > kept_bytes_max;
        let resumes_unaided = !connection.must_read() && !connection.waits_for_others();
        if is_full && resumes_unaided {
            if !std::mem::replace(&mut connection.receive_paused, true) {
                self.context.outputs.push(Output::PauseReceive { conn });
            }
        } else if connection.receive_paused
            && (!resumes_unaided || !is_stalled || connection.query.is_empty())
        {
            // Resume now: a client with nothing left to run is not resumed later.
            connection.receive_paused = false;
            self.context.outputs.push(Output::ResumeReceive { conn });
        }
    }

    /// Handles end of input: runs the remaining commands, and closes after the last reply.
    fn handle_end_of_input(&mut self, connection: &mut Connection, has_commands: bool) {
        if matches!(connection.waiting, Waiting::Rate { .. }) {
            self.drop_delayed_commands(connection);
        }
        if connection.may_run() && (!has_commands || Fault::DropsAtEnd.is_injected()) {
            match connection.is_tunnel_busy() {
                true => self.waiting.enter(connection, Waiting::next_for_tunnel(TunnelWait::Empty)),
                false => connection.closing = true,
            }
        }
        half_close_upstream(&mut self.context, connection);
    }

    pub(crate) fn run_runnable_clients(&mut self) {
        for _ in 0..self.clients.runnable.len() {
            if self.context.budget.is_spent() {
                break;
            }
            let Some(conn) = self.clients.runnable.pop_front() else { break };
            self.run_buffered_input(conn);
        }
        self.context.budget.crowded =
            self.context.budget.is_spent() && !self.clients.runnable.is_empty();
    }

    /// Back-pressure: this client must read first, or the log must catch up.
    #[inline(always)]
    fn has_backpressure(&mut self, connection: &Connection) -> bool {
        if self.has_core_backpressure() {
            self.record_core_stall();
            return true;
        }
        self.context.lifecycle.is_draining()
            || connection.replies.expects_many(|| self.clients.connections.has_room_for_pipelines())
            || connection.replies.is_owed_plenty()
            || connection.must_read()
            || connection.replies.expected_answers() > 0 && takes_rare_path(Point::ClientSlow)
    }

    #[cold]
    fn record_core_stall(&mut self) {
        self.context.backpressure.mark_stalled();
        self.checkpoints.space.are_clients_paused |=
            self.checkpoints.waits_for_space(&self.context, &self.store);
    }

    #[inline(always)]
    pub(crate) fn has_core_backpressure(&self) -> bool {
        let Core { context, store, memory, checkpoints, replication, .. } = self;
        let queued_bytes = store.log.as_ref().map_or(0, LogWriter::queued_bytes);
        context.backpressure.is_mesh_full()
            || memory.pressed
            || queued_bytes > LOG_QUEUED_BYTES_MAX
            || checkpoints.waits_for_space(context, store)
            || replication.are_commands_paused()
    }

    /// Runs the whole commands at the start of `bytes`; returns the bytes used.
    fn run_commands(&mut self, connection: &mut Connection, bytes: &[u8]) -> usize {
        let mut ahead = std::mem::take(&mut self.clients.ahead);
        let mut used_bytes = 0;
        let mut commands = 0;
        self.forget_durable_writes(connection);
        // The commands that may run here before the expected scatter begins.
        let mut leading_commands =
            match std::mem::take(&mut connection.replies.order.expects_scatter) {
                true => SCATTER_LEADING_COMMANDS_MAX,
                false => 0,
            };
        while used_bytes < bytes.len() && connection.may_run() {
            let is_budget_spent =
                commands >= COMMANDS_PER_CLIENT_AND_TURN_MAX || self.context.budget.is_spent();
            if is_budget_spent || self.has_backpressure(connection) {
                break;
            }
            if connection.skipper.is_some() {
                used_bytes += skip_refused(connection, &bytes[used_bytes..]);
                match connection.skipper {
                    Some(_) => break,
                    None => continue,
                }
            }
            let rest = &bytes[used_bytes..];
            let expects_scatter = leading_commands > 0;
            leading_commands -= usize::from(expects_scatter);
            let input = (rest, if expects_scatter { 1 } else { COMMANDS_AHEAD_MAX });
            let (parsed_bytes, next) =
                read_ahead(&self.context, &self.store, connection, &mut ahead, input);
            let mut last_shard_start = 0;
            if expects_scatter && parsed_bytes < rest.len() && self.orders_commands() {
                last_shard_start = 1;
                connection.replies.order.has_writes_ahead = self.orders_writes();
            } else if ahead.count() > 1
                && !self.context.owns_all_shards()
                && connection.scope.is_none()
                && self.orders_commands()
            {
                last_shard_start = ahead.last_shard_start();
                connection.replies.order.has_writes_ahead = last_shard_start > 0
                    && self.orders_writes()
                    && ahead.writes_to_several_shards(rest);
            }
            let executed = self.run_parsed_commands(connection, &ahead, rest, last_shard_start);
            let order = &mut connection.replies.order;
            order.has_writes_ahead = false;
            order.has_other_shard_ahead &= matches!(connection.waiting, Waiting::Order { .. });
            commands += executed + 1;
            self.context.spend_commands(executed + 1);
            if executed < ahead.count() {
                if matches!(connection.waiting, Waiting::Load { .. }) {
                    crate::routes::cold::read_ahead(
                        self,
                        connection.db,
                        (executed..ahead.count()).map(|at| ahead.get(at, rest).0),
                    );
                }
                used_bytes += ahead.start_of(executed);
                connection.parser.reset();
                break;
            }
            used_bytes += parsed_bytes;
            match next {
                Next::More => {}
                Next::Incomplete
                    if connection.parser.bytes_wanted() >= EARLY_REFUSAL_BYTES_MIN
                        && self.refuse_oversized(connection, &bytes[used_bytes..]) => {}
                // The parser keeps its partial state, whether or not the command may run later.
                Next::Incomplete => {
                    connection.needs_bytes = true;
                    break;
                }
                _ if !self.may_continue(connection) => connection.parser.reset(),
                Next::Broken(_) if connection.is_tunnel_busy() => {
                    connection.parser.reset();
                    self.waiting.enter(connection, Waiting::next_for_tunnel(TunnelWait::Empty));
                }
                Next::Inline { consumed } => {
                    with_inline_args(connection, |client, args| self.run_command(client, args));
                    self.run_ready();
                    used_bytes += consumed;
                }
                Next::Broken(ProtocolError(text)) => {
                    let (out, _) = connection.replies.begin();
                    let text = format!("ERR Protocol error: {text}");
                    Reply::new(out, connection.protocol).error(&text);
                    self.context.count_error(text.as_bytes());
                    connection.closing = true;
                    used_bytes = bytes.len();
                }
            }
        }
        self.clients.ahead = ahead;
        // CLIENT REPLY SKIP still applies to a command that is waiting.
        if connection.reply_mode == ReplyMode::Skipping && connection.may_run() {
            connection.reply_mode = ReplyMode::On;
        }
        used_bytes
    }

    /// Runs the commands read ahead, as long as the client's next may run; returns how many. The
    /// commands before `last_shard_start` are followed by one on another shard.
    fn run_parsed_commands(
        &mut self,
        connection: &mut Connection,
        ahead: &ReadAhead,
        bytes: &[u8],
        last_shard_start: usize,
    ) -> usize {
        for position in 0..ahead.count() {
            let (args, _) = ahead.get(position, bytes);
            if self.context.budget.is_spent()
                || !self.may_continue(connection) && !self.resume_publisher(connection, args)
            {
                return position;
            }
            if let (Some(key), Some(position)) = (args.get(1), ahead.key_place(position)) {
                self.store.shards.know(key, position);
            }
            connection.replies.order.has_other_shard_ahead = position < last_shard_start;
            self.run_command(connection, args);
            self.store.shards.forget_known();
            self.run_ready();
        }
        ahead.count()
    }

    /// Lets a publisher go on if it waits only so that the events of later writes cannot overtake
    /// its message, and its next command is another message. Returns whether it did.
    #[cold]
    fn resume_publisher(&mut self, connection: &mut Connection, next: Args<'_>) -> bool {
        let may_resume = matches!(connection.waiting, Waiting::Publishing)
            && !connection.closing
            && self.pubsub.has_room_for(connection)
            && !self.has_backpressure(connection)
            && find_command(next).is_ok_and(|spec| {
                matches!(spec.run, Run::Server(ServerCommand::Publish))
                    && spec.arity_fits(next.len())
                    && is_permitted(connection, spec, next, connection.db)
            });
        if may_resume {
            self.waiting.leave(connection);
        }
        may_resume
    }

    #[inline(always)]
    pub(crate) fn may_continue(&mut self, connection: &Connection) -> bool {
        connection.may_run() && !self.has_backpressure(connection)
    }

    pub(crate) fn on_receive_ended(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else {
            return self.on_upstream_ended(conn);
        };
        connection.ended = true;
        if connection.departure == Departure::Lingering {
            connection.departure = Departure::Stays;
        }
        match connection.waiting {
            Waiting::Nodes(ref wait) if !wait.is_for_others() => {}
            Waiting::Pause { .. } if self.context.pause.ends_ns().is_none() => {}
            // As in Redis, a disconnect ends a wait. Earlier commands still complete.
            Waiting::Key(_) | Waiting::Nodes(_) | Waiting::Pause { .. } => {
                self.cancel_wait(&mut connection);
                connection.closing = true;
            }
            _ => {}
        }
        self.reschedule_connection(connection);
    }

    /// Unblocks a disconnected client before this turn's cross-core messages are processed, so that
    /// a later push cannot serve it.
    pub(crate) fn unblock_disconnected(&mut self, conn: ConnId) {
        let is_waiting = |connection: &mut Connection| {
            matches!(connection.waiting, Waiting::Key(_) | Waiting::Pause { .. })
        };
        if self.clients.connections.get_mut(conn).is_some_and(is_waiting) {
            self.on_receive_ended(conn);
        }
    }

    /// After a failed send, complete commands still run, as after a half-close.
    pub(crate) fn on_send_failed(&mut self, conn: ConnId) {
        match self.clients.connections.get_mut(conn) {
            Some(connection) if !connection.is_tunnelled() => {
                connection.unheard = true;
                self.on_sent(conn, Vec::new());
                self.on_receive_ended(conn);
            }
            _ => self.close_connection(conn),
        }
    }

    pub(crate) fn on_sent(&mut self, conn: ConnId, buffer: Vec<u8>) {
        let Some(connection) = self.clients.connections.get_mut(conn) else {
            return self.tunnels.on_upstream_sent(&mut self.clients, conn);
        };
        connection.replies.on_sent(buffer);
        let has_input = !connection.query.is_empty();
        self.clients.connections.note(conn);
        self.clients.mark_dirty(conn);
        if has_input {
            self.clients.mark_runnable(conn);
        }
    }

    /// Closes a connection without sending its replies. If commands that have run may still publish
    /// messages, the connection stays until they have, but runs and sends nothing more. A tunnel
    /// also stays until its commands have ended, so that a fence can wait for their outcomes.
    pub(crate) fn close_connection(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else {
            return self.on_upstream_ended(conn);
        };
        self.pubsub.publish_due(&mut self.context, &self.store, &mut connection);
        let is_away = matches!(connection.waiting, Waiting::Delegation | Waiting::Scatter { .. });
        let is_awaited = connection.is_tunnelled()
            && self.replication.leadership.is_single_leader()
            && (connection.has_unreleased(&self.store.released)
                || connection.has_running_command());
        if !is_away && !is_awaited && connection.messages.is_empty() {
            return self.close_at_once(connection);
        }
        if !connection.waiting.is_running() {
            self.cancel_wait(&mut connection);
        }
        (connection.is_dropped, connection.closing, connection.unheard) = (true, true, true);
        // The end of its wait must be able to schedule it again.
        connection.dirty = false;
        self.clients.connections.put_back(connection);
    }

    /// At the end of a leader epoch, no write that a dropped connection waits for is released here.
    pub(crate) fn close_dropped_connections(&mut self) {
        let dropped = self.clients.connections.iter().filter(|it| it.is_dropped).map(|it| it.id);
        for conn in Vec::from_iter(dropped) {
            if let Some(connection) = self.clients.connections.take(conn) {
                self.close_at_once(connection);
            }
        }
    }

    /// Closes a connection, and drops the messages that it holds.
    pub(crate) fn close_at_once(&mut self, mut connection: Box<Connection>) {
        let conn = connection.id;
        self.tunnels.end_tunnel(&mut self.context, &mut connection);
        self.cancel_wait(&mut connection);
        self.unwatch_all(&mut connection);
        self.pubsub.drop_held(&mut connection);
        if connection.is_tunnelled() && connection.is_subscribed() {
            expect_subscribers(&self.context);
        }
        self.pubsub.defer_unsubscribe(&self.context, &mut connection);
        self.pubsub.remove_client(&mut self.context, &mut self.store.shards, &mut connection);
        let migrating = self.clients.migrations.forget(conn);
        unwatch_keys(&mut self.context, &mut self.store, &mut self.waiting, migrating);
        if let Some(transfer) = connection.sync.transfer.take() {
            super::sync::abandon_transfer(&mut self.context, transfer);
        }
        if let Some(id) = connection.export_id {
            self.store.abandon_export(&self.context, id);
            let ticket = self.context.next_ticket();
            self.context.request_from_other_cores(ticket, &CoreRequest::AbandonExport(id));
        }
        connection.report_load();
        self.clients.connections.on_closed(&connection);
        self.context.outputs.push(Output::Close { conn });
    }

    /// Resumes clients once backpressure from the log and from other cores has ended.
    pub(crate) fn resume_stalled_clients(&mut self) {
        if !self.context.backpressure.take_stalled() {
            return;
        }
        if self.has_core_backpressure() {
            return self.context.backpressure.mark_stalled();
        }
        self.checkpoints.space.are_clients_paused = false;
        let stalled: Vec<_> = self
            .clients
            .connections
            .iter()
            .filter(|connection| !connection.query.is_empty())
            .map(|connection| connection.id)
            .collect();
        for conn in stalled {
            self.clients.mark_runnable(conn);
        }
        // Also wake other cores' clients that are blocked on keys here.
        let local_shards = (0..self.store.shards.count() as u16)
            .filter(|shard| self.context.owns_shard((*shard).into()));
        let local_shards: ShardSet = local_shards.collect();
        self.waiting.wake_keys(&self.store.shards, &local_shards);
    }

    /// CLIENT KILL. For a proxied client, the follower is asked to disconnect it. If the follower
    /// has stopped reading, the proxy connection is cut instead.
    pub(crate) fn kill_connection(&mut self, conn: ConnId) {
        // A follower keeps a client whose tunnel just closes, so it must be told.
        const DRAINED_BYTES_MAX: usize = 64 << 10;
        let can_notify_follower =
            |c: &Connection| c.is_tunnelled() && c.replies.unsent_bytes() <= DRAINED_BYTES_MAX;
        match self.clients.connections.take(conn) {
            Some(mut connection) if can_notify_follower(&connection) => {
                self.cancel_wait(&mut connection);

                connection.closing = true;
                self.reschedule_connection(connection);
            }
            Some(connection) => {
                self.clients.connections.put_back(connection);
                self.close_connection(conn);
            }
            None => {}
        }
    }

    /// Disconnects clients that have been idle for `timeout`.
    pub(crate) fn close_idle_clients(&mut self) {
        self.clients.refuse_idle_reserved(&mut self.context);
        if self.context.config.timeout_s == 0 {
            return;
        }
        let limit_ns = self.context.config.timeout_s.saturating_mul(1_000_000_000);
        let now_ns = self.context.now.mono_ns;
        let idle: Vec<_> = self
            .clients
            .connections
            .iter()
            // Proxied clients are timed out by their own node.
            .filter(|c| {
                let is_owed = c.replies.has_held() || c.runnable;
                let is_waiting =
                    !matches!(c.waiting, Waiting::Nothing) || is_owed || c.is_subscribed();
                !is_waiting && !c.monitors() && !c.is_tunnelled() && !c.is_tunnel_busy()
            })
            .filter(|c| now_ns.saturating_sub(c.last_active_ns.max(c.taken_ns)) > limit_ns)
            .map(|c| c.id)
            .collect();
        for conn in idle {
            self.close_connection(conn);
        }
    }

    /// `maxmemory-clients`: disconnects the largest clients until the others fit.
    pub(crate) fn evict_clients(&mut self) {
        let (config, connections) = (&self.context.config, &self.clients.connections);
        // While some cores are inactive, the others have more than their share of the clients.
        let served = (connections.served(), connections.served_by_node());
        let is_crowded = self.context.active_cores().count() < config.cores
            && served.0 * config.cores > served.1;
        let part = if is_crowded { (served.0, served.1.max(served.0)) } else { (1, config.cores) };
        let share = config.maxmemory_clients.share_bytes(config.maxmemory_bytes, part);
        if let Some(share_bytes) = share.filter(|bytes| connections.bytes() > *bytes) {
            self.evict_largest_clients(share_bytes, "maxmemory-clients reached");
        }
    }

    #[cold]
    pub(super) fn evict_largest_clients(&mut self, share_bytes: usize, reason: &'static str) {
        // A dropped connection is about to free its memory.
        let dropped = self.clients.connections.iter().filter(|it| it.is_dropped);
        let mut bytes =
            self.clients.connections.bytes() - dropped.map(|it| it.noted_bytes).sum::<usize>();
        let evictable = self.clients.connections.iter().filter(|it| !it.no_evict && !it.is_dropped);
        let mut by_size: Vec<_> = evictable.map(|c| (c.noted_bytes, c.id, c.peer)).collect();
        by_size.sort_unstable();
        while bytes > share_bytes
            && let Some((client_bytes, conn, peer)) = by_size.pop()
        {
            bytes -= client_bytes;
            self.context.counters.add(Counter::ClientsEvicted, 1);
            self.clients.log_disconnection(&self.context, peer, reason);
            self.close_connection(conn);
        }
    }

    /// Whether any soft output buffer limit needs periodic checks.
    pub(crate) fn has_soft_output_limit(&self) -> bool {
        let has_soft_limit = |class| self.context.config.output_limits.of(class).soft_bytes > 0;
        has_soft_limit(ClientClass::Normal)
            || has_soft_limit(ClientClass::Pubsub)
                && (self.pubsub.has_subscribers() || self.pubsub.observes_commands)
    }

    /// Disconnects a client over its output buffer limit. Returns whether it did.
    #[inline]
    pub(super) fn enforce_output_limit(&mut self, conn: ConnId) -> bool {
        let Some(connection) = self.clients.connections.get_mut(conn) else { return false };
        let class = match connection.subscriptions.is_some() || connection.listening.is_streamed {
            false => ClientClass::Normal,
            true => ClientClass::Pubsub,
        };
        let (limit, reason) = match !self.context.auth.is_unauthenticated(connection) {
            true => {
                (self.context.config.output_limits.of(class), "client-output-buffer-limit reached")
            }
            false => (UNAUTHENTICATED_LIMIT, "output buffer limit exceeded before authentication"),
        };
        if !limit.is_set()
            || connection.is_dropped
            || !exceeds_output_limit(connection, limit, self.context.now.mono_ns)
        {
            return false;
        }
        let client = connection.peer;
        self.context.counters.add(Counter::OutputLimitsHit, 1);
        self.clients.log_disconnection(&self.context, client, reason);
        self.close_connection(conn);
        true
    }

    /// Looks for clients that have been over the soft limit for too long.
    pub(crate) fn enforce_soft_output_limits(&mut self) {
        if !self.has_soft_output_limit() {
            return;
        }
        let clients: Vec<ConnId> = self
            .clients
            .connections
            .iter()
            .filter(|connection| connection.soft_limit_since_ns.is_some())
            .map(|connection| connection.id)
            .collect();
        for conn in clients {
            self.enforce_output_limit(conn);
        }
    }
}
