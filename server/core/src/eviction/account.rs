//! Accounting for `maxmemory`: this core's usage, and the last reports of the other cores. See
//! `docs/adr/0007`.
//!
//! With per-shard leaders a node cannot evict from the shards that it follows. So `maxmemory` is
//! split into equal parts, one per shard of the node with the most shards. The shards that a node
//! leads pool their parts, and only they count. A loan lets a shard exceed its part.

use base::limits::{MEMORY_STEP_BYTES_MIN, MEMORY_STEPS};

use crate::mesh::message::MemoryReport;
use engine::keyspace::eviction::Rank;

#[derive(Debug, Default)]
pub struct Account {
    /// `maxmemory`. 0 means no limit, and disables accounting and reports.
    limit_bytes: u64,
    /// The share of the limit available to the counted shards and clients.
    room_bytes: u64,
    /// The number of parts of `maxmemory`; 0 with a single leader.
    part_count: u16,
    /// The number of shards led by this core, and by the other cores.
    led: (u16, u16),
    /// By shard: the size up to which it counts as less than its part, and the bytes that do not
    /// count for that reason. Empty with a single leader.
    loans: Vec<(u64, u64)>,
    /// Followed shards, and their part of the clients.
    uncounted_bytes: u64,
    /// Per own shard, as last recorded: bytes used, and how many of them are garbage.
    shards: Vec<(u64, u64)>,
    shards_sum: (u64, u64),
    client_bytes: u64,
    can_evict: bool,
    rank: Rank,
    /// The least excess since the limit or the policy changed; 0 once it has been evicted.
    inherited_bytes: u64,
    /// Growth of the shards that this core has borrowed, which their owners cannot see yet.
    pub borrowed_growth_bytes: u64,
    /// The last report sent to the other cores.
    told: Option<MemoryReport>,
    others: Vec<MemoryReport>,
    others_bytes: u64,
    others_garbage_bytes: u64,
    peak_bytes: u64,
}

impl Account {
    pub fn new(shard_count: usize, cores: usize, limit_bytes: u64) -> Account {
        Account {
            limit_bytes,
            room_bytes: limit_bytes,
            shards: vec![(0, 0); shard_count],
            others: vec![MemoryReport::default(); cores],
            ..Account::default()
        }
    }

    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    pub fn set_limit(&mut self, limit_bytes: u64) {
        if self.limit_bytes != limit_bytes {
            self.limit_bytes = limit_bytes;
            self.inherited_bytes = u64::MAX;
            if limit_bytes == 0 {
                // No reports come without a limit.
                (0..self.others.len())
                    .for_each(|core| self.note_other(core as u16, MemoryReport::default()));
            }
            (self.room_bytes, self.told) = (self.led_part_of(limit_bytes), None);
        }
    }

    pub fn room_bytes(&self) -> u64 {
        self.room_bytes
    }

    pub fn set_part_count(&mut self, part_count: u16) {
        if std::mem::replace(&mut self.part_count, part_count) != part_count {
            self.room_bytes = self.led_part_of(self.limit_bytes);
        }
    }

    /// Resets the loans. They are unlimited until the shards have reported their sizes.
    pub fn set_spread(&mut self, is_spread: bool) {
        self.loans = vec![(u64::MAX, 0); if is_spread { self.shards.len() } else { 0 }];
    }

    pub fn set_allowances(&mut self, bytes: &[u64]) {
        self.loans.iter_mut().zip(bytes).for_each(|(loan, bytes)| loan.0 = *bytes);
    }

    fn led_part_of(&self, bytes: u64) -> u64 {
        let led = self.led.0 + self.led.1;
        match led < self.part_count {
            true => (u128::from(bytes) * u128::from(led) / u128::from(self.part_count)) as u64,
            false => bytes,
        }
    }

    /// Records the current size of an own shard.
    #[inline]
    pub fn note_shard(&mut self, shard: usize, bytes: usize, garbage_bytes: usize) {
        let mut now = (bytes as u64, garbage_bytes as u64);
        if let Some((allowed, lent)) = self.loans.get_mut(shard) {
            let part = self.limit_bytes / u64::from(self.part_count.max(1));
            // The last quarter of the part stays free for clients.
            *lent = now.0.saturating_sub(now.1).min(*allowed).saturating_sub(part / 4 * 3);
            now.0 -= *lent;
        }
        let before = std::mem::replace(&mut self.shards[shard], now);
        self.shards_sum.0 = self.shards_sum.0 + now.0 - before.0;
        self.shards_sum.1 = self.shards_sum.1 + now.1 - before.1;
    }

    /// Records the number of led shards, and the memory of followed shards and clients.
    pub fn note_rest(&mut self, led: u16, followed_bytes: usize, client_bytes: usize) {
        if std::mem::replace(&mut self.led.0, led) != led {
            self.room_bytes = self.led_part_of(self.limit_bytes);
        }
        self.client_bytes = self.led_part_of(client_bytes as u64);
        self.uncounted_bytes = (followed_bytes + client_bytes) as u64 - self.client_bytes;
        self.peak_bytes = self.peak_bytes.max(self.used_bytes());
    }

    pub fn note_can_evict(&mut self, can_evict: bool) {
        self.can_evict = can_evict;
    }

    pub fn note_other(&mut self, core: u16, report: MemoryReport) {
        let before = std::mem::replace(&mut self.others[usize::from(core)], report);
        if before.bytes == 0 {
            self.inherited_bytes = u64::MAX;
        }
        self.others_bytes = self.others_bytes + report.bytes - before.bytes;
        self.others_garbage_bytes =
            self.others_garbage_bytes + report.garbage_bytes - before.garbage_bytes;
        self.led.1 = self.led.1 + report.led - before.led;
        self.room_bytes = self.led_part_of(self.limit_bytes);
    }

    /// Bytes used by this core's shards and clients.
    pub fn used_bytes(&self) -> u64 {
        self.own_bytes() + self.uncounted_bytes + self.loans.iter().map(|it| it.1).sum::<u64>()
    }

    /// The part of `used_bytes` that counts against the limit.
    pub fn own_bytes(&self) -> u64 {
        self.shards_sum.0 + self.client_bytes
    }

    /// The highest `used_bytes`, sampled at the end of turns.
    pub fn peak_bytes(&self) -> u64 {
        self.peak_bytes
    }

    pub fn own_garbage_bytes(&self) -> u64 {
        self.shards_sum.1
    }

    /// Bytes by which all cores together exceed the limit, excluding garbage about to be freed.
    #[inline]
    pub fn excess_bytes(&self) -> u64 {
        if self.limit_bytes == 0 { 0 } else { self.live_bytes().saturating_sub(self.room_bytes) }
    }

    /// Bytes that all cores together may still add.
    pub fn free_bytes(&self) -> u64 {
        if self.limit_bytes == 0 {
            u64::MAX
        } else {
            self.room_bytes.saturating_sub(self.live_bytes())
        }
    }

    fn live_bytes(&self) -> u64 {
        let used = self.own_bytes() + self.others_bytes + self.borrowed_growth_bytes;
        used - self.shards_sum.1 - self.others_garbage_bytes
    }

    /// This core's share of the excess: proportional to its usage, or all if no other core can
    /// evict.
    pub fn own_excess_bytes(&self) -> u64 {
        let excess = self.excess_bytes();
        if !self.others_can_evict() {
            return excess;
        }
        let used = (self.own_bytes() + self.others_bytes).max(1);
        (u128::from(excess) * u128::from(self.own_bytes())).div_ceil(u128::from(used)) as u64
    }

    /// Records this core's rank. It is reported at once if the last reported one `is_outdated`.
    pub fn note_rank(&mut self, rank: Rank, is_outdated: impl FnOnce(&Rank) -> bool) {
        self.rank = rank;
        self.told.take_if(|told| is_outdated(&told.rank));
    }

    pub fn rival_ranks(&self) -> impl Iterator<Item = Rank> {
        self.others.iter().filter(|other| other.can_evict).map(|other| other.rank)
    }

    /// Stops yielding to other cores until they report again.
    pub fn forget_rival_ranks(&mut self) {
        self.others.iter_mut().for_each(|other| other.rank = Rank::default());
    }

    /// Whether the excess stems from a new limit or policy, and has shrunk since the last call.
    /// Clients need not wait for that.
    pub fn is_catching_up(&mut self) -> bool {
        let (excess, before) = (self.excess_bytes(), self.inherited_bytes);
        self.inherited_bytes = if self.any_can_evict() { before.min(excess) } else { u64::MAX };
        excess < before
    }

    pub fn any_can_evict(&self) -> bool {
        self.can_evict || self.others_can_evict()
    }

    pub fn others_can_evict(&self) -> bool {
        self.others.iter().any(|other| other.can_evict)
    }

    /// The report to send to the other cores, if due: the first time, after a change of at least
    /// `step_bytes`, and when `can_evict` or the number of led shards changes.
    pub fn next_report(&mut self) -> Option<MemoryReport> {
        if self.limit_bytes == 0 {
            return None;
        }
        let report = MemoryReport {
            bytes: self.own_bytes(),
            garbage_bytes: self.shards_sum.1,
            can_evict: self.can_evict,
            led: self.led.0,
            rank: self.rank,
        };
        let step = self.step_bytes();
        let same = self.told.is_some_and(|told| {
            (told.can_evict, told.led) == (report.can_evict, report.led)
                && told.bytes.abs_diff(report.bytes) < step
                && told.garbage_bytes.abs_diff(report.garbage_bytes) < step
        });
        if same {
            return None;
        }
        self.told = Some(report);
        Some(report)
    }

    /// The smallest change worth reporting. All cores' steps add up to 0.1 % of the limit.
    fn step_bytes(&self) -> u64 {
        let cores = self.others.len().max(1) as u64;
        (self.limit_bytes / MEMORY_STEPS / cores).max(MEMORY_STEP_BYTES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_others_hear_of_steps_and_no_more() {
        let mut account = Account::new(2, 4, 0);
        account.note_shard(0, 10 << 20, 0);
        assert_eq!(account.next_report(), None, "without a limit nobody is told");
        account.set_limit(64 << 20);
        let first = account.next_report().unwrap();
        assert_eq!((first.bytes, first.can_evict), (10 << 20, false));
        // A step is a thousandth of the limit over four cores: 16 KiB.
        account.note_shard(1, 16_000, 0);
        assert_eq!(account.next_report(), None);
        account.note_shard(1, 17_000, 0);
        assert_eq!(account.next_report().unwrap().bytes, (10 << 20) + 17_000);
        account.note_can_evict(true);
        assert!(account.next_report().unwrap().can_evict);
        account.set_limit(0);
        account.set_limit(64 << 20);
        assert!(account.next_report().is_some(), "a new limit is told anew");
        // A thousandth of a small limit would be less than a command.
        account.set_limit(1 << 20);
        account.next_report().unwrap();
        account.note_shard(0, (10 << 20) + MEMORY_STEP_BYTES_MIN as usize - 1, 0);
        assert_eq!(account.next_report(), None);
        account.note_shard(0, (10 << 20) + MEMORY_STEP_BYTES_MIN as usize, 0);
        assert!(account.next_report().is_some());
    }

    #[test]
    fn the_excess_is_shared_by_those_who_can_evict() {
        let mut account = Account::new(1, 2, 1000);
        account.note_shard(0, 900, 0);
        assert_eq!(account.excess_bytes(), 0);
        let other = MemoryReport { bytes: 300, ..MemoryReport::default() };
        account.note_other(1, other);
        assert_eq!((account.excess_bytes(), account.own_excess_bytes()), (200, 200));
        account.note_other(1, MemoryReport { can_evict: true, ..other });
        assert_eq!(account.own_excess_bytes(), 150);
        // Garbage about to be freed does not cause more eviction.
        account.note_shard(0, 900, 150);
        account.note_other(1, MemoryReport { garbage_bytes: 50, ..other });
        assert_eq!(account.excess_bytes(), 0);
        account.note_rest(1, 0, 70);
        assert_eq!((account.excess_bytes(), account.own_bytes()), (70, 970));
        assert_eq!(account.peak_bytes(), 970);
    }

    #[test]
    fn the_shards_that_a_node_leads_share_their_parts() {
        let mut account = Account::new(2, 2, 1000);
        account.set_part_count(5);
        account.note_shard(0, 250, 0);
        account.note_rest(1, 600, 50);
        assert_eq!((account.excess_bytes(), account.used_bytes()), (60, 900));
        account.note_other(1, MemoryReport { bytes: 100, led: 1, ..MemoryReport::default() });
        assert_eq!((account.excess_bytes(), account.room_bytes()), (0, 400));
        account.set_spread(true);
        account.set_allowances(&[700, 0]);
        account.note_shard(0, 900, 0);
        assert_eq!((account.excess_bytes(), account.used_bytes()), (60, 1550));
        account.set_part_count(0);
        assert_eq!(account.room_bytes(), 1000);
    }
}
