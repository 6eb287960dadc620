//! The state of CLIENT PAUSE, and of a database that is read-only. In both, expired keys are hidden
//! but not deleted, and nothing is evicted.

#[derive(Default)]
pub struct Pause {
    /// Monotonic nanoseconds; 0 while there is no pause.
    pub(crate) until_ns: u64,
    /// All commands are paused, not only writes.
    pub(crate) pauses_all: bool,
    /// Writes wait for the archive's final cut until then, whatever clients ask for.
    cut_until_ns: u64,
    is_read_only: bool,
    /// Paused or read-only. Cached so that a read tests one flag.
    is_data_frozen: bool,
}

impl Pause {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.until_ns > 0
    }

    /// True for a standby, and for a former primary whose standby was promoted.
    #[inline]
    pub(crate) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Whether this node must not expire or evict keys.
    #[inline]
    pub(crate) fn is_data_frozen(&self) -> bool {
        self.is_data_frozen
    }

    pub fn ends_ns(&self) -> Option<u64> {
        self.is_on().then_some(self.until_ns)
    }

    /// Overlapping pauses take the later end and the stricter mode, as in Redis.
    pub(crate) fn extend(&mut self, until_ns: u64, pauses_all: bool) {
        self.until_ns = self.until_ns.max(until_ns);
        self.pauses_all |= pauses_all;
        self.is_data_frozen |= self.is_on();
    }

    pub(crate) fn extend_for_cut(&mut self, until_ns: u64) {
        self.cut_until_ns = until_ns;
        self.extend(until_ns, false);
    }

    /// CLIENT UNPAUSE ends only what CLIENT PAUSE has begun.
    pub(crate) fn unpause(&mut self, now_ns: u64) {
        let cut_until_ns = self.cut_until_ns;
        self.end();
        if now_ns < cut_until_ns {
            self.extend_for_cut(cut_until_ns);
        }
    }

    pub(crate) fn end(&mut self) {
        self.cut_until_ns = 0;
        (self.until_ns, self.pauses_all, self.is_data_frozen) = (0, false, self.is_read_only);
    }

    pub(crate) fn set_read_only(&mut self, is_read_only: bool) {
        (self.is_read_only, self.is_data_frozen) = (is_read_only, is_read_only || self.is_on());
    }
}
