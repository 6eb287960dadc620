//! Client connection handling: accept, receive, backpressure, send and disconnect.

use base::config::output_limits::ClientClass;
use base::limits::{
    COMMANDS_PER_CLIENT_AND_TURN_MAX, LOG_QUEUED_BYTES_MAX, UNSENT_REPLY_BYTES_MAX,
    WAITING_QUERY_BYTES_MAX,
};
use base::machine::io::{ConnId, Output};
use base::placement::ShardSet;
use base::resp::parser::ProtocolError;
use engine::args::Args;
use engine::reply::Reply;
use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::log::LogWriter;

use crate::admin::transaction::unwatch_keys;
use crate::clients::ahead::{Ahead, Next, read_ahead};
use crate::clients::unread::{UNAUTHENTICATED, is_over};
use crate::clients::{note_received, note_sending};
use crate::connection::tunnel::Until;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::mesh::question::Question;
use crate::tunnel::upstream::end_upstream;

impl Core {
    pub(crate) fn on_received(&mut self, conn: ConnId, bytes: &[u8]) {
        let Some(mut connection) = self.clients.connections.take(conn) else {
            return self.on_upstream_received(conn, bytes);
        };
        if connection.bytes_in == 0 {
            self.clients.refuse_tls_hello(&self.context, &mut connection, bytes);
        }
        note_received(&mut self.context, &mut connection, bytes.len());
        if connection.closing || connection.sync.is_running {
            return self.clients.connections.put_back(connection);
        }
        let first = connection.query.is_empty() && !self.context.budget.crowded;
        if first && connection.may_run() && !self.is_pressed(&connection) {
            let used = self.run_commands(&mut connection, bytes);
            if used < bytes.len() {
                connection.keep(&bytes[used..]);
            }
        } else {
            connection.keep(bytes);
        }
        self.clients.bound_query(&mut self.context, &mut connection);
        self.settle(connection);
    }

    /// The runtime has received `count` bytes into a client's own buffer.
    pub(crate) fn on_filled(&mut self, conn: ConnId, buffer: Vec<u8>, count: usize) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        note_received(&mut self.context, &mut connection, count);
        connection.query.take_back(buffer);
        self.clients.bound_query(&mut self.context, &mut connection);
        self.settle(connection);
    }

    /// Runs what a connection has already sent, as far as it may now.
    pub(crate) fn run_query(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        connection.runnable = false;
        if connection.pieces.is_some() {
            self.run_piece(&mut connection);
        } else if connection.may_run() && !self.is_pressed(&connection) {
            let mut query = std::mem::take(&mut connection.query);
            if let Some(since_ns) = connection.queued_ns.take() {
                self.context.begin_waited(since_ns);
            }
            if query.len() >= self.context.settings.shared_bytes_min {
                query.run_shared(|block| {
                    self.store.shards.received = Some(block.clone());
                    let used = self.run_commands(&mut connection, block);
                    self.store.shards.received = None;
                    used
                });
            } else {
                query.consume(self.run_commands(&mut connection, query.as_slice()));
            }
            self.context.measures.end_waited();
            // The commands must not have added input, which restoring the buffer would overwrite.
            debug_assert!(connection.query.is_empty());
            connection.query = query;
        }
        self.settle(connection);
    }

    /// Returns a connection to the table, and schedules its pending commands, replies or close.
    pub(crate) fn settle(&mut self, mut connection: Box<Connection>) {
        let conn = connection.id;
        let has_rest = !connection.query.is_empty() && !connection.closing;
        let more = has_rest && connection.may_run() && !connection.needs_bytes;
        self.steer_receive(&mut connection, more);
        // Time spent waiting for the client to read does not count as queueing.
        connection.queued_ns = (more && !connection.must_read())
            .then(|| connection.queued_ns.unwrap_or(self.context.now.mono_ns));
        if connection.ended {
            self.end_session(&mut connection, more);
        }
        let send = !connection.dirty && (connection.replies.has_ready() || connection.closing);
        if send {
            connection.dirty = true;
        }
        let run = !connection.runnable
            && (more && !self.is_pressed(&connection) || connection.has_piece());
        if run {
            connection.runnable = true;
        }
        self.clients.connections.put_back(connection);
        if send {
            self.clients.dirty.push(conn);
        }
        if run {
            self.clients.runnable.push_back(conn);
        }
    }

    /// Applies backpressure to a client's socket. `more`: complete commands are ready to run.
    ///
    /// Receiving continues for a client that has unread replies or is blocked: it may write
    /// everything before reading, and a disconnect must be noticed. `client-query-buffer-limit`
    /// bounds the buffer.
    fn steer_receive(&mut self, connection: &mut Connection, more: bool) {
        let conn = connection.id;
        let pressed = self.is_pressed(connection) || !connection.may_run();
        // Complete commands are already queued, so receiving more would only use memory.
        let behind = more && connection.query.len() > WAITING_QUERY_BYTES_MAX;
        let kept_bytes_max = match self.context.auth.is_unauthenticated(connection) {
            true => WAITING_QUERY_BYTES_MAX,
            false => UNSENT_REPLY_BYTES_MAX,
        };
        let full = behind || pressed && connection.query.len() > kept_bytes_max;
        let goes_on_by_itself = !connection.must_read() && !connection.waits_for_others();
        if full && goes_on_by_itself {
            if !std::mem::replace(&mut connection.receive_paused, true) {
                self.context.outputs.push(Output::PauseReceive { conn });
            }
        } else if connection.receive_paused
            && (!goes_on_by_itself || !pressed || connection.query.is_empty())
        {
            // Resume now: a client with nothing left to run is not resumed later.
            connection.receive_paused = false;
            self.context.outputs.push(Output::ResumeReceive { conn });
        }
    }

    /// Handles end of input: runs the remaining commands, and closes after the last reply.
    fn end_session(&mut self, connection: &mut Connection, more: bool) {
        if connection.may_run() && (!more || is_planted(Fault::DropsAtEnd)) {
            match connection.is_tunnel_busy() {
                true => self.waiting.enter(connection, Waiting::next_for_tunnel(Until::Empty)),
                false => connection.closing = true,
            }
        }
        end_upstream(&mut self.context, connection);
    }

    pub(crate) fn run_runnable(&mut self) {
        for _ in 0..self.clients.runnable.len() {
            if self.context.budget.is_spent() {
                break;
            }
            let Some(conn) = self.clients.runnable.pop_front() else { break };
            self.run_query(conn);
        }
        self.context.budget.crowded =
            self.context.budget.is_spent() && !self.clients.runnable.is_empty();
    }

    /// Back-pressure: this client must read first, or the log must catch up.
    fn is_pressed(&mut self, connection: &Connection) -> bool {
        let core = self.is_core_pressed();
        if core {
            self.context.backpressure.note_stalled();
        }
        self.checkpoints.space.holds_clients |=
            core && self.checkpoints.waits_for_space(&self.context, &self.store);
        core || self.context.lifecycle.is_draining()
            || connection.replies.expects_many(|| self.clients.connections.has_room_for_pipelines())
            || connection.replies.is_owed_plenty()
            || connection.must_read()
            || connection.replies.expected_answers() > 0 && is_taken(Point::ClientSlow)
    }

    #[inline]
    pub(crate) fn is_core_pressed(&self) -> bool {
        let Core { context, store, memory, checkpoints, replication, .. } = self;
        let queued_bytes = store.log.as_ref().map_or(0, LogWriter::queued_bytes);
        context.backpressure.is_mesh_full()
            || memory.pressed
            || queued_bytes > LOG_QUEUED_BYTES_MAX
            || checkpoints.waits_for_space(context, store)
            || replication.holds_commands()
    }

    /// Runs the whole commands at the start of `bytes`; returns the bytes used.
    fn run_commands(&mut self, connection: &mut Connection, bytes: &[u8]) -> usize {
        let mut ahead = std::mem::take(&mut self.clients.ahead);
        let mut used = 0;
        let mut commands = 0;
        while used < bytes.len() && connection.may_run() {
            let enough =
                commands >= COMMANDS_PER_CLIENT_AND_TURN_MAX || self.context.budget.is_spent();
            if enough || self.is_pressed(connection) {
                break;
            }
            let rest = &bytes[used..];
            let (read, next) = read_ahead(&self.context, &self.store, connection, &mut ahead, rest);
            let run = self.run_ahead(connection, &ahead, rest);
            commands += run + 1;
            self.context.spend_commands(run + 1);
            if run < ahead.count() {
                used += ahead.start_of(run);
                connection.parser.reset();
                break;
            }
            used += read;
            match next {
                Next::More => {}
                // The parser keeps its partial state, whether or not the command may run later.
                Next::Incomplete => {
                    connection.needs_bytes = true;
                    break;
                }
                _ if !self.may_go_on(connection) => connection.parser.reset(),
                Next::Broken(_) if connection.is_tunnel_busy() => {
                    connection.parser.reset();
                    self.waiting.enter(connection, Waiting::next_for_tunnel(Until::Empty));
                }
                Next::Inline { consumed } => {
                    self.run_inline(connection);
                    used += consumed;
                }
                Next::Broken(ProtocolError(text)) => {
                    let (out, _) = connection.replies.begin();
                    let text = format!("ERR Protocol error: {text}");
                    Reply::new(out, connection.protocol).error(&text);
                    self.context.count_error(text.as_bytes());
                    connection.closing = true;
                    used = bytes.len();
                }
            }
        }
        self.clients.ahead = ahead;
        // CLIENT REPLY SKIP still applies to a command that is waiting.
        if connection.reply_mode == ReplyMode::Skipping && connection.may_run() {
            connection.reply_mode = ReplyMode::On;
        }
        used
    }

    /// Runs the commands read ahead, as long as the client's next may run; returns how many.
    fn run_ahead(&mut self, connection: &mut Connection, ahead: &Ahead, bytes: &[u8]) -> usize {
        for place in 0..ahead.count() {
            if self.context.budget.is_spent() || !self.may_go_on(connection) {
                return place;
            }
            let (args, _) = ahead.get(place, bytes);
            if let (Some(key), Some(place)) = (args.get(1), ahead.key_place(place)) {
                self.store.shards.know(key, place);
            }
            self.run_command(connection, args);
            self.store.shards.forget_known();
            self.run_ready();
        }
        ahead.count()
    }

    fn run_inline(&mut self, connection: &mut Connection) {
        let ranges = std::mem::take(&mut connection.parser.ranges);
        let words = std::mem::take(&mut connection.parser.inline_words);
        self.run_command(connection, Args::new(&words, &ranges));
        connection.parser.inline_words = words;
        connection.parser.ranges = ranges;
        connection.parser.reset();
        self.run_ready();
    }

    pub(super) fn may_go_on(&mut self, connection: &Connection) -> bool {
        connection.may_run() && !self.is_pressed(connection)
    }

    pub(crate) fn on_receive_ended(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else {
            return self.on_upstream_ended(conn);
        };
        connection.ended = true;
        match connection.waiting {
            Waiting::Nodes(ref wait) if !wait.is_for_others() => {}
            // As in Redis, a disconnect ends a wait. Earlier commands still complete.
            Waiting::Key(_) | Waiting::Nodes(_) | Waiting::Pause { .. } => {
                self.stop_waiting(&mut connection);
                connection.closing = true;
            }
            _ => {}
        }
        self.settle(connection);
    }

    /// Unblocks a disconnected client before this turn's cross-core messages are processed, so that
    /// a later push cannot serve it.
    pub(crate) fn stop_waiting_of_ended(&mut self, conn: ConnId) {
        let waits = |connection: &mut Connection| {
            matches!(connection.waiting, Waiting::Key(_) | Waiting::Pause { .. })
        };
        if self.clients.connections.get_mut(conn).is_some_and(waits) {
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
        let waits = !connection.query.is_empty();
        self.clients.connections.note(conn);
        self.clients.mark_dirty(conn);
        if waits {
            self.clients.mark_runnable(conn);
        }
    }

    pub(crate) fn close_connection(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else {
            return self.on_upstream_ended(conn);
        };
        self.tunnels.end_tunnel(&mut self.context, &mut connection);
        self.stop_waiting(&mut connection);
        self.unwatch_all(&mut connection);
        self.pubsub.defer_departure(&self.context, &mut connection);
        self.pubsub.forget_client(&mut self.context, &mut self.store.shards, &mut connection);
        let migrating = self.clients.migrations.forget(conn);
        unwatch_keys(&mut self.context, &mut self.store, &mut self.waiting, migrating);
        if let Some(transfer) = connection.sync.transfer.take() {
            super::sync::abandon(&mut self.context, transfer);
        }
        if let Some(id) = connection.export_id {
            self.store.abandon_export(&self.context, id);
            let ticket = self.context.next_ticket();
            self.context.ask_others(ticket, &Question::AbandonExport(id));
        }
        self.clients.connections.on_closed(&connection);
        self.context.outputs.push(Output::Close { conn });
    }

    /// Resumes clients once backpressure from the log and from other cores has ended.
    pub(crate) fn resume_pressed(&mut self) {
        if self.is_core_pressed() || !self.context.backpressure.take_stalled() {
            return;
        }
        self.checkpoints.space.holds_clients = false;
        let waiting: Vec<_> = self
            .clients
            .connections
            .iter()
            .filter(|connection| !connection.query.is_empty())
            .map(|connection| connection.id)
            .collect();
        for conn in waiting {
            self.clients.mark_runnable(conn);
        }
        // Also wake other cores' clients that are blocked on keys here.
        let own = (0..self.store.shards.count() as u16)
            .filter(|shard| self.context.is_home((*shard).into()));
        let own: ShardSet = own.collect();
        self.waiting.wake_keys(&self.store.shards, &own);
    }

    pub(crate) fn send_replies(&mut self) {
        if self.clients.dirty.is_empty() || self.replication.withholds_replies(&self.context) {
            return;
        }
        let mut dirty = self.clients.take_dirty();
        for conn in dirty.drain(..) {
            self.send_reply(conn);
        }
        // A connection that was closed may have let others go on: they send in the next turn.
        dirty.append(&mut self.clients.dirty);
        self.clients.dirty = dirty;
    }

    fn send_reply(&mut self, conn: ConnId) {
        if self.close_if_unread(conn) {
            return;
        }
        let released = &self.store.released;
        let Some(connection) = self.clients.connections.get_mut(conn) else { return };
        connection.dirty = false;
        connection.replies.open(|shard| released[usize::from(shard)]);
        if connection.sync.is_running {
            return super::sync::on_replies(self, conn);
        }
        if connection.awaits_shards() && !connection.replies.is_ready_plenty() {
            // More replies are imminent, so batch them into one send.
            return;
        }
        if let Some(bytes) = connection.replies.take_ready() {
            if connection.unheard {
                return self.on_sent(conn, bytes);
            }
            let await_sent = note_sending(&mut self.context, connection, bytes.len());
            self.clients.connections.note(conn);
            self.context.outputs.push(Output::Send { conn, bytes, await_sent });
        } else if let Some(bytes) = connection.replies.take_spliced().map(Box::new) {
            if connection.unheard {
                return self.on_sent(conn, bytes.buffer);
            }
            let await_sent = note_sending(&mut self.context, connection, bytes.len());
            self.clients.connections.note(conn);
            self.context.outputs.push(Output::SendSpliced { conn, bytes, await_sent });
        } else if connection.closing && connection.replies.is_empty() {
            match connection.farewell.take() {
                Some(text) => {
                    connection.replies.begin().0.extend_from_slice(text);
                    self.send_reply(conn);
                }
                None => self.close_connection(conn),
            }
        }
    }

    /// CLIENT KILL. For a proxied client, the follower is asked to disconnect it. If replies are
    /// pending, the proxy connection is cut instead, which also disconnects the client.
    pub(crate) fn kill_connection(&mut self, conn: ConnId) {
        // A follower keeps an idle client whose tunnel just closes, so it must be told. The client
        // may be idle even though the send of its last reply is not confirmed here yet.
        const DRAINED_BYTES_MAX: usize = 64 << 10;
        let told = |c: &Connection| {
            c.is_tunnelled()
                && !c.replies.has_held()
                && c.replies.unsent_bytes() <= DRAINED_BYTES_MAX
        };
        match self.clients.connections.take(conn) {
            Some(mut connection) if told(&connection) => {
                self.stop_waiting(&mut connection);

                connection.closing = true;
                self.settle(connection);
            }
            // The messages of a script or transaction that has run are still published.
            Some(mut connection)
                if matches!(connection.waiting, Waiting::Publishing(_) | Waiting::Delegation)
                    && !connection.replies.is_sending() =>
            {
                (connection.closing, connection.unheard) = (true, true);
                self.settle(connection);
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
                let waits = !matches!(c.waiting, Waiting::Nothing) || is_owed || c.is_subscribed();
                !waits && !c.monitors() && !c.is_tunnelled() && !c.is_tunnel_busy()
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
        let share = config.maxmemory_clients.share_bytes(config.maxmemory_bytes, config.cores);
        let Some(share_bytes) = share.filter(|bytes| connections.bytes() > *bytes) else { return };
        let evictable = connections.iter().filter(|connection| !connection.no_evict);
        let mut by_size: Vec<_> = evictable.map(|c| (c.noted_bytes, c.id, c.peer)).collect();
        by_size.sort_unstable();
        while self.clients.connections.bytes() > share_bytes
            && let Some((_, conn, peer)) = by_size.pop()
        {
            self.context.stats.clients_evicted += 1;
            self.clients.tell_of_closed(&self.context, peer, "maxmemory-clients reached");
            self.close_connection(conn);
        }
    }

    /// Whether any soft output buffer limit needs periodic checks.
    pub(crate) fn watches_unread(&self) -> bool {
        let soft = |class| self.context.config.output_limits.of(class).soft_bytes > 0;
        soft(ClientClass::Normal)
            || soft(ClientClass::Pubsub)
                && (self.pubsub.has_subscribers() || self.pubsub.observes_commands)
    }

    /// Disconnects a client over its output buffer limit. Returns whether it did.
    #[inline]
    pub(crate) fn close_if_unread(&mut self, conn: ConnId) -> bool {
        let Some(connection) = self.clients.connections.get_mut(conn) else { return false };
        let class = match connection.subscriptions.is_some() || connection.listening.is_streamed {
            false => ClientClass::Normal,
            true => ClientClass::Pubsub,
        };
        let (limit, why) = match !self.context.auth.is_unauthenticated(connection) {
            true => {
                (self.context.config.output_limits.of(class), "client-output-buffer-limit reached")
            }
            false => (UNAUTHENTICATED, "output buffer limit exceeded before authentication"),
        };
        if !limit.is_set() || !is_over(connection, limit, self.context.now.mono_ns) {
            return false;
        }
        let client = connection.peer;
        self.context.stats.output_limits_hit += 1;
        self.clients.tell_of_closed(&self.context, client, why);
        self.close_connection(conn);
        true
    }

    /// Looks for clients that have been over the soft limit for too long.
    pub(crate) fn close_unread_clients(&mut self) {
        if !self.watches_unread() {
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
            self.close_if_unread(conn);
        }
    }
}
