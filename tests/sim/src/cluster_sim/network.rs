//! Network events: connects, fragmented delivery, and closes that the peer may or may not notice.
//!
//! A wire is a simulated TCP connection with ends 0 and 1. A parcel is data or a close in transit.

use std::net::SocketAddr;

use base::machine::io::{ConnId, OsError};
use replication::link::channel::{Binding, Channel};

use super::machine::Machine;
use super::wires::{End, Parcel};
use super::world::{Event, World};
use crate::sim::node::{ECONNREFUSED, QueuedInput};

const ETIMEDOUT: i32 = 110;

impl World {
    /// Network latency: usually short, occasionally long.
    pub(crate) fn delay_ns(&mut self) -> u64 {
        let max_ns = if self.rng.below(50) == 0 { 30_000_000 } else { 200_000 };
        10_000 + self.rng.below(max_ns)
    }

    pub(crate) fn find_wire(&mut self, machine: usize, conn: ConnId) -> Option<(u64, usize)> {
        let start = self.machines[machine].start;
        let wire = self.machines[machine].wire_of(conn)?;
        let local_end = End::Node { machine, start, conn };
        let ends = self.wires.get_mut(wire)?.ends;
        let end = ends.iter().position(|end| *end == local_end)?;
        Some((wire, end))
    }

    /// Allocates a connection endpoint on a core.
    pub(crate) fn new_end(&mut self, machine: usize, core: u16) -> (ConnId, End) {
        let conn = self.machines[machine].take_slot(core);
        (conn, End::Node { machine, start: self.machines[machine].start, conn })
    }

    /// Picks the core that accepts a connection, at random.
    pub(crate) fn any_core(&mut self, machine: usize) -> u16 {
        match self.machines[machine].cores() {
            1 => 0,
            cores => self.rng.below(u64::from(cores)) as u16,
        }
    }

    /// Passes an accepted connection to another core.
    pub(crate) fn hand_on(&mut self, machine: usize, conn: ConnId, to: u16, bytes: Vec<u8>) {
        let Some((wire, end)) = self.find_wire(machine, conn) else { return };
        self.machines[machine].free_slot(conn);
        let (conn, other) = self.new_end(machine, to);
        self.machines[machine].set_wire(conn, wire);
        let Some(connection) = self.wires.get_mut(wire) else { return };
        connection.ends[end] = other;
        let from = connection.machine(1 - end).unwrap_or(machine);
        let ip = self.machines[from].address().ip();
        self.add(machine, to, QueuedInput::AcceptedPeer(conn, ip));
        self.secure(wire, (machine, to, conn), from);
        self.add(machine, to, QueuedInput::Received(conn, bytes));
    }

    pub(crate) fn on_dial(
        &mut self,
        machine: usize,
        core: u16,
        start: u32,
        attempt: u64,
        address: SocketAddr,
    ) {
        if self.machines[machine].start != start || !self.machines[machine].is_up() {
            return;
        }
        let (to, from) = (Machine::at(address), self.machines[machine].address().ip());
        let cut = &self.wires.cut;
        let has_moved = self.machines[to].address() != address;
        if has_moved || cut.contains(&(machine, to)) || cut.contains(&(to, machine)) {
            let delay_ns = 500_000_000 + self.rng.below(2_000_000_000);
            return self.after(delay_ns, Event::DialFailed { machine, core, start, attempt });
        }
        if !self.machines[to].is_up() {
            return self.fail_dial((machine, core), attempt, ECONNREFUSED);
        }
        let peer_core = self.any_core(to);
        let (conn, end) = self.new_end(machine, core);
        let (peer_conn, other) = self.new_end(to, peer_core);
        let wire = self.wires.join([end, other]);
        self.machines[machine].set_wire(conn, wire);
        self.machines[to].set_wire(peer_conn, wire);
        self.add(to, peer_core, QueuedInput::AcceptedPeer(peer_conn, from));
        self.secure(wire, (to, peer_core, peer_conn), machine);
        self.add(machine, core, QueuedInput::Connected(attempt, Ok(conn)));
        self.secure(wire, (machine, core, conn), to);
    }

    /// Stands in for TLS: if both nodes encrypt, each gets the peer's key and a per-connection
    /// secret.
    fn secure(&mut self, wire: u64, (machine, core, conn): (usize, u16, ConnId), other: usize) {
        let both = self.machines[machine].credential.zip(self.machines[other].credential);
        let Some((_, peer)) = both else { return };
        let binding = Binding(std::array::from_fn(|at| wire.to_le_bytes()[at % 8]));
        self.add(machine, core, QueuedInput::Secured(conn, Channel { binding, peer }));
    }

    pub(crate) fn on_dial_failed(&mut self, caller: (usize, u16), start: u32, attempt: u64) {
        if self.machines[caller.0].start == start {
            self.fail_dial(caller, attempt, ETIMEDOUT);
        }
    }

    fn fail_dial(&mut self, (machine, core): (usize, u16), attempt: u64, errno: i32) {
        self.add(machine, core, QueuedInput::Connected(attempt, Err(OsError(errno))));
    }

    /// Sends bytes in random fragments.
    pub(crate) fn send_bytes(&mut self, wire: u64, end: usize, bytes: Vec<u8>, took_ns: u64) {
        let Some(connection) = self.wires.get_mut(wire) else { return };
        connection.sending[end] = true;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let len = match self.rng.below(4) {
                0 => 1 + self.rng.below(rest.len() as u64) as usize,
                _ => rest.len(),
            };
            let (piece, more) = rest.split_at(len);
            rest = more;
            let piece = piece.to_vec();
            self.send_parcel_after(wire, 1 - end, Parcel::Bytes(piece), took_ns);
        }
        let delay_ns = took_ns + self.rng.below(20_000);
        self.after(delay_ns, Event::Taken { wire, end, bytes });
    }

    pub(crate) fn send_parcel(&mut self, wire: u64, to: usize, parcel: Parcel) {
        self.send_parcel_after(wire, to, parcel, 0);
    }

    fn send_parcel_after(&mut self, wire: u64, to: usize, parcel: Parcel, took_ns: u64) {
        let delay_ns = took_ns + self.delay_ns();
        let now_ns = self.now_ns;
        let Some(connection) = self.wires.get_mut(wire) else { return };
        let is_between_nodes = connection.ends.iter().all(|end| matches!(end, End::Node { .. }));
        let delay_ns = delay_ns + if is_between_nodes { self.peer_distance_ns } else { 0 };
        let direction = &mut connection.ways[to];
        direction.until_ns = direction.until_ns.max(now_ns + delay_ns) + 1;
        let at_ns = direction.until_ns;
        self.at(at_ns, Event::Arrive { wire, to, parcel });
    }

    pub(crate) fn on_arrive(&mut self, wire: u64, to: usize, parcel: Parcel) -> Result<(), String> {
        let held = self.wires.is_held(wire, to);
        let Some(connection) = self.wires.get_mut(wire) else { return Ok(()) };
        if connection.broken || !connection.alive[to] {
            return Ok(());
        }
        if held || !connection.ways[to].held.is_empty() {
            connection.ways[to].held.push_back(parcel);
            return Ok(());
        }
        self.deliver(wire, to, parcel)
    }

    fn deliver(&mut self, wire: u64, to: usize, parcel: Parcel) -> Result<(), String> {
        let Some(connection) = self.wires.get_mut(wire).filter(|connection| connection.alive[to])
        else {
            return Ok(());
        };
        match (connection.ends[to], parcel) {
            (End::Client(client), Parcel::Bytes(bytes)) => {
                self.on_client_bytes(client, wire, &bytes)?;
            }
            // Servers half-close only peer connections.
            (End::Client(client), Parcel::Ended) => {
                self.close_end(wire, 0);
                self.on_client_dropped(client, wire);
            }
            (End::Client(client), Parcel::Gone) => {
                self.on_shared_end(client, wire);
                self.on_client_dropped(client, wire);
            }
            (End::Node { machine, conn, .. }, Parcel::Bytes(bytes)) => {
                self.add_for(machine, conn, QueuedInput::Received(conn, bytes));
            }
            (End::Node { machine, conn, .. }, Parcel::Ended | Parcel::Gone) => {
                self.add_for(machine, conn, QueuedInput::Ended(conn));
            }
        }
        Ok(())
    }

    /// Completes a send: returns the buffer to the sender, or reports the failure.
    pub(crate) fn on_taken(&mut self, wire: u64, end: usize, bytes: Vec<u8>) {
        let is_unread = self.wires.unread == Some(wire);
        let Some(connection) = self.wires.get_mut(wire) else { return };
        if !connection.alive[end] || is_unread {
            return;
        }
        connection.sending[end] = false;
        // Every send must complete or fail: a stopping node waits for it.
        let broken = connection.broken;
        if let End::Node { machine, conn, .. } = connection.ends[end] {
            let failed = QueuedInput::SendFailed(conn);
            let input = if broken { failed } else { QueuedInput::Sent(conn, bytes) };
            self.add_for(machine, conn, input);
        }
    }

    /// Closes one end. The peer notices after the bytes in flight.
    pub(crate) fn close_end(&mut self, wire: u64, end: usize) {
        self.wires.leave(wire, end);
        self.send_parcel(wire, 1 - end, Parcel::Gone);
    }

    /// Breaks a connection. Each end notices after its own delay.
    pub(crate) fn break_wire(&mut self, wire: u64) {
        let Some(connection) = self.wires.get_mut(wire).filter(|connection| !connection.broken)
        else {
            return;
        };
        connection.broken = true;
        self.outcome.wires_broken += 1;
        for end in 0..2 {
            let max_ns = if self.rng.below(4) == 0 { 3_000_000_000 } else { 1_000_000 };
            let delay_ns = self.rng.below(max_ns);
            self.after(delay_ns, Event::Broken { wire, end });
        }
    }

    pub(crate) fn on_broken(&mut self, wire: u64, end: usize) {
        let Some(connection) = self.wires.get_mut(wire).filter(|connection| connection.alive[end])
        else {
            return;
        };
        connection.broken = true;
        let sending = connection.sending[end];
        match connection.ends[end] {
            End::Client(client) => self.on_client_dropped(client, wire),
            End::Node { machine, conn, .. } => {
                let failed = sending && self.rng.below(2) == 0;
                let input =
                    if failed { QueuedInput::SendFailed(conn) } else { QueuedInput::Ended(conn) };
                self.add_for(machine, conn, input);
            }
        }
    }

    pub(crate) fn on_time_out(&mut self, wire: u64) {
        if self.wires.cut_ones().contains(&wire) {
            self.break_wire(wire);
        }
    }

    /// Delivers held parcels whose path is open again.
    pub(crate) fn let_go(&mut self) -> Result<(), String> {
        for wire in self.wires.ids() {
            for to in 0..2 {
                while !self.wires.is_held(wire, to)
                    && let Some(connection) = self.wires.get_mut(wire)
                    && let Some(parcel) = connection.ways[to].held.pop_front()
                {
                    self.deliver(wire, to, parcel)?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn unstall(&mut self, wire: u64) -> Result<(), String> {
        if let Some(connection) = self.wires.get_mut(wire) {
            connection.stalled = false;
        }
        self.let_go()
    }
}

#[cfg(test)]
mod tests {
    use super::super::planted::plan;
    use super::*;

    #[test]
    fn crash_closes_both_ends_of_a_connection_to_the_same_node() {
        for is_silent in [false, true] {
            let mut world = World::new(plan(0)).unwrap();
            world.run_until(1_000_000_000, "a start", |it| it.machines[0].is_up()).unwrap();
            let ends = [world.new_end(0, 0).1, world.new_end(0, 0).1];
            let wire = world.wires.join(ends);
            world.stop(0, is_silent, 0);
            assert!(world.wires.get_mut(wire).is_none());
        }
    }
}
