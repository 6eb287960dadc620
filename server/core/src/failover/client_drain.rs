//! Moves a node's own clients away, before a stop or for CLIENT DRAIN (ADR 127). Runs on each core.
//!
//! The node fails its readiness check, and waits for the load balancer. It then closes each
//! connection at the best moment that the time allows ([`Departure`]). Meanwhile it is an ordinary
//! member of its cluster: the rest of a stop begins only when all cores have closed their clients.

use base::limits::{
    DRAIN_AFTER_REPLY_NS, DRAIN_AT_BOUNDARY_NS, DRAIN_CLOSING_NS_MAX, DRAIN_QUIET_NS,
    DRAIN_SWEEP_NS, DRAIN_TRANSACTION_QUIET_NS,
};
use base::machine::io::{ConnId, Output};
use faults::Fault;

use crate::connection::Connection;
use crate::connection::departure::Departure;
use crate::connection::waiting::Waiting;
use crate::context::lifecycle::{DrainStage, Stop};
use crate::core::Core;
use crate::replica::leadership::Mode;

impl Core {
    /// SIGTERM or SHUTDOWN, on every core. A second one does not wait.
    ///
    /// A standalone server's clients have no other node. With spread leaders, the clients follow
    /// the shards, which the stop hands over.
    pub(crate) fn on_stop_request(&mut self, is_immediate: bool) {
        let Core { context, replication, clients, .. } = self;
        let stop = context.client_drain.stop;
        if is_immediate
            || stop != Stop::NotAsked
            || replication.leadership.mode() != Mode::Single
            || clients.connections.served_by_node() == 0
        {
            return self.begin_stop(is_immediate || stop == Stop::AwaitsDrain);
        }
        context.host.note_stop_asked();
        context.client_drain.stop = Stop::AwaitsDrain;
        context.begin_client_drain();
        replication.on_handover_request(context, None);
    }

    /// Advances the drain when its timer is due.
    #[cold]
    pub(crate) fn drive_client_drain(&mut self) {
        let (drain, now_ns) = (&mut self.context.client_drain, self.context.now.mono_ns);
        drain.wake_ns = Some(now_ns + DRAIN_SWEEP_NS);
        match drain.stage() {
            DrainStage::AwaitsBalancer if now_ns < drain.balancer_until_ns => {
                drain.wake_ns = Some(drain.balancer_until_ns);
            }
            DrainStage::AwaitsBalancer => {
                drain.refuses_clients = drain.stop == Stop::AwaitsDrain;
                let connections = self.clients.connections.iter_mut();
                for connection in connections.filter(|it| !it.is_tunnelled() && !it.is_sentinel) {
                    connection.departure = connection.departure.max(Departure::WhenQuiet);
                }
                self.context.enter_drain_stage(DrainStage::Closing { since_ns: now_ns });
            }
            DrainStage::Closing { since_ns } => {
                self.close_departing(now_ns.saturating_sub(since_ns))
            }
            DrainStage::Done if drain.stop == Stop::AwaitsDrain => {
                if self.context.has_drained_clients() {
                    self.begin_stop(false);
                }
            }
            DrainStage::None | DrainStage::Done => {
                drain.wake_ns = None;
                self.end_departures();
            }
        }
    }

    /// Sends the end of the stream to a connection that was cut, and has all its replies.
    #[cold]
    pub(crate) fn begin_lingering(&mut self, conn: ConnId) {
        let Some(connection) = self.clients.connections.get_mut(conn) else { return };
        (connection.departure, connection.unheard) = (Departure::Lingering, true);
        connection.taken_ns = self.context.now.mono_ns;
        self.tunnels.end_tunnel(&mut self.context, connection);
        self.context.outputs.push(Output::EndSend { conn });
    }

    fn begin_stop(&mut self, is_immediate: bool) {
        self.context.client_drain.stop = Stop::Begun;
        self.context.enter_drain_stage(DrainStage::Done);
        crate::backup::final_cut::on_shutdown_request(self, is_immediate);
    }

    fn close_departing(&mut self, elapsed_ns: u64) {
        let departing = self.departing();
        if departing.is_empty() {
            return self.context.enter_drain_stage(DrainStage::Done);
        }
        if elapsed_ns >= DRAIN_CLOSING_NS_MAX {
            tracing::warn!(
                clients = departing.len(),
                "client drain timed out: disconnecting clients that are still busy"
            );
            self.end_departures();
            departing.into_iter().for_each(|conn| self.on_receive_ended(conn));
            return self.context.enter_drain_stage(DrainStage::Done);
        }
        // The next leader would wait for a subscriber that is closed during a hand-over.
        if !self.replication.handover.is_idle() {
            return;
        }
        let departure = match elapsed_ns {
            DRAIN_AT_BOUNDARY_NS.. => Departure::AtBoundary,
            DRAIN_AFTER_REPLY_NS.. => Departure::AfterReply,
            _ => Departure::WhenQuiet,
        };
        departing.into_iter().for_each(|conn| self.advance_departure(conn, departure));
    }

    fn advance_departure(&mut self, conn: ConnId, departure: Departure) {
        let long_word_bytes_min = self.context.settings.shared_bytes_min;
        let Some(connection) = self.clients.connections.get_mut(conn) else { return };
        connection.departure = connection.departure.max(departure);
        let is_idle = connection.has_nothing_in_flight(long_word_bytes_min)
            && connection.replies.is_empty()
            && connection.departure != Departure::Cut;
        let is_done = is_idle || connection.departure == Departure::Lingering;
        if is_done && self.context.now.mono_ns >= quiet_at_ns(connection)
            || Fault::DrainClosesBusyClient.is_injected()
        {
            return self.close_connection(conn);
        }
        if connection.departure == Departure::AtBoundary {
            connection.cut_at_boundary(long_word_bytes_min);
        }
        // A woken client is about to get its element.
        let is_woken = matches!(&connection.waiting, Waiting::Key(blocked) if blocked.retrying);
        if connection.departure == Departure::Cut && !is_woken {
            self.on_receive_ended(conn);
        }
    }

    /// Leaves the remaining connections to the ordinary rules.
    fn end_departures(&mut self) {
        for conn in self.departing() {
            let Some(connection) = self.clients.connections.get_mut(conn) else { continue };
            if std::mem::take(&mut connection.departure) == Departure::Lingering {
                self.close_connection(conn);
            }
        }
    }

    fn departing(&self) -> Vec<ConnId> {
        let connections = self.clients.connections.iter();
        connections.filter(|it| it.departure != Departure::Stays).map(|it| it.id).collect()
    }
}

/// When a connection counts as quiet, unless it has more traffic.
fn quiet_at_ns(connection: &Connection) -> u64 {
    let quiet_ns = match connection.is_in_transaction() {
        true => DRAIN_TRANSACTION_QUIET_NS,
        false => DRAIN_QUIET_NS,
    };
    connection.last_active_ns.max(connection.taken_ns) + quiet_ns
}
