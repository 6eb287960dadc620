//! Accounting for `maxmemory`: this core's usage, and the last reports of the other cores. See
//! `docs/adr/0007`.
//!
//! With per-shard leaders a node cannot evict from the shards that it follows. So `maxmemory` is
//! split into equal parts, one per shard of the node with the most shards. The shards that a node
//! leads pool their parts, and only they count. A loan lets a shard exceed its part.
//!
//! A move of a lead changes the pool, but not the node's memory. The excess that it causes is
//! tolerated while the node as a whole stays within `maxmemory`.
//!
//! The memory of clients never counts, since it passes and an evicted key does not return.
//! With tiering, only the fixed memory of those shards counts; see `offload`.

use base::limits::{MEMORY_STEP_BYTES_MIN, MEMORY_STEPS};

use crate::mesh::message::MemoryReport;
use engine::keyspace::eviction::Rank;
use faults::Fault;

mod offload;

#[derive(Debug, Default)]
pub struct MemoryAccount {
    /// `maxmemory`. 0 means no limit, and disables accounting and reports.
    limit_bytes: u64,
    /// The share of the limit available to the counted shards.
    quota_bytes: u64,
    /// The number of parts of `maxmemory`; 0 with a single leader.
    part_count: u16,
    /// The number of shards led by this core, and by the other cores.
    led_shards: (u16, u16),
    /// Per shard: the largest size that its loan covers, and the bytes now exempt from the limit
    /// because of it. Empty with a single leader.
    loans: Vec<(u64, u64)>,
    /// The part of the quota's excess that is due to moves. `u64::MAX` until it is measured.
    tolerated_bytes: u64,
    followed_bytes: u64,
    /// Per local shard, as last recorded: bytes used, and how many of them are garbage.
    shard_usage: Vec<(u64, u64)>,
    shard_totals: (u64, u64),
    /// Per local shard, and in total: the memory that tiering exempts from the limit.
    shard_movable_bytes: Vec<u64>,
    movable_bytes: u64,
    client_bytes: u64,
    can_evict: bool,
    /// How good this core's eviction candidates are, for comparison with other cores.
    rank: Rank,
    /// The least excess since the limit or the policy changed; 0 once it has been evicted.
    inherited_excess_bytes: u64,
    /// Growth of the shards that this core has borrowed, which their owners cannot see yet.
    pub borrowed_growth_bytes: u64,
    /// The last report sent to the other cores.
    last_report: Option<MemoryReport>,
    other_reports: Vec<MemoryReport>,
    others_bytes: u64,
    others_garbage_bytes: u64,
    peak_bytes: u64,
    offload: offload::Offload,
}

/// [`MemoryReport::led`] of a core with a single leader, which counts all its shards.
const NOT_SPREAD: u16 = u16::MAX;

impl MemoryAccount {
    pub fn new(shard_count: usize, cores: usize, limit_bytes: u64) -> MemoryAccount {
        MemoryAccount {
            limit_bytes,
            quota_bytes: limit_bytes,
            shard_usage: vec![(0, 0); shard_count],
            shard_movable_bytes: vec![0; shard_count],
            other_reports: vec![MemoryReport::default(); cores],
            ..MemoryAccount::default()
        }
    }

    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    pub(crate) fn set_limit(&mut self, limit_bytes: u64) {
        if self.limit_bytes != limit_bytes {
            self.limit_bytes = limit_bytes;
            self.offload.on_new_limit();
            self.inherited_excess_bytes = u64::MAX;
            self.tolerated_bytes = 0;
            if limit_bytes == 0 {
                // No reports come without a limit.
                (0..self.other_reports.len())
                    .for_each(|core| self.note_other(core as u16, MemoryReport::default()));
            }
            self.quota_bytes = self.led_share_of(limit_bytes);
            self.last_report = None;
        }
    }

    pub(crate) fn room_bytes(&self) -> u64 {
        self.quota_bytes
    }

    pub(crate) fn set_part_count(&mut self, part_count: u16) {
        if std::mem::replace(&mut self.part_count, part_count) != part_count {
            self.quota_bytes = self.led_share_of(self.limit_bytes);
            self.on_shard_moved();
        }
    }

    /// Call when this node gains or loses the lead of a shard.
    pub(crate) fn on_shard_moved(&mut self) {
        let is_tolerant = self.is_spread() && !Fault::MovedShardEvicts.is_injected();
        self.tolerated_bytes = if is_tolerant { u64::MAX } else { 0 };
    }

    /// Evictions for new data also repay a tolerated excess, so it ends under writes.
    pub(crate) fn on_evicted(&mut self, bytes: u64) {
        self.tolerated_bytes = self.tolerated_bytes.saturating_sub(bytes / 2);
    }

    #[cold]
    fn limit_tolerance(&mut self) {
        let counted_bytes = if self.offload.is_on { None } else { self.node_bytes() };
        let node_excess =
            counted_bytes.unwrap_or(0).saturating_sub(self.client_bytes + self.limit_bytes);
        let excess = self.live_bytes().saturating_sub(self.quota_bytes);
        self.tolerated_bytes = self.tolerated_bytes.min(excess.saturating_sub(node_excess));
    }

    /// Resets the loans. They are unlimited until the shards have reported their sizes.
    pub(crate) fn set_spread(&mut self, is_spread: bool) {
        self.loans = vec![(u64::MAX, 0); if is_spread { self.shard_usage.len() } else { 0 }];
        self.others_bytes = 0;
        self.others_garbage_bytes = 0;
        self.led_shards.1 = 0;
        self.on_shard_moved();
        for report in self.other_reports.clone() {
            self.replace_in_sums(MemoryReport::default(), report);
        }
    }

    /// Follows a split. Until all cores have reported again, the total is too low, not too high.
    pub(crate) fn set_shard_count(&mut self, shard_count: usize) {
        self.shard_usage = vec![(0, 0); shard_count];
        self.shard_totals = (0, 0);
        self.last_report = None;
        self.shard_movable_bytes = vec![0; shard_count];
        self.movable_bytes = 0;
        (0..self.other_reports.len()).for_each(|core| {
            self.note_other(
                core as u16,
                MemoryReport { bytes: 0, garbage_bytes: 0, ..self.other_reports[core] },
            )
        });
        self.set_spread(self.is_spread());
    }

    fn is_spread(&self) -> bool {
        !self.loans.is_empty()
    }

    /// Sets each shard's loan limit.
    pub(crate) fn set_allowances(&mut self, bytes: &[u64]) {
        self.loans.iter_mut().zip(bytes).for_each(|(loan, bytes)| loan.0 = *bytes);
    }

    fn led_share_of(&self, bytes: u64) -> u64 {
        let led_shards = self.led_shards.0 + self.led_shards.1;
        match led_shards < self.part_count {
            true => {
                (u128::from(bytes) * u128::from(led_shards) / u128::from(self.part_count)) as u64
            }
            false => bytes,
        }
    }

    /// Records the current size of a local shard.
    #[inline]
    pub(crate) fn note_shard(&mut self, shard: usize, bytes: usize, garbage_bytes: usize) {
        let mut current = (bytes as u64, garbage_bytes as u64);
        if let Some((allowed, lent)) = self.loans.get_mut(shard) {
            let part = self.limit_bytes / u64::from(self.part_count.max(1));
            // The last quarter of the part stays free for clients.
            *lent = current.0.saturating_sub(current.1).min(*allowed).saturating_sub(part / 4 * 3);
            current.0 -= *lent;
        }
        let previous = std::mem::replace(&mut self.shard_usage[shard], current);
        self.shard_totals.0 = self.shard_totals.0 + current.0 - previous.0;
        self.shard_totals.1 = self.shard_totals.1 + current.1 - previous.1;
    }

    /// Records the memory of a local shard that [`MemoryAccount::note_shard`] was not told of.
    #[inline]
    pub(crate) fn note_movable(&mut self, shard: usize, bytes: usize) {
        let previous = std::mem::replace(&mut self.shard_movable_bytes[shard], bytes as u64);
        self.movable_bytes = self.movable_bytes + bytes as u64 - previous;
    }

    /// Records the number of led shards, and the memory of the followed shards and of the clients.
    pub(crate) fn note_rest(
        &mut self,
        led_shards: u16,
        followed_bytes: usize,
        client_bytes: usize,
    ) {
        if std::mem::replace(&mut self.led_shards.0, led_shards) != led_shards {
            self.quota_bytes = self.led_share_of(self.limit_bytes);
            self.on_shard_moved();
        }
        self.followed_bytes = followed_bytes as u64;
        self.client_bytes = client_bytes as u64;
        self.peak_bytes = self.peak_bytes.max(self.used_bytes());
        if self.tolerated_bytes > 0 {
            self.limit_tolerance();
        }
    }

    pub(crate) fn note_can_evict(&mut self, can_evict: bool) {
        self.can_evict = can_evict;
    }

    /// Records another core's memory report.
    pub(crate) fn note_other(&mut self, core: u16, report: MemoryReport) {
        let previous = std::mem::replace(&mut self.other_reports[usize::from(core)], report);
        self.offload.inherited_bytes.take_if(|_| {
            previous == MemoryReport::default()
                && report.bytes + report.uncounted_bytes > self.limit_bytes / 64
        });
        if previous.bytes == 0 {
            self.inherited_excess_bytes = u64::MAX;
        }
        if previous.led != report.led {
            self.on_shard_moved();
        }
        self.replace_in_sums(previous, report);
    }

    /// Cores switch to and from spread leaders one by one. A core in the other mode then follows
    /// all its shards, although it counts them. They must not make this core evict.
    fn replace_in_sums(&mut self, previous: MemoryReport, report: MemoryReport) {
        let [previous, report] = [previous, report].map(|it| match it.led {
            NOT_SPREAD if self.is_spread() => MemoryReport::default(),
            NOT_SPREAD => MemoryReport { led: 0, ..it },
            _ => it,
        });
        self.others_bytes = self.others_bytes + report.bytes - previous.bytes;
        self.others_garbage_bytes =
            self.others_garbage_bytes + report.garbage_bytes - previous.garbage_bytes;
        self.led_shards.1 = self.led_shards.1 + report.led - previous.led;
        self.quota_bytes = self.led_share_of(self.limit_bytes);
    }

    /// Bytes used by this core's shards and clients.
    pub fn used_bytes(&self) -> u64 {
        self.shard_totals.0
            + self.client_bytes
            + self.followed_bytes
            + self.movable_bytes
            + self.loans.iter().map(|it| it.1).sum::<u64>()
    }

    /// The part of `used_bytes` that counts against the limit.
    pub(crate) fn own_bytes(&self) -> u64 {
        if Fault::BuffersEvict.is_injected() {
            return self.shard_totals.0 + self.client_bytes;
        }
        self.shard_totals.0
    }

    /// The part of `used_bytes` that never evicts, but that other cores must know. With tiering it
    /// makes them offload. With spread leaders it bounds the excess that they tolerate.
    fn uncounted_bytes(&self) -> u64 {
        let bytes = self.used_bytes() - self.own_bytes();
        match (self.offload.is_on, self.is_spread()) {
            (true, _) => bytes,
            (false, true) => bytes.saturating_sub(self.client_bytes),
            (false, false) => 0,
        }
    }

    /// Lets the peak follow a shard that has come or gone, so that the sum of all cores stays.
    pub(super) fn move_peak(&mut self, earlier_used_bytes: u64) {
        self.peak_bytes = (self.peak_bytes + self.used_bytes()).saturating_sub(earlier_used_bytes);
    }

    /// The highest `used_bytes`, sampled at the end of turns.
    pub fn peak_bytes(&self) -> u64 {
        self.peak_bytes
    }

    pub(crate) fn own_garbage_bytes(&self) -> u64 {
        self.shard_totals.1
    }

    /// Bytes by which all cores together exceed the limit, excluding garbage about to be freed.
    #[inline]
    pub(crate) fn excess_bytes(&self) -> u64 {
        if self.limit_bytes == 0 {
            return 0;
        }
        self.live_bytes().saturating_sub(self.quota_bytes).saturating_sub(self.tolerated_bytes)
    }

    /// Bytes that all cores together may still add.
    pub fn free_bytes(&self) -> u64 {
        if self.limit_bytes == 0 {
            u64::MAX
        } else {
            self.quota_bytes.saturating_sub(self.live_bytes())
        }
    }

    fn live_bytes(&self) -> u64 {
        let used = self.own_bytes() + self.others_bytes + self.borrowed_growth_bytes;
        used - self.shard_totals.1 - self.others_garbage_bytes
    }

    /// This core's share of the excess: proportional to its usage, or all if no other core can
    /// evict.
    pub(crate) fn own_excess_bytes(&self) -> u64 {
        let excess = self.excess_bytes();
        if !self.others_can_evict() {
            return excess;
        }
        let used = (self.own_bytes() + self.others_bytes).max(1);
        (u128::from(excess) * u128::from(self.own_bytes())).div_ceil(u128::from(used)) as u64
    }

    /// Records this core's rank. It is reported at once if the last reported one `is_outdated`.
    pub(crate) fn record_rank(&mut self, rank: Rank, is_outdated: impl FnOnce(&Rank) -> bool) {
        self.rank = rank;
        self.last_report.take_if(|last| is_outdated(&last.rank));
    }

    pub(crate) fn other_core_ranks(&self) -> impl Iterator<Item = Rank> {
        self.other_reports.iter().filter(|other| other.can_evict).map(|other| other.rank)
    }

    /// Drops the other cores' ranks, so that this core stops leaving eviction to them for now.
    pub(crate) fn clear_other_core_ranks(&mut self) {
        self.other_reports.iter_mut().for_each(|other| other.rank = Rank::default());
    }

    /// Whether the excess stems from a new limit or policy, and has shrunk since the last call.
    /// Clients need not wait for that.
    pub(crate) fn is_catching_up(&mut self) -> bool {
        let (excess, previous) = (self.excess_bytes(), self.inherited_excess_bytes);
        self.inherited_excess_bytes =
            if self.any_can_evict() { previous.min(excess) } else { u64::MAX };
        excess < previous
    }

    pub(crate) fn any_can_evict(&self) -> bool {
        self.can_evict || self.others_can_evict()
    }

    pub(crate) fn others_can_evict(&self) -> bool {
        self.other_reports.iter().any(|other| other.can_evict)
    }

    /// The report to send to the other cores, if due: the first time, after a change of at least
    /// `report_step_bytes`, and when `can_evict` or the number of led shards changes.
    pub(crate) fn next_report(&mut self) -> Option<MemoryReport> {
        if self.limit_bytes == 0 {
            return None;
        }
        let report = MemoryReport {
            bytes: self.own_bytes(),
            garbage_bytes: self.shard_totals.1,
            can_evict: self.can_evict,
            led: if self.is_spread() { self.led_shards.0 } else { NOT_SPREAD },
            rank: self.rank,
            uncounted_bytes: self.uncounted_bytes(),
            is_offload_exhausted: self.offload.is_exhausted
                && !Fault::ExhaustionUnreported.is_injected(),
            is_offload_blocked: self.offload.is_blocked,
        };
        let step = self.report_step_bytes();
        let is_unchanged = self.last_report.is_some_and(|last| {
            (last.can_evict, last.led) == (report.can_evict, report.led)
                && last.bytes.abs_diff(report.bytes) < step
                && last.uncounted_bytes.abs_diff(report.uncounted_bytes) < step
                && (last.is_offload_exhausted, last.is_offload_blocked)
                    == (report.is_offload_exhausted, report.is_offload_blocked)
                && last.garbage_bytes.abs_diff(report.garbage_bytes) < step
        });
        if is_unchanged {
            return None;
        }
        self.last_report = Some(report);
        Some(report)
    }

    /// The smallest change worth reporting. All cores' steps add up to 0.1 % of the limit.
    fn report_step_bytes(&self) -> u64 {
        let cores = self.other_reports.len().max(1) as u64;
        (self.limit_bytes / MEMORY_STEPS / cores).max(MEMORY_STEP_BYTES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_in_the_other_leader_mode_causes_no_eviction() {
        let [mut spread, mut single] = [(); 2].map(|()| MemoryAccount::new(4, 2, 1000));
        single.note_shard(0, 600, 0);
        single.note_rest(1, 0, 0);
        let report = single.next_report().unwrap();
        spread.note_other(0, report);
        spread.set_spread(true);
        spread.set_part_count(4);
        spread.note_shard(1, 100, 0);
        spread.note_rest(1, 0, 0);
        assert_eq!(spread.free_bytes(), 150);
        spread.note_other(0, report);
        assert_eq!(spread.free_bytes(), 150);
        spread.set_spread(false);
        spread.set_part_count(0);
        assert_eq!(spread.free_bytes(), 300);
    }

    #[test]
    fn reports_only_significant_changes() {
        let mut account = MemoryAccount::new(2, 4, 0);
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
    fn excess_is_split_among_cores_that_can_evict() {
        let mut account = MemoryAccount::new(1, 2, 1000);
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
        assert_eq!((account.excess_bytes(), account.own_bytes()), (0, 900));
        assert_eq!(account.peak_bytes(), 970);
    }

    #[test]
    fn led_shards_pool_their_memory_quota() {
        let mut account = MemoryAccount::new(2, 2, 1000);
        account.set_part_count(5);
        account.note_shard(0, 250, 0);
        account.note_rest(1, 600, 50);
        assert_eq!((account.excess_bytes(), account.used_bytes()), (50, 900));
        account.note_other(1, MemoryReport { bytes: 100, led: 1, ..MemoryReport::default() });
        assert_eq!((account.excess_bytes(), account.room_bytes()), (0, 400));
        account.set_spread(true);
        account.set_allowances(&[700, 0]);
        account.note_shard(0, 900, 0);
        account.note_rest(1, 600, 50);
        assert_eq!((account.excess_bytes(), account.used_bytes()), (50, 1550));
        account.set_part_count(0);
        assert_eq!(account.room_bytes(), 1000);
    }

    #[test]
    fn excess_of_a_move_is_tolerated_while_the_node_has_room() {
        let mut account = MemoryAccount::new(4, 1, 1000);
        account.set_spread(true);
        account.set_part_count(4);
        account.set_allowances(&[0; 4]);
        let mut note = |led: &[usize], followed_bytes| {
            led.iter().enumerate().for_each(|(shard, bytes)| account.note_shard(shard, *bytes, 0));
            account.note_rest(led.len() as u16, followed_bytes, 0);
            account.excess_bytes()
        };
        assert_eq!(note(&[240], 700), 0);
        assert_eq!(note(&[240, 500], 200), 0, "a large shard arrives");
        assert_eq!(note(&[240, 510], 200), 10, "writes still count");
        assert_eq!(note(&[240, 500], 300), 40, "the node exceeds its limit");
        assert_eq!(note(&[240, 100], 300), 0);
        assert_eq!(note(&[240, 300], 300), 40, "the tolerance has ended");
    }
}
