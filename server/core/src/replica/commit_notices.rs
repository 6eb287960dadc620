//! Timers for commit notices. The commit index normally travels with new entries. If none are sent
//! for a while, the leader sends it in a separate message ([`Group::has_untold`]).
//!
//! Followers without readers get only a few notices a second. That keeps their INFO current after
//! occasional writes, and steady writes carry the commit index anyway.

use std::collections::VecDeque;

use base::limits::{COMMITTED_UNTOLD_NS_MAX, SPARE_NOTICE_BURST, SPARE_NOTICE_NS};
use replication::buggify::{Point, takes_rare_path};
#[cfg(doc)]
use replication::group::Group;

#[derive(Debug, Default)]
pub(super) struct CommitNotices {
    /// Per shard: since when its commit index has been unsent.
    since_ns: Vec<Option<u64>>,
    /// Start times and shards, oldest first. An item is stale if its time differs from `since_ns`.
    queue: VecDeque<(u64, u16)>,
    /// Per shard: when its allowance of notices will be full again.
    refilled_ns: Vec<u64>,
}

impl CommitNotices {
    pub(super) fn new(shard_count: usize) -> CommitNotices {
        let (since_ns, refilled_ns) = (vec![None; shard_count], vec![0; shard_count]);
        CommitNotices { since_ns, queue: VecDeque::new(), refilled_ns }
    }

    /// Whether a shard's next notice also goes to followers without readers.
    pub(super) fn has_allowance(&self, shard: u16, now_ns: u64) -> bool {
        self.refilled_ns[usize::from(shard)] < now_ns + SPARE_NOTICE_BURST * SPARE_NOTICE_NS
    }

    /// Records whether a shard's group has an unsent commit index.
    pub(super) fn set_unsent(&mut self, shard: u16, is_unsent: bool, now_ns: u64) {
        let since_ns = &mut self.since_ns[usize::from(shard)];
        match is_unsent && !takes_rare_path(Point::CommittedToldLate) {
            false => *since_ns = None,
            true if since_ns.is_some() => {}
            true => {
                *since_ns = Some(now_ns);
                self.queue.push_back((now_ns, shard));
            }
        }
        self.drop_stale();
    }

    /// Drops stale items, so that they cause no wake-up.
    fn drop_stale(&mut self) {
        while let Some((since_ns, shard)) = self.queue.front()
            && self.since_ns[usize::from(*shard)] != Some(*since_ns)
        {
            self.queue.pop_front();
        }
    }

    /// Takes a shard whose commit notice is due.
    pub(super) fn take_due(&mut self, now_ns: u64) -> Option<u16> {
        self.wake_ns().filter(|wake_ns| now_ns >= *wake_ns)?;
        let (_, shard) = self.queue.pop_front()?;
        self.since_ns[usize::from(shard)] = None;
        self.drop_stale();
        if self.has_allowance(shard, now_ns) {
            let refilled_ns = &mut self.refilled_ns[usize::from(shard)];
            *refilled_ns = now_ns.max(*refilled_ns) + SPARE_NOTICE_NS;
        }
        Some(shard)
    }

    pub(super) fn wake_ns(&self) -> Option<u64> {
        self.queue.front().map(|(since_ns, _)| since_ns + COMMITTED_UNTOLD_NS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowance_lasts_for_a_burst_and_returns_with_time() {
        let mut notices = CommitNotices::new(1);
        for _ in 0..SPARE_NOTICE_BURST {
            assert!(notices.has_allowance(0, COMMITTED_UNTOLD_NS_MAX));
            notices.set_unsent(0, true, 0);
            assert_eq!(notices.take_due(COMMITTED_UNTOLD_NS_MAX), Some(0));
        }
        assert!(!notices.has_allowance(0, COMMITTED_UNTOLD_NS_MAX));
        assert!(notices.has_allowance(0, SPARE_NOTICE_NS));
    }

    #[test]
    fn notice_is_due_only_while_the_commit_index_is_unsent() {
        const LATER: u64 = COMMITTED_UNTOLD_NS_MAX;
        let mut commit_notices = CommitNotices::new(3);
        commit_notices.set_unsent(0, true, 10);
        commit_notices.set_unsent(1, true, 20);
        commit_notices.set_unsent(0, true, 25);
        assert_eq!(commit_notices.wake_ns(), Some(10 + LATER), "the first one counts");
        commit_notices.set_unsent(0, false, 30);
        assert_eq!(commit_notices.wake_ns(), Some(20 + LATER));
        commit_notices.set_unsent(0, true, 40);
        assert_eq!(commit_notices.take_due(19 + LATER), None);
        assert_eq!(commit_notices.take_due(40 + LATER), Some(1));
        assert_eq!(commit_notices.take_due(40 + LATER), Some(0));
        assert_eq!((commit_notices.take_due(u64::MAX), commit_notices.wake_ns()), (None, None));
        commit_notices.set_unsent(1, true, 50);
        assert_eq!(commit_notices.take_due(50 + LATER), Some(1), "and again");
        commit_notices.set_unsent(0, true, 60);
        commit_notices.set_unsent(1, true, 70);
        commit_notices.set_unsent(1, false, 80);
        commit_notices.set_unsent(1, true, 90);
        assert_eq!(commit_notices.take_due(80 + LATER), Some(0));
        assert_eq!(commit_notices.take_due(80 + LATER), None, "it was told at 80");
        assert_eq!(commit_notices.wake_ns(), Some(90 + LATER));
    }
}
