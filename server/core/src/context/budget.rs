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
    reply_bytes_left: usize,
    /// Commands since the clock was last read.
    commands_since_clock: usize,
    forwarded_since_clock: usize,
    /// Blocked clients that this turn has served.
    pub served: usize,
    /// The last turn deferred some clients. They run before this turn's new input.
    pub crowded: bool,
    /// Local shards with queued work that did not fit into the last turn.
    pub parked_left: Vec<u16>,
    /// More keys have expired than the last turn could delete.
    pub more_expired: bool,
}

impl Budget {
    #[inline]
    pub(crate) fn is_spent(&self) -> bool {
        self.commands_left == 0
    }

    /// Whether this turn may run more commands forwarded by other cores.
    pub(crate) fn has_room_for_others(&self) -> bool {
        self.forwarded_left > 0 && self.reply_bytes_left > 0
    }

    /// Resets the budget at the start of a turn.
    pub fn renew(&mut self) {
        self.commands_left = buggify::limit(Point::TurnShort, COMMANDS_PER_TURN_MAX, 1);
        self.forwarded_left = buggify::limit(Point::TurnShort, COMMANDS_PER_TURN_MAX, 1);
        self.reply_bytes_left = ANSWERED_BYTES_PER_TURN_MAX;
        self.served = 0;
    }

    /// Charges commands of this core's clients. `elapsed_ns` reads the clock, and is seldom called.
    #[inline]
    pub(crate) fn spend_own(&mut self, commands: usize, elapsed_ns: impl FnOnce() -> u64) {
        spend(&mut self.commands_left, &mut self.commands_since_clock, commands, elapsed_ns);
    }

    /// As [`Budget::spend_own`] for commands of other cores.
    #[inline]
    pub(crate) fn spend_forwarded(&mut self, commands: usize, elapsed_ns: impl FnOnce() -> u64) {
        spend(&mut self.forwarded_left, &mut self.forwarded_since_clock, commands, elapsed_ns);
    }

    /// Charges the bytes of a reply to a forwarded command.
    pub(crate) fn spend_answer(&mut self, bytes: usize) {
        self.reply_bytes_left = self.reply_bytes_left.saturating_sub(bytes);
    }

    /// Charges both budgets for work that took as long as `commands` commands.
    pub(crate) fn spend_time(&mut self, commands: usize) {
        self.commands_left = self.commands_left.saturating_sub(commands);
        self.forwarded_left = self.forwarded_left.saturating_sub(commands);
    }

    /// Leaves this turn few commands, so that search indexing can catch up.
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
    has_stalled_clients: bool,
}

impl Backpressure {
    /// Whether the message queue to another core is full.
    pub(crate) fn is_mesh_full(&self) -> bool {
        self.is_mesh_full
    }

    pub(crate) fn set_mesh_full(&mut self, is_full: bool) {
        self.is_mesh_full = is_full;
    }

    /// Clients must be resumed once there is room.
    pub(crate) fn mark_stalled(&mut self) {
        self.has_stalled_clients = true;
    }

    pub(crate) fn take_stalled(&mut self) -> bool {
        std::mem::take(&mut self.has_stalled_clients)
    }
}

/// The schedule of expiry, eviction and other periodic work.
#[derive(Default)]
pub(crate) struct Housekeeping {
    due_ns: u64,
    has_backlog: bool,
}

impl Housekeeping {
    pub(crate) fn due_ns(&self) -> u64 {
        self.due_ns
    }

    pub(crate) fn schedule_next(&mut self, now_ns: u64) {
        self.due_ns = now_ns + base::limits::HOUSEKEEPING_PERIOD_NS;
    }

    /// Whether the work hit its per-turn limit and continues in the next turn.
    pub(crate) fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    pub(crate) fn set_backlog(&mut self, has_backlog: bool) {
        self.has_backlog = has_backlog;
    }
}

/// Charges `commands` to a budget, and empties it once the turn has run too long.
#[inline]
fn spend(
    remaining: &mut usize,
    since_clock_read: &mut usize,
    commands: usize,
    elapsed_ns: impl FnOnce() -> u64,
) {
    *remaining = remaining.saturating_sub(commands);
    *since_clock_read += commands;
    if *since_clock_read >= COMMANDS_PER_CLOCK_READING {
        *since_clock_read = 0;
        if elapsed_ns() > TURN_COMMANDS_NS {
            *remaining = 0;
        }
    }
}
