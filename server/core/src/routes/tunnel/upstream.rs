//! A tunnel (a proxied client's connection to the leader): connecting, sending and reconnecting.
//!
//! Commands are sent after the leader's hello. If the connection then breaks, reads are repeated,
//! and writes wait for the log to show their outcome (`doubt`). A leader that hands over reports
//! that the rest did not run, and the rest is resent to its successor.
//!
//! While the leader is unknown or silent, nothing is sent to it, and every command has a deadline.

use base::limits::{
    TUNNEL_DRAIN_NS_MAX, TUNNEL_FAREWELL_NS_MAX, TUNNEL_PRIMARY_NS_MAX, TUNNEL_RETRY_NS_MIN,
    TUNNEL_SEND_BYTES_MAX,
};
use base::machine::io::{ConnId, Output};
use faults::Fault;
use replication::buggify::{self, Point};
use replication::group::NodeId;

use super::follower::fail_proxied_commands;
use super::session::write_end;
use super::state::ATTEMPTS_FROM;
use super::state::Tunnels;
use crate::clients::Clients;
use crate::clients::waiting_room::WaitingRoom;
use crate::connection::tunnel::queue::settlement::DoubtCause;
use crate::connection::tunnel::queue::write_queued;
use crate::connection::tunnel::words::{write_command, write_mode};
use crate::connection::tunnel::{Tunnel, TunnelWait, Upstream};
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::context::Context;
use crate::mesh::lead::SilentLeader;
use crate::metrics::counters::Counter;
use crate::pubsub::pushes::write_invalidation;
use crate::replica::Replication;
use crate::replica::lead::Serving;

const NO_LEADER_ERROR: &str = "CLUSTERDOWN No primary was found in time. The command did not run; \
                          use READONLY to read this node's copy";

impl Tunnels {
    /// Advances a tunnel's state machine.
    pub(crate) fn drive_tunnel(
        &mut self,
        context: &mut Context,
        replication: &Replication,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        // A deposed leader's client has a tunnel already if it listens.
        if connection.replies.kept.is_frozen {
            return;
        }
        let silent = replication.leadership.silent_leader;
        let leader = match replication.leadership.serving() {
            Serving::AsReplica(leader) => leader,
            Serving::Waits => None,
            Serving::Everything => return self.retire_tunnel(context, waiting, connection, silent),
        };
        let Some(tunnel) = &mut connection.tunnel else { return };
        tunnel.is_scheduled = false;
        tunnel.is_retiring = false;
        let has_no_leader = leader.is_none() || tunnel.failures > 0;
        if connection.ended && has_no_leader && tunnel.queue.will_wait_for_key() {
            // A blocked client has disconnected or half-closed. End the wait, as the leader would.
            return self.close_after_replies(context, waiting, connection);
        }
        tunnel.queue.begin_wait(context.now.mono_ns);
        if let Upstream::Open { node, .. } | Upstream::Handshaking { node, .. } = tunnel.upstream {
            // A client-side cache needs the leader's invalidations, so no leader counts as a
            // change.
            let has_leader_changed = leader.map_or(tunnel.observer.any(), |leader| leader != node);
            if !has_leader_changed {
                tunnel.stale_leader_since_ns = None;
            } else if !self.drain_old_leader(context, waiting, connection, silent) {
                return;
            }
        } else if let Upstream::Connecting { attempt } = tunnel.upstream
            && self.pending_dials.get(&attempt).is_some_and(|(_, node)| Some(*node) != leader)
        {
            // A connect to a machine that has vanished takes seconds to fail.
            self.pending_dials.remove(&attempt);
            tunnel.upstream = Upstream::None;
        }
        if connection.tunnel.as_ref().is_some_and(|it| it.in_doubt_since_ns().is_some()) {
            return self.limit_doubt(context, waiting, connection);
        }
        let is_in_doubt = replication.leadership.is_in_doubt(leader);
        self.check_leader_timeout(context, waiting, connection, leader, is_in_doubt);
        let Some(tunnel) = &mut connection.tunnel else { return };
        let now_ns = context.now.mono_ns;
        match tunnel.upstream {
            Upstream::None if is_in_doubt || replication.delays_new_tunnels(context) => {}
            // No new connection is opened during shutdown.
            Upstream::None if tunnel.has_work() && !context.lifecycle.is_draining() => {
                let Some(leader) = leader else { return };
                // After a start, this core may learn of the leader before it has its address.
                let Some(address) = replication.links.address_of(leader) else {
                    return self.wake_by(now_ns + TUNNEL_RETRY_NS_MIN);
                };
                if now_ns < tunnel.retry_ns {
                    return self.wake_by(tunnel.retry_ns);
                }
                if !self.has_descriptor(context) {
                    return self.wake_by(now_ns + TUNNEL_RETRY_NS_MIN);
                }
                if !self.handshakes.try_acquire(connection.id, tunnel, leader) {
                    return;
                }
                self.last_attempt += 1;
                let attempt = ATTEMPTS_FROM + self.last_attempt;
                tunnel.upstream = Upstream::Connecting { attempt };
                self.pending_dials.insert(attempt, (connection.id, leader));
                context.outputs.push(Output::Connect { attempt, address });
            }
            Upstream::Handshaking { conn, .. } => send_upstream(context, tunnel, conn, false),
            Upstream::Open { .. }
                if (is_in_doubt || tunnel.stale_leader_since_ns.is_some())
                    && !Fault::SilentLeaderTrusted.is_injected() => {}
            Upstream::Open { conn, .. }
                if !context.lifecycle.is_draining() || tunnel.queue.is_under_way() =>
            {
                if self.prepare_commands(context, replication, connection.id, tunnel) {
                    send_upstream(context, tunnel, conn, true);
                }
            }
            Upstream::None | Upstream::Connecting { .. } | Upstream::Open { .. } => {}
        }
    }

    /// Enforces the timeout for reaching a leader, which also covers commands in flight.
    fn check_leader_timeout(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        leader: Option<NodeId>,
        is_in_doubt: bool,
    ) {
        let now_ns = context.now.mono_ns;
        let Some(tunnel) = &mut connection.tunnel else { return };
        let is_trusted = !is_in_doubt || Fault::SilentLeaderTrusted.is_injected();
        // The rest of a pipeline has waited along with its first commands.
        tunnel.expired_bytes_in.take_if(|bytes| !is_in_doubt || *bytes != connection.bytes_in);
        let has_expired =
            tunnel.expired_bytes_in.is_some() && !Fault::PipelineWaitsAgain.is_injected();
        if !tunnel.has_work() || is_trusted && matches!(tunnel.upstream, Upstream::Open { .. }) {
            tunnel.waits_since_ns = None;
            return;
        }
        self.handshakes.extend_timeout(tunnel);
        // Giving up a write in flight would disconnect its client, so that waits for an election.
        let wait_ns = match tunnel.queue.is_under_way() && !tunnel.queue.may_repeat() {
            true => context.doubt_ns_max(true),
            false => TUNNEL_PRIMARY_NS_MAX,
        };
        let since_ns = tunnel.waits_since_ns.get_or_insert(now_ns);
        if now_ns >= *since_ns + wait_ns && context.is_node_busy(leader) {
            *since_ns = now_ns;
        }
        // A subscriber waits for a leader as long as a write in doubt does.
        let absence_ends_ns = (!tunnel.resubscription.is_empty())
            .then(|| tunnel.subscriber.absence_ends_ns(now_ns, context.doubt_ns_max(true)))
            .flatten();
        if let Some(ends_ns) = absence_ends_ns.filter(|_| tunnel.queue.is_empty()) {
            return self.wake_by(ends_ns);
        }
        if now_ns < *since_ns + wait_ns && !has_expired {
            return self.wake_by(*since_ns + wait_ns);
        }
        if tunnel.queue.is_under_way() {
            self.disconnect_upstream(context, waiting, connection, false);
        }
        let Some(tunnel) = &mut connection.tunnel else { return };
        tunnel.waits_since_ns = None;
        tunnel.expired_bytes_in = Some(connection.bytes_in);
        if absence_ends_ns.is_none() {
            tunnel.resubscription = Vec::new();
            tunnel.subscriber.subscriptions.cursor = None;
        }
        let misses_invalidations = tunnel.observer.is_broadcast();
        fail_proxied_commands(context, connection, NO_LEADER_ERROR);
        if misses_invalidations {
            return self.close_after_replies(context, waiting, connection);
        }
        // Abandon a handshake that is still pending, so that it can be retried.
        self.disconnect_upstream(context, waiting, connection, true);
    }

    /// Waits for a former leader's last replies. Returns false once the commands, and perhaps the
    /// client, are given up.
    fn drain_old_leader(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        silent: Option<SilentLeader>,
    ) -> bool {
        let now_ns = context.now.mono_ns;
        if connection.tunnel.as_ref().is_some_and(|it| it.in_doubt_since_ns().is_some()) {
            self.limit_doubt(context, waiting, connection);
            return connection.tunnel.is_some();
        }
        if !awaits_old_leader(connection) {
            self.disconnect_upstream(context, waiting, connection, true);
            return true;
        }
        let Some(tunnel) = &mut connection.tunnel else { return false };
        // The new leader waits an election timeout for a subscriber, whose backlog comes first.
        let wait_ns = match connection.subscribed_upstream && !tunnel.observer.is_bound() {
            true => TUNNEL_FAREWELL_NS_MAX.max(context.config.election_timeout_ns()),
            false => TUNNEL_FAREWELL_NS_MAX,
        };
        let mut deadline_ns = *tunnel.stale_leader_since_ns.get_or_insert(now_ns) + wait_ns;
        // A leader that was replaced for its silence has probably vanished. Only subscribers that
        // would be disconnected give it time to return, since it may yet keep them connected.
        let is_waiting = connection.subscribed_upstream && !tunnel.subscriber.can_resume();
        if let Some(silent) = silent.filter(|it| Some(it.node) == tunnel.node() && !is_waiting) {
            deadline_ns =
                deadline_ns.min(silent.last_heard_ns + context.config.election_timeout_ns());
        }
        if now_ns < deadline_ns {
            self.wake_by(deadline_ns);
            return true;
        }
        self.lose_upstream(context, waiting, connection);
        connection.tunnel.is_some()
    }

    /// This node now leads: runs the client's commands locally, after the old leader has answered.
    fn retire_tunnel(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        silent: Option<SilentLeader>,
    ) {
        // A postponed command must not overtake those that were proxied, nor the commands that
        // restore subscriptions and tracking.
        let listens = connection.subscribed_upstream || connection.listens_upstream();
        if (connection.is_tunnel_busy() || listens)
            && let Some(command) = connection.waiting.postponed_command().cloned()
        {
            waiting.leave(connection);
            waiting.enter(
                connection,
                Waiting::Tunnel { command: Some(command), until: TunnelWait::Empty },
            );
        }
        self.drain_old_leader(context, waiting, connection, silent);
        let must_wait = awaits_old_leader(connection);
        let Some(tunnel) = &mut connection.tunnel else { return };
        if must_wait {
            tunnel.is_retiring = true;
            if matches!(connection.waiting, Waiting::Nothing) {
                waiting.enter(connection, Waiting::next_for_tunnel(TunnelWait::Empty));
            }
            return;
        }
        tunnel.queue.shorten_wait(context.now.mono_ns);
        let mut replay = Vec::new();
        tunnel.write_resumption(&mut replay);
        let has_work = tunnel.has_work() || !replay.is_empty();
        connection.replies.allows_backlog = !tunnel.resubscription.is_empty();
        // Ordinary input may take every route, and a drain can cut it while a command blocks.
        let is_plain = replay.is_empty()
            && connection.transaction.is_none()
            && connection.reply_mode == ReplyMode::On
            && connection.replays.is_empty();
        let plain = tunnel.queue.as_plain_input().filter(|_| is_plain);
        let (is_plain, count) = (plain.is_some(), tunnel.queue.len());
        replay.append(&mut plain.unwrap_or_else(|| tunnel.queue.unroll()));
        connection.subscribed_upstream = false;
        let next = match std::mem::take(&mut connection.waiting) {
            Waiting::Tunnel { command, .. } => command,
            other => {
                connection.waiting = other;
                None
            }
        };
        let (mut replay_bytes, mut failed_transaction, mut may_keep) = (0, None, true);
        if has_work || next.is_some() {
            if is_plain {
                connection.replies.check.adjust(-(count as i64));
            } else {
                match connection.transaction.take_if(|_| !Fault::WaitingQueued.is_injected()) {
                    Some(open) if !open.failed => {
                        write_mode(&mut replay, false);
                        write_queued(&mut replay, open.commands());
                    }
                    failed => failed_transaction = failed,
                }
                let mode = match connection.reply_mode {
                    ReplyMode::Skipping if next.is_some() => ReplyMode::SkipNext,
                    mode => mode,
                };
                let mode = (!tunnel.queue.sets_reply_mode()).then_some(mode);
                write_end(&mut replay, mode);
                replay_bytes = replay.len();
                may_keep = mode == Some(ReplyMode::On) && failed_transaction.is_none();
            }
            if let Some(command) = next {
                write_command(&mut replay, command.as_args().iter_from(0));
                // Unless it is part of an outer replay, it arrives for a second time.
                connection.replies.check.adjust(-i64::from(connection.replays.is_empty()));
            }
            connection.reply_mode = ReplyMode::On;
            connection.query.prepend(replay);
            connection.parser.reset();
            connection.needs_bytes = false;
        }
        self.end_tunnel(context, connection);
        connection.replies.kept.stop();
        // The commands outlast a deposition of this node too (ADR 113).
        if may_keep {
            let bytes_max = context.kept_input_bytes_max();
            connection.keep_for_deposition(&[], bytes_max, context.now.mono_ns);
        }
        if replay_bytes > 0 {
            connection.replays.push(failed_transaction);
            if let Some(boundary) = connection.replies.kept.boundaries.back_mut() {
                boundary.replay_bytes = replay_bytes;
            }
        }
    }

    /// Disconnects the client after its buffered replies are sent.
    pub(crate) fn close_after_replies(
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
        if !connection.pauses_upstream() {
            return;
        }
        let Some(tunnel) = &mut connection.tunnel else { return };
        if let Some(conn) = tunnel.upstream.conn()
            && !std::mem::replace(&mut tunnel.is_receive_paused, true)
        {
            context.outputs.push(Output::PauseReceive { conn });
            self.paused.push(connection.id);
        }
    }

    pub(crate) fn on_upstream_sent(&mut self, clients: &mut Clients, conn: ConnId) {
        let Some(client) = self.client_by_upstream.get(&conn).copied() else { return };
        if let Some(connection) = clients.connections.get_mut(client)
            && let Some(tunnel) = &mut connection.tunnel
        {
            tunnel.is_sending = false;
            if !std::mem::replace(&mut tunnel.is_scheduled, true) {
                self.dirty.push(client);
            }
        }
    }

    /// Closes the connection to the leader. `known_not_run`: no unanswered command has run there.
    pub(crate) fn disconnect_upstream(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        known_not_run: bool,
    ) {
        let Some(tunnel) = &mut connection.tunnel else { return };
        self.close_upstream(&tunnel.upstream, &mut context.outputs);
        let has_in_flight = tunnel.queue.is_under_way();
        let is_outcome_known =
            known_not_run || !has_in_flight || Fault::TunnelRepeats.is_injected();
        let had_replies = tunnel.node().is_some() || tunnel.in_doubt_since_ns().is_some();
        let term = tunnel.ledger.as_ref().map(|ledger| ledger.term);
        tunnel.reset_upstream();
        self.end_ledger(tunnel);
        if !is_outcome_known && !tunnel.queue.may_repeat() {
            return self.give_up(context, waiting, connection, DoubtCause::Overdue);
        }
        if connection.subscribed_upstream && tunnel.resubscription.is_empty() {
            tunnel.resubscription = tunnel.subscriber.encode_resumption(0).unwrap_or_default();
        }
        let has_lost_subscriptions =
            connection.subscribed_upstream && tunnel.resubscription.is_empty();
        if has_lost_subscriptions || tunnel.observer.is_bound() {
            count_lost_subscriber(context, connection);
            return self.close_after_replies(context, waiting, connection);
        }
        let Some(tunnel) = &mut connection.tunnel else { return };
        if !is_outcome_known {
            tunnel.queue.count_loss(term);
        }
        connection.watch_lost |= tunnel.queue.rewind();
        tunnel.schedule_retry(context.now.mono_ns);
        if had_replies {
            empty_cache(connection);
        }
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
        let Some(mut tunnel) = connection.tunnel.take() else { return };
        self.end_ledger(&mut tunnel);
        self.clients.remove(&connection.id);
        self.close_upstream(&tunnel.upstream, &mut context.outputs);
    }

    /// Whether shutdown should still wait, briefly, for replies from the leader.
    pub(crate) fn awaits_upstream(&mut self, context: &Context, clients: &Clients) -> bool {
        let now_ns = context.now.mono_ns;
        let deadline_ns = *self.drain_deadline_ns.get_or_insert(now_ns + TUNNEL_DRAIN_NS_MAX);
        let must_wait = now_ns < deadline_ns
            && clients.connections.iter().any(|connection| {
                let queue = connection.tunnel.as_ref().map(|tunnel| &tunnel.queue);
                queue.is_some_and(|queue| queue.is_under_way() && !queue.has_blocking())
            });
        if must_wait {
            self.wake_by(deadline_ns);
        }
        must_wait
    }
}

/// Tells a tracking client that no leader knows what it has cached. Call this only between replies.
pub(crate) fn empty_cache(connection: &mut Connection) {
    let is_tracking = connection.tunnel.as_ref().is_some_and(|it| it.observer.tracking.is_some());
    if is_tracking && !connection.ended && !Fault::CacheOutlivesLeader.is_injected() {
        write_invalidation(connection, None);
    }
}

/// Whether the connected node still owes replies, or may yet send the client's subscriptions.
fn awaits_old_leader(connection: &Connection) -> bool {
    connection.tunnel.as_ref().is_some_and(|tunnel| {
        let is_subscriber = connection.subscribed_upstream && !tunnel.observer.is_bound();
        tunnel.queue.is_under_way() || is_subscriber && tunnel.node().is_some()
    })
}

/// Passes a client's half-close on to the leader after its commands, which may be blocked or paused
/// there. Remaining commands use a new connection later, unless they depend on this one.
pub(crate) fn half_close_upstream(context: &mut Context, connection: &mut Connection) {
    let Waiting::Tunnel { command, .. } = &connection.waiting else { return };
    let has_more = command.is_some() || !connection.query.is_empty();
    let is_subscribed = connection.hears_upstream();
    let Some(tunnel) = &mut connection.tunnel else { return };
    if let Upstream::Open { conn, .. } = tunnel.upstream
        && !tunnel.queue.is_empty()
        && tunnel.queue.is_sent()
        && !(has_more && (is_subscribed || tunnel.queue.binds_connection()))
        && !std::mem::replace(&mut tunnel.is_half_closed, true)
    {
        context.outputs.push(Output::EndSend { conn });
    }
}

/// One send at a time.
fn send_upstream(context: &mut Context, tunnel: &mut Tunnel, conn: ConnId, include_commands: bool) {
    if tunnel.is_sending {
        return;
    }
    let mut bytes = std::mem::take(&mut tunnel.preface);
    if include_commands {
        tunnel.queue.shorten_wait(context.now.mono_ns);
        let max_bytes = buggify::limit(Point::TunnelSendsLittle, TUNNEL_SEND_BYTES_MAX, 1);
        let unsent = tunnel.queue.take_unsent(max_bytes);
        if bytes.is_empty() { bytes = unsent } else { bytes.extend_from_slice(&unsent) }
    }
    if !bytes.is_empty() {
        tunnel.is_sending = true;
        let await_sent = include_commands && !tunnel.queue.is_sent();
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
    let stays_paused = connection.pauses_upstream();
    let Some(tunnel) = &mut connection.tunnel else { return true };
    if !tunnel.is_receive_paused {
        return true;
    }
    if stays_paused {
        return false;
    }
    tunnel.is_receive_paused = false;
    if let Some(conn) = tunnel.upstream.conn() {
        context.outputs.push(Output::ResumeReceive { conn });
    }
    true
}

impl Tunnels {
    pub(crate) fn close_upstream<M, L>(
        &mut self,
        upstream: &Upstream,
        outputs: &mut Vec<Output<M, L>>,
    ) {
        if let Upstream::Connecting { attempt } = upstream {
            self.pending_dials.remove(attempt);
        }
        if let Some(conn) = upstream.conn() {
            self.client_by_upstream.remove(&conn);
            outputs.push(Output::Close { conn });
        }
    }
}

/// Counts and logs the disconnection of a client that may have missed messages.
pub(crate) fn count_lost_subscriber(context: &mut Context, connection: &Connection) {
    context.counters.add(Counter::LostSubscribers, 1);
    tracing::info!(
        client = %connection.peer,
        "subscriber disconnected: the leader has changed, and it may have missed messages"
    );
}
