//! The state of CLIENT PAUSE. While it lasts, expired keys are hidden and stay: nothing is written.

#[derive(Default)]
pub struct Pause {
    /// Monotonic nanoseconds; 0 while there is no pause.
    pub(crate) until_ns: u64,
    /// Everything waits, not only what writes.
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

    /// A pause during another: the later end and the stricter kind hold, as in Redis.
    pub(crate) fn extend(&mut self, until_ns: u64, all: bool) {
        self.until_ns = self.until_ns.max(until_ns);
        self.all |= all;
    }
}
