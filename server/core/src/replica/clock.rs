//! The tick clock of a core's Raft groups. Most ticks only advance counters
//! ([`replication::group::Group::counting_ticks`]), so they are applied lazily, without waking the
//! core. With many groups they would be most of an idle cluster's work.
//!
//! Time during which the process was paused does not count: a sleep yields at most the planned
//! number of ticks, however long it lasted.

use base::limits::GROUP_HEARTBEAT_TICKS;

#[derive(Debug, Default)]
pub(super) struct Clock {
    tick_ns: u64,
    /// Ticks so far, and when the last one was.
    pub(crate) ticks: u64,
    pub(crate) last_tick_ns: u64,
    /// The number of ticks from the last one to the next wake-up.
    pub(crate) ticks_until_wake: u64,
    /// Per shard: the last tick applied to its group, and the tick at which it must next be driven.
    pub(crate) applied_tick: Vec<u64>,
    pub(crate) due_tick: Vec<u64>,
    /// The tick of the last periodic check.
    pub(crate) last_check_tick: u64,
}

impl Clock {
    /// No group is due until [`Clock::set_due`] is called for it.
    pub(super) fn new(shard_count: usize, tick_ns: u64) -> Clock {
        let (applied_tick, due_tick) = (vec![0; shard_count], vec![u64::MAX; shard_count]);
        Clock { tick_ns, ticks_until_wake: 1, applied_tick, due_tick, ..Clock::default() }
    }

    pub(super) fn wake_ns(&self) -> u64 {
        self.last_tick_ns + self.ticks_until_wake * self.tick_ns
    }

    /// Counts the elapsed ticks, excluding the planned wake-up tick.
    pub(crate) fn count_elapsed(&mut self, now_ns: u64) {
        if self.ticks_until_wake <= 1 || now_ns < self.last_tick_ns + self.tick_ns {
            return;
        }
        let elapsed = now_ns.saturating_sub(self.last_tick_ns) / self.tick_ns.max(1);
        let counted = elapsed.min(self.ticks_until_wake.saturating_sub(1));
        self.ticks += counted;
        self.ticks_until_wake -= counted;
        self.last_tick_ns += counted * self.tick_ns;
    }

    /// Returns the number of ticks not yet applied to a shard's group, and marks them applied.
    pub(crate) fn take_pending_ticks(&mut self, shard: usize) -> usize {
        let applied_tick = self.applied_tick[shard];
        self.applied_tick[shard] = applied_tick.max(self.ticks);
        self.ticks.saturating_sub(applied_tick) as usize
    }

    /// Takes over a group whose last tick was on another core. Its next one must not come early: if
    /// a follower's timeout ran fast, it could vote during its leader's lease.
    pub(super) fn add_shard(&mut self, shard: usize, last_tick_ns: u64) {
        (self.last_tick_ns, self.ticks_until_wake) = (self.last_tick_ns.max(last_tick_ns), 1);
        self.applied_tick[shard] = self.ticks;
        self.set_due(shard, 0);
    }

    /// Schedules a shard's group for the tick after `idle_ticks`.
    pub(crate) fn set_due(&mut self, shard: usize, idle_ticks: u64) {
        self.due_tick[shard] = self.ticks + 1 + idle_ticks;
    }

    /// Whether the periodic check, once per heartbeat interval, is due.
    pub(super) fn take_periodic_check(&mut self) -> bool {
        let is_due = self.ticks >= self.last_check_tick + GROUP_HEARTBEAT_TICKS as u64;
        if is_due {
            self.last_check_tick = self.ticks;
        }
        is_due
    }
}
