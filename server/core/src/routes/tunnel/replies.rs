//! Reads what the leader sends through a tunnel: its hello, replies, pushes and control messages.

use base::limits::TUNNEL_OUTCOME_BYTES_MAX;
use base::machine::io::Output;
use faults::Fault;
use replication::link::hello::HELLO_BYTES;

use super::session::write_client;
use super::state::Tunnels;
use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::tunnel::scanner::ScanResult;
use crate::connection::tunnel::words::{
    ARRIVED_LETTER, CHANGE_LETTER, CLOSE_LETTER, GO_ON_LETTER, LOGGED_LETTER, MOVED_LETTER,
    PROGRESS_LETTER, PUSH_LETTER, RESOLVED_LETTER, SUBSCRIBED_LETTER, TARGETED_LETTER,
    UNLOGGED_LETTER, UNSUBSCRIBED_LETTER,
};
use crate::connection::tunnel::{Tunnel, Upstream};
use crate::context::Context;
use crate::replica::Replication;

impl Tunnels {
    pub(crate) fn read_upstream(
        &mut self,
        context: &mut Context,
        replication: &Replication,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        bytes: &[u8],
    ) {
        let handshake;
        let mut bytes = bytes;
        // Keep waiting for a former leader as long as its replies arrive.
        if let Some(since_ns) =
            connection.tunnel.as_mut().and_then(|it| it.stale_leader_since_ns.as_mut())
        {
            *since_ns = context.now.mono_ns;
        }
        if let Some(tunnel) = &mut connection.tunnel
            && let Upstream::Handshaking { conn, node, .. } = tunnel.upstream
        {
            match tunnel.read_handshake(bytes) {
                // A restarted leader has no scripts until its link to this node is up.
                Ok(Some(hello))
                    if replication.links.check_client_start(&hello).is_err()
                        || context.system.currency.has_unsent_scripts =>
                {
                    return self.disconnect_upstream(context, waiting, connection, true);
                }
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(
                        node = node.0,
                        "the leader rejected a forwarded client: {error}"
                    );
                    return self.disconnect_upstream(context, waiting, connection, true);
                }
            }
            tunnel.upstream = Upstream::Open { conn, node };
            context.outputs.push(Output::AllowBackpressure { conn });
            handshake = std::mem::take(&mut tunnel.handshake_input);
            bytes = &handshake[HELLO_BYTES..];
            let mut preface = std::mem::take(&mut tunnel.preface);
            write_client(&mut preface, connection, context.now);
            let Some(tunnel) = &mut connection.tunnel else { return };
            preface.extend_from_slice(tunnel.queue.session());
            tunnel.write_resumption(&mut preface);
            tunnel.preface = preface;
        }
        while !bytes.is_empty() && self.read_next_item(context, waiting, connection, &mut bytes) {}
    }

    /// Processes one unit of the leader's output. Returns false to stop reading.
    fn read_next_item(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        bytes: &mut &[u8],
    ) -> bool {
        let Some(tunnel) = &mut connection.tunnel else { return false };
        let (used, item) = tunnel.scanner.scan(bytes);
        let (chunk, rest) = bytes.split_at(used);
        *bytes = rest;
        let (out, _) = connection.replies.begin();
        if let ScanResult::Part | ScanResult::Reply { .. } = item {
            tunnel.reply_rate.reply_bytes += chunk.len();
        }
        match item {
            // Once a part of a reply has reached the client, its command cannot be sent again.
            ScanResult::Part if tunnel.reply_rate.reply_bytes <= TUNNEL_OUTCOME_BYTES_MAX => {
                tunnel.partial_value.extend_from_slice(chunk)
            }
            ScanResult::Part | ScanResult::Reply { .. } if !pass_on_reply(tunnel, chunk, out) => {
                self.close_after_replies(context, waiting, connection);
                return false;
            }
            ScanResult::Part => {}
            ScanResult::Reply { array } => {
                let has_read_ahead = connection.reads_replica && tunnel.queue.shows_data()
                    || tunnel.queue.acknowledges_write() && !Fault::OwnWriteForgotten.is_injected();
                tunnel.reset_backoff();
                tunnel.reply_rate.on_reply_end(context.now.mono_ns);
                tunnel.session_changes.extend(tunnel.queue.on_reply_end(array, out));
                connection.replies.order.has_read_ahead |= has_read_ahead;
            }
            ScanResult::Push if !tunnel.scanner.is_between() => {
                tunnel.partial_value.extend_from_slice(chunk)
            }
            ScanResult::Push if tunnel.inner_letter.is_some() => tunnel.finish_inner_value(chunk),
            ScanResult::Push => {
                let held = tunnel.subscriber.on_push();
                if held.is_none() && !connection.subscribed_upstream {
                    tunnel.queue.note_push();
                }
                let out = held.unwrap_or(out);
                out.append(&mut std::mem::take(&mut tunnel.partial_value));
                out.extend_from_slice(chunk);
            }
            ScanResult::Inner(None) => {}
            ScanResult::Inner(letter) => {
                return self.on_inner_message(context, waiting, connection, letter);
            }
            ScanResult::Broken => return self.on_inner_message(context, waiting, connection, None),
        }
        true
    }

    /// Handles a control message, or invalid output if `letter` is `None`. Returns false to stop.
    fn on_inner_message(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        letter: Option<u8>,
    ) -> bool {
        let Some(tunnel) = &mut connection.tunnel else { return false };
        let (subscriber, position) = (&mut tunnel.subscriber, tunnel.scanner.position());
        match letter {
            Some(PUSH_LETTER) => {}
            Some(LOGGED_LETTER) => subscriber.next_position = Some(position),
            Some(PROGRESS_LETTER) => subscriber.subscriptions.on_progress(Some(position)),
            Some(UNLOGGED_LETTER) => subscriber.subscriptions.on_progress(None),
            Some(CHANGE_LETTER) => subscriber.begin_change(position),
            Some(RESOLVED_LETTER | MOVED_LETTER) => tunnel.inner_letter = letter,
            Some(TARGETED_LETTER) => tunnel.observer.is_target = true,
            Some(SUBSCRIBED_LETTER | UNSUBSCRIBED_LETTER) if tunnel.queue.is_asked() => {
                let (out, _) = connection.replies.begin();
                let since = subscriber.end_change(out);
                for command in tunnel.queue.on_reply_end(false, out) {
                    subscriber.apply(command.as_args(), since);
                }
                tunnel.reset_backoff();
                connection.subscribed_upstream = letter == Some(SUBSCRIBED_LETTER);
            }
            Some(ARRIVED_LETTER) => {
                subscriber.absent_since_ns = None;
                tunnel.resubscription = Vec::new();
                tunnel.reset_backoff();
            }
            Some(GO_ON_LETTER) => {
                tunnel.follow_hand_over();
                self.disconnect_upstream(context, waiting, connection, true);
                return false;
            }
            Some(CLOSE_LETTER) if tunnel.is_drained() => {
                self.disconnect_upstream(context, waiting, connection, true);
                return false;
            }
            Some(CLOSE_LETTER) => {
                self.close_after_replies(context, waiting, connection);
                return false;
            }
            _ => {
                tracing::error!("cannot parse replies from the leader; closing the connection");
                self.disconnect_upstream(context, waiting, connection, false);
                return false;
            }
        }
        true
    }
}

/// Passes a piece of a reply to the client, after any buffered pieces. Returns false if no command
/// awaits a reply, in which case the piece is the leader's reason for refusing the connection.
#[inline]
fn pass_on_reply(tunnel: &mut Tunnel, piece: &[u8], out: &mut Vec<u8>) -> bool {
    let mut whole;
    let mut bytes = piece;
    if !tunnel.partial_value.is_empty() {
        whole = std::mem::take(&mut tunnel.partial_value);
        whole.extend_from_slice(piece);
        bytes = &whole;
    }
    let is_awaited = tunnel.queue.on_piece(bytes, out);
    if !is_awaited {
        out.extend_from_slice(bytes);
    }
    is_awaited
}
