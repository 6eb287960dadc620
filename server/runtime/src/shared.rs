//! State shared by all core threads.

use std::sync::atomic::{AtomicBool, AtomicU32};

use super::wake::Bell;

/// A core of this process: 0 up to one less than the number of cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CoreId(pub u16);

#[derive(Debug)]
pub struct Shared {
    /// Each core's wakeup handle.
    pub bells: Vec<Bell>,
    /// The cores shall drain and stop.
    pub shutdown: AtomicBool,
    /// A core failed: all threads end now.
    pub abort: AtomicBool,
    /// Cores whose machine has emitted `Output::Stop`.
    pub stopped_count: AtomicU32,
}

impl Shared {
    /// Wakes every core.
    pub(crate) fn ring_all(&self) {
        self.bells.iter().for_each(Bell::ring_event);
    }
}
