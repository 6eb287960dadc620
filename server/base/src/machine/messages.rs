//! The order of a cluster's Pub/Sub messages, which all cores of its leader share (ADR 126).

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU8, AtomicU64};

/// The place of a message among all messages of a cluster. A leader's numbers have no gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The term of shard 0 in which the leader began to serve.
    pub term: u64,
    pub number: u64,
}

impl Position {
    pub const BYTES: usize = 16;

    pub fn next(self) -> Position {
        Position { number: self.number + 1, ..self }
    }

    pub fn encode(self) -> [u8; Position::BYTES] {
        (u128::from(self.number) << 64 | u128::from(self.term)).to_le_bytes()
    }

    pub fn decode(bytes: [u8; Position::BYTES]) -> Position {
        let both = u128::from_le_bytes(bytes);
        Position { term: both as u64, number: (both >> 64) as u64 }
    }
}

/// The way of a leader's messages to their subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageRoute {
    /// From the publisher's core, because the cluster's version has no logged messages.
    Direct,
    /// Through the log and the coordinator.
    Logged,
    /// Through the coordinator alone, because the log takes no writes.
    Unlogged,
}

#[derive(Debug, Default)]
pub struct MessageClock {
    route: AtomicU8,
    term: AtomicU64,
    next_number: AtomicU64,
    /// While this is not 0, a subscriber may be on its way back, so even a message without
    /// receivers is logged. The value is the monotonic time until which one is expected.
    absence_ends_ns: AtomicU64,
    unlogged_term: AtomicU64,
}

impl MessageClock {
    pub fn route(&self) -> MessageRoute {
        use MessageRoute::{Direct, Logged, Unlogged};
        [Direct, Logged, Unlogged][usize::from(self.route.load(SeqCst))]
    }

    pub fn set_route(&self, route: MessageRoute) {
        self.route.store(route as u8, SeqCst);
    }

    /// Call this only while no core takes positions.
    pub fn begin_term(&self, term: u64) {
        self.term.store(term, SeqCst);
    }

    /// The position that the next message gets.
    pub fn now(&self) -> Position {
        Position { term: self.term.load(SeqCst), number: self.next_number.load(SeqCst) }
    }

    /// Takes a position. The caller must log a message with it, or all later ones would wait.
    pub fn take(&self) -> Position {
        Position { term: self.term.load(SeqCst), number: self.next_number.fetch_add(1, SeqCst) }
    }

    /// The last term in which a message may have bypassed the log, and reached a subscriber that
    /// can still be connected. It is 0 if there is none.
    pub fn unlogged_term(&self) -> u64 {
        self.unlogged_term.load(SeqCst)
    }

    pub fn raise_unlogged_term(&self, term: u64) {
        self.unlogged_term.fetch_max(term, SeqCst);
    }

    /// Call this when no subscriber of an earlier term can return.
    pub fn forget_unlogged_terms(&self) {
        self.unlogged_term.store(0, SeqCst);
    }

    pub fn expect_subscriber(&self, until_ns: u64) {
        self.absence_ends_ns.fetch_max(until_ns, SeqCst);
    }

    /// The time until which a subscriber is expected back, unless the wait has been ended.
    pub fn absence_ends_ns(&self) -> Option<u64> {
        Some(self.absence_ends_ns.load(SeqCst)).filter(|ns| *ns > 0)
    }

    /// Ends the wait that lasted until `ends_ns`, unless another subscriber has left since.
    pub fn end_absence(&self, ends_ns: u64) {
        _ = self.absence_ends_ns.compare_exchange(ends_ns, 0, SeqCst, SeqCst);
    }
}
