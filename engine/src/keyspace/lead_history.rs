//! Records when a node last led each slot, while leaders are spread. All cores share one history.
//!
//! A SCAN cursor carries a stamp of the moment at which its scan began. The scan can then cover all
//! shards that the node has led since that moment, without any state for each scan (ADR 111).

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::slot::{SLOT_COUNT, first_slot_of};

const STILL_LED: u64 = u64::MAX;

#[derive(Debug)]
pub struct LeadHistory {
    /// An offset that makes the stamps of different nodes and runs unlikely to match.
    first_stamp: u16,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The history's clock: the number of times that the node has given up a shard.
    losses: u64,
    /// For each slot, the clock's value just after the node last gave it up, or `STILL_LED`.
    led_until: Vec<u64>,
}

/// A reading of the history's clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment(u64);

impl LeadHistory {
    pub fn new(node: u64, start: u64) -> LeadHistory {
        let first_stamp = node.wrapping_mul(40_503).wrapping_add(start.wrapping_mul(4_099)) as u16;
        let state = State { losses: 0, led_until: vec![0; SLOT_COUNT as usize] };
        LeadHistory { first_stamp, state: Mutex::new(state) }
    }

    /// Records a change of a shard's leader. Every core calls this before it acts on the change.
    pub fn record(&self, shard: usize, shard_count: usize, is_led: bool) {
        let [start, end] = [shard, shard + 1].map(|it| first_slot_of(it, shard_count).into());
        let State { losses, led_until } = &mut *self.lock();
        let slots: &mut [u64] = &mut led_until[start..end];
        if is_led {
            slots.fill(STILL_LED);
        } else if slots.contains(&STILL_LED) {
            *losses += 1;
            slots.fill(*losses);
        }
    }

    pub(crate) fn now(&self) -> Moment {
        Moment(self.lock().losses)
    }

    pub(crate) fn stamp_of(&self, moment: Moment) -> u16 {
        self.first_stamp.wrapping_add(moment.0 as u16)
    }

    /// Returns `None` if the stamp cannot be from this run of this node.
    pub(crate) fn moment_of(&self, stamp: u16) -> Option<Moment> {
        let now = self.now();
        now.0.checked_sub(self.stamp_of(now).wrapping_sub(stamp).into()).map(Moment)
    }

    /// Returns a predicate that tells whether the node has led a slot at or after this moment.
    pub(crate) fn led_since(&self, moment: Moment) -> impl Fn(u16) -> bool + '_ {
        let state = self.lock();
        move |slot| state.led_until[usize::from(slot)] > moment.0
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
