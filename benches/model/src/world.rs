//! The surroundings of the cores: virtual time, sockets and disks.
//!
//! Cores are numbered across all nodes. Sockets `2n` and `2n + 1` are the ends of one connection.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use base::machine::io::{ConnId, Input, Port};
use server_core::completion::LogDone;
use server_core::mesh::message::Message;

use crate::options::{Costs, Hardware, Options};

pub(crate) type CoreInput = Input<'static, Message, LogDone>;

pub(crate) enum Event {
    Core(usize, CoreEvent),
    /// Bytes reach a socket. No bytes: the other end has closed.
    Segment(usize, Vec<u8>),
    /// A request of the open loop is due.
    Arrival,
}

pub(crate) enum CoreEvent {
    /// The core collects completions, or goes to sleep.
    Enter,
    /// The state machine runs.
    Turn,
    /// The state machine has ended, and its outputs take effect.
    Submit,
    Timer,
    /// A poll reaches its limit, unless it has ended already.
    PollEnd,
    Accept(usize),
    Complete(Box<CoreInput>),
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Owner {
    /// Not yet accepted, or closed.
    #[default]
    Nobody,
    Core(usize, ConnId),
    Client(usize),
    /// The connection for commands outside the load.
    Operator,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The core has an event of its own scheduled.
    #[default]
    Working,
    Polling,
    Asleep,
}

#[derive(Default)]
pub(crate) struct Socket {
    pub owner: Owner,
    pub unread: Vec<u8>,
    pub is_paused: bool,
    /// The other end has closed, and the owner does not know yet.
    pub has_ended: bool,
    pub is_shut_down: bool,
}

pub(crate) struct World {
    pub now_ns: u64,
    pub cores_per_node: usize,
    pub costs: Costs,
    pub hardware: Hardware,
    pub allows_polling: bool,
    pub sockets: Vec<Socket>,
    /// By core.
    pub activity: Vec<Activity>,
    pub mesh: Vec<Vec<(u16, Message)>>,
    /// By node: the end of the disk's queue.
    disk_free_ns: Vec<u64>,
    /// The time, sequence number and slot of each event.
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    sequence: u64,
    slots: Vec<Option<Event>>,
    free_slots: Vec<usize>,
}

impl World {
    pub(crate) fn new(options: &Options, nodes: usize, cores_per_node: usize) -> World {
        World {
            // A core takes 0 for "never".
            now_ns: 1_000_000_000,
            cores_per_node,
            costs: options.costs,
            hardware: options.hardware,
            allows_polling: !options.no_polling,
            sockets: Vec::new(),
            activity: vec![Activity::Working; nodes * cores_per_node],
            mesh: (0..nodes * cores_per_node).map(|_| Vec::new()).collect(),
            disk_free_ns: vec![0; nodes],
            queue: BinaryHeap::new(),
            sequence: 0,
            slots: Vec::new(),
            free_slots: Vec::new(),
        }
    }

    pub(crate) fn schedule(&mut self, at_ns: u64, event: Event) {
        assert!(at_ns >= self.now_ns, "an event cannot precede its cause");
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        self.sequence += 1;
        self.queue.push(Reverse((at_ns, self.sequence, slot)));
    }

    /// Advances the time to the next event.
    pub(crate) fn next_event(&mut self) -> Option<Event> {
        let Reverse((at_ns, _, slot)) = self.queue.pop()?;
        self.now_ns = at_ns;
        self.free_slots.push(slot);
        self.slots[slot].take()
    }

    pub(crate) fn wake(&mut self, at_ns: u64, core: usize) {
        let latency_ns = match std::mem::take(&mut self.activity[core]) {
            Activity::Working => return,
            Activity::Polling => 0,
            Activity::Asleep => self.hardware.wake_latency_ns,
        };
        self.schedule(at_ns + latency_ns, Event::Core(core, CoreEvent::Enter));
    }

    /// Whether a core's socket leads to a client or to another node.
    pub(crate) fn port_of(&self, socket: usize) -> Port {
        match self.sockets[socket ^ 1].owner {
            Owner::Client(_) | Owner::Operator => Port::Client,
            Owner::Core(..) | Owner::Nobody => Port::Peer,
        }
    }

    /// Returns the caller's end of a new connection to a core.
    pub(crate) fn connect(&mut self, owner: Owner, core: usize) -> usize {
        let socket = self.sockets.len();
        self.sockets.extend([Socket { owner, ..Socket::default() }, Socket::default()]);
        self.schedule(self.now_ns, Event::Core(core, CoreEvent::Accept(socket ^ 1)));
        socket
    }

    /// Sending no bytes shuts this direction down.
    pub(crate) fn send(&mut self, at_ns: u64, socket: usize, bytes: Vec<u8>) {
        if !self.sockets[socket].is_shut_down {
            self.sockets[socket].is_shut_down = bytes.is_empty();
            self.schedule(
                at_ns + self.hardware.network_us * 1_000,
                Event::Segment(socket ^ 1, bytes),
            );
        }
    }

    /// Queues a write at a node's disk, and returns the time at which it is durable.
    pub(crate) fn write(&mut self, at_ns: u64, node: usize, bytes: usize) -> u64 {
        let operation_ns = 1_000_000_000 / self.hardware.disk_writes_per_second;
        let transfer_ns = bytes as u64 * 1_000 / self.hardware.disk_mb_per_second;
        let free_ns = &mut self.disk_free_ns[node];
        *free_ns = at_ns.max(*free_ns) + operation_ns.max(transfer_ns);
        *free_ns + self.hardware.disk_latency_us * 1_000
    }
}
