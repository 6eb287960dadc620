//! Frees a replica's cached entries once they are old and no follower is known to need them.

use replication::group::{Group, Role};
use replication::ids::Index;

/// Entries stay for one to two periods, so that a new leader has them for a follower that lags.
const PERIOD_NS: u64 = 1_000_000_000;
/// This much stays regardless of age.
const KEPT_BYTES_MIN: usize = 512 << 10;
/// The limit per call. Heartbeats cause enough calls for an idle replica.
const FREED_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct Retention {
    period_end_ns: u64,
    /// The applied index at the start of this period.
    applied_at_period_start: Index,
    /// Entries up to here may go.
    expired_through: Index,
}

impl Retention {
    #[inline]
    pub(crate) fn free_old(&mut self, group: &mut Group, applied: Index, now_ns: u64) {
        if group.kept_bytes() <= KEPT_BYTES_MIN {
            return;
        }
        if now_ns >= self.period_end_ns {
            self.period_end_ns = now_ns + PERIOD_NS;
            let matched =
                group.progress().map(|(_, index)| index).filter(|_| group.role() == Role::Leader);
            self.expired_through = matched
                .fold(std::mem::replace(&mut self.applied_at_period_start, applied), Index::min);
        }
        if self.expired_through > group.memory_behind() {
            let bytes_max = group.kept_bytes().saturating_sub(FREED_BYTES_MAX).max(KEPT_BYTES_MIN);
            group.forget_beyond(bytes_max, self.expired_through.min(applied));
        }
    }
}
