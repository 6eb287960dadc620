//! With tiering, values go to disk shortly before all memory of the node reaches `maxmemory`.
//! Eviction and its OOM error look only at fixed memory, which stays (ADR 100).
//!
//! Invariant: a core pauses only while every core, whatever reports it lacks, sees a need to
//! offload. Each then frees memory or reports that it cannot, so a pause ends without traffic.

use super::MemoryAccount;

/// Offloading begins with this part of the limit still free.
const HEADROOM_DIVISOR: u64 = 32;
/// It then frees as much again, but no more than a few writes hold.
const BATCH_BYTES_MAX: u64 = 4 << 20;
/// Clients do not wait while no more than this part of the limit is used beyond fixed memory.
const WORKING_DIVISOR: u64 = 16;
/// Two cores' views differ by less than this many report steps: three sums of each.
const VIEW_ERROR_STEPS: u64 = 6;
/// All cores have applied a new setting, and have reported, after this many ticks.
const SETTLING_TICKS: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct Offload {
    pub is_on: bool,
    /// Memory is short, and this core cannot free any.
    pub is_exhausted: bool,
    /// It has values to move, but its disk fails.
    pub is_blocked: bool,
    /// The least excess since the limit was set.
    pub inherited_bytes: Option<u64>,
    /// Memory is over the limit, and waiting would not help. Writes are refused.
    is_full: bool,
    /// Not 0 while counts of fixed memory may stem from before a change of settings.
    unsettled_ticks: u8,
}

impl Offload {
    pub(crate) fn on_new_limit(&mut self) {
        self.inherited_bytes = None;
        self.unsettled_ticks = SETTLING_TICKS;
    }
}

impl MemoryAccount {
    pub(crate) fn set_tiering(&mut self, is_on: bool) {
        if self.offload.is_on != is_on {
            self.offload = Offload { is_on, ..Offload::default() };
            self.offload.on_new_limit();
        }
    }

    /// The memory of all cores. They report it only under a limit.
    pub(crate) fn node_bytes(&self) -> Option<u64> {
        let others = self.other_reports.iter().map(|it| it.uncounted_bytes);
        (self.limit_bytes > 0)
            .then(|| self.live_bytes() + self.used_bytes() - self.own_bytes() + others.sum::<u64>())
    }

    /// Whether some core can still make room by moving values to disk.
    pub(crate) fn can_offload(&self) -> bool {
        let exhausted_others = self.other_reports.iter().filter(|it| it.is_offload_exhausted);
        self.offload.is_on
            && (!self.offload.is_exhausted
                || exhausted_others.count() + 1 < self.other_reports.len())
    }

    pub(crate) fn forbids_eviction(&self) -> bool {
        self.offload.is_on && self.offload.unsettled_ticks > 0
    }

    /// Whether writes are refused although fixed memory may be within the limit.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.offload.is_full
    }

    /// The memory that indexes may still take, with `extra_bytes` beyond the limit.
    pub(crate) fn spare_bytes(&self, extra_bytes: u64) -> u64 {
        let counted =
            self.free_bytes().saturating_add(extra_bytes).saturating_sub(self.excess_bytes());
        match self.node_bytes().filter(|_| self.offload.is_on) {
            Some(bytes) => counted.min((self.limit_bytes + extra_bytes).saturating_sub(bytes)),
            None => counted,
        }
    }

    /// The memory beyond the limit that fixed memory does not explain.
    pub(crate) fn transient_excess_bytes(&self) -> u64 {
        self.node_bytes().unwrap_or(0).saturating_sub(self.limit_bytes.max(self.live_bytes()))
    }

    pub(crate) fn on_tiering_tick(&mut self) {
        if self.overshoot_bytes(0) == 0 {
            self.offload.unsettled_ticks = self.offload.unsettled_ticks.saturating_sub(1);
        }
    }

    /// The bytes that this core is to free: its share by usage among the cores that can.
    pub(crate) fn offload_share_bytes(&self, has_begun: bool) -> u64 {
        let headroom = self.limit_bytes / HEADROOM_DIVISOR;
        if self.overshoot_bytes(if has_begun {
            headroom + headroom.min(BATCH_BYTES_MAX) / 2
        } else {
            headroom
        }) == 0
        {
            return 0;
        }
        let able = self.other_reports.iter().filter(|it| !it.is_offload_exhausted);
        let total = self.used_bytes() + able.map(|it| it.bytes + it.uncounted_bytes).sum::<u64>();
        let wanted = self.overshoot_bytes(headroom + headroom.min(BATCH_BYTES_MAX));
        (u128::from(wanted) * u128::from(self.used_bytes())).div_ceil(total.max(1).into()) as u64
    }

    /// Returns whether writes outrun the disk. The excess of a lowered limit does not count.
    /// Clients may hold `transient_bytes_max` beyond the limit before writes are refused.
    pub(crate) fn record_offload(
        &mut self,
        can_offload: bool,
        is_blocked: bool,
        transient_bytes_max: u64,
    ) -> bool {
        let excess = self.overshoot_bytes(0);
        let is_short = self.overshoot_bytes(self.limit_bytes / HEADROOM_DIVISOR) > 0;
        let inherited = self.offload.inherited_bytes.unwrap_or(excess).min(excess);
        self.offload = Offload {
            is_exhausted: self.offload.is_on && is_short && !can_offload,
            is_blocked,
            inherited_bytes: Some(inherited),
            is_full: false,
            ..self.offload
        };
        if !self.can_offload() {
            let has_failing_disk =
                is_blocked || self.other_reports.iter().any(|it| it.is_offload_blocked);
            let allowed_bytes = if has_failing_disk { 0 } else { transient_bytes_max };
            self.offload.is_full =
                self.offload.is_on && self.transient_excess_bytes() > allowed_bytes;
            self.offload.unsettled_ticks = 0;
            return false;
        }
        let unfixed_bytes = self.limit_bytes.saturating_sub(self.live_bytes());
        let tolerance = (self.limit_bytes / WORKING_DIVISOR).saturating_sub(unfixed_bytes)
            + VIEW_ERROR_STEPS * self.report_step_bytes();
        excess > tolerance + inherited + inherited.min(BATCH_BYTES_MAX)
    }

    /// The bytes to free so that `headroom` is left.
    fn overshoot_bytes(&self, headroom: u64) -> u64 {
        self.node_bytes().map_or(0, |bytes| {
            let led_excess = if self.offload.is_on { 0 } else { self.excess_bytes() };
            (bytes + headroom).saturating_sub(self.limit_bytes).max(led_excess)
        })
    }
}
