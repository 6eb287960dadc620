//! Frees a replica's cached entries once they are old and no follower is known to need them.

use replication::group::{Group, Role};
use replication::ids::Index;

/// Entries stay for one to two periods, so that a new leader has them for a follower that lags.
const PERIOD_NS: u64 = 1_000_000_000;
/// This much stays regardless of age.
const KEPT_BYTES_MIN: usize = 512 << 10;
/// Freed in one turn. Heartbeats give an idle replica enough turns.
const FREED_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct Retention {
    due_ns: u64,
    /// The applied index at the start of this period.
    recent: Index,
    /// Entries up to here may go.
    expired: Index,
}

impl Retention {
    #[inline]
    pub(crate) fn free_old(&mut self, group: &mut Group, applied: Index, now_ns: u64) {
        if group.kept_bytes() <= KEPT_BYTES_MIN {
            return;
        }
        if now_ns >= self.due_ns {
            self.due_ns = now_ns + PERIOD_NS;
            let matched =
                group.progress().map(|(_, index)| index).filter(|_| group.role() == Role::Leader);
            self.expired = matched.fold(std::mem::replace(&mut self.recent, applied), Index::min);
        }
        if self.expired > group.memory_behind() {
            let bytes_max = group.kept_bytes().saturating_sub(FREED_BYTES_MAX).max(KEPT_BYTES_MIN);
            group.forget_beyond(bytes_max, self.expired.min(applied));
        }
    }
}
