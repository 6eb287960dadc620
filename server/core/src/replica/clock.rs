//! The clock of a core's groups. Most of its ticks do nothing but count
//! ([`replication::group::Group::counting_ticks`]): for those no group is looked at, and none has a
//! turn. With many groups that is most of what an idle cluster would do.
//!
//! Time in which the process did not run is none, however long it was: of the ticks that a sleep
//! was to last no more are counted than were meant to pass, and after it there is one.

use base::limits::GROUP_HEARTBEAT_TICKS;

#[derive(Debug, Default)]
pub struct Clock {
    tick_ns: u64,
    /// Ticks so far, and when the last one was.
    pub(crate) ticks: u64,
    pub(crate) last_ns: u64,
    /// The tick that has a turn: so many behind the last one.
    pub(crate) planned: u64,
    /// By shard: up to which tick its group knows of them, and for which it has to be looked at.
    pub(crate) heard: Vec<u64>,
    pub(crate) due: Vec<u64>,
    /// With which what is looked at only now and then was looked at last.
    pub(crate) looked: u64,
}

impl Clock {
    /// Of no group, until [`Clock::set_due`] is said of it.
    pub fn new(shard_count: usize, tick_ns: u64) -> Clock {
        let (heard, due) = (vec![0; shard_count], vec![u64::MAX; shard_count]);
        Clock { tick_ns, planned: 1, heard, due, ..Clock::default() }
    }

    pub fn wake_ns(&self) -> u64 {
        self.last_ns + self.planned * self.tick_ns
    }

    /// Counts what has passed before a turn, but not the tick that has one.
    pub fn count(&mut self, now_ns: u64) {
        let passed = now_ns.saturating_sub(self.last_ns) / self.tick_ns.max(1);
        let counted = passed.min(self.planned.saturating_sub(1));
        self.ticks += counted;
        self.planned -= counted;
        self.last_ns += counted * self.tick_ns;
    }

    /// Ticks of which a shard's group has not heard; it does now.
    pub fn hear(&mut self, shard: usize) -> usize {
        let heard = self.heard[shard];
        self.heard[shard] = heard.max(self.ticks);
        self.ticks.saturating_sub(heard) as usize
    }

    /// A shard's group has to be looked at for the tick behind so many that count.
    pub fn set_due(&mut self, shard: usize, counting: u64) {
        self.due[shard] = self.ticks + 1 + counting;
    }

    /// Whether what is looked at only now and then is due.
    pub(super) fn looks(&mut self) -> bool {
        let looks = self.ticks >= self.looked + GROUP_HEARTBEAT_TICKS as u64;
        if looks {
            self.looked = self.ticks;
        }
        looks
    }
}
