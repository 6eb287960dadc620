//! The state of CLIENT PAUSE, and of a database that is read-only. In both, expired keys are hidden
//! but not deleted, and nothing is evicted.

#[derive(Default)]
pub struct Pause {
    /// Monotonic nanoseconds; 0 while there is no pause.
    pub(crate) until_ns: u64,
    /// All commands are paused, not only writes.
    pub(crate) all: bool,
    is_read_only: bool,
    /// Either of the two, so that a read tests one flag.
    freezes: bool,
}

impl Pause {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.until_ns > 0
    }

    /// A standby, or a primary whose archive is sealed.
    #[inline]
    pub(crate) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Whether this node must not change data by itself.
    #[inline]
    pub(crate) fn freezes(&self) -> bool {
        self.freezes
    }

    pub fn ends_ns(&self) -> Option<u64> {
        self.is_on().then_some(self.until_ns)
    }

    /// Overlapping pauses take the later end and the stricter mode, as in Redis.
    pub(crate) fn extend(&mut self, until_ns: u64, all: bool) {
        self.until_ns = self.until_ns.max(until_ns);
        self.all |= all;
        self.freezes |= self.is_on();
    }

    pub(crate) fn end(&mut self) {
        (self.until_ns, self.all, self.freezes) = (0, false, self.is_read_only);
    }

    pub(crate) fn set_read_only(&mut self, is_read_only: bool) {
        (self.is_read_only, self.freezes) = (is_read_only, is_read_only || self.is_on());
    }
}
