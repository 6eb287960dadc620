//! A proxied client's connection to the leader: connecting, sending, failure and reconnecting.
//!
//! Commands are sent after the leader's hello. If the connection then breaks, their outcome is
//! unknown and the client is disconnected, unless only reads were in flight. Those get an error and
//! no retry, since a command that crashed one leader must not crash the next. A leader that hands
//! over reports that the rest did not run, and the rest is resent to its successor.

use base::limits::{
    TUNNEL_DRAIN_NS_MAX, TUNNEL_FAREWELL_NS_MAX, TUNNEL_PRIMARY_NS_MAX, TUNNEL_SEND_BYTES_MAX,
    UNSENT_REPLY_BYTES_MAX,
};
use base::machine::io::{ConnId, Output};
use replication::buggify::{self, Point};
use replication::fault::{Fault, is_planted};
use replication::link::hello::HELLO_BYTES;

use super::follower::refuse_passed;
use super::session::{session_of, write_client, write_end};
use super::{ATTEMPTS_FROM, Tunnels};
use crate::clients::Clients;
use crate::clients::waiting_room::WaitingRoom;
use crate::connection::tunnel::scanner::What;
use crate::connection::tunnel::words::{
    CLOSE_LETTER, GO_ON_LETTER, PUSH_LETTER, RESOLVED_LETTER, SUBSCRIBED_LETTER, TARGETED_LETTER,
    UNSUBSCRIBED_LETTER, write_command, write_mode,
};
use crate::connection::tunnel::{Tunnel, Until, Upstream};
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::lead::Serving;

const NO_PRIMARY: &str = "CLUSTERDOWN No primary was found in time. The command did not run; \
                          use READONLY to read this node's copy";

const PRIMARY_LOST: &str = "CLUSTERDOWN The primary was lost while this command read from it. It \
                            was not retried";

impl Tunnels {
    /// Advances a tunnel's state machine.
    pub(crate) fn tend(
        &mut self,
        context: &mut Context,
        replication: &Replication,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        let leader = match replication.leadership.serving() {
            Serving::AsReplica(leader) => leader,
            Serving::Waits => None,
            Serving::Everything => return self.retire_tunnel(context, waiting, connection),
        };
        let Some(tunnel) = &mut connection.tunnel else { return };
        tunnel.marked = false;
        let waits = leader.is_none() || tunnel.failures > 0;
        if connection.ended && waits && tunnel.queue.will_wait_for_key() {
            // A blocked client has disconnected or half-closed. End the wait, as the leader would.
            return self.close_behind(context, waiting, connection);
        }
        tunnel.queue.begin_wait(context.now.mono_ns);
        if let Upstream::Open { node, .. } | Upstream::Greeting { node, .. } = tunnel.upstream {
            // A cache must not outlive its leader, even where this node knows of no other.
            let strays = leader.map_or(tunnel.listens.any(), |leader| leader != node);
            if !strays {
                tunnel.strays_since_ns = None;
            } else if !self.await_farewell(context, waiting, connection) {
                return;
            }
        }
        self.await_primary(context, waiting, connection);
        let Some(tunnel) = &mut connection.tunnel else { return };
        let now_ns = context.now.mono_ns;
        match tunnel.upstream {
            Upstream::None if replication.holds_new_tunnels(context) => {}
            // No new connection is opened during shutdown.
            Upstream::None if !tunnel.queue.is_empty() && !context.lifecycle.is_draining() => {
                let Some((leader, address)) =
                    leader.and_then(|node| Some((node, replication.links.address_of(node)?)))
                else {
                    return;
                };
                if now_ns < tunnel.retry_ns {
                    return self.note_wake(tunnel.retry_ns);
                }
                if !self.greetings.admits(connection.id, tunnel, leader) {
                    return;
                }
                self.last_attempt += 1;
                let attempt = ATTEMPTS_FROM + self.last_attempt;
                tunnel.upstream = Upstream::Connecting { attempt };
                self.attempts.insert(attempt, (connection.id, leader));
                context.outputs.push(Output::Connect { attempt, address });
            }
            Upstream::Greeting { conn, .. } => send_upstream(context, tunnel, conn, false),
            Upstream::Open { conn, .. }
                if !context.lifecycle.is_draining() || tunnel.queue.is_under_way() =>
            {
                send_upstream(context, tunnel, conn, true);
            }
            Upstream::None | Upstream::Connecting { .. } | Upstream::Open { .. } => {}
        }
    }

    /// Enforces the timeout for finding a leader.
    fn await_primary(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        let now_ns = context.now.mono_ns;
        let Some(tunnel) = &mut connection.tunnel else { return };
        if tunnel.queue.is_empty() || matches!(tunnel.upstream, Upstream::Open { .. }) {
            tunnel.waits_since_ns = None;
            return;
        }
        self.greetings.excuse_wait(tunnel);
        let until_ns = *tunnel.waits_since_ns.get_or_insert(now_ns) + TUNNEL_PRIMARY_NS_MAX;
        if now_ns < until_ns {
            return self.note_wake(until_ns);
        }
        tunnel.waits_since_ns = None;
        refuse_passed(context, connection, NO_PRIMARY);
        // Abandon a handshake that is still pending, so that it can be retried.
        self.leave_upstream(context, waiting, connection, true);
    }

    /// Waits for a former leader's last replies. Returns false once the commands, and perhaps the
    /// client, are given up.
    fn await_farewell(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) -> bool {
        let now_ns = context.now.mono_ns;
        let Some(tunnel) = &mut connection.tunnel else { return false };
        if !tunnel.queue.is_under_way() {
            self.leave_upstream(context, waiting, connection, true);
            return true;
        }
        let until_ns = *tunnel.strays_since_ns.get_or_insert(now_ns) + TUNNEL_FAREWELL_NS_MAX;
        if now_ns < until_ns {
            self.note_wake(until_ns);
            return true;
        }
        self.leave_upstream(context, waiting, connection, false);
        connection.tunnel.is_some()
    }

    /// This node now leads: runs the client's commands locally, after the old leader has answered.
    fn retire_tunnel(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        // A postponed command must not overtake those that were passed on before it.
        if connection.is_tunnel_busy()
            && let Some(command) = connection.waiting.postponed().cloned()
        {
            waiting.leave(connection);
            waiting
                .enter(connection, Waiting::Tunnel { command: Some(command), until: Until::Empty });
        }
        let Some(tunnel) = &connection.tunnel else { return };
        if tunnel.queue.is_under_way() {
            if matches!(connection.waiting, Waiting::Nothing) {
                waiting.enter(connection, Waiting::next_for_tunnel(Until::Empty));
            }
            self.await_farewell(context, waiting, connection);
            if connection.tunnel.as_ref().is_none_or(|tunnel| tunnel.queue.is_under_way()) {
                return;
            }
        } else {
            self.leave_upstream(context, waiting, connection, true);
        }
        let Some(tunnel) = &mut connection.tunnel else { return };
        tunnel.queue.shorten_wait(context.now.mono_ns);
        let mut text = tunnel.queue.unroll();
        let next = match std::mem::take(&mut connection.waiting) {
            Waiting::Tunnel { command, .. } => command,
            other => {
                connection.waiting = other;
                None
            }
        };
        if !tunnel.queue.is_empty() || next.is_some() {
            connection.replays.push(match is_planted(Fault::WaitingQueued) {
                true => None,
                false => connection.transaction.take(),
            });
            text.extend_from_slice(&session_of(connection));
            let skips = connection.reply_mode == ReplyMode::Skipping;
            if skips {
                write_mode(&mut text, false);
            } else {
                write_end(&mut text, connection.reply_mode);
            }
            if let Some(command) = next {
                write_command(&mut text, command.as_args().iter_from(0));
            }
            if skips {
                write_end(&mut text, ReplyMode::On);
            }
            connection.reply_mode = ReplyMode::On;
            text.extend_from_slice(connection.query.as_slice());
            connection.query = text.into();
            connection.parser.reset();
            connection.needs_bytes = false;
        }
        self.end_tunnel(context, connection);
    }

    pub(crate) fn read_upstream(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        bytes: &[u8],
    ) {
        let welcome;
        let mut bytes = bytes;
        if let Some(tunnel) = &mut connection.tunnel
            && let Upstream::Greeting { conn, node, .. } = tunnel.upstream
        {
            match tunnel.read_welcome(bytes) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    tracing::warn!(
                        node = node.0,
                        "the leader rejected a forwarded client: {error}"
                    );
                    return self.leave_upstream(context, waiting, connection, true);
                }
            }
            tunnel.upstream = Upstream::Open { conn, node };
            welcome = std::mem::take(&mut tunnel.welcome);
            bytes = &welcome[HELLO_BYTES..];
            let mut preface = std::mem::take(&mut tunnel.preface);
            write_client(&mut preface, connection, context.now);
            let Some(tunnel) = &mut connection.tunnel else { return };
            preface.extend_from_slice(tunnel.queue.session());
            tunnel.preface = preface;
        }
        while !bytes.is_empty() && self.read_one(context, waiting, connection, &mut bytes) {}
    }

    /// Processes one unit of the leader's output. Returns false to stop reading.
    fn read_one(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        bytes: &mut &[u8],
    ) -> bool {
        let Some(tunnel) = &mut connection.tunnel else { return false };
        let (used, what) = tunnel.scanner.scan(bytes);
        let (piece, rest) = bytes.split_at(used);
        *bytes = rest;
        let (out, _) = connection.replies.begin();
        match what {
            What::Part | What::Reply { .. } if !tunnel.queue.on_piece(piece, out) => {
                // An unsolicited reply is the leader's reason for refusing the connection.
                out.extend_from_slice(piece);
                self.close_behind(context, waiting, connection);
                return false;
            }
            What::Part => {}
            What::Reply { array } => {
                tunnel.note_answered();
                tunnel.session_changes.extend(tunnel.queue.on_reply_end(array, out));
            }
            What::Push if !tunnel.scanner.is_between() => tunnel.message.extend_from_slice(piece),
            What::Inner(Some(RESOLVED_LETTER)) => tunnel.is_resolving = true,
            What::Push if tunnel.is_resolving => tunnel.finish_resolving(piece),
            What::Push => {
                out.append(&mut std::mem::take(&mut tunnel.message));
                out.extend_from_slice(piece);
                if !connection.subscribed_upstream {
                    // This may be one of several confirmations, which a retry must not duplicate.
                    tunnel.queue.note_begun();
                }
            }
            What::Inner(None | Some(PUSH_LETTER)) => {}
            What::Inner(Some(TARGETED_LETTER)) => tunnel.listens.is_target = true,
            What::Inner(Some(letter @ (SUBSCRIBED_LETTER | UNSUBSCRIBED_LETTER)))
                if tunnel.queue.is_asked() =>
            {
                tunnel.note_answered();
                tunnel.queue.on_reply_end(false, out);
                connection.subscribed_upstream = letter == SUBSCRIBED_LETTER;
            }
            What::Inner(Some(GO_ON_LETTER)) => {
                self.leave_upstream(context, waiting, connection, true);
                return false;
            }
            What::Inner(Some(CLOSE_LETTER)) if tunnel.has_done_all() => {
                self.leave_upstream(context, waiting, connection, true);
                return false;
            }
            What::Inner(Some(CLOSE_LETTER)) => {
                self.close_behind(context, waiting, connection);
                return false;
            }
            What::Inner(Some(_)) | What::Broken => {
                tracing::error!("cannot parse replies from the leader");
                self.leave_upstream(context, waiting, connection, false);
                return false;
            }
        }
        true
    }

    /// Disconnects the client after its buffered replies are sent.
    fn close_behind(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        self.end_tunnel(context, connection);
        waiting.leave(connection);
        connection.closing = true;
    }

    /// Backpressure: stops reading from the leader while the client has too many unread replies.
    pub(crate) fn pause_upstream(&mut self, context: &mut Context, connection: &mut Connection) {
        if connection.replies.unsent_bytes() <= UNSENT_REPLY_BYTES_MAX {
            return;
        }
        let Some(tunnel) = &mut connection.tunnel else { return };
        if let Some(conn) = tunnel.upstream.conn()
            && !std::mem::replace(&mut tunnel.paused, true)
        {
            context.outputs.push(Output::PauseReceive { conn });
            self.paused.push(connection.id);
        }
    }

    pub(crate) fn on_upstream_sent(&mut self, clients: &mut Clients, conn: ConnId) {
        let Some(client) = self.by_upstream.get(&conn).copied() else { return };
        if let Some(connection) = clients.connections.get_mut(client)
            && let Some(tunnel) = &mut connection.tunnel
        {
            tunnel.sending = false;
            if !std::mem::replace(&mut tunnel.marked, true) {
                self.dirty.push(client);
            }
        }
    }

    /// Closes the connection to the leader. `told`: unanswered commands are known not to have run.
    pub(crate) fn leave_upstream(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        told: bool,
    ) {
        let Some(tunnel) = &mut connection.tunnel else { return };
        self.close(&tunnel.upstream, &mut context.outputs);
        let under_way = tunnel.queue.is_under_way();
        let sure = told || !under_way || is_planted(Fault::TunnelRepeats);
        let has_listened = tunnel.listens.any() && tunnel.node().is_some();
        tunnel.forget_upstream();
        if connection.subscribed_upstream || has_listened && !is_planted(Fault::CacheOutlivesLeader)
        {
            tracing::info!(
                client = %connection.peer,
                "subscriber disconnected: the leader changed"
            );
            return self.close_behind(context, waiting, connection);
        }
        let Some(tunnel) = &mut connection.tunnel else { return };
        if !sure && !tunnel.queue.may_repeat() {
            tracing::warn!(
                client = %connection.peer,
                "client disconnected: the leader was lost, and the outcome of its commands is \
                 unknown"
            );
            return self.close_behind(context, waiting, connection);
        }
        if !sure {
            tunnel.queue.give_up_reads(PRIMARY_LOST);
        }
        connection.watch_lost |= tunnel.queue.rewind();
        tunnel.put_off(context.now.mono_ns);
    }

    /// RESET: ends the client's subscriptions at the leader. No command may be in flight.
    pub(crate) fn unsubscribe_upstream(
        &mut self,
        context: &mut Context,
        connection: &mut Connection,
    ) {
        if std::mem::take(&mut connection.subscribed_upstream) || connection.listens_upstream() {
            self.end_tunnel(context, connection);
        }
    }

    pub(crate) fn end_tunnel(&mut self, context: &mut Context, connection: &mut Connection) {
        let Some(tunnel) = connection.tunnel.take() else { return };
        self.clients.remove(&connection.id);
        self.close(&tunnel.upstream, &mut context.outputs);
    }

    /// Whether shutdown should still wait, briefly, for replies from the leader.
    pub(crate) fn awaits_upstream(&mut self, context: &Context, clients: &Clients) -> bool {
        let now_ns = context.now.mono_ns;
        let until_ns = *self.drained_by_ns.get_or_insert(now_ns + TUNNEL_DRAIN_NS_MAX);
        let awaits = now_ns < until_ns
            && clients.connections.iter().any(|connection| {
                let queue = connection.tunnel.as_ref().map(|tunnel| &tunnel.queue);
                queue.is_some_and(|queue| queue.is_under_way() && !queue.has_blocking())
            });
        if awaits {
            self.note_wake(until_ns);
        }
        awaits
    }
}

/// Passes a client's half-close on to the leader after its commands, which may be blocked or paused
/// there. Remaining commands use a new connection later, unless they depend on this one.
pub(crate) fn end_upstream(context: &mut Context, connection: &mut Connection) {
    let Waiting::Tunnel { command, .. } = &connection.waiting else { return };
    let more = command.is_some() || !connection.query.is_empty();
    let hears = connection.hears_upstream();
    let Some(tunnel) = &mut connection.tunnel else { return };
    if let Upstream::Open { conn, .. } = tunnel.upstream
        && !tunnel.queue.is_empty()
        && tunnel.queue.is_sent()
        && !(more && (hears || tunnel.queue.binds_connection()))
        && !std::mem::replace(&mut tunnel.ended, true)
    {
        context.outputs.push(Output::EndSend { conn });
    }
}

/// One send at a time.
fn send_upstream(context: &mut Context, tunnel: &mut Tunnel, conn: ConnId, commands: bool) {
    if tunnel.sending {
        return;
    }
    let mut bytes = std::mem::take(&mut tunnel.preface);
    if commands {
        tunnel.queue.shorten_wait(context.now.mono_ns);
        let most = buggify::limit(Point::TunnelSendsLittle, TUNNEL_SEND_BYTES_MAX, 1);
        let more = tunnel.queue.take_unsent(most);
        if bytes.is_empty() { bytes = more } else { bytes.extend_from_slice(&more) }
    }
    if !bytes.is_empty() {
        tunnel.sending = true;
        let await_sent = commands && !tunnel.queue.is_sent();
        context.outputs.push(Output::Send { conn, bytes, await_sent });
    }
}

/// Resumes reading from the leader if possible. Returns whether the client is no longer paused.
pub(crate) fn resume_upstream(
    context: &mut Context,
    clients: &mut Clients,
    client: ConnId,
) -> bool {
    let Some(connection) = clients.connections.get_mut(client) else { return true };
    let unsent_bytes = connection.replies.unsent_bytes();
    let Some(tunnel) = &mut connection.tunnel else { return true };
    if !tunnel.paused {
        return true;
    }
    if unsent_bytes > UNSENT_REPLY_BYTES_MAX {
        return false;
    }
    tunnel.paused = false;
    if let Some(conn) = tunnel.upstream.conn() {
        context.outputs.push(Output::ResumeReceive { conn });
    }
    true
}

impl Tunnels {
    pub(super) fn close<M, L>(&mut self, upstream: &Upstream, outputs: &mut Vec<Output<M, L>>) {
        if let Upstream::Connecting { attempt } = upstream {
            self.attempts.remove(attempt);
        }
        if let Some(conn) = upstream.conn() {
            self.by_upstream.remove(&conn);
            outputs.push(Output::Close { conn });
        }
    }
}
