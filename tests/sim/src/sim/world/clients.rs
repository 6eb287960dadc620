//! Drives a simulated node's clients: their pipelines, replies and disconnects.

use std::ops::Range;

use base::machine::io::ConnId;

use super::{Event, World};
use crate::sim::checker::is_refused;
use crate::sim::client::PendingOperation;
use crate::sim::node::QueuedInput;
use crate::sim::streams::StreamOperation;
use crate::sim::workload::{COUNTERS, Operation};

/// Writes must resume this soon after space is freed.
const RESUME_NS_MAX: u64 = 5_000_000_000;
/// Concurrent connections per client.
const CONNECTIONS_MAX: u32 = 100;
/// A vanished client's requests have run within this time.
const GONE_NS: u64 = 10_000_000_000;
const PIPELINE_MAX: u64 = 6;

impl World {
    pub(super) fn client_step(&mut self, client: usize) {
        let state = &self.clients[client];
        if self.operations_left == 0 || !state.asked.is_empty() || state.ended {
            return;
        }
        let count = (1 + self.rng.below(PIPELINE_MAX) as usize).min(self.operations_left);
        self.operations_left -= count;
        let mut operations = Vec::new();
        // After a crash, check at once whether a copy has outlived its source.
        let state = &self.clients[client];
        let is_reconnecting = state.connected.is_none() && state.generation > 0;
        if is_reconnecting && self.rng.below(2) == 0 {
            operations.push(Operation::Compare { counter: self.rng.below(COUNTERS) });
        }
        for _ in operations.len()..count {
            self.last_value += 1;
            let may_evict = self.checker.may_evict;
            let operation = match self.plan.streams && self.rng.below(2) == 0 {
                true => Operation::Stream(StreamOperation::random(&mut self.rng, self.last_value)),
                false => Operation::random(&mut self.rng, self.last_value, may_evict),
            };
            // Commands held by CLIENT PAUSE are dropped if their client leaves.
            operations.push(match self.clients_leave && operation.pauses() {
                true => Operation::Watch,
                false => operation,
            });
        }
        self.send_pipeline(client, operations);
        if self.clients_leave && self.last_value.is_multiple_of(7) {
            self.half_close(client);
        }
    }

    /// Sends a pipeline, in pieces that may break anywhere.
    pub(super) fn send_pipeline(&mut self, client: usize, operations: Vec<Operation>) {
        let (core, conn) = self.connect(client);
        let mut bytes = Vec::new();
        for operation in operations {
            operation.encode(client, &mut bytes);
            self.checker.on_asked(&operation);
            let pending =
                PendingOperation { operation, started_ns: self.now_ns, replies: Vec::new() };
            self.clients[client].asked.push_back(pending);
        }
        bytes = crate::sim::scripts::with_scripts(self.plan.seed, &mut self.rng, bytes);
        while !bytes.is_empty() {
            let len = match self.rng.below(3) {
                0 => 1 + self.rng.below(bytes.len() as u64) as usize,
                _ => bytes.len(),
            };
            let piece: Vec<u8> = bytes.drain(..len).collect();
            let delay_ns = 1_000 + self.rng.below(100_000);
            self.send(client, core, delay_ns, QueuedInput::Received(conn, piece));
        }
    }

    pub(super) fn connect(&mut self, client: usize) -> (u16, ConnId) {
        if let Some(connected) = self.clients[client].connected
            && !self.clients[client].ended
        {
            return connected;
        }
        let core = self.rng.below(u64::from(self.node.cores())) as u16;
        let count = self.clients.len() as u32;
        let state = &mut self.clients[client];
        state.generation += 1;
        state.ended = false;
        // The previous connection may still be open.
        let index = client as u32 + count * (state.generation % CONNECTIONS_MAX);
        let conn = ConnId { index, generation: state.generation };
        state.connected = Some((core, conn));
        self.send(client, core, 1_000, QueuedInput::Accepted(conn));
        (core, conn)
    }

    /// Delivers a client's input to its core, in order.
    pub(super) fn send(&mut self, client: usize, core: u16, delay_ns: u64, input: QueuedInput) {
        let state = &mut self.clients[client];
        let at_ns = (self.now_ns + delay_ns).max(state.sent_until_ns + 1);
        state.sent_until_ns = at_ns;
        self.schedule(at_ns, Event::Input(core, input));
    }

    pub(super) fn on_reply_bytes(
        &mut self,
        client: usize,
        conn: ConnId,
        bytes: &[u8],
    ) -> Result<(), String> {
        let state = &mut self.clients[client];
        if !state.hears(conn) {
            return Ok(());
        }
        for byte in bytes.iter().chain(&self.now_ns.to_le_bytes()) {
            self.outcome.digest =
                (self.outcome.digest ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
        if state.cache.is_some() {
            return self.on_cache_bytes(client, bytes);
        }
        if state.shared.is_some() {
            return self.on_shared_bytes(client, bytes);
        }
        let mut refused = false;
        let ended = state.ended;
        for pending in state.on_bytes(bytes)? {
            if ended && pending.has_waited() {
                return Err(format!("client {client} said no more, and waited: {pending:?}"));
            }
            self.outcome.operations += 1;
            if is_refused(&pending.replies) {
                self.outcome.refusals += 1;
                refused = true;
                self.check_refusal(&pending)?;
            }
            self.checker.on_done(client, &pending, self.now_ns)?;
        }
        if self.clients[client].asked.is_empty() {
            // The disk may have space again later.
            let think_ns = self.rng.below(if refused { 400_000_000 } else { 400_000 });
            self.schedule(self.now_ns + think_ns, Event::Step(client));
        }
        Ok(())
    }

    /// Service returns by itself once the disk has space again.
    fn check_refusal(&self, pending: &PendingOperation) -> Result<(), String> {
        let is_disk_full = format!("{:?}", pending.replies).contains("MISCONF ");
        if is_disk_full && !self.may_lack_space(pending.started_ns) {
            let PendingOperation { operation, started_ns, .. } = pending;
            return Err(format!("no service although there is space: {operation:?} {started_ns}"));
        }
        Ok(())
    }

    pub(super) fn may_lack_space(&self, sent_ns: u64) -> bool {
        let Range { start, end } = self.disk_faults.full_ns;
        start != end && sent_ns <= end + RESUME_NS_MAX
    }

    pub(super) fn on_dropped(&mut self, client: usize) -> Result<(), String> {
        let ended = self.clients[client].ended;
        if !self.stopping && !ended {
            return Err(format!("the server closed the connection of client {client}"));
        }
        let mut lost = self.clients[client].disconnect();
        if ended && !self.stopping && !lost.is_empty() {
            // A half-close cancels a blocked command, which gets no element.
            let blocked = lost.remove(0);
            if !blocked.operation.blocks() {
                return Err(format!("client {client} said no more: {blocked:?} was not answered"));
            }
            lost.retain(|pending| !matches!(pending.operation, Operation::Pop { .. }));
        }
        self.checker.on_lost(client, &lost, self.now_ns);
        self.schedule(self.now_ns + 1_000, Event::Step(client));
        Ok(())
    }

    /// The client half-closes after its requests, then keeps reading or vanishes.
    fn half_close(&mut self, client: usize) {
        let Some((core, conn)) = self.clients[client].connected else { return };
        self.send(client, core, 1_000, QueuedInput::Ended(conn));
        self.clients[client].ended = true;
        self.outcome.ended += 1;
        if self.last_value.is_multiple_of(3) {
            self.clients[client].gone = true;
            self.schedule(self.now_ns + GONE_NS, Event::Reconnect(client));
        }
    }

    pub(super) fn on_client_return(&mut self, client: usize) {
        let lost = self.clients[client].disconnect();
        self.checker.on_lost(client, &lost, self.now_ns);
        self.schedule(self.now_ns + 1_000, Event::Step(client));
    }

    pub(super) fn client_of(&self, conn: ConnId) -> usize {
        conn.index as usize % self.clients.len()
    }
}
