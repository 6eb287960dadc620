//! The state of CLIENT PAUSE. During a pause, expired keys are hidden but not deleted.

#[derive(Default)]
pub struct Pause {
    /// Monotonic nanoseconds; 0 while there is no pause.
    pub(crate) until_ns: u64,
    /// All commands are paused, not only writes.
    pub(crate) all: bool,
}

impl Pause {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.until_ns > 0
    }

    pub fn ends_ns(&self) -> Option<u64> {
        self.is_on().then_some(self.until_ns)
    }

    /// Overlapping pauses take the later end and the stricter mode, as in Redis.
    pub(crate) fn extend(&mut self, until_ns: u64, all: bool) {
        self.until_ns = self.until_ns.max(until_ns);
        self.all |= all;
    }
}
