//! A core's work budget for one turn (event loop pass), and work left from the previous turn.

use base::limits::{
    ANSWERED_BYTES_PER_TURN_MAX, COMMANDS_PER_CLOCK_READING, COMMANDS_PER_TURN_MAX,
    TURN_COMMANDS_NS,
};
use replication::buggify::{self, Point};

#[derive(Debug, Default)]
pub struct Budget {
    /// Commands of clients that may still run in this turn.
    commands_left: usize,
    /// The same for commands of other cores, and for the bytes of their answers.
    forwarded_left: usize,
    answer_bytes_left: usize,
    /// Commands since the clock was last read.
    unclocked: usize,
    unclocked_forwarded: usize,
    /// Blocked clients that this turn has served.
    pub served: usize,
    /// The last turn deferred some clients. They run before this turn's new input.
    pub crowded: bool,
    /// Own shards with parked work that did not fit into the last turn.
    pub parked_left: Vec<u16>,
    /// More keys have expired than the last turn could delete.
    pub more_expired: bool,
}

impl Budget {
    #[inline]
    pub fn is_spent(&self) -> bool {
        self.commands_left == 0
    }

    /// Whether this turn may run more for other cores.
    pub fn has_room_for_others(&self) -> bool {
        self.forwarded_left > 0 && self.answer_bytes_left > 0
    }

    /// Resets the budget at the start of a turn.
    pub fn renew(&mut self) {
        self.commands_left = buggify::limit(Point::TurnShort, COMMANDS_PER_TURN_MAX, 1);
        self.forwarded_left = buggify::limit(Point::TurnShort, COMMANDS_PER_TURN_MAX, 1);
        (self.answer_bytes_left, self.served) = (ANSWERED_BYTES_PER_TURN_MAX, 0);
    }

    /// Charges commands of this core's clients. `turn_ns` reads the clock, and is seldom called.
    #[inline]
    pub fn spend_own(&mut self, commands: usize, turn_ns: impl FnOnce() -> u64) {
        spend(&mut self.commands_left, &mut self.unclocked, commands, turn_ns);
    }

    /// As [`Budget::spend_own`] for commands of other cores.
    #[inline]
    pub fn spend_forwarded(&mut self, commands: usize, turn_ns: impl FnOnce() -> u64) {
        spend(&mut self.forwarded_left, &mut self.unclocked_forwarded, commands, turn_ns);
    }

    pub fn spend_answer(&mut self, bytes: usize) {
        self.answer_bytes_left = self.answer_bytes_left.saturating_sub(bytes);
    }

    /// Charges both budgets for work that took as long as `commands` commands.
    pub fn spend_time(&mut self, commands: usize) {
        self.commands_left = self.commands_left.saturating_sub(commands);
        self.forwarded_left = self.forwarded_left.saturating_sub(commands);
    }

    /// Leaves this turn few commands, so that indexing can catch up.
    #[cold]
    pub fn throttle(&mut self) {
        const COMMANDS_MAX: usize = 8;
        self.commands_left = self.commands_left.min(COMMANDS_MAX);
        self.forwarded_left = self.forwarded_left.min(COMMANDS_MAX);
    }
}

/// Tracks clients that are not read from because a queue is full.
#[derive(Default)]
pub(crate) struct Backpressure {
    is_mesh_full: bool,
    has_stalled: bool,
}

impl Backpressure {
    /// Whether the message queue to another core is full.
    pub fn is_mesh_full(&self) -> bool {
        self.is_mesh_full
    }

    pub fn set_mesh_full(&mut self, is_full: bool) {
        self.is_mesh_full = is_full;
    }

    /// Clients must be resumed once there is room.
    pub fn note_stalled(&mut self) {
        self.has_stalled = true;
    }

    pub fn take_stalled(&mut self) -> bool {
        std::mem::take(&mut self.has_stalled)
    }
}

/// The schedule of expiry, eviction and other periodic work.
#[derive(Default)]
pub(crate) struct Housekeeping {
    due_ns: u64,
    has_backlog: bool,
}

impl Housekeeping {
    pub fn due_ns(&self) -> u64 {
        self.due_ns
    }

    pub fn note_run(&mut self, now_ns: u64) {
        self.due_ns = now_ns + base::limits::HOUSEKEEPING_PERIOD_NS;
    }

    /// Whether the work hit its per-turn limit and continues in the next turn.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    pub fn set_backlog(&mut self, has_backlog: bool) {
        self.has_backlog = has_backlog;
    }
}

#[inline]
fn spend(left: &mut usize, unclocked: &mut usize, commands: usize, turn_ns: impl FnOnce() -> u64) {
    *left = left.saturating_sub(commands);
    *unclocked += commands;
    if *unclocked >= COMMANDS_PER_CLOCK_READING {
        *unclocked = 0;
        if turn_ns() > TURN_COMMANDS_NS {
            *left = 0;
        }
    }
}
