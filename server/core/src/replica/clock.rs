//! The tick clock of a core's Raft groups. Most ticks only advance counters
//! ([`replication::group::Group::counting_ticks`]), so they are applied lazily, without waking the
//! core. With many groups they would be most of an idle cluster's work.
//!
//! Time during which the process was paused does not count: a sleep yields at most the planned
//! number of ticks, however long it lasted.

use base::limits::GROUP_HEARTBEAT_TICKS;

#[derive(Debug, Default)]
pub struct Clock {
    tick_ns: u64,
    /// Ticks so far, and when the last one was.
    pub(crate) ticks: u64,
    pub(crate) last_ns: u64,
    /// The number of ticks from the last one to the next wake-up.
    pub(crate) planned: u64,
    /// Per shard: the last tick applied to its group, and the tick at which it must next be driven.
    pub(crate) heard: Vec<u64>,
    pub(crate) due: Vec<u64>,
    /// The tick of the last periodic check.
    pub(crate) looked: u64,
}

impl Clock {
    /// No group is due until [`Clock::set_due`] is called for it.
    pub fn new(shard_count: usize, tick_ns: u64) -> Clock {
        let (heard, due) = (vec![0; shard_count], vec![u64::MAX; shard_count]);
        Clock { tick_ns, planned: 1, heard, due, ..Clock::default() }
    }

    pub fn wake_ns(&self) -> u64 {
        self.last_ns + self.planned * self.tick_ns
    }

    /// Counts the elapsed ticks, excluding the planned wake-up tick.
    pub fn count(&mut self, now_ns: u64) {
        let passed = now_ns.saturating_sub(self.last_ns) / self.tick_ns.max(1);
        let counted = passed.min(self.planned.saturating_sub(1));
        self.ticks += counted;
        self.planned -= counted;
        self.last_ns += counted * self.tick_ns;
    }

    /// Returns the number of ticks not yet applied to a shard's group, and marks them applied.
    pub fn hear(&mut self, shard: usize) -> usize {
        let heard = self.heard[shard];
        self.heard[shard] = heard.max(self.ticks);
        self.ticks.saturating_sub(heard) as usize
    }

    /// Schedules a shard's group for the tick after `counting` idle ticks.
    pub fn set_due(&mut self, shard: usize, counting: u64) {
        self.due[shard] = self.ticks + 1 + counting;
    }

    /// Whether the periodic check, once per heartbeat interval, is due.
    pub(super) fn looks(&mut self) -> bool {
        let looks = self.ticks >= self.looked + GROUP_HEARTBEAT_TICKS as u64;
        if looks {
            self.looked = self.ticks;
        }
        looks
    }
}
