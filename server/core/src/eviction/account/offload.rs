//! With tiering, values go to disk shortly before `maxmemory`. Eviction and OOM errors begin only
//! when no core has a value left to move. All shards count, whether this node leads them or not.

use super::MemoryAccount;

/// Offloading begins with this part of the limit still free.
const HEADROOM_DIVISOR: u64 = 32;
/// It then frees as much again, but no more than a few writes hold.
const BATCH_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, Default)]
pub(crate) struct Offload {
    pub is_on: bool,
    /// Memory is short, and this core cannot free any.
    pub is_exhausted: bool,
    /// It has values to move, but its disk fails or its shards are away.
    pub is_blocked: bool,
    /// The least excess since the limit was set.
    pub inherited_bytes: Option<u64>,
}

impl MemoryAccount {
    pub(crate) fn set_tiering(&mut self, is_on: bool) {
        if self.offload.is_on != is_on {
            self.offload = Offload { is_on, ..Offload::default() };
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

    /// No key is evicted while values could move instead, even if the disk is full at present.
    pub(crate) fn forbids_eviction(&self) -> bool {
        self.offload.is_on
            && (self.can_offload()
                || self.offload.is_blocked
                || self.other_reports.iter().any(|it| it.is_offload_blocked))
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
    pub(crate) fn record_offload(&mut self, can_offload: bool, is_blocked: bool) -> bool {
        let (excess, is_short) = (
            self.overshoot_bytes(0),
            self.overshoot_bytes(self.limit_bytes / HEADROOM_DIVISOR) > 0,
        );
        let Offload { is_on, inherited_bytes, .. } = self.offload;
        let inherited = inherited_bytes.unwrap_or(excess).min(excess);
        self.offload = Offload {
            is_on,
            is_exhausted: is_on && is_short && !can_offload,
            is_blocked,
            inherited_bytes: Some(inherited),
        };
        self.can_offload() && excess > inherited + inherited.min(BATCH_BYTES_MAX)
    }

    /// The bytes to free so that `headroom` is left.
    fn overshoot_bytes(&self, headroom: u64) -> u64 {
        self.node_bytes().map_or(0, |bytes| {
            (bytes + headroom).saturating_sub(self.limit_bytes).max(self.excess_bytes())
        })
    }
}
