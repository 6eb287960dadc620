//! The interface of the two ways to follow a shard.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Result;

use crate::ctl::client::Link;
use crate::ctl::import::replay::Replay;

pub(super) trait Feed {
    /// Forwards one batch. Returns false if there was none.
    fn step(&mut self, replay: &mut Replay) -> Result<bool>;

    /// The work that is left, for the operator.
    fn lag(&self) -> String;

    /// Whether the first copy is complete, and changes arrive.
    fn follows(&self) -> bool;

    /// Records the current state of the shard's primary as the goal.
    fn set_goal(&mut self, primary: &mut Link) -> Result<()>;

    fn has_reached_goal(&self) -> bool;

    /// The writes so far, except those that expiry may have made.
    fn write_count(&self) -> u64;

    /// The names seen since the last call that may be aliases of indexes. `None` if the feed
    /// cannot see aliases.
    fn take_alias_candidates(&mut self) -> Option<BTreeSet<Vec<u8>>> {
        None
    }

    /// Copies the data whose changes the feed does not see. The source accepts no writes by now.
    fn complete(&mut self, _: &mut Replay) -> Result<()> {
        Ok(())
    }
}

pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
