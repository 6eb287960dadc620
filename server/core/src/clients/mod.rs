//! The clients of a core. Nothing here runs a command.
//!
//! - [`table`]: their connections. [`read_ahead`]: pipeline prefetch. [`unread`]: output limits.
//! - [`waiting_room`]: suspended clients. [`blocking`]: clients blocked on keys.
//! - [`migrations`]: MIGRATE in progress. [`listings`]: CLIENT LIST in progress.
//! - `reserve`: connections beyond `maxclients`, for administrators.

pub mod blocking;
pub(crate) mod forwards;
pub(crate) mod listings;
pub(crate) mod migrations;
pub(crate) mod read_ahead;
pub(crate) mod reserve;
pub mod table;
pub mod unread;
pub(crate) mod waiting_room;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use base::limits::SENDS_PER_TURN_MAX;
use base::machine::host::Host;
use base::machine::io::ConnId;
use base::machine::tls::{HELLO_BEGIN, TLS_AT_PLAIN_PORT};
use read_ahead::ReadAhead;
use table::Connections;

use crate::connection::Connection;
use crate::connection::departure::Departure;
use crate::connection::query::QueryBuffer;
use crate::connection::session::SessionChange;
use crate::connection::watched::Watched;
use crate::context::Context;
use crate::metrics::counters::Counter;
use crate::metrics::slowlog::SlowCommand;

#[derive(Default)]
pub struct Clients {
    pub connections: Connections,
    /// Connections with something to send, and with commands to run.
    pub dirty: Vec<ConnId>,
    pub runnable: VecDeque<ConnId>,
    /// The number of entries at the front of `dirty` left over from earlier turns.
    pub backlog: usize,
    /// Ended watches that are still to be removed from their shards.
    pub ended_watches: Vec<Watched>,
    /// CLIENT LIST requests in progress. The first advances by one batch per turn.
    pub listings: VecDeque<listings::Listing>,
    /// The commands of the client that is served now.
    pub ahead: ReadAhead,
    pub migrations: migrations::Migrations,
    client_counter: u64,
}

impl Clients {
    pub(crate) fn new(host: &dyn Host) -> Clients {
        Clients {
            connections: Connections::new(Arc::clone(&host.node().client_counts)),
            ..Clients::default()
        }
    }

    /// Adds a SLOWLOG entry for a client's command that ran on another core.
    pub(crate) fn on_remote_slow_command(
        &mut self,
        context: &mut Context,
        conn: ConnId,
        slow: SlowCommand,
    ) {
        if let Some(connection) = self.connections.get_mut(conn) {
            context.log_slow(connection, slow);
        }
    }

    /// Logs that a client was disconnected, and why.
    pub(crate) fn log_disconnection(
        &mut self,
        context: &Context,
        client: SocketAddr,
        reason: &'static str,
    ) {
        if self.connections.told_of.admits((client, reason), context.now.mono_ns) {
            let suppressed = self.connections.told_of.take_left_out();
            tracing::warn!(%client, suppressed, "client disconnected: {reason}");
        }
    }

    /// Rejects a TLS handshake on a plaintext port, which would hang. `bytes` is the first input.
    #[cold]
    pub(crate) fn refuse_tls_hello(
        &mut self,
        context: &Context,
        connection: &mut Connection,
        bytes: &[u8],
    ) {
        if bytes.starts_with(&HELLO_BEGIN) && !connection.is_tunnelled() {
            self.log_disconnection(context, connection.peer, TLS_AT_PLAIN_PORT);
            connection.reply(|reply| reply.error(format!("ERR {TLS_AT_PLAIN_PORT}")));
            connection.closing = true;
            connection.dirty = true;
            self.dirty.push(connection.id);
        }
    }

    /// CLIENT ID. Unique across cores, which interleave their ids, and across nodes, whose ranges
    /// are 2^40 apart. So a client keeps its id wherever its commands run.
    pub(crate) fn next_client_id(&mut self, context: &Context) -> u64 {
        self.client_counter += 1;
        let node =
            if context.config.cluster.is_some() { context.node.node & NODES_MASK } else { 0 };
        (node << NODE_SHIFT)
            + (self.client_counter - 1) * context.config.cores as u64
            + u64::from(context.id)
            + 1
    }

    pub(crate) fn on_accepted(
        &mut self,
        context: &mut Context,
        conn: ConnId,
        peer: SocketAddr,
        local: SocketAddr,
    ) {
        context.counters.add(Counter::ConnectionsReceived, 1);
        let client_id = self.next_client_id(context);
        let login = context.initial_login();
        let mut connection = Connection::new(conn, client_id, peer, local, login, context.now);
        connection.is_sentinel = context.config.discovery.is_sentinel_port(local.port());
        if !context.is_active_core() {
            connection.replies.affinity.relocate_at(Some(base::limits::RELOCATION_COMMANDS));
        } else if context.active_cores().count() < context.config.cores {
            connection.replies.affinity.is_gathered = context.config.client_move_threshold > 0;
        }
        if context
            .config
            .all_ports_of_cores()
            .any(|local_scope| local_scope == (context.id, local.port()))
        {
            let local_scope = context.local_shards();
            connection
                .change_session(SessionChange::Scope(Some((local_scope.start, local_scope.end))));
        }
        connection.login.is_proven |=
            connection.is_sentinel && !context.config.discovery.sentinel_auth;
        connection.update_meter();
        let is_full = !self.connections.try_admit(context.clients_max());
        let is_protected = context.config.is_closed_to(&context.auth.users, peer.ip());
        let is_stopping = context.lifecycle.is_draining()
            || context.client_drain.refuses_clients && !connection.is_sentinel;
        let is_barred = is_protected || is_stopping;
        if is_full && !is_barred && !connection.is_sentinel && self.make_room_in_reserve(context) {
            self.connections.reserved.push(conn);
            return self.connections.insert(connection);
        }
        let is_refused = is_full || is_barred;
        if is_refused {
            context.counters.add(Counter::ConnectionsRefused, 1);
            connection.closing = true;
        }
        // A stopping server closes silently, since a "max clients" error would mislead operators.
        if is_full && !is_stopping {
            connection.reply(|reply| reply.error(reserve::TOO_MANY_CLIENTS));
        } else if is_protected && !is_stopping {
            context.audit("connection-refused", |line| {
                line.text("client", peer.to_string()).text("reason", "protected-mode")
            });
            connection.replies.begin().0.extend_from_slice(PROTECTED_MODE_ERROR);
        }
        self.connections.insert(connection);
        if is_refused {
            self.mark_dirty(conn);
        }
    }

    /// Schedules a connection for sending at the end of this event loop iteration.
    pub(crate) fn mark_dirty(&mut self, id: ConnId) {
        if let Some(connection) = self.connections.get_mut(id)
            && !connection.dirty
        {
            connection.dirty = true;
            self.dirty.push(id);
        }
    }

    pub(crate) fn mark_runnable(&mut self, id: ConnId) {
        if let Some(connection) = self.connections.get_mut(id)
            && !connection.runnable
        {
            connection.runnable = true;
            self.runnable.push_back(id);
        }
    }

    /// Records that a client is reading its output. Peer links and proxy connections are ignored.
    pub(crate) fn on_sent_part(&mut self, context: &Context, conn: ConnId) {
        if let Some(connection) = self.connections.get_mut(conn) {
            connection.taken_ns = context.now.mono_ns;
        }
    }

    /// Takes the connections to send to in this turn. A large fan-out is spread over several turns,
    /// and new replies do not wait for all of it.
    #[inline]
    pub(crate) fn take_dirty(&mut self) -> Vec<ConnId> {
        let backlog = std::mem::take(&mut self.backlog).min(self.dirty.len());
        if self.dirty.len() <= SENDS_PER_TURN_MAX {
            return std::mem::take(&mut self.dirty);
        }
        let (connections, mut sends) = (&mut self.connections, 0);
        let newly_dirty = self.dirty.extract_if(backlog.., |conn| {
            // A connection without pending output does not count as a send.
            let is_done = connections.get_mut(*conn).is_none_or(|it| it.replies.is_empty());
            sends += usize::from(!is_done);
            is_done || sends <= SENDS_PER_TURN_MAX
        });
        let mut to_send: Vec<ConnId> = newly_dirty.collect();
        to_send.extend(self.dirty.drain(..backlog.min(SENDS_PER_TURN_MAX)));
        self.backlog = self.dirty.len();
        to_send
    }

    /// Enforces `client-query-buffer-limit`.
    #[inline]
    pub(crate) fn enforce_query_limit(
        &mut self,
        context: &mut Context,
        connection: &mut Connection,
    ) {
        if connection.query_bytes() > context.config.query_bytes_max() {
            context.counters.add(Counter::QueryLimitsHit, 1);
            self.log_disconnection(context, connection.peer, "client-query-buffer-limit reached");
            connection.closing = true;
            connection.query = QueryBuffer::default();
        }
    }

    pub(crate) fn has_pending_replies(&mut self, conn: ConnId) -> bool {
        self.connections.get_mut(conn).is_some_and(|c| c.replies.expected_answers() > 0)
    }
}

/// Updates the statistics and idle time of a client that has sent `bytes` bytes.
#[inline]
pub(crate) fn note_received(context: &mut Context, connection: &mut Connection, bytes: usize) {
    context.counters.add(Counter::BytesIn, bytes as u64);
    context.counters.add(Counter::Receives, 1);
    connection.bytes_in += bytes as u64;
    context.polling.on_request(context.now.mono_ns);
    // What one turn receives has arrived together.
    if std::mem::replace(&mut connection.last_active_ns, context.now.mono_ns) != context.now.mono_ns
    {
        connection.replies.has_overlapping_requests = connection.has_unfinished_requests();
        if connection.replies.order.retryable_error.is_some()
            && !connection.replies.has_overlapping_requests
            && connection.query.is_empty()
        {
            // These bytes begin another pipeline.
            connection.replies.order.retryable_error = None;
        }
    }
    connection.needs_bytes = false;
}

/// Records a send to a client. Returns whether the core needs a completion event, because more
/// output or work is pending.
#[inline]
pub(crate) fn note_sending(
    context: &mut Context,
    connection: &mut Connection,
    bytes: usize,
) -> bool {
    connection.bytes_out += bytes as u64;
    connection.taken_ns = context.now.mono_ns;
    context.counters.add(Counter::BytesOut, bytes as u64);
    context.counters.add(Counter::Sends, 1);
    context.polling.on_reply(context.now.mono_ns);
    if connection.departure != Departure::Stays {
        connection.cut_after_reply(context.settings.shared_bytes_min);
    }
    connection.closing
        || connection.ended
        || context.lifecycle.is_draining()
        || connection.replies.has_held()
        || !connection.query.is_empty()
}

/// Client ids stay below 2^53, so that a double represents them exactly.
const NODE_SHIFT: u32 = 40;

const NODES_MASK: u64 = (1 << 13) - 1;

/// Uses the same error code as Redis.
const PROTECTED_MODE_ERROR: &[u8] =
    b"-DENIED No password is set, and protected-mode is on: clients are accepted from this \
      machine only. From there run CONFIG SET requirepass, or start the server again with \
      --protected-mode no if the network itself is closed.\r\n";
