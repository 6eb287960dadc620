//! The order in which a core sends checkpoints to one follower. Each running transfer has buffers
//! of some megabytes, and a follower's core receives one checkpoint at a time. So the others wait.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

/// The second serves a follower that has more cores than this node.
const RUNNING_MAX: usize = 2;

/// A transfer is known by a value that it owns, and leaves the queue by dropping that.
pub(super) struct TransferQueue<T>(VecDeque<Weak<T>>);

impl<T> Default for TransferQueue<T> {
    fn default() -> Self {
        TransferQueue(VecDeque::new())
    }
}

impl<T> TransferQueue<T> {
    pub(super) fn push(&mut self, transfer: &Arc<T>) {
        self.0.retain(|it| it.strong_count() > 0);
        self.0.push_back(Arc::downgrade(transfer));
    }

    pub(crate) fn may_run(&self, transfer: &Arc<T>) -> bool {
        let mut first = self.0.iter().filter(|it| it.strong_count() > 0).take(RUNNING_MAX);
        first.any(|it| it.as_ptr() == Arc::as_ptr(transfer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_transfers_run_and_the_oldest_waiting_one_follows() {
        let mut queue = TransferQueue::default();
        let mut transfers = Vec::from_iter((0..5).map(Arc::new));
        transfers.iter().for_each(|it| queue.push(it));
        for (ended, expected) in [(3, [0, 1]), (1, [0, 2]), (0, [2, 4])] {
            transfers.retain(|it| **it != ended);
            assert!(transfers.iter().filter(|it| queue.may_run(it)).map(|it| **it).eq(expected));
        }
    }
}
