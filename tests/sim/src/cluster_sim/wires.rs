//! Simulated connections: two ordered pipes with delays, which can be partitioned, stalled or
//! broken. The `world` module owns their endpoints and delivery times.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use base::machine::io::ConnId;

/// An endpoint of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Client(usize),
    /// A process, identified by machine and boot count.
    Node {
        machine: usize,
        start: u32,
        conn: ConnId,
    },
}

/// A unit of delivery on a connection.
#[derive(Debug)]
pub enum Parcel {
    Bytes(Vec<u8>),
    /// The peer has half-closed.
    Ended,
    /// The peer has closed.
    Gone,
}

/// One direction of a wire.
#[derive(Default, Debug)]
pub struct Direction {
    /// When the last parcel sent arrives: the network keeps their order.
    pub until_ns: u64,
    /// Parcels held back by a partition or stall.
    pub held: VecDeque<Parcel>,
}

/// A simulated TCP connection.
pub struct Wire {
    pub ends: [End; 2],
    /// By end: still open.
    pub alive: [bool; 2],
    /// By end: a send has not completed.
    pub sending: [bool; 2],
    /// Indexed by the receiving end.
    pub ways: [Direction; 2],
    /// Nothing arrives for a while.
    pub stalled: bool,
    /// Nothing arrives any more. Each end notices after its own delay.
    pub broken: bool,
}

impl Wire {
    pub fn machine(&self, end: usize) -> Option<usize> {
        match self.ends[end] {
            End::Node { machine, .. } => Some(machine),
            End::Client(_) => None,
        }
    }
}

#[derive(Default)]
pub struct Wires {
    all: BTreeMap<u64, Wire>,
    last: u64,
    /// Partitioned `(from, to)` pairs of machines.
    pub cut: BTreeSet<(usize, usize)>,
    /// The wire of a client that does not read, so that no send to it completes.
    pub(super) unread: Option<u64>,
}

impl Wires {
    pub fn join(&mut self, ends: [End; 2]) -> u64 {
        self.last += 1;
        let wire = Wire {
            ends,
            alive: [true; 2],
            sending: [false; 2],
            ways: Default::default(),
            stalled: false,
            broken: false,
        };
        self.all.insert(self.last, wire);
        self.last
    }

    pub fn get_mut(&mut self, wire: u64) -> Option<&mut Wire> {
        self.all.get_mut(&wire)
    }

    pub fn ids(&self) -> Vec<u64> {
        self.all.keys().copied().collect()
    }

    /// Wires with an end at a machine's process.
    pub(crate) fn of_machine(&self, machine: usize) -> Vec<u64> {
        let touches_machine = |wire: &Wire| (0..2).any(|end| wire.machine(end) == Some(machine));
        self.all.iter().filter(|(_, wire)| touches_machine(wire)).map(|(id, _)| *id).collect()
    }

    /// Closes one end, and removes the wire once both are closed.
    pub(crate) fn leave(&mut self, wire: u64, end: usize) {
        let Some(connection) = self.all.get_mut(&wire) else { return };
        connection.alive[end] = false;
        if connection.alive == [false; 2] {
            self.all.remove(&wire);
        }
    }

    /// Whether delivery to this end is blocked.
    pub fn is_held(&self, wire: u64, to: usize) -> bool {
        let Some(connection) = self.all.get(&wire) else { return true };
        connection.stalled || connection.broken || self.is_cut_for(connection, to)
    }

    fn is_cut_for(&self, wire: &Wire, to: usize) -> bool {
        match (wire.machine(1 - to), wire.machine(to)) {
            (Some(from), Some(to)) => self.cut.contains(&(from, to)),
            _ => false,
        }
    }

    /// Wires of which a direction is cut.
    pub(crate) fn cut_ones(&self) -> Vec<u64> {
        let cut = |wire: &Wire| (0..2).any(|to| self.is_cut_for(wire, to));
        self.all.iter().filter(|(_, wire)| cut(wire)).map(|(id, _)| *id).collect()
    }
}
